//! Adds the jobs of schedules at their times. Only the leader does so, by a command in the log.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use raft::Replica;
use state::{
    Command, FireSchedule, JobId, MADE_BYTES_MAX, MissedRunPolicy, OverlapPolicy, Recurrence,
    Schedule, ScheduleName, WallMs,
};
use tokio::time::{Instant, sleep};

use super::calendar::{Calendar, job_at};
use crate::node::{
    common::{AgreedClock, Clock as _},
    local_state::Machine,
    request::RequestExecutor,
    shared::Shared,
};

/// The pause between two checks, unless a schedule is due earlier. A schedule that is set meanwhile is
/// seen at the next check.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How many schedules one check handles.
const DUE_MAX: usize = 200;
/// How many schedules one check reviews for a wrong next run.
const REVIEWED_MAX: usize = 50;
/// How long the commands of a check may take. The next check repeats commands that were lost.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a schedule is tried again whose job was refused.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause before the times of a schedule are computed again that this node can't compute.
const ERROR_PAUSE: Duration = Duration::from_mins(1);
/// A time counts as missed if its job would be added later than this, ms.
const LATE_MS: u64 = 60_000;
/// Missed times are counted up to this number.
const COUNTED_MAX: usize = 1000;

/// Adds the jobs of schedules at their times.
#[derive(Debug)]
pub(in crate::node) struct Scheduler {
    clock: Arc<AgreedClock>,
    replica: Replica<Machine>,
    requests: Arc<RequestExecutor>,
    /// The schedules whose jobs were refused or whose times can't be computed, and when to try them again.
    refused: Mutex<BTreeMap<ScheduleName, Instant>>,
}

impl Scheduler {
    pub(in crate::node) fn new(shared: &Shared, requests: Arc<RequestExecutor>) -> Self {
        let Shared { agreed_clock: clock, replica, .. } = shared.clone();
        Self { clock, replica, requests, refused: Mutex::default() }
    }

    /// Adds jobs until the future is dropped.
    pub(in crate::node) async fn run(self: Arc<Self>) {
        let mut review_position = 0;
        let mut review_at = Instant::now();
        loop {
            let now = WallMs(self.clock.wall_ms());
            self.keep(now).await;

            // A present that may be late would bring back runs that have had their jobs.
            if review_at <= Instant::now() && self.clock.is_agreed() {
                review_position = self.review(review_position).await;
                review_at = Instant::now() + CHECK_INTERVAL;
            }
            sleep(self.until_next(now).min(CHECK_INTERVAL)).await;
        }
    }

    /// Corrects the next runs that a wrong clock has set too late, in some schedules from this position on. Returns the
    /// position at which to continue.
    async fn review(&self, position: usize) -> usize {
        let next_runs: Vec<_> = self.replica.read_machine(|machine| {
            let schedules = machine.state().schedules().skip(position).take(REVIEWED_MAX);
            let next_run = |schedule: &Schedule| schedule.next.filter(|_| !schedule.is_paused);
            schedules
                .map(|schedule| {
                    (schedule.name.clone(), schedule.recurrence.clone(), next_run(schedule))
                })
                .collect()
        });
        let next_position =
            if next_runs.len() < REVIEWED_MAX { 0 } else { position + REVIEWED_MAX };

        let now = WallMs(self.clock.wall_ms());
        let corrections = next_runs
            .into_iter()
            .filter_map(|(name, times, next_run)| correction(name, &times, next_run?, now));
        let commands: Vec<_> =
            corrections.map(|fire| Command::FireSchedule(Box::new(fire))).collect();
        if !commands.is_empty() {
            tracing::warn!(
                schedules = commands.len(),
                "correcting next runs that a wrong clock has set"
            );
            // A later review repeats commands that were lost.
            _ = self.requests.submit(&commands, Instant::now() + COMMIT_TIMEOUT).await;
        }
        next_position
    }

    /// The time until the next schedule is due.
    fn until_next(&self, now: WallMs) -> Duration {
        let next =
            self.replica.read_machine(|machine| machine.state().next_schedule().map(|next| next.0));
        let left = next.map(|next| next.0.saturating_sub(now.0));
        // A schedule that is already due was refused, or was beyond the limit of one check. It is tried
        // again soon.
        left.map_or(CHECK_INTERVAL, |left| Duration::from_millis(left.max(20)))
    }

