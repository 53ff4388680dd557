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
mod downstream;
mod final_reader;
mod load;
mod long_texts;
mod operator;
mod pool;
mod rate_limiter;
mod requests;
mod writer;

pub(crate) use caller::{ClientContext, Upgrade};
pub(crate) use final_reader::FinalReader;
pub(crate) use load::{CompletedJobs, LoadGenerator};
pub(crate) use pool::ClientPool;
pub(crate) use requests::RequestCounts;
pub(crate) use writer::{ProbeWrite, ProbeWriter, first_after, pauses};

/// The bytes of a job of the writer or the load.
const PAYLOAD_BYTES: usize = 128;
