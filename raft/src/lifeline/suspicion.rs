//! Turns a suspicion into an election. The voter queries the others once; if a quorum agrees, the voter with the
//! longest log becomes a candidate first.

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
    PeerId, Stood, Suspicion, Timing,
    consensus::types::Vote,
    layout::LogId,
    lifeline::{
        Lifelines,
        line::Ask,
        message::{Answer, Question},
        patience::Patience,
        polls::Polls,
        verdict::{Asker, Verdict, judge},
    },
};

/// The timeout for asking near voters: a round trip, and the wait in openraft's queue before it. This limit and the next
/// ones grow with the round-trip time between the voters.
pub(super) const EXCHANGE: Duration = Duration::from_millis(100);
/// The time that a voter waits for each better candidate before it starts an election itself.
const RANK: Duration = Duration::from_millis(25);
/// The additional wait if a better candidate has already started an election. That candidate's vote request is then on
/// its way: the candidate's fsync takes a few milliseconds, and then it is one network trip. An exchange has the same
/// timeout for the same two steps, and a voter that doesn't answer an exchange in time doesn't count as better. The
/// value doesn't depend on the election timers, because with a lifeline they are slow, and the wait would be as long if
/// the better candidate failed.
const CANDIDACY: Duration = EXCHANGE;
/// The pause between two exchanges about a leader that others still hear. It doubles from [`PACE`] to
/// [`PACE_MAX`].
const PACE: Duration = Duration::from_millis(5);
const PACE_MAX: Duration = Duration::from_millis(200);
/// The timeout of a failover attempt. After that, the election timers decide.
const PURSUIT: Duration = Duration::from_secs(1);

/// The vote and last log id of this voter's own Raft.
#[derive(Debug, Clone, Copy)]
pub(super) struct ElectionState {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
}

/// A leader that this voter suspects of having failed.
#[derive(Debug, Clone)]
struct Suspect {
    vote: Vote,
    suspicion: Suspicion,
    configs: Vec<BTreeSet<PeerId>>,
}

impl Suspect {
    fn term(&self) -> u64 {
        self.vote.leader_id.term
    }

    fn leader(&self) -> PeerId {
        self.vote.leader_id.voted_for
    }
}

/// A voter's current suspicion of its leader.
#[derive(Debug, Clone, Copy)]
struct Doubt {
    /// The vote that elected the suspected leader.
    vote: Vote,
    since: Instant,
    pace: Duration,
    next_exchange: Instant,
    /// Requests from other voters to act are ignored before this time. Otherwise, two voters that are cut
    /// off from a leader that a quorum hears would alert each other endlessly.
    heeds_at: Instant,
    heed_pace: Duration,
}

/// A suspicion that has caused an election and hasn't yet been proved right or wrong.
#[derive(Debug, Clone, Copy)]
struct OnTrial {
    leader: PeerId,
    term: u64,
    /// The suspicion was right if the leader isn't heard before this time.
    until: Instant,
}

/// The result of querying the other voters once.
struct Found {
    mine: ElectionState,
    verdict: Verdict,
    /// The voters that responded, and this voter.
    reached: BTreeSet<PeerId>,
}

/// The result of a failover attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pursued {
    /// The leader stays, as far as this voter can tell.
    InVain,
    /// A quorum gave up the leader, and this voter started an election or voted for another candidate.
    Elected,
}

/// The result of one election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// There is a leader or another candidate, or the decision is left to the election timers.
    Over,
    /// Too many voters refused, so the election is lost.
    Lost,
}

/// Monitors this voter's leader and acts on suspicions.
pub(super) struct Watcher {
    lifelines: Arc<Lifelines>,
    polls: Arc<Polls>,
    stood: watch::Sender<Option<Stood>>,
    /// The timeout for an election.
    election_min: Duration,
    /// The time after which the election timers would also have given up the leader.
    election_max: Duration,
    patience: Patience,
    on_trial: Option<OnTrial>,
}

impl Watcher {
    pub(super) fn new(
        lifelines: Arc<Lifelines>,
        polls: Arc<Polls>,
        timing: Timing,
        stood: watch::Sender<Option<Stood>>,
    ) -> Self {
        Self {
            lifelines,
            polls,
            stood,
            election_min: Duration::from_millis(timing.election_min_ms),
            election_max: Duration::from_millis(timing.election_max_ms),
            patience: Patience::default(),
            on_trial: None,
        }
    }

