//! Warns before the ids of finished jobs fill the memory. Everything else of a finished job can be evicted.

use std::time::Duration;

use state::{Limits, RETENTION_MS_MIN, RetentionView, WallMs};

use super::{
    filling,
    observations::Observations,
    problem::{Problem, ProblemCode, Severity},
    text::{bytes, short, span},
};
use crate::node::{components::Node, health::beside_jobs_bytes, local_state::Window};

/// The rate is the average of this many buckets of this length: a minute.
const STEPS: u64 = 12;
const STEP_MS: u64 = 5_000;
/// The memory of an id, bytes, until there are this many tombstones to measure it.
const ID_BYTES: u64 = 52;
const MEASURED_FROM: u64 = 1_000;
/// With more time left than this, and much memory, the rate is probably a peak that ends in time.
const SOON_MINUTES: u64 = 360;
/// The retentions that the remedy may name, in minutes.
const CHOICES: [(u64, &str); 7] =
    [(10_080, "7d"), (1440, "1d"), (360, "6h"), (60, "1h"), (30, "30m"), (15, "15m"), (5, "5m")];

/// The remedy for a server that ids have filled.
pub(super) const FORGET_IDS: &str =
    "Forget the ids of finished jobs within ten minutes (`queue retention 5m --shorten-ids`)";

/// How fast ids accumulate, and the memory for them.
#[derive(Debug, Clone)]
pub(super) struct IdGrowth {
    retention: RetentionView,
    /// The jobs that have ended in the last minute.
    per_minute: u64,
    /// The least `memory_max_bytes` that is known, and its server.
    smallest: (u64, String),
    /// A server for whose memory finished jobs are evicted.
    evicting: Option<String>,
}

impl IdGrowth {
    /// `None` without a memory limit.
    pub(super) fn measure(node: &Node, now: WallMs, ended_per_minute: u64) -> Option<Self> {
        let me = node.shared.replica.status().borrow().me.label.clone();
        let own = node.health.memory().use_now().map(|memory_use| (memory_use.max_bytes, me));
        // Whole jobs fill a server long before ids do. It then reports its limit.
        let others = node.health.evicting_for_memory();
        let evicting = others.first().map(|(peer, _)| peer.label.clone());
        let smallest = others
            .into_iter()
            .map(|(peer, low_memory)| (low_memory.max_bytes, peer.label))
            .chain(own)
            .min()?;
        node.shared.replica.read_machine(|machine| {
            let window = Window::until(WallMs(now.0.saturating_sub(STEP_MS)), STEP_MS, STEPS);
            let per_minute = machine.statistics().rates(STEP_MS)?.sum_of(None, window).completed;
            Some(Self {
                retention: machine.state().retention(),
                per_minute: ended_per_minute.max(per_minute.into()),
                smallest,
                evicting,
            })
        })
    }

    /// Early eviction is normal on a small server, unless an operator has asked for a longer retention.
    fn retention_problem(&self) -> Option<Problem> {
        let is_extended = self.retention.retention_ms > Limits::default().retention_ms;
        let server = self.evicting.as_ref().filter(|_| is_extended)?;
        let headline = format!("The retention doesn't fit the memory of {}", short(server));
        let text = format!(
            "{server} is low on memory, so finished jobs are evicted before their retention ends."
        );
        let remedy = format!(
            "Keep finished jobs for less time (`queue retention 1h`), or give {server} more memory."
        );
        Some(Problem::new(
            ProblemCode::MemoryFilling,
            Severity::Warning,
            server,
            &headline,
            text,
            remedy,
        ))
    }

    fn problem(&self) -> Option<Problem> {
        let RetentionView { retention_ms, tombstones, tombstone_bytes, can_shorten, .. } =
            self.retention;
        let (max_bytes, server) = &self.smallest;
        let id_bytes =
            if tombstones < MEASURED_FROM { ID_BYTES } else { tombstone_bytes / tombstones };
        // The allocator needs a fifth more than the state counts.
        let room_bytes = (max_bytes - beside_jobs_bytes(*max_bytes)) / 6 * 5;
        let minute_bytes = self.per_minute * id_bytes;
        let needed = |ms| minute_bytes * (Limits::default().id_retention_ms(ms) / 60_000);
        let (needed_bytes, left_bytes) =
            (needed(retention_ms), room_bytes.saturating_sub(tombstone_bytes));
        // Far more ids than this rate leaves may come from a longer retention, and then they stay.
        let free_bytes =
            if can_shorten && tombstone_bytes > 2 * needed_bytes { left_bytes } else { room_bytes };
        let is_soon = left_bytes <= (SOON_MINUTES * minute_bytes).max(room_bytes / 4);
        if needed_bytes <= free_bytes || !is_soon {
            return None;
        }
        let time = Duration::from_mins((left_bytes / minute_bytes).max(1));
        let left = span(time);
        let text = format!(
            "At {} jobs per second, the ids of finished jobs will need {}, but {server} has about {} for them. \
             In about {left}, new jobs will be refused.",
            self.per_minute.div_ceil(60),
            bytes(needed_bytes),
            bytes(free_bytes),
        );
        // Existing ids keep their deadlines, so new ones must fit beside them.
        let fitting =
            |bytes| CHOICES.into_iter().find(|entry| needed(entry.0 * 60_000) <= bytes / 4 * 3);
        let shorten =
            |words: String| format!("keep finished jobs for less time (`queue retention {words}`)");
        let more_memory = format!("give {server} more memory");
        let remedy = match (fitting(left_bytes), needed(RETENTION_MS_MIN) <= room_bytes) {
            _ if !can_shorten => more_memory,
            (Some((_, choice)), _) => format!("{}, or {more_memory}", shorten(choice.to_owned())),
            (None, true) => format!("{}, or {more_memory}", shorten("5m --shorten-ids".to_owned())),
            (None, false) if retention_ms > RETENTION_MS_MIN => {
                format!("{}, and {more_memory}", shorten("5m".to_owned()))
            }
            (None, false) => more_memory,
        };
        let headline = format!("Finished jobs will fill the memory of {}", short(server));
        let (code, remedy) = (ProblemCode::MemoryFilling, format!("If this rate lasts, {remedy}."));
        // While there are few ids, it is probably a peak, and must not page anybody.
        Some(if tombstone_bytes < room_bytes / 4 {
            Problem::new(code, Severity::Warning, server, &headline, text, remedy)
        } else {
            Problem::filling(code, server, &headline, text, remedy, time)
        })
    }
}

