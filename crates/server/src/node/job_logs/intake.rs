//! Limits the output that a node takes per second, so that it leaves the disk and the network to Raft.
//!
//! This is a leaky bucket that the queues share. It drains them equally, and a queue may fill only as much as stays free. So a
//! noisy queue gets the rate that the others don't use.

use std::{collections::BTreeMap, time::Duration};

use state::QueueName;
use tokio::time::Instant;

const BYTES_PER_SECOND: u64 = 8 << 20;
const BUCKET_BYTES: u64 = 4 << 20;
/// The least that a piece counts, because even one byte can need a new file.
const PIECE_BYTES_MIN: u64 = 4 << 10;
/// The bucket drains in steps of at least this length.
const STEP: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Intake {
    levels: BTreeMap<QueueName, u64>,
    total: u64,
    drained_at: Instant,
}

impl Intake {
    pub(super) fn new() -> Self {
        Self { levels: BTreeMap::new(), total: 0, drained_at: Instant::now() }
    }

    /// Counts bytes of a queue, unless they exceed the limit.
    pub(super) fn take(&mut self, queue: &QueueName, bytes: u64) -> bool {
        self.drain();
        let bytes = bytes.max(PIECE_BYTES_MIN);
        let level = self.levels.get(queue).copied().unwrap_or(0);
        let free = BUCKET_BYTES.checked_sub(self.total + bytes);
        let fits = free.is_some_and(|free| level <= free);
        if fits {
            self.levels.insert(queue.clone(), level + bytes);
            self.total += bytes;
        }
        fits
    }

    fn drain(&mut self) {
        let elapsed = self.drained_at.elapsed();
        if elapsed < STEP {
            return;
        }
        self.drained_at += elapsed;
        let bytes = elapsed.as_micros() * u128::from(BYTES_PER_SECOND) / 1_000_000;
        let mut left = u64::try_from(bytes).unwrap_or(u64::MAX);
        let mut levels: Vec<&mut u64> = self.levels.values_mut().collect();
        levels.sort_unstable();
        for (queues_left, level) in (1..=levels.len() as u64).rev().zip(levels) {
            let drained = (left / queues_left).min(*level);
            *level -= drained;
            self.total -= drained;
            left -= drained;
        }
        self.levels.retain(|_, level| *level > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tiny_pieces_cannot_flood_the_store() {
        let (mut intake, queue) = (Intake::new(), QueueName::parse("a").unwrap());
        assert_eq!((0..10_000).filter(|_| intake.take(&queue, 1)).count(), 512);
        assert!(intake.take(&QueueName::parse("b").unwrap(), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn noisy_queues_share_the_rate_that_a_quiet_queue_leaves() {
        let queues = [("a", 256 << 10, 9), ("b", 4 << 10, 999), ("quiet", 10 << 10, 1)];
        let (mut intake, mut taken) = (Intake::new(), [0; 3]);
        for _ in 0..1000 {
            for ((queue, bytes, pieces), taken) in queues.iter().zip(&mut taken) {
                let queue = QueueName::parse(queue).unwrap();
                *taken +=
                    (0..*pieces).filter(|_| intake.take(&queue, *bytes)).count() as u64 * bytes;
            }
            tokio::time::advance(STEP).await;
        }
        let [a, b, quiet] = taken;
        assert_eq!(quiet, 1000 * (10 << 10));
        assert!(a.abs_diff(b) < BUCKET_BYTES, "{taken:?}");
        assert!((a + b + quiet).abs_diff(10 * BYTES_PER_SECOND) <= BUCKET_BYTES, "{taken:?}");
    }
}
