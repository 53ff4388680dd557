//! U1: an upgrade preserves all data.
//!
//! One node returns each job, queue and worker before the first node is upgraded, and every node does after the last.
//! Each field must keep its value; a newer build may return more fields. (No response has `expires_in_ms` or a backoff,
//! so only their effects show that they are kept.) A finished job may be reduced to its tombstone.
//!
//! No client has touched these jobs, so only time may have changed them: a scheduled job becomes pending when it is
//! due, and an expired lease has ended. A job that is half a minute late was forgotten.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{FixtureEntityKind, UpgradeFixtureRecord};
use crate::{
    bounds::ms,
    checker::{CheckerResult, CheckerResultBuilder, Promise},
};

/// Fields that differ at each read, such as remaining times, and counts of jobs that time changes.
const VOLATILE_FIELDS: [&str; 10] = [
    "lease_expires_in_ms",
    "ready_in_ms",
    "oldest_pending_ms",
    "last_seen_at_ms",
    "last_seen_ms_ago",
    "by_status",
    "demand",
    "leased",
    "held",
    "rev",
];
/// The fields of a job that time may change. Its attempts stay and can grow.
const TIME_DEPENDENT_FIELDS: [&str; 7] =
    ["state", "run_at_ms", "token", "node_id", "attempts_lost", "error", "ended_at_ms"];
/// How much too early a job may seem to change its state, ms. S8 and S9 are more exact.
const EARLY_MS: u64 = 2_000;
/// After this delay a job was forgotten.
const LATE_MS: u64 = 30_000;
/// Longer values are truncated in messages.
const SHOWN_MAX: usize = 60;

/// Checks U1.
#[derive(Debug, Default)]
pub(super) struct DataPreservedChecker {
    /// When each was shown, ns, and how: as text, for there may be very many.
    before: BTreeMap<(FixtureEntityKind, String), (u64, String)>,
    /// By node: how many of them it was asked for after the upgrade.
    after: BTreeMap<String, usize>,
    finding: CheckerResultBuilder,
}

impl DataPreservedChecker {
    pub(super) fn on_fixture(&mut self, stock: UpgradeFixtureRecord) {
        let UpgradeFixtureRecord { t, node, is_after, kind, name, value } = stock;
        if !is_after {
            self.finding.counts.add(match kind {
                FixtureEntityKind::Job => "jobs",
                FixtureEntityKind::Queue => "queues",
                FixtureEntityKind::Worker => "workers",
            });
            self.before.insert((kind, name), (t, value.unwrap_or_default().to_string()));
            return;
        }
        let Some((since, text)) = self.before.get(&(kind, name.clone())) else { return };
        *self.after.entry(node.clone()).or_default() += 1;
        let before: Value = serde_json::from_str(text).unwrap_or_default();
        let is_moved = value.as_ref().is_some_and(|now| now["state"] != before["state"]);
        // Once, and not at each node.
        if is_moved && self.after.len() == 1 {
            self.finding.counts.add("moved on by time");
        }
        if let Some(wrong) = wrong(&before, value.as_ref(), ms(t.saturating_sub(*since))) {
            self.finding.violate(&[], format!("{node} has {name} {wrong}"));
        }
    }

    /// `None` when there was nothing before an upgrade.
    pub(super) fn finish(self) -> Option<CheckerResult> {
        let Self { before, after, finding } = self;
        let all = before.len();
        let untested = match after.iter().find(|(_, asked)| **asked < all) {
            Some((node, asked)) => Some(format!("{node} was asked for {asked} of {all}")),
            None if after.is_empty() => Some("no node was read after the upgrade".to_owned()),
            None => None,
        };
        (all > 0).then(|| finding.close(Promise::U1, untested))
    }
}

/// The error if a thing was `before` and is `now` after this time.
fn wrong(before: &Value, now: Option<&Value>, after_ms: u64) -> Option<String> {
    let Some(now) = now else { return Some("no more".to_owned()) };
    if now["tombstone"] == true {
        return wrong_tombstone(before, now);
    }
    let has_moved = may_have_moved(before, &now["state"], after_ms);
    if now["state"] == before["state"] && must_have_moved(before, after_ms) {
        return Some(format!("{} long after its time", abbreviated(&before["state"])));
    }
    // If the state differs, most other fields do too.
    let state = before.as_object().and_then(|job| job.get_key_value("state"));
    let fields = state.into_iter().chain(before.as_object().into_iter().flatten());
    let mut judged = fields.filter(|(field, _)| {
        !(VOLATILE_FIELDS.contains(&field.as_str())
            || has_moved && TIME_DEPENDENT_FIELDS.contains(&field.as_str()))
    });
    let (field, value) = judged.find(|(field, value)| match field.as_str() {
        "attempts" => !goes_on(value, &now["attempts"]),
        field => **value != now[field],
    })?;
    Some(format!("with {field} {}, and it was {}", abbreviated(&now[field]), abbreviated(value)))
}

