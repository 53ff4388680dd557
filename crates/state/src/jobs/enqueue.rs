//! Adds jobs: either all jobs of a list or none.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use thin_vec::ThinVec;

use crate::{
    ATTEMPTS_UNLIMITED, AddedJob, CallEffect, Change, Command, CommandReply, ConditionState,
    Conditions, Delay, JobId, JobMarks, JobNumber, JobState, LEASE_MS_DEFAULT, LEASE_MS_MAX,
    LEASE_MS_MIN, MAX_ATTEMPTS_MAX, NEEDS_A_QUEUE_MAX, Needs, NewJob, OnDuplicate, PRIORITY_MAX,
    QueueName, QueueRestriction, Rejection, State, TAGS_MAX, Transition, Version, WallMs,
    index::id_index,
    jobs::dependency::{self, InitialDependencyStatus},
    model::{
        attributes::SharedAttributes,
        job::{EndState, Job, JobRelations, OptionalFields, Phase, WakeTime, WorkerOutput},
        tags::Tags,
    },
};

/// A list of jobs that has passed all checks.
pub(crate) struct ValidatedJobs {
    jobs: Vec<NewJob>,
    /// The conditions of the first jobs; the remaining jobs have none.
    conditions: Vec<Conditions>,
    /// The content hash of each job; `None` for duplicates.
    content_hashes: Vec<Option<u64>>,
    /// See [`SharedAttributes::is_local`].
    are_local: bool,
}

impl State {
    pub(crate) fn add(
        &mut self,
        jobs: Vec<NewJob>,
        conditions: Vec<Conditions>,
        modes: &[Option<OnDuplicate>],
        private: &BTreeSet<QueueName>,
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        let checked = self.validate_jobs(jobs, conditions, modes)?;
        self.add_validated(checked, modes, private, changes).map(CommandReply::Added)
    }

    /// Adds jobs if their queues have capacity for them.
    #[inline]
    pub(crate) fn add_validated(
        &mut self,
        checked: ValidatedJobs,
        modes: &[Option<OnDuplicate>],
        private: &BTreeSet<QueueName>,
        changes: &mut Vec<Change>,
    ) -> Result<Vec<AddedJob>, Rejection> {
        // Checked after idempotency, so that repeats get their reply even when the queue accepts no new jobs.
        if checked.has_new() && !self.can_add_tombstones() {
            return Err(self.tombstones_full_error());
        }
        if !self.indexes.limited_queues.on_adds.is_empty() || !checked.conditions.is_empty() {
            let merges = if modes.is_empty() {
                BTreeMap::new()
            } else {
                self.predict_merges(checked.new_jobs(), modes)
            };
            self.check_headroom(&checked, &merges)?;
            self.check_distinct_needs(&checked, &merges)?;
        }
        Ok(self.enqueue(checked, modes, private, changes))
    }

    /// The reply to a command that adds only jobs which exist already; `None` for all other commands. Such a repeat changes
    /// nothing, so it can be served while the log has no space for it.
    pub fn repeated_add(&self, command: &Command) -> Option<CommandReply> {
        let restriction = if let Command::Restricted(within) = command {
            Some(&within.restriction)
        } else {
            None
        };
        let is_in_reach = |id| {
            restriction.is_none_or(|restriction| match self.merged_add(id) {
                Some(merged) => restriction.has(&merged.reply.queue),
                None => {
                    self.find(id).is_some_and(|found| restriction.has_job(&found))
                        || self.find_moved(restriction, id).is_some()
                }
            })
        };
        if let Command::AddToExistingQueue(add) = command.inner() {
            let is_own = !matches!(command, Command::Restricted(restricted) if !restricted.restriction.has(&add.job.queue));
            let conditions = Some(&add.conditions).filter(|conditions| !conditions.is_empty());
            let is_known = self
                .content_hash_of(&add.job.id)
                .is_some_and(|known| self.has_content(known, &add.job, conditions))
                && is_in_reach(&add.job.id);
            let by_id =
                || is_known.then(|| self.added_to_reply(&add.job.id, CallEffect::Duplicate));
            return self.reply_for_add_key(add).filter(|_| is_own).or_else(by_id);
        }
        let crate::NewJobs { jobs, conditions, .. } = command.added()?;
        let repeated = jobs.iter().enumerate().map(|(index, job)| {
            let conditions = conditions.get(index).filter(|conditions| !conditions.is_empty());
            let is_same = self.has_content(self.content_hash_of(&job.id)?, job, conditions);
            (is_same && is_in_reach(&job.id)).then(|| self.duplicate_reply(job, restriction))
        });
        repeated.collect::<Option<_>>().map(CommandReply::Added)
    }

