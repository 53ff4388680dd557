//! Child sets and batches (docs/child-jobs.md): one list of sets, whose counts are taken from their rows each time.

use std::{collections::BTreeSet, sync::Arc};

use state::{
    ChildCounts, JobState, QueueName, Rejection, RowView, SavedRefusal, SetId, StepName,
    WaitReason, WaitStatus, WallMs,
};

use super::{
    Job, Model, Rule, Wake,
    saved::Item,
    sweeps::Sweep,
    waits::{FOREVER_MS, WaitItem},
};

/// The children of one wait. A dropped set stays until its sweep has ended.
pub(crate) struct Set {
    pub(crate) id: SetId,
    pub(crate) name: StepName,
    pub(crate) digest: Option<Arc<str>>,
    pub(super) total: u32,
    pub(super) rows: Vec<Row>,
    /// With the index at which it continues.
    pub(super) sweep: Option<(Sweep, usize)>,
    /// When it was created or reopened, or last got a whole page.
    pub(super) paged_at: u64,
    /// The token of the attempt that listed the set in `forget`.
    pub(super) listed_by: Option<u64>,
    /// The queues in which a descendant has ever been.
    pub(super) queues: BTreeSet<QueueName>,
}

pub(super) struct Row {
    /// The child's number, until the row is evicted or dropped.
    pub(super) child: Option<u64>,
    pub(super) view: RowView,
}

impl Set {
    pub(crate) fn counts(&self) -> ChildCounts {
        let count = |len: usize| u32::try_from(len).unwrap();
        let of = |state| count(self.rows.iter().filter(|row| row.view.state == state).count());
        ChildCounts {
            total: self.total,
            added: count(self.rows.len()),
            unfinished: of(None),
            completed: of(Some(JobState::Completed)),
            failed: of(Some(JobState::Failed)),
            cancelled: of(Some(JobState::Cancelled)),
            expired: of(Some(JobState::Expired)),
        }
    }

    pub(crate) fn row_views(&self) -> Vec<RowView> {
        self.rows.iter().map(|row| row.view.clone()).collect()
    }

    pub(super) fn has_sweep(&self, sweep: Sweep) -> bool {
        self.sweep.is_some_and(|entry| entry.0 == sweep)
    }

    /// Whether a descendant may be unfinished, now or after a retry that has begun.
    pub(super) fn may_have_work(&self) -> bool {
        self.counts().unfinished + self.counts().failed > 0 || self.has_sweep(Sweep::Retry)
    }
}

impl Model {
    /// The positions of a job's sets, oldest first, without the dropped ones.
    fn positions_of_sets(&self, job: &Job) -> Vec<usize> {
        let is_its = |set: &Set| set.id.parent.0 == job.number && !set.has_sweep(Sweep::Drop);
        (0..self.sets.len()).filter(|set| is_its(&self.sets[*set])).collect()
    }

    pub(super) fn sets_at(&self, at: usize) -> Vec<usize> {
        self.positions_of_sets(&self.jobs[at])
    }

    /// A job's sets, and whether it has read each.
    pub(crate) fn sets_of(&self, job: &Job) -> impl Iterator<Item = (&Set, bool)> {
        let sets = self.positions_of_sets(job).into_iter().map(|set| &self.sets[set]);
        sets.map(|set| (set, job.wait_named(&set.name).is_read))
    }

    pub(super) fn set_named(&self, job: &Job, name: &StepName) -> Option<usize> {
        self.positions_of_sets(job).into_iter().find(|set| self.sets[*set].name == *name)
    }

    pub(super) fn numbered(&self, number: u64) -> Option<usize> {
        self.jobs.iter().position(|job| job.number == number)
    }

    /// A job's set and its index there, even if that set is dropped.
    fn row_of(&self, job: &Job) -> Option<(usize, usize)> {
        let index = |set: &Set| set.rows.iter().position(|row| row.child == Some(job.number));
        self.sets.iter().enumerate().find_map(|(position, set)| Some((position, index(set)?)))
    }

