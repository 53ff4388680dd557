//! Three real voters, driven from outside and killed with -9.

// These tests need `/proc`.
#![cfg(target_os = "linux")]
#![expect(clippy::print_stderr, reason = "seeds, figures and the logs of failed runs")]

mod can_stop;
mod closed;
mod command_workers;
mod connections;
mod corruption;
mod discovery;
mod drain;
mod encryption;
mod erase;
mod events;
mod history;
mod hostile;
mod keys;
mod lost_data;
mod metrics;
mod power;
mod remedies;
mod restore;
mod rolling;
mod rust_client;
mod seed_commands;
mod statistics;
mod support;
mod tenth_version;
mod voters;
