//! The type of a problem, and the list of all current problems.

use std::time::Duration;

use state::WallMs;

use super::{
    gossip, machines,
    observations::Observations,
    replicas, retention,
    text::{bytes, compared_bytes, truncate_line},
    tokens, voters, work,
};
use crate::node::{
    common::RemedyCommand,
    components::Node,
    health::Pressure,
    local_state::DiskFootprint,
    peers::{InodesOrDescriptors, LowMemory, VoterDiskSpace},
};

/// The longest headline, characters.
const HEADLINE_MAX: usize = 80;
/// Problems that began or grew within this time come before the others of their severity, ms.
const RECENT_MS: u64 = 600_000;

/// The severity of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The cluster currently refuses or delays something that clients request, or will within an hour.
    Critical,
    /// The cluster works, but may soon fail, or jobs wait for a person to look at them.
    Warning,
}

impl Severity {
    /// The severity's name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
        }
    }
}

macro_rules! codes {
    ($($name:ident $code:literal $when:literal;)*) => {
        /// A stable name for a type of problem.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ProblemCode {
            $(#[doc = $when] $name,)*
        }

        impl ProblemCode {
            /// Every code, most urgent first.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The code's name in the API.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $code),* }
            }

            /// A description of the problem, for people.
            pub const fn when(self) -> &'static str {
                match self { $(Self::$name => $when),* }
            }
        }
    };
}

codes! {
    LogFailed "log_failed" "This server can't write its log, so it stops; or the log files of a running server were deleted.";
    ReplicasDiffer "replicas_differ" "Servers have different data, because one of them lost changes or applied them differently.";
    TwoClusters "two_clusters" "A server of another cluster with the same name calls this one, or runs at a voter's address.";
    Stalled "stalled" "Work waits on a server, and nothing has progressed for ten seconds.";
    NoCluster "no_cluster" "This server isn't in a cluster.";
    AloneByMistake "alone_by_mistake" "This server is a cluster of its own, but its settings name others.";
    NoVote "no_vote" "This server isn't a voter.";
    NoLeader "no_leader" "There is no leader.";
    LogOutdated "log_outdated" "The log's version is too old for this release, and a server delays the switch, so all writes are refused.";
    DiskShort "disk_short" "A voter's disk is nearly full.";
    MemoryShort "memory_short" "A voter is short of memory, so new jobs are refused.";
    ConnectionsFull "connections_full" "This server has as many connections as `max_connections` allows, so it refuses new ones.";
    PayloadDamaged "payload_damaged" "A job's payload is damaged on this server, and no reachable voter has a good copy.";
    VoterLagging "voter_lagging" "A voter is down, unreachable or behind.";
    MemoryFilling "memory_filling" "At the current rate, a voter's memory will be full within hours. Or a retention above the default doesn't fit.";
    DiskFilling "disk_filling" "At the current rate, a voter's disk will be full within hours.";
    Overloaded "overloaded" "Adds or new connections wait for CPU time at this server.";
    DiskSlow "disk_slow" "A voter's disk syncs the log slowly.";
    ClockOff "clock_off" "The wall clocks of the voters differ, or that of a worker is far off.";
    LeadersLost "leaders_lost" "The leader was lost more than twice in ten minutes.";
    DnsFailing "dns_failing" "A server's DNS look-ups of the other servers' names fail or are slow.";
    GossipUnreadable "gossip_unreadable" "Gossip arrives that this server can't open.";
    GossipBlocked "gossip_blocked" "Voters respond over TCP, but not over UDP.";
    TokenExpiring "token_expiring" "An access token that is in use expires soon.";
    SettingsUnusable "settings_unusable" "The settings, or a file of keys or tokens, have changed so that the next start would fail.";
    CertificateUnusable "certificate_unusable" "The files of `tls_cert_file` and `tls_key_file` can't be used, or not yet.";
    CertificateExpiring "certificate_expiring" "The certificate in `tls_cert_file` expires soon, or has expired.";
    KeyChanging "key_changing" "This server has several cluster keys.";
    LogUnverified "log_unverified" "This server started without a valid `log-end` file, so it can't tell whether its log is complete.";
    WorkflowsStopped "workflows_stopped" "Workflows are stopped, because their code no longer calls steps that they have begun.";
    JobsFailing "jobs_failing" "The jobs of a queue keep failing.";
    QueueUnattended "queue_unattended" "No worker takes the jobs of a queue.";
    QueueMisconfigured "queue_misconfigured" "The settings of a queue keep its jobs from their workers or their dead-letter queue.";
    QueueOverfull "queue_overfull" "A queue is far above its size limit.";
    ScheduleLate "schedule_late" "A schedule can't add its job.";
    DeadLetters "dead_letters" "Failed jobs wait until you retry or discard them.";
    ArchiveOff "archive_off" "The archive of finished jobs is off because of a fault.";
}

