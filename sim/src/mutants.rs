//! Tests the simulation itself: it plants bugs, and each must be caught.

use std::{
    io, iter,
    process::{Child, Command},
    sync::mpsc,
    thread,
    time::Instant,
};

use crate::{HARNESS_ERROR, VALID, VIOLATED, say, seeds::has_panicked};

/// Whether this tree has the bugs: `planted/copy.sh` makes one that has.
const IS_PLANTED: bool = false;

/// What is planted.
const MUTANTS: [(&str, &str); 36] = [
    ("M2", "the log is not synced"),
    ("M3", "a vote is not written"),
    ("M4", "a read asks nobody whether it is the present"),
    ("M5", "complete takes any token"),
    ("M6", "a second grant has the token of the first"),
    ("M7", "apply looks at a clock"),
    ("M8", "a snapshot has no leases"),
    ("M9", "the first entry after a snapshot is applied twice"),
    ("M10", "an election looks at no log"),
    ("M12", "a snapshot forgets which calls were made"),
    ("M15", "a delay is forgotten"),
    ("M18", "a voter whose disk was lost comes back as the same voter"),
    ("M24", "entries are stamped with the machine's wall clock"),
    ("M29", "a worker gets the payload of another job"),
    ("M30", "a snapshot is kept before its payloads are synced"),
    ("M33", "a damaged payload stops the server"),
    ("M34", "a full cluster refuses only adds"),
    ("M35", "purged jobs keep their room"),
    ("M36", "a log may end before `log-end`"),
    ("M37", "a voter without log segments starts a new log"),
    ("M38", "appends aren't checked against the term history"),
    ("M39", "snapshots aren't checked against the term history"),
    ("M40", "state hashes aren't compared"),
    ("M41", "a stall isn't detected"),
    ("M42", "a stalled leader keeps the leadership"),
    ("M43", "a delayed checkpoint undoes a later one"),
    ("M44", "a save takes any token"),
    ("M45", "a message before its receive is dropped"),
    ("M46", "a removed voter joins again by itself"),
    ("M47", "a server stops joining once its directory isn't fresh"),
    ("M48", "a server with a voter's name replaces it from another address"),
    ("M49", "a server joins by itself while replicas differ"),
    ("M51", "an election doesn't wait for a slow voter"),
    ("M52", "a job that is lost again doesn't back off"),
    ("M53", "a cancelled run holds nothing back"),
    ("M54", "an outage is measured by the machine's wall clock"),
];

/// The bugs that only a scripted fault exposes, and their scenarios.
const SCENARIOS: [(&str, &str); 12] = [
    ("M36", "lose-tail"),
    ("M37", "delete-log-alone"),
    ("M38", "rollback"),
    ("M39", "rollback-after-purge"),
    ("M40", "leader-hash-differs"),
    ("M41", "hang-sync-alone"),
    ("M42", "drop-large"),
    ("M46", "auto-join"),
    ("M47", "auto-join"),
    ("M48", "auto-join-five"),
    ("M49", "auto-join-fenced"),
    ("M51", "slow-disks"),
];

/// The names that are asked for; `None` when one is not known.
pub fn names(requested: &str) -> Option<Vec<String>> {
    let known = MUTANTS.map(|(name, _)| name.to_owned());
    if requested == "all" {
        return Some(known.into());
    }
    let names: Vec<String> = requested.split(',').map(str::to_owned).collect();
    names.iter().all(|name| known.contains(name)).then_some(names)
}

