//! Clocks that jump, and clocks that run at another rate, in the server's test build.
//!
//! The promises about leases hold for leaders whose monotonic clock is right to 200 ppm. So any node may get a slow
//! clock, because its leases then last longer. Only a follower gets a fast one, and its clock is corrected when it
//! becomes the leader.

use std::{sync::atomic::Ordering, time::Duration};

use super::{ActiveFault, FaultEvidence, FaultParams, StartedFault};
use crate::{
    background::BackgroundThread,
    cluster::{Cluster, ControlClient, FaultSetting},
    exit::RunError,
};
use jepsen_like::random::SeededRng;

/// The jumps of a wall clock, ms.
const JUMPS_MS: [i64; 6] = [-3_600_000, -2_000, -100, 100, 2_000, 3_600_000];
/// The rates of a slow clock; 1000 is normal.
const SLOW: [i64; 2] = [500, 900];
const FAST: [i64; 2] = [1_100, 2_000];
/// The interval for polling a node whose clock is fast.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn begin(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let mut random = SeededRng::of(params.number);
    let (order, number) = match random.below(4) {
        0 | 1 => (FaultSetting::WallOffset, *random.one_of(&JUMPS_MS)),
        2 => (FaultSetting::Rate, *random.one_of(&SLOW)),
        _ => (FaultSetting::Rate, *random.one_of(&FAST)),
    };
    let is_fast = order == FaultSetting::Rate && number > 1_000;
    let node = if is_fast { follower(cluster, params)? } else { params.victim(cluster) };
    let before = cluster.effects(node, order).unwrap_or(0);
    cluster.order(node, order, number)?;
    let guard = is_fast.then(|| guard(cluster, node)).transpose()?;
    Ok(StartedFault::new(cluster, &[node], ClockFault { node, order, before, guard }))
}

fn follower(cluster: &Cluster, params: &FaultParams) -> Result<usize, RunError> {
    let leader = cluster.eventually("all nodes know the leader", || cluster.leader())?;
    let any = params.any_of(cluster);
    Ok(if any == leader { (any + 1) % cluster.nodes.len() } else { any })
}

struct ClockFault {
    node: usize,
    order: FaultSetting,
    before: u64,
    guard: Option<BackgroundThread>,
}

impl ActiveFault for ClockFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let effects = cluster.effects(self.node, self.order).unwrap_or(0);
        drop(self.guard);
        cluster.withdraw(self.node, self.order);
        Ok(if effects > self.before {
            FaultEvidence::InForce
        } else {
            FaultEvidence::None("no node read the clock".to_owned())
        })
    }
}

/// Looks at a node and withdraws its fast clock when it leads.
fn guard(cluster: &Cluster, node: usize) -> Result<BackgroundThread, RunError> {
    let (http, withdraw) = (cluster.nodes[node].http, cluster.withdrawal(node, FaultSetting::Rate));
    BackgroundThread::start("guard", move |is_over| {
        let Ok(control) = ControlClient::new() else { return withdraw() };
        while !is_over.load(Ordering::Relaxed) {
            let election = control.get(http, "/election/status");
            if election.is_none_or(|election| election["role"] != "follower") {
                return withdraw();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    })
}
