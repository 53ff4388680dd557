//! The client side of requests. There is one connection per peer and purpose, with many requests in flight. Each
//! request has its own deadline, and its caller learns for certain whether it was sent.
//!
//! A request changes from `QUEUED` either to `SENT` (by the connection's task, before its first byte is written) or to
//! `WITHDRAWN` (by the caller when its time is up), but never to both. This single compare-and-exchange makes
//! [`CallError::Unreachable`] certain.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout, timeout_at},
};

use crate::{
    CallError, Obstacle, Peer,
    transport::{
        frame::{Frame, FrameError, FrameKind, WRITE_BYTES},
        hello::{ConnectionPurpose, RefusalReason},
        link::{CLIENT_IDLE, DialError, Dialer, PeerConnection},
        redial::ReconnectBackoff,
    },
};

const QUEUED: u8 = 0;
const SENT: u8 = 1;
const WITHDRAWN: u8 = 2;

/// The most requests that may wait for one connection. Further ones are refused at once.
const QUEUE_LENGTH: usize = 1024;
/// The time that an HTTP port or a distrusted peer is remembered after its last response. It is longer than the pause between two
/// dials.
const STRANGER_KNOWN_FOR: Duration = Duration::from_secs(5);

/// The body of a [`FrameKind::Call`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CallBody<B = Bytes> {
    /// The time that the caller will still wait, ms.
    pub(crate) remaining_ms: u32,
    pub(crate) request: B,
}

struct Request {
    kind: FrameKind,
    body: Bytes,
    deadline: Instant,
    state: Arc<AtomicU8>,
    reply: oneshot::Sender<Result<Bytes, CallError>>,
}

/// The RPC client: the connections for requests. Each is opened when first needed.
pub(crate) struct RpcClient {
    dialer: Arc<Dialer>,
    /// The queues of the connections, or `None` after they were closed.
    open: Mutex<Option<PeerRequestQueues>>,
    unexpected_responders: Arc<Mutex<RejectedAddresses>>,
}

/// The addresses where an HTTP server or a distrusted peer responded, and when each last did.
type RejectedAddresses = BTreeMap<String, (Obstacle, Instant)>;

type PeerRequestQueues = BTreeMap<(Peer, ConnectionPurpose), mpsc::Sender<Request>>;

impl std::fmt::Debug for RpcClient {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Callers").finish_non_exhaustive()
    }
}

impl RpcClient {
    pub(crate) fn new(dialer: Arc<Dialer>) -> Self {
        Self {
            dialer,
            open: Mutex::new(Some(PeerRequestQueues::new())),
            unexpected_responders: Arc::default(),
        }
    }

    /// Returns what responded recently instead of a peer: an HTTP server, or a node that isn't trusted or has another cluster name.
    pub(crate) fn unexpected_responder(&self) -> Option<Obstacle> {
        let strangers = self.unexpected_responders.lock().expect("no holder of this lock panics");
        let lately = strangers.values().find(|(_, at)| at.elapsed() < STRANGER_KNOWN_FOR);
        lately.map(|(obstacle, _)| obstacle.clone())
    }

    /// Ends each connection once its requests are answered or expired. Later requests are refused.
    pub(crate) fn close(&self) {
        *self.open.lock().expect("no holder of this lock panics") = None;
    }

    /// Sends a request to `peer` and waits for the response until `deadline`.
    pub(crate) async fn send_request(
        &self,
        peer: &Peer,
        channel: ConnectionPurpose,
        kind: FrameKind,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        let state = Arc::new(AtomicU8::new(QUEUED));
        let (reply, response) = oneshot::channel();
        let request = Request { kind, body, deadline, state: state.clone(), reply };
        self.enqueue(peer, channel, request)?;
        match timeout_at(deadline, response).await {
            Ok(Ok(response)) => response,
            // The connection's task has ended, or the time is up.
            Ok(Err(_)) | Err(_) => Err(withdraw(&state)),
        }
    }

    fn enqueue(
        &self,
        peer: &Peer,
        channel: ConnectionPurpose,
        mut request: Request,
    ) -> Result<(), CallError> {
        let mut open = self.open.lock().expect("no holder of this lock panics");
        let open = open.as_mut().ok_or(CallError::Unreachable)?;
        open.retain(|_, queue| !queue.is_closed());
        let key = (peer.clone(), channel);
        if let Some(queue) = open.get(&key) {
            match queue.try_send(request) {
                Ok(()) => return Ok(()),
                Err(mpsc::error::TrySendError::Full(_)) => return Err(CallError::Unreachable),
                Err(mpsc::error::TrySendError::Closed(returned)) => request = returned,
            }
        }
        let (queue, requests) = mpsc::channel(QUEUE_LENGTH);
        queue.try_send(request).map_err(|_| CallError::Unreachable)?;
        open.insert(key, queue);
        // This doesn't need `consensus::spawn`, because it never calls openraft, and the caller may not have a seed.
        let strangers = self.unexpected_responders.clone();
        tokio::spawn(run(self.dialer.clone(), peer.clone(), channel, requests, strangers));
        Ok(())
    }
}

