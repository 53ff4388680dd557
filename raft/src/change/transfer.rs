//! Transfers the leadership to another voter.

use std::time::Duration;

use openraft::{
    RaftMetrics, async_runtime::WatchReceiver, errors::RaftError, raft::TransferLeaderRequest,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::ChangeRunner;
use crate::{
    PeerId,
    consensus::{
        Raft,
        types::{LogId, TypeConfig, Vote, VoteRequest},
    },
    lagging,
    transport::server::VOTE_DEADLINE,
};

/// How often to ask a successor whether it is still saving its vote. It is shorter than an election timeout.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// Hands over leadership; see [`crate::Replica::transfer_leadership`]. If `to` names a voter, this waits until that voter is able
/// to take over. Far voters and slow disks extend the time beyond `deadline`.
pub(crate) async fn transfer_leadership(
    runner: &ChangeRunner,
    to: Option<PeerId>,
    deadline: Instant,
) -> bool {
    let (raft, me, round_trip) = (&runner.raft, runner.me.id, runner.dialer.round_trips.farthest());
    let mut metrics = raft.metrics();
    // While near voters commit, a far one always lacks the entries of a round trip. It gets them once the writes stop.
    let mut needed = (Instant::now(), metrics.borrow_watched().local_committed);
    // Read the vote and the successor at the same moment, because both may change quickly under load.
    let found = async {
        loop {
            let (vote, successor, leads) = {
                let metrics = metrics.borrow_watched();
                if needed.0.elapsed() >= 2 * round_trip {
                    needed = (Instant::now(), metrics.local_committed);
                }
                (metrics.vote, successor(&metrics, me, to, needed.1), metrics.replication.is_some())
            };
            match successor {
                Some(successor) => return Some((vote, successor)),
                None if leads && to.is_some() => metrics.changed().await.ok()?,
                None => return None,
            }
        }
    };
    let deadline = deadline + 2 * round_trip;
    let Ok(Some((vote, successor))) = timeout_at(deadline, found).await else { return false };
    if raft.trigger().transfer_leader(successor).await.is_err() {
        return false;
    }
    let taken_over = async {
        while metrics.borrow_watched().current_leader.is_none_or(|leader| leader == me) {
            metrics.changed().await.ok()?;
        }
        Some(())
    };
    // The transfer, the vote, the successor's new connection and its first entry take up to six round trips.
    let deadline = deadline + 6 * round_trip;
    let given_up = timeout_at(deadline + VOTE_DEADLINE, election_over(runner, successor, deadline));
    tokio::select! { biased;
        Some(()) = taken_over => return true,
        _ = given_up => {}
    }
    if let Err(error) = undo_transfer(raft, me, successor, vote).await {
        tracing::warn!(%error, "cannot undo a failed transfer of the leadership");
    }
    false
}

/// Waits until `deadline`, and then while the successor's election waits for disks. The other voters' timers would start a rival
/// election meanwhile, so this replica supports none.
async fn election_over(runner: &ChangeRunner, successor: PeerId, deadline: Instant) {
    let ChangeRunner { raft, log, rpc_client, dialer, .. } = runner;
    let configuration = raft.metrics().borrow_watched().membership_config.clone();
    let Some(successor) = configuration.membership().get_node(&successor) else { return };
    let limit = 2 * (PROBE_INTERVAL + dialer.round_trips.farthest());
    loop {
        sleep(PROBE_INTERVAL).await;
        let response = timeout(limit, lagging::probe(successor, rpc_client)).await.ok().flatten();
        let is_voting = response.is_some_and(|response| response.vote.term == 0);
        if is_voting {
            log.pause_elections(2 * limit);
        }
        let has_voted = log.vote().is_some_and(|vote| vote.leader_id.voted_for != runner.me.id);
        if Instant::now() >= deadline && !is_voting && !has_voted {
            return;
        }
    }
}

/// Undoes a transfer of the leadership that belongs to `vote`.
///
/// openraft undoes a transfer only by its election timer, which is off while this replica stands aside. The leader refuses
/// writes and sends no heartbeats until there is an election. So this replica first gives its vote
/// for the next term to the successor without being asked, which ends its own leadership. Then it starts an election in
/// the term after that, as if another leader had told it to. If another voter was elected meanwhile, the vote is
/// refused and nothing else happens.
async fn undo_transfer(
    raft: &Raft,
    me: PeerId,
    successor: PeerId,
    vote: Vote,
) -> Result<(), RaftError<TypeConfig>> {
    let next = Vote::new(vote.leader_id.term + 1, successor);
    let mut request =
        VoteRequest { leadership_transfer_from: Some(vote), ..VoteRequest::new(next, None) };
    // The request has an empty log, so it is refused, and the response says which log position is needed.
    request.last_log_id = raft.vote(request.clone()).await?.last_log_id;
    if raft.vote(request).await?.is_granted_to(&next) {
        let stand = TransferLeaderRequest::new(next, me, None);
        if let Err(refused) = raft.handle_transfer_leader(stand).await? {
            tracing::info!(%refused, "another voter was elected");
        }
    }
    Ok(())
}

/// Returns the voter with the longest log, or the voter `to` if it is set. Returns `None` if this replica doesn't lead,
/// or if that voter's log lacks the committed entry `needed`.
fn successor(
    metrics: &RaftMetrics<TypeConfig>,
    me: PeerId,
    to: Option<PeerId>,
    needed: Option<LogId>,
) -> Option<PeerId> {
    let replication = metrics.replication.as_ref()?;
    let membership = metrics.membership_config.membership();
    let matched = |id: &PeerId| replication.get(id).copied().flatten();
    let is_eligible = |id: &PeerId| *id != me && to.is_none_or(|to| to == *id);
    let best = membership.voter_ids().filter(is_eligible).max_by_key(matched)?;
    // The committed entries suffice to win an election. Later entries that the successor lacks are lost.
    (matched(&best) >= needed && matched(&best).is_some()).then_some(best)
}
