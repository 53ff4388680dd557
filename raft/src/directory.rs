//! The data directory: its identity, its lock, and cells, which are small files that are replaced as a whole.
//!
//! ```text
//!   <data dir>/lock        locked while the process runs
//!              identity    a cell: the peer and the cluster that the directory belongs to
//!              machine     a cell: the version that the log has reached
//!              fenced      a cell that exists if a majority has outvoted the machine's hash
//!              addresses   a cell: the last known addresses of the peers' names
//!              log-end     how far the log is durable
//!              log/        see [`crate::log`]
//!              snapshots/  see [`crate::snapshots`]
//! ```
//!
//! # A cell, all integers little-endian
//! ```text
//!   "RAFTCELL" 8 │ version 4 │ length 4 │ crc32 4, over version, length and body │ body <length>
//! ```
//! A new version of a cell is written to a separate file, synced, and renamed over the old one. So after a crash
//! the cell has either the complete old body or the complete new one. Any other content is refused.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bincode::Options as _;
use bytes::Bytes;

use crate::{
    Disk, OpenError, PeerId,
    disk::{DirectoryLock, read_exact_at},
    fence::FENCED_CELL,
    log::{END_FILE, sequence_of},
    snapshots::number_of,
};

/// The maximum length of a cell's body, bytes.
pub const CELL_BYTES_MAX: usize = 1 << 20;

/// The name of the cell that stores the machine's version.
const MACHINE: &str = "machine";
const MAGIC: &[u8; 8] = b"RAFTCELL";
const VERSION: u32 = 1;
const PREFIX: usize = 8 + 4 + 4 + 4;

/// The identity of a directory: the peer and the cluster that it belongs to forever.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Identity {
    /// The Raft id, chosen at random when the directory was created.
    pub peer_id: PeerId,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's generated id. It is 0 until it is known, and never changes afterwards.
    pub cluster_id: u64,
    /// The Raft group within the cluster.
    pub group_id: u64,
    /// The peer's human-readable name.
    pub label: String,
}

/// An open data directory. No other process can open it while this value exists.
#[derive(Debug)]
pub struct DataDirectory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    identity: Identity,
    _lock: DirectoryLock,
}

