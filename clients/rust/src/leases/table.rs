//! The leases that one worker holds, and the times at which they must be extended. Pure: time is an argument, by the
//! clock of [`super::clock`].

use std::{collections::BTreeMap, time::Duration};

use serde_json::value::RawValue;
use tokio::sync::watch;

use super::{Lease, Lost};
use crate::{
    calls::milliseconds,
    wire::queue::{JobId, Token},
    wire::{
        BATCH_ITEMS_MAX, GrantedWork, HeartbeatItem, HeartbeatResponse, HeartbeatResult,
        HeartbeatStatus,
    },
};

/// The longest time between two heartbeats, even with long leases. If a proxy refuses waiting heartbeats, only these
/// responses report that a job was cancelled.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The time before a longer lease is requested. Jobs that end sooner don't need it.
const LENGTHEN_AFTER: Duration = Duration::from_secs(1);
/// A job that ends within this time gets no early heartbeat.
const SHORT_JOB: Duration = Duration::from_millis(50);
/// The longest pause after a heartbeat that failed.
const PAUSE: Duration = Duration::from_millis(500);
/// How often a drained worker without jobs asks whether it may claim again.
const DRAINED_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct LeaseTable {
    kept: BTreeMap<Token, LeaseEntry>,
    /// The length to which shorter leases are extended.
    extended_to: Duration,
    is_drained: bool,
    beaten_at: Duration,
    /// Whether the worker has claimed jobs since its last call for news began.
    has_claimed: bool,
    /// Whether the first call for news has begun.
    has_called: bool,
}

#[derive(Debug)]
struct LeaseEntry {
    work_id: JobId,
    /// The lease's length when it was granted. A heartbeat extends it by this time, unless it asks for another length.
    granted: Duration,
    /// The lease's length when it was last granted or extended.
    length: Duration,
    ends_at: Duration,
    /// The time at which the lease is extended next.
    due_at: Duration,
    progress: Option<Box<RawValue>>,
    lost: watch::Sender<Option<Lost>>,
}

impl LeaseEntry {
    /// The time between two heartbeats. Two of three may be lost.
    fn heartbeat_interval(&self) -> Duration {
        (self.length / 3).min(HEARTBEAT_INTERVAL_MAX)
    }

    /// A cancelled job stays in the periodic heartbeats until its work has stopped, which holds back the jobs that follow it.
    fn is_cancelled(&self) -> bool {
        *self.lost.borrow() == Some(Lost::Cancelled)
    }

    /// The time at which the lease counts as lost.
    fn lost_at(&self) -> Duration {
        self.ends_at.saturating_sub(Lease::MARGIN.min(self.length / 10))
    }

    fn beat(
        &self,
        token: Token,
        extended_to: Duration,
        progress: Option<Box<RawValue>>,
    ) -> HeartbeatItem {
        let lease_ms = (extended_to > self.granted).then(|| milliseconds(extended_to));
        HeartbeatItem { work_id: self.work_id.clone(), token, lease_ms, progress }
    }
}

impl LeaseTable {
    /// Whether a call for news must be open: the worker holds jobs, or may be granted some.
    pub(super) fn needs_update(&self) -> bool {
        self.has_claimed || !self.kept.is_empty()
    }

    pub(super) fn has_called(&self) -> bool {
        self.has_called
    }

    pub(super) fn expect_jobs(&mut self) {
        self.has_claimed = true;
    }

    /// Adds a lease that was granted just now. The receiver gets the reason if the job is lost.
    pub(super) fn hold(
        &mut self,
        work: &GrantedWork,
        now: Duration,
    ) -> watch::Receiver<Option<Lost>> {
        let (lost, hears) = watch::channel(None);
        let length = Duration::from_millis(work.lease_expires_in_ms);
        let mut entry = LeaseEntry {
            work_id: work.work_id.clone(),
            granted: Duration::from_millis(work.lease_ms),
            length,
            ends_at: now + length,
            due_at: now,
            progress: None,
            lost,
        };
        let is_short = self.extended_to > entry.granted;
        entry.due_at += if is_short {
            entry.heartbeat_interval().min(LENGTHEN_AFTER)
        } else {
            entry.heartbeat_interval()
        };
        self.kept.insert(work.token, entry);
        hears
    }

