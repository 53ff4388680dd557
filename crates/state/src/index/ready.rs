//! Finds the next job for a claim: the ready jobs, in the order of claims.
//!
//! A *lane* holds the ready jobs of one queue and one type. Above the lanes are sets that contain only the first job of each
//! lane (its head): by queue, by type and all together. So a claim reads the first job of a few small sets, and its cost
//! doesn't depend on jobs of other types. If a queue must not be served, its heads are removed from the sets above, and its
//! lanes stay unchanged.
//!
//! Jobs with a *share* have separate lanes. If a queue has such jobs, the shares with the same priority take turns: after a
//! share was served, or when it gets its first ready job, it goes to the end of the round-robin order. The jobs without a
//! share form their own share. A share that must not be served is taken out of that order; it keeps its lanes and its turn.

mod lane_set;
mod reservations;
mod turns;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    iter,
    ops::Bound,
};

pub use self::reservations::Reservation;
pub(crate) use self::turns::{ShareKey, ShareRoundRobin};
use self::{lane_set::LaneSet, reservations::Reservations};
use crate::{
    Claim, QueueName, ShareName, WorkType,
    index::by_name::{LOOKUP_COST, NameMap},
    model::{
        conditions::FreeCapacity,
        job::{ClaimOrderKey, Job},
    },
    queues::share_limits::Share,
};

/// The ready jobs by rank. Derived from the jobs and rebuilt at load, except for the turns and the reservations.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadyJobs {
    /// The heads of the lanes of all visible queues ([`ReadyJobs::has_published_heads`]).
    heads: LaneSet,
    queues: NameMap<QueueName, QueueLanes>,
    /// The queues that must not be served, even if they have no ready jobs.
    closed: BTreeSet<QueueName>,
    /// The private queues: only claims that name them get their jobs.
    private: BTreeSet<QueueName>,
    /// The queues that have ready jobs with shares. A claim that names no queue looks at each of them.
    sharing: BTreeSet<QueueName>,
    /// The shares that must not be served, even if they have no ready jobs.
    closed_shares: BTreeSet<Share>,
    turns: ShareRoundRobin,
    /// The shares that the current claim has served, by their new positions: their queues, and their positions before the claim.
    /// The rows of [`QueueLanes::line`] that the claim doesn't read still have the earlier position. Empty between commands.
    served: BTreeMap<ClaimOrderKey, (QueueName, ClaimOrderKey)>,
    /// The memory of all lanes ([`Job::lane_bytes`]).
    lanes_bytes: usize,
    pub(crate) reservations: Reservations,
}

/// What the searches of one claim remember, so that the claim looks at each queue once. A grant changes only its own queue.
#[derive(Default)]
pub(crate) struct ClaimSearch {
    /// How many of the claim's first queues have no job for it.
    passed: usize,
    /// For a claim that names no queue: the next job of each queue with shares. The first of them may have been granted since.
    sharing: Option<BinaryHeap<Reverse<(ClaimOrderKey, QueueName)>>>,
}

/// The lanes of one queue. A lane is never empty.
#[derive(Debug, Default, PartialEq, Eq)]
struct QueueLanes {
    /// The lanes of the jobs without a share.
    common: LaneSet,
    /// The lanes of each share, by the share's position in the round-robin order ([`ClaimOrderKey::from_turn`]).
    shares: BTreeMap<ClaimOrderKey, Box<LaneSet>>,
    /// The positions of the open shares that have lanes, by the needs and the type of the lanes' jobs.
    line: LaneSet,
    /// The number of jobs of these shares.
    jobs_in_line: u64,
    /// The memory of the lanes ([`Job::lane_bytes`]).
    bytes: usize,
}

impl ReadyJobs {
    /// The number of queues with ready jobs.
    pub(crate) fn queues_len(&self) -> usize {
        self.queues.len()
    }

