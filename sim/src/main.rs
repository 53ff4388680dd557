//! Three or five real replicas on a simulated network, disk and clock.
//!
//! ```text
//!   seed ──▶ plan of faults ──▶ turmoil: n1 … n5  ──▶ history ──▶ jepsen-like
//!        └─▶ workload of each host ──┘       └──▶ after every step: one leader a term, equal
//!                                                 applied index ⇒ equal hash, nothing goes back
//! ```
//!
//! `--seed N` runs one seed, and prints the verdicts and the command that replays it. `--seeds N` runs N seeds from 1,
//! or from `--from M`, each in its own process, because some libraries keep per-process counters; `--hours H` runs
//! until H hours have been simulated. With `--require-conditions`, the seeds together must meet every condition of
//! `conditions.rs`. `--seed N --shrink` removes from a failing seed every fault that the violation doesn't need, and
//! prints the remaining faults. `--mutants all` plants one bug after the other, and shows which seed and which check
//! catch it. Every decision comes from the seed: two runs of a seed have identical traces (`tests/repeat.rs`). Run it
//! from this directory, because cargo finds the flag in `.cargo/config.toml` only there.
//!
//! `--fault NAME` runs a short scripted scenario instead of a random plan: lost data, diverged replicas or a stall.
//! `scenario.rs` lists the names, and `tests/faults.rs` runs them all.

mod clock;
mod cluster;
mod conditions;
mod datagrams;
mod evicted;
mod host;
mod logs;
mod mutants;
mod net;
mod oracle;
mod recorder;
mod resources;
mod run;
mod scenario;
mod schedule;
mod seeds;
mod texts;
mod view;
mod voters;
mod workload;

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufWriter},
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use jepsen_like::{
    OverallVerdict,
    checker::{CheckerResult, Verdict},
};
use mimalloc::MiMalloc;
use recorder::{Recorder, RecorderError};
use run::Outcome;
use scenario::Scenario;
use seeds::{BatchConfig, RunStats, StopCondition, has_panicked, replay, start};
use serde_json::json;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Every promise was tested and held.
const VALID: u8 = 0;
/// Something was broken.
const VIOLATED: u8 = 1;
/// Nothing was broken, but not everything was tested.
const UNKNOWN: u8 = 2;
/// The command line makes no sense.
const BAD_ARGUMENTS: u8 = 254;
/// The simulation itself failed.
const HARNESS_ERROR: u8 = 255;

const USAGE: &str = "usage: sim --seed N [--without I,J,…] [--trace FILE] | --seed N --shrink \
                     | (--seeds N | --hours H) [--from M] [--require-conditions] \
                     | --fault NAME [--seed N] [--trace FILE] | --faults \
                     | --mutants M2,M5,…|all [--seeds N]";

