//! The model: the whole queue at one revision, as far as it is certain.

use std::collections::BTreeMap;

use super::{
    count_bounds::JobCountBounds,
    groups::{AddRevisionRange, Group},
    holds::Holds,
    last_grants::LastGrants,
    pause_state::PauseState,
    ready::{ClaimOrderKey, JobClass, PlacementNeeds, ReadyJobs},
    states::PossibleJobStates,
};

/// The properties that decide the order of claims. Names are numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct JobAttributes {
    /// `None`: the history does not say.
    pub(super) queue: Option<u32>,
    pub(super) work_type: u32,
    pub(super) priority: u64,
    pub(super) group: Option<u32>,
    pub(super) needs: PlacementNeeds,
    pub(super) share: Option<u32>,
}

/// A job, by its number.
#[derive(Debug, Clone, Copy)]
pub(super) struct Job {
    pub(super) traits: JobAttributes,
    pub(super) added: AddRevisionRange,
    /// Whether its queue was ever purged.
    pub(super) is_purged: bool,
    /// Its possible states now.
    pub(super) states: PossibleJobStates,
    /// Since which revision it is certainly ready, while it is.
    pub(super) ready_since: u64,
}

/// The conditions of a claim. An empty list accepts everything.
#[derive(Debug, Clone, Default)]
pub(super) struct ClaimFilter {
    pub(super) queues: Vec<u32>,
    pub(super) work_types: Vec<u32>,
    /// The zones of its worker.
    pub(super) zones: Vec<u32>,
    pub(super) worker: u32,
    /// The cores of its worker for all of its jobs.
    pub(super) cores: u64,
    /// A position in the history before which it didn't take effect.
    pub(super) invoked: u64,
}

impl ClaimFilter {
    /// Whether its worker can take a job with these needs while its other jobs use this many cores.
    pub(super) fn fits(&self, needs: PlacementNeeds, taken: u64) -> bool {
        needs.zone.is_none_or(|zone| self.zones.contains(&zone))
            && (needs.cores == 0 || taken.saturating_add(needs.cores) <= self.cores)
    }
}

/// The model of the whole queue.
#[derive(Debug, Default)]
pub(super) struct QueueModel {
    pub(super) jobs: Vec<Job>,
    ready: ReadyJobs,
    groups: BTreeMap<u32, Group>,
    /// By group: its first job, while that is ready.
    ready_heads: BTreeMap<u32, u32>,
    /// The queues that were ever paused or resumed.
    pause_state: BTreeMap<u32, PauseState>,
    pub(super) all: JobCountBounds,
    /// By queue.
    pub(super) by_name: BTreeMap<Option<u32>, JobCountBounds>,
    /// By type of work.
    pub(super) by_type: BTreeMap<u32, JobCountBounds>,
    /// The revision that it shows.
    pub(super) now: u64,
    pub(super) line: LastGrants,
    pub(super) holds: Holds,
}

impl QueueModel {
    /// A queue with these jobs, none of which exists yet.
    pub(super) fn new(jobs: Vec<Job>) -> Self {
        let mut queue = Self { jobs, ..Self::default() };
        queue.line.has_shares = queue.jobs.iter().any(|job| job.traits.share.is_some());
        for job in &queue.jobs {
            queue.all.add(job.states);
            queue.by_name.entry(job.traits.queue).or_default().add(job.states);
            queue.by_type.entry(job.traits.work_type).or_default().add(job.states);
        }
        queue
    }

    /// From now on a job may be one of these.
    pub(super) fn set_job(&mut self, number: u32, states: PossibleJobStates) {
        let job = &mut self.jobs[number as usize];
        let before = std::mem::replace(&mut job.states, states);
        if before == states {
            return;
        }
        let Job { traits, added, is_purged, .. } = *job;
        let by_name = self.by_name.entry(traits.queue).or_default();
        let by_type = self.by_type.entry(traits.work_type).or_default();
        for tally in [&mut self.all, by_name, by_type] {
            tally.remove(before);
            tally.add(states);
        }
        let Some(group) = traits.group else {
            if before == PossibleJobStates::PENDING {
                self.ready
                    .remove(lane(&traits), ClaimOrderKey::new(traits.priority, added, number));
            } else if states == PossibleJobStates::PENDING {
                job.ready_since = self.now;
                self.ready
                    .insert(lane(&traits), ClaimOrderKey::new(traits.priority, added, number));
            }
            return;
        };
        self.groups.entry(group).or_default().set(number, added, states, is_purged);
        self.set_head(group);
    }

