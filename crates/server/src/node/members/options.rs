//! The options of gossip.

use std::{collections::BTreeMap, fmt, net::SocketAddr, sync::Arc};

use membership::{DatagramNet, Keyring, OsDatagramNet, TimingProfile};
use ulid::Ulid;

use crate::node::common::{Clock, MachineClock, RaftRuntimeChoice};

/// A node's options for gossip. Its name, cluster and addresses are those of its replica, with the same
/// port number over UDP.
#[derive(Debug, Clone)]
pub struct GossipOptions {
    /// The timers, the same for every member.
    pub profile: TimingProfile,
    /// The keys that seal the datagrams. Without them, anyone who reaches the port can declare members
    /// down.
    pub keyring: Option<Keyring>,
    /// `host:port` of members through which to find the others, if the node starts without a cluster. The
    /// node's own address may be among them.
    pub seeds: Vec<String>,
    /// The address on which the node serves clients, `host:port`, for other members to know.
    pub http_address: String,
    /// Labels that describe the node.
    pub labels: BTreeMap<String, String>,
}

impl GossipOptions {
    /// The options of a node's member, whose replica has the options `raft`.
    pub(in crate::node) fn member(&self, raft: &raft::Options) -> MemberOptions {
        MemberOptions {
            name: raft.label.clone(),
            cluster: raft.cluster.clone(),
            listen: raft.listen,
            advertise: raft.advertise.clone(),
            profile: self.profile,
            keyring: self.keyring.clone(),
            seeds: self.seeds.clone(),
        }
    }
}

/// The options of any member of gossip.
#[derive(Debug, Clone)]
pub struct MemberOptions {
    /// The member's name.
    pub name: String,
    /// The name of its cluster.
    pub cluster: String,
    /// The address to listen on; port 0: any port.
    pub listen: SocketAddr,
    /// The address to which other members should send, `host:port`. A name is looked up until it can be
    /// resolved.
    pub advertise: String,
    /// See [`GossipOptions::profile`].
    pub profile: TimingProfile,
    /// See [`GossipOptions::keyring`].
    pub keyring: Option<Keyring>,
    /// See [`GossipOptions::seeds`].
    pub seeds: Vec<String>,
}

/// The environment of a member. The simulation provides its own.
#[derive(Clone)]
pub struct MemberEnvironment {
    /// Sockets and names.
    pub datagrams: Arc<dyn DatagramNet>,
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// Seeds every random choice.
    pub seed: u64,
    /// The runtime that gossip uses.
    pub runtime: RaftRuntimeChoice,
}

impl MemberEnvironment {
    /// The environment of this machine, with a random seed.
    pub fn system() -> Self {
        let seed = u64::try_from(Ulid::generate().random() & u128::from(u64::MAX));
        Self {
            datagrams: Arc::new(OsDatagramNet),
            clock: Arc::new(MachineClock::start()),
            seed: seed.expect("the mask leaves 64 bits"),
            runtime: RaftRuntimeChoice::Own,
        }
    }
}

impl fmt::Debug for MemberEnvironment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberEnvironment").field("runtime", &self.runtime).finish_non_exhaustive()
    }
}
