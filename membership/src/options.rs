//! The options of a member, and the environment that it runs in.

use std::{fmt, net::SocketAddr, num::NonZeroU64, sync::Arc};

use crate::{DatagramNet, Keyring, TimingProfile};

/// The longest name of a cluster, bytes.
pub const CLUSTER_BYTES_MAX: usize = 128;

/// The options of a member.
#[derive(Debug, Clone)]
pub struct Options {
    /// The member's name, unique in the cluster. If two members share a name, the later incarnation is shown.
    pub name: String,
    /// The cluster's name. Members of different clusters ignore each other. It must have 1 to
    /// [`CLUSTER_BYTES_MAX`] bytes.
    pub cluster: String,
    /// The cluster that the member belongs to from its first datagram on, if that is known. See [`crate::Membership::belong_to`].
    pub cluster_id: Option<NonZeroU64>,
    /// The address to receive datagrams on. Port 0 takes any free port.
    pub listen: SocketAddr,
    /// The address that the others send to. It must belong to one host. Port 0 takes the port of
    /// `listen`.
    pub advertise: SocketAddr,
    /// The timers. All members of a cluster must have the same profile.
    pub profile: TimingProfile,
    /// The keys that seal the datagrams. Without a keyring, anyone who can send a datagram to `listen`
    /// can declare any member down; the caller decides where that is acceptable.
    pub keyring: Option<Keyring>,
    /// The seeds to announce this member to, as `host:port`. They are resolved often while this member
    /// is alone and occasionally afterwards, so that a healed partition reunites. This member's own
    /// address may be among them.
    pub seeds: Vec<String>,
    /// The incarnation number. It must be greater than every earlier one under this name. The start time in ms since
    /// the Unix epoch works.
    pub incarnation: u64,
}

/// The external services that a member uses.
#[derive(Clone)]
pub struct Environment {
    /// The sockets and name resolution.
    pub net: Arc<dyn DatagramNet>,
    /// The wall clock, for timestamps.
    pub clock: Arc<dyn Clock>,
    /// The seed for the choice of members to probe and, together with the address and the incarnation, for the nonces.
    /// A real node must take it from the operating system's random generator: two runs with the same address,
    /// incarnation *and* seed would repeat nonces under one key.
    pub seed: u64,
}

/// The wall clock. Timers don't use it.
pub trait Clock: Send + Sync + 'static {
    /// Returns the time since the Unix epoch, ms. It is used to timestamp datagrams and the changes
    /// that people see.
    fn wall_ms(&self) -> u64;
}

impl<F: Fn() -> u64 + Send + Sync + 'static> Clock for F {
    fn wall_ms(&self) -> u64 {
        self()
    }
}

impl fmt::Debug for Environment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Environment").finish_non_exhaustive()
    }
}
