//! Compares the voters' wall clocks, from which [`AgreedClock`] derives the present (guarantees, rule 4). A voter whose clock is
//! more than a second from the median of the voters' clocks doesn't lead, and says so until its clock is fixed.

use std::{sync::Arc, time::Duration};

use raft::{Peer, Replica};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::HealthMonitor;
use crate::node::{
    common::{AGREE_MS, AgreedClock, Clock as _, Reading, whole_ms},
    local_state::Machine,
    peers::{PeerClient, Request, Response},
    shared::Shared,
};

/// A voter whose clock is further than this from the median doesn't lead, ms.
const ASIDE_MS: u64 = AGREE_MS;
/// A voter that doesn't lead because of its clock may lead again once the clock is at most this far from the
/// median, ms. This limit is lower, because a clock on the edge must not cost an election each second.
const BACK_MS: u64 = 500;
const _: () = assert!(BACK_MS < ASIDE_MS);
/// How often the clocks are compared.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time for a response. A later response says too little about the clock: half of this time is far below
/// [`ASIDE_MS`].
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(200);
/// The time between two log messages about the same problem.
const REMINDER: Duration = Duration::from_mins(1);

/// The difference between this node's wall clock and the voters' clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClockSkew {
    /// How far it is ahead of the median of the clocks that were reported, its own included, ms; `None` if no other
    /// voter's clock is known.
    pub ahead_ms: Option<i64>,
    /// Whether this node doesn't lead because of its clock.
    pub is_aside: bool,
}

impl ClockSkew {
    /// Decides again whether this node may lead. `others` has how far each other voter's clock is ahead of this
    /// clock, ms; `None` if that voter didn't respond. With an even number of clocks there are two medians, and the nearer
    /// median counts: if two clocks disagree, nobody can say which is wrong, and one voter has to lead. The median
    /// is that of all voters' clocks. While the unknown clocks could put it on either side of the limit,
    /// the earlier decision stays.
    fn reevaluated(self, others: &[Option<i64>]) -> Self {
        let offsets: Vec<i64> = others.iter().flatten().copied().collect();
        let with_unreachable_by_udp = |clock: i64| {
            let all = others.iter().map(move |offset| offset.unwrap_or(clock));
            nearest_median(all.chain([0]).collect())
        };
        let (least, greatest) =
            (with_unreachable_by_udp(i64::MIN), with_unreachable_by_udp(i64::MAX));
        let limit = if self.is_aside { BACK_MS } else { ASIDE_MS };
        let is_far = |median: i64| median.unsigned_abs() > limit;
        let is_one_side = least.signum() == greatest.signum();
        let verdict = match (is_far(least), is_far(greatest)) {
            (true, true) if is_one_side => Some(true),
            (false, false) => Some(false),
            _ => None,
        };
        let ahead_ms = match verdict {
            // The value on which the earlier decision rests.
            None if self.is_aside => self.ahead_ms,
            None | Some(_) if offsets.is_empty() && !others.is_empty() => None,
            None | Some(_) => {
                Some(nearest_median(offsets.into_iter().chain([0]).collect()).saturating_neg())
            }
        };
        Self { ahead_ms, is_aside: verdict.unwrap_or(self.is_aside) }
    }
}

/// How far the present of another leader may be behind this node's, ms. `others` is as in [`ClockSkew::reevaluated`], and
/// `present_ms` is how far the present is ahead of this machine's clock. A leader uses its own clock only if that agrees with the
/// others, and an unknown clock may be just close enough.
fn former_leader_lag_ms(others: &[Option<i64>], present_ms: i64) -> u64 {
    let median_ms = nearest_median(others.iter().flatten().copied().chain([0]).collect());
    let least_ms = median_ms.min(present_ms).saturating_sub_unsigned(AGREE_MS);
    let clocks = others.iter().chain([&Some(0)]);
    let slowest_ms = clocks.map(|clock| clock.unwrap_or(least_ms).max(least_ms)).min();
    slowest_ms.map_or(0, |slowest_ms| present_ms.abs_diff(slowest_ms.min(present_ms)))
}

/// The median of these clocks; of two medians, the nearer to 0.
fn nearest_median(mut clocks: Vec<i64>) -> i64 {
    clocks.sort_unstable();
    let medians = [clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]];
    medians.into_iter().min_by_key(|median| median.unsigned_abs()).unwrap_or(0)
}

/// Asks the voters for their wall clocks.
#[derive(Debug)]
pub(super) struct ClockSkewMonitor {
    clock: Arc<AgreedClock>,
    replica: Replica<Machine>,
    peers: PeerClient,
    health: Arc<HealthMonitor>,
}