    async fn keep(&self, now: WallMs) {
        let refused = {
            let mut refused = self.refused();
            refused.retain(|_, again_at| *again_at > Instant::now());
            refused.clone()
        };
        let limit = DUE_MAX + refused.len();
        let due = self.replica.read_machine(|machine| machine.state().due_schedules(now, limit));
        let fires = due.iter().filter(|schedule| !refused.contains_key(&schedule.name)).filter_map(
            |schedule| {
                let fire = fire_of(schedule, now);
                if fire.is_none() {
                    let again_at = Instant::now() + ERROR_PAUSE;
                    self.refused().insert(schedule.name.clone(), again_at);
                }
                Some((schedule, fire?))
            },
        );
        let fires = within_one_entry(fires);
        if fires.is_empty() {
            return;
        }
        let commands: Vec<Command> =
            fires.iter().cloned().map(|fire| Command::FireSchedule(Box::new(fire))).collect();
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        let Ok(outcomes) = self.requests.submit(&commands, deadline).await else { return };
        for (fire, outcome) in fires.into_iter().zip(outcomes) {
            if let Err(rejection) = outcome.result {
                let schedule = fire.schedule.as_str();
                tracing::warn!(schedule, ?rejection, "a schedule's job was refused; trying again");
                self.refused().insert(fire.schedule, Instant::now() + PAUSE);
            }
        }
    }

    fn refused(&self) -> MutexGuard<'_, BTreeMap<ScheduleName, Instant>> {
        self.refused.lock().expect("nothing panics while the schedules are locked")
    }
}

/// The command that moves a schedule's next run back, if waiting for it would skip a run. A run within [`LATE_MS`] doesn't
/// count, because another leader's clock may have been slightly ahead.
fn correction(
    schedule: ScheduleName,
    times: &Recurrence,
    next_run: WallMs,
    now: WallMs,
) -> Option<FireSchedule> {
    let soon = WallMs(now.0.saturating_add(LATE_MS));
    if next_run <= soon {
        return None;
    }

    let calendar = Calendar::from_recurrence(times).ok()?;
    let is_skipping = calendar.next_after(soon)? < next_run;
    is_skipping.then(|| FireSchedule {
        schedule,
        from: next_run,
        times: Vec::new(),
        missed: 0,
        next: calendar.next_after(now),
    })
}

/// The first of these commands, as far as their jobs fit one entry. The last one may end before its schedule has caught up. The
/// next check does the rest.
fn within_one_entry<'due>(
    due: impl Iterator<Item = (&'due Schedule, FireSchedule)>,
) -> Vec<FireSchedule> {
    let (mut fires, mut bytes_left) = (Vec::new(), MADE_BYTES_MAX);
    for (schedule, mut fire) in due {
        let jobs = match schedule.overlap {
            OverlapPolicy::Add => fire.times.len(),
            OverlapPolicy::Skip => fire.times.len().min(1),
        };
        let fitting = (bytes_left / schedule.job_bytes()).max(usize::from(fires.is_empty()));
        if jobs > fitting {
            fire.next = Some(fire.times[fitting].0);
            fire.times.truncate(fitting);
            fires.extend((fitting > 0).then_some(fire));
            break;
        }
        bytes_left = bytes_left.saturating_sub(jobs * schedule.job_bytes());
        fires.push(fire);
    }
    fires
}

/// The command for a schedule that is due; `None` if its times can't be computed.
fn fire_of(schedule: &Schedule, now: WallMs) -> Option<FireSchedule> {
    let from = schedule.next?;
    let calendar = match Calendar::from_recurrence(&schedule.recurrence) {
        Ok(calendar) => calendar,
        Err(fault) => {
            // The node that accepted the schedule knew the time zone, but this node doesn't.
            tracing::error!(schedule = schedule.name.as_str(), %fault, "cannot compute the times of a schedule");
            return None;
        }
    };
    let mut passed = Vec::new();
    let mut last = calendar.last_until(now);
    while let Some(at) = last.filter(|at| *at > from && passed.len() < COUNTED_MAX) {
        passed.push(at);
        last = at.0.checked_sub(1).and_then(|before| calendar.last_until(WallMs(before)));
    }
    // `from` is the time that the schedule waited for. It counts even if the calendar no longer contains
    // it.
    if passed.len() < COUNTED_MAX {
        passed.push(from);
    }
    let is_on_time = |at: &WallMs| now.0.saturating_sub(at.0) <= LATE_MS;
    let kept = match schedule.missed {
        MissedRunPolicy::None => usize::from(passed.first().is_some_and(is_on_time)),
        MissedRunPolicy::Last => 1,
        MissedRunPolicy::All(most) => most as usize,
    };
    let missed = passed.len().saturating_sub(kept) as u64;
    passed.truncate(kept);
    let mut times: Vec<(WallMs, JobId)> =
        passed.into_iter().map(|at| (at, job_at(&schedule.name, at))).collect();
    times.reverse();
    let next = calendar.next_after(now.max(from));
    Some(FireSchedule { schedule: schedule.name.clone(), from, times, missed, next })
}

#[cfg(test)]
mod tests {
    use state::{Conditions, NewJob};

