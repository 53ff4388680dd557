//! The leader: what this node does unasked while it leads, and how it hands the leadership over.
//!
//! ```text
//!   Routing: this node is elected ──▶ Leader ──▶ Office: the term's first entries ──▶ requests come
//!                                       │
//!             while it leads: Ticks · schedules · DeadWorkers · later versions of the log · Relief
//!                                                                                             │
//!   a stop · a transfer · the removal of this voter ─────────────────────▶ HandOver ◀──────────┘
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
