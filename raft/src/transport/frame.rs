//! Frames, the format of messages on a connection.
//!
//! ```text
//! ┌─────────────┬─────────┬───────────┬───────────────────┐
//! │ length  u32 │ kind u8 │ id    u64 │ body              │   integers little-endian
//! └─────────────┴─────────┴───────────┴───────────────────┘
//!  bytes after     what      pairs a     length − 9 bytes,
//!  this field      it is     reply with  ≤ 16 MiB
//!                            its request
//! ```
//!
//! Reading and writing are safe to cancel at every await, so both can share one `select!`.

use std::{io, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf},
    time::{Instant, timeout_at},
};

use crate::{
    Connection, Net,
    codec::{self, LIMIT_BYTES},
    layout::StableEncoding,
};

/// The type of a frame. The numbers are the wire format and must stay stable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum FrameKind {
    /// The first frame of every connection, sent by the side that dialled.
    Hello = 1,
    /// The response to a hello.
    HelloReply = 2,
    /// Raft `AppendEntries`.
    Append = 3,
    /// The response to an append. Responses have the order of the appends.
    AppendReply = 4,
    /// Raft `RequestVote`.
    Vote = 5,
    /// `RequestVote` that changes nothing (Raft dissertation §9.6).
    PreVote = 6,
    /// Raft `TimeoutNow` (dissertation §3.10), as openraft has it.
    TransferLeader = 7,
    /// A request from the owner of a replica.
    Call = 8,
    /// The response to a vote, a pre-vote, a transfer, a call or a bootstrap message. Responses may come in any
    /// order.
    Reply = 9,
    /// Announces a snapshot.
    SnapshotBegin = 10,
    /// Requests the snapshot from a given byte on, or confirms the bytes received so far.
    SnapshotReceived = 11,
    /// A piece of a snapshot.
    SnapshotChunk = 12,
    /// The snapshot is installed, or was refused because of a higher vote.
    SnapshotInstalled = 13,
    /// A message of the bootstrap.
    Bootstrap = 14,
    /// Replaces a reply if the deadline has passed or the request was invalid on this connection.
    Expired = 15,
    /// Asks for a sign of life.
    Ping = 16,
    /// The sign of life that answers a ping.
    Pong = 17,
    /// Asks whether the receiver hears from the leader. The response is a `Reply` frame.
    AskLeader = 18,
    /// The terms of a leader's log, before the first append of a connection. It has no response.
    LogTerms = 19,
}

impl FrameKind {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Hello,
            2 => Self::HelloReply,
            3 => Self::Append,
            4 => Self::AppendReply,
            5 => Self::Vote,
            6 => Self::PreVote,
            7 => Self::TransferLeader,
            8 => Self::Call,
            9 => Self::Reply,
            10 => Self::SnapshotBegin,
            11 => Self::SnapshotReceived,
            12 => Self::SnapshotChunk,
            13 => Self::SnapshotInstalled,
            14 => Self::Bootstrap,
            15 => Self::Expired,
            16 => Self::Ping,
            17 => Self::Pong,
            18 => Self::AskLeader,
            19 => Self::LogTerms,
            _ => return None,
        })
    }
}

/// A message on a connection: its type, its id and its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: FrameKind,
    pub(crate) id: u64,
    pub(crate) body: Bytes,
}

