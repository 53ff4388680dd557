//! The command line of `upgrade`.

use std::path::PathBuf;

use clap::Args;

use crate::{
    arguments::ClusterArgs,
    client::ClientPool,
    exit::RunError,
    nemesis::{self, FaultClass},
    network::NetworkMode,
};

const STEPS: &str = "\
Steps:
  1. Fill a cluster on OLD with jobs in every state, and start clients.
  2. Restart each node on NEW, one after the other, in its own data directory. The new log version is held back
     (QUEUE_HOLD_UPGRADE=true), so that the nodes can be rolled back.
  3. Roll each node back to OLD.
  4. Upgrade each node to NEW again.
  5. Activate the new log version, and wait until every node follows it.
  6. Let clients continue. Then read every node, and compare its jobs with those before step 2.

With --full-stop, steps 2 to 5 become one: kill all nodes, and start them on NEW. Releases before 0.7 require it.

Exit codes: 0 the upgrade works; 1 a promise was broken, a request failed without faults, or a node did not
start; 2 unknown, not everything was tested; 254 bad arguments; 255 harness error.

  jepsen-like upgrade --from ./queue-old --to ./queue-new --no-faults     # what your clients will notice
  jepsen-like upgrade --from ./queue-old --to ./queue-new --away          # the same with faults";

/// Faults that would change the data to compare, or that need a cluster in which no node changes.
const UNFIT: [FaultClass; 7] = [
    FaultClass::Membership,
    FaultClass::Worker,
    FaultClass::BitFlip,
    FaultClass::Stale,
    FaultClass::Gossip,
    FaultClass::DnsSlow,
    FaultClass::DnsDown,
];

#[derive(Debug, Clone, Args)]
#[command(
    after_help = STEPS,
    mut_arg("queue_bin", |flag| flag.hide(true)),
    mut_arg("nodes", |flag| flag.value_parser(clap::value_parser!(u8).range(3..=9))),
    mut_arg("verbose", |flag| flag.help("Print each fault as it ends")),
)]
pub(crate) struct UpgradeArgs {
    /// Binary that the cluster runs first
    #[arg(long, value_name = "OLD", conflicts_with = "queue_bin")]
    pub(super) from: PathBuf,
    /// Binary to upgrade to
    #[arg(long, value_name = "NEW")]
    pub(super) to: PathBuf,
    /// Number of jobs before the first change
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(20..=1_000_000))]
    pub(super) jobs: u32,
    /// Number of clients that work all the time
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(2..=i64::from(ClientPool::SIZE_MAX)))]
    pub(super) clients: u16,
    /// Operations per second of all clients together
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(super) rate: u32,
    /// Classes of faults during and between the changes, comma-separated: those of `run`, such as kill, kill-many,
    /// pause, term, partition, loss or delay
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_values = ["kill", "pause"],
        hide_possible_values = true
    )]
    pub(super) faults: Vec<FaultClass>,
    /// Inject no faults; then no request of a rolling upgrade may fail
    #[arg(long, conflicts_with = "faults")]
    pub(super) no_faults: bool,
    /// Kill all nodes under load and start them on NEW, instead of a rolling upgrade
    #[arg(long)]
    pub(super) full_stop: bool,
    /// Stop one voter while the new log version comes into force; it must catch up by itself. With --full-stop, it
    /// loses its data, and is replaced after the others have served without it
    #[arg(long)]
    pub(super) away: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

impl UpgradeArgs {
    /// The classes of faults to inject.
    pub(super) fn classes(&self) -> Result<Vec<FaultClass>, RunError> {
        if self.no_faults {
            return Ok(vec![]);
        }
        match self.faults.iter().find(|class| UNFIT.contains(class) || class.is_scripted()) {
            Some(class) => {
                let name = class.name();
                Err(RunError::Unable(format!("`upgrade` can't inject {name}; use `run`")))
            }
            None => Ok(self.faults.clone()),
        }
    }

    /// The network that these faults need.
    pub(super) fn network_mode(&self) -> Result<NetworkMode, RunError> {
        let classes = self.classes()?;
        if classes.is_empty() {
            Ok(NetworkMode::Loopback)
        } else {
            nemesis::network_mode(&classes, false)
        }
    }

    /// The cluster before the upgrade.
    pub(super) fn cluster_on_old(&self) -> ClusterArgs {
        ClusterArgs { queue_bin: Some(self.from.clone()), ..self.cluster.clone() }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::arguments::{Arguments, HarnessCommand};

    fn read(words: &str) -> Option<UpgradeArgs> {
        let words = format!("jepsen-like upgrade --from a --to b {words}");
        match Arguments::try_parse_from(words.split_whitespace()).ok()?.verb {
            HarnessCommand::Upgrade(arguments) => Some(arguments),
            _ => None,
        }
    }

    #[test]
    fn a_node_is_killed_and_another_hangs_unless_somebody_says_otherwise() {
        let classes = |words: &str| read(words).unwrap().classes();
        assert_eq!(classes("").unwrap(), [FaultClass::Kill, FaultClass::Pause]);
        assert_eq!(classes("--faults kill-many").unwrap(), [FaultClass::KillMany]);
        assert!(classes("--no-faults").unwrap().is_empty());
        assert!(classes("--faults kill,membership").is_err());
        assert!(classes("--faults dns-down").is_err());
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for words in ["--no-faults --faults kill", "--nodes 2", "--clients 1", "--queue-bin c"] {
            assert!(read(words).is_none(), "{words}");
        }
        assert_eq!(read("--nodes 5").unwrap().cluster.nodes, 5);
    }
}
