//! The leader's background tasks: what this node does while it leads, and how it hands the leadership over.
//!
//! ```text
//!   Routing: this node is elected ──▶ Leader ──▶ TermStart: the term's first entries ──▶ requests are accepted
//!                                       │
//!        while it leads: Ticker · Scheduler · DeadWorkerReaper · log version upgrades · StepDown
//!                                                                                          │
//!   a stop · a transfer · the removal of this voter ────────────▶ LeaderTransfer ◀─────────┘
//! ```

mod auto_join;
mod dead_workers;
mod duties;
mod evictor;
mod hand_over;
mod step_down;
mod term_start;
mod ticks;
mod voter_changes;

pub(super) use auto_join::JoinHandler;
pub(super) use dead_workers::DeadWorkerReaper;
pub(super) use duties::LeaderDuties;
pub(super) use evictor::FinishedJobEvictor;
pub(super) use hand_over::{LeaderTransfer, TRANSFER_TIMEOUT, TRY_TIMEOUT};
pub(super) use step_down::StepDown;
#[cfg(test)]
pub(super) use term_start::EntryWriter;
pub(super) use term_start::TermStart;
pub(super) use ticks::TickProposer;
pub(super) use voter_changes::VoterChanger;
