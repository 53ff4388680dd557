//! The linearizability search: Wing & Gong's algorithm, with Lowe's memoization of visited states.
//!
//! Calls and responses form a list, in the order of the history. Any call before the first response may come next in
//! the linearization: it is removed from the list with its response, and the search restarts at the front. If the
//! search reaches a response whose call is still in the list, it backtracks. An indeterminate call has no response: it
//! may be linearized at any time, or never.

use std::collections::HashSet;

use super::job::{Call, JobState};

/// The search stops after this many states.
const STATES_MAX: usize = 200_000;

/// The result of the search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchResult {
    /// There is one.
    Found,
    /// There is no order. `blocked` is the index of the call whose response stopped the longest attempt.
    None { blocked: usize },
    /// The search gave up after too many states.
    Unknown,
}

/// An entry of the list.
#[derive(Debug, Clone, Copy)]
struct ListEntry {
    call: usize,
    is_answer: bool,
    before: usize,
    after: usize,
}

/// A doubly linked list, so that removed entries can be restored. Entry 0 is its head.
struct EventList(Vec<ListEntry>);

const HEAD: usize = 0;

impl EventList {
    fn of(calls: &[Call]) -> Self {
        let mut places: Vec<(u64, usize, bool)> = calls
            .iter()
            .enumerate()
            .flat_map(|(call, Call { invoked, answered, .. })| {
                let response = answered.map(|place| (place, call, true));
                [Some((*invoked, call, false)), response].into_iter().flatten()
            })
            .collect();
        places.sort_unstable_by_key(|(place, call, is_answer)| (*place, *is_answer, *call));
        let last = places.len();
        let head =
            ListEntry { call: usize::MAX, is_answer: false, before: last, after: 1 % (last + 1) };
        let entries =
            places.into_iter().zip(1..).map(|((_, call, is_answer), at): (_, usize)| ListEntry {
                call,
                is_answer,
                before: at - 1,
                after: if at == last { HEAD } else { at + 1 },
            });
        Self(std::iter::once(head).chain(entries).collect())
    }

    /// The position of each call's response; `HEAD` if there is none.
    fn answers(&self, calls: usize) -> Vec<usize> {
        let mut responses = vec![HEAD; calls];
        for (at, entry) in self.0.iter().enumerate().skip(1).filter(|(_, entry)| entry.is_answer) {
            responses[entry.call] = at;
        }
        responses
    }

    fn take_out(&mut self, at: usize) {
        let ListEntry { before, after, .. } = self.0[at];
        self.0[before].after = after;
        self.0[after].before = before;
    }

    fn put_back(&mut self, at: usize) {
        let ListEntry { before, after, .. } = self.0[at];
        self.0[before].after = at;
        self.0[after].before = at;
    }
}

/// The set of calls that are already linearized.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct LinearizedSet(Box<[u64]>);

impl LinearizedSet {
    fn none_of(calls: usize) -> Self {
        Self(vec![0; calls.div_ceil(64)].into())
    }

    fn flip(&mut self, call: usize) {
        self.0[call / 64] ^= 1 << (call % 64);
    }
}

