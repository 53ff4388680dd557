//! What a replica remembers of its log in order to compare it with another replica's.
//!
//! Raft identifies an entry by its term and index. That is enough only while no voter forgets anything: after a rollback, a term can
//! have a second leader, with other entries at the same indexes. So each replica keeps a [`TermSpan`] for each of its last terms, with
//! the checksum of the term's first command. It also keeps the machine's hash after each of the last entries, which shows a machine
//! that isn't deterministic. [`crate::fence`] acts on the comparisons.
//!
//! The spans begin with the entry that brings the machine to [`crate::StateMachine::HISTORY_SINCE`], or with the first command after
//! a copy. So they are the same on all replicas, wherever each has purged its log. Snapshots store them.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard},
};

use serde::{Deserialize, Serialize};

use crate::{LogIndex, layout::LogId};

/// How many terms with commands are kept.
const TERMS_MAX: usize = 256;
/// For how many of the last applied entries the machine's hash is kept.
pub const HASHES_MAX: u64 = 8192;

/// The commands of one term, up to some index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TermSpan {
    pub(crate) term: u64,
    /// The index and the CRC-32 of the first command. Commands have timestamps, so two leaders of a term have different checksums.
    pub(crate) first: LogIndex,
    pub(crate) checksum: u32,
    /// The index of the last command.
    pub(crate) last: LogIndex,
}

/// The terms of a whole log, including the entries that aren't applied yet. A leader sends them before its first append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogTerms {
    pub(crate) spans: Vec<TermSpan>,
    /// `false` if the sender hasn't applied the entry with which the spans begin. Then it has only spans of its unapplied entries,
    /// and only their terms and last indexes can be compared.
    pub(crate) has_checksums: bool,
}

impl LogTerms {
    /// Whether the log has another command than the first of `span` at the same index and in the same term. Raft would take the
    /// two for the same entry, so it doesn't matter whether they are committed.
    pub(crate) fn contradicts(&self, span: TermSpan) -> bool {
        let is_same_entry =
            |term_span: &TermSpan| (term_span.term, term_span.first) == (span.term, span.first);
        self.spans
            .iter()
            .any(|term_span| is_same_entry(term_span) && term_span.checksum != span.checksum)
    }

    /// Whether the log has the commands of `span`. A span from before the oldest term that is kept passes.
    pub(crate) fn contains(&self, span: TermSpan) -> bool {
        let is_same = |term_span: &TermSpan| {
            (term_span.first, term_span.checksum) == (span.first, span.checksum)
        };
        match self.spans.iter().rfind(|term_span| term_span.term == span.term) {
            Some(term_span) => {
                term_span.last >= span.last && (!self.has_checksums || is_same(term_span))
            }
            None => self.spans.len() >= TERMS_MAX && span.last < self.spans[0].first,
        }
    }
}

/// The terms and hashes of one replica.
#[derive(Debug)]
pub(crate) struct History {
    /// [`crate::StateMachine::HISTORY_SINCE`].
    since: u32,
    state: Mutex<HistoryState>,
}

#[derive(Debug, Default)]
struct HistoryState {
    /// The term of this replica's vote.
    term: u64,
    /// The last applied entry.
    position: Option<LogId>,
    /// Whether the machine has reached the version from which spans are kept.
    has_begun: bool,
    applied: VecDeque<TermSpan>,
    /// The spans of the log's last entries. They may overlap the applied ones, and then only their last index counts.
    appended: VecDeque<TermSpan>,
    /// The hashes after consecutive entries, up to `position`.
    hashes: VecDeque<u64>,
}

/// The state of a machine after an entry or a snapshot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MachineState {
    pub(crate) version: u32,
    pub(crate) hash: u64,
}

/// A history that never begins.
impl Default for History {
    fn default() -> Self {
        Self::since(u32::MAX)
    }
}

impl History {
    /// Creates an empty history that begins when the machine has reached this version.
    pub(crate) fn since(version: u32) -> Self {
        Self { since: version, state: Mutex::default() }
    }

    /// Whether replicas exchange their terms at this version of the log. Earlier builds don't know the frame.
    pub(crate) fn is_sent_at(&self, version: u32) -> bool {
        version >= self.since
    }

    /// Records the term of a vote that is about to be stored.
    pub(crate) fn on_vote(&self, term: u64) {
        self.lock().term = term;
    }

    /// Records a command that is about to be appended to the log.
    pub(crate) fn on_append(&self, id: LogId, command: &[u8]) {
        extend(&mut self.lock().appended, id, command);
    }

    /// Records that the log no longer has the entries from this index on.
    pub(crate) fn on_truncate(&self, from: LogIndex) {
        let appended = &mut self.lock().appended;
        appended.retain(|span| span.first < from);
        if let Some(span) = appended.back_mut() {
            span.last = span.last.min(from - 1);
        }
    }

