//! The faults of a single node or command worker: how to inject, prove and heal them.

use std::{
    process::ExitStatus,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::{
    cluster::{Cluster, FaultTarget, ended_by},
    exit::RunError,
    network::{Rule, RuleAction},
};

/// How long a process may take to react to SIGKILL or SIGSTOP.
const SIGNAL_LIMIT: Duration = Duration::from_secs(5);
/// How long a node may take to exit after SIGTERM: 10 s for its drain, and some more.
const LEAVE_LIMIT: Duration = Duration::from_secs(15);

/// The exit code of a command worker that was replaced by another with its name.
const SUPERSEDED: i32 = 4;

/// A fault of a node or a command worker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeOrWorkerFault {
    /// `kill -9`: the process is gone, the kernel alive.
    #[default]
    Kill,
    /// SIGSTOP: it hangs, its connections stay.
    Stop,
    /// The victim and the other nodes are cut off from each other.
    Partition,
    /// The victim loses what it sends to the other nodes.
    OneWayOut,
    /// The victim loses what the other nodes send to it.
    OneWayIn,
    /// The victim loses its TCP to and from the other nodes, but no UDP.
    TcpCut,
    /// SIGTERM: it leaves in order.
    Term,
    /// `kill -9` of a command worker that is started again at once, under its name.
    Restart,
    /// A second command worker is started under the name of one that lives.
    Twin,
}

/// A fault that was injected.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InjectedFault {
    pub(crate) fault: NodeOrWorkerFault,
    pub(crate) victim: FaultTarget,
    /// Just before it was made, since the run began.
    pub(crate) begun: Duration,
    /// When it certainly was.
    pub(crate) in_force: Duration,
}

/// The evidence for a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FaultEvidence {
    /// It was in force.
    InForce,
    /// Nothing shows that it was in force.
    None(String),
    /// It was in force, and the node misbehaved.
    Misbehaved(String),
}

impl NodeOrWorkerFault {
    /// The name on the command line.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Partition => "partition",
            Self::OneWayOut => "oneway-out",
            Self::OneWayIn => "oneway-in",
            Self::TcpCut => "tcp-cut",
            Self::Term => "term",
            Self::Restart => "restart",
            Self::Twin => "twin",
        }
    }

    /// The name for `run --faults` and in the history.
    pub(crate) const fn class(self) -> &'static str {
        match self {
            Self::Stop => "pause",
            fault => fault.name(),
        }
    }

    /// Whether the fault requires the hub.
    pub(crate) const fn is_of_the_network(self) -> bool {
        matches!(self, Self::Partition | Self::OneWayOut | Self::OneWayIn | Self::TcpCut)
    }

    /// Injects the fault.
    pub(crate) fn inject(
        self,
        cluster: &mut Cluster,
        victim: FaultTarget,
        epoch: Instant,
    ) -> Result<InjectedFault, RunError> {
        let begun = epoch.elapsed();
        match self {
            Self::Kill => cluster.process_of(victim)?.signal(Signal::KILL)?,
            Self::Stop => cluster.process_of(victim)?.signal(Signal::STOP)?,
            Self::Term => cluster.process_of(victim)?.signal(Signal::TERM)?,
            Self::Restart => {
                cluster.process_of(victim)?.signal(Signal::KILL)?;
                // Dropping its process reaps it.
                cluster.restart(victim)?;
            }
            Self::Twin => cluster.start_twin(victim)?,
            Self::Partition | Self::OneWayOut | Self::OneWayIn | Self::TcpCut => {
                cluster.network.set(self.rules(cluster, victim))?;
            }
        }
        Ok(InjectedFault { fault: self, victim, begun, in_force: epoch.elapsed() })
    }

    fn rules(self, cluster: &Cluster, victim: FaultTarget) -> Vec<Rule> {
        let (address, others) = cluster.sides(victim);
        let node = [address];
        let effect = if self == Self::TcpCut { RuleAction::DropTcp } else { RuleAction::Drop };
        let out = Rule::between(&node, &others, effect);
        let into = Rule::between(&others, &node, effect);
        match self {
            Self::OneWayOut => out,
            Self::OneWayIn => into,
            _ => [out, into].concat(),
        }
    }
}

