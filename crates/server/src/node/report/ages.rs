//! The ages of queues' oldest jobs and of workers' last requests, as far as this node can tell. The
//! queue's state doesn't contain them.

use std::{collections::BTreeSet, sync::Arc};

use state::{WallMs, WorkerView};

use crate::node::{
    claim::WaitingWorkers,
    components::Node,
    members::{Gossip, Member, MemberRole, MemberState},
};

/// The ages of jobs and of workers at one moment, as far as this node can tell.
#[derive(Debug)]
pub struct JobAndWorkerAges {
    workers: Arc<WaitingWorkers>,
    now: WallMs,
    /// The names of the command workers that are alive according to gossip.
    alive: BTreeSet<String>,
}

impl JobAndWorkerAges {
    pub(in crate::node) fn from_node(node: &Node) -> Self {
        let members = node.gossip.as_ref().map(Gossip::members).unwrap_or_default();
        let is_alive = |member: &Member| {
            member.state == MemberState::Alive && member.kind == Some(MemberRole::Worker)
        };
        Self {
            workers: Arc::clone(node.claims.workers()),
            now: WallMs(node.shared.clock.wall_ms()),
            alive: members.into_iter().filter(is_alive).map(|member| member.name).collect(),
        }
    }

    /// The time at which ages are measured, for a state whose wall clock showed `wall`. An idle queue
    /// applies nothing, so its clock stands still while its oldest job waits.
    pub fn now(&self, wall: WallMs) -> WallMs {
        self.now.max(wall)
    }

    /// The time at which a worker was last heard from: now, if one of its claims waits here or gossip
    /// knows that it is alive.
    pub fn seen_at(&self, worker: &WorkerView, now: WallMs) -> WallMs {
        if self.alive.contains(worker.id.as_str()) && !worker.is_down {
            return now;
        }
        worker.seen_at.max(self.workers.name_seen_at(&worker.id, now)).min(now)
    }
}
