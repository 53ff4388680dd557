//! A copy of the whole queue at one revision, as a stream. `queue backup` writes it to a file.
//!
//! ```text
//! ┌───────────────┬────────────┬────────────────────┬────────────┬───────────┬───────────────┐
//! │ "QUEUEBAK"  8 │ format u16 │ queue snapshot     │ length u64 │ crc32 u32 │ "BAKENDOK"  8 │  little-endian
//! └───────────────┴────────────┴────────────────────┴────────────┴───────────┴───────────────┘
//! ```
//! The length and the checksum cover all bytes before them, so a torn, cut or changed backup is recognised.
//! `snapshot.rs` describes the snapshot.

use std::{
    cell::LazyCell,
    collections::BTreeSet,
    io::{self, Write},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use state::{Record, Rev, StateImage, StoredPayload};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::sleep,
};

use super::{
    HeldMemory, LastBackup, PayloadStore, Statistics,
    snapshot::{self, BackupContents, PayloadSource, Scanner},
};
use crate::node::common::NotAppliedReason;

const MAGIC: &[u8; 8] = b"QUEUEBAK";
/// The version of the layout of a backup.
const BACKUP_FORMAT: u16 = 1;
const END: &[u8; 8] = b"BAKENDOK";
pub(super) const HEAD_BYTES: usize = MAGIC.len() + size_of::<u16>();
const TRAILER_BYTES: usize = size_of::<u64>() + size_of::<u32>() + END.len();
/// The maximum size of a piece, bytes, and how many pieces may wait for the client. Together they limit the memory
/// that a slow client costs, besides the frozen state.
const PIECE_BYTES: usize = 256 << 10;
const PIECES_MAX: usize = 4;
/// How long a client should wait while another backup runs, ms.
const RETRY_AFTER_MS: u64 = 5_000;

/// A backup is paused if its client takes no piece for this long.
const PAUSED_AFTER: Duration = Duration::from_secs(2);
const ABORTED: &str = "its client paused while this server was short of memory";

/// What a backup does about a payload that has no good copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DamagedPayloads {
    /// The backup fails, unless the job has finished.
    Refuse,
    /// The backup has the job without its payload. A restore fails the job, unless it has finished.
    Skip,
}

/// A running backup. Dropping it ends the backup.
#[derive(Debug)]
pub struct Backup {
    rev: Rev,
    pieces: Arc<Mutex<PieceQueue>>,
}

/// The pieces that wait for the client.
#[derive(Debug)]
struct PieceQueue {
    receiver: mpsc::Receiver<io::Result<Bytes>>,
    taken_count: u64,
    is_aborted: bool,
}

fn lock(pieces: &Mutex<PieceQueue>) -> MutexGuard<'_, PieceQueue> {
    pieces.lock().expect("nothing panics while the pieces are locked")
}

impl Backup {
    /// Starts to write the copy on a thread of its own. There, `repair` is asked for the payloads that are damaged.
    pub(crate) fn new(
        (image, statistics, memory): (StateImage, Statistics, HeldMemory),
        payloads: Arc<PayloadStore>,
        repair: impl Fn(&StoredPayload) -> Option<Bytes> + Send + 'static,
        damaged: DamagedPayloads,
        slot: OwnedSemaphorePermit,
        runtime: &Handle,
    ) -> Self {
        let (backup, writer) = Self::channel(image.header().rev);
        runtime.spawn_blocking(move || {
            // The stream ends after the slot is free, so that its client can begin the next backup at once.
            let stream = writer.pieces.clone();
            match payloads.flush() {
                Ok(()) => {
                    let stored = payloads.reader();
                    let read = |stored_payload: &StoredPayload| {
                        Ok(stored(stored_payload).ok().or_else(|| repair(stored_payload)))
                    };
                    writer.write_queue(&image, &statistics, damaged, read);
                }
                Err(error) => writer.fail(error),
            }
            drop((image, memory, slot, stream));
        });
        backup
    }

