//! Utilities for all other modules of the node. Nothing here depends on other nodes or on the queue's state.

mod agreed_clock;
mod clock;
pub(crate) mod codec;
mod lifecycle;
mod remedy_command;
mod shared_limit;
mod threads;
mod unavailable;

pub(crate) use agreed_clock::{AGREE_MS, AgreedClock, Reading};
pub(crate) use clock::whole_ms;
pub use clock::{Clock, MachineClock};
pub(crate) use lifecycle::{Lifecycle, Phase};
pub use remedy_command::RemedyCommand;
pub(crate) use shared_limit::{Allowance, CallerId, SharedLimit};
pub(crate) use threads::DedicatedRuntime;
pub use threads::RaftRuntimeChoice;
pub use unavailable::{NotAppliedReason, OpenError, Unavailable};

#[cfg(test)]
pub(crate) use clock::tests::ManualClock;
