//! Checks invariants 1 to 9 of `docs/guarantees.md` for every pair of features.
//!
//! The test sees only commands, their outcomes and public reads. Unlike `tests/queue_model`, it doesn't restate the rules: it
//! knows what users expect. `QUEUE_INVARIANTS_ROUNDS` sets the number of histories per pair.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod calls;
mod expectations;
mod features;
mod history;
mod run;

use std::collections::BTreeMap;

use expectations::Invariant;
use history::Step;
use run::run;

const ROUNDS: usize = 40;

fn histories() -> impl Iterator<Item = (u64, Vec<Step>)> {
    let rounds = std::env::var("QUEUE_INVARIANTS_ROUNDS").map_or(ROUNDS, |it| it.parse().unwrap());
    let pairs = features::pairs().repeat(rounds);
    (0..).zip(pairs).map(|(seed, pair)| (seed, history::generate(seed, pair)))
}

/// Shrinks a history that breaks an invariant. Returns its length and its description.
fn counterexample(
    version: u32,
    invariant: Invariant,
    seed: u64,
    steps: &[Step],
) -> (usize, String) {
    let steps = history::shrink(steps.to_vec(), |steps| {
        run(version, steps).violations.contains_key(&invariant)
    });
    let what = &run(version, &steps).violations[&invariant];
    (steps.len(), format!("{}. {invariant:?}, seed {seed}: {what}\n   {steps:?}", invariant as u8))
}

/// Shows that each check can fail. With `--nocapture`, prints the shortest of three histories for each invariant.
#[test]
fn log_version_6_breaks_every_invariant() {
    let mut found: BTreeMap<Invariant, Vec<(usize, String)>> = BTreeMap::new();
    let invariants = Invariant::AcknowledgedIsFinal as usize;
    for (seed, steps) in histories() {
        for invariant in run(6, &steps).violations.into_keys() {
            let examples = found.entry(invariant).or_default();
            if examples.len() < 3 {
                examples.push(counterexample(6, invariant, seed, &steps));
            }
        }
        if found.values().flatten().count() == 3 * invariants {
            break;
        }
    }
    for (_, shortest) in found.values().filter_map(|examples| examples.iter().min()) {
        println!("{shortest}");
    }
    assert_eq!(found.len(), invariants, "only {:?} are broken", found.keys());
}
