//! Starts a new cluster from a backup, for `queue restore`.

use std::{
    fs::File,
    io::{self, Read, Seek as _, SeekFrom},
    mem,
    sync::Arc,
};

use super::{
    PayloadFolder, PayloadStore,
    backup::{BackupError, BackupVerifier, HEAD_BYTES},
    snapshot::{self, PayloadSource, SnapshotError},
};
use crate::queue::{self, Rev, WallMs};

/// How many bytes are read at a time.
const PIECE_BYTES: usize = 1 << 20;
/// How many payloads are written at a time.
const BATCH_PAYLOADS: usize = 16;

/// The reasons why a backup can't be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The file can't be read. Nothing was written.
    #[error("cannot read the backup: {0}")]
    Unreadable(#[from] io::Error),
    /// The file isn't a complete backup. Nothing was written.
    #[error(transparent)]
    Invalid(#[from] BackupError),
    /// This build can't read the queue in the backup. Nothing was written.
    #[error("it cannot be restored: {0}")]
    Refused(String),
    /// The data directory can't be used.
    #[error(transparent)]
    Directory(#[from] raft::OpenError),
}

/// The result of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The first revision of the new cluster.
    pub rev: Rev,
    /// The number of jobs, including finished jobs.
    pub jobs: u64,
    /// Whether the cluster is closed, so that its servers need a cluster key.
    pub is_closed: bool,
    /// The number of access tokens.
    pub access_tokens: usize,
}

/// Creates a new cluster from `backup`, with this node as its only voter, in the data directory that `options` names.
/// Checks every byte of the backup first. New tokens are higher than all tokens that the old cluster gave out before
/// `now`. Blocks while it reads, checks and writes.
///
/// # Errors
/// [`RestoreError`].
pub fn restore(
    mut backup: File,
    options: &raft::Options,
    environment: raft::Environment,
    now: WallMs,
) -> Result<RestoreSummary, RestoreError> {
    check(&mut backup)?;
    backup.seek(SeekFrom::Start(HEAD_BYTES as u64))?;
    let refused =
        |error: queue::RestoreError<SnapshotError>| RestoreError::Refused(error.to_string());
    let (state, mut statistics) = snapshot::read(&mut &backup, None).map_err(refused)?;
    statistics.note_gap(state.wall(), now);
    let state = state.succeeded(now).ok_or_else(|| {
        RestoreError::Refused(
            "no revision is left, or this machine's clock is decades ahead".to_owned(),
        )
    })?;
    let image = state.freeze();
    let (is_closed, access_tokens) = (state.access().is_closed, state.access().tokens().count());
    let restored =
        RestoreSummary { rev: state.rev(), jobs: image.header().jobs, is_closed, access_tokens };
    (&backup).seek(SeekFrom::Start(HEAD_BYTES as u64))?;
    let mut payloads = snapshot::payloads(&mut backup)
        .map_err(|error| RestoreError::Refused(error.to_string()))?
        .peekable();
    let store = PayloadStore::new(PayloadFolder::of(Arc::clone(&environment.disk), options));
    raft::begin_with_copy(options, environment, |out| {
        // Only now the directory is known to be empty, and locked.
        let mut batch = Vec::new();
        while let Some(payload) = payloads.next() {
            batch.push(payload.map_err(io::Error::other)?);
            if batch.len() >= BATCH_PAYLOADS || payloads.peek().is_none() {
                store.append(&mem::take(&mut batch))?;
            }
        }
        let settled = store.settle(&image, 0)?;
        snapshot::write(&image, &statistics, PayloadSource::Listed(&settled.listed), out)
    })?;
    Ok(restored)
}

fn check(backup: &mut File) -> Result<(), RestoreError> {
    let mut check = BackupVerifier::default();
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        match backup.read(&mut piece)? {
            0 => return Ok(check.finish().map(drop)?),
            bytes => check.take(&piece[..bytes]),
        }
    }
}
