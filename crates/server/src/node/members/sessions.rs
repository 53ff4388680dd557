//! What each node knows about the sessions of command workers: whether gossip sees them, and when each last requested
//! something.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use raft::Replica;
use state::{Claim, Command, LeaseRef, State, WorkerId};

use super::{Gossip, MemberState};
use crate::node::{common::Clock, local_state::Machine, peers::SessionDownVote};

/// The most workers whose last request is remembered.
const WORKERS_MAX: usize = 100_000;

/// The sessions of command workers, as this node knows them.
#[derive(Debug)]
pub(crate) struct WorkerSessions {
    clock: Arc<dyn Clock>,
    replica: Replica<Machine>,
    gossip: Option<Gossip>,
    last_requests: SessionLastSeenTimes,
}

impl WorkerSessions {
    /// Without gossip, no session is ever seen as down.
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        replica: Replica<Machine>,
        gossip: Option<Gossip>,
    ) -> Self {
        Self { clock, replica, gossip, last_requests: SessionLastSeenTimes::default() }
    }

    /// Notes that the worker of a client's claim is alive.
    pub(crate) fn record_claim(&self, claim: &Claim) {
        if let Some(session) = claim.session {
            self.last_requests.record(&claim.worker, session, self.clock.wall_ms());
        }
    }

    /// Notes that the holders of these commands' tokens are alive.
    pub(crate) fn record_holders(&self, commands: &[Command]) {
        if self.gossip.is_none() {
            return;
        }
        if commands.iter().flat_map(Command::leases).next().is_none() {
            return;
        }
        let holders: BTreeSet<_> = self.replica.read_machine(|machine| {
            let state = machine.state();
            let named = commands.iter().flat_map(|command| visible_leases(state, command));
            named.filter_map(|lease| state.session_under(lease)).collect()
        });
        for (worker, session) in holders {
            self.last_requests.record(&worker, session, self.clock.wall_ms());
        }
    }

    /// Notes that this session has called some node within the last `within`.
    pub(crate) fn record_contact(&self, worker: &WorkerId, session: u64, within: Duration) {
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        self.last_requests.record(worker, session, self.clock.wall_ms().saturating_sub(within_ms));
    }

    /// This node's view of a worker's session; `None` if its gossip doesn't know the session.
    pub(crate) fn verdict_on(&self, worker: &WorkerId, session: u64) -> Option<SessionDownVote> {
        let mut members = self.gossip.as_ref()?.workers().into_iter();
        let member = members.find(|worker_member| {
            worker_member.name == worker.as_str() && worker_member.session == session
        })?;
        Some(if member.state != MemberState::Down {
            SessionDownVote::NotDown
        } else if self.last_requests.has_request_since(worker, session, member.since_wall_ms) {
            SessionDownVote::Asked
        } else {
            SessionDownVote::Down
        })
    }
}

/// The tokens in a holder's call whose jobs exist for the caller. Fencing tokens can be guessed, so the others are no sign of life.
pub(crate) fn visible_leases<'call>(
    state: &'call State,
    command: &'call Command,
) -> impl Iterator<Item = &'call LeaseRef> {
    command.leases().filter(move |lease| {
        let Command::Restricted(within) = command else { return true };
        let queue = state.outline(&lease.job).and_then(|job| job.queue);
        queue.is_some_and(|queue| within.restriction.has(&queue))
    })
}

/// The time at which each worker's session last requested something from this node, or responded to a check, by this
/// node's wall clock. Requests that another node forwards don't count: that node has noted them itself, and may
/// repeat them to a new leader long after the worker has died.
#[derive(Debug, Default)]
struct SessionLastSeenTimes(Mutex<BTreeMap<WorkerId, (u64, u64)>>);

