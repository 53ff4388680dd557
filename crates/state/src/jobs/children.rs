//! Keeps child sets in step with their jobs: rows follow the children, and a set follows its parent (guarantees, S33).

mod batches;
mod pages;
mod queues;
mod sweeps;

use bytes::Bytes;

use crate::{
    AttemptEnd, CHILD_ERROR_BYTES, ChildRow, Job, JobNumber, JobState, Rejection,
    SET_RESULT_BYTES_MAX, SavedRefusal, SetId, State, StepName, Version, WaitStatus,
    jobs::shortage::SHORT_ERROR_BYTES,
    model::{
        children::{ChildSet, RowKey, Sweep},
        job::{EndState, Phase},
    },
    read::query::error_of,
};

/// The error of a child that no worker could report.
const LOST: &str = "its last attempt timed out or lost its worker";

fn was_lost(job: &Job) -> bool {
    let end = job.attempts.last().and_then(|attempt| attempt.ended.as_ref());
    end.is_some_and(|end| matches!(end.end, AttemptEnd::Expired | AttemptEnd::WorkerDown))
}

/// Whether a job's result is a string, and the progress has its worker's note that this attempt returned something else.
fn is_result_text(job: &Job) -> bool {
    let result = job.output().and_then(|report| report.result.as_ref());
    result.is_some_and(|result| result.starts_with(b"\"")) && job.has_changed_result()
}

impl State {
    /// A parent's set with this name.
    pub(crate) fn set_named(
        &self,
        parent: JobNumber,
        name: &StepName,
    ) -> Option<(SetId, &ChildSet)> {
        let set = self.families.get(&parent)?.named(name)?;
        Some((SetId { parent, rev: set.rev }, set))
    }

    /// Updates the row and the sets of a job that has just finished or been retried.
    #[cold]
    pub(crate) fn update_family(&mut self, number: JobNumber) {
        if let Some(key) = self.indexes.children.rows.get(&number) {
            self.follow_row(*key, number);
        }
        match self.job_by_number(number).state() {
            JobState::Cancelled | JobState::Expired => self.edit_sets(number, ChildSet::cancel),
            JobState::Completed if !self.is_batch(number) => self.drop_sets(number, |_| true),
            _ => {}
        }
    }

    fn follow_row(&mut self, key: RowKey, child: JobNumber) {
        let (job, Some(set)) = (self.job_by_number(child), self.child_set(key.0)) else { return };
        let end = if let Phase::Ended(ending) = job.phase { Some(ending.end_state) } else { None };
        if end.is_none() && set.is_dropped() {
            // Otherwise the sweep would cancel what is now an ordinary job.
            return self.remove_row(key);
        }
        let error_bytes = if self.has_shortage { SHORT_ERROR_BYTES } else { CHILD_ERROR_BYTES };
        let mut text = match end {
            Some(EndState::Completed) => job.output().and_then(|report| report.result.clone()),
            Some(EndState::Failed) if was_lost(&job) => Some(Bytes::from_static(LOST.as_bytes())),
            Some(EndState::Failed) => error_of(&job).map(|error| {
                Bytes::copy_from_slice(error[..error.floor_char_boundary(error_bytes)].as_bytes())
            }),
            _ => None,
        };
        let exceeds =
            |result: &mut Bytes| set.result_bytes + result.len() as u64 > SET_RESULT_BYTES_MAX;
        let is_omitted = end == Some(EndState::Completed) && text.take_if(exceeds).is_some();
        let is_text = end == Some(EndState::Completed)
            && self.version >= Version::NINTH
            && is_result_text(&job);
        let flags =
            (ChildRow::OMITTED * u8::from(is_omitted)) | (ChildRow::AS_TEXT * u8::from(is_text));
        let (before, after, result_bytes) = self.edit_row(key, |row| {
            let before = row.state();
            (row.end, row.text, row.flags) = (end, text, flags);
            (before, row.state(), row.result_bytes())
        });
        let mut is_first_or_last = false;
        self.edit_set(key.0, |set| {
            *set.counts.count_for_mut(before) -= 1;
            *set.counts.count_for_mut(after) += 1;
            set.completed_rows += u32::from(result_bytes.is_some());
            set.result_bytes += result_bytes.unwrap_or(0);
            is_first_or_last = set.counts.unfinished == u32::from(after.is_none());
        });
        if is_first_or_last {
            self.settle_set(key.0);
        }
    }

