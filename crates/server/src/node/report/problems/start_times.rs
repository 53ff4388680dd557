//! Remembers since when this node sees each problem. Problems of jobs have their own times; the others have only this one.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use state::WallMs;
use tokio::time::sleep;

use super::{
    filling::GrowthHistory,
    observations::Observations,
    problem::{Problem, ProblemCode, in_order, problems},
};
use crate::node::components::Node;

/// The pause between two checks, and so the precision of the times while no caller asks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The time at which this node first saw each of the current problems, by their code and subject.
#[derive(Debug, Default)]
pub(in crate::node) struct ProblemStartTimes {
    start_times: Mutex<BTreeMap<(ProblemCode, String), WallMs>>,
    /// What the earlier checks saw of memory and disks.
    pub(super) history: GrowthHistory,
}

impl ProblemStartTimes {
    /// Checks the node again and again until the future is dropped.
    pub(in crate::node) async fn watch(self: Arc<Self>, node: Weak<Node>) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(node) = node.upgrade() else { return };
            self.problems(&Observations::collect(&node, &self.history));
        }
    }

    /// Returns the current problems with their times, the most urgent first. Forgets the problems that have ended.
    pub(super) fn problems(&self, observations: &Observations) -> Vec<Problem> {
        let mut problems = problems(observations);
        let mut onsets =
            self.start_times.lock().expect("nothing panics while the onsets are locked");
        let before = std::mem::take(&mut *onsets);
        for problem in &mut problems {
            let key = (problem.code, problem.subject.clone());
            let onset = before.get(&key).copied().unwrap_or(observations.now);
            onsets.insert(key, onset);
            problem.since.get_or_insert(onset);
        }
        in_order(problems, observations.now)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::observations::tests::seen_by, *};

    #[test]
    fn a_problem_keeps_its_time_until_it_ends() {
        let onsets = ProblemStartTimes::default();
        let since = |now, leader: Option<&str>| {
            let (now, leader) = (WallMs(now), leader.map(str::to_owned));
            let problems = onsets.problems(&Observations { leader, now, ..seen_by("n1", ["n1"]) });
            problems.first().and_then(|problem| problem.since).map(|since| since.0)
        };
        let times = [since(1, None), since(2, None), since(3, Some("n1")), since(4, None)];
        assert_eq!(times, [Some(1), Some(1), None, Some(4)]);
    }
}
