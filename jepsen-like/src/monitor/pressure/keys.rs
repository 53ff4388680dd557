//! A caller that adds the same `unique` keys again and again, and the records for S27.

use std::collections::BTreeMap;

use jepsen_like::{
    random::SeededRng,
    watch::{DuplicateMode, KeyAdd, KeyJob, UniqueKeyRecord},
};
use serde_json::{Value, json};

use super::KEYS;
use crate::monitor::failover_client::{FailoverClient, now_ms};

/// After each of this many adds, the first of them is repeated.
const REPEAT_EVERY: usize = 10;
/// An older add isn't repeated: the cluster remembers a merged add for five minutes.
const REPEAT_WITHIN_MS: u64 = 120_000;

/// An add, with its key and mode.
pub(super) type SentAdd = (String, DuplicateMode, KeyAdd);

/// A producer that adds jobs with `unique` keys.
pub(super) struct UniqueJobProducer {
    pub(super) api: FailoverClient,
    pub(super) random: SeededRng,
    pub(super) sent: Vec<SentAdd>,
}

impl UniqueJobProducer {
    /// Sends the add with this number. The modes take turns, and each has `keys` keys of its own. Returns whether the
    /// add returned.
    pub(super) fn add(&mut self, number: usize, keys: u64) -> bool {
        let place = number % DuplicateMode::ALL.len();
        let key = format!("{place}/{}", self.random.below(keys));
        let id = format!("{KEYS}-{number}");
        let add = KeyAdd { id, sent_ms: now_ms(), answered_ms: None, answers: vec![] };
        self.sent.push((key, DuplicateMode::ALL[place], add));
        let count = self.sent.len();
        let is_answered = self.send(count - 1);
        if count.is_multiple_of(REPEAT_EVERY)
            && now_ms() < self.sent[count - REPEAT_EVERY].2.sent_ms + REPEAT_WITHIN_MS
        {
            self.send(count - REPEAT_EVERY);
        }
        is_answered
    }

    fn send(&mut self, place: usize) -> bool {
        let (key, mode, add) = &mut self.sent[place];
        let body = json!({"work_id": add.id, "queue": KEYS, "work_type": KEYS, "payload": add.id,
            "max_attempts": 1000, "unique": key, "on_duplicate": mode});
        let (is_taken, response) = self.api.ask("/work/add", &body).unwrap_or_default();
        // Other errors say nothing about an earlier try at another node.
        let conflict = response["code"].as_str().filter(|code| *code == "id_conflict");
        let Some(response) = response["work_id"].as_str().filter(|_| is_taken).or(conflict) else {
            return false;
        };
        add.answered_ms.get_or_insert_with(now_ms);
        add.answers.push(response.to_owned());
        true
    }
}

/// The record of each key, from all adds and the listed jobs of the queue.
pub(super) fn records(t: u64, sent: Vec<SentAdd>, jobs: &[Value]) -> Vec<UniqueKeyRecord> {
    let mut keys = BTreeMap::<String, UniqueKeyRecord>::new();
    for (key, mode, add) in sent {
        let empty = || UniqueKeyRecord {
            t,
            key: key.clone(),
            mode,
            supersedes: true,
            adds: vec![],
            jobs: vec![],
        };
        keys.entry(key.clone()).or_insert_with(empty).adds.push(add);
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    for job in jobs {
        // The add of a job without its key then has no job.
        let Some(key) = keys.get_mut(&text(&job["tags"]["unique"])) else { continue };
        key.jobs.push(KeyJob {
            id: text(&job["work_id"]),
            payload: text(&job["payload"]),
            added_ms: job["added_at_ms"].as_u64().unwrap_or(0),
            started_ms: job["attempts"][0]["claimed_at_ms"].as_u64(),
            ended_ms: job["ended_at_ms"].as_u64(),
            is_cancelled: job["state"] == "cancelled",
            attempts: serde_json::from_value(job["attempts"].clone()).unwrap_or_default(),
        });
    }
    keys.into_values().collect()
}