    /// Watches the leader until the future is dropped.
    pub(super) async fn watch(mut self) {
        let lifelines = self.lifelines.clone();
        let mut ticks = lifelines.ticks.subscribe();
        let mut doubted: Option<Doubt> = None;
        loop {
            let next_exchange = doubted.map(|doubt| doubt.next_exchange);
            let is_summoned = tokio::select! { biased;
                () = lifelines.summons.notified() => true,
                () = lifelines.wake.notified() => false,
                ticked = ticks.changed() => if ticked.is_err() { return } else { false },
                () = sleep_until(next_exchange.unwrap_or_else(Instant::now)),
                    if next_exchange.is_some() => false,
            };
            self.try_suspicion();
            let Some(suspect) = self.suspect() else {
                doubted = None;
                continue;
            };
            let now = Instant::now();
            let mut doubt = doubted.filter(|doubt| doubt.vote == suspect.vote).unwrap_or(Doubt {
                vote: suspect.vote,
                since: now,
                pace: PACE,
                next_exchange: now,
                heeds_at: now,
                heed_pace: PACE,
            });
            let acts_at = doubt.since + self.patience.wait(now);
            if is_summoned {
                // Another voter suspects the leader and has already waited, so this voter doesn't wait
                // again.
                if now >= doubt.heeds_at {
                    self.pursue(&suspect).await;
                    doubt.heeds_at = Instant::now() + doubt.heed_pace;
                    doubt.heed_pace = (2 * doubt.heed_pace).min(PACE_MAX);
                }
            } else if now < acts_at {
                doubt.next_exchange = acts_at;
            } else if now >= doubt.next_exchange {
                if self.pursue(&suspect).await == Pursued::Elected {
                    self.patience.on_election(now);
                    let until =
                        doubt.since + self.election_max * lifelines.dialer.distance.stretch();
                    let (leader, term) = (suspect.leader(), suspect.term());
                    self.on_trial = Some(OnTrial { leader, term, until });
                }
                doubt.next_exchange = Instant::now() + doubt.pace;
                doubt.pace = (2 * doubt.pace).min(PACE_MAX);
            }
            doubted = Some(doubt);
        }
    }

    /// Decides whether the last suspicion that caused an election was right, once that is known.
    fn try_suspicion(&mut self) {
        let Some(OnTrial { leader, term, until }) = self.on_trial else { return };
        let is_heard = self.lifelines.detector().doubt(leader, term).is_none();
        let is_over = Instant::now() >= until;
        if is_over && !is_heard {
            self.patience.on_proof();
        }
        if is_over || is_heard {
            self.on_trial = None;
        }
    }

