//! The command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::{
    mutants::MutantsArgs,
    nemesis::NodeOrWorkerFault,
    network::DnsHealth,
    scenario::{
        GarbageDatagramArgs, KeysAndSharesArgs, PacketLossArgs, RefusePairArgs, RunArgs, SoakArgs,
        UpgradeArgs, VictimRole, WRITE_EVERY_MS, WriteGapGoal,
    },
};

const EXIT_CODES: &str = "\
Exit codes: 0 valid, every goal met; 1 a promise broken or a goal missed; 2 unknown, not everything \
was tested; 254 bad arguments, or impossible on this machine or server; 255 harness error.";

/// Tests a cluster of real processes: injects faults and checks what clients saw.
#[derive(Debug, Parser)]
#[command(name = "jepsen-like", version, after_help = EXIT_CODES, max_term_width = 100)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) verb: HarnessCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum HarnessCommand {
    /// Test which faults this machine can inject, and report what the others require
    Doctor {
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Format::Table)]
        output: Format,
    },
    /// Check a recorded history
    Check {
        /// NDJSON history
        file: PathBuf,
    },
    /// Regenerate the HTML report of a stored run or history
    Report {
        /// Folder of a run, or an NDJSON history
        path: PathBuf,
    },
    /// Inject one fault after another while clients work, and check every promise
    Run(RunArgs),
    /// Test an upgrade before you roll it out
    ///
    /// Each node is upgraded, rolled back and upgraded again while clients work. No job may be lost or altered, and
    /// every promise of `run` must hold. With --no-faults no request may fail.
    Upgrade(UpgradeArgs),
    /// Measure how long a fault stops writes, and which requests fail
    Failover(FailoverArgs),
    /// Measure every fault, idle and under load; the same as `failover --fault all`
    FailoverMatrix(FailoverMatrixArgs),
    /// Plant one bug after another, and show what catches each
    Mutants(MutantsArgs),
    /// Run full load for a long time: no node may start an election
    Soak(SoakArgs),
    /// Drop a percentage of all datagrams: no vote, no leadership and almost no lease may be lost
    Loss(PacketLossArgs),
    /// Make two voters reject each other's TCP connections: at most one election may follow
    RefusePair(RefusePairArgs),
    /// Flood every node with forged datagrams: no member's state may change, and memory must stay bounded
    Garbage(GarbageDatagramArgs),
    /// Kill leaders while producers add the same unique keys and workers run into the limits of shares
    KeysAndShares(KeysAndSharesArgs),
    /// Clean up after the harness has exited; the harness starts this itself
    #[command(hide = true)]
    Sweep,
}

/// The cluster under test.
#[derive(Debug, Clone, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct ClusterArgs {
    /// Number of voters
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub(crate) nodes: u8,
    /// Server binary to test [default: `queue` beside this program; `cargo run` builds it first]
    #[arg(long, value_name = "PATH")]
    pub(crate) queue_bin: Option<PathBuf>,
    /// Give each node a network namespace, even when no fault needs it
    #[arg(long)]
    pub(crate) netns: bool,
    /// Give the nodes a cluster key: they and their clients then use TLS and access tokens
    #[arg(long)]
    pub(crate) encrypted: bool,
    /// Start every node with this flag of `queue serve`; repeatable
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    pub(crate) serve_flag: Vec<String>,
    /// Directory for the data directories, on the disk to test [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Keep the data directories and logs
    #[arg(long)]
    pub(crate) keep: bool,
    /// Directory for histories and reports
    #[arg(long, value_name = "DIR", default_value = "jepsen-like/store")]
    pub(crate) store: PathBuf,
    /// Seed for the random choices of the run [default: a new one]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub(crate) output: Format,
    /// Print each trial or fault as it ends
    #[arg(short, long)]
    pub(crate) verbose: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct FailoverArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Fault to inject
    #[arg(long, value_enum)]
    pub(crate) fault: FaultArg,
    /// Node to hit; the worker faults hit the worker with the job
    #[arg(long, value_enum, default_value_t = VictimRole::Leader)]
    pub(crate) target: VictimRole,
    /// Number of clients that keep the cluster busy; 0: idle
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=1000))]
    pub(crate) load: u16,
    /// Round trip between the nodes in ms, with up to a fifth of jitter. With `2,80`, only the last node is 80 ms away
    #[arg(long, value_name = "MS[,MS]")]
    pub(crate) round_trip: Option<crate::network::InjectedRoundTrips>,
    /// State of DNS during a fault of a node, comma-separated: one row for each, and host names for the nodes
    #[arg(long, value_enum, value_delimiter = ',', value_name = "STATE")]
    pub(crate) dns: Vec<DnsHealth>,
    /// Interval of the writer in ms, and so the precision of the gaps. Raise it for a debug build or a busy machine
    #[arg(long, default_value_t = WRITE_EVERY_MS, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=100))]
    pub(crate) write_every: u64,
    /// Number of trials
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub(crate) trials: u16,
    /// Limits for the gaps: those of the table, `MEDIAN/MAX` in ms (`50/250`, `-/50`), or `none`
    #[arg(long, default_value = "table", value_name = "GOAL")]
    pub(crate) gap_goal: WriteGapGoal,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct FailoverMatrixArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Number of clients for the rows under load
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) load: u16,
    /// Number of trials for each fault
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub(crate) trials: u16,
    /// Run three trials of each fault
    #[arg(long)]
    pub(crate) quick: bool,
    /// Limits for the gaps: those of the table, `MEDIAN/MAX` in ms, or `none`
    #[arg(long, default_value = "table", value_name = "GOAL")]
    pub(crate) gap_goal: WriteGapGoal,
}

