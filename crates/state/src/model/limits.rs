//! The limits of the queue, and the defaults of a job. The limits are part of the replicated state: they must be the same on
//! every replica.

use serde::{Deserialize, Serialize};

/// The default lease of a job, ms.
pub const LEASE_MS_DEFAULT: u64 = 30_000;
/// The shortest lease, ms. If a claim or heartbeat asks for a shorter lease, it gets this one.
pub const LEASE_MS_MIN: u64 = 100;
/// The longest lease, ms (12 h). If a claim or heartbeat asks for a longer lease, it gets this one.
pub const LEASE_MS_MAX: u64 = 43_200_000;
/// The default number of attempts of a job. With the default backoff, they last 84 minutes.
pub const MAX_ATTEMPTS_DEFAULT: u32 = 25;
/// The highest number of attempts that a job may have.
pub const MAX_ATTEMPTS_MAX: u32 = 1000;
/// The number of attempts of a job that only its age limits.
pub const ATTEMPTS_UNLIMITED: u32 = u32::MAX;
/// The default queue and the default type of a job.
pub const NAME_DEFAULT: &str = "default";
/// The default priority of a job.
pub const PRIORITY_DEFAULT: u8 = 50;
/// The highest priority.
pub const PRIORITY_MAX: u8 = 100;
/// The maximum number of tags of a job, and of labels of a worker.
pub const TAGS_MAX: usize = 16;
/// The maximum number of jobs that one bulk retry puts back.
pub const RETRY_MAX: u32 = 1000;
/// The maximum number of jobs that a server changes with one bulk operation. All other commands wait meanwhile, at most 5 ms.
pub const JOBS_AT_ONCE: u32 = 300;
/// The most bytes that a server lets one bulk change, or the schedules that are due, write into jobs with one entry.
pub const MADE_BYTES_MAX: usize = 8 << 20;
/// The highest value of a limit that users can set: JSON represents higher numbers inexactly.
pub const LIMIT_MAX: u64 = (1 << 53) - 1;
/// The shortest retention of finished jobs, ms (5 min): calls may be repeated for this long.
pub const RETENTION_MS_MIN: u64 = 300_000;
/// The longest retention, ms (90 days).
pub const RETENTION_MS_MAX: u64 = 90 * 86_400_000;
/// The highest rate of a queue or a share, and the highest cost of a job.
pub const RATE_MAX: u32 = 1_000_000_000;
/// The precision of the time when a worker was last seen, ms: not every heartbeat is recorded.
pub const SEEN_GRAIN_MS: u64 = 10_000;
/// The maximum number of jobs that one claim gets.
pub const CLAIM_MAX: u32 = 1000;
/// The most bytes of payloads, tags and shares in the reply to a claim. A single job may have more.
pub const CLAIM_BYTES_MAX: usize = 8 << 20;
/// The length of the longest unique key, group or share since log version 7, bytes.
pub const KEY_BYTES_MAX: usize = 4096;
/// How many attempts a job remembers.
pub const ATTEMPTS_KEPT: usize = 32;

/// The limits of a queue state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Limits {
    /// How long a finished job stays before a tombstone replaces it, ms, unless [`crate::Action::SetRetention`] changes that.
    pub retention_ms: u64,
    /// The shortest time that a tombstone stays, ms.
    pub tombstone_floor_ms: u64,
    /// The maximum number of tombstones, before the fifth version of the rules. At this number, adds are refused and finished
    /// jobs stay in the state until there is capacity: no tombstone is removed early.
    pub tombstones_max: u64,
    /// How many jobs may change in one entry because of time alone (guarantees, rule 9). The rest waits for the next entry. 600
    /// keep an apply below 5 ms (`cargo bench --bench purge_stall`); 2,000 took up to 15 ms.
    pub steps_max: u32,
    /// How long the state remembers an operation by its request id, ms.
    pub operation_retention_ms: u64,
    /// The maximum total weight of the remembered operations: each operation counts 1, plus 1 for every job that it put back.
    /// At this weight, further operations are refused.
    pub operations_max: u64,
    /// The state forgets a worker after this long without a grant or a heartbeat, ms, unless the worker holds jobs.
    pub worker_retention_ms: u64,
    /// The maximum number of listed workers. Workers beyond it still get jobs.
    pub workers_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            retention_ms: 3_600_000,
            tombstone_floor_ms: RETENTION_MS_MIN,
            tombstones_max: 5_000_000,
            steps_max: 600,
            operation_retention_ms: 300_000,
            operations_max: 1_000_000,
            worker_retention_ms: 3_600_000,
            workers_max: 100_000,
        }
    }
}

impl Limits {
    /// How long a tombstone stays after this retention, ms.
    pub(crate) fn tombstone_ms(&self, retention_ms: u64) -> u64 {
        retention_ms.min(self.retention_ms).max(self.tombstone_floor_ms)
    }

    /// How long after its end a job's id stays with this retention, ms.
    pub fn id_retention_ms(&self, retention_ms: u64) -> u64 {
        retention_ms.saturating_add(self.tombstone_ms(retention_ms))
    }
}
