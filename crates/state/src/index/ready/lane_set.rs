//! Sets of lanes, in which a claim finds its next job by reading the first job of a few small sets.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    Needs, WorkType,
    index::{bit_set::SparseBitSet, by_name::NameMap},
    model::{
        conditions::{FreeCapacity, is_for_any_worker},
        job::{ClaimOrderKey, Job},
    },
};

/// The lanes of jobs that any worker can run, and separately the lanes of jobs with needs, grouped by these needs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LaneSet {
    plain: LanesByType,
    by_needs: BTreeMap<Arc<Needs>, LanesByType>,
    /// The number of jobs; 0 in the sets that contain heads or positions.
    pub(super) jobs: u64,
}

/// The lanes of each type, and the heads of all lanes. In the sets above the queues, the lanes contain only heads.
#[derive(Debug, Default, PartialEq, Eq)]
struct LanesByType {
    heads: SparseBitSet,
    by_type: NameMap<WorkType, SparseBitSet>,
}

/// The head of a lane before a change and after it.
pub(super) type HeadChange = (Option<ClaimOrderKey>, Option<ClaimOrderKey>);

impl LaneSet {
    /// The first job of these types that a worker has free capacity for. Costs one lookup for each different set of needs.
    pub(super) fn first(
        &self,
        types: &[WorkType],
        free_capacity: &FreeCapacity<'_>,
    ) -> Option<ClaimOrderKey> {
        let plain = self.plain.first(types);
        if self.by_needs.is_empty() {
            return plain;
        }

        let has_capacity = !free_capacity.capacity.is_empty();
        let rows =
            self.by_needs.iter().take_while(|(needs, _)| has_capacity || is_for_any_worker(needs));
        let fitting = rows.filter(|(needs, _)| free_capacity.is_enough_for(needs));
        fitting.filter_map(|(_, row)| row.first(types)).chain(plain).min()
    }

    /// The first of all jobs.
    pub(super) fn head(&self) -> Option<ClaimOrderKey> {
        let rows = self.by_needs.values().chain([&self.plain]);
        rows.filter_map(|row| row.heads.first()).min().map(ClaimOrderKey)
    }

    /// Adds a job to its lane. Returns whether the job is new, and the change of the lane's head, if any.
    pub(super) fn insert(&mut self, job: &Job) -> (bool, Option<HeadChange>) {
        let rank = job.rank();
        let row = self.row_for(job.needs());
        let lane = row.by_type.get_or_default(&job.attributes.work_type);
        let head = lane.first().map(ClaimOrderKey);
        let is_new = lane.insert(rank.0);
        let is_head = head.is_none_or(|head| rank < head);
        if is_head {
            replace(&mut row.heads, head, Some(rank));
        }
        self.jobs += u64::from(is_new);
        (is_new, is_head.then_some((head, Some(rank))))
    }

    /// Removes a job from its lane, if it is there. Returns the change of the lane's head, if any.
    pub(super) fn remove(&mut self, job: &Job) -> Option<HeadChange> {
        let row = match job.needs() {
            None => &mut self.plain,
            Some(needs) => self.by_needs.get_mut(needs)?,
        };
        let lane = row.by_type.get_mut(&job.attributes.work_type)?;
        let head = lane.first().map(ClaimOrderKey);
        self.jobs -= u64::from(lane.remove(job.rank().0));
        let next = lane.first().map(ClaimOrderKey);
        if next.is_none() {
            row.by_type.remove(&job.attributes.work_type);
        }
        if head == next {
            return None;
        }
        replace(&mut row.heads, head, next);
        if let Some(needs) = job.needs().filter(|_| row.heads.is_empty()) {
            self.by_needs.remove(needs);
        }
        Some((head, next))
    }

    /// Updates the head of a lane. Only for the set above the queues and for the round-robin order of shares.
    pub(super) fn replace(
        &mut self,
        needs: Option<&Arc<Needs>>,
        work_type: &WorkType,
        (old, new): HeadChange,
    ) {
        let row = self.row_for(needs);
        row.replace(work_type, old, new);
        if let Some(needs) = needs.filter(|_| row.heads.is_empty()) {
            self.by_needs.remove(needs);
        }
    }

    /// Removes the position of a share whose last lane of this type and these needs is gone. `left` has the share's other lanes.
    /// Only for the round-robin order of shares.
    pub(super) fn leave(
        &mut self,
        needs: Option<&Arc<Needs>>,
        work_type: &WorkType,
        position: ClaimOrderKey,
        left: &Self,
    ) {
        let has_others = match needs {
            None => !left.plain.heads.is_empty(),
            Some(needs) => left.by_needs.contains_key(needs),
        };
        let row = self.row_for(needs);
        row.replace(work_type, Some(position), None);
        if has_others {
            row.heads.insert(position.0);
        } else if let Some(needs) = needs.filter(|_| row.heads.is_empty()) {
            self.by_needs.remove(needs);
        }
    }