    /// The memory of all lanes, bytes.
    pub(crate) fn lanes_bytes(&self) -> usize {
        self.lanes_bytes
    }

    /// Returns the next job for a claim by a worker with this free capacity.
    pub(crate) fn next(
        &self,
        claim: &Claim,
        free_capacity: &FreeCapacity<'_>,
        search: &mut ClaimSearch,
    ) -> Option<ClaimOrderKey> {
        let types = &claim.work_types;
        if claim.queues.is_empty() {
            let first = self.heads.first(types, free_capacity);
            if self.sharing.is_empty() {
                return first;
            }
            return self
                .next_with_shares(types, free_capacity, search)
                .into_iter()
                .chain(first)
                .min();
        }
        while let Some(queue) = claim.queues.get(search.passed) {
            let is_open = self.is_open(queue);
            let next = is_open.then(|| self.next_in(queue, types, free_capacity)).flatten();
            if next.is_some() {
                return next;
            }
            search.passed += 1;
        }
        None
    }

    /// The first job of all open and public queues that have shares.
    fn next_with_shares(
        &self,
        types: &[WorkType],
        free_capacity: &FreeCapacity<'_>,
        search: &mut ClaimSearch,
    ) -> Option<ClaimOrderKey> {
        let next_among = |(queue, lanes): (&QueueName, &QueueLanes)| {
            let is_found =
                !lanes.shares.is_empty() && self.is_open(queue) && !self.is_private(queue);
            Some(Reverse((
                is_found.then(|| {
                    self.first_among(queue, lanes, |lane_set| lane_set.first(types, free_capacity))
                })??,
                queue.clone(),
            )))
        };
        let next_of = |queue: &QueueName| next_among((queue, self.queues.get(queue)?));
        if let Some(queues) = &mut search.sharing
            && let Some(Reverse((_, queue))) = queues.pop()
        {
            queues.extend(next_of(&queue));
        }
        let queues = search.sharing.get_or_insert_with(|| {
            if self.queues.len() <= LOOKUP_COST * self.sharing.len() {
                self.queues.iter().filter_map(next_among).collect()
            } else {
                self.sharing.iter().filter_map(next_of).collect()
            }
        });
        queues.peek().map(|Reverse((first, _))| *first)
    }

    /// The first job of a queue that has one of these types and that the worker has free capacity for.
    fn next_in(
        &self,
        queue: &QueueName,
        types: &[WorkType],
        free_capacity: &FreeCapacity<'_>,
    ) -> Option<ClaimOrderKey> {
        self.first_in(queue, |lane_set| lane_set.first(types, free_capacity))
    }

    /// The first job of a queue, for any worker.
    pub(crate) fn head_of(&self, queue: &QueueName) -> Option<ClaimOrderKey> {
        self.first_in(queue, LaneSet::head)
    }

    /// The first job of the share whose turn comes first, even if that share is closed.
    pub(crate) fn head_of_any_share(&self, queue: &QueueName) -> Option<ClaimOrderKey> {
        self.queues.get(queue)?.shares.values().next()?.head()
    }

    /// The first job of a queue, given the first job of each set of lanes. Jobs are ordered by priority, then by the turn of
    /// their share, then by age.
    fn first_in(
        &self,
        queue: &QueueName,
        first: impl Fn(&LaneSet) -> Option<ClaimOrderKey>,
    ) -> Option<ClaimOrderKey> {
        self.first_among(queue, self.queues.get(queue)?, first)
    }

    fn first_among(
        &self,
        queue: &QueueName,
        lanes: &QueueLanes,
        first: impl Fn(&LaneSet) -> Option<ClaimOrderKey>,
    ) -> Option<ClaimOrderKey> {
        let common = first(&lanes.common);
        if lanes.shares.is_empty() {
            return common;
        }
        let shared = first(&lanes.line).and_then(|position| {
            let first = first(lanes.shares.get(&position)?)?;
            Some((position, first))
        });
        let (Some(common), Some(shared)) = (common, shared) else {
            return common.or(shared.map(|(_, first)| first));
        };
        let turn = self.turns.get(&(queue.clone(), common.inverse_priority(), None));
        let position =
            ClaimOrderKey::from_turn(common.inverse_priority(), turn.unwrap_or_default());
        Some((position, common).min(shared).1)
    }

