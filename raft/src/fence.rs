//! Keeps replicas with different data apart, so that neither overwrites the other.
//!
//! | finding | found by | effect | ends |
//! |---|---|---|---|
//! | a peer lacks a command that this replica has applied | the terms before its appends and in its snapshot, or its summary | the two refuse each other's appends, snapshots and votes | when the logs match again; it isn't stored |
//! | the hashes differ, and a majority of the voters agree | the summaries | the outvoted replica refuses all peers | never; it is stored |
//! | the hashes differ otherwise | the summaries | [`Divergence::lacks_majority`] tells the owner to stop proposing | when a majority agrees with this replica; it isn't stored |

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    LogIndex, Peer, PeerId,
    history::{History, LogTerms, TermSpan},
    layout::SnapshotMeta,
};

/// The cell whose existence says that a majority has outvoted this replica's hash.
pub(crate) const FENCED_CELL: &str = "fenced";
/// For this long after a peer was refused as a leader, its summary can't end the refusal: it doesn't show the unapplied entries.
const REFUSAL_HOLD: Duration = Duration::from_secs(10);

/// What a replica tells another, so that they can compare their data. See [`crate::Replica::summary`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSummary {
    last_applied: Option<TermSpan>,
    /// An index, and the machine's hash after that entry.
    hash: Option<(LogIndex, u64)>,
    /// The peers whose logs this replica has itself found to differ from its own.
    differs_from: Vec<PeerId>,
    is_fenced: bool,
}

/// The replicas whose data is known to differ.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Divergence {
    /// All replicas that differ from another.
    pub differing: Vec<Peer>,
    /// Those among them that differ from a majority of the voters that agree. They take no part in the cluster.
    pub outvoted: Vec<Peer>,
    /// Whether the logs differ. Otherwise the replicas got different results from the same entries.
    pub logs_differ: bool,
    /// Whether a voter got other results than this replica in two comparisons, and no majority is known to have this replica's.
    /// Nothing shows which is right, so the owner should propose nothing. Different logs need no such stop, because their replicas
    /// refuse each other.
    pub lacks_majority: bool,
}

/// Decides which peers this replica exchanges Raft's messages with.
#[derive(Debug, Default)]
pub(crate) struct Fence {
    pub(crate) history: Arc<History>,
    state: Mutex<FenceState>,
}

#[derive(Debug, Default)]
struct FenceState {
    /// This replica's id.
    me: PeerId,
    is_fenced: bool,
    silent_until: Option<Instant>,
    /// The peers whose logs differ from this one's, and until when each stays here at least.
    other_logs: BTreeMap<PeerId, Instant>,
    /// The peers whose hashes differ from this one's.
    other_hashes: BTreeMap<PeerId, HashDifference>,
    /// The highest index at which each peer had this replica's hash.
    same_hashes: BTreeMap<PeerId, LogIndex>,
    summaries: BTreeMap<PeerId, ReplicaSummary>,
}

#[derive(Debug, Clone, Copy)]
struct HashDifference {
    /// The first index at which it was seen.
    index: LogIndex,
    /// Whether a later comparison has found it again.
    is_repeated: bool,
}

impl Fence {
    /// Creates the fence of the replica `me`. `is_fenced` says whether its directory has the [`FENCED_CELL`].
    pub(crate) fn new(me: PeerId, history: Arc<History>, is_fenced: bool) -> Self {
        Self { history, state: Mutex::new(FenceState { me, is_fenced, ..FenceState::default() }) }
    }

    /// Whether this replica refuses the appends, snapshots and vote requests of `peer`.
    pub(crate) fn refuses(&self, peer: PeerId) -> bool {
        let state = self.lock();
        state.is_fenced || state.logs_differ(state.me, peer)
    }

    /// Whether this replica may send appends, snapshots and vote requests.
    pub(crate) fn may_send(&self) -> bool {
        let state = self.lock();
        !state.is_fenced && state.silent_until.is_none_or(|until| until <= Instant::now())
    }

    /// Sends none of these for a while.
    pub(crate) fn stay_silent_for(&self, time: Duration) {
        self.lock().silent_until = Some(Instant::now() + time);
    }