    /// The set in which a job is a child.
    pub(super) fn set_above(&self, job: &Job) -> Option<usize> {
        Some(self.row_of(job)?.0).filter(|set| !self.sets[*set].has_sweep(Sweep::Drop))
    }

    /// The parent and the wait of a set that isn't dropped.
    pub(super) fn wait_of(&self, set: usize) -> (usize, WaitItem) {
        let at = self.numbered(self.sets[set].id.parent.0).unwrap();
        (at, self.jobs[at].wait_named(&self.sets[set].name))
    }

    fn is_set_busy(&self, set: usize) -> bool {
        self.sets[set].counts().unfinished > 0
            || self.sets[set].has_sweep(Sweep::Retry) && !self.ignores(Rule::RetrySweepsHoldWaits)
    }

    fn is_set_over(&self, set: usize) -> bool {
        let ChildCounts { total, added, .. } = self.sets[set].counts();
        !self.is_set_busy(set) && (added == total || self.ignores(Rule::MissingItemsHoldWaits))
    }

    /// A job has finished, or has been retried. Its row follows it, and so do its own sets.
    pub(super) fn follow_family(&mut self, at: usize) {
        if let Some((set, index)) = self.row_of(&self.jobs[at]) {
            self.follow_row(at, set, index);
        }
        match self.jobs[at].phase {
            JobState::Cancelled if !self.ignores(Rule::CancelsCascade) => {
                self.cancel_sets(at, "cancelled parent cancels its children");
            }
            JobState::Expired if !self.ignores(Rule::ExpiriesCascade) => {
                self.cancel_sets(at, "expired parent cancels its children");
            }
            JobState::Completed if !self.jobs[at].is_batch => {
                self.drop_sets(at, "completion drops a set", |_| true);
            }
            _ => {}
        }
    }

    fn follow_row(&mut self, at: usize, set: usize, index: usize) {
        let job = &self.jobs[at];
        let state = Some(job.phase).filter(|state| state.is_terminal());
        let is_dropped = self.sets[set].has_sweep(Sweep::Drop);
        if state.is_none() && is_dropped {
            self.sets[set].rows[index].child = None;
            return self.encounter("child of a dropped set retried");
        }
        if state.is_none() && self.ignores(Rule::RowsFollowRetries) {
            return;
        }
        let is_short = self.is_short && !self.ignores(Rule::ShortageCutsRowErrors);
        let most = if is_short { 64 } else { 256 };
        let end = job.attempts.last().and_then(|attempt| attempt.end.as_ref()).map(|end| end.how);
        let is_lost =
            matches!(end, Some(state::AttemptEnd::Expired | state::AttemptEnd::WorkerDown))
                && !self.ignores(Rule::LostChildrenHaveErrors);
        let lost = is_lost.then(|| "its last attempt timed out or lost its worker".into());
        let error = lost.or_else(|| self.error_of(job));
        let error = error.filter(|_| job.phase == JobState::Failed).map(|error| {
            let fitting = error
                .char_indices()
                .take_while(|(at, character)| at + character.len_utf8() <= most);
            fitting.map(|entry| entry.1).collect()
        });
        let result = job.result.clone().filter(|_| job.phase == JobState::Completed);
        let note = job.attempts.last().map(|attempt| crate::commands::text_note(attempt.number));
        let is_text = self.follows_9(Rule::RowsNoteText)
            && result.as_ref().is_some_and(|result| result.starts_with(b"\""))
            && job.progress == note;
        self.encounter_if(is_text, "row notes a text");
        let was_idle = self.sets[set].counts().unfinished == 0;
        let view = &mut self.sets[set].rows[index].view;
        (view.state, view.result, view.error, view.is_text) = (state, result, error, is_text);
        self.encounter_if(state == Some(JobState::Expired), "child expired");
        if was_idle != (self.sets[set].counts().unfinished == 0) && !is_dropped {
            self.settle_set(set);
        }
    }

