//! Finished jobs for the archive's tests. A queue finishes them and lets their retention pass, so
//! that they leave the state.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use state::{
    Add, Cancel, Claim, ClaimedJob, ClockMs, Command, CommandReply, Complete, Entry, Fail,
    GroupName, Job, JobId, JobState, LeaseRef, Limits, NewJob, Payload, RequestId, Retry, Stamp,
    State, WallMs, WorkType, WorkerId,
};

use crate::node::RemovedJob;

/// A queue whose finished jobs leave the state almost at once.
pub(super) struct QueueFixture {
    state: State,
    clock: u64,
}

impl QueueFixture {
    pub(super) fn new() -> Self {
        let limits = Limits { retention_ms: 1, tombstone_floor_ms: 1, ..Limits::default() };
        Self { state: State::with_limits(limits), clock: 1_000 }
    }

    fn apply(&mut self, commands: Vec<Command>) -> state::ApplyResult {
        self.clock += 1;
        let stamp =
            Stamp { clock: ClockMs(self.clock), wall: WallMs(1_700_000_000_000 + self.clock) };
        self.state.apply(Entry { stamp, commands })
    }

    /// Adds a job with this id and lets it end in the state `state`. Returns the job when it has left
    /// the queue's state.
    pub(super) fn depart(&mut self, id: &str, state: JobState, payload_bytes: usize) -> Arc<Job> {
        let job = NewJob { id: id_of(id), ..new_job(payload_bytes) };
        self.apply(vec![Command::Add(Add { jobs: vec![job] })]);
        let mut departed = Vec::new();
        if state == JobState::Cancelled {
            self.apply(vec![Command::Cancel(Cancel { job: id_of(id) })]);
        } else {
            let lease = self.claim(id);
            departed = self.apply(vec![ending(state, lease)]).removed_jobs.0;
        }
        for _ in 0..3 {
            departed.extend(self.apply(Vec::new()).removed_jobs.0);
        }
        assert_eq!(departed.len(), 1, "one job departed");
        departed.remove(0)
    }

    fn claim(&mut self, request: &str) -> LeaseRef {
        let claim = Claim {
            worker: WorkerId::parse("w1").unwrap(),
            session: None,
            queues: Vec::new(),
            work_types: Vec::new(),
            max: 1,
            lease_ms: None,
            request_id: RequestId::parse(request).unwrap(),
            labels: BTreeMap::new(),
        };
        let applied = self.apply(vec![Command::Claim(claim)]);
        let Ok(CommandReply::Claimed(claimed)) = &applied.outcomes[0].result else {
            panic!("a claim")
        };
        let [ClaimedJob::Granted(grant)] = &claimed[..] else { panic!("one grant") };
        LeaseRef { job: grant.job.clone(), token: grant.token }
    }
}

fn ending(state: JobState, lease: LeaseRef) -> Command {
    match state {
        JobState::Completed => Command::Complete(Complete {
            lease,
            result: Some(Bytes::from_static(b"{\"score\":7}")),
            follow_ups: Vec::new(),
        }),
        _ => Command::Fail(Fail { lease, error: Some("boom".into()), retry: Retry::Never }),
    }
}

/// These jobs as the node offers them.
pub(super) fn offered(jobs: Vec<Arc<Job>>) -> Vec<RemovedJob> {
    jobs.into_iter().map(RemovedJob::from).collect()
}

/// This many cancelled jobs, `job-0` first.
pub(super) fn departed(count: usize) -> Vec<Arc<Job>> {
    departed_with(count, 2)
}

/// This many cancelled jobs, each with a payload of `payload_bytes`.
pub(super) fn departed_with(count: usize, payload_bytes: usize) -> Vec<Arc<Job>> {
    let mut fixture = QueueFixture::new();
    let depart =
        |number| fixture.depart(&format!("job-{number}"), JobState::Cancelled, payload_bytes);
    (0..count).map(depart).collect()
}

pub(super) fn id_of(text: &str) -> JobId {
    JobId::parse(text).unwrap()
}

fn new_job(payload_bytes: usize) -> NewJob {
    let payload = format!("{:1$}", "{}", payload_bytes);
    NewJob {
        work_type: WorkType::parse("selfplay").unwrap(),
        payload: Payload { bytes: payload.into(), content_type: "application/json".into() },
        group: Some(GroupName::parse("g").unwrap()),
        tags: [("run".to_owned(), "7".to_owned())].into(),
        ..NewJob::plain(id_of("job"))
    }
}
