//! Notices when this node's disk is slow to fsync the log, and notifies the other voters. An entry is committed once it is
//! on the disks of a majority, so two slow disks of three make every change slow.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use raft::{HistogramSnapshot, Replica};
use tokio::time::sleep;

use super::HealthMonitor;
use crate::node::{local_state::Machine, peers::Request};

/// How often to check the fsync times, and how many checks to compare.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const SAMPLES: usize = 7;
/// An fsync that takes longer than this is slow, ms. It is one of the bounds of the log's histogram.
const SLOW_MS: u64 = 100;
/// With fewer fsyncs in a minute, nothing is reported unless they took this long in all.
const SYNCS_MIN: u64 = 5;
const TIME_MIN: Duration = Duration::from_secs(4);
/// How long to wait for the responses.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long an fsync takes on average, ms, if most fsyncs are slow.
fn slow_ms(syncs: &HistogramSnapshot) -> Option<u64> {
    let count = syncs.count();
    let is_slow = (count >= SYNCS_MIN || syncs.sum >= TIME_MIN) && syncs.above(SLOW_MS) * 2 > count;
    is_slow.then(|| u64::try_from(syncs.sum.as_millis()).unwrap_or(u64::MAX) / count)
}

/// [`slow_ms`] since any earlier look. Over the whole minute, the fast fsyncs from before would hide a disk that has just become slow.
fn recent_slow_ms(looks: &VecDeque<HistogramSnapshot>, now: &HistogramSnapshot) -> Option<u64> {
    looks.iter().rev().find_map(|before| slow_ms(&now.since(before)))
}

/// Checks the fsyncs of the last minute until the future is dropped.
pub(super) async fn watch(health: Arc<HealthMonitor>, replica: Replica<Machine>) {
    let mut looks = VecDeque::from([replica.log_metrics().syncs]);
    let mut was_slow = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        let now = replica.log_metrics().syncs;
        let slow = recent_slow_ms(&looks, &now);
        looks.push_back(now);
        if looks.len() >= SAMPLES {
            looks.pop_front();
        }
        match slow {
            Some(sync_ms) if !was_slow => tracing::warn!(sync_ms, "the disk syncs the log slowly"),
            None if was_slow => tracing::info!("the disk syncs the log fast again"),
            Some(_) | None => {}
        }
        was_slow = slow.is_some();
        if let Some(sync_ms) = slow {
            health.record_slow_disk(replica.status().borrow().me.id, sync_ms);
            let request = Request::SlowDisk { sync_ms }.encode();
            let voters = health.peers.voters();
            health.peers.request_from_each(voters, &request, RESPONSE_TIMEOUT).join_all().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::Histogram;

    use super::*;

    #[test]
    fn a_disk_is_slow_if_most_of_its_syncs_are() {
        let of = |syncs_ms: &[u64]| {
            let timer = Histogram::new([1, 3, 10, 30, 100, 300, 1_000, 3_000, 10_000, 30_000]);
            let mut looks = VecDeque::new();
            for period in [&[1; 100], syncs_ms] {
                looks.push_back(timer.timings());
                for ms in period {
                    timer.record(Duration::from_millis(*ms));
                }
            }
            recent_slow_ms(&looks, &timer.timings())
        };
        assert_eq!(of(&[400, 400, 400, 400]), None, "too few to tell");
        assert_eq!(of(&[400, 400, 400, 1, 400]), Some(320));
        assert_eq!(of(&[9_000]), Some(9_000));
        assert_eq!(of(&[5_000, 1, 1, 1, 1, 1]), None, "one hang");
        assert_eq!(of(&[100; 50]), None);
    }
}
