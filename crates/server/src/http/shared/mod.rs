//! The state that all calls of one server share: the node's handle, certificates, access tokens, rate limits, metrics,
//! and the audit's recorder.

mod access_file;
mod budget;
mod caller;
mod connection_limit;
mod eviction;
mod http_metrics;
mod overload;
mod process_control;
mod rate_limits;
mod recorder;
mod server_state;
mod tls;
mod token_use;
mod turns;
mod wait_limits;

pub use self::tls::Tls;
pub use access_file::FileTokens;
pub(super) use access_file::hash;
pub(crate) use budget::{BodyMemoryBudget, BudgetPermit, SLOW_AFTER};
pub(crate) use caller::{AllowedAdminOrigin, Caller};
pub(crate) use connection_limit::ConnectionLimitMonitor;
pub(crate) use eviction::{Evictable, EvictionList};
pub(crate) use http_metrics::{HttpMetrics, RouteSuccesses};
pub(crate) use overload::OverloadMonitor;
pub use process_control::ProcessControl;
pub(crate) use rate_limits::TokenRateLimiter;
pub(crate) use server_state::ServerState;
pub(crate) use token_use::TokenUseReporter;
pub(crate) use turns::Turns;
pub(crate) use wait_limits::WaitLimits;
