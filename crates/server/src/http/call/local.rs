//! Calls that only an operator may make: from the node's own machine, or with a token for `admin`.

use std::sync::Arc;

use hyper::Request;
use wire::{ApiError, Code};

use super::request::{AdmittedRequest, Call, FromRequest};
use crate::http::{
    connection::{ConnectionAddresses, host, is_address_or_localhost},
    reply::Failure,
    shared::{AllowedAdminOrigin, ProcessControl},
};

/// An operator's call: it comes from this machine, or has a token of the cluster for `admin`. `--insecure` and the tokens in
/// an access file open the queue to others who reach the port, but not the process.
#[derive(Debug)]
pub(crate) struct OperatorCall(pub(crate) Call);

impl FromRequest for OperatorCall {
    async fn from_request(arrival: AdmittedRequest) -> Result<Self, Failure> {
        let checked = match arrival.caller.admin_origin {
            AllowedAdminOrigin::Everywhere => Ok(()),
            AllowedAdminOrigin::Machine => check_local(&arrival),
        };
        // Reads the request even if it is refused, so that the connection can be used again.
        let call = Call::from_request(arrival).await?;
        checked?;
        Ok(Self(call))
    }
}

/// An [`OperatorCall`], or a call from any machine with a token for `backup`.
#[derive(Debug)]
pub(crate) struct BackupCall(pub(crate) Call);

impl FromRequest for BackupCall {
    async fn from_request(arrival: AdmittedRequest) -> Result<Self, Failure> {
        if arrival.caller.may_back_up() {
            return Call::from_request(arrival).await.map(Self);
        }
        OperatorCall::from_request(arrival).await.map(|call| Self(call.0))
    }
}

impl OperatorCall {
    /// The process that carries out the call. Fails if the server is part of another program.
    pub(crate) fn operator(&self) -> Result<&Arc<dyn ProcessControl>, ApiError> {
        let nobody = || {
            let error = "This server is part of another program, which doesn't support this call.";
            ApiError::new(Code::Forbidden, error)
        };
        self.0.server.operator.as_ref().ok_or_else(nobody)
    }
}

/// Checks that a request comes from this machine.
pub(crate) fn check_local(arrival: &AdmittedRequest) -> Result<(), ApiError> {
    check_host(&arrival.request).and_then(|()| check_peer(arrival.peer))
}

fn check_peer(peer: ConnectionAddresses) -> Result<(), ApiError> {
    if peer.is_local() {
        return Ok(());
    }
    let error = "This call is only accepted from the node's own machine, or with a token for `admin` from \
                 `queue token create`.";
    Err(ApiError::new(Code::Forbidden, error))
}

/// Refuses host names other than `localhost` and addresses. A web page in a browser on this machine also connects
/// from here, and DNS rebinding can make this server its origin. For all other calls, a server on a public address
/// accepts any host name.
fn check_host<B>(request: &Request<B>) -> Result<(), ApiError> {
    match host(request.uri(), request.headers())? {
        Some(host) if !is_address_or_localhost(host) => {
            let error =
                format!("This call requires the host `localhost` or an IP address, not {host:?}.");
            Err(ApiError::new(Code::Forbidden, error).with("field", "Host"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_was_rebound_to_this_machine_orders_nothing() {
        let to = |host: &str| {
            let request = Request::builder().uri("/admin/shutdown").header("Host", host);
            check_host(&request.body(()).unwrap())
        };
        assert_eq!(to("evil.example:8770").unwrap_err().code, Code::Forbidden);
        assert_eq!(to("localhost:8770"), Ok(()));
        assert_eq!(to("127.0.0.1:8770"), Ok(()));
    }
}
