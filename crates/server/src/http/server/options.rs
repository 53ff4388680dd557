//! The server's options: its address, its protection and its limits, and the reasons why it may not start.

use std::{net::SocketAddr, sync::Arc};

use crate::http::{
    connection::{Exposure, Limits},
    shared::{FileTokens, ProcessControl, Tls},
};

/// The server's options.
#[derive(Debug, Clone)]
pub struct HttpOptions {
    /// The address to bind. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// Whether the server may bind an address other than loopback although nothing protects it.
    pub exposure: Exposure,
    /// The access tokens. `None`: clients need no token.
    pub access: Option<FileTokens>,
    /// Further names that a server on loopback answers to, in lower case, such as the name of a proxy in front of it.
    /// Web pages under these names count as the server's own.
    pub host_names: Vec<String>,
    /// Lets clients use TLS on the same port. `None`: the server only speaks plain HTTP.
    pub tls: Option<Tls>,
    /// The limits.
    pub limits: Limits,
    /// The process around the server. `None` refuses the calls that stop or configure it.
    pub operator: Option<Arc<dyn ProcessControl>>,
}

impl HttpOptions {
    /// Listens on this address, which must be loopback, with the default limits.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            exposure: Exposure::default(),
            access: None,
            host_names: vec![],
            tls: None,
            limits: Limits::default(),
            operator: None,
        }
    }
}

/// The reason why the server did not start. Nothing listens after any of these errors.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The address isn't loopback, nothing protects it, and the options don't allow that.
    #[error(
        "refusing to listen on {address}: other machines could use the queue without authentication; listen on \
         127.0.0.1, or allow an open port"
    )]
    Exposed {
        /// The address.
        address: SocketAddr,
    },
    /// The address cannot be bound.
    #[error("can't listen for clients on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The error of the operating system.
        source: std::io::Error,
    },
}
