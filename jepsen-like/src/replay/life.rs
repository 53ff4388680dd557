//! The possible states of a job at each revision, from the states known at some of them.

use super::states::{States, Untold};

/// The known facts about a job at one revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark {
    pub(super) rev: u64,
    pub(super) what: What,
}

/// A change or an observation of a job's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum What {
    /// The revision is its own: it went from one of these states to one of those.
    Went { from: States, to: States },
    /// It was leased. `unleased` has its possible states after the lease.
    Granted { unleased: States },
    /// Its queue was purged. If it wasn't finished, it is cancelled.
    Purged,
    /// It was in one of these states.
    Seen(States),
}

impl What {
    /// The possible states after it, from those before. None: this is impossible.
    fn after(self, before: States) -> States {
        match self {
            Self::Went { from, to } if before.may_be(from) => to,
            Self::Granted { .. } if before.may_be(States::PENDING) => States::CLAIMED,
            Self::Went { .. } | Self::Granted { .. } => States::NONE,
            Self::Purged if before.may_be(States::UNFINISHED) => {
                before.and(States::ENDED.or(States::ABSENT)).or(States::CANCELLED)
            }
            Self::Purged => before,
            Self::Seen(states) => before.and(states),
        }
    }

    /// The possible states before it, from those after.
    fn before(self, after: States) -> States {
        match self {
            Self::Went { from, to } if after.may_be(to) => from,
            Self::Granted { .. } if after.may_be(States::CLAIMED) => States::PENDING,
            Self::Went { .. } | Self::Granted { .. } => States::NONE,
            Self::Purged => {
                let ended = after.and(States::ENDED.or(States::ABSENT));
                if after.may_be(States::CANCELLED) { ended.or(States::UNFINISHED) } else { ended }
            }
            Self::Seen(states) => after.and(states),
        }
    }
}

/// The possible states of a job from this revision up to the next span's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) from: u64,
    pub(super) states: States,
}

/// Returns the spans that fit these observations, in order; `None` if no timeline fits them all. The job begins absent.
///
/// It makes a forward pass for the states that each observation allows after it, and a backward pass for those that it
/// requires before it.
pub(super) fn spans(marks: &[Mark], untold: Untold) -> Option<Vec<Span>> {
    let mut spans = Vec::with_capacity(marks.len() + 1);
    // Before the first observation, and after each: the states that unobserved changes may have led to.
    let mut untold = Untold { unleased: States::NONE, ..untold };
    let mut untolds = Vec::with_capacity(marks.len() + 1);
    untolds.push(untold);
    spans.push(Span { from: 0, states: untold.after(States::ABSENT) });
    for mark in marks {
        let states = mark.what.after(spans[spans.len() - 1].states);
        if states == States::NONE {
            return None;
        }
        if let What::Granted { unleased } = mark.what {
            untold.unleased = unleased;
        }
        untolds.push(untold);
        spans.push(Span { from: mark.rev, states: untold.after(states) });
    }
    let mut asked = States::ANY;
    for place in (0..spans.len()).rev() {
        spans[place].states = spans[place].states.and(untolds[place].before(asked));
        if let Some(mark) = place.checked_sub(1).map(|mark| marks[mark]) {
            asked = mark.what.before(spans[place].states);
        }
    }
    // The last of several marks at one revision counts.
    spans.dedup_by(|later, earlier| {
        let is_same = later.from == earlier.from;
        if is_same {
            earlier.states = later.states;
        }
        is_same
    });
    Some(spans)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDED: What = What::Went { from: States::ABSENT, to: States::PENDING };
    const COMPLETED: What = What::Went { from: States::LEASED, to: States::COMPLETED };

    fn states(marks: &[(u64, What)]) -> Option<Vec<(u64, States)>> {
        let marks: Vec<Mark> =
            marks.iter().map(|(rev, what)| Mark { rev: *rev, what: *what }).collect();
        Some(spans(&marks, Untold::NOTHING)?.iter().map(|span| (span.from, span.states)).collect())
    }

    #[test]
    fn what_was_answered_is_certain_from_its_revision_to_the_next() {
        let granted = What::Granted { unleased: States::COMPLETED };
        let known = states(&[(3, ADDED), (5, granted), (9, COMPLETED)]).unwrap();
        let expected = [
            (0, States::ABSENT),
            (3, States::PENDING),
            (5, States::LEASED),
            (9, States::COMPLETED),
        ];
        assert_eq!(known, expected);
    }

    #[test]
    fn a_lease_that_ran_out_did_so_somewhere_before_the_next_grant() {
        let lost = What::Granted { unleased: States::PENDING.or(States::FAILED) };
        let beaten = What::Seen(States::RUNNING);
        let kept = What::Granted { unleased: States::NONE };
        let known = states(&[(1, ADDED), (2, lost), (4, beaten), (9, kept)]).unwrap();
        assert_eq!(known[2], (2, States::LEASED), "a heartbeat was accepted at 4");
        assert_eq!(known[3], (4, States::RUNNING.or(States::PENDING)));
    }

    #[test]
    fn a_purge_ends_what_was_not_finished() {
        let purged = states(&[(1, ADDED), (4, What::Purged)]).unwrap();
        assert_eq!(purged[1..], [(1, States::PENDING), (4, States::CANCELLED)]);
        let granted = What::Granted { unleased: States::COMPLETED };
        let finished = states(&[(1, ADDED), (2, granted), (3, COMPLETED), (4, What::Purged)]);
        assert_eq!(finished.unwrap()[4], (4, States::COMPLETED));
    }

    #[test]
    fn what_no_life_has_is_none() {
        let granted = What::Granted { unleased: States::COMPLETED };
        assert!(states(&[(1, ADDED), (4, What::Purged), (5, granted)]).is_none());
        assert!(states(&[(1, ADDED), (2, ADDED)]).is_none());
    }
}
