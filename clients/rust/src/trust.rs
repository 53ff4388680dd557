//! The servers that a client trusts when it uses TLS.
//!
//! The access token of a closed cluster contains the *pin* of the cluster's certificate authority (CA). With such a token,
//! a client needs no certificate: it trusts the servers of that cluster alone, at any address, and never sends the token in
//! plaintext.

use std::{
    fmt,
    fs::File,
    io::{self, Read as _},
    sync::{Arc, OnceLock},
};

use data_encoding::BASE32_NOPAD_NOCASE;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
};

use crate::{Options, connector::TcpConnector, wire::AccessToken};

/// The size limit of a file with CAs. Those of operating systems have about 250 KB.
const CA_FILE_BYTES_MAX: u64 = 4 << 20;

/// The end of the name that all servers of a cluster have. The pin comes before it.
pub(super) const NAME_END: &str = ".quorate.internal";

/// The CAs that may have issued a server's certificate. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub enum Trust {
    /// The CA that the access token names; without such a token, the CAs that the operating system trusts.
    #[default]
    Token,
    /// The CAs that the operating system trusts, even if the token names a CA. For a proxy that ends TLS.
    System,
    /// These CAs and no others, for the same purpose.
    Authorities(Arc<[CertificateDer<'static>]>),
}

impl Trust {
    /// The value of the setting `ca_file`: `system`, or a file with the certificates of CAs (PEM).
    ///
    /// # Errors
    /// A sentence that names the file and says what is wrong.
    pub fn read(ca_file: &str) -> Result<Self, String> {
        if ca_file == "system" {
            return Ok(Self::System);
        }
        let mut pem = Vec::new();
        let read = File::open(ca_file)
            .and_then(|file| file.take(CA_FILE_BYTES_MAX + 1).read_to_end(&mut pem));
        match read {
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && (AccessToken::may_be(ca_file) || ca_file.contains("-----")) =>
            {
                Err("names no file, and looks like a token, a key or a certificate: name a file"
                    .to_owned())
            }
            Err(error) => Err(format!("cannot read {ca_file}: {error}")),
            Ok(bytes) if bytes as u64 > CA_FILE_BYTES_MAX => {
                Err(format!("{ca_file} is larger than 4 MiB"))
            }
            Ok(_) => Self::parse(&pem).map_err(|problem| format!("{ca_file} {problem}")),
        }
    }

    /// Reads the certificates of CAs, as PEM.
    ///
    /// # Errors
    /// A sentence that says what is wrong, also if there is no certificate.
    pub fn parse(pem: &[u8]) -> Result<Self, String> {
        let pem = String::from_utf8_lossy(pem).replace('\u{feff}', "");
        let authorities: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|problem| format!("is not PEM: {problem}"))?;
        if authorities.is_empty() {
            return Err("has no certificate (`-----BEGIN CERTIFICATE-----`)".to_owned());
        }
        for authority in &authorities {
            let added = RootCertStore::empty().add(authority.clone());
            added.map_err(|problem| format!("has an invalid certificate: {problem}"))?;
        }
        Ok(Self::Authorities(authorities.into()))
    }

    /// The pin of a token, if it decides which servers are trusted.
    pub(super) fn pinned<'pin>(&self, pin: Option<&'pin str>) -> Option<&'pin str> {
        pin.filter(|_| matches!(self, Self::Token))
    }

    /// Creates a connector for HTTP and HTTPS.
    pub(super) fn connector(&self, options: &Options) -> HttpsConnector<TcpConnector> {
        let pin = options.access_token.as_ref().and_then(AccessToken::pin);
        let is_https = |address: &hyper::Uri| address.scheme_str() == Some("https");
        let provider = provider();
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("`ring` supports both versions");
        let mut name = None;
        let config = match (self, pin) {
            (Self::Token, Some(pin)) => {
                let verifier = PinVerifier::new(pin, provider);
                name = Some(verifier.name.clone());
                builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
            }
            (Self::Authorities(authorities), _) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(authorities.iter().cloned());
                builder.with_root_certificates(roots)
            }
            (Self::Token | Self::System, _) => {
                // Reading them takes some milliseconds, which a client without TLS saves.
                let uses_tls = pin.is_some() || options.addresses.iter().any(is_https);
                let roots =
                    if uses_tls { system_roots() } else { Arc::new(RootCertStore::empty()) };
                builder.with_root_certificates(roots)
            }
        };
        let https = HttpsConnectorBuilder::new()
            .with_tls_config(config.with_no_client_auth())
            .https_or_http();
        match name {
            Some(name) => https.with_server_name_resolver(FixedServerNameResolver::new(name)),
            None => https,
        }
        .enable_http1()
        .wrap_connector(TcpConnector)
    }
}