    use super::*;

    fn schedule(missed: MissedRunPolicy) -> Schedule {
        Schedule {
            name: ScheduleName::parse("s").unwrap(),
            recurrence: Recurrence::Every(10_000),
            job: NewJob::plain(JobId::parse("s").unwrap()),
            conditions: Conditions::default(),
            missed,
            overlap: OverlapPolicy::Add,
            is_paused: false,
            next: Some(WallMs(100_000)),
            last: None,
            added: 0,
            skipped: 0,
        }
    }

    #[test]
    fn only_a_next_run_that_would_skip_another_is_corrected() {
        const HOUR_MS: u64 = 3_600_000;
        let corrected = |next_run_ms, now_ms| {
            let name = ScheduleName::parse("s").unwrap();
            let fire =
                correction(name, &Recurrence::Every(HOUR_MS), WallMs(next_run_ms), WallMs(now_ms));
            fire.map(|fire| (fire.next, fire.times.len()))
        };

        assert_eq!(corrected(9 * HOUR_MS, HOUR_MS + 5), Some((Some(WallMs(2 * HOUR_MS)), 0)));
        assert_eq!(corrected(2 * HOUR_MS, HOUR_MS + 5), None);
        assert_eq!(corrected(2 * HOUR_MS, HOUR_MS - 900), None, "the last run was a little early");
    }

    fn kept(missed: MissedRunPolicy, now: u64) -> (Vec<u64>, u64, u64) {
        let fire = fire_of(&schedule(missed), WallMs(now)).unwrap();
        let times = fire.times.iter().map(|(at, _)| at.0).collect();
        (times, fire.missed, fire.next.unwrap().0)
    }

    #[test]
    fn a_time_that_has_come_gets_its_job_and_the_next_is_waited_for() {
        for missed in [MissedRunPolicy::None, MissedRunPolicy::Last, MissedRunPolicy::All(3)] {
            assert_eq!(kept(missed, 100_020), (vec![100_000], 0, 110_000), "{missed:?}");
        }
    }

    #[test]
    fn what_becomes_of_missed_times_is_the_schedules_choice() {
        assert_eq!(kept(MissedRunPolicy::Last, 135_000), (vec![130_000], 3, 140_000));
        assert_eq!(
            kept(MissedRunPolicy::All(3), 135_000),
            (vec![110_000, 120_000, 130_000], 1, 140_000)
        );
        assert_eq!(
            kept(MissedRunPolicy::None, 135_000),
            (vec![130_000], 3, 140_000),
            "that one is on time"
        );
        let seldom = Schedule {
            recurrence: Recurrence::Every(3_600_000),
            ..schedule(MissedRunPolicy::None)
        };
        let fire = fire_of(&seldom, WallMs(1_000_000)).unwrap();
        assert_eq!((fire.times.len(), fire.missed), (0, 1), "a quarter of an hour late");
    }

    #[test]
    fn a_clock_that_has_gone_back_since_makes_no_time_twice() {
        let fire = fire_of(&schedule(MissedRunPolicy::All(9)), WallMs(100_000)).unwrap();
        assert_eq!((fire.times.len(), fire.next), (1, Some(WallMs(110_000))));
    }

    fn with_long_payload(missed: MissedRunPolicy) -> Schedule {
        let mut schedule = schedule(missed);
        schedule.job.payload.bytes = vec![b'7'; 1_000_000].into();
        schedule
    }

    #[test]
    fn long_payloads_catch_up_in_steps_and_lose_no_time() {
        let (mut schedule, now) = (with_long_payload(MissedRunPolicy::All(20)), WallMs(345_000));
        let whole = fire_of(&schedule, now).unwrap();
        let mut fires = Vec::new();
        while schedule.next <= Some(now) {
            let fire = fire_of(&schedule, now).unwrap();
            fires.extend(within_one_entry([(&schedule, fire)].into_iter()));
            schedule.next = fires.last().unwrap().next;
        }
        let steps = fires.iter().map(|fire| (fire.times.len(), fire.missed));
        assert_eq!(steps.collect::<Vec<_>>(), [(8, 5), (8, 0), (4, 0)]);
        assert!(fires.iter().flat_map(|fire| &fire.times).eq(&whole.times));
        assert_eq!(schedule.next, whole.next);
    }

    #[test]
    fn schedules_that_are_due_together_share_the_limit() {
        let skipping = Schedule {
            overlap: OverlapPolicy::Skip,
            ..with_long_payload(MissedRunPolicy::All(20))
        };
        let fire = fire_of(&skipping, WallMs(345_000)).unwrap();
        let due = std::iter::repeat_n((&skipping, fire.clone()), 20);
        assert_eq!(within_one_entry(due), vec![fire; 8], "each adds one job");
    }
}
