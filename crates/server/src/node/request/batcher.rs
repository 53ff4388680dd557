//! Collects waiting requests into batches of limited size. Without load, a request is sent at once;
//! while batches are in flight, the next batch fills. No request waits for others to join it.
//!
//! Every request waits for all log entries before its own. So bulk requests have their own queue and batches, and while other
//! work is arriving, only a few of their bytes are in flight.

use std::{
    collections::VecDeque,
    future::Future,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    time::Duration,
};

use state::Outcome;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep_until, timeout_at},
};

use super::{
    admission::{PriorityLane, RETRY_AFTER_MS},
    backlog::AddCommandBacklog,
    retry::AttemptResult,
    work::{BATCH_BYTES, EncodedCommands},
};
use crate::node::peers::AttemptError;

/// For this long after other work has arrived, bulk requests yield.
const YIELD_FOR: Duration = Duration::from_secs(1);
/// While they yield, only a single request makes a batch larger than this, and none follows while twice as much is in flight, bytes.
const PIECE_BYTES: usize = 256 << 10;
/// If no batch has left for this long, one more may, beyond the usual limit. Otherwise a request would wait for a slow fsync once
/// more in each batcher on its way. The time counts for every [`PIECE_BYTES`] or [`LATE_STEPS`] of the last batch, because more
/// batches don't help a cluster that is only busy.
const LATE: Duration = Duration::from_millis(20);
const LATE_STEPS: usize = 100;
/// The most batches of one queue in flight, including those.
const LATE_IN_FLIGHT_MAX: usize = 32;

/// Work that waits for a slot in a batch.
#[derive(Debug)]
pub(super) struct Submission {
    /// The commands to execute.
    pub(crate) commands: EncodedCommands,
    /// The time when the work was queued.
    pub(crate) arrived: Instant,
    /// After this time the work must not be proposed.
    pub(crate) deadline: Instant,
    /// Whether the work is in a batch.
    pub(super) was_taken: Arc<AtomicBool>,
    reply: oneshot::Sender<AttemptResult>,
}

impl Submission {
    /// Also returns the receiver of the response.
    pub(super) fn new(
        commands: EncodedCommands,
        deadline: Instant,
    ) -> (Self, oneshot::Receiver<AttemptResult>) {
        let (reply, response) = oneshot::channel();
        (
            Self { commands, arrived: Instant::now(), deadline, was_taken: Arc::default(), reply },
            response,
        )
    }

    /// Sends the response to the caller, which may be gone.
    pub(crate) fn respond(self, attempt: AttemptResult) {
        let _ = self.reply.send(attempt);
    }
}

/// Gives every submission of a batch the same response.
pub(super) fn respond_to_all(batch: Vec<Submission>, attempt_error: AttemptError) {
    for submission in batch {
        submission.respond(Err(attempt_error));
    }
}

/// Pairs each submission of a batch with its own outcomes.
pub(super) fn with_outcomes(
    batch: Vec<Submission>,
    outcomes: Vec<Outcome>,
) -> impl Iterator<Item = (Submission, Vec<Outcome>)> {
    let expected: usize = batch.iter().map(|submission| submission.commands.commands.len()).sum();
    assert_eq!(outcomes.len(), expected, "an entry answers each of its commands");
    let mut outcomes = outcomes.into_iter();
    batch.into_iter().map(move |submission| {
        let own = outcomes.by_ref().take(submission.commands.commands.len()).collect();
        (submission, own)
    })
}

/// The waiting submissions, by lane.
#[derive(Debug, Default)]
struct SubmissionQueue {
    lanes: [VecDeque<Submission>; PriorityLane::COUNT],
    /// The adds that wait in the last lane. `None` if this batcher never refuses adds because of
    /// overload.
    backlog: Option<AddCommandBacklog>,
    last_command_at: Option<Instant>,
    /// The union of [`EncodedCommands::ordered_queues`] since the queue was last empty.
    ordered_queues: u64,
    is_closed: bool,
}

impl SubmissionQueue {
    fn push(&mut self, submission: Submission) {
        let work = &submission.commands;
        if !work.commands.is_empty() {
            self.last_command_at = Some(submission.arrived);
        }
        if self.is_closed {
            submission.respond(Err(AttemptError::NotProposed));
        } else if backlog_of(work, &mut self.backlog).is_some_and(|backlog| !backlog.admit(work)) {
            submission.respond(Err(AttemptError::Overloaded { retry_after_ms: RETRY_AFTER_MS }));
        } else {
            self.ordered_queues |= work.ordered_queues;
            self.lanes[work.waiting_lane() as usize].push_back(submission);
        }
    }

    fn is_empty(&self) -> bool {
        self.lanes.iter().all(VecDeque::is_empty)
    }

    /// The next batch; empty if nothing waits.
    fn take(&mut self, now: Instant, yields: bool) -> Vec<Submission> {
        let batch = self.fill(now, yields);
        if let Some(backlog) = self.backlog.as_mut().filter(|_| !batch.is_empty()) {
            backlog.on_batch(now);
        }
        batch
    }

