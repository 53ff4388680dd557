//! Finds out which members are alive: SWIM gossip (Das, Gupta, Motivala 2002) on foca.
//!
//! ```text
//!   datagram ──▶ envelope ──▶ codec ──▶ foca ──▶ member up, member down
//!                                         ▲
//!                          identity ──────┘  name + address + incarnation
//! ```
//!
//! **Architecture invariant:** this crate knows nothing about Raft, voters or jobs. Gossip is only
//! advice; `node` decides what it means.

mod cluster_filter;
mod codec;
mod discovery;
mod drop_warnings;
mod effects;
mod engine;
mod envelope;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod identity;
mod keyring;
mod leave;
mod lookup;
mod member;
mod membership;
mod metadata;
mod metrics;
mod net;
mod options;
mod profile;
mod replay;
mod requests;
mod retransmit;
mod roster;
mod rtt;
mod seeds;
mod task;

pub use identity::{Identity, InvalidIdentity};
pub use keyring::{KeyParseError, Keyring, KeyringError};
pub use member::{Event, METADATA_BYTES_MAX, Member, MemberState};
pub use membership::{Membership, OpenError};
pub use metrics::Metrics;
pub use net::{DatagramNet, DatagramSocket, OsDatagramNet, ResolveFuture};
pub use options::{CLUSTER_BYTES_MAX, Clock, Environment, Options};
pub use profile::TimingProfile;
pub use replay::SKEW_MS_MAX;
