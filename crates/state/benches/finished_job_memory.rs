//! The rules through hours at full speed, on a clock of their own: whether adds are refused, whether ids are known for their two
//! hours, and how much memory the finished jobs take.
//!
//! `cargo bench --bench finished_job_memory [-- HOURS [JOBS_A_SECOND [MEGABYTES]]]` adds, claims and completes that many jobs a second
//! for so many hours of the queue's clock [4, 2500], and prints a row for each half hour. Beyond so many megabytes [2400] the
//! state makes room, as a leader asks it to. It fails when an add is refused, an id is forgotten, or the memory still grows
//! after the second hour.

#![expect(clippy::print_stdout, reason = "a benchmark prints its table")]

use std::{fs, process::ExitCode, time::Instant};

mod load;

use bytes::Bytes;
use load::{Load, granted};
use mimalloc::MiMalloc;
use state::{
    Add, CallEffect, Command, CommandReply, Complete, EvictFinishedJobs, JobId, NewJob, Payload,
    State, Version,
};

/// That of the server.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const HOURS: u64 = 4;
const JOBS_A_SECOND: u64 = 2_500;
const MEGABYTES: u64 = 2_400;
const PAYLOAD_BYTES: usize = 128;
/// An entry every so many ms.
const ENTRY_MS: u64 = 20;
/// The guarantee S3, less the time that a job waits.
const KNOWN_FOR_MS: u64 = 7_199_000;
/// Memory may rise by so much after the second hour, %.
const RISE_MAX: u64 = 5;

fn main() -> ExitCode {
    let mut given = std::env::args().skip(1).filter_map(|text| text.parse::<u64>().ok());
    let hours = given.next().unwrap_or(HOURS);
    let rate = given.next().unwrap_or(JOBS_A_SECOND);
    let bytes_max = given.next().unwrap_or(MEGABYTES) << 20;
    let (mut load, mut state) = (Load::default(), State::default());
    state.apply(load.entry(vec![Command::SwitchVersion(Version(state::VERSION))]));
    let (before, started) = (resident_bytes(), Instant::now());
    println!(
        "{:>5} {:>10} {:>12} {:>9} {:>13}",
        "hour", "whole jobs", "tombstones", "MB", "bytes a job"
    );
    let (mut at_second_hour, mut faults) = (0, 0_u64);
    for half_hour in 1..=hours * 2 {
        while load.clock < half_hour * 1_800_000 {
            faults += u64::from(!serve(&mut state, &mut load, rate * ENTRY_MS / 1_000, bytes_max));
            if load.clock.is_multiple_of(1_000) {
                faults += u64::from(!is_known(&mut state, &mut load, rate));
            }
        }
        let (totals, bytes) = (state.totals(), resident_bytes() - before);
        let finished = totals.total + totals.tombstones;
        println!(
            "{:>5} {:>10} {:>12} {:>9} {:>13}",
            format!("{}.{}", half_hour / 2, half_hour % 2 * 5),
            totals.total,
            totals.tombstones,
            bytes >> 20,
            bytes / finished.max(1)
        );
        if half_hour == 4 {
            at_second_hour = bytes;
        }
    }
    let grown = resident_bytes() - before;
    let is_flat = hours <= 2 || grown <= at_second_hour / 100 * (100 + RISE_MAX);
    println!("{} jobs in {:.0} s; {faults} faults", load.jobs, started.elapsed().as_secs_f64());
    println!("memory after the second hour: {}", if is_flat { "flat" } else { "STILL GROWS" });
    if faults == 0 && is_flat { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Adds, claims and completes jobs; false when an add was refused or a job not granted.
fn serve(state: &mut State, load: &mut Load, jobs: u64, bytes_max: u64) -> bool {
    load.clock += ENTRY_MS / 2 - 1;
    let payload = Bytes::from(vec![b'0'; PAYLOAD_BYTES]);
    let payload = Payload { bytes: payload.into(), content_type: "application/json".into() };
    let new = (0..jobs).map(|_| NewJob { payload: payload.clone(), ..load.job() }).collect();
    let mut claim = load.claim();
    claim.max = u32::try_from(jobs).expect("a moderate rate");
    let mut commands = vec![Command::Add(Add { jobs: new }), Command::Claim(claim)];
    if state.weight() > bytes_max {
        commands.push(Command::EvictFinishedJobs(EvictFinishedJobs {
            max_jobs: 600,
            with_results: true,
        }));
    }
    let applied = state.apply(load.entry(commands));
    let Ok(response) = &applied.outcomes[1].result else { return false };
    let held = granted(response);
    let is_served = applied.outcomes[0].result.is_ok() && held.len() as u64 == jobs;
    load.clock += ENTRY_MS / 2 - 1;
    let complete =
        |lease| Command::Complete(Complete { lease, result: None, follow_ups: Vec::new() });
    state.apply(load.entry(held.into_iter().map(complete).collect()));
    is_served
}

/// Whether a job that ended almost two hours ago is still known when it is added again.
fn is_known(state: &mut State, load: &mut Load, rate: u64) -> bool {
    let age = rate * KNOWN_FOR_MS / 1_000;
    let Some(number) = load.jobs.checked_sub(age).filter(|number| *number > 0) else { return true };
    let id = JobId::parse(&format!("job-{number:012}")).expect("an id");
    let payload = Bytes::from(vec![b'0'; PAYLOAD_BYTES]);
    let payload = Payload { bytes: payload.into(), content_type: "application/json".into() };
    let again = Command::Add(Add { jobs: vec![NewJob { payload, ..NewJob::plain(id) }] });
    let applied = state.apply(load.entry(vec![again]));
    load.clock -= 1;
    match &applied.outcomes[0].result {
        Ok(CommandReply::Added(added)) => added[0].effect == CallEffect::Duplicate,
        _ => false,
    }
}

/// The anonymous memory of this process.
fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kilobytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kilobytes.unwrap_or_default() << 10
}
