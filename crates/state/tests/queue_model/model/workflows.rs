//! The errors of a workflow's steps, its attempts and its restarts, as version 8 of the log has them.

use std::sync::Arc;

use state::{
    AttemptMark, CallEffect, CommandReply, JobId, JobState, LeaseRef, OutcomeKind, Rejection,
    Release, Restart, SaveTarget, SavedRefusal, StepFailure, StepName, WallMs,
};

use super::{
    Job, Model, Rule,
    giving_up::NO_LIMIT,
    lease_calls::{Verb, backoff},
    saved::Item,
};

/// The last error of a step. With attempt 0, it only says that the step has started.
pub(super) struct ErrorItem {
    pub(super) failure: StepFailure,
    pub(super) message: Arc<str>,
    at: WallMs,
    /// `None` if the error is final, or an operator has ended the backoff.
    pub(super) backoff_until: Option<u64>,
    /// The token of the attempt that listed the step in `forget`.
    listed_by: Option<u64>,
    /// The token of the attempt that started the step, until a retry.
    pub(super) started_by: Option<u64>,
    /// Whether the step had one attempt when it started.
    pub(super) is_only_attempt: bool,
}

/// The steps that count as started after a retry has forgotten their errors.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum KeptNames {
    None,
    BetweenAttempts,
    All,
    /// The planted bug that remembers which attempt started a step.
    AllWithStarters,
}

/// An error with the rest of its backoff, its message, the time of its save, and whether a retry forgets it.
pub(crate) type ShownError = (StepFailure, Arc<str>, WallMs, bool);

impl ErrorItem {
    pub(super) fn start(name: &StepName, token: u64, is_only_attempt: bool, at: WallMs) -> Self {
        let (name, kind) = (name.clone(), if is_only_attempt { "only attempt" } else { "" }.into());
        Self {
            failure: StepFailure { name, kind, attempt: 0, is_final: false, retry_in_ms: None },
            message: "".into(),
            at,
            backoff_until: None,
            listed_by: None,
            started_by: Some(token),
            is_only_attempt,
        }
    }

    /// A retry forgets the error. Returns whether its step stays as started.
    pub(super) fn forget(&mut self, kept: KeptNames) -> bool {
        let stays = match kept {
            KeptNames::None => false,
            KeptNames::BetweenAttempts => !self.failure.is_final,
            KeptNames::All | KeptNames::AllWithStarters => true,
        };
        // Version 10 takes the attempt that listed a step under version 9 for the one that started it.
        if kept == KeptNames::BetweenAttempts && self.failure.attempt > 0 {
            self.started_by = self.listed_by;
        }
        self.started_by.take_if(|_| kept == KeptNames::All);
        (self.failure.attempt, self.failure.is_final, self.backoff_until) = (0, false, None);
        stays
    }

    fn list(&mut self, token: Option<u64>, version: u32) {
        self.listed_by = token;
        self.started_by.take_if(|_| version < 10);
    }

    /// Whether a retry forgets the error, if the job's last attempt has this token.
    pub(super) fn reruns(&self, last: Option<u64>) -> bool {
        !self.failure.is_final || self.listed_by == last
    }

    fn retry_in_ms(&self, now: u64) -> Option<u64> {
        (!self.failure.is_final).then(|| self.backoff_until.unwrap_or(0).saturating_sub(now))
    }
}

impl Job {
    pub(super) fn errors(&self) -> impl Iterator<Item = &ErrorItem> {
        self.error_items().filter(|item| item.failure.attempt > 0)
    }

    /// The steps that have started, and have neither a value nor an error.
    pub(crate) fn started(&self) -> Vec<&StepName> {
        self.error_items()
            .filter(|item| item.failure.attempt == 0)
            .map(|item| &item.failure.name)
            .collect()
    }

    pub(super) fn error_items(&self) -> impl Iterator<Item = &ErrorItem> {
        self.saved.iter().filter_map(|item| {
            if let Item::Error(error_item) = item { Some(error_item) } else { None }
        })
    }

    fn errors_mut(&mut self) -> impl Iterator<Item = &mut ErrorItem> {
        self.saved.iter_mut().filter_map(|item| {
            if let Item::Error(error_item) = item { Some(error_item) } else { None }
        })
    }

    pub(super) fn last_token(&self) -> Option<u64> {
        self.attempts.last().map(|attempt| attempt.token)
    }

