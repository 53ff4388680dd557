//! Reads what is left in the data directory of a stopped replica: the newest valid snapshot, and the entries that follow it without a
//! gap, whether they are committed or not. Nothing in the directory is created or changed.

use std::{
    fs::{self, TryLockError},
    io, mem,
    path::{Path, PathBuf},
    str::FromStr,
};

use bytes::Bytes;
use openraft::EntryPayload;

use crate::{
    LogIndex, OpenError, codec,
    consensus::{log_store::decode_entry, types},
    layout::{self, LogId},
    log::SalvagedLog,
    snapshots::SnapshotReader,
};

/// The readable content of a data directory. No replica can open the directory while this value exists.
#[derive(Debug)]
pub struct Salvage {
    /// The snapshot's file and last entry.
    snapshot: Option<(PathBuf, LogId)>,
    log: SalvagedLog,
    /// The last entry that the snapshot includes or that was returned.
    last: Option<LogId>,
    warnings: Vec<String>,
    _lock: Option<fs::File>,
}

/// How far a [`Salvage`] has come, and the damage that it has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SalvageReport {
    /// The last entry that the snapshot includes; `None` without a valid snapshot.
    pub snapshot_index: Option<LogIndex>,
    /// The last entry that was read; `None` if there is neither a snapshot nor the log's first entry.
    pub last_index: Option<LogIndex>,
    /// Descriptions of the damage, for people.
    pub warnings: Vec<String>,
}

impl Salvage {
    /// Checks the snapshots and the log in `dir`. Blocks while it reads them.
    ///
    /// # Errors
    /// [`OpenError::Locked`] if a replica runs there, [`OpenError::WrongDirectory`] if it isn't a data directory, and
    /// [`OpenError::Io`]. Damage is no error.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        let failed =
            |source| OpenError::Io { action: format!("cannot read {}", dir.display()), source };
        fs::read_dir(dir).map_err(failed)?;
        let lock = unless_missing(fs::File::open(dir.join("lock"))).map_err(failed)?;
        // Other errors mean that the file system has no locks, and then no replica can run on it.
        if let Some(Err(TryLockError::WouldBlock)) = lock.as_ref().map(fs::File::try_lock_shared) {
            return Err(OpenError::Locked { dir: dir.to_owned() });
        }
        if !["identity", "log", "snapshots"].iter().any(|name| dir.join(name).exists()) {
            let reason = "it has no `identity`, `log` or `snapshots`".to_owned();
            return Err(OpenError::WrongDirectory { dir: dir.to_owned(), reason });
        }
        let mut warnings = Vec::new();
        let snapshot = newest_snapshot(&dir.join("snapshots"), &mut warnings).map_err(failed)?;
        let last = snapshot.as_ref().map(|(_, last)| *last);
        let log = SalvagedLog::scan(&dir.join("log"), last.map_or(0, |last| last.index));
        let mut log = log.map_err(failed)?;
        warnings.append(&mut log.warnings);
        Ok(Self { snapshot, log, last, warnings, _lock: lock })
    }

    /// Returns the bytes that [`crate::StateMachine::write`] wrote, from their start; `None` without a valid snapshot.
    ///
    /// # Errors
    /// The disk's own errors.
    pub fn snapshot(&self) -> io::Result<Option<SnapshotReader>> {
        let opened = self.snapshot.as_ref().map(|(path, _)| SnapshotReader::open_read_only(path));
        Ok(opened.transpose()?.map(|(_, reader)| reader))
    }

    /// Returns the next entry for the machine, after the snapshot; `None` at the end of the log or at the first gap.
    ///
    /// # Errors
    /// `InvalidData` for an entry of an unknown format, and the disk's own errors.
    pub fn next_entry(&mut self) -> io::Result<Option<(LogIndex, Bytes)>> {
        while let Some(stored) = self.log.read(self.next_index())? {
            let entry = decode_entry(&stored)?;
            let id = LogId::from(entry.log_id);
            if !self.continues_with(id)? {
                break;
            }
            self.last = Some(id);
            if let EntryPayload::Normal(command) = entry.payload {
                return Ok(Some((id.index, command.0)));
            }
        }
        Ok(None)
    }

    /// Returns the report. Call it once, after the last entry.
    pub fn report(&mut self) -> SalvageReport {
        let (mut warnings, next) = (mem::take(&mut self.warnings), self.next_index());
        if next < self.log.next {
            let last = self.log.next - 1;
            warnings.push(format!(
                "log entry {next} is missing or unusable, so the changes in entries {next} to {last} are lost"
            ));
        }
        SalvageReport {
            snapshot_index: self.snapshot.as_ref().map(|(_, last)| last.index),
            last_index: self.last.map(|last| last.index),
            warnings,
        }
    }

    fn next_index(&self) -> LogIndex {
        self.last.map_or(0, |last| last.index.saturating_add(1))
    }

    /// Returns whether the entry certainly belongs to the same history as the entries before it.
    fn continues_with(&mut self, id: LogId) -> io::Result<bool> {
        let Some(last) = self.last else { return Ok(true) };
        // The entries of one term come from one leader.
        if id.term <= last.term {
            return Ok(id.term == last.term);
        }
        if self.snapshot.as_ref().is_none_or(|(_, included)| *included != last) {
            return Ok(!self.log.follows_damage(id.index));
        }
        // A snapshot from the leader may have replaced this log.
        let own = self.log.read(last.index)?.as_ref().map(decode_entry).transpose()?;
        Ok(own.is_none_or(|own| LogId::from(own.log_id) == last))
    }
}

/// Returns the newest snapshot whose bytes are all valid, and its last entry.
fn newest_snapshot(dir: &Path, warnings: &mut Vec<String>) -> io::Result<Option<(PathBuf, LogId)>> {
    for (_, path) in files_in::<u64>(dir, ".snapshot")?.into_iter().rev() {
        match last_entry_of(&path) {
            Ok(Some(last)) => return Ok(Some((path, last))),
            Ok(None) => {}
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            Err(error) => warnings.push(format!("{} is unusable: {error}", path.display())),
        }
    }
    Ok(None)
}

fn last_entry_of(snapshot: &Path) -> io::Result<Option<LogId>> {
    let (meta, mut reader) = SnapshotReader::open_read_only(snapshot)?;
    io::copy(&mut reader, &mut io::sink())?;
    let meta = codec::decode::<layout::SnapshotMeta>(&meta).and_then(types::SnapshotMeta::try_from);
    Ok(meta.map_err(io::Error::other)?.last_log_id.map(LogId::from))
}

/// Returns the files in `dir` whose name is a number and `suffix`, in ascending order. A missing directory has none.
pub(crate) fn files_in<N: FromStr + Ord>(
    dir: &Path,
    suffix: &str,
) -> io::Result<Vec<(N, PathBuf)>> {
    let mut files = Vec::new();
    for entry in unless_missing(fs::read_dir(dir))?.into_iter().flatten() {
        let path = entry?.path();
        let number =
            path.file_name().and_then(|name| name.to_str()?.strip_suffix(suffix)?.parse().ok());
        files.extend(number.map(|number| (number, path)));
    }
    files.sort();
    files.dedup_by(|one, other| one.0 == other.0);
    Ok(files)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
