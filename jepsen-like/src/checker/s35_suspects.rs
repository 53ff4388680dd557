//! S35: after two lost attempts in a row a job backs off, and a worker never holds two such jobs (suspects).
//!
//! The attempt log shows the losses: `expired` or `worker_down`. The next grant must not be returned before the second lost
//! lease and the shortest backoff are over, less 200 ppm and 100 ms. A worker held two suspects if a call under the older
//! lease succeeded that it sent after it had got the newer one.
//!
//! A grant without a response proves nothing. Jobs that were retried or have `run_max_ms` are skipped, and so are attempts
//! that ended in a shortage. A full attempt log is skipped too, because it may lack a release between two losses.

use std::{collections::BTreeMap, time::Duration};

use serde_json::Value;

use super::{
    CheckerResult, Promise,
    leases::{JobTerms, Lease, LeaseHistory},
    verdict::CheckerResultBuilder,
};
use crate::{
    bounds::{ms, not_before},
    final_read::{Attempt, AttemptOutcome, JobView},
};

/// Judges the losses from this token on. Returns `None` if no suspect was handed out.
pub(super) fn judge(
    history: &LeaseHistory,
    jobs: &[(&JobView, &JobTerms)],
    first_token: u64,
) -> Option<CheckerResult> {
    let mut finding = CheckerResultBuilder::default();
    // By worker and token.
    let mut suspects: BTreeMap<(&str, u64), &Lease> = BTreeMap::new();
    for (log, terms) in jobs {
        if terms.is_restarted || terms.has_run_max || log.is_full() {
            continue;
        }

        for attempts in log.attempts.windows(3) {
            let [first, second, next] = attempts else { continue };
            let is_suspect = second.token >= first_token && is_loss(first) && is_loss(second);
            let Some(lease) = history.leases.get(&next.token).filter(|_| is_suspect) else {
                continue;
            };

            finding.counts.add("suspects");
            suspects.insert((&next.node_id, next.token), lease);
            if let Some(lost) = history.leases.get(&second.token) {
                judge_backoff(terms, (second, lost), lease, &mut finding);
            }
        }
    }

    for ((older_key, older), (newer_key, newer)) in suspects.iter().zip(suspects.iter().skip(1)) {
        if older_key.0 == newer_key.0 {
            judge_overlap(older_key.0, older, newer, &mut finding);
        }
    }
    (!suspects.is_empty()).then(|| finding.close(Promise::S35, None))
}

fn is_loss(attempt: &Attempt) -> bool {
    attempt.is_lost() && !attempt.is_shortened()
}

fn judge_backoff(
    terms: &JobTerms,
    (attempt, lost): (&Attempt, &Lease),
    next: &Lease,
    finding: &mut CheckerResultBuilder,
) {
    let wait_ms = shortest_backoff_ms(&terms.backoff, attempt.attempt);
    let earliest = if attempt.end == Some(AttemptOutcome::Expired) {
        lost.earliest_end(wait_ms)
    } else {
        not_before(lost.asked.t, wait_ms)
    };

    if next.granted.t < earliest {
        let (job, early_ms) = (&next.job, ms(earliest - next.granted.t));
        let sentence =
            format!("{job} was lost twice, and handed out {early_ms} ms before its backoff ended");
        finding.violate(&[&lost.asked, &lost.granted, &next.granted], sentence);
    }
}

fn judge_overlap(worker: &str, older: &Lease, newer: &Lease, finding: &mut CheckerResultBuilder) {
    if let Some(call) = older.last_use.as_ref().filter(|call| call.invoke.i > newer.granted.i) {
        let sentence =
            format!("{worker} held {} and {}, and both had been lost twice", older.job, newer.job);
        finding.violate(&[&older.granted, &newer.granted, &call.completion], sentence);
    }
}

/// The backoff after this attempt, less all of its jitter. A field that is missing has its default.
fn shortest_backoff_ms(backoff: &Value, attempt: u32) -> u64 {
    let field = |name: &str, default: f64| backoff[name].as_f64().unwrap_or(default);
    let growth = field("factor", 2.0).powf(f64::from(attempt.saturating_sub(1)));
    let wait_ms = (field("initial_ms", 1_000.0) * growth).min(field("max_ms", 300_000.0));
    let shortest = Duration::try_from_secs_f64(wait_ms * (1.0 - field("jitter", 0.1)) / 1_000.0);
    shortest.ok().and_then(|wait| wait.as_millis().try_into().ok()).unwrap_or(0)
}
