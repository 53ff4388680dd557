//! Unique jobs, costs, rates and pauses, in the queue that nobody else takes from. The invariants judge them on every replica,
//! also after a snapshot; that a merged add is safe to repeat is checked here.

use std::collections::BTreeSet;

use rand::RngExt;
use state::{
    Action, AddToExistingQueue, AddUnique, AddWithConditions, COST_TAG, CancelByToken, Command,
    CommandReply, Complete, CompleteUnique, CompleteWithConditions, Conditions, ConfigureQueue,
    Fail, JobId, LeaseRef, NewJob, OnDuplicate, Patch, PauseShare, QueueName, ReleaseWithDetails,
    Retry, SetLease, SetQueue, SetShareLimits, ShareName, UNIQUE_TAG,
};

use super::{AGAIN, Client, name, new_job};

const MODES: [OnDuplicate; 3] = [OnDuplicate::Skip, OnDuplicate::Follow, OnDuplicate::Replace];

impl Client {
    /// Limits the shares, adds jobs with few keys, works on some, and pauses shares.
    pub(super) async fn serve_tenants(&mut self) {
        let queue = name(AGAIN, QueueName::parse);
        let configure = ConfigureQueue {
            shares: SetShareLimits {
                max_leased: self.patch(1, 3),
                rate: Patch::Set(self.rng.random_range(1..4)),
                period_ms: self.patch(100, 2_000),
            },
            ..SetQueue::unchanged(queue.clone()).into()
        };
        self.act("limits", Action::ConfigureQueue(Box::new(configure))).await;
        self.throttle(queue.clone()).await;
        let (jobs, conditions, modes) = self.unique_jobs(3);
        let add = AddWithConditions { jobs, conditions, private_queues: BTreeSet::new() };
        let add = Command::AddUnique(Box::new(AddUnique { add, modes }));
        let first = self.answer(add.clone()).await;
        for lease in self.claim_unchecked(AGAIN).await {
            let ms = self.rng.random_range(1..1_000);
            _ = self.answer(Command::PauseShare(PauseShare { lease: lease.clone(), ms })).await;
            if self.rng.random_range(0..3) == 0 {
                let pause = PauseShare { lease: lease.clone(), ms: ms.div_ceil(10) };
                _ = self.answer(Command::PauseQueue(pause)).await;
            }
            if self.rng.random_range(0..3) == 0 {
                self.fail_or_release(lease, ms).await;
                continue;
            }
            let (follow_ups, conditions, modes) = self.unique_jobs(1);
            let with = CompleteWithConditions {
                complete: Complete { lease, result: None, follow_ups },
                conditions,
            };
            _ = self
                .answer(Command::CompleteUnique(Box::new(CompleteUnique { with, modes })))
                .await;
        }
        if let Ok(CommandReply::Added(first)) = first
            && let Ok(CommandReply::Added(repeated)) = self.answer(add).await
        {
            let are_same = first.iter().map(|job| &job.id).eq(repeated.iter().map(|job| &job.id));
            assert!(are_same, "a unique add is not safe to repeat: {first:?}, then {repeated:?}");
        }
        let (share, ms) = (self.tenant(), self.rng.random_range(0..2) * 500);
        self.act("pauses", Action::PauseShare { queue, share, ms }).await;
        self.serve_messages().await;
        if self.rng.random() {
            let queue = name(AGAIN, QueueName::parse);
            let ms = self.rng.random_range(1..100);
            self.act("pauses", Action::PauseQueueFor { queue, ms }).await;
        }
    }

    /// Gives the queue a rate with a period.
    async fn throttle(&mut self, queue: QueueName) {
        let rate_per_second = Patch::Set(self.rng.random_range(4..40));
        let set = SetQueue { rate_per_second, ..SetQueue::unchanged(queue) };
        let period_ms = self.rng.random_range(100..500);
        self.act("limits", Action::ConfigureQueueWithPeriod(Box::new(set.into()), period_ms)).await;
    }

    /// Fails a job, which `replace` may then supersede, or releases it as unstarted, which refunds its share's rate.
    async fn fail_or_release(&mut self, lease: LeaseRef, delay_ms: u64) {
        let command = if self.rng.random() {
            Command::Fail(Fail { lease, error: None, retry: Retry::After(delay_ms) })
        } else {
            ReleaseWithDetails::undelivered(lease, delay_ms).command()
        };
        _ = self.answer(command).await;
    }

    /// Does what the SQS API does: adds with a key, moves the ends of leases, and cancels late.
    async fn serve_messages(&mut self) {
        let queue = name(AGAIN, QueueName::parse);
        self.made += 1;
        let job =
            new_job(AGAIN, name(&format!("{}.message.{}", self.name, self.made), JobId::parse));
        let add = AddToExistingQueue {
            job,
            conditions: Conditions::default(),
            key: Some(self.rng.random_range(0..1_000)),
        };
        _ = self.answer(Command::AddToExistingQueue(Box::new(add))).await;
        for lease in self.claim_unchecked(AGAIN).await {
            let lease_ms = self.rng.random_range(0..2) * 200;
            _ = self.answer(Command::SetLease(SetLease { lease: lease.clone(), lease_ms })).await;
            _ = self
                .answer(Command::CancelByToken(CancelByToken { lease, queue: queue.clone() }))
                .await;
        }
    }

    fn unique_jobs(
        &mut self,
        count: usize,
    ) -> (Vec<NewJob>, Vec<Conditions>, Vec<Option<OnDuplicate>>) {
        let one = |_| {
            self.made += 1;
            let id = name(&format!("{}.unique.{}", self.name, self.made), JobId::parse);
            let mut job = new_job(AGAIN, id);
            job.tags.insert(UNIQUE_TAG.to_owned(), self.rng.random_range(0..4).to_string());
            if self.rng.random_range(0..8) == 0 {
                job.tags.insert(COST_TAG.to_owned(), "2".to_owned());
            }
            let conditions = Conditions { share: Some(self.tenant()), ..Conditions::default() };
            (job, conditions, Some(MODES[self.rng.random_range(0..MODES.len())]))
        };
        (0..count).map(one).collect()
    }

    fn tenant(&mut self) -> ShareName {
        name(["ann", "bob", "Zoë & Co"][self.rng.random_range(0..3)], ShareName::parse)
    }
}
