//! Counts consecutive failed attempts of each queue's jobs and steps. Many of them suggest a broken worker, not a broken job.
//! Every replica sees the end of each attempt when it applies the log.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
};

use state::{
    CallEffect, Command, CommandReply, Entry, ErasedJobs, JobId, JobNumber, JobOrTombstone,
    JobView, Outcome, QueueName, SaveTarget, State, WallMs,
};

use super::missing_tasks::{self, MissingTasks};

/// How many ended attempts of one log entry are examined. Each costs a copy of its job, and this must not slow
/// the replicas down.
const ENDS_MAX: usize = 32;
/// The maximum number of queues with counted failures.
const QUEUES_MAX: usize = 1_000;

/// The failed attempts of a queue since its last success.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueueAttemptFailureStreak {
    /// The number of failed attempts, at least.
    pub(crate) attempts: u64,
    /// The job of the last failed attempt.
    pub(crate) job: JobId,
    /// That job's number.
    pub(crate) number: JobNumber,
    /// The error that the worker reported for it.
    pub(crate) error: Option<String>,
    /// The time of the first failure.
    pub(crate) since: WallMs,
    /// The time of the last failure.
    pub(crate) at: WallMs,
}

/// The queues whose last attempt failed.
#[derive(Debug, Default)]
pub(crate) struct QueueAttemptFailureStreaks {
    streaks: Mutex<BTreeMap<QueueName, QueueAttemptFailureStreak>>,
    /// The length of `runs`, which is usually 0. Readable without the lock.
    count: AtomicUsize,
    pub(crate) missing_tasks: MissingTasks,
}

/// An attempt that an entry may end: the index of the command, and its job.
type EndingAttempt = (usize, JobId);

impl QueueAttemptFailureStreaks {
    /// The attempts that an entry may end. Includes successes only while a queue has counted failures.
    pub(crate) fn attempts_to_watch(&self, entry: &Entry) -> Vec<EndingAttempt> {
        let has_runs = self.count.load(Ordering::Relaxed) > 0;
        let ends = entry.commands.iter().enumerate().filter_map(|(index, command)| {
            match command.inner() {
                Command::Fail(fail) => Some((index, fail.lease.job.clone())),
                Command::ReleaseWithDetails(release)
                    if release.reason.as_ref()?.contains(missing_tasks::REASON) =>
                {
                    Some((index, release.release.lease.job.clone()))
                }
                Command::Save(save) => match save.target {
                    SaveTarget::StepError(_) => Some((index, save.lease.job.clone())),
                    // A workflow that loops never completes.
                    SaveTarget::WorkflowStep(_) if has_runs => {
                        Some((index, save.lease.job.clone()))
                    }
                    _ => None,
                },
                other if has_runs => Some((index, other.completion()?.lease.job.clone())),
                _ => None,
            }
        });
        ends.take(ENDS_MAX).collect()
    }

    /// Counts the results of these attempts after the entry was applied.
    pub(crate) fn record(&self, attempts: Vec<EndingAttempt>, outcomes: &[Outcome], state: &State) {
        for (index, job) in attempts {
            let mut step_error = None;
            let has_failed = match outcomes.get(index).map(|outcome| &outcome.result) {
                Some(Ok(
                    CommandReply::Retrying { effect: CallEffect::First, .. }
                    | CommandReply::Failed(CallEffect::First),
                )) => true,
                Some(Ok(CommandReply::ErrorSaved { effect: CallEffect::First, .. })) => {
                    step_error = last_step_error(state, &job);
                    true
                }
                Some(Ok(
                    CommandReply::Completed { effect: CallEffect::First, .. }
                    | CommandReply::Saved { effect: CallEffect::First, .. },
                )) => false,
                Some(Ok(CommandReply::Released(CallEffect::First))) => {
                    self.missing_tasks.record_release(&job, state);
                    continue;
                }
                _ => continue,
            };
            if let Some(JobOrTombstone::Job(job)) = state.job(&job) {
                self.end(*job, has_failed, step_error, state.wall());
            }
        }
    }

    fn end(&self, mut job: JobView, has_failed: bool, step_error: Option<String>, at: WallMs) {
        // This failure moved the job, so it belongs to the queue that the job came from.
        if job.attempts_used == 0
            && let Some(source) = state::dead_letter_of(&job.edits).or(job.dead_letter_of.as_ref())
        {
            job.queue = source.clone();
        }
        let mut runs = self.runs();
        if has_failed {
            let (before, since) =
                runs.get(&job.queue).map_or((0, at), |run| (run.attempts, run.since));
            let mut failed = job
                .attempts
                .iter()
                .rev()
                .filter(|attempt| attempt.end == Some(state::AttemptEnd::Failed));
            let error = failed.find_map(|attempt| attempt.error.as_deref());
            let error = step_error.or_else(|| error.map(str::to_owned));
            let run = QueueAttemptFailureStreak {
                attempts: before + 1,
                job: job.id,
                number: job.number,
                error,
                since,
                at,
            };
            if before > 0 || runs.len() < QUEUES_MAX {
                runs.insert(job.queue, run);
            }
        } else {
            runs.remove(&job.queue);
        }
        self.count.store(runs.len(), Ordering::Relaxed);
    }