impl DataDirectory {
    /// Opens the directory at `path`, and creates it if it doesn't exist. A directory without an identity gets
    /// `expected`, including its new `peer_id`. A directory with an identity keeps its peer id and cluster id,
    /// and must match `expected` in cluster, group and label.
    ///
    /// # Errors
    /// [`OpenError::Locked`], [`OpenError::WrongDirectory`], [`OpenError::Corrupt`], [`OpenError::DataLost`] and
    /// [`OpenError::Io`]. At most the empty directory and the lock file have been created then.
    pub fn open(disk: Arc<dyn Disk>, path: &Path, expected: Identity) -> Result<Self, OpenError> {
        let failed =
            |source| io_error(format!("cannot open data directory {}", path.display()), source);
        disk.create_dir_all(path).map_err(failed)?;
        let lock = match disk.lock(&path.join("lock")) {
            Ok(lock) => lock,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(OpenError::Locked { dir: path.to_owned() });
            }
            Err(error) => return Err(failed(error)),
        };
        let mut directory = Self { disk, path: path.to_owned(), identity: expected, _lock: lock };
        match directory.read_identity()? {
            Some(found) => directory.recognise(found)?,
            None => directory.found()?,
        }
        Ok(directory)
    }

    /// Returns the directory's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the path of the log.
    pub fn log_dir(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Returns the path of the snapshots.
    pub fn snapshots_dir(&self) -> PathBuf {
        self.path.join("snapshots")
    }

    /// Binds the directory to a cluster's generated id. The change is durable when this returns.
    ///
    /// # Errors
    /// [`OpenError::WrongDirectory`] if it is bound to another cluster; nothing changes then. [`OpenError::Io`]
    /// if the disk failed; the directory may be bound or not.
    pub fn bind_to_cluster(&mut self, cluster_id: u64) -> Result<(), OpenError> {
        if self.identity.cluster_id == cluster_id {
            return Ok(());
        }
        if self.identity.cluster_id != 0 {
            let bound = self.identity.cluster_id;
            return Err(self.wrong(format!("it belongs to cluster id {bound}, not {cluster_id}")));
        }
        self.write_identity(&Identity { cluster_id, ..self.identity.clone() })?;
        self.identity.cluster_id = cluster_id;
        Ok(())
    }

    /// Returns the version that the log has reached, or 0 if there is none. `newest` is the newest version that
    /// this build knows ([`crate::StateMachine::VERSION`]).
    ///
    /// # Errors
    /// [`OpenError::WrongDirectory`] if the log's version is newer than that, and the errors of [`read_cell`].
    pub fn log_version(&self, newest: u32) -> Result<u32, OpenError> {
        match self.machine()? {
            // A version that was noted before the node joined a cluster doesn't belong to any log.
            Some(found) if self.identity.cluster_id != 0 => {
                let is_known = found <= newest;
                is_known.then_some(found).ok_or_else(|| {
                    self.wrong(format!(
                        "its log has version {found}, but this build only supports versions up to {newest}: use the \
                         release that wrote it, or a later one"
                    ))
                })
            }
            _ => Ok(0),
        }
    }

    /// Stores the version that the log has reached. The change is durable when this returns.
    ///
    /// # Errors
    /// Those of [`read_cell`] and [`write_cell`].
    pub fn record_machine(&self, version: u32) -> Result<(), OpenError> {
        if self.machine()? == Some(version) {
            return Ok(());
        }
        self.write_cell(MACHINE, &version.to_le_bytes())
            .map_err(|source| io_error("cannot write the machine's version", source))
    }

    fn machine(&self) -> Result<Option<u32>, OpenError> {
        let noted = self.read_cell(MACHINE)?;
        Ok(noted.and_then(|bytes| Some(u32::from_le_bytes(*bytes.first_chunk()?))))
    }

    /// Returns the body of the cell `name`, or `None` if it was never written.
    ///
    /// # Errors
    /// Those of [`read_cell`].
    pub fn read_cell(&self, name: &str) -> Result<Option<Bytes>, OpenError> {
        read_cell(self.disk.as_ref(), &self.path.join(name))
    }

    /// Replaces the body of the cell `name`. The change is durable when this returns.
    ///
    /// # Errors
    /// Those of [`write_cell`].
    pub fn write_cell(&self, name: &str, body: &[u8]) -> io::Result<()> {
        write_cell(self.disk.as_ref(), &self.path.join(name), body)
    }

    /// Deletes the cell `name`. The change is durable when this returns.
    pub(crate) fn remove_cell(&self, name: &str) -> io::Result<()> {
        self.disk.remove(&self.path.join(name))?;
        self.disk.sync_dir(&self.path)
    }

    fn recognise(&mut self, found: Identity) -> Result<(), OpenError> {
        let expected = &self.identity;
        if found.cluster != expected.cluster {
            let names = format!("cluster {:?}, not {:?}", found.cluster, expected.cluster);
            return Err(self.wrong(format!("it belongs to {names}")));
        }
        if found.group_id != expected.group_id {
            let ids = format!("group {}, not {}", found.group_id, expected.group_id);
            return Err(self.wrong(format!("it belongs to {ids}")));
        }
        if found.label != expected.label {
            let labels = format!("node {:?}, not {:?}", found.label, expected.label);
            return Err(self.wrong(format!("it belongs to {labels}")));
        }
        self.identity = found;
        Ok(())
    }

    /// Gives a fresh directory this peer's identity. A directory that has a log but no identity isn't fresh,
    /// because its vote and entries belong to another peer.
    fn found(&self) -> Result<(), OpenError> {
        for dir in [self.log_dir(), self.snapshots_dir()] {
            let failed = |source| io_error(format!("cannot look into {}", dir.display()), source);
            self.disk.create_dir_all(&dir).map_err(failed)?;
            let files = self.disk.list(&dir).map_err(failed)?;
            if files.iter().any(|file| sequence_of(file).is_some() || number_of(file).is_some()) {
                let reason = "its file `identity` is missing".to_owned();
                return Err(OpenError::DataLost { dir: self.path.clone(), reason });
            }
            if !files.is_empty() {
                let dir = dir.display();
                return Err(
                    self.wrong(format!("{dir} contains other files: choose an empty directory"))
                );
            }
        }
        // These describe the data of an earlier identity, whose other files were deleted.
        let failed = |source| io_error(format!("cannot write to {}", self.path.display()), source);
        for file in self.disk.list(&self.path).map_err(failed)? {
            if file.ends_with(END_FILE) || file.ends_with(FENCED_CELL) {
                self.disk.remove(&file).map_err(failed)?;
            }
        }
        self.write_identity(&self.identity)
    }

    fn read_identity(&self) -> Result<Option<Identity>, OpenError> {
        let Some(body) = self.read_cell("identity")? else { return Ok(None) };
        let decoded = codec().deserialize(&body);
        decoded.map(Some).map_err(|error| OpenError::Corrupt {
            file: self.path.join("identity"),
            offset: PREFIX as u64,
            reason: format!("its identity file is invalid: {error}"),
        })
    }

    fn write_identity(&self, identity: &Identity) -> Result<(), OpenError> {
        let body = codec().serialize(identity);
        let body = body.map_err(|error| OpenError::Options(format!("the identity: {error}")))?;
        self.write_cell("identity", &body)
            .map_err(|source| io_error("cannot write the identity file", source))
    }

    fn wrong(&self, reason: String) -> OpenError {
        OpenError::WrongDirectory { dir: self.path.clone(), reason }
    }
}

