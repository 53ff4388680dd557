//! The requirements for a replicated state machine. It must be deterministic: the result of `apply` depends only on the
//! machine's state and the arguments, and is the same on every replica.

use std::{any::Any, io};

use bytes::Bytes;

use crate::{consensus::types::ApplyOutcome, history::MachineState};

/// A position in the replicated log. The first entry has index 1 (openraft's 0 is the initial
/// configuration); 0 means "nothing applied yet".
pub type LogIndex = u64;

/// A state machine that a [`crate::Replica`] keeps identical on every voter.
pub trait StateMachine: Send + Sync + 'static {
    /// The newest version of the log that this build knows. It must increase whenever this build could interpret a log
    /// differently than the build before. Each build also knows all earlier versions.
    const VERSION: u32;

    /// The first version of the log in which replicas compare the terms of their logs. Builds from before it can't read the frames
    /// and snapshots that this takes.
    const HISTORY_SINCE: u32 = 0;
    /// A decoded entry.
    type Entry: Send + 'static;
    /// The outcome of an entry. Only the caller that proposed the entry on this replica receives it.
    type Outcome: Send + 'static;
    /// The state at one moment, frozen in O(1). It is written to a file while `apply` continues.
    type Image: Send + 'static;

    /// Decodes an entry. Large entries are decoded in parallel, while the entry before them is applied.
    ///
    /// # Errors
    /// [`MachineError`] if this version doesn't understand the entry. The replica then stops, because it must neither
    /// apply nor skip an entry that it can't interpret.
    fn decode(index: LogIndex, entry: &Bytes) -> Result<Self::Entry, MachineError>;

    /// Applies one entry. It must not use a clock, random numbers or anything except the state and its arguments.
    fn apply(&mut self, entry: Self::Entry) -> Self::Outcome;

    /// Freezes the state. It must be O(1), because no entry is applied meanwhile.
    fn freeze(&self) -> Self::Image;

    /// Writes a frozen state. It runs on a blocking thread, in parallel with `apply`. The snapshot may refer to files that the
    /// machine keeps itself. These must be durable when this returns.
    ///
    /// # Errors
    /// The errors of `out` and of the machine's own files. After `StorageFull` the snapshot is tried again later; any other error
    /// stops the replica.
    fn write(image: &mut Self::Image, out: &mut dyn io::Write) -> io::Result<()>;

    /// Called after the snapshot of this frozen state has become this replica's newest. The machine may now delete files that
    /// only earlier snapshots refer to.
    fn on_snapshot_saved(image: Self::Image) {
        drop(image);
    }

    /// Returns an exporter that turns a snapshot of this replica into one that doesn't refer to files of this replica.
    /// `None` if the snapshot refers to none anyway. `head` has its first 64 bytes.
    fn exporter(&self, _head: &[u8]) -> Option<Box<dyn SnapshotExporter>> {
        None
    }

    /// Deletes the machine's own files, to make space for a newer snapshot that a majority without this replica has committed. The
    /// snapshot may never arrive, so the machine must be able to get their contents back. It runs on a blocking thread.
    ///
    /// # Errors
    /// The disk's own errors.
    fn delete_files(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the size of the files that the machine keeps beside its snapshots. It must be O(1).
    fn own_files(&self) -> ExternalFileUsage {
        ExternalFileUsage::default()
    }

    /// Returns whether the next entry must wait, because too much waits for the machine's own files. The replica asks again every
    /// few ms.
    fn is_busy(&self) -> bool {
        false
    }

    /// Creates a placeholder without a state, which replaces this machine while a snapshot is read. So memory never has
    /// to hold two states. Readers must be able to tell it from a machine that is really empty.
    #[must_use]
    fn placeholder(&self) -> Self
    where
        Self: Sized;

    /// Creates a new machine from the bytes that [`StateMachine::write`] wrote. It runs on a blocking thread, and the
    /// replica replaces the old machine when it returns. `self` is the old machine's [`StateMachine::placeholder`], and
    /// provides the parts that aren't in the state (event senders, options).
    ///
    /// # Errors
    /// [`MachineError`] if the bytes aren't a snapshot of this version. The replica then stops, and a restart finds the old
    /// state.
    fn restore(&self, source: &mut dyn io::Read) -> Result<Self, MachineError>
    where
        Self: Sized;

    /// Returns the version that the log has reached up to this point. It never decreases. A replica doesn't exchange
    /// data with peers whose build doesn't know this version, and such a build can't open the replica's directory.
    fn version(&self) -> u32 {
        Self::VERSION
    }

    /// Returns a hash of all that the machine has applied, which is the same on every replica. It must be O(1). A replica whose hash
    /// differs from that of a majority is fenced.
    fn state_hash(&self) -> u64 {
        0
    }

    /// Called after this machine was restored from a snapshot and has replaced the previous one. Tasks that wait for
    /// the effect of an entry must check again, because the snapshot may include the entry.
    fn installed(&self) {}
}

