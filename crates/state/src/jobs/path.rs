//! Keeps a workflow on one path (guarantees, S34): a run does nothing new before it has called all that the job has begun.

use std::collections::BTreeSet;

use crate::{
    Backoff, CommandReply, Delay, Fail, Job, JobId, JobNumber, JobState, LeaseRef, NextCall,
    OutcomeKind, PathObstacle, Proceed, Rejection, Release, ReleaseWithDetails, Retry, RunReport,
    State, StepError, StepName, Stop, Token, Verdict, WallMs,
    jobs::idempotency::{LeaseHolderCall, NewOrRepeatedCall},
    model::{backoff, saved::push},
    read::weight::EstimateFootprint,
    state::FoundJobOrTombstone,
};

/// A step, child set or receive that every later run must call.
struct BegunCall<'job> {
    kind: OutcomeKind,
    name: &'job StepName,
    sequence: u64,
}

/// The begun calls that a run hasn't made.
#[derive(Default)]
struct UncalledCalls {
    /// The oldest that is neither optional nor changed.
    first_missed: Option<StepName>,
    /// The first and last places of the optional ones in the order of saves.
    optional: Option<(u64, u64)>,
}

impl State {
    pub(crate) fn proceed(&mut self, proceed: &Proceed) -> Result<CommandReply, Rejection> {
        let Proceed { lease: lease_ref, next, report, keeps_lease } = proceed;
        // The repeat of a call that has ended the attempt gets the reply of that release or failure.
        let lease = self.check_lease_call(lease_ref, LeaseHolderCall::Release);
        let number =
            match lease.or_else(|_| self.check_lease_call(lease_ref, LeaseHolderCall::Fail))? {
                NewOrRepeatedCall::New(number) => number,
                NewOrRepeatedCall::Repeated(reply) => return Ok(reply),
            };
        let job = self.job_by_number(number);

        // A consumer of dead letters may complete the job with any code, but runs no step.
        if job.dead_letter_of().is_some() && !matches!(next, NextCall::Step { .. }) {
            return Ok(CommandReply::Proceeded(Verdict::Allowed { is_caught_up: true }));
        }
        job.check_writable()?;

        let uncalled = report.as_ref().map(|run| self.uncalled(&job, lease_ref.token, run));
        let missed = uncalled.as_ref().and_then(|calls| calls.first_missed.clone());
        let is_exempt =
            next.name().zip(report.as_ref()).is_some_and(|(name, run)| run.is_changed(name));
        let obstacle = match &missed {
            Some(name) if !is_exempt && !job.has_begun(next) => {
                Some(PathObstacle::Missed(name.clone()))
            }
            _ => self.interrupted_step(&job, lease_ref.token, next).map(PathObstacle::Interrupted),
        };

        let verdict = match obstacle {
            Some(obstacle) if *keeps_lease => Verdict::Held(obstacle),
            Some(obstacle) => {
                self.end_refused_run(number, proceed, &obstacle)?;
                Verdict::Stopped(obstacle)
            }
            None => {
                if let NextCall::Step { name, max_attempts } = next {
                    self.start_step(number, lease_ref, (name, *max_attempts))?;
                }
                if let Some(calls) = &uncalled {
                    self.narrow_optional(number, calls.optional);
                }
                if missed.is_none() && self.clear_stop(number) {
                    self.rev.0 += 1;
                }
                // The run must go on reporting while it may still call optional steps.
                let has_optional = uncalled.is_some_and(|calls| calls.optional.is_some());
                Verdict::Allowed { is_caught_up: missed.is_none() && !has_optional }
            }
        };
        Ok(CommandReply::Proceeded(verdict))
    }

