//! The calls of a workflow. The invariants and the replicas' hashes check their results, through crashes and snapshots.

use std::collections::BTreeSet;

use state::{
    AddChildren, AddWithConditions, AttemptMark, Cancel, Command, Fail, JobId, LeaseRef, QueueName,
    Restart, Retry, Save, SaveTarget, SendMessage, SetOwner, StepFailure, StepName, Wait,
    WorkflowWait,
};

use super::{Client, name, new_job};

impl Client {
    /// Adds two pages of children to a leased job and to a new batch, and cancels the batch. No worker takes the children, so only
    /// cancelled or dropped sets end them.
    pub(super) async fn add_children(&mut self, lease: &LeaseRef, queue: &str) {
        let (batch, queue) = (name(&self.fresh_name(), JobId::parse), format!("{queue}.children"));
        for (parent, owner) in [
            (lease.job.clone(), SetOwner::Lease(lease.token)),
            (batch.clone(), SetOwner::Batch(name(&queue, QueueName::parse))),
        ] {
            for offset in 0..2 {
                let jobs = vec![new_job(&queue, name(&self.fresh_name(), JobId::parse))];
                let page = AddChildren {
                    parent: parent.clone(),
                    owner: owner.clone(),
                    name: name("items", StepName::parse),
                    total: 2,
                    digest: None,
                    offset,
                    add: AddWithConditions {
                        jobs,
                        conditions: Vec::new(),
                        private_queues: BTreeSet::new(),
                    },
                };
                _ = self.answer(Command::AddChildren(Box::new(page))).await;
            }
        }
        _ = self.answer(Command::Cancel(Cancel { job: batch })).await;
    }

    /// Runs one attempt of a job that no checker follows. It ends with a restart or a failure, and leaves a message unread.
    pub(super) async fn run_as_workflow(&self, lease: &LeaseRef) {
        let [step, topic] = ["charge", "chat"].map(|it| name(it, StepName::parse));
        let send = |key: &str| {
            let (job, topic) = (lease.job.clone(), topic.clone());
            Command::SendMessage(Box::new(SendMessage {
                job,
                topic,
                value: "1".into(),
                key: key.into(),
            }))
        };
        let target = SaveTarget::StepError(StepFailure {
            name: step.clone(),
            kind: "Declined".into(),
            attempt: 1,
            is_final: true,
            retry_in_ms: None,
        });
        let wait = Wait {
            lease: lease.clone(),
            name: topic.clone(),
            timeout_ms: 0,
            keeps_lease: true,
            is_sleep: false,
        };
        let receive =
            WorkflowWait { wait, topics: vec![topic.clone()], closes: false, wake_in_ms: None };
        let end = if lease.token.0.is_multiple_of(3) {
            Command::Fail(Fail { lease: lease.clone(), error: None, retry: Retry::Interrupted })
        } else {
            Command::Restart(Box::new(Restart { lease: lease.clone(), value: "1".into() }))
        };
        for command in [
            send("read"),
            Command::WorkflowWait(Box::new(receive)),
            Command::Save(Box::new(Save { lease: lease.clone(), target, value: "no".into() })),
            Command::MarkAttempt(lease.clone(), AttemptMark::Forget(vec![step])),
            end,
            send("unread"),
        ] {
            _ = self.answer(command).await;
        }
    }
}
