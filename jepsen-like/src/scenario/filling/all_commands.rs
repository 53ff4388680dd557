//! Every kind of command once, and the calls that a full cluster must still accept.

use hyper::Method;
use serde_json::json;

use super::{
    commands::{GrowthMethod, LEASE_MS, LeasedJob, QUEUES, TIMED, WORKER},
    every_command::{self, ScriptedCall},
    filler::{FillingClient, Reply},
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
        let calls = self.prepare_script()?;
        self.play_script(&calls, false)
    }

    /// Adds and claims the jobs for the calls of `every_command.txt`. The ledger doesn't follow them.
    pub(super) fn prepare_script(&mut self) -> Result<Vec<ScriptedCall>, RunError> {
        let queue = self.fresh();
        let job = |_| json!({"work_id": self.fresh(), "queue": queue, "payload": 1});
        let jobs = json!({"items": (0..every_command::JOBS).map(job).collect::<Vec<_>>()});
        self.retry_add(|filler| filler.post("add_batch", "/work/add_batch", &jobs))?;
        let claim = json!({"node_id": WORKER, "queues": [queue], "max": every_command::JOBS,
            "lease_ms": LEASE_MS, "request_id": self.fresh()});
        let reply = self.post("claim_batch", "/work/claim_batch", &claim)?;
        let Reply::Done(claimed) = reply else {
            return Err(RunError::Cluster(format!("a claim after an add got {reply:?}")));
        };
        let jobs = claimed["items"].as_array().into_iter().flatten();
        let leases =
            jobs.filter_map(|it| Some((it["work_id"].as_str()?.to_owned(), it["token"].as_u64()?)));
        let calls = every_command::calls(&queue, &leases.collect::<Vec<_>>());
        let (setup, rest): (Vec<_>, _) = calls.into_iter().partition(|call| call.is_setup);
        self.play_script(&setup, false).map(|()| rest)
    }

    /// Sends those calls. Unless the cluster is full, all must pass.
    pub(super) fn play_script(
        &mut self,
        calls: &[ScriptedCall],
        is_full: bool,
    ) -> Result<(), RunError> {
        for ScriptedCall { must_pass, commands, method, path, body, .. } in calls {
            let (Ok(method), Ok(body)) = (method.parse::<Method>(), body.parse()) else {
                return Err(RunError::Cluster(format!(
                    "`{commands}` lacks its leased job: {body}"
                )));
            };
            let send = |filler: &mut Self| filler.call(commands, (method.clone(), path), &body);
            if *must_pass || !is_full {
                // While a snapshot is being written, a full disk may refuse even claims.
                self.until_accepted(&format!("`{commands}`"), send)?;
            } else {
                send(self)?;
            }
        }
        self.conditions.met(CoverageCondition::EveryCommandWhileFull, is_full.into());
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
