//! The checkers, one for each promise. Each gets every operation in real-time order, and then the final read. S7, S11
//! and S14 need the whole queue at once: `crate::replay` judges them.
//!
//! Each file says how it treats an indeterminate operation (`info`, or never completed). They share a rule: such an
//! operation may explain an observation, but never prove a violation.

mod claim_identity;
mod leases;
mod pause_and_purge;
mod requested_delay;
mod s10_attempts_exact;
mod s12_linearizable;
mod s13_terminal_state;
mod s15_cancellation;
mod s19_fenced_write;
mod s1_durable_add;
mod s20_dependencies;
mod s2_no_phantom;
mod s35_suspects;
mod s36_cancelled_runs;
mod s3_idempotent_add;
mod s4_completed_once;
mod s5_monotonic_tokens;
mod s6_stale_token;
mod s8_lease_not_early;
mod s9_delay_not_early;
mod suite;
mod verdict;

pub(crate) use leases::LeaseHistory;
pub use s1_durable_add::DurableAddChecker;
pub use s2_no_phantom::PhantomJobChecker;
pub use s3_idempotent_add::IdempotentAddChecker;
pub use s4_completed_once::CompletedOnceChecker;
pub use s5_monotonic_tokens::MonotonicTokenChecker;
pub use s6_stale_token::StaleTokenChecker;
pub use s8_lease_not_early::LeaseExpiryChecker;
pub use s9_delay_not_early::DelayChecker;
pub use s10_attempts_exact::AttemptCountChecker;
pub use s12_linearizable::LinearizabilityChecker;
pub use s13_terminal_state::TerminalStateChecker;
pub use s15_cancellation::CancellationChecker;
pub use s19_fenced_write::FencingChecker;
pub use s20_dependencies::DependencyChecker;
pub use suite::{Checker, all};
pub(crate) use verdict::CheckerResultBuilder;
pub use verdict::{CheckerResult, Counts, Promise, Verdict, Witness};
