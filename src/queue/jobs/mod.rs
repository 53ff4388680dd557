//! The rules of a job's life: from its add, through claims and retries, until it leaves the state.

mod add_to;
mod age;
pub(crate) mod bulk;
pub(crate) mod changes;
mod content;
pub(crate) mod dead_letter_moves;
pub(crate) mod dead_letters;
mod deadlock;
pub(crate) mod dependency;
pub(crate) mod dispatch;
pub(crate) mod enqueue;
pub(crate) mod eviction;
pub(crate) mod expiry;
pub(crate) mod idempotency;
pub(crate) mod leaderless_time;
mod lost_dependencies;
mod lost_payloads;
pub(crate) mod removed;
pub(crate) mod retry;
pub(crate) mod retry_search;
mod saves;
pub(crate) mod settle;
pub(crate) mod shortage;
mod supersede;
pub(crate) mod transition;
pub(crate) mod unique;
mod waits;
