//! Decides which node executes requests: this node, another node, or none yet.
//!
//! A node that Raft elects doesn't accept requests at once, but only when it has started its term
//! (`leader/term_start.rs`).

use std::{sync::Arc, time::Duration};

use raft::{Peer, Replica, Role};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

use super::LeaderChangeTracker;
use crate::node::{
    common::{Lifecycle, Phase},
    local_state::Machine,
    peers::{AttemptError, NoResponse, PeerClient, Request, Response},
    shared::Shared,
};

/// How long one attempt to catch up with the leader may take, and the pause after it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(50);

/// A new leader is usually elected within half a second. If there is no leader for this long, the
/// node logs a warning.
const MISSING_MAX: Duration = Duration::from_secs(2);

/// The time between two log messages about a missing leader.
const REMINDER_INTERVAL: Duration = Duration::from_mins(1);

/// The leader, as far as this node knows. Changes only with the leader, not with every entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LeaderView {
    /// The term.
    pub(crate) term: u64,
    /// This node's role in the term.
    pub(crate) role: Role,
    /// The leader, this node included.
    pub(crate) leader: Option<Peer>,
    /// Whether this node leads and may stamp entries.
    pub(crate) is_term_started: bool,
    /// Whether this node isn't a voter and has had no contact with a leader for [`MISSING_MAX`]: it
    /// was removed from the cluster.
    pub(crate) is_outside: bool,
}

/// The destination of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Route {
    /// Requests have no destination: there is no leader, or it may not stamp entries yet.
    Nowhere,
    /// Requests go to this node's own proposer.
    Here {
        /// The term in which this node leads.
        term: u64,
    },
    /// Requests go to the leader, which is another node.
    There {
        /// The term in which it leads.
        term: u64,
        /// The leader.
        leader: Peer,
    },
}

impl LeaderView {
    /// The view after a new status of Raft. A leader stays the leader for its whole term: while no
    /// quorum acknowledges it for a moment, the status names no leader, but the term continues when
    /// the quorum is back.
    fn followed_by(&self, status: &raft::Status) -> Self {
        let still_leads = self.leads(status.term) && status.role == Role::Leader;
        Self {
            term: status.term,
            role: status.role,
            leader: status.leader.clone(),
            is_term_started: self.is_term_started && still_leads,
            is_outside: self.is_outside && status.role == Role::Learner && status.leader.is_none(),
        }
    }

    /// Whether this node leads in this term, even if its quorum is silent at the moment.
    pub(crate) fn leads(&self, term: u64) -> bool {
        self.term == term && self.role == Role::Leader
    }

    fn matches_status(&self, status: &raft::Status) -> bool {
        self.term == status.term && self.role == status.role && self.leader == status.leader
    }

    /// The current destination of requests.
    pub(crate) fn route(&self) -> Route {
        match (&self.leader, self.role) {
            (Some(_), Role::Leader) if self.is_term_started => Route::Here { term: self.term },
            (None, _) | (_, Role::Leader) => Route::Nowhere,
            (Some(leader), _) => Route::There { term: self.term, leader: leader.clone() },
        }
    }
}

/// Knows the leader, and so where requests go.
#[derive(Debug)]
pub(crate) struct Routing {
    replica: Replica<Machine>,
    peers: PeerClient,
    lifecycle: Lifecycle,
    view: watch::Sender<LeaderView>,
    has_caught_up: watch::Sender<bool>,
}

impl Routing {
    pub(crate) fn new(shared: &Shared) -> Self {
        let Shared { replica, peers, lifecycle, .. } = shared.clone();
        let view = watch::Sender::default();
        let has_caught_up = watch::Sender::new(false);
        Self { replica, peers, lifecycle, view, has_caught_up }
    }

    /// The current destination of requests.
    pub(crate) fn route(&self) -> Route {
        self.view.borrow().route()
    }

    /// Whether this node leads. A node that is about to stop serves its peers until it has handed
    /// over.
    pub(crate) fn leads(&self) -> bool {
        matches!(self.route(), Route::Here { .. })
    }

