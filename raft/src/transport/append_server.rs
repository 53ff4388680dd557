//! The receiving side of appends and heartbeats. It passes them to Raft as one pipelined stream. It
//! responds to them in order, each with its request's sequence number.
//!
//! A leader that gets no response dials again, while its earlier requests still wait for the disk.
//! So for each peer and purpose only the newest connection stays open ([`ConnectionSlots`]). It is
//! read only after Raft has answered all requests of the older ones. This limits the memory for one
//! peer to one window, even if it dials many times.

use std::{
    collections::{BTreeMap, VecDeque},
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use futures_util::{Stream, StreamExt, stream};
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep,
};

use crate::{
    PeerId, codec,
    consensus::types::{AppendRequest, AppendResult},
    history::LogTerms,
    layout,
    transport::{
        append_client::WINDOW,
        frame::{Frame, FrameError, FrameKind, FrameReader, FrameWriter, WRITE_BYTES},
        hello::ConnectionPurpose,
    },
};

/// How long the connection of a refused leader stays open, so that it doesn't dial again at once.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

/// The current connection for each peer and purpose. There is only one at a time.
#[derive(Debug, Default)]
pub(crate) struct ConnectionSlots {
    slots: std::sync::Mutex<BTreeMap<(PeerId, ConnectionPurpose), ConnectionSlot>>,
}

#[derive(Debug)]
struct ConnectionSlot {
    /// Dropping it ends the newest connection.
    newest: oneshot::Sender<()>,
    lock: Arc<tokio::sync::Mutex<()>>,
}

/// A connection's ticket for its slot.
pub(crate) struct SlotTicket {
    /// Closes when a newer connection has arrived.
    superseded: oneshot::Receiver<()>,
    /// Locked while Raft may still have a request of this connection.
    lock: Arc<tokio::sync::Mutex<()>>,
}

impl SlotTicket {
    /// Waits until a newer connection has arrived.
    pub(crate) async fn superseded(&mut self) {
        let _ = (&mut self.superseded).await;
    }
}

impl ConnectionSlots {
    /// Gives a new connection the slot of the previous one, which then ends.
    pub(crate) fn enter(&self, from: PeerId, channel: ConnectionPurpose) -> SlotTicket {
        let (newest, superseded) = oneshot::channel();
        let mut slots = self.slots.lock().expect("no holder of this lock panics");
        // Remove unused slots, because peers may connect with any number of ids.
        slots.retain(|_, slot| !slot.newest.is_closed() || Arc::strong_count(&slot.lock) > 1);

        let older = slots.remove(&(from, channel));
        let lock = older.map(|slot| slot.lock).unwrap_or_default();
        slots.insert((from, channel), ConnectionSlot { newest, lock: lock.clone() });
        SlotTicket { superseded, lock }
    }
}

