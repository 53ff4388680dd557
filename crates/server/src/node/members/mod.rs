//! Finds out by gossip which members are alive: publishes this node's metadata, receives the metadata of
//! others, and reacts to changes.
//!
//! ```text
//!   GossipDelegate ── metadata ──▶ watcher ──▶ membership ──▶ UDP, on its own thread
//!         ▲                          │ ▲           │
//!         │ suspect, nodes           │ └── events ─┘
//!         └──────────────────────────┤
//!                                    └──▶ worker events        members, workers: looked up on request
//! ```
//!
//! Raft uses gossip for two things, and neither changes a voter. A leader that did not acknowledge a probe
//! of this node itself (reports of others don't count) has one witness of its silence. And a fresh node
//! learns the addresses of other nodes. It asks them, over the peers' connections, whether they are
//! candidates or in a cluster, and the promise to one set decides (guarantees, rule 7).

mod cached_names;
mod delegate;
mod gossip;
mod member;
mod metadata;
mod metrics;
mod options;
mod replica;
mod sessions;
mod start;
#[cfg(test)]
mod tests;
mod watcher;
mod workers;

pub(crate) use cached_names::CachedNamesNet;
pub use gossip::Gossip;
pub use member::Member;
pub use membership::MemberState;
pub use metadata::{MemberMetadata, MemberRole};
pub use metrics::GossipMetrics;
pub use options::{GossipOptions, MemberEnvironment, MemberOptions};
pub(crate) use replica::ReplicaDelegate;
pub(crate) use sessions::{WorkerSessions, visible_leases};
pub use workers::{WorkerMember, WorkerSessionEvent};
