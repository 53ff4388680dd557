//! Warns before a backlog, failed jobs or other files fill a voter's memory or disk. `retention.rs` does that for ids.

use std::{collections::VecDeque, sync::Mutex, time::Duration};

use tokio::time::Instant;

use super::{
    observations::Observations,
    problem::{Problem, ProblemCode},
    text::{bytes, count, short, span},
};
use crate::node::{common::RemedyCommand, components::Node};

/// The shortest time between two samples.
const SPACING: Duration = Duration::from_secs(1);
/// Growth is measured over both of these, and the faster counts. The longer one bridges the pauses between batches.
const WINDOWS: [Duration; 2] = [Duration::from_mins(1), Duration::from_mins(10)];
/// Eviction may fall behind for this long.
const EVICTION: Duration = Duration::from_secs(10);
/// With more time left than this, the growth is probably a peak that ends in time.
const FORECAST_MAX: Duration = Duration::from_hours(6);

/// The memory or the disk of the voter that has the least of it left.
#[derive(Debug, Clone, Default)]
struct Space {
    server: String,
    /// What jobs take that can't be evicted, bytes. On a disk, that includes their ids and the reserve.
    kept: u64,
    /// What is left until adds are refused, once finished jobs are evicted, bytes.
    left: u64,
    /// Whether finished jobs have stayed although they should have been evicted, as when other jobs need their results.
    is_pinned: bool,
}

impl Space {
    /// `used` includes `evictable`, and `size` is the part of it that jobs take.
    fn new(server: String, max: u64, used: u64, size: u64, evictable: u64) -> Self {
        let free = max.saturating_sub(used);
        let is_pinned = free < max / 20 && evictable > max / 8;
        let evictable = if is_pinned { 0 } else { evictable };
        Self { server, kept: size.saturating_sub(evictable), left: free + evictable, is_pinned }
    }
}

/// What a node sees at one moment.
#[derive(Debug, Clone)]
pub(super) struct Sample {
    at: Instant,
    /// The time of the state, which runs faster while this node catches up, ms.
    state_ms: u64,
    /// The number of disks that are known.
    disks: usize,
    memory: Option<Space>,
    disk: Option<Space>,
    unfinished: u64,
    failed: u64,
    added: u64,
}

/// The samples of the longest window, oldest first.
#[derive(Debug, Default)]
pub(super) struct GrowthHistory(Mutex<VecDeque<Sample>>);

/// The current sample, and the first of each window.
#[derive(Debug, Clone)]
pub(super) struct Growth {
    now: Sample,
    before: Vec<Sample>,
}

impl Sample {
    /// `disks` are the voters' names, each with its space in all and the part of it that the state needs.
    pub(super) fn measure(node: &Node, disks: &[(String, u64, u64)]) -> Self {
        let me = node.shared.replica.status().borrow().me.label.clone();
        let own = node
            .health
            .memory()
            .use_now()
            .map(|memory_use| (me, memory_use.max_bytes, memory_use.used_bytes));
        let others = node.health.evicting_for_memory();
        node.shared.replica.read_machine(|machine| {
            let state = machine.state();
            let (memory_bytes, snapshot_bytes) = state.evictable_bytes();
            // The allocator needs a fifth more than the state counts.
            let size = (state.weight() - state.retention().tombstone_bytes) / 5 * 6
                + state.reserved_weight();
            let others = others.into_iter().map(|(peer, low_memory)| {
                (peer.label, low_memory.max_bytes, low_memory.used_bytes)
            });
            let memory = others.chain(own).map(|(server, max, used)| {
                Space::new(server, max, used, size, memory_bytes / 5 * 6)
            });
            let disk = disks
                .iter()
                .cloned()
                .map(|(server, max, used)| Space::new(server, max, used, used, 3 * snapshot_bytes));
            let (memory, disk) =
                (memory.min_by_key(|space| space.left), disk.min_by_key(|space| space.left));
            let (unfinished, failed, added) = state.backlog();
            let (at, state_ms) = (Instant::now(), state.wall().0);
            Self { at, state_ms, disks: disks.len(), memory, disk, unfinished, failed, added }
        })
    }

    fn since(&self, before: &Self) -> Duration {
        let by_state = Duration::from_millis(self.state_ms.saturating_sub(before.state_ms));
        self.at.duration_since(before.at).max(by_state)
    }

