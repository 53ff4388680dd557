//! Who may call what: access tokens, their permissions, the audit, and the keys of the gossip.

pub(crate) mod audit;
pub(crate) mod gossip_keys;
pub(crate) mod permission;
mod restricted_operations;
pub(crate) mod restriction;
pub(crate) mod tokens;
