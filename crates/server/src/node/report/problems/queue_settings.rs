//! Finds settings of queues that are valid, but send jobs to the wrong workers or to none.

use state::{NAME_DEFAULT, QueueName};

use super::{
    observations::Observations,
    problem::{Problem, ProblemCode, Severity},
    text::short,
};
use crate::node::{common::RemedyCommand, local_state::QueueActivity};

/// A public queue is reported for this long after its last SQS message, ms.
const SQS_WITHIN_MS: u64 = 3_600_000;
/// The most queues that are reported for each mistake.
const NAMED_MAX: usize = 5;

pub(super) fn problems(observations: &Observations) -> Vec<Problem> {
    let all = || observations.queues.iter();
    let targets = all().filter_map(|(name, queue)| {
        unusable_target(observations, name, queue.dead_letters_to.as_ref()?)
    });
    let exposed = all().filter_map(|(name, queue)| exposed_messages(observations, name, queue));
    let default = all().filter(|(name, queue)| name.as_str() == NAME_DEFAULT && queue.is_private);
    targets
        .take(NAMED_MAX)
        .chain(exposed.take(NAMED_MAX))
        .chain(default.map(|(name, _)| private_default(name)))
        .collect()
}

fn unusable_target(
    observations: &Observations,
    name: &QueueName,
    target: &QueueName,
) -> Option<Problem> {
    let fault = match observations.queues.binary_search_by(|(name, _)| name.cmp(target)) {
        Ok(position) if observations.queues[position].1.is_private => return None,
        Ok(_) => "is public",
        Err(_) => "is missing",
    };
    Some(problem(
        name,
        &format!("The dead-letter queue of {} {fault}", short(name.as_str())),
        format!(
            "Queue {target} {fault}, so the jobs of queue {name} don't move there. They fail, or are retried until they expire."
        ),
        format!("Run {}.", set_private(target, "true")),
    ))
}

fn exposed_messages(
    observations: &Observations,
    name: &QueueName,
    queue: &QueueActivity,
) -> Option<Problem> {
    queue.sqs_at.filter(|at| {
        !queue.is_private && observations.now.0.saturating_sub(at.0) < SQS_WITHIN_MS
    })?;
    let remedy = if name.as_str() == NAME_DEFAULT {
        "Give the SQS programs another queue.".to_owned()
    } else {
        format!("Run {}. Its own workers must then name it.", set_private(name, "true"))
    };
    Some(problem(
        name,
        &format!("Public queue {} gets SQS messages", short(name.as_str())),
        format!("Queue {name} is public, so workers that name no queue take its SQS messages."),
        remedy,
    ))
}

fn private_default(name: &QueueName) -> Problem {
    problem(
        name,
        "Queue default is private",
        "Queue default is private, so workers that name no queue don't get the jobs that were added without one.".to_owned(),
        format!("If SQS programs created it, give them another queue. Then run {}.", set_private(name, "false")),
    )
}

fn set_private(queue: &QueueName, value: &str) -> RemedyCommand {
    RemedyCommand::on("set-queue", queue).option("--private", value)
}

fn problem(queue: &QueueName, headline: &str, text: String, remedy: String) -> Problem {
    Problem::new(
        ProblemCode::QueueMisconfigured,
        Severity::Warning,
        queue.as_str(),
        headline,
        text,
        remedy,
    )
}