fn withdraw(state: &AtomicU8) -> CallError {
    match state.compare_exchange(QUEUED, WITHDRAWN, Ordering::AcqRel, Ordering::Acquire) {
        Ok(_) => CallError::Unreachable,
        Err(_) => CallError::Lost,
    }
}

/// Serves one queue, with one connection after another, until no request has come for a while. When a connection fails,
/// its queued requests were certainly not delivered, and the responses to its sent requests are lost. The next request
/// then causes a new attempt, but not before the peer may be dialled again. Earlier requests are refused at once,
/// because their callers may know another way.
async fn run(
    dialer: Arc<Dialer>,
    peer: Peer,
    channel: ConnectionPurpose,
    mut requests: mpsc::Receiver<Request>,
    strangers: Arc<Mutex<RejectedAddresses>>,
) {
    let mut redial = ReconnectBackoff::new(&dialer, &peer, channel);
    while let Ok(Some(first)) = timeout(CLIENT_IDLE, requests.recv()).await {
        if Instant::now() < redial.due() {
            refuse(first);
            continue;
        }
        redial.on_dial();
        let mut waiting = vec![first];
        let dialling = dialer.dial_with_long_timeout(&peer, channel, || {});
        let limit = dialer.deadline * dialer.round_trips.timeout_factor();
        let dialled = refusing(limit, &mut waiting, &mut requests, dialling).await;
        let mut link = match dialled {
            Ok(link) => link,
            Err(error) => {
                tracing::debug!(peer = %peer.label, address = %peer.address, ?channel, %error, "cannot dial");
                redial.on_failure(&error);
                let address = || peer.address.clone();
                let obstacle = match error {
                    DialError::Frame(FrameError::Http) => Some(Obstacle::HttpPort(address())),
                    DialError::Refused(RefusalReason::Cluster { ours }) => {
                        Some(Obstacle::OtherName(address(), ours))
                    }
                    _ => error.trust_error().map(|reason| Obstacle::Distrusted(address(), reason)),
                };
                if let Some(obstacle) = obstacle {
                    let mut known = strangers.lock().expect("no holder of this lock panics");
                    known.retain(|_, (_, at)| at.elapsed() < STRANGER_KNOWN_FOR);
                    known.insert(address(), (obstacle, Instant::now()));
                }
                refuse_all(&mut waiting, &mut requests);
                continue;
            }
        };
        let (mut in_flight, mut has_answered) = (InFlight::new(), false);
        for (id, request) in (1..).zip(waiting) {
            take(&mut link, request, id, &mut in_flight);
        }
        let served =
            serve(&mut link, dialer.deadline, &mut requests, &mut in_flight, &mut has_answered);
        let Err(error) = served.await else { break };
        tracing::debug!(peer = %peer.label, ?channel, %error, "connection for requests ended");
        if has_answered {
            redial.on_success();
        } else {
            redial.on_hang_up();
        }
        for (_, sent) in in_flight {
            let _ = sent.reply.send(Err(CallError::Lost));
        }
        refuse_all(&mut vec![], &mut requests);
    }
    requests.close();
    while let Some(request) = requests.recv().await {
        refuse(request);
    }
}

/// Waits for a connection. The peer may answer the hello later than the waiting callers can accept. They are refused in
/// time, and the connection serves later requests.
async fn refusing(
    limit: Duration,
    waiting: &mut Vec<Request>,
    requests: &mut mpsc::Receiver<Request>,
    dialling: impl Future<Output = Result<PeerConnection, DialError>>,
) -> Result<PeerConnection, DialError> {
    let mut dialling = pin!(dialling);
    loop {
        match timeout(limit, &mut dialling).await {
            Ok(done) => return done,
            Err(_) if requests.is_closed() => return Err(DialError::Timeout),
            Err(_) => refuse_all(waiting, requests),
        }
    }
}

/// Refuses all waiting requests, which were certainly not sent.
fn refuse_all(waiting: &mut Vec<Request>, requests: &mut mpsc::Receiver<Request>) {
    waiting.drain(..).for_each(refuse);
    while let Ok(request) = requests.try_recv() {
        refuse(request);
    }
}

fn refuse(request: Request) {
    // The caller may have given up.
    let _ = request.reply.send(Err(withdraw(&request.state)));
}

/// A request that was sent and has no response yet.
struct SentRequest {
    at: Instant,
    deadline: Instant,
    reply: oneshot::Sender<Result<Bytes, CallError>>,
}

type InFlight = BTreeMap<u64, SentRequest>;

