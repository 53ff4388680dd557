//! Prepares the files for a snapshot: makes them durable, and compacts those that are mostly outdated. The previous snapshot still
//! refers to the old files, so they go only when the new snapshot is kept.

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, atomic::Ordering},
};

use state::{Rev, StateImage, StoredPayload};

use super::{FileManifestEntry, Files, PayloadStore, file::PayloadFile};

/// Even on a short disk, a file is only compacted if this part of it is outdated, a 64th.
const OUTDATED_PART_MIN: u64 = 64;
/// How many bytes are copied at once.
const COPY_BYTES: u64 = 4 << 20;

/// The files with the payloads of a frozen state.
#[derive(Debug, Default)]
pub(crate) struct CompactedFiles {
    /// The files that its snapshot must list.
    pub(crate) listed: Vec<FileManifestEntry>,
    /// The files that only earlier snapshots list.
    pub(super) outdated: Vec<Arc<PayloadFile>>,
}

/// How far files may be compacted.
#[derive(Debug, Clone, Copy)]
struct CompactionBudget {
    /// The most bytes to copy.
    copied_bytes: u64,
    /// The outdated bytes that may stay in files that are mostly needed.
    outdated_bytes: u64,
}

impl PayloadStore {
    /// Makes all payloads of a frozen state durable, and copies those that are in mostly outdated files, as far as the disk has space
    /// beside a snapshot of this size. Blocks on the disk.
    ///
    /// # Errors
    /// `StorageFull` if the disk has no space for the newest payloads, and the disk's other errors.
    pub(crate) fn persist_frozen(
        &self,
        image: &StateImage,
        snapshot_bytes: u64,
    ) -> io::Result<CompactedFiles> {
        let rev = image.header().rev;
        let begins_erasure = self.is_erasure_due(rev);
        let payload_bytes = image.stored_payloads().map(|payload| u64::from(payload.len)).sum();
        let wanted_bytes = snapshot_bytes + self.unwritten_bytes();
        if self.folder.disk.space().is_some_and(|space| space.beyond(wanted_bytes) == 0) {
            self.drop_outdated_waiting(image);
        }
        self.write_waiting()?;
        let allowance = self.allowance(payload_bytes, snapshot_bytes);
        let (files, last) = {
            let mut last = self.last();
            last.sync().inspect_err(|error| self.folder.fail(error))?;
            // Only a file that has ended can be compacted.
            last.file.take_if(|file| {
                let outdated_bytes = self.bytes().saturating_sub(payload_bytes);
                outdated_bytes > allowance.outdated_bytes || self.is_full(file)
            });
            (self.files(), last.file.as_ref().map(|file| file.number()))
        };
        self.folder.check()?;
        let mut needed_bytes = vec![0; files.len()];
        locate_payloads(image, &files, |index, payload| {
            needed_bytes[index] += u64::from(payload.len);
        })?;
        // The frozen state doesn't know the payloads that came later.
        let is_complete =
            |file: &PayloadFile| Some(file.number()) != last && file.last_rev() <= rev;
        let sizes = files.iter().zip(&needed_bytes).enumerate();
        let sizes = sizes.filter(|(_, (file, _))| is_complete(file));
        let sizes = sizes.map(|(index, (file, needed))| (index, file.len(), *needed));
        let sizes: Vec<_> = sizes.collect();
        if begins_erasure {
            let complete = sizes.iter().map(|(index, _, needed)| (&*files[*index], *needed));
            self.mark_for_erasure(rev, complete);
        }

        let marked = self.marked_files();
        let is_marked = |index: usize| marked.contains(&files[index].number());
        let mut is_outdated = vec![false; files.len()];
        for index in choose(sizes, allowance, is_marked) {
            is_outdated[index] = true;
        }
        let mut to_copy = Vec::new();
        if is_outdated.contains(&true) {
            locate_payloads(image, &files, |index, payload| {
                to_copy.extend(is_outdated[index].then_some((index, *payload)));
            })?;
        }
        to_copy.sort_unstable_by_key(|(_, payload)| payload.rev);
        let copies = self.compact(&to_copy, &mut is_outdated)?;
        let (mut listed, mut outdated) = (Vec::new(), Vec::new());
        for (file, is_outdated) in files.iter().zip(is_outdated) {
            if is_outdated {
                outdated.push(Arc::clone(file));
            } else {
                listed.extend(file.listed(rev));
            }
        }
        listed.extend(copies.iter().filter_map(|file| file.listed(rev)));
        if !listed.is_empty() {
            self.folder.disk.sync_dir(&self.folder.dir).map_err(io::Error::other)?;
        }
        Ok(CompactedFiles { listed, outdated })
    }