    /// Brings a job's first heartbeat forward, unless the job is short or a heartbeat was sent recently.
    pub(super) fn beat_early(&mut self, token: Token, now: Duration) {
        if let Some(entry) = self.kept.get_mut(&token) {
            let next_at = if self.beaten_at.is_zero() {
                now
            } else {
                self.beaten_at + entry.heartbeat_interval()
            };
            entry.due_at = entry.due_at.min(next_at.max(now + SHORT_JOB));
        }
    }

    pub(super) fn end(&mut self, token: Token) {
        self.kept.remove(&token);
    }

    /// Sends progress with a heartbeat at once.
    pub(super) fn report(&mut self, token: Token, progress: Box<RawValue>, now: Duration) {
        if let Some(entry) = self.kept.get_mut(&token) {
            (entry.progress, entry.due_at) = (Some(progress), now);
        }
    }

    /// Extends shorter leases to this length, beginning at once.
    pub(super) fn extend_to(&mut self, length: Duration, now: Duration) {
        if self.extended_to != length {
            self.extended_to = length;
            self.wake(now);
        }
    }

    /// Makes all leases due now, because this machine has slept and may have lost them.
    pub(super) fn wake(&mut self, now: Duration) {
        self.kept.values_mut().for_each(|entry| entry.due_at = now);
    }

    /// The time of the next heartbeat.
    pub(super) fn next_beat(&self) -> Option<Duration> {
        let due_at = self.kept.values().map(|entry| entry.due_at).min();
        due_at.or_else(|| self.is_drained.then(|| self.beaten_at + DRAINED_PAUSE))
    }

    /// The time at which the first lease counts as lost.
    pub(super) fn next_end(&self) -> Option<Duration> {
        self.kept.values().filter(|entry| !entry.is_cancelled()).map(LeaseEntry::lost_at).min()
    }

    /// A heartbeat for each lease that is due now or soon.
    pub(super) fn take_due(&mut self, now: Duration) -> Vec<HeartbeatItem> {
        self.beaten_at = now;
        let due = self
            .kept
            .iter_mut()
            .filter(|(_, entry)| entry.due_at < now + entry.heartbeat_interval() / 2);
        due.take(BATCH_ITEMS_MAX)
            .map(|(token, entry)| {
                entry.due_at = now + entry.heartbeat_interval();
                let progress = entry.progress.take();
                entry.beat(*token, self.extended_to, progress)
            })
            .collect()
    }

    /// A heartbeat for each lease, for a call that waits for news. A job that was lost before the call ends it at once.
    /// The leases stay due, because the response to such a call may come too late to rely on.
    pub(super) fn all(&self) -> Vec<HeartbeatItem> {
        let beat =
            |(token, entry): (&Token, &LeaseEntry)| entry.beat(*token, self.extended_to, None);
        let held = self.kept.iter().filter(|(_, entry)| !entry.is_cancelled());
        held.take(BATCH_ITEMS_MAX).map(beat).collect()
    }

    /// Notes that a call for news begins.
    pub(super) fn record_call(&mut self) {
        (self.has_claimed, self.has_called) = (false, true);
    }

    /// Updates the leases after a response to a request that was sent at `sent_at`.
    pub(super) fn record(&mut self, response: &HeartbeatResponse, sent_at: Duration) {
        self.is_drained = response.drain;
        for result in response.items.iter().chain(response.lost.iter().flatten()) {
            self.record_one(result, sent_at);
        }
    }

    fn record_one(&mut self, result: &HeartbeatResult, sent_at: Duration) {
        let Some(entry) = self.kept.get_mut(&result.token) else { return };
        match result.status {
            _ if entry.is_cancelled() => {}
            HeartbeatStatus::Extended => {
                let left = result.lease_expires_in_ms.map(Duration::from_millis);
                let length = left.unwrap_or(entry.granted);
                if sent_at + length > entry.ends_at {
                    (entry.length, entry.ends_at) = (length, sent_at + length);
                }
            }
            HeartbeatStatus::Lost => self.lose(result.token, Lost::Taken),
            HeartbeatStatus::CancelRequested => {
                entry.lost.send_replace(Some(Lost::Cancelled));
            }
        }
    }