    fn duplicate_reply(&self, new: &NewJob, restriction: Option<&QueueRestriction>) -> AddedJob {
        if let Some(merged) = self.merged_add(&new.id) {
            return merged.reply.clone();
        }
        // Only a moved dead letter can be out of reach here.
        let found = self
            .find_anywhere(&new.id)
            .filter(|found| restriction.is_none_or(|restriction| restriction.has_job(found)));
        AddedJob {
            state: found.map_or(JobState::Failed, |found| found.state()),
            id: new.id.clone(),
            queue: new.queue.clone(),
            work_type: new.work_type.clone(),
            priority: new.priority,
            effect: CallEffect::Duplicate,
        }
    }

    /// In version 9, checks that the follow-up jobs of a job don't enlarge a queue that is far above its limits.
    pub(super) fn check_follow_ups(
        &self,
        number: JobNumber,
        checked: &ValidatedJobs,
    ) -> Result<(), Rejection> {
        if self.version != Version::NINTH || self.indexes.limited_queues.on_adds.is_empty() {
            return Ok(());
        }
        let job = self.job_by_number(number);
        for (queue, (jobs, bytes)) in checked.new_by_queue(&BTreeMap::new()) {
            // A child's place is only lent to its family.
            let takes_place = jobs == 1 && bytes <= job.size() && *queue == job.attributes.queue;
            if !takes_place || self.set_of_child(number).is_some() {
                self.headroom(queue).check_follow_ups()?;
            }
        }
        Ok(())
    }

    /// Checks that each queue has capacity for all of its new jobs. A merged add needs capacity only for the bytes in
    /// `merges`.
    fn check_headroom(
        &self,
        checked: &ValidatedJobs,
        merges: &BTreeMap<u32, u64>,
    ) -> Result<(), Rejection> {
        if self.indexes.limited_queues.on_adds.is_empty() {
            return Ok(());
        }
        for (index, job) in checked.new_jobs().filter(|(index, _)| merges.get(index) != Some(&0)) {
            self.headroom(&job.queue).check_size(index, job.payload.bytes.len() as u64)?;
        }
        for (queue, (jobs, bytes)) in checked.new_by_queue(merges) {
            match (jobs, bytes) {
                (0, 0) => {}
                (0, _) => self.headroom(queue).take_bytes(bytes)?,
                _ => self.headroom(queue).take_all(jobs, bytes)?,
            }
        }
        Ok(())
    }

    /// Checks that all jobs may be added. Otherwise returns the reason for the first invalid job.
    pub(crate) fn validate_jobs(
        &self,
        jobs: Vec<NewJob>,
        conditions: Vec<Conditions>,
        modes: &[Option<OnDuplicate>],
    ) -> Result<ValidatedJobs, Rejection> {
        let mut content_hashes = Vec::with_capacity(jobs.len());
        let mut in_batch: BTreeMap<&JobId, u64> = BTreeMap::new();
        let (names, may_have_duplicates) =
            (ids_for_dependencies(&jobs), may_have_duplicates(&jobs));
        for (index, job) in (0..).zip(&jobs) {
            let job_conditions =
                conditions.get(index as usize).filter(|conditions| !conditions.is_empty());
            check_fields(index, job, job_conditions)?;
            self.check_job_restriction(index, job)?;
            let content_hash = self.content_hash(job, job_conditions);
            let known = self.content_hash_of(&job.id).or_else(|| in_batch.get(&job.id).copied());
            if known.is_some_and(|known| {
                known != content_hash && !self.has_content(known, job, job_conditions)
            }) {
                return Err(Rejection::JobIdConflict { job: job.id.clone(), index });
            }
            if known.is_none() {
                self.check_dependencies(index, job, &names)?;
                self.check_cost(index, job, job_conditions)?;
            }
            if may_have_duplicates {
                in_batch.insert(&job.id, content_hash);
            }
            content_hashes.push(known.is_none().then_some(content_hash));
        }
        let has_names = !names.is_empty();
        if has_names || !modes.is_empty() {
            self.check_keys(&jobs, modes)?;
        }
        let checked = ValidatedJobs {
            jobs,
            conditions,
            content_hashes,
            are_local: self.restriction.is_some(),
        };
        if has_names { checked.check_no_cycles() } else { Ok(checked) }
    }

