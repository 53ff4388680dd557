//! The changes that happen because time passes. Each entry makes a limited number of them, in the order of the
//! deadlines; later entries make the rest (guarantees, rule 9).

use crate::{
    AttemptEnd, ClockMs, JobNumber, Stamp, State, Tombstone, Version,
    index::timers::TimerKind,
    jobs::suspects::Loss,
    model::job::{AttemptOutcome, EndState, Phase},
    queues::retry_policy::RetryDecision,
};

impl State {
    /// Advances the clocks and handles what is due: leases and delays first, removals last. Returns the number of
    /// steps that the entry has left.
    pub(crate) fn advance_time(&mut self, stamp: Stamp) -> u32 {
        self.clock = self.clock.max(stamp.clock);
        self.wall = stamp.wall;
        let mut steps_left = self.limits.steps_max;
        self.take_steps(&mut steps_left, Self::step);
        steps_left
    }

    /// Takes steps until there is nothing to do or none is left. Since version 7, each dependency of a job that ends or
    /// leaves counts, too. Since version 8, so does a new tombstone: with random ids, it misses the cache in two large indexes.
    #[inline]
    pub(crate) fn take_steps(&mut self, left: &mut u32, mut step: impl FnMut(&mut Self) -> bool) {
        while *left > 0 {
            let (dependencies, tombstones) =
                (self.indexes.dependent_counts.total, self.tombstones.len());
            if !step(self) {
                return;
            }
            *left -= 1;
            if self.version >= Version::SEVENTH {
                let ended = dependencies.saturating_sub(self.indexes.dependent_counts.total);
                *left = left.saturating_sub(u32::try_from(ended).unwrap_or(u32::MAX));
            }
            if self.version >= Version::EIGHTH && self.tombstones.len() > tombstones {
                *left = left.saturating_sub(1);
            }
        }
    }

    /// Whether [`State::advance_time`] has left work for the next entry.
    pub(crate) fn is_behind(&self) -> bool {
        let timers = &self.indexes.timers;
        let made_up_ms = self.leaderless_time.made_up_ms;
        timers.due(self.clock, made_up_ms).is_some()
            || timers.due_by_wall(self.wall).is_some()
            || self.next_cancelled_run_end().is_some_and(|end| end <= self.clock)
            || self.indexes.limited_queues.window_over(self.clock).is_some()
            || self.indexes.ready.reservations.ends_at().is_some_and(|end| end <= self.clock)
            || self.next_share_time().is_some_and(|at| at <= self.clock)
            || self.has_started_work()
            || (self.can_add_tombstones()
                && timers.due_to_reap(self.clock, &self.retention).is_some())
            || self.has_dead_letter_to_drop()
            || self.next_result_end().is_some_and(|end| end <= self.clock)
            || (self.version >= Version::EIGHTH && self.due_tombstone().is_some())
            || self.next_forget_time().is_some_and(|due| due <= self.clock)
            || self.next_token_end().is_some_and(|end| end <= self.wall)
            || self.access.gossip_keys.next_at().is_some_and(|at| at <= self.clock)
    }