    /// Signals the wait of an unread set that is over, and takes the signal back if a child was retried.
    fn settle_set(&mut self, id: SetId) {
        let Some(set) = self.child_set(id).filter(|set| !set.is_dropped() && !set.is_read) else {
            return;
        };
        let (job, name) = (self.job_by_number(id.parent), set.name.clone());
        let Some(wait) = job.saved().and_then(|saved| saved.wait(&name)) else { return };
        let is_signalled =
            set.is_over() && wait.status(self.promised_clock()) != WaitStatus::TimedOut;
        let is_waiting = job.current_wait().is_some_and(|wait| wait.name == name)
            && self.purged_as(&job).is_none();
        let is_batch = self.is_batch(id.parent);
        // The children's places are free for the items that a full queue has refused.
        let can_continue = set.counts.unfinished == 0
            && set.counts.added < set.counts.total
            && job.state() == JobState::Scheduled
            && job.current_wait().is_none()
            && job
                .attempts
                .last()
                .and_then(|attempt| attempt.ended.as_ref())
                .is_some_and(|outcome| outcome.end == AttemptEnd::Released);
        if can_continue && self.version >= Version::NINTH && self.purged_as(&job).is_none() {
            self.deliver(id.parent, true, |_| {});
        } else if is_signalled != wait.signal.is_some() {
            self.deliver(id.parent, is_signalled && is_waiting && !is_batch, |saved| {
                let position = saved.enter_wait(&name);
                saved.waits[position].signal = is_signalled.then_some(0);
            });
        }
        if is_batch && is_waiting {
            self.settle_batch(id);
        }
    }

    /// Checks that a lease holder may wait under this name. Returns its set, if it has one.
    pub(super) fn check_set_wait(
        &self,
        job: &Job,
        name: &StepName,
        is_receive: bool,
    ) -> Result<Option<SetId>, Rejection> {
        match self.set_named(job.number, name) {
            Some(_) if is_receive => Err(job.refusal(SavedRefusal::IsSet)),
            Some((_, set)) if set.counts.added < set.counts.total => {
                Err(job.refusal(SavedRefusal::PartlyAdded))
            }
            found => Ok(found.map(|(id, _)| id)),
        }
    }

    /// Records that the parent has got a set's outcome. After a timeout, nobody would read the children's.
    pub(super) fn read_set(&mut self, id: SetId, status: WaitStatus) {
        self.edit_set(id, |set| {
            set.is_read = true;
            if status == WaitStatus::TimedOut {
                set.cancel();
            }
        });
    }

    /// Cancels the children that a parent waits for, if their deadline has passed. The parent may not run for a long time.
    pub(super) fn cancel_late_children(&mut self, parent: JobNumber) {
        let job = self.job_by_number(parent);
        let late = job.current_wait().filter(|wait| {
            self.version >= Version::NINTH
                && wait.status(self.promised_clock()) == WaitStatus::TimedOut
        });
        if let Some((id, _)) = late.and_then(|wait| self.set_named(parent, &wait.name)) {
            self.edit_set(id, ChildSet::cancel);
        }
    }

    /// Whether a retry of the parent would make a read set unread now. So would a retry of one of its children. If a grandparent
    /// has read the parent's failure, it may have compensated that, so only a retry from above is safe.
    fn retry_would_reopen_set(&self, id: SetId, set: &ChildSet) -> bool {
        let parent = self.job_by_number(id.parent);
        self.version >= Version::NINTH
            && self.state_now(&parent).is_terminal()
            && set.is_reopened_after(parent.last_token())
            && self.set_of_child(id.parent).is_none_or(|(_, above)| !above.is_read)
    }

