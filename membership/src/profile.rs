//! The timers of SWIM, by the distance between members and their number.

use std::{
    num::{NonZeroU8, NonZeroUsize},
    time::Duration,
};

use foca::{Config, PeriodicParams};

/// The largest datagram before sealing, bytes, both sent and received. Sealing adds 50. The total of
/// 1400 fits through every path without fragmentation (RFC 8085 §3.2).
pub(crate) const PACKET_BYTES_MAX: usize = 1350;

/// The timers that members use to detect failures. All members of a cluster must have the same profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimingProfile {
    /// All members on one machine, for tests and trials.
    Local,
    /// Up to about 50 members in one data centre.
    Lan,
    /// More than 50 members, or members that are farther apart.
    Wan,
}

/// The timers of a profile.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_field_names, reason = "a bare number says its unit")]
pub(crate) struct ProbeTiming {
    /// The time between two probes by a member, ms. A probe fails if it isn't answered before the next.
    pub(crate) period_ms: u64,
    /// The time to wait for a response before other members are asked to probe too, ms.
    pub(crate) rtt_ms: u64,
    /// The time from a failed probe until the member is declared down, unless it refutes, ms. Clusters
    /// of more than 50 members wait longer.
    pub(crate) suspicion_ms: u64,
    /// The time between two rounds of gossip, ms.
    pub(crate) gossip_ms: u64,
}

impl TimingProfile {
    /// The profile's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Lan => "lan",
            Self::Wan => "wan",
        }
    }

    /// Returns the profile with this name, or `None` if the name is unknown.
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Local, Self::Lan, Self::Wan].into_iter().find(|profile| profile.as_str() == name)
    }

    pub(crate) fn timers(self) -> ProbeTiming {
        let (period_ms, rtt_ms, suspicion_ms, gossip_ms) = match self {
            Self::Local => (50, 20, 200, 25),
            Self::Lan => (100, 40, 300, 50),
            Self::Wan => (1000, 300, 4000, 200),
        };
        ProbeTiming { period_ms, rtt_ms, suspicion_ms, gossip_ms }
    }

    /// Returns foca's configuration for a cluster of `members` members. The values that depend on their
    /// number may change while foca runs.
    pub(crate) fn config(self, members: usize) -> Config {
        let timers = self.timers();
        let every = |ms, members| {
            Some(PeriodicParams {
                frequency: Duration::from_millis(ms),
                num_members: count(members),
            })
        };
        Config {
            probe_period: Duration::from_millis(timers.period_ms),
            probe_rtt: Duration::from_millis(timers.rtt_ms),
            num_indirect_probes: count(3),
            max_transmissions: transmissions(members),
            suspect_to_down_after: suspicion(timers, members),
            // foca checks every remembered address for each datagram, so the dead are forgotten after an
            // hour. Later, only the seeds reunite a partition (`seeds.rs`).
            remove_down_after: Some(Duration::from_hours(1)),
            max_packet_size: count(PACKET_BYTES_MAX),
            // Without these three settings, the two sides of a healed partition never speak again.
            notify_down_members: true,
            periodic_announce: every(10_000, 1),
            periodic_announce_to_down_members: every(2_000, 3),
            periodic_gossip: every(timers.gossip_ms, 3),
        }
    }
}

/// Returns how long a suspicion lasts. The rumour has to reach the suspected member, and its refutation
/// all others. Each takes a number of rounds that grows with the logarithm of the number of members
/// (SWIM §4.2).
fn suspicion(timers: ProbeTiming, members: usize) -> Duration {
    let rounds = |members: usize| u64::from(members.max(2).next_power_of_two().ilog2());
    let usual = rounds(50);
    Duration::from_millis(timers.suspicion_ms * rounds(members).max(usual) / usual)
}

/// Returns how many times a rumour is transmitted. λ·log(n) transmissions reach all members (SWIM §4.1).
/// As in memberlist, λ is 4 with the decimal logarithm. The minimum is 10, which small clusters can
/// afford and lossy networks need.
fn transmissions(members: usize) -> NonZeroU8 {
    let digits = members.max(1).ilog10() + 1;
    let transmissions = u8::try_from(4 * digits).unwrap_or(u8::MAX);
    NonZeroU8::new(transmissions.max(10)).expect("10 is not 0")
}

fn count(number: usize) -> NonZeroUsize {
    NonZeroUsize::new(number).expect("the numbers above are not 0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suspicion_timeout_grows_with_the_number_of_members() {
        let suspicion_ms =
            |members| TimingProfile::Lan.config(members).suspect_to_down_after.as_millis();
        assert_eq!([1, 5, 50, 64].map(suspicion_ms), [300; 4]);
        assert_eq!([100, 1_000, 10_000].map(suspicion_ms), [350, 500, 700]);
        let transmissions = |members| TimingProfile::Lan.config(members).max_transmissions.get();
        assert_eq!([1, 5, 50, 100, 1_000].map(transmissions), [10, 10, 10, 12, 16]);
    }

    #[test]
    fn a_direct_and_an_indirect_probe_fit_into_a_period() {
        for profile in [TimingProfile::Local, TimingProfile::Lan, TimingProfile::Wan] {
            let timers = profile.timers();
            assert!(2 * timers.rtt_ms < timers.period_ms, "{profile:?}");
            assert!(timers.suspicion_ms >= 3 * timers.period_ms, "{profile:?}");
        }
    }
}