/// Whether a data directory belongs to a cluster already. A fresh directory doesn't, and an unreadable one is refused when it is
/// opened.
pub fn is_in_cluster(disk: &dyn Disk, data_dir: &Path) -> bool {
    let body = read_cell(disk, &data_dir.join("identity")).ok().flatten();
    let identity = body.and_then(|body| codec().deserialize::<Identity>(&body).ok());
    identity.is_some_and(|identity| identity.cluster_id != 0)
}

/// Returns the body of the cell at `path`, or `None` if the file doesn't exist.
///
/// # Errors
/// [`OpenError::Corrupt`] if the file isn't a complete cell, and [`OpenError::Io`].
pub fn read_cell(disk: &dyn Disk, path: &Path) -> Result<Option<Bytes>, OpenError> {
    let failed = |source| io_error(format!("cannot read {}", path.display()), source);
    let dir = parent(path).map_err(failed)?;
    if !disk.list(dir).map_err(failed)?.iter().any(|file| file == path) {
        return Ok(None);
    }
    let file = disk.open(path).map_err(failed)?;
    let len = usize::try_from(file.len().map_err(failed)?).unwrap_or(usize::MAX);
    if len > PREFIX + CELL_BYTES_MAX {
        return Err(not_a_cell(path, format!("it is too long: {len} bytes")));
    }
    let mut bytes = vec![0; len];
    read_exact_at(file.as_ref(), &mut bytes, 0).map_err(failed)?;
    decode_cell(&bytes).map(Some).map_err(|reason| not_a_cell(path, reason.to_owned()))
}

