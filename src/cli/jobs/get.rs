//! `queue get`: shows a job, or waits until it has ended.

use std::time::Duration;

use clap::Args;
use quorate_client::Answer;
use serde_json::value::RawValue;
use state::{JobId, JobState, WaitStatus};
use wire::{Attempt, FailedStep, GetResponse, Job, JobEdit, SavedSummary, WaitSummary};

use super::watch;
use crate::{
    cli::output::report::attempt_of,
    cli::{
        base::{Exit, Failure},
        output::{
            child_rows,
            job_table::current_error,
            report::{
                Cell, CommandOutput, Table, for_people, main_line, print_stderr, serde_name,
                shortened, state_name,
            },
            times::{dated, now_ms},
        },
        session::Session,
    },
    config,
};

/// The most characters shown of a payload or result, of an error, and of a value that has to fit a line or two.
const JSON_MAX: usize = 2000;
const ERROR_MAX: usize = 4000;
const LINE_MAX: usize = 200;
/// The most steps shown, and the most waits.
const NAMES_MAX: usize = 20;

/// What is shown instead of the result of a job that has left only its tombstone.
const REMOVED: &str = "removed with the job: by a discard, after its retention or in a shortage; see `queue retention`";

/// A year, which stands for no time limit.
pub(super) const FOREVER: &str = "8760h";

/// Show a job, or wait until it has ended.
#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    /// Id of the job.
    #[arg(value_name = "ID", value_parser = JobId::parse)]
    work_id: JobId,
    /// Wait until the job has ended; `--wait=DURATION` limits the wait. Exit code 7 if the job didn't complete,
    /// 5 on timeout, 1 if its result is omitted.
    #[arg(long, value_name = "DURATION", value_parser = config::duration,
          num_args = 0..=1, require_equals = true, default_missing_value = FOREVER)]
    wait: Option<Duration>,
    /// Like `--wait`, and show the job's state, progress and children on stderr meanwhile.
    #[arg(long, value_name = "DURATION", value_parser = config::duration, conflicts_with = "wait",
          num_args = 0..=1, require_equals = true, default_missing_value = FOREVER)]
    watch: Option<Duration>,
}

impl GetArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        if let Some(limit) = self.watch {
            watch::until_ended(session, &self.work_id, limit).await?;
            return show(session, &self.work_id, Some(Duration::ZERO)).await;
        }
        show(session, &self.work_id, self.wait).await
    }
}

/// Shows a job. With `wait`, waits until it has ended, and returns the exit code for its state.
pub(super) async fn show(
    session: &Session,
    work_id: &JobId,
    wait: Option<Duration>,
) -> Result<Exit, Failure> {
    let response = session.client.get(work_id, wait.unwrap_or_default()).await?;
    let omission = response.value.job.result_omitted.as_ref();
    let exit = match wait {
        Some(_) if omission.is_some() => Exit::FAILED,
        Some(_) => Exit::from_job(&response.value.job),
        None => Exit::OK,
    };

    if let Some(reason) = omission {
        print_stderr(&format!(
            "job {work_id} has completed, but its result is omitted: {reason}\n"
        ));
    }
    if has_removed_result(&response.value.job) && session.style.is_json() {
        print_stderr(&format!("warning: the result of job {work_id} was {REMOVED}\n"));
    }
    session.end(&report(&response), exit)
}

fn has_removed_result(job: &Job) -> bool {
    job.tombstone && job.state == JobState::Completed && job.result.is_none()
}

pub(super) fn report(response: &Answer<GetResponse>) -> CommandOutput {
    let job = &response.value.job;
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![format!("{} {}", job.work_id, state_name(job.state))],
        table: Table::from_pairs(pairs(job, response.value.saved.as_ref())),
    }
}

