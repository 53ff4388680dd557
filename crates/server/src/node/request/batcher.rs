//! Collects waiting requests into batches of limited size. Without load, a request is sent at once;
//! while batches are in flight, the next batch fills. No request waits for others to join it.
//!
//! Every request waits for all log entries before its own. So bulk requests have their own queue
//! and batches, and while other work is arriving, only a few of their bytes are in flight.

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
/// The size limit of a bulk batch while bulk requests yield, bytes. Only a batch of a single
/// request may be larger. No batch is sent while twice this size is in flight.
const PIECE_BYTES: usize = 256 << 10;
/// If no batch was sent for this long, one extra batch may exceed the in-flight limit. Otherwise a
/// request would wait for a slow fsync once more in each batcher on its way. The delay is
/// multiplied by the size of the last batch, in units of [`PIECE_BYTES`] or [`LATE_STEPS`], because
/// more batches don't help a cluster that is only busy.
const LATE: Duration = Duration::from_millis(20);
const LATE_STEPS: usize = 100;
/// The most batches of one queue in flight, including the extra batches.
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
        let submission =
            Self { commands, arrived: Instant::now(), deadline, was_taken: Arc::default(), reply };
        (submission, response)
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
    let expected: usize = batch.iter().map(|submission| submission.commands.list.len()).sum();
    assert_eq!(outcomes.len(), expected, "an entry answers each of its commands");
    let mut outcomes = outcomes.into_iter();
    batch.into_iter().map(move |submission| {
        let own = outcomes.by_ref().take(submission.commands.list.len()).collect();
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
        if !work.list.is_empty() {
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
        if let Some(backlog) = &mut self.backlog
            && !batch.is_empty()
        {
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
                let is_abandoned = next.deadline <= now || next.reply.is_closed();
                let bytes = next.commands.bytes + next.commands.copied_bytes;
                let has_capacity = load.has_capacity(next.commands.steps, bytes)
                    && adds < adds_max
                    && !(yields && load.bytes + bytes > PIECE_BYTES);
                if !is_abandoned && !batch.is_empty() && !has_capacity {
                    return batch;
                }

                let Some(next) = lane.pop_front() else { break };
                if let Some(backlog) = backlog_of(&next.commands, &mut self.backlog) {
                    adds += next.commands.steps;
                    backlog.remove(&next.commands);
                }
                if is_abandoned {
                    next.respond(Err(AttemptError::NotProposed));
                    continue;
                }

                load.steps += next.commands.steps;
                load.bytes += bytes;
                next.was_taken.store(true, Ordering::Relaxed);
                batch.push(next);
            }
        }

        // Every lane is empty now.
        self.ordered_queues = 0;
        batch
    }
}

/// The backlog that counts this work; `None` if the work isn't an add, or the batcher has no
/// backlog.
fn backlog_of<'a>(
    work: &EncodedCommands,
    backlog: &'a mut Option<AddCommandBacklog>,
) -> Option<&'a mut AddCommandBacklog> {
    if work.lane == PriorityLane::Add { backlog.as_mut() } else { None }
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

    /// Returns when work waits and `synced` is ready. Without work, an fsync wakes no thread for
    /// this.
    async fn work_after(&self, synced: impl Future<Output = ()>) {
        while self.lock().is_empty() {
            self.arrived.notified().await;
        }
        synced.await;
    }

    /// Sends this queue's batches until the future is dropped; see [`Batcher::run`].
    async fn run<F: Future<Output = ()>, S: Future<Output = ()>>(
        &self,
        in_flight_max: usize,
        next_sync: impl Fn() -> Option<S>,
        should_yield: impl Fn(Instant) -> bool,
        send: impl Fn(Vec<Submission>) -> F,
    ) {
        let mut in_flight: Vec<InFlight<F>> = Vec::with_capacity(in_flight_max);
        // When the last batch counts as late, and the fsync that it waits for.
        let mut late_at = None;
        let mut syncing = pin!(None::<S>);

        loop {
            let arrived = self.arrived.notified();
            let now = Instant::now();
            let yields = should_yield(now);
            let window = SendWindow::new(&in_flight, in_flight_max, yields, late_at);
            let is_extra_due = window.extra_at.is_some_and(|extra_at| now >= extra_at);

            // Wait for a free slot, or until an extra batch is due.
            if window.is_full && !is_extra_due {
                next_event(&mut in_flight, window.extra_at.map(sleep_until)).await;
                continue;
            }

            // Let the next batch fill while the last batch waits for its fsync.
            if !is_extra_due
                && !in_flight.is_empty()
                && let Some(synced) = syncing.as_mut().as_pin_mut()
            {
                let synced = synced_or_late(synced, window.extra_at);
                if next_event(&mut in_flight, Some(self.work_after(synced))).await {
                    syncing.set(None);
                }
                continue;
            }

            // Take the next batch, or wait for work.
            let NextBatch { batch, has_taken_all, is_overloaded } = self.take_batch(now, yields);
            if batch.is_empty() {
                next_event(&mut in_flight, Some(arrived)).await;
                continue;
            }

            let bytes = batch.iter().map(|submission| submission.commands.bytes).sum::<usize>();
            let steps = batch.iter().map(|submission| submission.commands.steps).sum::<usize>();
            // An overload allows no extra batch: work must wait here, where lease holders go first.
            // That doesn't apply while yielding, which causes a backlog by itself.
            late_at = if yields || !is_overloaded { late_time(now, bytes, steps) } else { None };
            // Full batches gain nothing from waiting.
            syncing.set(if has_taken_all { next_sync() } else { None });

            // Send the batch, and poll it once so that it starts.
            in_flight.push(InFlight { bytes, future: Box::pin(send(batch)) });
            next_event(&mut in_flight, Some(async {})).await;
        }
    }

    fn take_batch(&self, now: Instant, yields: bool) -> NextBatch {
        let mut waiting = self.lock();
        let batch = waiting.take(now, yields);
        let has_taken_all = waiting.is_empty();
        let is_overloaded =
            waiting.backlog.as_ref().is_some_and(|backlog| backlog.was_recently_overloaded(now));
        NextBatch { batch, has_taken_all, is_overloaded }
    }
}

