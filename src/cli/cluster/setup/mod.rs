//! `queue setup`: writes the settings and the key of a server, and starts it.

mod cluster;
mod command;
mod files;
mod given_key;
mod service;

pub(crate) use command::SetupArgs;
