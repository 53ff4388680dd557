//! S36: after the cancel of a leased job, its group and its dependents wait until its worker reports or its lease ends.
//!
//! The attempt log shows the attempts that a cancel or a purge has ended. No later grant of the group or of a dependent may be
//! returned before the worker has sent a `complete`, `fail` or `release`, unless the lease may be over, less 200 ppm and 100 ms.
//!
//! A report counts from its invocation, whatever its outcome. A grant without a response proves nothing. Cancelled jobs with
//! `run_max_ms` are skipped. So are dependents with `depends_min`, and dependencies where one of the two jobs was retried.

use std::collections::BTreeMap;

use super::{
    CheckerResult, Promise,
    leases::{JobTerms, Lease, LeaseHistory},
    verdict::CheckerResultBuilder,
};
use crate::{
    bounds::ms,
    final_read::{AttemptOutcome, JobView},
};

/// Judges the cancelled attempts from this token on. Returns `None` if there is none.
pub(super) fn judge(
    history: &LeaseHistory,
    jobs: &[(&JobView, &JobTerms)],
    first_token: u64,
) -> Option<CheckerResult> {
    let attempts = jobs.iter().filter(|(_, terms)| !terms.has_run_max);
    let attempts = attempts.flat_map(|(log, _)| &log.attempts);
    let mut cancelled: Vec<u64> = attempts
        .filter(|attempt| attempt.end == Some(AttemptOutcome::Cancelled))
        .map(|attempt| attempt.token)
        .collect();
    cancelled.sort_unstable();

    let mut finding = CheckerResultBuilder::default();
    // The last cancelled run of each group, and of each job.
    let mut by_group: BTreeMap<&str, &Lease> = BTreeMap::new();
    let mut by_job: BTreeMap<&str, &Lease> = BTreeMap::new();
    for (token, lease) in history.leases.range(first_token..) {
        let Some(terms) = history.jobs.get(&lease.job) else { continue };
        let group = terms.group.as_deref();
        if let Some(run) = group.and_then(|group| by_group.remove(group)) {
            finding.counts.add("followers");
            judge_grant(run, lease, &mut finding);
        }
        let dependencies = terms.depends_on.iter().filter(|_| !terms.is_restarted);
        for run in dependencies.filter_map(|id| by_job.get(id.as_str())) {
            finding.counts.add("dependents");
            judge_grant(run, lease, &mut finding);
        }

        if cancelled.binary_search(token).is_ok() {
            finding.counts.add("cancelled_runs");
            by_group.extend(group.map(|group| (group, lease)));
            if !terms.is_restarted {
                by_job.insert(&lease.job, lease);
            }
        }
    }

    let is_tested = finding.counts.get("cancelled_runs") > 0;
    is_tested.then(|| finding.close(Promise::S36, None))
}

fn judge_grant(run: &Lease, next: &Lease, finding: &mut CheckerResultBuilder) {
    let earliest = run.earliest_end(0).min(run.reported_t.unwrap_or(u64::MAX));
    if next.granted.t < earliest {
        let early_ms = ms(earliest - next.granted.t);
        let sentence = format!(
            "{} was handed out while the cancelled {} could run for {early_ms} ms more",
            next.job, run.job
        );
        finding.violate(&[&run.asked, &run.granted, &next.granted], sentence);
    }
}
