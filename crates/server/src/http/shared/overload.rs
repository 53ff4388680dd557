//! Notices that callers wait for this server: as the problem `overloaded`, and as a reason not to call workers gone.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use state::WallMs;
use tokio::time::{Instant, timeout};

use super::turns::LONG_WAIT;
use crate::node::{Problem, ProblemCode, Severity};

/// An episode ends after a pause of this length.
const GAP: Duration = Duration::from_secs(10);
/// Long waits within less than this come from one stall, and are no problem.
const PROBLEM_AFTER: Duration = Duration::from_secs(1);
/// This many slow handshakes at once mean that many workers connect together, as they do when their server has failed.
const CROWD: usize = 32;
/// How long a crowd counts. One that lasts longer consists of distant or idle clients.
const CROWD_COUNTS_FOR: Duration = Duration::from_secs(10);

/// Remembers long waits for turns, and slow handshakes.
#[derive(Debug, Default)]
pub(crate) struct OverloadMonitor {
    long_waits: Episode,
    crowded_episode: Episode,
    /// Each slow handshake holds a clone.
    slow_handshakes: Arc<()>,
}

/// The first and the last time of something that happens repeatedly.
#[derive(Debug, Default)]
struct Episode(Mutex<Option<(Instant, Instant)>>);

impl OverloadMonitor {
    /// Notes that an add or a handshake waits long for its turn.
    pub(crate) fn record_long_wait(&self) {
        let (before, now) = self.long_waits.extend();
        if before < PROBLEM_AFTER && now >= PROBLEM_AFTER {
            tracing::warn!("overloaded: adds and new connections wait for CPU time");
        }
    }

    /// Runs a handshake with one of our own clients. Calls back while it is one of a new crowd of slow handshakes. Other
    /// clients don't count: they may open a connection for each request, and each handshake includes their round trip.
    pub(crate) async fn watch<T>(
        &self,
        handshake: impl Future<Output = T>,
        on_crowd: impl Fn(),
    ) -> T {
        tokio::pin!(handshake);
        if let Ok(done) = timeout(LONG_WAIT, &mut handshake).await {
            return done;
        }
        let slow = Arc::clone(&self.slow_handshakes);
        let check = || {
            if Arc::strong_count(&slow) > CROWD
                && self.crowded_episode.extend().1 < CROWD_COUNTS_FOR
            {
                on_crowd();
            }
        };
        check();
        let done = handshake.await;
        check();
        done
    }

    /// The problem, if callers have waited long recently. `name` returns the server's name.
    pub(crate) fn problem(&self, name: impl FnOnce() -> String, now: WallMs) -> Option<Problem> {
        let (began, _) =
            self.long_waits.current().filter(|entry| entry.1 - entry.0 >= PROBLEM_AFTER)?;
        let (name, lasted_ms) =
            (name(), began.elapsed().as_millis().try_into().unwrap_or(u64::MAX));
        let problem = Problem::new(
            ProblemCode::Overloaded,
            Severity::Warning,
            &name,
            &format!("{name} is overloaded"),
            format!(
                "Adds or new connections wait for CPU time at {name}, and may time out. Other requests go first."
            ),
            format!(
                "Make producers reuse their connections and add jobs in batches, or give {name} more CPU."
            ),
        );
        Some(problem.dated(Some(WallMs(now.0.saturating_sub(lasted_ms))), None))
    }
}

impl Episode {
    /// Extends the episode, or begins one. Returns its length before and after.
    fn extend(&self) -> (Duration, Duration) {
        let (mut times, now) = (self.current(), Instant::now());
        let (began, last) = times.unwrap_or((now, now));
        *times = Some((began, now));
        (last - began, now - began)
    }

    fn current(&self) -> MutexGuard<'_, Option<(Instant, Instant)>> {
        let mut times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        times.take_if(|(_, last)| last.elapsed() >= GAP);
        times
    }
}

#[cfg(test)]
mod tests {
    use tokio::{task::JoinSet, time::sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_repeated_long_waits_are_a_problem() {
        let monitor = OverloadMonitor::default();
        let since =
            || monitor.problem(|| "n1".to_owned(), WallMs(5000)).and_then(|problem| problem.since);
        for expected in [None, Some(WallMs(3000))] {
            monitor.record_long_wait();
            sleep(PROBLEM_AFTER).await;
            assert_eq!(since(), expected);
        }
        sleep(GAP).await;
        assert_eq!(since(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_new_crowd_of_slow_handshakes_counts() {
        let monitor = Arc::new(OverloadMonitor::default());
        let is_crowd = async |count: usize, ms: u64| {
            let (mut handshakes, seen) = (JoinSet::new(), Arc::new(std::sync::OnceLock::new()));
            for _ in 0..count {
                let (monitor, seen) = (Arc::clone(&monitor), Arc::clone(&seen));
                let handshake = sleep(Duration::from_millis(ms));
                handshakes
                    .spawn(async move { monitor.watch(handshake, || _ = seen.set(())).await });
            }
            handshakes.join_all().await;
            seen.get().is_some()
        };
        assert!(!is_crowd(100, 149).await && !is_crowd(CROWD - 1, 4000).await);
        for expected in [true, true, true, false, false] {
            assert_eq!(is_crowd(CROWD, 4000).await, expected);
        }
        sleep(GAP).await;
        assert!(is_crowd(CROWD, 200).await);
    }
}