    /// Waits for a destination; `None` at the deadline, or if this node has stopped or isn't in the
    /// cluster any more.
    pub(crate) async fn route_by(&self, deadline: Instant) -> Option<Route> {
        // Nearly all requests have a destination at once, and need no timer.
        let route = self.route();
        if route != Route::Nowhere && self.lifecycle.phase() < Phase::Stopped {
            return Some(route);
        }
        Box::pin(self.wait_for_route(deadline)).await
    }

    async fn wait_for_route(&self, deadline: Instant) -> Option<Route> {
        let mut view = self.view.subscribe();
        let is_decided = |view: &LeaderView| view.route() != Route::Nowhere || view.is_outside;
        tokio::select! {
            biased;
            () = self.lifecycle.reached(Phase::Stopped) => None,
            found = timeout_at(deadline, view.wait_for(is_decided)) => {
                let route = found.ok()?.ok()?.route();
                if route == Route::Nowhere { None } else { Some(route) }
            }
        }
    }

    /// Waits until requests have another destination than `route`.
    pub(crate) async fn rerouted(&self, route: &Route) {
        let _ = self.view.subscribe().wait_for(|view| view.route() != *route).await;
    }

    /// The current leader. Changes only with the leader, not with every entry.
    pub(crate) fn view(&self) -> watch::Receiver<LeaderView> {
        self.view.subscribe()
    }

    /// Calls `read` with the leader's label, as far as this node knows it.
    pub(crate) fn with_leader<T>(&self, read: impl FnOnce(&str) -> T) -> Option<T> {
        self.view.borrow().leader.as_ref().map(|leader| read(&leader.label))
    }

    /// Whether this node isn't in a cluster yet, or any more.
    pub(crate) fn is_outside(&self) -> bool {
        let view = self.view.borrow();
        view.role == Role::Fresh || view.is_outside
    }

    /// Whether this replica has applied everything that the leader had committed when this node
    /// first heard from it.
    pub(crate) fn has_caught_up(&self) -> bool {
        *self.has_caught_up.borrow()
    }

