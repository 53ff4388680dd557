//! Verifies that a peer is a server of this cluster.

use std::{sync::Arc, time::Duration};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use webpki::EndEntityCert;

use crate::ClusterKey;

/// The beginning of the URI that names a node. It has no host part, because a node's name may have characters that are
/// invalid there.
const NODE_URI: &str = "quorate:node:";

/// The time at which certificates of peers are checked, since the Unix epoch: the year 2020. They never expire, and a machine whose
/// clock was reset to 1970 must not take the others for unknown peers.
const CHECKED_AT: Duration = Duration::from_secs(1_600_000_000);

pub(crate) fn uri_of(node: &str) -> String {
    format!("{NODE_URI}{node}")
}

/// Returns the name of the node that a server's certificate belongs to. Verifies nothing. Returns `None` if the certificate
/// names no node.
pub fn node_of(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    let node = certificate.valid_uri_names().find_map(|uri| uri.strip_prefix(NODE_URI));
    node.map(str::to_owned)
}

/// Accepts only certificates of this cluster's servers, on both sides of a connection: they come from a CA of the cluster,
/// and have the name that only servers have.
#[derive(Debug)]
pub(crate) struct PeerVerifier {
    /// For each cluster key, the servers' name and a verifier that trusts only that key's CA.
    authorities: Vec<(ServerName<'static>, Arc<WebPkiServerVerifier>)>,
    provider: Arc<CryptoProvider>,
}

impl PeerVerifier {
    pub(crate) fn new(keys: &[ClusterKey], provider: &Arc<CryptoProvider>) -> Self {
        let authorities = keys.iter().map(|ClusterKey { authority, .. }| {
            let mut roots = RootCertStore::empty();
            roots.add(authority.der().clone()).expect("the CA's certificate is valid");
            let verifier =
                WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
                    .build()
                    .expect("there is a CA, and no revocation list");
            let name = ServerName::try_from(authority.server_name().to_owned());
            (name.expect("a pin has only valid characters"), verifier)
        });
        Self { authorities: authorities.collect(), provider: provider.clone() }
    }

    /// Returns the name that the servers have in the certificates of the first key.
    pub(crate) fn first_name(&self) -> ServerName<'static> {
        self.authorities[0].0.clone()
    }

    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        let now = UnixTime::since_unix_epoch(CHECKED_AT);
        let is_valid = self.authorities.iter().any(|(name, verifier)| {
            verifier.verify_server_cert(certificate, intermediates, name, &[], now).is_ok()
        });
        if is_valid { Ok(()) } else { Err(CertificateError::ApplicationVerificationFailure.into()) }
    }
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(end_entity, intermediates).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("peers use TLS 1.3".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for PeerVerifier {
    /// Every peer has only one certificate to send, so it needs no hint.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}