    /// Sends heartbeats again soon, because these failed. `is_unanswered`: the same heartbeats may succeed then.
    pub(super) fn miss(&mut self, beats: Vec<HeartbeatItem>, is_unanswered: bool, now: Duration) {
        for item in beats {
            let Some(entry) = self.kept.get_mut(&item.token) else { continue };
            if item.progress.is_some() && !is_unanswered {
                // A refused progress report must not cost the lease, so the next heartbeat is sent without the report.
                entry.due_at = now;
            } else {
                entry.progress = entry.progress.take().or(item.progress);
                entry.due_at = now + PAUSE.min(entry.heartbeat_interval() / 4);
            }
        }
    }

    /// Gives up the leases that count as lost by now.
    pub(super) fn expire(&mut self, now: Duration) {
        let ended =
            self.kept.iter().filter(|(_, entry)| !entry.is_cancelled() && entry.lost_at() <= now);
        for token in ended.map(|(token, _)| *token).collect::<Vec<_>>() {
            self.lose(token, Lost::Expired);
        }
    }

    fn lose(&mut self, token: Token, why: Lost) {
        if let Some(entry) = self.kept.remove(&token) {
            entry.lost.send_replace(Some(why));
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::queue::{QueueName, Rev, WorkType};

    use super::*;

    const NOW: Duration = Duration::from_hours(1);

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// A table that holds these jobs since [`NOW`], each a token and its lease in ms.
    fn table(jobs: &[(u64, u64)]) -> (LeaseTable, Vec<watch::Receiver<Option<Lost>>>) {
        let mut table = LeaseTable::default();
        let hears = jobs.iter().map(|job| table.hold(&work(*job), NOW)).collect();
        (table, hears)
    }

    fn work((token, lease_ms): (u64, u64)) -> GrantedWork {
        GrantedWork {
            share: None,
            run_max_ms: None,
            work_id: JobId::parse("a").unwrap(),
            queue: QueueName::parse("q").unwrap(),
            work_type: WorkType::parse("t").unwrap(),
            payload: RawValue::from_string("1".to_owned()).unwrap(),
            priority: 50,
            attempt: 1,
            max_attempts: 3,
            token: Token(token),
            lease_ms,
            lease_expires_in_ms: lease_ms,
            added_at_ms: 1,
            tags: BTreeMap::new(),
            has_saved: false,
            dependencies: None,
        }
    }

    fn response(token: u64, status: HeartbeatStatus, left_ms: Option<u64>) -> HeartbeatResponse {
        let work_id = JobId::parse("a").unwrap();
        let item =
            HeartbeatResult { work_id, token: Token(token), status, lease_expires_in_ms: left_ms };
        HeartbeatResponse { items: vec![item], drain: false, lost: None, rev: Rev(1) }
    }

    #[test]
    fn two_of_three_heartbeats_may_be_lost_and_the_shortest_lease_sets_the_interval() {
        let (mut table, _hears) = table(&[(1, 600_000)]);
        assert_eq!(table.next_beat(), Some(NOW + seconds(10)));
        table.hold(&work((2, 3_000)), NOW);
        assert_eq!(table.next_beat(), Some(NOW + seconds(1)));
        assert_eq!(table.take_due(NOW + seconds(1)).len(), 1);
        assert_eq!(table.next_beat(), Some(NOW + seconds(2)));
    }

    #[test]
    fn an_extended_lease_counts_from_before_the_request_that_extended_it() {
        let (mut table, _hears) = table(&[(1, 30_000)]);
        table.record(&response(1, HeartbeatStatus::Extended, Some(30_000)), NOW + seconds(10));
        assert_eq!(table.next_end(), Some(NOW + seconds(39)));
    }

    #[test]
    fn a_lease_counts_as_lost_before_it_ends_and_a_short_lease_loses_a_tenth() {
        let (mut table, hears) = table(&[(1, 1_000)]);
        let end = NOW + Duration::from_millis(900);
        assert_eq!(table.next_end(), Some(end));
        table.expire(NOW + Duration::from_millis(899));
        assert_eq!(*hears[0].borrow(), None);
        table.expire(end);
        assert_eq!(*hears[0].borrow(), Some(Lost::Expired));
        assert!(!table.needs_update());
    }

    #[test]
    fn a_lost_or_cancelled_job_is_reported_and_another_token_is_ignored() {
        for (status, why) in [
            (HeartbeatStatus::Lost, Lost::Taken),
            (HeartbeatStatus::CancelRequested, Lost::Cancelled),
        ] {
            let (mut table, hears) = table(&[(1, 30_000)]);
            table.record(&response(2, status, None), NOW);
            assert_eq!(*hears[0].borrow(), None);
            table.record(&response(1, status, None), NOW);
            assert_eq!(*hears[0].borrow(), Some(why));
        }
    }

    #[test]
    fn a_cancelled_job_stays_only_in_the_periodic_heartbeats_until_it_ends() {
        let (mut table, hears) = table(&[(1, 30_000)]);
        table.record(&response(1, HeartbeatStatus::CancelRequested, None), NOW);
        table.expire(NOW + seconds(60));
        assert_eq!((*hears[0].borrow(), table.next_end()), (Some(Lost::Cancelled), None));
        assert!(table.all().is_empty());
        assert_eq!(table.take_due(NOW + seconds(60)).len(), 1);
        table.end(Token(1));
        assert_eq!(table.next_beat(), None);
    }

    // Situation: the death of a worker would be noticed at once. Claim: it holds its jobs through a long outage, but
    // needs no extra heartbeat for jobs that end quickly.
    #[test]
    fn a_lease_is_lengthened_soon_and_a_longer_lease_stays_as_it_is() {
        let (mut table, _hears) = table(&[]);
        table.extend_to(seconds(600), NOW);
        table.hold(&work((1, 30_000)), NOW);
        assert_eq!(table.next_beat(), Some(NOW + LENGTHEN_AFTER));
        assert_eq!(table.take_due(NOW + LENGTHEN_AFTER)[0].lease_ms, Some(600_000));
        assert_eq!(table.next_beat(), Some(NOW + LENGTHEN_AFTER + seconds(10)));
        table.end(Token(1));
        table.hold(&work((2, 3_600_000)), NOW);
        assert_eq!(table.next_beat(), Some(NOW + HEARTBEAT_INTERVAL_MAX));
        assert_eq!(table.all()[0].lease_ms, None);
    }

    #[test]
    fn a_heartbeat_that_failed_is_repeated_soon_with_its_progress_unless_that_was_refused() {
        for (is_unanswered, due_at) in [(true, NOW + PAUSE), (false, NOW)] {
            let (mut table, _hears) = table(&[(1, 30_000)]);
            table.report(Token(1), RawValue::from_string("5".to_owned()).unwrap(), NOW);
            let beats = table.take_due(NOW);
            table.miss(beats, is_unanswered, NOW);
            assert_eq!(table.next_beat(), Some(due_at));
            assert_eq!(table.take_due(due_at)[0].progress.is_some(), is_unanswered);
        }
    }

    #[test]
    fn early_heartbeats_are_rare() {
        let (mut table, _hears) = table(&[]);
        for (token, wait) in [(1, SHORT_JOB), (2, Duration::from_secs(1))] {
            table.hold(&work((token, 3_000)), NOW);
            table.beat_early(Token(token), NOW);
            assert_eq!(table.next_beat(), Some(NOW + wait));
            table.take_due(NOW + wait);
            table.end(Token(token));
        }
    }

    // Situation: a worker claims again and again, and gets no job. Claim: each claim leads to at most one call for news.
    #[test]
    fn a_worker_that_claims_calls_for_news_before_it_holds_a_job() {
        let (mut table, _hears) = table(&[]);
        assert!(!table.needs_update());
        table.expect_jobs();
        assert!(table.needs_update() && !table.has_called());
        table.record_call();
        assert!(table.all().is_empty() && !table.needs_update() && table.has_called());
        table.hold(&work((1, 3_000)), NOW);
        assert!(table.all().len() == 1 && table.needs_update());
    }

    #[test]
    fn a_drained_worker_without_jobs_asks_whether_it_may_claim_again() {
        let (mut table, _hears) = table(&[]);
        assert_eq!(table.next_beat(), None);
        table.record(
            &HeartbeatResponse { drain: true, ..response(1, HeartbeatStatus::Lost, None) },
            NOW,
        );
        table.take_due(NOW);
        assert_eq!(table.next_beat(), Some(NOW + DRAINED_PAUSE));
        table.hold(&work((1, 3_000)), NOW);
        assert_eq!(table.next_beat(), Some(NOW + seconds(1)), "it keeps the jobs that it has");
    }
}
