//! The possible states of a job, and the changes that no response shows.

/// A set of possible states. It has one member if the state is certain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PossibleJobStates(u16);

/// The number of states, including [`PossibleJobStates::ABSENT`].
pub(super) const STATES: usize = 10;

/// Their names on the wire, in the order of their bits, from the second on.
pub(super) const NAMES: [&str; STATES - 1] = [
    "scheduled",
    "blocked",
    "pending",
    "claimed",
    "running",
    "completed",
    "failed",
    "cancelled",
    "expired",
];

impl PossibleJobStates {
    pub(super) const NONE: Self = Self(0);
    /// The job doesn't exist.
    pub(super) const ABSENT: Self = Self(1);
    pub(super) const SCHEDULED: Self = Self(1 << 1);
    pub(super) const BLOCKED: Self = Self(1 << 2);
    pub(super) const PENDING: Self = Self(1 << 3);
    pub(super) const CLAIMED: Self = Self(1 << 4);
    pub(super) const RUNNING: Self = Self(1 << 5);
    pub(super) const COMPLETED: Self = Self(1 << 6);
    pub(super) const FAILED: Self = Self(1 << 7);
    pub(super) const CANCELLED: Self = Self(1 << 8);
    pub(super) const EXPIRED: Self = Self(1 << 9);

    pub(super) const WAITING: Self = Self::SCHEDULED.or(Self::BLOCKED).or(Self::PENDING);
    pub(super) const LEASED: Self = Self::CLAIMED.or(Self::RUNNING);
    pub(super) const UNFINISHED: Self = Self::WAITING.or(Self::LEASED);
    pub(super) const ENDED: Self =
        Self::COMPLETED.or(Self::FAILED).or(Self::CANCELLED).or(Self::EXPIRED);
    pub(super) const THERE: Self = Self::UNFINISHED.or(Self::ENDED);
    pub(super) const ANY: Self = Self::ABSENT.or(Self::THERE);

    /// The state of that name.
    pub(super) fn named(name: &str) -> Option<Self> {
        let place = NAMES.iter().position(|known| *known == name)?;
        Some(Self(2 << place))
    }

    pub(super) const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) const fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Whether it may be in one of these states.
    pub(super) const fn may_be(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }

    /// Whether it certainly is in one of these states.
    pub(super) const fn is(self, others: Self) -> bool {
        self.0 & !others.0 == 0 && self.0 != 0
    }

    /// The positions of its members.
    pub(super) fn places(self) -> impl Iterator<Item = usize> {
        (0..STATES).filter(move |place| self.0 & (1 << place) != 0)
    }
}

/// The possible changes of a job whose revision no response shows.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnobservedChanges {
    /// Its first state, if it may have been created.
    pub(super) made: PossibleJobStates,
    /// Its state after a retry, if there may have been one.
    pub(super) put_back: PossibleJobStates,
    /// Whether it may have been cancelled.
    pub(super) is_called_off: bool,
    /// Whether it can expire.
    pub(super) does_expire: bool,
    /// Its state after a lease.
    pub(super) unleased: PossibleJobStates,
}

impl UnobservedChanges {
    #[cfg(test)]
    pub(super) const NOTHING: Self = Self {
        made: PossibleJobStates::NONE,
        put_back: PossibleJobStates::NONE,
        is_called_off: false,
        does_expire: false,
        unleased: PossibleJobStates::NONE,
    };

    /// The states that one step can reach from this one.
    fn step(self, place: usize) -> PossibleJobStates {
        let from = PossibleJobStates(1 << place);
        let when = |is_so: bool, states: PossibleJobStates, to: PossibleJobStates| {
            if is_so && from.is(states) { to } else { PossibleJobStates::NONE }
        };
        let next = match from {
            PossibleJobStates::ABSENT => self.made,
            PossibleJobStates::SCHEDULED => PossibleJobStates::PENDING,
            PossibleJobStates::BLOCKED => PossibleJobStates::PENDING
                .or(PossibleJobStates::SCHEDULED)
                .or(PossibleJobStates::FAILED),
            PossibleJobStates::PENDING => PossibleJobStates::NONE,
            PossibleJobStates::CLAIMED => PossibleJobStates::RUNNING.or(self.unleased),
            PossibleJobStates::RUNNING => self.unleased,
            _ => self.put_back,
        };
        next.or(when(
            self.is_called_off,
            PossibleJobStates::UNFINISHED,
            PossibleJobStates::CANCELLED,
        ))
        .or(when(
            self.does_expire,
            PossibleJobStates::WAITING,
            PossibleJobStates::EXPIRED,
        ))
    }

    /// All states that are reachable from these.
    pub(super) fn after(self, from: PossibleJobStates) -> PossibleJobStates {
        let mut all = from;
        loop {
            let next = all.places().fold(all, |next, place| next.or(self.step(place)));
            if next == all {
                return all;
            }
            all = next;
        }
    }

    /// All states from which one of these is reachable.
    pub(super) fn before(self, to: PossibleJobStates) -> PossibleJobStates {
        let mut all = to;
        loop {
            let leads_there = |place: &usize| self.step(*place).may_be(all);
            let next = (0..STATES)
                .filter(leads_there)
                .fold(all, |next, place| next.or(PossibleJobStates(1 << place)));
            if next == all {
                return all;
            }
            all = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_may_be_over_and_what_is_ready_stays_so() {
        let due = UnobservedChanges::NOTHING.after(PossibleJobStates::SCHEDULED);
        assert!(
            due.may_be(PossibleJobStates::PENDING) && !due.may_be(PossibleJobStates::CANCELLED)
        );
        assert_eq!(
            UnobservedChanges::NOTHING
                .before(PossibleJobStates::PENDING)
                .and(PossibleJobStates::LEASED),
            PossibleJobStates::NONE
        );
        assert!(
            UnobservedChanges::NOTHING
                .before(PossibleJobStates::PENDING)
                .is(PossibleJobStates::WAITING)
        );
    }

    #[test]
    fn a_lease_ends_as_the_log_says() {
        let expired = UnobservedChanges {
            unleased: PossibleJobStates::PENDING.or(PossibleJobStates::FAILED),
            ..UnobservedChanges::NOTHING
        };
        assert!(expired.after(PossibleJobStates::CLAIMED).may_be(PossibleJobStates::PENDING));
        assert!(!expired.after(PossibleJobStates::CLAIMED).may_be(PossibleJobStates::COMPLETED));
        assert!(
            UnobservedChanges::NOTHING
                .after(PossibleJobStates::CLAIMED)
                .is(PossibleJobStates::LEASED),
            "it lasts"
        );
    }

    #[test]
    fn names_are_those_of_the_wire() {
        assert_eq!(PossibleJobStates::named("pending"), Some(PossibleJobStates::PENDING));
        assert_eq!(PossibleJobStates::named("expired"), Some(PossibleJobStates::EXPIRED));
        assert_eq!(PossibleJobStates::named("absent"), None);
    }
}
