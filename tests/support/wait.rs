//! Waits for a condition, with a timeout.

use std::{
    fmt::Display,
    thread,
    time::{Duration, Instant},
};

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The result of one check: `true` or `Some` ends the wait.
pub trait Outcome {
    /// What the wait returns.
    type Value;

    /// Returns the value, or `None` if the wait must go on.
    fn into_value(self) -> Option<Self::Value>;
}

impl Outcome for bool {
    type Value = ();

    fn into_value(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_value(self) -> Self {
        self
    }
}

/// Repeats `check` until it succeeds. Returns `None` after `timeout`, for callers that handle a timeout themselves.
pub fn poll<O: Outcome>(timeout: Duration, mut check: impl FnMut() -> O) -> Option<O::Value> {
    let deadline = Instant::now() + timeout;
    loop {
        let started = Instant::now();
        let value = check().into_value();
        if value.is_some() || Instant::now() >= deadline {
            return value;
        }
        // An expensive check, such as one that starts a process, must leave most of the CPU to the servers.
        thread::sleep((started.elapsed() * 3).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Repeats `check` until it succeeds, and panics after `timeout`. `what` is formatted only then, so it can include logs.
#[track_caller]
pub fn wait_for<O: Outcome>(
    what: impl Display,
    timeout: Duration,
    check: impl FnMut() -> O,
) -> O::Value {
    let Some(value) = poll(timeout, check) else { timed_out(what, timeout) };
    value
}

/// Like [`wait_for`], on tokio's clock, which may be paused. The timeout also interrupts a check that hangs.
pub async fn wait_for_async<O: Outcome, F: Future<Output = O>>(
    what: impl Display,
    timeout: Duration,
    mut check: impl FnMut() -> F,
) -> O::Value {
    let polled = async {
        loop {
            if let Some(value) = check().await.into_value() {
                return value;
            }
            tokio::time::sleep(PAUSE_MIN).await;
        }
    };
    tokio::time::timeout(timeout, polled).await.unwrap_or_else(|_| timed_out(what, timeout))
}

#[track_caller]
fn timed_out(what: impl Display, timeout: Duration) -> ! {
    panic!("timed out after {timeout:?} waiting for: {what}")
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[test]
    fn a_wait_returns_the_first_value() {
        let mut values = [None, Some(1), Some(2)].into_iter();
        assert_eq!(wait_for("a value", Duration::from_mins(1), || values.next().flatten()), 1);
    }

    #[test]
    #[should_panic(expected = "timed out after 10ms waiting for: a leader")]
    fn a_timeout_says_what_was_awaited() {
        wait_for("a leader", Duration::from_millis(10), || false);
    }

    #[tokio::test(start_paused = true)]
    async fn an_async_wait_advances_a_paused_clock() {
        let start = tokio::time::Instant::now();
        let is_over = || ready(start.elapsed() >= Duration::from_secs(1));
        wait_for_async("one second", Duration::from_secs(2), is_over).await;
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "timed out after 3600s waiting for: a response")]
    async fn an_async_wait_interrupts_a_check_that_hangs() {
        wait_for_async("a response", Duration::from_hours(1), pending::<bool>).await;
    }
}
