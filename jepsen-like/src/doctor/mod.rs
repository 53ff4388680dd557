//! `doctor`: finds out which faults this machine can inject, by injecting each.
//!
//! ```text
//!   leg ── hub ── leg       a stream and datagrams between two namespaces: cut, dropped, delayed
//! ```
//! Without namespaces, a proxy replaces the hub and can't delay packets. `run` makes the same checks before it starts.
//! It leaves out a class of faults that doesn't work here, or refuses it if the user named it.

mod capability;
mod report;
mod testbed;

pub(crate) use capability::Capability;
pub(crate) use report::doctor;
