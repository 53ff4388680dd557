//! Small disks and a memory limit for the nodes, in the harness's own mount namespace.
//!
//! ```text
//!   DIR/limits/            a tmpfs, so that one unmount removes everything
//!     n1/, n2/, …          a tmpfs each, with the node's data directory
//!     groups/              a made-up control group, which the nodes see as /sys/fs/cgroup
//! ```
//! The machine's real control groups are never changed. [`super::Process`] kills a node above the limit, as the system
//! would.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{
    exit::RunError,
    network::{has_own_mounts, run_tool},
    sweeper::{CleanupProcess, unmount},
};

/// The files in which control groups of version 2 and 1 have their limit.
const LIMIT_FILES: [&str; 2] = ["memory.max", "memory/memory.limit_in_bytes"];

/// The disk sizes and the memory limit of a cluster's nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DiskAndMemorySizes {
    /// The disks of the nodes in turn, bytes. Empty: the nodes use the machine's disk.
    pub(crate) disks: Vec<u64>,
    /// The memory limit of each node, bytes.
    pub(crate) memory: Option<u64>,
}

/// The mounts that enforce the limits. Dropping this removes the disks.
pub(crate) struct ResourceLimitMounts {
    folder: PathBuf,
    pub(crate) sizes: DiskAndMemorySizes,
    /// The nodes that have a disk, in the order of `sizes`.
    mounted: Vec<String>,
}

impl ResourceLimitMounts {
    /// Prepares the limits below `directory`. Returns `None` if there are none.
    pub(super) fn set_up(
        directory: &Path,
        sizes: &DiskAndMemorySizes,
        sweeper: &CleanupProcess,
    ) -> Result<Option<Self>, RunError> {
        if *sizes == DiskAndMemorySizes::default() {
            return Ok(None);
        }
        assert!(has_own_mounts(), "limits are only set in the harness's own mount namespace");
        let folder = directory.join("limits");
        sweeper.unmount(&folder);
        mount(&folder, "size=1m")?;
        let mut limits = Self { folder, sizes: sizes.clone(), mounted: vec![] };
        if let Some(bytes) = sizes.memory {
            // With huge pages, memory would count that a node has never touched. Children inherit this.
            crate::linux::disable_huge_pages()
                .map_err(RunError::harness("turning huge pages off"))?;
            limits.limit_memory(bytes)?;
            let groups = limits.folder.join("groups");
            run_tool("mount", &["--bind", &groups.to_string_lossy(), "/sys/fs/cgroup"])?;
        }
        Ok(Some(limits))
    }

    /// Sets the memory limit for the nodes that start from now on.
    pub(crate) fn limit_memory(&mut self, bytes: u64) -> Result<(), RunError> {
        self.sizes.memory = Some(bytes);
        let groups = self.folder.join("groups");
        let write = |file: &&str| fs::write(groups.join(file), format!("{bytes}\n"));
        fs::create_dir_all(groups.join("memory"))
            .and_then(|()| LIMIT_FILES.iter().try_for_each(write))
            .map_err(RunError::harness(groups.display().to_string()))
    }

    /// Gives a node its disk, unless it has one.
    pub(super) fn add_disk(&mut self, node: &str) -> Result<(), RunError> {
        if self.sizes.disks.is_empty() || self.disk_of(node).is_some() {
            return Ok(());
        }
        mount(&self.folder.join(node), &self.size_option(self.mounted.len()))?;
        self.mounted.push(node.to_owned());
        Ok(())
    }

    /// The root of a node's disk; `None` without small disks.
    pub(super) fn disk_of(&self, node: &str) -> Option<PathBuf> {
        self.mounted.iter().any(|mounted| mounted == node).then(|| self.folder.join(node))
    }

    /// Makes all disks larger by this many bytes.
    pub(crate) fn grow_disks(&mut self, bytes: u64) -> Result<(), RunError> {
        self.sizes.disks.iter_mut().for_each(|size| *size += bytes);
        self.mounted.iter().enumerate().try_for_each(|(place, node)| {
            let options = format!("remount,{}", self.size_option(place));
            let disk = self.folder.join(node);
            // With a source, `mount` doesn't repeat the old options, whose user id a user namespace refuses.
            run_tool("mount", &["-o", &options, "jepsen-like", &disk.to_string_lossy()])
        })
    }

    fn size_option(&self, place: usize) -> String {
        format!("size={}", self.sizes.disks[place % self.sizes.disks.len()])
    }
}

impl Drop for ResourceLimitMounts {
    fn drop(&mut self) {
        unmount(&self.folder);
    }
}

fn mount(folder: &Path, options: &str) -> Result<(), RunError> {
    fs::create_dir_all(folder).map_err(RunError::harness(folder.display().to_string()))?;
    run_tool("mount", &["-t", "tmpfs", "-o", options, "jepsen-like", &folder.to_string_lossy()])
}