    /// Adds a ready job. Returns `false` if it was already there.
    pub(crate) fn insert(&mut self, job: &Job) -> bool {
        let queue = &job.attributes.queue;
        if let Some(share) = job.share() {
            return self.insert_shared(job, share);
        }
        let lanes = self.queues.get_or_default(queue);
        let (is_new, new_head) = lanes.common.insert(job);
        if let Some((None, Some(_))) = new_head {
            lanes.bytes += job.lane_bytes();
            self.lanes_bytes += job.lane_bytes();
        }
        if let Some(new_head) = new_head.filter(|_| self.has_published_heads(queue)) {
            self.heads.replace(job.needs(), &job.attributes.work_type, new_head);
        }
        is_new
    }

    fn insert_shared(&mut self, job: &Job, share: &ShareName) -> bool {
        let (queue, inverse_priority) = (&job.attributes.queue, job.rank().inverse_priority());
        let key = (queue.clone(), inverse_priority, Some(share.clone()));
        let turn = self.turns.get(&key).unwrap_or_else(|| self.turns.move_to_back(key));
        let is_in_line = self.has_open_share(job);
        let lanes = self.queues.get_or_default(queue);
        let position = ClaimOrderKey::from_turn(inverse_priority, turn);
        let (is_new, new_head) = lanes.shares.entry(position).or_default().insert(job);
        lanes.jobs_in_line += u64::from(is_new && is_in_line);
        if let Some((None, Some(_))) = new_head {
            if is_in_line {
                lanes.line.replace(job.needs(), &job.attributes.work_type, (None, Some(position)));
            }
            lanes.bytes += job.lane_bytes();
            self.lanes_bytes += job.lane_bytes();
        }
        if !self.sharing.contains(queue) {
            let was_shown = self.has_published_heads(queue);
            self.sharing.insert(queue.clone());
            self.set_heads_published(queue, was_shown);
        }
        is_new
    }

    pub(crate) fn remove(&mut self, job: &Job) {
        let queue = &job.attributes.queue;
        if !self.reservations.is_empty() {
            self.reservations.end_of(queue, job.number);
        }
        let is_last = if let Some(share) = job.share() {
            self.remove_shared(job, share);
            self.queues.get(queue).is_some_and(QueueLanes::is_empty)
        } else {
            let Some(lanes) = self.queues.get_mut(queue) else { return };
            let new_head = lanes.common.remove(job);
            if let Some((Some(_), None)) = new_head {
                lanes.bytes -= job.lane_bytes();
                self.lanes_bytes -= job.lane_bytes();
            }
            let is_last = lanes.is_empty();
            if let Some(new_head) = new_head.filter(|_| self.has_published_heads(queue)) {
                self.heads.replace(job.needs(), &job.attributes.work_type, new_head);
            }
            is_last
        };
        if is_last {
            self.queues.remove(queue);
        }
    }