    /// Checks the terms that a leader has sent; see [`History::is_kept_by`].
    pub(crate) fn check_leader(
        &self,
        leader: PeerId,
        (terms, term): (&LogTerms, u64),
        before: Option<TermSpan>,
    ) {
        match self.history.is_kept_by(terms, term, before) {
            Some(true) => drop(self.lock().other_logs.remove(&leader)),
            Some(false) => self.refuse(leader),
            None => {}
        }
    }

    /// Whether a snapshot from `leader` may be installed.
    pub(crate) fn admits_snapshot(&self, leader: PeerId, meta: &SnapshotMeta) -> bool {
        if !self.history.is_kept_by_snapshot(meta.last_log_id, &meta.terms) {
            self.refuse(leader);
        }
        !self.refuses(leader)
    }

    fn refuse(&self, leader: PeerId) {
        self.lock().other_logs.insert(leader, Instant::now() + REFUSAL_HOLD);
    }

    /// See [`crate::Replica::summary`].
    pub(crate) fn summary(&self, index: LogIndex) -> ReplicaSummary {
        let (last_applied, hash) = (self.history.last_applied(), self.history.hash_up_to(index));
        let state = self.lock();
        let differs_from = state.other_logs.keys().copied().collect();
        ReplicaSummary { last_applied, hash, differs_from, is_fenced: state.is_fenced }
    }

    /// Compares this replica with the summaries of its peers. Returns whether it is fenced because of them.
    pub(crate) fn compare(
        &self,
        summaries: Vec<(PeerId, ReplicaSummary)>,
        voters: &[Peer],
    ) -> bool {
        let ((terms, applied), now) = (self.history.terms(), Instant::now());
        let mut state = self.lock();
        // The voters that have another hash than this replica, by that hash and its index.
        let mut opponents = BTreeMap::<(LogIndex, u64), usize>::new();
        for (peer, summary) in summaries {
            // Of two replicas that differ, usually only the one that has applied more can tell.
            match summary.last_applied.filter(|span| !terms.contains(*span)) {
                Some(span) if span.last <= applied || terms.contradicts(span) => {
                    state.other_logs.entry(peer).or_insert(now);
                }
                Some(_) => {}
                None => state.other_logs.retain(|id, until| *id != peer || *until > now),
            }
            let (theirs, is_fenced) = (summary.hash, summary.is_fenced);
            state.summaries.insert(peer, summary);
            let ours = theirs.and_then(|(index, _)| self.history.hash_up_to(index));
            let pair = theirs.zip(ours).filter(|(theirs, ours)| theirs.0 == ours.0);
            match pair.filter(|_| !state.logs_differ(state.me, peer)) {
                Some((theirs, ours)) if theirs == ours => {
                    state.other_hashes.retain(|id, found| *id != peer || found.index > ours.0);
                    let agreed = state.same_hashes.entry(peer).or_default();
                    *agreed = ours.0.max(*agreed);
                }
                Some((theirs, _)) => {
                    // By the second round, the peer has reported it if the logs are the cause. That needs no stored fence.
                    let is_repeated = state.other_hashes.contains_key(&peer);
                    let first = HashDifference { index: theirs.0, is_repeated };
                    state.other_hashes.entry(peer).or_insert(first).is_repeated = is_repeated;
                    let has_vote = !is_fenced && voters.iter().any(|voter| voter.id == peer);
                    *opponents.entry(theirs).or_default() += usize::from(has_vote && is_repeated);
                }
                None => {}
            }
        }
        let is_outvoted = opponents.values().any(|count| 2 * count > voters.len());
        is_outvoted && !std::mem::replace(&mut state.is_fenced, true)
    }

