//! Sends a snapshot in pieces, over a separate connection.
//!
//! ```text
//!   leader                                        follower
//!     │ SnapshotBegin { vote, meta, length }         │
//!     ├─────────────────────────────────────────────▶│
//!     │                  SnapshotReceived { offset } │  where to begin: after the part of this
//!     │◀─────────────────────────────────────────────┤  snapshot that an earlier attempt sent
//!     │ SnapshotChunk, at most WINDOW ahead          │
//!     ├─────────────────────────────────────────────▶│
//!     │                  SnapshotReceived { offset } │  after each piece
//!     │◀─────────────────────────────────────────────┤
//!     │                  SnapshotInstalled { vote }  │  after the last piece is installed
//!     │◀─────────────────────────────────────────────┤
//! ```

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use crate::{
    Peer,
    catch_up::{Transfers, install_timeout},
    codec,
    consensus::{
        blocking::BlockingExecutor,
        machine_store::SnapshotExport,
        types::{SnapshotResponse, Vote},
    },
    layout,
    transport::{
        frame::{Frame, FrameError, FrameKind},
        hello::ConnectionPurpose,
        link::{DialError, Dialer, PeerConnection},
    },
};

/// The size of one piece, bytes. It is small enough to arrive within its deadline even at 0.1
/// Mbit/s.
const CHUNK: usize = 64 << 10;
/// The most bytes that the sender may be ahead of the receiver's writes.
const WINDOW: u64 = 4 << 20;
/// The timeout for the receiver to write a piece, and for the sender to send the next one.
pub(crate) const CHUNK_DEADLINE: Duration = Duration::from_secs(10);

/// The announcement of a snapshot to the peer that will receive it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotBegin {
    pub(crate) vote: layout::Vote,
    pub(crate) meta: layout::SnapshotMeta,
    /// The length of the whole snapshot, bytes.
    pub(crate) length: u64,
}

/// The reason why a snapshot didn't arrive. openraft tries again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error(transparent)]
    Unreachable(#[from] DialError),
    #[error(transparent)]
    Lost(#[from] FrameError),
    /// The peer closed the connection before it took a byte. It may lack space.
    #[error("the snapshot was declined: {0}")]
    Declined(FrameError),
    /// The peer received the whole snapshot but didn't install it. It may have arrived damaged.
    #[error("the snapshot wasn't installed: {0}")]
    Refused(FrameError),
    #[error("cannot read the snapshot: {0}")]
    Disk(#[from] io::Error),
}

/// Sends a snapshot and waits until it is installed, or refused because of a higher vote.
pub(crate) async fn send(
    dialer: &Dialer,
    target: &Peer,
    taken: &Transfers,
    blocking: BlockingExecutor,
    vote: Vote,
    export: &Arc<SnapshotExport>,
) -> Result<SnapshotResponse, SendError> {
    let length = export.file.len;
    let meta = codec::decode(&export.file.file.meta).map_err(FrameError::from)?;
    let mut link = dialer.dial(target, ConnectionPurpose::Snapshot).await?;
    let begin = SnapshotBegin { vote: vote.into(), meta, length };
    link.writer.queue(FrameKind::SnapshotBegin, 0, &begin)?;
    link.writer.flush().await?;
    let mut progress = SendProgress { sent: None, received: 0, length };
    let mut last_response_at = Instant::now();
    loop {
        if !dialer.fence.may_send() {
            return Err(FrameError::Closed.into());
        }
        if let Some(offset) = progress.next_chunk() {
            let chunk = read_chunk(export, blocking, offset).await?;
            progress.sent = Some(offset + chunk.len() as u64);
            link.writer.queue_raw(FrameKind::SnapshotChunk, offset, &chunk)?;
        }
        let is_complete = progress.received == length;
        let timeout = if is_complete { install_timeout(length) } else { CHUNK_DEADLINE };
        let has_queued = link.writer.has_queued();
        let PeerConnection { reader, writer, .. } = &mut link;
        tokio::select! { biased;
            frame = reader.next() => {
                last_response_at = Instant::now();
                let frame = match frame {
                    Err(error) if is_complete => return Err(SendError::Refused(error)),
                    Err(error) if progress.sent.is_none() => return Err(SendError::Declined(error)),
                    frame => frame?,
                };
                if let Some(response) = progress.take(&frame)? {
                    return Ok(response);
                }
                taken.record(target.id, progress.received, length);
            }
            flushed = writer.flush(), if has_queued => flushed?,
            () = sleep_until(last_response_at + timeout) => return Err(FrameError::Stalled.into()),
        }
    }
}

struct SendProgress {
    /// The offset up to which the snapshot was sent. `None` until the receiver has said where to
    /// begin.
    sent: Option<u64>,
    received: u64,
    length: u64,
}

impl SendProgress {
    fn next_chunk(&self) -> Option<u64> {
        self.sent.filter(|sent| *sent < self.length && *sent < self.received + WINDOW)
    }

    fn take(&mut self, frame: &Frame) -> Result<Option<SnapshotResponse>, FrameError> {
        match frame.kind {
            FrameKind::SnapshotReceived => {
                self.received = codec::decode::<u64>(&frame.body)?.min(self.length);
                self.sent.get_or_insert(self.received);
                Ok(None)
            }
            FrameKind::SnapshotInstalled => {
                Ok(Some(codec::decode::<layout::SnapshotResponse>(&frame.body)?.into()))
            }
            other => Err(FrameError::UnknownKind(other as u8)),
        }
    }
}

async fn read_chunk(
    export: &Arc<SnapshotExport>,
    blocking: BlockingExecutor,
    offset: u64,
) -> io::Result<Bytes> {
    let export = Arc::clone(export);
    blocking.run(move || export.file.read(offset, CHUNK)).await
}
