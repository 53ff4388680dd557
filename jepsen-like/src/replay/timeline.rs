//! The possible states of a job at each revision, from the states known at some of them.

use super::states::{PossibleJobStates, UnobservedChanges};

/// The known facts about a job at one revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Observation {
    pub(super) rev: u64,
    pub(super) what: ObservationKind,
}

/// A change or an observation of a job's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ObservationKind {
    /// The revision is its own: it went from one of these states to one of those.
    Went { from: PossibleJobStates, to: PossibleJobStates },
    /// It was leased. `unleased` has its possible states after the lease.
    Granted { unleased: PossibleJobStates },
    /// Its queue was purged. If it wasn't finished, it is cancelled.
    Purged,
    /// It was in one of these states.
    Seen(PossibleJobStates),
}

impl ObservationKind {
    /// The possible states after it, from those before. None: this is impossible.
    fn after(self, before: PossibleJobStates) -> PossibleJobStates {
        match self {
            Self::Went { from, to } if before.may_be(from) => to,
            Self::Granted { .. } if before.may_be(PossibleJobStates::PENDING) => {
                PossibleJobStates::CLAIMED
            }
            Self::Went { .. } | Self::Granted { .. } => PossibleJobStates::NONE,
            Self::Purged if before.may_be(PossibleJobStates::UNFINISHED) => before
                .and(PossibleJobStates::ENDED.or(PossibleJobStates::ABSENT))
                .or(PossibleJobStates::CANCELLED),
            Self::Purged => before,
            Self::Seen(states) => before.and(states),
        }
    }

    /// The possible states before it, from those after.
    fn before(self, after: PossibleJobStates) -> PossibleJobStates {
        match self {
            Self::Went { from, to } if after.may_be(to) => from,
            Self::Granted { .. } if after.may_be(PossibleJobStates::CLAIMED) => {
                PossibleJobStates::PENDING
            }
            Self::Went { .. } | Self::Granted { .. } => PossibleJobStates::NONE,
            Self::Purged => {
                let ended = after.and(PossibleJobStates::ENDED.or(PossibleJobStates::ABSENT));
                if after.may_be(PossibleJobStates::CANCELLED) {
                    ended.or(PossibleJobStates::UNFINISHED)
                } else {
                    ended
                }
            }
            Self::Seen(states) => after.and(states),
        }
    }
}

/// The possible states of a job from this revision up to the next span's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StateSpan {
    pub(super) from: u64,
    pub(super) states: PossibleJobStates,
}

/// Returns the spans that fit these observations, in order; `None` if no timeline fits them all. The job begins absent.
///
/// It makes a forward pass for the states that each observation allows after it, and a backward pass for those that it
/// requires before it.
pub(super) fn spans(
    marks: &[Observation],
    unobserved: UnobservedChanges,
) -> Option<Vec<StateSpan>> {
    let mut spans = Vec::with_capacity(marks.len() + 1);
    // Before the first observation, and after each: the states that unobserved changes may have led to.
    let mut unobserved = UnobservedChanges { unleased: PossibleJobStates::NONE, ..unobserved };
    let mut untolds = Vec::with_capacity(marks.len() + 1);
    untolds.push(unobserved);
    spans.push(StateSpan { from: 0, states: unobserved.after(PossibleJobStates::ABSENT) });
    for mark in marks {
        let states = mark.what.after(spans[spans.len() - 1].states);
        if states == PossibleJobStates::NONE {
            return None;
        }
        if let ObservationKind::Granted { unleased } = mark.what {
            unobserved.unleased = unleased;
        }
        untolds.push(unobserved);
        spans.push(StateSpan { from: mark.rev, states: unobserved.after(states) });
    }
    let mut asked = PossibleJobStates::ANY;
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

    const ADDED: ObservationKind =
        ObservationKind::Went { from: PossibleJobStates::ABSENT, to: PossibleJobStates::PENDING };
    const COMPLETED: ObservationKind =
        ObservationKind::Went { from: PossibleJobStates::LEASED, to: PossibleJobStates::COMPLETED };

    fn states(marks: &[(u64, ObservationKind)]) -> Option<Vec<(u64, PossibleJobStates)>> {
        let marks: Vec<Observation> =
            marks.iter().map(|(rev, what)| Observation { rev: *rev, what: *what }).collect();
        Some(
            spans(&marks, UnobservedChanges::NOTHING)?
                .iter()
                .map(|span| (span.from, span.states))
                .collect(),
        )
    }

    #[test]
    fn what_was_answered_is_certain_from_its_revision_to_the_next() {
        let granted = ObservationKind::Granted { unleased: PossibleJobStates::COMPLETED };
        let known = states(&[(3, ADDED), (5, granted), (9, COMPLETED)]).unwrap();
        let expected = [
            (0, PossibleJobStates::ABSENT),
            (3, PossibleJobStates::PENDING),
            (5, PossibleJobStates::LEASED),
            (9, PossibleJobStates::COMPLETED),
        ];
        assert_eq!(known, expected);
    }

    #[test]
    fn a_lease_that_ran_out_did_so_somewhere_before_the_next_grant() {
        let lost = ObservationKind::Granted {
            unleased: PossibleJobStates::PENDING.or(PossibleJobStates::FAILED),
        };
        let beaten = ObservationKind::Seen(PossibleJobStates::RUNNING);
        let kept = ObservationKind::Granted { unleased: PossibleJobStates::NONE };
        let known = states(&[(1, ADDED), (2, lost), (4, beaten), (9, kept)]).unwrap();
        assert_eq!(known[2], (2, PossibleJobStates::LEASED), "a heartbeat was accepted at 4");
        assert_eq!(known[3], (4, PossibleJobStates::RUNNING.or(PossibleJobStates::PENDING)));
    }

    #[test]
    fn a_purge_ends_what_was_not_finished() {
        let purged = states(&[(1, ADDED), (4, ObservationKind::Purged)]).unwrap();
        assert_eq!(
            purged[1..],
            [(1, PossibleJobStates::PENDING), (4, PossibleJobStates::CANCELLED)]
        );
        let granted = ObservationKind::Granted { unleased: PossibleJobStates::COMPLETED };
        let finished =
            states(&[(1, ADDED), (2, granted), (3, COMPLETED), (4, ObservationKind::Purged)]);
        assert_eq!(finished.unwrap()[4], (4, PossibleJobStates::COMPLETED));
    }

    #[test]
    fn what_no_life_has_is_none() {
        let granted = ObservationKind::Granted { unleased: PossibleJobStates::COMPLETED };
        assert!(states(&[(1, ADDED), (4, ObservationKind::Purged), (5, granted)]).is_none());
        assert!(states(&[(1, ADDED), (2, ADDED)]).is_none());
    }
}
