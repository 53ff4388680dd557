//! `failover`: repeats a fault, and measures how long no write is acknowledged.
//!
//! ```text
//! settled ─▶ traffic ─▶ fault begun, in force ─▶ observed ─▶ evidence ─▶ healed ─▶ ready ─▶ settled
//!            writer, load, on the surviving nodes only                   └ the gap after healing
//! ```
//! For a worker, [`handover`] measures how long its job had no holder.
//!
//! A trial is void when nothing shows that its fault was in force, or when the leader had changed before. If over a
//! tenth of the trials are void, the result is unknown.

mod goal;
pub(super) mod handover;
mod row;
mod run;
mod table;
mod trial;

pub(crate) use goal::WriteGapGoal;
pub(crate) use row::{TrialSeries, VictimRole, prove_nothing};
pub(crate) use run::{failover, matrix};
pub(crate) use table::{notes, tables};
pub(crate) use trial::{Outcome, TrialConfig, TrialResult, WRITE_EVERY_MS};
