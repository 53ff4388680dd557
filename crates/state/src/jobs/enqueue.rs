//! Adds jobs: either all jobs of a list or none.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use thin_vec::ThinVec;

use crate::{
    ATTEMPTS_UNLIMITED, AddUnique, AddWithConditions, AddedJob, CallEffect, Command, CommandReply,
    ConditionState, Conditions, Delay, JobId, JobMarks, JobNumber, JobState, LEASE_MS_DEFAULT,
    LEASE_MS_MAX, LEASE_MS_MIN, MAX_ATTEMPTS_MAX, NEEDS_A_QUEUE_MAX, Needs, NewJob, OnDuplicate,
    PRIORITY_MAX, QueueName, QueueRestriction, Rejection, State, TAGS_MAX, Transition, Version,
    WallMs,
    index::id_index,
    jobs::dependency::{self, InitialDependencyStatus},
    model::{
        attributes::SharedAttributes,
        job::{EndState, Job, JobRelations, OptionalFields, Phase, WakeTime, WorkerOutput},
        tags::Tags,
    },
};

/// The jobs of one add, in any of the log's variants.
#[derive(Default)]
pub(crate) struct AddJobs {
    pub(crate) jobs: Vec<NewJob>,
    /// The conditions of the first jobs; the remaining jobs have none.
    pub(crate) conditions: Vec<Conditions>,
    /// The modes of the first jobs; the remaining jobs aren't unique.
    pub(crate) modes: Vec<Option<OnDuplicate>>,
    /// The queues that are private if this add creates them.
    pub(crate) private_queues: BTreeSet<QueueName>,
    /// Whether a schedule adds the jobs. Their cost was checked when it was set, so they run also if the rate is lower now.
    pub(crate) is_scheduled: bool,
}

/// An add that has passed all checks.
pub(crate) struct ValidatedJobs {
    add: AddJobs,
    /// The content hash of each job; `None` for duplicates.
    content_hashes: Vec<Option<u64>>,
    /// See [`SharedAttributes::is_local`].
    are_local: bool,
}

impl State {
    pub(crate) fn add(&mut self, add: AddJobs) -> Result<CommandReply, Rejection> {
        let validated = self.validate_jobs(add)?;
        self.add_validated(validated).map(CommandReply::Added)
    }

    /// Adds jobs if their queues have capacity for them.
    #[inline]
    pub(crate) fn add_validated(
        &mut self,
        validated: ValidatedJobs,
    ) -> Result<Vec<AddedJob>, Rejection> {
        // Checked after idempotency, so that repeats get their reply even when the queue accepts no new jobs.
        if validated.has_new() && !self.can_add_tombstones() {
            return Err(self.tombstones_full_error());
        }

        let AddJobs { conditions, modes, .. } = &validated.add;
        if !self.indexes.limited_queues.on_adds.is_empty() || !conditions.is_empty() {
            let merges = if modes.is_empty() {
                BTreeMap::new()
            } else {
                self.predict_merges(validated.new_jobs(), modes)
            };
            self.check_headroom(&validated, &merges)?;
            self.check_distinct_needs(&validated, &merges)?;
        }

        Ok(self.enqueue(validated))
    }

    /// The reply to a command that adds only jobs which exist already; `None` for all other commands. Such a repeat changes
    /// nothing, so it can be served while the log has no space for it.
    pub fn repeated_add(&self, command: &Command) -> Option<CommandReply> {
        let restriction = if let Command::Restricted(within) = command {
            Some(&within.restriction)
        } else {
            None
        };
        let is_visible = |id| {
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
                && is_visible(&add.job.id);
            let by_id =
                || is_known.then(|| self.added_to_reply(&add.job.id, CallEffect::Duplicate));
            return self.reply_for_add_key(add).filter(|_| is_own).or_else(by_id);
        }
        let crate::NewJobs { jobs, conditions, .. } = command.added()?;
        let repeated = jobs.iter().enumerate().map(|(index, job)| {
            let conditions = conditions.get(index).filter(|conditions| !conditions.is_empty());
            let is_same = self.has_content(self.content_hash_of(&job.id)?, job, conditions);
            (is_same && is_visible(&job.id)).then(|| self.duplicate_reply(job, restriction))
        });
        repeated.collect::<Option<_>>().map(CommandReply::Added)
    }

