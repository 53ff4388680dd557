//! Replays the history in the cluster's own order, and checks every response against a model of the whole queue at that
//! response's revision.
//!
//! ```text
//!   operations ──▶ input ──▶ a job's timeline ────▶ replay, revision by revision ──▶ S11, S14
//!   attempt logs ──┘         (marks, spans)         └── queue: who is ready, how many there are
//! ```
//!
//! A revision belongs to one change. Responses show some revisions exactly. The others (an expired lease, a delay that
//! ended, an indeterminate operation that took effect) lie somewhere between two responses about the same job. There
//! the job *may be* in one of several states, and this proves no violation. Where only one state fits the responses
//! before and after, the judgement is exact.
//!
//! The model knows the contract, and nothing of the server. It has no limits of queues and no drained workers:
//! a history has none.

mod count_bounds;
mod groups;
mod holds;
mod input;
mod job;
mod last_grants;
mod names;
mod pause_state;
mod queue;
mod ready;
mod replayer;
mod states;
mod timeline;

pub(crate) use input::ReplayChecker;