    /// Checks that all dependencies of a job exist, in the state or in the same list.
    fn check_dependencies(
        &self,
        index: u32,
        job: &NewJob,
        in_list: &BTreeSet<&JobId>,
    ) -> Result<(), Rejection> {
        let is_known = |id: &JobId| in_list.contains(id) || self.find(id).is_some();
        match job.depends_on.iter().find(|dependency| !is_known(dependency)) {
            None => Ok(()),
            Some(unknown) => Err(Rejection::Invalid {
                index,
                field: "depends_on".into(),
                reason: format!("names {unknown}, which is not known").into(),
            }),
        }
    }

    /// Checks that no queue gets too many different `needs`. The limit bounds the cost of claims.
    pub(super) fn check_distinct_needs(
        &self,
        checked: &ValidatedJobs,
        merges: &BTreeMap<u32, u64>,
    ) -> Result<(), Rejection> {
        if checked.conditions.is_empty() {
            return Ok(());
        }
        let mut new: BTreeMap<&QueueName, BTreeSet<&Needs>> = BTreeMap::new();
        for (index, job) in checked.new_jobs().filter(|(index, _)| !merges.contains_key(index)) {
            let job_conditions = checked.conditions.get(index as usize);
            let Some(needs) = job_conditions
                .map(|conditions| &conditions.needs)
                .filter(|needs| !needs.is_empty())
            else {
                continue;
            };
            if !self.indexes.distinct_needs.has(&job.queue, needs) {
                new.entry(&job.queue).or_default().insert(needs);
            }
        }
        let is_too_much = |(queue, new): &(&QueueName, BTreeSet<&Needs>)| {
            self.indexes.distinct_needs.get(queue) + new.len() > NEEDS_A_QUEUE_MAX
        };
        match new.into_iter().find(is_too_much) {
            None => Ok(()),
            Some((queue, _)) => Err(Rejection::Full {
                reason: format!(
                    "the jobs of queue {queue} may have {NEEDS_A_QUEUE_MAX} different `needs`"
                )
                .into(),
                retry_after_ms: 1000,
            }),
        }
    }

    pub(crate) fn enqueue(
        &mut self,
        checked: ValidatedJobs,
        modes: &[Option<OnDuplicate>],
        private: &BTreeSet<QueueName>,
        changes: &mut Vec<Change>,
    ) -> Vec<AddedJob> {
        let mode_at = |index: usize| modes.get(index).copied().flatten();
        // First, because a job may depend on a later job of the list. That one is never unique.
        if !self.indexes.timers.dead_letters.is_empty() {
            for (_, new) in
                checked.new_jobs().filter(|(index, _)| mode_at(*index as usize).is_none())
            {
                self.remove_dead_letter(&new.id);
            }
        }
        // `collect` would reuse the memory of the jobs and then move the replies to a smaller block.
        let mut added = Vec::with_capacity(checked.jobs.len());
        let has_conditions = !checked.conditions.is_empty();
        let mut conditions = checked.conditions.into_iter();
        for (mut new, content_hash) in checked.jobs.into_iter().zip(checked.content_hashes) {
            let job_conditions = if has_conditions { conditions.next() } else { None };
            let reply = match content_hash {
                Some(content_hash) => {
                    let mut not_before = None;
                    if let Some(mode) = mode_at(added.len()) {
                        let into = self.job_with_key(&new, mode);
                        if mode == OnDuplicate::Replace {
                            not_before = self.supersede_older(&mut new, into, changes);
                        }
                        if let Some(into) = into {
                            added.push(self.merge(
                                (new, content_hash),
                                (into, mode),
                                not_before,
                                changes,
                            ));
                            continue;
                        }
                        self.remove_dead_letter(&new.id);
                    }
                    if !private.is_empty() && private.contains(&new.queue) {
                        self.ensure_private_queue(&new.queue);
                    }
                    let mut job =
                        self.build_job(new, job_conditions, content_hash, checked.are_local);
                    if not_before.is_some() {
                        job.edit_holds(|holds| holds.not_before = not_before);
                    }
                    self.insert(job, changes)
                }
                None => self.duplicate_reply(&new, self.restriction.as_ref()),
            };
            added.push(reply);
        }
        added
    }

