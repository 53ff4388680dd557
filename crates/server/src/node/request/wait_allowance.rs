//! Limits the new waits that the leader accepts while it refuses saves.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use state::QueueName;

use crate::node::common::{Allowance, CallerId, SharedLimit};

/// Waits free their workers, but each takes about 700 bytes, and a whole backlog of them would use up the space for claims.
const WAITS_MAX: usize = 10_000;

/// The waits that were accepted during this shortage. Each queue leaves headroom for the others.
#[derive(Debug)]
pub(super) struct WaitAllowance {
    limit: Arc<SharedLimit>,
    accepted: Mutex<Vec<Allowance>>,
}

impl WaitAllowance {
    pub(super) fn new() -> Self {
        Self { limit: SharedLimit::new(WAITS_MAX), accepted: Mutex::default() }
    }

    /// Counts a wait of this queue, unless that would exceed the limit.
    pub(super) fn accept(&self, queue: &QueueName) -> bool {
        // The high bit keeps these ids apart from the reserved ones.
        let caller = CallerId(1 << 32 | u64::from(crc32fast::hash(queue.as_str().as_bytes())));
        self.limit.take(caller, 1).map(|allowance| self.accepted().push(allowance)).is_some()
    }

    /// Notes that the shortage is over.
    pub(super) fn reset(&self) {
        self.accepted().clear();
    }

    fn accepted(&self) -> MutexGuard<'_, Vec<Allowance>> {
        self.accepted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_queue_cannot_use_up_the_waits_of_a_shortage() {
        let waits = WaitAllowance::new();
        let accepted = |queue: &str| {
            let queue = QueueName::parse(queue).unwrap();
            (0..2 * WAITS_MAX).filter(|_| waits.accept(&queue)).count()
        };
        let (noisy, quiet) = (accepted("noisy"), accepted("quiet"));
        assert!(quiet > 500 && noisy + quiet <= WAITS_MAX, "{noisy} and {quiet}");
        waits.reset();
        assert_eq!(accepted("quiet"), noisy);
    }
}