    /// Gives an unread wait its outcome, or takes that back, and lets the parent go on.
    pub(super) fn settle_set(&mut self, set: usize) {
        let (at, wait) = self.wait_of(set);
        if wait.is_read {
            return;
        }
        let is_late = self.status_of(&wait) == WaitStatus::TimedOut;
        let has_outcome = self.is_set_over(set) && (!is_late || self.ignores(Rule::DeadlinesWin));
        let job = &self.jobs[at];
        let (is_waiting, is_batch) = (job.waiting_for() == Some(&wait.name), job.is_batch);
        let wakes = has_outcome && is_waiting && !is_batch && !self.ignores(Rule::LastChildWakes);
        self.encounter_all(&[
            (wakes, "last child wakes its parent"),
            (is_late && self.is_set_over(set), "last child ends after the deadline"),
            (wait.has_outcome && !has_outcome, "retried child takes an outcome back"),
            (has_outcome && job.purge.is_some(), "last child meets a purged parent"),
            (has_outcome && job.phase == JobState::Failed, "last child meets a failed parent"),
        ]);
        let (job, counts) = (&self.jobs[at], self.sets[set].counts());
        let end = job.attempts.last().and_then(|attempt| attempt.end.as_ref());
        if (counts.unfinished, job.phase, job.waiting_for()) == (0, JobState::Scheduled, None)
            && counts.added < counts.total
            && job.purge.is_none()
            && end.is_some_and(|end| end.how == state::AttemptEnd::Released)
            && self.follows_9(Rule::IdleSetsWakeParents)
        {
            self.acknowledge(at, true);
        } else if has_outcome != wait.has_outcome {
            self.store_wait(at, WaitItem { has_outcome, ..wait }, false);
            self.acknowledge(at, wakes);
        }
        if is_batch && is_waiting {
            self.settle_batch(at, set);
        }
    }

    /// Ends a waiting batch, or decides when it counts as abandoned.
    fn settle_batch(&mut self, at: usize, set: usize) {
        if !self.is_set_over(set) {
            let is_patient = self.is_set_busy(set) || self.ignores(Rule::AbandonedBatchesFail);
            let ms = if is_patient { FOREVER_MS } else { self.limits.retention_ms };
            self.jobs[at].wake = Some(self.wake_after(ms));
            return;
        }
        let ChildCounts { total, completed, failed, cancelled, expired, .. } =
            self.sets[set].counts();
        if completed == total {
            let counts = format!(
                r#"{{"total":{total},"added":{total},"unfinished":0,"completed":{total},"failed":0,"cancelled":0,"expired":0}}"#
            );
            self.encounter("batch completed");
            self.jobs[at].result = Some(counts.into());
            self.finish(at, JobState::Completed);
            return self.drop_values(at);
        }
        let parts = [(failed, "failed"), (cancelled, "cancelled"), (expired, "expired")];
        let parts =
            parts.iter().filter(|entry| entry.0 > 0).map(|(count, how)| format!("{count} {how}"));
        let (count, parts) = (total - completed, parts.collect::<Vec<_>>().join(", "));
        self.encounter("batch failed");
        self.jobs[at].doomed =
            Some(format!("{count} of {total} children were unsuccessful: {parts}"));
        self.finish(at, JobState::Failed);
    }

    pub(super) fn wake_after(&self, ms: u64) -> Wake {
        Wake::Clock { at: self.promised() + ms, run_at: self.wall + ms }
    }

    pub(super) fn abandon_batch(&mut self, at: usize) {
        let ChildCounts { total, added, .. } = self.sets[self.sets_at(at)[0]].counts();
        self.encounter("batch abandoned");
        self.jobs[at].doomed = Some(format!(
            "only {added} of {total} children were added; to continue, retry the batch and repeat its add"
        ));
        self.finish(at, JobState::Failed);
    }

    /// The set that a lease holder is about to wait for, if any.
    pub(super) fn check_wait_for_set(
        &self,
        at: usize,
        name: &StepName,
        is_receive: bool,
    ) -> Result<Option<usize>, Rejection> {
        let Some(set) = self.set_named(&self.jobs[at], name) else { return Ok(None) };
        if is_receive {
            return self.refuse(at, SavedRefusal::IsSet);
        }
        if self.sets[set].counts().added < self.sets[set].total {
            return self.refuse(at, SavedRefusal::PartlyAdded);
        }
        Ok(Some(set))
    }

