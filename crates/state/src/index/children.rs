//! The index over child sets, and the edits of sets and rows that keep it current.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    ChildRow, Family, JobNumber, QueueName, SetId, State, Token, WorkType,
    model::{
        children::{ChildSet, LARGE_SET_BYTES, RowKey, Sweep},
        saved::push,
    },
    read::weight::EstimateFootprint,
};

/// Derived from the sets and rows; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ChildIndex {
    /// The row of each child that is still in the state.
    pub(crate) rows: BTreeMap<JobNumber, RowKey>,
    /// The parents with a sweep that cancels jobs.
    pub(crate) cancelling: BTreeSet<JobNumber>,
    /// The parents with another sweep.
    pub(crate) sweeping: BTreeSet<JobNumber>,
    /// The parents with a set that isn't over, by their kind.
    pub(crate) open: BTreeSet<(QueueName, WorkType, JobNumber)>,
    /// The sets whose finished children take much memory.
    pub(crate) large: BTreeSet<SetId>,
}

impl ChildSet {
    pub(crate) fn is_cancelling(&self) -> bool {
        self.has_sweep(Sweep::Cancel) || self.is_dropped() && self.counts.unfinished > 0
    }

    pub(crate) fn is_sweeping(&self) -> bool {
        self.sweep.is_some() && !self.is_cancelling()
    }

    /// Whether a retry of the parent makes the set unread, if this was the parent's last attempt.
    pub(crate) fn is_reopened_after(&self, last: Option<Token>) -> bool {
        !self.is_read || self.unhandled_in.is_some_and(|token| Some(token) == last)
    }

    fn is_open(&self) -> bool {
        !self.is_dropped() && !self.is_over()
    }

    fn is_large(&self) -> bool {
        self.finished_bytes() > LARGE_SET_BYTES
    }

    /// All that decides where the set's parent is indexed.
    fn status(&self) -> [bool; 3] {
        [self.is_cancelling(), self.is_sweeping(), self.is_open()]
    }
}

impl ChildIndex {
    pub(crate) fn is_behind(&self) -> bool {
        !(self.cancelling.is_empty() && self.sweeping.is_empty())
    }

    pub(crate) fn enter(&mut self, parent: JobNumber, family: &Family) {
        self.follow(parent, family);
        let large = family.sets.iter().filter(|set| set.is_large());
        self.large.extend(large.map(|set| SetId { parent, rev: set.rev }));
    }

    fn follow(&mut self, parent: JobNumber, family: &Family) {
        let has = |test: fn(&ChildSet) -> bool| family.sets.iter().rev().any(test);
        let (queue, work_type) = family.kind.clone();
        set_member(&mut self.cancelling, parent, has(ChildSet::is_cancelling));
        set_member(&mut self.sweeping, parent, has(ChildSet::is_sweeping));
        set_member(&mut self.open, (queue, work_type, parent), has(ChildSet::is_open));
    }
}

fn set_member<T: Ord>(set: &mut BTreeSet<T>, item: T, is_member: bool) {
    if is_member {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}

impl State {
    pub(crate) fn child_set(&self, id: SetId) -> Option<&ChildSet> {
        let family = self.families.get(&id.parent)?;
        family.sets.get(family.position(id.rev)?)
    }

    /// The set of a child, unless that is dropped.
    pub(crate) fn set_of_child(&self, child: JobNumber) -> Option<(SetId, &ChildSet)> {
        let (id, _) = *self.indexes.children.rows.get(&child)?;
        Some((id, self.child_set(id).filter(|set| !set.is_dropped())?))
    }

    /// Edits one set. Usually that costs nothing for the parent's other sets.
    pub(crate) fn edit_set(&mut self, id: SetId, edit: impl FnOnce(&mut ChildSet)) {
        let Some(family) = self.families.get_mut(&id.parent).map(Arc::make_mut) else { return };
        let Some(position) = family.position(id.rev) else { return };
        let set = &mut family.sets[position];
        let (status, was_large) = (set.status(), set.is_large());
        self.indexes.size -= set.weigh();
        edit(set);
        self.indexes.size += set.weigh();
        if set.is_large() != was_large {
            set_member(&mut self.indexes.children.large, id, !was_large);
        }
        if set.status() != status {
            self.indexes.children.follow(id.parent, family);
        }
    }

    /// Edits the sweeps and flags of a parent's sets that aren't dropped, if it has any.
    pub(crate) fn edit_sets(&mut self, parent: JobNumber, edit: impl FnMut(&mut ChildSet)) {
        if self.families.contains_key(&parent)
            && let Some(family) = self.families.get_mut(&parent).map(Arc::make_mut)
        {
            family.sets.iter_mut().filter(|set| !set.is_dropped()).for_each(edit);
            self.indexes.children.follow(parent, family);
        }
    }

    /// Adds a set without rows.
    pub(crate) fn insert_set(&mut self, parent: JobNumber, is_batch: bool, set: ChildSet) {
        let attributes = &self.job_by_number(parent).attributes;
        let kind = (attributes.queue.clone(), attributes.work_type.clone());
        let family = Arc::make_mut(self.families.entry(parent).or_insert_with(|| {
            let family = Family { is_batch, kind, sets: Vec::new() };
            self.indexes.size += family.weigh();
            Arc::new(family)
        }));
        self.indexes.size += set.weigh();
        push(&mut family.sets, set);
        self.indexes.children.follow(parent, family);
    }

    /// Removes a set without rows.
    pub(crate) fn remove_set(&mut self, id: SetId) {
        let Some(family) = self.families.get_mut(&id.parent).map(Arc::make_mut) else { return };
        let Some(position) = family.position(id.rev) else { return };
        self.indexes.size -= family.sets.remove(position).weigh();
        self.indexes.children.large.remove(&id);
        self.indexes.children.follow(id.parent, family);
        if family.sets.is_empty() {
            self.indexes.size -= family.weigh();
            self.families.remove(&id.parent);
        } else if family.sets.capacity() > 2 * family.sets.len() {
            family.sets.shrink_to_fit();
        }
    }

    /// Adds a row that its set already counts. Returns whether its index was free.
    pub(crate) fn insert_row(&mut self, key: RowKey, row: ChildRow) -> bool {
        self.indexes.size += row.weigh();
        if self.jobs.contains_key(row.job) {
            self.indexes.children.rows.insert(row.job, key);
        }
        self.rows.insert(key, row).is_none()
    }

    /// Edits a row, and returns what the edit returns. The caller updates the set.
    pub(crate) fn edit_row<T>(&mut self, key: RowKey, edit: impl FnOnce(&mut ChildRow) -> T) -> T {
        let row = self.rows.get_mut(&key).expect("the index contains only rows of the state");
        self.indexes.size -= row.weigh();
        let result = edit(row);
        self.indexes.size += row.weigh();
        result
    }

    /// Removes a row, so that its child becomes an ordinary job. The counts stay.
    pub(crate) fn remove_row(&mut self, key: RowKey) {
        let Some(row) = self.rows.remove(&key) else { return };
        self.indexes.size -= row.weigh();
        self.indexes.children.rows.remove(&row.job);
        if let Some(bytes) = row.result_bytes() {
            self.edit_set(key.0, |set| {
                set.completed_rows -= 1;
                set.result_bytes -= bytes;
            });
        }
    }
}