    #[inline]
    fn insert(&mut self, job: Job, changes: &mut Vec<Change>) -> AddedJob {
        let added = job.as_added(CallEffect::First);
        self.ensure_queue(&job.attributes.queue);
        self.indexes.add(&job, None);
        self.next_job.0 += 1;
        self.rev.0 += 1;
        changes.extend(self.indexes.change_of(&job));
        if let Some(watched) = &mut self.transitions {
            watched.extend(Transition::from_added(&job, self.rev));
        }
        self.jobs.insert(job.number, Arc::new(job));
        added
    }

    fn build_job(
        &mut self,
        new: NewJob,
        conditions: Option<Conditions>,
        content_hash: u64,
        is_local: bool,
    ) -> Job {
        let mut conditions = conditions.and_then(|conditions| self.store_conditions(conditions));
        let (phase, relations, output) = self.initial_phase(&new, &mut conditions);
        let queue = self.queues.get(&new.queue);
        let defaults = queue.map(|record| &record.settings);
        let lease_ms = new.lease_ms.or(defaults.and_then(|defaults| defaults.default_lease_ms));
        let mut marks = None;
        let (max_attempts, expires_at) = match self.too_old_at(queue, new.delay) {
            Some(at) if new.max_attempts.is_none() && new.expires_in_ms.is_none() => {
                // As after `restart_age`, which would index the job a second time.
                let is_due = matches!(phase, Phase::Pending | Phase::Scheduled(_));
                if is_due && self.version >= Version::SEVENTH {
                    marks = JobMarks {
                        max_age_ms: queue.and_then(|record| record.retry_policy.max_age_ms),
                        ..JobMarks::default()
                    }
                    .into_stored();
                }
                (
                    Some(ATTEMPTS_UNLIMITED),
                    (is_due || self.version < Version::SEVENTH).then_some(at),
                )
            }
            _ => (
                new.max_attempts
                    .or(defaults.and_then(|queue_settings| queue_settings.max_attempts)),
                new.expires_in_ms.map(|ms| self.promised_clock().after(ms)),
            ),
        };
        let attributes = self.attributes.share(SharedAttributes {
            queue: new.queue,
            work_type: new.work_type,
            content_type: new.payload.content_type,
            priority: new.priority,
            lease_ms: lease_ms.unwrap_or(LEASE_MS_DEFAULT),
            max_attempts: max_attempts.unwrap_or(self.version.default_attempts()),
            backoff: new.backoff,
            is_local,
            marks,
        });
        let extras = OptionalFields {
            tags: Tags::new(&new.tags),
            expires_at,
            relations,
            output,
            conditions,
            edits: ThinVec::new(),
            waiting_since: WallMs(0),
        };
        Job {
            number: self.next_job,
            id: new.id,
            content_hash,
            attributes,
            payload: self.store_payload(new.payload.bytes),
            attempts_used: 0,
            attempts_lost: 0,
            added_at: self.wall,
            phase,
            attempts: ThinVec::new(),
            optional_fields: extras.into_stored(),
        }
    }

