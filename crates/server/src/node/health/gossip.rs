//! Detects lasting gossip problems: voters that respond over TCP but not over UDP, datagrams that this node can't
//! open because their key or cluster differs, and datagrams that it drops because of a wrong clock.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::HealthMonitor;
use crate::node::members::{Gossip, MemberState};

/// How often to look.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A problem is reported once it has lasted this long. A restarted server makes contact far sooner, and a server that
/// knows no other member sends to the others every 15 seconds.
const LASTS: Duration = Duration::from_mins(1);

/// The gossip problems that have lasted for a minute.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GossipProblems {
    /// The voters that respond over TCP but not by gossip.
    pub(crate) unreachable_by_udp: Vec<String>,
    /// Whether datagrams arrive that this node can't open.
    pub(crate) has_unopened: bool,
    /// Whether datagrams arrive whose time is too far from this node's clock.
    pub(crate) has_stale: bool,
}

/// Compares which voters this node reaches over TCP and by gossip.
#[derive(Debug)]
pub(crate) struct GossipMonitor {
    health: Arc<HealthMonitor>,
    gossip: Gossip,
    problems: Mutex<GossipProblems>,
}

impl GossipMonitor {
    pub(crate) fn new(health: Arc<HealthMonitor>, gossip: Gossip) -> Self {
        Self { health, gossip, problems: Mutex::default() }
    }

    /// The problems at the last check.
    pub(crate) fn problems(&self) -> GossipProblems {
        self.problems.lock().expect("nothing panics while the faults are locked").clone()
    }

    /// Looks again and again until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut history = GossipProblemTimers::default();
        loop {
            let metrics = self.gossip.metrics();
            let problems = history.next(
                self.unreachable_by_udp(),
                metrics.unopened(),
                metrics.stale(),
                Instant::now(),
            );
            *self.problems.lock().expect("nothing panics while the faults are locked") = problems;
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// The voters that respond over TCP now but are no living members.
    fn unreachable_by_udp(&self) -> Vec<String> {
        let members = self.gossip.members();
        let is_heard = |label: &str| {
            members.iter().any(|member| member.name == label && member.state != MemberState::Down)
        };
        let voters = self.health.peers.voters().into_iter();
        let responses = voters.filter(|peer| {
            self.health.get(peer.id).is_some_and(|record| record.recent_report().is_some())
        });
        responses.map(|peer| peer.label).filter(|label| !is_heard(label)).collect()
    }
}

/// The time since which each problem has lasted.
#[derive(Debug, Default)]
struct GossipProblemTimers {
    unreachable_by_udp: BTreeMap<String, Instant>,
    unopened: DroppedDatagrams,
    stale: DroppedDatagrams,
}

impl GossipProblemTimers {
    fn next(
        &mut self,
        unreachable_by_udp: Vec<String>,
        unopened: u64,
        stale: u64,
        now: Instant,
    ) -> GossipProblems {
        self.unreachable_by_udp.retain(|label, _| unreachable_by_udp.contains(label));
        for label in unreachable_by_udp {
            self.unreachable_by_udp.entry(label).or_insert(now);
        }
        let lasting = self.unreachable_by_udp.iter().filter(|(_, since)| now - **since >= LASTS);
        GossipProblems {
            unreachable_by_udp: lasting.map(|(label, _)| label.clone()).collect(),
            has_unopened: self.unopened.last(unopened, now),
            has_stale: self.stale.last(stale, now),
        }
    }
}

/// The datagrams that were dropped for one reason.
#[derive(Debug, Default)]
struct DroppedDatagrams {
    count: u64,
    /// The first and the last time at which there were more.
    at: Option<(Instant, Instant)>,
}

impl DroppedDatagrams {
    /// Notes their number, and returns whether it has been growing for a minute.
    fn last(&mut self, count: u64, now: Instant) -> bool {
        self.at = self.at.filter(|(_, last)| now - *last < LASTS);
        if count > self.count {
            self.at = Some((self.at.map_or(now, |(first, _)| first), now));
        }
        self.count = count;
        self.at.is_some_and(|(first, last)| last - first >= LASTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Situation: a voter restarts, and another one sends with a wrong key for a while. Claim: only a problem that lasts for a
    // minute is reported, and it ends with its cause.
    #[test]
    fn only_a_problem_that_lasts_is_reported() {
        let (start, mut history) = (Instant::now(), GossipProblemTimers::default());
        let mut at = |second, unreachable_by_udp: &[&str], unopened| {
            let unreachable_by_udp =
                unreachable_by_udp.iter().map(|label| (*label).to_owned()).collect();
            let problems =
                history.next(unreachable_by_udp, unopened, 0, start + Duration::from_secs(second));
            (problems.unreachable_by_udp.join(" "), problems.has_unopened)
        };
        let none = (String::new(), false);
        assert_eq!(at(0, &["n2"], 3), none);
        assert_eq!(at(30, &[], 3), none);
        assert_eq!(at(60, &["n2"], 3), none, "it responded meanwhile");
        assert_eq!(at(90, &["n2", "n3"], 4), none);
        assert_eq!(at(120, &["n2", "n3"], 5), ("n2".to_owned(), false));
        assert_eq!(at(150, &["n3"], 6), ("n3".to_owned(), true));
        assert_eq!(at(200, &[], 6), (String::new(), true));
        assert_eq!(at(210, &[], 6), none);
    }
}
