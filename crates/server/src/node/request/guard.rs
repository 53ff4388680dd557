//! Refuses or shortens work that a voter has no disk or memory for. Every replica applies every entry, so this is the only place
//! where that can be decided.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft::Replica;
use state::{Command, Growth};
use tokio::time::Instant;

use super::{demand, wait_allowance::WaitAllowance, work::EncodedCommands};
use crate::node::{
    common::NotAppliedReason,
    health::{HealthMonitor, Pressure},
    local_state::{Machine, Observers},
    peers::AttemptError,
    shared::Shared,
};

/// For this long after a disk became short, work waits instead of being refused. The leader removes finished jobs meanwhile.
const EVICTION_GRACE: Duration = Duration::from_millis(1_500);
/// Work that makes more than its own size waits while this many bytes are on their way into the state. Nothing else limits it, and
/// the memory is measured only after it is applied.
const COPIED_BYTES_MAX: u64 = 16 << 20;

/// Visiting this many lanes or queues costs a claim about as much as one job.
const LANES_PER_STEP: usize = 20;
/// Up to this many lanes, claims are let in without a look at the state, which may have to wait for an entry.
const LANES_UNCOUNTED: usize = 100;
/// Ending a job with this many dependencies costs about as much as ending one more job.
const DEPENDENCIES_PER_STEP: usize = 10;
/// Up to this many dependencies of wide jobs, all of them may end in one entry, so commands need no look at the state.
const DEPENDENCIES_UNCOUNTED: usize = 20_000;

/// Decides which work may enter the log.
#[derive(Debug)]
pub(super) struct ResourceGuard {
    replica: Replica<Machine>,
    observers: Arc<Observers>,
    health: Arc<HealthMonitor>,
    /// The size of the work that was let in and isn't applied yet.
    coming_bytes: Arc<AtomicU64>,
    /// When work was first refused for lack of disk, since new jobs were last let in.
    short_since: Mutex<Option<Instant>>,
    spared_waits: WaitAllowance,
}

/// Counts work as on its way into the state, until it is dropped.
#[derive(Debug)]
pub(super) struct InFlightBytesGuard(Arc<AtomicU64>, u64);

impl Drop for InFlightBytesGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl ResourceGuard {
    pub(super) fn new(shared: &Shared, health: Arc<HealthMonitor>) -> Self {
        let Shared { replica, observers, .. } = shared.clone();
        Self {
            replica,
            observers,
            health,
            coming_bytes: Arc::default(),
            short_since: Mutex::default(),
            spared_waits: WaitAllowance::new(),
        }
    }

    /// Refuses work that a voter has no memory for. Every node knows the voters that are short, and refuses its own clients. The
    /// leader refuses what other nodes don't know yet.
    pub(super) fn check_memory(&self, work: &EncodedCommands) -> Result<(), NotAppliedReason> {
        if work.refused_from < Pressure::Full && self.refuses(work, self.health.memory_pressure()) {
            return Err(NotAppliedReason::MemoryFull);
        }
        Ok(())
    }

    /// Whether work is refused at this step. A long result passes if its job has saved more, because its end frees space.
    fn refuses(&self, work: &EncodedCommands, pressure: Pressure) -> bool {
        let is_refused = |command: Command| {
            pressure >= demand::refused_from_with(&command, self.growth_of(&command))
        };
        pressure >= work.refused_from
            && (work.refused_from != Pressure::NoResults || work.decoded().any(is_refused))
    }

    fn growth_of(&self, command: &Command) -> Growth {
        self.replica.read_machine(|machine| machine.state().growth_of(command))
    }

    /// Whether work waits because a disk is short.
    pub(super) fn lacks_disk_for(&self, refused_from: Pressure) -> bool {
        self.health.disk_pressure(0) >= refused_from
    }

    /// Lets work into this node's log, if need be with shorter texts. After [`AttemptError::NotProposed`] it may be let in a moment later.
    pub(super) fn admit(&self, work: EncodedCommands) -> Result<EncodedCommands, AttemptError> {
        let mut work = self.admit_for_space(work)?;
        if let Some(count) = self.lane_counter(&work) {
            work.steps += self.replica.read_machine(count);
        }
        Ok(work)
    }

    /// Like [`Self::admit`] for a claim, but never waits while an entry is applied.
    pub(super) fn try_admit_claim(&self, work: EncodedCommands) -> Option<EncodedCommands> {
        let mut work = self.admit_for_space(work).ok()?;
        if let Some(count) = self.lane_counter(&work) {
            work.steps += self.replica.try_read_machine(count)?;
        }
        Some(work)
    }

