//! Unique jobs: an add that finds an unfinished job with its queue, type and key is *merged* into that job (guarantees, S27).
//!
//! The key is the job's tag [`UNIQUE_TAG`]. There is no lock that could leak: the index follows the jobs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    AddedJob, COST_TAG, CallEffect, ClockMs, Job, JobChange, JobId, JobNumber, KEY_BYTES_MAX,
    NewJob, QueueName, Rejection, State, Version, WorkType, model::chain,
    read::weight::EstimateFootprint,
};

/// The tag that holds a job's key.
pub const UNIQUE_TAG: &str = "unique";
/// The length of the longest key before log version 7, bytes.
pub const UNIQUE_BYTES_MAX: usize = 256;

/// What an add does if an unfinished job has its key. A job has *started* once one of its attempts counts, or it has a step,
/// checkpoint, wait or signal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnDuplicate {
    /// Adds nothing.
    #[default]
    Skip,
    /// Adds nothing, unless all jobs with the key have started.
    Follow,
    /// Like `Follow`, but the job that hasn't started gets this payload and cost, and this delay from now. Older jobs with the key
    /// get no further attempt.
    Replace,
}

/// The name under which the state remembers an add.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MergedId {
    /// The add's own id.
    Job(JobId),
    /// The queue and [`crate::AddToExistingQueue::key`].
    Key(QueueName, u128),
}

/// A merged add, or an add with a key. The state remembers it for [`crate::Limits::operation_retention_ms`], so that a repeat changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergedAdd {
    /// Another add with the same id must have the same hash. Unused with a key.
    pub(crate) content_hash: u64,
    /// The job that the add was merged into, as it was then.
    pub(crate) reply: AddedJob,
    /// The number of that job.
    pub(crate) number: JobNumber,
    /// The cluster clock at which the state forgets the add.
    pub(crate) until: ClockMs,
}

/// A key, with the queue and the type in which it counts.
pub(super) type UniqueKey<'job> = (&'job QueueName, &'job WorkType, &'job str);

/// The unfinished jobs that have a key, except superseded jobs and moved dead letters, and the merged adds. Derived; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UniqueIndex {
    /// The hash of each job's [`UniqueKey`], and whether the job has started.
    jobs: BTreeSet<(u64, bool, JobNumber)>,
    /// The merged adds, in the order in which the state forgets them.
    pub(crate) merged: BTreeSet<(ClockMs, MergedId)>,
}

/// Whether a job has started; `None` if it has ended.
pub(crate) type StartStatus = Option<bool>;

impl UniqueIndex {
    /// Moves a job from one stage to another. `None` also stands for a job that is outside the indexes.
    #[inline]
    pub(crate) fn follow(&mut self, job: &Job, before: StartStatus, after: StartStatus) {
        if before != after
            && let Some(key) = job.key()
            && !job.marks().is_superseded
            && job.marks().dead_letter_of.is_none()
        {
            let hash = chain::hash_of(&key);
            if let Some(has_started) = before {
                self.jobs.remove(&(hash, has_started, job.number));
            }
            self.jobs.extend(after.map(|has_started| (hash, has_started, job.number)));
        }
    }

    /// The number of unfinished jobs that have a key.
    pub(crate) fn len(&self) -> usize {
        self.jobs.len()
    }
}

impl Job {
    #[inline]
    pub(crate) fn stage(&self) -> StartStatus {
        (!self.state().is_terminal()).then(|| self.attempts_used > 0 || self.saved().is_some())
    }

    /// A job with dependencies has no key, because `replace` would let it run before them.
    pub(super) fn key(&self) -> Option<UniqueKey<'_>> {
        let key = self.tags()?.get(UNIQUE_TAG)?;
        let is_free = self.relations().is_none_or(|relations| relations.depends_on.is_empty());
        is_free.then_some((&self.attributes.queue, &self.attributes.work_type, key))
    }
}

impl NewJob {
    pub(super) fn key(&self) -> Option<UniqueKey<'_>> {
        let key = self.tags.get(UNIQUE_TAG).filter(|_| self.depends_on.is_empty())?;
        Some((&self.queue, &self.work_type, key))
    }
}

impl State {
    /// Checks that each job with a mode has a key, and that no job of the list depends on an add that may create no job.
    pub(crate) fn check_keys(
        &self,
        jobs: &[NewJob],
        modes: &[Option<OnDuplicate>],
    ) -> Result<(), Rejection> {
        let needed: BTreeSet<&JobId> = jobs.iter().flat_map(|job| &job.depends_on).collect();
        let longest =
            if self.version >= Version::SEVENTH { KEY_BYTES_MAX } else { UNIQUE_BYTES_MAX };
        for (index, job) in (0..).zip(jobs) {
            let has_mode = modes.get(index as usize).is_some_and(Option::is_some);
            let len = job.tags.get(UNIQUE_TAG).map_or(0, String::len);
            let reason = if has_mode && !(1..=longest).contains(&len) {
                format!("must be 1 to {longest} bytes")
            } else if has_mode && !job.depends_on.is_empty() {
                "can't be used with `depends_on`".to_owned()
            } else if needed.contains(&job.id) && (has_mode || self.merged_add(&job.id).is_some()) {
                "can't be used on a job that another job of the same call depends on".to_owned()
            } else {
                continue;
            };
            return Err(Rejection::Invalid {
                index,
                field: "unique".into(),
                reason: reason.into(),
            });
        }
        Ok(())
    }