    fn duplicate_reply(&self, new: &NewJob, restriction: Option<&QueueRestriction>) -> AddedJob {
        if let Some(merged) = self.merged_add(&new.id) {
            return merged.reply.clone();
        }
        // Only a moved dead letter can be outside the caller's queues here.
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
        validated: &ValidatedJobs,
    ) -> Result<(), Rejection> {
        if self.version != Version::NINTH || self.indexes.limited_queues.on_adds.is_empty() {
            return Ok(());
        }
        let job = self.job_by_number(number);
        for (queue, (jobs, bytes)) in validated.new_by_queue(&BTreeMap::new()) {
            // A follow-up may reuse its job's capacity in the queue, unless that job is a child.
            let replaces_job = jobs == 1 && bytes <= job.size() && *queue == job.attributes.queue;
            if !replaces_job || self.set_of_child(number).is_some() {
                self.headroom(queue).check_follow_ups()?;
            }
        }
        Ok(())
    }

    /// Checks that each queue has capacity for all of its new jobs. A merged add needs capacity only for the bytes in
    /// `merges`.
    fn check_headroom(
        &self,
        validated: &ValidatedJobs,
        merges: &BTreeMap<u32, u64>,
    ) -> Result<(), Rejection> {
        if self.indexes.limited_queues.on_adds.is_empty() {
            return Ok(());
        }
        for (index, job) in validated.new_jobs().filter(|(index, _)| merges.get(index) != Some(&0))
        {
            self.headroom(&job.queue).check_size(index, job.payload.bytes.len() as u64)?;
        }
        for (queue, (jobs, bytes)) in validated.new_by_queue(merges) {
            match (jobs, bytes) {
                (0, 0) => {}
                (0, _) => self.headroom(queue).take_bytes(bytes)?,
                _ => self.headroom(queue).take_all(jobs, bytes)?,
            }
        }
        Ok(())
    }

    /// Checks that all jobs may be added. Otherwise returns the reason for the first invalid job.
    pub(crate) fn validate_jobs(&self, add: AddJobs) -> Result<ValidatedJobs, Rejection> {
        let ids_in_list = ids_for_dependencies(&add.jobs);
        let may_have_duplicates = may_have_duplicates(&add.jobs);
        let mut content_hashes = Vec::with_capacity(add.jobs.len());
        let mut hashes_in_list: BTreeMap<&JobId, u64> = BTreeMap::new();

        for (index, job) in (0..).zip(&add.jobs) {
            let conditions = add.conditions_at(index);
            check_fields(index, job, conditions)?;
            self.check_job_restriction(index, job)?;

            let content_hash = self.content_hash(job, conditions);
            let known_hash =
                self.content_hash_of(&job.id).or_else(|| hashes_in_list.get(&job.id).copied());
            if let Some(known_hash) = known_hash {
                if known_hash != content_hash && !self.has_content(known_hash, job, conditions) {
                    return Err(Rejection::JobIdConflict { job: job.id.clone(), index });
                }
                content_hashes.push(None);
            } else {
                self.check_dependencies(index, job, &ids_in_list)?;
                if !add.is_scheduled {
                    self.check_cost(index, job, conditions)?;
                }
                content_hashes.push(Some(content_hash));
            }

            if may_have_duplicates {
                hashes_in_list.insert(&job.id, content_hash);
            }
        }

        let has_dependencies = !ids_in_list.is_empty();
        if has_dependencies || !add.modes.is_empty() {
            self.check_keys(&add.jobs, &add.modes)?;
        }

        let validated =
            ValidatedJobs { add, content_hashes, are_local: self.restriction.is_some() };
        if has_dependencies {
            validated.check_no_cycles()?;
        }
        Ok(validated)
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
        validated: &ValidatedJobs,
        merges: &BTreeMap<u32, u64>,
    ) -> Result<(), Rejection> {
        if validated.add.conditions.is_empty() {
            return Ok(());
        }

        let mut new_needs: BTreeMap<&QueueName, BTreeSet<&Needs>> = BTreeMap::new();
        for (index, job) in validated.new_jobs() {
            let Some(Conditions { needs, .. }) = validated.add.conditions_at(index) else {
                continue;
            };
            let is_new = !needs.is_empty() && !self.indexes.distinct_needs.has(&job.queue, needs);
            if is_new && !merges.contains_key(&index) {
                new_needs.entry(&job.queue).or_default().insert(needs);
            }
        }

        for (queue, needs) in new_needs {
            if self.indexes.distinct_needs.get(queue) + needs.len() > NEEDS_A_QUEUE_MAX {
                let reason = format!(
                    "the jobs of queue {queue} may have {NEEDS_A_QUEUE_MAX} different `needs`"
                );
                return Err(Rejection::Full { reason: reason.into(), retry_after_ms: 1000 });
            }
        }
        Ok(())
    }