    pub(crate) fn restarts(&self) -> u64 {
        self.saved.iter().filter(|item| matches!(item, Item::Restart)).count() as u64
    }

    /// The outcomes in the order in which a replay delivers them.
    pub(crate) fn order(&self) -> Vec<(OutcomeKind, &StepName)> {
        let outcomes = self.saved.iter().filter_map(|item| match item {
            Item::Value((SaveTarget::Step(name), ..)) => Some((OutcomeKind::Step, name)),
            Item::Error(item) if item.failure.is_final => {
                Some((OutcomeKind::Step, &item.failure.name))
            }
            Item::Wait(wait) if wait.is_read => Some((OutcomeKind::Wait, &wait.name)),
            _ => None,
        });
        outcomes.filter(|_| self.phase != JobState::Completed).collect()
    }
}

impl Model {
    pub(super) fn kept_names(&self) -> KeptNames {
        if !self.follows_9(Rule::StartedStepsStay) {
            KeptNames::None
        } else if !self.follows_10(Rule::ForgottenErrorsStayStarted) {
            KeptNames::BetweenAttempts
        } else if self.follows_10(Rule::RetriesRerunInterruptedSteps) {
            KeptNames::All
        } else {
            KeptNames::AllWithStarters
        }
    }

    pub(crate) fn error_views(&self, job: &Job) -> Vec<ShownError> {
        let views = job.errors().map(|item| {
            let failure = StepFailure {
                retry_in_ms: item.retry_in_ms(self.promised()),
                ..item.failure.clone()
            };
            (failure, item.message.clone(), item.at, item.reruns(job.last_token()))
        });
        views.collect()
    }

    /// A step gets the job's attempts, or the default if those are unlimited, but no more than `dead_letters_after`.
    pub(crate) fn step_attempts(&self, job: &Job) -> u32 {
        let limit = if self.attempts_of(job) == NO_LIMIT {
            self.default_attempts()
        } else {
            self.attempts_of(job)
        };
        let cap = self.policy(&job.new.queue).dead_letters_after;
        cap.filter(|_| !self.ignores(Rule::StepAttemptsAreCapped)).unwrap_or(limit).min(limit)
    }

    pub(super) fn save_error(
        &mut self,
        lease: &LeaseRef,
        failure: &StepFailure,
        message: &Arc<str>,
    ) -> Result<CommandReply, Rejection> {
        let at = self.held_now(lease)?;
        let (job, now) = (&self.jobs[at], self.promised());
        let repeated = |retry_in_ms| {
            Ok(CommandReply::ErrorSaved { effect: CallEffect::Duplicate, retry_in_ms })
        };
        let step = SaveTarget::Step(failure.name.clone());
        if job.saved_values().iter().any(|entry| entry.0 == step)
            && self.follows_8(Rule::ValuesOutlastErrors)
        {
            return repeated(None);
        }
        let known = job.errors().find(|item| item.failure.name == failure.name);
        let drops_retry = known.is_some_and(|item| item.failure.attempt == failure.attempt)
            && failure.is_final
            && self.follows_8(Rule::RetriesCanBeDropped);
        if let Some(known) = known {
            let is_known = failure.attempt <= known.failure.attempt && !drops_retry;
            if known.failure.is_final && self.follows_8(Rule::FinalErrorsStay)
                || is_known && self.follows_8(Rule::ErrorsRepeat)
            {
                return repeated(known.retry_in_ms(now));
            }
        }
        if self.is_read_only(at) {
            return self.refuse(at, SavedRefusal::ReadOnly);
        }
        self.check_own_limits(at, |item| item.is_error_of(&failure.name), 1, message)?;
        let attempt =
            if self.follows_8(Rule::StepsHaveOwnBackoff) { failure.attempt } else { job.used };
        let delay_ms =
            failure.retry_in_ms.unwrap_or(backoff(&job.new.backoff, &job.new.id, attempt));
        let error = ErrorItem {
            failure: failure.clone(),
            message: message.clone(),
            at: WallMs(self.wall),
            backoff_until: (!failure.is_final).then_some(now + delay_ms),
            listed_by: None,
            started_by: None,
            is_only_attempt: false,
        };
        let retry_in_ms = error.retry_in_ms(now);
        self.encounter_if(drops_retry, "step's retry dropped");
        self.start(lease)?;
        self.rev += 1;
        self.jobs[at].saved.retain(|item| !item.is_error_of(&failure.name));
        self.keep(at, Item::Error(error));
        if failure.is_final || self.ignores(Rule::OnlyFinalErrorsAreProgress) {
            self.count_outcome(at);
        }
        Ok(CommandReply::ErrorSaved { effect: CallEffect::First, retry_in_ms })
    }