/// The value of `--fault`: one fault, or all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum FaultArg {
    /// `kill -9`.
    Kill,
    /// SIGSTOP.
    Stop,
    /// Cut off from the other nodes, both ways.
    Partition,
    /// The two one-way cuts in turn.
    Oneway,
    /// Drops the packets that it sends to the other nodes.
    OnewayOut,
    /// Drops the packets that the other nodes send to it.
    OnewayIn,
    /// Drops its TCP traffic to and from the other nodes, but no UDP.
    TcpCut,
    /// SIGTERM.
    Term,
    /// `kill -9` of the command worker that holds a job.
    WorkerKill,
    /// SIGSTOP of the command worker that holds a job.
    WorkerStop,
    /// The command worker that holds a job is cut off from all nodes.
    WorkerCut,
    /// `kill -9` of the command worker that holds a job, which is started again at once.
    WorkerRestart,
    /// A second command worker starts with the name of the one that holds a job.
    WorkerTwin,
    /// All faults, idle and under load.
    All,
}

impl FaultArg {
    /// The faults that trials take in turn, and whether they hit workers. `None`: the whole table.
    pub(crate) fn faults(self) -> Option<(Vec<NodeOrWorkerFault>, bool)> {
        let of_nodes = |faults: &[NodeOrWorkerFault]| Some((faults.to_vec(), false));
        let of_workers = |fault| Some((vec![fault], true));
        match self {
            Self::Kill => of_nodes(&[NodeOrWorkerFault::Kill]),
            Self::Stop => of_nodes(&[NodeOrWorkerFault::Stop]),
            Self::Partition => of_nodes(&[NodeOrWorkerFault::Partition]),
            Self::Oneway => of_nodes(&[NodeOrWorkerFault::OneWayOut, NodeOrWorkerFault::OneWayIn]),
            Self::OnewayOut => of_nodes(&[NodeOrWorkerFault::OneWayOut]),
            Self::OnewayIn => of_nodes(&[NodeOrWorkerFault::OneWayIn]),
            Self::TcpCut => of_nodes(&[NodeOrWorkerFault::TcpCut]),
            Self::Term => of_nodes(&[NodeOrWorkerFault::Term]),
            Self::WorkerKill => of_workers(NodeOrWorkerFault::Kill),
            Self::WorkerStop => of_workers(NodeOrWorkerFault::Stop),
            Self::WorkerCut => of_workers(NodeOrWorkerFault::Partition),
            Self::WorkerRestart => of_workers(NodeOrWorkerFault::Restart),
            Self::WorkerTwin => of_workers(NodeOrWorkerFault::Twin),
            Self::All => None,
        }
    }
}

/// The output format of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable tables.
    Table,
    /// One JSON object with every detail.
    Json,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn the_issues_command_is_understood() {
        let words = "jepsen-like failover --nodes 5 --fault oneway --load 64 --trials 20 --target \
                     follower --gap-goal none -o json";
        let arguments = Arguments::try_parse_from(words.split_whitespace()).unwrap();
        let HarnessCommand::Failover(failover) = arguments.verb else { panic!("it is failover") };
        assert_eq!(
            failover.fault.faults(),
            Some((vec![NodeOrWorkerFault::OneWayOut, NodeOrWorkerFault::OneWayIn], false))
        );
        assert_eq!((failover.cluster.nodes, failover.load), (5, 64));
        assert_eq!(failover.gap_goal, WriteGapGoal::None);
    }

    #[test]
    fn every_fault_has_a_word() {
        for word in FaultArg::value_variants() {
            let faults = word.faults().map(|(faults, _)| faults.len());
            assert_eq!(faults.is_none(), *word == FaultArg::All, "{word:?}");
        }
    }

    #[test]
    fn what_is_out_of_range_is_refused() {
        for words in
            ["failover --fault kill --trials 0", "failover --fault nothing", "failover", "x"]
        {
            let words = ["jepsen-like"].into_iter().chain(words.split_whitespace());
            assert!(Arguments::try_parse_from(words).is_err());
        }
    }
}
