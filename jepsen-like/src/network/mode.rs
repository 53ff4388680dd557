//! The three network modes, and the faults that each supports.

use std::io;

use super::{DnsServer, HubNamespace, Impairment, PacketStats, Proxies, Rule};
use crate::exit::RunError;

/// How the nodes of a run are connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NetworkMode {
    /// The loopback interface, without network faults.
    Loopback,
    /// Each has a network namespace of its own, and the hub is between them.
    Namespaces,
    /// The loopback interface with proxies in this process, which can cut links and lose datagrams.
    Proxies,
}

/// The network of one cluster.
pub(crate) enum Network {
    Loopback,
    Hub(HubNamespace),
    Proxies(Proxies),
}

impl Network {
    pub(crate) fn new(network_mode: NetworkMode) -> Result<Self, RunError> {
        Ok(match network_mode {
            NetworkMode::Loopback => Self::Loopback,
            NetworkMode::Namespaces => Self::Hub(HubNamespace::new()),
            NetworkMode::Proxies => Self::Proxies(Proxies::start()?),
        })
    }

    /// Whether every node has its own namespace.
    pub(crate) const fn has_namespaces(&self) -> bool {
        matches!(self, Self::Hub(_))
    }

    /// The DNS server, if the nodes have host names.
    pub(crate) const fn dns(&self) -> Option<&DnsServer> {
        match self {
            Self::Hub(hub) => hub.dns.as_ref(),
            Self::Loopback | Self::Proxies(_) => None,
        }
    }

    /// Puts these rules, and no other, in force: all at once. No link is impaired any more.
    pub(crate) fn set(&mut self, rules: Vec<Rule>) -> Result<(), RunError> {
        match self {
            Self::Loopback => Err(cannot("cuts a link")),
            Self::Hub(hub) => hub.set(rules),
            Self::Proxies(proxies) => {
                proxies.set(rules);
                Ok(())
            }
        }
    }

    /// Delays, reorders or damages the packets that these rules would drop.
    pub(crate) fn impair(
        &mut self,
        rules: Vec<Rule>,
        impairment: Impairment,
        seed: u64,
    ) -> Result<(), RunError> {
        match self {
            Self::Hub(hub) => hub.impair(rules, impairment, seed),
            Self::Loopback | Self::Proxies(_) => Err(cannot("impairs a link")),
        }
    }

    /// The counts of packets on impaired links.
    pub(crate) fn handled(&self) -> PacketStats {
        match self {
            Self::Hub(hub) => hub.handled(),
            Self::Loopback | Self::Proxies(_) => PacketStats::default(),
        }
    }

    /// No rules: every packet passes.
    pub(crate) fn heal(&mut self) -> Result<(), RunError> {
        match self {
            Self::Loopback => Ok(()),
            Self::Hub(hub) => hub.heal(),
            Self::Proxies(proxies) => {
                proxies.set(vec![]);
                Ok(())
            }
        }
    }

    /// How many packets matched each rule since it came into force, in the order of the rules.
    pub(crate) fn packets(&self) -> Result<Vec<(Rule, u64)>, RunError> {
        match self {
            Self::Loopback => Ok(vec![]),
            Self::Hub(hub) => hub.packets(),
            Self::Proxies(proxies) => Ok(proxies.packets()),
        }
    }
}

/// The harness checks the abilities of the machine before it picks a fault.
fn cannot(what: &str) -> RunError {
    RunError::harness(format!("nothing here {what}"))(io::ErrorKind::Unsupported.into())
}
