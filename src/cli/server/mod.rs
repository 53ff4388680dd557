//! A server in this process: starts its node and HTTP server, and keeps its log, keys and settings current.

pub(crate) mod allocator;
mod certificate;
pub(crate) mod control;
pub(crate) mod credentials;
pub(crate) mod descriptors;
pub(crate) mod embedded;
mod gossip_keys;
mod key_file;
mod log_lines;
pub(crate) mod logging;
pub(crate) mod naming;
mod next_start;
mod platform;
pub(crate) mod running;
pub(crate) mod systemd;

pub use platform::SystemInterfaces;
