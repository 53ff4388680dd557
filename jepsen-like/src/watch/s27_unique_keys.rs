//! S27: an add with `unique` creates a job only if its mode finds none, and its repeat changes nothing. After an
//! acknowledged `follow` or `replace`, a job of that key starts. Since log version 7, `replace` supersedes the older
//! jobs, so no older payload is claimed after a newer one.
//!
//! ```text
//!             added           started          ended
//!   a job ──────┼────────────────┼───────────────┼──────▶
//!   skip        │◀───────── is merged ──────────▶│
//!   the others  │◀── is merged ─▶│
//! ```
//! A job whose attempts were all released counts as not started again.
//!
//! Times are ms since the Unix epoch. The nodes and the callers read one machine's wall clock, and a leader stamps its
//! entries in their order. So a smaller time proves an earlier step, and equal times prove nothing. An add without a
//! response may explain a job or a payload, but never proves a violation.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    checker::{CheckerResult, CheckerResultBuilder, Promise},
    final_read::{Attempt, AttemptOutcome},
};

/// All adds with one `unique` key, and its jobs after workers have claimed all that they could.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UniqueKeyRecord {
    /// When the jobs were listed, ns on the clock of the events.
    pub t: u64,
    /// The key.
    pub key: String,
    /// The `on_duplicate` of all its adds.
    pub mode: DuplicateMode,
    /// Whether `replace` superseded older jobs throughout the run, as since log version 7.
    #[serde(default)]
    pub supersedes: bool,
    /// The adds, in any order.
    pub adds: Vec<KeyAdd>,
    /// The jobs, oldest first.
    pub jobs: Vec<KeyJob>,
}

/// The values of `on_duplicate`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DuplicateMode {
    /// Merges into any unfinished job.
    Skip,
    /// Merges into a job that hasn't started.
    Follow,
    /// Like `follow`, and gives that job its payload.
    Replace,
}

/// One add, with its repeats.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyAdd {
    /// Its `work_id`, which is also its payload.
    pub id: String,
    /// When it was first sent.
    pub sent_ms: u64,
    /// When its first response arrived; `None` if its outcome is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered_ms: Option<u64>,
    /// The `work_id` of each response, or the code of a conflict.
    #[serde(default)]
    pub answers: Vec<String>,
}

/// One job, as the cluster lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyJob {
    /// Its `work_id`.
    pub id: String,
    /// Its payload: the id of an add.
    pub payload: String,
    /// When it was added.
    pub added_ms: u64,
    /// When it was first claimed; `None`: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// When it ended; `None`: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// Whether it ended as cancelled. No client cancels these jobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cancelled: bool,
    /// Its attempts, oldest first.
    #[serde(default)]
    pub attempts: Vec<Attempt>,
}

impl KeyJob {
    /// From when until when it waited without having started: before its first claim, and after each leading release.
    fn unstarted_spans(&self) -> Vec<(u64, u64)> {
        let mut spans = vec![(0, self.started_ms.unwrap_or(u64::MAX))];
        let released = self.attempts.iter().map_while(|attempt| {
            attempt.ended_at_ms.filter(|_| attempt.end == Some(AttemptOutcome::Released))
        });
        for (place, from_ms) in released.enumerate() {
            let next_ms = self.attempts.get(place + 1).map(|next| next.claimed_at_ms);
            spans.push((from_ms, next_ms.or(self.ended_ms).unwrap_or(u64::MAX)));
        }
        spans
    }

    /// Whether it was certainly claimed after another job was added or claimed.
    fn was_claimed_after(&self, other: &Self) -> bool {
        self.attempts.last().is_some_and(|last| {
            last.claimed_at_ms > other.added_ms
                || other.attempts.first().is_some_and(|first| last.token > first.token)
        })
    }
}

impl DuplicateMode {
    /// Every mode.
    pub const ALL: [Self; 3] = [Self::Skip, Self::Follow, Self::Replace];

    /// The names under which its adds and its jobs are counted.
    const fn counts(self) -> (&'static str, &'static str) {
        match self {
            Self::Skip => ("adds with skip", "jobs with skip"),
            Self::Follow => ("adds with follow", "jobs with follow"),
            Self::Replace => ("adds with replace", "jobs with replace"),
        }
    }

    /// From when until when adds merge into this job.
    fn merge_spans(self, job: &KeyJob) -> Vec<(u64, u64)> {
        match self {
            Self::Skip => vec![(0, job.ended_ms.unwrap_or(u64::MAX))],
            Self::Follow | Self::Replace => job.unstarted_spans(),
        }
    }
}

/// The adds and jobs of a key by their ids.
struct AddsAndJobsById<'a> {
    adds: BTreeMap<&'a str, &'a KeyAdd>,
    jobs: BTreeMap<&'a str, &'a KeyJob>,
    /// For each job: the add that was sent last, of those whose response names it.
    last_adds: BTreeMap<&'a str, &'a KeyAdd>,
}

impl<'a> AddsAndJobsById<'a> {
    fn of(key: &'a UniqueKeyRecord) -> Self {
        let mut adds: Vec<&KeyAdd> = key.adds.iter().collect();
        adds.sort_by_key(|add| add.sent_ms);
        let answered =
            adds.into_iter().filter_map(|add| Some((add.answers.first()?.as_str(), add)));
        let mut last_adds = BTreeMap::new();
        last_adds.extend(answered);
        Self {
            adds: key.adds.iter().map(|add| (add.id.as_str(), add)).collect(),
            jobs: key.jobs.iter().map(|job| (job.id.as_str(), job)).collect(),
            last_adds,
        }
    }
}

