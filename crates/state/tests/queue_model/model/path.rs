//! The path rule and the starts of steps, as version 10 of the log has them (docs/workflows.md).

use state::{
    Backoff, CommandReply, Fail, JobId, JobState, LeaseRef, NextCall, OutcomeKind, PathObstacle,
    Proceed, Rejection, Release, Retry, RunReport, SaveTarget, SavedRefusal, StepName, Stop,
    StoppedJob, Verdict, WallMs,
};

use super::{
    Job, Model, Rule,
    lease_calls::{Verb, backoff},
    saved::Item,
    workflows::ErrorItem,
};

type Call<'job> = (OutcomeKind, &'job StepName);

impl Job {
    /// The record of an unfinished job whose last run left its path.
    pub(crate) fn stop(&self) -> Option<&Stop> {
        self.stop.as_ref().filter(|_| self.is_unfinished())
    }

    /// The wall-clock time until which a stop would have delayed the job after its last attempt.
    pub(super) fn end_of_stop(&self) -> Option<u64> {
        let delay_ms = backoff(&Backoff::default(), &self.new.id, self.stop.as_ref()?.runs);
        Some(self.attempts.last()?.end.as_ref()?.at + delay_ms)
    }

    /// Makes everything that follows the item at this index optional. An earlier range grows to include it.
    pub(super) fn make_optional_after(&mut self, index: usize) {
        if self.is_last_item_newest && self.saved[index + 1..].iter().all(Item::is_mark) {
            return;
        }
        self.saved.insert(index + 1, Item::OptionalFrom);
        self.saved.retain(|item| !matches!(item, Item::OptionalUntil));
        self.saved.push(Item::OptionalUntil);
    }
}

impl Model {
    fn is_changed(&self, report: &RunReport, name: &StepName) -> bool {
        report.changed.iter().any(|pattern| match pattern.as_str().strip_suffix('*') {
            Some(start) if self.follows_10(Rule::StarsMatchEndings) => {
                name.as_str().starts_with(start)
            }
            _ => pattern == name,
        })
    }