    /// Creates a backup, and the writer that provides its pieces.
    pub(super) fn channel(rev: Rev) -> (Self, BackupWriter) {
        let (sender, receiver) = mpsc::channel(PIECES_MAX);
        let pieces =
            Arc::new(Mutex::new(PieceQueue { receiver, taken_count: 0, is_aborted: false }));
        let checksum = crc32fast::Hasher::new();
        (Self { rev, pieces }, BackupWriter { pieces: sender, length: 0, checksum })
    }

    /// The revision of the queue in the backup.
    pub fn rev(&self) -> Rev {
        self.rev
    }

    /// The next piece; `None` at the end. An error is the last item, and means that the pieces so far aren't a
    /// valid backup.
    pub fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let mut pieces = lock(&self.pieces);
        let piece = ready!(pieces.receiver.poll_recv(context));
        pieces.taken_count += 1;
        if piece.is_none() && std::mem::take(&mut pieces.is_aborted) {
            return Poll::Ready(Some(Err(io::Error::new(io::ErrorKind::OutOfMemory, ABORTED))));
        }
        Poll::Ready(piece)
    }

    /// Returns a task that aborts this backup if it is paused while `needs_memory` is true. That frees its copy of the state
    /// without any help from the client. The task ends with the backup.
    pub(crate) fn abort_if_paused<F: Fn() -> bool>(
        &self,
        needs_memory: F,
    ) -> impl Future<Output = ()> + use<F> {
        watch_pauses(Arc::downgrade(&self.pieces), needs_memory)
    }
}

async fn watch_pauses(pieces: Weak<Mutex<PieceQueue>>, needs_memory: impl Fn() -> bool) {
    let mut taken_before = 0;
    loop {
        sleep(PAUSED_AFTER).await;
        let is_needed = needs_memory();
        let Some(pieces) = pieces.upgrade() else { return };
        let mut pieces = lock(&pieces);
        if pieces.receiver.is_closed() {
            return;
        }

        let is_paused = pieces.taken_count == taken_before && pieces.receiver.len() == PIECES_MAX;
        if is_paused && is_needed {
            tracing::warn!("aborting a backup: {ABORTED}");
            pieces.is_aborted = true;
            pieces.receiver.close();
            return;
        }
        taken_before = pieces.taken_count;
    }
}

/// The backups of a node. Only one runs at a time.
#[derive(Debug)]
pub(crate) struct Backups {
    slot: Arc<Semaphore>,
    pub(crate) last: Arc<LastBackup>,
}

impl Backups {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { slot: Arc::new(Semaphore::new(1)), last: Arc::new(LastBackup::read(data_dir)) }
    }

    /// Takes the only slot, which [`Backup::new`] gives up when the copy is complete.
    pub(crate) fn enter(&self) -> Result<OwnedSemaphorePermit, NotAppliedReason> {
        let slot = Arc::clone(&self.slot).try_acquire_owned();
        slot.map_err(|_| NotAppliedReason::Overloaded { retry_after_ms: RETRY_AFTER_MS })
    }
}

/// Writes a backup in pieces, and computes its length and checksum.
pub(super) struct BackupWriter {
    pieces: mpsc::Sender<io::Result<Bytes>>,
    length: u64,
    checksum: crc32fast::Hasher,
}

