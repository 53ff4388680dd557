//! The pages that add children to a set, or to a batch.

use state::{
    AddChildren, AttemptEnd, CallEffect, CommandReply, Conditions, Delay, JobNumber, JobState,
    LeaseRef, NewJob, QueueName, Rejection, Rev, RowView, SavedRefusal, SetId, SetOwner, Token,
};

use super::{
    Model, Rule,
    children::{Row, Set},
    invalid,
    waits::{FOREVER_MS, WaitItem},
};

/// The job of a batch. Its tag is only for comparing repeats.
fn batch_job(page: &AddChildren, queue: &QueueName) -> NewJob {
    let mut job = NewJob {
        queue: queue.clone(),
        work_type: "quorate.batch".parse().unwrap(),
        delay: Delay::For(FOREVER_MS),
        max_attempts: Some(1),
        tags: [("items".to_owned(), format!("{:?}", (page.total, &page.digest)))].into(),
        ..NewJob::plain(page.parent.clone())
    };
    job.payload.bytes = format!(r#"{{"total":{}}}"#, page.total).into();
    job
}

fn check_items(page: &AddChildren) -> Result<(), Rejection> {
    if page.total > 1_000_000 {
        return Err(invalid(0, "total", "must be 0 to 1000000"));
    }
    if page.offset as usize + page.add.jobs.len() > page.total as usize {
        return Err(invalid(0, "total", "must be at least `offset` plus the number of items"));
    }
    for (index, job) in page.add.jobs.iter().enumerate() {
        let field = match job {
            _ if job.tags.contains_key("unique") => "unique",
            _ if job.group.is_some() => "group",
            _ if !job.depends_on.is_empty() => "depends_on",
            _ if job.tags.keys().filter(|tag| *tag != "quorate.parent").count() > 15 => {
                return Err(invalid(index, "tags", "must be at most 15 for a child"));
            }
            _ => continue,
        };
        return Err(invalid(index, field, "isn't allowed for a child; leave it out"));
    }
    Ok(())
}

impl Set {
    fn reply(&self, effect: CallEffect) -> CommandReply {
        let (total, added, digest) = (self.total, self.counts().added, self.digest.clone());
        CommandReply::ChildrenAdded { effect, total, added, digest }
    }
}

impl Model {
    pub(super) fn add_page(&mut self, page: &AddChildren) -> Result<CommandReply, Rejection> {
        check_items(page)?;
        let (effect, total, digest) = (CallEffect::Duplicate, page.total, page.digest.clone());
        let without_set = |added| Ok(CommandReply::ChildrenAdded { effect, total, added, digest });
        let parent = match &page.owner {
            SetOwner::Lease(token) => {
                if let Some(set) = self.repeated_after_release(page, *token) {
                    return Ok(self.sets[set].reply(effect));
                }
                Some(self.held_now(&LeaseRef { job: page.parent.clone(), token: *token })?)
            }
            SetOwner::Batch(queue) => {
                let state = self.known_batch(&batch_job(page, queue))?;
                match (state, self.position_of(&page.parent)) {
                    (Some(JobState::Completed), None) => {
                        self.encounter("page for a completed batch's tombstone");
                        return without_set(total);
                    }
                    (Some(state), None) => {
                        return Err(Rejection::WrongState { job: page.parent.clone(), state });
                    }
                    (state, at) => state.and(at),
                }
            }
        };
        let set = parent.and_then(|at| self.set_named(&self.jobs[at], &page.name));
        match parent.zip(set) {
            Some((at, set)) if !self.continues(page, at, set)? => {
                return Ok(self.sets[set].reply(effect));
            }
            Some(_) => {}
            None => {
                parent.map_or(Ok(()), |at| self.check_new_set(page, at))?;
                if page.offset > 0 {
                    return without_set(0);
                }
            }
        }
        let children = self.new_children(page, parent, set)?;
        let at = self.begin_page(page, parent)?;
        let set = set.unwrap_or_else(|| self.create_set(page, at));
        self.encounter_if(self.set_above(&self.jobs[at]).is_some(), "page of a nested parent");
        let was_idle = self.version >= 9 && self.sets[set].counts().unfinished == 0;
        for (job, conditions) in children {
            self.remove_outdated(&job.id);
            let at = self.add_one(&job, &conditions, &page.add.private_queues);
            let index = self.sets[set].counts().added;
            let view = RowView {
                index,
                job: None,
                state: None,
                result: None,
                error: None,
                is_omitted: false,
                is_text: false,
            };
            self.sets[set].rows.push(Row { child: Some(self.jobs[at].number), view });
            self.record_queue_of_child(at);
        }
        if was_idle || self.sets[set].rows.len() == page.offset as usize + page.add.jobs.len() {
            self.sets[set].paged_at = self.clock;
        }
        self.settle_set(set);
        Ok(self.sets[set].reply(CallEffect::First))
    }

    /// If the job's newest set lacks items: the shortest delay of a snooze, and whether that set has unfinished children.
    pub(super) fn page_backoff(&self, at: usize) -> Option<(u64, bool)> {
        let set = &self.sets[self.sets_at(at).pop()?];
        let ms = if self.ignores(Rule::PagesBackOff) { 0 } else { (self.clock - set.paged_at) / 2 };
        (set.counts().added < set.total).then(|| (ms.min(600_000), set.counts().unfinished > 0))
    }

    /// The set that has all items of a page, if the page's attempt has released the parent.
    fn repeated_after_release(&self, page: &AddChildren, token: Token) -> Option<usize> {
        let job =
            &self.jobs[self.position_of(&page.parent).filter(|_| !self.is_hidden(&page.parent))?];
        let end = job.attempts.iter().find(|attempt| attempt.token == token.0)?.end.as_ref()?;
        let set = self.set_named(job, &page.name)?;
        let is_known = page.offset as usize + page.add.jobs.len() <= self.sets[set].rows.len();
        let is_repeat = end.how == AttemptEnd::Released && is_known;
        (is_repeat && self.follows_9(Rule::PagesRepeatAfterRelease)).then_some(set)
    }

    /// The state of this batch, or `None` if its id is free.
    fn known_batch(&self, batch: &NewJob) -> Result<Option<JobState>, Rejection> {
        let id = &batch.id;
        if self.taken(id).is_none() && self.follows_9(Rule::BatchIdsAreReused) {
            return Ok(None);
        }
        if let Some((_, state)) = self.known(id).filter(|(first, _)| first.tags == batch.tags) {
            return Ok(Some(state));
        }
        match self.position_of(id) {
            _ if self.taken(id).is_none() => Ok(None),
            Some(at) if self.jobs[at].is_batch => self.refuse(at, SavedRefusal::OtherItems),
            _ => Err(Rejection::JobIdConflict { job: id.clone(), index: 0 }),
        }
    }

    fn check_new_set(&self, page: &AddChildren, at: usize) -> Result<(), Rejection> {
        if self.is_read_only(at) {
            return self.refuse(at, SavedRefusal::ReadOnly);
        }
        if self.jobs[at].is_batch || self.jobs[at].waits().any(|wait| wait.name == page.name) {
            return self.refuse(at, SavedRefusal::NotASet);
        }
        self.check_own_limits(at, |_| false, 1, "")
    }

    /// Whether a page has the next item of an existing set.
    fn continues(&mut self, page: &AddChildren, at: usize, set: usize) -> Result<bool, Rejection> {
        let (set, end) = (&self.sets[set], page.offset as usize + page.add.jobs.len());
        let (is_whole, added) = (set.counts().added == set.total, set.rows.len());
        let is_same = set.total == page.total && set.digest == page.digest;
        if !is_whole && !is_same {
            return self.refuse(at, SavedRefusal::OtherItems);
        }
        self.encounter_all(&[
            (!is_same, "replay with other items"),
            (!is_whole && page.offset as usize > added, "page beyond the added items"),
        ]);
        if is_whole || !(page.offset as usize..end).contains(&added) {
            return Ok(false);
        }
        if !self.jobs[at].is_unfinished() {
            return self.refuse(at, SavedRefusal::BatchEnded);
        }
        if self.is_read_only(at) {
            return self.refuse(at, SavedRefusal::ReadOnly);
        }
        Ok(true)
    }

    /// The items that the set lacks, as far as they fit their queues.
    fn new_children(
        &mut self,
        page: &AddChildren,
        parent: Option<usize>,
        set: Option<usize>,
    ) -> Result<Vec<(NewJob, Conditions)>, Rejection> {
        let counts = set.map(|set| self.sets[set].counts()).unwrap_or_default();
        let skipped =
            if self.ignores(Rule::PagesSkipAddedItems) { 0 } else { counts.added - page.offset };
        let (mut jobs, mut conditions) = (Vec::<NewJob>::new(), Vec::new());
        let is_idle = counts.unfinished == 0 && !self.ignores(Rule::IdleSetsIgnoreLimits);
        let above =
            |at: &usize| self.numbered(self.sets[self.set_above(&self.jobs[*at])?].id.parent.0);
        let level = std::iter::successors(parent, above).count() as u64;
        for (index, job) in page.add.jobs.iter().enumerate().skip(skipped as usize) {
            let beside = || jobs.iter().chain([job]).filter(|new_job| new_job.queue == job.queue);
            let bytes = beside().map(|job| job.payload.bytes.len() as u64).sum();
            let count = beside().count() as u64;
            let raise = |limit: u64, page: u64| limit + level.min(4) * limit.min(page);
            let has_room = self.raised_room(&job.queue, (count, bytes), raise).is_ok();
            let is_newest = parent.is_some_and(|at| {
                self.unfinished_in(&job.queue)
                    .all(|job| job.number <= self.jobs[at].number || self.set_above(job).is_none())
            });
            let is_idle = is_idle
                && (!self.follows_9(Rule::LevelsBoundChildren)
                    || has_room
                    || jobs.is_empty() && is_newest && self.follows_9(Rule::NewestParentsContinue));
            match (self.check_headroom(&job.queue, count, bytes), &page.owner) {
                (Ok(()), _) => {}
                (Err(_), SetOwner::Lease(_)) if is_idle => {
                    self.encounter("parent overfills a queue");
                }
                (Err(_), SetOwner::Batch(_)) if is_idle && set.is_some() && jobs.is_empty() => {
                    self.encounter("batch overfills a queue");
                    jobs.push(job.clone());
                    conditions.extend(page.add.conditions.get(index).cloned());
                    break;
                }
                (Err(full), _) if jobs.is_empty() => {
                    self.encounter("page refused by a full queue");
                    if parent.is_none() {
                        self.fits(&job.queue, 0, bytes)?;
                    }
                    return Err(full);
                }
                (Err(_), _) => {
                    self.encounter("page cut by a full queue");
                    break;
                }
            }
            jobs.push(job.clone());
            conditions.extend(page.add.conditions.get(index).cloned());
            if !has_room && self.follows_9(Rule::LevelsBoundChildren) {
                break;
            }
        }
        for job in &mut jobs {
            job.tags.insert("quorate.parent".to_owned(), page.parent.to_string());
        }
        self.may_add(&jobs, &conditions, &[]).map_err(|mut rejection| {
            if let Rejection::Invalid { index, .. } = &mut rejection {
                *index += skipped;
            }
            rejection
        })?;
        if let Some((index, job)) = (0..).zip(&jobs).find(|entry| self.taken(&entry.1.id).is_some())
        {
            return Err(Rejection::JobIdConflict { job: job.id.clone(), index });
        }
        self.encounter_if(skipped > 0, "page overlaps the added items");
        conditions.resize(jobs.len(), Conditions::default());
        Ok(jobs.into_iter().zip(conditions).collect())
    }

    /// Counts the page as its parent's progress, or adds its batch. Returns the index of that job.
    fn begin_page(
        &mut self,
        page: &AddChildren,
        parent: Option<usize>,
    ) -> Result<usize, Rejection> {
        match (&page.owner, parent) {
            (SetOwner::Lease(token), Some(at)) => {
                self.start(&LeaseRef { job: page.parent.clone(), token: *token })?;
                let is_progress = !self.ignores(Rule::PagesAreProgress);
                self.jobs[at].attempts.last_mut().unwrap().new_values += u32::from(is_progress);
                self.extend_age_since_8(at, Rule::AgeAfterPage, "age from a page");
                Ok(at)
            }
            (SetOwner::Batch(queue), None) => {
                let requested = batch_job(page, queue);
                let batch = NewJob { tags: [].into(), ..requested.clone() };
                self.may_add_within(0, &batch)?;
                self.remove_outdated(&batch.id);
                let at = self.add_one(&batch, &Conditions::default(), &page.add.private_queues);
                let job = &mut self.jobs[at];
                (job.as_added, job.is_batch, job.waiting) =
                    (requested, true, Some(page.name.clone()));
                Ok(at)
            }
            _ => Ok(parent.unwrap()),
        }
    }

    fn create_set(&mut self, page: &AddChildren, at: usize) -> usize {
        let job = &self.jobs[at];
        let deadline = job.is_batch.then(|| self.promised() + FOREVER_MS);
        self.store_wait(at, WaitItem { deadline, ..job.wait_named(&page.name) }, true);
        self.rev += 1;
        self.encounter_if(page.total == 0, "empty set");
        self.sets.push(Set {
            id: SetId { parent: JobNumber(self.jobs[at].number), rev: Rev(self.rev) },
            name: page.name.clone(),
            digest: page.digest.clone(),
            total: page.total,
            rows: Vec::new(),
            sweep: None,
            paged_at: self.clock,
            listed_by: None,
            queues: [].into(),
        });
        self.sets.len() - 1
    }
}
