//! Scripts that resume: what a worker shares with the `queue step` and `queue receive` processes of one attempt.
//!
//! Each such call saves its own outcome, and releases the job if nothing else runs. Only the worker completes, fails or
//! restarts a workflow, after its running steps have saved. A script that makes no such call costs no files and no requests.

mod calls;
mod job;
mod local;
mod proceed;
mod step_output;
mod workflow;

pub use calls::{Abort, AbortKind, CallName, CallOutcome, WorkflowCalls};
pub use job::{PAUSE, ScriptJob, is_full};
pub use local::{Entry, LocalState, LockedFile, POLL_INTERVAL};
pub use proceed::{NextCall, RunPath};
pub use step_output::{StdoutUse, StepCommand, StepOutput};
pub(super) use workflow::History;
pub use workflow::{POSTPONE_DELAY, SHORTAGE_REASON, ScriptEnd, WorkflowRun};