    /// Returns the leader if this voter doesn't hear it. Returns `None` for replicas that aren't voters.
    fn suspect(&self) -> Option<Suspect> {
        let (vote, membership) = {
            let metrics = self.lifelines.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.membership_config.clone())
        };
        let leader = vote.leader_id.voted_for;
        if !vote.committed || leader == self.lifelines.me || self.lifelines.is_aside() {
            return None;
        }
        let suspicion = self.lifelines.detector().doubt(leader, vote.leader_id.term)?;
        let configs = membership.membership().get_joint_config();
        let is_voter = configs.iter().any(|config| config.contains(&self.lifelines.me));
        is_voter.then(|| Suspect { vote, suspicion, configs: configs.clone() })
    }

    /// Asks the other voters. If a quorum doesn't hear the leader either, makes sure that one of them starts an
    /// election.
    async fn pursue(&self, suspect: &Suspect) -> Pursued {
        let round_trip = self.lifelines.dialer.distance.farthest();
        let until = Instant::now() + PURSUIT + 8 * round_trip;
        let mut given_up_at = None;
        while Instant::now() < until {
            let Some(Found { mine, verdict, reached }) = self.exchange(suspect).await else {
                break;
            };
            let (rank, is_contested) = match verdict {
                Verdict::GivenUp { rank, is_contested } => (rank, is_contested),
                Verdict::Succeeded if given_up_at.is_some() => return Pursued::Elected,
                Verdict::Succeeded | Verdict::Kept => break,
            };
            let is_candidate =
                !mine.vote.committed && mine.vote.leader_id.voted_for == self.lifelines.me;
            if mine.vote != suspect.vote && !is_candidate {
                // There is a new leader, or this voter has voted for another candidate.
                return Pursued::Elected;
            }
            let since = *given_up_at.get_or_insert_with(Instant::now);
            let turn = since + leaves_the_field_for(rank, is_contested, round_trip);
            if Instant::now() < turn {
                self.vote_has_changed(mine.vote, turn.min(Instant::now() + RANK)).await;
                continue;
            }
            tracing::info!(
                term = suspect.term(),
                leader = format_args!("{:016x}", suspect.leader()),
                suspicion = ?suspect.suspicion,
                rank,
                "a quorum doesn't hear the leader: standing for election"
            );
            if self.stand(suspect, mine.vote, &reached).await == Attempt::Over {
                return Pursued::Elected;
            }
            // The best remaining candidate may start an election at once.
            given_up_at = Some(Instant::now());
        }
        Pursued::InVain
    }

    /// Waits until Raft's vote is later than `vote`, at most until `deadline`. The metrics may still show an earlier one.
    async fn vote_has_changed(&self, vote: Vote, deadline: Instant) {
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

    /// Asks all connected voters whether they hear the leader and where their logs end, then reads this voter's own
    /// state. Returns `None` if its Raft doesn't respond, or if it hears the leader after all.
    async fn exchange(&self, suspect: &Suspect) -> Option<Found> {
        let me = self.lifelines.me;
        let before = self.lifelines.election_state(EXCHANGE).await?;
        let question = Question {
            term: suspect.term(),
            leader: suspect.leader(),
            last_log_id: before.last_log_id,
        };
        let voters: BTreeSet<PeerId> = suspect.configs.iter().flatten().copied().collect();
        let others = voters.into_iter().filter(|id| *id != suspect.leader() && *id != me);
        let asked = others.map(|id| self.ask(id, question));
        let answers: BTreeMap<PeerId, Answer> =
            join_all(asked).await.into_iter().flatten().collect();
        // Read the state again, because all voters keep processing messages that the leader had sent.
        let mine = self.lifelines.election_state(EXCHANGE).await?;
        self.lifelines.detector().doubt(suspect.leader(), suspect.term())?;
        let candidate = Asker { id: me, last_log_id: mine.last_log_id };
        let verdict = judge(candidate, suspect.term(), &answers, &suspect.configs);
        let reached = answers.into_keys().chain([me]).collect();
        Some(Found { mine, verdict, reached })
    }

    async fn ask(&self, id: PeerId, question: Question) -> Option<(PeerId, Answer)> {
        let asker = self.lifelines.asker(id)?;
        let (answer, answered) = oneshot::channel();
        asker.try_send(Ask { question, answer }).ok()?;
        let patience = EXCHANGE + self.lifelines.dialer.distance.to(id) * 3 / 2;
        let answer = timeout(patience, answered).await.ok()?.ok()?;
        Some((id, answer))
    }

    /// Starts an election if Raft's vote is still `vote`, and waits for the result.
    async fn stand(&self, suspect: &Suspect, vote: Vote, reached: &BTreeSet<PeerId>) -> Attempt {
        let me = self.lifelines.me;
        // openraft intends this call for leadership transfers. It compares the vote and changes it in one
        // step, ends the old leader's lease on this voter, and tells the others to ignore theirs. Neither
        // safety (Raft §5.4.1 needs no lease) nor reads depend on that lease.
        let request = TransferLeaderRequest::new(vote, me, None);
        let allowed = self.lifelines.raft.handle_transfer_leader(request).await;
        if !matches!(allowed, Ok(Ok(()))) {
            return Attempt::Over;
        }
        // This responds once this replica's own vote is on disk.
        let Some(mine) = self.lifelines.election_state(PURSUIT).await else { return Attempt::Over };
        let candidacy = mine.vote;
        if candidacy.leader_id.voted_for != me || candidacy.leader_id.term <= vote.leader_id.term {
            return Attempt::Over;
        }
        self.stood.send_replace(Some(Stood {
            term: candidacy.leader_id.term,
            leader: suspect.leader(),
            suspicion: suspect.suspicion,
        }));
        let deadline =
            Instant::now() + self.election_min * self.lifelines.dialer.distance.stretch();
        tokio::select! { biased;
            () = self.vote_has_changed(candidacy, deadline) => Attempt::Over,
            () = self.polls.lost(&candidacy, reached, &suspect.configs) => Attempt::Lost,
        }
    }
}

/// Returns how long this voter waits for better candidates. One that learns of the failure from this voter's question
/// has to ask for itself, so its vote request arrives a round trip after its response.
fn leaves_the_field_for(rank: usize, is_contested: bool, round_trip: Duration) -> Duration {
    let rank = u32::try_from(rank).expect("a cluster has few voters");
    let ranks = (RANK + round_trip * 3 / 2) * rank;
    if is_contested { ranks + CANDIDACY + round_trip } else { ranks }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn better_voters_go_first_and_one_that_stands_has_the_time_of_a_vote() {
        assert_eq!(leaves_the_field_for(0, false, Duration::ZERO), Duration::ZERO);
        assert_eq!(leaves_the_field_for(2, false, Duration::ZERO), Duration::from_millis(50));
        assert_eq!(leaves_the_field_for(1, true, Duration::ZERO), Duration::from_millis(125));
    }

    // With a lifeline, the election timers wait for the lease and the minimum timeout. Claim: even the last of five
    // voters starts an election before they fire, after waiting in vain for all better candidates.
    #[test]
    fn a_better_candidate_that_gets_nowhere_costs_less_than_the_timers() {
        let timing = Timing::lan_beside_lifeline();
        let timers = timing.election_max_ms + timing.election_min_ms;
        let silence = crate::Lifeline::lan().silence_ms;
        let waits = leaves_the_field_for(3, true, Duration::ZERO).as_millis();
        assert!(u128::from(silence) + waits < u128::from(timers));
    }
}
