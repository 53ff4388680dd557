//! A disk that reports being full when the harness says so.

use std::{io, path::Path, sync::Arc};

use quorate::node::{DiskMeter, SystemDiskMeter};

use super::settings::FaultSettings;

/// The machine's file system, with the free space that the harness has set.
#[derive(Debug)]
pub struct FakeDiskSpace(pub Arc<FaultSettings>);

impl DiskMeter for FakeDiskSpace {
    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        let ordered = self.0.free_bytes.take().and_then(|bytes| u64::try_from(bytes).ok());
        ordered.map_or_else(|| SystemDiskMeter.free_bytes(directory), Ok)
    }
}
