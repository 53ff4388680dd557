//! Reads a job's child sets.

use std::ops::Range;

use bytes::Bytes;

use crate::{
    ChildCounts, ChildRow, Family, JobId, JobNumber, JobState, QueueName, SetId, State, StepName,
    model::{chain, children::ChildSet},
    state::FoundJobOrTombstone,
};

/// In a shortage, new jobs of a queue and type are postponed while this many of them wait for children.
const OPEN_PARENTS_MAX: usize = 8;
/// How many parents are searched for those.
const PARENTS_SEARCHED: usize = 1000;
/// The first postponement lasts a second, and up to this long for each job of its queue and type, ms. So postponed jobs return
/// at about 100 per second, however many there are. Slower workers would still have no time for the children, so later ones grow.
const POSTPONE_MS_PER_JOB: u64 = 20;
/// They grow up to ten times that, or up to this long, ms.
const POSTPONE_MS_MAX: u64 = 600_000;

/// The sets of a parent or a batch.
#[derive(Debug, Clone, Copy)]
pub struct ChildrenView<'a> {
    state: &'a State,
    parent: JobNumber,
    family: &'a Family,
}

/// One set.
#[derive(Debug, Clone, Copy)]
pub struct SetView<'a> {
    /// Identifies the set.
    pub id: SetId,
    /// The name of the set and of its wait.
    pub name: &'a StepName,
    /// The digest of its items.
    pub digest: Option<&'a str>,
    /// The numbers of its children. Purged children count as unfinished until they are cleared.
    pub counts: ChildCounts,
    /// Whether the parent has got the outcome.
    pub is_read: bool,
    state: &'a State,
}

/// A child and its outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowView {
    /// The child's position in its set, from 0.
    pub index: u32,
    /// The child's id and queue. `None` if its row was evicted.
    pub job: Option<(JobId, QueueName)>,
    /// The final state. `None` while the child is unfinished.
    pub state: Option<JobState>,
    /// The result of a completed child, as JSON.
    pub result: Option<Bytes>,
    /// The start of a failed child's error.
    pub error: Option<String>,
    /// Whether the child's result is no longer known.
    pub is_omitted: bool,
    /// Whether the child's worker stored its result as text, because that had no JSON form.
    pub is_text: bool,
}

impl<'a> ChildrenView<'a> {
    /// Whether the job is a batch.
    pub fn is_batch(&self) -> bool {
        self.family.is_batch
    }

    /// The sets, oldest first.
    pub fn sets(self) -> impl DoubleEndedIterator<Item = SetView<'a>> {
        self.family.live().map(move |set| self.view(set))
    }

    /// The set with this name, or without a name the newest.
    pub fn set(self, name: Option<&StepName>) -> Option<SetView<'a>> {
        self.sets().rfind(|set| name.is_none_or(|name| name == set.name))
    }

    fn view(self, set: &'a ChildSet) -> SetView<'a> {
        SetView {
            id: SetId { parent: self.parent, rev: set.rev },
            name: &set.name,
            digest: set.digest.as_deref(),
            counts: set.counts,
            is_read: set.is_read,
            state: self.state,
        }
    }
}

impl SetView<'_> {
    /// The added children with these indexes and a wanted state, in order. Costs one step per index.
    pub fn rows(
        &self,
        indexes: Range<u32>,
        is_wanted: impl Fn(Option<JobState>) -> bool,
    ) -> impl Iterator<Item = RowView> {
        let mut stored = self.state.rows.range((self.id, indexes.start)..).peekable();
        (indexes.start..indexes.end.min(self.counts.added)).filter_map(move |index| {
            let Some((_, row)) = stored.next_if(|(key, _)| **key == (self.id, index)) else {
                let state = Some(JobState::Completed);
                let evicted = RowView {
                    index,
                    job: None,
                    state,
                    result: None,
                    error: None,
                    is_omitted: true,
                    is_text: false,
                };
                return is_wanted(state).then_some(evicted);
            };
            is_wanted(row.state()).then(|| self.state.row_view(index, row))
        })
    }
}