/// The memory of the tombstones, bytes, if they take most of the state's, and a shorter retention would help.
pub(super) fn dominant_id_bytes(node: &Node) -> Option<u64> {
    node.shared.replica.read_machine(|machine| {
        let state = machine.state();
        let RetentionView { tombstone_bytes, can_shorten, .. } = state.retention();
        (can_shorten && 2 * tombstone_bytes > state.weight()).then_some(tombstone_bytes)
    })
}

pub(super) fn problems(observations: &Observations) -> Option<Problem> {
    let is_full = observations.voters.iter().any(|voter| voter.memory_lack.is_some());
    let growth = observations.id_growth.as_ref().filter(|_| !is_full)?;
    let forecasts = growth
        .problem()
        .into_iter()
        .chain(filling::warning(observations, ProblemCode::MemoryFilling));
    forecasts
        .min_by_key(|problem| problem.full_in.unwrap_or(Duration::MAX))
        .or_else(|| growth.retention_problem())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(per_second: u64, minutes: u64, tombstones: u64) -> Option<Problem> {
        growth(per_second, minutes, tombstones).problem()
    }

    /// On a server with 1 GiB.
    fn growth(per_second: u64, minutes: u64, tombstones: u64) -> IdGrowth {
        let retention = RetentionView {
            retention_ms: minutes * 60_000,
            tombstones,
            tombstone_bytes: tombstones * ID_BYTES,
            can_shorten: minutes > 5,
            ..RetentionView::default()
        };
        let smallest = (751_000_000, "n1".into());
        IdGrowth { retention, per_minute: 60 * per_second, smallest, evicting: None }
    }

    #[test]
    fn early_eviction_is_a_problem_with_a_longer_retention() {
        let evicting = |minutes| IdGrowth { evicting: Some("n1".into()), ..growth(0, minutes, 0) };
        let all = [evicting(60), growth(0, 1440, 0), evicting(1440)];
        assert_eq!(
            all.map(|id_growth| id_growth.retention_problem().is_some()),
            [false, false, true]
        );
    }

    #[test]
    fn a_rate_that_fits_is_no_problem() {
        assert_eq!(problem(50, 10_080, 0), None, "a peak with days to spare");
        assert_eq!(
            [problem(0, 60, 9_000_000), problem(1000, 60, 0), problem(5000, 5, 0)],
            [None, None, None]
        );
    }

    #[test]
    fn a_small_server_has_little_memory_for_ids() {
        let small = IdGrowth { smallest: (180 << 20, "n1".into()), ..growth(1400, 60, 80_000) };
        assert_eq!(small.problem().unwrap().full_in, Some(Duration::from_mins(1)));
    }

    #[test]
    fn the_remedy_names_a_retention_that_fits_beside_existing_ids() {
        for (per_second, minutes, tombstones, remedy) in [
            (50, 10_080, 6_900_000, "(`queue retention 6h`), or"),
            (200, 60, 8_000_000, "(`queue retention 15m`), or"),
            (1500, 60, 0, "(`queue retention 30m`), or"),
            (1500, 60, 6_000_000, "(`queue retention 5m`), or"),
            (1500, 60, 8_000_000, "(`queue retention 5m --shorten-ids`), or"),
            (20_000, 60, 0, "(`queue retention 5m`), and give"),
            (20_000, 5, 0, "lasts, give n1 more memory."),
        ] {
            let problem = problem(per_second, minutes, tombstones).unwrap();
            assert!(problem.remedy.contains(remedy), "{problem:?}");
        }
        assert!(problem(5000, 60, 0).unwrap().text.contains("In about 28 min"));
    }
}
