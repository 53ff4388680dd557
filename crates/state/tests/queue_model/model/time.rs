//! What time does.

use state::{
    AttemptEnd, CallEffect, CommandReply, JobId, JobState, OnDependencyFailure, Payload,
    PayloadBytes, Rev, StoredPayload,
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Job, Model, Rule, Wake,
    conditions::{Fate, fate},
    leased,
};

/// What a deadline on the cluster clock does to its job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Expires,
    LosesLease,
    Wakes,
}

impl Model {
    /// From version 7 on, a step that ends or removes a job costs another step for each of the job's dependencies.
    pub(super) fn take_steps(&mut self, left: &mut u32, step: impl Fn(&mut Self) -> bool) {
        let dependencies = |model: &Self| -> usize {
            if !model.follows(Rule::DependenciesAreSteps) {
                return 0;
            }
            model
                .jobs
                .iter()
                .map(|job| job.new.depends_on.len() * if job.phase.is_terminal() { 1 } else { 2 })
                .sum()
        };
        while *left > 0 {
            let (before, graves) = (dependencies(self), self.graves.len());
            if !step(self) {
                return;
            }
            let ended = u32::try_from(before - dependencies(self)).unwrap();
            self.encounter_if(*left > 1 && ended >= *left - 1, "dependencies use up the steps");
            let is_double = self.follows_8(Rule::TombstonesAreSteps) && self.graves.len() > graves;
            *left = left.saturating_sub(1 + ended + u32::from(is_double));
        }
    }

    /// One step, of the first kind of which there is one.
    pub(super) fn one_thing_due(&mut self) -> bool {
        self.one_deadline()
            || self.one_run_at()
            || self.one_cancelled_run_over()
            || self.one_window_over()
            || self.one_share_time_over()
            || self.one_reservation_over()
            || self.one_thing_begun()
            || (self.next_result_due().is_some_and(|at| at <= self.clock)
                && self.one_result_gone(u64::MAX))
            || self.one_grave_gone()
            || self.one_burial()
            || self.one_letter_gone()
            || self.one_memory_gone()
            || self.one_merged_add_gone()
            || self.one_worker_gone()
            || self.one_token_gone()
            || self.one_gossip_step()
    }

    /// One step of what a command or an earlier step began.
    pub(super) fn one_thing_begun(&mut self) -> bool {
        self.end_one_session()
            || self.follows_9(Rule::OtherDependentsPassCancels)
                && self.sets.iter().any(super::children::Set::is_cancelling)
                && self.settle_one_dependent(true)
            || !self.ignores(Rule::CancelsPrecedeCallbacks) && self.sweep_one_row(true)
            || self.release_one_cancelled_parent()
            || self.settle_one_dependent(false)
            || self.clear_one_purged()
            || self.limit_one_share()
            || self.update_one_share()
            || self.sweep_one_row(false)
    }

    /// What was promised for a time runs on this clock.
    pub(super) fn promised(&self) -> u64 {
        self.clock + self.made_up
    }

    pub(super) fn take_over(&mut self, term: u64, lost_ms: i64) -> CommandReply {
        if term <= self.term {
            return CommandReply::TermBegun(CallEffect::Duplicate);
        }
        self.term = term;
        let owed = i128::from(self.owed) + i128::from(lost_ms);
        let owed = u64::try_from(owed.max(0)).unwrap();
        if owed > 2_000 {
            self.encounter("lost time made up");
            self.encounter_if(
                self.next_share_time().is_some(),
                "failover during a period or pause",
            );
        }
        self.made_up += owed.saturating_sub(2_000);
        self.owed = owed.min(2_000);
        CommandReply::TermBegun(CallEffect::First)
    }