/// Turns a snapshot of this replica into a snapshot for a peer. Both methods run on a blocking thread.
pub trait SnapshotExporter: Send + Sync {
    /// Checks that all of the snapshot for the peer can be made, and returns its length, bytes.
    ///
    /// # Errors
    /// Those of `snapshot` and of the machine's files.
    fn length(&self, snapshot: &mut dyn io::Read) -> io::Result<u64>;

    /// Returns the snapshot for the peer. It must have the same bytes each time.
    fn open(&self, snapshot: Box<dyn io::Read + Send>) -> Box<dyn io::Read + Send>;
}

/// The disk usage of the files that a state machine keeps outside its snapshots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExternalFileUsage {
    /// The size of the files, bytes.
    pub bytes: u64,
    /// The part that the current state needs, bytes. The machine can delete the rest after the next snapshot.
    pub needed_bytes: u64,
    /// The part that isn't on the disk yet, bytes.
    pub unwritten_bytes: u64,
    /// The most that a snapshot of the current state takes, bytes; 0 if that is unknown.
    pub snapshot_bytes: u64,
}

/// A [`StateMachine`] of any type. The code around openraft uses this trait, so it is compiled only once and not for
/// each machine.
pub(crate) trait AnyMachine: Send + Sync {
    fn newest_version(&self) -> u32;
    fn history_since(&self) -> u32;
    fn version(&self) -> u32;
    fn state(&self) -> MachineState;
    fn decoder(&self) -> EntryDecoder;
    /// Applies an entry that the machine's decoder returned.
    fn apply(&mut self, entry: AnyEntry) -> ApplyOutcome;
    fn freeze(&self) -> Box<dyn AnyFrozenState>;
    fn placeholder(&self) -> Box<dyn AnyMachine>;
    fn restore(&self, source: &mut dyn io::Read) -> Result<Box<dyn AnyMachine>, MachineError>;
    fn installed(&self);
    fn exporter(&self, head: &[u8]) -> Option<Box<dyn SnapshotExporter>>;
    fn own_files(&self) -> ExternalFileUsage;
    fn is_busy(&self) -> bool;
    fn delete_files(&self) -> io::Result<()>;
    fn as_any(&self) -> &dyn Any;
}

/// A [`StateMachine::Entry`] of any machine.
pub(crate) type AnyEntry = Box<dyn Any + Send>;

/// The function that decodes an entry for a certain machine.
pub(crate) type EntryDecoder = fn(LogIndex, &Bytes) -> Result<AnyEntry, MachineError>;

/// A frozen state of any machine.
pub(crate) trait AnyFrozenState: Send {
    fn write(&mut self, out: &mut dyn io::Write) -> io::Result<()>;
    fn on_snapshot_saved(self: Box<Self>);
}

/// A [`StateMachine::Image`].
struct FrozenState<S: StateMachine>(S::Image);

impl<S: StateMachine> AnyFrozenState for FrozenState<S> {
    fn write(&mut self, out: &mut dyn io::Write) -> io::Result<()> {
        S::write(&mut self.0, out)
    }

    fn on_snapshot_saved(self: Box<Self>) {
        S::on_snapshot_saved(self.0);
    }
}

impl<S: StateMachine> AnyMachine for S {
    fn newest_version(&self) -> u32 {
        S::VERSION
    }

    fn version(&self) -> u32 {
        StateMachine::version(self)
    }

    fn history_since(&self) -> u32 {
        S::HISTORY_SINCE
    }

    fn state(&self) -> MachineState {
        MachineState { version: StateMachine::version(self), hash: self.state_hash() }
    }

    fn decoder(&self) -> EntryDecoder {
        |index, bytes| S::decode(index, bytes).map(|entry| Box::new(entry) as AnyEntry)
    }

    fn apply(&mut self, entry: AnyEntry) -> ApplyOutcome {
        let entry = entry.downcast().expect("a machine is given what its decoder made");
        ApplyOutcome::new(StateMachine::apply(self, *entry))
    }

    fn freeze(&self) -> Box<dyn AnyFrozenState> {
        Box::new(FrozenState::<S>(StateMachine::freeze(self)))
    }

    fn placeholder(&self) -> Box<dyn AnyMachine> {
        Box::new(StateMachine::placeholder(self))
    }

    fn restore(&self, source: &mut dyn io::Read) -> Result<Box<dyn AnyMachine>, MachineError> {
        let restored = StateMachine::restore(self, source)?;
        Ok(Box::new(restored))
    }

    fn installed(&self) {
        StateMachine::installed(self);
    }

    fn exporter(&self, head: &[u8]) -> Option<Box<dyn SnapshotExporter>> {
        StateMachine::exporter(self, head)
    }

    fn own_files(&self) -> ExternalFileUsage {
        StateMachine::own_files(self)
    }

    fn is_busy(&self) -> bool {
        StateMachine::is_busy(self)
    }

    fn delete_files(&self) -> io::Result<()> {
        StateMachine::delete_files(self)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

/// An error about bytes that this version of the machine can't read. The text names the problem.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct MachineError(pub String);
