//! One file of payloads. It has nothing but the payloads, one after the other. Their offsets are in memory and in this node's own
//! snapshot.

use std::{
    borrow::Cow,
    io,
    path::{Path, PathBuf},
    sync::{RwLock, RwLockReadGuard},
};

use bytes::Bytes;
use raft::{Disk, File, read_exact_at};
use serde::{Deserialize, Serialize};
use state::{Rev, StoredPayload};

/// The size of a payload's offset in a snapshot, bytes.
pub(super) const LISTED_BYTES: u64 = 12;
/// A file with this many payloads gets no more, so that its list fits into one record of a snapshot.
pub(super) const PAYLOADS_MAX: u64 = 1_000_000;
/// From this length, a system call for one payload costs less than copying it, bytes.
const WRITTEN_ALONE_MIN: usize = 32 << 10;

/// A file of payloads.
#[derive(Debug)]
pub(crate) struct PayloadFile {
    number: u64,
    path: PathBuf,
    file: Box<dyn File>,
    offsets: RwLock<PayloadOffsets>,
}

/// A file and the offsets of its payloads, as a snapshot lists them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileManifestEntry {
    number: u64,
    offsets: PayloadOffsets,
}

/// The offsets of payloads in a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PayloadOffsets {
    /// The revisions of the payloads, in ascending order.
    revs: Vec<Rev>,
    /// The offset of each payload. A file is shorter than 4 GiB.
    offsets: Vec<u32>,
    /// The length of the file, bytes.
    len: u32,
}

impl FileManifestEntry {
    /// The path of the file in `dir` and the offset of the payload, if the file has it.
    pub(crate) fn locate(&self, dir: &Path, payload: &StoredPayload) -> Option<(PathBuf, u64)> {
        let offset = self.offsets.offset_of(payload.rev)?;
        Some((path_of(dir, self.number), offset.into()))
    }
}

impl PayloadFile {
    /// Creates an empty file with this number in `dir`.
    pub(super) fn create(disk: &dyn Disk, dir: &Path, number: u64) -> io::Result<Self> {
        let path = path_of(dir, number);
        let file = disk.open(&path)?;
        // A removed file with this name may have come back after a power cut.
        file.set_len(0)?;
        Ok(Self { number, path, file, offsets: RwLock::default() })
    }

    /// Opens a file that a snapshot lists, and removes the payloads that came later: the log adds them again. Also returns whether
    /// the file had its length. If not, it stays short, so that repairing it counts as growth and stops when the disk is full.
    pub(super) fn reopen(
        disk: &dyn Disk,
        dir: &Path,
        listed: FileManifestEntry,
    ) -> io::Result<(Self, bool)> {
        let FileManifestEntry { number, offsets } = listed;
        let path = path_of(dir, number);
        let named = |error: io::Error| {
            io::Error::new(error.kind(), format!("cannot open {}: {error}", path.display()))
        };
        let file = disk.open(&path).map_err(named)?;
        let is_whole = file.len().map_err(named)? >= offsets.len.into();
        if is_whole {
            file.set_len(offsets.len.into()).map_err(named)?;
        }
        Ok((Self { number, path, file, offsets: RwLock::new(offsets) }, is_whole))
    }

    /// The file's number. Later files have higher numbers.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The length of the file, bytes.
    pub(super) fn len(&self) -> u64 {
        self.offsets().len.into()
    }

    /// Whether a write that failed may have left bytes behind its last payload. Blocks on the disk.
    pub(super) fn has_unlisted_bytes(&self) -> bool {
        !self.file.len().is_ok_and(|len| len <= self.len())
    }

    /// The number of its payloads.
    pub(super) fn count(&self) -> u64 {
        self.offsets().revs.len() as u64
    }

    /// The highest revision of its payloads.
    pub(super) fn last_rev(&self) -> Rev {
        self.offsets().revs.last().copied().unwrap_or_default()
    }