    /// An attempt lists these names in `forget`. A step's error wins over a set with its name.
    pub(super) fn list_sets(&mut self, at: usize, token: u64, names: &[StepName]) {
        for set in self.sets_at(at) {
            let (_, wait) = self.wait_of(set);
            let is_listed = names.contains(&wait.name) || self.ignores(Rule::HandledSetsStay);
            let is_step = self.jobs[at].errors().any(|item| item.failure.name == wait.name);
            self.sets[set].listed_by = (is_listed && wait.is_read && !is_step).then_some(token);
        }
    }

    /// A job begins anew, so it hasn't read the sets that its last attempt listed. A dead letter's children aren't retried yet.
    pub(super) fn reopen_sets(&mut self, at: usize) {
        for set in self.sets_at(at) {
            let (job, (_, wait)) = (&self.jobs[at], self.wait_of(set));
            let (runs, is_batch) = (job.dead_letter_of().is_none(), job.is_batch);
            let is_listed = self.sets[set].listed_by.take().is_some_and(|token| {
                Some(token) == job.last_token() && !self.ignores(Rule::ListedSetsReopen)
            });
            let ChildCounts { added, completed, unfinished, .. } = self.sets[set].counts();
            if wait.is_read && !is_listed {
                self.encounter_if(completed < added, "handled set stays");
                continue;
            }
            self.encounter_all(&[
                (is_listed, "listed set reopened"),
                (!runs, "parent of an unread set is a dead letter"),
                (runs && self.sets[set].has_sweep(Sweep::Cancel), "retry replaces a cancellation"),
            ]);
            self.sets[set].paged_at = self.clock;
            if runs {
                // An unfinished child may be purged and not cleared yet.
                let skipped =
                    if self.ignores(Rule::RetriesReachPurgedChildren) { unfinished } else { 0 };
                self.sets[set].sweep = (completed + skipped < added).then_some((Sweep::Retry, 0));
            }
            let keeps_deadline = is_batch || self.ignores(Rule::ReopenedSetsLoseDeadlines);
            let deadline = wait.deadline.filter(|_| keeps_deadline);
            let (has_outcome, name) = (self.is_set_over(set), wait.name.clone());
            self.store_wait(at, WaitItem { has_outcome, deadline, is_read: false, ..wait }, false);
            if is_batch {
                self.jobs[at].waiting = Some(name);
                self.settle_batch(at, set);
            }
        }
    }

    /// Drops the sets whose waits a retry has forgotten. The others stay read.
    pub(super) fn forget_sets(&mut self, at: usize) {
        let kept: Vec<_> = self.jobs[at].waits().map(|wait| wait.name.clone()).collect();
        self.drop_sets(at, "retry from a step drops a set", |name| !kept.contains(name));
        for set in self.sets_at(at) {
            self.encounter("retry from a step keeps a set");
            self.sets[set].listed_by = None;
        }
    }

    pub(super) fn drop_sets_at_restart(&mut self, at: usize) {
        for set in self.sets_at(at) {
            let name = &self.sets[set].name;
            self.jobs[at].saved.retain(|item: &Item| !item.is_wait(name));
        }
        self.drop_sets(at, "restart drops a set", |_| true);
    }

    /// Why a finished job can't be retried on its own.
    pub(super) fn family_refusal(&self, job: &Job) -> Option<SavedRefusal> {
        let has_completed = job.phase == JobState::Completed;
        let Some(set) = self.set_above(job) else {
            return (job.is_batch && has_completed).then_some(SavedRefusal::IsBatch);
        };
        if has_completed {
            return Some(SavedRefusal::ChildCompleted);
        }
        let is_read = self.wait_of(set).1.is_read && !self.ignores(Rule::ReadOutcomesStay);
        (is_read && !self.would_reopen(set)).then_some(SavedRefusal::ChildRead)
    }