/// Lists everything known about a job, from its queue to its result.
fn pairs(job: &Job, saved: Option<&SavedSummary>) -> Vec<(&'static str, Cell)> {
    let now_ms = now_ms();
    let at = |at: Option<u64>| at.map(|at| dated(at, now_ms));
    let text = |raw: &RawValue| cut(raw.get(), JSON_MAX);
    let names = |names: &[JobId]| names.iter().map(JobId::as_str).collect::<Vec<_>>().join(", ");
    let last = job.attempts.last();
    let waits = matches!(job.state, JobState::Scheduled | JobState::Blocked | JobState::Pending);
    let plain = |value: &dyn ToString| Some(value.to_string());
    let pairs = [
        ("queue", job.queue.as_ref().and_then(|queue| plain(queue))),
        ("work_type", job.work_type.as_ref().and_then(|work_type| plain(work_type))),
        ("priority", job.priority.map(|priority| priority.to_string())),
        ("dead letter of", job.dead_letter_of.as_ref().and_then(|queue| plain(queue))),
        ("group", job.group.as_ref().and_then(|group| plain(group))),
        ("share", job.share.as_ref().and_then(|share| plain(share))),
        ("tags", join_nonempty(job.tags.iter().map(|(key, value)| format!("{key}={value}")))),
        ("needs", (!job.needs.is_empty()).then(|| json(&job.needs))),
        ("after", (!job.depends_on.is_empty()).then(|| cut(&names(&job.depends_on), LINE_MAX))),
        ("added", at(job.added_at_ms)),
        // The line of a wait shows its deadline, if it has one.
        (
            "ready",
            at(job
                .run_at_ms
                .filter(|_| saved.is_none_or(|saved_summary| saved_summary.waiting_for.is_none()))),
        ),
        ("started", at(last.filter(|_| !waits).map(|attempt| attempt.claimed_at_ms))),
        ("ended", at(job.ended_at_ms)),
        ("attempts", attempts(job)),
        ("held by", job.node_id.as_ref().and_then(|holder| plain(holder))),
        ("token", job.token.map(|token| token.0.to_string())),
        ("lease left", job.lease_expires_in_ms.map(for_people)),
        ("payload", job.payload.as_deref().map(text)),
        ("progress", job.progress.as_deref().map(text)),
        ("result", job.result.as_deref().map(text)),
        ("result omitted", job.result_omitted.clone()),
        ("result", has_removed_result(job).then(|| format!("({REMOVED})"))),
        (
            if current_error(job).is_some() { "error" } else { "earlier error" },
            job.error.as_deref().map(|error| cut(error.trim(), ERROR_MAX)),
        ),
    ];
    let pairs = pairs.into_iter().filter_map(|(name, value)| Some((name, Cell::from(value?))));
    let attempts =
        job.attempts.iter().map(|attempt| ("attempt", attempt_line(attempt, now_ms).into()));
    let changes =
        job.changes.iter().map(|change| ("changed", change_in_a_line(change, now_ms).into()));
    let is = [("work_id", (&job.work_id).into()), ("state", Cell::state(job.state))];
    let saved =
        saved.into_iter().flat_map(|saved| saved_pairs(saved, job.state.is_terminal(), now_ms));
    is.into_iter().chain(pairs).chain(saved).chain(attempts).chain(changes).collect()
}

/// Lists a job's latest steps, waits and messages, and its last checkpoint.
fn saved_pairs(saved: &SavedSummary, has_ended: bool, now_ms: u64) -> Vec<(&'static str, Cell)> {
    let latest = |label: &'static str, lines: Vec<String>| {
        let hidden = lines.len().saturating_sub(NAMES_MAX);
        let note = (hidden > 0).then(|| format!("… {hidden} earlier; -o json lists all"));
        note.into_iter()
            .chain(lines.into_iter().skip(hidden))
            .map(move |line| (label, Cell::from(line)))
    };
    let steps = saved.steps.iter().map(|step_summary| {
        format!(
            "{}: {} bytes, {}",
            step_summary.name,
            step_summary.bytes,
            dated(step_summary.saved_at_ms, now_ms)
        )
    });
    let waits = saved.waits.iter().map(|wait| wait_in_a_line(wait, now_ms));
    let checkpoint = saved.checkpoint_at_ms.map(|at| {
        let value = cut(saved.checkpoint.get(), JSON_MAX);
        ("checkpoint", format!("{}: {value}, {}", saved.number, dated(at, now_ms)).into())
    });
    let failed = saved.failed_steps.iter().map(|step| failed_step_in_a_line(step, has_ended));
    let messages = saved.unread_messages.iter().map(|unread_message| {
        format!(
            "{}: {} bytes, {}",
            unread_message.topic,
            unread_message.bytes,
            dated(unread_message.sent_at_ms, now_ms)
        )
    });
    let counts = [("dropped messages", saved.dropped_messages), ("restarts", saved.restarts)];
    let started = saved.started_steps.iter().map(|name| format!("{name}: no outcome is saved"));
    let stopped = saved.stopped.iter().map(|stop| {
        ("stopped", format!("since {}: {}", dated(stop.since_ms, now_ms), stop.reason).into())
    });
    stopped
        .chain(latest("step", steps.collect()))
        .chain(latest("started step", started.collect()))
        .chain(latest("failed step", failed.collect()))
        .chain(latest("wait", waits.collect()))
        .chain(latest("unread message", messages.collect()))
        .chain(
            counts.into_iter().filter_map(|(name, count)| Some((name, count?.to_string().into()))),
        )
        .chain(checkpoint)
        .collect()
}

/// `ship: attempt 2, next in 4 s: ExitCode: exit code 3`.
fn failed_step_in_a_line(
    FailedStep { name, error, reruns, .. }: &FailedStep,
    has_ended: bool,
) -> String {
    let next = match error.retry_in_ms {
        _ if has_ended && *reruns => "a retry runs it again".to_owned(),
        _ if has_ended => "a retry replays this error".to_owned(),
        Some(ms) => format!("next in {}", for_people(ms)),
        None => "final".to_owned(),
    };
    format!("{name}: attempt {}, {next}: {}: {}", error.attempt, error.kind, error.message)
}

