//! The stage that the heavy clients of all hosts are in. It outlives their hosts.
//!
//! ```text
//!   Calm ──▶ Filling ── an add is refused ──▶ Full ──▶ Emptying ── an add is taken ──▶ Calm …
//! ```

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use quorate::queue::JobId;

/// How long the cluster is left in peace between two rounds.
const CALM: Duration = Duration::from_secs(9);
/// How long clients try to fill it. Faults may keep them from it.
const FILLING: Duration = Duration::from_secs(12);
/// How long they press on when it is full.
const FULL: Duration = Duration::from_secs(4);
/// How long servers may take to notice that other programs have freed disk space. A voter measures its disk every
/// second, a leader that is then cut off trusts its last report for three seconds, and it computes its budget every
/// second.
const NOTICING: Duration = Duration::from_secs(5);

/// The part of the cluster that a round fills.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The disks, with payloads.
    Disk,
    /// The memory, with tags. They take space in snapshots, too.
    Memory,
}

/// What the heavy clients do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// They send every kind of command, mostly with short texts.
    Calm,
    /// They add jobs until one is refused.
    Filling(Target),
    /// They try to get more in by all other means.
    Full(Target),
    /// They purge until an add is taken.
    Emptying,
}

/// The state that the heavy clients share.
#[derive(Debug)]
pub struct Rounds(Mutex<Inner>);

#[derive(Debug)]
struct Inner {
    stage: Stage,
    /// When the stage began, in simulated time.
    since: Duration,
    /// The number of the next round. Of three rounds, one fills the memory.
    round: u64,
    kept: BTreeSet<JobId>,
    /// Until when a server may believe that others have filled a disk.
    crowded_until: Duration,
}

impl Rounds {
    /// Begins calmly. `round` is the number of the first round.
    pub fn new(round: u64) -> Self {
        let (stage, since, kept) = (Stage::Calm, Duration::ZERO, BTreeSet::new());
        Self(Mutex::new(Inner { stage, since, round, kept, crowded_until: Duration::ZERO }))
    }

    /// Returns the stage, and how long it has lasted. Begins the next stage when it is due.
    pub(super) fn advance(&self) -> (Stage, Duration) {
        let mut inner = self.inner();
        let lasted = now().saturating_sub(inner.since);
        match inner.stage {
            Stage::Calm if lasted >= CALM => {
                let target = if inner.round % 3 == 2 { Target::Memory } else { Target::Disk };
                inner.round += 1;
                inner.enter(Stage::Filling(target));
            }
            Stage::Filling(_) if lasted >= FILLING => inner.enter(Stage::Calm),
            Stage::Full(_) if lasted >= FULL => inner.enter(Stage::Emptying),
            _ => {}
        }
        (inner.stage, now().saturating_sub(inner.since))
    }

    /// Notes that an add was refused because the cluster is full.
    pub(super) fn on_refused(&self) {
        let mut inner = self.inner();
        if let Stage::Filling(target) = inner.stage {
            inner.enter(Stage::Full(target));
        }
    }

    /// Notes that an add was taken after a purge. Returns whether that ended a round.
    pub(super) fn on_room(&self) -> bool {
        let mut inner = self.inner();
        let was_emptying = inner.stage == Stage::Emptying;
        if was_emptying {
            inner.enter(Stage::Calm);
        }
        was_emptying
    }

    /// Returns whether the cluster has refused an add, and nothing was purged since.
    pub fn is_full(&self) -> bool {
        matches!(self.inner().stage, Stage::Full(_))
    }

    /// Notes that other programs take the space of a disk until this time.
    pub fn on_space_taken(&self, until: Duration) {
        let mut inner = self.inner();
        inner.crowded_until = inner.crowded_until.max(until + NOTICING);
    }

    /// Returns whether a log may lack space for any entry, because others have filled its disk.
    pub(in crate::workload) fn is_crowded(&self) -> bool {
        now() < self.inner().crowded_until
    }

    /// Notes an acknowledged job that nobody ends.
    pub(super) fn keep(&self, job: JobId) {
        self.inner().kept.insert(job);
    }

    /// Returns the acknowledged jobs that nobody ends.
    pub(super) fn kept(&self) -> BTreeSet<JobId> {
        self.inner().kept.clone()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("nothing panics in here")
    }
}

impl Inner {
    fn enter(&mut self, stage: Stage) {
        (self.stage, self.since) = (stage, now());
    }
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}
