//! Adds that are merged into a job with the same key, as version 6 of the log has them.

use std::collections::BTreeSet;

use state::{
    AddedJob, CallEffect, Conditions, Delay, JobChange, JobId, JobState, NewJob, OnDuplicate,
    QueueName, Rejection,
};

use super::{Job, Model, Rule, invalid, windows::COST_TAG};

/// The modes of a list of jobs. It may be shorter than the list.
pub(super) type Modes = [Option<OnDuplicate>];

/// An add that created no job.
pub(crate) struct Merged {
    pub(crate) new: NewJob,
    pub(super) held_to: Conditions,
    added_reply: AddedJob,
    pub(super) until: u64,
}

pub(super) fn mode_at(modes: &Modes, at: usize) -> Option<OnDuplicate> {
    modes.get(at).copied().flatten()
}

fn has_same_tag(one: &NewJob, other: &NewJob) -> bool {
    (&one.queue, &one.work_type) == (&other.queue, &other.work_type)
        && one.tags.get("unique").is_some_and(|key| other.tags.get("unique") == Some(key))
}

/// Whether an add may be merged into a job. A job with dependencies has no key.
fn has_key_of(job: &NewJob, add: &NewJob) -> bool {
    has_same_tag(job, add) && job.depends_on.is_empty()
}

fn reply(job: &NewJob, state: JobState, effect: CallEffect) -> AddedJob {
    AddedJob {
        id: job.id.clone(),
        queue: job.queue.clone(),
        work_type: job.work_type.clone(),
        priority: job.priority,
        state,
        effect,
    }
}

fn size(job: &NewJob) -> u64 {
    job.payload.bytes.len() as u64
}

impl Model {
    pub(super) fn merged_add(&self, id: &JobId) -> Option<&Merged> {
        let merged = self.merged.iter().find(|merged| merged.new.id == *id);
        merged.filter(|_| !self.ignores(Rule::MergeIsRemembered))
    }

    /// Refuses the first job that can't be unique.
    pub(super) fn may_be_unique(
        &mut self,
        jobs: &[NewJob],
        modes: &Modes,
    ) -> Result<(), Rejection> {
        let (longest, range) = if self.follows(Rule::LongKeys) {
            (4096, "must be 1 to 4096 bytes")
        } else {
            (256, "must be 1 to 256 bytes")
        };
        for (index, job) in jobs.iter().enumerate() {
            let has_mode = mode_at(modes, index).is_some();
            let has_key =
                job.tags.get("unique").is_some_and(|key| (1..=longest).contains(&key.len()));
            let is_needed = jobs.iter().any(|other| other.depends_on.contains(&job.id));
            let (what, reason) = if has_mode && !has_key {
                ("mode without a valid key", range)
            } else if has_mode && !job.depends_on.is_empty() {
                ("unique job with dependencies", "can't be used with `depends_on`")
            } else if is_needed && (has_mode || self.merged_add(&job.id).is_some()) {
                let reason = "can't be used on a job that another job of the same call depends on";
                ("unique job that its list depends on", reason)
            } else {
                continue;
            };
            self.encounter(what);
            return Err(invalid(index, "unique", reason));
        }
        Ok(())
    }

    /// The unfinished jobs with the key of an add, oldest first.
    pub(super) fn holders_of_key(&self, new: &NewJob) -> Vec<usize> {
        let holds = |at: &usize| {
            let job = &self.jobs[*at];
            let state =
                if self.ignores(Rule::PurgeFreesKey) { job.phase } else { job.state_seen() };
            let has_lost_key = self.suspends(job, Rule::LettersHaveNoKey)
                || job.marks.is_superseded && self.follows(Rule::SupersededJobsHaveNoKey);
            !state.is_terminal() && !has_lost_key && has_key_of(&job.new, new)
        };
        (0..self.jobs.len()).filter(holds).collect()
    }

    /// The newest job with the key that hasn't started; for `skip`, else the newest that has.
    fn job_to_merge_into(&self, new: &NewJob, mode: OnDuplicate) -> Option<usize> {
        let takes_started = match mode {
            OnDuplicate::Skip => true,
            OnDuplicate::Follow => self.ignores(Rule::FollowAfterStart),
            OnDuplicate::Replace => false,
        };
        let holders = self.holders_of_key(new);
        if mode == OnDuplicate::Replace && self.follows(Rule::ReplaceOnlyNewest) {
            return holders.last().copied().filter(|at| !self.has_started(*at));
        }
        let unstarted = holders.iter().rfind(|at| !self.has_started(**at));
        unstarted.or(holders.last().filter(|_| takes_started)).copied()
    }

