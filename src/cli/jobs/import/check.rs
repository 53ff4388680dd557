//! Checks every job of a file before the first one is sent.

use std::{
    hash::{BuildHasher as _, RandomState},
    num::NonZero,
    sync::{Mutex, PoisonError},
    thread,
};

use crate::cli::input::{
    job_defaults::JobDefaults,
    job_file::{ImportError, JobReader, ParsedJob, RawJob},
};

/// The most threads that check a file. They take turns at reading it, so many more would only wait.
const THREADS_MAX: usize = 4;
/// How much text a thread takes at once, bytes.
const CHUNK_BYTES: usize = 32 << 10;

/// A job with its own id, in 16 bytes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NamedJob {
    id_hash: u64,
    line: u32,
    content_hash: u32,
}

/// What the threads of a check share.
struct Check {
    jobs: JobReader,
    /// The position of the last job that was read. A line can have several jobs.
    position: u64,
    named: Vec<NamedJob>,
    /// The errors, each with the position of its job.
    errors: Vec<(u64, ImportError)>,
}

impl Check {
    /// Returns the next jobs with their positions; none at the end, or after an error.
    fn next_chunk(&mut self) -> Vec<(u64, RawJob)> {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES && self.errors.is_empty() {
            self.position += 1;
            match self.jobs.next_raw() {
                Ok(Some(job)) => {
                    bytes += job.bytes();
                    chunk.push((self.position, job));
                }
                Ok(None) => break,
                Err(error) => self.errors.push((self.position, error)),
            }
        }
        chunk
    }
}

/// Fails at the first job that the server would refuse whatever other jobs it has.
pub(super) fn check_all(jobs: JobReader, defaults: &JobDefaults) -> Result<(), ImportError> {
    let check = Mutex::new(Check { jobs, position: 0, named: Vec::new(), errors: Vec::new() });
    let hasher = RandomState::new();
    let work = || check_chunks(&check, defaults, &hasher);
    let threads = thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX);
    thread::scope(|scope| {
        for _ in 1..threads {
            // If a thread can't start, the others do its work.
            drop(thread::Builder::new().spawn_scoped(scope, work));
        }
        work();
    });

    let Check { named, errors, .. } = check.into_inner().unwrap_or_else(PoisonError::into_inner);
    match errors.into_iter().min_by_key(|(position, _)| *position) {
        Some((_, error)) => Err(error),
        None => check_ids(named),
    }
}

/// Checks each chunk up to its own first error, even if another thread has found one, because that may be a later one.
fn check_chunks(check: &Mutex<Check>, defaults: &JobDefaults, hasher: &RandomState) {
    let lock = || check.lock().unwrap_or_else(PoisonError::into_inner);
    let mut named = Vec::new();
    loop {
        let mut shared = lock();
        shared.named.append(&mut named);
        let chunk = shared.next_chunk();
        drop(shared);
        if chunk.is_empty() {
            return;
        }

        for (position, job) in &chunk {
            match check_job(job, defaults, hasher) {
                Ok(job) => named.extend(job),
                Err(error) => return lock().errors.push((*position, error)),
            }
        }
    }
}

/// Returns `None` for a valid job without an id of its own.
fn check_job(
    job: &RawJob,
    defaults: &JobDefaults,
    hasher: &RandomState,
) -> Result<Option<NamedJob>, ImportError> {
    let ParsedJob { mut job, line, .. } = job.parse()?;
    defaults.complete(&mut job).map_err(|reason| ImportError::at(line, reason))?;

    let Some(id) = &job.work_id else { return Ok(None) };
    let content = (&job.queue, &job.work_type, job.payload.as_ref().map(|payload| payload.get()));
    Ok(Some(NamedJob {
        id_hash: hasher.hash_one(id),
        line: line.try_into().unwrap_or(u32::MAX),
        content_hash: (hasher.hash_one(content) >> 32).try_into().unwrap_or_default(),
    }))
}

/// Fails at the first job that has the id of another job.
fn check_ids(mut named: Vec<NamedJob>) -> Result<(), ImportError> {
    named.sort_unstable();
    let differ = |[one, other]: &&[NamedJob; 2]| {
        one.id_hash == other.id_hash && one.content_hash != other.content_hash
    };
    match named.array_windows().filter(differ).min_by_key(|[_, later]| later.line) {
        Some([earlier, later]) => {
            let reason =
                format!("has the same `work_id` as line {}, but is another job", earlier.line);
            Err(ImportError::at(later.line.into(), reason))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use wire::AddRequest;

    use super::*;
    use crate::cli::input::job_file::tests::jobs_in;

    #[test]
    fn an_id_may_repeat_only_with_the_same_job() {
        let check = |text| check_all(jobs_in(text), &JobDefaults::default());

        assert!(check("work_id,n\na,1\nb,2\na,1\n").is_ok());
        let error = check("work_id,n\na,1\nb,2\na,3\n").unwrap_err().to_string();
        assert_eq!(error, "line 4: has the same `work_id` as line 2, but is another job");
    }

    #[test]
    fn the_first_error_is_reported_even_if_a_later_one_is_found_sooner() {
        // The first error ends a chunk, and the later one begins the next chunk, in the same line.
        let first = r#"{"priority":101}"#;
        let valid = "{}".repeat((CHUNK_BYTES - first.len()) / 2);
        for later in [r#"{"max_attempts":0}"#, "not JSON"] {
            let jobs = jobs_in(&format!("{valid}{first}{later}"));
            let error = check_all(jobs, &JobDefaults::default()).unwrap_err().to_string();
            assert!(error.starts_with("line 1: `priority` must be"), "{error}");
        }
    }

    #[test]
    fn ids_are_compared_across_chunks() {
        let between = "{}\n".repeat(CHUNK_BYTES);
        let text = [r#"{"work_id":"a","n":1}"#, &between, r#"{"work_id":"a","n":2}"#].concat();

        let error = check_all(jobs_in(&text), &JobDefaults::default()).unwrap_err().to_string();
        assert!(error.contains("has the same `work_id` as line 1,"), "{error}");
    }

    #[test]
    fn a_job_is_checked_together_with_the_flags() {
        let job = AddRequest { delay_ms: Some(5000), ..AddRequest::default() };
        let defaults = JobDefaults { job, retry_for: None };

        let error = check_all(jobs_in("{}\n{\"expires_in_ms\": 1000}"), &defaults).unwrap_err();
        assert!(error.to_string().starts_with("line 2: `expires_in_ms` ends before"), "{error}");
    }
}