/// Checks S27.
#[derive(Debug, Default)]
pub(super) struct UniqueKeyChecker {
    finding: CheckerResultBuilder,
    is_shown: bool,
}

impl UniqueKeyChecker {
    pub(super) fn on_key(&mut self, key: &UniqueKeyRecord) {
        self.is_shown = true;
        self.finding.counts.add("keys");
        let lookup = AddsAndJobsById::of(key);
        key.adds.iter().for_each(|add| self.on_add(key, &lookup, add));
        key.jobs.iter().for_each(|job| self.on_job(key, &lookup, job));
        for (older, newer) in key.jobs.iter().zip(key.jobs.iter().skip(1)) {
            let has_add =
                |(from_ms, until_ms)| from_ms < newer.added_ms && newer.added_ms < until_ms;
            if key.mode.merge_spans(older).into_iter().any(has_add) {
                let (older, newer) = (&older.id, &newer.id);
                self.violate(key, &format!("{newer} was added, and had to merge into {older}"));
            } else if older.ended_ms.is_none_or(|ended_ms| newer.added_ms < ended_ms) {
                self.finding.counts.add("jobs added during a run");
            }
        }
        self.judge_superseded(key);
    }

    /// A superseded job gets no further attempt, and no other job is cancelled.
    fn judge_superseded(&mut self, key: &UniqueKeyRecord) {
        let supersedes = key.supersedes && key.mode == DuplicateMode::Replace;
        for (place, job) in key.jobs.iter().enumerate() {
            let id = &job.id;
            match key.jobs.get(place + 1).filter(|_| supersedes) {
                Some(newer) if job.was_claimed_after(newer) => {
                    self.violate(
                        key,
                        &format!("{id} was claimed after {} superseded it", newer.id),
                    );
                }
                _ if !job.is_cancelled => {}
                Some(newer) if job.ended_ms >= Some(newer.added_ms) => {
                    self.finding.counts.add("superseded");
                }
                _ => self.violate(key, &format!("{id} was cancelled, and nothing superseded it")),
            }
        }
    }

    fn on_add(
        &mut self,
        key: &UniqueKeyRecord,
        lookup: &AddsAndJobsById<'_>,
        KeyAdd { id, sent_ms, answered_ms, answers }: &KeyAdd,
    ) {
        let Some((response, repeats)) = answers.split_first() else {
            return self.finding.counts.add("adds without an answer");
        };
        self.finding.counts.add(key.mode.counts().0);
        for repeat in repeats {
            self.finding.counts.add("repeats");
            if repeat != response {
                self.violate(key, &format!("{id} got {response}, and its repeat got {repeat}"));
            }
        }
        let Some(job) = lookup.jobs.get(response.as_str()) else {
            return self
                .violate(key, &format!("{id} got {response}, which isn't a job of this key"));
        };
        if job.unstarted_spans().iter().any(|(_, until_ms)| *until_ms == u64::MAX) {
            self.violate(key, &format!("{id} was acknowledged, and {response} never started"));
        }
        if response == id {
            return;
        }
        self.finding.counts.add("merged");
        let overlaps = |(from_ms, until_ms)| {
            *sent_ms <= until_ms && answered_ms.is_none_or(|ms| from_ms <= ms)
        };
        if !key.mode.merge_spans(job).into_iter().any(overlaps) {
            self.violate(key, &format!("{id} merged into {response} too late, and is lost"));
        } else if !job.unstarted_spans().into_iter().any(overlaps) {
            self.finding.counts.add("merged into a running job");
        }
    }

    fn on_job(
        &mut self,
        key: &UniqueKeyRecord,
        lookup: &AddsAndJobsById<'_>,
        KeyJob { id, payload, .. }: &KeyJob,
    ) {
        self.finding.counts.add(key.mode.counts().1);
        // The add of this id, unless its response names another job.
        let find = |wanted: &str| {
            let add = *lookup.adds.get(wanted)?;
            add.answers.first().is_none_or(|response| response == id).then_some(add)
        };
        if find(id).is_none() {
            self.violate(key, &format!("{id} is a job, and no add created it"));
        }
        let Some(source) =
            find(payload).filter(|_| key.mode == DuplicateMode::Replace || payload == id)
        else {
            return self.violate(key, &format!("{id} has the payload of {payload}"));
        };
        if key.mode == DuplicateMode::Replace
            && let Some(KeyAdd { id: last, sent_ms, .. }) = lookup.last_adds.get(id.as_str())
            && source.answered_ms.is_some_and(|answered_ms| answered_ms < *sent_ms)
        {
            self.violate(key, &format!("{id} has the payload of {payload}, and {last} is newer"));
        }
    }

    fn violate(&mut self, key: &UniqueKeyRecord, sentence: &str) {
        self.finding.violate(&[], format!("key {}: {sentence}", key.key));
    }

    /// Returns `None` for a history without keys.
    pub(super) fn finish(self) -> Option<CheckerResult> {
        let is_untested = self.finding.counts.get("merged") == 0;
        let untested = is_untested.then(|| "no add was merged".to_owned());
        self.is_shown.then(|| self.finding.close(Promise::S27, untested))
    }
}
