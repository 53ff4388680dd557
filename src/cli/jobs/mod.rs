//! The commands that add, find and change jobs.

pub(crate) mod add;
mod add_words;
mod batch;
mod bulk;
pub(crate) mod cancel;
pub(crate) mod change;
pub(crate) mod children;
pub(crate) mod count;
pub(crate) mod discard;
pub(crate) mod errors;
pub(crate) mod get;
pub(crate) mod history;
mod import;
pub(crate) mod list;
pub(crate) mod logs;
pub(crate) mod outbox;
pub(crate) mod retry;
pub(crate) mod schedule;
pub(crate) mod send;
pub(crate) mod wake;
mod watch;
pub(crate) mod why;
