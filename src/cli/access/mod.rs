//! The commands for keys, certificates and access tokens.

pub(crate) mod ca;
pub(crate) mod close;
pub(crate) mod keygen;
pub(crate) mod token;