    /// See [`crate::Replica::divergence`].
    pub(crate) fn divergence(&self, voters: &[Peer], learners: &[Peer]) -> Divergence {
        let state = self.lock();
        let members = || voters.iter().chain(learners);
        let is_fenced = |id| match state.summaries.get(&id) {
            Some(summary) => summary.is_fenced,
            None => id == state.me && state.is_fenced,
        };
        let is_outvoted = |id| {
            let others = voters.iter().map(|voter| voter.id);
            let others: BTreeSet<_> =
                others.filter(|other| state.logs_differ(id, *other)).collect();
            let allies =
                |one| others.iter().filter(|other| !state.logs_differ(one, **other)).count();
            is_fenced(id) || others.iter().any(|other| 2 * allies(*other) > voters.len())
        };
        let has_other_log = |id| members().any(|other| state.logs_differ(id, other.id));
        let has_other_hash = |id| {
            let differs = |peer: PeerId| state.other_hashes.contains_key(&peer);
            differs(id) || id == state.me && members().any(|other| differs(other.id))
        };
        let those =
            |is: &dyn Fn(PeerId) -> bool| members().filter(|peer| is(peer.id)).cloned().collect();
        Divergence {
            differing: those(&|id| is_fenced(id) || has_other_log(id) || has_other_hash(id)),
            outvoted: those(&is_outvoted),
            logs_differ: members().any(|member| has_other_log(member.id)),
            lacks_majority: state.lacks_majority(voters),
        }
    }

    fn lock(&self) -> MutexGuard<'_, FenceState> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

impl FenceState {
    /// See [`Divergence::lacks_majority`].
    fn lacks_majority(&self, voters: &[Peer]) -> bool {
        let disputed_index = |voter: &Peer| {
            let found = self.other_hashes.get(&voter.id)?;
            let is_decided = self.is_fenced
                || self.summaries.get(&voter.id).is_some_and(|summary| summary.is_fenced)
                || self.logs_differ(self.me, voter.id);
            (found.is_repeated && !is_decided).then_some(found.index)
        };
        let Some(index) = voters.iter().filter_map(disputed_index).max() else { return false };

        // The hash is cumulative, so only a match from that index on counts.
        let agrees = |id: PeerId| {
            let has_matched = self.same_hashes.get(&id).is_some_and(|agreed| *agreed >= index);
            id == self.me || has_matched && !self.other_hashes.contains_key(&id)
        };
        2 * voters.iter().filter(|voter| agrees(voter.id)).count() <= voters.len()
    }

