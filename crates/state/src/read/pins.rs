//! Finds the job whose finished dependencies or children take the most space. Eviction spares these.

use std::collections::BTreeSet;

use crate::{
    Job, JobId, JobState, State, read::weight::EstimateFootprint, state::FoundJobOrTombstone,
};

/// How many jobs are compared.
const JOBS_MAX: usize = 200;
/// About how many dependencies are looked up to compare them. Each takes a few microseconds.
const LOOKUPS_MAX: usize = 4_000;

/// The finished jobs whose results stay in the state because one job needs them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PinnedJobs {
    /// The job that needs them.
    pub dependent: JobId,
    /// Whether they are its children, whose results are evicted as a last resort. Otherwise they are its dependencies.
    pub are_children: bool,
    /// Whether the job has failed. Only a parent or a batch keeps anything then.
    pub has_failed: bool,
    /// Their number.
    pub count: u64,
    /// Their memory, bytes. They take about as much in a snapshot.
    pub memory_bytes: u64,
    /// Their payloads that are stored outside the state, bytes.
    pub stored_bytes: u64,
}

impl PinnedJobs {
    /// Their size with the stored payloads.
    pub fn bytes(&self) -> u64 {
        self.memory_bytes + self.stored_bytes
    }
}

impl State {
    /// The pins of the job that pins the most bytes, as far as a bounded search finds it.
    pub fn largest_pins(&self) -> Option<PinnedJobs> {
        self.largest_dependencies()
            .into_iter()
            .chain(self.largest_set())
            .max_by_key(PinnedJobs::bytes)
    }

    fn largest_set(&self) -> Option<PinnedJobs> {
        let sets = self.indexes.children.large.iter().take(LOOKUPS_MAX);
        let sets = sets.filter_map(|id| Some((self.jobs.get(id.parent)?, self.child_set(*id)?)));
        let stays = |job: &Job| !job.state().is_terminal() || job.state() == JobState::Failed;
        let sets = sets.filter(|(job, set)| stays(job) && !set.is_dropped());
        let (parent, set) = sets.max_by_key(|(_, set)| set.finished_bytes())?;
        Some(PinnedJobs {
            dependent: parent.id.clone(),
            are_children: true,
            has_failed: parent.state() == JobState::Failed,
            count: (set.completed_rows + set.counts.unsuccessful()).into(),
            memory_bytes: set.finished_bytes(),
            stored_bytes: 0,
        })
    }

    /// Compares the jobs with the most dependencies, by evenly spaced samples if they have very many in all. The numbers that it
    /// returns are exact.
    fn largest_dependencies(&self) -> Option<PinnedJobs> {
        let widest = self.indexes.dependent_counts.widest().take(JOBS_MAX);
        let jobs: Vec<_> = widest.map(|number| self.job_by_number(number)).collect();
        let dependencies: usize = jobs.iter().map(|job| job.depends_on().len()).sum();
        let stride = dependencies.div_ceil(LOOKUPS_MAX);
        let largest = jobs.into_iter().max_by_key(|job| self.pins_of(job, stride).bytes())?;
        Some(self.pins_of(&largest, 1)).filter(|pins| pins.count > 0)
    }

    /// Sums every `stride`th dependency of a job. Failed jobs don't count, because they stay anyway.
    fn pins_of(&self, job: &Job, stride: usize) -> PinnedJobs {
        let mut pins = PinnedJobs {
            dependent: job.id.clone(),
            are_children: false,
            has_failed: false,
            count: 0,
            memory_bytes: 0,
            stored_bytes: 0,
        };
        for id in job.depends_on().iter().step_by(stride).collect::<BTreeSet<_>>() {
            if let Some(FoundJobOrTombstone::Job(other)) = self.find(id)
                && other.state().is_terminal()
                && other.state() != JobState::Failed
            {
                pins.count += 1;
                pins.memory_bytes += other.weigh().memory as u64;
                pins.stored_bytes += other.stored_bytes();
            }
        }
        pins
    }
}
