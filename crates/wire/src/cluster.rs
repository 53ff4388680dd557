//! The state of a node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{QueuePattern, Rev, Scope};

use super::{
    ApiError, PAGE_MAX, WorkStatus,
    fields::Fields,
    query::{self, NonStringParameters},
};

/// The response to `GET /health`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    /// `ok`.
    pub status: String,
    /// This server's name.
    pub node_id: String,
    /// The version of the server's binary.
    pub version: String,
    /// `true` when other machines can reach the server without encryption.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
}

/// The response to `GET /ready`. A server that isn't ready returns the error `not_ready` with the same checks in `details`.
/// The checks `disk` and `wall_clock` can fail while the server stays ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ready {
    /// `ready`.
    pub status: String,
    /// The checks.
    pub checks: Vec<Check>,
}

/// A check of a server's readiness.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Check {
    /// The check's name.
    pub name: String,
    /// Whether the check passes.
    pub ok: bool,
    /// A human-readable result.
    pub detail: String,
}

/// The query of `GET /status`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, JsonSchema)]
#[non_exhaustive]
pub struct StatusQuery {
    /// The maximum number of queues in `work.queues`: those that most need attention, because they have a problem,
    /// failed jobs or jobs that wait. Default: all queues.
    #[schemars(range(max = PAGE_MAX))]
    pub queues: Option<usize>,
}

impl StatusQuery {
    /// Reads the query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let kinds = NonStringParameters { numbers: &["queues"], ..NonStringParameters::default() };
        let parameters = query::parameters(query.unwrap_or_default(), kinds)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let queues = fields.integer("queues", 0..=u64::from(PAGE_MAX))?;
        let queues = queues.and_then(|queues| queues.try_into().ok());
        fields.finish_of::<Self>().map(|()| Self { queues })
    }
}

/// The response to `GET /status`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    /// This server's name.
    pub node_id: String,
    /// `fresh`, `learner`, `follower`, `candidate` or `leader`.
    pub role: String,
    /// The leader's name; `null` while there is none.
    pub leader_id: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// How many voters and learners are alive, including this server. Without gossip: all of them while the server knows a
    /// leader, otherwise 1.
    pub alive_peers: usize,
    /// The names of the voters.
    pub voters: Vec<String>,
    /// The names of the learners.
    pub learners: Vec<String>,
    /// The last committed log index that this server knows.
    pub commit_index: u64,
    /// The last log index that this server has applied.
    pub applied_index: u64,
    /// The revision of the queue's state on this server.
    pub rev: Rev,
    /// A hash of all log entries up to `applied_index`. Servers with the same index must have the same hash.
    pub state_hash: String,
    /// How long ago the server started, in ms.
    pub uptime_ms: u64,
    /// The version of the server's binary.
    pub version: String,
    /// How many members gossip knows; absent if gossip is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub swim: Option<Swim>,
    /// The server's archive of finished jobs.
    pub archive: ArchiveStatus,
    /// The `headline` of the first problem; if there is none, usually `All is well`.
    pub headline: String,
    /// The voters and the leader in one line, as human-readable text.
    pub summary: String,
    /// The scopes that the caller has at this server, from where it calls. A call requires one of its `x-scopes`.
    #[schemars(with = "Vec<Scope>")]
    pub scopes: Vec<String>,
    /// The queues of the caller's access token, if it has only some. Then `work` and `troubles` are only about these queues,
    /// `swim` is absent, and the counts in `archive` are 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub token_queues: Vec<QueuePattern>,
    /// All problems that this server has detected, the most severe first. Within a severity, problems that began or
    /// grew in the last ten minutes come first.
    pub troubles: Vec<Problem>,
    /// The version of the log that the cluster uses.
    pub log_version: LogVersion,
    /// Who may use this server without an access token, as human-readable text: everyone who reaches an address. Absent
    /// if only its own machine can, or nobody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_to: Option<String>,
    /// The number of jobs, as of `applied_index`.
    pub work: WorkStatus,
}

/// The version of the log that the cluster uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogVersion {
    /// The current version.
    pub in_force: u32,
    /// The newest version that this server supports.
    pub known: u32,
    /// Why the cluster hasn't switched to a newer version yet, as human-readable text. Absent if there is no reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
}

/// A problem, and how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Trouble")]
pub struct Problem {
    /// The kind of problem: `log_failed`, `replicas_differ`, `two_clusters`, `stalled`, `no_cluster`,
    /// `alone_by_mistake`, `no_vote`, `no_leader`, `log_outdated`, `disk_short`, `memory_short`, `connections_full`,
    /// `payload_damaged`, `voter_lagging`, `memory_filling`, `disk_filling`, `overloaded`, `disk_slow`, `clock_off`,
    /// `leaders_lost`, `dns_failing`, `gossip_unreadable`, `gossip_blocked`,
    /// `token_expiring`, `settings_unusable`, `certificate_unusable`, `certificate_expiring`, `key_changing`,
    /// `log_unverified`, `workflows_stopped`, `jobs_failing`, `queue_unattended`, `queue_misconfigured`, `queue_overfull`,
    /// `schedule_late`, `dead_letters` or `archive_off`. There may be more.
    pub code: String,
    /// `critical` when some requests of clients fail, otherwise `warning`.
    pub severity: String,
    /// The affected server or queue; empty if there are several.
    pub subject: String,
    /// What is wrong, in at most 80 characters and without a full stop.
    pub headline: String,
    /// When the problem began, in ms since the Unix epoch. For a server's problems: when this server first saw it.
    /// Absent if the time is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_at_ms: Option<u64>,
    /// What is wrong, as human-readable text.
    pub text: String,
    /// How to fix it, as human-readable text, with the command if there is one.
    pub mend: String,
}