    fn uncalled(&self, job: &Job, token: Token, run: &RunReport) -> UncalledCalls {
        let Some(saved) = job.saved() else { return UncalledCalls::default() };
        let sets = self.families.get(&job.number).into_iter().flat_map(|family| family.live());
        let sets: BTreeSet<_> = sets.map(|set| &set.name).collect();

        let step = |name, sequence| BegunCall { kind: OutcomeKind::Step, name, sequence };
        let values = saved.steps.iter().map(|value| step(&value.name, value.sequence));
        // A parallel branch of this run may have started a step since the report was made.
        let errors =
            saved.workflow().errors.iter().filter(|error| error.started_in() != Some(token));
        let errors = errors.map(|error| step(&error.name, error.sequence));
        // A sleep, a timeout and an open wait have had no effect.
        let waits = saved.waits.iter().filter(|wait| {
            sets.contains(&wait.name) || wait.is_read && wait.signal.is_some() && !wait.is_sleep
        });
        let waits = waits.map(|wait| BegunCall {
            kind: OutcomeKind::Wait,
            name: &wait.name,
            sequence: wait.sequence,
        });

        let called: BTreeSet<_> = run.called.iter().map(|(kind, name)| (*kind, name)).collect();
        let (optional, required): (Vec<_>, Vec<_>) = (values.chain(errors).chain(waits))
            .filter(|call| !called.contains(&(call.kind, call.name)))
            .partition(|call| saved.is_optional(call.sequence));

        let missed = required.iter().filter(|call| !run.is_changed(call.name));
        let optional_places = optional.iter().map(|call| call.sequence);
        UncalledCalls {
            first_missed: missed.min_by_key(|call| call.sequence).map(|call| call.name.clone()),
            optional: optional_places.clone().min().zip(optional_places.max()),
        }
    }

    /// Keeps only these places optional. A call that a run has made since the retry is on the job's new path.
    fn narrow_optional(&mut self, number: JobNumber, sequences: Option<(u64, u64)>) {
        let optional = sequences.map_or((0, 0), |(first, last)| (first.saturating_sub(1), last));
        if self.job_by_number(number).saved().is_some_and(|saved| saved.optional != optional) {
            self.edit_saved(number, |saved| saved.optional = optional);
        }
    }

    /// A step with one attempt that an earlier run has started without saving an outcome. It rules out every call, because another
    /// branch could compensate it.
    fn interrupted_step(&self, job: &Job, token: Token, next: &NextCall) -> Option<StepName> {
        let has_one_attempt = |start: &StepError| match next {
            _ if start.is_only_attempt() => true,
            NextCall::Step { name, max_attempts } if *name == start.name => {
                self.has_one_attempt(job, *max_attempts)
            }
            _ => false,
        };
        let mut starts = job.workflow().errors.iter();
        let interrupted = starts.find(|start| {
            start.started_in().is_some_and(|starter| starter != token) && has_one_attempt(start)
        });
        interrupted.map(|start| start.name.clone())
    }

    /// The step with one attempt that was interrupted before this lease began.
    pub fn interrupted_before(&self, lease: &LeaseRef) -> Option<StepName> {
        let FoundJobOrTombstone::Job(job) = self.find(&lease.job)? else { return None };
        self.interrupted_step(&job, lease.token, &NextCall::End)
    }

    fn has_one_attempt(&self, job: &Job, own_limit: Option<u32>) -> bool {
        own_limit.unwrap_or_else(|| self.step_attempts(job)) == 1
    }

    /// Records that the running steps of an attempt weren't interrupted, because they have asked to run again later.
    pub(super) fn snooze_steps(&mut self, number: JobNumber, token: Token) {
        let is_running = |start: &StepError| start.started_in() == Some(token);
        if self.job_by_number(number).workflow().errors.iter().any(is_running) {
            self.edit_saved(number, |saved| {
                saved.edit_workflow(|workflow| {
                    for start in workflow.errors.iter_mut().filter(|start| is_running(start)) {
                        start.unhandled_in = None;
                    }
                });
            });
        }
    }

    /// Records that a step may have its effect from now on.
    fn start_step(
        &mut self,
        number: JobNumber,
        lease: &LeaseRef,
        (name, max_attempts): (&StepName, Option<u32>),
    ) -> Result<(), Rejection> {
        let job = self.job_by_number(number);
        let known = job.workflow().error(name);
        let has_value = job.saved().is_some_and(|saved| saved.step(name).is_some());
        if has_value
            || known
                .is_some_and(|error| error.attempt > 0 || error.started_in() == Some(lease.token))
        {
            return Ok(());
        }
        self.check_saved_limits(&job, known.is_none(), "", 0)?;
        let is_only_attempt = self.has_one_attempt(&job, max_attempts);

        self.start(lease)?;
        self.rev.0 += 1;
        let at = self.wall;
        self.edit_saved(number, |saved| {
            let sequence = saved.next_sequence();
            let start = StepError::start(name.clone(), lease.token, is_only_attempt, at, sequence);
            saved.edit_workflow(|workflow| {
                workflow.errors.retain(|error| error.name != *name);
                push(&mut workflow.errors, start);
            });
        });
        Ok(())
    }

