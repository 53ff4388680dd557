//! The planted bugs, and the runs that expose them.

/// A bug, and the run that should expose it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mutant {
    pub(super) name: &'static str,
    /// The bug in words.
    pub(super) planted: &'static str,
    pub(super) host: BugLocation,
    pub(super) faults: &'static str,
    pub(super) workload: &'static str,
    /// Additional flags for its nodes.
    pub(super) serve_flags: &'static [&'static str],
    /// How many seconds of faults a run has.
    pub(super) seconds: u32,
}

/// Where a bug is planted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BugLocation {
    /// In every node: a promise must be broken.
    Server,
    /// In the harness: the result must be unknown.
    Harness,
}

/// All there are.
pub(super) const MUTANTS: &[Mutant] = &[
    server("M1", "an add is answered before it is in any other log", "partition,kill", "mixed"),
    server("M2", "the log is not synced", "power", "mixed"),
    server("M3", "a vote is not written", "power", "mixed"),
    server("M4", "a read asks nobody whether it is the present", "pause", "mixed"),
    server("M5", "complete takes any token", "pause", "mixed"),
    server("M6", "a second grant has the token of the first", "pause", "mixed"),
    server("M7", "apply looks at a clock", "pause", "mixed"),
    in_snapshots("M8", "a snapshot has no leases", "kill", "mixed"),
    in_snapshots("M9", "the first entry after a snapshot is applied twice", "kill", "mixed"),
    Mutant {
        // With lifelines the longest log stands first.
        serve_flags: &["--lifeline=false"],
        ..server("M10", "an election looks at no log", "stale", "mixed")
    },
    server("M11", "gossip removes a voter that it calls down", "gossip-cut,pause", "mixed"),
    in_snapshots("M12", "a snapshot forgets which calls were made", "kill", "dedupe"),
    server("M14", "a failed sync is ignored", "disk-error", "mixed"),
    server("M15", "a delay is forgotten", "pause", "delays"),
    in_snapshots("M16", "a snapshot forgets priorities", "kill", "priorities"),
    server("M17", "a damaged record is skipped", "bit-flip", "mixed"),
    server("M20", "a claim gets jobs whatever its worker has", "pause", "placement"),
    server("M21", "shares take no turns", "pause", "placement"),
    server("M22", "a worker's other jobs take nothing of what it has", "pause", "placement"),
    server("M23", "a new leader takes a schedule's first time for kept", "kill", "mixed"),
    server("M24", "entries are stamped with the machine's wall clock", "clock-step", "mixed"),
    server("M25", "no worker is kept free for a job that waits for room", "pause", "mixed"),
    server("M26", "private queues are like any other", "pause", "priorities"),
    server("M27", "one dependency is enough, however many are asked for", "pause", "placement"),
    server("M28", "a heartbeat extends a lease for ever", "pause", "mixed"),
    server("M29", "a worker gets the payload of another job", "pause", "mixed"),
    in_snapshots("M30", "a snapshot is kept before its payloads are synced", "power", "mixed"),
    server("M31", "a revoked token still works", "pause", "mixed"),
    in_snapshots("M32", "a snapshot forgets the audit", "kill", "mixed"),
    server("M43", "a delayed checkpoint undoes a later one", "pause", "mixed"),
    server("M44", "a save takes any token", "pause", "mixed"),
    server("M45", "a message before its receive is dropped", "pause", "mixed"),
    server("M50", "a busy server calls workers gone", "cpu-short", "mixed"),
    server("M52", "a job that is lost again doesn't back off", "pause", "hot-job"),
    server("M53", "a cancelled run holds nothing back", "pause", "groups"),
    server("M54", "an outage is measured by the machine's wall clock", "clock-boot", "mixed"),
    harness("H1", "kill -9 kills nobody", "kill"),
    harness("H2", "the final read is left out", "kill"),
    harness("H3", "the rules of the network drop nothing", "partition"),
];

const fn server(
    name: &'static str,
    planted: &'static str,
    faults: &'static str,
    workload: &'static str,
) -> Mutant {
    Mutant {
        name,
        planted,
        host: BugLocation::Server,
        faults,
        workload,
        serve_flags: &[],
        seconds: 15,
    }
}

/// Nodes have to die after the first snapshot, which comes after some ten seconds.
const fn in_snapshots(
    name: &'static str,
    planted: &'static str,
    faults: &'static str,
    workload: &'static str,
) -> Mutant {
    Mutant { seconds: 40, ..server(name, planted, faults, workload) }
}

const fn harness(name: &'static str, planted: &'static str, faults: &'static str) -> Mutant {
    Mutant { host: BugLocation::Harness, ..server(name, planted, faults, "mixed") }
}
