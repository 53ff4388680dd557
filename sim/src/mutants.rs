//! Tests the simulation itself: it plants bugs, and each must be caught.

use std::{io, process::Command, thread, time::Instant};

use crate::{HARNESS_ERROR, VALID, VIOLATED, say, seeds::has_panicked};

/// Whether this tree has the bugs: `planted/copy.sh` makes one that has.
const IS_PLANTED: bool = false;

/// What is planted.
const MUTANTS: [(&str, &str); 18] = [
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
    ("M19", "an answer confirms a leader since a later request of the same log id"),
    ("M29", "a worker gets the payload of another job"),
    ("M30", "a snapshot is kept before its payloads are synced"),
    ("M33", "a damaged payload stops the server"),
    ("M34", "a full cluster refuses only adds"),
    ("M35", "purged jobs keep their room"),
];

/// The names that are asked for; `None` when one is not known.
pub fn names(asked: &str) -> Option<Vec<String>> {
    let known = MUTANTS.map(|(name, _)| name.to_owned());
    if asked == "all" {
        return Some(known.into());
    }
    let names: Vec<String> = asked.split(',').map(str::to_owned).collect();
    names.iter().all(|name| known.contains(name)).then_some(names)
}

/// Plants each and runs the seeds from 1 on until one is violated; prints a row for each. Valid when all
/// were caught.
pub fn table(names: &[String], seeds: u64) -> u8 {
    if !IS_PLANTED {
        say(
            &mut io::stderr(),
            "there are no bugs in this tree: planted/copy.sh makes a copy that has them",
        );
        return HARNESS_ERROR;
    }
    let out = &mut io::stdout();
    say(out, "| mutant | planted | caught by | seed | seconds |\n|---|---|---|---|---|");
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
        let (by, seed) = caught.map_or_else(
            || ("nothing".to_owned(), format!("1 to {seeds}")),
            |(seed, by)| (by, seed.to_string()),
        );
        say(out, &format!("| {name} | {planted} | {by} | {seed} | {seconds} |"));
    }
    if survivors == 0 { VALID } else { VIOLATED }
}

/// The first seed that is violated with this bug, and by what. Runs as many at a time as there are cores.
fn catch(mutant: &str, seeds: u64) -> io::Result<Option<(u64, String)>> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let all: Vec<u64> = (1..=seeds).collect();
    for some in all.chunks(cores) {
        let verdicts: Vec<io::Result<Option<String>>> = thread::scope(|scope| {
            let runs: Vec<_> =
                some.iter().map(|seed| scope.spawn(move || violation_of(mutant, *seed))).collect();
            let panicked = |_| Err(io::Error::other("its thread panicked"));
            runs.into_iter().map(|run| run.join().unwrap_or_else(panicked)).collect()
        });
        for (seed, verdict) in some.iter().zip(verdicts) {
            if let Some(by) = verdict? {
                return Ok(Some((*seed, by)));
            }
        }
    }
    Ok(None)
}

/// What a seed is violated by with this bug, if it is.
fn violation_of(mutant: &str, seed: u64) -> io::Result<Option<String>> {
    let output = Command::new(std::env::current_exe()?)
        .args(["--seed", &seed.to_string()])
        .env("MUTANT", mutant)
        .output()?;
    let (said, complained) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    if has_panicked(output.status) {
        return Ok(Some(panic_in(&complained)));
    }
    Ok((output.status.code() == Some(i32::from(VIOLATED))).then(|| violated_promises(&said)))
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