impl SessionLastSeenTimes {
    /// Notes a request of this session.
    fn record(&self, worker: &WorkerId, session: u64, now_ms: u64) {
        let mut requests = self.0.lock().expect("nothing panics while the requests are locked");
        if let Some(last) = requests.get_mut(worker) {
            *last = (session, if last.0 == session { last.1.max(now_ms) } else { now_ms });
            return;
        }
        if requests.len() >= WORKERS_MAX {
            // Forgets the workers that have been silent for longest. A request that is older than its
            // session's end says nothing anyway.
            let newest = requests.values().map(|last| last.1).max().unwrap_or(now_ms);
            let oldest = requests.values().map(|last| last.1).min().unwrap_or(now_ms);
            requests.retain(|_, last| last.1 > oldest + (newest - oldest) / 2);
        }
        requests.insert(worker.clone(), (session, now_ms));
    }

    /// Whether this session has requested something since `since_ms`.
    fn has_request_since(&self, worker: &WorkerId, session: u64, since_ms: u64) -> bool {
        let requests = self.0.lock().expect("nothing panics while the requests are locked");
        requests
            .get(worker)
            .is_some_and(|(seen_session, at_ms)| *seen_session == session && *at_ms > since_ms)
    }
}

#[cfg(test)]
impl WorkerSessions {
    /// Whether this session has ever requested something from this node.
    pub(crate) fn has_seen(&self, worker: &WorkerId, session: u64) -> bool {
        self.last_requests.has_request_since(worker, session, 0)
    }
}

#[cfg(test)]
mod tests {
    use state::{Add, HeartbeatItem, NewJob};

    use super::*;
    use crate::node::samples::{
        complete, entry, heartbeat, holding, new_job, queue, reach, worker,
    };

    #[test]
    fn a_token_of_a_job_out_of_reach_is_no_sign_of_life() {
        let mut state = State::default();
        let jobs = ["a", "b"].map(|name| NewJob { queue: queue(name), ..new_job(name) }).into();
        state.apply(entry(1, vec![Command::Add(Add { jobs })]));
        let count = |command: Command| visible_leases(&state, &command).count();
        assert_eq!(count(heartbeat("b", 1)), 1);
        assert_eq!(count(reach().limit(heartbeat("a", 1))), 1);
        assert_eq!(count(reach().limit(heartbeat("b", 1))), 0);
        assert_eq!(count(reach().limit(complete("b", 1))), 0);
    }

    #[test]
    fn only_a_later_request_of_the_same_session_objects() {
        let requests = SessionLastSeenTimes::default();
        requests.record(&worker("w"), 7, 1_000);
        requests.record(&worker("w"), 7, 500);
        assert!(requests.has_request_since(&worker("w"), 7, 999));
        assert!(!requests.has_request_since(&worker("w"), 7, 1_000));
        assert!(!requests.has_request_since(&worker("w"), 8, 0));
        assert!(!requests.has_request_since(&worker("v"), 7, 0));
    }

    #[test]
    fn the_list_of_workers_is_bounded() {
        let requests = SessionLastSeenTimes::default();
        for number in 0..=WORKERS_MAX {
            requests.record(&worker(&format!("w{number}")), 1, number as u64);
        }
        let kept = requests.0.lock().unwrap();
        assert!(kept.len() <= WORKERS_MAX / 2 + 1);
        assert!(kept.contains_key(&worker(&format!("w{WORKERS_MAX}"))));
    }

    // The job of a heartbeat's first token may have ended while the others are still held.
    #[test]
    fn every_token_of_a_heartbeat_names_its_holder() {
        let Command::Heartbeat(mut beats) = heartbeat("a", 1) else { unreachable!() };
        let second = HeartbeatItem { lease: holding("b", 2), lease_ms: None, progress: None };
        beats.items.push(second);
        let named = |command: &Command| command.leases().cloned().collect::<Vec<_>>();
        let both = [holding("a", 1), holding("b", 2)];
        assert_eq!(named(&Command::Heartbeat(beats)), both);
        assert_eq!(named(&complete("a", 1)), [holding("a", 1)]);
    }
}