    /// Makes the set of a child unread, because the child is retried. The parent's own retry continues from there.
    pub(super) fn unread_set_of(&mut self, child: JobNumber) {
        let read = self
            .set_of_child(child)
            .filter(|(id, set)| set.is_read && self.retry_would_reopen_set(*id, set));
        let Some((id, name)) = read.map(|(id, set)| (id, set.name.clone())) else { return };
        self.edit_set(id, |set| (set.is_read, set.unhandled_in) = (false, None));
        if let Some(saved) = self.job_mut(id.parent).saved_mut() {
            let position = saved.enter_wait(&name);
            saved.waits[position].is_read = false;
        }
    }

    /// Whether a finished job stays, because a retry of its parent could run it again.
    pub(crate) fn is_kept_for_parent(&self, child: JobNumber) -> bool {
        self.version >= Version::NINTH
            && self.set_of_child(child).is_some()
            && self.job_by_number(child).state() != JobState::Completed
            && self.can_run_again(child)
    }

    /// Makes the sets unread that the job's last attempt left unhandled. All unread sets lose their deadlines, and if the job
    /// runs again, their unsuccessful children are retried.
    pub(crate) fn reopen_sets(&mut self, parent: JobNumber) {
        if !self.families.contains_key(&parent) {
            return;
        }
        let (job, is_batch) = (self.job_by_number(parent), self.is_batch(parent));
        let (last, runs) = (job.last_token(), job.dead_letter_of().is_none());
        let (mut reopened, now) = (Vec::new(), self.clock);
        self.edit_sets(parent, |set| {
            let is_reopened = set.is_reopened_after(last);
            set.unhandled_in = None;
            if is_reopened {
                (set.is_read, set.paged_at) = (false, now);
                if runs {
                    // An unfinished child may be purged, and not cleared yet.
                    set.sweep =
                        (set.counts.completed < set.counts.added).then_some((Sweep::Retry, 0));
                }
                reopened.push((SetId { parent, rev: set.rev }, set.name.clone(), set.is_over()));
            }
        });
        let Some(&(first, ..)) = reopened.first() else { return };
        self.edit_saved(parent, |saved| {
            let mut reopened = reopened.into_iter().peekable();
            for wait in &mut saved.waits {
                if let Some((.., is_over)) = reopened.next_if(|(_, name, _)| *name == wait.name) {
                    (wait.signal, wait.is_read) = (is_over.then_some(0), false);
                    wait.deadline.take_if(|_| !is_batch);
                }
            }
            saved.waiting = is_batch.then_some(0);
        });
        if is_batch {
            self.settle_batch(first);
        }
    }

    /// Starts to drop some of a job's sets. The caller removes their waits, unless the job has completed.
    pub(crate) fn drop_sets(
        &mut self,
        parent: JobNumber,
        mut is_dropped: impl FnMut(&StepName) -> bool,
    ) {
        self.edit_sets(parent, |set| {
            if is_dropped(&set.name) {
                set.sweep = Some((Sweep::Drop, 0));
            }
        });
    }

    /// Drops all sets of a job with their waits, which a restart would otherwise keep like signals.
    pub(super) fn forget_sets(&mut self, parent: JobNumber) {
        let mut names = Vec::new();
        self.drop_sets(parent, |name| {
            names.push(name.clone());
            true
        });
        if !names.is_empty() {
            self.edit_saved(parent, |saved| {
                let mut names = names.into_iter().peekable();
                saved.waits.retain(|wait| names.next_if_eq(&wait.name).is_none());
                saved.compact();
            });
        }
    }

    /// Why a finished job can't be retried because of its set, or because it is a batch.
    pub(crate) fn family_refusal(&self, job: &Job) -> Option<SavedRefusal> {
        let has_completed = job.state() == JobState::Completed;
        match self.set_of_child(job.number) {
            Some(_) if has_completed => Some(SavedRefusal::ChildCompleted),
            Some((id, set)) if set.is_read && !self.retry_would_reopen_set(id, set) => {
                Some(SavedRefusal::ChildRead)
            }
            _ => (has_completed && self.is_batch(job.number)).then_some(SavedRefusal::IsBatch),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
