//! Records the queues of each set's descendants, so that a restricted token's cancel needs no search (guarantees, S26).

use std::{collections::BTreeSet, iter::successors};

use crate::{
    Job, JobNumber, QueueName, QueueRestriction, Rejection, SavedRefusal, SetId, State,
    model::{
        children::{ChildSet, SET_QUEUES_MAX},
        saved::push,
    },
};

/// The most ancestors that one command may update. Nesting has no limit while it brings no new queue.
const ANCESTORS_MAX: usize = 100;

impl State {
    /// A set and the sets above it, as far as they lack one of these queues. An ancestor has all queues of its descendants.
    fn sets_without(
        &self,
        first: Option<SetId>,
        queues: &BTreeSet<QueueName>,
    ) -> impl Iterator<Item = SetId> {
        let lacks = |set: &ChildSet| !queues.iter().all(|queue| set.covers(queue));
        successors(first, |id| Some(self.set_of_child(id.parent)?.0))
            .take_while(move |id| self.child_set(*id).is_some_and(lacks))
    }

    /// Checks that [`State::record_queues`] would do a bounded amount of work above this set.
    pub(super) fn check_depth(
        &self,
        set: Option<SetId>,
        queues: &BTreeSet<QueueName>,
    ) -> Result<(), Rejection> {
        if self.sets_without(set, queues).nth(ANCESTORS_MAX).is_none() {
            return Ok(());
        }
        let reason = format!(
            "must be a queue that an ancestor's children have, because the job is nested more than {ANCESTORS_MAX} levels deep"
        );
        Err(Rejection::Invalid { index: 0, field: "queue".into(), reason: reason.into() })
    }

    pub(super) fn record_queues(&mut self, set: SetId, queues: &BTreeSet<QueueName>) {
        for id in self.sets_without(Some(set), queues).collect::<Vec<_>>() {
            self.edit_set(id, |set| {
                for queue in queues {
                    if !set.covers(queue) {
                        push(&mut set.queues, queue.clone());
                    }
                }
            });
        }
    }

    /// Checks that a job can move to a queue, if it is a child.
    pub(crate) fn check_child_move(
        &self,
        number: JobNumber,
        queue: &QueueName,
    ) -> Result<(), Rejection> {
        self.check_depth(self.set_of_child(number).map(|(id, _)| id), &[queue.clone()].into())
    }

    /// Records a job's new queue, if it is a child.
    pub(crate) fn follow_child_move(&mut self, number: JobNumber, queue: &QueueName) {
        if let Some(key) = self.indexes.children.rows.get(&number).copied() {
            self.edit_row(key, |row| row.queue = queue.clone());
            self.record_queues(key.0, &[queue.clone()].into());
        }
    }

    /// Checks that cancelling a job can't reach a job that doesn't exist for the current command.
    pub(crate) fn check_cascade(&self, job: &Job) -> Result<(), Rejection> {
        if self
            .restriction
            .as_ref()
            .is_some_and(|restriction| self.cancels_outside(restriction, job.number))
        {
            return Err(job.refusal(SavedRefusal::ForeignChildren));
        }
        Ok(())
    }

    /// Whether cancelling a job could cancel a descendant outside these queues.
    pub(crate) fn cancels_outside(
        &self,
        restriction: &QueueRestriction,
        parent: JobNumber,
    ) -> bool {
        let Some(family) = self.families.get(&parent) else { return false };
        family
            .live()
            .any(|set| (set.may_be_active() || !set.is_idle()) && is_foreign(set, restriction))
    }

    /// Whether a job may have descendants outside these queues, in any state.
    pub(crate) fn has_descendants_outside(
        &self,
        restriction: &QueueRestriction,
        parent: JobNumber,
    ) -> bool {
        let Some(family) = self.families.get(&parent) else { return false };
        family.live().any(|set| is_foreign(set, restriction))
    }
}

fn is_foreign(set: &ChildSet, restriction: &QueueRestriction) -> bool {
    set.queues.len() > SET_QUEUES_MAX || !set.queues.iter().all(|queue| restriction.has(queue))
}