    /// Drops the unwritten payloads of removed jobs. On a full disk, they would prevent the snapshot that frees it.
    pub(super) fn drop_outdated_waiting(&self, image: &StateImage) {
        let _writer = self.last();
        let Some(&(first, _)) = self.recent().waiting(1).first() else { return };
        let revs = image.stored_payloads().map(|payload| payload.rev);
        let needed: BTreeSet<Rev> = revs.filter(|rev| *rev >= first).collect();
        self.recent().retain_waiting(|rev| rev > image.header().rev || needed.contains(&rev));
    }

    fn allowance(&self, payload_bytes: u64, snapshot_bytes: u64) -> CompactionBudget {
        let Some(space) = self.folder.disk.space() else {
            return CompactionBudget { copied_bytes: u64::MAX, outdated_bytes: u64::MAX };
        };
        // Outdated payloads mustn't take the space for a copy of the queue, which another server may need.
        let wanted_bytes = 2 * payload_bytes + 3 * snapshot_bytes + space.reserve_bytes / 2;
        CompactionBudget {
            // New entries may take the other half meanwhile.
            copied_bytes: space.beyond(snapshot_bytes) / 2,
            outdated_bytes: space.total_bytes.saturating_sub(wanted_bytes) / 2,
        }
    }

    /// Copies payloads, each with the index of its file, to new files. A file stays, and is no longer outdated, if one of its
    /// payloads is damaged or finds no space.
    fn compact(
        &self,
        payloads: &[(usize, StoredPayload)],
        is_outdated: &mut [bool],
    ) -> io::Result<Vec<Arc<PayloadFile>>> {
        let mut copies = Vec::new();
        if let Err(error) = self.copy(payloads, is_outdated, &mut copies) {
            copies.drain(..).for_each(|copy| self.folder.remove(copy.path()));
            for (index, _) in payloads {
                is_outdated[*index] = false;
            }
            if error.kind() != io::ErrorKind::StorageFull {
                return Err(error);
            }
        }
        if !copies.is_empty() {
            let bytes: u64 = copies.iter().map(|copy| copy.len()).sum();
            tracing::info!(bytes, "compacted files of payloads");
        }
        self.adopt(&copies);
        Ok(copies)
    }

    fn copy(
        &self,
        mut payloads: &[(usize, StoredPayload)],
        is_outdated: &mut [bool],
        copies: &mut Vec<Arc<PayloadFile>>,
    ) -> io::Result<()> {
        loop {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(((index, next), rest)) = payloads.split_first()
                && bytes < COPY_BYTES.min(self.folder.file_bytes_beside(0))
            {
                payloads = rest;
                match is_outdated[*index].then(|| self.read_from(&self.files(), next)) {
                    Some(Ok(read)) => {
                        batch.push((next.rev, read));
                        bytes += u64::from(next.len);
                    }
                    Some(Err(_)) | None => is_outdated[*index] = false,
                }
            }
            if batch.is_empty() {
                return Ok(());
            }
            let file = match copies.last() {
                Some(file) if !self.is_full(file) => file,
                _ => copies.push_mut(self.folder.create_file()?),
            };
            file.append(&batch)?;
            file.sync()?;
        }
    }

