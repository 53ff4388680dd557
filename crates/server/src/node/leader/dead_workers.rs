//! Ends the leases of a command worker that has died (guarantees, rule 7).
//!
//! ```text
//!   gossip: w is down ─▶ does its session hold jobs? ─▶ many down at once? ── yes ─▶ leases decide
//!                                                            │ no
//!                        every voter: is it down for you, ◀──┘
//!                        and silent over TCP? ── a majority, and no objection ─▶ the log
//! ```
//!
//! Gossip is only advice: a voter objects unless it has found the worker silent (`leases/session_votes.rs`). A command like
//! any other ends the leases, and only those of that session. After a false alarm the job runs a second time, but its token
//! keeps it from being completed twice.

use std::{sync::Arc, time::Duration};

use raft::Replica;
use state::{Command, SessionView, WorkerDown, WorkerId};
use tokio::{
    sync::broadcast::error::RecvError,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::node::{
    leases::{SuspectWorkers, is_mass_failure},
    local_state::Machine,
    members::{Gossip, MemberState, WorkerMember, WorkerSessionEvent, WorkerSessions},
    peers::{PeerClient, Request, Response, SessionDownVote},
    request::{EncodedCommands, RequestExecutor},
    shared::Shared,
};

/// Sessions that end within this time of each other count as ending together, ms.
const TOGETHER_MS: u64 = 5_000;
/// How long a voter may take to give its verdict on a command worker.
const ASK_TIMEOUT: Duration = Duration::from_millis(250);
/// The pause before the next check: while the end of a session isn't agreed on, and otherwise.
const AGAIN: Duration = Duration::from_millis(25);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the command may take. The next check proposes it again.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The most sessions to decide on in one check.
const DECIDED_MAX: usize = 256;

/// Ends the sessions of dead command workers.
#[derive(Debug)]
pub(in crate::node) struct DeadWorkerReaper {
    replica: Replica<Machine>,
    peers: PeerClient,
    gossip: Gossip,
    sessions: Arc<WorkerSessions>,
    requests: Arc<RequestExecutor>,
    suspect_workers: Arc<SuspectWorkers>,
}

impl DeadWorkerReaper {
    pub(in crate::node) fn new(
        shared: &Shared,
        gossip: Gossip,
        sessions: &Arc<WorkerSessions>,
        requests: &Arc<RequestExecutor>,
        missed: &Arc<SuspectWorkers>,
    ) -> Self {
        let Shared { replica, peers, .. } = shared.clone();
        let (sessions, requests) = (Arc::clone(sessions), Arc::clone(requests));
        Self { replica, peers, gossip, sessions, requests, suspect_workers: Arc::clone(missed) }
    }

    /// Ends each session as soon as a majority agrees, until the future is dropped.
    pub(super) async fn run(self: Arc<Self>) {
        let mut events = self.gossip.worker_events();
        loop {
            let pause = if self.decide().await { CHECK_INTERVAL } else { AGAIN };
            tokio::select! {
                biased;
                event = events.recv() => match event {
                    Ok(WorkerSessionEvent::Down { name, .. }) => self.suspect_workers.on_down(&name),
                    Err(RecvError::Closed) => return,
                    _ => {}
                },
                () = sleep(pause) => {}
            }
        }
    }

    /// Checks every command worker that is down and holds jobs. Returns `false` if any session is still
    /// undecided.
    async fn decide(self: &Arc<Self>) -> bool {
        let workers = self.gossip.workers();
        let fallen = individually_dead_workers(&workers);
        if fallen.is_empty() {
            return true;
        }
        let sessions_with_leases = self.replica.read_machine(|machine| machine.state().sessions());
        let is_fallen = |session: &SessionView| {
            let is_its = |member: &&WorkerMember| {
                session.worker.as_str() == member.name && session.session == member.session
            };
            fallen.iter().any(is_its)
        };
        let mut deciding = JoinSet::new();
        for SessionView { worker, session, .. } in
            sessions_with_leases.into_iter().filter(is_fallen).take(DECIDED_MAX)
        {
            let this = Arc::clone(self);
            deciding.spawn(async move {
                if !this.is_agreed_down(&worker, session).await {
                    return this.sessions.verdict_on(&worker, session)
                        == Some(SessionDownVote::Asked);
                }
                let reason = "gossip doesn't reach it, and no server hears from it";
                tracing::info!(%worker, session, reason, "a worker is down: its jobs go to other workers");
                let down =
                    EncodedCommands::one(&Command::WorkerDown(WorkerDown { worker, session }));
                let done = this.requests.execute(down, Instant::now() + COMMIT_TIMEOUT);
                matches!(timeout(COMMIT_TIMEOUT, done).await, Ok(Ok(_)))
            });
        }
        deciding.join_all().await.into_iter().all(|is_decided| is_decided)
    }

    /// Whether a majority of voters sees the session as down and silent, before any voter objects.
    async fn is_agreed_down(&self, worker: &WorkerId, session: u64) -> bool {
        let cluster_size = self.replica.status().borrow().voters.len();
        let request = Request::WorkerDown { worker: worker.clone(), session }.encode();
        let mut requests = self.peers.request_from_each(self.peers.voters(), &request, ASK_TIMEOUT);
        let mut votes = vec![self.suspect_workers.vote_on(&self.sessions, worker, session)];
        // A voter that has died together with the worker must not delay the result.
        while result_of(&votes, cluster_size).is_none()
            && let Some(Ok((_, response))) = requests.join_next().await
        {
            if let Ok(Response::WorkerDown(vote)) = response {
                votes.push(vote);
            }
        }
        // The request also makes a voter check the worker, and remember that it lives.
        requests.detach_all();
        result_of(&votes, cluster_size) == Some(true)
    }
}

/// Whether these votes end a session in a cluster with this many voters; `None` while more votes are needed.
fn result_of(votes: &[SessionDownVote], cluster_size: usize) -> Option<bool> {
    if votes.contains(&SessionDownVote::Asked) {
        return Some(false);
    }
    let down = votes.iter().filter(|vote| **vote == SessionDownVote::Down).count();
    (down > cluster_size / 2).then_some(true)
}

/// The command workers that are down and didn't fail in a storm. In a storm, more than a quarter of the command workers,
/// and at least three, fail within five seconds: then something else is wrong. Suspected command workers count
/// as failing, so that the first of many isn't taken for a single failure.
fn individually_dead_workers(workers: &[WorkerMember]) -> Vec<&WorkerMember> {
    let in_state = |state| workers.iter().filter(move |worker| worker.state == state);
    let alive = in_state(MemberState::Alive).count();
    let fell_alone = |one: &&WorkerMember| {
        let is_beside =
            |other: &&WorkerMember| one.since_wall_ms.abs_diff(other.since_wall_ms) <= TOGETHER_MS;
        let suspected = in_state(MemberState::Suspect);
        let (falling, steady): (Vec<_>, Vec<_>) = suspected.partition(is_beside);
        let together = in_state(MemberState::Down).filter(is_beside).count() + falling.len();
        !is_mass_failure(together, alive + steady.len())
    };
    in_state(MemberState::Down).filter(fell_alone).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, state: MemberState, since_wall_ms: u64) -> WorkerMember {
        WorkerMember { name: name.into(), session: 1, state, since_wall_ms }
    }

    fn names(workers: &[WorkerMember]) -> Vec<&str> {
        individually_dead_workers(workers).into_iter().map(|worker| worker.name.as_str()).collect()
    }

    #[test]
    fn a_majority_must_see_a_worker_down_and_nobody_object() {
        use SessionDownVote::{Asked, Down, NotDown};
        assert_eq!(result_of(&[Down], 1), Some(true));
        assert_eq!(result_of(&[Down, Down], 3), Some(true), "the third did not answer");
        assert_eq!(result_of(&[Down, NotDown, Down], 3), Some(true));
        assert_eq!(result_of(&[Down], 3), None);
        assert_eq!(result_of(&[Down, NotDown, NotDown], 3), None);
        assert_eq!(result_of(&[Down, Down, Asked], 3), Some(false));
        assert_eq!(result_of(&[Down, Down], 4), None, "half is no majority");
    }

    #[test]
    fn workers_that_fail_in_a_storm_are_left_alone() {
        use MemberState::{Alive, Down, Suspect};
        let few = [member("a", Down, 1_000), member("b", Down, 1_100)];
        assert_eq!(names(&few), ["a", "b"], "two are no storm, even of two");
        let mut many = vec![
            member("a", Down, 1_000),
            member("b", Down, 2_000),
            member("c", Down, 6_000),
            member("early", Down, 996_000),
            member("x", Suspect, 500_000),
        ];
        assert_eq!(names(&many), ["early"], "three within five seconds, of four");
        many.extend((0..8).map(|number| member(&format!("w{number}"), Alive, 0)));
        assert_eq!(
            names(&many),
            ["a", "b", "c", "early"],
            "three of twelve are a quarter, not more"
        );
    }

    // Situation: three of four command workers die at once, and gossip reports the first a little earlier than
    // the others.
    #[test]
    fn suspected_workers_count_towards_a_storm() {
        use MemberState::{Alive, Down, Suspect};
        let mut workers = [
            member("a", Down, 10_400),
            member("b", Suspect, 10_150),
            member("c", Suspect, 10_200),
            member("d", Alive, 0),
        ];
        assert!(names(&workers).is_empty());
        workers[2].state = Alive;
        assert_eq!(names(&workers), ["a"], "one of them has refuted it");
        workers[2] = member("c", Suspect, 4_000);
        assert_eq!(names(&workers), ["a"], "that is another matter");
    }
}