    /// Whether one of two replicas has found that their logs differ.
    fn logs_differ(&self, one: PeerId, other: PeerId) -> bool {
        let has_found = |finder, peer| match self.summaries.get(&finder) {
            Some(summary) => summary.differs_from.contains(&peer),
            None => finder == self.me && self.other_logs.contains_key(&peer),
        };
        has_found(one, other) || has_found(other, one)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::tests::history;

    fn voters(count: PeerId) -> Vec<Peer> {
        (1..=count).map(|id| Peer { id, ..Peer::default() }).collect()
    }

    /// Replicas with the ids 1, 2, … that have applied these logs, after all have compared themselves twice.
    fn compared(logs: &[&[(u64, &str)]], voters: &[Peer]) -> Vec<Fence> {
        let fence = |(id, log): (_, &&[_])| Fence::new(id, history(log, log.len()).into(), false);
        let fences: Vec<_> = (1..).zip(logs).map(fence).collect();
        for (me, fence) in (1..).zip(&fences).cycle().take(2 * logs.len()) {
            let others = (1..).zip(&fences).filter(|(id, _)| *id != me);
            fence.compare(others.map(|(id, other)| (id, other.summary(3))).collect(), voters);
        }
        fences
    }

    fn ids(peers: &[Peer]) -> Vec<PeerId> {
        peers.iter().map(|peer| peer.id).collect()
    }

    const OLD: &[(u64, &str)] = &[(1, "switch"), (1, "a"), (1, "b"), (1, "c")];
    const NEW: &[(u64, &str)] = &[(1, "switch"), (1, "a"), (2, "x")];

    #[test]
    fn replicas_that_are_only_behind_agree() {
        for fence in compared(&[OLD, &OLD[..2], &[]], &voters(3)) {
            assert_eq!(fence.divergence(&voters(3), &[]), Divergence::default());
        }
    }

    #[test]
    fn a_log_that_differs_from_a_majority_is_refused_and_outvoted_everywhere() {
        let fences = compared(&[OLD, NEW, NEW], &voters(3));
        assert!(fences[0].refuses(2) && fences[1].refuses(1) && !fences[1].refuses(3));
        for fence in &fences {
            let found = fence.divergence(&voters(3), &[]);
            assert!(found.logs_differ && fence.may_send());
            assert_eq!(ids(&found.outvoted), [1]);
        }
    }

    #[test]
    fn a_shorter_log_that_differs_is_not_fenced_for_its_hash() {
        let longer: &[_] = &[(1, "switch"), (1, "a"), (2, "x"), (2, "y")];
        let fences = compared(&[&OLD[..3], longer, longer], &voters(3));
        assert!(fences[0].refuses(2) && !fences[0].summary(3).is_fenced);
    }

    #[test]
    fn nobody_is_outvoted_without_a_majority_that_agrees() {
        let third: &[_] = &[(1, "switch"), (1, "a"), (3, "y")];
        for logs in [&[OLD, NEW][..], &[OLD, NEW, third]] {
            let found = compared(logs, &voters(3))[0].divergence(&voters(3), &[]);
            assert_eq!((found.differing.len(), found.outvoted.len()), (logs.len(), 0));
        }
    }

    #[test]
    fn a_refusal_ends_when_the_logs_match_again() {
        let fences = compared(&[OLD, NEW], &voters(3));
        let reset = Fence::new(2, history(OLD, 2).into(), false);
        fences[0].compare(vec![(2, reset.summary(3))], &voters(3));
        assert!(!fences[0].refuses(2));
    }

    #[test]
    fn a_hash_fences_only_against_a_majority_that_agrees() {
        let with = |command| [(1, "switch"), (1, command), (1, "b")];
        let fences = compared(&[&with("x"), &with("a"), &with("a")], &voters(3));
        assert!(!fences[0].may_send() && fences[0].refuses(2) && fences[1].may_send());
        assert_eq!(ids(&fences[2].divergence(&voters(3), &[]).outvoted), [1]);

        for fence in compared(&[&with("x"), &with("y"), &with("z")], &voters(3)) {
            let found = fence.divergence(&voters(3), &[]);
            assert!(fence.may_send() && !found.logs_differ);
            assert_eq!((found.differing.len(), found.outvoted.len()), (3, 0));
            assert!(found.lacks_majority);
        }
    }

    const GOOD: &[(u64, &str)] = &[(1, "switch"), (1, "a"), (1, "b")];
    const BAD: &[(u64, &str)] = &[(1, "switch"), (1, "x"), (1, "b")];

    fn summary_of(log: &[(u64, &str)]) -> ReplicaSummary {
        Fence::new(0, history(log, log.len()).into(), false).summary(3)
    }

    #[test]
    fn voters_that_are_behind_silent_or_restarted_never_stop_writes() {
        for count in 1..=5 {
            let fence = Fence::new(1, history(GOOD, 3).into(), false);
            for applied in [3, 3, 0, 0, 1, 1, 2, 2, 3] {
                fence.compare(vec![(2, summary_of(&GOOD[..applied]))], &voters(count));
                fence.compare(Vec::new(), &voters(count));
                assert!(!fence.divergence(&voters(count), &[]).lacks_majority);
            }
        }
    }

    #[test]
    fn only_a_repeated_difference_from_a_voter_stops_writes() {
        let fence = Fence::new(1, history(GOOD, 3).into(), false);
        let stops_after = |log| {
            fence.compare(vec![(2, summary_of(log))], &voters(2));
            fence.divergence(&voters(2), &[]).lacks_majority
        };
        assert_eq!([BAD, GOOD, BAD, BAD].map(stops_after), [false, false, false, true]);

        assert!(!fence.divergence(&voters(1), &voters(2)[1..]).lacks_majority, "it is a learner");
        assert!(!stops_after(GOOD));
    }

    #[test]
    fn writes_resume_when_a_third_voter_agrees_at_the_disputed_index() {
        let fence = compared(&[GOOD, BAD], &voters(3)).remove(0);
        let stops_after = |applied: usize| {
            fence.compare(vec![(3, summary_of(&GOOD[..applied]))], &voters(3));
            fence.divergence(&voters(3), &[]).lacks_majority
        };
        assert_eq!([1, 3].map(stops_after), [true, false]);
    }

    #[test]
    fn an_outvoted_voter_or_another_log_stops_no_writes() {
        for logs in [&[BAD, GOOD, GOOD][..], &[OLD, NEW, NEW], &[OLD, NEW]] {
            for fence in compared(logs, &voters(3)) {
                assert!(!fence.divergence(&voters(3), &[]).lacks_majority, "{logs:?}");
            }
        }
    }
}