/// A current problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The type of the problem.
    pub code: ProblemCode,
    /// The severity of the problem.
    pub severity: Severity,
    /// The node or queue with the problem; empty if it concerns the whole cluster.
    pub subject: String,
    /// The problem in at most 80 characters, without a full stop.
    pub headline: String,
    /// The time at which the problem began, or else at which this node first saw it. `None` only within this module.
    pub since: Option<WallMs>,
    /// The last time at which the problem grew, if it has since it began.
    pub(super) grew_at: Option<WallMs>,
    /// A description of the problem: a sentence.
    pub text: String,
    /// The way to fix it: a sentence, with the command if there is one.
    pub remedy: String,
    /// For a memory or disk that is filling: the time until new jobs are refused.
    pub full_in: Option<Duration>,
}

impl Problem {
    /// Describes a problem. A long headline is cut.
    pub fn new(
        code: ProblemCode,
        severity: Severity,
        subject: &str,
        headline: &str,
        text: String,
        remedy: String,
    ) -> Self {
        let (subject, headline) = (subject.to_owned(), truncate_line(headline, HEADLINE_MAX));
        Self {
            code,
            severity,
            subject,
            headline,
            since: None,
            grew_at: None,
            text,
            remedy,
            full_in: None,
        }
    }

    /// Describes a memory or disk that will be full after this time. That is critical in the last hour.
    pub(super) fn filling(
        code: ProblemCode,
        server: &str,
        headline: &str,
        text: String,
        remedy: String,
        time: Duration,
    ) -> Self {
        let severity =
            if time < Duration::from_hours(1) { Severity::Critical } else { Severity::Warning };
        Self { full_in: Some(time), ..Self::new(code, severity, server, headline, text, remedy) }
    }

    /// The same problem, with the times at which it began and last grew.
    #[must_use]
    pub fn dated(self, since: Option<WallMs>, grew_at: Option<WallMs>) -> Self {
        Self { since, grew_at, ..self }
    }
}

/// Whether a problem that began or grew at this time is still changing.
pub(super) fn is_recent(at: Option<WallMs>, now: WallMs) -> bool {
    at.is_some_and(|at| now.0.saturating_sub(at.0) < RECENT_MS)
}

/// Sorts problems by severity, then the recent ones first, then by their codes.
pub(super) fn in_order(mut problems: Vec<Problem>, now: WallMs) -> Vec<Problem> {
    problems.sort_by_key(|problem| {
        let is_recent = is_recent(problem.grew_at.max(problem.since), now);
        // Jobs that fail for good now are more urgent than jobs that are retried or wait.
        let is_losing = is_recent && problem.code == ProblemCode::DeadLetters;
        let rank = if is_losing { ProblemCode::JobsFailing } else { problem.code };
        (problem.severity, !is_recent, rank, !is_losing)
    });
    problems
}

/// All current problems, the most severe first.
pub(super) fn problems(observations: &Observations) -> Vec<Problem> {
    let mut problems = work::problems(observations);
    problems.extend(tokens::problems(observations));
    problems.extend(retention::problems(observations));
    problems.extend(super::filling::warning(observations, ProblemCode::DiskFilling));
    for problem in problems.iter_mut().filter(|_| observations.leader.is_none()) {
        "This can only be fixed once there is a leader.".clone_into(&mut problem.remedy);
    }
    problems.extend(
        [
            voters::problems(observations),
            machines::problems(observations),
            replicas::problems(observations),
        ]
        .concat(),
    );
    problems.extend(gossip::problems(observations));
    problems.sort_by_key(|problem| (problem.severity, problem.code));
    problems
}