/// Replaces the body of the cell at `path`. The change is durable when this returns.
///
/// # Errors
/// `InvalidInput` if the body is longer than [`CELL_BYTES_MAX`]; nothing was written then. After any other error
/// the cell may have the old body or the new one.
pub fn write_cell(disk: &dyn Disk, path: &Path, body: &[u8]) -> io::Result<()> {
    if body.len() > CELL_BYTES_MAX {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let partial = path.with_extension("partial");
    let file = disk.open(&partial)?;
    file.set_len(0)?;
    file.write_at(&encode_cell(body), 0)?;
    file.sync_data()?;
    disk.rename(&partial, path)?;
    disk.sync_dir(parent(path)?)
}

fn encode_cell(body: &[u8]) -> Vec<u8> {
    let version = VERSION.to_le_bytes();
    let length = u32::try_from(body.len()).expect("at most CELL_BYTES_MAX").to_le_bytes();
    let checksum = checksum(version, length, body).to_le_bytes();
    [MAGIC.as_slice(), &version, &length, &checksum, body].concat()
}

fn decode_cell(bytes: &[u8]) -> Result<Bytes, &'static str> {
    let (prefix, body) = bytes.split_at_checked(PREFIX).ok_or("it is too short")?;
    let (magic, prefix) = prefix.split_at(MAGIC.len());
    let [version, length, found] =
        [0, 4, 8].map(|at| [prefix[at], prefix[at + 1], prefix[at + 2], prefix[at + 3]]);
    if magic != MAGIC {
        return Err("it has an unknown file header");
    }
    if u32::from_le_bytes(version) != VERSION {
        return Err("this program doesn't support its format version");
    }
    let is_whole = u32::from_le_bytes(length) as usize == body.len()
        && u32::from_le_bytes(found) == checksum(version, length, body);
    if is_whole { Ok(Bytes::copy_from_slice(body)) } else { Err("its checksum is wrong") }
}

fn checksum(version: [u8; 4], length: [u8; 4], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&version);
    hasher.update(&length);
    hasher.update(body);
    hasher.finalize()
}

fn codec() -> impl bincode::Options {
    bincode::DefaultOptions::new()
        .with_fixint_encoding()
        .with_limit(CELL_BYTES_MAX as u64)
        .reject_trailing_bytes()
}

