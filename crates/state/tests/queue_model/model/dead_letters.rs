//! Failed jobs that stay until somebody looks, as version 2 of the log has it.

use std::cmp::Reverse;

use state::{
    CallEffect, CommandReply, DeadLetterBounds, DeadLettersView, DiscardJobs, JobId, JobState,
    Rejection, SetDeadLetterLimits,
};

use super::{Grave, Job, Model, Rule, invalid, own_queues::Effect, saved::Item};

impl Model {
    fn is_past_retention(&self) -> impl Iterator<Item = (usize, &Job)> {
        self.jobs.iter().enumerate().filter(|(_, job)| job.stays)
    }

    pub(crate) fn dead_letters(&self) -> DeadLettersView {
        DeadLettersView {
            bounds: DeadLetterBounds {
                jobs_max: self.letters_max,
                bytes_max: self.letter_bytes_max,
            },
            jobs: self.is_past_retention().count() as u64,
            bytes: self.is_past_retention().map(|(_, job)| written(job)).sum(),
            dropped: self.letters_dropped,
        }
    }

    /// The next that must go: of a deleted queue, by its name, else the oldest of the queue that uses most of an exceeded limit.
    pub(super) fn next_letter_to_go(&self) -> Option<(usize, bool)> {
        let of_deleted =
            self.is_past_retention().filter(|(_, job)| self.existing(&job.new.queue).is_err());
        let first = of_deleted.min_by_key(|(_, job)| (job.new.queue.clone(), job.number));
        if let Some((at, _)) = first {
            return Some((at, false));
        }
        let DeadLettersView { bounds, jobs, bytes, .. } = self.dead_letters();
        let is_too_much = jobs > bounds.jobs_max || bytes > bounds.bytes_max;
        let is_by_queue = self.version >= 8 && self.follows(Rule::LargestQueueLosesLetters);
        let used_by_queue_of = |job: &Job| -> u64 {
            let characters = self
                .is_past_retention()
                .filter(|(_, other)| is_by_queue && other.new.queue == job.new.queue);
            characters.map(|(_, job)| if bytes > bounds.bytes_max { written(job) } else { 1 }).sum()
        };
        let characters = self.is_past_retention().filter(|_| is_too_much);
        characters
            .min_by_key(|(_, job)| (Reverse(used_by_queue_of(job)), job.buried_from, job.number))
            .map(|(at, _)| (at, true))
    }

    pub(super) fn one_letter_gone(&mut self) -> bool {
        let Some((at, is_one_too_many)) = self.next_letter_to_go() else { return false };
        if !self.graves_left() {
            return false;
        }
        self.encounter(if is_one_too_many {
            "dead letter dropped"
        } else {
            "dead letter forsaken"
        });
        let has_older =
            self.is_past_retention().any(|(_, job)| job.buried_from < self.jobs[at].buried_from);
        self.encounter_if(is_one_too_many && has_older, "dead letter of the largest queue dropped");
        self.letters_dropped += u64::from(is_one_too_many);
        self.lay_to_rest(at);
        self.graves.last_mut().unwrap().is_dropped =
            is_one_too_many && self.follows(Rule::DroppedLettersAreLost);
        true
    }

    pub(super) fn remove_job(&mut self, at: usize) -> Job {
        self.drop_sets(at, "removal drops a set", |_| true);
        self.jobs.remove(at)
    }

    pub(super) fn lay_to_rest(&mut self, at: usize) {
        let job = self.remove_job(at);
        let leaves_early = self.version >= 5 && self.retained_until(&job) > self.clock;
        let mut until = self.clock + self.tombstone_after(self.retention_of(&job));
        if self.version >= 5 && !self.ignores(Rule::IdsStay) {
            until = until.max(self.id_kept_until(&job));
        }
        let has_then = job
            .attempts
            .last()
            .and_then(|attempt| attempt.end.as_ref())
            .is_some_and(|end| !end.then.is_empty());
        let keeps_mark = self.follows(Rule::TombstonesKeepMarks);
        let is_kept = leaves_early && (job.result.is_some() || has_then);
        self.graves.push(Grave {
            is_dropped: false,
            dead_letter_of: job.dead_letter_of().filter(|_| keeps_mark).cloned(),
            new: job.as_added,
            queue: (self.version >= 6).then_some(job.new.queue),
            held_to: job.held_to,
            state: job.phase,
            last: job.attempts.last().cloned(),
            until,
            cutoff: None,
            result: job.result.filter(|_| is_kept),
            kept_until: is_kept.then_some(job.buried_from),
        });
        self.drop_deleted_queues_without_jobs();
    }

