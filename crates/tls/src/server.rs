//! A server's certificates, and the TLS configurations that use them.

use std::{net::IpAddr, sync::Arc};

use rcgen::{
    CertificateParams, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    SanType, string::Ia5String,
};
use rustls::{
    ClientConfig, ServerConfig,
    crypto::{CryptoProvider, ring},
    pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, ServerName},
    server::{ClientHello, ResolvesServerCert},
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};

use crate::{
    ClusterKey, ExternalCertificate, ExternalCertificateError,
    authority::CertificateAuthority,
    peer::{self, PeerVerifier},
};

/// The protocol that servers agree on (ALPN), so that a connection that was meant for a peer is never taken for a client's.
const PEER_PROTOCOL: &[u8] = b"quorate-peer";

/// The reason why a server has no certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A name has characters that a certificate can't contain.
    #[error("{0:?} can't be in a certificate, because it isn't ASCII")]
    Name(String),
    /// The operating system gave no random bytes for the private key.
    #[error("cannot make a private key: {0}")]
    Key(rcgen::Error),
}

/// A server's certificates, one from the CA of each cluster key. They exist only in memory; each start makes new ones.
#[derive(Debug, Clone)]
pub struct ServerIdentity {
    /// The IP addresses among the server's hosts.
    addresses: Vec<IpAddr>,
    certificates: Arc<ClusterCertResolver>,
    verifier: Arc<PeerVerifier>,
}

/// The configurations for connections between servers.
#[derive(Debug, Clone)]
pub struct PeerTlsConfigs {
    /// For connections that this server opens.
    pub dial: Arc<ClientConfig>,
    /// The name for [`PeerTlsConfigs::dial`], whichever peer is dialled: that of the first key.
    pub server_name: ServerName<'static>,
    /// For connections that this server accepts.
    pub accept: Arc<ServerConfig>,
}

impl ServerIdentity {
    /// Makes the certificates of the server `node`. They contain `PIN.quorate.internal`, the node's name, and `hosts`: the
    /// host names and IP addresses (IPv6 with or without brackets) that clients without a pin dial, such as `curl`.
    ///
    /// # Errors
    /// If a name isn't ASCII, or the operating system gives no random bytes.
    ///
    /// # Panics
    /// If `keys` is empty.
    pub fn new(keys: &[ClusterKey], node: &str, hosts: &[String]) -> Result<Self, Error> {
        assert!(!keys.is_empty(), "a cluster has a key");
        let own_key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(Error::Key)?;
        let mut names = vec![SanType::URI(ascii(&peer::uri_of(node))?)];
        for host in hosts {
            names.push(name_of(host)?);
        }
        let certificates = keys.iter().map(|ClusterKey { authority, .. }| {
            let certificate = certificate(authority, names.clone(), &own_key)?;
            Ok((authority.server_name().to_owned(), Arc::new(certificate)))
        });
        let certificates = Arc::new(ClusterCertResolver(certificates.collect::<Result<_, _>>()?));
        let addresses = names.iter().filter_map(|name| match name {
            SanType::IpAddress(address) => Some(*address),
            _ => None,
        });
        Ok(Self {
            addresses: addresses.collect(),
            certificates,
            verifier: Arc::new(PeerVerifier::new(keys, &provider())),
        })
    }

    /// Returns the configuration for clients: TLS 1.3 and 1.2, with HTTP/2 and HTTP/1.1 (ALPN). A client chooses the CA
    /// by SNI, with `PIN.quorate.internal`. All others get the certificate of the first key.
    pub fn for_clients(&self) -> ServerConfig {
        Self::config(self.certificates.clone())
    }

    /// Like [`ServerIdentity::for_clients`], but clients that dial a name or an address of `outside` get that certificate.
    pub fn for_clients_with(&self, outside: ExternalCertificate) -> ServerConfig {
        let has_address = self.is_addressed_by(&outside);
        Self::config(Arc::new(ExternalCertResolver {
            own: self.certificates.clone(),
            outside,
            has_address,
        }))
    }

