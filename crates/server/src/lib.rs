//! A Quorate server. `README.md` shows how its modules fit together.
//!
//! [`node`] composes the state machine with `raft` and `membership`, and owns time and IO. [`http`] serves the API of a
//! node. [`archive`] keeps finished jobs longer, on a best-effort basis.

pub mod archive;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod http;
pub mod node;