    /// Deletes the files that no snapshot lists any more, after the snapshot was kept.
    pub(crate) fn on_kept(&self, settled: &CompactedFiles) {
        let is_outdated = |file: &Arc<PayloadFile>| {
            settled.outdated.iter().any(|payload_file| payload_file.number() == file.number())
        };
        Arc::make_mut(&mut *self.files_mut()).retain(|file| !is_outdated(file));
        for file in &settled.outdated {
            self.file_bytes.fetch_sub(file.len(), Ordering::Relaxed);
            self.file_payloads.fetch_sub(file.count(), Ordering::Relaxed);
            self.folder.remove(file.path());
        }
    }
}

/// Chooses the files to delete or compact: those that are marked for erasure, and then the emptiest. Takes the index, the length and
/// the needed bytes of each file, and returns indexes.
fn choose(
    mut files: Vec<(usize, u64, u64)>,
    allowance: CompactionBudget,
    is_marked: impl Fn(usize) -> bool,
) -> Vec<usize> {
    files.sort_by_key(|(index, len, needed)| (!is_marked(*index), (needed << 10) / (*len).max(1)));
    let mut outdated_bytes: u64 = files.iter().map(|(_, len, needed)| len - needed).sum();
    let mut left_bytes = allowance.copied_bytes;
    let is_chosen = |(index, len, needed): &(usize, u64, u64)| {
        let is_needed_room = outdated_bytes > allowance.outdated_bytes;
        let is_worth_it = is_marked(*index)
            || *needed == 0
            || *needed < len / 2
            || is_needed_room && len - needed > len / OUTDATED_PART_MIN;
        let is_chosen = is_worth_it && *needed <= left_bytes;
        if is_chosen {
            left_bytes -= needed;
            outdated_bytes -= len - needed;
        }
        is_chosen
    };
    files.into_iter().filter(is_chosen).map(|(index, ..)| index).collect()
}

/// Finds the file of each payload of a frozen state.
fn locate_payloads(
    image: &StateImage,
    files: &Files,
    mut on_found: impl FnMut(usize, &StoredPayload),
) -> io::Result<()> {
    let mut index = 0;
    for payload in image.stored_payloads() {
        // The payloads of consecutive jobs are usually in the same file.
        if !files.get(index).is_some_and(|file| file.has(&payload)) {
            let Rev(rev) = payload.rev;
            let lost = || io::Error::other(format!("the payload of revision {rev} is lost"));
            index = files.iter().rposition(|file| file.has(&payload)).ok_or_else(lost)?;
        }
        on_found(index, &payload);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_emptiest_files_that_fit_are_chosen() {
        let needed = [900, 0, 400, 100, 990, 700];
        let chosen = |copied_bytes, outdated_bytes| {
            let files = needed.iter().enumerate().map(|(index, needed)| (index, 1000, *needed));
            choose(files.collect(), CompactionBudget { copied_bytes, outdated_bytes }, |_| false)
        };
        assert_eq!(chosen(u64::MAX, u64::MAX), [1, 3, 2]);
        assert_eq!(chosen(499, u64::MAX), [1, 3]);
        assert_eq!(chosen(0, 0), [1], "a file without needed payloads takes no space");
        assert_eq!(chosen(u64::MAX, 200), [1, 3, 2, 5]);
        assert_eq!(chosen(u64::MAX, 0), [1, 3, 2, 5, 0]);
    }

    #[test]
    fn marked_files_are_chosen_first_as_far_as_they_fit() {
        let files = vec![(0, 1000, 100), (1, 1000, 999), (2, 1000, 999)];
        let budget = CompactionBudget { copied_bytes: 1000, outdated_bytes: u64::MAX };
        assert_eq!(choose(files, budget, |index| index > 0), [1]);
    }
}