    /// Adds the jobs without further checks.
    pub(crate) fn enqueue(&mut self, validated: ValidatedJobs) -> Vec<AddedJob> {
        // First, because a job may depend on a later job of the list. That one is never unique.
        if !self.indexes.timers.dead_letters.is_empty() {
            for (index, job) in validated.new_jobs() {
                if mode_at(&validated.add.modes, index as usize).is_none() {
                    self.remove_dead_letter(&job.id);
                }
            }
        }

        let ValidatedJobs { add, content_hashes, are_local } = validated;
        let AddJobs { jobs, conditions, modes, private_queues, .. } = add;
        let has_conditions = !conditions.is_empty();
        let mut all_conditions = conditions.into_iter();

        // `collect` would reuse the memory of the jobs and then move the replies to a smaller block.
        let mut replies = Vec::with_capacity(jobs.len());
        for (mut job, content_hash) in jobs.into_iter().zip(content_hashes) {
            let conditions = if has_conditions { all_conditions.next() } else { None };
            let Some(content_hash) = content_hash else {
                replies.push(self.duplicate_reply(&job, self.restriction.as_ref()));
                continue;
            };

            let mut not_before = None;
            if let Some(mode) = mode_at(&modes, replies.len()) {
                let existing = self.job_with_key(&job, mode);
                if mode == OnDuplicate::Replace {
                    not_before = self.supersede_older(&mut job, existing);
                }
                if let Some(existing) = existing {
                    replies.push(self.merge((job, content_hash), (existing, mode), not_before));
                    continue;
                }
                self.remove_dead_letter(&job.id);
            }

            if !private_queues.is_empty() && private_queues.contains(&job.queue) {
                self.ensure_private_queue(&job.queue);
            }
            let mut job = self.build_job(job, conditions, content_hash, are_local);
            if not_before.is_some() {
                job.edit_holds(|holds| holds.not_before = not_before);
            }
            replies.push(self.insert(job));
        }
        replies
    }

