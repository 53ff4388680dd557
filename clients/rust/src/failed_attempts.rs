//! Describes the failed attempts of a job to a caller that waits for it.

use std::collections::BTreeMap;

use crate::{
    wire::queue::{ATTEMPTS_UNLIMITED, AttemptEnd, StepName, Token},
    wire::{Attempt, GetResponse, Job},
};

/// The failures that one wait has reported.
#[derive(Debug, Default)]
pub(super) struct FailedAttempts {
    last_token: Option<Token>,
    step_attempts: BTreeMap<StepName, u32>,
}

impl FailedAttempts {
    /// A warning for each failure that no earlier response has shown.
    pub(super) fn warnings(&mut self, response: &GetResponse) -> Vec<String> {
        let job = &response.job;
        let mut warnings = Vec::new();
        for attempt in since_last_retry(job) {
            if Some(attempt.token) > self.last_token
                && let Some(warning) = describe(job, attempt)
            {
                self.last_token = Some(attempt.token);
                warnings.push(warning);
            }
        }

        // A step's retry releases the job, so it leaves no failed attempt.
        for step in response.saved.iter().flat_map(|saved| &saved.failed_steps) {
            let (id, name, number) = (&job.work_id, &step.name, step.error.attempt);
            if step.error.retry_in_ms.is_some()
                && self.step_attempts.insert(name.clone(), number) != Some(number)
            {
                let (error, next) = (first_line(&step.error.message), due(step.error.retry_in_ms));
                warnings.push(format!(
                    "job {id}: attempt {number} of step {name} failed: {error}{next}"
                ));
            }
        }
        warnings
    }
}

/// An explicit retry keeps the history, but counts from 1 again.
fn since_last_retry(job: &Job) -> impl Iterator<Item = &Attempt> {
    let last_old = job.attempts.windows(2).rposition(|pair| pair[0].attempt > pair[1].attempt);
    let current = job.attempts.iter().skip(last_old.map_or(0, |index| index + 1));
    current.filter(|attempt| Some(attempt.attempt) <= job.attempt)
}

/// `None` unless the attempt has failed or was lost.
fn describe(job: &Job, attempt: &Attempt) -> Option<String> {
    let (how, cause) = match attempt.end? {
        AttemptEnd::Failed => ("failed", "no error was reported"),
        AttemptEnd::Expired => ("was lost", "its lease expired"),
        AttemptEnd::WorkerDown => ("was lost", "its worker died"),
        AttemptEnd::Completed | AttemptEnd::Released | AttemptEnd::Cancelled => return None,
    };
    let limit = job.max_attempts.filter(|limit| *limit != ATTEMPTS_UNLIMITED);
    let limit = limit.map_or_else(String::new, |limit| format!(" of {limit}"));
    let error = attempt.error.as_deref().map_or(cause, first_line);
    let is_latest = job.attempts.last().is_some_and(|last| last.token == attempt.token);
    let next = due(job.ready_in_ms.filter(|_| is_latest));
    Some(format!("job {}: attempt {}{limit} {how}: {error}{next}", job.work_id, attempt.attempt))
}

fn due(in_ms: Option<u64>) -> String {
    in_ms.map_or_else(String::new, |ms| format!("; the next is due in {} s", ms.div_ceil(1000)))
}

pub(super) fn first_line(error: &str) -> &str {
    error.trim_start().lines().next().unwrap_or_default()
}