    /// A function that counts the steps that the work's claims need to visit their lanes; `None` if there are few lanes.
    fn lane_counter(&self, work: &EncodedCommands) -> Option<impl Fn(&Machine) -> usize + use<>> {
        let is_costly = work.has_claims && self.observers.lanes_per_claim() > LANES_UNCOUNTED;
        let claims = is_costly.then(|| work.claims())?;
        Some(move |machine: &Machine| {
            claims.iter().map(|claim| machine.state().lanes_of_claim(claim) / LANES_PER_STEP).sum()
        })
    }

    /// Whether ending jobs could make an entry long, so that [`Self::steps_to_end`] must be counted.
    pub(super) fn has_wide_jobs(&self) -> bool {
        self.observers.wide_dependency_count() > DEPENDENCIES_UNCOUNTED
    }

    /// For each command, the steps that it needs to visit the dependencies of the job that it may end.
    pub(super) fn steps_to_end(&self, commands: &[Command]) -> Vec<usize> {
        if commands.iter().all(|command| command.job_to_end().is_none()) {
            return Vec::new();
        }
        self.replica.read_machine(|machine| {
            let count_steps = |job| machine.state().dependency_count(job) / DEPENDENCIES_PER_STEP;
            commands.iter().map(|command| command.job_to_end().map_or(0, count_steps)).collect()
        })
    }

    fn admit_for_space(&self, mut work: EncodedCommands) -> Result<EncodedCommands, AttemptError> {
        self.check_memory(&work)?;
        if !work.schedules.is_empty() {
            self.replica.read_machine(|machine| work.count_schedules(machine.state()));
        }
        let coming_bytes = self.coming_bytes.load(Ordering::Relaxed);
        let mut pressure = self.health.disk_pressure(coming_bytes + work.max_growth_bytes());
        if work.has_saves {
            self.check_saves(&work, pressure)?;
        }
        if work.has_texts && pressure.max(self.health.memory_pressure()) >= Pressure::NoResults {
            work = work.with_short_texts();
        }
        if self.refuses(&work, pressure) {
            pressure = self.health.disk_pressure(work.max_growth_bytes());
            return Err(if self.refuses(&work, pressure) {
                self.refusal()
            } else {
                AttemptError::NotProposed
            });
        }
        if work.copied_bytes > 0 && coming_bytes >= COPIED_BYTES_MAX {
            return Err(AttemptError::NotProposed);
        }
        if work.refused_from == Pressure::NoAdds {
            *self.short_since.lock().expect(UNPOISONED) = None;
        }
        if work.has_texts || work.has_saves || work.refused_from <= Pressure::NoResults {
            let bytes = work.max_growth_bytes();
            self.health.memory().record_added(bytes);
            self.coming_bytes.fetch_add(bytes, Ordering::Relaxed);
            work.in_flight_guard =
                Some(Arc::new(InFlightBytesGuard(Arc::clone(&self.coming_bytes), bytes)));
        }
        Ok(work)
    }

    /// In a shortage, refuses what would add to a job's saved values. It does so at once, because the worker can run on.
    fn check_saves(&self, work: &EncodedCommands, disk: Pressure) -> Result<(), AttemptError> {
        let memory = self.health.memory_pressure();
        let pressure = disk.max(memory);
        if pressure < Pressure::NoSaves {
            self.spared_waits.reset();
        }
        if pressure < Pressure::NoAdds {
            return Ok(());
        }
        for command in work.decoded().filter(demand::may_save) {
            let growth = self.growth_of(&command);
            // A job that holds input stays in its slot. Otherwise suspended jobs could fill the space that their next signals need.
            let is_spared = || {
                growth == Growth::ReleasingWait { holds_input: false } && self.allows_wait(&command)
            };
            if pressure >= demand::refused_from_with(&command, growth) && !is_spared() {
                return Err(if memory >= disk {
                    AttemptError::MemoryFull
                } else {
                    AttemptError::DiskFull
                });
            }
        }
        Ok(())
    }

    /// Counts a wait among the few that are accepted although saves are refused.
    fn allows_wait(&self, command: &Command) -> bool {
        let job = match command.inner() {
            Command::Wait(wait) => &wait.lease.job,
            Command::WorkflowWait(wait) => &wait.wait.lease.job,
            _ => return false,
        };
        let saved = self.replica.read_machine(|machine| machine.state().saved(job));
        saved.and_then(|saved| saved.queue).is_some_and(|queue| self.spared_waits.accept(&queue))
    }

    /// Work waits while the leader may still free some space, or hand over to a voter with more space.
    fn refusal(&self) -> AttemptError {
        let since = *self.short_since.lock().expect(UNPOISONED).get_or_insert_with(Instant::now);
        if since.elapsed() < EVICTION_GRACE || self.health.may_transfer_for_disk() {
            AttemptError::NotProposed
        } else {
            AttemptError::DiskFull
        }
    }
}

const UNPOISONED: &str = "nothing panics while the time is locked";