    /// Changes the position of a share with these lanes, only in the sets that [`LaneSet::first`] reads for one claim. Only for
    /// the round-robin order of shares.
    pub(super) fn move_for_claim(
        &mut self,
        share: &Self,
        types: &[WorkType],
        has_capacity: bool,
        (old, new): HeadChange,
    ) {
        let is_read = |needs: Option<&Arc<Needs>>| {
            has_capacity || needs.is_none_or(|needs| is_for_any_worker(needs))
        };
        for (needs, lanes) in share.rows().take_while(|(needs, _)| is_read(*needs)) {
            let row = self.row_for(needs);
            replace(&mut row.heads, old, new);
            for work_type in types.iter().filter(|work_type| lanes.by_type.contains_key(*work_type))
            {
                row.replace(work_type, old, new);
            }
        }
    }

    /// Like [`LaneSet::move_for_claim`], in all sets.
    pub(super) fn move_all(&mut self, share: &Self, (old, new): HeadChange) {
        for (needs, lanes) in share.rows() {
            let row = self.row_for(needs);
            replace(&mut row.heads, old, new);
            row.by_type.edit_each(&lanes.by_type, |lane| replace(lane, old, new));
        }
    }

    /// The lanes of each set of needs that has any, those without needs first.
    fn rows(&self) -> impl Iterator<Item = (Option<&Arc<Needs>>, &LanesByType)> {
        let plain = (!self.plain.heads.is_empty()).then_some((None, &self.plain));
        plain.into_iter().chain(self.by_needs.iter().map(|(needs, row)| (Some(needs), row)))
    }

    fn row_for(&mut self, needs: Option<&Arc<Needs>>) -> &mut LanesByType {
        match needs {
            None => &mut self.plain,
            Some(needs) => self.by_needs.entry(Arc::clone(needs)).or_default(),
        }
    }

    /// The head of each lane, with the needs and the type of the lane's jobs.
    pub(super) fn heads(
        &self,
    ) -> impl Iterator<Item = (Option<&Arc<Needs>>, &WorkType, Option<ClaimOrderKey>)> {
        self.rows().flat_map(|(needs, row)| {
            let lanes = row.by_type.iter();
            lanes.map(move |(work_type, lane)| (needs, work_type, lane.first().map(ClaimOrderKey)))
        })
    }

    /// The types of the jobs. `None` if some of the jobs have needs.
    pub(super) fn kinds(&self) -> Option<impl Iterator<Item = &WorkType>> {
        self.by_needs.is_empty().then(|| self.plain.by_type.keys())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.plain.heads.is_empty() && self.by_needs.is_empty()
    }

    pub(super) fn into_lanes(self) -> impl Iterator<Item = SparseBitSet> {
        let rows = [self.plain].into_iter().chain(self.by_needs.into_values());
        rows.flat_map(|row| row.by_type.into_values())
    }

    /// The number of heads of jobs without needs.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.plain.heads.len()
    }
}

impl LanesByType {
    /// The first job of these types. Without types, all match.
    fn first(&self, types: &[WorkType]) -> Option<ClaimOrderKey> {
        #[cfg(test)]
        tests::count_operation();
        if types.is_empty() {
            return self.heads.first().map(ClaimOrderKey);
        }
        let firsts = types.iter().filter_map(|work_type| self.by_type.get(work_type)?.first());
        firsts.min().map(ClaimOrderKey)
    }

    /// Updates the head of a lane of the set above.
    fn replace(
        &mut self,
        work_type: &WorkType,
        old: Option<ClaimOrderKey>,
        new: Option<ClaimOrderKey>,
    ) {
        replace(&mut self.heads, old, new);
        // An existing type, as at each grant, needs only one lookup. There may be very many types.
        match self.by_type.get_mut(work_type) {
            Some(of_type) => {
                replace(of_type, old, new);
                if of_type.is_empty() {
                    self.by_type.remove(work_type);
                }
            }
            None => {
                if let Some(new) = new {
                    self.by_type.get_or_default(work_type).insert(new.0);
                }
            }
        }
    }
}

fn replace(heads: &mut SparseBitSet, old: Option<ClaimOrderKey>, new: Option<ClaimOrderKey>) {
    #[cfg(test)]
    tests::count_operation();
    // Inserting first is cheaper: both numbers are often in the same word, which then stays allocated.
    if let Some(new) = new {
        heads.insert(new.0);
    }
    if let Some(old) = old {
        heads.remove(old.0);
    }
}

#[cfg(test)]
mod tests;