    /// A workflow has a new outcome, so its attempts and its age count from here.
    pub(super) fn count_outcome(&mut self, at: usize) {
        self.jobs[at].attempts.last_mut().unwrap().new_values += 1;
        self.encounter_if(self.jobs[at].used > 1, "outcome resets attempts");
        if self.follows_8(Rule::OutcomesResetAttempts) {
            (self.jobs[at].used, self.jobs[at].lost) = (1, 0);
        }
        self.extend_age_since_8(at, Rule::AgeAfterOutcome, "age from an outcome");
        if self.follows_10(Rule::OutcomesEndStops) {
            self.end_stop(at, "stop ends with an outcome");
        }
    }

    /// A drain after progress and a step's backoff don't age a released job. A snooze does.
    pub(super) fn extend_age_at_release(&mut self, at: usize, delay_ms: u64) {
        let job = &self.jobs[at];
        let held_ms = self.wall.saturating_sub(job.attempts.last().unwrap().claimed_at);
        let claimed = self.promised().saturating_sub(held_ms);
        let from = if self.ignores(Rule::SnoozesAge) { 0 } else { claimed };
        if job.errors().any(|item| item.backoff_until > Some(from)) {
            self.extend_age_since_8(at, Rule::AgeAfterStepBackoff, "age from a step's backoff");
        } else if delay_ms == 0 && job.attempts.last().unwrap().new_values > 0 {
            self.extend_age_since_8(at, Rule::AgeAfterDrain, "age from a drain");
        }
    }

    pub(super) fn end_step_backoffs(&mut self, at: usize) {
        if self.follows_8(Rule::DelaysEndStepBackoffs) {
            let last =
                self.jobs[at].errors_mut().filter_map(|item| item.backoff_until.take()).max();
            self.encounter_if(last > Some(self.promised()), "delay ends a step's backoff");
        }
    }

    pub(super) fn mark_attempt(
        &mut self,
        lease: &LeaseRef,
        mark: &AttemptMark,
    ) -> Result<CommandReply, Rejection> {
        let at = self.held_now(lease)?;
        if self.is_read_only(at) {
            return self.refuse(at, SavedRefusal::ReadOnly);
        }
        let reply = self.start(lease);
        self.rev += 1;
        match mark {
            AttemptMark::Unsaved(false) if self.ignores(Rule::FlushesClearUnsaved) => {}
            AttemptMark::Unsaved(is_unsaved) => self.jobs[at].is_unsaved = *is_unsaved,
            AttemptMark::Forget(_) if self.ignores(Rule::ListedErrorsAreForgotten) => {}
            AttemptMark::Forget(names) => {
                let lists_all = self.ignores(Rule::HandledErrorsStay);
                for error in self.jobs[at].errors_mut() {
                    let is_listed = lists_all || names.contains(&error.failure.name);
                    error.list(is_listed.then_some(lease.token.0), self.version);
                }
                self.list_sets(at, lease.token.0, names);
            }
        }
        reply
    }

