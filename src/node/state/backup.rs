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
    io::{self, Write},
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
};

use super::{
    PayloadStore, Statistics,
    snapshot::{self, PayloadSource},
};
use crate::{
    node::basics::NotAppliedReason,
    queue::{Rev, StateImage, StoredPayload},
};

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

/// A running backup. Dropping it ends the backup.
#[derive(Debug)]
pub struct Backup {
    rev: Rev,
    pieces: mpsc::Receiver<io::Result<Bytes>>,
}

impl Backup {
    /// Starts to write the copy on a thread of its own. There, `repair` is asked for the payloads that are damaged.
    pub(crate) fn of(
        (image, statistics): (StateImage, Statistics),
        payloads: Arc<PayloadStore>,
        repair: impl Fn(&StoredPayload) -> Option<Bytes> + Send + 'static,
        rev: Rev,
        slot: OwnedSemaphorePermit,
        runtime: &Handle,
    ) -> Self {
        let (sender, pieces) = mpsc::channel(PIECES_MAX);
        runtime.spawn_blocking(move || {
            if let Err(error) =
                write(&image, &statistics, &payloads, repair, BackupWriter::new(sender.clone()))
            {
                // A client that still reads must learn that the backup is incomplete. Nobody receives the error if
                // the client is gone.
                drop(sender.blocking_send(Err(error)));
            }
            drop(slot);
        });
        Self { rev, pieces }
    }

    /// The revision of the queue in the backup.
    pub fn rev(&self) -> Rev {
        self.rev
    }

    /// The next piece; `None` at the end. An error is the last item, and means that the pieces so far aren't a
    /// valid backup.
    pub fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        self.pieces.poll_recv(context)
    }
}

/// Permits for backups. There is only one, so one backup runs at a time.
#[derive(Debug)]
pub(crate) struct BackupPermits(Arc<Semaphore>);

impl Default for BackupPermits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

impl BackupPermits {
    /// Takes the only slot, which [`Backup::of`] gives up when the copy is complete.
    pub(crate) fn enter(&self) -> Result<OwnedSemaphorePermit, NotAppliedReason> {
        let slot = Arc::clone(&self.0).try_acquire_owned();
        slot.map_err(|_| NotAppliedReason::Overloaded { retry_after_ms: RETRY_AFTER_MS })
    }
}

fn write(
    image: &StateImage,
    statistics: &Statistics,
    payloads: &Arc<PayloadStore>,
    repair: impl Fn(&StoredPayload) -> Option<Bytes>,
    mut out: BackupWriter,
) -> io::Result<()> {
    payloads.flush()?;
    let bytes_of = payloads.reader();
    out.write_all(MAGIC)?;
    out.write_all(&BACKUP_FORMAT.to_le_bytes())?;
    snapshot::write(
        image,
        statistics,
        PayloadSource::Inside(&mut |payload| {
            bytes_of(payload).or_else(|error| repair(payload).ok_or(error))
        }),
        &mut out,
    )?;
    out.seal()
}

/// Writes a backup in pieces, and computes its length and checksum.
struct BackupWriter {
    pieces: mpsc::Sender<io::Result<Bytes>>,
    length: u64,
    checksum: crc32fast::Hasher,
}

impl BackupWriter {
    fn new(pieces: mpsc::Sender<io::Result<Bytes>>) -> Self {
        Self { pieces, length: 0, checksum: crc32fast::Hasher::new() }
    }

    fn seal(self) -> io::Result<()> {
        let mut trailer = Vec::with_capacity(TRAILER_BYTES);
        trailer.extend(self.length.to_le_bytes());
        trailer.extend(self.checksum.finalize().to_le_bytes());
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
#[derive(Debug, Default)]
pub struct BackupVerifier {
    head: Vec<u8>,
    /// The last bytes so far, which may be the trailer. Never longer than the trailer between two calls.
    tail: Vec<u8>,
    length: u64,
    checksum: crc32fast::Hasher,
}

impl BackupVerifier {
    /// Whether a file with these first 8 bytes may be a backup.
    pub fn may_begin_with(first: &[u8]) -> bool {
        first.starts_with(MAGIC)
    }

    /// Takes the next bytes.
    pub fn take(&mut self, bytes: &[u8]) {
        let head_bytes = bytes.len().min(HEAD_BYTES - self.head.len());
        self.head.extend(&bytes[..head_bytes]);
        self.tail.extend(bytes);
        let known = self.tail.len().saturating_sub(TRAILER_BYTES);
        self.checksum.update(&self.tail[..known]);
        self.length += known as u64;
        self.tail.drain(..known);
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
    use super::*;
    use crate::node::state::payloads::tests::empty_store;
    use crate::queue::State;

    fn backup() -> Vec<u8> {
        let (sender, mut pieces) = mpsc::channel(64);
        write(
            &State::default().freeze(),
            &Statistics::default(),
            &empty_store(),
            |_| None,
            BackupWriter::new(sender),
        )
        .unwrap();
        let mut bytes = Vec::new();
        while let Some(piece) = pieces.blocking_recv() {
            bytes.extend(piece.unwrap());
        }
        bytes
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
        let (sender, pieces) = mpsc::channel(1);
        drop(pieces);
        let ended = write(
            &State::default().freeze(),
            &Statistics::default(),
            &empty_store(),
            |_| None,
            BackupWriter::new(sender),
        );
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