    /// Checks that some client could get `outside` from this server.
    ///
    /// # Errors
    /// [`ExternalCertificateError::OtherAddress`].
    pub fn check(&self, outside: &ExternalCertificate) -> Result<(), ExternalCertificateError> {
        let is_served = outside.has_host_name() || self.is_addressed_by(outside);
        is_served.then_some(()).ok_or(ExternalCertificateError::OtherAddress)
    }

    fn is_addressed_by(&self, outside: &ExternalCertificate) -> bool {
        self.addresses.iter().any(|address| outside.has_name(&(*address).into()))
    }

    fn config(certificates: Arc<dyn ResolvesServerCert>) -> ServerConfig {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("`ring` supports both versions")
            .with_no_client_auth()
            .with_cert_resolver(certificates);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        config
    }

    /// Returns the configurations for peers: TLS 1.3, on which both sides require a server's certificate from the CA of
    /// any of the keys. [`crate::node_of`] reads the peer's name from it.
    pub fn for_peers(&self) -> PeerTlsConfigs {
        let mut dial = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("`ring` supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(self.verifier.clone())
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(self.certificates.first())));
        let mut accept = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("`ring` supports TLS 1.3")
            .with_client_cert_verifier(self.verifier.clone())
            .with_cert_resolver(self.certificates.clone());
        dial.alpn_protocols = vec![PEER_PROTOCOL.to_vec()];
        accept.alpn_protocols = vec![PEER_PROTOCOL.to_vec()];
        // Peers connect rarely. Without tickets, every connection proves that its peer still has the key.
        accept.send_tls13_tickets = 0;
        let server_name = self.verifier.first_name();
        PeerTlsConfigs { dial: Arc::new(dial), server_name, accept: Arc::new(accept) }
    }
}

#[expect(
    deprecated,
    reason = "only aws-lc-rs has post-quantum key exchange, and it makes the build much larger"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    // Not P-384, which rustls would prefer. It costs a server over 1 ms for each unknown client, and most clients another
    // round trip. These two groups are as strong as the certificates, and TLS 1.3 requires P-256 of every client.
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

/// A certificate for each cluster key, in their order, with the name by which clients choose it.
#[derive(Debug)]
struct ClusterCertResolver(Vec<(String, Arc<CertifiedKey>)>);

impl ClusterCertResolver {
    fn first(&self) -> Arc<CertifiedKey> {
        self.0[0].1.clone()
    }
}

impl ResolvesServerCert for ClusterCertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let named = self.0.iter().find(|(name, _)| Some(name.as_str()) == hello.server_name());
        Some(named.map_or_else(|| self.first(), |(_, certificate)| certificate.clone()))
    }
}

/// Chooses between the cluster's certificates and an external one.
#[derive(Debug)]
struct ExternalCertResolver {
    own: Arc<ClusterCertResolver>,
    outside: ExternalCertificate,
    /// Whether `outside` has an address of this server. Clients that dial an address send no name.
    has_address: bool,
}

impl ResolvesServerCert for ExternalCertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_outside = hello.server_name().map_or(self.has_address, |name| {
            let is_of_pin = self.own.0.iter().any(|(own, _)| own == name);
            !is_of_pin && ServerName::try_from(name).is_ok_and(|name| self.outside.has_name(&name))
        });
        if is_outside { Some(self.outside.certified.clone()) } else { self.own.resolve(hello) }
    }
}

fn certificate(
    authority: &CertificateAuthority,
    mut names: Vec<SanType>,
    key: &KeyPair,
) -> Result<CertifiedKey, Error> {
    names.push(SanType::DnsName(ascii(authority.server_name())?));
    let mut params = CertificateParams::default();
    params.subject_alt_names = names;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let certificate = authority.sign(params, "Quorate server", key).map_err(Error::Key)?;
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let key = ring::sign::any_supported_type(&key).expect("`ring` made this key");
    Ok(CertifiedKey::new(vec![certificate, authority.der().clone()], key))
}

fn name_of(host: &str) -> Result<SanType, Error> {
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    match bare.parse::<IpAddr>() {
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) => ascii(host).map(SanType::DnsName),
    }
}

fn ascii(name: &str) -> Result<Ia5String, Error> {
    Ia5String::try_from(name).map_err(|_| Error::Name(name.to_owned()))
}

#[cfg(test)]
mod tests;
