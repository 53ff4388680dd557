//! Port reservations, wait loops and other helpers for the tests of every crate.

mod openapi;
mod ports;
mod wait;

pub use openapi::as_derived;
pub use ports::{PORTS, free_address, free_port, free_ports, lock_default_ports};
pub use wait::{Outcome, poll, wait_for, wait_for_async};
