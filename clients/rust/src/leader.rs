//! Sends the writes of jobs straight to the leader, if it is among the client's servers.
//!
//! Responses name their server and its leader, so the spelling of addresses doesn't matter. All other calls stay at the
//! client's current server: a follower carries long polls through a failover, and reports that a hung leader is replaced.

use std::time::Duration;

use hyper::{Response, StatusCode};
use tokio::time::Instant;

/// How long a server may take to say who leads, including a new connection. A more distant leader isn't called directly.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_millis(100);
/// A call with less time left stays at the follower, because it couldn't return there from a silent leader.
pub(super) const TIME_LEFT_MIN: Duration = Duration::from_secs(2);
/// How often the follower is asked who leads, while the leader is silent.
pub(super) const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// How long the follower may take to respond, and so the pause if it doesn't. Each such request costs it a new connection.
pub(super) const WATCH_PAUSE: Duration = Duration::from_secs(1);
/// How many writes go through a follower before a search. A short program would gain nothing from one.
const SEARCH_AFTER_WRITES: u32 = 16;
/// The first pause between two searches for the same leader. It doubles up to `SEARCH_PAUSE_MAX`.
const SEARCH_PAUSE_MIN: Duration = Duration::from_secs(5);
const SEARCH_PAUSE_MAX: Duration = Duration::from_mins(10);

/// Whether this path adds, claims or finishes jobs, alone or in a batch.
pub(super) fn is_job_write(path: &str) -> bool {
    let path = path.trim_end_matches("_batch");
    matches!(path, "/work/add" | "/work/children" | "/work/claim" | "/work/complete" | "/work/fail")
}

/// A server's role, with the leader's name. That includes the cluster's id, because clusters often use the same names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Role {
    Leads(String),
    Follows(String),
}

impl Role {
    /// The role that a response shows. `None` if its server knows no leader, is unavailable or refuses this client.
    pub(super) fn from_response<B>(response: &Response<B>) -> Option<Self> {
        let (status, headers) = (response.status(), response.headers());
        let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        let (node, leader) = (headers.get("x-queue-node")?, headers.get("x-queue-leader")?);
        let cluster = headers.get("x-queue-cluster").filter(|id| !id.is_empty())?;
        if is_denied || status.is_server_error() || leader.is_empty() {
            return None;
        }
        let name = [cluster.to_str().ok()?, "/", leader.to_str().ok()?].concat();
        Some(if node == leader { Self::Leads(name) } else { Self::Follows(name) })
    }

    pub(super) fn leader(&self) -> &str {
        let (Self::Leads(name) | Self::Follows(name)) = self;
        name
    }
}

/// A write's route past a follower.
#[derive(Debug)]
pub(super) struct DirectRoute {
    pub(super) leader_index: usize,
    pub(super) leader_name: String,
    pub(super) follower_index: usize,
}

/// Limits how often the calls of a client ask who leads.
#[derive(Debug, Default)]
pub(super) struct LeaderSearch {
    leader: String,
    writes: u32,
    pause: Duration,
    searched: Option<Instant>,
    next_watch: Option<Instant>,
}

impl LeaderSearch {
    /// Counts a write that a follower forwards to this leader. Returns whether the caller must search now.
    pub(super) fn count_write(&mut self, leader: String) -> bool {
        if self.leader != leader {
            *self = Self { leader, ..Self::default() };
        }
        self.writes = self.writes.saturating_add(1);
        let is_due = self.writes >= SEARCH_AFTER_WRITES
            && self.searched.is_none_or(|at| at.elapsed() >= self.pause);
        if is_due {
            (self.writes, self.searched) = (0, Some(Instant::now()));
            self.pause = (self.pause * 2).clamp(SEARCH_PAUSE_MIN, SEARCH_PAUSE_MAX);
        }
        is_due
    }

    /// Returns whether it is the caller's turn to ask the follower about a silent leader. The next turn comes after
    /// `WATCH_PAUSE`, unless the follower responds.
    pub(super) fn take_watch(&mut self) -> bool {
        let is_due = self.next_watch.is_none_or(|at| at <= Instant::now());
        if is_due {
            self.next_watch = Some(Instant::now() + WATCH_PAUSE);
        }
        is_due
    }

    /// Notes that the follower has responded to the request of this time.
    pub(super) fn record_watch_response(&mut self, asked_at: Instant) {
        self.next_watch = Some(asked_at + WATCH_INTERVAL);
    }
}

#[cfg(test)]
mod tests;
