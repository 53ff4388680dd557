//! The rules of the queue against a model of them, over more than a million random commands: after
//! every entry both gave the same replies, are at the same revision, count the same, and show the
//! same of every job. At random points the state is frozen, restored and goes on from there.
//!
//! A failure prints its seed and the shortest run that a search found to fail as well.
//!
//! `mutants.sh` beside this file tests these tests: it breaks the rules one place at a time and shows
//! which breaks neither they nor the rules' own tests notice. It has been run on only a small part of the rules.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod commands;
mod comparison;
mod coverage;
mod golden;
mod large;
mod many_shares;
mod model;
mod planted;
mod preconditions;

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
};

use bytes::Bytes;
use commands::{Generator, Profile};
use coverage::Tally;
use mimalloc::MiMalloc;
use model::Model;
use state::{ApplyResult, Capacity, Command, Entry, Rev, State, StoredPayload, invariants};

/// The server's allocator: every comparison builds views and drops them.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// One step of a run.
#[derive(Debug, Clone)]
struct Step {
    entry: Entry,
    /// Whether the state is frozen and restored after the entry.
    restores: bool,
    /// Whether the jobs are counted one by one.
    counts: bool,
    /// What is asked of both beyond what is always compared.
    look: u64,
}

/// The rules and the model side by side.
struct Pair {
    state: State,
    model: Model,
    /// The payloads that the state doesn't keep itself.
    stored: Stored,
    /// In some runs, a replica that is never restored.
    twin: Option<State>,
}

/// The owner of a state, which keeps its long payloads.
#[derive(Default)]
pub(crate) struct Stored(BTreeMap<Rev, Bytes>);

impl Stored {
    /// The bytes of a payload, if they are what the state expects.
    pub(crate) fn get(&self, payload: &StoredPayload) -> Result<&Bytes, String> {
        let bytes = self.0.get(&payload.rev).filter(|bytes| payload.is_of(bytes));
        bytes.ok_or_else(|| format!("the state never handed over {payload:?}"))
    }
}

const ENTRIES_PER_SEED: usize = 260;
const SEEDS: u64 = 300;
/// The environment variable that sets how many seeds of each version the sample has. With it, a failure isn't shrunk.
const SEEDS_VARIABLE: &str = "QUORATE_MODEL_SEEDS";
/// The released log versions, and the newest. Versions 2 and 3 were in no release.
const VERSIONS: [u32; 8] = [1, 4, 5, 6, 7, 8, 9, 10];

/// The seeds of a version's full run. Versions 4, 5 and 8 to 10 have more rules that apply only rarely.
fn seeds_of(version: u32) -> Range<u64> {
    let (first, count) = match version {
        1 => (0, SEEDS),
        4 => (6_000, 3 * SEEDS),
        5 => (11_000, 3 * SEEDS),
        6 => (16_000, 4 * SEEDS / 5),
        7 => (21_000, 4 * SEEDS / 5),
        8 => (26_000, 9 * SEEDS / 5),
        9 => (31_000, 11 * SEEDS / 5),
        10 => (36_000, 18 * SEEDS / 5),
        _ => panic!("choose seeds for version {version}"),
    };
    first..first + count
}

/// Runs all seeds of a version, and checks that they covered every rule.
fn run_in_full(version: u32) {
    let (commands, tally) = run_seeds(seeds_of(version), version, true);
    assert!(commands > 500_000, "{commands} commands are too few");
    coverage::assert_has_seen_everything(&tally, version);
}

/// Runs seeds on all cores. Returns the number of commands, and what they covered.
fn run_seeds(seeds: Range<u64>, version: u32, shortens: bool) -> (usize, Tally) {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let (mut commands, mut tally) = (0, Tally::new());
    thread::scope(|scope| {
        let run = |thread| {
            let seeds = seeds.clone().skip(thread).step_by(threads);
            scope.spawn(move || run_each(seeds, version, shortens))
        };
        let running: Vec<_> = (0..threads).map(run).collect();
        for running in running {
            let (some, seen) = running.join().expect("the rules agree with the model");
            commands += some;
            for (what, count) in seen {
                *tally.entry(what).or_default() += count;
            }
        }
    });
    (commands, tally)
}

