//! Cross-checks our linearizability checker against Porcupine.
//!
//! `cargo run [-- HISTORIES]` generates small histories (20,000) and gives each to our search
//! (`jepsen-like/src/linear`) and to Porcupine's, with the same model of a job. They must agree on every history;
//! otherwise the first disagreement is printed, and the exit code is 1. The exit code is also 1 if almost none or
//! almost all of the histories are linearizable, because the comparison then proves little.

use std::process::ExitCode;

use porcupine_rs::{Model, Operation, check_operations};

#[path = "../../src/linear/job.rs"]
mod job;
#[path = "../../src/linear/search.rs"]
mod search;

use job::{Call, Effect, JobState};
use search::{SearchResult, search};

/// The model of a job, as Porcupine wants it.
#[derive(Debug, Clone)]
struct JobModel;

impl Model for JobModel {
    type State = JobState;
    type Op = Call;
    type Metadata = ();

    fn init() -> JobState {
        JobState::new()
    }

    fn step(job: &JobState, call: &Call) -> (bool, JobState) {
        job.after(call).map_or((false, *job), |after| (true, after))
    }
}

/// The same calls for Porcupine. One that is indeterminate ends after all others: there it is always right.
fn operations(calls: &[Call]) -> Vec<Operation<JobModel>> {
    let place = |place: u64| i64::try_from(place).expect("a small history");
    let operation = |call: &Call| Operation {
        client_id: None,
        call_time: place(call.invoked),
        return_time: call.answered.map_or(i64::MAX, place),
        op: *call,
        metadata: None,
    };
    calls.iter().map(operation).collect()
}

/// `SplitMix64`.
struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)) % bound
    }

    fn effect(&mut self) -> Effect {
        let (token, not_before) = (1 + self.below(3), self.below(40));
        match self.below(15) {
            0 => Effect::Create,
            1 => Effect::CreateOrFind,
            2 | 3 => Effect::Claim { token, not_before },
            4 => Effect::Hold { token, not_before },
            5 => Effect::Complete { token },
            6 => Effect::CompleteOrFind { token },
            7 => Effect::FindCompleted { token },
            8 => Effect::Free { token },
            9 => Effect::FindFree,
            10 => Effect::Cancel,
            11 => Effect::CancelOrFind,
            12 => Effect::Retry,
            13 => Effect::FindCancelled,
            _ => Effect::FindStale { token },
        }
    }

    /// Up to nine calls whose places differ; the first makes the job.
    fn calls(&mut self) -> Vec<Call> {
        let count = 2 + self.below(8);
        let call = |number: u64| {
            let effect = if number == 0 { Effect::Create } else { self.effect() };
            let (from, lasts) = (self.below(12), 1 + self.below(8));
            let (invoked, answered) = (from * 16 + number, (from + lasts) * 16 + number + 8);
            let is_unknown = self.below(5) == 0;
            let until = if is_unknown { u64::MAX } else { answered / 8 };
            Call { effect, invoked, answered: (!is_unknown).then_some(answered), until }
        };
        (0..count).map(call).collect()
    }
}

fn main() -> ExitCode {
    let histories = std::env::args().nth(1).and_then(|text| text.parse().ok()).unwrap_or(20_000);
    let (mut random, mut with_an_order) = (SeededRng(1), 0_u64);
    for _ in 0..histories {
        let calls = random.calls();
        let ours = search(&calls);
        let porcupine = check_operations(&operations(&calls));
        if (ours == SearchResult::Found) != porcupine {
            eprintln!("ours: {ours:?}, Porcupine's: {porcupine}, of {calls:#?}");
            return ExitCode::FAILURE;
        }
        with_an_order += u64::from(porcupine);
    }
    println!("{histories} histories, {with_an_order} of them with an order: both agree on each");
    let share = with_an_order * 100 / histories.max(1);
    if (5..=95).contains(&share) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