    /// Records an applied entry, with its command if it has one.
    pub(crate) fn on_apply(&self, id: LogId, command: Option<&[u8]>, machine: MachineState) {
        let state = &mut *self.lock();
        state.position = Some(id);
        state.has_begun = machine.version >= self.since;
        if let Some(command) = command.filter(|_| state.has_begun) {
            extend(&mut state.applied, id, command);
            state.applied.drain(..state.applied.len().saturating_sub(TERMS_MAX));
        }
        // The last span stays, so that the term's next command needs no checksum.
        while state.appended.len() > 1 && state.appended[0].last <= id.index {
            state.appended.pop_front();
        }
        if state.hashes.len() as u64 >= HASHES_MAX {
            state.hashes.pop_front();
        }
        state.hashes.push_back(machine.hash);
    }

    /// Records that the machine was restored from a snapshot with this last entry and these spans.
    pub(crate) fn on_restore(
        &self,
        last: Option<LogId>,
        spans: &[TermSpan],
        machine: MachineState,
    ) {
        let mut state = self.lock();
        state.position = last;
        state.has_begun = machine.version >= self.since;
        state.applied = spans.iter().copied().collect();
        state.hashes = [machine.hash].into();
    }

    /// The spans of the applied commands, for a snapshot.
    pub(crate) fn applied(&self) -> Vec<TermSpan> {
        self.lock().applied.iter().copied().collect()
    }

    /// The span that ends with the last applied command.
    pub(crate) fn last_applied(&self) -> Option<TermSpan> {
        self.lock().applied.back().copied()
    }

    /// The terms of this replica's log, and the index up to which they are applied.
    pub(crate) fn terms(&self) -> (LogTerms, LogIndex) {
        let state = self.lock();
        (state.terms(), state.index())
    }

    /// The terms of this replica's log as the leader of `term`. `None` if it has moved on: its log may be changing then.
    pub(crate) fn terms_as_leader(&self, term: u64) -> Option<LogTerms> {
        let state = self.lock();
        (state.term == term).then(|| state.terms())
    }

    /// Whether the log of the leader of `term` has every command that this replica has applied, as Raft guarantees. `None` if the
    /// term is outdated, because then it may rightly lack some.
    ///
    /// `before` is [`History::last_applied`] from before the leader connected. Later commands of the leader's own term may have
    /// come over another connection, after it listed its terms.
    pub(crate) fn is_kept_by(
        &self,
        leader: &LogTerms,
        term: u64,
        before: Option<TermSpan>,
    ) -> Option<bool> {
        let state = self.lock();
        let now = state.applied.back().copied().filter(|span| span.term != term);
        let has_applied = before.into_iter().chain(now).all(|span| leader.contains(span));
        let mut unapplied = state.appended.iter().filter(|span| span.last > state.index());
        (term >= state.term)
            .then(|| has_applied && !unapplied.any(|span| leader.contradicts(*span)))
    }

    /// Whether installing a snapshot with this last entry and these spans would keep every applied command.
    pub(crate) fn is_kept_by_snapshot(&self, last: Option<LogId>, spans: &[TermSpan]) -> bool {
        let (state, terms) = (self.lock(), LogTerms { spans: spans.to_vec(), has_checksums: true });
        // An older snapshot is never installed.
        last <= state.position || state.applied.back().is_none_or(|span| terms.contains(*span))
    }

    /// The machine's hash after the entry `index`, or after the last applied entry if that is earlier; with that entry's index.
    /// `None` if it is no longer known.
    pub(crate) fn hash_up_to(&self, index: LogIndex) -> Option<(LogIndex, u64)> {
        let state = self.lock();
        let index = index.min(state.index());
        let age = usize::try_from(state.index() - index).ok()?;
        Some((index, *state.hashes.iter().nth_back(age)?))
    }

    fn lock(&self) -> MutexGuard<'_, HistoryState> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

impl HistoryState {
    fn index(&self) -> LogIndex {
        self.position.map_or(0, |id| id.index)
    }