/// The reason why no further frame will come. The connection can't be used any more.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("the peer closed the connection")]
    Closed,
    #[error("the other side speaks HTTP, so it isn't a peer")]
    Http,
    #[error("a frame of {length} bytes is over the limit of {limit}")]
    TooLong { length: u64, limit: u64 },
    #[error("a frame of {0} bytes is too short for its header")]
    TooShort(u32),
    #[error("unexpected frame kind {0}")]
    UnknownKind(u8),
    #[error("the peer was silent for too long")]
    Idle,
    #[error("the peer sent only a part of a frame")]
    Stalled,
    #[error(transparent)]
    Decode(#[from] codec::DecodeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// While this many bytes wait to be written, no further frame is read that would cause more output.
pub(crate) const WRITE_BYTES: usize = 1 << 20;

const LENGTH_BYTES: usize = 4;
/// The size of kind and id.
const HEADER_BYTES: usize = 9;
/// The first bytes of HTTP requests and responses. Interpreted as a length, each is far beyond any limit.
const HTTP_BEGINS: [&[u8; LENGTH_BYTES]; 9] =
    [b"GET ", b"POST", b"PUT ", b"HEAD", b"DELE", b"OPTI", b"PATC", b"PRI ", b"HTTP"];
/// The timeout between two bytes within a frame. There is no timeout for a whole frame, because a large entry would
/// never arrive over a slow link. Unknown peers have a timeout for their whole hello.
const FRAME_DEADLINE: Duration = Duration::from_secs(10);
/// The least size of the buffer for reading.
const READ_BYTES: usize = 64 << 10;
/// The most bytes that a frame's claimed length allocates. Beyond that, the buffer grows with the bytes that have arrived.
const AHEAD_BYTES_MAX: usize = 1 << 20;
/// The space after a frame, for the start of the next one. When that arrives, the buffer is often free to be used again.
const TAIL_BYTES: usize = 4 << 10;

/// The receiving half of a connection.
pub(crate) struct FrameReader {
    source: ReadHalf<Box<dyn Connection>>,
    buffer: BytesMut,
    /// The largest body that is accepted, bytes.
    limit: u64,
    /// The longest allowed silence between two frames.
    idle: Duration,
    /// When the reader began to wait for the next byte.
    waits_since: Instant,
}

impl FrameReader {
    /// Creates a reader for the frames of `source`. At first, their bodies may have at most `limit` bytes,
    /// and the peer may be silent for at most `idle` between them.
    pub(crate) fn new(source: ReadHalf<Box<dyn Connection>>, limit: u64, idle: Duration) -> Self {
        let waits_since = Instant::now();
        Self { source, buffer: BytesMut::new(), limit, idle, waits_since }
    }

    /// Raises the limits after the peer has identified itself.
    pub(crate) fn trust(&mut self, idle: Duration) {
        self.limit = LIMIT_BYTES;
        self.idle = idle;
    }

    /// Returns the next frame. Safe to cancel.
    pub(crate) async fn next(&mut self) -> Result<Frame, FrameError> {
        loop {
            if let Some(frame) = self.parse()? {
                self.waits_since = Instant::now();
                return Ok(frame);
            }
            let is_partial = !self.buffer.is_empty();
            let timeout = if is_partial { FRAME_DEADLINE.min(self.idle) } else { self.idle };
            self.reserve_buffer();
            let read = self.source.read_buf(&mut self.buffer);
            match timeout_at(self.waits_since + timeout, read).await {
                Err(_) if is_partial => return Err(FrameError::Stalled),
                Err(_) => return Err(FrameError::Idle),
                Ok(read) => match read? {
                    0 => return Err(FrameError::Closed),
                    _ => self.waits_since = Instant::now(),
                },
            }
        }
    }

    /// Makes room for the next read. The buffer has no whole frame, and a length in it is within the limit.
    fn reserve_buffer(&mut self) {
        let arrived = self.buffer.len();
        let length = self.buffer.first_chunk::<LENGTH_BYTES>().copied().map(u32::from_le_bytes);
        let missing = length.map_or(0, |length| LENGTH_BYTES + length as usize - arrived);
        let needed = missing.min(AHEAD_BYTES_MAX.max(3 * arrived)) + TAIL_BYTES;
        let needed = needed.max(READ_BYTES.saturating_sub(arrived));
        // Earlier frames may still share the buffer. Then its rest is used before another one is allocated.
        if !self.buffer.try_reclaim(needed)
            && self.buffer.capacity() - arrived < missing.clamp(TAIL_BYTES / 4, READ_BYTES)
        {
            self.buffer.reserve(needed);
        }
    }

    /// Reads and discards data until the peer closes the connection, so that the peer receives everything
    /// that was sent to it.
    pub(crate) async fn drain(mut self) -> io::Result<()> {
        loop {
            self.buffer.clear();
            self.buffer.reserve(READ_BYTES);
            if self.source.read_buf(&mut self.buffer).await? == 0 {
                return Ok(());
            }
        }
    }

    fn parse(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(length) = self.buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = u32::from_le_bytes(*length);
        let body = u64::from(length)
            .checked_sub(HEADER_BYTES as u64)
            .ok_or(FrameError::TooShort(length))?;
        if body > self.limit {
            let is_http = HTTP_BEGINS.iter().any(|begins| self.buffer.starts_with(*begins));
            let too_long = FrameError::TooLong { length: body, limit: self.limit };
            return Err(if is_http { FrameError::Http } else { too_long });
        }
        if self.buffer.len() - LENGTH_BYTES < length as usize {
            return Ok(None);
        }
        self.buffer.advance(LENGTH_BYTES);
        let mut frame = self.buffer.split_to(length as usize).freeze();
        let kind = frame.get_u8();
        let kind = FrameKind::from_byte(kind).ok_or(FrameError::UnknownKind(kind))?;
        let id = frame.get_u64_le();
        Ok(Some(Frame { kind, id, body: frame }))
    }
}

/// Moves both halves of a connection to the current runtime (see [`Net::adopt`]).
///
/// # Errors
/// If the runtime doesn't accept the connection, which is then closed.
pub(crate) fn adopt(
    net: &dyn Net,
    reader: FrameReader,
    writer: FrameWriter,
) -> io::Result<(FrameReader, FrameWriter)> {
    let connection = net.adopt(reader.source.unsplit(writer.sink))?;
    let (source, sink) = tokio::io::split(connection);
    Ok((FrameReader { source, ..reader }, FrameWriter { sink, ..writer }))
}

/// The sending half of a connection.
pub(crate) struct FrameWriter {
    sink: WriteHalf<Box<dyn Connection>>,
    buffer: BytesMut,
    /// Whether the sink may still buffer data that was written to it.
    is_dirty: bool,
    /// The time since which the peer has accepted none of the queued data.
    stuck_since: Option<Instant>,
}

impl FrameWriter {
    pub(crate) fn new(sink: WriteHalf<Box<dyn Connection>>) -> Self {
        Self { sink, buffer: BytesMut::new(), is_dirty: false, stuck_since: None }
    }

    /// Sends these bytes without a frame, and then closes the sending half.
    pub(crate) async fn end_with(mut self, bytes: &[u8]) -> Result<(), FrameError> {
        self.buffer.put_slice(bytes);
        self.flush().await?;
        Ok(self.sink.shutdown().await?)
    }

    /// Queues a frame with an encoded body. [`FrameWriter::flush`] sends it.
    ///
    /// # Errors
    /// If the body is over the limit. Nothing is queued then.
    pub(crate) fn queue<T: StableEncoding + ?Sized>(
        &mut self,
        kind: FrameKind,
        id: u64,
        body: &T,
    ) -> Result<(), FrameError> {
        let start = self.begin(kind, id);
        let encoded = codec::encode_into(body, (&mut self.buffer).writer());
        if let Err(error) = encoded {
            self.buffer.truncate(start);
            return Err(error.into());
        }
        self.end(start)
    }

    /// Queues a frame with these bytes as its body.
    ///
    /// # Errors
    /// If the body is over the limit. Nothing is queued then.
    pub(crate) fn queue_raw(
        &mut self,
        kind: FrameKind,
        id: u64,
        body: &[u8],
    ) -> Result<(), FrameError> {
        let start = self.begin(kind, id);
        self.buffer.put_slice(body);
        self.end(start)
    }

    fn begin(&mut self, kind: FrameKind, id: u64) -> usize {
        let start = self.buffer.len();
        self.buffer.put_u32_le(0);
        self.buffer.put_u8(kind as u8);
        self.buffer.put_u64_le(id);
        start
    }

    fn end(&mut self, start: usize) -> Result<(), FrameError> {
        let length = self.buffer.len() - start - LENGTH_BYTES;
        let body = (length - HEADER_BYTES) as u64;
        if body > LIMIT_BYTES {
            self.buffer.truncate(start);
            return Err(FrameError::TooLong { length: body, limit: LIMIT_BYTES });
        }
        let length = u32::try_from(length).expect("the limit is below 4 GiB");
        self.buffer[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        Ok(())
    }

    /// Returns the number of bytes that wait to be sent.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns whether [`FrameWriter::flush`] has anything to do.
    pub(crate) fn has_queued(&self) -> bool {
        !self.buffer.is_empty() || self.is_dirty
    }

    /// Sends all queued data. Safe to cancel: the next flush continues where this one stopped.
    ///
    /// # Errors
    /// If the connection broke, or the peer has accepted no data for [`FRAME_DEADLINE`].
    pub(crate) async fn flush(&mut self) -> Result<(), FrameError> {
        while self.has_queued() {
            self.flush_piece().await?;
        }
        Ok(())
    }

    /// Sends as much queued data as the connection accepts at once. Safe to cancel.
    ///
    /// # Errors
    /// Those of [`FrameWriter::flush`].
    pub(crate) async fn flush_piece(&mut self) -> Result<(), FrameError> {
        if !self.buffer.is_empty() {
            let since = *self.stuck_since.get_or_insert_with(Instant::now);
            let write = self.sink.write(&self.buffer);
            let written = timeout_at(since + FRAME_DEADLINE, write).await;
            match written.map_err(|_| FrameError::Stalled)?? {
                0 => return Err(FrameError::Closed),
                written => self.buffer.advance(written),
            }
            self.stuck_since = None;
            self.is_dirty = true;
            if !self.buffer.is_empty() {
                return Ok(());
            }
        }
        self.sink.flush().await?;
        self.is_dirty = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Duration = Duration::from_secs(30);

    /// Returns a reader for `bytes`, after which the sender closes the connection.
    async fn reader(bytes: &[u8], limit: u64) -> FrameReader {
        let (mut ours, theirs) = tokio::io::duplex(1 << 16);
        ours.write_all(bytes).await.unwrap();
        drop(ours);
        let (source, _) = tokio::io::split(Box::new(theirs) as Box<dyn Connection>);
        FrameReader::new(source, limit, IDLE)
    }

    /// Returns the bytes that a writer sends.
    async fn written(queue: impl FnOnce(&mut FrameWriter)) -> Vec<u8> {
        let (ours, mut theirs) = tokio::io::duplex(1 << 16);
        let (_, sink) = tokio::io::split(Box::new(ours) as Box<dyn Connection>);
        let mut writer = FrameWriter::new(sink);
        queue(&mut writer);
        writer.flush().await.unwrap();
        drop(writer);
        let mut bytes = vec![0; 1 << 16];
        let count = theirs.read(&mut bytes).await.unwrap();
        bytes.truncate(count);
        bytes
    }

    #[tokio::test]
    async fn a_frame_lies_on_the_wire_as_drawn() {
        let bytes =
            written(|writer| writer.queue_raw(FrameKind::Call, 0x0102, b"xy").unwrap()).await;
        assert_eq!(bytes, [11, 0, 0, 0, 8, 2, 1, 0, 0, 0, 0, 0, 0, b'x', b'y']);
        let frame = reader(&bytes, 2).await.next().await.unwrap();
        let body = Bytes::from_static(b"xy");
        assert_eq!(frame, Frame { kind: FrameKind::Call, id: 0x0102, body });
    }

    #[tokio::test]
    async fn every_kind_is_read_back_as_itself() {
        for byte in 0..=u8::MAX {
            assert!(FrameKind::from_byte(byte).is_none_or(|kind| kind as u8 == byte));
        }
        assert_eq!((0..=u8::MAX).filter_map(FrameKind::from_byte).count(), 19);
    }

    #[tokio::test]
    async fn a_length_over_the_limit_is_refused_before_its_body_is_awaited() {
        let mut reader = reader(&u32::MAX.to_le_bytes(), 4096).await;
        assert!(matches!(reader.next().await, Err(FrameError::TooLong { .. })));
        assert!(reader.buffer.capacity() <= 2 * READ_BYTES);
    }

    #[tokio::test]
    async fn a_claimed_length_allocates_little() {
        let mut reader = reader(&(15_u32 << 20).to_le_bytes(), LIMIT_BYTES).await;
        assert!(matches!(reader.next().await, Err(FrameError::Closed)));
        assert!(reader.buffer.capacity() <= 2 * AHEAD_BYTES_MAX);
    }

    #[tokio::test]
    async fn a_small_frame_that_is_kept_needs_no_new_buffer() {
        let bytes = written(|writer| writer.queue_raw(FrameKind::Call, 1, b"xy").unwrap()).await;
        let mut reader = reader(&bytes, 2).await;
        let kept = reader.next().await.unwrap();
        reader.reserve_buffer();
        assert_eq!(reader.buffer.as_ptr(), kept.body.as_ptr_range().end);
    }

    #[tokio::test]
    async fn frames_that_are_none_are_refused() {
        let too_short = reader(&[8, 0, 0, 0], 4096).await.next().await;
        assert!(matches!(too_short, Err(FrameError::TooShort(8))));
        let unknown = reader(&[9, 0, 0, 0, 99, 0, 0, 0, 0, 0, 0, 0, 0], 4096).await.next().await;
        assert!(matches!(unknown, Err(FrameError::UnknownKind(99))));
        let torn = reader(&[9, 0, 0, 0, 1, 0], 4096).await.next().await;
        assert!(matches!(torn, Err(FrameError::Closed)));
    }

    #[tokio::test]
    async fn the_response_of_an_http_server_is_recognized() {
        let response = reader(b"HTTP/1.1 400 Bad Request\r\n\r\n", 4096).await.next().await;
        assert!(matches!(response, Err(FrameError::Http)), "{response:?}");
    }

    // Situation: a frame arrives byte by byte, over a link so slow that it takes minutes. Claims: the
    // reader waits while bytes keep coming, and gives up when they stop.
    #[tokio::test(start_paused = true)]
    async fn a_frame_may_take_as_long_as_its_bytes_keep_coming() {
        let bytes = written(|writer| writer.queue_raw(FrameKind::Call, 1, &[7; 40]).unwrap()).await;
        let (mut ours, theirs) = tokio::io::duplex(1);
        let (source, _sink) = tokio::io::split(Box::new(theirs) as Box<dyn Connection>);
        let mut reader = FrameReader::new(source, 4096, IDLE);
        let sender = tokio::spawn(async move {
            for byte in bytes.iter().chain(&bytes[..9]) {
                tokio::time::sleep(FRAME_DEADLINE / 2).await;
                ours.write_all(&[*byte]).await.unwrap();
            }
            ours
        });
        assert_eq!(reader.next().await.unwrap().body.len(), 40);
        assert!(matches!(reader.next().await, Err(FrameError::Stalled)));
        drop(sender.await.unwrap());
    }

    #[tokio::test]
    async fn a_body_over_the_limit_is_not_queued() {
        let body = vec![0; usize::try_from(LIMIT_BYTES).unwrap() + 1];
        let bytes = written(|writer| {
            let refused = writer.queue_raw(FrameKind::Call, 1, &body);
            assert!(matches!(refused, Err(FrameError::TooLong { .. })));
            writer.queue_raw(FrameKind::Call, 2, b"").unwrap();
        });
        assert_eq!(bytes.await.len(), LENGTH_BYTES + HEADER_BYTES);
    }
}
