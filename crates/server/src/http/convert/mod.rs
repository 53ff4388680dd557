//! Converts between the wire and the queue: requests to commands, and the queue's results and state to JSON.

pub mod command;
mod hints;
pub(crate) mod present;

pub(crate) use hints::JobHint;