    /// The jobs and the bytes for which each new job of a list needs capacity. A merged add needs capacity only for a payload's
    /// growth.
    pub(super) fn room_needed(&self, new: &[(&NewJob, Option<OnDuplicate>)]) -> Vec<(u64, u64)> {
        // The jobs of the list whose payloads wait in the queue by then.
        let mut waiting: Vec<&NewJob> = Vec::new();
        let mut needed = Vec::new();
        for &(job, mode) in new {
            let other = mode.and_then(|mode| {
                let of_list = waiting.iter().copied().rfind(|other| has_key_of(other, job));
                of_list.or_else(|| Some(&self.jobs[self.job_to_merge_into(job, mode)?].new))
            });
            match other {
                None => needed.push((1, size(job))),
                Some(other) if mode == Some(OnDuplicate::Replace) => {
                    needed.push((0, size(job).saturating_sub(size(other))));
                }
                Some(_) => {
                    needed.push((0, 0));
                    continue;
                }
            }
            waiting.push(job);
        }
        needed
    }

    /// The reply to an add that has created a job before, or was merged.
    pub(super) fn repeat_of(
        &mut self,
        new: &NewJob,
        mode: Option<OnDuplicate>,
    ) -> Option<AddedJob> {
        if let Some(reply) = self.merged_add(&new.id).map(|merged| merged.added_reply.clone()) {
            let job = self.position_of(&reply.id).map(|at| &self.jobs[at]);
            let is_older = job.is_some_and(|job| job.used == 0 && job.new.payload != new.payload);
            let replaces = mode == Some(OnDuplicate::Replace);
            self.encounter_if(is_older && replaces, "old payload repeated after a newer one");
            self.encounter("merged add repeated");
            return Some(reply);
        }
        self.taken(&new.id)?;
        self.encounter_if(self.is_hidden(&new.id), "add repeated after a move out of reach");
        Some(reply(new, self.known_or_moved(&new.id)?.1, CallEffect::Duplicate))
    }

    pub(super) fn add_or_merge(
        &mut self,
        requested: &NewJob,
        held_to: &Conditions,
        mode: Option<OnDuplicate>,
        private: &BTreeSet<QueueName>,
    ) -> AddedJob {
        let into = mode.and_then(|mode| self.job_to_merge_into(requested, mode));
        match (mode, into) {
            (Some(mode), Some(at)) => self.record_merge(requested, mode, at),
            (Some(mode), None) => self.record_no_merge(requested, mode),
            (None, _) => self.encounter_if(
                !self.holders_of_key(requested).is_empty(),
                "job with only the tag is added",
            ),
        }
        let replaces = mode == Some(OnDuplicate::Replace);
        let not_before = if replaces { self.supersede(requested, into) } else { None };
        let mut new = requested.clone();
        if let Some(end) = not_before.filter(|end| *end > self.end_of(new.delay)) {
            self.encounter("replace keeps a protected delay");
            new.delay = Delay::For(end - self.promised());
        }
        let Some(at) = into else {
            self.remove_outdated(&new.id);
            let at = self.add_one(&new, held_to, private);
            (self.jobs[at].as_added.delay, self.jobs[at].not_before) =
                (requested.delay, not_before);
            return reply(&new, self.jobs[at].phase, CallEffect::First);
        };
        if replaces {
            let (payload, delay) = (Some(new.payload.clone()), Some(new.delay));
            let mut change = JobChange { payload, delay, ..JobChange::default() };
            if self.follows_10(Rule::ReplaceBringsItsCost) {
                let cost = new.tags.get(COST_TAG);
                let is_other = cost != self.jobs[at].new.tags.get(COST_TAG);
                self.encounter_if(is_other, "replace changes a cost");
                change.tags.insert(COST_TAG.into(), cost.cloned());
            }
            self.make_change_and(at, &change, None, false, |job| job.not_before = not_before);
            self.extend_age(at);
        }
        self.keep_later_deadline(at, &new);
        let reply = reply(&self.jobs[at].new, self.jobs[at].state_seen(), CallEffect::Duplicate);
        self.merged.push(Merged {
            new: self.content(requested),
            held_to: held_to.clone(),
            added_reply: reply.clone(),
            until: self.clock + self.limits.operation_retention_ms,
        });
        reply
    }

