//! Searches for an order of the operations on one job that real time allows and in which each response is right.
//!
//! ```text
//!   operations and attempt log of a job ──▶ calls ──▶ search ──▶ an order, none, or too many to try
//!                                                       └── job: what a call does to a job
//! ```
//!
//! The search ignores revisions, so it doesn't rely on the cluster's own order. Jobs interact only when a claim picks
//! one of them, so each is judged alone.

mod calls;
mod job;
mod search;

pub(crate) use calls::{JobOperation, calls};
pub(crate) use job::Call;
pub(crate) use search::{SearchResult, search};
