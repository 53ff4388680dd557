//! A voter's vote on ending the session of a command worker that gossip reports as down (guarantees, rule 7).
//!
//! ```text
//!   gossip suspects the worker, ─▶ every node ends its waiting ─▶ it calls again: the voter objects
//!   or the leader asks for a vote    heartbeats, and listens ───▶ silence: gossip decides the vote
//! ```
//!
//! A check starts at the first suspicion, so it ends about when gossip has its verdict. Every voter checks for itself, and
//! objects meanwhile. And every voter remembers a worker that called after the verdict, so that worker keeps its jobs if
//! its own server fails later.

use std::{sync::Arc, time::Duration};

use state::WorkerId;
use tokio::{sync::broadcast::error::RecvError, time::sleep};

use super::SuspectWorkers;
use crate::node::{
    members::{Gossip, WorkerSessionEvent, WorkerSessions},
    peers::SessionDownVote,
};

/// How long a worker's silence remains valid as evidence. After that, the next vote starts another check.
const SILENCE_VALID_FOR: Duration = Duration::from_millis(500);
/// The most sessions to check at a time. The others are checked at a later vote.
const CHECKS_MAX: usize = 256;

/// The state of the check of one session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionCheck {
    /// The nodes listen for the worker.
    Listening,
    /// No node has heard from the worker.
    Silent,
}

impl SuspectWorkers {
    /// Starts to check each session with jobs as soon as gossip suspects it. Also measures the workers' round trips.
    pub(in crate::node) async fn check_suspected(
        self: Arc<Self>,
        gossip: Gossip,
        sessions: Arc<WorkerSessions>,
    ) {
        let mut events = gossip.worker_events();
        self.shared.lifecycle.spawn_until_stopped(Arc::clone(&self).probe_round_trips(gossip));
        loop {
            let (name, session) = match events.recv().await {
                Ok(WorkerSessionEvent::Suspected { name, session }) => (name, session),
                // After a missed event, the leader's request for a vote starts the check.
                Ok(_) | Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => return,
            };
            let Ok(worker) = WorkerId::parse(&name) else { continue };
            if self.holds_jobs_in_session(&worker) {
                self.check(&sessions, &worker, session);
            }
        }
    }

    /// This node's vote on ending a session. It objects until a check has found the worker silent.
    pub(in crate::node) fn vote_on(
        self: &Arc<Self>,
        sessions: &Arc<WorkerSessions>,
        worker: &WorkerId,
        session: u64,
    ) -> SessionDownVote {
        match sessions.verdict_on(worker, session) {
            None => SessionDownVote::NotDown,
            Some(SessionDownVote::Asked) => SessionDownVote::Asked,
            Some(verdict) => match self.check(sessions, worker, session) {
                SessionCheck::Listening => SessionDownVote::Asked,
                SessionCheck::Silent => verdict,
            },
        }
    }

    /// Returns the state of a session's check, and starts a check if there is none.
    fn check(
        self: &Arc<Self>,
        sessions: &Arc<WorkerSessions>,
        worker: &WorkerId,
        session: u64,
    ) -> SessionCheck {
        let key = (worker.clone(), session);
        let mut checks = self.session_checks();
        if let Some(check) = checks.get(&key) {
            return *check;
        }
        if checks.len() >= CHECKS_MAX {
            return SessionCheck::Listening;
        }
        checks.insert(key.clone(), SessionCheck::Listening);
        drop(checks);
        let (this, sessions) = (Arc::clone(self), Arc::clone(sessions));
        self.shared.lifecycle.spawn_until_stopped(async move {
            let since = this.listen_for_command_worker(&key.0).await;
            match this.has_any_contact(&key.0).await {
                Some(true) => sessions.record_contact(&key.0, session, since.elapsed()),
                Some(false) => {
                    this.session_checks().insert(key.clone(), SessionCheck::Silent);
                    sleep(SILENCE_VALID_FOR).await;
                }
                None => {}
            }
            this.session_checks().remove(&key);
        });
        SessionCheck::Listening
    }
}
