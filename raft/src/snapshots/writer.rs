//! Writes one snapshot, with a speed limit if requested.

use std::{
    io::{self, Write},
    mem,
    num::NonZeroU64,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{
    format::{self, CHUNK_BYTES_MAX},
    store::{BackingFile, SnapshotFile},
};

/// The number of written bytes after which the file is synced. If a disk gets a whole snapshot at once, it delays the
/// log, and a leader whose log doesn't respond is replaced.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// A snapshot that is being written. If it is dropped before [`SnapshotWriter::finish`], its file is removed. Writing
/// blocks on the disk and on the speed limit, so use a blocking thread.
#[derive(Debug)]
pub struct SnapshotWriter {
    stored: BackingFile,
    meta: Bytes,
    offset: u64,
    /// The offset up to which the file was synced.
    synced: u64,
    chunk: Vec<u8>,
    total: u64,
    checksum: crc32fast::Hasher,
    throttle: Option<Throttle>,
}

impl SnapshotWriter {
    pub(super) fn begin(
        stored: BackingFile,
        meta: Bytes,
        bytes_per_second: Option<NonZeroU64>,
    ) -> io::Result<Self> {
        let header = format::encode_header(&meta);
        stored.file().write_at(&header, 0)?;
        Ok(Self {
            stored,
            meta,
            offset: header.len() as u64,
            synced: 0,
            chunk: Vec::new(),
            total: 0,
            checksum: crc32fast::Hasher::new(),
            throttle: bytes_per_second.map(Throttle::start),
        })
    }

    /// Ends the snapshot and syncs it. It becomes the newest only with [`SnapshotStore::keep`], and is removed if that
    /// is never called.
    ///
    /// # Errors
    /// The disk's own errors. The file is removed then.
    ///
    /// [`SnapshotStore::keep`]: super::SnapshotStore::keep
    pub fn finish(mut self) -> io::Result<SnapshotFile> {
        self.flush()?;
        let trailer = format::encode_trailer(self.total, self.checksum.finalize());
        self.stored.file().write_at(&trailer, self.offset)?;
        self.stored.finish(self.meta)
    }
}

impl Write for SnapshotWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK_BYTES_MAX - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        if self.chunk.len() == CHUNK_BYTES_MAX {
            self.flush()?;
        }
        Ok(count)
    }

    /// Writes the buffered data as a chunk, even if it is small.
    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let data = mem::take(&mut self.chunk);
        let chunk = format::encode_chunk(&data);
        self.stored.file().write_at(&chunk, self.offset)?;
        self.checksum.update(&data);
        self.total += data.len() as u64;
        self.offset += chunk.len() as u64;
        if self.offset - self.synced >= UNSYNCED_BYTES_MAX {
            self.stored.file().sync_data()?;
            self.synced = self.offset;
        }
        if let Some(throttle) = &self.throttle {
            throttle.wait(self.total);
        }
        Ok(())
    }
}

/// The speed limit. It contains the only clock in the durable part of this crate, and only affects when a chunk is
/// written, never its content.
#[derive(Debug)]
struct Throttle {
    start: Instant,
    bytes_per_second: NonZeroU64,
}

impl Throttle {
    fn start(bytes_per_second: NonZeroU64) -> Self {
        Self { start: Instant::now(), bytes_per_second }
    }

    fn wait(&self, total: u64) {
        let due_ms = total.saturating_mul(1000) / self.bytes_per_second;
        thread::sleep(Duration::from_millis(due_ms).saturating_sub(self.start.elapsed()));
    }
}
