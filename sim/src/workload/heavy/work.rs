//! The heavy client as a worker: progress, results, errors and jobs that follow.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rand::RngExt;
use state::{
    Claim, ClaimedJob, Command, CommandReply, Complete, CompleteWithConditions, Conditions, Fail,
    Heartbeat, HeartbeatItem, LeaseRef, Outcome, QueueName, Release, RequestId, Retry, Version,
};
use tokio::time;
use wire::{ERROR_BYTES_MAX, RESULT_BYTES_MAX};

use super::{FILLED, KEPT, TextLengthMode};
use crate::{
    conditions::{
        LONGEST_ERRORS, LONGEST_PROGRESS, LONGEST_RESULTS, RESULTS_SHORTENED, RESULTS_WHILE_FULL,
        STEPS_WHILE_FULL,
    },
    texts::text,
    workload::{
        Client, CommandError, HOLD, TIMEOUT, commands::SHORT_RESULT_BYTES, deploys::step, name,
    },
};

/// The length of a lease, ms.
const LEASE_MS: u64 = 3_000;

impl Client {
    /// Claims a few jobs, and ends each in one way or another.
    pub(super) async fn work_on_jobs(&mut self, texts: TextLengthMode) {
        for lease in self.claim_from(&FILLED, 3).await {
            if self.rng.random_range(0..3) == 0 {
                self.report_progress(lease.clone(), texts).await;
            }
            if self.rng.random_range(0..4) == 0 && self.handle.has_log_version(Version::TENTH) {
                self.start_step(&lease).await;
            }
            match self.rng.random_range(0..8) {
                0..=2 => self.complete(lease, texts, 0).await,
                3..=5 => self.complete(lease, texts, 2).await,
                _ => self.fail(lease, texts).await,
            }
        }
    }

    /// Claims jobs that must stay unfinished, and releases them.
    pub(super) async fn borrow_kept_jobs(&mut self) {
        for lease in self.claim_from(&[KEPT], 4).await {
            // With the delay, the next claim gets other jobs.
            _ = self.answer(Command::Release(Release { lease, delay_ms: 10_000 })).await;
        }
    }

    async fn claim_from(&mut self, queues: &[&str], max: u32) -> Vec<LeaseRef> {
        let claim = Claim {
            worker: self.worker(),
            session: None,
            queues: queues.iter().map(|queue| name(queue, QueueName::parse)).collect(),
            work_types: Vec::new(),
            max,
            lease_ms: Some(LEASE_MS),
            request_id: name(&self.fresh_name(), RequestId::parse),
            labels: BTreeMap::new(),
        };
        let claimed = time::timeout(TIMEOUT, self.handle.claim(claim, Duration::ZERO, HOLD)).await;
        let Ok(Ok(Outcome { result: Ok(CommandReply::Claimed(jobs)), .. })) = claimed else {
            return Vec::new();
        };
        let held = jobs.into_iter().filter_map(|job| {
            let ClaimedJob::Granted(grant) = job else { return None };
            self.check_payload(&grant.job, &grant.queue, &grant.payload);
            Some(LeaseRef { job: grant.job, token: grant.token })
        });
        held.collect()
    }

    async fn report_progress(&mut self, lease: LeaseRef, texts: TextLengthMode) {
        let len = self.length(texts, RESULT_BYTES_MAX);
        let beat = HeartbeatItem { lease, lease_ms: None, progress: Some(text("progress", len)) };
        let heartbeat = Command::Heartbeat(Heartbeat { worker: None, items: vec![beat] });
        if self.answer(heartbeat).await.is_ok() && len == RESULT_BYTES_MAX {
            self.recorder.count(LONGEST_PROGRESS);
        }
    }

    async fn start_step(&self, lease: &LeaseRef) {
        let proceed = Command::Proceed(Box::new(step(lease, "work", 3)));
        if self.answer(proceed).await.is_ok() && self.rounds.is_full() {
            self.recorder.count(STEPS_WHILE_FULL);
        }
    }

    /// Completes a job, with this many jobs to follow. If the cluster is too full for that, completes it with a short result.
    async fn complete(&mut self, lease: LeaseRef, texts: TextLengthMode, following: usize) {
        let len = self
            .length(if following == 0 { texts } else { TextLengthMode::Mixed }, RESULT_BYTES_MAX);
        let follow_ups = (0..following).map(|_| self.job(texts)).collect();
        let complete =
            Complete { lease: lease.clone(), result: Some(text("result", len)), follow_ups };
        let command = if following > 0 && self.rng.random() {
            let conditions = vec![Conditions { run_max_ms: Some(60_000), ..Conditions::default() }];
            Command::CompleteWithConditions(Box::new(CompleteWithConditions {
                complete,
                conditions,
            }))
        } else {
            Command::Complete(complete)
        };
        let mut response = self.answer(command).await;
        if response == Err(CommandError::Full) {
            let result = Some(text("result", SHORT_RESULT_BYTES));
            let short = Complete { lease, result, follow_ups: Vec::new() };
            response = self.answer(Command::Complete(short)).await;
            if response.is_ok() {
                self.recorder.count(RESULTS_SHORTENED);
            }
        } else if response.is_ok() && len == RESULT_BYTES_MAX {
            self.recorder.count(LONGEST_RESULTS);
        }
        if response.is_ok() && self.rounds.is_full() {
            self.recorder.count(RESULTS_WHILE_FULL);
        }
    }

    async fn fail(&mut self, lease: LeaseRef, texts: TextLengthMode) {
        let len = self.length(texts, ERROR_BYTES_MAX);
        let retry = if self.rng.random() { Retry::Never } else { Retry::After(100) };
        // Characters of two bytes, after one of one byte: a cut at an even length would split one.
        let error = format!("e{}{}", "é".repeat((len - 1) / 2), "e".repeat((len - 1) % 2));
        let fail = Fail { lease, error: Some(Arc::from(error)), retry };
        if self.answer(Command::Fail(fail)).await.is_ok() && len == ERROR_BYTES_MAX {
            self.recorder.count(LONGEST_ERRORS);
        }
    }
}
