//! Adds a page of children. A set's children are added in the order of their indexes, so repeats need no memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::successors,
};

use crate::{
    AddChildren, AttemptEnd, CHILDREN_MAX, CallEffect, ChildCounts, ChildRow, CommandReply, Growth,
    JobNumber, JobState, LeaseRef, NewJob, PARENT_TAG, QueueName, Rejection, SAVED_NAMES_MAX,
    SavedRefusal, SetId, SetOwner, State, TAGS_MAX, Token, UNIQUE_TAG, Version,
    WAIT_TIMEOUT_MS_MAX,
    jobs::enqueue::{AddJobs, ValidatedJobs},
    model::{children::ChildSet, job::AttemptFlags},
    state::FoundJobOrTombstone,
};

/// The longest time that a parent backs off after a rejected page, ms.
const BACKOFF_MS_MAX: u64 = 600_000;
/// How many levels of a family get room of their own above a queue's limits.
const LEVELS_MAX: usize = 4;
/// The deepest level whose children may exceed a queue's limits.
const DEPTH_MAX: usize = 100;
/// How many of a queue's newest jobs are searched for a child.
const NEWEST_SEARCHED: usize = 1000;

/// What a page continues.
enum Target {
    /// The page adds nothing, and gets this reply.
    Repeat(CommandReply),
    /// A new set of this lease holder, or of a new batch.
    New(Option<JobNumber>),
    Set(SetId),
}

impl ChildSet {
    fn reply(&self, effect: CallEffect) -> CommandReply {
        let ChildCounts { total, added, .. } = self.counts;
        CommandReply::ChildrenAdded { effect, total, added, digest: self.digest.clone() }
    }
}

impl AddChildren {
    fn repeat(&self, added: u32) -> Target {
        let (effect, digest) = (CallEffect::Duplicate, self.digest.clone());
        Target::Repeat(CommandReply::ChildrenAdded { effect, total: self.total, added, digest })
    }

    /// The index after the page's last job.
    fn end(&self) -> u64 {
        u64::from(self.offset) + self.add.jobs.len() as u64
    }

    fn check(&self) -> Result<(), Rejection> {
        if self.total > CHILDREN_MAX {
            return Err(invalid(0, "total", format!("must be 0 to {CHILDREN_MAX}")));
        }
        if self.end() > self.total.into() {
            return Err(invalid(0, "total", "must be at least `offset` plus the number of items"));
        }
        for (index, job) in (0..).zip(&self.add.jobs) {
            let relations = [
                ("unique", job.tags.contains_key(UNIQUE_TAG)),
                ("group", job.group.is_some()),
                ("depends_on", !job.depends_on.is_empty()),
            ];
            if let Some((field, _)) = relations.into_iter().find(|entry| entry.1) {
                return Err(invalid(index, field, "isn't allowed for a child; leave it out"));
            }
            if job.tags.len() >= TAGS_MAX + usize::from(job.tags.contains_key(PARENT_TAG)) {
                let reason = format!("must be at most {} for a child", TAGS_MAX - 1);
                return Err(invalid(index, "tags", reason));
            }
        }
        Ok(())
    }
}

