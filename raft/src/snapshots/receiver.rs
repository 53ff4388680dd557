//! Receives a snapshot file from a peer.

use std::io;

use bytes::Bytes;

use super::{
    format::damaged,
    reader::SnapshotReader,
    store::{BackingFile, SnapshotFile},
};

/// A snapshot that is being received from a peer. If it is dropped before
/// [`SnapshotReceiver::finish`], its file is removed.
#[derive(Debug)]
pub struct SnapshotReceiver {
    stored: BackingFile,
    meta: Bytes,
    received: u64,
}

impl SnapshotReceiver {
    pub(super) fn new(stored: BackingFile, meta: Bytes) -> Self {
        Self { stored, meta, received: 0 }
    }

    /// Returns how many bytes have arrived. The sender continues from there.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Writes bytes of the file at `offset`. It may overwrite bytes that have already arrived.
    ///
    /// # Errors
    /// `InvalidInput` if bytes before `offset` are missing; nothing was written then. Also the disk's
    /// own errors.
    pub fn write_raw(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset.checked_add(bytes.len() as u64);
        let Some(end) = end.filter(|_| offset <= self.received) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        self.stored.file().write_at(bytes, offset)?;
        self.received = self.received.max(end);
        Ok(())
    }

    /// Checks every byte of the file. It reads the whole file, so call it on a blocking thread. The snapshot is removed when it is
    /// dropped: a replica that installs it writes a snapshot of its own.
    ///
    /// # Errors
    /// `InvalidData` if the file isn't a complete snapshot with the announced metadata, and the
    /// disk's own errors. The file is removed then.
    pub fn finish(self) -> io::Result<SnapshotFile> {
        let (meta, mut reader) = SnapshotReader::open(self.stored.file().clone())?;
        if meta != self.meta {
            return Err(damaged("it isn't the snapshot that was announced"));
        }
        reader.verify()?;
        self.stored.finish(self.meta)
    }
}
