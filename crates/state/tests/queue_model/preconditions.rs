//! Random runs in which operations expect the version that their caller read some entries ago.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use state::{Command, Precondition, RecordName};

use crate::{
    ENTRIES_PER_SEED, Pair, Step,
    commands::{Generator, Profile},
    planted::Rule,
};

const SEEDS: u64 = 12;

/// Returns the cases that the run has met.
fn run(seed: u64, ignored: Option<Rule>) -> Result<BTreeSet<&'static str>, String> {
    let profile = Profile { version: state::VERSION, has_tokens: true, ..Profile::from_seed(seed) };
    let mut generator = Generator::new(seed, profile);
    let mut pair = Pair::new(profile);
    pair.model.ignored = ignored;
    let mut random = StdRng::seed_from_u64(seed);
    let mut last_reads: BTreeMap<RecordName, Precondition> = BTreeMap::new();

    for _ in 0..ENTRIES_PER_SEED {
        let mut entry = generator.entry();
        let has_preconditions = pair.state.version() >= 10;
        for command in entry.commands.iter_mut().filter(|_| has_preconditions) {
            let Command::Operate(operation) = command else { continue };
            let Some(record) = operation.action.record() else { continue };
            if !last_reads.contains_key(&record) || random.random() {
                last_reads.insert(record.clone(), read(&mut pair, &record));
            }
            *command = Command::OperateIf(Box::new(operation.clone()), last_reads[&record]);
        }

        let restores = generator.restores();
        let step = Step { entry, restores, counts: false, look: generator.look() };
        generator.learn(&pair.take(&step)?);
        generator.learn_sets(&pair.state);
    }
    Ok(pair.model.encounters.into_keys().collect())
}

fn read(pair: &mut Pair, record: &RecordName) -> Precondition {
    let Some(version) = pair.state.version_of(record) else { return Precondition::Absent };
    pair.model.record_version(record, version);
    Precondition::Has(version)
}

#[test]
fn rules_agree_with_the_model_on_preconditions() {
    let run = |seed| run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let met: BTreeSet<_> = (0..SEEDS).flat_map(run).collect();
    let cases = [
        "precondition holds",
        "job has changed",
        "job is gone",
        "queue has changed",
        "schedule has changed",
        "schedule is gone",
    ];
    for case in cases {
        assert!(met.contains(case), "no run has met: {case}");
    }
}

#[test]
fn an_ignored_precondition_is_noticed() {
    assert!((0..SEEDS).any(|seed| run(seed, Some(Rule::PreconditionsHold)).is_err()));
}
