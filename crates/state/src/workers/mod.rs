//! The workers that the state remembers, and their sessions.

pub(crate) mod session;
pub(crate) mod worker;
