//! Read-only queries of the state: views, filters, groups of errors, why a job waits, and the state's size.

pub(crate) mod children;
pub(crate) mod compensations;
mod demand;
pub(crate) mod errors;
mod escapes;
pub(crate) mod filter;
pub(crate) mod inheritance;
pub(crate) mod pins;
pub(crate) mod query;
pub(crate) mod saved;
mod search;
pub(crate) mod summary;
mod traces;
pub(crate) mod weight;
pub(crate) mod why;