    fn end_refused_run(
        &mut self,
        number: JobNumber,
        Proceed { lease, next, .. }: &Proceed,
        obstacle: &PathObstacle,
    ) -> Result<(), Rejection> {
        match obstacle {
            PathObstacle::Missed(missed) => self.stop(number, lease, missed, next),
            // The function must not get an error for the step, because it would compensate an effect that may have happened.
            PathObstacle::Interrupted(name) => {
                let error = format!(
                    "step {name} was interrupted, and has only one attempt. Check whether it had its effect: a retry of the job \
                     runs it again"
                );
                let fail =
                    Fail { lease: lease.clone(), error: Some(error.into()), retry: Retry::Never };
                self.fail(&fail).map(drop)
            }
        }
    }

    /// Releases a job that has left its path. It doesn't fail, because a parent or a dependent would act on that failure.
    fn stop(
        &mut self,
        number: JobNumber,
        lease: &LeaseRef,
        missed: &StepName,
        next: &NextCall,
    ) -> Result<(), Rejection> {
        let earlier = self.stops.get(&number);
        let stop = Stop {
            missed: missed.clone(),
            call: next.name().cloned(),
            since: earlier.map_or(self.wall, |stop| stop.since),
            runs: earlier.map_or(0, |stop| stop.runs).saturating_add(1),
        };

        let delay_ms = stop.backoff_ms(&lease.job);
        let release = ReleaseWithDetails {
            release: Release { lease: lease.clone(), delay_ms },
            reason: Some(format!("the workflow was stopped, because it missed {missed}").into()),
            is_unstarted: false,
        };
        self.release(release)?;

        if !self.job_by_number(number).state().is_terminal() {
            self.restart_age(number);
            self.insert_stop(number, stop);
        }
        Ok(())
    }

    pub(crate) fn insert_stop(&mut self, number: JobNumber, stop: Stop) {
        self.clear_stop(number);
        self.indexes.size += stop.weigh();
        self.stops.insert(number, stop);
    }

    /// Records that a job has finished, moved or continued on its path. Returns whether it was stopped.
    pub(crate) fn clear_stop(&mut self, number: JobNumber) -> bool {
        if !self.stops.contains_key(&number) {
            return false;
        }
        if let Some(stop) = self.stops.remove(&number) {
            self.indexes.size -= stop.weigh();
        }
        true
    }

    /// The number of a job that is stopped.
    pub(super) fn stopped_job(&self, id: &JobId) -> Option<JobNumber> {
        let FoundJobOrTombstone::Job(job) = self.find(id)? else { return None };
        let is_stopped = self.stops.contains_key(&job.number) && !job.state().is_terminal();
        is_stopped.then_some(job.number)
    }

    /// Lets a stopped job run now, because an operator has retried it.
    pub(super) fn wake_stopped(&mut self, number: JobNumber) {
        if self.job_by_number(number).state() == JobState::Scheduled {
            let phase = self.phase_after(Delay::For(0));
            self.transition(number, |job| job.phase = phase);
            self.restart_age(number);
        }
    }
}

impl Stop {
    /// The delay before the job's next run. Its own backoff may be zero, or hours.
    fn backoff_ms(&self, job: &JobId) -> u64 {
        backoff::wait_ms(&Backoff::default(), job, self.runs)
    }
}

impl Job {
    /// After the end of a stopped job: a retry doesn't wait for the rest of the stop's backoff, as for no other backoff.
    #[cold]
    pub(crate) fn drop_backoff_of(&mut self, stop: &Stop) {
        let last_end = self.attempts.last().and_then(|attempt| attempt.ended.as_ref());
        let run_at = last_end.map(|end| WallMs(end.at.0.saturating_add(stop.backoff_ms(&self.id))));
        if self.phase.kept_delay() == run_at {
            self.phase.keep_delay(WallMs(0));
        }
    }

    /// Whether an earlier run has made this call, so that it is on the job's path.
    fn has_begun(&self, call: &NextCall) -> bool {
        let Some(saved) = self.saved() else { return false };
        let sequence = match call {
            NextCall::Step { name, .. } => {
                let value = saved.step(name).map(|value| value.sequence);
                value.or_else(|| Some(saved.workflow().error(name)?.sequence))
            }
            NextCall::Wait(name) => {
                let wait = saved.wait(name).filter(|wait| !saved.is_early_signal(wait));
                wait.map(|wait| wait.sequence)
            }
            NextCall::End => None,
        };
        sequence.is_some_and(|sequence| !saved.is_optional(sequence))
    }
}

#[cfg(test)]
mod tests;
