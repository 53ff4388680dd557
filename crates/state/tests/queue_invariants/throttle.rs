//! Rates and pauses, as the receiver of the jobs' calls experiences them (S28).

use state::{Token, Version};

/// By how much a start may count longer than its period, ms: a 32nd of the longest period of a history.
const SLACK_MS: u64 = 63;
/// The longest time that the first job after a worker's pause runs alone, ms.
const PROBE_MS_MAX: u64 = 1000;

/// The limits of a queue, or of its share.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    rate: Option<(u32, u64)>,
    /// The starts since the rate was set, except those whose jobs were released unstarted.
    starts: Vec<Start>,
    /// Before log version 10, a period begins with its first start.
    period_start: u64,
    /// A share's pause, or a queue's pause without an end.
    pub(crate) paused_until: u64,
    /// A queue's timed pause, or the time for which its probe runs alone.
    timed_until: u64,
    probe_ms: Option<u64>,
}

#[derive(Debug)]
struct Start {
    token: Token,
    at: u64,
    cost: u32,
    /// Whether its period has ended. A longer period may count it again, but doesn't have to.
    is_over: bool,
}

impl Throttle {
    pub(crate) fn set_rate(&mut self, rate: Option<(u32, u64)>, now: u64, version: Version) {
        self.pass_time(now, version);
        self.rate = rate;
        self.pass_time(now, version);
    }

    fn pass_time(&mut self, now: u64, version: Version) {
        let Some((_, period_ms)) = self.rate else { return self.starts.clear() };
        if version >= Version::TENTH {
            for start in &mut self.starts {
                start.is_over |= start.at + period_ms <= now;
            }
        } else if self.starts.is_empty() || self.period_start + period_ms <= now {
            self.period_start = now;
            self.starts.clear();
        }
    }

    pub(crate) fn has_rate(&self) -> bool {
        self.rate.is_some()
    }

    /// Notes a timed pause of a queue. After a worker's pause, one job starts alone.
    pub(crate) fn pause_queue(&mut self, ms: u64, now: u64, is_by_worker: bool) {
        self.timed_until = self.timed_until.max(now + ms);
        if is_by_worker {
            self.probe_ms = Some(ms.min(PROBE_MS_MAX));
        }
    }

    pub(crate) fn awaits_probe(&self) -> bool {
        self.probe_ms.is_some()
    }

    pub(crate) fn resume_queue(&mut self) {
        self.paused_until = 0;
        self.timed_until = 0;
        self.probe_ms = None;
    }

    /// A resumed share also has its whole rate again.
    pub(crate) fn resume_share(&mut self) {
        self.paused_until = 0;
        self.starts.clear();
    }

    pub(crate) fn refund(&mut self, token: Token) {
        self.starts.retain(|start| start.token != token);
    }

    /// Notes a start. Returns whether it is outside all pauses, and within the rate. A job that costs more must start alone.
    pub(crate) fn start(&mut self, token: Token, cost: u32, now: u64, version: Version) -> bool {
        self.pass_time(now, version);
        let is_allowed = self.has_room(cost, now, |start| !start.is_over);

        self.starts.push(Start { token, at: now, cost, is_over: false });
        if let Some(ms) = self.probe_ms.take() {
            self.timed_until = now + ms;
        }
        is_allowed
    }

    /// Whether nothing may hold back a job, if no job before it costs more than this.
    pub(crate) fn must_allow(&mut self, cost: u32, now: u64, version: Version) -> bool {
        self.pass_time(now, version);
        let period_ms = self.rate.map_or(0, |(_, period_ms)| period_ms);
        self.has_room(cost, now, |start| now < start.at + period_ms + SLACK_MS)
    }

    fn has_room(&self, cost: u32, now: u64, counts: impl Fn(&&Start) -> bool) -> bool {
        let used: u32 = self.starts.iter().filter(counts).map(|start| start.cost).sum();
        let fits = used == 0 || self.rate.is_none_or(|(rate, _)| used + cost <= rate);
        fits && now >= self.paused_until.max(self.timed_until)
    }
}
