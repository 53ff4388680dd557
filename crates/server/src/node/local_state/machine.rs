//! The queue as Raft's state machine: decodes and applies log entries, and notifies the parts of
//! the node that wait for changes.

use std::{
    fmt, io,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use raft::{ExternalFileUsage, LogIndex, MachineError, SnapshotExporter, StateMachine};
use state::{
    self, Change, Command, CommandReply, Entry, JobId, JobOrTombstone, Outcome, Rev, State,
    StateImage,
};

use super::{
    DiskFootprint, HeldMemory, Observers, Statistics,
    payloads::{CompactedFiles, PayloadStore},
    snapshot::{self, PayloadSource},
};
use crate::node::common::codec;

/// The queue's state on this replica.
#[derive(Debug)]
pub(crate) struct Machine {
    state: State,
    statistics: Statistics,
    payloads: Arc<PayloadStore>,
    observers: Arc<Observers>,
    /// The position of the state that a snapshot is about to replace. Until then, `state` is empty.
    replaced: Option<AppliedPosition>,
}

/// The position up to which a state has applied the log. A node keeps reporting it while it reads a
/// snapshot.
#[derive(Debug, Clone, Copy)]
struct AppliedPosition {
    rev: Rev,
    hash: u128,
    version: u32,
}

impl Machine {
    /// An empty queue.
    pub(crate) fn new(observers: Arc<Observers>, payloads: Arc<PayloadStore>) -> Self {
        let state = State::default();
        let statistics = Statistics::default();
        Self { state, statistics, payloads, observers, replaced: None }
    }

    /// The long payloads of the queue's jobs.
    pub(crate) fn payloads(&self) -> &Arc<PayloadStore> {
        &self.payloads
    }

    /// The counts of the queue's jobs over time.
    pub(crate) fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    /// The queue. Empty while this node reads a snapshot, so responses to clients come from
    /// [`Machine::loaded_state`].
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// The queue; `None` while this node reads a snapshot.
    pub(crate) fn loaded_state(&self) -> Option<&State> {
        if self.replaced.is_none() { Some(&self.state) } else { None }
    }

    /// The last revision that this node has applied.
    pub(crate) fn rev(&self) -> Rev {
        self.replaced.map_or(self.state.rev(), |old| old.rev)
    }

    /// The hash chain of all entries that this node has applied.
    pub(crate) fn hash(&self) -> u128 {
        self.replaced.map_or_else(|| self.state.hash(), |old| old.hash)
    }

    /// Whether the job is in a terminal state or has left the state.
    pub(crate) fn has_ended(&self, job: &JobId) -> bool {
        match self.state.job(job) {
            Some(JobOrTombstone::Job(job)) => job.state.is_terminal(),
            Some(JobOrTombstone::Tombstone(_)) => true,
            None => self.replaced.is_none(),
        }
    }

    /// How long ago this replica applied its last entry, ms.
    pub(crate) fn idle_ms(&self) -> u64 {
        self.observers.idle_ms()
    }

    /// Counts a frozen copy of the state. The copy shares the state's memory at first, but keeps
    /// every job that leaves the state.
    pub(crate) fn hold_copy(&self) -> HeldMemory {
        self.observers.held_memory.hold(self.state.weight())
    }

    /// The most memory that copies of the state and connections take, bytes.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.observers.held_memory.bytes()
    }

    fn footprint(&self) -> DiskFootprint {
        let statistics_bytes = self.observers.statistics_bytes.load(Ordering::Relaxed);
        DiskFootprint {
            snapshot_bytes: self.state.snapshot_bytes()
                + self.payloads.listing_bytes()
                + statistics_bytes,
            payload_bytes: self.state.stored_bytes(),
            reserved_bytes: self.state.reserved_snapshot_bytes(),
            drained_bytes: self.state.drained_snapshot_bytes() + statistics_bytes,
        }
    }

    /// Publishes the current deadlines without an entry.
    pub(crate) fn publish_deadlines(&self) {
        self.observers.publish(self.state.deadlines());
    }
}

