//! Controls the fault injection of the server's test build (`sim/faulty`), and reads what it has injected. Each node
//! has a directory of fault settings: small files with a number each.

use std::{fs, path::PathBuf};

use super::Cluster;
use crate::exit::RunError;

/// A fault setting of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultSetting {
    /// Sets the wall clock off by this time, ms.
    WallOffset,
    /// Sets the rate of the monotonic clock; 1000 is normal.
    Rate,
    /// Each fsync takes this much longer, ms.
    SyncDelay,
    /// Reports this much free space on the disk, bytes.
    FreeBytes,
    /// The next fsync fails, and the node removes the setting.
    FailSync,
    /// Each fsync blocks. The preloaded library reads this setting, not the test build.
    HangSync,
    /// Each fsync takes 400 ms. The preloaded library reads this setting, too.
    SlowSync,
}

impl FaultSetting {
    const fn file(self) -> &'static str {
        match self {
            Self::WallOffset => "wall-offset-ms",
            Self::Rate => "rate-permille",
            Self::SyncDelay => "sync-delay-ms",
            Self::FreeBytes => "free-bytes",
            Self::FailSync => "fail-sync",
            Self::HangSync => "hang-sync",
            Self::SlowSync => "slow-sync",
        }
    }
}

impl Cluster {
    /// The directory of a node's fault settings.
    pub(crate) fn fault_folder_of(&self, node: usize) -> PathBuf {
        self.directory().join(format!("{}.orders", self.nodes[node].label))
    }

    /// The library that nodes load at their start, once a fault has built it.
    pub(crate) fn preload_library(&self) -> PathBuf {
        self.directory().join("preload.so")
    }

    /// Applies a fault setting to a node, until it is withdrawn.
    pub(crate) fn order(
        &self,
        node: usize,
        order: FaultSetting,
        number: i64,
    ) -> Result<(), RunError> {
        let folder = self.fault_folder_of(node);
        let (file, new) = (folder.join(order.file()), folder.join("new"));
        let written = fs::write(&new, number.to_string()).and_then(|()| fs::rename(&new, &file));
        written.map_err(RunError::harness(file.display().to_string()))
    }

    /// Removes a fault setting, if it is still there.
    pub(crate) fn withdraw(&self, node: usize, order: FaultSetting) {
        self.withdrawal(node, order)();
    }

    /// Returns a function that removes a fault setting, for another thread.
    pub(crate) fn withdrawal(&self, node: usize, order: FaultSetting) -> impl Fn() + Send + use<> {
        let file = self.fault_folder_of(node).join(order.file());
        move || drop(fs::remove_file(&file))
    }

    /// How often a fault setting took effect since the node started; `None` if the node isn't a test build.
    pub(crate) fn effects(&self, node: usize, order: FaultSetting) -> Option<u64> {
        effects(&fs::read_to_string(self.fault_folder_of(node).join("seen")).ok()?, order)
    }
}

/// Each line has a setting's name, its value, and how often it took effect.
fn effects(seen: &str, order: FaultSetting) -> Option<u64> {
    let mut lines = seen.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    lines.find_map(|line| match line[..] {
        [file, _, times] if file == order.file() => times.parse().ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_node_did_is_read_by_order() {
        let seen = "wall-offset-ms -100 7\nsync-delay-ms 50 0\nfail-sync 1 2\n";
        assert_eq!(effects(seen, FaultSetting::WallOffset), Some(7));
        assert_eq!(effects(seen, FaultSetting::SyncDelay), Some(0));
        assert_eq!(effects(seen, FaultSetting::Rate), None);
        assert_eq!(effects("", FaultSetting::FailSync), None);
    }
}
