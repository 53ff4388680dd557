//! Lower and upper bounds for the number of jobs in each state.

use serde_json::Value;

use super::states::{NAMES, PossibleJobStates, STATES};

/// The bounds for one set of jobs.
#[derive(Debug, Clone, Default)]
pub(super) struct JobCountBounds {
    least: [u64; STATES],
    most: [u64; STATES],
    /// Jobs that there are, whatever their state.
    there_least: u64,
    there_most: u64,
}

impl JobCountBounds {
    pub(super) fn add(&mut self, states: PossibleJobStates) {
        self.change(states, |count| *count += 1);
    }

    pub(super) fn remove(&mut self, states: PossibleJobStates) {
        self.change(states, |count| *count -= 1);
    }

    fn change(&mut self, states: PossibleJobStates, change: fn(&mut u64)) {
        let mut places = states.places();
        if let (Some(only), None) = (places.next(), places.next()) {
            change(&mut self.least[only]);
        }
        states.places().for_each(|place| change(&mut self.most[place]));
        if states.is(PossibleJobStates::THERE) {
            change(&mut self.there_least);
        }
        if states.may_be(PossibleJobStates::THERE) {
            change(&mut self.there_most);
        }
    }

    /// The error in these counts by state, if any: `{"pending": 3, …}`, without zeros.
    pub(super) fn judge(&self, by_state: &Value) -> Option<String> {
        NAMES.iter().zip(1..).find_map(|(name, place)| {
            let said = by_state.get(name).and_then(Value::as_u64).unwrap_or(0);
            judge(said, self.least[place], self.most[place], name)
        })
    }

    /// The error in the total, if any.
    pub(super) fn judge_total(&self, said: u64) -> Option<String> {
        judge(said, self.there_least, self.there_most, "in all")
    }
}

fn judge(said: u64, least: u64, most: u64, what: &str) -> Option<String> {
    let is_right = (least..=most).contains(&said);
    let range = if least == most { least.to_string() } else { format!("{least} to {most}") };
    (!is_right).then(|| format!("{said} {what}, and there were {range}"))
}
