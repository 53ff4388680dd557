//! Calls that only an operator may make, from the node's own machine, and the process that carries them out.

use std::{collections::BTreeMap, fmt, net::IpAddr, sync::Arc};

use hyper::Request;

use super::{
    access::Reach,
    answer::Failure,
    call::{Arrival, Call, Taken},
    gate,
};
use crate::{
    node::Trouble,
    wire::{ApiError, Code, ReloadResponse, Setting},
};

/// The process around the server. Each program that contains a server implements this for itself.
pub trait Operator: fmt::Debug + Send + Sync {
    /// Begins to stop the process, as SIGTERM does, and returns at once.
    fn shut_down(&self);

    /// All settings with their current values.
    fn settings(&self) -> Vec<Setting>;

    /// Changes settings while the process runs: either all of them, or none with the error `invalid_argument`.
    fn change(&self, values: &BTreeMap<String, String>) -> Result<(), ApiError>;

    /// Reads the configuration, the access tokens and the gossip keys again. If any of them is invalid, changes nothing
    /// and fails with the error `invalid_argument`.
    fn reload(&self) -> Result<ReloadResponse, ApiError>;

    /// The problems of the process's settings and files. Reads nothing. None by default.
    fn troubles(&self) -> Vec<Trouble> {
        Vec::new()
    }
}

/// The addresses of the two ends of a request's connection; unspecified if they are no longer known.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peer {
    /// The client's address.
    pub(super) from: IpAddr,
    /// The address of this machine to which the client connected.
    pub(super) to: IpAddr,
    /// Whether the connection uses TLS.
    pub(super) is_encrypted: bool,
}

impl Peer {
    /// Whether the client is on this machine: it connects from loopback, or from the same address that it connects
    /// to. No other machine can do the latter, because packets to a machine's own address never leave it.
    pub(super) fn is_local(self) -> bool {
        let (from, to) = (self.from.to_canonical(), self.to.to_canonical());
        from.is_loopback() || (from == to && !from.is_unspecified())
    }
}

/// An operator's call: it comes from this machine, or has a token of the cluster for `admin`. `--insecure` and the tokens in
/// an access file open the queue to others who reach the port, but not the process.
#[derive(Debug)]
pub(super) struct LocalCall(pub(super) Call);

impl Taken for LocalCall {
    async fn of(arrival: Arrival) -> Result<Self, Failure> {
        let checked = match arrival.caller.reach {
            Reach::Everywhere => Ok(()),
            Reach::Machine => check_local(&arrival),
        };
        // Reads the request even if it is refused, so that the connection can be used again.
        let call = Call::of(arrival).await?;
        checked?;
        Ok(Self(call))
    }
}

/// Checks that a request comes from this machine.
pub(super) fn check_local(arrival: &Arrival) -> Result<(), ApiError> {
    check_host(&arrival.request).and_then(|()| check_peer(arrival.peer))
}

fn check_peer(peer: Peer) -> Result<(), ApiError> {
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
    match gate::host(request.uri(), request.headers())? {
        Some(host) if !gate::is_address_or_localhost(host) => {
            let error =
                format!("This call requires the host `localhost` or an IP address, not {host:?}.");
            Err(ApiError::new(Code::Forbidden, error).with("field", "Host"))
        }
        _ => Ok(()),
    }
}

impl LocalCall {
    /// The process that carries out the call. Fails if the server is part of another program.
    pub(super) fn operator(&self) -> Result<&Arc<dyn Operator>, ApiError> {
        let nobody = || {
            let error = "This server is part of another program, which doesn't support this call.";
            ApiError::new(Code::Forbidden, error)
        };
        self.0.site.operator.as_ref().ok_or_else(nobody)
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

    fn is_local(from: &str, to: &str) -> bool {
        let (from, to) = (from.parse().unwrap(), to.parse().unwrap());
        Peer { from, to, is_encrypted: false }.is_local()
    }

    #[test]
    fn only_this_machine_orders_the_process_about() {
        for local in ["127.0.0.1", "127.8.0.1", "::1", "::ffff:127.0.0.1"] {
            assert!(is_local(local, "127.0.0.1"), "{local}");
        }
        for other in ["10.0.0.1", "0.0.0.0", "::", "::ffff:10.0.0.1", "fe80::1"] {
            assert!(!is_local(other, "10.0.0.2"), "{other}");
        }
    }

    // Situation: a node listens on an address that isn't loopback. Claim: a client that connects from the same
    // address is on the node's machine, and a client whose address is unknown isn't.
    #[test]
    fn a_connection_from_the_address_that_it_came_to_is_this_machines() {
        for (from, to) in [("10.0.0.1", "10.0.0.1"), ("::ffff:10.0.0.1", "10.0.0.1")] {
            assert!(is_local(from, to), "{from} to {to}");
        }
        for (from, to) in [("10.0.0.2", "10.0.0.1"), ("0.0.0.0", "0.0.0.0"), ("::", "::")] {
            assert!(!is_local(from, to), "{from} to {to}");
        }
    }
}
