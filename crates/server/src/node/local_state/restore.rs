//! Starts a new cluster from a backup, for `queue restore`, and checks that this would work, for `queue backup --verify`.

use std::{
    fs::File,
    io::{self, Read, Seek as _, SeekFrom},
    mem,
    sync::Arc,
};

use state::{self, Rev, State, WallMs};

use super::{
    BackupContents, PayloadFolder, PayloadStore, Statistics,
    backup::{BackupError, BackupVerifier, HEAD_BYTES},
    snapshot::{self, PayloadSource, SnapshotError},
};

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
    /// The number of jobs whose payload the backup has left out.
    pub without_payload: usize,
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
    let without_payload = CheckedReader::from_source(&backup).finish()?.without_payload.len();
    backup.seek(SeekFrom::Start(HEAD_BYTES as u64))?;
    let (state, statistics) = successor(&mut &backup, now)?;
    let image = state.freeze();
    let (is_closed, access_tokens) = (state.access().is_closed, state.access().tokens().count());
    let (rev, jobs) = (state.rev(), image.header().jobs);
    let restored = RestoreSummary { rev, jobs, is_closed, access_tokens, without_payload };
    (&backup).seek(SeekFrom::Start(HEAD_BYTES as u64))?;
    let mut payloads = snapshot::payloads(&mut backup)
        .map_err(|error| RestoreError::Refused(error.to_string()))?
        .peekable();
    let store = PayloadStore::new(PayloadFolder::build(Arc::clone(&environment.disk), options));
    raft::begin_with_copy(options, environment, |out| {
        // Only now the directory is known to be empty, and locked.
        let mut batch = Vec::new();
        while let Some(payload) = payloads.next() {
            batch.push(payload.map_err(io::Error::other)?);
            if batch.len() >= BATCH_PAYLOADS || payloads.peek().is_none() {
                store.append(&mem::take(&mut batch))?;
            }
        }
        let settled = store.persist_frozen(&image, 0)?;
        snapshot::write(&image, &statistics, PayloadSource::Listed(&settled.listed), out)
    })?;
    Ok(restored)
}

/// Checks every byte of a backup, and that [`restore`] accepts it at `now`. Reads it once, holds its queue in memory, and writes
/// nothing. Blocks.
///
/// # Errors
/// [`RestoreError`].
pub fn verify_backup(backup: impl Read, now: WallMs) -> Result<BackupContents, RestoreError> {
    let mut backup = CheckedReader::from_source(backup);
    let head = backup.read_exact(&mut [0; HEAD_BYTES]).map_err(RestoreError::from);
    let restored = head.and_then(|()| successor(&mut backup, now).map(drop));
    // Damage explains a refusal better than the record at which it showed.
    let contents = backup.finish()?;
    restored.map(|()| contents)
}

/// Reads the snapshot in a backup, and makes it the first state of a new cluster.
fn successor(source: &mut dyn Read, now: WallMs) -> Result<(State, Statistics), RestoreError> {
    let refused =
        |error: state::RestoreError<SnapshotError>| RestoreError::Refused(error.to_string());
    let (mut state, mut statistics) = snapshot::read(source, None).map_err(refused)?;
    statistics.record_gap(state.wall(), now);
    state.fail_jobs_without_payload();
    let state = state.succeeded(now).ok_or_else(|| {
        RestoreError::Refused(
            "no revision is left, or this machine's clock is decades ahead".to_owned(),
        )
    })?;
    Ok((state, statistics))
}

/// Passes all bytes that are read to a [`BackupVerifier`].
struct CheckedReader<R> {
    source: R,
    check: BackupVerifier,
    /// The source's first error. The caller of `read` gets only its kind.
    error: Option<io::Error>,
}

impl<R: Read> CheckedReader<R> {
    fn from_source(source: R) -> Self {
        Self { source, check: BackupVerifier::default(), error: None }
    }

    /// Reads the rest, and checks the backup as a whole.
    fn finish(mut self) -> Result<BackupContents, RestoreError> {
        let mut piece = vec![0; PIECE_BYTES];
        while self.error.is_none() && !matches!(self.read(&mut piece), Ok(0)) {}
        self.error.map_or(Ok(()), Err)?;
        let contents = self.check.contents();
        self.check.finish()?;
        Ok(contents)
    }
}

impl<R: Read> Read for CheckedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.source.read(buffer) {
            Ok(bytes) => {
                self.check.take(&buffer[..bytes]);
                Ok(bytes)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            Err(error) => Err(self.error.get_or_insert(error).kind().into()),
        }
    }
}
