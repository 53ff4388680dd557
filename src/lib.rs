//! The program `queue`.
//!
//! [`cli`] has one file per command, and starts servers. [`config`] reads the settings, [`worker`] runs a command for each
//! job, and [`mod@bench`] measures a cluster. `ARCHITECTURE.md` describes the other crates.

pub mod bench;
pub mod cli;
pub mod config;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod worker;