    fn remove_shared(&mut self, job: &Job, share: &ShareName) {
        let (queue, inverse_priority) = (&job.attributes.queue, job.rank().inverse_priority());
        let key = (queue.clone(), inverse_priority, Some(share.clone()));
        let Some(turn) = self.turns.get(&key) else { return };
        let is_in_line = self.has_open_share(job);
        let Some(lanes) = self.queues.get_mut(queue) else { return };
        let position = ClaimOrderKey::from_turn(inverse_priority, turn);
        let Some(lane) = lanes.shares.get_mut(&position) else { return };
        let before = lane.jobs;
        let new_head = lane.remove(job);
        lanes.jobs_in_line -= u64::from(is_in_line && lane.jobs < before);
        if let Some((Some(_), None)) = new_head {
            if is_in_line {
                lanes.line.leave(job.needs(), &job.attributes.work_type, position, lane);
                if let Some((_, before)) = self.served.get(&position) {
                    lanes.line.replace(
                        job.needs(),
                        &job.attributes.work_type,
                        (Some(*before), None),
                    );
                }
            }
            lanes.bytes -= job.lane_bytes();
            self.lanes_bytes -= job.lane_bytes();
        }
        if !lane.is_empty() {
            return;
        }
        lanes.shares.remove(&position);
        self.turns.remove(&key);
        if lanes.shares.is_empty() {
            let was_shown = self.has_published_heads(queue);
            self.sharing.remove(queue);
            drop(self.turns.take(queue));
            self.set_heads_published(queue, was_shown);
        }
    }

    /// The queues that have ready jobs with shares.
    pub(crate) fn sharing(&self) -> &BTreeSet<QueueName> {
        &self.sharing
    }

    /// The memory of a queue's lanes, bytes.
    pub(crate) fn lanes_bytes_of(&self, queue: &QueueName) -> usize {
        self.queues.get(queue).map_or(0, |lanes| lanes.bytes)
    }

    /// The numbers of a queue's ready jobs without a share, and with an open one.
    pub(crate) fn open_jobs(&self, queue: &QueueName) -> (u64, u64) {
        self.queues.get(queue).map_or((0, 0), |lanes| (lanes.common.jobs, lanes.jobs_in_line))
    }

    /// The first job and the number of ready jobs for each turn of a queue's shares, whether they are open or closed.
    pub(crate) fn shared_jobs(
        &self,
        queue: &QueueName,
    ) -> impl ExactSizeIterator<Item = (Option<ClaimOrderKey>, u64)> {
        let turns = self.queues.get(queue).map(|lanes| lanes.shares.values()).unwrap_or_default();
        turns.map(|lanes| (lanes.head(), lanes.jobs))
    }

    pub(crate) fn has_shares(&self) -> bool {
        !self.sharing.is_empty()
    }

    /// Moves the share of a job that was just granted to the end of the round-robin order, if the queue has shares. Updates only
    /// the rows that a claim for these types reads. [`ReadyJobs::end_claim`] must follow.
    pub(crate) fn record_served(&mut self, job: &Job, types: &[WorkType], has_capacity: bool) {
        let (queue, inverse_priority) = (&job.attributes.queue, job.rank().inverse_priority());
        if !self.sharing.contains(queue) {
            return;
        }
        let key = (queue.clone(), inverse_priority, job.share().cloned());
        if job.share().is_none() {
            self.turns.move_to_back(key);
            return;
        }
        let Some(before) = self.turns.get(&key) else { return };
        let is_in_line = self.has_open_share(job);
        let (before, now) = (
            ClaimOrderKey::from_turn(inverse_priority, before),
            ClaimOrderKey::from_turn(inverse_priority, self.turns.move_to_back(key)),
        );
        let Some(lanes) = self.queues.get_mut(queue) else { return };
        if let Some(lane_set) = lanes.shares.remove(&before) {
            if is_in_line {
                lanes.line.move_for_claim(
                    &lane_set,
                    types,
                    has_capacity,
                    (Some(before), Some(now)),
                );
                let first = self.served.remove(&before).unwrap_or_else(|| (queue.clone(), before));
                self.served.insert(now, first);
            }
            lanes.shares.insert(now, lane_set);
        }
    }

    /// Gives all lanes of the shares that a claim has served their new positions. Costs one step per lane of these shares.
    #[inline]
    pub(crate) fn end_claim(&mut self) {
        while let Some((now, (queue, before))) = self.served.pop_first() {
            if let Some(lanes) = self.queues.get_mut(&queue)
                && let Some(lane_set) = lanes.shares.get(&now)
            {
                lanes.line.move_all(lane_set, (Some(before), Some(now)));
            }
        }
    }