/// Jobs that were claimed at the end of their own entry needn't wake another claim.
fn drop_needless_wake_ups(changes: &mut Vec<Change>, outcomes: &[Outcome], state: &State) {
    if matches!(outcomes.last(), Some(Outcome { result: Ok(CommandReply::Claimed(_)), .. })) {
        changes.retain(|change| match change {
            Change::Ready { queue, .. } | Change::ReadyFor { queue, .. } => {
                state.has_ready_jobs(queue)
            }
            _ => true,
        });
    }
}

/// The queue at one moment.
#[derive(Debug)]
pub(crate) struct StateMachineSnapshot {
    image: StateImage,
    statistics: Statistics,
    payloads: Arc<PayloadStore>,
    observers: Arc<Observers>,
    snapshot_bytes: u64,
    compacted_files: CompactedFiles,
    _memory: HeldMemory,
}

impl StateMachine for Machine {
    const VERSION: u32 = state::VERSION;

    const HISTORY_SINCE: u32 = state::Version::SEVENTH.0;
    type Entry = Entry;
    type Outcome = Vec<Outcome>;
    type Image = StateMachineSnapshot;

    fn decode(index: LogIndex, entry: &Bytes) -> Result<Entry, MachineError> {
        let refused =
            |reason: &dyn fmt::Display| MachineError(format!("log entry {index}: {reason}"));
        let entry = codec::decode_entry(entry).map_err(|reason| refused(&reason))?;
        for command in &entry.commands {
            if let Command::SwitchVersion(version) = command {
                version.check().map_err(|reason| refused(&reason))?;
            }
        }
        Ok(entry)
    }

    fn version(&self) -> u32 {
        self.replaced.map_or(self.state.version(), |old| old.version)
    }

    fn state_hash(&self) -> u64 {
        u64::try_from(self.hash() >> 64).expect("half of the bits are left")
    }

    fn apply(&mut self, entry: Entry) -> Vec<Outcome> {
        // Applying consumes the entry, so first extract what the observers need from it.
        let listeners = self.observers.listeners();
        let failures = self.observers.failures();
        let ending_attempts = failures.attempts_to_watch(&entry);
        let step_errors = super::job_counters::step_errors(&entry);
        let losses = self.observers.losses();
        let revocations = losses.expect(&entry);
        let watchers = self.observers.job_changes();
        let progress_reports = if watchers.is_empty() {
            None
        } else {
            Some(super::job_watchers::progress_reports(&entry))
        };
        let wall = entry.stamp.wall;
        let last_audited = self.state.audit().last();

        self.payloads.before_entry(&entry);
        let (applied, transitions) = self.state.apply_watched(entry);
        self.payloads.take(applied.to_store);
        self.observers.publish_size(self.footprint(), &self.state);

        // Wake the calls that wait for lost leases or for changes of jobs.
        if let Some(revocations) = revocations {
            losses.report(&revocations, &transitions);
        }
        if let Some(progress_reports) = progress_reports {
            let jobs =
                transitions.iter().map(|transition| &transition.job).chain(&progress_reports);
            watchers.wake_with_parents(jobs, &self.state);
        }

        // Update the counters and the statistics.
        let waited_ms = self.observers.job_counters().record(wall, &transitions, &applied.outcomes);
        self.observers.job_counters().record_steps(step_errors, &applied.outcomes, &self.state);
        self.statistics.count((wall, self.state.version()), &transitions, &waited_ms);

        // Feed the event streams.
        if !transitions.is_empty() && listeners.is_recording() {
            listeners.on_jobs(wall, transitions);
        }
        if self.state.audit().last() > last_audited && listeners.is_recording() {
            let newest_first = self.state.audit().before(u64::MAX);
            let new_calls = newest_first.take_while(|(sequence, _)| *sequence > last_audited);
            listeners
                .on_audit(new_calls.map(|(sequence, call)| (sequence, Arc::clone(call))).collect());
        }

        failures.record(ending_attempts, &applied.outcomes, &self.state);
        self.observers.publish_access(self.state.access());
        self.observers.publish_erased(self.state.erased());

        // Report the changes, which wakes the waiting claims.
        let removed = (applied.removed_jobs, &self.payloads);
        let mut changes = applied.changes;
        drop_needless_wake_ups(&mut changes, &applied.outcomes, &self.state);
        self.observers.report(changes, self.state.deadlines(), removed);
        applied.outcomes
    }