    /// Returns the time at which the next operation, merged add or worker is forgotten.
    pub(crate) fn next_forget_time(&self) -> Option<ClockMs> {
        let operation = self.indexes.operation_expiries.next_until();
        [operation, self.next_forgotten_merged(), self.next_forgotten_worker()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns the time at which a tombstone can replace the next finished job.
    pub(crate) fn next_tombstone_at(&self) -> Option<ClockMs> {
        let reap_at = self.indexes.timers.next_reap(&self.retention)?;
        if self.can_add_tombstones() {
            return Some(reap_at);
        }
        self.tombstones.oldest().map(|(until, _)| until.max(reap_at))
    }

    pub(crate) fn can_add_tombstones(&self) -> bool {
        self.free_tombstone_slots() > 0
    }

    /// Returns how many tombstones may be added now. From version 5 on, their memory is limited instead of their
    /// number.
    pub(crate) fn free_tombstone_slots(&self) -> u64 {
        if self.version >= Version::FIFTH {
            return u64::MAX;
        }
        self.limits.tombstones_max.saturating_sub(self.tombstones.len() as u64)
    }

    /// Does the most urgent piece of work. `false` if there is none.
    fn step(&mut self) -> bool {
        self.settle_timer()
            || self.expire_cancelled_run()
            || self.end_window()
            || self.end_share_time()
            || self.indexes.ready.reservations.end_next(self.clock)
            // Before any job is replaced by a tombstone, because the state must still know how dependencies ended.
            || self.continue_pending_work()
            || self.remove_due_result()
            || self.remove_due_tombstone()
            || self.tombstone_next()
            || self.drop_dead_letter()
            || self.forget_operation()
            || self.forget_merged()
            || self.forget_worker()
            || self.expire_token()
            || self.access.gossip_keys.take_step(self.clock)
    }

    /// Continues work that an earlier step or command started. `false` if nothing is left.
    #[inline]
    pub(crate) fn continue_pending_work(&mut self) -> bool {
        self.has_started_work() && self.continue_work()
    }

    #[inline]
    fn has_started_work(&self) -> bool {
        self.indexes.sessions.is_behind()
            || !self.rate_changes.is_empty()
            || !self.limit_changes.is_empty()
            || self.indexes.dependents.is_behind()
            || !self.indexes.limited_queues.purging.is_empty()
            || self.indexes.children.is_behind()
            || !self.cancelled_parents.is_empty()
    }

    #[cold]
    fn continue_work(&mut self) -> bool {
        self.end_session()
            || self.settle_beside_cancel()
            || self.cancel_next_child()
            || self.release_cancelled_parent()
            || self.settle_dependent()
            || self.clear_next()
            || self.continue_limit_change()
            || self.update_next_share()
            || self.sweep_next_row()
    }

    /// Handles the first deadline that has passed. `false` if there is none.
    fn settle_timer(&mut self) -> bool {
        let timers = &self.indexes.timers;
        let by_wall = || timers.due_by_wall(self.wall).map(|number| (number, TimerKind::Wake));
        let by_clock = timers.due(self.clock, self.leaderless_time.made_up_ms);
        let Some((number, due)) = by_clock.or_else(by_wall) else { return false };
        if self.clear(number) {
            return true; // A purged job no longer waits for anything.
        }
        match due {
            TimerKind::Lease => self.lose_lease(number, AttemptEnd::Expired),
            TimerKind::Wake if self.is_batch(number) => self.abandon_batch(number),
            TimerKind::Wake => self.wake(number),
            TimerKind::Expiry if self.outlives(number) => {}
            TimerKind::Expiry => self.expire(number),
        }
        true
    }

    /// Ends an attempt because the worker lost its lease. The attempt counts, unless it saved something new. If the job
    /// has attempts left, it keeps its position, and backs off only if it is lost repeatedly.
    pub(crate) fn lose_lease(&mut self, number: JobNumber, end: AttemptEnd) {
        let job = self.job_by_number(number);
        let decision = if self.is_free_attempt(&job) {
            RetryDecision::Resumes
        } else {
            self.retry_decision(&job, true)
        };

        let Loss { wait_ms, error } = self.handle_lost_attempt(number, &decision, None);
        let run_at = (wait_ms > 0).then(|| self.wall.after(wait_ms));
        let ended = AttemptOutcome { end, at: self.wall, error, run_at };
        self.end_without_success(number, ended, (decision, wait_ms));
    }

    fn wake(&mut self, number: JobNumber) {
        // The jobs for which it was spared may have been cancelled meanwhile.
        if self.ends_as_superseded(&self.job_by_number(number)) {
            return self.cancel_job(number);
        }
        self.cancel_late_children(number);
        self.transition(number, |job| {
            job.phase = Phase::Pending;
            if let Some(saved) = job.saved_mut() {
                saved.waiting = None;
            }
        });
    }

    fn expire(&mut self, number: JobNumber) {
        let expired = self.ended_phase(EndState::Expired);
        self.transition(number, |job| job.phase = expired);
    }

    /// Replaces the first finished job whose retention is over with a tombstone, unless the job stays as a dead letter.
    /// The job's state doesn't change, so neither does the revision. `false` if there is no such job, or no capacity for
    /// a tombstone.
    fn tombstone_next(&mut self) -> bool {
        let due = self.indexes.timers.due_to_reap(self.clock, &self.retention);
        let Some(number) = due.filter(|_| self.can_add_tombstones()) else { return false };
        self.jobs.keep_unpacked(number);
        if self.becomes_dead_letter(&self.job_by_number(number)) {
            self.keep_dead_letter(number);
        } else if self.is_needed(number) || self.is_kept_for_parent(number) {
            self.retain_anew(number);
        } else {
            self.replace_with_tombstone(number);
        }
        true
    }

    /// Whether an unfinished job depends on this finished job, so that a worker may still ask for its result.
    pub(crate) fn is_needed(&self, number: JobNumber) -> bool {
        self.version >= Version::FOURTH
            && self.indexes.dependent_counts.contains(&self.job_by_number(number).id)
    }

    /// Keeps a finished job for another retention period.
    pub(crate) fn retain_anew(&mut self, number: JobNumber) {
        self.retain_for(number, self.limits.retention_ms);
    }

    /// Keeps a finished job for this long from now.
    pub(crate) fn retain_for(&mut self, number: JobNumber, ms: u64) {
        let reap_at = self.clock.after(ms);
        self.edit_deadline(number, |job| {
            if let Phase::Ended(ending) = &mut job.phase {
                ending.reap_at = reap_at;
            }
        });
    }

    /// Replaces a finished job with a tombstone.
    pub(crate) fn replace_with_tombstone(&mut self, number: JobNumber) {
        let Phase::Ended(ending) = self.job_by_number(number).phase else { return };
        let (retained_until, tombstone_ms) = self.periods_of(ending);
        let mut until = self.clock.after(tombstone_ms);
        if self.version >= Version::FIFTH {
            // The id of a job that leaves early stays reserved as long as that of any other job.
            until = until.max(self.id_deadline(ending));
            if retained_until > self.clock {
                self.retain_result(number, self.tombstones.next());
            }
        }
        let tombstone = Tombstone::new(&self.job_by_number(number), until, self.version);
        let tombstone = tombstone.expect("only finished jobs leave the state");
        self.remove_finished(number);
        self.enter_tombstone(&tombstone);
    }

    /// Adds a tombstone after all others.
    pub(crate) fn enter_tombstone(&mut self, tombstone: &Tombstone) {
        let tombstone_number = self.tombstones.push(tombstone);
        self.indexes.ids.insert_tombstone(&tombstone.id, tombstone_number);
    }

    /// Removes a finished job from the state.
    pub(crate) fn remove_finished(&mut self, number: JobNumber) {
        self.drop_saved(number);
        if !self.families.is_empty() {
            self.drop_sets(number, |_| true);
            self.indexes.children.rows.remove(&number);
        }
        let Some(job) = self.jobs.remove(number) else { return };
        self.indexes.remove(&job);
        self.forget_lost_of(&job);
        self.attributes.release(&job.attributes);
        if let Some(conditional) = job.conditions() {
            self.needs.release(&conditional.needs);
        }
        self.drop_if_gone(&job.attributes.queue);
        self.effects.removed_jobs.0.push(job);
    }

    /// Removes a tombstone whose time is over. Returns `false` if there is none.
    fn remove_due_tombstone(&mut self) -> bool {
        let Some(number) = self.due_tombstone() else { return false };
        let Some(gone) = self.tombstones.remove(number) else { return false };
        self.indexes.ids.remove_tombstone(&gone.id, number);
        // The retention may have been extended since the job left.
        self.remove_result(number);
        self.on_forgotten(&gone.id, gone.is_lost());
        true
    }
}
