//! Tests of a replicated register, over real TCP and real files.

#![expect(clippy::unwrap_used, reason = "a failed test may panic")]

mod bootstrap;
mod calls;
mod catch_up;
mod cluster;
mod compaction;
mod copied;
mod cut_net;
mod cut_off;
mod disks;
mod far;
mod late;
mod late_responses;
mod lifelines;
mod memory_cluster;
mod names;
mod progress;
mod register;
mod replication;
mod snapshot_offers;
mod switchboard;
mod unknown_peers;
mod voters;
