//! The traffic of all conditions and their shared checks: writers through some nodes, a load on all nodes, and a sampler.

use std::{sync::Arc, time::Duration};

use jepsen_like::watch::TimeSpan;

use crate::{
    client::{CompletedJobs, LoadGenerator, ProbeWrite, ProbeWriter, RequestCounts, pauses},
    cluster::Cluster,
    exit::RunError,
    measure::{Distribution, percent},
    monitor::{Observations, StatusSampler},
    report::GoalCheck,
    scenario::runner::ScenarioContext,
};

/// Running traffic.
pub(super) struct Traffic {
    from: u64,
    writers: Vec<ProbeWriter>,
    load: Option<LoadGenerator>,
    completed: Arc<CompletedJobs>,
    pub(super) sampler: StatusSampler,
}

/// Everything that the traffic showed.
#[derive(Default)]
pub(super) struct TrafficResults {
    pub(super) seen: Observations,
    /// The names of all nodes.
    pub(super) labels: Vec<String>,
    /// The writes of each writer, with the name of its node.
    writes: Vec<(String, Vec<ProbeWrite>)>,
    /// The requests of the load.
    requests: RequestCounts,
    load_rate: f64,
    /// How many jobs of the load were completed, and how many twice.
    completed: (u64, u64),
    time: Option<TimeSpan>,
}

impl Traffic {
    /// Starts a writer through each of these nodes, and `load` clients on all nodes.
    pub(super) fn start(
        cluster: &Cluster,
        stage: &ScenarioContext,
        (writers, every): (&[usize], Duration),
        load: u16,
    ) -> Result<Self, RunError> {
        let (recorder, completed) = (&stage.recorder, Arc::default());
        let sampler = StatusSampler::with_members(cluster, recorder)?;
        let all = cluster.addressed(0..cluster.nodes.len());
        let load = LoadGenerator::start(recorder, all, load, &completed)?;
        let writer = |node: (String, _)| {
            let prefix = format!("w{}-{}-", stage.seed, node.0);
            ProbeWriter::start(recorder, node, every, prefix)
        };
        let writers = cluster.addressed(writers.iter().copied());
        let writers = writers.into_iter().map(writer).collect::<Result<_, _>>()?;
        Ok(Self { from: recorder.now(), writers, load, completed, sampler })
    }

    /// Stops the traffic, and waits for open requests.
    pub(super) fn finish(self, cluster: &Cluster, stage: &ScenarioContext) -> TrafficResults {
        let time = Some(TimeSpan { from: self.from, until: stage.recorder.now() });
        let mut seen = self.sampler.finish();
        for node in 0..cluster.nodes.len() {
            seen.elections.on_changes(&cluster.election(node).unwrap_or_default());
        }
        let load_rate = self.load.as_ref().map_or(0.0, LoadGenerator::rate);
        let writers = self.writers.into_iter();
        TrafficResults {
            seen,
            labels: cluster.labels(),
            writes: writers.map(|writer| (writer.node.clone(), writer.finish())).collect(),
            requests: self.load.map(LoadGenerator::finish).unwrap_or_default(),
            load_rate,
            completed: self.completed.counts(),
            time,
        }
    }
}

impl TrafficResults {
    /// Checks the number of elections.
    pub(super) fn elections(&self, bound: u64) -> GoalCheck {
        let (count, summary) = (self.seen.elections.count(), self.seen.elections.summary());
        let detail =
            if summary.is_empty() { count.to_string() } else { format!("{count}: {summary}") };
        GoalCheck::at_most("elections beyond the first", count, bound).detail(detail)
    }

    /// Checks that every node always listed all nodes as voters.
    pub(super) fn voters(&self) -> GoalCheck {
        let mut all = self.labels.clone();
        all.sort_unstable();
        let seen = &self.seen.elections.voters;
        let detail: Vec<String> = seen.iter().map(|voters| voters.join(", ")).collect();
        let holds = seen.len() == 1 && seen.contains(&all);
        GoalCheck::must("voters", detail.join("; then "), all.join(", "), holds)
    }

    /// Checks how often the nodes responded to the sampler.
    pub(super) fn looks(&self) -> GoalCheck {
        let (answered, leaderless) = (&self.seen.answered, self.seen.elections.leaderless);
        let detail = format!("answered {}; {leaderless} named no leader", answered.summary());
        let is_there = answered.covers(&self.labels);
        GoalCheck::evidence("looks at the nodes", detail, "each node half of the time", is_there)
    }

    /// Checks for failed writes through these nodes.
    pub(super) fn failed_writes(&self, through: &[&str]) -> GoalCheck {
        let what = format!("failed writes through {}", through.join(", "));
        self.failed(what, RequestCounts::default(), |node| through.contains(&node))
    }

    /// Checks for failed requests through any node.
    pub(super) fn failed_requests(&self) -> GoalCheck {
        self.failed("failed requests".to_owned(), self.requests.clone(), |_| true)
    }

    fn failed(
        &self,
        what: String,
        mut requests: RequestCounts,
        counts: impl Fn(&str) -> bool,
    ) -> GoalCheck {
        for write in self.writes.iter().filter(|(node, _)| counts(node)).flat_map(|(_, all)| all) {
            requests.count(write.failure.clone());
        }
        let (failures, all) = (requests.failures(), requests.all());
        let mut detail = format!("{failures} of {all}");
        if failures > 0 {
            detail = format!("{detail} ({:.2} %): {}", percent(failures, all), requests.causes());
        }
        GoalCheck::at_most(what, failures, 0).detail(detail).if_tested(all > 0)
    }

