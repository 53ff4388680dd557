//! Raft replication of any state machine. Consensus comes from openraft; the log, the transport and
//! the bootstrap are this crate's own. The crate knows nothing about the machine's purpose, and
//! exposes no openraft type.
//!
//! | module | purpose |
//! |---|---|
//! | [`replica`] | the handle: open, propose, read, call, stop |
//! | [`machine`], [`disk`], [`net`] | the state machine, disk and network that a replica needs, as traits |
//! | [`log`], [`snapshots`], [`directory`] | the data on disk |
//! | `salvage` | reads what is left in the directory of a stopped replica |
//! | `disk_space` | snapshots and purges of the log, so that the disk has space for the next entry |
//! | `consensus` | openraft, and the adapters around it |
//! | `layout` | the encodings of openraft's data, on disk and between peers |
//! | `transport` | frames, connections, and the identity of the peer at the other end |
//! | `lifeline` | a fast failure detector between voters, which replaces a failed leader before the timers would |
//! | `rtt` | the round-trip times to the other voters, with which all timers scale |
//! | `history`, `fence` | the comparison of two replicas' data, and the refusal of a peer whose data differs |
//! | `progress`, `catch_up` | whether entries are synced, committed and applied; followers that get a snapshot |
//! | `bootstrap` | the formation of one cluster from fresh nodes |
//! | [`change`], [`lagging`] | changes of the voters at runtime; voters that lag behind |
//!
//! `DESIGN.md` in this crate's folder describes the whole design in three pages.

mod bootstrap;
pub mod call;
mod catch_up;
pub mod change;
mod codec;
mod consensus;
pub mod directory;
pub mod disk;
mod disk_space;
pub mod error;
mod fence;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
#[cfg(test)]
mod golden;
mod histogram;
mod history;
pub mod lagging;
mod layout;
mod lifeline;
pub mod log;
mod log_version;
pub mod machine;
pub mod net;
mod open;
pub mod options;
pub mod owner;
pub mod peer;
mod progress;
pub mod replica;
mod rtt;
mod salvage;
pub mod snapshots;
pub mod status;
mod tasks;
mod transport;

pub use bootstrap::{
    JoinRequest, JoinResponse, JoinStatus, Obstacle, begin_with_copy, leave_unused_cluster,
};
pub use call::CallHandler;
pub use catch_up::SnapshotTransfer;
pub use change::{
    ChangeError, ChangeOutcome, ChangePhase, ChangeProgress, ChangeState, VoterChange,
};
pub use consensus::NOISY_LOG_TARGET;
pub use directory::is_in_cluster;
pub use disk::{Disk, DiskSpace, File, read_exact_at};
pub use error::{CallError, CompactError, OpenError, ProposeError, ReadError};
pub use fence::{Divergence, ReplicaSummary};
pub use histogram::{Histogram, HistogramSnapshot};
pub use history::HASHES_MAX;
pub use lagging::{LagReason, VoterLag};
pub use machine::{ExternalFileUsage, LogIndex, MachineError, SnapshotExporter, StateMachine};
pub use net::{Connection, Listener, Net};
pub use options::{BootstrapMode, Environment, LifelineTiming, Options, Timing};
pub use peer::{Peer, PeerId};
pub use progress::{Progress, StageProgress};
pub use replica::{ENTRY_BYTES_MAX, Replica};
pub use salvage::{Salvage, SalvageReport};
pub use status::{EarlyElection, PeerProgress, ReplicationStatus, Role, Status, SuspicionReason};
pub use transport::{
    address_cache::{AddressCache, LookupStatus},
    os_net::OsNet,
};