/// `embargo: sleeping until 2026-12-21 03:00:05 (in 1 min 3 s)`.
fn wait_in_a_line(wait: &WaitSummary, now_ms: u64) -> String {
    let topics =
        join_nonempty(wait.topics.iter().map(ToString::to_string)).map(|text| format!(" ({text})"));
    let children = wait
        .children
        .as_ref()
        .map(|child_counts| format!(" ({})", child_rows::summary_line(child_counts)));
    let status = match (wait.status, wait.sleep) {
        (WaitStatus::Waiting, _) if children.is_some() => "waiting for its children",
        (WaitStatus::Signalled, _) if children.is_some() => "finished",
        (WaitStatus::Waiting, true) => "sleeping",
        (WaitStatus::Waiting, false) => "waiting for a message",
        (WaitStatus::Signalled, true) => "woken",
        (WaitStatus::Signalled, false) => "received a message",
        (WaitStatus::TimedOut, true) => "slept",
        (WaitStatus::TimedOut, false) => "timed out",
    };
    let until = wait.until_ms.map(|at| format!(" until {}", dated(at, now_ms)));
    let detail = topics.or(children).unwrap_or_default();
    format!("{}: {status}{detail}{}", wait.name, until.unwrap_or_default())
}

fn join_nonempty(parts: impl Iterator<Item = String>) -> Option<String> {
    let parts: Vec<String> = parts.collect();
    (!parts.is_empty()).then(|| cut(&parts.join(", "), LINE_MAX))
}

fn json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

fn attempts(job: &Job) -> Option<String> {
    let lost = job.attempts_lost.filter(|lost| *lost > 0);
    let lost = lost.map_or_else(String::new, |lost| format!(", {lost} lost"));
    Some(attempt_of(job.attempt?, job.max_attempts?) + &lost)
}

/// Cuts a text to `longest` characters; keeps its lines.
fn cut(text: &str, longest: usize) -> String {
    match text.char_indices().nth(longest) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}…", &text[..end]),
    }
}

/// `2: w1, 2026-12-21 03:00:05 (1 min 3 s ago), failed after 1.5 s: boom`.
fn attempt_line(attempt: &Attempt, now_ms: u64) -> String {
    let how = attempt.end.map_or_else(|| "running".to_owned(), |end| serde_name(&end));
    let took = attempt.ended_at_ms.map(|end| end.saturating_sub(attempt.claimed_at_ms));
    let took = took.map_or_else(String::new, |took| format!(" after {}", for_people(took)));
    let error = attempt.error.as_deref().or(attempt.reason.as_deref()).map(main_line);
    let error =
        error.map_or_else(String::new, |error| format!(": {}", shortened(&error, LINE_MAX)));
    let Attempt { attempt: number, node_id, .. } = attempt;
    format!("{number}: {node_id}, {}, {how}{took}{error}", dated(attempt.claimed_at_ms, now_ms))
}

/// `2026-12-21 03:00:05 (1 min 3 s ago) by alice: queue (was mail), tags`.
fn change_in_a_line(change: &JobEdit, now_ms: u64) -> String {
    let was = |field: &String| match (field.as_str(), &change.queue, change.priority) {
        ("queue", Some(queue), _) => format!("queue (was {queue})"),
        ("priority", _, Some(priority)) => format!("priority (was {priority})"),
        _ => field.clone(),
    };
    let by = change.by.as_ref().map_or_else(String::new, |by| format!(" by {by}"));
    let fields: Vec<String> = change.fields.iter().map(was).collect();
    format!("{}{by}: {}", dated(change.at_ms, now_ms), fields.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILED: &str = r#"{"work_id":"a","queue":"q","work_type":"t","state":"failed","payload":{"n":1},
        "priority":50,"attempt":1,"max_attempts":1,"error":"boom","depends_on":["x","y"],"group":"disk","tags":{"k":"v"},"added_at_ms":1,"rev":9,
        "attempts":[{"attempt":1,"token":4,"node_id":"w","claimed_at_ms":5,"ended_at_ms":1505,"end":"failed","error":"boom"}],
        "changes":[{"at_ms":3,"by":"me","fields":["queue","tags"],"queue":"mail"}]}"#;

    #[test]
    fn a_job_is_shown_with_its_attempts() {
        let response = Answer { value: serde_json::from_str(FAILED).unwrap(), body: FAILED.into() };
        let report = report(&response);
        assert_eq!(report.plain, ["a failed"]);
        let rows = format!("{:?}", report.table.rows);
        let change = "by me: queue (was mail), tags";
        for claim in [
            "1 of 1",
            "boom",
            "1: w, ",
            ", failed after 1.5 s: boom",
            change,
            "x, y",
            "disk",
            "k=v",
            "{\\\"n\\\":1}",
        ] {
            assert!(rows.contains(claim), "{claim} in {rows}");
        }
    }
}