/// How many commands that took, and what they have seen.
fn run_each(seeds: impl Iterator<Item = u64>, version: u32, shortens: bool) -> (usize, Tally) {
    let (mut commands, mut tally) = (0, Tally::new());
    for seed in seeds {
        let profile = Profile { version, has_tokens: version >= 5, ..Profile::from_seed(seed) };
        let mut steps: Vec<Step> = Vec::new();
        let run = || generate_and_run(seed, profile, &mut steps, &mut tally);
        let outcome = catch_unwind(AssertUnwindSafe(run));
        if let Err(mismatch) = outcome.unwrap_or_else(|_| Err("a panic, see above".to_owned())) {
            // Shrinking can outlast the timeout, which would lose captured output.
            drop(writeln!(io::stderr(), "seed {seed}: {mismatch}"));
            let shortest = if shortens { shrink(profile, steps) } else { Vec::new() };
            let again = replay(profile, &shortest);
            panic!("seed {seed}: {mismatch}\nshortest: {shortest:#?}\nwhich says: {again:?}");
        }
        commands += steps.iter().map(|step| step.entry.commands.len()).sum::<usize>();
    }
    (commands, tally)
}

fn generate_and_run(
    seed: u64,
    profile: Profile,
    steps: &mut Vec<Step>,
    tally: &mut Tally,
) -> Result<(), String> {
    let mut generator = Generator::new(seed, profile);
    let mut pair = Pair::new(profile);
    for number in 0..ENTRIES_PER_SEED {
        let step = Step {
            entry: generator.entry(),
            restores: generator.restores(),
            counts: number % 40 == 7,
            look: generator.look(),
        };
        steps.push(step.clone());
        let applied = pair.take(&step)?;
        generator.learn(&applied);
        generator.learn_sets(&pair.state);
        coverage::count(tally, &step.entry, &applied);
        let remembers_all = |job: &model::Job| job.attempts.len() == 32;
        if pair.model.jobs.iter().any(remembers_all) {
            *tally.entry("full memory of attempts".into()).or_default() += 1;
        }
    }
    for (what, count) in &pair.model.encounters {
        *tally.entry((*what).to_owned()).or_default() += count;
    }
    Ok(())
}

fn replay(profile: Profile, steps: &[Step]) -> Result<(), String> {
    let run = || {
        let mut pair = Pair::new(profile);
        steps.iter().try_for_each(|step| pair.take(step).map(drop))
    };
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err("a panic".to_owned()))
}

/// Leaves out whatever the failure does not need: entries in ever smaller pieces, then commands.
fn shrink(profile: Profile, mut steps: Vec<Step>) -> Vec<Step> {
    // Without its switches, a run would fail for another reason.
    let switches = |steps: &[Step]| {
        steps
            .iter()
            .flat_map(|step| &step.entry.commands)
            .filter(|command| matches!(command, Command::SwitchVersion(_)))
            .count()
    };
    let all = switches(&steps);
    let fails = |fewer: &[Step]| switches(fewer) == all && replay(profile, fewer).is_err();
    let mut piece = steps.len().div_ceil(2);
    while piece > 0 {
        let mut at = 0;
        while at < steps.len() {
            let mut fewer = steps.clone();
            fewer.drain(at..(at + piece).min(steps.len()));
            if fails(&fewer) {
                steps = fewer;
            } else {
                at += piece;
            }
        }
        piece /= 2;
    }
    for at in 0..steps.len() {
        for command in (0..steps[at].entry.commands.len()).rev() {
            let mut fewer = steps.clone();
            fewer[at].entry.commands.remove(command);
            if fails(&fewer) {
                steps = fewer;
            }
        }
    }
    steps
}

impl Pair {
    fn new(profile: Profile) -> Self {
        Self {
            state: State::with_limits(profile.limits),
            model: Model::new(profile.limits),
            stored: Stored::default(),
            twin: profile.has_twin.then(|| State::with_limits(profile.limits)),
        }
    }