/// A voter's disk is nearly full.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskShortage {
    /// The voter's name.
    pub node: String,
    /// The free space on its disk, bytes.
    pub free_bytes: u64,
    /// The free space that it requires for new jobs, bytes.
    pub wanted_bytes: u64,
    pub(super) disk_space: VoterDiskSpace,
    pub(super) pressure: Pressure,
}

impl std::fmt::Display for DiskShortage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (node, (free, required)) =
            (&self.node, compared_bytes(self.free_bytes, self.wanted_bytes));
        match self.disk_space.lacks_files {
            _ if self.free_bytes < self.wanted_bytes => {
                write!(f, "the disk of {node} has {free} free and needs {required}")
            }
            Some(InodesOrDescriptors::Inodes) => {
                write!(f, "the disk of {node} has almost no free inodes")
            }
            Some(InodesOrDescriptors::Descriptors) => {
                write!(f, "{node} may open almost no more files")
            }
            None => write!(
                f,
                "the disk of {node} has {free} free, too little to catch up with the others"
            ),
        }
    }
}

/// The cluster refuses adds because a voter is short of memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryShortage {
    /// The voter's name.
    pub node: String,
    /// The memory that the voter uses, bytes.
    pub used_bytes: u64,
    /// The memory that the voter may use, bytes.
    pub max_bytes: u64,
    /// The available memory of the voter's machine, bytes, if that is what is short.
    pub available_bytes: Option<u64>,
    /// Whether the voter is the only one.
    pub is_only_voter: bool,
    /// Whether the ids of finished jobs are the main cause.
    pub is_mostly_ids: bool,
}

impl std::fmt::Display for MemoryShortage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { node, used_bytes, max_bytes, .. } = self;
        if let Some(available) = self.available_bytes {
            write!(f, "{node}'s machine has only {} of memory left", bytes(available))
        } else {
            let (used, max) = compared_bytes(*used_bytes, *max_bytes);
            write!(f, "{node} uses {used} of memory and may use {max}")
        }
    }
}

impl MemoryShortage {
    pub(super) fn from_voter(
        node: &str,
        lack: LowMemory,
        is_only_voter: bool,
        dominant_id_bytes: Option<u64>,
    ) -> Self {
        let LowMemory { used_bytes, max_bytes, available_bytes, .. } = lack;
        let is_mostly_ids = available_bytes.is_none()
            && dominant_id_bytes.is_some_and(|bytes| bytes > max_bytes / 8);
        Self {
            node: node.to_owned(),
            used_bytes,
            max_bytes,
            available_bytes,
            is_only_voter,
            is_mostly_ids,
        }
    }

    /// The ways to fix it, as a sentence.
    pub fn remedy(&self) -> String {
        let node = &self.node;
        let purge = if self.is_mostly_ids {
            retention::FORGET_IDS
        } else {
            "Cancel waiting jobs for good (`queue purge QUEUE`)"
        };
        if self.is_only_voter {
            format!("{purge}, or give {node} more memory.")
        } else {
            let remove = RemedyCommand::on("remove-voter", node);
            format!("{purge}, give {node} more memory, or remove it from the cluster ({remove}).")
        }
    }

    /// The shortage of memory that makes the cluster refuse adds, as far as this node knows.
    pub(in crate::node) fn from_node(node: &Node) -> Option<Self> {
        let (voter, lack) = node.health.short_of_memory().into_iter().next()?;
        let is_only_voter = node.shared.peers.me_and_voters().1.len() == 1;
        Some(Self::from_voter(
            &voter.label,
            lack,
            is_only_voter,
            retention::dominant_id_bytes(node),
        ))
    }
}

impl DiskShortage {
    /// The shortage of a voter's disk with this state; `None` if it has enough space.
    pub(in crate::node) fn from_voter(
        node: &str,
        disk_space: VoterDiskSpace,
        state: DiskFootprint,
    ) -> Option<Self> {
        let (free_bytes, wanted_bytes, pressure) = (
            disk_space.free_bytes,
            disk_space.required_free_bytes(state),
            disk_space.pressure(state, 0),
        );
        (pressure >= Pressure::NoAdds).then(|| Self {
            node: node.to_owned(),
            free_bytes,
            wanted_bytes,
            disk_space,
            pressure,
        })
    }

