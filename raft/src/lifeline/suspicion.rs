//! Turns a suspicion into an election. The voter queries the others once; if a quorum agrees, the
//! voter with the longest log becomes a candidate first.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use openraft::{async_runtime::WatchReceiver, raft::TransferLeaderRequest};
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep_until, timeout, timeout_at},
};

use crate::{
    EarlyElection, PeerId, SuspicionReason, Timing,
    consensus::types::Vote,
    layout::LogId,
    lifeline::{
        Lifelines,
        backoff::ElectionBackoff,
        connection::PendingQuery,
        message::{LeaderQuery, LeaderQueryReply},
        verdict::{LeaderVerdict, LocalVoter, decide},
        vote_tally::VoteRefusals,
    },
};

/// The timeout for a query to a nearby voter: a round trip, and the wait in openraft's queue before
/// it. This timeout and the next two delays grow with the round-trip time between the voters.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_millis(100);
/// The time that a voter waits for each better candidate before it starts an election itself.
const RANK_DELAY: Duration = Duration::from_millis(25);
/// The additional wait if a better candidate has already started an election. That candidate's vote
/// request is then on its way: the candidate's fsync takes a few milliseconds, and then it is one
/// network trip. A query has the same timeout for the same two steps, and a voter that doesn't
/// answer a query in time doesn't count as better. The value doesn't depend on the election timers,
/// because with a lifeline they are slow, and the wait would be as long if the better candidate
/// failed.
const CANDIDACY_DELAY: Duration = QUERY_TIMEOUT;
/// The pause between two polls about a leader that others can reach. It doubles from
/// [`BACKOFF_MIN`] to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(200);
/// The timeout of a failover attempt. After that, the election timers decide.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// The vote and last log id of this voter's own Raft.
#[derive(Debug, Clone, Copy)]
pub(super) struct LocalVoteAndLog {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
}

/// A leader that this voter suspects of having failed.
#[derive(Debug, Clone)]
struct SuspectedLeader {
    vote: Vote,
    reason: SuspicionReason,
    configs: Vec<BTreeSet<PeerId>>,
}

impl SuspectedLeader {
    fn term(&self) -> u64 {
        self.vote.leader_id.term
    }

    fn leader(&self) -> PeerId {
        self.vote.leader_id.voted_for
    }
}

/// A voter's current suspicion of its leader.
#[derive(Debug, Clone, Copy)]
struct ActiveSuspicion {
    /// The vote that elected the suspected leader.
    vote: Vote,
    since: Instant,
    query_backoff: Duration,
    next_poll_at: Instant,
    /// Alerts from other voters are ignored before this time. Otherwise, two voters that are cut
    /// off from a leader that a quorum can reach would alert each other endlessly.
    accepts_alerts_at: Instant,
    alert_backoff: Duration,
}

impl ActiveSuspicion {
    fn new(vote: Vote, now: Instant) -> Self {
        Self {
            vote,
            since: now,
            query_backoff: BACKOFF_MIN,
            next_poll_at: now,
            accepts_alerts_at: now,
            alert_backoff: BACKOFF_MIN,
        }
    }
}

/// A suspicion that has caused an election and hasn't yet been proved right or wrong.
#[derive(Debug, Clone, Copy)]
struct SuspicionAwaitingOutcome {
    leader: PeerId,
    term: u64,
    /// The suspicion was right if the leader stays silent until this time.
    until: Instant,
}

/// The result of querying the other voters once.
struct LeaderPollResult {
    local: LocalVoteAndLog,
    verdict: LeaderVerdict,
    /// The voters that responded, and this voter.
    reached: BTreeSet<PeerId>,
}

/// The result of a failover attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FailoverOutcome {
    /// The leader stays, as far as this voter can tell.
    LeaderKept,
    /// A quorum gave up the leader, and this voter started an election or voted for another
    /// candidate.
    Elected,
}

/// The result of one election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ElectionOutcome {
    /// There is a leader or another candidate, or the decision is left to the election timers.
    Over,
    /// Too many voters refused, so the election is lost.
    Lost,
}

