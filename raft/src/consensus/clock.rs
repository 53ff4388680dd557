//! The clock that openraft reads. openraft uses it to know until when a quorum has confirmed the leader.
//!
//! openraft records when it hands out an append, and counts a response for every append up to the log id that the
//! response names. An append without entries, which only announces a commit, ends at the same log id as the append
//! before it. So a response to the earlier append would also confirm the leader at the time of the *later* append,
//! which may not have arrived anywhere yet. It would wrongly confirm a read that came between the two: the follower may
//! have helped to elect another leader since its response, and acknowledged that leader's writes.
//!
//! ```text
//! leader A   append 7 ──┐        a read asks:      reports      the reply to append 7
//!                       │        who leads?        a commit ─✗  confirms the commit's time
//! follower C            └─▶ replies · · · · votes for B · · · · · · ▲
//! ```
//!
//! Therefore, an append that is handed out while such a response is pending counts as sent when the earlier append was
//! ([`counting_from`]).

use std::{
    cell::Cell,
    future::Future,
    ops::{Add, AddAssign, Sub, SubAssign},
    time::Duration,
};

use openraft::{AsyncRuntime, OptionalSend, impls::TokioRuntime};
use tokio::{
    task::{self, JoinError, JoinHandle},
    time::{self, Sleep, Timeout, error::Elapsed},
};

use super::timer_scale::{self, factor};

thread_local! {
    /// The time that [`ScaledInstant::now`] returns instead of the real one, if set.
    static NOW_OVERRIDE: Cell<Option<time::Instant>> = const { Cell::new(None) };
}

/// Calls `hand_out`. A request that openraft hands out during the call counts as sent at `since`, or now if that is
/// `None`.
pub(crate) fn counting_from<T>(since: Option<time::Instant>, hand_out: impl FnOnce() -> T) -> T {
    /// Restores the previous value, even after a panic.
    struct OverrideGuard(Option<time::Instant>);

    impl Drop for OverrideGuard {
        fn drop(&mut self) {
            NOW_OVERRIDE.set(self.0);
        }
    }

    let _before = OverrideGuard(NOW_OVERRIDE.replace(since));
    hand_out()
}

/// An instant in the type that openraft requires. Its arithmetic scales with the round-trip time between the voters
/// ([`timer_scale`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScaledInstant(time::Instant);

impl openraft::Instant for ScaledInstant {
    fn now() -> Self {
        Self(NOW_OVERRIDE.get().unwrap_or_else(time::Instant::now))
    }
}

impl Add<Duration> for ScaledInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration * factor())
    }
}

impl AddAssign<Duration> for ScaledInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for ScaledInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration * factor())
    }
}

impl SubAssign<Duration> for ScaledInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub for ScaledInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        (self.0 - earlier.0) / factor()
    }
}

/// openraft's runtime on tokio, with this clock.
#[derive(Debug)]
pub(crate) struct ScaledRuntime(TokioRuntime);

impl AsyncRuntime for ScaledRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = ScaledInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, F: Future<Output = R> + OptionalSend> = Timeout<F>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match timer_scale::inherited() {
            Some(distance) => task::spawn(timer_scale::following(distance, Box::pin(future))),
            None => task::spawn(Box::pin(future)),
        }
    }

    fn sleep(duration: Duration) -> Sleep {
        time::sleep(duration.saturating_mul(factor()))
    }

    fn sleep_until(deadline: ScaledInstant) -> Sleep {
        time::sleep_until(deadline.0)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Timeout<F> {
        time::timeout(duration.saturating_mul(factor()), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: ScaledInstant,
        future: F,
    ) -> Timeout<F> {
        time::timeout_at(deadline.0, future)
    }

    fn is_panic(error: &JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}