    /// The shortage of this node's own disk. `label` is the node's name.
    pub(in crate::node) fn from_local_disk(node: &Node, label: &str) -> Option<Self> {
        Self::from_voter(label, node.health.disk().disk_space()?, node.health.footprint())
    }

    /// The shortage that makes the cluster refuse adds, as far as this node knows.
    pub(in crate::node) fn from_node(node: &Node) -> Option<Self> {
        let (voter, disk_space) = node.health.short_of_disk().pop()?;
        Self::from_voter(&voter.label, disk_space, node.health.footprint())
    }

    /// The ways to fix it, as a sentence.
    pub fn remedy(&self) -> String {
        let node = &self.node;
        if self.lacking_files().is_some() || self.disk_space.is_crowded() {
            return self.local_remedy();
        }
        let stop = if self.disk_space.is_stalled {
            format!(" While {node} is stopped, its disk doesn't limit the queue.")
        } else {
            String::new()
        };
        format!(
            "Let workers finish jobs, cancel waiting jobs for good (`queue purge QUEUE`), or give {node} more disk space.{stop}"
        )
    }

    /// The kind of files that the voter lacks, if it has enough bytes.
    fn lacking_files(&self) -> Option<InodesOrDescriptors> {
        self.disk_space.lacks_files.filter(|_| self.free_bytes >= self.wanted_bytes)
    }

    /// The ways to fix it on the server's own machine, as a sentence. They need no leader.
    pub fn local_remedy(&self) -> String {
        let node = &self.node;
        match self.lacking_files() {
            Some(InodesOrDescriptors::Inodes) => {
                format!("Delete other files on the disk with {node}'s data directory.")
            }
            Some(InodesOrDescriptors::Descriptors) => format!(
                "Raise the limit of open files of {node} (`ulimit -n`), or lower `max_connections`."
            ),
            None => format!("Free space on the disk with {node}'s data directory, or enlarge it."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::observations::tests::seen_by, *};
    use crate::node::local_state::ArchiveStatus;

    #[test]
    fn the_worst_comes_first_and_nothing_wrong_is_nothing() {
        let well = seen_by("n1", ["n1", "n2", "n3"]);
        assert_eq!(problems(&well), []);
        let detail = "the archive is off: no room".to_owned();
        let archive = ArchiveStatus { detail, ..ArchiveStatus::default() };
        let bad = Observations { archive, leader: None, ..well };
        let codes: Vec<_> = problems(&bad).iter().map(|problem| problem.code.as_str()).collect();
        assert_eq!(codes, ["no_leader", "archive_off"]);
    }

    #[test]
    fn within_a_severity_recent_problems_come_first() {
        use ProblemCode::{DeadLetters, JobsFailing, NoLeader, QueueUnattended, VoterLagging};
        let (now, old) = (WallMs(RECENT_MS + 5), Some(WallMs(5)));
        let problem = |code, severity, grew_at| {
            Problem::new(code, severity, "", "", String::new(), String::new()).dated(old, grew_at)
        };
        let warning = |code, grew_at| problem(code, Severity::Warning, grew_at);
        let problems = vec![
            warning(QueueUnattended, None),
            warning(JobsFailing, Some(now)),
            warning(DeadLetters, old),
            warning(DeadLetters, Some(WallMs(6))),
            warning(VoterLagging, None).dated(Some(now), None),
            problem(NoLeader, Severity::Critical, None),
        ];
        let codes: Vec<_> = in_order(problems, now).iter().map(|problem| problem.code).collect();
        let expected =
            [NoLeader, VoterLagging, DeadLetters, JobsFailing, QueueUnattended, DeadLetters];
        assert_eq!(codes, expected);
    }

    #[test]
    fn a_headline_is_one_short_line() {
        let headline = |text: &str| {
            let (code, severity) = (ProblemCode::NoLeader, Severity::Critical);
            Problem::new(code, severity, "", text, String::new(), String::new()).headline
        };
        assert_eq!(headline(&"é".repeat(80)), "é".repeat(80));
        assert_eq!(headline(&"é".repeat(81)), "é".repeat(79) + "…");
        assert_eq!(headline("a\nb"), "a b");
    }
}
