//! Command workers that hold leases all the time, and the end of each lease.

use std::{collections::BTreeSet, time::Duration};

use jepsen_like::final_read::{AttemptOutcome, JobView};

use crate::{
    cluster::{Cluster, WorkerConfig},
    exit::RunError,
    measure::percent,
    report::GoalCheck,
};

const QUEUE: &str = "leases";
const LEASE: &str = "30s";
/// How long each job is held.
const HOLD: Duration = Duration::from_secs(5);
/// The least number of leases for a meaningful share.
const LEASES_MIN: u64 = 100;

/// The names of the command workers that hold leases, and their jobs.
pub(super) struct LeaseHolders {
    workers: BTreeSet<String>,
    places: u16,
    ids: Vec<String>,
}

impl LeaseHolders {
    /// Starts this many command workers with `slots` leases each.
    pub(super) fn start(cluster: &mut Cluster, workers: u16, slots: u16) -> Result<Self, RunError> {
        let before = cluster.workers.len();
        let script = format!("sleep {}; echo {{}}", HOLD.as_secs());
        for _ in 0..workers {
            let script = script.clone();
            cluster.add_worker(WorkerConfig { queue: QUEUE, slots, lease: LEASE, script })?;
        }
        let workers: BTreeSet<String> =
            cluster.workers[before..].iter().map(|worker| worker.name.clone()).collect();
        let places = u16::try_from(workers.len()).expect("few") * slots;
        Ok(Self { workers, places, ids: vec![] })
    }

    /// Adds more jobs than the command workers can do in this time.
    pub(super) fn feed(
        &mut self,
        cluster: &Cluster,
        seed: u64,
        time: Duration,
    ) -> Result<(), RunError> {
        let rounds = time.as_secs() / HOLD.as_secs() + 2;
        let count = rounds * u64::from(self.places);
        self.ids = (0..count).map(|number| format!("lease-{seed}-{number}")).collect();
        cluster.add_jobs(QUEUE, &self.ids)
    }

    /// Reads the attempts of all jobs after ending the held ones.
    pub(super) fn read(&self, cluster: &Cluster) -> Result<LeaseOutcomes, RunError> {
        let mut tally = LeaseOutcomes::default();
        for id in &self.ids {
            let job = cluster.eventually("a job is read that agents had", || {
                serde_json::from_value(cluster.job(0, id)).ok()
            })?;
            tally.add(&job, &self.workers);
        }
        Ok(tally)
    }
}

/// How the leases ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LeaseOutcomes {
    leases: u64,
    completed: u64,
    worker_down: u64,
    expired: u64,
    completed_twice: u64,
}

impl LeaseOutcomes {
    /// Counts the leases of one job that these living workers held.
    fn add(&mut self, job: &JobView, living: &BTreeSet<String>) {
        for attempt in job.attempts.iter().filter(|attempt| living.contains(&attempt.node_id)) {
            self.leases += 1;
            match attempt.end {
                Some(AttemptOutcome::WorkerDown) => self.worker_down += 1,
                Some(AttemptOutcome::Expired) => self.expired += 1,
                Some(AttemptOutcome::Completed) => self.completed += 1,
                Some(
                    AttemptOutcome::Failed | AttemptOutcome::Released | AttemptOutcome::Cancelled,
                )
                | None => {}
            }
        }
        self.completed_twice += u64::from(job.completed().count() > 1);
    }

    const fn lost(&self) -> u64 {
        self.worker_down + self.expired
    }

    /// Checks the share of leases that living workers lost, in percent.
    pub(super) fn lost_check(&self, below_percent: Option<f64>) -> GoalCheck {
        let share = percent(self.lost(), self.leases);
        let detail = format!(
            "{} of {} ({share:.2} %): {} worker_down, {} expired",
            self.lost(),
            self.leases,
            self.worker_down,
            self.expired
        );
        let what = "leases lost of living agents";
        let check = match below_percent {
            Some(bound) => GoalCheck::must(what, detail, format!("< {bound} %"), share < bound),
            None => GoalCheck::measurement(what, share, detail),
        };
        check.valued(share).if_tested(self.leases >= LEASES_MIN)
    }

    pub(super) fn completed_twice_check(&self) -> GoalCheck {
        let detail = format!("{} of {} completions", self.completed_twice, self.completed);
        let check = GoalCheck::at_most("jobs of agents completed twice", self.completed_twice, 0);
        check.detail(detail).if_tested(self.completed > 0)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::verdict::GoalVerdict;

    fn job(attempts: &Value) -> JobView {
        serde_json::from_value(json!({"work_id": "j", "state": "completed", "attempts": attempts}))
            .unwrap()
    }

    fn attempt(number: u32, node: &str, end: &str) -> Value {
        json!({"attempt": number, "token": number, "node_id": node, "claimed_at_ms": 1, "end": end})
    }

    #[test]
    fn only_leases_of_living_workers_count() {
        let living = BTreeSet::from(["w1".to_owned()]);
        let mut tally = LeaseOutcomes::default();
        tally.add(
            &job(&json!([
                attempt(1, "w1", "worker_down"),
                attempt(2, "w2", "worker_down"),
                attempt(3, "w1", "completed"),
            ])),
            &living,
        );
        assert_eq!((tally.leases, tally.lost(), tally.completed), (2, 1, 1));
        assert_eq!(tally.lost_check(Some(1.0)).verdict, GoalVerdict::Missed);
        assert_eq!(tally.lost_check(None).verdict, GoalVerdict::Unknown, "two are few");
        assert_eq!(tally.completed_twice_check().verdict, GoalVerdict::Met);
    }

    #[test]
    fn two_completions_of_one_job_are_one_too_many() {
        let mut tally = LeaseOutcomes::default();
        let twice = json!([attempt(1, "w1", "completed"), attempt(2, "w2", "completed")]);
        tally.add(&job(&twice), &BTreeSet::from(["w1".to_owned()]));
        assert_eq!(tally.completed_twice_check().verdict, GoalVerdict::Missed);
    }

    #[test]
    fn few_leases_say_nothing_of_one_in_a_hundred() {
        let tally = |leases, expired| LeaseOutcomes { leases, expired, ..LeaseOutcomes::default() };
        let verdict = |leases, expired| tally(leases, expired).lost_check(Some(1.0)).verdict;
        assert_eq!(verdict(0, 0), GoalVerdict::Unknown);
        assert_eq!(verdict(99, 0), GoalVerdict::Unknown);
        assert_eq!(verdict(100, 0), GoalVerdict::Met);
        assert_eq!(verdict(100, 1), GoalVerdict::Missed);
        assert_eq!(verdict(101, 1), GoalVerdict::Met);
        assert_eq!(verdict(99, 1), GoalVerdict::Missed, "that is more than one in a hundred");
        assert_eq!(LeaseOutcomes::default().completed_twice_check().verdict, GoalVerdict::Unknown);
    }
}
