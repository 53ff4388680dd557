//! The final read: every job's attempt log, from every node, after heal and quiescence.
//!
//! ```text
//! {"type":"final_job","node":"n1","job":{"work_id":"j-1","state":"completed","attempts":[…]}}
//! {"type":"final_end","node":"n1","rev":900,"jobs":1}
//! ```
//!
//! Each job is the response of `GET /work/get`, without the fields that no checker reads. A read is incomplete if it
//! has no end record, or if that record's count differs from the number of jobs; then a missing job proves nothing. The
//! final read resolves nearly every `info`: the operation is either in the attempt log or not.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::hashed::NameMap;

/// The server keeps this many attempts of a job.
pub const ATTEMPTS_KEPT: usize = 32;

/// One job in a node's final read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FinalJobRecord {
    /// The node that responded.
    pub node: String,
    /// The job that it returned.
    pub job: JobView,
}

/// The end of a node's final read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalEndRecord {
    /// The node that responded.
    pub node: String,
    /// The revision of the read.
    pub rev: u64,
    /// The number of jobs.
    pub jobs: u64,
}

/// A job as `GET /work/get` shows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobView {
    /// Its id.
    pub work_id: String,
    /// Its state.
    pub state: String,
    /// The input for the worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Value>,
    /// The worker's result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Value>,
    /// Up to [`ATTEMPTS_KEPT`], oldest first.
    #[serde(default)]
    pub attempts: Vec<Attempt>,
}

/// One grant of a job and its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Its number, from 1.
    pub attempt: u32,
    /// The fencing token of the grant.
    pub token: u64,
    /// The worker.
    pub node_id: String,
    /// When, by the leader's wall clock, ms.
    pub claimed_at_ms: u64,
    /// When it ended, by the leader's wall clock, ms; none while it lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// The kind of its end; `None` while it lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<AttemptOutcome>,
    /// The error that the holder reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The ways in which an attempt can end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttemptOutcome {
    /// By `complete`.
    Completed,
    /// By `fail`.
    Failed,
    /// By `release`.
    Released,
    /// The lease ran out.
    Expired,
    /// The worker was declared down.
    WorkerDown,
    /// The job was cancelled under it.
    Cancelled,
}

impl Attempt {
    /// Whether its lease expired or its worker died.
    pub fn is_lost(&self) -> bool {
        matches!(self.end, Some(AttemptOutcome::Expired | AttemptOutcome::WorkerDown))
    }

    /// Whether it ended in a shortage of disk or memory. Since log version 7, the server then forgets its worker and all
    /// earlier attempts.
    pub fn is_shortened(&self) -> bool {
        self.node_id == "-"
    }
}

impl JobView {
    /// Whether the log may lack older attempts. Then a missing attempt proves nothing.
    pub fn is_truncated(&self) -> bool {
        self.is_full() || self.attempts.first().is_some_and(Attempt::is_shortened)
    }

    /// Whether the log has reached its greatest length.
    pub fn is_full(&self) -> bool {
        self.attempts.len() >= ATTEMPTS_KEPT
    }

    /// Whether the server may have forgotten the attempt with this token.
    pub fn may_lack(&self, token: u64) -> bool {
        self.is_full()
            || self
                .attempts
                .first()
                .is_some_and(|first| first.is_shortened() && token < first.token)
    }

    /// The attempts that ended as completed.
    pub fn completed(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().filter(|attempt| attempt.end == Some(AttemptOutcome::Completed))
    }
}

/// The responses of one node.
#[derive(Debug, Clone, Default)]
pub struct NodeFinalRead {
    /// Its jobs by id.
    pub(crate) jobs: NameMap<Arc<JobView>>,
    /// Ids that it listed more than once.
    pub repeated: BTreeSet<String>,
    lines: u64,
    /// How many of its jobs are identical to those of the first node.
    shared: u64,
    end: Option<FinalEndRecord>,
}

impl NodeFinalRead {
    /// Whether the read is complete.
    pub fn is_complete(&self) -> bool {
        self.end.as_ref().is_some_and(|end| end.jobs == self.lines)
    }
}

/// The responses of all nodes.
#[derive(Debug, Clone, Default)]
pub struct FinalRead {
    /// By node.
    pub nodes: BTreeMap<String, NodeFinalRead>,
    /// The node whose read came first.
    first: Option<String>,
}

impl FinalRead {
    /// Takes one job.
    pub fn on_job(&mut self, line: FinalJobRecord) {
        let FinalJobRecord { node, job } = line;
        let first = self.first.get_or_insert_with(|| node.clone());
        let known = self.nodes.get(first).filter(|_| *first != node);
        let known = known.and_then(|first| first.jobs.get(&job.work_id));
        let known = known.filter(|known| ***known == job).cloned();
        let node = self.nodes.entry(node).or_default();
        node.lines += 1;
        node.shared += u64::from(known.is_some());
        let id = job.work_id.clone();
        if node.jobs.insert(id.clone(), known.unwrap_or_else(|| Arc::new(job))).is_some() {
            node.repeated.insert(id);
        }
    }

    /// Takes the end of a node's read.
    pub fn on_end(&mut self, end: FinalEndRecord) {
        let node = self.nodes.entry(end.node.clone()).or_default();
        node.end = Some(end);
    }

    /// The reads that tell something: not those that say what the first one says, word for word.
    pub fn distinct(&self) -> impl Iterator<Item = (&str, &NodeFinalRead)> {
        let lines = self.first.as_ref().map_or(0, |first| self.nodes[first].lines);
        let is_copy = move |read: &NodeFinalRead| read.shared == read.lines && read.lines == lines;
        let nodes = self.nodes.iter().map(|(node, read)| (node.as_str(), read));
        nodes.filter(move |(_, read)| !is_copy(read))
    }

    /// Every job of the distinct reads, and the node that responded.
    pub fn jobs(&self) -> impl Iterator<Item = (&str, &JobView)> {
        self.distinct().flat_map(|(node, read)| read.jobs.values().map(move |job| (node, &**job)))
    }

    /// Why absence from this read proves nothing, if so: it is empty, or not complete, or one of
    /// `nodes` is not in it.
    pub fn gap<'a>(&self, nodes: impl IntoIterator<Item = &'a String>) -> Option<String> {
        if self.nodes.is_empty() {
            return Some("there is no final read".into());
        }
        if let Some((node, _)) = self.nodes.iter().find(|(_, read)| !read.is_complete()) {
            return Some(format!("the final read of {node} is not complete"));
        }
        let missing = nodes.into_iter().find(|node| !self.nodes.contains_key(*node))?;
        Some(format!("{missing} was used but has no final read"))
    }
}
