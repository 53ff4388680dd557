//! The heavy client as an operator: changes, bulk actions, schedules, dead letters and access tokens.

use std::{collections::BTreeSet, time::Duration};

use quorate::node::Consistency;
use rand::RngExt;
use state::{
    Action, ArchivedJob, AuditRecord, BulkAction, BulkCommand, ChangeJob, Conditions, CreateToken,
    EraseArchived, Filter, JOBS_AT_ONCE, JobChange, JobId, JobNumber, JobState, MissedRunPolicy,
    OverlapPolicy, Permission, QueueName, Recurrence, ScheduleName, Scope, SecretHash,
    SetDeadLetterLimits, SetQueue, SetRetention, SetSchedule, State, TokenName, WallMs,
};
use tokio::time;
use wire::PAYLOAD_BYTES_MAX;

use super::{TextLengthMode, payload};
use crate::{
    clock::true_wall_ms,
    conditions::CATCH_UPS,
    workload::{Client, HOLD, name},
};

/// The only schedule, and the time between its jobs, ms.
const SCHEDULE: &str = "heavy";
const PERIOD_MS: u64 = 1_000;
/// The most payload bytes that one bulk change makes. `POST /work/bulk` splits larger changes, and it isn't simulated.
const CHANGE_BYTES_MAX: usize = 8 << 20;
/// The most jobs whose tags one bulk change sets. That is 3 % of the smallest memory, as a full entry is in production.
const TAGGED_MAX: usize = 32;

impl Client {
    /// Gives one job or many another payload.
    pub(super) async fn change(&mut self, texts: TextLengthMode) {
        let len = self.length(texts, PAYLOAD_BYTES_MAX);
        let payload = Some(payload(&self.fresh_name(), len));
        let change = JobChange { payload, ..JobChange::default() };
        if self.rng.random_range(0..3) > 0 {
            let bytes =
                if texts == TextLengthMode::Long { CHANGE_BYTES_MAX } else { PAYLOAD_BYTES_MAX };
            self.in_bulk(BulkAction::Change(change), JobState::Pending, bytes / len).await;
        } else if let Some(job) = self.find_one(JobState::Pending).await {
            self.try_to(Action::ChangeJob(Box::new(ChangeJob { job, change, by: None }))).await;
        }
    }

    /// Sets the tags of many jobs.
    pub(super) async fn change_tags(&mut self, texts: TextLengthMode) {
        let tags = self.tags(texts).into_iter().map(|(tag, value)| (tag, Some(value))).collect();
        let change = JobChange { tags, ..JobChange::default() };
        self.in_bulk(BulkAction::Change(change), JobState::Pending, TAGGED_MAX).await;
    }

    /// Cancels, discards or retries jobs.
    pub(super) async fn end_or_retry(&mut self) {
        match self.rng.random_range(0..5) {
            0 => self.in_bulk(BulkAction::Cancel, JobState::Pending, 2).await,
            1 => self.in_bulk(BulkAction::Discard, JobState::Failed, 2).await,
            2 => self.in_bulk(BulkAction::Retry, JobState::Failed, 100).await,
            3 => self.in_bulk(BulkAction::Retry, JobState::Completed, 100).await,
            _ => {
                if let Some(job) = self.find_one(JobState::Failed).await {
                    self.try_to(Action::DiscardJob(job)).await;
                }
            }
        }
    }

    /// Discards completed jobs, and erases some of the first jobs as if an archive had them. Those in the state must be skipped.
    pub(super) async fn erase(&mut self) {
        self.in_bulk(BulkAction::Discard, JobState::Completed, 2).await;

        let id = name(&self.fresh_name(), JobId::parse);
        let first: u64 = self.rng.random_range(0..1_000);
        let job = |number| ArchivedJob { number: JobNumber(number), id: id.clone(), parent: None };
        let jobs = (first..first + 100).map(job).collect();
        let erase = EraseArchived { filter_text: self.fresh_name().into(), jobs };
        self.try_to(Action::EraseArchived(Box::new(erase))).await;
    }

    async fn in_bulk(&mut self, action: BulkAction, state: JobState, limit: usize) {
        let queue = self.filled();
        self.in_bulk_of(queue, action, state, limit).await;
    }

    /// Applies an action to some jobs of a queue.
    pub(in crate::workload) async fn in_bulk_of(
        &mut self,
        queue: QueueName,
        action: BulkAction,
        state: JobState,
        limit: usize,
    ) {
        let found = self.find(queue, state, limit.min(JOBS_AT_ONCE as usize)).await;
        if found.is_empty() {
            return;
        }
        let (filter_text, states) = (self.fresh_name().into(), vec![state]);
        let jobs = found.into_iter().map(|(number, _)| number).collect();
        let on = BulkCommand { filter_text, jobs, states, action, by: None, next: None };
        self.try_to(Action::Bulk(Box::new(on))).await;
    }

