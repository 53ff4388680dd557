//! Reads payloads, and checks each against its hash.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bytes::Bytes;
use state::{Filter, PayloadBytes, Rev, StoredPayload};
use tokio::{sync::OwnedSemaphorePermit, task::spawn_blocking, time::timeout};

use super::{Files, PayloadStore, RESPONSE_BYTES};

/// How long a read waits while earlier responses take all memory for payloads.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(2);

/// A payload that was read for a response. Its memory counts until the response's last payload is dropped.
struct PayloadWithPermit {
    bytes: Bytes,
    _permit: Arc<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for PayloadWithPermit {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl PayloadStore {
    /// Reads a payload. Blocks on the disk.
    ///
    /// # Errors
    /// `NotFound` if no job needs the payload any more, `InvalidData` if its bytes are wrong or gone, and the disk's own errors.
    /// All but the first are noted as damage, unless a backup has left the payload out.
    pub(crate) fn read(&self, payload: &StoredPayload) -> io::Result<Bytes> {
        if payload.is_lost() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a payload is lost"));
        }
        self.read_from(&self.files(), payload)
    }

    /// Like [`PayloadStore::read`], but a payload that a backup has left out is empty, so that it can be copied.
    pub(super) fn read_from(&self, files: &Files, payload: &StoredPayload) -> io::Result<Bytes> {
        if payload.is_lost() {
            return Ok(Bytes::new());
        }
        if let Some(bytes) = self.recent().get(payload.rev) {
            return Ok(bytes);
        }
        let find = |files: &Files| files.iter().rfind(|file| file.has(payload)).cloned();
        // It may have left the memory for a newer file meanwhile.
        let file = find(files).or_else(|| find(&self.files())).ok_or(io::ErrorKind::NotFound)?;
        file.read(payload).inspect_err(|error| self.record_damage(&file, payload, error))
    }

    /// Returns a function that reads the payloads that are in files now, as long as the function exists. That function blocks on the
    /// disk.
    pub(crate) fn reader(
        self: &Arc<Self>,
    ) -> impl Fn(&StoredPayload) -> io::Result<Bytes> + Send + Sync + use<> {
        let (store, files) = (Arc::clone(self), self.files());
        move |payload: &StoredPayload| store.read_from(&files, payload)
    }

    /// Writes the payloads that wait for the disk, so that [`PayloadStore::reader`] has all that the current state needs. Blocks on the
    /// disk.
    pub(crate) fn flush(&self) -> io::Result<()> {
        // Payloads that don't fit on the disk stay in memory, and can be read there.
        drop(self.write_waiting());
        self.folder.check()
    }

    /// Fills in the bytes of stored payloads if they are still in memory. Returns whether all payloads have their bytes.
    pub(crate) fn fill_recent<'a>(
        &self,
        payloads: impl Iterator<Item = &'a mut PayloadBytes>,
    ) -> bool {
        let mut has_all = true;
        for payload in payloads {
            if let PayloadBytes::Stored(stored) = payload {
                let recent = self.recent().get(stored.rev);
                match recent {
                    Some(bytes) => *payload = bytes.into(),
                    None => has_all = false,
                }
            }
        }
        has_all
    }

    /// Loads the bytes of the stored payloads of one response. Returns the payloads that are damaged.
    ///
    /// # Errors
    /// `NotFound` if no job needs one of them any more. `TimedOut` if other responses take too much memory for too long.
    pub(crate) async fn fill<'a>(
        self: &Arc<Self>,
        payloads: impl Iterator<Item = &'a mut PayloadBytes> + Send,
    ) -> io::Result<Vec<&'a mut PayloadBytes>> {
        let missing: Vec<&mut PayloadBytes> =
            payloads.filter(|payload| payload.stored().is_some()).collect();
        let stored: Vec<_> =
            missing.iter().filter_map(|payload| payload.stored().copied()).collect();
        if stored.is_empty() {
            return Ok(missing);
        }
        let bytes: usize = stored.iter().map(|payload| payload.len as usize).sum();
        let bytes = u32::try_from(bytes.min(RESPONSE_BYTES)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.folder.reads).acquire_many_owned(bytes);
        let permit = Arc::new(timeout(MEMORY_TIMEOUT, permit).await?.map_err(io::Error::other)?);
        let read = self.on_thread(move |store| Ok(store.read_each(&stored))).await?;
        let mut damaged = Vec::new();
        for (payload, read) in missing.into_iter().zip(read) {
            match read {
                Ok(bytes) => {
                    let counted = PayloadWithPermit { bytes, _permit: Arc::clone(&permit) };
                    *payload = Bytes::from_owner(counted).into();
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(error),
                Err(_) => damaged.push(payload),
            }
        }
        Ok(damaged)
    }

    /// Loads truncated payloads, which can't be checked. Those that can't be read stay as they are.
    pub(crate) async fn fill_truncated(self: &Arc<Self>, mut payloads: Vec<&mut PayloadBytes>) {
        payloads.retain(|payload| {
            payload.stored().is_some_and(|stored_payload| !stored_payload.is_lost())
        });
        let stored: Vec<_> =
            payloads.iter().filter_map(|payload_bytes| payload_bytes.stored().copied()).collect();
        if stored.is_empty() {
            return;
        }
        let read = move |store: &Self| {
            Ok(stored.iter().map(|stored_payload| store.read_truncated(stored_payload)).collect())
        };
        let read: Vec<_> = self.on_thread(read).await.unwrap_or_default();
        for (payload, bytes) in payloads.into_iter().zip(read) {
            if let Some(bytes) = bytes {
                *payload = bytes.into();
            }
        }
    }

    fn read_truncated(&self, payload: &StoredPayload) -> Option<Bytes> {
        if let Some(bytes) = self.recent().get(payload.rev) {
            return bytes.get(..payload.len as usize).map(Bytes::copy_from_slice);
        }
        self.files().iter().rfind(|file| file.has(payload))?.read_unchecked(payload).ok()
    }

    fn read_each(&self, payloads: &[StoredPayload]) -> Vec<io::Result<Bytes>> {
        payloads.iter().map(|payload| self.read(payload)).collect()
    }

    /// Searches payloads for the text of a filter. Payloads that no job needs any more don't have it. Also returns the payloads that
    /// are damaged.
    ///
    /// # Errors
    /// If the thread that reads has ended.
    pub(crate) async fn search(
        self: &Arc<Self>,
        payloads: Vec<StoredPayload>,
        filter: Filter,
    ) -> io::Result<(BTreeMap<Rev, bool>, Vec<StoredPayload>)> {
        let search = move |store: &Self| {
            let (mut searched, mut damaged) = (BTreeMap::new(), Vec::new());
            for payload in payloads {
                let read = store.read_from(&store.files(), &payload);
                searched.insert(payload.rev, read.as_ref().is_ok_and(|bytes| filter.is_in(bytes)));
                if read.is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
                    damaged.push(payload);
                }
            }
            Ok((searched, damaged))
        };
        self.on_thread(search).await
    }

    /// Runs work that blocks on the disk.
    pub(crate) async fn on_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if !self.folder.disk.is_threaded() {
            return work(self);
        }
        let store = Arc::clone(self);
        spawn_blocking(move || work(&store)).await.map_err(io::Error::other)?
    }
}
