//! The lines that the harness itself writes into a history.
//!
//! ```text
//! {"type":"sample","t":810,"node":"n1","home":1,"life":2,"term":3,"leader":"n2","commit":70,"applied":70,"hash":"…"}
//! {"type":"fault","t":3006,"class":"kill","nodes":["n2"],"hits_leader":true,"has_majority":true,…}
//! ```
//! Times are ns on the clock of the events.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{AlarmRecord, ResumingJobRecord, ShareRecord, SqsSenderRecord, UniqueKeyRecord};

/// A record of the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Record {
    /// The state of a node.
    Sample(StatusSample),
    /// A fault that is over.
    Fault(Fault),
    /// A process that ended by itself.
    Ended(ExitRecord),
    /// A line of a node's log that should not be there.
    Complaint(LogErrorRecord),
    /// Whether the leases ended after all clients had stopped.
    Drained(LeaseDrainRecord),
    /// Something that was there before an upgrade, as a node showed it.
    Stock(UpgradeFixtureRecord),
    /// The result of a call about work from before an upgrade.
    Heir(UpgradeCarryOverRecord),
    /// The jobs that a schedule has added.
    Times(ScheduleRecord),
    /// The time limits of a queue, and the times that they took.
    Waits(TimeLimitRecord),
    /// Whether a node refused a revoked access token.
    Revoked(RevokedTokenRecord),
    /// How much of the audit a node has kept.
    Audited(AuditRetentionRecord),
    /// Whether the cluster did what S25 promises.
    Expected(StaysUpRecord),
    /// The adds and jobs of one `unique` key.
    Key(UniqueKeyRecord),
    /// The grants of one share with limits.
    Share(ShareRecord),
    /// The messages of one sender to the SQS API.
    Messages(SqsSenderRecord),
    /// The calls about one job that resumes.
    Resumed(ResumingJobRecord),
    /// An alarm in a node's status or log.
    Alarm(AlarmRecord),
}

impl Record {
    /// Whether this is the `type` of such a record.
    pub(crate) fn is_type(name: &str) -> bool {
        let watched = [
            "sample",
            "fault",
            "ended",
            "complaint",
            "drained",
            "stock",
            "heir",
            "times",
            "waits",
            "revoked",
            "audited",
            "expected",
            "key",
            "share",
            "messages",
            "resumed",
            "alarm",
        ];
        watched.contains(&name)
    }
}

/// A node's status (`GET /status`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusSample {
    /// When the response was there.
    pub t: u64,
    /// The node that responded.
    pub node: String,
    /// The number of its data directory, from 1.
    pub home: u32,
    /// The number of this process among those with the node's name, from 1.
    pub life: u32,
    /// Its Raft term.
    pub term: u64,
    /// The leader of that term, if the node knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The last index that it knows committed.
    pub commit: u64,
    /// The last index that it has applied.
    pub applied: u64,
    /// The hash chain at that index.
    pub hash: String,
    /// The log version in force, if the node reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_version: Option<u64>,
    /// Whether it is the last sample of a voter, after the run, when all should have applied the same.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_final: bool,
}

/// One fault, from its injection to its healing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// When it was made.
    pub t: u64,
    /// When its healing began.
    pub until: u64,
    /// When that was done: processes run again, packets pass.
    pub healed: u64,
    /// Its class on the command line.
    pub class: String,
    /// The nodes that it hit.
    pub nodes: Vec<String>,
    /// Whether it hit the leader.
    pub hits_leader: bool,
    /// Whether it left a majority of the voters running, unpaused and connected.
    pub has_majority: bool,
    /// Whether there is evidence that it was in force.
    pub in_force: bool,
    /// How long the cluster took to react, ns: to hand a job over, or to change its voters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took: Option<u64>,
}

/// Faults that kill one node.
const CRASHES: [&str; 3] = ["kill", "dns-slow", "dns-down"];
/// Faults that silence a leader without closing its connections.
const HANGS: [&str; 5] = ["pause", "partition", "oneway-out", "oneway-in", "tcp-cut"];
/// The changes of a node in an upgrade. They are listed with the faults, because the node is down meanwhile.
const CHANGES: [&str; 3] = ["upgrade", "downgrade", "away"];

/// Whether this class is a change by an operator.
pub fn is_change(class: &str) -> bool {
    CHANGES.contains(&class)
}

impl Fault {
    /// Whether the leader crashed, hung, or was cut off, and had to be replaced.
    pub(super) fn loses_leader(&self) -> bool {
        self.hits_leader && (self.is_crash() || HANGS.contains(&self.class.as_str()))
    }

