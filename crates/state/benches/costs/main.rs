//! What one operation costs the rules of the queue, in instructions and memory: counts that are the same on a busy
//! machine and on an idle one.
//!
//! `cargo bench --bench costs` runs itself under Callgrind (Debian package `valgrind`) and compares with
//! `baseline.txt`. It fails when a count has risen by more than [`RISE_MAX`] %; `-- --accept` writes the new ones.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints its counts")]

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    process::{Command as Process, ExitCode},
};

use state::{
    Add, ApplyResult, Command, Complete, Entry, Fail, Heartbeat, HeartbeatItem, LeaseRef, Retry,
    State,
};

#[path = "../callgrind/mod.rs"]
mod callgrind;
#[path = "../load/mod.rs"]
mod load;

use load::{Load, granted};

/// The greatest rise of a count that passes, %.
const RISE_MAX: u64 = 5;
/// How often each operation is counted.
const ROUNDS: u64 = 1000;
/// Jobs that wait meanwhile.
const DEPTH: u64 = 1000;
/// The bytes of a job's payload.
const PAYLOAD_BYTES: usize = 128;

const OPERATIONS: [&str; 5] = ["add", "claim", "heartbeat", "complete", "fail"];

/// The argument that says: this is the process that is counted.
const COUNTED: &str = "--counted";

/// What one operation takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cost {
    instructions: u64,
    /// How often it asks for memory.
    allocations: u64,
    /// How much more the state takes than before, bytes, payload and all.
    kept: u64,
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, operation] = &arguments[..]
        && flag == COUNTED
    {
        counted(operation);
        return ExitCode::SUCCESS;
    }
    if Process::new("valgrind").arg("--version").output().is_err() {
        println!("SKIPPED: counting instructions requires Valgrind (Debian package `valgrind`)");
        return ExitCode::SUCCESS;
    }

    let accepts = arguments.iter().any(|argument| argument == "--accept");
    match compare(accepts) {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            eprintln!("{problem}");
            ExitCode::FAILURE
        }
    }
}

// ---- the process that is counted

/// Callgrind counts while this runs.
#[inline(never)]
fn counted_apply(state: &mut State, entry: Entry) -> ApplyResult {
    state.apply(entry)
}

/// Has each job of many go through its life, one command an entry, and the one operation counted. Prints how often
/// that asked for memory, and how many bytes it kept.
fn counted(operation: &str) {
    let (mut state, mut load) = (State::default(), Load::default());
    let (mut allocations, mut kept) = (0, 0);
    let mut apply = |name: &str, command: Command, load: &mut Load| {
        let entry = load.entry(vec![command]);
        if name != operation {
            return granted_by(&state.apply(entry));
        }
        // From its bytes, as a node has it: what the state keeps of the entry itself is counted, too.
        let bytes = bincode::serialize(&entry).expect("an entry can be stored");
        let mut granted = None;
        let memory = allocation_counter::measure(|| {
            let entry = bincode::deserialize(&bytes).expect("it was stored");
            let mut applied = ApplyResult::default();
            let apply = || applied = counted_apply(&mut state, entry);
            allocations += allocation_counter::measure(apply).count_total;
            granted = granted_by(&applied);
        });
        kept += memory.bytes_current;
        granted
    };
    for round in 0..DEPTH + ROUNDS {
        let mut job = load.job();
        job.payload.bytes = vec![b'7'; PAYLOAD_BYTES].into();
        let name = if round < DEPTH { "" } else { "add" };
        apply(name, Command::Add(Add { jobs: vec![job] }), &mut load);
    }
    for round in 0..ROUNDS {
        let claim = Command::Claim(load.claim());
        let lease = apply("claim", claim, &mut load).expect("jobs are waiting");
        let item = HeartbeatItem { lease: lease.clone(), lease_ms: None, progress: None };
        let beat = Heartbeat { worker: None, items: vec![item] };
        apply("heartbeat", Command::Heartbeat(beat), &mut load);
        if round % 2 == 0 {
            let complete = Complete { lease, result: None, follow_ups: Vec::new() };
            apply("complete", Command::Complete(complete), &mut load);
        } else {
            let fail = Fail { lease, error: None, retry: Retry::Backoff };
            apply("fail", Command::Fail(fail), &mut load);
        }
    }
    println!("{allocations} {kept}");
}

