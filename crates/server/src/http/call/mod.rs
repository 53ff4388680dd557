//! A call as its handler gets it: completely read, within its token's queues, and able to propose commands. Also the type
//! of a route.

pub(crate) mod audit_text;
mod audited;
mod body;
mod local;
mod precondition;
mod queue_scope;
mod request;
mod responses;
mod route;
pub(crate) mod scopes;
pub(crate) mod steps;

pub(crate) use audited::{AuditDetails, AuditPolicy};
pub(crate) use body::RequestBody;
pub(crate) use local::{BackupCall, OperatorCall, check_local};
pub(crate) use queue_scope::{all_queues_needed, foreign_queue, no_job};
pub(crate) use request::{
    AdmittedRequest, Call, FromRequest, HOLD_MS_MAX, TurnAfterBody, consistency,
};
pub(crate) use route::{ResponseContent, Route, SchemaOf};