/// Serves new requests and those in `in_flight`, until the connection fails or hasn't been used for a while.
async fn serve(
    link: &mut PeerConnection,
    grace: Duration,
    requests: &mut mpsc::Receiver<Request>,
    in_flight: &mut InFlight,
    has_answered: &mut bool,
) -> Result<(), FrameError> {
    let mut next_id = in_flight.last_key_value().map_or(1, |(last, _)| last + 1);
    let mut used = Instant::now();
    let mut last_received_at = used;
    // The time of the next check doesn't move when requests arrive. Otherwise, a dead connection would stay open under
    // load.
    let mut next_check = used + grace;
    loop {
        let has_queued = link.writer.has_queued();
        let may_take = link.writer.queued_bytes() < WRITE_BYTES;
        let check_at = if in_flight.is_empty() { used + CLIENT_IDLE } else { next_check };
        tokio::select! { biased;
            frame = link.reader.next() => {
                deliver_response(frame?, in_flight);
                *has_answered = true;
                last_received_at = Instant::now();
                used = last_received_at;
            }
            request = requests.recv(), if may_take => {
                let Some(request) = request else { return Ok(()) };
                take(link, request, next_id, in_flight);
                next_id += 1;
                used = Instant::now();
            }
            flushed = link.writer.flush(), if has_queued => flushed?,
            () = tokio::time::sleep_until(check_at) => {
                if in_flight.is_empty() {
                    return Ok(());
                }
                drop_expired(in_flight, grace, last_received_at)?;
                next_check = Instant::now() + grace;
            }
        }
    }
}

/// Drops expired requests. The peer answers every request by its deadline, even if only to say that it has expired. If
/// a request is overdue and nothing at all has arrived since it was sent, the connection is dead, even if TCP still
/// considers it open.
fn drop_expired(
    in_flight: &mut InFlight,
    grace: Duration,
    last_received_at: Instant,
) -> Result<(), FrameError> {
    let overdue = Instant::now().checked_sub(grace);
    let is_overdue = |sent: &SentRequest| overdue.is_some_and(|overdue| sent.deadline < overdue);
    if in_flight.values().any(|sent| is_overdue(sent) && last_received_at < sent.at) {
        return Err(FrameError::Stalled);
    }
    in_flight.retain(|_, sent| !is_overdue(sent));
    Ok(())
}

fn take(link: &mut PeerConnection, request: Request, id: u64, in_flight: &mut InFlight) {
    let Request { kind, body, deadline, state, reply } = request;
    if state.compare_exchange(QUEUED, SENT, Ordering::AcqRel, Ordering::Acquire).is_err() {
        return;
    }
    match link.writer.queue_raw(kind, id, &body) {
        Ok(()) => {
            in_flight.insert(id, SentRequest { at: Instant::now(), deadline, reply });
        }
        Err(error) => {
            tracing::warn!(%error, "a request was too large to send");
            let _ = reply.send(Err(CallError::Unreachable));
        }
    }
}

fn deliver_response(frame: Frame, in_flight: &mut InFlight) {
    let Some(sent) = in_flight.remove(&frame.id) else { return };
    let response = match frame.kind {
        FrameKind::Reply => Ok(frame.body),
        _ => Err(CallError::Lost),
    };
    let _ = sent.reply.send(response);
}

/// Encodes the body of a call.
pub(crate) fn call_body(request: Bytes, timeout: Duration) -> Bytes {
    let remaining_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    crate::codec::encode(&CallBody { remaining_ms, request }).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::{
        frame::{FrameReader, FrameWriter},
        hello::ResponderIdentity,
    };

    const GRACE: Duration = Duration::from_millis(600);

    /// Returns a connection to a peer that accepts all data and sends nothing.
    fn silent() -> (PeerConnection, tokio::io::DuplexStream) {
        let (ours, theirs) = tokio::io::duplex(1 << 20);
        let (source, sink) = tokio::io::split(Box::new(ours) as Box<dyn crate::Connection>);
        let reader = FrameReader::new(source, 1 << 10, Duration::from_mins(1));
        let responder = ResponderIdentity { me: Peer::default(), cluster_id: 0 };
        let link = PeerConnection { reader, writer: FrameWriter::new(sink), responder };
        (link, theirs)
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_connection_is_given_up_though_requests_keep_coming() {
        let (mut link, _peer) = silent();
        let (requests, mut queue) = mpsc::channel(QUEUE_LENGTH);
        let begun = Instant::now();
        let load = tokio::spawn(async move {
            loop {
                let deadline = Instant::now() + GRACE;
                let state = Arc::new(AtomicU8::new(QUEUED));
                let (reply, _) = oneshot::channel();
                let request =
                    Request { kind: FrameKind::Call, body: Bytes::new(), deadline, state, reply };
                if requests.send(request).await.is_err() {
                    return;
                }
                tokio::time::sleep(GRACE / 20).await;
            }
        });
        let (mut in_flight, mut has_answered) = (BTreeMap::new(), false);
        let served = serve(&mut link, GRACE, &mut queue, &mut in_flight, &mut has_answered);
        let served = timeout_at(begun + 10 * GRACE, served).await;
        assert!(matches!(served, Ok(Err(FrameError::Stalled))), "it is kept");
        drop(queue);
        load.await.unwrap();
    }
}