impl InjectedFault {
    /// Checks whether the fault is in force, at the end of the observation and before healing.
    pub(crate) fn evidence(&self, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        match self.fault {
            NodeOrWorkerFault::Kill => {
                let status = cluster.process_of(self.victim)?.wait_exit(SIGNAL_LIMIT);
                Ok(match status {
                    Some(status) if ended_by(status, Signal::KILL) => FaultEvidence::InForce,
                    other => FaultEvidence::None(format!("the process {}", ending(other))),
                })
            }
            NodeOrWorkerFault::Stop => {
                let state = cluster.process_of(self.victim)?.state();
                Ok(match state {
                    Some('T') => FaultEvidence::InForce,
                    other => {
                        FaultEvidence::None(format!("the process is in state {other:?}, not T"))
                    }
                })
            }
            NodeOrWorkerFault::Term => {
                let status = cluster.process_of(self.victim)?.wait_exit(LEAVE_LIMIT);
                Ok(match status {
                    Some(status) if status.success() => FaultEvidence::InForce,
                    other => {
                        FaultEvidence::Misbehaved(format!("after SIGTERM it {}", ending(other)))
                    }
                })
            }
            NodeOrWorkerFault::Restart => {
                let state = cluster.process_of(self.victim)?.state();
                Ok(match state {
                    Some('R' | 'S' | 'D') => FaultEvidence::InForce,
                    other => FaultEvidence::Misbehaved(format!(
                        "after a restart it is in state {other:?}"
                    )),
                })
            }
            NodeOrWorkerFault::Twin => {
                let status = cluster.process_of(self.victim)?.wait_exit(LEAVE_LIMIT);
                Ok(match status {
                    Some(status) if status.code() == Some(SUPERSEDED) => FaultEvidence::InForce,
                    other => FaultEvidence::Misbehaved(format!("with a twin it {}", ending(other))),
                })
            }
            NodeOrWorkerFault::Partition
            | NodeOrWorkerFault::OneWayOut
            | NodeOrWorkerFault::OneWayIn
            | NodeOrWorkerFault::TcpCut => packets_lost(cluster),
        }
    }

    /// Undoes it.
    pub(crate) fn heal(&self, cluster: &mut Cluster) -> Result<(), RunError> {
        match self.fault {
            NodeOrWorkerFault::Kill | NodeOrWorkerFault::Term => cluster.restart(self.victim),
            NodeOrWorkerFault::Stop => cluster.process_of(self.victim)?.signal(Signal::CONT),
            NodeOrWorkerFault::Restart => Ok(()),
            NodeOrWorkerFault::Twin => {
                cluster.keep_twin(self.victim);
                Ok(())
            }
            NodeOrWorkerFault::Partition
            | NodeOrWorkerFault::OneWayOut
            | NodeOrWorkerFault::OneWayIn
            | NodeOrWorkerFault::TcpCut => cluster.network.heal(),
        }
    }
}

/// Checks that packets were lost in each direction of the cut.
fn packets_lost(cluster: &Cluster) -> Result<FaultEvidence, RunError> {
    let lost = cluster.network.packets()?;
    Ok(idle_direction(&lost).map_or(FaultEvidence::InForce, FaultEvidence::None))
}

/// A sentence when one of the addresses that are cut off as a sender, or as a receiver, lost nothing.
/// Two nodes that have nothing to say to each other are no proof of anything.
fn idle_direction(lost: &[(Rule, u64)]) -> Option<String> {
    let total: u64 = lost.iter().map(|(_, packets)| packets).sum();
    if total == 0 {
        return Some("the rules of the cut dropped no packet".to_owned());
    }
    let is_pair_cut_both_ways =
        |rule: &Rule| lost.iter().any(|(other, _)| other.from == rule.to && other.to == rule.from);
    let both_ways: Vec<_> = lost.iter().filter(|(rule, _)| is_pair_cut_both_ways(rule)).collect();
    let (first, _) = both_ways.first()?;
    // Every pair has the faulted node, which is the sender in half of the rules.
    let node = first.from;
    let sent: u64 = both_ways.iter().filter(|(rule, _)| rule.from == node).map(|(_, n)| n).sum();
    let received: u64 = both_ways.iter().filter(|(rule, _)| rule.to == node).map(|(_, n)| n).sum();
    let idle = |packets: u64, way: &str| {
        (packets == 0).then(|| format!("the cut dropped no packet {way} {node}"))
    };
    idle(sent, "from").or_else(|| idle(received, "to"))
}

fn ending(status: Option<ExitStatus>) -> String {
    status.map_or_else(|| "goes on".to_owned(), |status| format!("ended with {status}"))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const A: Ipv4Addr = Ipv4Addr::new(10, 77, 1, 1);
    const B: Ipv4Addr = Ipv4Addr::new(10, 77, 2, 1);
    const C: Ipv4Addr = Ipv4Addr::new(10, 77, 3, 1);

    fn rule(from: Ipv4Addr, to: Ipv4Addr, packets: u64) -> (Rule, u64) {
        (Rule { from, to, effect: RuleAction::Drop }, packets)
    }

    #[test]
    fn a_cut_that_took_nothing_is_no_evidence() {
        assert!(idle_direction(&[rule(A, B, 0), rule(A, C, 0)]).is_some());
        assert_eq!(idle_direction(&[rule(A, B, 0), rule(A, C, 3)]), None);
    }

    #[test]
    fn a_partition_takes_packets_both_ways() {
        let lost = |out, into| [rule(A, B, out), rule(A, C, 0), rule(B, A, into), rule(C, A, 0)];
        assert_eq!(idle_direction(&lost(1, 1)), None);
        assert!(idle_direction(&lost(1, 0)).unwrap().contains("to 10.77.1.1"));
        assert!(idle_direction(&lost(0, 1)).unwrap().contains("from 10.77.1.1"));
    }
}
