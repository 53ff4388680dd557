//! The leases of a history, and the terms of their jobs, for the rules that begin with log version 10 (S35 and S36).
//!
//! Those rules are checked only after a node has shown that the version is in force.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::Value;

use super::{CheckerResult, claim_identity::ClaimIdentity, s35_suspects, s36_cancelled_runs};
use crate::{
    bounds::{may_make_anew, not_before},
    final_read::{FinalRead, JobView},
    hashed::{NameMap, StableHashMap},
    history::{Event, EventKind, Operation, OperationKind},
};

/// The log version that has S35 and S36.
const FIRST_VERSION: u64 = 10;

/// Collects the facts for S35 and S36.
#[derive(Debug, Default)]
pub(crate) struct LeaseHistory {
    /// When a node first showed the version in force, ns.
    in_force_t: Option<u64>,
    /// The first invocation of each claim.
    claims: StableHashMap<ClaimIdentity, Arc<Event>>,
    pub(super) jobs: NameMap<JobTerms>,
    /// By token.
    pub(super) leases: BTreeMap<u64, Lease>,
}

/// The terms of a job, from its first add.
#[derive(Debug, Default)]
pub(super) struct JobTerms {
    /// When it was first requested, ns.
    added_t: Option<u64>,
    /// Whether a retry or a late add may have started it again.
    pub(super) is_restarted: bool,
    pub(super) has_run_max: bool,
    pub(super) backoff: Value,
    pub(super) group: Option<String>,
    /// The jobs that must all end before it starts.
    pub(super) depends_on: Vec<String>,
}

/// A grant that a response showed.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) job: String,
    /// The first invocation of its claim.
    pub(super) asked: Arc<Event>,
    /// The first response with it.
    pub(super) granted: Arc<Event>,
    /// When its worker first sent a `complete`, `fail` or `release`, whatever the outcome, ns.
    pub(super) reported_t: Option<u64>,
    /// The last call that proves that the worker still held it.
    pub(super) last_use: Option<Operation>,
}

impl LeaseHistory {
    /// A node has shown this log version in force at this time, ns.
    pub(crate) fn on_log_version(&mut self, version: u64, t: u64) {
        if version >= FIRST_VERSION {
            self.in_force_t.get_or_insert(t);
        }
    }

    /// An operation begins.
    pub(crate) fn on_invoke(&mut self, invoke: &Arc<Event>) {
        for (id, content) in invoke.added_jobs() {
            self.jobs.entry(id.to_owned()).or_default().on_add(content, invoke.t);
        }

        match (invoke.f, &invoke.job) {
            (OperationKind::Claim, _) => {
                self.claims.entry(ClaimIdentity::of(invoke)).or_insert_with(|| Arc::clone(invoke));
            }
            (OperationKind::Retry, Some(id)) => {
                self.jobs.entry(id.clone()).or_default().is_restarted = true;
            }
            (OperationKind::Complete | OperationKind::Fail | OperationKind::Release, _) => {
                if let Some(lease) = self.lease_of(invoke) {
                    lease.reported_t.get_or_insert(invoke.t);
                }
            }
            _ => {}
        }
    }

    /// An operation ends.
    pub(crate) fn on_completion(&mut self, operation: &Operation) {
        let (invoke, completion) = (&operation.invoke, &operation.completion);
        if let Some((job, token)) = operation.grant() {
            let asked = self.claims.get(&ClaimIdentity::of(invoke)).unwrap_or(invoke);
            self.leases.entry(token).or_insert_with(|| Lease {
                job: job.to_owned(),
                asked: Arc::clone(asked),
                granted: Arc::clone(completion),
                reported_t: None,
                last_use: None,
            });
        } else if completion.kind == EventKind::Ok
            && !completion.is_duplicate()
            && let Some(lease) = self.lease_of(invoke)
        {
            lease.last_use = Some(operation.clone());
        }
    }

    /// The verdicts on the promises that the history has tested.
    pub(crate) fn finish(&self, read: &FinalRead) -> Vec<CheckerResult> {
        // Tokens grow, so this lease and all later ones were granted under the rules.
        let is_ruled = |lease: &Lease| self.in_force_t.is_some_and(|t| lease.asked.t > t);
        let first = self.leases.iter().find(|(_, lease)| is_ruled(lease));
        let Some((&first_token, _)) = first else { return Vec::new() };

        // One of several equal reads is enough. S13 checks that they are equal.
        let logs = read.distinct().take(1).flat_map(|(_, node)| node.jobs.values());
        let jobs: Vec<(&JobView, &JobTerms)> =
            logs.filter_map(|log| Some((&**log, self.jobs.get(&log.work_id)?))).collect();

        let suspects = s35_suspects::judge(self, &jobs, first_token);
        let cancelled_runs = s36_cancelled_runs::judge(self, &jobs, first_token);
        suspects.into_iter().chain(cancelled_runs).collect()
    }

    fn lease_of(&mut self, invoke: &Event) -> Option<&mut Lease> {
        self.leases.get_mut(&invoke.tok?).filter(|lease| Some(&lease.job) == invoke.job.as_ref())
    }
}

impl JobTerms {
    fn on_add(&mut self, content: &Value, t: u64) {
        if let Some(added_t) = self.added_t {
            self.is_restarted |= may_make_anew(t, added_t);
            return;
        }

        self.added_t = Some(t);
        self.has_run_max = content.get("run_max_ms").is_some();
        self.backoff = content["backoff"].clone();
        self.group = content["group"].as_str().map(str::to_owned);
        if content.get("depends_min").is_none() {
            let listed = content["depends_on"].as_array().into_iter().flatten();
            self.depends_on = listed.filter_map(Value::as_str).map(str::to_owned).collect();
        }
    }
}

impl Lease {
    /// The earliest time, ns, at which it can expire and a further wait can end. Heartbeats only make that later.
    pub(super) fn earliest_end(&self, wait_ms: u64) -> u64 {
        let granted = self.granted.res.get("lease_ms").or_else(|| self.asked.args.get("lease_ms"));
        let lease_ms = granted.and_then(Value::as_u64).unwrap_or(0);
        not_before(self.asked.t, lease_ms.saturating_add(wait_ms))
    }
}
