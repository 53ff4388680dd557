//! Scripts that resume: what a worker shares with the `queue step` and `queue wait-for` processes of one attempt.
//!
//! Each such call saves its own outcome, and releases the job if nothing else runs. Only the worker completes, fails or
//! restarts a workflow, after its running steps have saved.

mod calls;
mod job;
mod local;
mod step_output;
mod workflow;

pub use calls::{Abort, AbortKind, CallName, CallOutcome, WorkflowCalls};
pub use job::{PAUSE, ScriptJob, is_full};
pub use local::{Entry, LocalState, LockedFile, POLL_INTERVAL, RunningStep};
pub use step_output::{StdoutUse, StepCommand, StepOutput};
pub(super) use workflow::{RUNNING_STEPS_TIMEOUT, WorkflowRun};
