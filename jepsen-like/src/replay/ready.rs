//! The jobs that are certainly ready, in the order of claims.

use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BTreeSet},
};

use super::groups::AddRevisionRange;

/// A job's position in claim order: higher priority first, then older first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClaimOrderKey {
    priority: Reverse<u64>,
    added_by: u64,
    pub(super) job: u32,
}

impl ClaimOrderKey {
    pub(super) fn new(priority: u64, added: AddRevisionRange, job: u32) -> Self {
        Self { priority: Reverse(priority), added_by: added.by, job }
    }

    /// The order of two jobs with different priorities.
    pub(super) fn by_priority(&self, priority: u64) -> Ordering {
        self.priority.cmp(&Reverse(priority))
    }

    /// Whether it certainly comes before a job with this priority that was added then.
    pub(super) fn is_before(&self, priority: u64, added: AddRevisionRange) -> bool {
        let is_older = self.priority == Reverse(priority) && self.added_by <= added.after;
        self.priority < Reverse(priority) || is_older
    }
}

/// A class of jobs: a claim accepts either all of them or none. Names are numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JobClass {
    /// `None`: the history does not say.
    pub(super) queue: Option<u32>,
    pub(super) work_type: u32,
    pub(super) needs: PlacementNeeds,
    /// The share that decides their turn.
    pub(super) share: Option<u32>,
}

/// The needs of a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PlacementNeeds {
    /// The required zone.
    pub(super) zone: Option<u32>,
    /// The required cores.
    pub(super) cores: u64,
}

/// The ready jobs, by class.
#[derive(Debug, Default)]
pub(super) struct ReadyJobs(BTreeMap<JobClass, BTreeSet<ClaimOrderKey>>);

impl ReadyJobs {
    pub(super) fn insert(&mut self, lane: JobClass, rank: ClaimOrderKey) {
        self.0.entry(lane).or_default().insert(rank);
    }

    pub(super) fn remove(&mut self, lane: JobClass, rank: ClaimOrderKey) {
        if let Some(ranks) = self.0.get_mut(&lane) {
            ranks.remove(&rank);
        }
    }

    /// The first two of each lane: one of them is another than the job that is asked about.
    pub(super) fn heads(&self) -> impl Iterator<Item = (JobClass, ClaimOrderKey)> {
        self.0.iter().flat_map(|(lane, ranks)| ranks.iter().take(2).map(|rank| (*lane, *rank)))
    }

    /// Like `heads`, for one queue.
    pub(super) fn heads_of(&self, queue: u32) -> impl Iterator<Item = (JobClass, ClaimOrderKey)> {
        let first = JobClass {
            queue: Some(queue),
            work_type: 0,
            needs: PlacementNeeds::default(),
            share: None,
        };
        let lanes = self.0.range(first..).take_while(move |(lane, _)| lane.queue == Some(queue));
        lanes.flat_map(|(lane, ranks)| ranks.iter().take(2).map(|rank| (*lane, *rank)))
    }
}