    /// Checks that the load worked and completed no job twice. Returns nothing without clients.
    pub(super) fn load(&self, clients: u16) -> Vec<GoalCheck> {
        if clients == 0 {
            return vec![];
        }
        let (completed, twice) = self.completed;
        let detail = format!("{twice} of {completed} completions");
        let twice = GoalCheck::at_most("jobs of the load completed twice", twice, 0)
            .detail(detail)
            .if_tested(completed > 0);
        let detail = format!("{:.0} calls/s of {clients} clients", self.load_rate);
        let load = GoalCheck::evidence("load", detail, "some succeed", self.requests.ok > 0);
        vec![twice, load.valued(self.load_rate)]
    }

    /// The latency of acknowledged writes from the time at which they were due, and the longest gap.
    pub(super) fn latency(&self) -> Vec<GoalCheck> {
        let writes = self.writes.iter().flat_map(|(_, writes)| writes);
        let acknowledged = writes.filter(|write| write.failure.is_none());
        let latency: Distribution = acknowledged
            .map(|write| Duration::from_nanos(write.ended.saturating_sub(write.due)))
            .collect();
        let gaps = self.writes.iter().filter_map(|(_, writes)| {
            let gap = pauses(writes, u64::MAX).longest(self.time?)?;
            Some(Duration::from_nanos(gap.length()))
        });
        let measurements = [
            ("write latency p50, ms", latency.median()),
            ("write latency p99, ms", latency.percentile(99)),
            ("write latency max, ms", latency.max()),
            ("longest without an acknowledged write, ms", gaps.max()),
        ];
        let detail = |(what, value): (&str, Option<Duration>)| {
            let ms = value?.as_secs_f64() * 1000.0;
            Some(GoalCheck::measurement(what, ms, format!("{ms:.1}")))
        };
        measurements.into_iter().filter_map(detail).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::GoalVerdict;

    fn write(due: u64, ended: u64, failure: Option<&str>) -> ProbeWrite {
        let [due, ended] = [due, ended].map(|ms| ms * 1_000_000);
        ProbeWrite { due, sent: due, ended, failure: failure.map(str::to_owned) }
    }

    fn observed() -> TrafficResults {
        let writes = vec![
            ("n1".to_owned(), vec![write(0, 10, None), write(20, 50, None)]),
            ("n2".to_owned(), vec![write(0, 900, Some("503 no_leader"))]),
        ];
        let requests = RequestCounts { ok: 7, ..RequestCounts::default() };
        let time = Some(TimeSpan { from: 0, until: 60_000_000 });
        TrafficResults { writes, requests, completed: (2, 0), time, ..TrafficResults::default() }
    }

    #[test]
    fn failures_count_by_whom_was_asked() {
        let observed = observed();
        assert_eq!(observed.failed_writes(&["n1"]).seen, "0 of 2");
        assert_eq!(observed.failed_writes(&["n1"]).verdict, GoalVerdict::Met);
        assert_eq!(observed.failed_writes(&["n2"]).verdict, GoalVerdict::Missed);
        let all = observed.failed_requests();
        assert_eq!(all.seen, "1 of 10 (10.00 %): 1 × 503 no_leader");
        assert_eq!((all.value, all.verdict), (Some(1.0), GoalVerdict::Missed));
        assert_eq!(
            observed.failed_writes(&["n3"]).verdict,
            GoalVerdict::Unknown,
            "nothing was asked"
        );
    }

    #[test]
    fn latency_is_that_of_acknowledged_writes() {
        let checks = observed().latency();
        let values: Vec<_> = checks.iter().map(|check| check.value.unwrap().round()).collect();
        assert_eq!(values, [10.0, 30.0, 30.0, 40.0]);
    }

    #[test]
    fn one_voter_fewer_for_a_moment_is_a_miss() {
        let all = ["n1", "n2"].map(str::to_owned).to_vec();
        let mut observed = TrafficResults { labels: all.clone(), ..observed() };
        assert_eq!(observed.voters().verdict, GoalVerdict::Missed, "nobody named them");
        observed.seen.elections.voters.insert(all);
        assert_eq!(observed.voters().verdict, GoalVerdict::Met);
        observed.seen.elections.voters.insert(vec!["n1".to_owned()]);
        assert_eq!(observed.voters().verdict, GoalVerdict::Missed);
    }

    #[test]
    fn a_load_that_got_nothing_done_was_none() {
        let verdicts = |observed: &TrafficResults| -> Vec<GoalVerdict> {
            observed.load(8).iter().map(|check| check.verdict).collect()
        };
        assert_eq!(verdicts(&observed()), [GoalVerdict::Met, GoalVerdict::Met]);
        assert_eq!(
            verdicts(&TrafficResults::default()),
            [GoalVerdict::Unknown, GoalVerdict::Unknown]
        );
        assert_eq!(observed().load(0), [], "none was asked for");
        let twice = TrafficResults { completed: (2, 1), ..observed() };
        assert_eq!(verdicts(&twice), [GoalVerdict::Missed, GoalVerdict::Met]);
    }
}
