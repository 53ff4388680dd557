//! The file `log-end`, beside the log's folder: how far the log is known to be durable. The marks in a segment are lost together
//! with its tail, so only a separate file can show that synced records are missing.
//!
//! ```text
//!   two slots, at bytes 0 and 4096:   segment 4 │ offset 8 │ crc32 4        little-endian
//! ```
//! The position is written after each fsync of the log, and is itself synced only about once a second. It is always a lower bound, so
//! neither a torn tail nor an outdated file causes a refusal. The slots alternate with each of its own fsyncs.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
};

use super::format::RecordPosition;
use crate::{Disk, File, disk::read_exact_at};

/// The file's name in the data directory.
pub(crate) const END_FILE: &str = "log-end";
const SLOT_OFFSETS: [u64; 2] = [0, 4096];
const POSITION_BYTES: usize = 4 + 8;

/// The open file.
#[derive(Debug)]
pub(super) struct EndFile {
    /// `None` if the disk had no space to create it.
    file: Option<Box<dyn File>>,
    state: Mutex<EndState>,
}

#[derive(Debug)]
struct EndState {
    slot: usize,
    is_synced: bool,
}

impl EndFile {
    /// Returns the stored position of the log in `log_dir`, or `None` if the file is missing or has no valid slot.
    pub(super) fn read(disk: &dyn Disk, log_dir: &Path) -> Option<RecordPosition> {
        let path = path_of(log_dir);
        let exists = disk.list(path.parent()?).ok()?.contains(&path);
        let file = exists.then(|| disk.open(&path))?.ok()?;
        SLOT_OFFSETS.into_iter().filter_map(|offset| read_slot(&*file, offset)).max()
    }

    /// Opens or creates the file, and stores `position` durably in both slots.
    pub(super) fn open(
        disk: &dyn Disk,
        log_dir: &Path,
        position: RecordPosition,
    ) -> io::Result<Self> {
        let path = path_of(log_dir);
        let file = unless_full(disk.open(&path))?;
        if let Some(file) = &file {
            for slot in 0..SLOT_OFFSETS.len() {
                write_slot(&**file, slot, position)?;
            }
            unless_full(file.sync_data())?;
            unless_full(disk.sync_dir(path.parent().unwrap_or(log_dir)))?;
        }
        Ok(Self { file, state: Mutex::new(EndState { slot: 0, is_synced: true }) })
    }

    /// Records that the log is durable up to `position`.
    pub(super) fn record(&self, position: RecordPosition) -> io::Result<()> {
        let mut state = self.lock();
        state.is_synced = false;
        self.file.as_deref().map_or(Ok(()), |file| write_slot(file, state.slot, position))
    }

    /// Whether the last position is durable itself.
    pub(super) fn is_synced(&self) -> bool {
        self.lock().is_synced
    }

    /// Makes the last position durable. The log's writer doesn't wait for this.
    pub(super) fn sync(&self) -> io::Result<()> {
        {
            let mut state = self.lock();
            (state.slot, state.is_synced) = (1 - state.slot, true);
        }
        self.file.as_deref().map_or(Ok(()), |file| unless_full(file.sync_data()).map(drop))
    }

    fn lock(&self) -> MutexGuard<'_, EndState> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

fn path_of(log_dir: &Path) -> PathBuf {
    log_dir.with_file_name(END_FILE)
}

fn read_slot(file: &dyn File, offset: u64) -> Option<RecordPosition> {
    let mut bytes = [0; POSITION_BYTES + 4];
    read_exact_at(file, &mut bytes, offset).ok()?;
    let (position, checksum) = bytes.split_at(POSITION_BYTES);
    let (segment, offset) = position.split_first_chunk()?;
    (crc32fast::hash(position).to_le_bytes() == checksum).then_some(RecordPosition {
        segment: u32::from_le_bytes(*segment),
        offset: u64::from_le_bytes(*offset.first_chunk()?),
    })
}

fn write_slot(file: &dyn File, slot: usize, position: RecordPosition) -> io::Result<()> {
    let mut bytes = [0; POSITION_BYTES + 4];
    bytes[..4].copy_from_slice(&position.segment.to_le_bytes());
    bytes[4..POSITION_BYTES].copy_from_slice(&position.offset.to_le_bytes());
    let checksum = crc32fast::hash(&bytes[..POSITION_BYTES]);
    bytes[POSITION_BYTES..].copy_from_slice(&checksum.to_le_bytes());
    unless_full(file.write_at(&bytes, SLOT_OFFSETS[slot])).map(drop)
}

/// Ignores a full disk. An older position is still a lower bound, and a server must be able to start on such a disk.
fn unless_full<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(None),
        result => result.map(Some),
    }
}