    #[inline]
    fn insert(&mut self, job: Job) -> AddedJob {
        let reply = job.as_added(CallEffect::First);
        self.ensure_queue(&job.attributes.queue);
        self.indexes.add(&job, None);
        self.next_job.0 += 1;
        self.rev.0 += 1;

        self.effects.changes.extend(self.indexes.change_of(&job));
        if let Some(transitions) = &mut self.effects.transitions {
            transitions.extend(Transition::from_added(&job, self.rev));
        }

        self.jobs.insert(job.number, Arc::new(job));
        reply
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
        let mut max_attempts =
            new.max_attempts.or(defaults.and_then(|defaults| defaults.max_attempts));
        let mut expires_at = new.expires_in_ms.map(|ms| self.promised_clock().after(ms));

        // A job without its own limits gets its queue's maximum age.
        let mut marks = None;
        let has_own_limits = new.max_attempts.is_some() || new.expires_in_ms.is_some();
        if !has_own_limits && let Some(too_old_at) = self.too_old_at(queue, new.delay) {
            max_attempts = Some(ATTEMPTS_UNLIMITED);

            // As after `restart_age`, which would index the job a second time.
            let is_due = matches!(phase, Phase::Pending | Phase::Scheduled(_));
            if is_due && self.version >= Version::SEVENTH {
                let max_age_ms = queue.and_then(|record| record.retry_policy.max_age_ms);
                marks = JobMarks { max_age_ms, ..JobMarks::default() }.into_stored();
            }
            if is_due || self.version < Version::SEVENTH {
                expires_at = Some(too_old_at);
            }
        }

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
        let optional_fields = OptionalFields {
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
            optional_fields: optional_fields.into_stored(),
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
        conditions: &mut Option<Box<ConditionState>>,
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

        let status = match conditions.as_deref_mut() {
            Some(ConditionState { depends_min: Some(depends_min), met, .. }) => {
                let (status, completed) = self.status_with_depends_min(new, *depends_min);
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
                let output =
                    WorkerOutput { failure: Some(reason.into()), ..WorkerOutput::default() };
                let mut failed = self.ended_phase(EndState::Failed);
                if self.version >= Version::EIGHTH
                    && let Some(run_at) = delayed.run_at()
                {
                    failed.keep_delay(run_at);
                }
                (failed, Some(relations), Some(Box::new(output)))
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
        let free_at = self.tombstones.oldest().map_or(self.clock, |(until, _)| until);
        Rejection::Full {
            reason: "too many jobs have finished lately: every tombstone is taken".into(),
            retry_after_ms: free_at.0.saturating_sub(self.clock.0).max(1),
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

fn mode_at(modes: &[Option<OnDuplicate>], index: usize) -> Option<OnDuplicate> {
    modes.get(index).copied().flatten()
}

impl AddJobs {
    /// Jobs that have no conditions and aren't unique.
    pub(crate) fn plain(jobs: Vec<NewJob>) -> Self {
        Self { jobs, ..Self::default() }
    }

    /// `None` if the job has no conditions.
    fn conditions_at(&self, index: u32) -> Option<&Conditions> {
        self.conditions.get(index as usize).filter(|conditions| !conditions.is_empty())
    }
}

impl From<AddWithConditions> for AddJobs {
    fn from(AddWithConditions { jobs, conditions, private_queues }: AddWithConditions) -> Self {
        Self { conditions, private_queues, ..Self::plain(jobs) }
    }
}

impl From<AddUnique> for AddJobs {
    fn from(AddUnique { add, modes }: AddUnique) -> Self {
        Self { modes, ..add.into() }
    }
}

impl ValidatedJobs {
    /// Makes the jobs local.
    pub(crate) fn into_local(self) -> Self {
        Self { are_local: true, ..self }
    }

    /// Checks that each job has its own new id, which is also not `other`.
    pub(super) fn check_are_new(&self, other: &JobId) -> Result<(), Rejection> {
        let mut jobs = (0..).zip(&self.add.jobs).zip(&self.content_hashes);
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
        let jobs = (0..).zip(&self.add.jobs).zip(&self.content_hashes);
        jobs.filter(|(_, content_hash)| content_hash.is_some()).map(|(job, _)| job)
    }

    fn check_no_cycles(&self) -> Result<(), Rejection> {
        let (indexes, jobs): (Vec<u32>, Vec<&NewJob>) = self.new_jobs().unzip();
        match dependency::find_cycle(&jobs, self.are_local) {
            None => Ok(()),
            Some(position) => Err(Rejection::DependencyCycle {
                index: indexes[position],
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
    let invalid = |field: &str, reason: String| {
        Err(Rejection::Invalid { index, field: field.into(), reason: reason.into() })
    };
    if let Some((field, allowed)) = conditions.and_then(|conditions| conditions.invalid_field(job))
    {
        return invalid(field, allowed);
    }
    if job.priority > PRIORITY_MAX {
        return invalid("priority", format!("must be 0 to {PRIORITY_MAX}"));
    }
    if job.lease_ms.is_some_and(|ms| !(LEASE_MS_MIN..=LEASE_MS_MAX).contains(&ms)) {
        return invalid("lease_ms", format!("must be {LEASE_MS_MIN} to {LEASE_MS_MAX}"));
    }
    if job.max_attempts.is_some_and(|number| !(1..=MAX_ATTEMPTS_MAX).contains(&number)) {
        return invalid("max_attempts", format!("must be 1 to {MAX_ATTEMPTS_MAX}"));
    }
    if job.backoff.jitter_thousandths > 1000 {
        return invalid("backoff.jitter", "must be 0 to 1".into());
    }
    if job.tags.len() > TAGS_MAX {
        return invalid("tags", format!("must be at most {TAGS_MAX}"));
    }
    Ok(())
}
