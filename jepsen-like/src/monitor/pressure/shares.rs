//! Bursts of jobs for one share after the other, and the records for S28.

use std::{collections::BTreeMap, time::Duration};

use jepsen_like::watch::{ShareGrant, ShareRecord};
use serde_json::{Value, json};

use super::{SHARES, TrafficConfig, worker::ShareGrantsByToken};

/// The queue's `share_rate_period_ms`.
pub(super) const PERIOD_MS: u64 = 1_000;
/// The log version since which that period slides.
pub(super) const SLIDING_VERSION: u64 = 10;
/// About how long a share takes for a burst, with its pauses.
pub(super) const BURST_TAKES: Duration = Duration::from_secs(4);

/// The `add_batch` with this number. It has more jobs than two periods allow, and their payload is their share.
pub(super) fn burst(number: usize, config: &TrafficConfig) -> Value {
    let share = format!("s{}", number % config.shares);
    let job = |place| {
        json!({"work_id": format!("{SHARES}-{number}-{place}"), "queue": SHARES, "work_type": SHARES,
            "share": share, "payload": share, "max_attempts": 1000})
    };
    json!({"items": (0..=2 * config.rate).map(job).collect::<Vec<_>>()})
}

/// The record of each share, from the listed jobs of the queue and what the workers noted.
pub(super) fn records(
    t: u64,
    config: &TrafficConfig,
    is_sliding: bool,
    mut noted: ShareGrantsByToken,
    jobs: &[Value],
) -> Vec<ShareRecord> {
    let mut shares = BTreeMap::<String, ShareRecord>::new();
    let empty = |share: &String| ShareRecord {
        t,
        share: share.clone(),
        max_leased: config.max_leased,
        rate: config.rate,
        period_ms: PERIOD_MS,
        is_sliding,
        grants: vec![],
        unlisted: 0,
        unstarted: 0,
    };
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    for job in jobs {
        let name = job["payload"].as_str().unwrap_or_default().to_owned();
        let share = shares.entry(name).or_insert_with_key(empty);
        share.unstarted += u64::from(job["attempts"][0].is_null());
        for attempt in job["attempts"].as_array().into_iter().flatten() {
            let token = number(&attempt["token"]);
            let granted = noted.remove(&token);
            // Only the server releases a job that no worker got.
            let is_unstarted = granted.as_ref().is_none_or(|granted| granted.is_unstarted);
            share.grants.push(ShareGrant {
                token,
                added_ms: number(&job["added_at_ms"]),
                asked_ms: granted.as_ref().map_or(0, |granted| granted.asked_ms),
                claimed_ms: number(&attempt["claimed_at_ms"]),
                ended_ms: attempt["ended_at_ms"].as_u64(),
                pause_until_ms: granted.and_then(|granted| granted.pause_until_ms),
                is_refunded: is_unstarted && attempt["end"] == "released",
            });
        }
    }
    for granted in noted.into_values() {
        shares.entry(granted.share).or_insert_with_key(empty).unlisted += 1;
    }
    let mut shares: Vec<ShareRecord> = shares.into_values().collect();
    for share in &mut shares {
        share.grants.sort_by_key(|grant| grant.token);
    }
    shares
}