    /// Whether a retry of the parent is possible now, and would reopen this read set.
    fn would_reopen(&self, set: usize) -> bool {
        let parent = &self.jobs[self.wait_of(set).0];
        self.follows_9(Rule::ChildrenFollowFailedParents)
            && parent.state_seen().is_terminal()
            && self.sets[set].listed_by.is_some_and(|token| Some(token) == parent.last_token())
            && !self.set_above(parent).is_some_and(|above| self.wait_of(above).1.is_read)
    }

    /// A child is about to be retried, so its parent hasn't read its outcome.
    pub(super) fn unread_set_above(&mut self, child: usize) {
        let set = self.set_above(&self.jobs[child]).filter(|set| self.would_reopen(*set));
        let Some((set, (at, wait))) = set.map(|set| (set, self.wait_of(set))) else { return };
        self.encounter("child's retry makes its set unread");
        self.sets[set].listed_by = None;
        self.store_wait(at, WaitItem { is_read: false, ..wait }, false);
    }

    /// Whether a job has a set with this name that has timed out, or has unsuccessful children.
    pub(super) fn has_failed_set(&self, job: &Job, name: &StepName) -> bool {
        self.set_named(job, name).is_some_and(|set| {
            self.sets[set].counts().unsuccessful() > 0
                || self.status_of(&self.wait_of(set).1) == WaitStatus::TimedOut
        })
    }

    /// A job is about to wake. If that is the deadline of a set, the children are cancelled.
    pub(super) fn cancel_late_children(&mut self, at: usize) {
        let job = &self.jobs[at];
        if let Some(set) = job.waiting_for().and_then(|name| self.set_named(job, name))
            && self.status_of(&self.wait_of(set).1) == WaitStatus::TimedOut
            && self.follows_9(Rule::DeadlinesCancelChildren)
        {
            self.cancel_set(set, "deadline cancels the children");
        }
    }

    /// Whether a finished job is a child that its parent's retry could run again.
    pub(super) fn stays_for_parent(&self, at: usize) -> bool {
        let job = &self.jobs[at];
        self.follows_9(Rule::UnsuccessfulChildrenStay)
            && job.phase != JobState::Completed
            && self.set_above(job).is_some()
            && !job.is_unsaved
            && self.existing(&job.new.queue).is_ok()
    }

    /// A job is in a new queue. If it is a child, its row and all sets above it learn of that.
    pub(super) fn record_queue_of_child(&mut self, at: usize) {
        let (job, queue) = (&self.jobs[at], &self.jobs[at].new.queue);
        let Some((first, index)) = self.row_of(job) else { return };
        self.sets[first].rows[index].view.job = Some((job.new.id.clone(), queue.clone()));
        let mut next = Some(first);
        while let Some(set) = next {
            self.sets[set].queues.insert(queue.clone());
            let parent = self.numbered(self.sets[set].id.parent.0);
            next = parent
                .filter(|_| !self.ignores(Rule::AncestorsKnowQueues))
                .and_then(|parent| self.set_above(&self.jobs[parent]));
        }
    }

    /// Whether a cancellation could reach a job outside the caller's queues.
    pub(super) fn has_foreign_descendants(&self, at: usize) -> bool {
        self.sets_of(&self.jobs[at]).any(|(set, _)| {
            set.may_have_work() && set.queues.iter().any(|queue| !self.reaches(queue))
        })
    }

    /// Whether a finished job is a batch whose rows are too new to be evicted.
    pub(super) fn has_fresh_rows(&self, job: &Job) -> bool {
        job.is_batch
            && !self.is_short
            && self.wall < job.finished_at + self.limits.retention_ms / 60
            && !self.ignores(Rule::FreshBatchesStay)
    }

    pub(super) fn obstacle_of_set(&self, at: usize) -> Option<WaitReason> {
        let job = &self.jobs[at];
        let set = self.set_named(job, job.waiting_for()?)?;
        let (_, wait) = self.wait_of(set);
        let deadline = if job.is_batch { self.due_at(at) } else { wait.deadline };
        let left_ms = deadline?.saturating_sub(self.promised());
        let until = (left_ms < FOREVER_MS / 2).then_some(WallMs(self.wall + left_ms));
        Some(WaitReason::Children { name: wait.name, counts: self.sets[set].counts(), until })
    }
}
