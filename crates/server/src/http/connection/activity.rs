//! The deadlines of a connection that hyper doesn't enforce.
//!
//! hyper's own timeout for heads also runs while a kept-alive connection is idle, its protocol detection has no
//! timeout, and it never limits a write. So each connection has an [`Activity`], to which its stream and its
//! requests report, and a watchdog that cuts the connection when a deadline has passed.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    task::{Context, Waker},
    time::Duration,
};

use tokio::time::Instant;
use wire::{ApiError, Code};

use super::{
    credentials::{ActiveCredentials, CredentialGuard, Credentials},
    delivery::UndeliveredJobs,
    limits::Limits,
};
use crate::node::{Allowance, CallerId, DisconnectReason, SharedLimit};

/// The bytes that the responses of one connection may take before they count towards [`Limits::answers_bytes_max`]. So
/// small responses touch no counter that connections share.
const OWN_BYTES: usize = 64 << 10;

/// The deadline that a connection missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissedDeadline {
    /// A request's head did not come in time.
    Header,
    /// No request came within the idle timeout.
    Idle,
    /// A write made no progress.
    Write,
    /// The client read a response more slowly than the minimum rate.
    Answer,
}

/// The state of one connection, shared by its stream, its requests and its watchdog.
#[derive(Debug)]
pub(crate) struct Activity {
    header_timeout: Duration,
    idle_timeout: Duration,
    write_timeout: Duration,
    backup_pause_max: Duration,
    answer_bytes_per_second_min: u32,
    /// The bytes that the responses of all connections take, beyond [`OWN_BYTES`] for each connection.
    shared_bytes: Arc<SharedLimit>,
    now: Mutex<ActivityState>,
    /// The reason why the connection ended, if the client didn't close it.
    ended_by: Arc<OnceLock<DisconnectReason>>,
    /// The credentials of the requests in flight.
    pub(crate) in_use: Arc<ActiveCredentials>,
}

#[derive(Debug)]
struct ActivityState {
    /// Requests whose responses are not written yet.
    in_flight: usize,
    /// The deadline of each unwritten response, with the response's number. Over HTTP/2 a client can refuse responses
    /// through its flow-control windows without blocking any write, so writes don't show this.
    response_deadlines: BTreeSet<(Instant, u64)>,
    next_answer: u64,
    /// The part of [`OWN_BYTES`] that complete responses take; streams don't count.
    answers_bytes: usize,
    /// Over HTTP/1: the response whose available pieces hyper has all copied, while the kernel doesn't have all of
    /// them yet.
    copied: Option<(Instant, u64)>,
    /// The bytes of those pieces that the kernel doesn't have yet; 0 over HTTP/2. May be slightly too low, because
    /// the framing around the pieces is subtracted when it is written, but never added.
    unwritten: u64,
    /// Whether bytes of the next request's head may have arrived; true on a new connection.
    is_receiving: bool,
    /// Whether the connection uses HTTP/2. Its frames also arrive between requests, so received bytes don't mean
    /// that a head has begun.
    is_http2: bool,
    /// The start of the current wait for a request, or for the rest of its head.
    since: Instant,
    /// The time since which a write has made no progress.
    write_blocked: Option<Instant>,
    /// Granted jobs whose responses hyper has taken, but the kernel hasn't taken completely.
    unflushed: Vec<UndeliveredJobs>,
    /// Whether the socket still needs TCP keepalive to be enabled.
    is_vital: bool,
    /// The number of backups in flight. It stays `Some(0)` until the next request, because the client may pause while the
    /// kernel still holds the end of a backup.
    backups: Option<usize>,
    end: EofMode,
}

/// Whether hyper may see the end of the client's data; see [`Activity::withhold_end`].
#[derive(Debug)]
enum EofMode {
    Passed,
    /// Not before the current request has its response. Then the task is woken that waits for the end.
    Withheld(Option<Waker>),
}

