//! The client that fills the cluster. It makes one call at a time, and repeats it until the response is clear.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use hyper::Method;
use jepsen_like::{
    random::SeededRng,
    watch::{Record, StaysUpExpectation, StaysUpRecord},
};
use serde_json::Value;

use super::{commands::QUEUES, ledger::ExpectedJobs};
use crate::{
    cluster::{Cluster, ControlClient},
    exit::RunError,
    http::HttpResponse,
    recorder::Recorder,
    report::{FaultReport, ScenarioStepReport},
    scenario::{
        conditions::{CoverageCondition, CoverageCounts},
        stressors::Stressors,
    },
};

/// Longer than a node holds a request, with time for a large one.
const CALL_LIMIT: Duration = Duration::from_secs(15);
/// The statuses of responses after which a call is repeated: the node is busy, has no leader, or doesn't know the
/// outcome.
const UNCLEAR: [u16; 3] = [429, 503, 504];

/// The client that fills the cluster.
pub(in crate::scenario) struct FillingClient<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) recorder: &'a Recorder,
    pub(super) stressors: &'a Stressors,
    pub(super) conditions: &'a mut CoverageCounts,
    pub(super) random: SeededRng,
    pub(super) ledger: ExpectedJobs,
    /// The nodes that a fault has hit. No call goes to them.
    pub(super) avoided: Vec<String>,
    /// How many bytes the accepted calls have added to the cluster, roughly.
    pub(super) added_bytes: u64,
    /// The steps and faults so far, for the report.
    pub(in crate::scenario) steps: Vec<ScenarioStepReport>,
    pub(in crate::scenario) faults: Vec<FaultReport>,
    /// Makes the calls that need only the `work` token.
    worker: ControlClient,
    /// The node for the next call.
    at: usize,
    names: u64,
}

/// A clear response.
#[derive(Debug)]
pub(super) enum Reply {
    Done(Value),
    /// `disk_full` or `memory_full`.
    Full(CoverageCondition),
    /// A refusal by the queue's rules.
    Refused(Value),
}

impl<'a> FillingClient<'a> {
    pub(in crate::scenario) fn new(
        cluster: &'a mut Cluster,
        recorder: &'a Recorder,
        (stressors, conditions): (&'a Stressors, &'a mut CoverageCounts),
        work_token: Option<String>,
        seed: u64,
    ) -> Result<Self, RunError> {
        Ok(Self {
            cluster,
            recorder,
            stressors,
            conditions,
            random: SeededRng::of(!seed),
            ledger: ExpectedJobs::default(),
            avoided: vec![],
            added_bytes: 0,
            steps: vec![],
            faults: vec![],
            worker: ControlClient::new()?.with_token(work_token),
            at: 0,
            names: 0,
        })
    }

    /// A new name for a job or a request.
    pub(super) fn fresh(&mut self) -> String {
        self.names += 1;
        format!("fill-{}", self.names)
    }

    /// Like [`FillingClient::call`] with `POST`.
    pub(super) fn post(
        &mut self,
        kind: &'static str,
        path: &str,
        body: &Value,
    ) -> Result<Reply, RunError> {
        self.call(kind, (Method::POST, path), body)
    }

    /// Sends a command of this kind to one node after the other until the response is clear, for at most a minute.
    pub(super) fn call(
        &mut self,
        kind: &'static str,
        (method, path): (Method, &str),
        body: &Value,
    ) -> Result<Reply, RunError> {
        let body = Bytes::from(body.to_string());
        let Self { cluster, worker, avoided, at, .. } = self;
        let is_work = path.starts_with("/work/") && path != "/work/bulk";
        let control = if is_work { &*worker } else { &cluster.control };
        let mut last = String::new();
        let answered = cluster.eventually(&format!("`{kind}` is answered"), || {
            let nodes = cluster.nodes.iter().filter(|node| !avoided.contains(&node.label));
            *at += 1;
            let node = nodes.cycle().nth(*at % cluster.nodes.len())?;
            let response = control.call(node.http, method.clone(), path, body.clone(), CALL_LIMIT);
            let response = response.inspect_err(|why| last = format!("{why:?}")).ok()?;
            let json = response.json();
            // A bulk call that is refused after its first steps has an unknown outcome, and names the cause.
            let reply = match json["details"]["cause"].as_str().or(json["code"].as_str()) {
                _ if response.is_ok() => Reply::Done(json),
                Some("disk_full") => Reply::Full(CoverageCondition::DiskFull),
                Some("memory_full") => Reply::Full(CoverageCondition::MemoryFull),
                _ if UNCLEAR.contains(&response.status) => {
                    last = json.to_string();
                    return None;
                }
                _ => Reply::Refused(json),
            };
            Some((response.status, reply))
        });
        let (status, reply) = answered.map_err(|failure| failure.after(&last))?;
        match &reply {
            Reply::Done(_) => {
                self.added_bytes += body.len() as u64;
                self.conditions.met(CoverageCondition::Command(kind), 1);
            }
            Reply::Full(condition) => self.conditions.met(*condition, 1),
            // Only the state of a job can stand in the way of a valid call.
            Reply::Refused(_) if status == 404 || status == 409 => {}
            Reply::Refused(response) => {
                return Err(RunError::Cluster(format!("a valid `{kind}` got {status} {response}")));
            }
        }
        Ok(reply)
    }

    /// Checks the reply to a call that must pass however full the cluster is.
    pub(super) fn must_pass(&self, what: &str, reply: &Reply) -> Result<(), RunError> {
        if !matches!(reply, Reply::Done(_)) {
            return Err(RunError::Cluster(format!("{what} must always pass, but got {reply:?}")));
        }
        self.held(StaysUpExpectation::Passes);
        Ok(())
    }

    /// Records that an expectation held.
    pub(super) fn held(&self, what: StaysUpExpectation) {
        self.recorder.watch(|t| Some(Record::Expected(StaysUpRecord { t, what, failure: None })));
    }

    /// Lists all jobs at each node with these further parameters, and compares them with the ledger. Returns how many
    /// jobs the last node listed.
    pub(super) fn read_each(&self, parameters: &str) -> Result<usize, RunError> {
        let mut listed = BTreeSet::new();
        for node in &self.cluster.nodes {
            let wrong = |why| RunError::Cluster(format!("at {}, {why}", node.label));
            listed.clear();
            for queue in QUEUES {
                let mut after = Some(String::new());
                while let Some(from) = after {
                    let path = format!("/work/list?limit=1000&queue={queue}{parameters}{from}");
                    let what = format!("{} lists the jobs of {queue}", node.label);
                    let page = self.cluster.eventually(&what, || {
                        let response = self.worker.call(
                            node.http,
                            Method::GET,
                            &path,
                            Bytes::new(),
                            CALL_LIMIT,
                        );
                        response.ok().filter(HttpResponse::is_ok).map(|response| response.json())
                    })?;
                    for job in page["items"].as_array().into_iter().flatten() {
                        self.ledger.check(job).map_err(wrong)?;
                        listed.extend(job["work_id"].as_str().map(str::to_owned));
                    }
                    after = page["next"].as_str().map(|next| format!("&after={next}"));
                }
            }
            self.ledger.check_all_listed(&listed).map_err(wrong)?;
            self.held(StaysUpExpectation::KeepsJobs);
        }
        Ok(listed.len())
    }
}

impl Reply {
    pub(super) const fn is_done(&self) -> bool {
        matches!(self, Self::Done(_))
    }
}
