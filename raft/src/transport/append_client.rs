//! The sending side of appends and heartbeats. One connection has many requests in flight, and the
//! responses arrive in the same order.
//!
//! openraft opens a stream for each batch and each heartbeat; the connection outlives them. Each
//! request has a sequence number, which its response repeats. So a response to a request of an
//! abandoned stream is never mistaken for a response to a later request. That matters because a
//! heartbeat's response confirms the leader *at the time that heartbeat was sent*, and linearizable
//! reads rely on it.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream};
use tokio::time::{Instant, sleep_until};

use crate::{
    ENTRY_BYTES_MAX, Peer, codec,
    consensus::{
        log_store::HUNG_AFTER,
        types::{AppendRequest, AppendResult, LogId, Vote},
    },
    layout,
    log::BACKLOG_BYTES_MAX,
    transport::{
        frame::{FrameError, FrameKind, WRITE_BYTES},
        hello::ConnectionPurpose,
        link::{DialError, Dialer, PeerConnection},
    },
};

/// The most appends in flight. Further ones wait for a response.
pub(crate) const WINDOW: u64 = 64;
/// The most bytes in flight, exceeded by at most one append. They wait in the follower's log for
/// its disk, and a follower whose log is too far behind considers its disk failed.
const WINDOW_BYTES: usize = 16 << 20;
const _: () = assert!((WINDOW_BYTES + ENTRY_BYTES_MAX) as u64 * 4 < BACKLOG_BYTES_MAX);

/// The reason why a stream of appends ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AppendError {
    /// No connection to the peer could be opened.
    #[error(transparent)]
    Unreachable(#[from] DialError),
    /// The connection broke. Requests in flight may have arrived.
    #[error(transparent)]
    Lost(#[from] FrameError),
    /// The peer didn't respond for too long, and received no more bytes of the oldest request in
    /// flight.
    #[error("no answer in time")]
    Stalled,
    /// This replica is fenced, or is giving up its leadership.
    #[error("this replica doesn't act as the leader")]
    Withheld,
}

/// One connection for appends or heartbeats to one peer. It is opened when needed and then kept.
pub(crate) struct AppendClient {
    dialer: Arc<Dialer>,
    target: Peer,
    channel: ConnectionPurpose,
    /// How long a peer with a fast disk may take for a response.
    stall_timeout_min: Duration,
    /// How long this peer may take for a response.
    stall_timeout: Duration,
    /// A pending connection attempt. It outlives the call that started it, because a heartbeat's
    /// timeout may be too short for it.
    dialing: Option<BoxFuture<'static, Result<PeerConnection, DialError>>>,
    link: Option<PeerConnection>,
    /// Whether the last connection attempt failed. This is used to log the failure only once.
    is_unreachable: bool,
    /// The sequence number of the last request that was queued.
    sent: u64,
    /// The sequence number of the last request that got a response.
    acknowledged: u64,
    /// The size of each request in flight.
    in_flight_sizes: VecDeque<usize>,
    /// The sequence number of the current stream's first request. Responses to earlier requests
    /// belong to an abandoned stream.
    stream_first: u64,
    /// The sequence number of one request in flight that has entries, and when it was queued. It
    /// measures the peer's disk.
    timed_request: Option<(u64, Instant)>,
    /// The last time that the peer responded, received bytes of the oldest request in flight, or
    /// was sent a request while none was in flight. Bytes of later requests don't count, because
    /// the connection to a dead peer may still accept many of them.
    last_progress_at: Instant,
    /// When the oldest request in flight became the oldest.
    oldest_since: Instant,
}

impl std::fmt::Debug for AppendClient {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("AppendLane").field("target", &self.target).finish_non_exhaustive()
    }
}

impl AppendClient {
    pub(crate) fn new(
        dialer: Arc<Dialer>,
        target: Peer,
        channel: ConnectionPurpose,
        stall_timeout: Duration,
    ) -> Self {
        let now = Instant::now();
        Self {
            dialer,
            target,
            channel,
            stall_timeout_min: stall_timeout,
            stall_timeout,
            dialing: None,
            link: None,
            is_unreachable: false,
            sent: 0,
            acknowledged: 0,
            in_flight_sizes: VecDeque::new(),
            stream_first: 1,
            timed_request: None,
            oldest_since: now,
            last_progress_at: now,
        }
    }

