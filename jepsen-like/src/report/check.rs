//! One goal of a run, with the result.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{measure::as_number, verdict::GoalVerdict};

/// A line of a scenario's table.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct GoalCheck {
    pub(crate) what: String,
    /// The result as a number, if it is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<f64>,
    /// The result in words.
    pub(crate) seen: String,
    /// The goal; absent for a mere measurement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) asked: Option<String>,
    pub(crate) verdict: GoalVerdict,
}

impl GoalCheck {
    /// A measurement without a goal.
    pub(crate) fn measurement(
        what: impl Into<String>,
        value: f64,
        seen: impl fmt::Display,
    ) -> Self {
        Self { asked: None, value: Some(value), ..Self::must(what, seen, "", true) }
    }

    /// A count with a limit.
    pub(crate) fn at_most(what: impl Into<String>, count: u64, bound: u64) -> Self {
        let asked = if bound == 0 { "0".to_owned() } else { format!("≤ {bound}") };
        Self::must(what, count, asked, count <= bound).valued(as_number(count))
    }

    /// Evidence for a fault or a load. Without it the result is unknown.
    pub(crate) fn evidence(
        what: impl Into<String>,
        seen: impl fmt::Display,
        asked: impl Into<String>,
        is_there: bool,
    ) -> Self {
        Self::must(what, seen, asked, true).if_tested(is_there)
    }

    /// Any other goal.
    pub(crate) fn must(
        what: impl Into<String>,
        seen: impl fmt::Display,
        asked: impl Into<String>,
        holds: bool,
    ) -> Self {
        let (what, seen, asked) = (what.into(), seen.to_string(), Some(asked.into()));
        Self { what, value: None, seen, asked, verdict: GoalVerdict::when(holds) }
    }

    /// Makes a met goal unknown if it wasn't tested.
    pub(crate) fn if_tested(mut self, is_tested: bool) -> Self {
        if !is_tested {
            self.verdict = self.verdict.max(GoalVerdict::Unknown);
        }
        self
    }

    /// Replaces the result in words.
    pub(crate) fn detail(self, seen: impl fmt::Display) -> Self {
        Self { seen: seen.to_string(), ..self }
    }

    /// Adds the result as a number.
    pub(crate) fn valued(self, value: f64) -> Self {
        Self { value: Some(value), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_met_up_to_itself() {
        assert_eq!(GoalCheck::at_most("elections", 1, 1).verdict, GoalVerdict::Met);
        assert_eq!(GoalCheck::at_most("elections", 2, 1).verdict, GoalVerdict::Missed);
    }

    #[test]
    fn what_was_not_put_to_the_test_is_unknown_unless_it_is_broken() {
        assert_eq!(GoalCheck::evidence("packets", 0, "> 0", false).verdict, GoalVerdict::Unknown);
        let check = |count, is_tested| GoalCheck::at_most("changes", count, 0).if_tested(is_tested);
        assert_eq!(check(0, true).verdict, GoalVerdict::Met);
        assert_eq!(check(0, false).verdict, GoalVerdict::Unknown);
        assert_eq!(check(1, false).verdict, GoalVerdict::Missed);
    }
}