    /// Like a retry after an attempt that has listed exactly these names.
    pub(super) fn retry_only(
        &mut self,
        id: &JobId,
        names: &[StepName],
        dependencies: state::Dependencies,
    ) -> Result<CommandReply, Rejection> {
        let (at, moves_back) = self.check_named_retry(id, dependencies)?;
        let job = &self.jobs[at];
        if job.is_unsaved && job.phase != JobState::Completed {
            return self.refuse(at, SavedRefusal::UnsavedOutcomes);
        }
        let is_step = |name: &StepName| job.errors().any(|item| item.failure.name == *name);
        if let Some(name) =
            names.iter().find(|name| !is_step(name) && !self.has_failed_set(job, name))
        {
            let reason = format!(
                "must name a failed step, or a call or gather with unsuccessful children, but {name} is neither; `queue get` lists them"
            );
            return Err(super::invalid(0, "only", &reason));
        }
        let what = if names.iter().all(is_step) { "retry of one step" } else { "retry of one set" };
        let (last, lists_all) =
            (job.last_token(), self.ignores(Rule::RetriesOfSomeKeepOtherErrors));
        self.encounter(what);
        for error in self.jobs[at].errors_mut() {
            let is_listed = lists_all || names.contains(&error.failure.name);
            error.list(last.filter(|_| is_listed), self.version);
        }
        let sets = if self.ignores(Rule::RetriesOfSomeReopenSets) { &[] } else { names };
        self.list_sets(at, last.unwrap(), sets);
        let job = &self.jobs[at];
        let index_of = |name: &StepName| {
            let is_step = job.errors().any(|item| item.failure.name == *name);
            job.saved
                .iter()
                .position(|item| if is_step { item.is_error_of(name) } else { item.is_wait(name) })
        };
        if let Some(first) = names.iter().filter_map(index_of).min() {
            self.jobs[at].make_optional_after(first);
        }
        if !moves_back {
            return self.retry_job(id, dependencies);
        }
        self.move_back(id, None)?;
        Ok(CommandReply::Retried { effect: CallEffect::First, jobs: vec![id.clone()] })
    }

    /// Counts what a retry or a move to a dead-letter queue is about to do with the job's errors.
    pub(super) fn record_errors_at_retry(&mut self, at: usize) {
        let (job, last) = (&self.jobs[at], self.jobs[at].last_token());
        let cases = [
            (job.errors().any(|item| !item.failure.is_final), "step's attempts forgotten"),
            (
                job.errors().any(|item| item.failure.is_final && item.reruns(last)),
                "listed error forgotten",
            ),
            (job.errors().any(|item| !item.reruns(last)), "handled error stays"),
            (
                job.errors().any(|item| item.listed_by.is_some() && !item.reruns(last)),
                "error that an earlier attempt listed stays",
            ),
        ];
        self.encounter_all(&cases);
    }

    pub(super) fn restart(&mut self, restart: &Restart) -> Result<CommandReply, Rejection> {
        let Restart { lease, value } = restart;
        let verb = if self.follows_8(Rule::RestartsRepeat) { Verb::Release } else { Verb::Other };
        let at = match self.held(lease, verb) {
            Ok(at) => at,
            Err(otherwise) => return otherwise,
        };
        if self.is_read_only(at) {
            return self.refuse(at, SavedRefusal::ReadOnly);
        }
        self.check_value(at, value)?;
        let number = match self.jobs[at].saved_values().last() {
            Some((SaveTarget::Checkpoint(last), ..)) => last + 1,
            _ => 1,
        };
        self.drop_sets_at_restart(at);
        let mut read_signals = Vec::new();
        for item in std::mem::take(&mut self.jobs[at].saved) {
            match item {
                Item::Wait(wait) if wait.is_read => read_signals.extend(wait.key),
                Item::Wait(wait)
                    if wait.signal.is_some() && self.follows_8(Rule::RestartsKeepSignals) =>
                {
                    self.encounter("restart keeps a signal");
                    self.keep(at, Item::Wait(wait.unreached()));
                }
                Item::Unread(_) if self.follows_8(Rule::RestartsKeepMessages) => {
                    self.encounter("restart keeps a message");
                    self.keep(at, item);
                }
                Item::Error(_) if self.ignores(Rule::RestartsDropErrors) => self.keep(at, item),
                Item::Key(_) | Item::Dropped | Item::Restart => self.keep(at, item),
                _ if item.is_mark() => self.keep(at, item),
                _ => {}
            }
        }
        if self.follows_8(Rule::ReadSignalsAreRemembered) {
            for key in read_signals {
                self.remember_key(at, key);
            }
        }
        self.keep(at, Item::Restart);
        let state = (SaveTarget::Checkpoint(number), value.clone(), WallMs(self.wall));
        self.keep(at, Item::RestartState(state));
        self.encounter_if(self.jobs[at].is_unsaved, "restart with unsaved outcomes");
        self.jobs[at].is_unsaved &= self.ignores(Rule::RestartsClearUnsaved);
        self.count_outcome(at);
        let release = Release { lease: lease.clone(), delay_ms: 0 };
        self.release(&release, Some("the job restarted".into()), false)
    }
}
