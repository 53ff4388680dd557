//! Wall clocks that are wrong: after a step on a running host, or from its boot on. Only a minority of the voters has one.
//!
//! The guarantees exclude one case. A server that boots without a majority's agreement, while a clock is behind, stamps its
//! entries late. If it stops again before the agreement, the next leader counts the difference as part of the outage, and delays
//! that began in between end early. So only the quiet start of a plan has a boot with a clock that is behind
//! ([`crate::schedule::plan`]), and a clock that has stepped back is corrected before any host starts.

use std::time::Duration;

use super::Cluster;
use crate::{
    conditions::{BOOTS_AHEAD, BOOTS_BEHIND, LEADERS_BOOTED_WRONG, LEADERS_STEPPED},
    schedule::{HOSTS, HostIndex},
};

/// How long a host is down before it boots with a wrong clock.
const DOWNTIME: Duration = Duration::from_millis(500);
/// How much later the rest of a bare majority starts after an outage, so that a host with a wrong clock often leads.
const HEAD_START: Duration = Duration::from_millis(300);
/// How long the clocks stay wrong after the last host has started: longer than the time between two comparisons.
const UNTIL_CORRECTED: Duration = Duration::from_millis(1_500);

/// The wall clocks that are wrong now.
pub(super) struct WrongClocks {
    hosts: Vec<HostIndex>,
    offset_ms: i64,
    until: Duration,
    /// Whether the fault is a step on a running host. Otherwise the hosts are to boot with these clocks.
    is_step: bool,
    /// Those that have booted with the wrong clock, and haven't led since.
    booted: Vec<HostIndex>,
}

impl Cluster<'_> {
    /// Steps the wall clock of a host, and steps it back after a while.
    pub(super) fn step_clock(&mut self, place: HostIndex, offset_ms: i64, lasts: Duration) {
        self.counts.jumps += 1;
        if self.leader() == Some(place) {
            self.recorder.count(LEADERS_STEPPED);
        }
        self.set_wrong_clocks(vec![place], offset_ms, lasts, true);
    }

    /// Cuts the power of a host, which then boots with a wrong clock.
    pub(super) fn boot_with_wrong_clock(
        &mut self,
        place: HostIndex,
        offset_ms: i64,
        lasts: Duration,
    ) {
        self.cut_power(place, DOWNTIME);
        self.set_wrong_clocks(vec![place], offset_ms, DOWNTIME + lasts + UNTIL_CORRECTED, false);
    }

    /// Cuts the power of all hosts. A minority boots first, with the same wrong clock, and then the rest of a bare majority.
    /// The others are `late`.
    pub(super) fn outage_with_wrong_clocks(&mut self, offset_ms: i64, late: Duration) {
        let size = self.size();
        let minority = (self.hosts[0].body.config.founders - 1) / 2;
        // The leader has the longest log, so it can win the next election.
        let first = self.leader().unwrap_or(0);
        let mut order: Vec<HostIndex> = (0..size).map(|rank| (first + rank) % size).collect();

        let longest_downtime = DOWNTIME + HEAD_START + late;
        for (rank, place) in order.iter().enumerate() {
            let downtime = if rank < minority {
                DOWNTIME
            } else if rank <= size / 2 {
                DOWNTIME + HEAD_START
            } else {
                longest_downtime
            };
            self.cut_power(*place, downtime);
        }

        order.truncate(minority);
        self.set_wrong_clocks(order, offset_ms, longest_downtime + UNTIL_CORRECTED, false);
    }

    /// Must be called before a host starts.
    pub(super) fn prepare_clocks_for_boot(&mut self, place: HostIndex) {
        let Some(wrong) = &mut self.wrong_clocks else { return };
        if wrong.is_step && wrong.offset_ms < 0 {
            self.correct_clocks();
        } else if wrong.hosts.contains(&place) {
            wrong.booted.push(place);
            self.recorder.count(if wrong.offset_ms < 0 { BOOTS_BEHIND } else { BOOTS_AHEAD });
        }
    }

    /// Counts a leader that has booted with a wrong clock, and corrects the clocks when their fault is over.
    pub(super) fn watch_wrong_clocks(&mut self) {
        let Some(mut wrong) = self.wrong_clocks.take() else { return };
        if self.leader().is_some_and(|leader| wrong.booted.contains(&leader)) {
            wrong.booted.clear();
            self.recorder.count(LEADERS_BOOTED_WRONG);
        }

        let is_over = wrong.until <= self.elapsed();
        self.wrong_clocks = Some(wrong);
        if is_over {
            self.correct_clocks();
        }
    }

    pub(super) fn correct_clocks(&mut self) {
        let Some(wrong) = self.wrong_clocks.take() else { return };
        for place in wrong.hosts {
            self.note(&format!("the wall clock of {} is corrected", HOSTS[place]));
            self.hosts[place].body.clock.jump(0);
        }
    }

    fn set_wrong_clocks(
        &mut self,
        hosts: Vec<HostIndex>,
        offset_ms: i64,
        lasts: Duration,
        is_step: bool,
    ) {
        self.correct_clocks();
        for place in &hosts {
            self.note(&format!("the wall clock of {} is off by {offset_ms} ms", HOSTS[*place]));
            self.hosts[*place].body.clock.jump(offset_ms);
        }

        let until = self.elapsed() + lasts;
        let booted = Vec::new();
        self.wrong_clocks = Some(WrongClocks { hosts, offset_ms, until, is_step, booted });
    }
}