/// The job that its command was granted, if any.
fn granted_by(applied: &ApplyResult) -> Option<LeaseRef> {
    let response = applied.outcomes[0].result.as_ref();
    granted(response.expect("nothing is wrong with the command")).pop()
}

/// How often [`counted`] has this one counted.
fn rounds(operation: &str) -> u64 {
    if ["complete", "fail"].contains(&operation) { ROUNDS / 2 } else { ROUNDS }
}

// ---- the process that runs it and compares

fn compare(accepts: bool) -> Result<(), String> {
    let path = baseline();
    let before = fs::read_to_string(&path).unwrap_or_default();
    let before: BTreeMap<&str, Cost> = before.lines().filter_map(row).collect();
    let mut now = String::from("# operation, instructions, allocations, bytes kept\n");
    let mut risen = Vec::new();
    for operation in OPERATIONS {
        let cost = count(operation)?;
        let Cost { instructions, allocations, kept } = cost;
        let is_accepted = before.get(operation).is_some_and(|before| !is_above(cost, *before));
        if !is_accepted {
            risen.push(operation);
        }
        let mark = if is_accepted { "" } else { "   <- more than before" };
        println!(
            "{operation:<10}{instructions:>7} instructions{allocations:>4} allocations{kept:>6} bytes kept{mark}"
        );
        writeln!(now, "{operation} {instructions} {allocations} {kept}").expect("into a string");
    }
    if accepts {
        return fs::write(&path, now).map_err(|error| format!("{}: {error}", path.display()));
    }
    if risen.is_empty() {
        return Ok(());
    }
    Err(format!(
        "{} cost over {RISE_MAX} % more than crates/state/benches/costs/baseline.txt says. If it is worth that, say why in the commit \
         that has what `cargo bench --bench costs -- --accept` writes.",
        risen.join(", ")
    ))
}

fn baseline() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/costs/baseline.txt")
}

/// A line of the baseline; none if it is a comment.
fn row(line: &str) -> Option<(&str, Cost)> {
    let mut words = line.split(' ');
    let operation = words.next()?;
    let mut number = || words.next()?.parse().ok();
    Some((operation, Cost { instructions: number()?, allocations: number()?, kept: number()? }))
}

fn is_above(now: Cost, before: Cost) -> bool {
    let has_risen = |now: u64, before: u64| now * 100 > before * (100 + RISE_MAX);
    has_risen(now.instructions, before.instructions)
        || has_risen(now.allocations, before.allocations)
        || has_risen(now.kept, before.kept)
}

fn count(operation: &str) -> Result<Cost, String> {
    let (directory, memory) = callgrind::run(&[], &[COUNTED, operation])?;
    let counts = fs::read_to_string(directory.path().join("counts"));
    let counts = counts.map_err(|error| format!("no counts: {error}"))?;
    let total = counts.lines().find_map(|line| line.strip_prefix("totals: ")?.trim().parse().ok());
    let total: u64 = total.ok_or("Callgrind wrote no total")?;
    let memory = String::from_utf8_lossy(&memory);
    let memory = memory.trim().split_once(' ').ok_or("the counted process says nothing")?;
    let each = |total: u64| total / rounds(operation);
    Ok(Cost {
        instructions: each(total),
        allocations: each(memory.0.parse().map_err(|_| "it says no number of allocations")?),
        // Whoever ends something gives more back than it takes.
        kept: each(memory.1.parse().unwrap_or(0)),
    })
}
