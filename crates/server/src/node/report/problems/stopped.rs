//! Finds workflows that are stopped, because they have left their paths.

use std::collections::BTreeSet;

use super::{
    observations::Observations,
    problem::{Problem, ProblemCode, Severity},
    text::count,
};
use crate::node::common::RemedyCommand;

/// The most queues, and the most missed steps, that the problem names.
const NAMED_MAX: usize = 5;

pub(super) fn problems(observations: &Observations) -> Vec<Problem> {
    let (total, oldest) = &observations.stopped;
    let Some(example) = oldest.first() else { return Vec::new() };

    let workflows = count(*total as u64, "workflow");
    let verb = if *total == 1 { "is" } else { "are" };
    let queues = list(oldest.iter().map(|job| job.queue.as_str()));
    let missed = list(oldest.iter().map(|job| job.stop.missed.as_str()));
    let mut problem = Problem::new(
        ProblemCode::WorkflowsStopped,
        Severity::Warning,
        "",
        &format!("{workflows} {verb} stopped"),
        format!(
            "{workflows} {verb} stopped in {queues}, because the code no longer calls what earlier runs began: {missed}."
        ),
        format!(
            "Roll the code back, or list the added and removed steps in `changed`. The jobs then continue within minutes. {} explains one.",
            RemedyCommand::on("why", &example.job)
        ),
    );
    problem.since = oldest.iter().map(|job| job.stop.since).min();
    vec![problem]
}

fn list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: BTreeSet<_> = names.collect();
    let more = (names.len() > NAMED_MAX).then_some("…");
    names.into_iter().take(NAMED_MAX).chain(more).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use state::{Stop, StoppedJob, WallMs};

    use super::{super::observations::tests::seen_by, *};

    fn stopped(job: &str, queue: &str, missed: &str, since: u64) -> StoppedJob {
        let stop =
            Stop { missed: missed.parse().unwrap(), call: None, since: WallMs(since), runs: 1 };
        StoppedJob { job: job.parse().unwrap(), queue: queue.parse().unwrap(), stop }
    }

    fn problems(total: usize, oldest: Vec<StoppedJob>) -> Vec<Problem> {
        super::problems(&Observations { stopped: (total, oldest), ..seen_by("n1", ["n1"]) })
    }

    #[test]
    fn a_stopped_workflow_is_a_warning_with_a_command_that_explains_it() {
        assert!(problems(0, Vec::new()).is_empty());

        let [problem] = &problems(1, vec![stopped("o1", "orders", "ship", 7)])[..] else {
            panic!("one problem");
        };
        assert_eq!(
            (problem.code, problem.severity),
            (ProblemCode::WorkflowsStopped, Severity::Warning)
        );
        assert_eq!(problem.headline, "1 workflow is stopped");
        assert_eq!(problem.since, Some(WallMs(7)));
        assert!(problem.remedy.contains("`queue why o1`"), "{problem:?}");
    }

    #[test]
    fn many_stopped_workflows_are_one_problem_with_a_few_names() {
        let mut oldest: Vec<_> = ["g", "f", "e", "d", "c", "b", "a"]
            .map(|missed| stopped(missed, "orders", missed, 9))
            .into();
        oldest.push(stopped("earliest", "mail", "a", 3));

        let [problem] = &problems(800, oldest)[..] else { panic!("one problem") };
        assert_eq!(
            problem.text,
            "800 workflows are stopped in mail, orders, because the code no longer calls what earlier runs began: a, b, c, d, e, …."
        );
        assert_eq!(problem.since, Some(WallMs(3)));
    }
}
