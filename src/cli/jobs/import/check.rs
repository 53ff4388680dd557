//! Checks every job of a file before the first one is sent.

use std::hash::{BuildHasher as _, RandomState};

use crate::cli::input::{
    job_defaults::JobDefaults,
    job_file::{ImportError, JobReader, ParsedJob},
};

/// A job with its own id, in 16 bytes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NamedJob {
    id_hash: u64,
    line: u32,
    content_hash: u32,
}

/// Fails at the first job that the server would refuse whatever other jobs it has.
pub(super) fn check_all(mut jobs: JobReader, defaults: &JobDefaults) -> Result<(), ImportError> {
    let hasher = RandomState::new();
    let mut named = Vec::new();
    while let Some(ParsedJob { mut job, line, .. }) = jobs.next()? {
        defaults.complete(&mut job).map_err(|reason| ImportError::at(line, reason))?;
        if let Some(id) = &job.work_id {
            let content = (&job.queue, &job.work_type, job.payload.as_ref().map(|it| it.get()));
            named.push(NamedJob {
                id_hash: hasher.hash_one(id),
                line: line.try_into().unwrap_or(u32::MAX),
                content_hash: (hasher.hash_one(content) >> 32).try_into().unwrap_or_default(),
            });
        }
    }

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
    use super::*;
    use crate::{cli::input::job_file::tests::jobs_in, wire::AddRequest};

    #[test]
    fn an_id_may_repeat_only_with_the_same_job() {
        let check = |text| check_all(jobs_in(text), &JobDefaults::default());

        assert!(check("work_id,n\na,1\nb,2\na,1\n").is_ok());
        let error = check("work_id,n\na,1\nb,2\na,3\n").unwrap_err().to_string();
        assert_eq!(error, "line 4: has the same `work_id` as line 2, but is another job");
    }

    #[test]
    fn a_job_is_checked_together_with_the_flags() {
        let job = AddRequest { delay_ms: Some(5000), ..AddRequest::default() };
        let defaults = JobDefaults { job, retry_for: None };

        let error = check_all(jobs_in("{}\n{\"expires_in_ms\": 1000}"), &defaults).unwrap_err();
        assert!(error.to_string().starts_with("line 2: `expires_in_ms` ends before"), "{error}");
    }
}
