//! The health of this node and of the other voters: their disks, payloads, memory, gossip, DNS and wall clocks, whether they keep up and have the same data, the
//! log versions that their builds support, and the clients that call without a token or TLS. This module never changes the queue:
//! the leader acts on it.

mod budget;
mod disk;
mod dns;
mod gossip;
mod insecure_callers;
mod lag_remedies;
mod lagging;
mod memory;
mod payload_repair;
mod replicas;
mod slow_disk;
mod stall;
mod upgrade;
mod voters;
mod wall_clock;

pub(crate) use budget::Pressure;
pub(crate) use disk::DiskMonitor;
pub use disk::{DiskMeter, SystemDiskMeter};
pub(crate) use gossip::{GossipMonitor, GossipProblems};
pub(crate) use insecure_callers::InsecureCallers;
pub(crate) use lag_remedies::SAME_KEY;
pub use lagging::LaggingVoter;
pub(crate) use lagging::LaggingVoterDetector;
pub use memory::{MemoryMeter, MemorySample, MemoryUse, SystemMemoryMeter};
pub(crate) use memory::{MemoryMonitor, beside_jobs_bytes};
pub(crate) use payload_repair::{FetchError, PayloadRepair};
pub use upgrade::LogUpgradeStatus;
pub(crate) use upgrade::UpgradeTracker;
pub(crate) use voters::HealthMonitor;
pub use wall_clock::ClockSkew;
