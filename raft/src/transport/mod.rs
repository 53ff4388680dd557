//! The transport between replicas: a custom frame format on persistent TCP connections.
//!
//! ```text
//!             ┌───────────────┐  Append      one connection for each    ┌────────────────┐
//!  openraft ─▶│ append_client │─▶Heartbeat   purpose and peer, dialled   │ append_server  │─▶ openraft
//!             ├───────────────┤              by the client               ├────────────────┤
//!  openraft ─▶│ rpc_client    │─▶Control                               ─▶│ server         │─▶ openraft
//!  Replica  ─▶│               │─▶Calls          hello, then frames       │                │─▶ CallHandler
//!  bootstrap─▶│               │─▶Bootstrap                               │                │─▶ bootstrap
//!             ├───────────────┤                                          ├────────────────┤
//!  openraft ─▶│ snapshot_…    │─▶Snapshot                                │ snapshot_…     │─▶ openraft
//!             └───────────────┘                                          └────────────────┘
//! ```
//!
//! Lifelines open separate connections (`lifeline`). `redial` decides when to dial a peer again, `connect_attempts` tries the
//! addresses of a name, `spares` keeps connections that were opened ahead, and `moved_peers` finds voters at new addresses.
//! `address_cache` has the last known addresses of names, and `stored_addresses` keeps them across a restart.
//!
//! Heartbeats never wait for log entries, votes never wait for proxied requests, and nothing waits for a snapshot.
//! Every wait has a timeout, and every received length is checked before it is used.

pub(crate) mod address_cache;
pub(crate) mod append_client;
pub(crate) mod append_server;
pub(crate) mod connect_attempts;
pub(crate) mod frame;
pub(crate) mod hello;
pub(crate) mod leader_contact;
pub(crate) mod link;
pub(crate) mod moved_peers;
pub(crate) mod os_net;
pub(crate) mod piggybacked_commits;
pub(crate) mod redial;
pub(crate) mod rpc_client;
pub(crate) mod server;
pub(crate) mod snapshot_client;
pub(crate) mod snapshot_server;
pub(crate) mod spares;
pub(crate) mod stored_addresses;
