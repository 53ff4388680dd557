//! The state that all calls of one server share: the node's handle, certificates, access tokens, rate limits, metrics,
//! and the audit's recorder.

mod access_file;
mod budget;
mod caller;
mod meters;
mod operator;
mod rate_limits;
mod recorder;
mod server_state;
mod tls;
mod token_use;

pub use self::tls::Tls;
pub use access_file::Access;
pub(super) use access_file::hash;
pub(crate) use budget::{Budget, BudgetPart};
pub(crate) use caller::{Caller, Reach};
pub(crate) use meters::Meters;
pub use operator::Operator;
pub(crate) use rate_limits::RateLimits;
pub(crate) use server_state::ServerState;
pub(crate) use token_use::TokenUse;