    /// By the clock of promises.
    fn next_deadline(&self) -> Option<(u64, usize, Due)> {
        use JobState::{Blocked, Pending, Scheduled};
        let mut due = Vec::new();
        for (at, job) in self.jobs.iter().enumerate() {
            let waits = [Blocked, Pending, Scheduled].contains(&job.phase);
            if let Some(expires_at) = job.expires_at
                && waits
                && !(job.phase == Blocked && job.is_patient)
                && (job.attempts.is_empty() || !job.ages() || !self.ignores(Rule::AgeAfterAttempts))
            {
                due.push((expires_at, at, Due::Expires));
            }
            if leased(job.phase) {
                due.push((job.deadline + self.made_up, at, Due::LosesLease));
            }
            if job.phase == Scheduled
                && let Some(Wake::Clock { at: wakes_at, .. }) = job.wake
            {
                due.push((wakes_at, at, Due::Wakes));
            }
        }
        due.into_iter().min()
    }

    fn next_run_at(&self) -> Option<(u64, usize)> {
        let waiting = self.jobs.iter().enumerate().filter_map(|(at, job)| match job.wake {
            Some(Wake::Wall(run_at)) if job.phase == JobState::Scheduled => Some((run_at, at)),
            _ => None,
        });
        waiting.min()
    }

    fn next_tombstone_at(&self) -> Option<(u64, usize)> {
        let is_to_go = |job: &Job| job.phase.is_terminal() && !job.stays;
        let ended = self.jobs.iter().enumerate().filter(|(_, job)| is_to_go(job));
        ended.map(|(at, job)| (self.retained_until(job), at)).min()
    }

    pub(super) fn graves_left(&self) -> bool {
        self.version >= 5 || (self.graves.len() as u64) < self.limits.tombstones_max
    }

    fn one_deadline(&mut self) -> bool {
        let Some((when, at, due)) = self.next_deadline() else { return false };
        if when > self.promised() {
            return false;
        }
        if self.jobs[at].purge.is_some() {
            self.encounter("purged met by its timer");
            self.clear(at);
            return true;
        }
        match due {
            Due::Expires => self.expire(at),
            Due::LosesLease => self.lose(at, AttemptEnd::Expired),
            Due::Wakes if self.jobs[at].is_batch => self.abandon_batch(at),
            Due::Wakes if self.ends_as_superseded(at) => self.finish(at, JobState::Cancelled),
            Due::Wakes => {
                self.cancel_late_children(at);
                self.make_ready(at);
            }
        }
        true
    }

    fn one_run_at(&mut self) -> bool {
        let Some((when, at)) = self.next_run_at() else { return false };
        if when > self.wall {
            return false;
        }
        if self.jobs[at].purge.is_some() {
            self.clear(at);
        } else if self.ends_as_superseded(at) {
            self.finish(at, JobState::Cancelled);
        } else {
            self.cancel_late_children(at);
            self.make_ready(at);
        }
        true
    }

    pub(super) fn lose(&mut self, at: usize, attempt_end: AttemptEnd) {
        self.end_attempt(at, attempt_end, None);
        if self.is_free_attempt(at) {
            self.set_suspect(at, false);
            return self.resume(at);
        }
        self.jobs[at].lost += 1;
        let wait = self.count_loss(at);
        let end = self.jobs[at].attempts.last_mut().unwrap().end.as_mut().unwrap();
        end.run_at = (wait > 0).then_some(self.wall + wait);
        self.after_failure(at, Some(wait), true);
    }

    /// (what has ended, who waits for it), the first by names and then by age.
    fn dependent(&self, only_completed: bool) -> Option<(JobId, usize)> {
        let mut pairs = Vec::new();
        for (at, job) in self.jobs.iter().enumerate() {
            for id in job.unmet.iter().filter(|_| job.phase == JobState::Blocked) {
                let holds = job.is_patient
                    && self
                        .position_of(id)
                        .is_some_and(|other| self.holds_retried_jobs(&self.jobs[other]));
                let has_completed = self.state_for_dependents(id) == Some(JobState::Completed);
                let is_wanted = !only_completed || has_completed && !job.is_patient;
                if self.has_ended_and_is_cleared(id) && !holds && is_wanted {
                    pairs.push((job.is_patient, id.clone(), at));
                }
            }
        }
        pairs.into_iter().min().map(|(_, id, at)| (id, at))
    }