    /// Samples can be compared only if this is equal.
    fn basis(&self) -> (usize, [Option<bool>; 2]) {
        (
            self.disks,
            [&self.memory, &self.disk].map(|space| space.as_ref().map(|space| space.is_pinned)),
        )
    }
}

impl GrowthHistory {
    /// Records a sample, and returns it with the earlier ones that it is compared to.
    pub(super) fn record(&self, now: Sample) -> Growth {
        let mut samples = self.0.lock().expect("nothing panics while the samples are locked");
        let age = |sample: &Sample| now.since(sample);
        samples.retain(|sample| age(sample) <= WINDOWS[1] && sample.basis() == now.basis());
        let first = |window| {
            samples.iter().find(|sample| (SPACING..=window).contains(&age(sample))).cloned()
        };
        let before = WINDOWS.into_iter().filter_map(first).collect();
        if samples.back().is_none_or(|last| age(last) >= SPACING) {
            samples.push_back(now.clone());
        }
        Growth { now, before }
    }
}

impl Growth {
    /// How many jobs were added in the last minute without adding to the backlog. Each leaves an id, however it has ended.
    pub(super) fn ended_per_minute(&self) -> u64 {
        let Some(before) = self.before.first() else { return 0 };
        let added = self.now.added.saturating_sub(before.added);
        added.saturating_sub(self.now.unfinished.saturating_sub(before.unfinished))
    }

    /// Reports a space that won't last long, once jobs have taken half of it or other files have grown for minutes.
    fn problem(&self, observations: &Observations, code: ProblemCode) -> Option<Problem> {
        let is_disk = code == ProblemCode::DiskFilling;
        let of =
            |sample: &Sample| if is_disk { sample.disk.clone() } else { sample.memory.clone() };
        let Space { server, kept, left, is_pinned } = of(&self.now)?;
        let is_shrinking = of(self.before.first()?)?.left > left;
        let forecasts = self.before.iter().filter_map(|before| {
            let (earlier, age) = (of(before)?, self.now.since(before));
            let by_jobs = kept.saturating_sub(earlier.kept);
            // The size of a process varies too much to show a rate.
            let grown = if is_disk { earlier.left.saturating_sub(left) } else { by_jobs };
            let ms = (age.as_millis() * u128::from(left)).checked_div(grown.into())?;
            let is_by_jobs = 2 * by_jobs >= grown;
            let is_lasting = !is_by_jobs && is_shrinking && age >= WINDOWS[1] / 2;
            let counts = (kept >= left || is_lasting) && (!is_pinned || age >= EVICTION);
            counts.then_some((Duration::from_millis(u64::try_from(ms).ok()?), before, is_by_jobs))
        });
        let (time, before, is_by_jobs) =
            forecasts.min_by_key(|entry| entry.0).filter(|entry| entry.0 < FORECAST_MAX)?;
        let (unfinished, failed) = (self.now.unfinished, self.now.failed);
        let new_unfinished = unfinished.saturating_sub(before.unfinished);
        let new_failed = failed.saturating_sub(before.failed);
        let most = observations.queues.iter().max_by_key(|entry| {
            if new_failed > new_unfinished { entry.1.failed } else { entry.1.pending }
        });
        let most = most.filter(|entry| entry.1.failed + entry.1.pending > 0);
        let queue = most.map_or("QUEUE", |entry| entry.0.as_str());
        let (cause, now, remedy) = if !is_by_jobs {
            ("Other files", String::new(), "Delete other files from that disk".to_owned())
        } else if new_failed > new_unfinished {
            let errors = RemedyCommand::on("errors", queue);
            let discard = RemedyCommand::new("discard").option("--queue", queue).flag("--all");
            let remedy =
                format!("Find out why jobs fail ({errors}), and retry or discard them ({discard})");
            ("Failed jobs", format!(" The cluster has {}.", count(failed, "failed job")), remedy)
        } else if new_unfinished > 0 {
            let limit = RemedyCommand::on("set-queue", queue).flag("--max-jobs N");
            let remedy = format!("Start more workers, or slow the producers down ({limit})");
            (
                "Waiting jobs",
                format!(" The cluster has {}.", count(unfinished, "unfinished job")),
                remedy,
            )
        } else {
            let remedy = "Let workflows and batches end, or shorten `queue retention`".to_owned();
            ("Saved values, results or ids", String::new(), remedy)
        };
        let (space, more) = if is_disk { ("disk", "disk space") } else { ("memory", "memory") };
        let headline = format!("{cause} will fill the {space} of {}", short(&server));
        let text = format!(
            "{cause} are filling the {space} of {server}, which has room for about {} more.{now} In about {}, new jobs will be refused.",
            bytes(left),
            span(time),
        );
        let remedy = format!("{remedy}. Or give {server} more {more}.");
        Some(Problem::filling(code, &server, &headline, text, remedy, time))
    }
}

