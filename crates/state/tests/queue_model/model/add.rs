//! Adding jobs.

use std::collections::BTreeSet;

use state::{
    AddedJob, CommandReply, Conditions, Delay, JobId, JobState, NewJob, OnDependencyFailure,
    OnDuplicate, QueueName, Rejection,
};

use super::{
    Job, Marks, Model, Rule, Wake,
    conditions::{Fate, fate, unfit},
    giving_up::NO_LIMIT,
    invalid,
    time::doom,
    unique::{Modes, has_key_twice, mode_at},
};

impl Model {
    pub(super) fn add(
        &mut self,
        jobs: &[NewJob],
        conditions: &[Conditions],
        modes: &Modes,
        private: &BTreeSet<QueueName>,
    ) -> Result<CommandReply, Rejection> {
        let is_new = self.may_add(jobs, conditions, modes)?;
        if is_new && !self.graves_left() {
            return Err(self.no_graves_left());
        }
        self.may_wait(jobs, modes)?;
        let added = self.add_all(jobs, conditions, modes, private);
        self.encounter_if(has_key_twice(jobs, &added), "key twice in a batch");
        Ok(CommandReply::Added(added))
    }

    pub(super) fn no_graves_left(&self) -> Rejection {
        let until = self.graves.first().map_or(self.clock, |grave| grave.until);
        Rejection::Full {
            reason: "too many jobs have finished lately: every tombstone is taken".into(),
            retry_after_ms: until.saturating_sub(self.clock).max(1),
        }
    }

    /// What was added under this id, and keeps others from having it.
    pub(super) fn taken(&self, id: &JobId) -> Option<&NewJob> {
        if let Some(merged) = self.merged_add(id) {
            return Some(&merged.new);
        }
        let is_outdated = self.position_of(id).is_some_and(|at| self.is_outdated(&self.jobs[at]));
        self.known_or_moved(id).filter(|_| !is_outdated).map(|known| known.0)
    }

    fn is_content(&self, tag: &str) -> bool {
        self.version < 7
            || self.ignores(Rule::RepeatsIgnoreTraces)
            || !["traceparent", "tracestate", "baggage", "sentry-trace"].contains(&tag)
    }

    /// The part of a job that repeats are compared with.
    pub(super) fn content(&self, job: &NewJob) -> NewJob {
        let mut job = job.clone();
        job.tags.retain(|tag, _| self.is_content(tag));
        job
    }

    fn repeats(&self, first: &NewJob, job: &NewJob) -> bool {
        let mut in_first_trace = self.content(job);
        let stored = self.position_of(&job.id).map(|at| self.jobs[at].new.tags.clone());
        in_first_trace
            .tags
            .extend(stored.into_iter().flatten().filter(|(tag, _)| !self.is_content(tag)));
        [job, &self.content(job), &in_first_trace].contains(&first)
    }

    /// What it was held to.
    fn conditions_known(&self, id: &JobId) -> Conditions {
        if let Some(merged) = self.merged_add(id) {
            return merged.held_to.clone();
        }
        let of_job = self.jobs.iter().find(|job| job.new.id == *id).map(|job| &job.held_to);
        let grave = self.graves.iter().find(|grave| grave.new.id == *id);
        of_job.or(grave.map(|grave| &grave.held_to)).cloned().unwrap_or_default()
    }

    pub(super) fn add_all(
        &mut self,
        jobs: &[NewJob],
        conditions: &[Conditions],
        modes: &Modes,
        private: &BTreeSet<QueueName>,
    ) -> Vec<AddedJob> {
        // A unique job takes a dead letter's id only if it isn't merged, which shows when its turn comes.
        for (new, _) in self.new_among(jobs, modes).into_iter().filter(|new| new.1.is_none()) {
            self.remove_outdated(&new.id);
        }
        let mut added = Vec::new();
        for (index, job) in jobs.iter().enumerate() {
            let held_to = conditions.get(index).cloned().unwrap_or_default();
            let mode = mode_at(modes, index);
            let reply = self.repeat_of(job, mode);
            added.push(reply.unwrap_or_else(|| self.add_or_merge(job, &held_to, mode, private)));
        }
        added
    }