/// A server's archive. All counts except `jobs` and `bytes` start at 0 when the server starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveStatus {
    /// Whether the archive works.
    pub available: bool,
    /// How many jobs the archive has.
    pub jobs: u64,
    /// The size of the archive, in bytes.
    pub bytes: u64,
    /// How many jobs were written to the archive.
    pub written: u64,
    /// How many finished jobs the archive missed, because it was too slow or had failed.
    pub dropped: u64,
    /// How many jobs could not be read from the archive.
    pub unreadable: u64,
    /// A human-readable description of the archive's state.
    pub detail: String,
}

/// How many members gossip knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Swim {
    /// All members.
    pub members: usize,
    /// Members that are `suspect`.
    pub suspect: usize,
    /// Members that are `down`.
    pub down: usize,
}

/// The response to `GET /election/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ElectionStatus {
    /// This server's name.
    pub node_id: String,
    /// This server's role, as in `GET /status`.
    pub role: String,
    /// The leader's name; `null` while there is none.
    pub leader_id: Option<String>,
    /// Whether this server is the leader.
    pub is_leader: bool,
    /// The Raft term.
    pub term: u64,
    /// The last change of leader that this server saw; `null` before the first.
    pub last_change: Option<LeaderChange>,
    /// The last 32 changes of leader that this server saw since it started, the newest first.
    #[serde(default)]
    pub changes: Vec<LeaderChange>,
}

/// A change of leader, as a server saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaderChange {
    /// The new term.
    pub term: u64,
    /// The new leader.
    pub leader_id: String,
    /// When the server saw the change, in ms since the Unix epoch.
    pub at_ms: u64,
    /// How long the server had no contact with a leader, in ms.
    pub gap_ms: u64,
    /// Why the leader changed: `start` (the first leader), `transfer` (the old leader handed over), `crash` (its
    /// process ended), `hang` (its process didn't respond, but its machine did), `partition` (its machine didn't respond
    /// either) or `unknown`.
    pub cause: String,
}

/// The server whose view `GET /lease/status` shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LeaseOf {
    /// The leader.
    Leader,
}

/// The query of `GET /lease/status`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, JsonSchema)]
#[non_exhaustive]
pub struct LeaseQuery {
    /// With `leader`, any server returns the leader's response. If no leader responds, the server returns its own, in
    /// which `is_leader` is `false`.
    pub of: Option<LeaseOf>,
    /// Whether to ask each server for its `fitness`. Default: `false`.
    #[schemars(default)]
    pub fitness: bool,
}

impl LeaseQuery {
    /// Reads the query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters =
            query::parameters(query.unwrap_or_default(), NonStringParameters::default())?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let of = fields.value("of", "`leader`")?;
        let fitness = query::flag(&mut fields, "fitness")?;
        fields.finish_of::<Self>().map(|()| Self { of, fitness })
    }
}

/// The response to `GET /lease/status`: the leader's contact with the other voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseStatus {
    /// This server's name.
    pub node_id: String,
    /// The leader's name; `null` while there is none.
    pub leader_id: Option<String>,
    /// Whether this server is the leader.
    pub is_leader: bool,
    /// The Raft term.
    pub term: u64,
    /// The age of the newest request of the leader that a quorum has acknowledged, in ms. 0 with a single voter. `null`
    /// before the first acknowledgement, and on servers that don't lead.
    pub quorum_acknowledged_ms_ago: Option<u64>,
    /// The last committed log index that this server knows.
    pub commit_index: u64,
    /// The voters and learners, including the leader; empty on servers that don't lead.
    pub followers: Vec<Follower>,
    /// How the cluster makes reads linearizable. It never relies on clocks.
    pub reads: Reads,
}

/// The progress of a server, as the leader knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Follower {
    /// The server's name.
    pub node_id: String,
    /// Whether the server has a vote.
    pub is_voter: bool,
    /// The last log index that the server has copied; 0 if the leader doesn't know it yet.
    pub match_index: u64,
    /// The age of the newest request that the server has acknowledged, in ms. 0 for the leader itself; `null` if the server
    /// has acknowledged none in this term.
    pub acknowledged_ms_ago: Option<u64>,
    /// With `fitness=true`: the server's own report. Absent if the server doesn't respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fitness: Option<ServerFitness>,
}

/// What matters about a server before it, or another server, is stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServerFitness {
    /// Why the cluster can't rely on the server while another voter is stopped; absent if it can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// Why the server's next start would fail; absent if no reason is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_error: Option<String>,
}

/// How reads are linearizable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reads {
    /// A quorum confirms the leader at every read (Raft §6.4).
    ReadIndex,
}
