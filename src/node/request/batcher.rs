//! Collects waiting requests into batches of limited size. Without load, a request is sent at once;
//! while batches are in flight, the next batch fills. There is no timer.

use std::{
    collections::VecDeque,
    future::Future,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
};

use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, timeout_at},
};

use super::{
    admission::{PriorityLane, RETRY_AFTER_MS},
    backlog::AddCommandBacklog,
    retry::AttemptResult,
    work::EncodedCommands,
};
use crate::{node::peers::AttemptError, queue::Outcome};

/// Work that waits for a slot in a batch.
#[derive(Debug)]
pub(super) struct Submission {
    /// The commands to execute.
    pub(crate) work: EncodedCommands,
    /// The time when the work was queued.
    pub(crate) arrived: Instant,
    /// After this time the work must not be proposed.
    pub(crate) deadline: Instant,
    was_taken: Arc<AtomicBool>,
    reply: oneshot::Sender<AttemptResult>,
}

impl Submission {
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
    let expected: usize = batch.iter().map(|submission| submission.work.commands.len()).sum();
    assert_eq!(outcomes.len(), expected, "an entry answers each of its commands");
    let mut outcomes = outcomes.into_iter();
    batch.into_iter().map(move |submission| {
        let own = outcomes.by_ref().take(submission.work.commands.len()).collect();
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
    is_closed: bool,
}

impl SubmissionQueue {
    fn push(&mut self, submission: Submission) {
        let work = &submission.work;
        if self.is_closed {
            submission.respond(Err(AttemptError::NotProposed));
        } else if backlog_of(work, &mut self.backlog).is_some_and(|backlog| !backlog.admit(work)) {
            submission.respond(Err(AttemptError::Overloaded { retry_after_ms: RETRY_AFTER_MS }));
        } else {
            self.lanes[work.lane as usize].push_back(submission);
        }
    }

    /// The next batch; empty if nothing waits.
    fn take(&mut self, now: Instant) -> Vec<Submission> {
        let batch = self.fill(now);
        if let Some(backlog) = self.backlog.as_mut().filter(|_| !batch.is_empty()) {
            backlog.on_batch(now);
        }
        batch
    }

    /// Fills a batch lane by lane, in order, up to its size limit. Drops submissions whose deadline
    /// has passed or whose caller is gone: they are certainly never proposed.
    fn fill(&mut self, now: Instant) -> Vec<Submission> {
        let mut batch: Vec<Submission> = Vec::new();
        let mut load = EncodedCommands::tick();
        let adds_max = self.backlog.as_ref().map_or(usize::MAX, |backlog| backlog.adds_max(now));
        let mut adds = 0;
        for lane in &mut self.lanes {
            while let Some(next) = lane.front() {
                let is_dead = next.deadline <= now || next.reply.is_closed();
                let bytes = next.work.bytes + next.work.copied_bytes;
                let has_capacity = load.has_capacity(next.work.steps, bytes) && adds < adds_max;
                if !is_dead && !batch.is_empty() && !has_capacity {
                    return batch;
                }
                let Some(next) = lane.pop_front() else { break };
                if let Some(backlog) = backlog_of(&next.work, &mut self.backlog) {
                    adds += next.work.steps;
                    backlog.remove(&next.work);
                }
                if is_dead {
                    next.respond(Err(AttemptError::NotProposed));
                    continue;
                }
                load.steps += next.work.steps;
                load.bytes += bytes;
                next.was_taken.store(true, Ordering::Relaxed);
                batch.push(next);
            }
        }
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

/// Collects submissions into batches and sends the batches in order, a few at a time.
#[derive(Debug, Default)]
pub(crate) struct Batcher {
    waiting: Mutex<SubmissionQueue>,
    arrived: Notify,
}

impl Batcher {
    /// A batcher that refuses adds during overload.
    pub(super) fn shedding() -> Self {
        let waiting = SubmissionQueue {
            backlog: Some(AddCommandBacklog::default()),
            ..SubmissionQueue::default()
        };
        Self { waiting: Mutex::new(waiting), arrived: Notify::new() }
    }

    /// Waits for one attempt at `work`, at most until `deadline`. If the future is dropped, work that
    /// isn't in a batch yet is withdrawn.
    pub(crate) async fn submit(&self, work: EncodedCommands, deadline: Instant) -> AttemptResult {
        self.enqueue(work, deadline).outcome().await
    }

    /// Queues work. Work that is enqueued earlier is sent earlier.
    pub(super) fn enqueue(
        &self,
        work: EncodedCommands,
        deadline: Instant,
    ) -> PendingSubmission<'_> {
        let (reply, answer) = oneshot::channel();
        let was_taken = Arc::new(AtomicBool::new(false));
        let submission = Submission {
            work,
            arrived: Instant::now(),
            deadline,
            was_taken: Arc::clone(&was_taken),
            reply,
        };
        self.lock().push(submission);
        self.arrived.notify_one();
        PendingSubmission { batcher: self, deadline, was_taken, answer }
    }

    /// Sends batches with `carry` until the future is dropped, at most `in_flight_max` at a time. The
    /// futures are first polled in the order of the batches, so proposals keep their order.
    pub(crate) async fn run<F: Future<Output = ()>>(
        &self,
        in_flight_max: usize,
        carry: impl Fn(Vec<Submission>) -> F,
    ) {
        let mut in_flight: Vec<Pin<Box<F>>> = Vec::with_capacity(in_flight_max);
        loop {
            let arrived = self.arrived.notified();
            while in_flight.len() < in_flight_max {
                let batch = self.lock().take(Instant::now());
                if batch.is_empty() {
                    break;
                }
                in_flight.push(Box::pin(carry(batch)));
                poll_each(&mut in_flight).await;
            }
            let has_capacity = in_flight.len() < in_flight_max;
            next_event(&mut in_flight, has_capacity.then_some(arrived)).await;
        }
    }

    /// Refuses all waiting and all later submissions.
    pub(crate) fn close(&self) {
        let mut waiting = self.lock();
        waiting.is_closed = true;
        for submission in waiting.lanes.iter_mut().flat_map(|lane| lane.drain(..)) {
            submission.respond(Err(AttemptError::NotProposed));
        }
    }

    fn lock(&self) -> MutexGuard<'_, SubmissionQueue> {
        self.waiting.lock().expect("nothing panics while the waiting are locked")
    }
}

/// Work that is queued or was sent.
#[derive(Debug)]
pub(crate) struct PendingSubmission<'a> {
    batcher: &'a Batcher,
    deadline: Instant,
    was_taken: Arc<AtomicBool>,
    answer: oneshot::Receiver<AttemptResult>,
}

impl PendingSubmission<'_> {
    /// The result of the attempt, at the latest at its deadline.
    pub(crate) async fn outcome(self) -> AttemptResult {
        if let Ok(Ok(attempt)) = timeout_at(self.deadline, self.answer).await {
            return attempt;
        }
        // `take` sets the flag while it holds this lock, and never takes work whose deadline has
        // passed. So work that isn't taken by now never will be.
        let _waiting = self.batcher.lock();
        let was_taken = self.was_taken.load(Ordering::Relaxed);
        Err(if was_taken { AttemptError::Unknown } else { AttemptError::NotProposed })
    }
}

/// Polls every future once, oldest first, and drops those that are finished.
async fn poll_each<F: Future<Output = ()>>(in_flight: &mut Vec<Pin<Box<F>>>) {
    std::future::poll_fn(|context| {
        in_flight.retain_mut(|carried| carried.as_mut().poll(context).is_pending());
        Poll::Ready(())
    })
    .await;
}

/// Waits until a future finishes or, if `arrived` is given, until new work arrives.
async fn next_event<F: Future<Output = ()>>(
    in_flight: &mut Vec<Pin<Box<F>>>,
    arrived: Option<impl Future<Output = ()>>,
) {
    let mut arrived = pin!(arrived);
    std::future::poll_fn(|context| {
        let before = in_flight.len();
        in_flight.retain_mut(|carried| carried.as_mut().poll(context).is_pending());
        let has_arrived =
            arrived.as_mut().as_pin_mut().is_some_and(|arrived| arrived.poll(context).is_ready());
        if has_arrived || in_flight.len() < before { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

#[cfg(test)]
mod tests;
