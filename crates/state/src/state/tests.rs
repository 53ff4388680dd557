//! Tests of the rules, one rule at a time. `crates/state/tests/queue_model` tests them all together.

use std::convert::Infallible;

use super::*;
use crate::{
    Action, Add, Backoff, CallEffect, Cancel, ClaimedJob, Complete, Delay, Fail, Grant, Heartbeat,
    HeartbeatItem, HeartbeatItemStatus, JobOrTombstone, LeaseRef, NewJob, OnDependencyFailure,
    Operation, Record, Release, RequestId, RestoreError, Retry, Stamp, Token, WorkerId,
    model::chain,
};

/// A state with clocks that the test moves.
pub(crate) struct Fixture {
    pub(crate) state: State,
    pub(crate) stamp: Stamp,
    requests: u64,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        Self::with_limits(Limits::default())
    }

    pub(crate) fn with_limits(limits: Limits) -> Self {
        let stamp = Stamp { clock: ClockMs(1_000), wall: WallMs(1_000_000) };
        Self { state: State::with_limits(limits), stamp, requests: 0 }
    }

    pub(crate) fn pass(&mut self, ms: u64) -> ApplyResult {
        self.stamp.clock.0 += ms;
        self.stamp.wall.0 += ms;
        self.state.apply(Entry { stamp: self.stamp, commands: Vec::new() })
    }

    pub(crate) fn run(&mut self, command: Command) -> Result<CommandReply, Rejection> {
        let entry = Entry { stamp: self.stamp, commands: vec![command] };
        let mut applied = self.state.apply(entry);
        applied.outcomes.remove(0).result
    }

    /// Applies a command, and also returns the changes.
    pub(crate) fn apply(&mut self, command: Command) -> ApplyResult {
        self.state.apply(Entry { stamp: self.stamp, commands: vec![command] })
    }

    pub(crate) fn operate(
        &mut self,
        request_id: &str,
        action: Action,
    ) -> Result<CommandReply, Rejection> {
        let request_id = RequestId::parse(request_id).unwrap();
        self.run(Command::Operate(Operation { request_id, action }))
    }

    /// Executes an operation with a new request id.
    pub(crate) fn act(&mut self, action: Action) -> Result<CommandReply, Rejection> {
        self.requests += 1;
        self.operate(&format!("operation-{}", self.requests), action)
    }

    pub(crate) fn add(&mut self, job: NewJob) -> Result<CommandReply, Rejection> {
        self.run(Command::Add(Add { jobs: vec![job] }))
    }

    pub(crate) fn fresh_claim(&mut self) -> Claim {
        self.requests += 1;
        Claim {
            worker: WorkerId::parse("w1").unwrap(),
            session: None,
            queues: Vec::new(),
            work_types: Vec::new(),
            max: 1,
            lease_ms: None,
            request_id: RequestId::parse(&format!("request-{}", self.requests)).unwrap(),
            labels: std::collections::BTreeMap::default(),
        }
    }

    pub(crate) fn claim_with(&mut self, claim: Claim) -> Vec<ClaimedJob> {
        match self.run(Command::Claim(claim)) {
            Ok(CommandReply::Claimed(jobs)) => jobs,
            other => panic!("unexpected answer to a claim: {other:?}"),
        }
    }

    pub(crate) fn claim(&mut self) -> Grant {
        let claim = self.fresh_claim();
        match self.claim_with(claim).remove(0) {
            ClaimedJob::Granted(grant) => grant,
            lost @ ClaimedJob::Lost { .. } => panic!("a new claim got {lost:?}"),
        }
    }

    pub(crate) fn claim_ids(&mut self, edit: impl FnOnce(&mut Claim)) -> Vec<String> {
        let mut claim = self.fresh_claim();
        claim.max = 1000;
        edit(&mut claim);
        self.claim_with(claim).iter().map(|claimed| grant_in(claimed).job.to_string()).collect()
    }

    pub(crate) fn complete(&mut self, grant: &Grant) -> Result<CommandReply, Rejection> {
        let (lease, follow_ups) = (held(grant), Vec::new());
        self.run(Command::Complete(Complete { lease, result: None, follow_ups }))
    }

    pub(crate) fn fail(&mut self, grant: &Grant, retry: Retry) -> Result<CommandReply, Rejection> {
        self.run(Command::Fail(Fail { lease: held(grant), error: None, retry }))
    }

    pub(crate) fn release(&mut self, grant: &Grant) -> Result<CommandReply, Rejection> {
        self.run(Command::Release(Release { lease: held(grant), delay_ms: 0 }))
    }

    pub(crate) fn beat(&mut self, grant: &Grant, lease_ms: Option<u64>) -> HeartbeatItemStatus {
        let items = vec![HeartbeatItem { lease: held(grant), lease_ms, progress: None }];
        match self.run(Command::Heartbeat(Heartbeat { worker: None, items })) {
            Ok(CommandReply::Heartbeat { items, .. }) => items[0].status,
            other => panic!("unexpected answer to a heartbeat: {other:?}"),
        }
    }

    pub(crate) fn state_of(&self, id: &str) -> JobState {
        match self.state.job(&id_of(id)) {
            Some(JobOrTombstone::Job(job)) => job.state,
            Some(JobOrTombstone::Tombstone(tombstone)) => tombstone.state,
            None => panic!("{id} is unknown"),
        }
    }

    pub(crate) fn rev(&self) -> u64 {
        self.state.rev().0
    }
}

pub(crate) fn grant_in(claimed: &ClaimedJob) -> &Grant {
    match claimed {
        ClaimedJob::Granted(grant) => grant,
        lost @ ClaimedJob::Lost { .. } => panic!("expected a grant, got {lost:?}"),
    }
}

pub(crate) fn held(grant: &Grant) -> LeaseRef {
    LeaseRef { job: grant.job.clone(), token: grant.token }
}

pub(crate) fn id_of(text: &str) -> JobId {
    JobId::parse(text).unwrap()
}

pub(crate) fn job(id: &str) -> NewJob {
    NewJob {
        backoff: Backoff { jitter_thousandths: 0, ..Backoff::default() },
        ..NewJob::plain(id_of(id))
    }
}

pub(crate) fn job_in(id: &str, queue: &str, work_type: &str, priority: u8) -> NewJob {
    NewJob {
        queue: QueueName::parse(queue).unwrap(),
        work_type: WorkType::parse(work_type).unwrap(),
        priority,
        ..job(id)
    }
}

/// A job that depends on others.
fn after(id: &str, dependencies: &[&str]) -> NewJob {
    NewJob { depends_on: dependencies.iter().map(|id| id_of(id)).collect(), ..job(id) }
}

mod claims;
mod relations;
mod repeats;
pub(crate) mod resuming;
mod retention;
mod revision;
mod time;