    /// Returns the stored form of a new job's conditions; `None` if there are none.
    fn store_conditions(&mut self, conditions: Conditions) -> Option<Box<ConditionState>> {
        if conditions.is_empty() {
            return None;
        }
        let Conditions { needs, depends_min, run_max_ms, share } = conditions;
        let needs = self.needs.share(needs);
        Some(Box::new(ConditionState {
            needs,
            depends_min,
            run_max_ms,
            share,
            met: 0,
            ends_by: None,
        }))
    }

    /// Returns the phase of a new job, its dependencies and group, and the reason if it has already failed.
    fn initial_phase(
        &self,
        new: &NewJob,
        conditional: &mut Option<Box<ConditionState>>,
    ) -> (Phase, Option<Box<JobRelations>>, Option<Box<WorkerOutput>>) {
        let delayed = self.phase_after(new.delay);
        if new.depends_on.is_empty() && new.group.is_none() {
            return (delayed, None, None);
        }
        // `collect` would reserve memory for four.
        let mut depends_on = ThinVec::with_capacity(new.depends_on.len());
        depends_on.extend_from_slice(&new.depends_on);
        let mut relations = Box::new(JobRelations {
            group: new.group.clone(),
            depends_on,
            unmet: ThinVec::new(),
            on_dependency_failure: new.on_dependency_failure,
        });
        let status = match conditional.as_deref_mut() {
            Some(ConditionState { depends_min: Some(least), met, .. }) => {
                let (status, completed) = self.status_with_depends_min(new, *least);
                *met = completed;
                status
            }
            _ => self.dependency_status(new),
        };
        match status {
            InitialDependencyStatus::Met => (delayed, Some(relations), None),
            InitialDependencyStatus::Unmet(unmet) => {
                relations.wait_for(unmet);
                let wake = match delayed {
                    Phase::Scheduled(wake) => Some(wake),
                    _ => None,
                };
                (Phase::Blocked(wake), Some(relations), None)
            }
            InitialDependencyStatus::Failed(reason) => {
                let report =
                    WorkerOutput { failure: Some(reason.into()), ..WorkerOutput::default() };
                let mut failed = self.ended_phase(EndState::Failed);
                if let Some(run_at) = delayed.run_at().filter(|_| self.version >= Version::EIGHTH) {
                    failed.keep_delay(run_at);
                }
                (failed, Some(relations), Some(Box::new(report)))
            }
        }
    }

    /// Returns the phase of a job with this delay.
    pub(crate) fn phase_after(&self, delay: Delay) -> Phase {
        match delay {
            Delay::None | Delay::For(0) => Phase::Pending,
            Delay::For(ms) => Phase::Scheduled(WakeTime::Clock {
                at: self.promised_clock().after(ms),
                run_at: self.wall.after(ms),
            }),
            Delay::Until(at) if at <= self.wall => Phase::Pending,
            Delay::Until(at) => Phase::Scheduled(WakeTime::Wall(at)),
        }
    }

    pub(crate) fn tombstones_full_error(&self) -> Rejection {
        let room_at = self.tombstones.oldest().map_or(self.clock, |(until, _)| until);
        Rejection::Full {
            reason: "too many jobs have finished lately: every tombstone is taken".into(),
            retry_after_ms: room_at.0.saturating_sub(self.clock.0).max(1),
        }
    }
}

/// Whether a list may contain an id twice. Compares short keys: comparing the ids themselves, which are scattered in
/// memory, would cost more than all other checks together.
fn may_have_duplicates(jobs: &[NewJob]) -> bool {
    if jobs.len() < 2 {
        return false;
    }
    let mut keys: Vec<u64> = jobs.iter().map(|job| id_index::key(&job.id)).collect();
    keys.sort_unstable();
    keys.windows(2).any(|pair| pair[0] == pair[1])
}

/// Returns the ids of a list if any of its jobs has dependencies, otherwise an empty set.
fn ids_for_dependencies(jobs: &[NewJob]) -> BTreeSet<&JobId> {
    if jobs.iter().all(|job| job.depends_on.is_empty()) {
        return BTreeSet::new();
    }
    jobs.iter().map(|job| &job.id).collect()
}