impl Activity {
    /// All connections of a server share the same `shared_bytes`.
    pub(crate) fn new(limits: &Limits, shared_bytes: &Arc<SharedLimit>) -> Arc<Self> {
        Arc::new(Self {
            header_timeout: limits.header_timeout,
            idle_timeout: limits.idle_timeout,
            write_timeout: limits.write_timeout,
            backup_pause_max: limits.backup_pause_max,
            answer_bytes_per_second_min: limits.answer_bytes_per_second_min,
            shared_bytes: Arc::clone(shared_bytes),
            now: Mutex::new(ActivityState {
                in_flight: 0,
                response_deadlines: BTreeSet::new(),
                next_answer: 0,
                answers_bytes: 0,
                copied: None,
                unwritten: 0,
                is_receiving: true,
                is_http2: false,
                since: Instant::now(),
                write_blocked: None,
                unflushed: Vec::new(),
                is_vital: false,
                backups: None,
                end: EofMode::Passed,
            }),
            ended_by: Arc::default(),
            in_use: Arc::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, ActivityState> {
        self.now.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that bytes came from the client.
    pub(crate) fn on_read(&self) {
        let mut state = self.state();
        if state.in_flight == 0 && !state.is_receiving && !state.is_http2 {
            state.is_receiving = true;
            state.since = Instant::now();
        }
    }

    /// Hides the end of the client's data from hyper, which would drop the current request, until the request has
    /// its response. Some clients close their side as soon as they have sent a request (`nc -N`).
    ///
    /// If the end comes in the middle of a body, the body's time limit ends the request.
    pub(crate) fn withhold_end(&self, version: hyper::Version) {
        if version < hyper::Version::HTTP_2 {
            self.state().end = EofMode::Withheld(None);
        }
    }

    /// Lets hyper see the end of the client's data again. A call that waits for something must end when its client is
    /// gone.
    pub(crate) fn pass_end(&self) {
        let before = std::mem::replace(&mut self.state().end, EofMode::Passed);
        if let EofMode::Withheld(Some(reader)) = before {
            reader.wake();
        }
    }

    /// Whether the end of the client's data, which has come, is to be hidden for now. If so, `context` is woken later.
    pub(crate) fn withholds_end(&self, context: &Context<'_>) -> bool {
        match &mut self.state().end {
            EofMode::Withheld(reader) => {
                *reader = Some(context.waker().clone());
                true
            }
            EofMode::Passed => false,
        }
    }

    /// Notes that a write is blocked.
    pub(crate) fn on_write_blocked(&self) {
        self.state().write_blocked.get_or_insert_with(Instant::now);
    }

    /// Notes that the kernel has taken this many more bytes.
    pub(crate) fn on_write_progress(&self, bytes: u64) {
        let mut state = self.state();
        state.write_blocked = None;
        state.unwritten = state.unwritten.saturating_sub(bytes);
    }

    /// Marks the connection as vital: its end will mean that the client is gone, so the kernel should notice the end
    /// soon. The returned cell gets the reason for the end, unless the client closes the connection.
    pub(crate) fn mark_vital(&self) -> Arc<OnceLock<DisconnectReason>> {
        self.pass_end();
        self.state().is_vital = true;
        Arc::clone(&self.ended_by)
    }

    /// How long the client may pause, if the connection carries a backup. Its other responses keep their own deadlines.
    pub(crate) fn backup_pause(&self) -> Option<Duration> {
        self.state().backups.map(|_| self.backup_pause_max)
    }

    /// Notes why the connection is about to end. The first reason counts.
    pub(crate) fn on_end(&self, reason: DisconnectReason) {
        _ = self.ended_by.set(reason);
    }

    /// Notes that the kernel has taken all bytes written so far. Returns whether the connection has become vital since
    /// the last call.
    pub(crate) fn on_flushed(&self) -> bool {
        let mut state = self.state();
        let delivered = std::mem::take(&mut state.unflushed);
        if let Some(response) = state.copied.take() {
            state.response_deadlines.remove(&response);
        }
        state.unwritten = 0;
        let is_vital = std::mem::take(&mut state.is_vital);
        drop(state);
        delivered.into_iter().for_each(UndeliveredJobs::delivered);
        is_vital
    }

    /// Notes that hyper has taken the response with these granted jobs.
    pub(crate) fn on_response_read(&self, grants: UndeliveredJobs) {
        self.state().unflushed.push(grants);
    }

    /// Counts a request as in flight from its head on, until the guard is dropped.
    pub(crate) fn begin(self: &Arc<Self>, version: hyper::Version) -> InFlightRequest {
        let mut state = self.state();
        state.in_flight += 1;
        state.backups = state.backups.filter(|backups| *backups > 0);
        state.is_http2 = version == hyper::Version::HTTP_2;
        drop(state);
        InFlightRequest { activity: Arc::clone(self), due: Mutex::default(), credentials: None }
    }

    /// Waits until the connection has missed a deadline.
    pub(crate) async fn overdue(&self) -> MissedDeadline {
        // A phase that begins after this check lasts at least as long as the shortest timeout. So checking that
        // often finds every deadline in time.
        let shortest = self.header_timeout.min(self.write_timeout).min(self.idle_timeout);
        loop {
            let now = Instant::now();
            let next_look = match self.deadline() {
                Some((deadline, overdue)) if deadline <= now => return overdue,
                Some((deadline, _)) => deadline.min(now + shortest),
                None => now + shortest,
            };
            tokio::time::sleep_until(next_look).await;
        }
    }

    /// Waits until the connection can be closed. Over HTTP/2 that is at once: a frame announces the end, and
    /// requests sent before the client reads it are still served. Over HTTP/1 the client may be sending its next
    /// request, so the connection must have been quiet for `shutdown_grace`.
    pub(crate) async fn may_close(&self, shutdown_grace: Duration) {
        loop {
            // After a stall, a timer can fire before the runtime has seen the requests that arrived meanwhile.
            tokio::time::sleep(Duration::from_millis(1)).await;
            let (in_flight, since) = {
                let state = self.state();
                if state.is_http2 {
                    return;
                }
                (state.in_flight, state.since)
            };
            let now = Instant::now();
            let next_look = match in_flight {
                // The response to the request closes the connection, unless its head is already written.
                1.. => now + shutdown_grace,
                0 if since + shutdown_grace <= now => return,
                0 => since + shutdown_grace,
            };
            tokio::time::sleep_until(next_look).await;
        }
    }

    /// Fails while the caller's unread responses take too much of [`Limits::answers_bytes_max`].
    pub(crate) fn check_capacity(&self, caller: CallerId) -> Result<(), ApiError> {
        if self.shared_bytes.has_headroom_for(caller) {
            return Ok(());
        }
        let error = "This node is still sending too many large answers. Try again later.";
        Err(ApiError::new(Code::RateLimited, error).with("retry_after_ms", 1000))
    }

    /// How long this many bytes take at the minimum rate.
    fn time_for(&self, bytes: u64) -> Duration {
        let rate = u64::from(self.answer_bytes_per_second_min.max(1));
        Duration::from_millis(bytes.saturating_mul(1000).div_ceil(rate))
    }

    fn deadline(&self) -> Option<(Instant, MissedDeadline)> {
        let state = self.state();
        let pause = state.backups.map_or(Duration::ZERO, |_| self.backup_pause_max);
        let write = state
            .write_blocked
            .map(|since| (since + self.write_timeout.max(pause), MissedDeadline::Write));
        let read = match (state.in_flight, state.is_receiving && !state.is_http2) {
            (1.., _) => None,
            (0, true) => Some((state.since + self.header_timeout, MissedDeadline::Header)),
            (0, false) => Some((state.since + self.idle_timeout.max(pause), MissedDeadline::Idle)),
        };
        let response = state
            .response_deadlines
            .first()
            .map(|(deadline, _)| (*deadline, MissedDeadline::Answer));
        [write, read, response].into_iter().flatten().min_by_key(|(deadline, _)| *deadline)
    }
}

/// A request in flight, from its head until the last byte of its response is written.
#[derive(Debug)]
pub(crate) struct InFlightRequest {
    activity: Arc<Activity>,
    due: Mutex<UnreadResponse>,
    credentials: Option<CredentialGuard>,
}

/// The part of a response that the client hasn't read yet.
#[derive(Debug, Default)]
struct UnreadResponse {
    /// Its entry in [`ActivityState::returns`].
    deadline: Option<(Instant, u64)>,
    /// Its part of [`ActivityState::answers_bytes`]; 0 for a stream.
    bytes: usize,
    /// The rest of its bytes, if any.
    shared_bytes: Option<Allowance>,
    /// The pieces of a stream that hyper hasn't finished with.
    pieces: usize,
    is_backup: bool,
}

impl InFlightRequest {
    /// Cuts the connection if the cluster stops accepting these credentials before the response is written.
    pub(crate) fn uses(&mut self, credentials: Credentials) {
        self.credentials = Some(self.activity.in_use.record(credentials));
    }

    /// Notes that a response of this many bytes is ready, so that the client must now read it in time. Fails if there
    /// is no memory left for the response. The response counts even then, until a smaller response replaces it.
    pub(crate) fn on_response_ready(&self, caller: CallerId, bytes: usize) -> Result<(), ApiError> {
        let (mut due, mut state) = (self.due(), self.activity.state());
        self.set_deadline(&mut due, &mut state, bytes as u64);
        let others = state.answers_bytes - due.bytes;
        due.bytes = bytes.min(OWN_BYTES - others);
        state.answers_bytes = others + due.bytes;
        let rest = bytes - due.bytes;
        due.shared_bytes = (rest > 0).then(|| self.activity.shared_bytes.force(caller, rest));
        if rest > 0 { self.activity.check_capacity(caller) } else { Ok(()) }
    }

    /// Notes that the response is a backup, so that its client may pause for [`Limits::backup_pause_max`].
    pub(crate) fn mark_backup(&self) {
        let (mut due, mut state) = (self.due(), self.activity.state());
        due.is_backup = true;
        state.backups = Some(state.backups.unwrap_or(0) + 1);
        self.set_deadline(&mut due, &mut state, 0);
    }

    /// Notes that another piece of the response, of this many bytes, is ready and must be read in time.
    /// [`InFlightRequest::taken`] follows.
    ///
    /// Over HTTP/2 the client has then read all earlier pieces. Over HTTP/1 hyper asks for the next piece while it
    /// still holds parts of earlier pieces, so a new piece doesn't show that the client reads anything.
    pub(crate) fn add_piece(&self, bytes: u64) {
        let mut due = self.due();
        due.pieces += 1;
        let mut state = self.activity.state();
        self.set_deadline(&mut due, &mut state, bytes);
        if !state.is_http2 {
            state.unwritten += bytes;
        }
    }

    /// Notes that hyper has finished with a piece. After the last available piece the client has nothing left to
    /// read, and the stream may be silent for any time. Over HTTP/2 that begins at once. Over HTTP/1 hyper finishes
    /// with a piece by copying it, so it begins when the kernel has the copy.
    pub(crate) fn taken(&self) {
        let mut due = self.due();
        due.pieces -= 1;
        let Some(response) = due.deadline.filter(|_| due.pieces == 0) else { return };
        let mut state = self.activity.state();
        if state.is_http2 {
            state.response_deadlines.remove(&response);
        } else {
            state.copied = Some(response);
        }
    }

    fn due(&self) -> MutexGuard<'_, UnreadResponse> {
        self.due.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_deadline(&self, due: &mut UnreadResponse, state: &mut ActivityState, bytes: u64) {
        let pause = if due.is_backup {
            self.activity.backup_pause_max
        } else {
            self.activity.write_timeout
        };
        let allowed = pause + self.activity.time_for(state.unwritten + bytes);
        let mut deadline = Instant::now() + allowed;
        // A client that is behind gets time for the new bytes, but no second time for the bytes that it hasn't read
        // yet.
        if let Some((before, _)) = state.copied.take() {
            deadline = deadline.min(before + self.activity.time_for(bytes));
        }
        let response = (deadline, state.next_answer);
        state.next_answer += 1;
        state.response_deadlines.insert(response);
        if let Some(before) = due.deadline.replace(response) {
            state.response_deadlines.remove(&before);
        }
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        let mut state = self.activity.state();
        let due = self.due.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(response) = &due.deadline {
            state.response_deadlines.remove(response);
            if state.copied == Some(*response) {
                state.copied = None;
            }
        }
        state.answers_bytes -= due.bytes;
        state.backups = state.backups.map(|backups| backups - usize::from(due.is_backup));
        state.in_flight -= 1;
        if state.in_flight == 0 {
            state.is_receiving = false;
            state.since = Instant::now();
        }
        drop(state);
        self.activity.pass_end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn activity() -> Arc<Activity> {
        Activity::new(&Limits::default(), &SharedLimit::new(usize::MAX))
    }

    /// A request whose response of this many bytes is ready.
    fn answered(
        activity: &Arc<Activity>,
        version: hyper::Version,
        bytes: usize,
    ) -> InFlightRequest {
        let in_flight = activity.begin(version);
        in_flight.on_response_ready(CallerId::ANONYMOUS, bytes).unwrap();
        in_flight
    }

    async fn seconds_until_overdue(activity: &Activity) -> (u64, MissedDeadline) {
        let start = Instant::now();
        let overdue = activity.overdue().await;
        (start.elapsed().as_secs(), overdue)
    }

    #[tokio::test(start_paused = true)]
    async fn a_fresh_connection_has_five_seconds_to_say_something() {
        assert_eq!(seconds_until_overdue(&activity()).await, (5, MissedDeadline::Header));
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_that_trickle_in_do_not_extend_the_heads_deadline() {
        let activity = activity();
        drop(activity.begin(hyper::Version::HTTP_11));
        activity.on_read();
        tokio::time::advance(Duration::from_secs(4)).await;
        activity.on_read();
        assert_eq!(seconds_until_overdue(&activity).await, (1, MissedDeadline::Header));
    }

    #[tokio::test(start_paused = true)]
    async fn a_kept_connection_may_be_idle_for_two_minutes() {
        let activity = activity();
        drop(activity.begin(hyper::Version::HTTP_11));
        assert_eq!(seconds_until_overdue(&activity).await, (120, MissedDeadline::Idle));
    }

    #[tokio::test(start_paused = true)]
    async fn pings_do_not_make_an_idle_http2_connection_live_for_ever() {
        let activity = activity();
        drop(activity.begin(hyper::Version::HTTP_2));
        activity.on_read();
        assert_eq!(seconds_until_overdue(&activity).await, (120, MissedDeadline::Idle));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_in_flight_has_only_the_write_deadline() {
        let activity = activity();
        let _in_flight = activity.begin(hyper::Version::HTTP_11);
        tokio::time::advance(Duration::from_hours(1)).await;
        activity.on_write_blocked();
        assert_eq!(seconds_until_overdue(&activity).await, (10, MissedDeadline::Write));
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_nobody_takes_ends_the_connection_whatever_else_is_written() {
        let activity = activity();
        let _held = answered(&activity, hyper::Version::HTTP_2, 16 << 10);
        tokio::time::advance(Duration::from_secs(9)).await;
        activity.on_read();
        activity.on_write_progress(1);
        drop(answered(&activity, hyper::Version::HTTP_2, 0));
        assert_eq!(seconds_until_overdue(&activity).await, (2, MissedDeadline::Answer));
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_answer_may_take_as_long_as_its_pieces_are_taken() {
        let activity = activity();
        let stream = answered(&activity, hyper::Version::HTTP_11, 0);
        for _ in 0..100 {
            stream.add_piece(16 << 10);
            stream.taken();
            tokio::time::advance(Duration::from_secs(9)).await;
            activity.on_flushed();
        }
        stream.add_piece(16 << 10);
        assert_eq!(seconds_until_overdue(&activity).await, (11, MissedDeadline::Answer));
    }

    #[tokio::test(start_paused = true)]
    async fn a_backup_extends_no_deadline_of_another_response() {
        let activity = activity();
        let backup = answered(&activity, hyper::Version::HTTP_2, 0);
        backup.mark_backup();
        activity.on_write_blocked();
        let other = answered(&activity, hyper::Version::HTTP_2, 0);
        assert_eq!(seconds_until_overdue(&activity).await, (10, MissedDeadline::Answer));
        drop((other, backup));
        activity.on_write_progress(1);
        assert_eq!(seconds_until_overdue(&activity).await, (600, MissedDeadline::Idle));
        let _next = activity.begin(hyper::Version::HTTP_2);
        activity.on_write_blocked();
        assert_eq!(seconds_until_overdue(&activity).await, (10, MissedDeadline::Write));
    }

    // Situation: a server shuts down. Claim: it closes an HTTP/1 connection after that has been quiet for long
    // enough, never with a request in flight, and an HTTP/2 connection at once.
    #[tokio::test(start_paused = true)]
    async fn a_connection_is_closed_between_two_requests_only() {
        let (activity, shutdown_grace) = (activity(), Duration::from_millis(500));
        let waited = async |activity: &Activity| {
            let before = Instant::now();
            activity.may_close(shutdown_grace).await;
            before.elapsed().as_millis()
        };
        assert_eq!(waited(&activity).await, 501, "a fresh one may just be sending its first");
        assert_eq!(waited(&activity).await, 1);
        let in_flight = activity.begin(hyper::Version::HTTP_11);
        let still =
            tokio::time::timeout(Duration::from_mins(1), activity.may_close(shutdown_grace));
        assert!(still.await.is_err());
        drop(in_flight);
        assert_eq!(waited(&activity).await, 501);
        let _in_flight = activity.begin(hyper::Version::HTTP_2);
        assert_eq!(waited(&activity).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_whose_pieces_are_all_written_may_be_silent() {
        let activity = activity();
        let stream = answered(&activity, hyper::Version::HTTP_11, 0);
        stream.add_piece(1);
        stream.add_piece(1);
        stream.taken();
        activity.on_flushed();
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(activity.deadline().is_some(), "one is not");
        stream.taken();
        assert!(activity.deadline().is_some(), "it is with hyper, and not with the kernel");
        activity.on_flushed();
        assert_eq!(activity.deadline(), None);
    }

    /// Runs a stream over HTTP/1 for at most 100 s. Like hyper, it copies a piece of 64 KiB whenever it holds less
    /// than 64 KiB. The client reads this many bytes each second. Returns the second in which the connection was
    /// cut.
    async fn seconds_until_cut(taken_each_second: u64) -> Option<u64> {
        const PIECE_BYTES: u64 = 64 << 10;
        let activity = activity();
        let stream = answered(&activity, hyper::Version::HTTP_11, 0);
        let mut held = 0;
        for second in 0..100 {
            while held < PIECE_BYTES {
                stream.add_piece(PIECE_BYTES);
                stream.taken();
                held += PIECE_BYTES;
            }
            activity.on_write_blocked();
            tokio::time::advance(Duration::from_secs(1)).await;
            if activity.deadline().is_some_and(|(deadline, _)| deadline <= Instant::now()) {
                return Some(second);
            }
            activity.on_write_progress(taken_each_second);
            held -= taken_each_second;
        }
        None
    }

    // Situation: clients read a long stream slowly but all the time, so that no write is blocked for long and hyper
    // always holds some copied bytes. Claim: clients below the minimum rate are cut off, and faster clients aren't.
    #[tokio::test(start_paused = true)]
    async fn a_stream_that_is_taken_more_slowly_than_the_least_rate_is_cut() {
        assert_eq!(seconds_until_cut(17 << 10).await, None);
        assert!(seconds_until_cut(1 << 10).await.is_some_and(|second| second < 20));
        assert!(seconds_until_cut(12 << 10).await.is_some());
    }

    // Situation: a client reads a stream fast for a long time, and then slowly. Claim: the fast part earns no extra
    // time.
    #[tokio::test(start_paused = true)]
    async fn a_client_that_was_fast_may_be_no_slower_later() {
        let activity = activity();
        let stream = answered(&activity, hyper::Version::HTTP_11, 0);
        for _ in 0..10_000 {
            stream.add_piece(64 << 10);
            stream.taken();
            activity.on_write_progress((64 << 10) - 1);
        }
        activity.on_write_blocked();
        activity.on_write_progress(1);
        // The write timeout of 10 s, and 1 s for each 16 KiB of the at most 64 KiB that hyper holds.
        assert!(seconds_until_overdue(&activity).await.0 <= 10 + 4);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_was_taken_counts_no_more() {
        let activity = activity();
        drop(answered(&activity, hyper::Version::HTTP_2, 8 << 20));
        assert_eq!(seconds_until_overdue(&activity).await, (120, MissedDeadline::Idle));
    }

    // Situation: clients read nothing of their responses. Claim: all responses together have one limit, beyond a small
    // allowance for each connection. Small responses only use the allowance, and a response that was read frees its
    // memory.
    #[tokio::test]
    async fn answers_that_nobody_takes_share_one_bound() {
        let shared = SharedLimit::new(8 << 20);
        let [first, second] = [(); 2].map(|()| Activity::new(&Limits::default(), &shared));
        let taken_late = answered(&first, hyper::Version::HTTP_2, OWN_BYTES + (8 << 20));
        let refused = second.begin(hyper::Version::HTTP_2);
        assert_eq!(
            refused.on_response_ready(CallerId::ANONYMOUS, 1 << 20).unwrap_err().code,
            Code::RateLimited
        );
        assert!(
            second.check_capacity(CallerId::ANONYMOUS).is_err(),
            "it is counted, for a claim is answered all the same"
        );
        refused.on_response_ready(CallerId::ANONYMOUS, 100).unwrap();
        second.check_capacity(CallerId::ANONYMOUS).unwrap();
        let small = [(); 63].map(|()| answered(&second, hyper::Version::HTTP_2, 1 << 10));
        let many = second.begin(hyper::Version::HTTP_2);
        assert!(many.on_response_ready(CallerId::ANONYMOUS, 1 << 10).is_err(), "small ones add up");
        drop(taken_late);
        many.on_response_ready(CallerId::ANONYMOUS, 1 << 20).unwrap();
        drop((small, many, refused));
        assert!(shared.by_caller().is_empty());
    }
}