    fn terms(&self) -> LogTerms {
        let mut spans: Vec<_> = self.applied.iter().copied().collect();
        for span in self.appended.iter().filter(|span| span.last > self.index()) {
            match spans.last_mut().filter(|last| last.term == span.term) {
                Some(last) => last.last = span.last,
                None => spans.push(*span),
            }
        }
        LogTerms { spans, has_checksums: self.has_begun }
    }
}

fn extend(spans: &mut VecDeque<TermSpan>, LogId { term, index }: LogId, command: &[u8]) {
    if let Some(span) = spans.back_mut().filter(|span| span.term == term) {
        span.last = index;
    } else {
        let checksum = crc32fast::hash(command);
        spans.push_back(TermSpan { term, first: index, checksum, last: index });
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The history of a log whose entries from index 1 on have these terms and commands, and are applied up to `applied`. The
    /// command `switch` begins it.
    pub(crate) fn history(entries: &[(u64, &str)], applied: usize) -> History {
        let (history, mut machine) = (History::since(1), MachineState { version: 0, hash: 0 });
        for (index, (term, command)) in (1..).zip(entries) {
            let id = LogId { term: *term, index };
            history.on_vote(*term);
            history.on_append(id, command.as_bytes());
            if index <= applied as u64 {
                machine.version |= u32::from(*command == "switch");
                machine.hash = machine.hash * 31 % 1_000_003 + u64::from(command.as_bytes()[0]);
                history.on_apply(id, Some(command.as_bytes()), machine);
            }
        }
        history
    }

    fn follows(follower: &History, leader: &History, term: u64) -> Option<bool> {
        follower.is_kept_by(&leader.terms().0, term, follower.last_applied())
    }

    const LOG: [(u64, &str); 5] = [(1, "old"), (1, "switch"), (1, "a"), (2, "b"), (2, "c")];

    #[test]
    fn a_leader_with_the_same_log_passes_however_much_each_has_applied() {
        for (ours, theirs) in (0..=5).flat_map(|ours| (0..=5).map(move |theirs| (ours, theirs))) {
            let (follower, leader) = (history(&LOG, ours), history(&LOG, theirs));
            assert_eq!(follows(&follower, &leader, 3), Some(true), "{ours} and {theirs}");
        }
    }

    #[test]
    fn a_leader_without_an_applied_command_fails() {
        let follower = history(&LOG, 5);
        let newer_term = [LOG[0], LOG[1], LOG[2], (3, "x"), (3, "y"), (3, "z")];
        let reused_term = [LOG[0], LOG[1], LOG[2], (2, "x"), (2, "y"), (2, "z")];
        let later_switch = [LOG[0], (3, "x"), (3, "x"), (3, "x"), (3, "x"), (3, "switch")];
        for log in [&newer_term[..], &reused_term, &later_switch, &LOG[..4], &LOG[..1]] {
            assert_eq!(follows(&follower, &history(log, log.len()), 3), Some(false), "{log:?}");
        }
        assert_eq!(follows(&follower, &history(&LOG[..4], 4), 2), Some(false), "its own term");
        assert_eq!(follows(&follower, &history(&LOG[..3], 3), 1), None, "an outdated leader");
    }

    #[test]
    fn a_reused_term_fails_before_its_commands_are_applied() {
        let reused_term = history(&[LOG[0], LOG[1], LOG[2], (2, "x"), (2, "y")], 5);
        assert_eq!(follows(&history(&LOG, 3), &reused_term, 2), Some(false));
        let newer_term = history(&[LOG[0], LOG[1], LOG[2], (3, "x"), (3, "y")], 5);
        assert_eq!(follows(&history(&LOG, 3), &newer_term, 3), Some(true));
    }

    #[test]
    fn commands_that_overtook_the_leaders_list_pass() {
        let (listed, _) = history(&LOG[..3], 3).terms();
        let before = history(&LOG, 3).last_applied();
        assert_eq!(history(&LOG, 5).is_kept_by(&listed, 2, before), Some(true));
    }

    #[test]
    fn truncated_commands_leave_the_list() {
        let leader = history(&LOG, 3);
        leader.on_truncate(5);
        assert_eq!(follows(&history(&LOG, 4), &leader, 3), Some(true));
        assert_eq!(follows(&history(&LOG, 5), &leader, 3), Some(false));
        leader.on_truncate(4);
        assert_eq!(follows(&history(&LOG, 4), &leader, 3), Some(false));
    }

    #[test]
    fn a_follower_that_missed_more_terms_than_are_kept_passes() {
        let log: Vec<_> = LOG.into_iter().chain((3..300).map(|term| (term, "x"))).collect();
        let leader = history(&log, log.len());
        assert_eq!(leader.applied().len(), TERMS_MAX);
        assert_eq!(follows(&history(&LOG, 5), &leader, 300), Some(true));
    }

    #[test]
    fn only_a_newer_snapshot_without_an_applied_command_fails() {
        let (follower, id) = (history(&LOG, 4), |term, index| Some(LogId { term, index }));
        assert!(follower.is_kept_by_snapshot(id(2, 5), &history(&LOG, 5).applied()));
        assert!(follower.is_kept_by_snapshot(id(1, 3), &history(&LOG, 3).applied()));
        let other = history(&[LOG[0], LOG[1], (3, "x")], 3);
        assert!(!follower.is_kept_by_snapshot(id(3, 3), &other.applied()));
        assert!(!follower.is_kept_by_snapshot(id(3, 9), &[]));
    }

    #[test]
    fn hashes_are_known_for_the_last_entries() {
        let log = vec![(1, "x"); 9_000];
        let (behind, ahead) = (history(&log, 1_000), history(&log, 9_000));
        assert_eq!(ahead.hash_up_to(1_000), behind.hash_up_to(5_000));
        assert_eq!(
            ahead.hash_up_to(9_001 - HASHES_MAX).map(|entry| entry.0),
            Some(9_001 - HASHES_MAX)
        );
        assert_eq!(ahead.hash_up_to(9_000 - HASHES_MAX), None);
    }
}