    pub(super) fn one_merged_add_gone(&mut self) -> bool {
        let due = self.merged.iter().filter(|merged| merged.until <= self.clock);
        let first = due.map(|merged| (merged.until, merged.new.id.clone())).min();
        if self.one_key_gone(first.as_ref().map_or(u64::MAX, |first| first.0)) {
            return true;
        }
        let Some((_, id)) = first else { return false };
        self.merged.retain(|merged| merged.new.id != id);
        self.encounter("merged add forgotten");
        true
    }

    fn record_merge(&mut self, new: &NewJob, mode: OnDuplicate, at: usize) {
        let (job, holders) = (&self.jobs[at], self.holders_of_key(new));
        let what = match mode {
            OnDuplicate::Skip if job.used > 0 => "skip merged into a started job",
            OnDuplicate::Skip => "skip merged into a waiting job",
            OnDuplicate::Follow => "follow merged",
            OnDuplicate::Replace => "replace merged",
        };
        let is_long = mode == OnDuplicate::Replace && size(new) >= 256;
        self.encounter_all(&[
            (true, what),
            (is_long, "replace with a long payload"),
            (new.tags["unique"].len() > 256, "merged by a long key"),
            (holders.first() != Some(&at), "merged into the newest of several jobs"),
            (holders.last() != Some(&at), "merged into an older job that hasn't started"),
            (job.new.queue != job.as_added.queue, "merged into a job that has moved"),
            (!job.as_added.tags.contains_key("unique"), "merged into a job that got its tag later"),
            (
                job.used == 0 && !job.attempts.is_empty(),
                "merged into a job whose attempts don't count",
            ),
            (self.check_headroom(&new.queue, 1, 0).is_err(), "merged in a full queue"),
            (self.restriction.is_some(), "merged with a token for some queues"),
        ]);
    }

    fn record_no_merge(&mut self, new: &NewJob, mode: OnDuplicate) {
        let holders = self.holders_of_key(new);
        if !holders.is_empty() {
            let (follows, waits) =
                (mode == OnDuplicate::Follow, holders.iter().any(|at| !self.jobs[*at].is_leased()));
            return self.encounter_all(&[
                (follows, "follow added after a start"),
                (!follows, "replace added after a start"),
                (waits, "added beside a job that waits for its next attempt"),
            ]);
        }
        let what = |job: &Job| match job.phase {
            _ if job.purge.is_some() => "key of a purged job is free",
            JobState::Completed => "key of a completed job is free",
            JobState::Failed => "key of a dead letter is free",
            JobState::Cancelled => "key of a cancelled job is free",
            JobState::Expired => "key of an expired job is free",
            _ if job.marks.source.is_some() => "key of a moved dead letter is free",
            _ if job.marks.is_superseded => "key of a superseded job is free",
            _ => "tag of a job with dependencies is no key",
        };
        let mut tagged = self.jobs.iter().filter(|job| has_same_tag(&job.new, new));
        let superseded = tagged.clone().find(|job| job.marks.is_superseded && job.is_unfinished());
        let last = superseded.or_else(|| tagged.next_back());
        if let Some(what) = last.map(what) {
            self.encounter(what);
        }
    }

    /// A job has been put back or moved.
    pub(super) fn record_key_met_by(&mut self, at: usize, what: &'static str) {
        let holders = self.holders_of_key(&self.jobs[at].new);
        self.encounter_if(holders.len() > 1 && holders.contains(&at), what);
    }

    /// A job has been completed with these follow-up jobs.
    pub(super) fn record_keys_of_then(&mut self, at: usize, then: &[NewJob], modes: &Modes) {
        let has_its_key = |index: usize| {
            mode_at(modes, index) == Some(OnDuplicate::Skip)
                && has_key_of(&self.jobs[at].new, &then[index])
                && self.position_of(&then[index].id).is_some()
        };
        self.encounter_if((0..then.len()).any(has_its_key), "then with the completing job's key");
    }
}

/// Whether a job of a list was merged into an earlier job of that list.
pub(super) fn has_key_twice(jobs: &[NewJob], added: &[AddedJob]) -> bool {
    let is_new = |id: &JobId| {
        added.iter().any(|added_job| added_job.id == *id && added_job.effect == CallEffect::First)
    };
    jobs.iter().zip(added).any(|(job, reply)| job.id != reply.id && is_new(&reply.id))
}