impl ClockSkewMonitor {
    pub(super) fn new(shared: &Shared, health: Arc<HealthMonitor>) -> Arc<Self> {
        let Shared { agreed_clock: clock, replica, peers, .. } = shared.clone();
        Arc::new(Self { clock, replica, peers, health })
    }

    /// Compares the clocks once per second and whenever a caller waits for it. Keeps this node from leading while its
    /// own clock is far off.
    pub(super) async fn watch(self: Arc<Self>) {
        let mut reminded_at: Option<Instant> = None;
        let mut status = self.replica.status();
        loop {
            status.mark_unchanged();
            let before = self.health.wall_clock();
            let now = self.compare(before).await;
            self.replica.pause_candidacy(now.is_aside);
            if now.is_aside {
                if reminded_at.is_none_or(|at| at.elapsed() >= REMINDER) {
                    reminded_at = Some(Instant::now());
                    let ahead_ms = now.ahead_ms;
                    tracing::error!(
                        ahead_ms,
                        "this machine's wall clock is more than a second off the other voters' clocks, so this node \
                         doesn't lead; correct the clock"
                    );
                }
            } else if before.is_aside {
                reminded_at = None;
                tracing::info!("this machine's wall clock agrees with the other voters' again");
            }
            tokio::select! {
                biased;
                () = self.health.wait_for_clock_request() => {}
                () = next_comparison(&mut status, self.clock.is_known()) => {}
            }
        }
    }

    /// Compares the clocks once, and updates the present.
    async fn compare(self: &Arc<Self>, before: ClockSkew) -> ClockSkew {
        // All differences refer to this reading, so a jump during the comparison can't distort them.
        let own = self.clock.read_machine();
        let Some(others) = self.others(own).await else {
            let skew = ClockSkew { ahead_ms: None, ..before };
            self.health.store_clock_comparison(skew, AGREE_MS);
            return skew;
        };
        self.clock.compare(own, &others);
        if self.clock.is_known() && !self.clock.is_agreed() {
            // The slower clock may be the wrong one, and the leader may know better.
            self.clock.record_passed(self.replica.read_machine(|machine| machine.state().wall().0));
        }

        let present_ms = difference_ms(self.clock.wall_ms(), own.at(self.clock.monotonic_ms()));
        let skew = before.reevaluated(&others);
        self.health.store_clock_comparison(skew, former_leader_lag_ms(&others, present_ms));
        skew
    }

    /// See [`ClockSkew::reevaluated`]; `None` if this node isn't a voter.
    async fn others(self: &Arc<Self>, own: Reading) -> Option<Vec<Option<i64>>> {
        let status = self.replica.status().borrow().clone();
        let me = status.me.id;
        status.voters.iter().find(|voter| voter.id == me)?;
        let mut requests = JoinSet::new();
        for voter in status.voters.into_iter().filter(|voter| voter.id != me) {
            let this = Arc::clone(self);
            requests.spawn(async move {
                let ahead_ms = this.ahead_of(own, &voter).await;
                this.health.record_clock(voter.id, ahead_ms);
                ahead_ms
            });
        }
        Some(requests.join_all().await)
    }

    async fn ahead_of(&self, own: Reading, voter: &Peer) -> Option<i64> {
        let (asked_ms, asked_at) = (own.at(self.clock.monotonic_ms()), Instant::now());
        let response =
            self.peers.send_request(voter, Request::WallClock.encode(), RESPONSE_TIMEOUT).await;
        let round_trip = asked_at.elapsed();
        let Ok(Response::WallClock { wall_ms }) = response else { return None };
        let mine_ms = asked_ms.saturating_add(whole_ms(round_trip / 2));
        Some(difference_ms(wall_ms, mine_ms))
    }
}

/// Waits until the clocks are compared again. A node that doesn't know the present compares as soon as it becomes a voter or
/// finds a leader. Otherwise it might have to do so in a failover, and wait for the response of the leader that hangs.
async fn next_comparison(status: &mut watch::Receiver<raft::Status>, knows_present: bool) {
    tokio::select! {
        biased;
        Ok(()) = status.changed(), if !knows_present => {}
        () = sleep(CHECK_INTERVAL) => {}
    }
}

