//! The flags of `queue add` as defaults for the jobs of a file.

use state::COST_TAG;
use wire::AddRequest;

use super::job_file::IF_DATA;

/// The values for jobs that don't have their own.
#[derive(Clone, Default)]
pub(crate) struct JobDefaults {
    pub(crate) job: AddRequest,
    /// How long a job is retried, which depends on its own backoff.
    pub(crate) retry_for: Option<std::time::Duration>,
}

impl JobDefaults {
    /// The length of the defaults as JSON, apart from those for the queue.
    pub(crate) fn option_bytes(&self) -> usize {
        let options = AddRequest { queue: None, private: None, payload: None, ..self.job.clone() };
        serde_json::to_vec(&options).map_or(0, |bytes| bytes.len() - "{}".len())
    }

    /// Fills in the values that the job lacks.
    pub(crate) fn apply(&self, job: &mut AddRequest) {
        let all = &self.job;
        macro_rules! fill {
            ($($field:ident)*) => { $(job.$field = job.$field.take().or_else(|| all.$field.clone());)* };
        }
        if job.run_at_ms.is_none() && job.delay_ms.is_none() {
            fill!(delay_ms run_at_ms);
        }
        if job.max_attempts.is_none() {
            if let Some((duration, backoff)) = self.retry_for.zip(job.backoff) {
                let attempts = backoff.attempts_within(duration);
                job.max_attempts = attempts.or(Some(state::MAX_ATTEMPTS_MAX));
            }
            fill!(max_attempts backoff);
        }
        if job.depends_on.is_empty() {
            job.depends_on.clone_from(&all.depends_on);
            fill!(depends_min);
        }
        // An exported job has its cost as a tag.
        if !job.tags.contains_key(COST_TAG) {
            fill!(cost);
        }
        fill!(payload queue work_type priority lease_ms expires_in_ms group run_max_ms share private);
        for (name, need) in &all.needs {
            job.needs.entry(name.clone()).or_insert_with(|| need.clone());
        }
        for (key, value) in &all.tags {
            job.tags.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }

    /// Fills in the values that the job lacks, and checks that they fit its own.
    pub(crate) fn complete(&self, job: &mut AddRequest) -> Result<(), String> {
        self.check_queue(job)?;
        self.complete_in_any_queue(job)
    }

    /// The same for a job that may name another queue than the command.
    pub(crate) fn complete_in_any_queue(&self, job: &mut AddRequest) -> Result<(), String> {
        self.apply(job);
        job.check_expiry(job.delay_ms.unwrap_or(0)).map_err(|error| error.error)
    }

    /// Fails if a job names another queue than the command, because its field `queue` may be data.
    pub(crate) fn check_queue(&self, job: &AddRequest) -> Result<(), String> {
        match (&job.queue, &self.job.queue) {
            (Some(own), Some(named)) if own != named => Err(format!(
                "its `queue` is {own}, but the command names {named}. To use each job's own queue, name none. {IF_DATA}"
            )),
            _ => Ok(()),
        }
    }
}
