//! The health of this node and of the other voters: their disks, payloads, memory, gossip and wall clocks, whether they keep up, the
//! log versions that their builds support, and the clients that call without a token or TLS. This module never changes the queue:
//! the leader acts on it.

mod budget;
mod disk;
mod gossip;
mod lagging;
mod memory;
mod open_callers;
mod payload_repair;
mod slow_disk;
mod upgrade;
mod voters;
mod wall_clock;

pub(crate) use budget::Pressure;
pub(crate) use disk::Disk;
pub use disk::{DiskMeter, FileSystem};
pub(crate) use gossip::{GossipProblems, GossipWatch};
pub use lagging::LaggingVoter;
pub(crate) use lagging::LaggingVoters;
pub(crate) use lagging::SAME_KEY;
pub(crate) use memory::Memory;
pub use memory::{MachineMemory, MemoryMeter, MemoryNow, MemoryUse};
pub(crate) use open_callers::OpenCallers;
pub(crate) use payload_repair::{FetchError, PayloadRepair};
pub use upgrade::LogVersion;
pub(crate) use upgrade::Upgrade;
pub(crate) use voters::Health;
pub use wall_clock::WallClock;
