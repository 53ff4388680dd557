//! The sending side of appends and heartbeats. One connection has many requests in flight, and the responses arrive
//! in the same order.
//!
//! openraft opens a stream for each batch and each heartbeat; the connection outlives them. Each request has a
//! sequence number, which its response repeats. So a response to a request of an abandoned stream is never mistaken
//! for a response to a later request. That matters because a heartbeat's response confirms the leader *at the time
//! that heartbeat was sent*, and linearizable reads rely on it.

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
/// The most bytes in flight, exceeded by at most one append. They wait in the follower's log for its disk,
/// and a follower whose log is too far behind considers its disk failed.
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
    /// The peer didn't respond for too long, and received no more bytes of the request that it has to answer next.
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
    /// How long a peer with a fast disk may take for a response, and how long this peer may.
    stall_min: Duration,
    stall: Duration,
    /// A pending connection attempt. It outlives the call that started it, because a heartbeat's timeout may be too
    /// short for it.
    dialing: Option<BoxFuture<'static, Result<PeerConnection, DialError>>>,
    link: Option<PeerConnection>,
    /// Whether the last connection attempt failed. This is used to log the failure only once.
    is_away: bool,
    /// The sequence numbers of the last request that was queued, and of the last one that was answered.
    sent: u64,
    acknowledged: u64,
    /// The size of each request in flight.
    sizes: VecDeque<usize>,
    /// The sequence number of the current stream's first request. Responses to earlier requests belong to an
    /// abandoned stream.
    first: u64,
    /// The sequence number of one request in flight that has entries, and when it was queued. It measures the peer's disk.
    timed: Option<(u64, Instant)>,
    /// The last time that the peer responded, began to owe a response, or received bytes of the request that it has
    /// to answer next. Later requests don't count, because the connection to a dead peer may still accept many of
    /// them.
    last_response_at: Instant,
    /// Since when the request that the peer has to answer next is the oldest in flight.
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
        stall: Duration,
    ) -> Self {
        let last_response_at = Instant::now();
        Self {
            dialer,
            target,
            channel,
            stall_min: stall,
            stall,
            dialing: None,
            link: None,
            is_away: false,
            sent: 0,
            acknowledged: 0,
            sizes: VecDeque::new(),
            first: 1,
            timed: None,
            oldest_since: last_response_at,
            last_response_at,
        }
    }

    /// Makes sure that there is a connection. If this is cancelled, the next call continues the same
    /// attempt.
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
        let (dialer, target, channel) = (&self.dialer, &self.target, self.channel);
        let dialing = self.dialing.get_or_insert_with(|| {
            let (dialer, target) = (dialer.clone(), target.clone());
            async move { dialer.dial(&target, channel).await }.boxed()
        });
        let link = dialing.await;
        self.dialing = None;
        self.log_reachability(link.as_ref().err());
        self.link = Some(link?);
        (self.sent, self.acknowledged, self.first, self.timed) = (0, 0, 1, None);
        self.sizes.clear();
        Ok(())
    }

    /// Logs when the peer becomes unreachable and when it is back.
    fn log_reachability(&mut self, failure: Option<&DialError>) {
        let was_away = std::mem::replace(&mut self.is_away, failure.is_some());
        if self.channel != ConnectionPurpose::Append {
            return;
        }
        let Peer { label, address, .. } = &self.target;
        match failure {
            Some(reason) if !was_away => {
                // A restart takes a moment. If the absence lasts, `VoterLag` reports it.
                tracing::info!(peer = label, address, %reason, "a peer is unreachable");
            }
            None if was_away => tracing::info!(peer = label, address, "a peer is reachable again"),
            _ => {}
        }
    }

    /// Adapts the stall limit to a disk that has taken at least this long. With a fixed limit, no response of a slow disk would
    /// ever count.
    fn allow_for(&mut self, took: Duration) {
        self.stall = (4 * took).min(2 * HUNG_AFTER).max(self.stall / 2).max(self.stall_min);
    }

    fn in_flight(&self) -> u64 {
        self.sent - self.acknowledged
    }

    fn is_stalled(&self) -> bool {
        self.in_flight() > 0 && Instant::now() >= self.last_response_at + self.stall
    }

    /// Sends the requests from `input` and returns the responses, until both have ended or one has failed.
    pub(crate) fn stream<S>(
        &mut self,
        input: S,
    ) -> impl Stream<Item = Result<AppendResult, AppendError>> + Send + '_
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        self.first = self.sent + 1;
        let state = Some((self, input.fuse()));
        stream::unfold(state, |state| async move {
            let (lane, mut input) = state?;
            match lane.step(&mut input).await {
                Ok(None) => None,
                Ok(Some(reply)) => {
                    // After a conflict or a higher vote, the peer closes the connection, and the later
                    // requests are pointless.
                    let goes_on = reply.is_ok();
                    if !goes_on {
                        lane.link = None;
                    }
                    Some((Ok(reply), goes_on.then_some((lane, input))))
                }
                Err(error) => {
                    lane.link = None;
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
        Ok(response.transpose()?.is_some_and(|log_id| log_id.is_ok()))
    }

    /// Runs until there is a response for this stream. Returns `None` when all its requests are answered.
    async fn step<S>(
        &mut self,
        input: &mut stream::Fuse<S>,
    ) -> Result<Option<AppendResult>, AppendError>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin,
    {
        loop {
            let in_flight = self.in_flight();
            let stalls_at = self.last_response_at + self.stall;
            let Some(link) = &mut self.link else { return Err(FrameError::Closed.into()) };
            let has_queued = link.writer.has_queued();
            let behind_next = self.sizes.iter().skip(1).sum::<usize>();
            let sends_next = link.writer.queued_bytes() > behind_next;
            let may_take = in_flight < WINDOW
                && self.sizes.iter().sum::<usize>() < WINDOW_BYTES
                && link.writer.queued_bytes() < WRITE_BYTES;
            let owes_this_stream = self.sent >= self.first && in_flight > 0;
            let is_done = input.is_done();
            if is_done && !owes_this_stream {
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
                    self.sizes.pop_front();
                    self.last_response_at = Instant::now();
                    self.oldest_since = self.last_response_at;
                    if let Some((_, queued)) = self.timed.take_if(|(id, _)| *id == frame.id) {
                        self.allow_for(queued.elapsed());
                    }
                    if frame.id >= self.first {
                        let result: layout::AppendResult =
                            codec::decode(&frame.body).map_err(FrameError::from)?;
                        return Ok(Some(result.into()));
                    }
                }
                request = input.next(), if may_take && !is_done => {
                    if let Some(request) = request {
                        if self.timed.is_none() && !request.entries.is_empty() {
                            self.timed = Some((self.sent + 1, Instant::now()));
                        }
                        introduce(&self.dialer, link, &request, self.sent == 0)?;
                        let queued = link.writer.queued_bytes();
                        let request = layout::AppendRequest::from(&request);
                        link.writer.queue(FrameKind::Append, self.sent + 1, &request)?;
                        self.sizes.push_back(link.writer.queued_bytes() - queued);
                        self.sent += 1;
                        if in_flight == 0 {
                            self.last_response_at = Instant::now();
                            self.oldest_since = self.last_response_at;
                        }
                    }
                }
                flushed = link.writer.flush_piece(), if has_queued => {
                    flushed?;
                    if sends_next {
                        self.last_response_at = Instant::now();
                        // The first pieces prove nothing: they only fill the socket's buffer.
                        let is_slow = self.last_response_at > self.oldest_since + self.stall_min;
                        self.dialer.slow_sends.fetch_add(is_slow.into(), Ordering::Relaxed);
                    }
                }
                () = sleep_until(stalls_at), if in_flight > 0 => {
                    if self.timed.is_some() {
                        self.allow_for(self.stall);
                    }
                    return Err(AppendError::Stalled);
                }
            }
        }
    }
}

/// Checks that a request may be sent. Before the first of a connection, it queues the terms of this leader's log.
fn introduce(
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
        link.writer.queue(FrameKind::LogTerms, 0, &terms.ok_or(AppendError::Withheld)?)?;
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
        let mut lane =
            AppendClient::new(Arc::new(dialer), Peer::default(), ConnectionPurpose::Append, STALL);
        lane.link = Some(PeerConnection { reader, writer: FrameWriter::new(sink), responder });
        (lane, theirs)
    }

    /// Returns an append with one entry of this size.
    fn append(bytes: usize) -> AppendRequest {
        let vote = Vote::new(1, 1);
        let log_id = LogId::new(vote.leader_id.to_committed(), 1);
        let entry = Entry::new_normal(log_id, Command(Bytes::from(vec![7; bytes])));
        AppendRequest { vote, prev_log_id: None, entries: vec![entry], leader_commit: None }
    }

    /// Reads one frame in pieces, which takes twice as long as a client's stall limit, and answers it late.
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
        let (mut lane, peer) = connected();
        let began = Instant::now();
        let peer = tokio::spawn(take_slowly(peer));
        let response = pin!(lane.stream(stream::iter([append(LARGE)]))).next().await;
        assert!(matches!(response, Some(Ok(Ok(None)))), "{response:?} after {:?}", began.elapsed());
        assert!(began.elapsed() > 2 * STALL);
        peer.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_that_takes_nothing_more_is_given_up_in_time() {
        let (mut lane, _peer) = connected();
        let began = Instant::now();
        let response = pin!(lane.stream(stream::iter([append(LARGE)]))).next().await;
        assert!(matches!(response, Some(Err(AppendError::Stalled))), "{response:?}");
        assert!(began.elapsed() <= STALL + Duration::from_millis(1), "{:?}", began.elapsed());
    }

    // Situation: the peer is dead, but the kernel still accepts data for it. Claim: that doesn't count as a
    // sign of life.
    #[tokio::test(start_paused = true)]
    async fn a_dead_peer_is_given_up_in_time_though_small_appends_keep_being_taken() {
        let (mut lane, _peer) = connected();
        let began = Instant::now();
        let appends = stream::repeat(()).then(|()| async {
            sleep(STALL / 20).await;
            append(1)
        });
        let response = pin!(lane.stream(appends.boxed())).next().await;
        assert!(matches!(response, Some(Err(AppendError::Stalled))), "{response:?}");
        let most = STALL + STALL / 20 + Duration::from_millis(2);
        assert!(began.elapsed() <= most, "{:?}", began.elapsed());
    }
}
