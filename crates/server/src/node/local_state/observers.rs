//! Notifies other parts of the node of applied log entries.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use state::{
    AccessControl, AuditRecord, Change, Deadlines, ErasedJobs, RemovedJobs, Rev, State, Transition,
    WallMs,
};
use tokio::sync::watch;

use super::{
    Archive, LeaseLossNotifier, PayloadStore, RemovedJob, failures::QueueAttemptFailureStreaks,
    held_memory::HeldMemoryTotal, job_counters::JobCounters, job_watchers::JobWatchers,
};
use crate::node::common::Clock;

/// Claims that wait for jobs.
pub(crate) trait WaitingClaimNotifier: fmt::Debug + Send + Sync {
    /// Wakes the claims that these changes concern. Called while an entry is applied, so it must not wait.
    fn on_changes(&self, changes: Vec<Change>);
}

/// Listeners to the changes of jobs. Called while an entry is applied, so no call may wait.
pub(crate) trait EventListeners: fmt::Debug + Send + Sync {
    /// Whether [`EventListeners::on_jobs`] should be called.
    fn is_recording(&self) -> bool;

    /// Records how an entry changed jobs. `at` is the entry's time.
    fn on_jobs(&self, at: WallMs, transitions: Vec<Transition>);

    /// Records calls that are new in the audit, the newest first.
    fn on_audit(&self, calls: Vec<(u64, Arc<AuditRecord>)>);

    /// Records that a snapshot replaced the state, without the entries that led to it.
    fn on_snapshot(&self, at: WallMs, rev: Rev);
}

/// The space that a state takes on the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(clippy::struct_field_names, reason = "each name has its unit")]
pub(crate) struct DiskFootprint {
    /// The most that its next snapshot takes, bytes.
    pub(crate) snapshot_bytes: u64,
    /// The length of its stored payloads, bytes.
    pub(crate) payload_bytes: u64,
    /// By how much the snapshot grows if all jobs fail in a shortage, bytes.
    pub(crate) reserved_bytes: u64,
    /// About the size of the snapshot once all jobs have left, bytes.
    pub(crate) drained_bytes: u64,
}

/// The parts of the node that are notified of applied entries. None of them makes `apply` wait: a change
/// wakes at most a few callers under a short lock, a new value replaces the previous value, and the archive
/// drops jobs that it has no space for.
#[derive(Debug)]
pub(crate) struct Observers {
    archive: Arc<dyn Archive>,
    waiters: Arc<dyn WaitingClaimNotifier>,
    listeners: Arc<dyn EventListeners>,
    job_ends: Arc<JobWatchers>,
    job_changes: Arc<JobWatchers>,
    losses: Arc<LeaseLossNotifier>,
    failures: QueueAttemptFailureStreaks,
    job_counters: JobCounters,
    deadlines: watch::Sender<Deadlines>,
    access: watch::Sender<AccessControl>,
    erased: watch::Sender<ErasedJobs>,
    /// [`AccessControl::is_closed`], for connections between servers.
    is_closed: Arc<AtomicBool>,
    clock: Arc<dyn Clock>,
    /// The time of the last applied entry, by the machine's monotonic clock.
    applied_ms: AtomicU64,
    /// The fields of the [`DiskFootprint`], so that requests needn't wait for the state's lock.
    footprint: [AtomicU64; 4],
    /// [`State::lanes_per_claim`], for the same reason.
    lanes_per_claim: AtomicUsize,
    /// [`State::wide_dependency_count`], for the same reason.
    wide_dependency_count: AtomicUsize,
    /// The size of the statistics in the last snapshot, bytes. They grow slowly.
    pub(super) statistics_bytes: AtomicU64,
    pub(crate) held_memory: HeldMemoryTotal,
}

impl Observers {
    pub(crate) fn new(
        archive: Arc<dyn Archive>,
        waiters: Arc<dyn WaitingClaimNotifier>,
        listeners: Arc<dyn EventListeners>,
        clock: Arc<dyn Clock>,
        is_closed: Arc<AtomicBool>,
    ) -> Self {
        let mut access = AccessControl::default();
        access.is_closed = is_closed.load(Ordering::Relaxed);
        Self {
            archive,
            waiters,
            listeners,
            job_ends: Arc::default(),
            job_changes: Arc::default(),
            losses: Arc::default(),
            failures: QueueAttemptFailureStreaks::default(),
            job_counters: JobCounters::new(WallMs(clock.wall_ms())),
            deadlines: watch::Sender::default(),
            access: watch::Sender::new(access),
            erased: watch::Sender::default(),
            is_closed,
            clock,
            applied_ms: AtomicU64::default(),
            footprint: Default::default(),
            lanes_per_claim: AtomicUsize::default(),
            wide_dependency_count: AtomicUsize::default(),
            statistics_bytes: AtomicU64::default(),
            held_memory: HeldMemoryTotal::default(),
        }
    }

    /// The space that the state takes on the disk.
    pub(crate) fn footprint(&self) -> DiskFootprint {
        let [snapshot_bytes, payload_bytes, reserved_bytes, drained_bytes] =
            self.footprint.each_ref().map(|bytes| bytes.load(Ordering::Relaxed));
        DiskFootprint { snapshot_bytes, payload_bytes, reserved_bytes, drained_bytes }
    }

