//! Port reservations and wait loops for the tests of every crate.

mod ports;
mod wait;

pub use ports::{PORTS, free_address, free_port, free_ports, lock_default_ports};
pub use wait::{Outcome, poll, wait_for, wait_for_async};