    pub(crate) fn is_share_open(&self, share: &Share) -> bool {
        !self.closed_shares.contains(share)
    }

    /// Whether the job has no share, or an open one.
    pub(crate) fn has_open_share(&self, job: &Job) -> bool {
        self.closed_shares.is_empty()
            || job.share_in_queue().is_none_or(|share| self.is_share_open(&share))
    }

    /// The closed shares from this one on, by queue and name.
    pub(crate) fn closed_shares_from(&self, first: Bound<Share>) -> impl Iterator<Item = &Share> {
        self.closed_shares.range((first, Bound::Unbounded))
    }

    pub(crate) fn closed_shares_len(&self) -> usize {
        self.closed_shares.len()
    }

    /// Opens or closes a share for claims. Returns whether that changed anything; then it costs one step per lane of the share.
    pub(crate) fn set_share_open(&mut self, share: &Share, is_open: bool) -> bool {
        let closed = &mut self.closed_shares;
        let has_changed = if is_open { closed.remove(share) } else { closed.insert(share.clone()) };
        if has_changed && let Some(lanes) = self.queues.get_mut(&share.0) {
            let QueueLanes { shares, line, jobs_in_line: jobs, .. } = lanes;
            for (position, lane_set) in positions_of(share, shares, &self.turns) {
                *jobs = if is_open { *jobs + lane_set.jobs } else { *jobs - lane_set.jobs };
                if let Some((_, before)) = self.served.remove(&position) {
                    line.move_all(lane_set, (Some(before), Some(position)));
                }
                let new_head =
                    if is_open { (None, Some(position)) } else { (Some(position), None) };
                for (needs, work_type, _) in lane_set.heads() {
                    line.replace(needs, work_type, new_head);
                }
            }
        }
        has_changed
    }

    /// Whether a ready job has the queue, share, type and needs of this job. Checks at most `limit` lanes.
    pub(crate) fn has_job_like(&self, job: &Job, limit: usize) -> bool {
        let Some(lanes) = self.queues.get(&job.attributes.queue) else { return false };
        let share = job.share_in_queue();
        let shared = share
            .iter()
            .flat_map(|share_lanes| positions_of(share_lanes, &lanes.shares, &self.turns));
        let common = share.is_none().then(|| lanes.common.heads()).into_iter().flatten();
        let mut heads = shared.flat_map(|(_, lane_set)| lane_set.heads()).chain(common).take(limit);
        heads.any(|(needs, work_type, _)| {
            needs == job.needs() && *work_type == job.attributes.work_type
        })
    }

    /// The first jobs of the lanes with this job's queue, type and needs, and a lower priority. Checks at most `limit` lanes.
    pub(crate) fn heads_behind(
        &self,
        job: &Job,
        limit: usize,
    ) -> impl Iterator<Item = ClaimOrderKey> {
        let heads = self.queues.get(&job.attributes.queue).into_iter().flat_map(|lanes| {
            lanes
                .common
                .heads()
                .chain(lanes.shares.values().rev().flat_map(|lane_set| lane_set.heads()))
        });
        heads
            .take(limit)
            .filter(move |(needs, work_type, _)| {
                *needs == job.needs() && **work_type == job.attributes.work_type
            })
            .filter_map(|(_, _, head)| head)
            .filter(move |head| head.inverse_priority() > job.rank().inverse_priority())
    }

