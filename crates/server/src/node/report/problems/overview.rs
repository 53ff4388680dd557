//! The summary at the top of the dashboard, `queue status` and `queue top`.

use std::time::Duration;

use state::{QueueName, WallMs};

use super::{
    ProblemStartTimes,
    observations::Observations,
    problem::{Problem, ProblemCode, in_order},
    text::{count, short, span},
    work,
};
use crate::node::{components::Node, peers::LeaderChangeCause};

/// The state of the cluster in two lines, and all its problems.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overview {
    /// The headline of the first problem, or the words that there is none.
    pub headline: String,
    /// The voters and the leader.
    pub summary: String,
    /// All problems that this node knows, the most urgent first.
    pub problems: Vec<Problem>,
    /// The headline in place of one queue's failed jobs, if other queues have some too.
    all_failed: Option<String>,
}

impl Overview {
    pub(in crate::node) fn new(node: &Node, onsets: &ProblemStartTimes) -> Self {
        node.queues.maybe_check();
        let observations = Observations::collect(node, &onsets.history);
        let problems = onsets.problems(&observations);
        let failed =
            || observations.queues.iter().map(|entry| entry.1.failed).filter(|failed| *failed > 0);
        let (jobs, queues) = (failed().sum::<u64>(), failed().count());
        let all_failed =
            (queues > 1).then(|| format!("{jobs} jobs of {queues} queues have failed"));
        let summary = format!("{}. {}.", voters(&observations), leader(&observations));
        Self { headline: without_problems(&observations), summary, problems, all_failed }
            .with([], observations.now)
    }

    /// The problems with jobs, as if these were the only queues. The whole overview names only the worst few.
    pub(in crate::node) fn problems_of_queues(
        node: &Node,
        onsets: &ProblemStartTimes,
        is_wanted: impl Fn(&QueueName) -> bool,
    ) -> Vec<Problem> {
        let mut observations = Observations::collect(node, &onsets.history);
        observations.queues.retain(|(name, _)| is_wanted(name));
        observations.failing.retain(|(name, _)| is_wanted(name));
        observations.missing_tasks.retain(|(name, _)| is_wanted(name));
        in_order(work::problems(&observations), observations.now)
    }

    /// Adds problems that only the server around the node knows.
    #[must_use]
    pub fn with(mut self, more: impl IntoIterator<Item = Problem>, now: WallMs) -> Self {
        self.problems.extend(more);
        let problems = in_order(self.problems, now);
        let headline = problems.first().map_or(self.headline, |first| {
            let is_of_one_queue =
                first.code == ProblemCode::DeadLetters && !first.subject.is_empty();
            self.all_failed.as_ref().filter(|_| is_of_one_queue).unwrap_or(&first.headline).clone()
        });
        Self { headline, problems, ..self }
    }
}

/// A silent voter only becomes a problem after a while, so that a restart raises no alarm. Until then, not all is well either.
fn without_problems(observations: &Observations) -> String {
    let silent = observations.voters.iter().find(|voter| voter.is_silent);
    silent.map_or("All is well".to_owned(), |voter| {
        format!("Work goes on without {}", short(&voter.label))
    })
}

fn voters(observations: &Observations) -> String {
    let voters = count(observations.voters.len() as u64, "voter");
    let alive = observations.voters.iter().filter(|voter| !voter.is_silent).count();
    match observations.voters.len() {
        0 => "No voters yet".to_owned(),
        all if alive < all => format!("{alive} of {voters} alive"),
        1 => format!("{voters}, alive"),
        _ => format!("{voters}, all alive"),
    }
}

fn leader(observations: &Observations) -> String {
    let Some(leader) = &observations.leader else { return "There is no leader".to_owned() };
    let name = short(leader);
    let Some(change) = observations.changes.first().filter(|change| change.leader == *leader)
    else {
        return format!("{name} leads");
    };
    let led =
        span(Duration::from_millis(observations.now.0.saturating_sub(change.at_ms).max(1_000)));
    // The first leader that a node sees may have led long before the node started.
    let is_older = change.cause == LeaderChangeCause::Start && *leader != observations.me.label;
    format!("{name} has led for {}{led}", if is_older { "at least " } else { "" })
}

#[cfg(test)]
mod tests {
    use super::{super::observations::tests::seen_by, *};
    use crate::node::routing::LeaderChange;

    #[test]
    fn silent_voters_are_not_counted_as_alive() {
        let mut observations = seen_by("n1", ["n1", "n2", "n3"]);
        assert_eq!(voters(&observations), "3 voters, all alive");
        assert_eq!(without_problems(&observations), "All is well");
        observations.voters[2].is_silent = true;
        assert_eq!(voters(&observations), "2 of 3 voters alive");
        assert_eq!(without_problems(&observations), "Work goes on without n3");
    }

    #[test]
    fn the_first_leader_may_have_led_for_longer() {
        let describe = |cause| {
            let observations = seen_by("n1", ["n1", "n2", "n3"]);
            let (leader, at_ms) = ("n2".to_owned(), observations.now.0 - 900_000);
            let change = LeaderChange { term: 2, leader: leader.clone(), at_ms, gap_ms: 0, cause };
            super::leader(&Observations {
                leader: Some(leader),
                changes: vec![change],
                ..observations
            })
        };
        assert_eq!(describe(LeaderChangeCause::Crash), "n2 has led for 15 min");
        assert_eq!(describe(LeaderChangeCause::Start), "n2 has led for at least 15 min");
    }
}