    /// Makes sure that there is a connection. If this is cancelled, the next call continues the
    /// same attempt.
    pub(crate) async fn connect(&mut self) -> Result<(), AppendError> {
        if !self.dialer.fence.may_send() {
            return Err(AppendError::Withheld);
        }
        if self.link.is_some() && self.is_stalled() {
            self.link = None;
        }
        if self.link.is_some() {
            return Ok(());
        }

        let dialing = self.dialing.get_or_insert_with(|| {
            let dialer = self.dialer.clone();
            let target = self.target.clone();
            let channel = self.channel;
            async move { dialer.dial(&target, channel).await }.boxed()
        });
        let dialed = dialing.await;
        self.dialing = None;
        self.log_reachability(dialed.as_ref().err());
        self.link = Some(dialed?);

        // Sequence numbers start again on each connection.
        self.sent = 0;
        self.acknowledged = 0;
        self.stream_first = 1;
        self.timed_request = None;
        self.in_flight_sizes.clear();
        Ok(())
    }

    /// Logs when the peer becomes unreachable and when it is back.
    fn log_reachability(&mut self, failure: Option<&DialError>) {
        let was_unreachable = std::mem::replace(&mut self.is_unreachable, failure.is_some());
        if self.channel != ConnectionPurpose::Append {
            return;
        }

        let Peer { label, address, .. } = &self.target;
        match failure {
            Some(reason) if !was_unreachable => {
                // A restart takes a moment. If the absence lasts, `VoterLag` reports it.
                tracing::info!(peer = label, address, %reason, "a peer is unreachable");
            }
            None if was_unreachable => {
                tracing::info!(peer = label, address, "a peer is reachable again");
            }
            _ => {}
        }
    }

    /// Adapts the stall timeout to a disk that has taken at least `elapsed`. With a fixed timeout,
    /// every append to a slow disk would time out.
    fn adapt_stall_timeout(&mut self, elapsed: Duration) {
        self.stall_timeout = (4 * elapsed)
            .min(2 * HUNG_AFTER)
            .max(self.stall_timeout / 2)
            .max(self.stall_timeout_min);
    }

    fn in_flight(&self) -> u64 {
        self.sent - self.acknowledged
    }

    fn is_stalled(&self) -> bool {
        self.in_flight() > 0 && Instant::now() >= self.last_progress_at + self.stall_timeout
    }

