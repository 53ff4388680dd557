//! Runs many seeds, each in its own process, with one process per core.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    process::{Child, Command, ExitStatus, Stdio},
    sync::{
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use crate::{
    HARNESS_ERROR, UNKNOWN, VALID, VIOLATED, conditions,
    run::{RARE, REPLICAS},
    say,
};

/// How a process ends whose main thread panics.
const PANICKED: i32 = 101;

/// The settings of a batch of consecutive seeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchConfig {
    /// The first.
    pub from: u64,
    /// How many.
    pub enough: StopCondition,
    /// Whether the verdict is unknown if they haven't met every condition of production together.
    pub requires_conditions: bool,
}

/// When to stop starting seeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCondition {
    /// After this many seeds.
    Seeds(u64),
    /// After this much simulated time.
    Simulated(Duration),
}

/// The statistics of a run: the first line that its process prints for the parent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunStats {
    /// How much time passed in the simulation, ms.
    pub simulated_ms: u64,
    /// See [`crate::run::Outcome::events`].
    pub events: u64,
    /// See [`crate::run::Outcome::coverage`].
    pub coverage: BTreeMap<String, u64>,
}

/// The result of one seed.
struct SeedResult {
    code: u8,
    size: RunStats,
    /// Its report.
    text: String,
}

/// Runs seeds until it is enough, and prints them in their order; the worst verdict is the verdict.
pub fn run(order: BatchConfig) -> u8 {
    let begun = Instant::now();
    let mut total = BatchTotals::default();
    let (next, is_enough) = (AtomicU64::new(order.from), AtomicBool::new(false));
    let (ended, inbox) = mpsc::channel();
    let failed = thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            let (ended, next, is_enough) = (ended.clone(), &next, &is_enough);
            scope.spawn(move || {
                while !is_enough.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let is_beyond = match order.enough {
                        StopCondition::Seeds(seeds) => seed - order.from >= seeds,
                        StopCondition::Simulated(_) => false,
                    };
                    if is_beyond || ended.send((seed, one(seed))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(ended);
        let mut waiting = BTreeMap::new();
        let mut due = order.from;
        for (seed, result) in inbox {
            waiting.insert(seed, result);
            while let Some(result) = waiting.remove(&due) {
                match result {
                    Ok(ended) => total.add(&ended),
                    Err(error) => {
                        is_enough.store(true, Ordering::Relaxed);
                        return Some(format!("seed {due}: {error}"));
                    }
                }
                due += 1;
            }
            if let StopCondition::Simulated(enough) = order.enough
                && Duration::from_millis(total.size.simulated_ms) >= enough
            {
                is_enough.store(true, Ordering::Relaxed);
            }
        }
        None
    });
    if let Some(failed) = failed {
        say(&mut io::stderr(), &failed);
        return HARNESS_ERROR;
    }
    say(&mut io::stdout(), &total.line(order.from, begun.elapsed()));
    let unmet = total.missing(conditions::all());
    if !unmet.is_empty() {
        say(&mut io::stdout(), &format!("conditions not met: {}", unmet.join(", ")));
    }
    match total.code() {
        VALID if order.requires_conditions && !unmet.is_empty() => UNKNOWN,
        code => code,
    }
}

/// Runs one seed to its end.
fn one(seed: u64) -> io::Result<SeedResult> {
    let begun = Instant::now();
    let all = BTreeSet::new();
    let output = start(seed, &all, &["--size"])?.wait_with_output()?;
    let said = String::from_utf8_lossy(&output.stdout);
    let (first, report) = said.split_once('\n').unwrap_or_default();
    let size: RunStats = serde_json::from_str(first).unwrap_or_default();
    if has_panicked(output.status) {
        let text = format!("VIOLATED seed {seed} by a panic · {}", replay(seed, &all));
        return Ok(SeedResult { code: VIOLATED, size, text });
    }
    let code = output.status.code().and_then(|code| u8::try_from(code).ok());
    match code {
        Some(VALID) => {
            let (simulated, took) = (size.simulated_ms / 1_000, begun.elapsed().as_secs_f64());
            let text =
                format!("valid {seed} · {simulated} s in {took:.1} s · {} events", size.events);
            Ok(SeedResult { code: VALID, size, text })
        }
        Some(code @ (VIOLATED | UNKNOWN)) => Ok(SeedResult { code, size, text: report.to_owned() }),
        _ => Err(io::Error::other(format!("it ended with {}\n{said}", output.status))),
    }
}

/// Whether a replica's panic ended the process before it could report.
pub fn has_panicked(status: ExitStatus) -> bool {
    status.code().is_none_or(|code| code == PANICKED)
}

/// A batch needs this many valid seeds for each unknown one. In about one seed of forty, a fault keeps another from taking effect,
/// as when a partition outlasts the replacement of a voter. Many more would mean that the plan no longer tests what it should.
const VALID_PER_UNKNOWN: u64 = 15;

/// The totals of all seeds so far.
#[derive(Default)]
struct BatchTotals {
    /// How many were valid, violated, and unknown.
    counts: [u64; 3],
    size: RunStats,
}

impl BatchTotals {
    fn add(&mut self, ended: &SeedResult) {
        self.counts[usize::from(ended.code)] += 1;
        self.size.simulated_ms += ended.size.simulated_ms;
        self.size.events += ended.size.events;
        for (what, count) in &ended.size.coverage {
            *self.size.coverage.entry(what.clone()).or_default() += count;
        }
        say(&mut io::stdout(), &ended.text);
    }

    fn line(&self, from: u64, took: Duration) -> String {
        let [valid, violated, unknown] = self.counts;
        let seeds = valid + violated + unknown;
        let RunStats { simulated_ms, events, coverage } = &self.size;
        let (simulated_ms, events) = (*simulated_ms, *events);
        let coverage = coverage.iter().filter(|(name, _)| *name != REPLICAS);
        let coverage: Vec<_> = coverage.map(|(name, count)| format!("{count} {name}")).collect();
        let (until, took_ms) = (from + seeds.max(1) - 1, took.as_millis().max(1));
        let (speed, rate) =
            (u128::from(simulated_ms) / took_ms, u128::from(events) * 1_000 / took_ms);
        let (simulated, took) = (hours(simulated_ms / 1_000), hours(took.as_secs()));
        format!(
            "seeds {from} to {until}: {valid} valid, {violated} violated, {unknown} unknown · \
             {simulated} simulated in {took}, {speed} times as fast as a clock · {events} events, \
             {rate} a second\ntogether: {}{}",
            coverage.join(", "),
            match &self.untested()[..] {
                [] => String::new(),
                untested => format!("\nnot put to the test: {}", untested.join(", ")),
            }
        )
    }

    /// What so many runs must have seen together, and have not.
    fn untested(&self) -> Vec<&'static str> {
        self.missing(RARE.into_iter())
    }

    /// Those of these things that no run has seen.
    fn missing(&self, names: impl Iterator<Item = &'static str>) -> Vec<&'static str> {
        names.filter(|name| self.size.coverage.get(*name).is_none_or(|count| *count == 0)).collect()
    }

    fn code(&self) -> u8 {
        let [valid, violated, unknown] = self.counts;
        if violated > 0 {
            VIOLATED
        } else if unknown * VALID_PER_UNKNOWN <= valid && self.untested().is_empty() {
            VALID
        } else {
            UNKNOWN
        }
    }
}

/// `50:00:12`.
fn hours(seconds: u64) -> String {
    let (hours, minutes, seconds) = (seconds / 3_600, seconds / 60 % 60, seconds % 60);
    format!("{hours}:{minutes:02}:{seconds:02}")
}

/// Starts a run in a process of its own.
pub fn start(seed: u64, without: &BTreeSet<usize>, more: &[&str]) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(flags(seed, without)).args(more).stdout(Stdio::piped()).spawn()
}

/// The command that runs it again.
pub fn replay(seed: u64, without: &BTreeSet<usize>) -> String {
    format!("replay: (cd sim && cargo run -- {})", flags(seed, without).join(" "))
}

/// The arguments of one run.
fn flags(seed: u64, without: &BTreeSet<usize>) -> Vec<String> {
    let mut flags = vec!["--seed".to_owned(), seed.to_string()];
    if !without.is_empty() {
        let places: Vec<String> = without.iter().map(usize::to_string).collect();
        flags.extend(["--without".to_owned(), places.join(",")]);
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_tolerates_a_few_unknown_seeds_but_no_violation() {
        let code = |counts| {
            let mut totals = BatchTotals { counts, ..BatchTotals::default() };
            totals.size.coverage.extend(RARE.map(|name| (name.to_owned(), 1)));
            totals.code()
        };

        assert_eq!(code([84, 0, 2]), VALID);
        assert_eq!(code([7, 0, 1]), UNKNOWN);
        assert_eq!(code([84, 1, 0]), VIOLATED);
    }
}
