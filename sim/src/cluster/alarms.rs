//! Detects false alarms. A false alarm stops a healthy server or pages an operator, so it violates a run.
//!
//! No random fault justifies `replicas_differ` or `two_clusters`. Overlapping faults can justify `stalled`, if they keep a
//! server from a majority with free disk space for about ten seconds.

use std::time::Duration;

use quorate::node::{Problem, ProblemCode};

use super::Cluster;
use crate::{
    resources::RESERVE_BYTES,
    schedule::{HOSTS, HostIndex},
};

/// The time between two checks, ms.
const CHECK_INTERVAL_MS: u32 = 100;
/// How long a server must be blocked before it may be stalled: from the first of ten samples to the last.
const STALL: Duration = Duration::from_secs(9);
/// How long a server may take to make progress after the last fault has ended.
const RECOVERY: Duration = Duration::from_secs(2);
/// How long servers may list a stall that has ended.
const CLEARING: Duration = Duration::from_secs(5);

/// The recent history of the faults that block one server's progress.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BlockedTime {
    /// The last time that it was blocked.
    blocked_at: Duration,
    /// The last time that it had been unblocked for long enough to make progress.
    progressed_at: Duration,
    /// Until when it may be listed as stalled.
    may_stall_until: Duration,
}

impl BlockedTime {
    fn sample(&mut self, now: Duration, is_blocked: bool) {
        if is_blocked {
            self.blocked_at = now;
        } else if now >= self.blocked_at + RECOVERY {
            self.progressed_at = now;
        }
        if now >= self.progressed_at + STALL {
            self.may_stall_until = now + CLEARING;
        }
    }
}

impl Cluster<'_> {
    /// Checks that a fault justifies each alarm that the hosts have listed since the last check.
    pub(super) fn check_alarms(&mut self) -> Result<(), String> {
        let now = self.elapsed();
        if !now.subsec_millis().is_multiple_of(CHECK_INTERVAL_MS) {
            return Ok(());
        }
        let working = self.working_hosts();
        for place in 0..self.size() {
            let is_blocked = !self.reaches_majority(place, &working);
            self.hosts[place].blocked.sample(now, is_blocked);
        }
        for host in &self.hosts {
            let alarms = std::mem::take(&mut *host.body.alarms.lock().expect("nothing panics"));
            if let Some(alarm) = alarms.iter().find(|alarm| !self.is_justified(alarm)) {
                let (name, code, text) = (host.body.name, alarm.code.as_str(), &alarm.text);
                return Err(format!("{name} raises a false alarm at {now:?}, {code}: {text}"));
            }
        }
        Ok(())
    }

    fn is_justified(&self, alarm: &Problem) -> bool {
        let subject = self.hosts.iter().find(|host| host.body.name == alarm.subject);
        let may_stall = subject.is_some_and(|host| self.elapsed() <= host.blocked.may_stall_until);
        self.expected_alarm == Some(alarm.code) || (alarm.code == ProblemCode::Stalled && may_stall)
    }

    /// The hosts that run and have disk space for the leader's entries.
    fn working_hosts(&self) -> Vec<HostIndex> {
        let state = self.leader().and_then(|leader| self.hosts[leader].state_bytes());
        let works = |place: &HostIndex| {
            let host = &self.hosts[*place];
            host.down_until.is_none()
                && host.taken_until.is_none()
                && host.body.disk.free() >= RESERVE_BYTES / 4
                && !state.is_some_and(|state| host.is_outgrown(state))
        };
        (0..self.size()).filter(works).collect()
    }

    /// Whether a host works, and reaches a working majority of the voters that it knows, in both directions.
    fn reaches_majority(&self, place: HostIndex, working: &[HostIndex]) -> bool {
        let is_linked = |other: HostIndex| {
            [(place, other), (other, place)].iter().all(|link| !self.applied_cuts.contains(link))
        };
        let is_reached = |voter: &&raft::Peer| {
            self.lost.is_none_or(|(_, id)| id != voter.id)
                && working.iter().any(|other| HOSTS[*other] == voter.label && is_linked(*other))
        };
        let has_majority = |raft: &raft::Status, _| {
            raft.voters.iter().filter(is_reached).count() * 2 > raft.voters.len()
        };
        working.contains(&place) && self.inspect(place, has_majority).unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns until when a stall is justified, for a server that is blocked in these seconds of a minute.
    fn may_stall_until(is_blocked: impl Fn(u64) -> bool) -> u64 {
        let mut time = BlockedTime::default();
        (0..60).for_each(|second| time.sample(Duration::from_secs(second), is_blocked(second)));
        time.may_stall_until.as_secs()
    }

    #[test]
    fn only_a_long_fault_justifies_a_stall() {
        assert_eq!(may_stall_until(|second| second % 10 >= 5), 0);
        assert_eq!(may_stall_until(|second| (10..20).contains(&second)), 25);
    }
}
