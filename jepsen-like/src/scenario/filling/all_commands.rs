//! Every kind of command once, and the calls that a full cluster must still accept.

use hyper::Method;
use serde_json::json;

use super::{
    commands::{GrowthMethod, LeasedJob, QUEUES, TIMED, WORK, WORKER},
    filler::FillingClient,
    ledger::ExpectedState,
};
use crate::{exit::RunError, scenario::conditions::CoverageCondition, texts};

/// How many held jobs [`FillingClient::end_jobs`] needs.
pub(super) const JOBS_TO_END: usize = 4;

impl FillingClient<'_> {
    /// Creates the queues. They are private, so that no other worker gets their jobs.
    pub(super) fn set_queues(&mut self) -> Result<(), RunError> {
        for queue in QUEUES.into_iter().chain([TIMED]) {
            let path = format!("/queues/{queue}");
            self.call("set queue", (Method::PUT, &path), &json!({"private": true}))?;
        }
        Ok(())
    }

    /// Sends every kind of command, with the longest texts that it may have.
    pub(super) fn send_all_commands(&mut self) -> Result<(), RunError> {
        for growth in GrowthMethod::ALL {
            self.grow(growth, growth.len_max())?;
        }
        let held = self.hold(JOBS_TO_END)?;
        self.end_jobs(&held)?;
        self.retry_jobs()?;
        for (kind, path) in [
            ("pause queue", format!("/queues/{WORK}/pause")),
            ("resume queue", format!("/queues/{WORK}/resume")),
            ("drain worker", format!("/workers/{WORKER}/drain")),
            ("resume worker", format!("/workers/{WORKER}/resume")),
            ("pause schedule", format!("/schedules/{TIMED}/pause")),
        ] {
            self.order(kind, &path)?;
        }
        self.call(
            "set dead letters",
            (Method::PUT, "/dead-letters"),
            &json!({"max_jobs": 50_000}),
        )?;
        self.call("delete schedule", (Method::DELETE, &format!("/schedules/{TIMED}")), &json!({}))?;
        let spare = "/queues/fill-spare";
        self.call("set queue", (Method::PUT, spare), &json!({"max_jobs": 1}))?;
        self.call("delete queue", (Method::DELETE, spare), &json!({}))?;
        Ok(())
    }

    /// Ends held jobs in every way. Each of these calls must pass, however full the cluster is.
    pub(super) fn end_jobs(&mut self, held: &[LeasedJob]) -> Result<(), RunError> {
        let [completed, failed, released, cancelled] = held else {
            let count = held.len();
            return Err(RunError::Cluster(format!(
                "a claim got {count} of {JOBS_TO_END} ready jobs"
            )));
        };
        self.post("start", "/work/start", &completed.with(json!({})))?;
        let reply = self.heartbeat(&held[..1], texts::PROGRESS_MAX)?;
        self.must_pass("a heartbeat", &reply)?;
        self.complete(completed, texts::RESULT_MAX, &[])?;
        let reply = self.fail(failed, texts::ERROR_MAX, json!({"retry": false}))?;
        self.must_pass("a failure", &reply)?;
        let discard = json!({"work_id": failed.id, "request_id": self.fresh()});
        for (kind, body) in [
            ("discard", discard),
            ("release", released.with(json!({}))),
            ("cancel", json!({"work_id": cancelled.id})),
        ] {
            let reply = self.post(kind, &format!("/work/{kind}"), &body)?;
            self.must_pass(&format!("`{kind}`"), &reply)?;
        }
        self.set_expected(&cancelled.id, ExpectedState::Ended);
        Ok(())
    }

    /// Like [`FillingClient::end_jobs`], on a cluster that refuses adds.
    pub(super) fn end_jobs_while_full(&mut self, held: &[LeasedJob]) -> Result<(), RunError> {
        self.end_jobs(held)?;
        self.conditions.met(CoverageCondition::ResultWhileFull, 1);
        Ok(())
    }

    /// Fails some jobs for good. Then retries, cancels and discards them, alone and in bulk.
    pub(super) fn retry_jobs(&mut self) -> Result<(), RunError> {
        let held = self.hold(6)?;
        for job in &held {
            self.fail(job, texts::ERROR_MAX, json!({"retry": false}))?;
        }
        let ids: Vec<&str> = held.iter().map(|job| job.id.as_str()).collect();
        let [first, second, others @ ..] = &ids[..] else { return Ok(()) };
        let retry = json!({"work_id": first, "request_id": self.fresh()});
        self.post("retry", "/work/retry", &retry)?;
        self.bulk("bulk discard", json!({"do": "discard", "where": {"work_ids": [second]}}))?;
        if !others.is_empty() {
            self.bulk("bulk retry", json!({"do": "retry", "where": {"work_ids": others}}))?;
        }
        self.bulk("bulk cancel", json!({"do": "cancel", "where": {"work_ids": ids}}))?;
        Ok(())
    }
}
