//! S8: a lease doesn't expire early by the worker's own clock, with a tolerance of 200 ppm and 100 ms.
//!
//! A lease of length D counts from the invocation of its claim, or of the last successful heartbeat: it was granted
//! then or later. A response shows that the lease is gone if it grants the job under a newer token, or refuses a call
//! with the lease's token. That is a violation if the response came sooner than D allows, and the attempt log says that
//! the lease *expired*. A lease that was released or cancelled, or whose worker was declared down, doesn't count.
//!
//! Heartbeats of jobs with `run_max_ms` don't count. An indeterminate heartbeat is no renewal, because it may have had
//! no effect. A repeated claim counts from the first invocation of its request, which may be the one that was granted.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::Value;

use super::{
    Checker, CheckerResult, Promise, claim_identity::ClaimIdentity, verdict::CheckerResultBuilder,
};
use crate::{
    bounds::{ms, not_before},
    final_read::{AttemptOutcome, FinalRead},
    hashed::{NameMap, StableHashMap},
    history::{Event, EventKind, Operation, OperationKind},
};

/// Checks S8.
#[derive(Debug, Default)]
pub struct LeaseExpiryChecker {
    /// The first invocation of each claim.
    claims: StableHashMap<ClaimIdentity, Arc<Event>>,
    /// By job and token.
    leases: NameMap<BTreeMap<u64, Lease>>,
    /// The jobs with `run_max_ms`.
    bounded: BTreeSet<String>,
    finding: CheckerResultBuilder,
}

/// The known facts about a lease.
#[derive(Debug)]
struct Lease {
    granted_ms: u64,
    /// The event from which it counts, and the earliest time, ns, at which it can expire.
    from: Arc<Event>,
    not_before: u64,
    /// The first response that shows it gone.
    gone: Option<Arc<Event>>,
}

impl Checker for LeaseExpiryChecker {
    fn on_invoke(&mut self, invoke: &Arc<Event>) {
        if invoke.f == OperationKind::Claim {
            self.claims.entry(ClaimIdentity::of(invoke)).or_insert_with(|| Arc::clone(invoke));
        }
        let added = invoke.added_jobs();
        let bounded = added.into_iter().filter(|(_, content)| content.get("run_max_ms").is_some());
        self.bounded.extend(bounded.map(|(job, _)| job.to_owned()));
    }

    fn on_completion(&mut self, operation: &Operation) {
        if let Some((job, token)) = operation.grant() {
            self.on_grant(job, token, operation);
        } else if let (Some(job), Some(token)) = (&operation.invoke.job, operation.invoke.tok)
            && let Some(lease) = self.leases.get_mut(job).and_then(|leases| leases.get_mut(&token))
        {
            let is_renewal = operation.invoke.f == OperationKind::Heartbeat;
            if !(is_renewal && operation.kind() == EventKind::Ok && self.bounded.contains(job)) {
                lease.on_use(operation, &mut self.finding);
            }
        }
    }

    fn is_violated(&self) -> bool {
        self.finding.is_violated()
    }

    fn finish(self: Box<Self>, read: &FinalRead) -> CheckerResult {
        let Self { leases, mut finding, .. } = *self;
        let ran_out: BTreeSet<(&str, u64)> = read
            .jobs()
            .flat_map(|(_, job)| {
                let expired =
                    job.attempts.iter().filter(|log| log.end == Some(AttemptOutcome::Expired));
                expired.map(|log| (job.work_id.as_str(), log.token))
            })
            .collect();
        for (job, leases) in &leases {
            for (token, lease) in leases {
                if ran_out.contains(&(job.as_str(), *token)) {
                    lease.judge(job, *token, &mut finding);
                }
            }
        }
        let is_tested = finding.counts.get("ran_out") > 0;
        let untested = (!is_tested).then(|| "no lease expired".to_owned());
        finding.close(Promise::S8, untested)
    }
}

impl LeaseExpiryChecker {
    fn on_grant(&mut self, job: &str, token: u64, operation: &Operation) {
        let (invoke, completion) = (&operation.invoke, &operation.completion);
        let leases = self.leases.entry(job.to_owned()).or_default();
        for (_, lease) in leases.range_mut(..token) {
            lease.gone.get_or_insert_with(|| Arc::clone(completion));
        }
        let granted = completion.res.get("lease_ms").or_else(|| invoke.args.get("lease_ms"));
        let Some(granted_ms) = granted.and_then(Value::as_u64) else { return };
        let from = Arc::clone(self.claims.get(&ClaimIdentity::of(invoke)).unwrap_or(invoke));
        leases.entry(token).or_insert_with(|| Lease {
            granted_ms,
            not_before: not_before(from.t, granted_ms),
            from,
            gone: None,
        });
    }
}

impl Lease {
    fn on_use(&mut self, operation: &Operation, finding: &mut CheckerResultBuilder) {
        let invoke = &operation.invoke;
        match (invoke.f, operation.kind()) {
            (OperationKind::Heartbeat, EventKind::Ok) => {
                let asked = invoke.args.get("lease_ms").and_then(Value::as_u64);
                let until = not_before(invoke.t, asked.unwrap_or(self.granted_ms));
                // A heartbeat never shortens the lease.
                if until > self.not_before {
                    (self.from, self.not_before) = (Arc::clone(invoke), until);
                    finding.counts.add("renewed");
                }
            }
            (_, EventKind::Fail) if is_gone(&operation.completion) => {
                self.gone.get_or_insert_with(|| Arc::clone(&operation.completion));
            }
            _ => {}
        }
    }

    fn judge(&self, job: &str, token: u64, finding: &mut CheckerResultBuilder) {
        let Some(gone) = &self.gone else { return };
        finding.counts.add("ran_out");
        if gone.t < self.not_before {
            let (after, least) =
                (gone.t.saturating_sub(self.from.t), self.not_before - self.from.t);
            finding.violate(
                &[&self.from, gone],
                format!(
                    "the lease of {job} under token {token} had run out {} ms after it was asked for; \
                     it had {} ms at least",
                    ms(after),
                    ms(least)
                ),
            );
        }
    }
}

/// Whether a refusal says that the lease has ended.
fn is_gone(completion: &Event) -> bool {
    let kind = completion.err.as_ref().map(|failure| failure.kind.as_str());
    matches!(kind, Some("lost" | "lease_lost" | "stale_token"))
}