impl State {
    pub(crate) fn add_children(
        &mut self,
        mut page: AddChildren,
    ) -> Result<CommandReply, Rejection> {
        let (parent, set) = match self.target_of(&page)? {
            Target::Repeat(reply) => return Ok(reply),
            Target::New(parent) => (parent, None),
            Target::Set(id) => (Some(id.parent), Some(id)),
        };
        let counts =
            set.and_then(|id| self.child_set(id)).map(|set| set.counts).unwrap_or_default();
        let (end, now) = (page.end(), self.clock);
        let (queues, children) = self.check_children(&mut page, parent, set, counts)?;
        let parent = match (&page.owner, parent) {
            (SetOwner::Lease(token), Some(parent)) => {
                self.start(&LeaseRef { job: page.parent.clone(), token: *token })?;
                self.job_mut(parent).flag_last_attempt(AttemptFlags::ADVANCED);
                self.extend_age(parent);
                parent
            }
            (SetOwner::Batch(queue), None) => {
                let number = self.next_job;
                let private_queues = page.add.private_queues.clone();
                let batch =
                    AddJobs { private_queues, ..AddJobs::plain(vec![page.batch_job(queue)]) };
                let batch = self.validate_jobs(batch)?;
                self.enqueue(batch);
                self.job_mut(number).content_hash = page.batch_hash();
                number
            }
            (_, parent) => parent.expect("a lease has a job"),
        };
        let id = set.unwrap_or_else(|| self.create_set(parent, &page));
        let first = self.next_job.0;
        let children = self.enqueue(children);
        let mut added = counts.added;
        for (number, child) in (first..).zip(children) {
            let (job, queue) = (JobNumber(number), child.queue);
            let row = ChildRow { id: child.id, job, queue, end: None, text: None, flags: 0 };
            self.insert_row((id, added), row);
            added += 1;
        }
        let was_idle = self.version >= Version::NINTH && counts.unfinished == 0;
        self.edit_set(id, |set| {
            set.counts.unfinished += added - counts.added;
            set.counts.added = added;
            if u64::from(added) == end || was_idle {
                set.paged_at = now;
            }
        });
        self.record_queues(id, &queues);
        self.settle_set(id);
        Ok(self.child_set(id).expect("the set was just edited").reply(CallEffect::First))
    }

    /// For a parent whose worker releases it before a set has all its children: the shortest delay, ms, and whether any of those
    /// children is unfinished. Parents come before their children, so with a fixed delay their replays could take every slot.
    pub(crate) fn page_backoff(&self, parent: JobNumber) -> Option<(u64, bool)> {
        let set = self.families.get(&parent)?.live().next_back()?;
        let delay_ms = (self.clock.0.saturating_sub(set.paged_at.0) / 2).min(BACKOFF_MS_MAX);
        (set.counts.added < set.counts.total).then_some((delay_ms, set.counts.unfinished > 0))
    }

    /// What a page would add to the state.
    pub(crate) fn page_growth(&self, page: &AddChildren) -> Option<Growth> {
        let is_idle = match self.target_of(page).ok()? {
            Target::Repeat(_) => return None,
            Target::New(_) => true,
            Target::Set(id) => self.child_set(id)?.counts.unfinished == 0,
        };
        Some(match page.owner {
            SetOwner::Lease(_) if page.add.jobs.is_empty() => Growth::LeasedWait,
            SetOwner::Lease(_) => Growth::Children { is_exempt: is_idle },
            SetOwner::Batch(_) => Growth::Children { is_exempt: false },
        })
    }

    fn target_of(&self, page: &AddChildren) -> Result<Target, Rejection> {
        page.check()?;
        let (parent, set) = match page.owner {
            SetOwner::Lease(token) => {
                if let Some(reply) = self.repeat_after_release(page, token) {
                    return Ok(Target::Repeat(reply));
                }
                let number = self.leased_job(&LeaseRef { job: page.parent.clone(), token })?;
                (number, self.set_named(number, &page.name))
            }
            SetOwner::Batch(_) => match self.find_batch(page)? {
                None if page.offset > 0 => return Ok(page.repeat(0)),
                None => return Ok(Target::New(None)),
                Some(FoundJobOrTombstone::Job(job)) => {
                    (job.number, self.set_named(job.number, &page.name))
                }
                Some(gone) if gone.state() == JobState::Completed => {
                    return Ok(page.repeat(page.total));
                }
                Some(gone) => {
                    return Err(Rejection::WrongState {
                        job: page.parent.clone(),
                        state: gone.state(),
                    });
                }
            },
        };
        let job = self.current(self.job_by_number(parent));
        let Some((id, set)) = set else {
            job.check_writable()?;
            if self.is_batch(parent)
                || job.saved().is_some_and(|saved| saved.wait(&page.name).is_some())
            {
                return Err(job.refusal(SavedRefusal::NotASet));
            }
            // Until their waits are reached, sets don't count among the job's own names.
            if self
                .families
                .get(&parent)
                .is_some_and(|family| family.live().count() >= SAVED_NAMES_MAX)
            {
                return Err(job.refusal(SavedRefusal::OverLimit));
            }
            self.check_saved_limits(&job, true, "", 0)?;
            return Ok(if page.offset > 0 { page.repeat(0) } else { Target::New(Some(parent)) });
        };
        let ChildCounts { total, added, .. } = set.counts;
        if added < total && (total, &set.digest) != (page.total, &page.digest) {
            return Err(job.refusal(SavedRefusal::OtherItems));
        }
        if added == total || page.offset > added || page.end() <= added.into() {
            return Ok(Target::Repeat(set.reply(CallEffect::Duplicate)));
        }
        if job.state().is_terminal() {
            return Err(job.refusal(SavedRefusal::BatchEnded));
        }
        job.check_writable().map(|()| Target::Set(id))
    }