    fn has_ended_and_is_cleared(&self, id: &JobId) -> bool {
        let is_uncleared = self.position_of(id).is_some_and(|at| self.jobs[at].purge.is_some());
        !is_uncleared
            && !self.may_still_run(id)
            && self.known(id).is_some_and(|(_, state)| state.is_terminal())
    }

    pub(super) fn settle_one_dependent(&mut self, only_completed: bool) -> bool {
        let Some((id, at)) = self.dependent(only_completed) else { return false };
        if self.jobs[at].purge.is_some() {
            self.encounter("purged met by its dependency");
            self.clear(at);
            return true;
        }
        let state = self.state_for_dependents(&id).unwrap();
        if let Some(least) = self.jobs[at].held_to.depends_min {
            self.settle_by_some(at, &id, state, least);
            return true;
        }
        let job = &mut self.jobs[at];
        let runs = job.new.on_dependency_failure == OnDependencyFailure::Run;
        if state != JobState::Completed && !runs {
            self.fail_by_dependency(at, doom(&id, state));
            return true;
        }
        job.unmet.retain(|unmet| *unmet != id);
        if job.unmet.is_empty() {
            self.free(at);
        }
        true
    }

    /// It waits for no dependency any more, and perhaps for its time.
    fn free(&mut self, at: usize) {
        let is_early = match self.jobs[at].wake {
            None => false,
            Some(Wake::Clock { at, .. }) => at > self.promised(),
            Some(Wake::Wall(at)) => at > self.wall,
        };
        if is_early {
            self.transition(at, |job| job.phase = JobState::Scheduled);
        } else {
            self.make_ready(at);
        }
        if self.follows(Rule::AgeAfterDependencies) {
            self.restart_age(at, "age from the last dependency");
        }
    }

    /// One dependency has ended of a job for which some are enough.
    fn settle_by_some(&mut self, at: usize, id: &JobId, state: JobState, least: u32) {
        let least = if self.ignores(Rule::DependsMin) { u32::MAX } else { least };
        let job = &mut self.jobs[at];
        job.unmet.retain(|unmet| unmet != id);
        job.met += u32::from(state == JobState::Completed);
        match fate(job.met, job.unmet.len(), least, job.new.on_dependency_failure) {
            Fate::Fails(reason) => self.fail_by_dependency(at, reason),
            Fate::Waits => {}
            Fate::Runs => {
                if !job.unmet.is_empty() {
                    job.unmet.clear();
                    self.encounter("some dependencies are enough");
                }
                self.free(at);
            }
        }
    }

    fn one_grave_gone(&mut self) -> bool {
        let Some(at) = self.due_grave() else { return false };
        let grave = self.graves.remove(at);
        self.encounter_if(at > 0, "id leaves before an older one");
        self.encounter_if(grave.until > self.clock, "id forgotten early on request");
        if grave.is_lost() {
            self.record_lost(&grave.new.id);
        }
        true
    }

    fn one_burial(&mut self) -> bool {
        let Some((when, at)) = self.next_tombstone_at() else { return false };
        if when > self.clock || !self.graves_left() {
            return false;
        }
        let has_failed = self.jobs[at].phase == JobState::Failed;
        if self.version >= 4 && has_failed && self.existing(&self.jobs[at].new.queue).is_ok() {
            self.jobs[at].stays = true;
        } else if self.version >= 4 && !self.ignores(Rule::ResultsStay) && self.is_depended_on(at) {
            self.encounter("result kept for a job that depends on it");
            self.jobs[at].buried_from = self.clock + self.limits.retention_ms;
        } else if self.stays_for_parent(at) {
            self.encounter("unsuccessful child stays");
            self.jobs[at].buried_from = self.clock + self.limits.retention_ms;
        } else {
            self.lay_to_rest(at);
        }
        true
    }

