//! The commands that run jobs, and those about workers.

mod child;
pub(crate) mod claim;
pub(crate) mod complete;
mod event_printer;
pub(crate) mod fail;
pub(crate) mod gossip;
mod gossiping;
pub(crate) mod heartbeat;
mod lease;
mod liveness;
mod names;
mod post;
pub(crate) mod release;
pub(crate) mod resume;
pub(crate) mod run;
mod settle;
pub(crate) mod worker;
pub(crate) mod workers;
