//! Formats jobs as a table, one per line, with their times and results.

use state::{AttemptEnd, JobState, QueueName, WorkType};
use wire::{Attempt, Job};

use super::{
    report::{Cell, Table, main_line, shortened},
    times::now_ms,
};

const COLUMNS: [&str; 13] = [
    "WORK ID", "QUEUE", "TYPE", "STATE", "PRIORITY", "ATTEMPTS", "ADDED", "STARTED", "ENDED",
    "TOOK", "WORKER", "FROM", "OUTCOME",
];
/// Default values. A column is left out if every job has the default.
const USUAL: [(&str, &str); 2] = [("TYPE", "default"), ("PRIORITY", "50")];

/// Returns a table with a line for each job, and only the columns that some job needs.
pub(crate) fn build(jobs: &[Job]) -> Table {
    let now_ms = now_ms();
    Table::list(COLUMNS, jobs.iter().map(|job| row(job, now_ms))).without_usual(&USUAL)
}

fn row(job: &Job, now_ms: u64) -> [Cell; 13] {
    let name = |name: Option<&str>| shortened(name.unwrap_or_default(), 16).into();
    let number = |number: Option<u32>| number.map_or_else(String::new, |number| number.to_string());
    let ago = |at: Option<u64>| {
        at.map_or_else(String::new, |at| {
            format!("{} ago", short_duration(now_ms.saturating_sub(at)))
        })
        .into()
    };
    let last = job.attempts.last();
    let attempts = match (job.attempt, job.max_attempts) {
        (Some(attempt), Some(most)) => super::report::attempt_of(attempt, most),
        (attempt, _) => number(attempt),
    };
    let worker = job.node_id.as_ref().or(last.map(|attempt| &attempt.node_id));
    // A workflow releases its job with the error of the step that it will retry.
    let is_waiting = matches!(job.state, JobState::Scheduled | JobState::Pending);
    let reason = last.filter(|_| is_waiting).and_then(|attempt| attempt.reason.as_deref());
    let outcome = current_error(job).or(reason).map(main_line);
    let outcome = outcome.or_else(|| job.result.as_deref().map(|result| result.get().to_owned()));
    let outcome = job.result_omitted.as_ref().map_or(outcome, |_| Some("(omitted)".to_owned()));
    [
        (&job.work_id).into(),
        name(job.queue.as_ref().map(QueueName::as_str)),
        task_name(job.work_type.as_ref().map_or("", WorkType::as_str)).into(),
        Cell::state(job.state),
        number(job.priority.map(u32::from)).into(),
        attempts.into(),
        ago(job.added_at_ms),
        ago(last.map(|attempt| attempt.claimed_at_ms)),
        ago(job.ended_at_ms),
        last.map_or_else(String::new, |attempt| {
            short_duration(attempt_duration_ms(attempt, now_ms))
        })
        .into(),
        worker.map_or_else(String::new, |worker| shortened(worker.as_str(), 24)).into(),
        (if job.archived { "archive" } else { "" }).into(),
        Cell::filling(outcome.unwrap_or_default()),
    ]
}

/// The job's error, unless it belongs to an earlier attempt and says nothing about the job's present state.
pub(crate) fn current_error(job: &Job) -> Option<&str> {
    let is_outdated = match job.state {
        JobState::Completed | JobState::Claimed | JobState::Running => true,
        JobState::Failed | JobState::Expired => false,
        // Jobs that were cancelled for a dependency or a `replace` have an error of their own.
        JobState::Cancelled => job.attempts.iter().any(|attempt| attempt.error == job.error),
        _ => job.attempts.last().is_some_and(|attempt| attempt.end == Some(AttemptEnd::Released)),
    };
    job.error.as_deref().filter(|_| !is_outdated)
}

/// Shortens a type. In `shop.tasks.send_mail`, the end matters most.
fn task_name(work_type: &str) -> String {
    const LENGTH_MAX: usize = 20;
    match work_type.rsplit_once('.') {
        Some((_, name)) if work_type.len() > LENGTH_MAX => {
            shortened(&format!("…{name}"), LENGTH_MAX)
        }
        _ => shortened(work_type, LENGTH_MAX),
    }
}

/// Returns how long an attempt has lasted so far, ms.
fn attempt_duration_ms(attempt: &Attempt, now_ms: u64) -> u64 {
    attempt.ended_at_ms.unwrap_or(now_ms).saturating_sub(attempt.claimed_at_ms)
}

/// `250ms`, `1.5s`, `3m`, `2h`, `4d`.
fn short_duration(duration_ms: u64) -> String {
    let seconds = duration_ms / 1000;
    match seconds {
        0 => format!("{duration_ms}ms"),
        1..=59 => format!("{seconds}.{}s", duration_ms % 1000 / 100),
        60..=3599 => format!("{}m", seconds / 60),
        3600..=86_399 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_completed_job_shows_its_task_and_result_instead_of_an_old_error() {
        let job = r#"{"work_id":"a","work_type":"shop.billing.tasks.send_mail","state":"completed","error":"no disk","result":42}"#;
        let rows = format!("{:?}", build(&[serde_json::from_str(job).unwrap()]).rows);
        assert!(
            rows.contains("…send_mail") && rows.contains("42") && !rows.contains("no disk"),
            "{rows}"
        );
    }

    #[test]
    fn a_waiting_job_shows_why_it_was_released() {
        for (state, is_shown) in [("scheduled", true), ("cancelled", false)] {
            let job = format!(
                r#"{{"work_id":"a","state":"{state}","attempts":[{{"attempt":1,"token":4,"node_id":"w1",
                "claimed_at_ms":1,"end":"released","reason":"step s failed: 503"}}]}}"#
            );
            let rows = format!("{:?}", build(&[serde_json::from_str(&job).unwrap()]).rows);
            assert_eq!(rows.contains("step s failed: 503"), is_shown, "{rows}");
        }
    }

    #[test]
    fn a_line_says_when_and_where_it_failed_for_how_long_and_why() {
        let failed = r#"{"work_id":"a","queue":"a-queue-with-a-long-name","work_type":"default","state":"failed",
            "priority":50,"attempt":1,"max_attempts":3,"added_at_ms":1,"ended_at_ms":2501,"error":"no disk\nat all",
            "attempts":[{"attempt":1,"token":4,"node_id":"w1","claimed_at_ms":1001,"ended_at_ms":2501,"end":"failed"}]}"#;
        let waits = r#"{"work_id":"b","queue":"q","work_type":"default","state":"pending","priority":9,
            "attempt":0,"max_attempts":3,"added_at_ms":1,"attempts":[]}"#;
        let jobs = [failed, waits].map(|job| serde_json::from_str::<Job>(job).unwrap());
        let table = build(&jobs);
        let named =
            ["WORK ID", "QUEUE", "STATE", "PRIORITY", "ATTEMPTS", "ADDED", "STARTED", "ENDED"];
        assert_eq!(table.header, [&named[..], &["TOOK", "WORKER", "OUTCOME"]].concat());
        let rows = format!("{:?}", table.rows);
        for claim in ["a-queue-with-a-…", "1 of 3", "d ago", "1.5s", "w1", "no disk"] {
            assert!(rows.contains(claim), "{claim} in {rows}");
        }
        assert!(!build(&jobs[1..]).header.contains(&"WORKER"), "nothing has happened yet");
    }
}
