//! Puts waiting claims into the entry that adds their jobs, which saves each job an entry and its
//! fsync.
//!
//! These are ordinary claims, so the state machine decides what they get. A claim that gets nothing
//! goes back to the wait list.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use raft::Replica;
use state::{Command, Delay, NewJobs, QueueName, WorkType};
use tokio::{sync::oneshot, time::Instant};

use super::{
    batcher::Submission,
    guard::ResourceGuard,
    retry::AttemptResult,
    work::{BULK_STEPS, EncodedCommands},
};
use crate::node::{local_state::Machine, peers::AttemptError};

/// The queue and the type of a job.
pub(crate) type JobKind = (QueueName, WorkType);

/// The claims that wait for jobs.
pub(crate) trait StandbyClaims: fmt::Debug + Send + Sync {
    /// Whether any claim waits for such a job.
    fn is_awaited(&self, kind: &JobKind) -> bool;

    /// Takes the claim that such a job would wake, if it is on standby.
    fn take(&self, kind: &JobKind, is_private: bool) -> Option<StandbyClaim>;
}

/// A waiting claim that may be proposed without waking its task. Dropping it withdraws it.
#[derive(Debug)]
pub(crate) struct StandbyClaim {
    submission: Submission,
    jobs_max: u32,
}

/// Receives the outcome of a [`StandbyClaim`].
#[derive(Debug)]
pub(crate) struct StandbyReceiver {
    was_taken: Arc<AtomicBool>,
    reply: oneshot::Receiver<AttemptResult>,
}

impl StandbyClaim {
    pub(crate) fn new(
        work: EncodedCommands,
        jobs_max: u32,
        deadline: Instant,
    ) -> (Self, StandbyReceiver) {
        let (submission, reply) = Submission::new(work, deadline);
        let was_taken = Arc::clone(&submission.was_taken);
        (Self { submission, jobs_max }, StandbyReceiver { was_taken, reply })
    }
}

impl StandbyReceiver {
    /// Waits for the claim's entry. `None` if the claim was withdrawn instead.
    pub(crate) async fn outcome(self) -> Option<AttemptResult> {
        match self.reply.await {
            Ok(attempt) => Some(attempt),
            Err(_) if self.was_taken.load(Ordering::Relaxed) => Some(Err(AttemptError::Unknown)),
            Err(_) => None,
        }
    }
}

/// Finds the claims for the jobs of a batch.
#[derive(Debug)]
pub(super) struct StandbyMatcher {
    pub(super) replica: Replica<Machine>,
    pub(super) guard: Arc<ResourceGuard>,
    pub(super) claims: Arc<dyn StandbyClaims>,
}

impl StandbyMatcher {
    /// Appends the claims that the batch's jobs would wake, as far as they fit.
    pub(super) fn with_claims(&self, mut batch: Vec<Submission>) -> Vec<Submission> {
        let mut load = EncodedCommands::tick();
        for Submission { commands, .. } in &batch {
            load.steps += commands.steps;
            load.bytes += commands.bytes + commands.copied_bytes;
        }

        for (kind, is_private, mut jobs_left) in self.awaited_in(&batch) {
            while jobs_left > 0
                && let Some(claim) = self.claims.take(&kind, is_private)
            {
                let StandbyClaim { mut submission, jobs_max } = claim;
                let Some(work) = self.guard.try_admit_claim(submission.commands) else {
                    return batch;
                };
                if !load.has_capacity(work.steps, work.bytes)
                    || submission.deadline <= Instant::now()
                {
                    return batch;
                }

                load.steps += work.steps;
                load.bytes += work.bytes;
                jobs_left = jobs_left.saturating_sub(jobs_max);
                submission.commands = work;
                submission.was_taken.store(true, Ordering::Relaxed);
                batch.push(submission);
            }
        }
        batch
    }

    /// The batch's jobs that claims wait for: each kind, whether its queue is private, and its
    /// number of jobs.
    fn awaited_in(&self, batch: &[Submission]) -> Vec<(JobKind, bool, u32)> {
        // A large entry may take so long that it would use up a short lease.
        if batch.iter().any(|submission| submission.commands.is_bulk()) {
            return Vec::new();
        }

        // Count the due jobs of each kind, in the order in which the kinds first appear.
        let mut kinds = Vec::<(&JobKind, u32)>::new();
        let mut positions = BTreeMap::new();
        for (kind, jobs) in batch.iter().flat_map(|submission| &submission.commands.list.due_jobs) {
            let position = *positions.entry(kind).or_insert(kinds.len());
            match kinds.get_mut(position) {
                Some((_, count)) => *count += jobs,
                None => kinds.push((kind, *jobs)),
            }
        }

        kinds.retain(|(kind, _)| self.claims.is_awaited(kind));
        if kinds.is_empty() {
            return Vec::new();
        }

        // Don't block on the state's lock: this runs on one of Raft's threads, and the other thread
        // may be applying a long entry.
        let awaited = self.replica.try_read_machine(|machine| {
            let state = machine.state();
            // Earlier jobs belong to the claims that they have woken.
            kinds.retain(|((queue, _), _)| {
                state.is_queue_open(queue) && !state.has_ready_jobs(queue)
            });
            kinds
                .iter()
                .map(|&(kind, jobs)| (kind.clone(), state.is_queue_private(&kind.0), jobs))
                .collect()
        });
        awaited.unwrap_or_default()
    }
}

/// Counts a command's jobs that any worker can probably claim at once.
pub(super) fn count_due_jobs(command: &Command, counts: &mut Vec<(JobKind, u32)>) {
    let Some(NewJobs { jobs, conditions, modes: None }) = command.added() else { return };
    if jobs.len() > BULK_STEPS || conditions.iter().any(|conditions| !conditions.needs.is_empty()) {
        return;
    }

    for job in jobs {
        if job.delay != Delay::None || job.group.is_some() || !job.depends_on.is_empty() {
            continue;
        }
        match counts.last_mut() {
            Some((kind, count)) if kind.0 == job.queue && kind.1 == job.work_type => *count += 1,
            _ => counts.push(((job.queue.clone(), job.work_type.clone()), 1)),
        }
    }
}