fn parent(path: &Path) -> io::Result<&Path> {
    path.parent().ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

fn not_a_cell(path: &Path, reason: String) -> OpenError {
    OpenError::Corrupt { file: path.to_owned(), offset: 0, reason }
}

fn io_error(action: impl Into<String>, source: io::Error) -> OpenError {
    OpenError::Io { action: action.into(), source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{MemoryDisk, OsDisk, PowerLossMode};

    fn identity(peer_id: PeerId, cluster: &str, label: &str) -> Identity {
        Identity {
            peer_id,
            cluster: cluster.to_owned(),
            cluster_id: 0,
            group_id: 0,
            label: label.to_owned(),
        }
    }

    fn open(disk: &Arc<MemoryDisk>, expected: Identity) -> Result<DataDirectory, OpenError> {
        DataDirectory::open(Arc::clone(disk) as Arc<dyn Disk>, Path::new("/data"), expected)
    }

    #[test]
    fn a_directory_keeps_its_first_id_and_its_cluster() {
        let disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1));
        let mut directory = open(&disk, identity(7, "prod", "a")).unwrap();
        directory.bind_to_cluster(99).unwrap();
        assert!(matches!(directory.bind_to_cluster(98), Err(OpenError::WrongDirectory { .. })));
        disk.crash(2);
        let found = open(&disk, identity(8, "prod", "a")).unwrap();
        assert_eq!(found.identity(), &Identity { cluster_id: 99, ..identity(7, "prod", "a") });
    }

    #[test]
    fn a_log_is_taken_up_by_builds_that_know_its_version_alone() {
        let disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1));
        let mut directory = open(&disk, identity(7, "prod", "a")).unwrap();
        directory.record_machine(4).unwrap();
        assert_eq!(directory.log_version(3).unwrap(), 0, "it was in no cluster: there is no log");
        directory.record_machine(3).unwrap();
        directory.bind_to_cluster(9).unwrap();
        drop(directory);
        disk.crash(2);
        let directory = open(&disk, identity(7, "prod", "a")).unwrap();
        assert_eq!([3, 4].map(|newest| directory.log_version(newest).unwrap()), [3, 3]);
        let refused = directory.log_version(2).unwrap_err().to_string();
        assert!(refused.contains("its log has version 3, but"), "{refused}");
    }

    #[test]
    fn another_clusters_or_nodes_directory_is_refused() {
        let disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1));
        open(&disk, identity(7, "prod", "a")).unwrap();
        let another_group = Identity { group_id: 1, ..identity(8, "prod", "a") };
        for other in [identity(8, "test", "a"), identity(8, "prod", "b"), another_group] {
            assert!(matches!(open(&disk, other), Err(OpenError::WrongDirectory { .. })));
        }
    }

    #[test]
    fn a_log_without_an_identity_is_lost_data_and_other_files_are_a_wrong_directory() {
        let refusal = |file: &str| {
            let disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1));
            disk.put(&Path::new("/data").join(file), vec![1]);
            open(&disk, identity(7, "prod", "a")).unwrap_err()
        };
        for file in ["log/0000000001.log", "snapshots/00000000000000000001.snapshot"] {
            assert!(matches!(refusal(file), OpenError::DataLost { .. }), "{file}");
        }
        assert!(matches!(refusal("log/syslog"), OpenError::WrongDirectory { .. }));
    }

    #[test]
    fn two_opens_of_one_directory_exclude_each_other() {
        let temp = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(OsDisk);
        let open = || DataDirectory::open(Arc::clone(&disk), temp.path(), identity(7, "prod", "a"));
        let first = open().unwrap();
        assert!(matches!(open(), Err(OpenError::Locked { .. })));
        drop(first);
        open().unwrap();
    }

    #[test]
    fn a_cell_holds_the_old_body_or_the_new_one_after_a_crash() {
        let path = Path::new("/data/promise");
        for loss in [PowerLossMode::Lose, PowerLossMode::Keep, PowerLossMode::Tear] {
            for calls in 0..12 {
                let disk = MemoryDisk::new(loss, calls.into());
                write_cell(&disk, path, b"old").unwrap();
                disk.cut_power_after(calls);
                let is_written = write_cell(&disk, path, &[b'n'; 2000]).is_ok();
                disk.crash(1);
                let body = read_cell(&disk, path).unwrap().unwrap();
                assert!(body == [b'n'; 2000].as_slice() || (!is_written && body == "old"));
            }
        }
    }

    #[test]
    fn every_flipped_bit_of_a_cell_is_refused() {
        let path = Path::new("/data/promise");
        let disk = MemoryDisk::new(PowerLossMode::Lose, 1);
        assert_eq!(read_cell(&disk, path).unwrap(), None);
        write_cell(&disk, path, b"promised").unwrap();
        for offset in 0..disk.durable(path).unwrap().len() as u64 {
            disk.flip(path, offset, 4).unwrap();
            assert!(matches!(read_cell(&disk, path), Err(OpenError::Corrupt { .. })));
            disk.flip(path, offset, 4).unwrap();
        }
        assert_eq!(read_cell(&disk, path).unwrap().unwrap(), "promised");
    }

    #[test]
    fn the_identity_file_is_these_bytes() {
        let disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1));
        let expected = Identity { cluster_id: 5, group_id: 6, ..identity(7, "prod", "a") };
        open(&disk, expected).unwrap();
        let bytes = disk.durable(Path::new("/data/identity")).unwrap();
        let golden: [&[u8]; 5] = [
            b"RAFTCELL\x01\0\0\0-\0\0\0\xb3jA\x9f",
            b"\x07\0\0\0\0\0\0\0",
            b"\x04\0\0\0\0\0\0\0prod",
            b"\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0",
            b"\x01\0\0\0\0\0\0\0a",
        ];
        assert_eq!(bytes, golden.concat());
    }
}