/// Monitors this voter's leader and acts on suspicions.
pub(super) struct LeaderMonitor {
    lifelines: Arc<Lifelines>,
    vote_tally: Arc<VoteRefusals>,
    early_election: watch::Sender<Option<EarlyElection>>,
    /// The timeout for an election.
    election_min: Duration,
    /// The time after which the election timers would also have given up the leader.
    election_max: Duration,
    election_backoff: ElectionBackoff,
    unconfirmed: Option<SuspicionAwaitingOutcome>,
}

impl LeaderMonitor {
    pub(super) fn new(
        lifelines: Arc<Lifelines>,
        vote_tally: Arc<VoteRefusals>,
        timing: Timing,
        early_election: watch::Sender<Option<EarlyElection>>,
    ) -> Self {
        Self {
            lifelines,
            vote_tally,
            early_election,
            election_min: Duration::from_millis(timing.election_min_ms),
            election_max: Duration::from_millis(timing.election_max_ms),
            election_backoff: ElectionBackoff::default(),
            unconfirmed: None,
        }
    }

    /// Watches the leader until the future is dropped.
    pub(super) async fn watch(mut self) {
        let lifelines = self.lifelines.clone();
        let mut ticks = lifelines.ticks.subscribe();
        let mut active: Option<ActiveSuspicion> = None;
        loop {
            let next_poll_at = active.map(|suspicion| suspicion.next_poll_at);
            let is_alerted = tokio::select! { biased;
                () = lifelines.alert.notified() => true,
                () = lifelines.wake.notified() => false,
                ticked = ticks.changed() => if ticked.is_err() { return } else { false },
                () = sleep_until(next_poll_at.unwrap_or_else(Instant::now)),
                    if next_poll_at.is_some() => false,
            };

            self.review_suspicion();
            let Some(suspect) = self.suspected_leader() else {
                active = None;
                continue;
            };

            // Continue the active suspicion if it concerns the same leader and term.
            let now = Instant::now();
            let mut suspicion = match active {
                Some(suspicion) if suspicion.vote == suspect.vote => suspicion,
                _ => ActiveSuspicion::new(suspect.vote, now),
            };

            let acts_at = suspicion.since + self.election_backoff.wait(now);
            if is_alerted {
                // Another voter suspects the leader and has already waited, so this voter doesn't
                // wait again.
                if now >= suspicion.accepts_alerts_at {
                    self.try_failover(&suspect).await;
                    suspicion.accepts_alerts_at = Instant::now() + suspicion.alert_backoff;
                    suspicion.alert_backoff = (2 * suspicion.alert_backoff).min(BACKOFF_MAX);
                }
            } else if now < acts_at {
                suspicion.next_poll_at = acts_at;
            } else if now >= suspicion.next_poll_at {
                if self.try_failover(&suspect).await == FailoverOutcome::Elected {
                    self.election_backoff.on_election(now);
                    let until = suspicion.since
                        + self.election_max * lifelines.dialer.round_trips.timeout_factor();
                    let leader = suspect.leader();
                    let term = suspect.term();
                    self.unconfirmed = Some(SuspicionAwaitingOutcome { leader, term, until });
                }
                suspicion.next_poll_at = Instant::now() + suspicion.query_backoff;
                suspicion.query_backoff = (2 * suspicion.query_backoff).min(BACKOFF_MAX);
            }
            active = Some(suspicion);
        }
    }

    /// Decides whether the last suspicion that caused an election was right, once that is known.
    fn review_suspicion(&mut self) {
        let Some(SuspicionAwaitingOutcome { leader, term, until }) = self.unconfirmed else {
            return;
        };
        let has_contact = self.lifelines.detector().suspicion_reason(leader, term).is_none();
        let is_due = Instant::now() >= until;

        if is_due && !has_contact {
            self.election_backoff.on_proof();
        }
        if is_due || has_contact {
            self.unconfirmed = None;
        }
    }

    /// Returns the leader if this voter doesn't hear from it. Returns `None` for replicas that
    /// aren't voters.
    fn suspected_leader(&self) -> Option<SuspectedLeader> {
        let (vote, membership) = {
            let metrics = self.lifelines.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.membership_config.clone())
        };
        let leader = vote.leader_id.voted_for;
        if !vote.committed || leader == self.lifelines.me || self.lifelines.is_candidacy_paused() {
            return None;
        }