impl BackupWriter {
    /// Writes the whole backup, or ends it with an error. `read` returns the bytes of a payload, or `None` if it has no good copy.
    /// Blocks until the client has taken the pieces or is gone.
    pub(super) fn write_queue(
        mut self,
        image: &StateImage,
        statistics: &Statistics,
        damaged: DamagedPayloads,
        read: impl Fn(&StoredPayload) -> io::Result<Option<Bytes>>,
    ) {
        let finished = LazyCell::new(|| payloads_of_finished_jobs(image));
        let mut bytes_of = |payload: &StoredPayload| {
            let may_omit = || damaged == DamagedPayloads::Skip || finished.contains(&payload.rev);
            let bytes = read(payload)?.or_else(|| may_omit().then(Bytes::new));
            bytes.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "a payload is damaged"))
        };
        let mut write = || {
            self.write_all(MAGIC)?;
            self.write_all(&BACKUP_FORMAT.to_le_bytes())?;
            snapshot::write(image, statistics, PayloadSource::Inside(&mut bytes_of), &mut self)?;
            self.seal()
        };
        if let Err(error) = write() {
            self.fail(error);
        }
    }

    /// Tells a client that still reads that the backup is incomplete.
    fn fail(self, error: io::Error) {
        drop(self.pieces.blocking_send(Err(error)));
    }

    fn seal(&self) -> io::Result<()> {
        let mut trailer = Vec::with_capacity(TRAILER_BYTES);
        trailer.extend(self.length.to_le_bytes());
        trailer.extend(self.checksum.clone().finalize().to_le_bytes());
        trailer.extend(END);
        send(&self.pieces, trailer.into())
    }
}

impl Write for BackupWriter {
    /// Blocks until there is space for the piece. Fails if the client is gone.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        self.checksum.update(piece);
        self.length += piece.len() as u64;
        send(&self.pieces, Bytes::copy_from_slice(piece)).map(|()| piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn payloads_of_finished_jobs(image: &StateImage) -> BTreeSet<Rev> {
    let mut stored = None;
    let of_finished = |record| match record {
        Record::StoredPayload(payload) => {
            stored = Some(payload.rev);
            None
        }
        Record::Job { job, .. } | Record::JobWith { job, .. } => {
            stored.take().filter(|_| job.retained_until().is_some())
        }
        _ => None,
    };
    image.records().filter_map(of_finished).collect()
}

fn send(pieces: &mpsc::Sender<io::Result<Bytes>>, piece: Bytes) -> io::Result<()> {
    pieces.blocking_send(Ok(piece)).map_err(|_| io::ErrorKind::BrokenPipe.into())
}

/// The reasons why a file isn't a valid backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The file doesn't start like a backup.
    #[error("it isn't a backup of a queue")]
    NotABackup,
    /// Another version of the program wrote the backup.
    #[error("it has format {found}, but this program reads format {BACKUP_FORMAT}")]
    UnknownFormat {
        /// The format number in the file.
        found: u16,
    },
    /// The end of the backup is missing.
    #[error("it is incomplete: its end is missing")]
    Torn,
    /// The length or the checksum is wrong.
    #[error("it is damaged: its checksum is wrong")]
    Damaged,
}

/// Checks a backup while its bytes are read or received.
#[derive(Debug)]
pub struct BackupVerifier {
    head: Vec<u8>,
    /// The last bytes so far, which may be the trailer. Never longer than the trailer between two calls.
    tail: Vec<u8>,
    length: u64,
    checksum: crc32fast::Hasher,
    scanner: Scanner,
}

impl Default for BackupVerifier {
    fn default() -> Self {
        let (head, tail, length, checksum) = Default::default();
        Self { head, tail, length, checksum, scanner: Scanner::starting_at(HEAD_BYTES) }
    }
}

impl BackupVerifier {
    /// Whether a file with these first 8 bytes may be a backup.
    pub fn may_begin_with(first: &[u8]) -> bool {
        first.starts_with(MAGIC)
    }

    /// Takes the next bytes.
    pub fn take(&mut self, bytes: &[u8]) {
        self.scanner.take(bytes);
        let head_bytes = bytes.len().min(HEAD_BYTES - self.head.len());
        self.head.extend(&bytes[..head_bytes]);
        self.tail.extend(bytes);
        let known = self.tail.len().saturating_sub(TRAILER_BYTES);
        self.checksum.update(&self.tail[..known]);
        self.length += known as u64;
        self.tail.drain(..known);
    }

    /// What the backup contains. It only counts if [`BackupVerifier::finish`] succeeds.
    pub fn contents(&self) -> BackupContents {
        self.scanner.contents.clone()
    }

