//! Checks invariants 1 to 9, S9, S28 and S32 to S38 of `docs/guarantees.md` for every pair of features.
//!
//! The test sees only commands, their outcomes and public reads. Unlike `crates/state/tests/queue_model`, it doesn't restate the rules: it
//! knows what users expect. `QUEUE_INVARIANTS_ROUNDS` sets the number of histories per pair.

#![expect(clippy::print_stdout, reason = "the tests print their coverage")]
#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod calls;
mod expectations;
mod features;
mod history;
mod limit_changes;
mod run;
mod throttle;

use std::collections::{BTreeMap, BTreeSet};

use expectations::Invariant;
use history::{End, JobAction, JobOption, Queue, Scenario, Step};
use run::run;

const ROUNDS: usize = 44;
/// In how many histories each pair must take effect.
const HITS_MIN: usize = 20;

fn rounds() -> usize {
    std::env::var("QUEUE_INVARIANTS_ROUNDS").map_or(ROUNDS, |text| text.parse().unwrap())
}

fn histories(rounds: usize) -> impl Iterator<Item = (u64, Vec<Step>)> {
    let mut pairs = features::pairs().repeat(rounds);
    // Few jobs both expire and are purged.
    pairs.extend([(features::Feature::Expiry, features::Feature::Purge)].repeat(10 * rounds));
    (0..).zip(pairs).map(|(seed, pair)| (seed, history::generate(seed, pair)))
}

/// Shrinks a history that breaks an invariant. Returns its description.
fn counterexample(version: u32, invariant: Invariant, seed: u64, steps: &[Step]) -> String {
    let steps = history::shrink(steps.to_vec(), |steps| {
        run(version, steps).violations.contains_key(&invariant)
    });
    let what = &run(version, &steps).violations[&invariant];
    format!("{invariant:?}, seed {seed}: {what}\n   {steps:?}")
}

#[test]
#[ignore = "slow"]
fn every_pair_of_features_keeps_the_invariants() {
    let (mut hits, mut broken) = (BTreeMap::new(), Vec::new());
    for (seed, steps) in histories(rounds()) {
        let report = run(state::VERSION, &steps);
        broken.extend(
            report
                .violations
                .into_keys()
                .map(|invariant| counterexample(state::VERSION, invariant, seed, &steps)),
        );
        if broken.len() >= 10 {
            break;
        }
        for pair in report.pairs {
            *hits.entry(pair).or_insert(0) += 1;
        }
    }
    assert!(broken.is_empty(), "\n{}", broken.join("\n"));

    let mut counted: Vec<_> = features::pairs()
        .into_iter()
        .map(|pair| (hits.get(&pair).copied().unwrap_or(0), pair))
        .collect();
    counted.sort_unstable();
    println!(
        "{} pairs, {} impossible. The rarest: {:?}",
        counted.len(),
        features::IMPOSSIBLE.len(),
        &counted[..3]
    );
    counted.retain(|(hits, pair)| {
        if features::IMPOSSIBLE.iter().any(|(entry, _)| entry == pair) {
            *hits > 0
        } else {
            *hits < HITS_MIN
        }
    });
    assert!(counted.is_empty(), "too rare, or wrongly listed as impossible: {counted:?}");
}

/// Shows that checks 1 to 9 can fail. With `--nocapture`, prints the first violation of each invariant.
#[test]
#[ignore = "slow"]
fn log_version_6_breaks_every_invariant() {
    let mut found: BTreeMap<Invariant, String> = BTreeMap::new();
    let invariants = Invariant::AcknowledgedIsFinal as usize;
    for (seed, steps) in histories(rounds()) {
        for (invariant, what) in run(6, &steps).violations {
            found.entry(invariant).or_insert_with(|| format!("seed {seed}: {what}"));
        }
        found.retain(|invariant, _| *invariant <= Invariant::AcknowledgedIsFinal);
        if found.len() >= invariants {
            break;
        }
    }
    for (invariant, violation) in &found {
        println!("{invariant:?}, {violation}");
    }
    assert_eq!(found.len(), invariants, "only {:?} are broken", found.keys());
}

/// A scenario has met a feature if that took effect in a history which log version 7 gets wrong.
#[test]
#[ignore = "slow"]
fn every_scenario_keeps_the_invariants_with_every_feature() {
    for scenario in Scenario::ALL {
        let mut unmet: BTreeSet<_> = features::ALL.iter().copied().collect();
        for (seed, steps) in histories(rounds().div_ceil(ROUNDS)) {
            let steps = scenario.insert(seed, steps);
            let report = run(state::VERSION, &steps);
            if let Some(invariant) = report.violations.into_keys().next() {
                panic!("{scenario:?}: {}", counterexample(state::VERSION, invariant, seed, &steps));
            }
            let met: BTreeSet<_> = report.pairs.into_iter().flat_map(<[_; 2]>::from).collect();
            if !unmet.is_disjoint(&met)
                && run(7, &steps)
                    .violations
                    .into_keys()
                    .any(|invariant| invariant != Invariant::DelaysHold)
            {
                unmet.retain(|feature| !met.contains(feature));
            }
        }
        assert!(unmet.is_empty(), "{scenario:?} has never met {unmet:?}");
    }
}

/// Asserts that a history breaks only this invariant on log version 7, and none on the newest version.
#[track_caller]
fn assert_fixed_by_version_8(invariant: Invariant, steps: &[Step]) {
    assert_eq!(run(7, steps).violations.into_keys().collect::<Vec<_>>(), [invariant], "{steps:?}");
    assert_eq!(run(state::VERSION, steps).violations, BTreeMap::new(), "{steps:?}");
}

#[test]
fn a_retry_keeps_the_delay_however_the_job_ended() {
    let (delay, retry) = (JobOption::Delay(2000), |job| Step::OnJob(job, JobAction::Retry));
    let add = |options: &[JobOption]| Step::Add(Queue::A, options.to_vec());
    let child = || add(&[delay, JobOption::After(0)]);
    let (claim, give_up) = (|| Step::Run(Queue::A), || Step::End(0, End::FailForGood));
    for steps in [
        vec![add(&[delay]), Step::Purge(Queue::A), Step::Restore, retry(0)],
        vec![add(&[delay]), Step::OnJob(0, JobAction::Cancel), retry(0)],
        vec![add(&[delay, JobOption::ExpiresIn(400)]), Step::Wait(500), retry(0)],
        vec![add(&[]), child(), claim(), give_up(), retry(1), Step::Restore, retry(0)],
        vec![add(&[]), claim(), give_up(), child(), retry(0), retry(1)],
    ] {
        assert_fixed_by_version_8(Invariant::DelaysHold, &steps);
    }
}

#[test]
fn no_move_deadlocks_a_group() {
    for (job, queue) in [(0, Queue::A), (1, Queue::B)] {
        let moved = Step::OnJob(job, JobAction::Move(queue));
        assert_fixed_by_version_8(Invariant::GroupsNeverDeadlock, &[Step::AddCrossed, moved]);
    }
}

#[test]
fn no_move_lets_a_retried_job_run_before_its_dependency() {
    for (job, queue) in [(0, Queue::A), (1, Queue::B)] {
        let steps = [
            Step::AddCrossed,
            Step::OnJob(1, JobAction::Cancel),
            Step::OnJob(job, JobAction::Move(queue)),
            Step::OnJob(1, JobAction::Retry),
        ];
        assert_fixed_by_version_8(Invariant::DependenciesComeFirst, &steps);
    }
}