    /// How many lanes and queues a claim may visit.
    pub(crate) fn lanes_per_claim(&self) -> usize {
        self.lanes_per_claim.load(Ordering::Relaxed)
    }

    /// How many dependencies the ends of jobs may visit.
    pub(crate) fn wide_dependency_count(&self) -> usize {
        self.wide_dependency_count.load(Ordering::Relaxed)
    }

    pub(super) fn publish_size(&self, footprint: DiskFootprint, state: &State) {
        self.lanes_per_claim.store(state.lanes_per_claim(), Ordering::Relaxed);
        self.wide_dependency_count.store(state.wide_dependency_count(), Ordering::Relaxed);
        self.footprint[0].store(footprint.snapshot_bytes, Ordering::Relaxed);
        self.footprint[1].store(footprint.payload_bytes, Ordering::Relaxed);
        self.footprint[2].store(footprint.reserved_bytes, Ordering::Relaxed);
        self.footprint[3].store(footprint.drained_bytes, Ordering::Relaxed);
    }

    /// The calls that wait for a job to end.
    pub(crate) fn job_ends(&self) -> &Arc<JobWatchers> {
        &self.job_ends
    }

    /// The calls that wait for a job's next change.
    pub(crate) fn job_changes(&self) -> &Arc<JobWatchers> {
        &self.job_changes
    }

    /// The workers that wait for news of lost jobs.
    pub(crate) fn losses(&self) -> &Arc<LeaseLossNotifier> {
        &self.losses
    }

    /// The listeners to the changes of jobs.
    pub(super) fn listeners(&self) -> &dyn EventListeners {
        &*self.listeners
    }

    /// The consecutive failed attempts of each queue.
    pub(crate) fn failures(&self) -> &QueueAttemptFailureStreaks {
        &self.failures
    }

    /// The counters of the jobs' changes.
    pub(crate) fn job_counters(&self) -> &JobCounters {
        &self.job_counters
    }

    /// The deadlines of the state. Receivers are woken when a deadline becomes earlier.
    pub(crate) fn deadlines(&self) -> watch::Receiver<Deadlines> {
        self.deadlines.subscribe()
    }

    /// The time since the last applied entry, ms.
    pub(super) fn idle_ms(&self) -> u64 {
        self.clock.monotonic_ms().saturating_sub(self.applied_ms.load(Ordering::Relaxed))
    }

    /// Notifies all parts of an entry that was just applied. `departed` are the jobs that left the state, and the store
    /// of their payloads.
    pub(super) fn report(
        &self,
        changes: Vec<Change>,
        deadlines: Deadlines,
        departed: (RemovedJobs, &Arc<PayloadStore>),
    ) {
        for change in &changes {
            match change {
                Change::Ended { job, .. } => self.job_ends.wake(job),
                Change::Purged { .. } => {
                    self.job_ends.wake_all();
                    self.job_changes.wake_all();
                }
                _ => {}
            }
        }
        if !changes.is_empty() {
            self.waiters.on_changes(changes);
        }
        self.publish(deadlines);
        self.applied_ms.store(self.clock.monotonic_ms(), Ordering::Relaxed);
        let (RemovedJobs(jobs), payloads) = departed;
        if !jobs.is_empty() {
            let departed = jobs.into_iter().map(|job| RemovedJob::new(job, payloads));
            self.archive.offer(departed.collect());
        }
    }

    /// The access tokens in the state.
    pub(crate) fn access(&self) -> AccessControl {
        self.access.borrow().clone()
    }

    /// [`AccessControl::is_closed`].
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Follows [`Observers::access`].
    pub(crate) fn access_changes(&self) -> watch::Receiver<AccessControl> {
        self.access.subscribe()
    }

    /// Publishes the access tokens, if they have changed.
    pub(super) fn publish_access(&self, next: &AccessControl) {
        self.access.send_if_modified(|last| {
            let has_changed = !last.is_unchanged(next);
            if has_changed {
                last.clone_from(next);
                self.is_closed.store(next.is_closed, Ordering::Relaxed);
            }
            has_changed
        });
    }

    /// Follows the jobs that were erased.
    pub(crate) fn erased_changes(&self) -> watch::Receiver<ErasedJobs> {
        self.erased.subscribe()
    }

    /// Publishes the erased jobs, if they have changed.
    pub(super) fn publish_erased(&self, next: &ErasedJobs) {
        if next.is_empty() || self.erased.borrow().is_unchanged(next) {
            return;
        }
        self.archive.erase(next.clone());
        self.erased.send_replace(next.clone());
    }

    /// Publishes the deadlines of the state.
    pub(super) fn publish(&self, next: Deadlines) {
        self.deadlines.send_if_modified(|last| {
            let is_sooner = next.is_behind
                || is_sooner(next.clock, last.clock)
                || is_sooner(next.wall, last.wall);
            *last = next;
            is_sooner
        });
    }
}

fn is_sooner<T: Ord>(next: Option<T>, last: Option<T>) -> bool {
    match (next, last) {
        (Some(next), Some(last)) => next < last,
        (Some(_), None) => true,
        (None, _) => false,
    }
}