    /// Sends the requests from `input` and returns the responses, until both have ended or one has
    /// failed.
    pub(crate) fn stream<S>(
        &mut self,
        input: S,
    ) -> impl Stream<Item = Result<AppendResult, AppendError>> + Send + '_
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        self.stream_first = self.sent + 1;
        let state = Some((self, input.fuse()));
        stream::unfold(state, |state| async move {
            let (client, mut input) = state?;
            match client.step(&mut input).await {
                Ok(None) => None,
                Ok(Some(response)) => {
                    if response.is_err() {
                        // After a conflict or a higher vote, the peer closes the connection, and
                        // the later requests are pointless.
                        client.link = None;
                        return Some((Ok(response), None));
                    }
                    Some((Ok(response), Some((client, input))))
                }
                Err(error) => {
                    client.link = None;
                    Some((Err(error), None))
                }
            }
        })
    }

    /// Asks whether the peer follows this leader, and has an entry in its log or snapshot.
    pub(crate) async fn has_entry(
        &mut self,
        vote: Vote,
        id: Option<LogId>,
    ) -> Result<bool, AppendError> {
        self.connect().await?;
        let probe = AppendRequest { vote, prev_log_id: id, entries: vec![], leader_commit: None };
        let response = self.stream(stream::iter([probe])).boxed().next().await;
        Ok(response.transpose()?.is_some_and(|result| result.is_ok()))
    }

    /// Runs until there is a response for this stream. Returns `None` when all its requests are
    /// answered.
    async fn step<S>(
        &mut self,
        input: &mut stream::Fuse<S>,
    ) -> Result<Option<AppendResult>, AppendError>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin,
    {
        loop {
            let in_flight = self.in_flight();
            let stalls_at = self.last_progress_at + self.stall_timeout;
            let Some(link) = &mut self.link else { return Err(FrameError::Closed.into()) };

            let has_queued = link.writer.has_queued();
            let bytes_after_oldest = self.in_flight_sizes.iter().skip(1).sum::<usize>();
            let is_sending_oldest = link.writer.queued_bytes() > bytes_after_oldest;
            let has_capacity = in_flight < WINDOW
                && self.in_flight_sizes.iter().sum::<usize>() < WINDOW_BYTES
                && link.writer.queued_bytes() < WRITE_BYTES;

            let expects_response = self.sent >= self.stream_first && in_flight > 0;
            let is_input_done = input.is_done();
            if is_input_done && !expects_response {
                return Ok(None);
            }

            tokio::select! { biased;
                frame = link.reader.next() => {
                    if frame.is_err() && in_flight == 0 && !has_queued {
                        // The peer restarted, or closed an idle connection. Dial again.
                        self.link = None;
                        self.connect().await?;
                        continue;
                    }

                    let frame = frame?;
                    if frame.kind != FrameKind::AppendReply || frame.id != self.acknowledged + 1 {
                        return Err(FrameError::UnknownKind(frame.kind as u8).into());
                    }

                    self.acknowledged = frame.id;
                    self.in_flight_sizes.pop_front();
                    self.last_progress_at = Instant::now();
                    self.oldest_since = self.last_progress_at;
                    let timed = self.timed_request.take_if(|(id, _)| *id == frame.id);
                    if let Some((_, queued_at)) = timed {
                        self.adapt_stall_timeout(queued_at.elapsed());
                    }

                    // Skip the responses to an abandoned stream.
                    if frame.id >= self.stream_first {
                        let result: layout::AppendResult =
                            codec::decode(&frame.body).map_err(FrameError::from)?;
                        return Ok(Some(result.into()));
                    }
                }
                request = input.next(), if has_capacity && !is_input_done => {
                    if let Some(request) = request {
                        if self.timed_request.is_none() && !request.entries.is_empty() {
                            self.timed_request = Some((self.sent + 1, Instant::now()));
                        }
                        prepare_to_send(&self.dialer, link, &request, self.sent == 0)?;

                        let bytes_before = link.writer.queued_bytes();
                        let request = layout::AppendRequest::from(&request);
                        link.writer.queue(FrameKind::Append, self.sent + 1, &request)?;
                        self.in_flight_sizes.push_back(link.writer.queued_bytes() - bytes_before);
                        self.sent += 1;

                        if in_flight == 0 {
                            self.last_progress_at = Instant::now();
                            self.oldest_since = self.last_progress_at;
                        }
                    }
                }
                flushed = link.writer.flush_piece(), if has_queued => {
                    flushed?;
                    if is_sending_oldest {
                        self.last_progress_at = Instant::now();
                        // The first pieces prove nothing: they only fill the socket's buffer.
                        let slow_after = self.oldest_since + self.stall_timeout_min;
                        let is_slow = self.last_progress_at > slow_after;
                        self.dialer.slow_sends.fetch_add(is_slow.into(), Ordering::Relaxed);
                    }
                }
                () = sleep_until(stalls_at), if in_flight > 0 => {
                    if self.timed_request.is_some() {
                        self.adapt_stall_timeout(self.stall_timeout);
                    }
                    return Err(AppendError::Stalled);
                }
            }
        }
    }
}

