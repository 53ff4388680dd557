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

use state::JobId;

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
pub enum ResourceToFill {
    /// The disks, with payloads.
    Disk,
    /// The memory, with tags. They take space in snapshots, too.
    Memory,
}

/// What the heavy clients do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FillStage {
    /// They send every kind of command, mostly with short texts.
    Calm,
    /// They add jobs until one is refused.
    Filling(ResourceToFill),
    /// They try to get more in by all other means.
    Full(ResourceToFill),
    /// They purge until an add is taken.
    Emptying,
}

/// The state that the heavy clients share.
#[derive(Debug)]
pub struct FillRounds(Mutex<RoundState>);

#[derive(Debug)]
struct RoundState {
    stage: FillStage,
    /// When the stage began, in simulated time.
    since: Duration,
    /// The number of the next round. Of three rounds, one fills the memory.
    round: u64,
    kept: BTreeSet<JobId>,
    /// Until when a server may believe that others have filled a disk.
    crowded_until: Duration,
}

impl FillRounds {
    /// Begins calmly. `round` is the number of the first round.
    pub fn new(round: u64) -> Self {
        let (stage, since, kept) = (FillStage::Calm, Duration::ZERO, BTreeSet::new());
        Self(Mutex::new(RoundState { stage, since, round, kept, crowded_until: Duration::ZERO }))
    }

    /// Returns the stage, and how long it has lasted. Begins the next stage when it is due.
    pub(super) fn advance(&self) -> (FillStage, Duration) {
        let mut inner = self.inner();
        let lasted = now().saturating_sub(inner.since);
        match inner.stage {
            FillStage::Calm if lasted >= CALM => {
                let target = if inner.round % 3 == 2 {
                    ResourceToFill::Memory
                } else {
                    ResourceToFill::Disk
                };
                inner.round += 1;
                inner.enter(FillStage::Filling(target));
            }
            FillStage::Filling(_) if lasted >= FILLING => inner.enter(FillStage::Calm),
            FillStage::Full(_) if lasted >= FULL => inner.enter(FillStage::Emptying),
            _ => {}
        }
        (inner.stage, now().saturating_sub(inner.since))
    }

    /// Notes that an add was refused because the cluster is full.
    pub(super) fn on_refused(&self) {
        let mut inner = self.inner();
        if let FillStage::Filling(target) = inner.stage {
            inner.enter(FillStage::Full(target));
        }
    }

    /// Notes that an add was taken after a purge. Returns whether that ended a round.
    pub(super) fn on_space_freed(&self) -> bool {
        let mut inner = self.inner();
        let was_emptying = inner.stage == FillStage::Emptying;
        if was_emptying {
            inner.enter(FillStage::Calm);
        }
        was_emptying
    }

    /// Returns whether the cluster has refused an add, and nothing was purged since.
    pub fn is_full(&self) -> bool {
        matches!(self.inner().stage, FillStage::Full(_))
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

    fn inner(&self) -> MutexGuard<'_, RoundState> {
        self.0.lock().expect("nothing panics in here")
    }
}

impl RoundState {
    fn enter(&mut self, stage: FillStage) {
        (self.stage, self.since) = (stage, now());
    }
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}
