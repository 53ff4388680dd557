//! Whether this node keeps callers waiting. Then a silent worker may be among them, as in Lifeguard's local health (Dadgar et
//! al., 2018).

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::{
    runtime::Handle,
    task::yield_now,
    time::{Instant, timeout},
};

/// How long a node counts as busy after it has kept a caller waiting. A client that gave up has tried again by then.
const BUSY_FOR: Duration = Duration::from_secs(3);
/// A task that runs this much too late shows that the node is stalled.
pub(super) const STALLED: Duration = Duration::from_millis(100);

/// Remembers when a node last kept a caller waiting.
#[derive(Debug, Default)]
pub(in crate::node) struct LocalHealth(Mutex<Option<Instant>>);

impl LocalHealth {
    /// Notes that a caller is kept waiting.
    pub(in crate::node) fn record_busy(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Whether a caller was kept waiting recently, or requests pile up in the runtime that serves them.
    pub(super) async fn is_busy(&self, runtime: &Handle) -> bool {
        let began = Instant::now();
        // The task queues behind the requests that were read, and yields to those that have arrived.
        _ = timeout(STALLED, runtime.spawn(yield_now())).await;
        began.elapsed() >= STALLED || self.was_busy()
    }

    /// Whether a caller was kept waiting recently.
    pub(super) fn was_busy(&self) -> bool {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_some_and(|at| at.elapsed() < BUSY_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_is_busy_after_a_long_wait_and_while_its_runtime_is_stuck() {
        let (health, runtime) = (LocalHealth::default(), Handle::current());
        health.record_busy();
        assert!(health.is_busy(&runtime).await);
        tokio::time::advance(BUSY_FOR).await;
        assert!(!health.is_busy(&runtime).await);
        let stuck = tokio::runtime::Builder::new_current_thread().build().unwrap();
        assert!(health.is_busy(stuck.handle()).await);
        stuck.shutdown_background();
    }
}
