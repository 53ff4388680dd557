//! Opens TCP connections to the last known addresses of a server's name.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::atomic::{AtomicU32, Ordering},
    task::{Context, Poll},
    time::{Duration, Instant},
    vec,
};

use hyper::Uri;
use hyper_util::{
    client::legacy::connect::{HttpConnector, dns::Name},
    rt::TokioIo,
};
use tokio::net::TcpStream;
use tower_service::Service;

use crate::names;

/// An address that accepts no connection within this time is skipped.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the last TCP handshake of this process took, ms.
static ROUND_TRIP_MS: AtomicU32 = AtomicU32::new(0);

/// The time that the network adds to a request on a new connection: a round trip each for TCP, TLS and the request.
pub(super) fn network_delay() -> Duration {
    Duration::from_millis(ROUND_TRIP_MS.load(Ordering::Relaxed).into()) * 3
}

/// Connects to the host of a URL. `IP@host:port` selects one of the host's addresses: each address then has its own pool of
/// connections, and TLS still verifies the name.
#[derive(Debug, Clone, Copy)]
pub(super) struct TcpConnector;

impl Service<Uri> for TcpConnector {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<TcpStream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        Box::pin(async move { connect(&server).await })
    }
}

async fn connect(server: &Uri) -> io::Result<TokioIo<TcpStream>> {
    let Some(host) = names::host_of(server) else { return connect_to(server, Vec::new()).await };
    let selected = selected_ip(server);
    loop {
        let mut tried = names::for_connection(host, server.scheme_str() == Some("https")).await?;
        tried.retain(|address| selected.is_none_or(|ip| ip == address.ip()));
        if tried.is_empty() {
            return Err(io::Error::other(format!("{host} no longer has this address")));
        }
        // An old address may never respond, so don't wait for it once the name has moved.
        let has_moved = || !names::addresses_of(host).iter().any(|now| tried.contains(now));
        tokio::select! {
            biased;
            connected = connect_to(server, tried.clone()) => return connected,
            () = names::until(has_moved) => {}
        }
    }
}

fn selected_ip(server: &Uri) -> Option<IpAddr> {
    server.authority()?.as_str().split_once('@')?.0.parse().ok()
}

/// `addresses` are used only if the host is a name.
async fn connect_to(server: &Uri, addresses: Vec<SocketAddr>) -> io::Result<TokioIo<TcpStream>> {
    let mut connector = HttpConnector::new_with_resolver(FixedResolver(addresses));
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector.enforce_http(false);
    let began = Instant::now();
    let stream = connector.call(server.clone()).await.map_err(io::Error::other)?;
    let round_trip_ms = began.elapsed().min(CONNECT_TIMEOUT).as_millis();
    ROUND_TRIP_MS.store(round_trip_ms.try_into().unwrap_or_default(), Ordering::Relaxed);
    Ok(stream)
}

/// Resolves any name to these addresses.
#[derive(Debug, Clone)]
struct FixedResolver(Vec<SocketAddr>);

impl Service<Name> for FixedResolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Name) -> Self::Future {
        ready(Ok(self.0.clone().into_iter()))
    }
}
