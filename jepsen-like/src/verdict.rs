//! The verdict of a check or a run, and its exit code.

use serde::{Deserialize, Serialize};

use crate::exit;

/// Verdicts from good to bad.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GoalVerdict {
    /// Every goal is met, or there was none.
    Met,
    /// It wasn't tested.
    #[default]
    Unknown,
    /// A goal is missed, or a promise broken.
    Missed,
}

impl GoalVerdict {
    /// `met`, or `missed`.
    pub(crate) const fn when(is_met: bool) -> Self {
        if is_met { Self::Met } else { Self::Missed }
    }

    /// For people.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Met => "met",
            Self::Unknown => "unknown",
            Self::Missed => "missed",
        }
    }

    /// The exit code of the process.
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Met => exit::VALID,
            Self::Unknown => exit::UNKNOWN,
            Self::Missed => exit::VIOLATED,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_outranks_what_is_unknown() {
        assert_eq!(
            [GoalVerdict::Missed, GoalVerdict::Unknown].into_iter().max(),
            Some(GoalVerdict::Missed)
        );
        assert_eq!(
            [GoalVerdict::Unknown, GoalVerdict::Met].into_iter().max(),
            Some(GoalVerdict::Unknown)
        );
        assert_eq!(
            [GoalVerdict::Met, GoalVerdict::Unknown, GoalVerdict::Missed].map(GoalVerdict::code),
            [0, 2, 1]
        );
    }
}