/// Serves one connection until it ends, a newer connection replaces it, or an append is rejected.
/// After a rejection, the sender starts again on a new connection, so that its requests in flight
/// aren't misinterpreted. Returns when Raft has answered all requests that it received.
///
/// Raft only gets a request if `admits` agrees. `admits` is called with the request's term, and
/// with the terms of the leader's log if a `LogTerms` frame preceded the request.
pub(crate) async fn serve<F, R>(
    reader: FrameReader,
    writer: FrameWriter,
    ticket: SlotTicket,
    admits: impl Fn(u64, Option<LogTerms>) -> bool,
    append: F,
) -> Result<(), FrameError>
where
    F: FnOnce(stream::BoxStream<'static, AppendRequest>) -> R,
    R: Stream<Item = Option<AppendResult>> + Send,
{
    let SlotTicket { mut superseded, lock } = ticket;

    // Wait until Raft has responded to all requests of the older connections.
    let _slot_guard = tokio::select! { biased;
        _ = &mut superseded => return Err(FrameError::Closed),
        guard = lock.lock_owned() => guard,
    };

    let capacity = usize::try_from(WINDOW).expect("the window is small");
    let (request_sender, mut request_receiver) = mpsc::channel(capacity);
    let requests = stream::poll_fn(move |context| request_receiver.poll_recv(context)).boxed();
    let mut results = pin!(append(requests).fuse());
    let ended = tokio::select! { biased;
        _ = &mut superseded => Err(FrameError::Closed),
        ended = exchange(reader, writer, admits, request_sender, results.as_mut()) => ended,
    };

    // Keep the slot locked until Raft has no request of this connection in memory.
    while results.next().await.is_some() {}
    ended
}

/// Reads requests and writes their responses. The connection closes when this returns or is
/// dropped.
async fn exchange<R>(
    mut reader: FrameReader,
    mut writer: FrameWriter,
    admits: impl Fn(u64, Option<LogTerms>) -> bool,
    requests: mpsc::Sender<AppendRequest>,
    mut results: Pin<&mut R>,
) -> Result<(), FrameError>
where
    R: Stream<Item = Option<AppendResult>> + Send,
{
    let capacity = requests.max_capacity();
    let mut pending_ids = VecDeque::with_capacity(capacity);
    let mut terms = None;

    loop {
        let has_queued = writer.has_queued();
        let is_full = writer.queued_bytes() >= WRITE_BYTES;
        tokio::select! { biased;
            flushed = writer.flush(), if has_queued => flushed?,
            result = results.next(), if !pending_ids.is_empty() => {
                let (Some(id), Some(Some(result))) = (pending_ids.pop_front(), result) else {
                    return Ok(());
                };

                let is_refused = result.is_err();
                writer.queue(FrameKind::AppendReply, id, &layout::AppendResult::from(result))?;
                if is_refused {
                    writer.flush().await?;
                    return Ok(());
                }
            }
            frame = reader.next(), if pending_ids.len() < capacity && !is_full => {
                let Frame { kind, id, body } = frame?;
                if kind == FrameKind::LogTerms {
                    terms = Some(codec::decode(&body)?);
                    continue;
                }
                if kind != FrameKind::Append {
                    return Err(FrameError::UnknownKind(kind as u8));
                }

                pending_ids.push_back(id);
                let request = AppendRequest::try_from(layout::AppendRequest::decode(&body)?)?;
                if !admits(request.vote.leader_id.term, terms.take()) {
                    sleep(REFUSAL_PAUSE).await;
                    return Ok(());
                }
                requests.send(request).await.map_err(|_| FrameError::Closed)?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{
        io::DuplexStream,
        sync::{oneshot::error::TryRecvError, watch},
        task::JoinHandle,
        time::timeout,
    };

    use super::*;
    use crate::{Connection, consensus::types::Vote};

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn split(end: DuplexStream) -> (FrameReader, FrameWriter) {
        let (source, sink) = tokio::io::split(Box::new(end) as Box<dyn Connection>);
        let mut reader = FrameReader::new(source, 1 << 10, TIMEOUT);
        reader.trust(TIMEOUT);
        (reader, FrameWriter::new(sink))
    }

    /// Simulates Raft with a disk that hangs until the sender of `hangs` is dropped. Notifies
    /// `reached` of each request.
    fn hung(
        requests: stream::BoxStream<'static, AppendRequest>,
        reached: mpsc::UnboundedSender<()>,
        hangs: watch::Receiver<()>,
    ) -> stream::BoxStream<'static, Option<AppendResult>> {
        let answered = requests.then(move |_| {
            reached.send(()).unwrap();
            let mut hangs = hangs.clone();
            async move {
                while hangs.changed().await.is_ok() {}
                Some(Ok(None))
            }
        });
        answered.boxed()
    }

    /// Connects as peer 1 and sends one append.
    async fn connect(
        slots: &ConnectionSlots,
        reached: &mpsc::UnboundedSender<()>,
        hangs: &watch::Receiver<()>,
    ) -> (FrameReader, JoinHandle<Result<(), FrameError>>) {
        let (ours, theirs) = tokio::io::duplex(1 << 10);
        let (reader, writer) = split(theirs);
        let ticket = slots.enter(1, ConnectionPurpose::Append);
        let (reached, hangs) = (reached.clone(), hangs.clone());
        let append = |requests| hung(requests, reached, hangs);
        let served = tokio::spawn(serve(reader, writer, ticket, |_, _| true, append));
        let (reader, mut writer) = split(ours);
        let vote = Vote::new(1, 1);
        let request =
            AppendRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
        writer.queue(FrameKind::Append, 1, &layout::AppendRequest::from(&request)).unwrap();
        writer.flush().await.unwrap();
        (reader, served)
    }

    #[tokio::test]
    async fn of_many_connections_to_a_hung_disk_only_the_newest_lives_and_waits_its_turn() {
        let slots = ConnectionSlots::default();
        let (reached, mut seen) = mpsc::unbounded_channel();
        let (disk, hangs) = watch::channel(());
        let first = connect(&slots, &reached, &hangs).await;
        timeout(TIMEOUT, seen.recv()).await.unwrap().unwrap();
        let mut older = vec![first];
        let (mut newest, newest_served) = loop {
            let next = connect(&slots, &reached, &hangs).await;
            if older.len() == 9 {
                break next;
            }
            older.push(next);
        };
        for (reader, _) in &mut older {
            let ended = timeout(TIMEOUT, reader.next()).await.unwrap();
            assert!(matches!(ended, Err(FrameError::Closed)), "{ended:?}");
        }
        for (_, served) in older.drain(1..) {
            assert!(timeout(TIMEOUT, served).await.unwrap().unwrap().is_err());
        }
        assert!(!older[0].1.is_finished(), "Raft holds its request");
        assert!(seen.try_recv().is_err(), "a later request reached Raft as well");

        drop(disk);
        let response = timeout(TIMEOUT, newest.next()).await.unwrap().unwrap();
        assert_eq!((response.kind, response.id), (FrameKind::AppendReply, 1));
        drop(newest);
        assert!(timeout(TIMEOUT, newest_served).await.unwrap().unwrap().is_err());
        let _other = slots.enter(2, ConnectionPurpose::Append);
        assert_eq!(slots.slots.lock().unwrap().len(), 1, "an empty lane is kept");
    }

    #[tokio::test]
    async fn each_peer_and_channel_has_its_own_slot() {
        let slots = ConnectionSlots::default();
        let mut appends = slots.enter(1, ConnectionPurpose::Append);
        let mut heartbeats = slots.enter(1, ConnectionPurpose::Heartbeat);
        let _of_another = slots.enter(2, ConnectionPurpose::Append);
        assert_eq!(appends.superseded.try_recv(), Err(TryRecvError::Empty));
        let _newer = slots.enter(1, ConnectionPurpose::Append);
        assert_eq!(appends.superseded.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(heartbeats.superseded.try_recv(), Err(TryRecvError::Empty));
    }
}