    /// Foresees which of these new jobs will be merged. Returns their positions in the list, and the bytes by which each makes
    /// a payload longer.
    pub(crate) fn predict_merges<'job>(
        &self,
        jobs: impl Iterator<Item = (u32, &'job NewJob)>,
        modes: &[Option<OnDuplicate>],
    ) -> BTreeMap<u32, u64> {
        let mut merges = BTreeMap::new();
        // The payload sizes that earlier jobs of the list leave behind.
        let mut sizes: BTreeMap<UniqueKey<'job>, u64> = BTreeMap::new();
        for (index, job) in jobs {
            let Some(key) = job.key() else { continue };
            let (mode, size) =
                (modes.get(index as usize).copied().flatten(), job.payload.bytes.len() as u64);
            let found = mode.and_then(|mode| {
                let stored =
                    || self.job_with_key(job, mode).map(|number| self.job_by_number(number).size());
                sizes.get(&key).copied().or_else(stored)
            });
            let brings_payload = found.is_none() || mode == Some(OnDuplicate::Replace);
            if brings_payload {
                sizes.insert(key, size);
            }
            if let Some(before) = found {
                merges.insert(index, if brings_payload { size.saturating_sub(before) } else { 0 });
            }
        }
        merges
    }

    /// The job that an add is merged into: the newest with its key, and one that hasn't started before one that has. `replace`
    /// passes over no newer job, which would run the older payload last.
    pub(crate) fn job_with_key(&self, new: &NewJob, mode: OnDuplicate) -> Option<JobNumber> {
        let key = new.key()?;
        let newest = |has_started| self.newest_with(key, has_started, JobNumber(u64::MAX));
        match mode {
            OnDuplicate::Skip => newest(false).or_else(|| newest(true)),
            OnDuplicate::Replace if self.version >= Version::SEVENTH => {
                newest(false).filter(|number| Some(*number) > newest(true))
            }
            OnDuplicate::Follow | OnDuplicate::Replace => newest(false),
        }
    }

    /// The newest job with a key that has started, or hasn't, up to the job `last`.
    pub(super) fn newest_with(
        &self,
        key: UniqueKey<'_>,
        has_started: bool,
        mut last: JobNumber,
    ) -> Option<JobNumber> {
        let hash = chain::hash_of(&key);
        loop {
            let range = (hash, has_started, JobNumber(0))..=(hash, has_started, last);
            let job = self.job_by_number(self.indexes.uniques.jobs.range(range).next_back()?.2);
            last = if job.key() != Some(key) {
                JobNumber(job.number.0.checked_sub(1)?)
            } else if let Some(purge) = self.purge_over(&job) {
                // The purge covers all older jobs too, however many they are, except those that it spares.
                *purge.spared.range(..job.number).next_back()?
            } else {
                return Some(job.number);
            };
        }
    }

    /// Merges an add into a job, and remembers it. `not_before` is the result of [`State::supersede_older`].
    pub(crate) fn merge(
        &mut self,
        (new, content_hash): (NewJob, u64),
        (into, mode): (JobNumber, OnDuplicate),
        not_before: Option<ClockMs>,
    ) -> AddedJob {
        let has_marks = self.version >= Version::SEVENTH;
        if mode == OnDuplicate::Replace {
            let mut change = JobChange {
                delay: Some(new.delay),
                payload: Some(new.payload.clone()),
                ..JobChange::default()
            };
            if self.version >= Version::TENTH {
                change.tags.insert(COST_TAG.to_owned(), new.tags.get(COST_TAG).cloned());
            }
            let edit = self.edit_of(into, &change, None).expect("a delay is always a change");
            self.apply_change(into, &change, self.job_by_number(into).marks().clone(), |job| {
                job.add_edit(edit);
                job.edit_holds(|holds| holds.not_before = not_before);
            });
            if has_marks {
                self.extend_age(into);
            }
        }
        if has_marks {
            self.keep_later_deadline(into, &new);
        }
        let reply = self.job_by_number(into).as_added(CallEffect::Duplicate);
        let until = self.clock.after(self.limits.operation_retention_ms);
        let merged = MergedAdd { content_hash, reply: reply.clone(), number: into, until };
        self.remember_merged(MergedId::Job(new.id), merged);
        reply
    }

    /// The merged add with this id, as long as the state remembers it.
    #[inline]
    pub(crate) fn merged_add(&self, id: &JobId) -> Option<&MergedAdd> {
        if self.merged_adds.is_empty() {
            None
        } else {
            self.merged_adds.get(&MergedId::Job(id.clone()))
        }
    }

    /// Remembers a merged add. Returns whether its id is new.
    pub(crate) fn remember_merged(&mut self, id: MergedId, merged: MergedAdd) -> bool {
        self.indexes.uniques.merged.insert((merged.until, id.clone()));
        self.indexes.size += (&id, &merged).weigh();
        self.merged_adds.insert(id, merged).is_none()
    }

    /// The time when the first merged add is forgotten.
    pub(crate) fn next_forgotten_merged(&self) -> Option<ClockMs> {
        self.indexes.uniques.merged.first().map(|first| first.0)
    }

    /// Forgets the first merged add whose time is over. Returns `false` if there is none.
    pub(crate) fn forget_merged(&mut self) -> bool {
        let is_due = self.next_forgotten_merged().is_some_and(|until| until <= self.clock);
        let Some((_, id)) = is_due.then(|| self.indexes.uniques.merged.pop_first()).flatten()
        else {
            return false;
        };
        let forgotten = self.merged_adds.remove(&id).expect("the add is remembered");
        self.indexes.size -= (&id, &forgotten).weigh();
        true
    }
}

#[cfg(test)]
mod tests;
