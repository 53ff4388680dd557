//! Tests one bug after another, and prints the results.

use std::{
    collections::BTreeMap,
    path::Path,
    time::{Duration, Instant},
};

use super::{
    MutantsArgs,
    attempt::{RunResult, attempt},
    list::{BugLocation, MUTANTS, Mutant},
};
use crate::{
    cluster::ServerBinary,
    exit::{self, RunError},
    setup::{print_progress, print_stdout},
    table::Table,
};

/// Whether this tree has the bugs. `sim/planted/copy.sh` makes a copy with them.
const IS_PLANTED: bool = false;

/// The exit code: valid when each was caught, and its seed is valid without it.
pub(crate) fn mutants(arguments: &MutantsArgs) -> Result<u8, RunError> {
    let chosen = chosen(arguments)?;
    if !IS_PLANTED {
        let how = "this tree has no planted bugs: sim/planted/copy.sh makes a copy that does";
        return Err(RunError::Unable(how.to_owned()));
    }
    let test_build = ServerBinary::test_build(arguments.test_build.as_deref())?;
    let share = arguments.budget / u32::try_from(chosen.len()).expect("they are few");
    let columns = ["mutant", "planted", "caught by", "seed", "seconds", "the seed without it"];
    let (mut table, mut code) = (Table::of(&columns), exit::VALID);
    let mut controls = BaselineResults::new();
    for mutant in chosen {
        let row = MutantResult::of(mutant, arguments.seed, share, &test_build, &mut controls)?;
        print_progress(&format!(
            "{}: {} (seed {}, {} s)",
            mutant.name,
            row.by(),
            row.seed,
            row.took.as_secs()
        ));
        code = worse(code, row.code());
        table.row(vec![
            mutant.name.to_owned(),
            mutant.planted.to_owned(),
            row.by(),
            row.seed.to_string(),
            row.took.as_secs().to_string(),
            row.without(),
        ]);
    }
    print_stdout(&table.to_string());
    Ok(code)
}

/// Violated outranks unknown, and that outranks valid.
fn worse(one: u8, other: u8) -> u8 {
    let by_weight = [exit::VIOLATED, exit::UNKNOWN];
    by_weight.into_iter().find(|code| [one, other].contains(code)).unwrap_or(exit::VALID)
}

fn chosen(arguments: &MutantsArgs) -> Result<Vec<&'static Mutant>, RunError> {
    let is_known = |name: &&String| MUTANTS.iter().any(|mutant| mutant.name == name.as_str());
    if let Some(name) = arguments.only.iter().find(|name| !is_known(name)) {
        return Err(RunError::Unable(format!("unknown bug {name}")));
    }
    let is_chosen = |mutant: &&Mutant| match &arguments.only[..] {
        [] => true,
        only => only.iter().any(|name| name == mutant.name),
    };
    Ok(MUTANTS.iter().filter(is_chosen).collect())
}

/// The results of runs without a bug, by faults, workload, flags, length and seed. Several bugs may share one.
type BaselineResults =
    BTreeMap<(&'static str, &'static str, &'static [&'static str], u32, u64), RunResult>;

/// The result for one bug.
struct MutantResult {
    /// The run that caught it, if any.
    caught: Option<RunResult>,
    /// The last seed that was tried.
    seed: u64,
    took: Duration,
    /// The run of the same seed without the bug.
    control: Option<RunResult>,
}

impl MutantResult {
    /// Tries seeds until one catches it, or its share of the time is over.
    fn of(
        mutant: &Mutant,
        first: u64,
        share: Duration,
        test_build: &Path,
        controls: &mut BaselineResults,
    ) -> Result<Self, RunError> {
        let begun = Instant::now();
        let expected = i32::from(match mutant.host {
            BugLocation::Server => exit::VIOLATED,
            BugLocation::Harness => exit::UNKNOWN,
        });
        let mut seed = first;
        loop {
            let ended = attempt(mutant, true, seed, test_build)?;
            let took = begun.elapsed();
            if ended.code == Some(expected) {
                let run =
                    (mutant.faults, mutant.workload, mutant.serve_flags, mutant.seconds, seed);
                let control = match controls.get(&run) {
                    Some(control) => control.clone(),
                    None => attempt(mutant, false, seed, test_build)?,
                };
                controls.insert(run, control.clone());
                return Ok(Self { caught: Some(ended), seed, took, control: Some(control) });
            }
            if ended.code == Some(i32::from(exit::BAD_ARGUMENTS)) {
                return Err(RunError::Unable(ended.why));
            }
            if took >= share {
                return Ok(Self { caught: None, seed, took, control: None });
            }
            seed += 1;
        }
    }

    fn by(&self) -> String {
        self.caught.as_ref().map_or_else(|| "nothing".to_owned(), |ended| ended.why.clone())
    }

    fn without(&self) -> String {
        match &self.control {
            None => "–".to_owned(),
            Some(RunResult { code: Some(0), .. }) => "valid".to_owned(),
            Some(RunResult { code, why }) if *code == Some(i32::from(exit::UNKNOWN)) => why.clone(),
            Some(RunResult { why, .. }) => format!("violated: {why}"),
        }
    }

    /// Violated when it was not caught, or when its seed is violated anyway: then nothing shows what caught it.
    /// Unknown when its seed proves nothing without it.
    fn code(&self) -> u8 {
        match self.control.as_ref().and_then(|ended| ended.code) {
            Some(0) => exit::VALID,
            Some(code) if code == i32::from(exit::UNKNOWN) => exit::UNKNOWN,
            _ => exit::VIOLATED,
        }
    }
}