/// Looks for an order of the calls on one job.
pub(crate) fn search(calls: &[Call]) -> SearchResult {
    let mut list = EventList::of(calls);
    let responses = list.answers(calls.len());
    let mut left = responses.iter().filter(|at| **at != HEAD).count();
    let (mut job, mut ordered) = (JobState::new(), LinearizedSet::none_of(calls.len()));
    let mut seen = HashSet::new();
    let mut choices: Vec<(usize, JobState)> = vec![];
    let (mut most, mut blocked) = (0, 0);
    let mut at = list.0[HEAD].after;
    while left > 0 {
        let ListEntry { call, is_answer, after, .. } = list.0[at];
        if is_answer {
            if choices.len() >= most {
                (most, blocked) = (choices.len(), call);
            }
            let Some((chosen, before)) = choices.pop() else {
                return SearchResult::None { blocked };
            };
            let call = list.0[chosen].call;
            if responses[call] != HEAD {
                list.put_back(responses[call]);
                left += 1;
            }
            list.put_back(chosen);
            ordered.flip(call);
            job = before;
            at = list.0[chosen].after;
            continue;
        }
        let next = job.after(&calls[call]);
        ordered.flip(call);
        if let Some(next) = next
            && seen.insert((ordered.clone(), next))
        {
            if seen.len() > STATES_MAX {
                return SearchResult::Unknown;
            }
            choices.push((at, job));
            job = next;
            list.take_out(at);
            if responses[call] != HEAD {
                list.take_out(responses[call]);
                left -= 1;
            }
            at = list.0[HEAD].after;
        } else {
            ordered.flip(call);
            at = after;
        }
    }
    SearchResult::Found
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::linear::job::Effect;

    const fn call(effect: Effect, invoked: u64, answered: u64) -> Call {
        Call { effect, invoked, answered: Some(answered), until: answered }
    }

    const fn unknown(effect: Effect, invoked: u64) -> Call {
        Call { effect, invoked, answered: None, until: u64::MAX }
    }

    const fn claim(token: u64) -> Effect {
        Effect::Claim { token, not_before: 1_000 }
    }

    #[test]
    fn nothing_is_in_order() {
        assert_eq!(search(&[]), SearchResult::Found);
        assert_eq!(search(&[unknown(Effect::Create, 1)]), SearchResult::Found);
    }

    #[test]
    fn calls_that_overlap_may_stand_either_way() {
        let calls =
            [call(Effect::FindFree, 1, 4), call(Effect::Create, 2, 3), call(claim(5), 5, 6)];
        assert_eq!(search(&calls), SearchResult::Found);
        let one_after_the_other =
            [call(Effect::FindFree, 1, 2), call(Effect::Create, 3, 4), call(claim(5), 5, 6)];
        assert_eq!(search(&one_after_the_other), SearchResult::None { blocked: 0 });
    }

    #[test]
    fn two_that_both_hold_it_stand_in_no_order() {
        let calls = [
            call(Effect::Create, 1, 2),
            call(claim(5), 3, 6),
            call(claim(8), 4, 7),
            call(Effect::Complete { token: 8 }, 8, 9),
        ];
        assert!(matches!(search(&calls), SearchResult::None { .. }));
        let given_back = [&calls[..], &[call(Effect::Free { token: 5 }, 4, 7)]].concat();
        assert_eq!(search(&given_back), SearchResult::Found);
    }

    #[test]
    fn an_indeterminate_call_explains_what_it_can() {
        let seen = [
            call(Effect::Create, 1, 2),
            call(claim(5), 3, 4),
            call(Effect::FindCompleted { token: 5 }, 7, 8),
        ];
        assert_eq!(search(&seen), SearchResult::None { blocked: 2 });
        let tried = [&seen[..], &[unknown(Effect::Complete { token: 5 }, 6)]].concat();
        assert_eq!(search(&tried), SearchResult::Found);
        let too_late = [&seen[..], &[unknown(Effect::Complete { token: 5 }, 9)]].concat();
        assert_eq!(search(&too_late), SearchResult::None { blocked: 2 });
    }

    #[test]
    fn what_had_to_be_tried_too_often_is_unknown() {
        // Each may have been first, and none explains the last response.
        let mut calls: Vec<Call> = (0..40)
            .map(|token| unknown(Effect::Claim { token: token + 1, not_before: 0 }, 2 * token + 1))
            .collect();
        calls.push(unknown(Effect::Create, 100));
        calls.push(call(Effect::FindCancelled, 101, 102));
        assert_eq!(search(&calls), SearchResult::Unknown);
    }

    /// Tries every order there is.
    fn by_trying_all(job: JobState, left: &[Call]) -> bool {
        if left.iter().all(|call| call.answered.is_none()) {
            return true;
        }
        let first_answer = left.iter().filter_map(|call| call.answered).min().unwrap_or(u64::MAX);
        (0..left.len()).any(|place| {
            let next = &left[place];
            let mut rest = left.to_vec();
            rest.remove(place);
            next.invoked < first_answer
                && job.after(next).is_some_and(|after| by_trying_all(after, &rest))
        })
    }

    fn any_effect() -> impl Strategy<Value = Effect> {
        let token = 1_u64..4;
        prop_oneof![
            Just(Effect::Create),
            Just(Effect::FindFree),
            Just(Effect::CreateOrFind),
            Just(Effect::CancelOrFind),
            token.clone().prop_map(|token| Effect::CompleteOrFind { token }),
            (token.clone(), 0_u64..40)
                .prop_map(|(token, not_before)| Effect::Claim { token, not_before }),
            (token.clone(), 0_u64..40)
                .prop_map(|(token, not_before)| Effect::Hold { token, not_before }),
            token.clone().prop_map(|token| Effect::Complete { token }),
            token.clone().prop_map(|token| Effect::FindCompleted { token }),
            token.clone().prop_map(|token| Effect::Free { token }),
            Just(Effect::Cancel),
            Just(Effect::FindCancelled),
            Just(Effect::Retry),
            Just(Effect::RetryUnlessCompleted),
            token.prop_map(|token| Effect::FindStale { token }),
        ]
    }

    /// Calls whose positions differ, as those of a history do.
    fn any_calls() -> impl Strategy<Value = Vec<Call>> {
        prop::collection::vec((any_effect(), 0_u64..12, 1_u64..8, prop::bool::weighted(0.2)), 1..7)
            .prop_map(|drawn| {
                let call = |(number, (effect, from, lasts, is_unknown)): (
                    u64,
                    (Effect, u64, u64, bool),
                )| {
                    let (invoked, answered) =
                        (from * 16 + number, (from + lasts) * 16 + number + 8);
                    let until = if is_unknown { u64::MAX } else { answered / 8 };
                    Call { effect, invoked, answered: (!is_unknown).then_some(answered), until }
                };
                (0..).zip(drawn).map(call).collect()
            })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        #[ignore = "slow"]
        fn it_finds_an_order_exactly_when_there_is_one(calls in any_calls()) {
            let found = search(&calls) == SearchResult::Found;
            prop_assert_eq!(found, by_trying_all(JobState::new(), &calls));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        #[test]
        #[ignore = "nightly"]
        fn it_agrees_with_an_exhaustive_search_on_many_histories(calls in any_calls()) {
            let found = search(&calls) == SearchResult::Found;
            prop_assert_eq!(found, by_trying_all(JobState::new(), &calls));
        }
    }
}