    /// Sends a request to the leader. Stops waiting for the response if the leader changes.
    pub(crate) async fn request_from_leader(
        &self,
        route: &Route,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, AttemptError> {
        let Route::There { leader, .. } = route else { return Err(AttemptError::NotProposed) };
        let response = tokio::select! {
            biased;
            response = self.peers.send_request(leader, request.encode(), timeout) => response,
            () = self.rerouted(route) => Err(NoResponse::Lost),
        };

        response.map_err(|error| match error {
            NoResponse::Unreachable => AttemptError::NotProposed,
            NoResponse::Lost => AttemptError::Unknown,
            NoResponse::Unreadable(reason) => {
                tracing::warn!(leader = leader.label, %reason, "the leader's response is unreadable");
                AttemptError::Unknown
            }
        })
    }

    /// Follows Raft's status until the replica stops. No other task changes the [`LeaderView`].
    pub(crate) async fn follow(self: Arc<Self>, leader_changes: Arc<LeaderChangeTracker>) {
        let mut statuses = self.replica.status();
        let mut warn_at = None;
        loop {
            // Copies the status: if this task held it while waiting for something else, it could
            // deadlock.
            let status = statuses.borrow_and_update().clone();
            leader_changes.record(&status);

            let is_new = self.view.send_if_modified(|view| {
                let is_new = !view.matches_status(&status);
                if is_new {
                    *view = view.followed_by(&status);
                }
                is_new
            });
            if is_new {
                self.on_new_view();
                let is_missing = status.leader.is_none() && status.role != Role::Fresh;
                if !is_missing {
                    warn_at = None;
                } else if warn_at.is_none() {
                    warn_at = Some(Instant::now() + MISSING_MAX);
                }
            }

            tokio::select! {
                biased;
                () = self.lifecycle.reached(Phase::Stopped) => return,
                () = sleep_until(warn_at.unwrap_or_else(Instant::now)), if warn_at.is_some() => {
                    self.report_missing_leader();
                    warn_at = Some(Instant::now() + REMINDER_INTERVAL);
                }
                changed = statuses.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Reports that there has been no leader for [`MISSING_MAX`].
    fn report_missing_leader(&self) {
        self.view.send_modify(|view| view.is_outside = view.role == Role::Learner);
        let view = self.view.borrow().clone();
        if view.is_outside {
            tracing::warn!(
                "this node isn't a voter and hears no leader; if it was removed, stop it"
            );
        } else {
            tracing::warn!(term = view.term, "there is no leader, so all requests wait");
        }
    }

    /// Logs the new view. A follower then catches up with the leader.
    fn on_new_view(self: &Arc<Self>) {
        let view = self.view.borrow().clone();
        tracing::info!(
            term = view.term,
            role = ?view.role,
            leader = view.leader.as_ref().map_or("", |leader| leader.label.as_str()),
            "the leader or this node's role has changed"
        );
        if view.role != Role::Leader && view.leader.is_some() {
            self.lifecycle.spawn(Arc::clone(self).catch_up(view.route()));
        }
    }

    /// Sends requests to this node from now on, if it still leads in this term. It must have
    /// applied all entries of earlier terms.
    pub(crate) fn open(&self, term: u64) {
        self.view.send_if_modified(|view| {
            let still_leads = view.leads(term);
            view.is_term_started |= still_leads;
            still_leads
        });
        self.has_caught_up.send_replace(true);
    }

    /// Applies everything that the leader knew as committed, once. Until then a restarted replica
    /// isn't ready.
    async fn catch_up(self: Arc<Self>, route: Route) {
        while !self.has_caught_up() && self.route() == route {
            let response =
                self.request_from_leader(&route, &Request::ReadIndex, CATCH_UP_TIMEOUT).await;
            if let Ok(Response::ReadIndex(Ok(index))) = response {
                let applied = timeout(CATCH_UP_TIMEOUT, self.replica.wait_applied(index)).await;
                if matches!(applied, Ok(Ok(()))) {
                    self.has_caught_up.send_replace(true);
                    return;
                }
            }
            sleep(CATCH_UP_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(term: u64, role: Role, leader: Option<u64>) -> raft::Status {
        let peer = |id| Peer { id, label: format!("n{id}"), address: String::new() };
        raft::Status { term, role, leader: leader.map(peer), ..raft::Status::default() }
    }

    fn term_started(term: u64) -> LeaderView {
        let view = LeaderView::default().followed_by(&status(term, Role::Leader, Some(1)));
        assert_eq!(view.route(), Route::Nowhere, "its term has not started yet");
        LeaderView { is_term_started: true, ..view }
    }

    #[test]
    fn a_leader_unnamed_for_a_moment_stays_in_its_term() {
        let before = term_started(3);
        let silent = before.followed_by(&status(3, Role::Leader, None));
        assert_eq!(silent.route(), Route::Nowhere);
        assert!(silent.leads(3), "a term starts only once");
        assert_eq!(silent.followed_by(&status(3, Role::Leader, Some(1))), before);
    }

    #[test]
    fn leadership_ends_with_the_term_or_the_role() {
        let before = term_started(3);
        let elected_again = before.followed_by(&status(5, Role::Leader, Some(1)));
        let follower = before.followed_by(&status(3, Role::Follower, Some(1)));
        assert!(!elected_again.is_term_started && !follower.is_term_started);
    }

    #[test]
    fn a_follower_returns_to_a_leader_that_was_silent() {
        let follows = status(3, Role::Follower, Some(2));
        let before = LeaderView::default().followed_by(&follows);
        let silent = before.followed_by(&status(3, Role::Follower, None));
        assert_eq!(silent.route(), Route::Nowhere);
        assert_eq!(silent.followed_by(&follows).route(), before.route());
    }
}