impl State {
    /// The sets of a job. `None` if it has none, or is unknown.
    pub fn children(&self, id: &JobId) -> Option<ChildrenView<'_>> {
        let FoundJobOrTombstone::Job(job) = self.find(id)? else { return None };
        let family =
            self.families.get(&job.number).filter(|family| family.live().next_back().is_some())?;
        Some(ChildrenView { state: self, parent: job.number, family })
    }

    /// A result that the row has omitted comes from the child, while that or its result is still there.
    fn row_view(&self, index: u32, row: &ChildRow) -> RowView {
        let of_child = || match self.find(&row.id)? {
            FoundJobOrTombstone::Job(job) => {
                job.output().filter(|_| job.number == row.job)?.result.clone()
            }
            FoundJobOrTombstone::Tombstone(number, _) => self.result_of(number),
        };
        let (is_omitted, is_text) =
            (row.flags & ChildRow::OMITTED != 0, row.flags & ChildRow::AS_TEXT != 0);
        let text = if is_omitted { of_child() } else { row.text.clone() };
        let (result, error) = match row.state() {
            Some(JobState::Completed) => (text, None),
            _ => (None, text.map(|error| String::from_utf8_lossy(&error).into_owned())),
        };
        let (job, is_omitted) =
            (Some((row.id.clone(), row.queue.clone())), is_omitted && result.is_none());
        RowView { index, job, state: row.state(), result, error, is_omitted, is_text }
    }

    /// For how long a worker should release a workflow instead of starting it, ms. In a shortage, new parents would use up the
    /// space for their steps and children, and then keep their slots with unsaved outcomes while the children wait.
    pub fn postponement_ms(&self, id: &JobId) -> Option<u64> {
        let FoundJobOrTombstone::Job(job) = self.find(id).filter(|_| self.has_shortage)? else {
            return None;
        };
        let has_progress = job.saved().is_some_and(|saved| {
            !saved.steps.is_empty() || saved.waits.iter().any(|wait| wait.deadline.is_some())
        });
        if has_progress
            || self.families.contains_key(&job.number)
            || self.set_of_child(job.number).is_some()
        {
            return None;
        }
        let (queue, work_type) = (&job.attributes.queue, &job.attributes.work_type);
        let key = |number| (queue.clone(), work_type.clone(), JobNumber(number));
        let parents =
            self.indexes.children.open.range(key(0)..=key(u64::MAX)).rev().take(PARENTS_SEARCHED);
        parents
            .filter(|entry| !self.job_by_number(entry.2).state().is_terminal())
            .nth(OPEN_PARENTS_MAX - 1)?;
        let counts = &self.indexes.counts;
        let of_type = counts.by_type.get(work_type).copied().unwrap_or_default();
        let first_ms = POSTPONE_MS_PER_JOB * counts.get(queue).unfinished().min(of_type);
        let last_end =
            job.attempts.iter().rev().find_map(|attempt| Some(attempt.ended.as_ref()?.at));
        let away_ms = last_end.map_or(0, |at| self.wall.0.saturating_sub(at.0));
        // Half of the job's age limits how long it outlasts the shortage.
        let age_ms = self.wall.0.saturating_sub(job.added_at.0);
        let grown_ms = away_ms.saturating_mul(4).min(age_ms / 2);
        let spread_ms = grown_ms.clamp(first_ms, POSTPONE_MS_MAX.max(10 * first_ms));
        // The job must get further chances before it expires.
        let left_ms =
            job.expires_at().map_or(u64::MAX, |at| at.0.saturating_sub(self.promised_clock().0));
        Some(1000 + chain::hash_of(&job.last_token()) % (spread_ms.min(left_ms / 2) + 1))
    }
}