    fn freeze(&self) -> StateMachineSnapshot {
        StateMachineSnapshot {
            image: self.state.freeze(),
            statistics: self.statistics.clone(),
            payloads: Arc::clone(&self.payloads),
            observers: Arc::clone(&self.observers),
            snapshot_bytes: self.footprint().snapshot_bytes,
            compacted_files: CompactedFiles::default(),
            _memory: self.hold_copy(),
        }
    }

    fn write(frozen: &mut StateMachineSnapshot, out: &mut dyn io::Write) -> io::Result<()> {
        frozen
            .observers
            .statistics_bytes
            .store(frozen.statistics.snapshot_bytes(), Ordering::Relaxed);
        frozen.compacted_files =
            frozen.payloads.persist_frozen(&frozen.image, frozen.snapshot_bytes)?;
        snapshot::write(
            &frozen.image,
            &frozen.statistics,
            PayloadSource::Listed(&frozen.compacted_files.listed),
            out,
        )
    }

    fn on_snapshot_saved(frozen: StateMachineSnapshot) {
        frozen.payloads.on_kept(&frozen.compacted_files);
    }

    fn exporter(&self, head: &[u8]) -> Option<Box<dyn SnapshotExporter>> {
        let reader = Arc::new(self.payloads.reader());
        let unrepaired = self.payloads.unrepaired(1).1.pop();
        if !snapshot::lists_files(head) {
            return None;
        }
        Some(Box::new(snapshot::Exporter { bytes_of: reader, unrepaired }))
    }

    fn delete_files(&self) -> io::Result<()> {
        self.payloads.empty_files()
    }

    fn own_files(&self) -> ExternalFileUsage {
        let DiskFootprint { snapshot_bytes, payload_bytes: needed_bytes, .. } = self.footprint();
        let bytes = self.payloads.bytes();
        let unwritten_bytes = self.payloads.unwritten_bytes();
        ExternalFileUsage { bytes, needed_bytes, unwritten_bytes, snapshot_bytes }
    }

    fn is_busy(&self) -> bool {
        self.payloads.is_busy()
    }

    fn placeholder(&self) -> Self {
        let empty = Self::new(Arc::clone(&self.observers), self.payloads.empty_sibling());
        let old = AppliedPosition { rev: self.rev(), hash: self.hash(), version: self.version() };
        Self { replaced: Some(old), ..empty }
    }

    fn restore(&self, source: &mut dyn io::Read) -> Result<Self, MachineError> {
        let payloads = self.payloads.empty_sibling();
        let (state, statistics) = snapshot::read(source, Some(&payloads))
            .map_err(|reason| MachineError(format!("queue snapshot: {reason}")))?;
        if state.rev() != self.rev() {
            self.observers.listeners().on_snapshot(state.wall(), state.rev());
        }

        let observers = Arc::clone(&self.observers);
        observers.statistics_bytes.store(statistics.snapshot_bytes(), Ordering::Relaxed);
        Ok(Self { state, statistics, payloads, observers, replaced: None })
    }

    fn installed(&self) {
        self.payloads.remove_others();
        self.observers.publish_size(self.footprint(), &self.state);
        self.publish_deadlines();
        self.observers.publish_access(self.state.access());
        self.observers.publish_erased(self.state.erased());

        // Any job may have changed, so every waiting call must check again.
        self.observers.job_ends().wake_all();
        self.observers.job_changes().wake_all();
        self.observers.losses().respond_to_all();
        self.observers.job_counters().on_snapshot();
    }
}

#[cfg(test)]
mod tests;