enum Arguments {
    One(SingleRunArgs),
    Shrink { seed: u64 },
    Many(BatchConfig),
    Scenario(&'static Scenario, SingleRunArgs),
    ListScenarios,
    Mutants { names: Vec<String>, seeds: u64 },
}

/// The arguments of a single run.
#[derive(Default)]
struct SingleRunArgs {
    seed: u64,
    /// The faults to leave out, by their indexes in the seed's plan.
    without: BTreeSet<usize>,
    trace: Option<PathBuf>,
    /// Whether to print the run's statistics first, for the parent process.
    prints_stats: bool,
}

fn main() -> ExitCode {
    if !cfg!(tokio_unstable) {
        say(
            &mut io::stderr(),
            "built without --cfg tokio_unstable, so a seed may not repeat: run it from sim/",
        );
    }
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let code = match parse(&arguments) {
        None => {
            say(&mut io::stderr(), USAGE);
            BAD_ARGUMENTS
        }
        Some(Arguments::One(order)) => one(&order),
        Some(Arguments::Shrink { seed }) => shrink(seed),
        Some(Arguments::Many(order)) => seeds::run(order),
        Some(Arguments::Scenario(scenario, order)) => scripted(scenario, &order),
        Some(Arguments::ListScenarios) => {
            for scenario in &scenario::ALL {
                say(&mut io::stdout(), scenario.name);
            }
            VALID
        }
        Some(Arguments::Mutants { names, seeds }) => mutants::table(&names, seeds),
    };
    ExitCode::from(code)
}

fn parse(arguments: &[String]) -> Option<Arguments> {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["--seeds" | "--hours", much, ref more @ ..] => {
            let without_flag = more.strip_suffix(&["--require-conditions"]);
            let from = match *without_flag.unwrap_or(more) {
                [] => 1,
                ["--from", from] => from.parse().ok()?,
                _ => return None,
            };
            let much = much.parse().ok()?;
            let enough = match arguments[0] {
                "--seeds" => StopCondition::Seeds(much),
                _ => StopCondition::Simulated(Duration::from_hours(much)),
            };
            Some(Arguments::Many(BatchConfig {
                from,
                enough,
                requires_conditions: without_flag.is_some(),
            }))
        }
        ["--faults"] => Some(Arguments::ListScenarios),
        ["--fault", name, ref more @ ..] => {
            let mut order = SingleRunArgs { seed: 1, ..SingleRunArgs::default() };
            for flag in more.chunks(2) {
                match *flag {
                    ["--seed", seed] => order.seed = seed.parse().ok()?,
                    ["--trace", file] => order.trace = Some(file.into()),
                    _ => return None,
                }
            }
            Some(Arguments::Scenario(scenario::ALL.iter().find(|it| it.name == name)?, order))
        }
        ["--mutants", names] => {
            Some(Arguments::Mutants { names: mutants::names(names)?, seeds: 20 })
        }
        ["--mutants", names, "--seeds", seeds] => {
            Some(Arguments::Mutants { names: mutants::names(names)?, seeds: seeds.parse().ok()? })
        }
        ["--seed", seed, "--shrink"] => Some(Arguments::Shrink { seed: seed.parse().ok()? }),
        ["--seed", seed, ref more @ ..] => {
            let mut order = SingleRunArgs { seed: seed.parse().ok()?, ..SingleRunArgs::default() };
            let more = match more {
                [rest @ .., "--size"] => {
                    order.prints_stats = true;
                    rest
                }
                _ => more,
            };
            for flag in more.chunks(2) {
                match *flag {
                    ["--trace", file] => order.trace = Some(file.into()),
                    ["--without", places] => {
                        let places = places.split(',').map(str::parse);
                        order.without = places.collect::<Result<_, _>>().ok()?;
                    }
                    _ => return None,
                }
            }
            Some(Arguments::One(order))
        }
        _ => None,
    }
}

/// Does one run in this process.
fn one(order: &SingleRunArgs) -> u8 {
    let begun = Instant::now();
    match judge(order) {
        Ok((outcome, findings)) => {
            let code = verdict(&outcome, &findings);
            if order.prints_stats {
                let simulated_ms = u64::try_from(outcome.simulated.as_millis());
                let simulated_ms = simulated_ms.expect("a run is shorter than an age");
                let coverage = outcome.coverage.iter();
                let coverage = coverage.map(|(name, count)| ((*name).to_owned(), *count)).collect();
                let size = RunStats { simulated_ms, events: outcome.events, coverage };
                say(&mut io::stdout(), &json!(size).to_string());
            }
            let text = report(order, code, (&outcome, begun.elapsed()), &findings);
            say(&mut io::stdout(), &text);
            code
        }
        Err(error) => {
            say(&mut io::stderr(), &error.to_string());
            HARNESS_ERROR
        }
    }
}

/// Runs one scenario in this process.
fn scripted(scenario: &Scenario, order: &SingleRunArgs) -> u8 {
    let begun = Instant::now();
    let outcome = recorder(order.trace.as_deref()).and_then(|recorder| {
        let outcome = scenario.run(order.seed, &recorder);
        recorder.finish().map(|_| outcome)
    });
    let (code, text) = match outcome {
        Ok(Ok(())) => (VALID, "VALID".to_owned()),
        Ok(Err(fault)) => (VIOLATED, format!("inside violated: {fault}\nVIOLATED")),
        Err(error) => {
            say(&mut io::stderr(), &error.to_string());
            return HARNESS_ERROR;
        }
    };
    let (name, seed, took) = (scenario.name, order.seed, begun.elapsed().as_secs_f64());
    let replay = format!("replay: (cd sim && cargo run -- --fault {name} --seed {seed})");
    say(&mut io::stdout(), &format!("{text} {name} in {took:.1} s · {replay}"));
    code
}

