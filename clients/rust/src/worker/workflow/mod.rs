//! Workflows: steps, waits and child jobs, whose outcomes are saved, and delivered in the same order in every run.
//!
//! ```text
//!   step, wait, children   what the function calls
//!   call                   one call, from its first poll until its outcome is delivered or it is dropped
//!   proceed                whether the servers allow a new call, or the job's end
//!   deferred               a value that the next request saves
//!   order                  which outcome is delivered next
//!   parked                 steps that are no longer polled
//!   run                    what the calls of one run share
//!   turn                   the requests, one at a time
//! ```
//! **Invariants:** a step or a wait begins, and the job ends, only if the servers allow it. An outcome is saved or deferred, or the
//! attempt is marked as `unsaved`, before the function gets it. The job is released only while no call is working. Any error other
//! than a saved outcome ends the run, because a replay wouldn't repeat it.

mod call;
mod children;
mod deferred;
mod order;
mod parked;
mod proceed;
mod run;
mod step;
mod turn;
mod wait;

pub use children::Children;
pub(super) use proceed::parse_changed;
pub(super) use run::Run;
pub use wait::Message;
