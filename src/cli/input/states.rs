//! Reads the states of jobs on the command line.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use quorate_client::is_terminal;
use state::JobState;
use wire::ChildState;

const STATES: [JobState; 9] = [
    JobState::Scheduled,
    JobState::Blocked,
    JobState::Pending,
    JobState::Claimed,
    JobState::Running,
    JobState::Completed,
    JobState::Failed,
    JobState::Cancelled,
    JobState::Expired,
];

/// A state, or `None` for the word `any`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StateOrAny(Option<JobState>);

/// Returns the states that were named; `None` if `any` is among them.
pub(crate) fn named(states: &[StateOrAny]) -> Option<Vec<JobState>> {
    states.iter().map(|state| state.0).collect()
}

/// Accepts the states that fit, and the word `any`.
pub(crate) fn or_any(fits: fn(JobState) -> bool) -> impl TypedValueParser<Value = StateOrAny> {
    let names = STATES.into_iter().filter(move |state| fits(*state)).map(JobState::as_str);
    let state = |name: String| StateOrAny(STATES.into_iter().find(|state| state.as_str() == name));
    PossibleValuesParser::new(names.chain(["any"])).map(state)
}

/// Accepts every state.
pub(crate) fn any() -> impl TypedValueParser<Value = JobState> {
    one_of(|_| true)
}

/// Accepts the states of finished jobs.
pub(crate) fn terminal() -> impl TypedValueParser<Value = JobState> {
    one_of(is_terminal)
}

/// Accepts the states of jobs that a retry may apply to.
pub(crate) fn retriable() -> impl TypedValueParser<Value = JobState> {
    one_of(|state| is_terminal(state) || state == JobState::Blocked)
}

/// Accepts the states of unfinished jobs.
pub(crate) fn unfinished() -> impl TypedValueParser<Value = JobState> {
    one_of(|state| !is_terminal(state))
}

/// Accepts the states of a set's children.
pub(crate) fn child_state() -> impl TypedValueParser<Value = ChildState> {
    let state = |name: String| ChildState::ALL.into_iter().find(|state| state.as_str() == name);
    PossibleValuesParser::new(ChildState::ALL.map(ChildState::as_str))
        .map(move |name| state(name).expect("it is one of the names"))
}

fn one_of(fits: fn(JobState) -> bool) -> impl TypedValueParser<Value = JobState> {
    let names = STATES.into_iter().filter(move |state| fits(*state)).map(JobState::as_str);
    let state = |name: String| STATES.into_iter().find(|state| state.as_str() == name);
    PossibleValuesParser::new(names).map(move |name| state(name).expect("it is one of the names"))
}