/// The warning about a space, unless that is short already.
pub(super) fn warning(observations: &Observations, code: ProblemCode) -> Option<Problem> {
    let is_disk = code == ProblemCode::DiskFilling;
    let mut voters = observations.voters.iter();
    let is_short = voters.any(|voter_status| {
        if is_disk { voter_status.disk_lack.is_some() } else { voter_status.memory_lack.is_some() }
    });
    observations.growth.as_ref().filter(|_| !is_short)?.problem(observations, code)
}

#[cfg(test)]
mod tests {
    use super::{
        super::{observations::tests::seen_by, problem::Severity},
        *,
    };

    /// Samples each minute: the megabytes kept and left, and the unfinished and failed jobs.
    fn problem(code: ProblemCode, minutes: &[[u64; 4]]) -> Option<(String, Severity)> {
        let (history, start, mut observations) =
            (GrowthHistory::default(), Instant::now(), seen_by("n1", ["n1"]));
        for (minute, [kept, left, unfinished, failed]) in (0..).zip(minutes.iter().copied()) {
            let space = Some(Space {
                server: "n1".into(),
                kept: kept << 20,
                left: left << 20,
                is_pinned: false,
            });
            let at = start + Duration::from_mins(minute);
            let sample = Sample {
                at,
                state_ms: 0,
                disks: 1,
                memory: space.clone(),
                disk: space,
                unfinished,
                failed,
                added: 0,
            };
            observations.growth = Some(history.record(sample));
        }
        warning(&observations, code).map(|problem| (problem.headline, problem.severity))
    }

    #[test]
    fn growth_is_named_and_is_critical_in_its_last_hour() {
        use {ProblemCode::*, Severity::*};
        for (code, last, headline, severity) in [
            (MemoryFilling, [501, 200, 9, 0], "Waiting jobs will fill the memory of n1", Warning),
            (MemoryFilling, [510, 191, 1, 9], "Failed jobs will fill the memory of n1", Critical),
            (DiskFilling, [510, 191, 9, 0], "Waiting jobs will fill the disk of n1", Critical),
            (DiskFilling, [500, 200, 0, 0], "Other files will fill the disk of n1", Warning),
        ] {
            assert_eq!(
                problem(code, &[[500, 201, 0, 0], last]),
                Some((headline.to_owned(), severity))
            );
        }
        let pause = [[500, 201, 0, 0], [550, 151, 9, 0], [549, 152, 8, 0]];
        assert!(problem(MemoryFilling, &pause).is_some(), "between two batches");
        let others: Vec<_> = (0..6).map(|minute| [1, 900 - 5 * minute, 0, 0]).collect();
        assert_eq!(
            [5, 6].map(|minutes| problem(DiskFilling, &others[..minutes]).is_some()),
            [false, true]
        );
    }

    #[test]
    fn a_catch_up_is_no_growth() {
        let (history, at) = (GrowthHistory::default(), Instant::now());
        let empty = Sample {
            at,
            state_ms: 0,
            disks: 1,
            memory: None,
            disk: None,
            unfinished: 0,
            failed: 0,
            added: 0,
        };
        history.record(empty.clone());
        let growth =
            history.record(Sample { at: at + SPACING, state_ms: 1 << 40, added: 1 << 30, ..empty });
        assert_eq!((growth.before.len(), growth.ended_per_minute()), (0, 0));
    }

    #[test]
    fn finished_jobs_count_only_if_eviction_leaves_them() {
        let space = |used| Space::new("n1".into(), 1000, used, used - 100, 700);
        assert_eq!(
            [860, 960].map(|used| (space(used).kept, space(used).left)),
            [(60, 840), (860, 40)]
        );
    }

    #[test]
    fn a_peak_a_steady_backlog_and_a_varying_process_are_no_problem() {
        for last in [[300, 400, 9, 0], [500, 100, 0, 0], [400, 300, 0, 0]] {
            let first = if last[0] == 300 { [0, 700, 0, 0] } else { [500, 201, 0, 0] };
            assert_eq!(problem(ProblemCode::MemoryFilling, &[first, last]), None);
        }
    }
}
