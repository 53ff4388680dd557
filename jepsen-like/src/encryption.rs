//! The cluster key of the nodes under test, for all connections of this process.

use std::{
    path::Path,
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering},
    },
};

use tls::ClusterKey;
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, ClientConnection, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, ServerName, pem::PemObject as _},
    },
};

use crate::exit::RunError;

/// Set before the nodes of a cluster start. A process has one cluster at a time.
static ENCRYPTION: RwLock<Option<Arc<TlsClient>>> = RwLock::new(None);

/// How to reach the nodes with TLS.
pub(crate) struct TlsClient {
    connector: TlsConnector,
    name: ServerName<'static>,
    /// The operator's token.
    pub(crate) token: String,
    calls: AtomicU64,
}

/// Lets all further connections use TLS and the operator's token, which follow from the key in this file. Returns the key.
pub(crate) fn encrypt(key_file: &Path) -> Result<ClusterKey, RunError> {
    let unreadable = || RunError::Unable(format!("{} has no cluster key", key_file.display()));
    let text = std::fs::read_to_string(key_file).map_err(|_| unreadable())?;
    let line = text.lines().find(|line| !line.starts_with('#')).ok_or_else(unreadable)?;
    let digits = |at: usize| u8::from_str_radix(line.get(2 * at..2 * at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..tls::KEY_BYTES).map(digits).collect();
    let secret = bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(unreadable)?;
    let key = ClusterKey::derive(&secret);
    let encryption = Some(Arc::new(TlsClient::with(&key)));
    *ENCRYPTION.write().unwrap_or_else(PoisonError::into_inner) = encryption;
    Ok(key)
}

/// How to reach the nodes, if they have a cluster key.
pub(crate) fn encryption() -> Option<Arc<TlsClient>> {
    ENCRYPTION.read().unwrap_or_else(PoisonError::into_inner).clone()
}

impl TlsClient {
    #[expect(deprecated, reason = "the other provider makes the build much larger")]
    fn with(key: &ClusterKey) -> Self {
        let authority = CertificateDer::from_pem_slice(key.authority_pem().as_bytes());
        let mut roots = RootCertStore::empty();
        roots.add(authority.expect("the key gives a certificate")).expect("it is valid");
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider supports them")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from(key.server_name().to_owned());
        Self {
            connector: TlsConnector::from(Arc::new(config)),
            name: name.expect("a pin has only valid characters"),
            token: key.operator_token().to_owned(),
            calls: AtomicU64::new(0),
        }
    }

    /// Counts a call that got a response.
    pub(crate) fn on_response(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    /// How many calls got a response.
    pub(crate) fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// The first bytes of a handshake.
    pub(crate) fn hello(&self) -> Vec<u8> {
        let connection =
            ClientConnection::new(Arc::clone(self.connector.config()), self.name.clone());
        let mut hello = Vec::new();
        connection
            .expect("the settings work")
            .write_tls(&mut hello)
            .expect("a vector takes everything");
        hello
    }

    pub(crate) async fn begin(&self, stream: TcpStream) -> std::io::Result<TlsStream<TcpStream>> {
        self.connector.connect(self.name.clone(), stream).await
    }
}
