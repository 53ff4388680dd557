//! A closed cluster needs one secret, the *cluster key*. Every server derives the same things from it.
//!
//! ```text
//!                  ┌──▶ gossip keys     seal the gossip of servers and workers
//!                  ├──▶ AWS secrets     sign the calls of SQS clients
//!  cluster key ────┼──▶ operator token  for `queue` on a server
//!   (32 bytes)     └──▶ CA ──┬────────▶ pin             tells clients which CA to trust
//!                            └────────▶ ServerIdentity  a server's certificate, made at its start
//!                                            ├──▶ `for_clients`: TLS 1.3 and 1.2, for the HTTP port
//!                                            └──▶ `for_peers`:   mutual TLS 1.3, between servers
//! ```
//! To replace a cluster key, the servers have several for a while. The first key makes what is new; all are accepted.
//!
//! Nothing here reads a file or opens a connection.

mod authority;
mod aws;
mod cluster_key;
mod external;
mod peer;
mod server;

pub use authority::pin_of;
pub use aws::{AWS_SCHEME, AwsAuthorizationHeader, AwsKeyId, AwsRequest, AwsSecretDeriver};
pub use cluster_key::{ClusterKey, KEY_BYTES};
pub use external::{ExternalCertificate, ExternalCertificateError};
pub use peer::node_of;
pub use server::{Error, PeerTlsConfigs, ServerIdentity};
