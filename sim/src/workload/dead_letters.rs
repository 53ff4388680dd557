//! Moved dead letters, their dependents and the maximum age, in two queues that aren't in the history. The invariants judge
//! them on every replica, also after a snapshot.

use rand::RngExt;
use state::{
    Action, Add, BulkAction, CancelByToken, Command, Complete, ConfigureQueue, Fail, JobId,
    JobState, LeaseRef, NewJob, Patch, QueueName, Retry, SetQueue, SetRetryPolicy,
};

use super::{Client, name, new_job};

const SOURCE: &str = "failing";
const TARGET: &str = "failing-dead";

/// Whether this is one of the two queues.
pub(super) fn has_queue(queue: &QueueName) -> bool {
    [SOURCE, TARGET].contains(&queue.as_str())
}

impl Client {
    /// Adds a job, makes one a dead letter, and completes the others.
    pub(super) async fn serve_dead_letters(&mut self) {
        let configure = ConfigureQueue {
            retries: SetRetryPolicy {
                max_age_ms: self.patch(200, 3_000),
                dead_letters_to: Patch::Set(name(TARGET, QueueName::parse)),
                dead_letters_after: Patch::Keep,
            },
            ..SetQueue::unchanged(name(SOURCE, QueueName::parse)).into()
        };
        self.act("limits", Action::ConfigureQueue(Box::new(configure))).await;
        self.add_after(Vec::new()).await;
        let mut held = self.claim_unchecked(SOURCE).await;
        let Some(last) = held.pop() else { return };
        _ = self
            .answer(Command::Fail(Fail { lease: last.clone(), error: None, retry: Retry::Never }))
            .await;
        for lease in held {
            _ = self
                .answer(Command::Complete(Complete { lease, result: None, follow_ups: Vec::new() }))
                .await;
        }
        self.recover(last).await;
    }

    /// Adds a job that fails with a dead letter, and retries it. Moves the dead letter back, or cancels it late.
    async fn recover(&mut self, lease: LeaseRef) {
        let [source, target] = [SOURCE, TARGET].map(|queue| name(queue, QueueName::parse));
        let child = self.add_after(vec![lease.job.clone()]).await;
        match self.rng.random_range(0..3) {
            0 => {
                self.act("retries", Action::RetryJob(child)).await;
                self.act("moves", Action::MoveBack { job: lease.job, by: None }).await;
            }
            1 => {
                self.act("retries", Action::RetryIgnoringDependencies(child)).await;
                _ = self
                    .answer(Command::CancelByToken(CancelByToken { lease, queue: source }))
                    .await;
            }
            _ => {
                self.in_bulk_of(target, BulkAction::MoveBack, JobState::Pending, 5).await;
                self.in_bulk_of(source, BulkAction::RetryIgnoringDependencies, JobState::Failed, 5)
                    .await;
            }
        }
    }

    async fn add_after(&mut self, depends_on: Vec<JobId>) -> JobId {
        let id = name(&self.fresh_name(), JobId::parse);
        let job = NewJob { depends_on, ..new_job(SOURCE, id.clone()) };
        _ = self.answer(Command::Add(Add { jobs: vec![job] })).await;
        id
    }
}