    /// Applies an entry to both and compares all that can be seen.
    fn take(&mut self, step: &Step) -> Result<ApplyResult, String> {
        self.foretell(&step.entry)?;
        let applied = self.state.apply(step.entry.clone());
        for (rev, payload) in &applied.to_store.0 {
            if self.stored.0.insert(*rev, payload.clone()).is_some() {
                return Err(format!("two payloads have revision {rev:?}"));
            }
        }
        let expected = self.model.apply(&step.entry);
        for (at, (left, right)) in applied.outcomes.iter().zip(&expected.outcomes).enumerate() {
            same("an answer", left, right)
                .map_err(|mismatch| format!("{mismatch}\nto {:?}", step.entry.commands[at]))?;
        }
        same("the changes", &applied, &expected)?;
        // This takes most of the time, and the traces of a planted bug last for a while.
        if self.model.ignored.is_none() || step.look.is_multiple_of(8) {
            comparison::compare_everything(&self.state, &self.model)?;
        }
        comparison::compare_at_random(&self.state, &self.model, &self.stored, step.look)?;
        if self.model.version >= 6 {
            comparison::compare_why(&self.state, &mut self.model, step.look)?;
        }
        if step.counts || step.restores {
            self.check_snapshot_bytes()?;
        }
        if step.counts {
            comparison::count_the_views(&self.state)?;
            let image = self.state.freeze();
            image.stored_payloads().try_for_each(|payload| self.stored.get(&payload).map(drop))?;
        }
        if let Some(twin) = &mut self.twin {
            twin.apply(step.entry.clone());
            same("the hash of a replica", &twin.hash(), &self.state.hash())?;
        }
        if step.restores {
            self.restore()?;
        }
        Ok(applied)
    }

    /// Whether each claim of an entry to come would be granted something now.
    fn foretell(&self, entry: &Entry) -> Result<(), String> {
        for command in &entry.commands {
            let nothing = Capacity::new();
            let (claim, capacity) = match command {
                Command::Claim(claim) => (claim, &nothing),
                Command::ClaimWithCapacity(with) => (&with.claim, &with.capacity),
                _ => continue,
            };
            let would_grant = (claim, self.state.would_grant_to(claim, capacity));
            let expected = (claim, self.model.would_grant(claim, capacity));
            same("whether a claim is worth an entry", &would_grant, &expected)?;
        }
        Ok(())
    }

    /// The state's bound holds for the records of a snapshot, each with 4 bytes of length.
    fn check_snapshot_bytes(&self) -> Result<(), String> {
        let image = self.state.freeze();
        let lengths = image.records().map(|record| 4 + bincode::serialized_size(&record).unwrap());
        let (written, bound) = (lengths.sum::<u64>(), self.state.snapshot_bytes());
        if written <= bound {
            return Ok(());
        }
        Err(format!("a snapshot has {written} bytes, and its bound is {bound}"))
    }

    fn restore(&mut self) -> Result<(), String> {
        let image = self.state.freeze();
        let records =
            image.records().map(|record| bincode::deserialize(&bincode::serialize(&record)?));
        let restored = State::restore(records).map_err(|error| error.to_string())?;
        same("the restored state", &restored, &self.state)?;
        let sizes =
            |state: &State| (state.weight(), state.snapshot_bytes(), state.reserved_weight());
        same("the sizes after a restore", &sizes(&restored), &sizes(&self.state))?;
        invariants::check(&restored).map_err(|violation| violation.to_string())?;
        if let Some(twin) = &self.twin {
            same("a replica", twin, &self.state)?;
        }
        self.state = restored;
        Ok(())
    }
}

fn same<T: PartialEq + std::fmt::Debug>(what: &str, left: &T, right: &T) -> Result<(), String> {
    if left == right {
        return Ok(());
    }
    Err(format!("{what}: the rules say\n{left:#?}\nand the model says\n{right:#?}"))
}

#[test]
fn rules_agree_with_the_model_on_one_seed_per_version() {
    for version in VERSIONS {
        run_each(seeds_of(version).take(1), version, true);
    }
}

#[test]
#[ignore = "slow"]
fn rules_agree_with_the_model_on_a_sample_of_seeds() {
    assert_eq!(VERSIONS.last(), Some(&state::VERSION));
    let requested = std::env::var(SEEDS_VARIABLE).ok();
    let requested: Option<u64> = requested.map(|text| text.parse().expect("a number of seeds"));
    for version in VERSIONS {
        let Range { start, end } = seeds_of(version);
        let count = requested.unwrap_or((end - start) / 20);
        run_seeds(start..start + count, version, requested.is_none());
    }
}

#[test]
#[ignore = "nightly"]
fn rules_agree_with_the_model_over_random_commands_in_older_versions() {
    VERSIONS.into_iter().filter(|version| *version < state::VERSION).for_each(run_in_full);
}

#[test]
#[ignore = "nightly"]
fn rules_agree_with_the_model_over_random_commands_in_the_newest_version() {
    run_in_full(state::VERSION);
}
