//! Cancels, retries, drops or evicts the rows of a set, one per step (guarantees, rule 9).

use crate::{
    CommandReply, Dependencies, JobNumber, JobState, SetId, State,
    model::children::{ChildSet, LARGE_SET_BYTES, Sweep},
};

/// How many parents one search for a small set visits.
const PARENTS_SEARCHED: usize = 2000;

impl State {
    /// Takes a step of a sweep that cancels jobs. These come before dependents, so that a callback follows the last child.
    pub(crate) fn cancel_next_child(&mut self) -> bool {
        let parent = self.indexes.children.cancelling.first().copied();
        parent.is_some_and(|parent| self.sweep(parent, ChildSet::is_cancelling))
    }

    /// Takes a step of another sweep. These come after purges, so that all rows are current.
    pub(crate) fn sweep_next_row(&mut self) -> bool {
        let parent = self.indexes.children.sweeping.first().copied();
        parent.is_some_and(|parent| self.sweep(parent, ChildSet::is_sweeping))
    }

    /// Handles the next row of a parent's newest matching set, or ends that set's sweep.
    fn sweep(&mut self, parent: JobNumber, matches: fn(&ChildSet) -> bool) -> bool {
        let set = self.families[&parent].sets.iter().rfind(|set| matches(set));
        let Some((rev, (sweep, from))) = set.and_then(|set| Some((set.rev, set.sweep?))) else {
            return false;
        };
        let id = SetId { parent, rev };
        let next = self.rows.get_next(&(id, from)).filter(|(key, _)| key.0 == id);
        let Some((key, child, end)) = next.map(|(key, row)| (*key, row.job, row.state())) else {
            if sweep == Sweep::Drop {
                self.remove_set(id);
            } else {
                self.edit_set(id, |set| set.sweep = None);
                self.settle_set(id);
            }
            return true;
        };
        self.edit_set(id, |set| set.sweep = Some((sweep, key.1 + 1)));
        match (sweep, end) {
            (Sweep::Cancel | Sweep::Drop, None) => {
                let was_purged = self.clear(child);
                if !was_purged {
                    self.cancel_job(child);
                }
            }
            (Sweep::Cancel, Some(JobState::Failed)) => self.edit_sets(child, ChildSet::cancel),
            (Sweep::Retry, Some(end))
                if end != JobState::Completed && self.can_run_again(child) =>
            {
                self.requeue(child, Dependencies::Await);
            }
            _ => {}
        }
        if sweep == Sweep::Drop || sweep == Sweep::Evict && end == Some(JobState::Completed) {
            self.remove_row(key);
        }
        true
    }

    /// Whether an unsuccessful child can be retried. The limits of its queue don't apply.
    pub(super) fn can_run_again(&self, child: JobNumber) -> bool {
        self.jobs.get(child).is_some_and(|job| {
            !job.has_unsaved_outcomes() && self.existing_queue(&job.attributes.queue).is_ok()
        })
    }

    /// Starts to remove the completed rows of a set, unless it has another sweep.
    pub(crate) fn evict_rows(&mut self, id: SetId) -> CommandReply {
        let starts = self.child_set(id).is_some_and(|set| set.sweep.is_none());
        if starts {
            self.rev.0 += 1;
            self.edit_set(id, |set| set.sweep = Some((Sweep::Evict, 0)));
        }
        CommandReply::Evicted(starts.into())
    }

    /// The largest set whose parent has finished, as have its dependents; if there is none, with `is_urgent` the largest of
    /// all. `None` while a sweep is still freeing a large set. Costs one step per MiB of rows.
    pub fn set_to_evict(&self, is_urgent: bool) -> Option<SetId> {
        let mut best = None;
        for id in &self.indexes.children.large {
            let set = self.child_set(*id)?;
            if set.evictable_bytes() <= LARGE_SET_BYTES {
                continue;
            }
            if set.is_dropped() || set.has_sweep(Sweep::Evict) {
                return None;
            }
            let is_done = self.is_done(id.parent);
            if set.sweep.is_none() && (is_done || is_urgent) {
                best = best.max(Some((is_done, set.evictable_bytes(), *id)));
            }
        }
        best.map(|(.., id)| id)
    }

    /// The next smaller set with completed rows whose batch has finished, as have its dependents. Failed batches stay for long,
    /// so their rows add up. Searches a limited number of parents from `cursor`, and moves that on, in a circle.
    pub fn small_set_to_evict(&self, cursor: &mut JobNumber) -> Option<SetId> {
        for (parent, family) in self.families.range(*cursor..).take(PARENTS_SEARCHED) {
            *cursor = JobNumber(parent.0 + 1);
            let set = &family.sets[0];
            if family.is_batch
                && set.completed_rows > 0
                && set.sweep.is_none()
                && self.is_done(*parent)
            {
                return Some(SetId { parent: *parent, rev: set.rev });
            }
        }
        if self.families.get_next(cursor).is_none() {
            *cursor = JobNumber::default();
        }
        None
    }

    fn is_done(&self, parent: JobNumber) -> bool {
        self.state_now(&self.job_by_number(parent)).is_terminal() && !self.is_needed(parent)
    }
}
