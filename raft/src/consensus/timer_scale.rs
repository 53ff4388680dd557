//! Scales openraft's fixed timers with the round-trip time between the voters.
//!
//! Within openraft's tasks, [`super::clock`] multiplies every duration by [`factor`], and divides every difference of
//! two instants by it. The instants themselves stay real, and so does their order, on which reads rely.

use std::{cell::Cell, future::poll_fn, pin::pin, sync::Arc};

use crate::rtt::RoundTripTimes;

tokio::task_local! {
    /// The round-trip times of the replica to which this task belongs.
    static DISTANCE: Arc<RoundTripTimes>;
}

thread_local! {
    static FACTOR: Cell<u32> = const { Cell::new(1) };
}

/// Returns the factor of the current task; 1 outside of openraft.
pub(super) fn factor() -> u32 {
    FACTOR.get()
}

/// Returns the round-trip times that the current task uses, for the tasks that it spawns.
pub(super) fn inherited() -> Option<Arc<RoundTripTimes>> {
    DISTANCE.try_with(Arc::clone).ok()
}

/// Runs `task` with timers that scale with `distance`.
///
/// The factor stays the same during one poll. openraft's tick subtracts its start from now and adds the result to that
/// start again; if the factor rose in between, the next tick could be hours away.
pub(crate) async fn following<F: Future>(distance: Arc<RoundTripTimes>, task: F) -> F::Output {
    /// Restores the previous factor, even after a panic.
    struct FactorGuard(u32);

    impl Drop for FactorGuard {
        fn drop(&mut self) {
            FACTOR.set(self.0);
        }
    }

    let mut task = pin!(task);
    let polled = poll_fn(|context| {
        let _before = FactorGuard(FACTOR.replace(distance.timeout_factor()));
        task.as_mut().poll(context)
    });
    DISTANCE.scope(distance.clone(), polled).await
}
