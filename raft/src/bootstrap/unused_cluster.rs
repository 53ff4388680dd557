//! Leaves a cluster of one that was never used, so that its node can join other nodes.
//!
//! An installed package or a first try often starts a server alone, and its options name the other servers only later.
//! Such a server must not keep its own cluster, because then every server would be a cluster of its own.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use openraft::EntryPayload;

use super::{
    driver::CELL,
    promise::{BootstrapRecord, BootstrapState},
};
use crate::{
    Disk, OpenError, Options, codec,
    consensus::{log_store::decode_entry, types::Command},
    directory::{read_cell, write_cell},
    log::{Log, LogOptions},
};

/// The cell that says that the files of an unused cluster are being moved.
const LEAVING: &str = "leaving";
/// The folder for these files, below the data directory.
const UNUSED: &str = "unused-cluster";
/// A longer log counts as used. It has space for the entries of some thousand restarts.
const UNUSED_LOG_BYTES: u64 = 1 << 20;

/// Moves the files of a cluster away that this node founded alone and that was never used. The data directory is fresh
/// then. `is_unused` tells whether an entry of the log contains nothing that a client sent. Returns `false` if there is
/// no such cluster; nothing has changed then. After a crash, the next call continues.
///
/// The directory is locked meanwhile, so no other process can accept a client's command.
///
/// # Errors
/// [`OpenError::Locked`], [`OpenError::Corrupt`], [`OpenError::DataLost`] and [`OpenError::Io`].
pub fn leave_unused_cluster(
    options: &Options,
    disk: &Arc<dyn Disk>,
    is_unused: impl Fn(&Bytes) -> bool,
) -> Result<bool, OpenError> {
    let dir = &options.data_dir;
    let failed =
        |source| OpenError::Io { action: format!("cannot write to {}", dir.display()), source };
    let files = disk.list(dir).unwrap_or_default();
    let has = |name| files.contains(&dir.join(name));
    if !has(CELL) && !has(LEAVING) {
        return Ok(false);
    }
    let _lock = disk.lock(&dir.join("lock")).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => OpenError::Locked { dir: dir.clone() },
        _ => failed(error),
    })?;
    if !has(LEAVING) && !is_alone_and_unused(options, disk, is_unused)? {
        return Ok(false);
    }
    write_cell(&**disk, &dir.join(LEAVING), &[]).map_err(failed)?;
    move_away(&**disk, dir).map_err(failed)?;
    Ok(true)
}

fn is_alone_and_unused(
    options: &Options,
    disk: &Arc<dyn Disk>,
    is_unused: impl Fn(&Bytes) -> bool,
) -> Result<bool, OpenError> {
    let dir = &options.data_dir;
    let record = read_cell(&**disk, &dir.join(CELL))?.unwrap_or_default();
    let record = codec::decode::<BootstrapRecord>(&record).map(|record| record.state);
    let Ok(BootstrapState::Member { founded: Some(set), .. }) = record else { return Ok(false) };
    let has_snapshot = disk.list(&dir.join("snapshots")).is_ok_and(|files| !files.is_empty());
    if set.voters.len() != 1 || has_snapshot {
        return Ok(false);
    }
    let log_dir = dir.join("log");
    let checked = crate::log::check(&**disk, &log_dir, true)?;
    if checked.purged().is_some() {
        return Ok(false);
    }
    let (log, _) =
        Log::open_checked(Arc::clone(disk), &log_dir, LogOptions::from_options(options), checked)?;
    let failed = |source| OpenError::Io { action: "cannot read the log".to_owned(), source };
    let is_short = log.bytes_since(0) <= UNUSED_LOG_BYTES;
    let entries = if is_short { log.read(0..u64::MAX, 2 * UNUSED_LOG_BYTES) } else { Ok(vec![]) };
    let last = log.last_index();
    log.close().map_err(failed)?;
    let entries = entries.map_err(failed)?;
    let mut is_unused_so_far = is_short && entries.last().map(|entry| entry.index) == last;
    for entry in &entries {
        is_unused_so_far &= match decode_entry(entry).map_err(failed)?.payload {
            EntryPayload::Blank => true,
            EntryPayload::Normal(Command(bytes)) => is_unused(&bytes),
            EntryPayload::Membership(membership) => membership.nodes().count() == 1,
        };
    }
    Ok(is_unused_so_far)
}

/// Moves all files but the lock. The mark goes last.
fn move_away(disk: &dyn Disk, dir: &Path) -> std::io::Result<()> {
    for folder in ["log", "snapshots", ""] {
        let (from, to) = (dir.join(folder), dir.join(UNUSED).join(folder));
        disk.create_dir_all(&to)?;
        for file in disk.list(&from)? {
            let Some(name) = file.file_name().filter(|name| *name != "lock" && *name != LEAVING)
            else {
                continue;
            };
            disk.rename(&file, &to.join(name))?;
        }
        disk.sync_dir(&to)?;
        disk.sync_dir(&from)?;
    }
    disk.remove(&dir.join(LEAVING))?;
    disk.sync_dir(dir)
}
