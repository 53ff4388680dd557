//! The commands that start, watch, change and back up a cluster.

pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod can_stop;
pub(crate) mod compact;
pub(crate) mod dashboard;
pub(crate) mod dev;
pub(crate) mod events;
pub(crate) mod leader;
mod local_cluster;
pub(crate) mod members;
pub(crate) mod reload;
pub(crate) mod restore;
pub(crate) mod serve;
pub(crate) mod setup;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod transfer;
pub(crate) mod voters;