    pub(super) fn remove_outdated(&mut self, id: &JobId) {
        if let Some(at) = self.position_of(id).filter(|at| self.is_outdated(&self.jobs[*at])) {
            self.encounter("dead letter replaced");
            self.remove_job(at);
            self.record_lost(id);
            self.drop_deleted_queues_without_jobs();
        }
    }

    /// The jobs of a list that repeat no earlier add, with their modes.
    pub(super) fn new_among<'list>(
        &self,
        jobs: &'list [NewJob],
        modes: &Modes,
    ) -> Vec<(&'list NewJob, Option<OnDuplicate>)> {
        let is_first = |at: usize| jobs[..at].iter().all(|earlier| earlier.id != jobs[at].id);
        let is_new = |at: &usize| self.taken(&jobs[*at].id).is_none() && is_first(*at);
        (0..jobs.len()).filter(is_new).map(|at| (&jobs[at], mode_at(modes, at))).collect()
    }

    /// Whether all that is new of a list fits into its queues.
    fn may_wait(&mut self, jobs: &[NewJob], modes: &Modes) -> Result<(), Rejection> {
        let new = self.new_among(jobs, modes);
        let needed = self.room_needed(&new);
        for ((job, _), _) in new.iter().zip(&needed).filter(|(_, needed)| needed.1 > 0) {
            let index = jobs.iter().position(|new_job| new_job.id == job.id).unwrap();
            self.fits(&job.queue, index, job.payload.bytes.len() as u64)?;
        }
        let queues: BTreeSet<&QueueName> = new.iter().map(|(job, _)| &job.queue).collect();
        for queue in queues {
            let of_queue = || new.iter().zip(&needed).filter(|(new, _)| new.0.queue == *queue);
            let count: u64 = of_queue().map(|(_, needed)| needed.0).sum();
            let bytes: u64 = of_queue().map(|(_, needed)| needed.1).sum();
            if count > 0 {
                self.check_headroom(queue, count, bytes)?;
            } else if bytes > 0 {
                let headroom = self.room_for_bytes(queue, bytes);
                self.encounter_if(headroom.is_err(), "no space for a larger payload");
                headroom?;
            }
        }
        Ok(())
    }

    pub(super) fn may_add(
        &mut self,
        jobs: &[NewJob],
        conditions: &[Conditions],
        modes: &Modes,
    ) -> Result<bool, Rejection> {
        let held_to = |index: usize| conditions.get(index).cloned().unwrap_or_default();
        let mut is_new = false;
        for (index, job) in jobs.iter().enumerate() {
            let earlier = jobs[..index].iter().position(|earlier| earlier.id == job.id);
            if let Some((field, reason)) = unfit(job, &held_to(index)) {
                return Err(invalid(index, field, &reason));
            }
            if let Some((field, reason)) = out_of_range(job) {
                return Err(invalid(index, field, reason));
            }
            self.may_add_within(index, job)?;
            let taken = self.taken(&job.id).map(|taken| (taken, self.conditions_known(&job.id)));
            let in_batch = earlier.map(|earlier| self.content(&jobs[earlier]));
            let known = taken.or(in_batch.as_ref().zip(earlier.map(held_to)));
            let in_list = |id: &JobId| jobs.iter().any(|job| job.id == *id);
            if known.is_none()
                && let Some(id) =
                    job.depends_on.iter().find(|id| !in_list(id) && self.known(id).is_none())
            {
                self.encounter_if(self.merged_add(id).is_some(), "dependency on a merged add");
                let reason = format!("names {id}, which is not known");
                return Err(invalid(index, "depends_on", &reason));
            }
            match known {
                Some((first, conditions))
                    if conditions == held_to(index) && self.repeats(first, job) => {}
                Some(_) => {
                    let is_merged = self.merged_add(&job.id).is_some();
                    self.encounter_if(is_merged, "other content under a merged add's id");
                    let job = job.id.clone();
                    return Err(Rejection::JobIdConflict {
                        job,
                        index: u32::try_from(index).unwrap(),
                    });
                }
                None => {
                    self.check_cost(index, job, &held_to(index))?;
                    is_new = true;
                }
            }
        }
        self.may_be_unique(jobs, modes)?;
        match self.circle(jobs) {
            Some(index) => Err(Rejection::DependencyCycle {
                index: u32::try_from(index).unwrap(),
                job: jobs[index].id.clone(),
            }),
            None => Ok(is_new),
        }
    }

    /// Strikes out whatever waits for nothing left; a walk among the rest ends up on a circle, and there
    /// at a job that depends on another.
    fn circle(&mut self, jobs: &[NewJob]) -> Option<usize> {
        let is_first = |at: usize| jobs[..at].iter().all(|earlier| earlier.id != jobs[at].id);
        let is_new = |at: &usize| self.taken(&jobs[*at].id).is_none() && is_first(*at);
        let mut left: Vec<usize> = (0..jobs.len()).filter(is_new).collect();
        let dependency = |at: usize, left: &[usize]| {
            let mut ids = jobs[at].depends_on.iter();
            ids.find_map(|id| left.iter().copied().find(|other| jobs[*other].id == *id))
        };
        let are_local = self.restriction.is_some() && !self.ignores(Rule::LocalCycles);
        let waits_for_later_of_group = left.iter().any(|at| {
            let is_of_group = |other: usize| jobs[other].group == jobs[*at].group;
            jobs[*at].group.is_some()
                && dependency(*at, &left).is_some_and(|other| other > *at && is_of_group(other))
        });
        let before_in_group = |at: usize, left: &[usize]| {
            let is_of_group = |other: &usize| {
                jobs[*other].group == jobs[at].group
                    && (!are_local || jobs[*other].queue == jobs[at].queue)
            };
            jobs[at].group.as_ref()?;
            left.iter().copied().rfind(|other| *other < at && is_of_group(other))
        };
        let next =
            |at: usize, left: &[usize]| dependency(at, left).or_else(|| before_in_group(at, left));
        while let Some(free) = left.iter().position(|at| next(*at, &left).is_none()) {
            left.remove(free);
        }
        self.encounter_if(waits_for_later_of_group && left.is_empty(), "no circle in two lines");
        let mut walked = vec![*left.first()?];
        loop {
            let at = next(*walked.last().unwrap(), &left).unwrap();
            if dependency(at, &left).is_none() {
                self.encounter("circle through a group");
                self.encounter_if(are_local, "circle through a local group");
            } else if walked.contains(&at) {
                return Some(at);
            }
            walked.push(at);
        }
    }

    /// Creates a job. Returns its index.
    pub(super) fn add_one(
        &mut self,
        new: &NewJob,
        held_to: &Conditions,
        private: &BTreeSet<QueueName>,
    ) -> usize {
        if private.contains(&new.queue) {
            self.ensure_private(&new.queue);
        }
        self.ensure(&new.queue);
        if let Some(share) = &held_to.share {
            self.meet_empty_share(&(new.queue.clone(), share.clone()));
        }
        let at = self.push(new);
        self.jobs[at].held_to = held_to.clone();
        match held_to.depends_min {
            Some(least) => self.place_by_some(at, least),
            None => self.place_by_all(at, new),
        }
        if !self.ignores(Rule::AgeAfterDelay) {
            self.restart_age(at, "age from an add");
        }
        at
    }

    fn place_by_all(&mut self, at: usize, new: &NewJob) {
        for id in &new.depends_on {
            match self.state_for_dependents(id) {
                Some(JobState::Completed) => {}
                Some(state) if state.is_terminal() => {
                    if new.on_dependency_failure == OnDependencyFailure::Fail {
                        return self.fail_by_dependency(at, doom(id, state));
                    }
                }
                _ => self.jobs[at].unmet.push(id.clone()),
            }
        }
        let is_early = self.jobs[at].wake.is_some();
        if !self.jobs[at].unmet.is_empty() {
            self.transition(at, |job| job.phase = JobState::Blocked);
        } else if is_early {
            self.transition(at, |job| job.phase = JobState::Scheduled);
        } else {
            self.make_ready(at);
        }
    }

    /// Puts a job where some of its dependencies have it.
    fn place_by_some(&mut self, at: usize, least: u32) {
        let new = self.jobs[at].new.clone();
        let (completed, open) = self.dependencies_of(&new.depends_on);
        self.jobs[at].met = completed;
        match fate(completed, open.len(), least, new.on_dependency_failure) {
            Fate::Fails(reason) => {
                self.fail_by_dependency(at, reason);
                self.encounter("too few dependencies");
            }
            Fate::Waits => {
                self.jobs[at].unmet = open;
                self.transition(at, |job| job.phase = JobState::Blocked);
            }
            Fate::Runs if self.jobs[at].wake.is_some() => {
                self.transition(at, |job| job.phase = JobState::Scheduled);
            }
            Fate::Runs => self.make_ready(at),
        }
    }

    /// The next revision, if its job has a payload that the owner of the state stores.
    pub(super) fn stored_as(&self, job: &NewJob) -> Option<u64> {
        let is_long = job.payload.bytes.len() >= 256;
        (self.version >= 5 && is_long).then_some(self.rev + 1)
    }

    /// Its index. It is in no state yet.
    fn push(&mut self, new: &NewJob) -> usize {
        let settings = self.settings(&new.queue);
        let is_plain = new.max_attempts.is_none() && new.expires_in_ms.is_none();
        let delay = match new.delay {
            Delay::For(ms) if !self.ignores(Rule::AgeAfterDelay) => ms,
            Delay::Until(run_at) => run_at.0.saturating_sub(self.wall),
            _ => 0,
        };
        let too_old_in =
            self.policy(&new.queue).max_age_ms.filter(|_| is_plain).map(|ms| delay + ms);
        self.jobs.push(Job {
            number: self.added,
            new: new.clone(),
            payload_rev: self.stored_as(new),
            as_added: self.content(new),
            is_local: self.restriction.is_some() || self.adds_local_jobs,
            is_batch: false,
            edits: Vec::new(),
            lease_default_ms: new.lease_ms.or(settings.default_lease_ms).unwrap_or(30_000),
            max_attempts: too_old_in
                .map(|_| NO_LIMIT)
                .or(new.max_attempts)
                .or(settings.max_attempts)
                .unwrap_or(self.default_attempts()),
            added_at: self.wall,
            expires_at: new.expires_in_ms.or(too_old_in).map(|ms| self.promised() + ms),
            phase: JobState::Scheduled,
            purge: None,
            wake: match new.delay {
                Delay::For(ms @ 1..) => {
                    Some(Wake::Clock { at: self.promised() + ms, run_at: self.wall + ms })
                }
                Delay::Until(run_at) if run_at.0 > self.wall => Some(Wake::Wall(run_at.0)),
                _ => None,
            },
            pending_since: None,
            deadline: 0,
            lease_ms: 0,
            finished_at: 0,
            buried_from: 0,
            stays: false,
            used: 0,
            lost: 0,
            attempts: Vec::new(),
            result: None,
            progress: None,
            unmet: Vec::new(),
            is_patient: false,
            doomed: None,
            held_to: Conditions::default(),
            met: 0,
            ends_by: None,
            marks: Marks::default(),
            not_before: None,
            saved: Vec::new(),
            is_last_item_newest: false,
            is_unsaved: false,
            waiting: None,
            stop: None,
            is_suspect: false,
            lost_dependencies: Vec::new(),
        });
        self.added += 1;
        self.jobs.len() - 1
    }
}

fn out_of_range(job: &NewJob) -> Option<(&'static str, &'static str)> {
    if job.priority > 100 {
        return Some(("priority", "must be 0 to 100"));
    }
    if job.lease_ms.is_some_and(|ms| !(100..=43_200_000).contains(&ms)) {
        return Some(("lease_ms", "must be 100 to 43200000"));
    }
    if job.max_attempts.is_some_and(|number| number == 0 || number > 1000) {
        return Some(("max_attempts", "must be 1 to 1000"));
    }
    None
}