impl Job {
    /// The job in the reply to an add.
    #[inline]
    pub(crate) fn as_added(&self, effect: CallEffect) -> AddedJob {
        AddedJob {
            id: self.id.clone(),
            queue: self.attributes.queue.clone(),
            work_type: self.attributes.work_type.clone(),
            priority: self.attributes.priority,
            state: self.state(),
            effect,
        }
    }
}

impl ValidatedJobs {
    /// Makes the jobs local.
    pub(crate) fn into_local(self) -> Self {
        Self { are_local: true, ..self }
    }

    /// Checks that each job has its own new id, which is also not `other`.
    pub(super) fn check_are_new(&self, other: &JobId) -> Result<(), Rejection> {
        let mut jobs = (0..).zip(&self.jobs).zip(&self.content_hashes);
        match jobs.find(|((_, job), hash)| hash.is_none() || job.id == *other) {
            Some(((index, job), _)) => Err(Rejection::JobIdConflict { job: job.id.clone(), index }),
            None => Ok(()),
        }
    }

    fn has_new(&self) -> bool {
        self.content_hashes.iter().any(Option::is_some)
    }

    /// Returns the number of new jobs and their payload bytes for each queue.
    fn new_by_queue(&self, merges: &BTreeMap<u32, u64>) -> BTreeMap<&QueueName, (u64, u64)> {
        let mut by_queue = BTreeMap::new();
        for (index, job) in self.new_jobs() {
            let (jobs, bytes) = by_queue.entry(&job.queue).or_insert((0, 0));
            let growth = merges.get(&index).copied();
            *jobs += u64::from(growth.is_none());
            *bytes += growth.unwrap_or(job.payload.bytes.len() as u64);
        }
        by_queue
    }

    /// Returns the new jobs with their positions in the list.
    fn new_jobs(&self) -> impl Iterator<Item = (u32, &NewJob)> {
        let jobs = (0..).zip(&self.jobs).zip(&self.content_hashes);
        jobs.filter(|(_, content_hash)| content_hash.is_some()).map(|(job, _)| job)
    }

    fn check_no_cycles(self) -> Result<Self, Rejection> {
        let (positions, jobs): (Vec<u32>, Vec<&NewJob>) = self.new_jobs().unzip();
        match dependency::find_cycle(&jobs, self.are_local) {
            None => Ok(self),
            Some(position) => Err(Rejection::DependencyCycle {
                index: positions[position],
                job: jobs[position].id.clone(),
            }),
        }
    }
}

/// Checks that all fields are in range. HTTP checks this too, but jobs can also reach the log in other ways.
pub(crate) fn check_fields(
    index: u32,
    job: &NewJob,
    conditions: Option<&Conditions>,
) -> Result<(), Rejection> {
    let reason = |field: &str, reason: String| {
        Err(Rejection::Invalid { index, field: field.into(), reason: reason.into() })
    };
    if let Some((field, fault)) = conditions.and_then(|conditions| conditions.invalid_field(job)) {
        return reason(field, fault);
    }
    if job.priority > PRIORITY_MAX {
        return reason("priority", format!("must be 0 to {PRIORITY_MAX}"));
    }
    if job.lease_ms.is_some_and(|ms| !(LEASE_MS_MIN..=LEASE_MS_MAX).contains(&ms)) {
        return reason("lease_ms", format!("must be {LEASE_MS_MIN} to {LEASE_MS_MAX}"));
    }
    if job.max_attempts.is_some_and(|number| !(1..=MAX_ATTEMPTS_MAX).contains(&number)) {
        return reason("max_attempts", format!("must be 1 to {MAX_ATTEMPTS_MAX}"));
    }
    if job.backoff.jitter_thousandths > 1000 {
        return reason("backoff.jitter", "must be 0 to 1".into());
    }
    if job.tags.len() > TAGS_MAX {
        return reason("tags", format!("must be at most {TAGS_MAX}"));
    }
    Ok(())
}