    /// Checks the backup as a whole. Returns its total length, bytes.
    ///
    /// # Errors
    /// [`BackupError`]: the file isn't a valid backup and must not be kept.
    pub fn finish(self) -> Result<u64, BackupError> {
        let format = self.head.strip_prefix(MAGIC).ok_or(BackupError::NotABackup)?;
        let format = format.try_into().map(u16::from_le_bytes);
        let found = format.map_err(|_| BackupError::NotABackup)?;
        if found != BACKUP_FORMAT {
            return Err(BackupError::UnknownFormat { found });
        }
        let trailer = self.tail.strip_suffix(END).ok_or(BackupError::Torn)?;
        let (length, checksum) = trailer.split_at(size_of::<u64>());
        let fits = length == self.length.to_le_bytes()
            && checksum == self.checksum.finalize().to_le_bytes();
        fits.then_some(self.length + TRAILER_BYTES as u64).ok_or(BackupError::Damaged)
    }
}

#[cfg(test)]
mod tests {
    use state::{
        Add, Cancel, Command, JobOrTombstone, JobState, NewJob, State, Version, invariants,
    };

    use super::*;
    use crate::node::samples::{self, claim, entry};

    /// A backup in which every long payload is damaged.
    fn backup_of(state: &State, damaged: DamagedPayloads) -> io::Result<Vec<u8>> {
        let (backup, writer) = Backup::channel(state.rev());
        let image = state.freeze();
        std::thread::spawn(move || {
            writer.write_queue(&image, &Statistics::default(), damaged, |_| Ok(None));
        });
        let mut bytes = Vec::new();
        let mut pieces = lock(&backup.pieces);
        while let Some(piece) = pieces.receiver.blocking_recv() {
            bytes.extend(piece?);
        }
        Ok(bytes)
    }

    fn backup() -> Vec<u8> {
        backup_of(&State::default(), DamagedPayloads::Refuse).unwrap()
    }

    fn judged(bytes: &[u8], piece_bytes: usize) -> Result<u64, BackupError> {
        let mut check = BackupVerifier::default();
        bytes.chunks(piece_bytes).for_each(|piece| check.take(piece));
        check.finish()
    }

    #[test]
    fn a_whole_backup_passes_however_it_comes() {
        let bytes = backup();
        for piece_bytes in [1, 7, TRAILER_BYTES, bytes.len()] {
            assert_eq!(judged(&bytes, piece_bytes), Ok(bytes.len() as u64));
        }
    }

    #[test]
    fn a_backup_that_ends_early_anywhere_is_not_one() {
        let bytes = backup();
        for length in 0..bytes.len() {
            assert!(judged(&bytes[..length], 64).is_err(), "{length} of {} bytes", bytes.len());
        }
    }

    #[test]
    fn no_changed_byte_passes() {
        let bytes = backup();
        for slot in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[slot] ^= 1;
            assert!(judged(&changed, 64).is_err(), "byte {slot}");
        }
        let longer = [&bytes[..], b"!"].concat();
        assert_eq!(judged(&longer, 64), Err(BackupError::Torn));
    }

    #[test]
    fn the_frame_of_a_backup_does_not_change() {
        let bytes = backup();
        assert_eq!(&bytes[..HEAD_BYTES], b"QUEUEBAK\x01\x00");
        assert_eq!(
            bytes[bytes.len() - TRAILER_BYTES..][..8],
            (bytes.len() as u64 - 20).to_le_bytes()
        );
        assert!(bytes.ends_with(b"BAKENDOK"));
    }

