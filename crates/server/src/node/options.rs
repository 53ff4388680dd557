//! A node's options and its environment.

use std::sync::{Arc, atomic::AtomicBool};

use membership::DatagramNet;

use super::{
    common::Clock,
    health::{DiskMeter, MemoryMeter, SystemDiskMeter, SystemMemoryMeter},
    local_state::{Archive, NoArchive},
    members::{GossipOptions, MemberEnvironment},
    request::Limits,
};

/// The options of a node.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// The replica's options.
    pub raft: raft::Options,
    /// How many requests may wait on this node.
    pub limits: Limits,
    /// The space on the disk that new jobs may not take, bytes (`health/budget.rs`). 0 turns the check off.
    pub disk_reserve_bytes: u64,
    /// The cluster refuses adds while this node uses more memory than this, bytes. `None`: a part of the process's memory
    /// limit. 0 turns the check off.
    pub memory_max_bytes: Option<u64>,
    /// The most space for the output of jobs, bytes. 0 stores none.
    pub logs_max_bytes: u64,
    /// The options of gossip; `None` turns gossip off.
    pub gossip: Option<GossipOptions>,
    /// Whether this node keeps the cluster from switching to a later version of the log. May change while
    /// the node runs.
    pub hold_upgrade: Arc<AtomicBool>,
    /// Whether this node has the cluster key. Then a cluster that it founds is closed.
    pub has_cluster_key: bool,
    /// Whether the cluster is closed, as far as this node knows. The node sets it.
    pub is_closed: Arc<AtomicBool>,
}

/// A node's access to disk, network, memory and clocks. The simulation provides its own.
#[derive(Debug, Clone)]
pub struct Environment {
    /// The disk, the network, and the seed of all random choices.
    pub raft: raft::Environment,
    /// Gossip's sockets and name resolution.
    pub datagrams: Arc<dyn DatagramNet>,
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// Measures the free space of the disk.
    pub space: Arc<dyn DiskMeter>,
    /// Measures the memory of the process.
    pub memory: Arc<dyn MemoryMeter>,
    /// Stores finished jobs after they have left the replicated state.
    pub archive: Arc<dyn Archive>,
}

impl Environment {
    /// The environment of this machine, with a random seed.
    pub fn system() -> Self {
        // A replica's id is derived from the seed, and must never equal the id of another replica.
        let MemberEnvironment { datagrams, clock, seed, .. } = MemberEnvironment::system();
        let (disk, net) = (Arc::new(raft::disk::OsDisk), Arc::new(raft::OsNet));
        Self {
            raft: raft::Environment { disk, net, seed },
            datagrams,
            clock,
            space: Arc::new(SystemDiskMeter),
            memory: Arc::new(SystemMemoryMeter),
            archive: Arc::new(NoArchive),
        }
    }
}
