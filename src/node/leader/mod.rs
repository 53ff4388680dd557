//! The leader's background tasks: what this node does while it leads, and how it hands the leadership over.
//!
//! ```text
//!   Routing: this node is elected ──▶ Leader ──▶ TermStart: the term's first entries ──▶ requests are accepted
//!                                       │
//!        while it leads: Ticker · Scheduler · DeadWorkerReaper · log version upgrades · StepDown
//!                                                                                          │
//!   a stop · a transfer · the removal of this voter ────────────▶ LeaderTransfer ◀─────────┘
//! ```

mod dead_workers;
mod duties;
mod hand_over;
mod office;
mod relief;
mod room;
mod ticks;
mod voter_changes;

pub(super) use dead_workers::DeadWorkers;
pub(super) use duties::Leader;
pub(super) use hand_over::{HandOver, TRANSFER_PATIENCE, TRY_PATIENCE};
#[cfg(test)]
pub(super) use office::Log;
pub(super) use office::Office;
pub(super) use relief::Relief;
pub(super) use room::Room;
pub(super) use ticks::Ticks;
pub(super) use voter_changes::VoterChanges;