    /// The first job of each lane of a share.
    pub(crate) fn heads_of_share<'ready>(
        &'ready self,
        share: &'ready Share,
    ) -> impl Iterator<Item = ClaimOrderKey> {
        let lanes = self.queues.get(&share.0).into_iter();
        let positions =
            lanes.flat_map(move |lanes| positions_of(share, &lanes.shares, &self.turns));
        positions.flat_map(|(_, lane_set)| lane_set.heads()).filter_map(|(_, _, head)| head)
    }

    pub(crate) fn turns(&self) -> &ShareRoundRobin {
        &self.turns
    }

    /// Restores the turn of a share from a snapshot.
    pub(crate) fn remember_turn(&mut self, key: ShareKey, turn: u64) {
        self.turns.set(key, turn);
    }

    /// Restores the next turn from a snapshot.
    pub(crate) fn set_next_turn(&mut self, next: u64) {
        self.turns.next = next;
    }

    /// Copies the parts of another index that can't be derived from the jobs.
    pub(crate) fn copy_underived_parts(&mut self, other: &Self) {
        self.turns.clone_from(&other.turns);
        self.reservations.clone_from(&other.reservations);
    }

    pub(crate) fn is_open(&self, queue: &QueueName) -> bool {
        !self.closed.contains(queue)
    }

    /// Whether only claims that name the queue get its jobs.
    pub(crate) fn is_private(&self, queue: &QueueName) -> bool {
        self.private.contains(queue)
    }

    /// Whether the heads of the queue's lanes are in [`ReadyJobs::heads`].
    fn has_published_heads(&self, queue: &QueueName) -> bool {
        self.is_open(queue) && !self.is_private(queue) && !self.sharing.contains(queue)
    }

    /// Opens or closes a queue for claims. Costs one step per lane of the queue, or nothing if the queue already is open or
    /// closed.
    pub(crate) fn set_open(&mut self, queue: &QueueName, is_open: bool) {
        let was_shown = self.has_published_heads(queue);
        let has_changed =
            if is_open { self.closed.remove(queue) } else { self.closed.insert(queue.clone()) };
        if has_changed {
            self.set_heads_published(queue, was_shown);
            self.reservations.release_worker(queue);
        }
    }

    /// Makes a queue private or public. Costs one step per lane of the queue.
    pub(crate) fn set_private(&mut self, queue: &QueueName, is_private: bool) {
        let was_shown = self.has_published_heads(queue);
        if is_private {
            self.private.insert(queue.clone());
        } else {
            self.private.remove(queue);
        }
        self.set_heads_published(queue, was_shown);
    }

    /// Adds the heads of a queue's lanes to [`ReadyJobs::heads`], or removes them, if the queue's visibility has changed.
    fn set_heads_published(&mut self, queue: &QueueName, was_shown: bool) {
        let is_shown = self.has_published_heads(queue);
        let Some(lanes) = self.queues.get(queue).filter(|_| is_shown != was_shown) else { return };
        for (needs, work_type, head) in lanes.common.heads() {
            let new_head = if is_shown { (None, head) } else { (head, None) };
            self.heads.replace(needs, work_type, new_head);
        }
    }

    pub(crate) fn has_jobs(&self, queue: &QueueName) -> bool {
        self.queues.contains_key(queue)
    }

    /// The types of the ready jobs of a queue. `None` if the types alone don't determine which claims can get the jobs.
    pub(crate) fn kinds(&self, queue: &QueueName) -> Option<impl Iterator<Item = &WorkType>> {
        let is_plain = !self.is_private(queue) && !self.sharing.contains(queue);
        let kinds = self.queues.get(queue).filter(|_| is_plain).map(|lanes| lanes.common.kinds());
        match kinds {
            Some(None) => None,
            Some(kinds) => Some(kinds.into_iter().flatten()),
            None => is_plain.then(|| None.into_iter().flatten()),
        }
    }

    /// Removes all lanes of a queue at once. Each step of the returned iterator frees a small piece of them.
    pub(crate) fn take(&mut self, queue: &QueueName) -> impl Iterator<Item = ()> + use<> {
        let lanes = self.queues.remove(queue).unwrap_or_default();
        self.lanes_bytes -= lanes.bytes;
        if self.has_published_heads(queue) {
            for (needs, work_type, head) in lanes.common.heads() {
                self.heads.replace(needs, work_type, (head, None));
            }
        }
        self.sharing.remove(queue);
        self.reservations.forget(queue);
        let shares = lanes.shares.into_values().map(|lane_set| *lane_set);
        let lanes =
            [lanes.common, lanes.line].into_iter().chain(shares).flat_map(LaneSet::into_lanes);
        let words = lanes.flat_map(|mut lane| iter::from_fn(move || lane.pop_word().then_some(())));
        words.chain(self.turns.take(queue))
    }
}

