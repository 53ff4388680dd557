//! Evaluates the replies to one query: whether a quorum considers the leader failed, and which
//! voter becomes a candidate first.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    PeerId,
    layout::{LogId, Vote},
    lifeline::message::LeaderQueryReply,
};

/// The conclusion from one poll of the voters about a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderVerdict {
    /// The leader stays, because no quorum has given it up.
    Kept,
    /// Another voter leads a later term.
    Succeeded,
    /// A quorum that includes this voter doesn't hear from the leader.
    GivenUp {
        /// The number of better candidates among the voters that don't hear from the leader. A
        /// longer log is better, then a greater id.
        rank: usize,
        /// Whether a better candidate has already started an election.
        is_contested: bool,
    },
}

/// This voter's id and log position, for comparison with the replies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalVoter {
    pub(crate) id: PeerId,
    pub(crate) last_log_id: Option<LogId>,
}

/// Returns the verdict on the leader of `term`, which this voter doesn't hear from. `configs` are
/// the sets of voters, each of which must have a quorum. There is one set, or two during a change.
pub(crate) fn decide(
    me: LocalVoter,
    term: u64,
    responses: &BTreeMap<PeerId, LeaderQueryReply>,
    configs: &[BTreeSet<PeerId>],
) -> LeaderVerdict {
    let has_later_term = |vote: &Vote| vote.term > term;
    if responses.values().any(|response| has_later_term(&response.vote) && response.vote.committed)
    {
        return LeaderVerdict::Succeeded;
    }

    // Only a quorum of every configuration can give up the leader.
    let without_contact = || responses.iter().filter(|(_, response)| !response.has_contact);
    let suspecting: BTreeSet<PeerId> =
        without_contact().map(|(id, _)| *id).chain([me.id]).collect();
    if configs.is_empty() || !configs.iter().all(|config| is_quorum(&suspecting, config)) {
        return LeaderVerdict::Kept;
    }

    // Rank this voter among the voters that suspect the leader.
    let is_voter = |id: &PeerId| configs.iter().any(|config| config.contains(id));
    let better_voters = || {
        without_contact().filter(|(id, response)| {
            is_voter(id) && (response.last_log_id, **id) > (me.last_log_id, me.id)
        })
    };
    let is_candidate = |(id, response): (&PeerId, &LeaderQueryReply)| {
        has_later_term(&response.vote) && response.vote.voted_for == *id
    };
    let rank = better_voters().count();
    let is_contested = better_voters().any(is_candidate);
    LeaderVerdict::GivenUp { rank, is_contested }
}

/// Returns whether these voters include a quorum of `config`.
pub(crate) fn is_quorum(voters: &BTreeSet<PeerId>, config: &BTreeSet<PeerId>) -> bool {
    config.intersection(voters).count() > config.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: u64 = 5;
    const LEADER: PeerId = 9;
    const ME: PeerId = 2;

    fn log(term: u64, index: u64) -> LogId {
        LogId { term, index }
    }

    fn elected(term: u64, voted_for: PeerId) -> Vote {
        Vote { term, voted_for, committed: true }
    }

    fn me() -> LocalVoter {
        LocalVoter { id: ME, last_log_id: Some(log(5, 10)) }
    }

    fn deaf(last_log_id: LogId) -> LeaderQueryReply {
        let last_log_id = Some(last_log_id);
        LeaderQueryReply { has_contact: false, vote: elected(TERM, LEADER), last_log_id }
    }

    fn verdict(responses: &[(PeerId, LeaderQueryReply)], configs: &[&[PeerId]]) -> LeaderVerdict {
        let configs: Vec<_> = configs.iter().map(|ids| ids.iter().copied().collect()).collect();
        decide(me(), TERM, &responses.iter().copied().collect(), &configs)
    }

    fn given_up(rank: usize) -> LeaderVerdict {
        LeaderVerdict::GivenUp { rank, is_contested: false }
    }

    #[test]
    fn a_leader_is_given_up_by_a_quorum_that_does_not_hear_it() {
        let three: &[PeerId] = &[1, ME, LEADER];
        let hears = LeaderQueryReply { has_contact: true, ..deaf(log(5, 10)) };
        assert_eq!(verdict(&[], &[three]), LeaderVerdict::Kept, "nobody answered");
        assert_eq!(verdict(&[(1, hears)], &[three]), LeaderVerdict::Kept);
        assert_eq!(verdict(&[(1, deaf(log(5, 10)))], &[three]), given_up(0));
        let five: &[PeerId] = &[1, ME, 3, 4, LEADER];
        assert_eq!(verdict(&[(1, deaf(log(1, 1))), (3, hears)], &[five]), LeaderVerdict::Kept);
        let two = [(1, deaf(log(1, 1))), (3, deaf(log(1, 1))), (4, hears)];
        assert_eq!(verdict(&two, &[five]), given_up(0), "who hears it only does not count");
    }

    #[test]
    fn learners_do_not_count_and_each_configuration_of_a_change_does() {
        let learner = [(7, deaf(log(5, 99)))];
        assert_eq!(verdict(&learner, &[&[1, ME, LEADER]]), LeaderVerdict::Kept);
        let both = [(1, deaf(log(1, 1))), (7, deaf(log(5, 99)))];
        assert_eq!(verdict(&both, &[&[1, ME, LEADER]]), given_up(0), "it is no rival either");
        let joint: [&[PeerId]; 2] = [&[1, ME, LEADER], &[3, 4, LEADER]];
        assert_eq!(verdict(&both, &joint), LeaderVerdict::Kept);
        let all = [(1, deaf(log(1, 1))), (3, deaf(log(1, 1))), (4, deaf(log(1, 1)))];
        assert_eq!(verdict(&all, &joint), given_up(0));
        assert_eq!(verdict(&all, &[]), LeaderVerdict::Kept);
    }

    #[test]
    fn the_longest_log_goes_first_then_the_greatest_id() {
        let rank = |last_log_id, id| verdict(&[(id, deaf(last_log_id))], &[&[id, ME, LEADER]]);
        assert_eq!(rank(log(5, 11), 1), given_up(1));
        assert_eq!(rank(log(5, 9), 3), given_up(0));
        assert_eq!(rank(log(4, 99), 3), given_up(0), "a later term is longer");
        assert_eq!(rank(log(5, 10), 3), given_up(1), "equal logs: the greater id");
        assert_eq!(rank(log(5, 10), 1), given_up(0));
    }

    #[test]
    fn a_better_voter_that_is_already_a_candidate_goes_first() {
        let stands = |id| {
            let vote = Vote { committed: false, ..elected(TERM + 1, id) };
            LeaderQueryReply { vote, ..deaf(log(5, 11)) }
        };
        let contested = LeaderVerdict::GivenUp { rank: 1, is_contested: true };
        assert_eq!(verdict(&[(1, stands(1))], &[&[1, ME, LEADER]]), contested);
        assert_eq!(verdict(&[(1, stands(7))], &[&[1, ME, LEADER]]), given_up(1), "it only voted");
        let shorter = LeaderQueryReply { last_log_id: Some(log(5, 9)), ..stands(1) };
        assert_eq!(verdict(&[(1, shorter)], &[&[1, ME, LEADER]]), given_up(0), "it cannot win");
    }

    #[test]
    fn a_later_leader_ends_it() {
        let leads = LeaderQueryReply { vote: elected(TERM + 1, 1), ..deaf(log(6, 11)) };
        assert_eq!(verdict(&[(1, leads)], &[&[1, ME, LEADER]]), LeaderVerdict::Succeeded);
    }
}
