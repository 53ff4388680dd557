//! Finished jobs that have left the state, for callers that archive them. The rules never read them again.

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
};

use crate::{
    ClockMs, Job, JobView, State,
    model::{
        job::{Attempt, Phase},
        tags::Tags,
    },
};

/// The jobs that left the state with an entry. Their tombstones are replicated, so these copies don't count when
/// replicas compare their states: all values are equal and hash to nothing.
#[derive(Debug, Clone, Default)]
pub struct RemovedJobs(pub Vec<Arc<Job>>);

impl PartialEq for RemovedJobs {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for RemovedJobs {}

impl Hash for RemovedJobs {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// The parts of a job that can be read without its state.
impl Job {
    /// The end of the job's retention on the cluster clock; `None` if the job hasn't finished. Jobs leave the state
    /// in this order, then in the order of their numbers, except for dead letters, which may stay.
    pub fn retained_until(&self) -> Option<ClockMs> {
        match self.phase {
            Phase::Ended(ending) => Some(ending.retained_until()),
            _ => None,
        }
    }

    /// Returns the whole job as it was when it left the state. A finished job has no lease, so the view doesn't
    /// depend on the clock.
    pub fn view(&self) -> JobView {
        State::view_at(ClockMs::default(), self)
    }

    /// The size of everything that clients and workers wrote into the job, bytes. This is most of the job's memory.
    pub fn content_bytes(&self) -> usize {
        let errors: usize = self.attempts.iter().map(error_bytes).sum();
        if self.optional_fields.is_none() {
            return self.payload.len() + errors;
        }
        let tags = self.tags().into_iter().flat_map(Tags::iter);
        let tags: usize = tags.map(|(key, value)| key.len() + value.len()).sum();
        let relations = self.relations().into_iter().flat_map(|relations| &relations.depends_on);
        let relations: usize = relations.map(|job| job.as_str().len()).sum();
        let reported = self.output().map_or(0, |report| {
            let parts = [&report.progress, &report.result];
            parts.into_iter().flatten().map(bytes::Bytes::len).sum()
        });
        self.payload.len()
            + tags
            + relations
            + reported
            + errors
            + self.saved().map_or(0, |saved| {
                let workflow = saved.workflow().bytes.total();
                saved.value_bytes + saved.value_name_bytes + saved.wait_name_bytes + workflow
            })
    }
}

fn error_bytes(attempt: &Attempt) -> usize {
    let error = attempt.ended.as_ref().and_then(|ended| ended.error.as_ref());
    error.map_or(0, |error| error.len())
}