    /// Fills a batch lane by lane, in order, up to its size limit. Drops submissions whose deadline
    /// has passed or whose caller is gone: they are certainly never proposed.
    fn fill(&mut self, now: Instant, yields: bool) -> Vec<Submission> {
        let mut batch: Vec<Submission> = Vec::new();
        let mut load = EncodedCommands::tick();
        let adds_max = self.backlog.as_ref().map_or(usize::MAX, |backlog| backlog.adds_max(now));
        let mut adds = 0;
        for lane in &mut self.lanes {
            while let Some(next) = lane.front() {
                let is_dead = next.deadline <= now || next.reply.is_closed();
                let bytes = next.commands.bytes + next.commands.copied_bytes;
                let has_capacity = load.has_capacity(next.commands.steps, bytes)
                    && adds < adds_max
                    && !(yields && load.bytes + bytes > PIECE_BYTES);
                if !is_dead && !batch.is_empty() && !has_capacity {
                    return batch;
                }
                let Some(next) = lane.pop_front() else { break };
                if let Some(backlog) = backlog_of(&next.commands, &mut self.backlog) {
                    adds += next.commands.steps;
                    backlog.remove(&next.commands);
                }
                if is_dead {
                    next.respond(Err(AttemptError::NotProposed));
                    continue;
                }
                load.steps += next.commands.steps;
                load.bytes += bytes;
                next.was_taken.store(true, Ordering::Relaxed);
                batch.push(next);
            }
        }
        self.ordered_queues = 0;
        batch
    }
}

/// The backlog that counts this work; `None` if the work isn't an add, or the batcher has no backlog.
fn backlog_of<'a>(
    work: &EncodedCommands,
    backlog: &'a mut Option<AddCommandBacklog>,
) -> Option<&'a mut AddCommandBacklog> {
    backlog.as_mut().filter(|_| work.lane == PriorityLane::Add)
}

/// A queue, and the signal for the task that empties it.
#[derive(Debug, Default)]
struct Pipeline {
    waiting: Mutex<SubmissionQueue>,
    arrived: Notify,
}

impl Pipeline {
    fn lock(&self) -> MutexGuard<'_, SubmissionQueue> {
        self.waiting.lock().expect("nothing panics while the queue is locked")
    }

    /// Returns when work waits and `synced` is ready. Without work, an fsync wakes no thread for this.
    async fn work_after(&self, synced: impl Future<Output = ()>) {
        while self.lock().is_empty() {
            self.arrived.notified().await;
        }
        synced.await;
    }

    async fn run<F: Future<Output = ()>, S: Future<Output = ()>>(
        &self,
        in_flight_max: usize,
        next_sync: impl Fn() -> Option<S>,
        yields: impl Fn(Instant) -> bool,
        carry: impl Fn(Vec<Submission>) -> F,
    ) {
        let mut in_flight: Vec<InFlight<F>> = Vec::with_capacity(in_flight_max);
        let mut late_at = None;
        let mut syncing = pin!(None::<S>);
        loop {
            let (arrived, now) = (self.arrived.notified(), Instant::now());
            let yields = yields(now);
            let sent_bytes = in_flight.iter().map(|in_flight| in_flight.bytes).sum::<usize>();
            let is_full =
                in_flight.len() >= in_flight_max || yields && sent_bytes >= 2 * PIECE_BYTES;
            let extra_at = late_at
                .filter(|_| in_flight.len() < LATE_IN_FLIGHT_MAX && sent_bytes < BATCH_BYTES);
            if is_full && extra_at.is_none_or(|at| now < at) {
                next_event(&mut in_flight, extra_at.map(sleep_until)).await;
                continue;
            }
            let may_wait = !is_full && !in_flight.is_empty() && extra_at.is_none_or(|at| now < at);
            if let Some(synced) = syncing.as_mut().as_pin_mut().filter(|_| may_wait) {
                let synced = async move {
                    match extra_at {
                        Some(late_at) => _ = timeout_at(late_at, synced).await,
                        None => synced.await,
                    }
                };
                if next_event(&mut in_flight, Some(self.work_after(synced))).await {
                    syncing.set(None);
                }
                continue;
            }
            let (batch, has_taken_all, is_overloaded) = {
                let mut waiting = self.lock();
                (
                    waiting.take(now, yields),
                    waiting.is_empty(),
                    waiting
                        .backlog
                        .as_ref()
                        .is_some_and(|backlog| backlog.was_recently_overloaded(now)),
                )
            };
            if batch.is_empty() {
                next_event(&mut in_flight, Some(arrived)).await;
                continue;
            }
            let bytes = batch.iter().map(|submission| submission.commands.bytes).sum::<usize>();
            let steps = batch.iter().map(|submission| submission.commands.steps).sum::<usize>();
            let size = u16::try_from((bytes / PIECE_BYTES).max(steps / LATE_STEPS).max(1));
            // In an overload, work must wait here, where lease holders go first. But yielding causes a backlog by itself.
            late_at =
                size.ok().filter(|_| yields || !is_overloaded).map(|size| now + LATE * size.into());
            // Full batches gain nothing from waiting.
            syncing.set(next_sync().filter(|_| has_taken_all));
            in_flight.push(InFlight { bytes, future: Box::pin(carry(batch)) });
            next_event(&mut in_flight, Some(async {})).await;
        }
    }
}