    /// The calls that a job has begun, oldest first, each with whether the attempt with this token must make it.
    fn path<'job>(&self, job: &'job Job, token: u64) -> Vec<(Call<'job>, bool)> {
        let (mut path, mut is_optional) = (Vec::new(), false);
        for item in &job.saved {
            match item {
                Item::OptionalFrom => is_optional = self.follows_10(Rule::RetriedPathsAreOptional),
                Item::OptionalUntil => is_optional = false,
                _ if is_optional => {}
                Item::Value((SaveTarget::Step(name), ..)) => {
                    path.push(((OutcomeKind::Step, name), true));
                }
                Item::Error(error) => {
                    let is_own = error.started_by == Some(token)
                        && self.follows_10(Rule::OwnStartsAreNotMissed);
                    let is_required = error.failure.attempt > 0
                        || !is_own && self.follows_10(Rule::StartedStepsAreRequired);
                    path.push(((OutcomeKind::Step, &error.failure.name), is_required));
                }
                Item::Wait(wait) if self.set_named(job, &wait.name).is_some() => {
                    let is_required = self.follows_10(Rule::SetsAreRequired);
                    path.push(((OutcomeKind::Wait, &wait.name), is_required));
                }
                Item::Wait(wait) if wait.deadline.is_some() => {
                    let has_input = wait.is_read && wait.signal.is_some() && !wait.is_sleep;
                    let is_required = has_input && self.follows_10(Rule::ReceivesAreRequired)
                        || self.ignores(Rule::OtherWaitsMayBeMissing);
                    path.push(((OutcomeKind::Wait, &wait.name), is_required));
                }
                _ => {}
            }
        }
        path
    }

    /// The oldest call that a run has missed, and whether its next call is allowed anyway.
    fn missed(&self, at: usize, call: &Proceed) -> Option<(StepName, bool)> {
        let report = call.report.as_ref().filter(|_| self.follows_10(Rule::MissedCallsStop))?;
        let path = self.path(&self.jobs[at], call.lease.token.0);
        let mut missed = path.iter().filter(|((kind, name), is_required)| {
            let is_called = report.called.contains(&(*kind, (*name).clone()));
            let is_changed =
                self.is_changed(report, name) && self.follows_10(Rule::ChangedCallsMayBeMissing);
            *is_required && !is_called && !is_changed
        });
        let ((_, name), _) = if self.follows_10(Rule::OldestMissedCallIsNamed) {
            missed.next()?
        } else {
            missed.next_back()?
        };

        let next = match &call.next {
            NextCall::Step { name, .. } => Some((OutcomeKind::Step, name)),
            NextCall::Wait(name) => Some((OutcomeKind::Wait, name)),
            NextCall::End => None,
        };
        let has_begun = path.iter().any(|entry| Some(entry.0) == next)
            && self.follows_10(Rule::BegunCallsAreAllowed);
        let is_changed = next.is_some_and(|(_, name)| self.is_changed(report, name))
            && self.follows_10(Rule::ChangedCallsAreAllowed);
        Some(((*name).clone(), has_begun || is_changed))
    }

    /// The oldest step whose only attempt an earlier attempt of the job has used up.
    fn interrupted(&self, at: usize, call: &Proceed) -> Option<StepName> {
        let job = &self.jobs[at];
        let asked_once = match &call.next {
            NextCall::Step { name, max_attempts }
                if max_attempts.unwrap_or(self.step_attempts(job)) == 1 =>
            {
                Some(name)
            }
            _ => None,
        };
        let interrupted = job.error_items().find(|item| {
            let is_once = item.is_only_attempt
                && self.follows_10(Rule::InterruptedStepsBlockAllCalls)
                || asked_once == Some(&item.failure.name);
            is_once && item.started_by.is_some_and(|starter| starter != call.lease.token.0)
        });
        let interrupted = interrupted.filter(|_| self.follows_10(Rule::InterruptedStepsFail));
        interrupted.map(|item| item.failure.name.clone())
    }

    /// The indexes of the optional items that would be required, and that a run hasn't called.
    fn uncalled_optional(&self, at: usize, report: &RunReport, token: u64) -> Vec<usize> {
        let (job, mut is_optional) = (&self.jobs[at], false);
        let mut uncalled = Vec::new();
        for (index, item) in job.saved.iter().enumerate() {
            let call = match item {
                Item::OptionalFrom | Item::OptionalUntil => {
                    is_optional = matches!(item, Item::OptionalFrom);
                    continue;
                }
                Item::Value((SaveTarget::Step(name), ..)) => (OutcomeKind::Step, name),
                Item::Error(error) if error.started_by != Some(token) => {
                    (OutcomeKind::Step, &error.failure.name)
                }
                Item::Wait(wait)
                    if self.set_named(job, &wait.name).is_some()
                        || wait.is_read && wait.signal.is_some() && !wait.is_sleep =>
                {
                    (OutcomeKind::Wait, &wait.name)
                }
                _ => continue,
            };
            if is_optional && !report.called.contains(&(call.0, call.1.clone())) {
                uncalled.push(index);
            }
        }
        uncalled
    }

    /// Only the items from the first to the last uncalled one stay optional. Returns whether there are any.
    fn narrow_optional(&mut self, at: usize, report: &RunReport, token: u64) -> bool {
        let uncalled = self.uncalled_optional(at, report, token);
        if self.ignores(Rule::ReplayedCallsAreRequired) {
            return !uncalled.is_empty();
        }
        let mut narrowed = Vec::new();
        for (index, item) in std::mem::take(&mut self.jobs[at].saved).into_iter().enumerate() {
            narrowed.extend((uncalled.first() == Some(&index)).then_some(Item::OptionalFrom));
            narrowed.extend((!item.is_mark()).then_some(item));
            narrowed.extend((uncalled.last() == Some(&index)).then_some(Item::OptionalUntil));
        }
        self.jobs[at].saved = narrowed;
        !uncalled.is_empty()
    }

    /// The steps that an attempt is running have asked to run again later, so they aren't interrupted.
    pub(super) fn snooze_steps(&mut self, at: usize, token: u64) {
        if !self.follows_10(Rule::SnoozesAreNoInterruptions) {
            return;
        }
        for item in &mut self.jobs[at].saved {
            if let Item::Error(error) = item {
                error.started_by.take_if(|starter| *starter == token);
            }
        }
    }

    pub(super) fn proceed(&mut self, call: &Proceed) -> Result<CommandReply, Rejection> {
        let at = match self.held(&call.lease, Verb::Release) {
            Ok(at) => at,
            Err(_) if self.ignores(Rule::StopsRepeat) => self.held_now(&call.lease)?,
            Err(Ok(repeated)) => return Ok(repeated),
            Err(Err(_)) => return self.held(&call.lease, Verb::Fail).unwrap_err(),
        };
        if self.is_read_only(at) {
            self.encounter("dead letter asks to proceed");
            return match call.next {
                NextCall::Step { .. } => self.refuse(at, SavedRefusal::ReadOnly),
                _ => Ok(CommandReply::Proceeded(Verdict::Allowed { is_caught_up: true })),
            };
        }

        let missed = self.missed(at, call);
        let obstacle = match &missed {
            Some((name, false)) => Some(PathObstacle::Missed(name.clone())),
            _ => self.interrupted(at, call).map(PathObstacle::Interrupted),
        };
        let verdict = match obstacle {
            Some(obstacle) if call.keeps_lease && self.follows_10(Rule::HeldRunsKeepLeases) => {
                Verdict::Held(obstacle)
            }
            Some(obstacle) => {
                match &obstacle {
                    PathObstacle::Missed(name) => self.stop(at, call, name),
                    PathObstacle::Interrupted(name) => self.fail_interrupted(&call.lease, name),
                }?;
                Verdict::Stopped(obstacle)
            }
            None => {
                if let NextCall::Step { name, max_attempts } = &call.next {
                    self.start_step(at, &call.lease, name, *max_attempts)?;
                }
                let has_optional = (call.report.as_ref())
                    .is_some_and(|report| self.narrow_optional(at, report, call.lease.token.0));
                if missed.is_none() && self.follows_10(Rule::CatchingUpEndsStops) {
                    self.rev += u64::from(self.jobs[at].stop.is_some());
                    self.end_stop(at, "stop ends when a run catches up");
                }
                Verdict::Allowed { is_caught_up: missed.is_none() && !has_optional }
            }
        };
        Ok(CommandReply::Proceeded(verdict))
    }

    /// Records that this attempt starts a step, unless the step has a value or an error.
    fn start_step(
        &mut self,
        at: usize,
        lease: &LeaseRef,
        name: &StepName,
        max_attempts: Option<u32>,
    ) -> Result<(), Rejection> {
        let job = &self.jobs[at];
        let is_only_attempt = max_attempts.unwrap_or(self.step_attempts(job)) == 1;
        let known = job.error_items().find(|item| item.failure.name == *name);
        let has_value =
            job.saved_values().iter().any(|entry| entry.0 == SaveTarget::Step(name.clone()));
        let has_error = known.is_some_and(|item| item.failure.attempt > 0)
            && self.follows_10(Rule::StartsKeepErrors);
        if has_value
            || has_error
            || known.is_some_and(|item| item.started_by == Some(lease.token.0))
        {
            return Ok(());
        }
        let is_again = known.is_some();
        let names = usize::from(self.follows_10(Rule::StartsCountAsNames));
        self.check_own_limits(at, |item| item.is_error_of(name), names, "")?;

        self.encounter(if is_again { "step starts again" } else { "step starts" });
        self.start(lease)?;
        self.rev += 1;
        self.jobs[at].saved.retain(|item| !item.is_error_of(name));
        let start = ErrorItem::start(name, lease.token.0, is_only_attempt, WallMs(self.wall));
        self.keep(at, Item::Error(start));
        if self.ignores(Rule::StartsAreNoProgress) {
            self.count_outcome(at);
        }
        Ok(())
    }

    fn stop(&mut self, at: usize, call: &Proceed, missed: &StepName) -> Result<(), Rejection> {
        let earlier = self.jobs[at].stop.take().filter(|_| self.follows_10(Rule::StopsBackOff));
        self.encounter_if(earlier.is_some(), "job stopped again");
        let (since, runs) =
            earlier.map_or((WallMs(self.wall), 1), |stop| (stop.since, stop.runs + 1));
        let stop = Stop { missed: missed.clone(), call: call.next.name().cloned(), since, runs };

        let delay_ms = backoff(&Backoff::default(), &call.lease.job, runs);
        let release = Release { lease: call.lease.clone(), delay_ms };
        let reason = format!("the workflow was stopped, because it missed {missed}");
        self.release(&release, Some(reason.into()), false)?;
        self.jobs[at].used += u32::from(self.ignores(Rule::StopsUseNoAttempt));
        if self.jobs[at].is_unfinished() {
            self.jobs[at].stop = Some(stop);
            if self.follows_10(Rule::StoppedJobsDontAge) {
                self.restart_age(at, "age from a stop");
            }
        }
        Ok(())
    }

    fn fail_interrupted(&mut self, lease: &LeaseRef, name: &StepName) -> Result<(), Rejection> {
        let error = format!(
            "step {name} was interrupted, and has only one attempt. Check whether it had its effect: a retry of the job runs it again"
        );
        let fail = Fail { lease: lease.clone(), error: Some(error.into()), retry: Retry::Never };
        self.fail(&fail).map(drop)
    }

    pub(super) fn end_stop(&mut self, at: usize, what: &'static str) {
        if self.jobs[at].stop.take().is_some() {
            self.encounter(what);
        }
    }

    /// A plain retry of a stopped job tries it now. Returns whether the job is stopped.
    pub(super) fn retry_stopped(&mut self, id: &JobId) -> bool {
        let at = self.position_of(id).filter(|_| self.follows_10(Rule::RetriesWakeStoppedJobs));
        let Some(at) = at.filter(|at| self.jobs[*at].stop().is_some()) else { return false };
        if self.jobs[at].phase == JobState::Scheduled {
            self.encounter("retry wakes a stopped job");
            self.make_ready(at);
            self.restart_age(at, "age from a retry");
        } else {
            self.encounter("retry of a stopped job that is due");
        }
        true
    }

    /// Oldest first. A purged job counts until it is cleared.
    pub(crate) fn stopped_jobs(&self) -> Vec<StoppedJob> {
        let stopped = self.jobs.iter().filter_map(|job| {
            let stop = job.stop.clone()?;
            Some(StoppedJob { job: job.new.id.clone(), queue: job.new.queue.clone(), stop })
        });
        stopped.collect()
    }
}