    /// The current failures of each queue, without the errors of erased jobs.
    pub(crate) fn visible(
        &self,
        erased: &ErasedJobs,
    ) -> Vec<(QueueName, QueueAttemptFailureStreak)> {
        let mut runs = self.runs();
        for run in runs.values_mut().filter(|run| erased.contains(run.number)) {
            run.error = None;
        }
        runs.clone().into_iter().collect()
    }

    fn runs(&self) -> MutexGuard<'_, BTreeMap<QueueName, QueueAttemptFailureStreak>> {
        self.streaks.lock().expect("nothing panics while the failures are locked")
    }
}

fn last_step_error(state: &State, job: &JobId) -> Option<String> {
    let saved = state.saved(job)?;
    let error = saved.errors().last()?.error;
    Some(format!("step {} failed: {}: {}", error.name, error.kind, error.message))
}

#[cfg(test)]
mod tests {
    use state::{ClaimedJob, Fail, Retry, Save, StepFailure, Version};

    use super::*;
    use crate::node::samples::{add, claim, complete, entry, holding, queue};

    /// Applies a command like a replica.
    fn apply(
        failures: &QueueAttemptFailureStreaks,
        state: &mut State,
        command: Command,
    ) -> CommandReply {
        let entry = entry(1, vec![command]);
        let requests = failures.attempts_to_watch(&entry);
        let outcome = state.apply(entry).outcomes.remove(0);
        failures.record(requests, std::slice::from_ref(&outcome), state);
        outcome.result.unwrap()
    }

    #[test]
    fn failed_steps_count_until_a_step_succeeds() {
        let (failures, mut state) = (QueueAttemptFailureStreaks::default(), State::default());
        for command in
            [Command::SwitchVersion(Version::EIGHTH), add("a"), Command::Claim(claim("w", "a"))]
        {
            apply(&failures, &mut state, command);
        }
        let (held, name) = (holding("a", state.rev().0), || "ship".parse().unwrap());
        let save = |target| {
            Command::Save(Box::new(Save { lease: held.clone(), target, value: "1".into() }))
        };
        let failure = StepFailure {
            name: name(),
            kind: "Down".into(),
            attempt: 1,
            is_final: false,
            retry_in_ms: None,
        };
        apply(&failures, &mut state, save(SaveTarget::StepError(failure)));
        assert_eq!(
            failures.runs()[&queue("default")].error.as_deref(),
            Some("step ship failed: Down: 1")
        );
        let erased = [failures.runs()[&queue("default")].number].into_iter().collect();
        assert_eq!(failures.visible(&erased)[0].1.error, None);

        apply(&failures, &mut state, save(SaveTarget::WorkflowStep(name())));
        assert!(failures.runs().is_empty());
    }

    // Situation: three jobs fail, then one job is completed. Claim: the failures are counted until the success,
    // and a repeated call doesn't count again.
    #[test]
    fn failures_are_a_run_until_something_succeeds() {
        let (failures, mut state) = (QueueAttemptFailureStreaks::default(), State::default());
        let mut attempt = |name: &str| {
            apply(&failures, &mut state, add(name));
            let claimed = apply(&failures, &mut state, Command::Claim(claim("w", name)));
            let CommandReply::Claimed(jobs) = claimed else { panic!("{claimed:?}") };
            let ClaimedJob::Granted(grant) = &jobs[0] else { panic!("{jobs:?}") };
            let token = grant.token.0;
            if name == "good" {
                apply(&failures, &mut state, complete(name, token));
                return;
            }
            let fail = Command::Fail(Fail {
                lease: holding(name, token),
                error: Some(format!("no {name}").into()),
                retry: Retry::Never,
            });
            apply(&failures, &mut state, fail.clone());
            apply(&failures, &mut state, fail);
        };
        for name in ["a", "b", "c"] {
            attempt(name);
        }
        let run = failures.runs()[&queue("default")].clone();
        assert_eq!((run.attempts, run.error.as_deref()), (3, Some("no c")));
        attempt("good");
        assert!(failures.runs().is_empty());
    }
}
