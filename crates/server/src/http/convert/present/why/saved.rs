//! The reasons that follow from what a job has saved: its wait, its failed steps, and what it hasn't read.

use std::{collections::BTreeSet, slice};

use state::{ChildCounts, JobId, SavedView, StepErrorView, StepName, Stop, WaitExplanation};
use wire::{Reason, for_people};

use super::other;
use crate::{http::convert::present::path::stop_reason, node::RemedyCommand};

/// The most failed steps or topics that the reasons name.
const NAMED_MAX: usize = 5;
/// Follows the advice of a plain retry.
const GOES_ON: &str = "and the job goes on even if its earlier steps were refunded elsewhere";
/// Follows a failure that the job may have compensated.
const REPLAYS: &str = "so a retry replays it. To do the work again, add a new job";

/// The reason for a job that sleeps, or waits for a message of these topics. A wait without topics has its name as one.
pub(super) fn wait(
    job: &JobId,
    name: &StepName,
    topics: &[StepName],
    left_ms: Option<u64>,
    is_sleep: bool,
) -> Reason {
    let left = left_ms.map_or_else(
        || "without a timeout".to_owned(),
        |ms| format!("for another {}", for_people(ms)),
    );
    if is_sleep {
        let command = RemedyCommand::on("wake", job).argument(name);
        return other("sleep", format!("it sleeps at {name}, {left}; wake it with {command}"));
    }

    let topics = if topics.is_empty() { slice::from_ref(name) } else { topics };
    let command = RemedyCommand::on("send", job).argument(&topics[0]);
    let text = format!(
        "it waits at {name} for a message ({}), {left}; send one with {command}",
        list(topics)
    );
    other("message", text)
}

/// The reason for a workflow that has left its path.
pub(crate) fn stopped(job: &JobId, stop: &Stop) -> Reason {
    other("stopped", stop_reason(job, &stop.missed, stop.call.as_ref()))
}

/// The reason for a job that waits for a set of children. `left_ms` is the time until it gives up.
pub(super) fn children(
    job: &JobId,
    name: &StepName,
    counts: ChildCounts,
    left_ms: Option<u64>,
) -> Reason {
    let ChildCounts { total, added, unfinished, completed, .. } = counts;
    let parts = [
        (unfinished, "unfinished"),
        (counts.unsuccessful(), "unsuccessful"),
        (total - added, "not added yet"),
    ];
    let parts =
        parts.iter().filter(|entry| entry.0 > 0).map(|(count, what)| format!("{count} {what}"));
    let parts: Vec<_> =
        [format!("{completed} of {total} completed")].into_iter().chain(parts).collect();
    let left =
        left_ms.map_or_else(String::new, |ms| format!(", for at most another {}", for_people(ms)));
    let next = if unfinished == 0 && added < total {
        "repeat the add to continue".to_owned()
    } else {
        let list = RemedyCommand::on("children", job).flag("--state unfinished");
        format!("list them with {list}, and ask `queue why` about one")
    };
    other(
        "children",
        format!("it waits at {name} for its children ({}){left}; {next}", parts.join(", ")),
    )
}

/// The latest failed steps and children, and the messages that the job hasn't read, perhaps because of a typo.
pub(crate) fn reasons(waits: &WaitExplanation, saved: &SavedView) -> Vec<Reason> {
    let latest = saved.errors().skip(saved.errors().count().saturating_sub(NAMED_MAX));
    let mut reasons: Vec<_> = latest.map(|error| failed_step(waits, &error)).collect();
    if let Some((name, counts)) = saved.newest_set()
        && waits.state.is_terminal()
        && let count @ 1.. = counts.unsuccessful()
    {
        let command = |verb| RemedyCommand::on(verb, &waits.job);
        let next = if saved.retries_children() {
            let goes_on = if saved.is_batch() { String::new() } else { format!(", {GOES_ON}") };
            format!(
                "{} runs them again{goes_on}. If they were discarded or evicted, add their work as new jobs",
                command("retry")
            )
        } else {
            format!("The job has acted on that outcome, {REPLAYS}")
        };
        let text = format!(
            "{count} of its {} children at {name} didn't complete; list them with {}. {next}",
            counts.total,
            command("children").flag("--state failed,cancelled,expired"),
        );
        reasons.push(other("unsuccessful_children", text));
    }
    let signals = saved.unread_signals().map(|signal| &signal.name);
    let topics: Vec<_> =
        signals.chain(saved.messages().iter().map(|message| &message.topic)).collect();
    if let count @ 1.. = topics.len() {
        let noun = if count == 1 { "message" } else { "messages" };
        let text = format!("it has {count} unread {noun} ({})", list(topics));
        reasons.push(other("unread_messages", text));
    }
    reasons
}

fn failed_step(waits: &WaitExplanation, step: &StepErrorView<'_>) -> Reason {
    let (error, has_ended) = (step.error, waits.state.is_terminal());
    let retry = || RemedyCommand::on("retry", &waits.job);
    let next = match step.retry_in_ms {
        _ if has_ended && step.reruns => format!("{} runs it again, {GOES_ON}", retry()),
        _ if has_ended => format!("the job may have acted on that error, {REPLAYS}"),
        None if waits.dead_letter_of.is_some() && step.reruns => {
            format!("{} runs it again", RemedyCommand::on("move", &waits.job).flag("--back"))
        }
        Some(0) => "its next attempt is due".to_owned(),
        Some(ms) => format!("its next attempt is in {}", for_people(ms)),
        None => "it isn't retried".to_owned(),
    };
    let message = error.message.trim().lines().next().unwrap_or_default();
    let text = format!(
        "step {} failed in attempt {} ({}: {message:.200}); {next}",
        error.name, error.attempt, error.kind
    );
    other("failed_step", text)
}

fn list<'a>(names: impl IntoIterator<Item = &'a StepName>) -> String {
    let names: BTreeSet<_> = names.into_iter().map(StepName::as_str).collect();
    let more = (names.len() > NAMED_MAX).then_some("…");
    names.into_iter().take(NAMED_MAX).chain(more).collect::<Vec<_>>().join(", ")
}
