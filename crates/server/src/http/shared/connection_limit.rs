//! Reports that the server has reached its connection limit: in the log, as a problem, and to clients.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use state::WallMs;
use tokio::time::Instant;
use wire::{ApiError, Code};

use crate::node::{Problem, ProblemCode, Severity};

/// How long the problem lasts after the last connection above the limit, so that it doesn't flap while clients come and go.
/// Also the shortest time between two warnings in the log.
const REPORTED_FOR: Duration = Duration::from_mins(1);

/// Remembers when connections arrived above the limit.
#[derive(Debug)]
pub(crate) struct ConnectionLimitMonitor {
    connections_max: usize,
    overload: Mutex<Option<Overload>>,
}

/// A period in which connections arrived above the limit, with pauses shorter than [`REPORTED_FOR`].
#[derive(Debug, Clone, Copy)]
struct Overload {
    began: Instant,
    last_seen: Instant,
    warned_at: Instant,
}

impl ConnectionLimitMonitor {
    pub(crate) fn new(connections_max: usize) -> Self {
        Self { connections_max, overload: Mutex::default() }
    }

    /// Notes that a connection has arrived above the limit.
    pub(crate) fn record_excess(&self) {
        let now = Instant::now();
        let mut overload = self.current();
        let began = overload.map_or(now, |overload| overload.began);
        let warned_at = overload.map(|overload| overload.warned_at);
        let warned_at = warned_at.filter(|at| now < *at + REPORTED_FOR);
        *overload = Some(Overload { began, last_seen: now, warned_at: warned_at.unwrap_or(now) });
        drop(overload);
        if warned_at.is_none() {
            tracing::warn!(
                max_connections = self.connections_max,
                "reached the limit of connections, and refuses requests on new ones"
            );
        }
    }

    /// The error for a request on a connection above the limit. Every client moves to another server after `not_ready`.
    pub(crate) fn refusal(&self) -> ApiError {
        let error = format!(
            "This server has reached its limit of {} connections (`max_connections`). Use another server, or try again later.",
            self.connections_max
        );
        ApiError::new(Code::NotReady, error).with("retry_after_ms", 250)
    }

    /// The error for a request of a caller that has too many connections.
    pub(crate) fn refusal_of_caller(&self) -> ApiError {
        self.record_excess();
        let error = format!(
            "Your access token has too many of this server's {} connections (`max_connections`). Reuse connections, or use \
             another server.",
            self.connections_max
        );
        ApiError { error, ..self.refusal() }
    }

    /// The problem, if the limit was exceeded recently. `name` returns the server's name.
    pub(crate) fn problem(&self, name: impl FnOnce() -> String, now: WallMs) -> Option<Problem> {
        let began = (*self.current())?.began;
        let (name, limit) = (name(), self.connections_max);
        let lasted_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let problem = Problem::new(
            ProblemCode::ConnectionsFull,
            Severity::Critical,
            &name,
            &format!("{name} has reached its connection limit"),
            format!(
                "{name} has reached its limit of {limit} connections within the last minute, or an access token its \
                 part of them. At the limit, it refuses requests on new connections."
            ),
            format!(
                "Raise `max_connections` on {name}, and its limit of open files (`ulimit -Hn`) or its memory limit if \
                 that allows fewer, then restart {name}. Or run fewer clients."
            ),
        );
        Some(problem.dated(Some(WallMs(now.0.saturating_sub(lasted_ms))), None))
    }

    fn current(&self) -> MutexGuard<'_, Option<Overload>> {
        let mut overload = self.overload.lock().unwrap_or_else(PoisonError::into_inner);
        overload.take_if(|overload| overload.last_seen.elapsed() >= REPORTED_FOR);
        overload
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_problem_lasts_until_a_minute_has_passed_without_an_excess_connection() {
        let monitor = ConnectionLimitMonitor::new(20);
        let since =
            |now| monitor.problem(|| "n1".to_owned(), WallMs(now)).map(|problem| problem.since);
        assert_eq!(since(0), None);
        for now in [59_000, 118_000] {
            monitor.record_excess();
            advance(Duration::from_secs(59)).await;
            assert_eq!(since(now), Some(Some(WallMs(0))));
        }
        advance(Duration::from_secs(1)).await;
        assert_eq!(since(119_000), None);
    }
}