/// The positions of a share among the `shares` of its queue, with their lanes. Costs one lookup for each priority in use.
fn positions_of<'ready>(
    (queue, share): &'ready Share,
    shares: &'ready BTreeMap<ClaimOrderKey, Box<LaneSet>>,
    turns: &'ready ShareRoundRobin,
) -> impl Iterator<Item = (ClaimOrderKey, &'ready LaneSet)> {
    let from = |inverse_priority| {
        Some(
            shares
                .range(ClaimOrderKey::from_turn(inverse_priority, 0)..)
                .next()?
                .0
                .inverse_priority(),
        )
    };
    iter::successors(from(0), move |inverse_priority| from(inverse_priority + 1)).filter_map(
        move |inverse_priority| {
            let turn = turns.get(&(queue.clone(), inverse_priority, Some(share.clone())))?;
            let position = ClaimOrderKey::from_turn(inverse_priority, turn);
            Some((position, &**shares.get(&position)?))
        },
    )
}

impl QueueLanes {
    fn is_empty(&self) -> bool {
        self.common.is_empty() && self.shares.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Capacity,
        state::tests::{Fixture, job_in},
    };

    // Situation: a claim names several queues, and the first ones have no job for it. Claim: the search looks at these queues
    // only once, so that a claim of a thousand jobs doesn't cost a thousand times as much as a claim of one job.
    #[test]
    fn queues_without_a_job_for_a_claim_are_searched_once() {
        let mut fixture = Fixture::new();
        for (id, queue, work_type) in [("1", "a", "other"), ("2", "c", "x"), ("3", "d", "x")] {
            fixture.add(job_in(id, queue, work_type, 50)).unwrap();
        }
        let claim = Claim {
            queues: ["a", "b", "c", "d"].map(|name| QueueName::parse(name).unwrap()).into(),
            work_types: vec![WorkType::parse("x").unwrap()],
            ..fixture.fresh_claim()
        };
        let mut search = ClaimSearch::default();
        let capacity = Capacity::new();
        let free_capacity = FreeCapacity { capacity: &capacity, taken: None };
        assert!(fixture.state.indexes.ready.next(&claim, &free_capacity, &mut search).is_some());
        assert_eq!(search.passed, 2);
        assert_eq!(fixture.claim_with(claim.clone()).len(), 1);
        assert!(fixture.state.indexes.ready.next(&claim, &free_capacity, &mut search).is_some());
        assert_eq!(search.passed, 3);
        fixture.claim_ids(|_| ());
        assert_eq!(fixture.state.indexes.ready.next(&claim, &free_capacity, &mut search), None);
        assert_eq!(search.passed, 4);
    }

    #[test]
    fn taking_a_queue_returns_its_lanes_and_removes_their_heads() {
        let mut fixture = Fixture::new();
        for (id, queue, work_type) in
            [("1", "a", "x"), ("2", "a", "y"), ("3", "a", "x"), ("4", "b", "x")]
        {
            fixture.add(job_in(id, queue, work_type, 50)).unwrap();
        }
        let queue = QueueName::parse("a").unwrap();
        assert_eq!(fixture.state.indexes.ready.take(&queue).count(), 2, "a word of each lane");
        assert_eq!(
            fixture.state.indexes.ready.heads.len(),
            1,
            "only the other queue's head is left"
        );
    }
}
