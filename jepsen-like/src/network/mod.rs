//! The network between the nodes, in which the harness injects faults.
//!
//! ```text
//!   n1 ──veth── ┌──────────────┐ ──veth── n2        each node: a network namespace of its own
//!   10.77.1.1   │ the hub:     │           10.77.2.1
//!               │ this process │ ──veth── n3        FORWARD holds the faults: one atomic table
//!   clients ────│              │           10.77.3.1
//!               └──────────────┘
//! ```
//! The hub is a network namespace too, private to the run and entered at its start; it forwards between
//! its legs. A fault drops packets *in the hub*, so no sender is told, as on a wire (a rule in the
//! sender's own OUTPUT would fail its `send`). Clients stand in the hub and are not forwarded: they
//! reach every node, whatever is cut between the nodes.
//!
//! A link that should be slow, late or unreliable is cut, and a switch in this process forwards its packets:
//!
//! ```text
//!   n1 ─▶ leg ─┬─▶ FORWARD: dropped, and counted                 (what rules drop, the switch takes)
//!              └─▶ packet socket ─▶ decided by seed ─▶ held ─▶ raw socket ─▶ leg ─▶ n2
//! ```
//! Not `tc netem`: many kernels are built without it, and it cannot tell Raft's TCP from gossip's UDP. Not TUN
//! devices in place of the legs: `/dev/net/tun` is closed to users who are no root, and every packet of
//! every run would go through this process, whose pauses would then be the network's. This way a link
//! is touched only while something is wrong with it. The price is that what a sender leaves to its network
//! card has to be done here (`packet.rs`).
//!
//! The hub also has a DNS server (`dns.rs`). Nodes and command workers call nodes by host names, which it resolves.
//!
//! Without root and without user namespaces, nodes use the loopback interface and proxies in this process
//! (`proxies.rs`). These can only cut links and lose datagrams.
//!
//! Everything is private to the run's mount and network namespaces, the names under `/run/netns` as
//! well: nothing of it outlives the run's last process, however that ends. Without root the same is
//! done in a user namespace.

mod datagram;
mod dns;
mod hub;
mod impairment;
mod isolation;
mod mode;
mod packet;
mod proxies;
mod raw;
mod round_trip;
mod rules;
mod switch;
mod tap;

pub(crate) use datagram::Datagram;
pub(crate) use dns::{DnsHealth, DnsServer, host_name};
pub(crate) use hub::HubNamespace;
pub(crate) use impairment::{Impairment, PacketStats};
pub(crate) use isolation::{
    enter, enter_mounts, has_own_mounts, inside, mount_obstacle, obstacle, run as run_tool,
};
pub(crate) use mode::{Network, NetworkMode};
pub(crate) use proxies::Proxies;
pub(crate) use raw::RawSocket;
pub(crate) use round_trip::InjectedRoundTrips;
pub(crate) use rules::{Rule, RuleAction};
pub(crate) use tap::Tap;