    /// Adds the first job of a group to the ready jobs, or removes it.
    fn set_head(&mut self, group: u32) {
        let is_pending = |job: &u32| self.jobs[*job as usize].states == PossibleJobStates::PENDING;
        let head = self.groups.get(&group).and_then(Group::head).filter(is_pending);
        let before = match head {
            Some(head) => self.ready_heads.insert(group, head),
            None => self.ready_heads.remove(&group),
        };
        if before == head {
            return;
        }
        let place = |number: u32| {
            let Job { traits, added, .. } = self.jobs[number as usize];
            (lane(&traits), ClaimOrderKey::new(traits.priority, added, number))
        };
        if let Some((lane, rank)) = before.map(place) {
            self.ready.remove(lane, rank);
        }
        if let Some((lane, rank)) = head.map(place) {
            self.jobs[rank.job as usize].ready_since = self.now;
            self.ready.insert(lane, rank);
        }
    }

    pub(super) fn set_pause_state(&mut self, queue: u32, pause_state: PauseState) {
        self.pause_state.insert(queue, pause_state);
    }

    /// Whether claims skip this queue.
    pub(super) fn pause_state(&self, queue: u32) -> PauseState {
        self.pause_state.get(&queue).copied().unwrap_or_default()
    }

    /// A job that is certainly ready for a claim and would have been handed out before this one.
    pub(super) fn passed_over(&self, filter: &ClaimFilter, granted: u32) -> Option<u32> {
        let Job { traits, added, .. } = self.jobs[granted as usize];
        let place = |queue| filter.queues.iter().position(|listed| Some(*listed) == queue);
        let comes_first = |(lane, rank): &(JobClass, ClaimOrderKey)| {
            let by_priority = rank.by_priority(traits.priority);
            if !filter.queues.is_empty() && lane.queue != traits.queue {
                place(lane.queue) < place(traits.queue)
            } else if !self.line.has_shares || by_priority.is_ne() || lane.share == traits.share {
                rank.is_before(traits.priority, added)
            } else {
                let since = self.jobs[rank.job as usize].ready_since;
                lane.queue == traits.queue && self.line.goes_first(lane.share, &traits, since)
            }
        };
        self.ready_for(filter).find(comes_first).map(|(_, rank)| rank.job)
    }

    /// The jobs that are certainly ready for a claim: the first two of each queue and kind.
    pub(super) fn ready_for<'a>(
        &'a self,
        filter: &'a ClaimFilter,
    ) -> impl Iterator<Item = (JobClass, ClaimOrderKey)> + 'a {
        let taken = self.taken_at_most(filter.worker);
        let is_open = |lane: &JobClass| match lane.queue {
            Some(queue) => self.pause_state(queue) == PauseState::Open,
            None => self.pause_state.is_empty(),
        };
        let everywhere = filter.queues.is_empty().then(|| self.ready.heads());
        let listed = filter.queues.iter().flat_map(|queue| self.ready.heads_of(*queue));
        everywhere.into_iter().flatten().chain(listed).filter(move |(lane, rank)| {
            let is_wanted =
                filter.work_types.is_empty() || filter.work_types.contains(&lane.work_type);
            let group = self.jobs[rank.job as usize].traits.group;
            let may_be_held = self.holds.may_skip((rank.job, group), filter.invoked);
            is_wanted && filter.fits(lane.needs, taken) && is_open(lane) && !may_be_held
        })
    }

    /// Whether a claim's worker certainly can't run a job.
    pub(super) fn lacks_needs(&self, filter: &ClaimFilter, job: u32) -> bool {
        let is_leased = |job: &Job| job.states.is(PossibleJobStates::LEASED);
        let taken = self.taken(filter.worker, is_leased);
        !filter.fits(self.jobs[job as usize].traits.needs, taken)
    }

    /// The greatest number of cores that a worker's jobs may use. Jobs cancelled by a purge keep theirs until they are
    /// removed.
    fn taken_at_most(&self, worker: u32) -> u64 {
        if self.line.is_unclear {
            return u64::MAX;
        }
        self.taken(worker, |job| {
            job.states.may_be(PossibleJobStates::LEASED)
                || job.is_purged && job.states.may_be(PossibleJobStates::CANCELLED)
        })
    }

    fn taken(&self, worker: u32, counts: impl Fn(&Job) -> bool) -> u64 {
        let held = self.line.held.get(&worker).into_iter().flatten();
        let held = held.map(|job| &self.jobs[*job as usize]).filter(|job| counts(job));
        held.map(|job| job.traits.needs.cores).sum()
    }

    /// A job is granted to a worker at this revision.
    pub(super) fn note_grant(&mut self, job: u32, worker: Option<u32>, rev: u64) {
        self.line.note_grant(job, &self.jobs[job as usize].traits, worker, rev);
    }

    /// The group of a job.
    pub(super) fn group_of(&self, job: u32) -> Option<&Group> {
        self.groups.get(&self.jobs[job as usize].traits.group?)
    }
}

fn lane(traits: &JobAttributes) -> JobClass {
    let JobAttributes { queue, work_type, needs, share, .. } = *traits;
    JobClass { queue, work_type, needs, share }
}
