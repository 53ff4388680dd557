//! DNS is slow or down, and then the leader is killed. The other nodes must fail over with the addresses that they know.
//!
//! DNS is healthy again before the killed node starts.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use super::{
    ActiveFault, FaultEvidence, FaultParams, InjectedFault, NodeOrWorkerFault, StartedFault,
    leader, scripted::holds_by,
};
use crate::{
    cluster::{Cluster, FaultTarget},
    exit::RunError,
    network::DnsHealth,
};

/// The time that a node gets for its first look-ups after it is ready.
const FIRST_LOOKUPS: Duration = Duration::from_millis(500);
/// How long DNS is degraded before a node is hit. A node may refresh a name once per second.
const LEAD_TIME: Duration = Duration::from_millis(1_200);
/// How long the other nodes may take to elect a leader: as long as a standstill.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for a query at the end of a fault that has had none.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// Makes DNS slow or down, and lets the nodes notice it. Does nothing for [`DnsHealth::Healthy`].
pub(crate) fn degrade(cluster: &Cluster, health: DnsHealth) -> Result<(), RunError> {
    if health != DnsHealth::Healthy {
        let server = cluster.network.dns();
        server
            .ok_or_else(|| RunError::Unable("the nodes have no host names".to_owned()))?
            .set(health);
        sleep(LEAD_TIME);
    }
    Ok(())
}

/// Undoes [`degrade`]. The evidence for the node's fault stands only if a query arrived meanwhile.
pub(crate) fn restore(
    cluster: &Cluster,
    health: DnsHealth,
    evidence: FaultEvidence,
) -> FaultEvidence {
    let Some(server) = cluster.network.dns().filter(|_| health != DnsHealth::Healthy) else {
        return evidence;
    };
    let was_queried = holds_by(Instant::now() + QUERY_TIMEOUT, || server.was_queried());
    server.set(DnsHealth::Healthy);
    if evidence == FaultEvidence::InForce && !was_queried {
        FaultEvidence::None("no DNS query arrived".to_owned())
    } else {
        evidence
    }
}

pub(super) fn begin(
    cluster: &mut Cluster,
    params: &FaultParams,
    health: DnsHealth,
) -> Result<StartedFault, RunError> {
    cluster.wait_ready("all nodes are ready before a fault of DNS")?;
    sleep(FIRST_LOOKUPS);
    degrade(cluster, health)?;
    let victim = cluster.eventually("a node leads before it is killed", || leader(cluster))?;
    let killed =
        NodeOrWorkerFault::Kill.inject(cluster, FaultTarget::Node(victim), params.epoch)?;
    let has_successor = holds_by(Instant::now() + ELECTION_TIMEOUT, || {
        leader(cluster).is_some_and(|now| now != victim)
    });
    Ok(StartedFault::new(cluster, &[victim], DnsFault { health, killed, has_successor }))
}

struct DnsFault {
    health: DnsHealth,
    killed: InjectedFault,
    has_successor: bool,
}

impl ActiveFault for DnsFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let mut evidence = self.killed.evidence(cluster)?;
        if evidence == FaultEvidence::InForce && !self.has_successor {
            let seconds = ELECTION_TIMEOUT.as_secs();
            evidence = FaultEvidence::Misbehaved(format!("no other node led within {seconds} s"));
        }
        let evidence = restore(cluster, self.health, evidence);
        self.killed.heal(cluster)?;
        Ok(evidence)
    }
}