fn difference_ms(later_ms: u64, earlier_ms: u64) -> i64 {
    later_ms.checked_signed_diff(earlier_ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(others: &[i64]) -> ClockSkew {
        ClockSkew::default().reevaluated(&heard(others))
    }

    fn heard(others: &[i64]) -> Vec<Option<i64>> {
        others.iter().copied().map(Some).collect()
    }

    #[test]
    fn only_a_clock_far_from_the_median_does_not_lead() {
        assert_eq!(judged(&[-5_000, -5_010]), ClockSkew { ahead_ms: Some(5_000), is_aside: true });
        assert_eq!(judged(&[5_000, 10]), ClockSkew { ahead_ms: Some(-10), is_aside: false });
        assert_eq!(judged(&[4_990, -10]), ClockSkew { ahead_ms: Some(0), is_aside: false });
    }

    #[test]
    fn of_two_clocks_that_disagree_either_may_lead() {
        assert_eq!(judged(&[60_000]), ClockSkew { ahead_ms: Some(0), is_aside: false });
        assert_eq!(judged(&[-60_000]), ClockSkew { ahead_ms: Some(0), is_aside: false });
    }

    #[test]
    fn a_second_is_near_enough_and_more_is_not() {
        assert!(!judged(&[1_000, 1_000]).is_aside);
        assert!(judged(&[1_001, 1_001]).is_aside);
        assert!(judged(&[-1_001, -1_001]).is_aside);
    }

    #[test]
    fn a_corrected_clock_must_be_close_to_lead_again() {
        let aside = judged(&[2_000, 2_000]);
        assert!(aside.reevaluated(&heard(&[501, 501])).is_aside);
        assert!(!aside.reevaluated(&heard(&[500, 500])).is_aside);
    }

    #[test]
    fn a_node_that_hears_nobody_keeps_its_verdict() {
        let aside = judged(&[2_000, 2_000]);
        assert!(aside.reevaluated(&[None, None]).is_aside);
        assert_eq!(ClockSkew::default().reevaluated(&[None, None]), ClockSkew::default());
    }

    // Situation: some voters' clocks are unknown. Claim: the decision only changes if it would change whatever
    // these clocks show.
    #[test]
    fn clocks_that_were_not_heard_may_be_on_either_side() {
        let fine = ClockSkew::default();
        assert!(
            !fine.reevaluated(&[Some(60_000), None]).is_aside,
            "the third may agree with this one"
        );
        let two_of_five = [Some(60_000), Some(60_000), None, None];
        assert!(!fine.reevaluated(&two_of_five).is_aside, "two more may agree with this one");
        let three_of_five = [Some(60_000), Some(60_000), Some(60_000), None];
        assert!(fine.reevaluated(&three_of_five).is_aside, "three of five are a majority");
        assert!(!fine.reevaluated(&[Some(60_000), Some(-60_000), None]).is_aside);
        let aside = judged(&[60_000, 60_000]);
        assert_eq!(aside.reevaluated(&[Some(60_000), None]), aside, "nothing speaks for this one");
        assert_eq!(
            aside.reevaluated(&[Some(100), None]),
            ClockSkew { ahead_ms: Some(0), is_aside: false },
            "two of three agree"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_lacks_the_present_compares_when_its_status_changes() {
        let (sender, mut status) = watch::channel(raft::Status::default());
        for (knows_present, expected) in [(false, Duration::ZERO), (true, CHECK_INTERVAL)] {
            sender.send_modify(|status| status.term += 1);
            let began = Instant::now();
            next_comparison(&mut status, knows_present).await;
            assert_eq!(began.elapsed(), expected);
        }
    }

    #[test]
    fn the_only_voter_has_the_right_time() {
        assert_eq!(judged(&[]), ClockSkew { ahead_ms: Some(0), is_aside: false });
    }

    #[test]
    fn a_former_leader_was_at_most_a_second_behind_the_median() {
        assert_eq!(former_leader_lag_ms(&heard(&[-300, 200]), 0), 300);
        assert_eq!(former_leader_lag_ms(&heard(&[100, 200]), 0), 0);
        assert_eq!(former_leader_lag_ms(&[Some(-300), None], 0), 1_000, "it didn't respond");
        assert_eq!(former_leader_lag_ms(&heard(&[-3_600_000, 10]), 0), 1_000, "it can't have led");
        assert_eq!(former_leader_lag_ms(&[Some(-3_600_000), None], -3_600_000), 1_000);
        assert_eq!(former_leader_lag_ms(&[], 0), 0, "the only voter");
    }

    #[test]
    fn a_clock_beyond_reason_is_far_off_and_no_overflow() {
        assert!(judged(&[i64::MIN, i64::MIN]).is_aside);
        assert!(judged(&[i64::MAX, i64::MAX]).is_aside);
    }
}
