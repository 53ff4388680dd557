//! The client of a request: its address, the host that it addressed, and whether a proxy stands between.

use std::net::IpAddr;

use hyper::{HeaderMap, Uri, header::HOST};
use wire::ApiError;

/// The addresses of the two ends of a request's connection; unspecified if they are no longer known.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionAddresses {
    /// The client's address.
    pub(crate) from: IpAddr,
    /// The address of this machine to which the client connected.
    pub(crate) to: IpAddr,
    /// Whether the connection uses TLS.
    pub(crate) is_encrypted: bool,
}

impl ConnectionAddresses {
    /// Whether the client is on this machine: it connects from loopback, or from the same address that it connects
    /// to. No other machine can do the latter, because packets to a machine's own address never leave it.
    pub(crate) fn is_local(self) -> bool {
        let (from, to) = (self.from.to_canonical(), self.to.to_canonical());
        from.is_loopback() || (from == to && !from.is_unspecified())
    }
}

/// Whether a proxy has marked the request.
pub(crate) fn is_passed_on(headers: &HeaderMap) -> bool {
    let marks = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];
    headers.keys().any(|name| marks.contains(&name.as_str()))
}

/// The remedy for a proxy that calls a closed cluster over HTTP.
pub(crate) const PROXY_NEEDS_TLS: &str = "A proxy or load balancer passed this request on over HTTP, but the cluster requires \
    HTTPS. Set the proxy to call the servers with `https://` (`queue ca` prints their CA), or to pass TLS through.";

/// The host and port that the client addressed; `None` from HTTP/1.0 clients.
pub(crate) fn host<'request>(
    uri: &'request Uri,
    headers: &'request HeaderMap,
) -> Result<Option<&'request str>, ApiError> {
    let invalid = || ApiError::invalid("Host", "must be sent once, as host or host:port");
    let mut hosts = headers.get_all(HOST).iter();
    let header = hosts.next().map(|host| host.to_str().map_err(|_| invalid())).transpose()?;
    if hosts.next().is_some() {
        return Err(invalid());
    }
    Ok(uri.authority().map(hyper::http::uri::Authority::as_str).or(header))
}

/// Whether nobody else can point this host to this machine, because it is an address or `localhost`.
pub(crate) fn is_address_or_localhost(host: &str) -> bool {
    let name = without_port(host);
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    is_address || name.eq_ignore_ascii_case("localhost")
}

/// Whether browsers take this host for their own machine.
pub(crate) fn is_loopback_host(host: &str) -> bool {
    let name = without_port(host).to_ascii_lowercase();
    let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
    address.is_ok_and(|address| address.is_loopback())
        || name.rsplit('.').next() == Some("localhost")
}

pub(crate) fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_local(from: &str, to: &str) -> bool {
        let (from, to) = (from.parse().unwrap(), to.parse().unwrap());
        ConnectionAddresses { from, to, is_encrypted: false }.is_local()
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

    #[test]
    fn a_name_that_others_can_point_here_is_distinguished_from_an_address() {
        for host in ["localhost:8770", "LocalHost", "127.0.0.1", "[::1]:8770", "10.1.2.3:8770"] {
            assert!(is_address_or_localhost(host), "{host}");
        }
        for host in ["evil.example:8770", "n1", "", "127.0.0.1.evil.example", "localhost.example"] {
            assert!(!is_address_or_localhost(host), "{host}");
        }
    }
}
