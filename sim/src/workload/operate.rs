//! An operator: it limits and pauses the queue that the others work on, purges it, drains workers, and
//! retries jobs in bulk. What it does is not in the history; that it is safe to repeat is checked here.

use std::{collections::BTreeMap, time::Duration};

use rand::RngExt;
use state::{
    Action, Add, CallEffect, Claim, ClaimedJob, Command, CommandReply, Complete, Fail, JobId,
    JobState, LeaseRef, Patch, QueueName, RequestId, Retry, RetryJobs, SetPlacement, SetQueue,
    WorkerId,
};
use tokio::time;

use super::{AGAIN, Client, HOLD, TIMEOUT, Workload, name, new_job};

/// What is counted of operators.
pub const OPERATIONS: [&str; 6] =
    ["limits", "pauses", "purges", "bulk retries", "drains", "repeats"];

impl Client {
    /// Operates the cluster, and undoes what keeps others from their work.
    pub(super) async fn operate(mut self, workers: Vec<WorkerId>) {
        while self.pause(100, 700).await {
            match self.rng.random_range(0..14) {
                0..=2 => self.limit().await,
                3 | 4 => self.interrupt().await,
                5 => {
                    let queue = self.queue();
                    self.act("purges", Action::PurgeQueue(queue)).await;
                }
                6 | 7 => {
                    let worker = workers[self.rng.random_range(0..workers.len())].clone();
                    self.drain(worker).await;
                }
                8 | 9 => {
                    self.serve_tenants().await;
                }
                10 | 11 => {
                    self.serve_dead_letters().await;
                }
                _ => self.work_again().await,
            }
        }
    }

    /// Sets limits that are low enough to be met, or lifts them.
    async fn limit(&mut self) {
        let set = SetQueue {
            queue: self.queue(),
            is_paused: Some(false),
            max_jobs: self.patch(20, 200),
            max_bytes: self.patch(300, 3_000),
            default_lease_ms: Patch::Keep,
            max_attempts: Patch::Keep,
            max_leased: self.patch(1, 9),
            rate_per_second: match self.patch(5, 50) {
                Patch::Set(rate) => Patch::Set(u32::try_from(rate).expect("it is less than 50")),
                Patch::Keep => Patch::Keep,
                Patch::Clear => Patch::Clear,
            },
        };
        let action = if self.rng.random_range(0..3) == 0 {
            let is_private = Some(self.rng.random_range(0..4) == 0);
            let reserve_after_ms = self.patch(100, 1_000);
            Action::PlaceQueue { set, placement: SetPlacement { is_private, reserve_after_ms } }
        } else {
            Action::SetQueue(set)
        };
        self.act("limits", action).await;
    }

    /// One that others work on.
    fn queue(&mut self) -> QueueName {
        let queues: Vec<&str> = Workload::queues().collect();
        name(queues[self.rng.random_range(0..queues.len())], QueueName::parse)
    }

    pub(super) fn patch(&mut self, least: u64, most: u64) -> Patch<u64> {
        match self.rng.random_range(0..4) {
            0 => Patch::Set(self.rng.random_range(least..most)),
            1 => Patch::Keep,
            _ => Patch::Clear,
        }
    }

    /// Pauses the queue for a while. When this host dies meanwhile, another resumes it.
    async fn interrupt(&mut self) {
        let queue = self.queue();
        self.act("provisional queues", Action::CreateProvisionalQueue(queue.clone())).await;
        self.act("pauses", Action::PauseQueue { queue: queue.clone(), is_paused: true }).await;
        self.pause(50, 500).await;
        self.act("resumes", Action::PauseQueue { queue, is_paused: false }).await;
    }

    async fn drain(&mut self, worker: WorkerId) {
        let set = |is_draining| Action::DrainWorker { worker: worker.clone(), is_draining };
        self.act("drains", set(true)).await;
        self.pause(50, 1_500).await;
        self.act("undrains", set(false)).await;
    }

    /// Adds a few jobs that nobody else takes, finishes or fails what it gets, and puts all that ended
    /// so back.
    async fn work_again(&mut self) {
        let queue = name(AGAIN, QueueName::parse);
        let mut jobs = Vec::new();
        for _ in 0..self.rng.random_range(1..4) {
            self.made += 1;
            let job = name(&format!("{}.again.{}", self.name, self.made), JobId::parse);
            jobs.push(new_job(AGAIN, job));
        }
        _ = self.answer(Command::Add(Add { jobs })).await;
        for lease in self.claim_unchecked(AGAIN).await {
            let settle = if self.rng.random_range(0..2) == 0 {
                Command::Complete(Complete { lease, result: None, follow_ups: Vec::new() })
            } else {
                Command::Fail(Fail { lease, error: None, retry: Retry::Never })
            };
            _ = self.answer(settle).await;
        }
        let state =
            if self.rng.random_range(0..2) == 0 { JobState::Completed } else { JobState::Failed };
        let limit = self.rng.random_range(1..8);
        self.act("bulk retries", Action::RetryJobs(RetryJobs { queue, state, limit })).await;
    }

    /// Claims a few jobs of a queue that isn't in the history.
    pub(super) async fn claim_unchecked(&mut self, queue: &str) -> Vec<LeaseRef> {
        self.made += 1;
        let claim = Claim {
            worker: self.worker(),
            session: None,
            queues: vec![name(queue, QueueName::parse)],
            work_types: Vec::new(),
            max: 5,
            lease_ms: Some(500),
            request_id: name(&format!("again{}", self.made), RequestId::parse),
            labels: BTreeMap::new(),
        };
        let claimed = self.handle.claim_named(claim, Duration::ZERO, HOLD);
        let Ok(Ok(outcome)) = time::timeout(TIMEOUT, claimed).await else { return Vec::new() };
        let Ok(CommandReply::Claimed(jobs)) = outcome.result else { return Vec::new() };
        let held = jobs.into_iter().filter_map(|job| match job {
            ClaimedJob::Granted(grant) => Some(LeaseRef { job: grant.job, token: grant.token }),
            ClaimedJob::Lost { .. } => None,
        });
        held.collect()
    }

    /// Submits an operation. Once it has a result, a repeat must return the same result and have no effect, whichever
    /// host leads by then.
    pub(super) async fn act(&mut self, what: &'static str, action: Action) {
        let command = self.operation(action);
        let Ok(response) = self.answer(command.clone()).await else { return };
        self.recorder.count(what);
        if self.rng.random_range(0..3) > 0 {
            return;
        }
        self.pause(1, 1_500).await;
        if let Ok(repeated) = self.answer(command).await {
            assert_eq!(repeated, as_duplicate(response), "{what} is not safe to repeat");
            self.recorder.count("repeats");
        }
    }
}

/// The result that a repeat must get, given the result of the original operation.
fn as_duplicate(mut response: CommandReply) -> CommandReply {
    match &mut response {
        CommandReply::Retried { effect, .. }
        | CommandReply::QueueSet { effect, .. }
        | CommandReply::Purged { effect, .. }
        | CommandReply::QueueDeleted(effect)
        | CommandReply::JobChanged(effect)
        | CommandReply::DrainSet(effect) => *effect = CallEffect::Duplicate,
        other => panic!("{other:?} is the result of no operation"),
    }
    response
}