/// A batch to send, and the state of the queue from which it was taken.
struct NextBatch {
    /// Empty if nothing waits.
    batch: Vec<Submission>,
    has_taken_all: bool,
    is_overloaded: bool,
}

/// Whether the batches in flight allow another batch.
struct SendWindow {
    /// Whether the usual limit is reached.
    is_full: bool,
    /// When an extra batch may be sent in spite of that limit; see [`LATE`].
    extra_at: Option<Instant>,
}

impl SendWindow {
    fn new<F>(
        in_flight: &[InFlight<F>],
        in_flight_max: usize,
        yields: bool,
        late_at: Option<Instant>,
    ) -> Self {
        let sent_bytes = in_flight.iter().map(|batch| batch.bytes).sum::<usize>();
        let is_full = in_flight.len() >= in_flight_max || yields && sent_bytes >= 2 * PIECE_BYTES;
        let allows_extra = in_flight.len() < LATE_IN_FLIGHT_MAX && sent_bytes < BATCH_BYTES;
        Self { is_full, extra_at: if allows_extra { late_at } else { None } }
    }
}

/// When a batch of this size counts as late, if it is sent now; `None` if it is too large ever to
/// count as late.
fn late_time(now: Instant, bytes: usize, steps: usize) -> Option<Instant> {
    let units = u16::try_from((bytes / PIECE_BYTES).max(steps / LATE_STEPS).max(1)).ok()?;
    Some(now + LATE * units.into())
}

/// Waits for an fsync, at most until `late_at`.
async fn synced_or_late(synced: impl Future<Output = ()>, late_at: Option<Instant>) {
    match late_at {
        Some(late_at) => _ = timeout_at(late_at, synced).await,
        None => synced.await,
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

    /// Waits for one attempt at `work`, at most until `deadline`. If the future is dropped, work
    /// that isn't in a batch yet is withdrawn.
    pub(crate) async fn submit(&self, work: EncodedCommands, deadline: Instant) -> AttemptResult {
        self.enqueue(work, deadline).outcome().await
    }

    /// Queues work. Within a lane, earlier work is sent earlier, except that small work overtakes
    /// bulk work, unless both have groups or unique keys in one queue.
    pub(super) fn enqueue(
        &self,
        work: EncodedCommands,
        deadline: Instant,
    ) -> PendingSubmission<'_> {
        let must_follow_bulk =
            work.ordered_queues != 0 && work.ordered_queues & self.bulk.lock().ordered_queues != 0;
        let pipeline = if work.is_bulk() || must_follow_bulk { &self.bulk } else { &self.small };

        let (submission, reply) = Submission::new(work, deadline);
        let was_taken = Arc::clone(&submission.was_taken);
        pipeline.lock().push(submission);
        pipeline.arrived.notify_one();
        PendingSubmission { pipeline, deadline, was_taken, reply }
    }

    /// Sends batches with `send` until the future is dropped, usually `in_flight_max` of each queue
    /// at a time. The futures are first polled in the order of the batches, so proposals keep their
    /// order.
    ///
    /// The next small batch keeps filling until the last one has finished, or its `next_sync` is
    /// ready. It would have to wait for that fsync anyway, and later requests would have to wait
    /// for two.
    pub(crate) async fn run<F: Future<Output = ()>, S: Future<Output = ()>>(
        &self,
        in_flight_max: usize,
        next_sync: impl Fn() -> Option<S>,
        send: impl Fn(Vec<Submission>) -> F,
    ) {
        let has_other_work =
            |now| self.small.lock().last_command_at.is_some_and(|at| now < at + YIELD_FOR);
        let small = self.small.run(in_flight_max, next_sync, |_| false, &send);
        let bulk = self.bulk.run(in_flight_max, no_sync, has_other_work, &send);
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

/// Polls the batches, oldest first, until one of them or `event` finishes. Returns whether it was
/// `event`.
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
