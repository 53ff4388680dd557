//! Reports the problem `overloaded` while callers wait for this server.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    node::{Problem, ProblemCode, Severity},
    queue::WallMs,
};

/// An episode ends after a pause of this length.
const GAP: Duration = Duration::from_secs(10);
/// Long waits within less than this come from one stall, and are no problem.
const PROBLEM_AFTER: Duration = Duration::from_secs(1);

/// Remembers long waits for turns.
#[derive(Debug, Default)]
pub(crate) struct OverloadMonitor {
    long_waits: Episode,
}

/// The first and the last time of something that happens repeatedly.
#[derive(Debug, Default)]
struct Episode(Mutex<Option<(Instant, Instant)>>);

impl OverloadMonitor {
    /// Notes that an add or a handshake waits long for its turn.
    pub(crate) fn note_long_wait(&self) {
        let (before, now) = self.long_waits.note();
        if before < PROBLEM_AFTER && now >= PROBLEM_AFTER {
            tracing::warn!("overloaded: adds and new connections wait for CPU time");
        }
    }

    /// The problem, if callers have waited long recently. `name` returns the server's name.
    pub(crate) fn problem(&self, name: impl FnOnce() -> String, now: WallMs) -> Option<Problem> {
        let (began, _) = self.long_waits.current().filter(|it| it.1 - it.0 >= PROBLEM_AFTER)?;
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
    fn note(&self) -> (Duration, Duration) {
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
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_repeated_long_waits_are_a_problem() {
        let monitor = OverloadMonitor::default();
        let since = || monitor.problem(|| "n1".to_owned(), WallMs(5000)).and_then(|it| it.since);
        for expected in [None, Some(WallMs(3000))] {
            monitor.note_long_wait();
            sleep(PROBLEM_AFTER).await;
            assert_eq!(since(), expected);
        }
        sleep(GAP).await;
        assert_eq!(since(), None);
    }
}