    /// Adds payloads at the end, without syncing them. Returns their length, bytes.
    pub(super) fn append(&self, payloads: &[(Rev, Bytes)]) -> io::Result<u64> {
        let (start, mut written) = (self.len(), 0_u64);
        for run in payloads.chunk_by(|one, next| one.1.len().max(next.1.len()) < WRITTEN_ALONE_MIN)
        {
            let bytes: Cow<'_, [u8]> = match run {
                [(_, alone)] => Cow::Borrowed(&alone[..]),
                _ => Cow::Owned(run.iter().map(|entry| &entry.1[..]).collect::<Vec<_>>().concat()),
            };
            self.file.write_at(&bytes, start + written)?;
            written += bytes.len() as u64;
        }
        let mut offsets = self.offsets.write().expect(UNPOISONED);
        for (rev, payload) in payloads {
            offsets.add(*rev, payload.len());
        }
        Ok(written)
    }

    /// Frees the space of all its payloads, but remembers their offsets.
    pub(super) fn discard_contents(&self) -> io::Result<()> {
        self.file.set_len(0)
    }

    /// Writes the bytes of one of its payloads again, durably.
    pub(super) fn rewrite_payload(&self, payload: &StoredPayload, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(bytes, self.offset_of(payload)?)?;
        self.sync()
    }

    /// Makes all payloads durable that were added before. An error is never `StorageFull`, because an fsync must not be retried.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data().map_err(io::Error::other)
    }

    /// Whether the file has this payload.
    pub(super) fn has(&self, payload: &StoredPayload) -> bool {
        self.offsets().offset_of(payload.rev).is_some()
    }

    /// Reads one of its payloads. Fails with `InvalidData` if the bytes are wrong or gone.
    pub(super) fn read(&self, payload: &StoredPayload) -> io::Result<Bytes> {
        match self.read_unchecked(payload) {
            Ok(bytes) if payload.is_of(&bytes) => Ok(bytes),
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, "a payload is damaged")),
        }
    }

    /// Reads a payload without checking its hash, so it may be a truncated one.
    pub(super) fn read_unchecked(&self, payload: &StoredPayload) -> io::Result<Bytes> {
        let mut bytes = vec![0; payload.len as usize];
        read_exact_at(&*self.file, &mut bytes, self.offset_of(payload)?)?;
        Ok(bytes.into())
    }

    fn offset_of(&self, payload: &StoredPayload) -> io::Result<u64> {
        Ok(self.offsets().offset_of(payload.rev).ok_or(io::ErrorKind::NotFound)?.into())
    }

    /// Lists the payloads up to this revision. `None` if there are none.
    pub(super) fn listed(&self, last: Rev) -> Option<FileManifestEntry> {
        let offsets = self.offsets().up_to(last);
        (!offsets.revs.is_empty()).then_some(FileManifestEntry { number: self.number, offsets })
    }

    fn offsets(&self) -> RwLockReadGuard<'_, PayloadOffsets> {
        self.offsets.read().expect(UNPOISONED)
    }
}

const UNPOISONED: &str = "nothing panics while the offsets are locked";

impl PayloadOffsets {
    fn add(&mut self, rev: Rev, len: usize) {
        // Only the files that were read from a snapshot of another node have payloads in another order.
        let index = self.revs.partition_point(|known| *known <= rev);
        self.revs.insert(index, rev);
        self.offsets.insert(index, self.len);
        self.len += u32::try_from(len).expect("a payload is shorter than an entry of the log");
    }

    fn offset_of(&self, rev: Rev) -> Option<u32> {
        self.revs.binary_search(&rev).ok().map(|index| self.offsets[index])
    }

    /// The offsets of the payloads up to this revision. Later payloads stand behind them in the file.
    fn up_to(&self, last: Rev) -> Self {
        let count = self.revs.partition_point(|rev| *rev <= last);
        let (offsets, later) = self.offsets.split_at(count);
        let len = later.iter().copied().min().unwrap_or(self.len);
        Self { revs: self.revs[..count].to_vec(), offsets: offsets.to_vec(), len }
    }
}

fn path_of(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:020}.payloads"))
}

/// The number of a file of payloads; `None` if the path is no such file.
pub(super) fn number_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_suffix(".payloads")?.parse().ok()
}
