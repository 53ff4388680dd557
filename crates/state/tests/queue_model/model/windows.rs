//! The sliding window of a rate, and the costs that it counts, as version 10 of the log has them (guarantees, S28).

use state::{Conditions, NewJob, Rate, Rejection};

use super::{Model, Rule, invalid};

pub(super) const COST_TAG: &str = "quorate.cost";

/// The starts that count towards the rate of a queue or a share.
#[derive(Clone, Default)]
pub(super) struct Window {
    /// Oldest first.
    slices: Vec<Slice>,
    /// The cost of the job that didn't fit.
    pub(super) awaited: Option<u32>,
}

/// The starts within a 32nd of the period.
#[derive(Clone)]
struct Slice {
    first_at: u64,
    last_at: u64,
    first_token: u64,
    cost: u64,
}

/// A grant, as a window counts it.
#[derive(Clone, Copy)]
pub(super) struct Start {
    pub(super) at: u64,
    pub(super) token: u64,
    pub(super) cost: u32,
}

impl Window {
    /// The window that takes over from a fixed period.
    pub(super) fn beginning_with(start: Start) -> Self {
        Self { slices: vec![Slice::new(start)], awaited: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slices.is_empty()
    }

    fn cost_after(&self, time: u64, rate: Rate) -> u64 {
        self.slices.iter().filter(|slice| slice.ends_at(rate) > time).map(|slice| slice.cost).sum()
    }

    pub(super) fn left(&self, rate: Rate) -> u32 {
        u32::try_from(u64::from(rate.amount).saturating_sub(self.cost_after(0, rate))).unwrap()
    }

    /// What must be left before the next start. A job that costs more than the rate needs all of it.
    pub(super) fn needed(&self, rate: Rate) -> u32 {
        self.awaited.unwrap_or(1).min(rate.amount)
    }

    pub(super) fn fits(&self, rate: Rate, cost: u32) -> bool {
        cost.min(rate.amount) <= self.left(rate)
    }

    /// The first time at which enough is left, unless it is now.
    pub(super) fn full_until(&self, rate: Rate) -> Option<u64> {
        let needed = self.needed(rate);
        if self.fits(rate, needed) {
            return None;
        }
        let mut ends = self.slices.iter().map(|slice| slice.ends_at(rate));
        ends.find(|end| self.cost_after(*end, rate) + u64::from(needed) <= rate.amount.into())
    }

    pub(super) fn ends_at(&self, rate: Rate) -> Option<u64> {
        self.slices.iter().map(|slice| slice.ends_at(rate)).max()
    }

    /// Forgets the starts whose period is over.
    pub(super) fn slide(&mut self, rate: Rate, now: u64) {
        self.slices.retain(|slice| slice.ends_at(rate) > now);
        if self.is_empty() {
            self.awaited = None;
        }
    }

    /// Takes a cost out of the slice that has counted this token. Returns whether there is one.
    pub(super) fn refund(&mut self, token: u64, cost: u32) -> bool {
        let Some(at) = self.slices.iter().rposition(|slice| slice.first_token <= token) else {
            return false;
        };
        self.slices[at].cost = self.slices[at].cost.saturating_sub(cost.into());
        self.slices.retain(|slice| slice.cost > 0);
        true
    }
}

impl Slice {
    fn new(start: Start) -> Self {
        let Start { at, token, cost } = start;
        Self { first_at: at, last_at: at, first_token: token, cost: cost.into() }
    }

    fn ends_at(&self, rate: Rate) -> u64 {
        self.last_at + rate.period_ms
    }
}

fn parse_cost(text: &str) -> Option<u32> {
    text.parse().ok().filter(|cost| (1..=1_000_000_000).contains(cost))
}

impl Model {
    pub(super) fn rate_max(&self) -> u64 {
        if self.version >= 10 { 1_000_000_000 } else { 1_000_000 }
    }

    /// A change, or an add before version 10, may have left a tag that is no cost.
    pub(super) fn cost_of(&self, at: usize) -> u32 {
        let cost = self.jobs[at].new.tags.get(COST_TAG).and_then(|text| parse_cost(text));
        if self.follows_10(Rule::CostsCount) { cost.unwrap_or(1) } else { 1 }
    }

    /// The window after another start.
    pub(super) fn with_start(&mut self, mut window: Window, rate: Rate, start: Start) -> Window {
        window.slide(rate, start.at);
        self.encounter_all(&[
            (window.awaited.is_some_and(|cost| cost == start.cost), "awaited cost starts"),
            (start.cost > rate.amount, "cost above a lowered rate starts alone"),
        ]);
        window.awaited = None;

        let has_most_slices = window.slices.len() >= 34;
        let joins = |slice: &&mut Slice| {
            has_most_slices || (start.at - slice.first_at) * 32 < rate.period_ms
        };
        if let Some(slice) = window.slices.last_mut().filter(joins) {
            self.encounter_if(start.at > slice.last_at, "start prolongs a slice");
            slice.cost += u64::from(start.cost);
            if !self.ignores(Rule::SlicesEndWithTheirLastStart) {
                slice.last_at = start.at;
            }
        } else {
            self.encounter_if(!window.is_empty(), "window with several slices");
            window.slices.push(Slice::new(start));
        }
        window
    }

    /// Refuses a new job that could never start.
    pub(super) fn check_cost(
        &mut self,
        index: usize,
        job: &NewJob,
        conditions: &Conditions,
    ) -> Result<(), Rejection> {
        let Some(text) = job.tags.get(COST_TAG).filter(|_| self.version >= 10) else {
            return Ok(());
        };
        let Some(cost) = parse_cost(text) else {
            self.encounter("malformed cost");
            return Err(invalid(index, "cost", "must be an integer from 1 to 1000000000"));
        };

        let queue = &job.queue;
        let share_rate = conditions.share.as_ref().and(self.share_limits(queue).rate);
        let (what, name, limit) = match (self.settings(queue).rate_per_second, share_rate) {
            _ if self.ignores(Rule::CostsMustFit) => return Ok(()),
            (Some(rate), _) if cost > rate => ("cost above the queue's rate", "rate", rate),
            (_, Some(rate)) if cost > rate => ("cost above the share's rate", "share_rate", rate),
            _ => return Ok(()),
        };
        if self.is_adding_run && self.follows(Rule::SchedulesOutlastLoweredRates) {
            self.encounter("scheduled cost above a lowered rate");
            return Ok(());
        }
        self.encounter(what);
        let reason = format!(
            "is {cost}, but the `{name}` of queue {queue} is {limit}, so the job could never start"
        );
        Err(invalid(index, "cost", &reason))
    }

    /// Whether a claim's next job doesn't fit. Its share, or else its queue, then starts nothing until it does.
    pub(super) fn awaits_cost(&mut self, at: usize) -> bool {
        self.cost_of(at) > 1 && (self.share_awaits_cost(at) || self.queue_awaits_cost(at))
    }

    /// Whether claims pass over a job that doesn't fit, which only a planted bug makes them do.
    pub(super) fn is_overtaken(&self, at: usize) -> bool {
        if !self.ignores(Rule::CheapJobsWait) {
            return false;
        }
        let queue = self.record(&self.jobs[at].new.queue).unwrap();
        queue.rate().is_some_and(|rate| {
            !queue.throttle.window_at(rate, self.clock).fits(rate, self.cost_of(at))
        })
    }
}
