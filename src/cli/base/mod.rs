//! What every command needs: exit codes, failures, signals, random bytes, and the owners of files.

pub mod exit;
mod failure;
pub(crate) mod files;
pub(crate) mod random;
pub(crate) mod signals;

pub use exit::Exit;
pub use failure::Failure;