/// Plants one bug after the other, tries to catch it, and prints a row for it. Valid when all were caught.
pub fn table(names: &[String], seeds: u64) -> u8 {
    if !IS_PLANTED {
        say(
            &mut io::stderr(),
            "there are no bugs in this tree: planted/copy.sh makes a copy that has them",
        );
        return HARNESS_ERROR;
    }
    let out = &mut io::stdout();
    say(
        out,
        "| mutant | planted | caught by | seed or scenario | seconds |\n|---|---|---|---|---|",
    );
    let mut survivors = 0;
    for (name, planted) in MUTANTS.into_iter().filter(|(name, _)| names.iter().any(|it| it == name))
    {
        let begun = Instant::now();
        let caught = match catch(name, seeds) {
            Ok(caught) => caught,
            Err(error) => {
                say(&mut io::stderr(), &format!("{name}: {error}"));
                return HARNESS_ERROR;
            }
        };
        survivors += u64::from(caught.is_none());
        let seconds = begun.elapsed().as_secs();
        let (seed, by) = caught.unwrap_or_else(|| (String::new(), "nothing".to_owned()));
        say(out, &format!("| {name} | {planted} | {by} | {seed} | {seconds} |"));
    }
    if survivors == 0 { VALID } else { VIOLATED }
}

/// Runs seeds until one is violated, with the bug's scenario if it has one. Returns that run's name and what it violated.
///
/// The first seed catches most bugs, so it runs alone. The others run on all cores.
fn catch(mutant: &str, seeds: u64) -> io::Result<Option<(String, String)>> {
    let scenario = SCENARIOS.iter().find(|(name, _)| *name == mutant).map(|(_, name)| *name);
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let all: Vec<String> = (1..=seeds).map(|seed| seed.to_string()).collect();
    let (first, others) = all.split_at(all.len().min(1));
    for some in iter::once(first).chain(others.chunks(cores)) {
        if let Some((seed, violated)) = first_violation(mutant, scenario, some)? {
            let run = scenario.map_or(seed.clone(), |scenario| format!("{scenario}, seed {seed}"));
            return Ok(Some((run, violated)));
        }
    }
    Ok(None)
}

/// Starts a run for each seed, all at once. When one is violated, it ends the others.
fn first_violation(
    mutant: &str,
    scenario: Option<&str>,
    seeds: &[String],
) -> io::Result<Option<(String, String)>> {
    let (ended, reports) = mpsc::channel();
    let mut runs = Vec::new();
    for (place, seed) in seeds.iter().enumerate() {
        let (output, input) = io::pipe()?;
        let mut command = Command::new(std::env::current_exe()?);
        if let Some(scenario) = scenario {
            command.args(["--fault", scenario]);
        }
        command
            .args(["--seed", seed])
            .env("MUTANT", mutant)
            .stdout(input.try_clone()?)
            .stderr(input);
        runs.push(KillOnDrop(command.spawn()?));
        let ended = ended.clone();
        thread::spawn(move || ended.send((place, io::read_to_string(output))));
    }
    drop(ended);
    for (place, report) in reports {
        let (status, report) = (runs[place].0.wait()?, report?);
        if has_panicked(status) {
            return Ok(Some((seeds[place].clone(), panic_in(&report))));
        }
        if status.code() == Some(i32::from(VIOLATED)) {
            return Ok(Some((seeds[place].clone(), violated_promises(&report))));
        }
    }
    Ok(None)
}

/// A run that ends when its result is no longer needed.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // An error means that it has ended already.
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// What a process complained of that a panic of a replica ended before it could report.
fn panic_in(complaints: &str) -> String {
    let mut lines = complaints.lines().skip_while(|line| !line.contains(" panicked at "));
    let message = lines.nth(1).unwrap_or_default();
    format!("a panic: {message}")
}

/// What a report says is violated: `S4, S6, inside: n1 and n3 differ at applied index 90`.
fn violated_promises(report: &str) -> String {
    let violated = report.lines().filter_map(|line| {
        let (by, what) = line.split_once(" violated")?;
        let by = by.trim();
        let is_inside = by == "inside";
        let fault_plan = what.trim_start_matches(':').trim();
        let fault_plan: String = fault_plan.chars().take(60).collect();
        Some(if is_inside { format!("inside: {fault_plan}") } else { by.to_owned() })
    });
    violated.collect::<Vec<_>>().join(", ")
}