        let reason = self.lifelines.detector().suspicion_reason(leader, vote.leader_id.term)?;
        let configs = membership.membership().get_joint_config();
        let is_voter = configs.iter().any(|config| config.contains(&self.lifelines.me));
        if !is_voter {
            return None;
        }
        Some(SuspectedLeader { vote, reason, configs: configs.clone() })
    }

    /// Asks the other voters. If a quorum can't reach the leader either, makes sure that one of
    /// them starts an election.
    async fn try_failover(&self, suspect: &SuspectedLeader) -> FailoverOutcome {
        let round_trip = self.lifelines.dialer.round_trips.farthest();
        let deadline = Instant::now() + FAILOVER_TIMEOUT + 8 * round_trip;
        let mut given_up_at = None;

        while Instant::now() < deadline {
            let Some(LeaderPollResult { local, verdict, reached }) =
                self.poll_voters(suspect).await
            else {
                break;
            };
            let (rank, is_contested) = match verdict {
                LeaderVerdict::GivenUp { rank, is_contested } => (rank, is_contested),
                LeaderVerdict::Succeeded if given_up_at.is_some() => {
                    return FailoverOutcome::Elected;
                }
                LeaderVerdict::Succeeded | LeaderVerdict::Kept => break,
            };

            let is_candidate =
                !local.vote.committed && local.vote.leader_id.voted_for == self.lifelines.me;
            if local.vote != suspect.vote && !is_candidate {
                // There is a new leader, or this voter has voted for another candidate.
                return FailoverOutcome::Elected;
            }

            // Let the better candidates go first, and poll again meanwhile.
            let since = *given_up_at.get_or_insert_with(Instant::now);
            let candidacy_at = since + candidacy_delay(rank, is_contested, round_trip);
            if Instant::now() < candidacy_at {
                let next_poll_at = candidacy_at.min(Instant::now() + RANK_DELAY);
                self.wait_for_later_vote(local.vote, next_poll_at).await;
                continue;
            }

            tracing::info!(
                term = suspect.term(),
                leader_id = format_args!("{:016x}", suspect.leader()),
                reason = suspect.reason.describe(),
                rank,
                "a quorum doesn't hear the leader: standing for election"
            );
            if self.start_election(suspect, local.vote, &reached).await == ElectionOutcome::Over {
                return FailoverOutcome::Elected;
            }
            // The best remaining candidate may start an election at once.
            given_up_at = Some(Instant::now());
        }
        FailoverOutcome::LeaderKept
    }

    /// Waits until Raft's vote is later than `vote`, at most until `deadline`. The metrics may
    /// still show an earlier one.
    async fn wait_for_later_vote(&self, vote: Vote, deadline: Instant) {
        let mut metrics = self.lifelines.raft.metrics();
        let changed = async {
            while metrics.borrow_watched().vote <= vote {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        let _ = timeout_at(deadline, changed).await;
    }

    /// Asks all connected voters whether they hear from the leader and where their logs end, then
    /// reads this voter's own state. Returns `None` if its Raft doesn't respond, or if it hears
    /// from the leader after all.
    async fn poll_voters(&self, suspect: &SuspectedLeader) -> Option<LeaderPollResult> {
        let me = self.lifelines.me;
        let local_before = self.lifelines.election_state(QUERY_TIMEOUT).await?;
        let query = LeaderQuery {
            term: suspect.term(),
            leader: suspect.leader(),
            last_log_id: local_before.last_log_id,
        };

        let voters: BTreeSet<PeerId> = suspect.configs.iter().flatten().copied().collect();
        let others = voters.into_iter().filter(|id| *id != suspect.leader() && *id != me);
        let requests = others.map(|id| self.query_voter(id, query));
        let responses: BTreeMap<PeerId, LeaderQueryReply> =
            join_all(requests).await.into_iter().flatten().collect();

        // Read the state again, because all voters keep processing messages that the leader had
        // sent.
        let local = self.lifelines.election_state(QUERY_TIMEOUT).await?;
        // Stop if the leader has shown a sign of life meanwhile.
        self.lifelines.detector().suspicion_reason(suspect.leader(), suspect.term())?;

        let candidate = LocalVoter { id: me, last_log_id: local.last_log_id };
        let verdict = decide(candidate, suspect.term(), &responses, &suspect.configs);
        let reached = responses.into_keys().chain([me]).collect();
        Some(LeaderPollResult { local, verdict, reached })
    }

    async fn query_voter(
        &self,
        id: PeerId,
        query: LeaderQuery,
    ) -> Option<(PeerId, LeaderQueryReply)> {
        let channel = self.lifelines.query_channel(id)?;
        let (reply_sender, reply_receiver) = oneshot::channel();
        channel.try_send(PendingQuery { query, reply: reply_sender }).ok()?;

        let time_limit = QUERY_TIMEOUT + self.lifelines.dialer.round_trips.to(id) * 3 / 2;
        let reply = timeout(time_limit, reply_receiver).await.ok()?.ok()?;
        Some((id, reply))
    }

    /// Starts an election if Raft's vote is still `vote`, and waits for the result.
    async fn start_election(
        &self,
        suspect: &SuspectedLeader,
        vote: Vote,
        reached: &BTreeSet<PeerId>,
    ) -> ElectionOutcome {
        let me = self.lifelines.me;
        // openraft intends this call for leadership transfers. It compares the vote and changes it
        // in one step, ends the old leader's lease on this voter, and tells the others to ignore
        // theirs. Neither safety (Raft §5.4.1 needs no lease) nor reads depend on that lease.
        let request = TransferLeaderRequest::new(vote, me, None);
        let transfer = self.lifelines.raft.handle_transfer_leader(request).await;
        if !matches!(transfer, Ok(Ok(()))) {
            return ElectionOutcome::Over;
        }

        // This responds once this replica's own vote is on disk.
        let Some(local) = self.lifelines.election_state(FAILOVER_TIMEOUT).await else {
            return ElectionOutcome::Over;
        };
        let candidacy = local.vote;
        if candidacy.leader_id.voted_for != me || candidacy.leader_id.term <= vote.leader_id.term {
            return ElectionOutcome::Over;
        }

        self.early_election.send_replace(Some(EarlyElection {
            term: candidacy.leader_id.term,
            leader: suspect.leader(),
            suspicion: suspect.reason,
        }));

        let deadline =
            Instant::now() + self.election_min * self.lifelines.dialer.round_trips.timeout_factor();
        tokio::select! { biased;
            () = self.wait_for_later_vote(candidacy, deadline) => ElectionOutcome::Over,
            () = self.vote_tally.lost(&candidacy, reached, &suspect.configs) => {
                ElectionOutcome::Lost
            }
        }
    }
}

/// Returns how long this voter waits for better candidates. A candidate that learns of the failure
/// from this voter's query has to poll the voters itself, so its vote request arrives a round trip
/// after its response.
fn candidacy_delay(rank: usize, is_contested: bool, round_trip: Duration) -> Duration {
    let rank = u32::try_from(rank).expect("a cluster has few voters");
    let rank_delay = (RANK_DELAY + round_trip * 3 / 2) * rank;
    if is_contested { rank_delay + CANDIDACY_DELAY + round_trip } else { rank_delay }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn better_voters_go_first_and_one_that_stands_has_the_time_of_a_vote() {
        assert_eq!(candidacy_delay(0, false, Duration::ZERO), Duration::ZERO);
        assert_eq!(candidacy_delay(2, false, Duration::ZERO), Duration::from_millis(50));
        assert_eq!(candidacy_delay(1, true, Duration::ZERO), Duration::from_millis(125));
    }

    // With a lifeline, the election timers wait for the lease and the minimum timeout. Claim: even
    // the last of five voters starts an election before they fire, after waiting in vain for all
    // better candidates.
    #[test]
    fn a_better_candidate_that_gets_nowhere_costs_less_than_the_timers() {
        let timing = Timing::lan_beside_lifeline();
        let timers = timing.election_max_ms + timing.election_min_ms;
        let silence = crate::LifelineTiming::lan().silence_ms;
        let waits = candidacy_delay(3, true, Duration::ZERO).as_millis();
        assert!(u128::from(silence) + waits < u128::from(timers));
    }
}