/// Checks that a request may be sent. Before a connection's first request, it queues the terms of
/// this leader's log.
fn prepare_to_send(
    dialer: &Dialer,
    link: &mut PeerConnection,
    request: &AppendRequest,
    is_first: bool,
) -> Result<(), AppendError> {
    let history = &dialer.fence.history;
    if !dialer.fence.may_send() {
        return Err(AppendError::Withheld);
    }

    if is_first && history.is_sent_at(dialer.identity.log_version.announced()) {
        let terms = history.terms_as_leader(request.vote.leader_id.term);
        let terms = terms.ok_or(AppendError::Withheld)?;
        link.writer.queue(FrameKind::LogTerms, 0, &terms)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use bytes::Bytes;
    use openraft::{entry::RaftEntry as _, vote::RaftLeaderId as _};
    use tokio::{
        io::{AsyncReadExt, DuplexStream},
        sync::watch,
        time::sleep,
    };

    use super::*;
    use crate::{
        Connection, OsNet,
        consensus::types::{Command, Entry},
        transport::{
            frame::{FrameReader, FrameWriter},
            hello::ResponderIdentity,
            link::LocalIdentity,
        },
    };

    const STALL: Duration = Duration::from_millis(600);
    /// The number of bytes that the connection buffers.
    const PIECE: usize = 64 << 10;
    const LARGE: usize = 16 * PIECE;
    const AGREED: layout::AppendResult = layout::AppendResult::Agreed(None);

    /// Returns a connected client, and the peer's end of the connection.
    fn connected() -> (AppendClient, DuplexStream) {
        let (ours, theirs) = tokio::io::duplex(PIECE);
        let (source, sink) = tokio::io::split(Box::new(ours) as Box<dyn Connection>);
        let mut reader = FrameReader::new(source, 1 << 10, Duration::from_mins(1));
        reader.trust(Duration::from_mins(1));
        let responder = ResponderIdentity { me: Peer::default(), cluster_id: 0 };
        let identity = LocalIdentity {
            cluster: String::new(),
            group: 0,
            log_version: crate::log_version::LogFormatVersions::new(1, 1),
            me: Peer::default(),
            cluster_id: watch::Sender::new(0),
        };
        let dialer = Dialer::new(Arc::new(OsNet), Arc::new(identity), STALL);
        let mut client =
            AppendClient::new(Arc::new(dialer), Peer::default(), ConnectionPurpose::Append, STALL);
        client.link = Some(PeerConnection { reader, writer: FrameWriter::new(sink), responder });
        (client, theirs)
    }

    /// Returns an append with one entry of this size.
    fn append(bytes: usize) -> AppendRequest {
        let vote = Vote::new(1, 1);
        let log_id = LogId::new(vote.leader_id.to_committed(), 1);
        let entry = Entry::new_normal(log_id, Command(Bytes::from(vec![7; bytes])));
        AppendRequest { vote, prev_log_id: None, entries: vec![entry], leader_commit: None }
    }

    /// Reads one frame in pieces, which takes twice as long as a client's stall limit, and answers
    /// it late.
    async fn take_slowly(mut peer: DuplexStream) -> FrameWriter {
        let mut left = peer.read_u32_le().await.unwrap() as usize;
        let mut piece = vec![0; PIECE];
        while left > 0 {
            sleep(STALL / 8).await;
            let most = left.min(PIECE);
            left -= peer.read(&mut piece[..most]).await.unwrap();
        }
        sleep(STALL * 3 / 4).await;
        let (_, sink) = tokio::io::split(Box::new(peer) as Box<dyn Connection>);
        let mut writer = FrameWriter::new(sink);
        writer.queue(FrameKind::AppendReply, 1, &AGREED).unwrap();
        writer.flush().await.unwrap();
        writer
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_append_arrives_over_a_link_that_takes_it_slowly() {
        let (mut client, peer) = connected();
        let began = Instant::now();
        let peer = tokio::spawn(take_slowly(peer));
        let response = pin!(client.stream(stream::iter([append(LARGE)]))).next().await;
        assert!(matches!(response, Some(Ok(Ok(None)))), "{response:?} after {:?}", began.elapsed());
        assert!(began.elapsed() > 2 * STALL);
        peer.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_that_takes_nothing_more_is_given_up_in_time() {
        let (mut client, _peer) = connected();
        let began = Instant::now();
        let response = pin!(client.stream(stream::iter([append(LARGE)]))).next().await;
        assert!(matches!(response, Some(Err(AppendError::Stalled))), "{response:?}");
        assert!(began.elapsed() <= STALL + Duration::from_millis(1), "{:?}", began.elapsed());
    }

    // Situation: the peer is dead, but the kernel still accepts data for it. Claim: that doesn't
    // count as a sign of life.
    #[tokio::test(start_paused = true)]
    async fn a_dead_peer_is_given_up_in_time_though_small_appends_keep_being_taken() {
        let (mut client, _peer) = connected();
        let began = Instant::now();
        let appends = stream::repeat(()).then(|()| async {
            sleep(STALL / 20).await;
            append(1)
        });
        let response = pin!(client.stream(appends.boxed())).next().await;
        assert!(matches!(response, Some(Err(AppendError::Stalled))), "{response:?}");
        let most = STALL + STALL / 20 + Duration::from_millis(2);
        assert!(began.elapsed() <= most, "{:?}", began.elapsed());
    }
}