/// A tombstone has the state in which its job ended, and its last token.
fn wrong_tombstone(before: &Value, now: &Value) -> Option<String> {
    let last = before["attempts"].as_array().and_then(|attempts| attempts.last());
    let token = last.map_or(&Value::Null, |attempt| &attempt["token"]);
    let is_same = now["state"] == before["state"] && now["token"] == *token;
    (!is_same).then(|| {
        let [state, other] = [now, before].map(|job| abbreviated(&job["state"]));
        format!(
            "as a tombstone, {state} under token {}, and it was {other}",
            abbreviated(&now["token"])
        )
    })
}

/// Whether the old attempts are still there. The last one may have ended since.
fn goes_on(before: &Value, now: &Value) -> bool {
    let all = |attempts: &Value| attempts.as_array().cloned().unwrap_or_default();
    let (before, now) = (all(before), all(now));
    let is_kept = |(old, new): (&Value, &Value)| {
        old.as_object().into_iter().flatten().all(|(field, value)| new[field] == *value)
    };
    before.len() == now.len() && before.iter().zip(&now).all(is_kept)
}

/// Whether time alone can explain the job's change.
fn may_have_moved(before: &Value, now: &Value, after_ms: u64) -> bool {
    let next: &[&str] = match before["state"].as_str() {
        Some("scheduled") => &["pending"],
        Some("claimed" | "running") => &["pending", "failed"],
        _ => &[],
    };
    let is_due = left_ms(before).is_some_and(|left| after_ms + EARLY_MS >= left);
    is_due && now.as_str().is_some_and(|now| next.contains(&now))
}

fn must_have_moved(before: &Value, after_ms: u64) -> bool {
    left_ms(before).is_some_and(|left| after_ms > left + LATE_MS)
}

/// How long a job keeps its state when no client touches it; `None`: forever.
fn left_ms(job: &Value) -> Option<u64> {
    match job["state"].as_str()? {
        "scheduled" => job["ready_in_ms"].as_u64(),
        "claimed" | "running" => job["lease_expires_in_ms"].as_u64(),
        _ => None,
    }
}

fn abbreviated(value: &Value) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    if text.chars().count() <= SHOWN_MAX {
        return text;
    }
    text.chars().take(SHOWN_MAX).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn claimed() -> Value {
        json!({
            "work_id": "a", "state": "claimed", "payload": {"n": 1}, "priority": 70, "tags": {"k": "v"},
            "attempts": [{"attempt": 1, "token": 9, "node_id": "w", "claimed_at_ms": 5}],
            "attempts_lost": 0, "token": 9, "node_id": "w", "lease_expires_in_ms": 60_000,
        })
    }

    /// The same job, its lease lost.
    fn lost() -> Value {
        let mut job = claimed();
        for field in ["token", "node_id", "lease_expires_in_ms"] {
            job.as_object_mut().unwrap().remove(field);
        }
        (job["state"], job["attempts_lost"]) = (json!("pending"), json!(1));
        (job["attempts"][0]["end"], job["attempts"][0]["ended_at_ms"]) =
            (json!("expired"), json!(65));
        job
    }

    #[test]
    fn a_field_that_is_lost_or_another_is_named() {
        for field in ["payload", "priority", "tags", "token", "attempts", "state"] {
            let mut now = claimed();
            now.as_object_mut().unwrap().remove(field);
            let wrong = wrong(&claimed(), Some(&now), 10).unwrap();
            assert!(wrong.starts_with(&format!("with {field} null, and it was ")), "{wrong}");
        }
        let mut now = claimed();
        now["attempts"][0]["token"] = json!(10);
        assert!(wrong(&claimed(), Some(&now), 10).unwrap().contains("with attempts"));
        assert_eq!(wrong(&claimed(), None, 10).unwrap(), "no more");
    }

    #[test]
    fn a_newer_build_may_show_more_and_what_is_left_of_a_lease_runs_out() {
        let mut now = claimed();
        (now["new"], now["lease_expires_in_ms"]) = (json!(true), json!(50_000));
        assert_eq!(wrong(&claimed(), Some(&now), 10_000), None);
    }

    #[test]
    fn a_lease_ends_in_its_time_and_neither_before_nor_long_after() {
        assert_eq!(wrong(&claimed(), Some(&lost()), 60_500), None);
        assert!(wrong(&claimed(), Some(&lost()), 50_000).unwrap().contains("state pending"));
        let late = wrong(&claimed(), Some(&claimed()), 95_000).unwrap();
        assert_eq!(late, "claimed long after its time");
        let mut other = lost();
        other["payload"] = json!({"n": 2});
        assert!(wrong(&claimed(), Some(&other), 60_500).unwrap().contains("payload"));
    }

    #[test]
    fn a_tombstone_has_the_last_word_of_its_job() {
        let done = json!({"state": "completed", "attempts": [{"token": 9}], "result": 1});
        let left = |state: &str, token: u64| json!({"tombstone": true, "state": state, "token": token, "attempts": []});
        assert_eq!(wrong(&done, Some(&left("completed", 9)), 10), None);
        assert!(wrong(&done, Some(&left("completed", 8)), 10).is_some());
        assert!(wrong(&done, Some(&left("failed", 9)), 10).is_some());
    }
}
