//! The command worker: claims jobs, runs a command for each or posts it to a URL, and reports their results.
//!
//! ```text
//!            ┌────────── command worker ──────────┐
//!   claim ──▶│ a free slot? ───▶ attempt ─┐       │
//!            │                    │ child  │ ends  │──▶ complete · fail · release
//!            └────────────────────┼────────┼───────┘
//!   heartbeats ◀─▶ client::Leases ┘  lost ─┘
//! ```
//!
//! The client keeps the leases, in a thread of its own. If a job is lost or its lease is about to end, the worker stops
//! the command and its programs before the lease ends (guarantees S8), and continues with the next job. It never reports
//! a result under a lost token. If a command ended by itself, its result is reported even after the lease, because the
//! token decides whether it counts.
//!
//! With an [`Endpoint`], a request replaces the command, and is dropped where a command would be stopped.
//!
//! This module talks to servers only through [`quorate_client`]. It doesn't know whether the worker also gossips. The
//! code that starts the worker handles that, and says whether the worker's death would be noticed at once. If a failure
//! is caused by this machine and not by the job, the job loses no attempt ([`LocalFailure`]).

mod access;
mod attempt;
mod attempt_dir;
mod backoff;
mod breaker;
mod child;
mod command_worker;
mod error_text;
mod live_output;
mod local_failure;
mod logs;
mod orphans;
mod output;
mod post;
mod process_groups;
mod program;
mod proxy;
mod reply;
mod result;
pub mod script;
mod secrets;
mod settlement;
mod signature;
mod stdio;
mod terminal;

pub use access::is_transient;
pub use attempt_dir::{AttemptDir, Marker};
pub use child::{Child, STDIN_VARIABLE, STDOUT_VARIABLE, StdioMode, file_id, was_killed};
pub use command_worker::{
    CommandWorker, JobHandler, Observer, ShutdownMode, WorkerError, WorkerEvent, WorkerOptions,
};
pub use local_failure::LocalFailure;
pub use orphans::OrphanReaper;
pub use post::{Endpoint, PostOptions, Url};
pub use program::{StartError, find};
pub use proxy::Proxy;
pub use secrets::Secrets;
pub use signature::{SECRET_PREFIX, Signer};
pub use terminal::{PlainText, strip_control_characters};