/// A batch that was sent.
struct InFlight<F> {
    bytes: usize,
    future: Pin<Box<F>>,
}

/// Collects submissions into batches and sends the batches in order, a few at a time.
#[derive(Debug, Default)]
pub(crate) struct Batcher {
    small: Pipeline,
    bulk: Pipeline,
}

impl Batcher {
    /// A batcher that refuses adds during overload.
    pub(super) fn shedding() -> Self {
        let batcher = Self::default();
        for pipeline in [&batcher.small, &batcher.bulk] {
            pipeline.lock().backlog = Some(AddCommandBacklog::default());
        }
        batcher
    }

    /// Waits for one attempt at `work`, at most until `deadline`. If the future is dropped, work that
    /// isn't in a batch yet is withdrawn.
    pub(crate) async fn submit(&self, work: EncodedCommands, deadline: Instant) -> AttemptResult {
        self.enqueue(work, deadline).outcome().await
    }

    /// Queues work. Within a lane, earlier work is sent earlier, except that small work overtakes bulk work, unless both have
    /// groups or unique keys in one queue.
    pub(super) fn enqueue(
        &self,
        work: EncodedCommands,
        deadline: Instant,
    ) -> PendingSubmission<'_> {
        let must_follow =
            work.ordered_queues != 0 && work.ordered_queues & self.bulk.lock().ordered_queues != 0;
        let pipeline = if work.is_bulk() || must_follow { &self.bulk } else { &self.small };
        let (submission, reply) = Submission::new(work, deadline);
        let was_taken = Arc::clone(&submission.was_taken);
        pipeline.lock().push(submission);
        pipeline.arrived.notify_one();
        PendingSubmission { pipeline, deadline, was_taken, reply }
    }

    /// Sends batches with `carry` until the future is dropped, usually `in_flight_max` of each queue at a time. The
    /// futures are first polled in the order of the batches, so proposals keep their order.
    ///
    /// The next small batch keeps filling until the last one has finished, or its `next_sync` is ready. It would have to wait
    /// for that fsync anyway, and later requests would have to wait for two.
    pub(crate) async fn run<F: Future<Output = ()>, S: Future<Output = ()>>(
        &self,
        in_flight_max: usize,
        next_sync: impl Fn() -> Option<S>,
        carry: impl Fn(Vec<Submission>) -> F,
    ) {
        let has_other_work =
            |now| self.small.lock().last_command_at.is_some_and(|at| now < at + YIELD_FOR);
        let small = self.small.run(in_flight_max, next_sync, |_| false, &carry);
        let bulk = self.bulk.run(in_flight_max, no_sync, has_other_work, &carry);
        tokio::join!(biased; small, bulk);
    }

    /// Refuses all waiting and all later submissions.
    pub(crate) fn close(&self) {
        for pipeline in [&self.small, &self.bulk] {
            let mut waiting = pipeline.lock();
            waiting.is_closed = true;
            for submission in waiting.lanes.iter_mut().flat_map(|lane| lane.drain(..)) {
                submission.respond(Err(AttemptError::NotProposed));
            }
        }
    }
}

/// For batches that don't wait for the fsync of the last one.
pub(super) fn no_sync() -> Option<std::future::Ready<()>> {
    None
}

/// Work that is queued or was sent.
#[derive(Debug)]
pub(crate) struct PendingSubmission<'a> {
    pipeline: &'a Pipeline,
    deadline: Instant,
    was_taken: Arc<AtomicBool>,
    reply: oneshot::Receiver<AttemptResult>,
}

impl PendingSubmission<'_> {
    /// The result of the attempt, at the latest at its deadline.
    pub(crate) async fn outcome(self) -> AttemptResult {
        if let Ok(Ok(attempt)) = timeout_at(self.deadline, self.reply).await {
            return attempt;
        }
        // `take` sets the flag while it holds this lock, and never takes work whose deadline has
        // passed. So work that isn't taken by now never will be.
        let _waiting = self.pipeline.lock();
        let was_taken = self.was_taken.load(Ordering::Relaxed);
        Err(if was_taken { AttemptError::Unknown } else { AttemptError::NotProposed })
    }
}

/// Polls the batches, oldest first, until one of them or `event` finishes. Returns whether it was `event`.
async fn next_event<F: Future<Output = ()>>(
    in_flight: &mut Vec<InFlight<F>>,
    event: Option<impl Future<Output = ()>>,
) -> bool {
    let mut event = pin!(event);
    std::future::poll_fn(|context| {
        let before = in_flight.len();
        in_flight.retain_mut(|batch| batch.future.as_mut().poll(context).is_pending());
        if in_flight.len() < before {
            return Poll::Ready(false);
        }
        event
            .as_mut()
            .as_pin_mut()
            .map_or(Poll::Pending, |event| event.poll(context))
            .map(|()| true)
    })
    .await
}

#[cfg(test)]
mod tests;
