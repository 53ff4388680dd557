//! The conditions of production that seeds are to meet together. `--require-conditions` makes a run unknown if one of them
//! was never met.

use crate::workload::COMMANDS;

/// Clusters that were closed at their end.
pub const CLOSED: &str = "closed clusters";
/// Connections between servers that began with a TLS handshake.
pub const TLS_CONNECTIONS: &str = "TLS connections";
/// Snapshots that servers wrote.
pub const SNAPSHOTS_WRITTEN: &str = "snapshots written";
/// Snapshots that servers got from their leaders.
pub const SNAPSHOTS_INSTALLED: &str = "snapshots installed";
/// Servers that started from a snapshot.
pub const STARTS_FROM_SNAPSHOTS: &str = "starts from a snapshot";
/// Times that a server copied payloads out of mostly outdated files.
pub const COMPACTIONS: &str = "compactions";
/// Payloads in which a bit was flipped.
pub const PAYLOADS_DAMAGED: &str = "payloads damaged";
/// Payloads that a server fetched from another voter.
pub const PAYLOADS_REPAIRED: &str = "payloads repaired";
/// Accepted commands with a payload of the greatest length.
pub const LONGEST_PAYLOADS: &str = "longest payloads";
/// Accepted results of the greatest length.
pub const LONGEST_RESULTS: &str = "longest results";
/// Accepted errors of the greatest length.
pub const LONGEST_ERRORS: &str = "longest errors";
/// Accepted heartbeats with a progress of the greatest length.
pub const LONGEST_PROGRESS: &str = "longest progress";
/// Commands that were refused with `disk_full`.
pub const DISK_FULL: &str = "disk_full";
/// Commands that were refused with `memory_full`.
pub const MEMORY_FULL: &str = "memory_full";
/// Results that were accepted while new jobs were refused.
pub const RESULTS_WHILE_FULL: &str = "results while full";
/// Jobs that were completed with a short result after their long result or their `then` was refused.
pub const RESULTS_SHORTENED: &str = "results shortened";
/// Steps that were recorded as started while new jobs were refused.
pub const STEPS_WHILE_FULL: &str = "steps started while full";
/// Servers that started while new jobs were refused.
pub const STARTS_WHILE_FULL: &str = "starts while full";
/// Times that a full cluster took jobs again after a purge.
pub const ADDS_AFTER_PURGES: &str = "adds after a purge";
/// Jobs of the checked history that left before the end of their retention.
pub const LEFT_EARLY: &str = "jobs that left early";
/// Jobs of the final reads whose attempts a shortage has shortened.
pub const HISTORIES_SHORTENED: &str = "histories shortened";
/// Schedules that added the jobs of several missed times.
pub const CATCH_UPS: &str = "schedules that caught up";
/// Calls of workflows that `proceed` allowed.
pub const CALLS_ALLOWED: &str = "calls allowed";
/// Calls that `proceed` refused while the job stayed leased.
pub const CALLS_HELD: &str = "calls held";
/// Runs that were stopped, because they had left their job's path.
pub const RUNS_STOPPED: &str = "runs stopped";
/// Retries of stopped jobs.
pub const STOPS_RETRIED: &str = "stopped jobs retried";
/// Jobs that failed, because a step with one attempt was interrupted.
pub const STEPS_INTERRUPTED: &str = "steps interrupted";
/// Jobs that were suspended before log version 10, and got their signal or message after the switch.
pub const WAITS_CARRIED_OVER: &str = "waits carried over";
/// Leaders whose wall clock was stepped.
pub const LEADERS_STEPPED: &str = "leaders with a clock step";
/// Hosts that booted with a wall clock that was ahead.
pub const BOOTS_AHEAD: &str = "boots with a clock ahead";
/// Hosts that booted with a wall clock that was behind.
pub const BOOTS_BEHIND: &str = "boots with a clock behind";
/// Hosts that led while the wall clock of their boot was still wrong.
pub const LEADERS_BOOTED_WRONG: &str = "leaders that booted with a wrong clock";
/// Hosts that saw deadlines pass, and compared them with the true time.
pub const DEADLINES_PASSED: &str = "hosts that checked deadlines";
/// Disks that the queue had outgrown when a majority needed them. It is only counted: no run has to meet it.
pub const DISKS_ENLARGED: &str = "disks enlarged";

/// Returns the names of all conditions.
pub fn all() -> impl Iterator<Item = &'static str> {
    let conditions = [
        CLOSED,
        TLS_CONNECTIONS,
        SNAPSHOTS_WRITTEN,
        SNAPSHOTS_INSTALLED,
        STARTS_FROM_SNAPSHOTS,
        COMPACTIONS,
        PAYLOADS_DAMAGED,
        PAYLOADS_REPAIRED,
        LONGEST_PAYLOADS,
        LONGEST_RESULTS,
        LONGEST_ERRORS,
        LONGEST_PROGRESS,
        DISK_FULL,
        MEMORY_FULL,
        RESULTS_WHILE_FULL,
        RESULTS_SHORTENED,
        STEPS_WHILE_FULL,
        STARTS_WHILE_FULL,
        ADDS_AFTER_PURGES,
        LEFT_EARLY,
        HISTORIES_SHORTENED,
        CATCH_UPS,
        CALLS_ALLOWED,
        CALLS_HELD,
        RUNS_STOPPED,
        STOPS_RETRIED,
        STEPS_INTERRUPTED,
        WAITS_CARRIED_OVER,
        LEADERS_STEPPED,
        BOOTS_AHEAD,
        BOOTS_BEHIND,
        LEADERS_BOOTED_WRONG,
        DEADLINES_PASSED,
    ];
    conditions.into_iter().chain(COMMANDS)
}