    /// The reply to a page whose items are all added, and whose attempt has since released the parent.
    fn repeat_after_release(&self, page: &AddChildren, token: Token) -> Option<CommandReply> {
        let FoundJobOrTombstone::Job(job) = self.find(&page.parent)? else { return None };
        let end = job.attempt_under(token)?.ended.as_ref()?.end;
        let (_, set) = self.set_named(job.number, &page.name)?;
        let is_repeat = end == AttemptEnd::Released && page.end() <= set.counts.added.into();
        (is_repeat && self.version >= Version::NINTH).then(|| set.reply(CallEffect::Duplicate))
    }

    /// The batch that a page continues; `None` if its id is free.
    fn find_batch(&self, page: &AddChildren) -> Result<Option<FoundJobOrTombstone<'_>>, Rejection> {
        let found = self.find(&page.parent);
        let (hash, is_batch) = match &found {
            Some(FoundJobOrTombstone::Job(job)) => {
                (Some(job.content_hash), self.is_batch(job.number))
            }
            Some(FoundJobOrTombstone::Tombstone(_, tombstone)) => {
                (Some(tombstone.content_hash), false)
            }
            None => (None, false),
        };
        let taken = self.content_hash_of(&page.parent);
        if hash == Some(page.batch_hash()) && (taken.is_some() || self.version < Version::NINTH) {
            return Ok(found);
        }
        match (taken, found) {
            (None, _) => Ok(None),
            (_, Some(FoundJobOrTombstone::Job(job))) if is_batch => {
                Err(job.refusal(SavedRefusal::OtherItems))
            }
            _ => Err(Rejection::JobIdConflict { job: page.parent.clone(), index: 0 }),
        }
    }

    /// Takes the page's new jobs, as far as they fit their queues. Also returns these queues.
    fn check_children(
        &self,
        page: &mut AddChildren,
        parent: Option<JobNumber>,
        set: Option<SetId>,
        counts: ChildCounts,
    ) -> Result<(BTreeSet<QueueName>, ValidatedJobs), Rejection> {
        let skipped = counts.added - page.offset;
        let mut jobs = page.add.jobs.split_off(skipped as usize);
        let mut conditions = std::mem::take(&mut page.add.conditions);
        conditions.drain(..conditions.len().min(skipped as usize));
        jobs.truncate(self.fitting(&jobs, &page.owner, parent, set)?);
        for job in &mut jobs {
            job.tags.insert(PARENT_TAG.to_owned(), page.parent.to_string());
        }
        let queues = jobs.iter().map(|job| &job.queue).collect::<BTreeSet<_>>();
        let queues = queues.into_iter().cloned().collect();
        self.check_depth(set.or_else(|| Some(self.set_of_child(parent?)?.0)), &queues)?;
        let private_queues = page.add.private_queues.clone();
        let add = AddJobs { conditions, private_queues, ..AddJobs::plain(jobs) };
        let children = self.validate_jobs(add).map_err(|mut rejection| {
            if let Rejection::Invalid { index, .. } = &mut rejection {
                *index += skipped;
            }
            rejection
        })?;
        children.check_are_new(&page.parent)?;
        self.check_distinct_needs(&children, &BTreeMap::new())?;
        Ok((queues, children))
    }

    /// How many of a page's first jobs would be skipped or added now. `None` if no queue's limit would cut the page.
    pub fn page_capacity(&self, page: &AddChildren) -> Option<usize> {
        if self.indexes.limited_queues.on_adds.is_empty() {
            return None;
        }
        let (parent, set, skipped) = match self.target_of(page).ok()? {
            Target::Set(id) => {
                (id.parent, Some(id), self.child_set(id)?.counts.added - page.offset)
            }
            Target::New(parent) => (parent?, None, 0),
            Target::Repeat(_) => return None,
        };
        let (skipped, jobs) = (skipped as usize, &page.add.jobs);
        let fitting = self.fitting(&jobs[skipped..], &page.owner, Some(parent), set).unwrap_or(0);
        Some(skipped + fitting).filter(|count| *count < page.add.jobs.len())
    }

    /// How many of the first jobs fit their queues. Fails if none of them does.
    fn fitting(
        &self,
        jobs: &[NewJob],
        owner: &SetOwner,
        parent: Option<JobNumber>,
        set: Option<SetId>,
    ) -> Result<usize, Rejection> {
        let fitting_in = |levels| {
            let mut rooms = BTreeMap::new();
            jobs.iter().enumerate().find_map(|(position, job)| {
                let headroom = || self.headroom(&job.queue).with_levels(levels);
                let headroom = rooms.entry(&job.queue).or_insert_with(headroom);
                Some((position, headroom.take_all(1, job.payload.bytes.len() as u64).err()?))
            })
        };
        let Some((position, full)) = fitting_in(0) else { return Ok(jobs.len()) };
        // Otherwise parents and batches could fill a queue, and wait for ever.
        let mut exempt = match (owner, set.and_then(|id| self.child_set(id))) {
            (_, Some(set)) if set.counts.unfinished > 0 => 0,
            (SetOwner::Lease(_), _) => jobs.len(),
            (SetOwner::Batch(_), set) => usize::from(set.is_some()),
        };
        if let Some(parent) = parent.filter(|_| exempt > 0 && self.version >= Version::NINTH) {
            // A deeper level has more room, so the deepest parents can always finish.
            let above =
                successors(Some(parent), |number| Some(self.set_of_child(*number)?.0.parent));
            let level = above.take(DEPTH_MAX + 1).count();
            let fitting =
                fitting_in(level.min(LEVELS_MAX) as u64).map_or(jobs.len(), |entry| entry.0);
            // Deeper families, and those in a queue that is far above its limits, get one child at a time, depth first.
            let mut newer = self.indexes.counts.newest_unfinished(&jobs[0].queue, NEWEST_SEARCHED);
            let is_newest =
                !newer.any(|number| number > parent && self.set_of_child(number).is_some());
            exempt = exempt.min(fitting.max(usize::from(is_newest && level <= DEPTH_MAX)));
        }
        // Nothing would free capacity for a new batch's first item. All other children get their turn.
        if parent.is_none() {
            self.headroom(&jobs[0].queue).check_size(0, jobs[0].payload.bytes.len() as u64)?;
        }
        Some(position.max(exempt)).filter(|count| *count > 0).ok_or(full)
    }

    /// Adds an empty set and its wait. A batch has reached that wait at once.
    fn create_set(&mut self, parent: JobNumber, page: &AddChildren) -> SetId {
        let is_batch = page.batch_queue().is_some();
        let deadline = self.promised_clock().after(WAIT_TIMEOUT_MS_MAX);
        self.rev.0 += 1;
        self.edit_saved(parent, |saved| {
            let position = saved.enter_wait(&page.name);
            if is_batch {
                (saved.waits[position].deadline, saved.waiting) = (Some(deadline), Some(position));
            }
        });
        let set = ChildSet {
            rev: self.rev,
            name: page.name.clone(),
            digest: page.digest.clone(),
            counts: ChildCounts { total: page.total, ..ChildCounts::default() },
            completed_rows: 0,
            result_bytes: 0,
            queues: Vec::new(),
            paged_at: self.clock,
            sweep: None,
            is_read: false,
            unhandled_in: None,
        };
        self.insert_set(parent, is_batch, set);
        SetId { parent, rev: self.rev }
    }
}

fn invalid(index: u32, field: &str, reason: impl Into<String>) -> Rejection {
    Rejection::Invalid { index, field: field.into(), reason: reason.into().into() }
}