    /// Whether another job may have its id.
    pub(super) fn is_outdated(&self, job: &Job) -> bool {
        let waits_for_it =
            |other: &Job| other.phase == JobState::Blocked && other.unmet.contains(&job.new.id);
        job.stays && self.id_kept_until(job) <= self.clock && !self.jobs.iter().any(waits_for_it)
    }

    pub(super) fn discard(&mut self, id: &JobId) -> Result<CommandReply, Rejection> {
        let Some((_, state)) = self.known(id) else {
            return Err(Rejection::JobNotFound { job: id.clone() });
        };
        if !self.may_discard(state) {
            return Err(Rejection::WrongState { job: id.clone(), state });
        }
        let Some(at) = self.position_of(id) else {
            self.erase_result(id, "tombstone's result erased");
            return Ok(CommandReply::Discarded { effect: CallEffect::Duplicate, count: 0 });
        };

        self.check_result_is_unneeded(at)?;
        self.encounter_if(self.jobs[at].purge.is_some(), "purged met by discard");
        self.clear(at);
        self.discard_all(vec![id.clone()])
    }

    pub(super) fn discard_some(
        &mut self,
        discard: &DiscardJobs,
    ) -> Result<CommandReply, Rejection> {
        self.existing(&discard.queue)?;
        if discard.limit == 0 || discard.limit > 1000 {
            return Err(invalid(0, "limit", "must be 1 to 1000"));
        }
        let failed = self
            .jobs
            .iter()
            .filter(|job| job.new.queue == discard.queue && job.state_seen() == JobState::Failed);
        let failed = failed.filter(|job| !self.is_left_to_others(job, Effect::End));
        let mut dependencies = 0;
        let failed = failed.take_while(|job| {
            dependencies += job.new.depends_on.len();
            self.version < 7 || dependencies <= 50_000
        });
        let failed = failed.take(discard.limit as usize).map(|job| job.new.id.clone()).collect();
        self.discard_all(failed)
    }

    fn discard_all(&mut self, ids: Vec<JobId>) -> Result<CommandReply, Rejection> {
        let count = ids.len() as u64;
        if self.version < 5 && self.graves.len() as u64 + count > self.limits.tombstones_max {
            return Err(self.no_graves_left());
        }
        self.rev += u64::from(count > 0);
        for id in ids {
            let at = self.position_of(&id).unwrap();
            if self.version >= 10 {
                self.erase(at);
            } else {
                self.lay_to_rest(at);
            }
        }
        Ok(CommandReply::Discarded { effect: CallEffect::First, count })
    }

    pub(super) fn bound_letters(
        &mut self,
        bound: &SetDeadLetterLimits,
    ) -> Result<CommandReply, Rejection> {
        for (field, value) in [("max_jobs", bound.jobs_max), ("max_bytes", bound.bytes_max)] {
            if value.is_some_and(|value| value >= 1 << 53) {
                return Err(invalid(0, field, "must be 0 to 9007199254740991"));
            }
        }
        let before = (self.letters_max, self.letter_bytes_max);
        self.letters_max = bound.jobs_max.unwrap_or(before.0);
        self.letter_bytes_max = bound.bytes_max.unwrap_or(before.1);
        self.rev += u64::from(before != (self.letters_max, self.letter_bytes_max));
        Ok(CommandReply::DeadLetterLimitsSet(CallEffect::First))
    }
}

/// What clients and workers wrote in it, bytes.
fn written(job: &Job) -> u64 {
    let tags: usize = job.new.tags.iter().map(|(key, value)| key.len() + value.len()).sum();
    let names: usize = job.new.depends_on.iter().map(|id| id.as_str().len()).sum();
    let reported = job.result.iter().chain(&job.progress).map(bytes::Bytes::len).sum::<usize>();
    let errors = job.attempts.iter().filter_map(|attempt| attempt.end.as_ref()?.error.as_ref());
    let errors: usize = errors.map(|error| error.len()).sum();
    let saved: usize = job.saved.iter().map(Item::bytes).sum();
    (job.new.payload.bytes.len() + tags + saved + names + reported + errors) as u64
}
