//! A call as its handler gets it: completely read, within its token's queues, and able to propose commands. Also the type
//! of a route.

pub(crate) mod audit_text;
mod audited;
mod body;
mod local;
mod request;
mod route;
pub(crate) mod scopes;
pub(crate) mod steps;
mod within;

pub(crate) use audited::{Audited, Details};
pub(crate) use body::RequestBody;
pub(crate) use local::{LocalCall, check_local};
pub(crate) use request::{Arrival, Call, FromRequest, HOLD_MS_MAX, consistency};
pub(crate) use route::{Content, Route, SchemaOf};
pub(crate) use within::{all_queues_needed, foreign_queue, is_about_single_jobs, no_job};