    /// Finds a job of one of the filled queues.
    async fn find_one(&mut self, state: JobState) -> Option<JobId> {
        let queue = self.filled();
        self.find(queue, state, 1).await.pop().map(|(_, job)| job)
    }

    async fn find(
        &self,
        queue: QueueName,
        state: JobState,
        limit: usize,
    ) -> Vec<(JobNumber, JobId)> {
        let filter = Filter { queue: Some(queue), states: vec![state], ..Filter::default() };
        let find = move |state: &State| {
            let numbers = state.numbers(&filter, None, limit).0.into_iter();
            numbers.filter_map(|number| Some((number, state.id_of(number)?.clone()))).collect()
        };
        let found = self.handle.read(Consistency::Stale, HOLD, find).await;
        found.map(|found| found.value).unwrap_or_default()
    }

    /// Sets a schedule that has missed many times, as after a long stop, and lets it catch up. With long texts, its jobs may
    /// be larger than any disk.
    pub(super) async fn schedule(&mut self, texts: TextLengthMode) {
        let schedule = name(SCHEDULE, ScheduleName::parse);
        let missed: u32 =
            self.rng.random_range(2..if texts == TextLengthMode::Long { 100 } else { 6 });
        let now_ms = true_wall_ms();
        let set = SetSchedule {
            schedule: schedule.clone(),
            recurrence: Recurrence::Every(PERIOD_MS),
            job: self.job(texts),
            conditions: Conditions::default(),
            missed: MissedRunPolicy::All(missed),
            overlap: OverlapPolicy::Add,
            is_paused: Some(false),
            next: Some(WallMs((now_ms / PERIOD_MS - u64::from(missed)) * PERIOD_MS)),
        };
        if !self.try_to(Action::SetSchedule(Box::new(set))).await {
            return;
        }
        time::sleep(Duration::from_millis(600)).await;
        let added = |state: &State| state.schedule(&schedule).map_or(0, |it| it.added);
        if self.handle.read(Consistency::Stale, HOLD, added).await.is_ok_and(|it| it.value > 2) {
            self.recorder.count(CATCH_UPS);
        }
        let job = name(&self.fresh_name(), JobId::parse);
        self.try_to(Action::RunSchedule { schedule: schedule.clone(), job }).await;
        if self.rng.random() {
            self.try_to(Action::PauseSchedule { schedule, is_paused: true, next: None }).await;
        }
        self.delete_schedule().await;
    }

    /// Deletes the schedule, if there is one.
    pub(super) async fn delete_schedule(&mut self) {
        self.try_to(Action::DeleteSchedule(name(SCHEDULE, ScheduleName::parse))).await;
    }

    /// Sends the commands that are about no job.
    pub(super) async fn administer(&mut self) {
        match self.rng.random_range(0..4) {
            0 => {
                let queue = name(&self.fresh_name(), QueueName::parse);
                self.try_to(Action::SetQueue(SetQueue::unchanged(queue.clone()))).await;
                self.try_to(Action::DeleteQueue(queue)).await;
            }
            1 => {
                let jobs_max = Some(self.rng.random_range(10_000..20_000));
                let bounds = SetDeadLetterLimits { jobs_max, bytes_max: None };
                self.try_to(Action::SetDeadLetterLimits(bounds)).await;
                let retention_ms = self.rng.random_range(3_600_000..7_200_000);
                self.try_to(Action::SetRetention(SetRetention {
                    retention_ms,
                    shortens_ids: false,
                }))
                .await;
            }
            2 => self.use_a_token().await,
            _ if self.handle.is_closed() => {
                self.try_to(Action::CloseCluster { is_closed: true }).await;
            }
            _ => {}
        }
    }

    /// Creates an access token, records a call with it as the HTTP server would, and revokes it.
    async fn use_a_token(&mut self) {
        let (caller, secret) = (self.fresh_name(), SecretHash(self.rng.random()));
        let token = name(&caller, TokenName::parse);
        let permission =
            Permission { scopes: BTreeSet::from([Scope::Work]), ..Permission::default() };
        let create = CreateToken { name: token.clone(), permission, secret, expires_in_ms: None };
        let call = AuditRecord {
            at: WallMs(self.handle.wall_ms()),
            node: self.name.as_str().into(),
            caller: Some(caller.into()),
            from: "192.0.2.1".into(),
            forwarded_for: None,
            call: "POST /work/cancel".into(),
            details: None,
            status: Some(200),
            code: None,
            rev: None,
            left_out: 0,
        };
        self.try_to(Action::CreateToken(Box::new(create))).await;
        self.try_to(Action::RecordTokenUse { secret, is_exposed: false }).await;
        self.try_to(Action::Audit(vec![call])).await;
        self.try_to(Action::RevokeToken(token)).await;
    }
}
