//! Opens a snapshot file read-only.

use std::{io, path::Path};

use bytes::Bytes;

use super::SnapshotReader;
use crate::{Disk as _, disk::ReadOnlyDisk};

impl SnapshotReader {
    /// Starts to read the file at `path`, which may be on a read-only disk. Returns the snapshot's metadata and the reader.
    pub(crate) fn open_read_only(path: &Path) -> io::Result<(Bytes, Self)> {
        Self::open(ReadOnlyDisk.open(path)?.into())
    }
}