    #[test]
    fn a_backup_that_nobody_takes_ends() {
        let (backup, mut writer) = Backup::channel(Rev(0));
        drop(backup);
        assert_eq!(writer.write_all(MAGIC).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    /// A backup whose writer must wait for the client.
    fn backup_with_full_queue() -> (Backup, BackupWriter) {
        let (backup, writer) = Backup::channel(Rev(0));
        for _ in 0..PIECES_MAX {
            writer.pieces.try_send(Ok(Bytes::new())).unwrap();
        }
        (backup, writer)
    }

    async fn next_piece(backup: &mut Backup) -> Option<io::Result<Bytes>> {
        std::future::poll_fn(|context| backup.poll_piece(context)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_backup_stops_its_writer_and_ends_with_an_error_when_memory_is_needed() {
        let (mut backup, writer) = backup_with_full_queue();
        let not_needed = tokio::time::timeout(10 * PAUSED_AFTER, backup.abort_if_paused(|| false));
        assert!(not_needed.await.is_err() && !writer.pieces.is_closed());

        tokio::time::timeout(10 * PAUSED_AFTER, backup.abort_if_paused(|| true)).await.unwrap();
        assert!(writer.pieces.is_closed());
        drop(writer);
        for _ in 0..PIECES_MAX {
            next_piece(&mut backup).await.unwrap().unwrap();
        }
        let error = next_piece(&mut backup).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::OutOfMemory);
    }

    #[tokio::test(start_paused = true)]
    async fn a_backup_that_is_being_read_continues_when_memory_is_needed() {
        let (mut backup, writer) = backup_with_full_queue();
        tokio::spawn(backup.abort_if_paused(|| true));
        for _ in 0..20 {
            sleep(PAUSED_AFTER / 3).await;
            next_piece(&mut backup).await.unwrap().unwrap();
            writer.pieces.try_send(Ok(Bytes::new())).unwrap();
        }
    }

    #[test]
    fn jobs_without_payload_are_listed_and_fail_like_any_other_job() {
        let job = |id: &str, payload_bytes: usize, edit: fn(&mut NewJob)| {
            let Command::Add(Add { mut jobs }) = samples::add(id) else { unreachable!() };
            let job = &mut jobs[0];
            job.payload.bytes = vec![b'1'; payload_bytes].into();
            edit(job);
            Command::Add(Add { jobs })
        };
        let grouped = |job: &mut NewJob| job.group = state::GroupName::parse("g").ok();
        let dependent = |job: &mut NewJob| job.depends_on = vec![samples::id("pending")];
        let mut state = State::default();
        let commands = vec![
            Command::SwitchVersion(Version::SIXTH),
            job("leased", 300, grouped),
            Command::Claim(claim("w", "r")),
            job("next", 1, grouped),
            job("pending", 300, |_| {}),
            job("blocked", 300, dependent),
            job("dependent", 1, dependent),
            job("cancelled", 300, |_| {}),
            Command::Cancel(Cancel { job: samples::id("cancelled") }),
        ];
        let outcomes = state.apply(entry(5, commands)).outcomes;
        assert!(outcomes.iter().all(|outcome| outcome.result.is_ok()), "{outcomes:?}");
        assert!(backup_of(&state, DamagedPayloads::Refuse).is_err());

        let bytes = backup_of(&state, DamagedPayloads::Skip).unwrap();
        let without_payload = ["leased", "pending", "blocked", "cancelled"].map(samples::id).into();
        let expected = BackupContents { rev: state.rev(), jobs: 6, without_payload };
        for piece_bytes in [1, 7, bytes.len()] {
            let mut check = BackupVerifier::default();
            bytes.chunks(piece_bytes).for_each(|piece| check.take(piece));
            assert_eq!(check.contents(), expected);
        }

        let (mut state, _) = snapshot::read(&mut &bytes[HEAD_BYTES..], None).unwrap();
        state.fail_jobs_without_payload();
        let records = state.freeze().records().map(Ok::<_, io::Error>).collect::<Vec<_>>();
        let mut state = State::restore(records).unwrap();
        invariants::check(&state).unwrap();
        state.apply(entry(6, vec![Command::Claim(claim("w", "again"))]));
        let state_of = |id| match state.job(&samples::id(id)) {
            Some(JobOrTombstone::Job(job)) => job.state,
            other => panic!("{other:?}"),
        };
        let failed = ["leased", "pending", "blocked", "dependent"];
        assert_eq!(failed.map(state_of), [JobState::Failed; 4]);
        assert_eq!(["next", "cancelled"].map(state_of), [JobState::Claimed, JobState::Cancelled]);
    }
}