    pub(super) fn is_depended_on(&self, at: usize) -> bool {
        let id = &self.jobs[at].new.id;
        let is_open = |job: &&Job| !job.phase.is_terminal();
        self.jobs.iter().filter(is_open).any(|job| job.new.depends_on.contains(id))
    }

    /// The earliest moments on the two clocks, and whether one of them has passed.
    pub(crate) fn deadlines(&self) -> (Option<u64>, Option<u64>, bool) {
        let token_gone = self.next_token_gone().map(|due| due.0);
        let by_wall = self.next_run_at().map(|due| due.0).into_iter().chain(token_gone).min();
        let free_from = if self.graves_left() { 0 } else { self.graves[0].until };
        let burial = self.next_tombstone_at().map(|due| due.0.max(free_from));
        let of_jobs = self.next_deadline().map(|due| due.0.saturating_sub(self.made_up));
        let of_jobs =
            of_jobs.into_iter().chain(self.next_cancelled_run_over().map(|due| due.0)).min();
        let of_shares = self.next_share_time().map(|due| due.0);
        let of_windows =
            self.next_window_over().map(|due| due.0).into_iter().chain(of_shares).min();
        let of_reservations = self.next_reservation_over().map(|due| due.0);
        let of_merged = self
            .merged
            .iter()
            .map(|merged| merged.until)
            .chain(self.keys.iter().map(|key| key.until));
        let of_memories = self.memories.iter().map(|memory| memory.until).chain(of_merged).min();
        let of_workers = self.next_worker_gone().map(|due| due.0);
        let of_results = self.next_result_due();
        let has_passed = |at: Option<u64>| at.is_some_and(|at| at <= self.clock);
        let is_behind = by_wall.is_some_and(|at| at <= self.wall)
            || [of_jobs, of_windows, of_reservations, of_memories, of_workers, of_results]
                .into_iter()
                .any(has_passed)
            || has_passed(self.next_gossip_step())
            || (self.version >= 8 && self.due_grave().is_some())
            || self.next_of_sessions_over().is_some()
            || self.dependent(false).is_some()
            || !self.rate_changes.is_empty()
            || !self.limit_changes.is_empty()
            || self.sets.iter().any(|set| set.sweep.is_some())
            || !self.cancelled_parents.is_empty()
            || self.jobs.iter().any(|job| job.purge.is_some())
            || (self.graves_left() && (has_passed(burial) || self.next_letter_to_go().is_some()));
        let by_clock =
            [of_jobs, of_windows, of_reservations, of_memories, of_workers, of_results, burial];
        (by_clock.into_iter().flatten().chain(self.next_gossip_step()).min(), by_wall, is_behind)
    }
}

impl Wake {
    pub(super) fn run_at(self) -> u64 {
        match self {
            Self::Clock { run_at, .. } | Self::Wall(run_at) => run_at,
        }
    }
}

impl Job {
    /// The payload as the state has it.
    pub(super) fn payload(&self) -> Payload {
        let Some((rev, bytes)) = self.payload_rev.zip(self.new.payload.bytes.inline_bytes()) else {
            return self.new.payload.clone();
        };
        let len = u32::try_from(bytes.len()).unwrap();
        let stored = StoredPayload { rev: Rev(rev), len, hash: xxh3_64(bytes) };
        Payload { bytes: PayloadBytes::Stored(stored), ..self.new.payload.clone() }
    }

    /// While it may not be handed out yet, and people are told from when on.
    pub(super) fn run_at(&self) -> Option<u64> {
        let waits = [JobState::Scheduled, JobState::Blocked].contains(&self.state_seen());
        self.wake.filter(|_| waits).map(Wake::run_at)
    }
}

pub(super) fn doom(dependency: &JobId, state: JobState) -> String {
    format!("its dependency {dependency} is {}", format!("{state:?}").to_lowercase())
}
