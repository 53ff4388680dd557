//! The clients of all scenarios.
//!
//! ```text
//!   producers ──┐ add, repeat, read, cancel, retry            (these and the workers: `jepsen_like::workload`)
//!   workers ────┼─ claim; then complete, fail, release, oversleep, vanish ──▶ caller ──▶ a node, and the recorder
//!   operators ──┘ read the counts, pause, resume, purge                         ▲
//!   writer: an add every few ms, for the time without a write ──────────────────┤
//!   load: add, claim, complete, as fast as possible; not recorded ──────────────┘
//!                     shared jobs: what all clients know    downstream: the store that workers write to
//! ```

mod call;
mod caller;
mod crowd;
mod downstream;
mod lengthen;
mod load;
mod operator;
mod pace;
mod questions;
mod requests;
mod writer;

pub(crate) use caller::Scene;
pub(crate) use crowd::Crowd;
pub(crate) use load::{Completed, Load};
pub(crate) use questions::Questions;
pub(crate) use requests::Requests;
pub(crate) use writer::{Write, Writer, first_after, pauses};

/// The bytes of a job of the writer or the load.
const PAYLOAD_BYTES: usize = 128;