fn recorder(trace: Option<&Path>) -> Result<Recorder, RecorderError> {
    let file = trace.map(File::create).transpose()?;
    Ok(Recorder::new(file.map(|file| Box::new(BufWriter::new(file)) as _)))
}

fn judge(order: &SingleRunArgs) -> Result<(Outcome, Vec<CheckerResult>), RecorderError> {
    let recorder = recorder(order.trace.as_deref())?;
    let outcome = run::run(order.seed, &order.without, &recorder);
    Ok((outcome, recorder.finish()?))
}

fn verdict(outcome: &Outcome, findings: &[CheckerResult]) -> u8 {
    match (&outcome.inside, OverallVerdict::of(findings)) {
        (Err(_), _) | (_, OverallVerdict::Violated) => VIOLATED,
        (Ok(()), OverallVerdict::Valid) if outcome.untested().is_empty() => VALID,
        _ => UNKNOWN,
    }
}

fn report(
    order: &SingleRunArgs,
    code: u8,
    (outcome, took): (&Outcome, Duration),
    findings: &[CheckerResult],
) -> String {
    let mut lines = Vec::new();
    for finding in findings {
        lines.push(finding.to_string());
        if let Verdict::Violated(witness) = &finding.verdict {
            lines.extend(witness.events.iter().map(|event| format!("    {}", json!(event))));
        }
    }
    lines.push(match &outcome.inside {
        Ok(()) => "inside valid: one leader a term, equal states, nothing went back".to_owned(),
        Err(fault) => format!("inside violated: {fault}"),
    });
    let coverage = outcome.coverage.iter().map(|(name, count)| format!("{count} {name}"));
    lines.push(format!("coverage: {}", coverage.collect::<Vec<_>>().join(", ")));
    let untested = outcome.untested();
    if !untested.is_empty() {
        lines.push(format!("not put to the test: {}", untested.join(", ")));
    }
    if code == VIOLATED {
        lines.extend(outcome.fault_plan.iter().map(|(place, planned)| {
            let schedule::PlannedFault { at, lasts, fault } = planned;
            format!("fault {place} at {at:?} for {lasts:?}: {fault:?}")
        }));
    }
    let word = ["VALID", "VIOLATED", "UNKNOWN"][usize::from(code)];
    let seed = order.seed;
    let replay = replay(seed, &order.without);
    let (simulated, took) = (outcome.simulated.as_secs_f64(), took.as_secs_f64());
    let events = outcome.events;
    lines.push(format!(
        "{word} seed {seed} · {simulated:.0} s simulated in {took:.1} s · {events} events · {replay}"
    ));
    lines.join("\n")
}

/// Leaves out whatever a violation does not need, one fault after the other, and says what is left.
fn shrink(seed: u64) -> u8 {
    let is_violated = |without: &BTreeSet<usize>| -> io::Result<bool> {
        let status = start(seed, without, &[])?.wait_with_output()?.status;
        Ok(has_panicked(status) || status.code() == Some(i32::from(VIOLATED)))
    };
    let shrunk = || -> io::Result<Option<BTreeSet<usize>>> {
        let mut without = BTreeSet::new();
        if !is_violated(&without)? {
            return Ok(None);
        }
        for place in 0..run::faults(seed) {
            without.insert(place);
            if !is_violated(&without)? {
                without.remove(&place);
            }
        }
        Ok(Some(without))
    };
    match shrunk() {
        Ok(Some(without)) => one(&SingleRunArgs { seed, without, ..SingleRunArgs::default() }),
        Ok(None) => {
            say(
                &mut io::stdout(),
                &format!("seed {seed} is not violated: there is nothing to shrink"),
            );
            VALID
        }
        Err(error) => {
            say(&mut io::stderr(), &format!("seed {seed}: {error}"));
            HARNESS_ERROR
        }
    }
}

/// Writes a line; when even that fails, the exit code still tells.
fn say(out: &mut impl io::Write, text: &str) {
    drop(writeln!(out, "{}", text.trim_end()));
}
