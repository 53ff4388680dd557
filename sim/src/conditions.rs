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
        STARTS_WHILE_FULL,
        ADDS_AFTER_PURGES,
        LEFT_EARLY,
        HISTORIES_SHORTENED,
        CATCH_UPS,
    ];
    conditions.into_iter().chain(COMMANDS)
}
