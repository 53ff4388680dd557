//! Follows a call from its arrival to its response, for the audit: calls with which operators change the cluster, and refused
//! calls.
//!
//! ```text
//!   request ─▶ handler ─▶ response ─▶ recorder ─▶ the server's log
//!                                        └─ in the background ─▶ the replicated state ─▶ GET /audit, events
//! ```
//! The table of routes says which calls are audited.

use std::{
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
};

use hyper::{HeaderMap, Request, header::HeaderName};
use state::{AuditRecord, Rev, TokenRecord, WallMs};
use wire::Code;

use super::auth::name_in_audit;
use crate::http::{
    call::{AuditDetails, AuditPolicy, audit_text},
    reply::{Response, X_QUEUE_REV},
    shared::{Caller, ServerState},
};

/// How `queue run` deletes the queue that it made for one command.
const OF_RUN: &str = "DELETE /queues/run.";

/// A call in progress. It enters the audit when this is dropped, so that a client that doesn't wait for its response
/// hides nothing.
#[derive(Debug)]
pub(super) struct AuditGuard {
    server: Arc<ServerState>,
    audited: AuditPolicy,
    is_of_operator: bool,
    details: Arc<AuditDetails>,
    record: Option<AuditRecord>,
}

impl AuditGuard {
    /// Begins with a call that came from this address. `path` and `signer` differ from what its head says only for SQS calls.
    pub(super) fn begin<B>(
        server: &Arc<ServerState>,
        request: &Request<B>,
        (from, path, signer): (IpAddr, Option<&str>, Option<&TokenRecord>),
        audited: AuditPolicy,
    ) -> Self {
        let (headers, path) = (request.headers(), path.unwrap_or(request.uri().path()));
        let record = AuditRecord {
            at: WallMs(0),
            // The recorder fills it in, because it is costly to find, and most refused calls get no record.
            node: "".into(),
            caller: signer
                .map(|token| token.name.to_string())
                .or_else(|| name_in_audit(server, headers))
                .map(Into::into),
            from: from.to_canonical().to_string().into(),
            forwarded_for: forwarded_for(headers).map(Into::into),
            call: audit_text::escape(&format!("{} {path}", request.method())).into(),
            details: None,
            status: None,
            code: None,
            rev: None,
            left_out: 0,
        };
        let details = Arc::new(AuditDetails::new(audited));
        Self {
            server: Arc::clone(server),
            audited,
            is_of_operator: false,
            details,
            record: Some(record),
        }
    }

    /// Notes who makes the call.
    pub(super) fn set_caller(mut self, caller: &Caller) -> Self {
        self.is_of_operator = caller.has_token_to_manage();
        self
    }

    /// The fields to read in the request's body.
    pub(super) fn details(&self) -> Arc<AuditDetails> {
        Arc::clone(&self.details)
    }

    /// Ends with the response.
    pub(super) fn end(mut self, response: &Response) {
        if let Some(record) = &mut self.record {
            let rev = response.headers().get(X_QUEUE_REV).and_then(|rev| rev.to_str().ok());
            record.status = Some(response.status().as_u16());
            record.code = response.extensions().get::<Code>().map(|code| code.as_str().into());
            record.rev = rev.and_then(|rev| rev.parse().ok()).map(Rev);
        }
    }
}

impl Drop for AuditGuard {
    fn drop(&mut self) {
        let Some(mut record) = self.record.take() else { return };
        let details = self.details.found();
        let is_audited = match self.audited {
            AuditPolicy::Refusals => false,
            AuditPolicy::All(_) => !record.call.starts_with(OF_RUN),
            AuditPolicy::Changes(_) => self.details.is_change.load(Ordering::Relaxed),
            AuditPolicy::OfJobs(_) => {
                self.is_of_operator
                    || details.as_ref().is_some_and(|details| details.contains("\"queue\":"))
            }
        };
        if is_audited || record.is_refusal() {
            record.at = WallMs(self.server.handle.wall_ms());
            record.details = details.map(Into::into);
            self.server.audit.record(&self.server.handle, record);
        }
    }
}

/// The client's address as a proxy reports it.
fn forwarded_for(headers: &HeaderMap) -> Option<String> {
    let names = ["x-forwarded-for", "forwarded", "x-real-ip"].map(HeaderName::from_static);
    let given = names.iter().find_map(|name| headers.get(name))?;
    Some(audit_text::escape(&String::from_utf8_lossy(given.as_bytes())))
}