    /// Whether it killed one node.
    pub(super) fn is_crash(&self) -> bool {
        CRASHES.contains(&self.class.as_str())
    }
}

/// A process that ended by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRecord {
    /// When it was found.
    pub t: u64,
    /// The node.
    pub node: String,
    /// Its exit code or signal, and the reason if one is known.
    pub how: String,
}

/// A panic or an error in a node's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogErrorRecord {
    /// When it was found.
    pub t: u64,
    /// The node.
    pub node: String,
    /// Whether it is a panic. Otherwise it is an error that the node survived.
    pub is_panic: bool,
    /// The line.
    pub text: String,
}

/// The state of the leases after all clients had stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseDrainRecord {
    /// When the clients were asked to stop.
    pub asked: u64,
    /// When the last client had stopped.
    pub t: u64,
    /// When no job was leased any more, or the wait timed out.
    pub until: u64,
    /// How many jobs were still leased.
    pub leased: u64,
}

/// A job, a queue or a worker that was there before an upgrade, as a node showed it before or after that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeFixtureRecord {
    /// When the response was there.
    pub t: u64,
    /// The node that responded.
    pub node: String,
    /// Whether the upgrade was over. Otherwise it hadn't begun.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_after: bool,
    /// `job`, `queue` or `worker`.
    pub kind: FixtureEntityKind,
    /// Its name.
    pub name: String,
    /// The response; `None` if there is nothing with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
}

/// The kinds of things in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FixtureEntityKind {
    /// A job from `GET /work/get`.
    Job,
    /// A queue from `GET /queues/{name}`.
    Queue,
    /// A worker from `GET /workers/{name}`.
    Worker,
}

/// The result of a call that carries work over an upgrade: it uses a token, repeats a call or tests a limit from
/// before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeCarryOverRecord {
    /// When the response was there.
    pub t: u64,
    /// The node that responded.
    pub node: String,
    /// The expected result, in words.
    pub what: String,
    /// Whether the response was right.
    pub is_right: bool,
    /// The response.
    pub answer: String,
}

/// The jobs of a schedule until it was paused. Its times are ms since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRecord {
    /// When the jobs were listed.
    pub t: u64,
    /// Its name.
    pub schedule: String,
    /// From one time to the next, ms.
    pub period_ms: u64,
    /// The first time that it waited for.
    pub first_ms: u64,
    /// When it was paused, by the clock of the harness.
    pub until_ms: u64,
    /// The longest time by which a job was early, ms.
    pub ahead_ms: u64,
    /// The times that have a job.
    pub jobs: Vec<u64>,
}

/// The time limits of a queue, and the times that they took.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeLimitRecord {
    /// When it was over.
    pub t: u64,
    /// After this time a worker is reserved for a job that waits for capacity, ms.
    pub reserve_after_ms: u64,
    /// For how long smaller and later jobs went before each such job, ms.
    pub passed_ms: Vec<u64>,
    /// The maximum run time of a job, ms.
    pub run_max_ms: u64,
    /// For how long each such job was, by a holder that never let go, ms.
    pub held_ms: Vec<u64>,
}

/// A node's response to a revoked access token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedTokenRecord {
    /// When the response was there.
    pub t: u64,
    /// The node that responded.
    pub node: String,
    /// The name of the token.
    pub token: String,
    /// Whether the node refused it.
    pub is_refused: bool,
}

/// How much of the audit a node has kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRetentionRecord {
    /// When the response was there.
    pub t: u64,
    /// The node that responded.
    pub node: String,
    /// The number of calls in the audit before the faults.
    pub calls: usize,
    /// How many of them the node has exactly once.
    pub kept: usize,
}

/// Whether the cluster did what S25 promises.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaysUpRecord {
    /// When that was known.
    pub t: u64,
    /// The part of the promise.
    pub what: StaysUpExpectation,
    /// What happened instead; `None` if it held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// The parts of S25.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StaysUpExpectation {
    /// The cluster responds to every valid call of one step of the run, in time and correctly.
    Serves,
    /// All nodes start again after they were killed.
    Starts,
    /// A call that frees space or keeps a lease isn't refused.
    Passes,
    /// An add is accepted after a purge.
    TakesJobs,
    /// A node has every unfinished job with its payload.
    KeepsJobs,
}

#[cfg(test)]
pub(super) mod tests {
    use super::StatusSample;

    /// A node at the beginning of its first life.
    pub(in super::super) fn sample(node: &str) -> StatusSample {
        StatusSample {
            t: 0,
            node: node.to_owned(),
            home: 1,
            life: 1,
            term: 1,
            leader: None,
            commit: 1,
            applied: 1,
            hash: String::new(),
            log_version: None,
            is_final: false,
        }
    }
}
