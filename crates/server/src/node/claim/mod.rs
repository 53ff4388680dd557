//! Claims. Each claim waits at the leader until there is a job for it, whichever node its
//! client asked.
//!
//! ```text
//!   ClaimRouter ── this node leads ──▶ ClaimsAtLeader ── no job yet ──▶ WaitingClaims
//!      └───────── another leads ────▶ forwarded/ ── to the leader, which responds now or later
//!   GrantDispatcher: cuts the granted jobs to one response, and releases the jobs that nobody takes
//! ```

mod at_leader;
mod claimant;
mod claims;
mod forwarded;
mod grants;
mod waiting;
mod workers;

use at_leader::ClaimsAtLeader;
pub(crate) use claimant::{Caller, PendingClaim};
pub(crate) use claims::{ClaimRouter, claimed_by};
pub(crate) use grants::ResponseByteBudget;
use grants::{GrantDispatcher, UndeliveredGrant};
pub(crate) use waiting::WaitingClaims;
use workers::WaitingWorkerGuard;
pub(crate) use workers::WaitingWorkers;