/// The CAs that the operating system trusts. They are read once, so that no reconnect waits for their files.
fn system_roots() -> Arc<RootCertStore> {
    static ROOTS: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    if let Some(roots) = ROOTS.get() {
        return Arc::clone(roots);
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let roots = Arc::new(roots);
    // A read that found nothing may succeed later.
    if roots.is_empty() { roots } else { Arc::clone(ROOTS.get_or_init(|| roots)) }
}

#[expect(deprecated, reason = "aws-lc-rs makes the build much larger")]
fn provider() -> Arc<CryptoProvider> {
    use ring::kx_group::{SECP256R1, SECP384R1, X25519};

    // A handshake takes another round trip unless the server accepts the first group.
    let kx_groups = vec![X25519, SECP256R1, SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

/// Accepts the servers of one cluster, which send the certificate of their CA along.
struct PinVerifier {
    pin: String,
    /// The name that all of them have.
    name: ServerName<'static>,
    provider: Arc<CryptoProvider>,
}

impl PinVerifier {
    fn new(pin: &str, provider: Arc<CryptoProvider>) -> Self {
        let name = ServerName::try_from(format!("{pin}{NAME_END}"));
        Self {
            pin: pin.to_owned(),
            name: name.expect("a pin has only letters and digits"),
            provider,
        }
    }

    fn is_pinned(&self, certificate: &CertificateDer<'_>) -> bool {
        let hash = ::ring::digest::digest(&::ring::digest::SHA256, certificate);
        BASE32_NOPAD_NOCASE.decode(self.pin.as_bytes()).is_ok_and(|pin| pin == hash.as_ref())
    }
}

const NOT_PINNED: &str = "the server isn't in the cluster that the access token belongs to";

/// Says why a certificate from another CA isn't accepted, and what to do.
fn not_pinned(certificate: &[u8]) -> String {
    let is_of_a_cluster =
        certificate.windows(NAME_END.len()).any(|bytes| bytes == NAME_END.as_bytes());
    let cause = if is_of_a_cluster {
        "it has another cluster key. Check the address; if the key was changed, get a new token"
    } else {
        "its certificate is from another CA. If a proxy ends HTTPS there, set ca_file (QUEUE_CA_FILE) to a file with that \
         CA's certificate, or to `system`"
    };
    format!("{NOT_PINNED}: {cause}")
}

/// Whether a connection failed for this reason because the server isn't trusted.
pub(super) fn is_distrust(reason: &str) -> bool {
    reason.contains(NOT_PINNED) || reason.contains("certificate")
}

impl fmt::Debug for PinVerifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "PinVerifier({})", self.pin)
    }
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authority = intermediates.iter().find(|certificate| self.is_pinned(certificate));
        let authority = authority.ok_or_else(|| Error::General(not_pinned(end_entity)))?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone())
            .build()
            .map_err(|problem| Error::General(problem.to_string()))?
            .verify_server_cert(end_entity, intermediates, &self.name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cas_of_the_system_are_read_once() {
        let roots = system_roots();
        assert!(roots.is_empty() || Arc::ptr_eq(&roots, &system_roots()));
    }
}
