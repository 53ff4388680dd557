//! libpq's `sslmode`, `sslrootcert`, `sslcert` and `sslkey`, on rustls.

use std::{path::Path, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;
use x509_cert::{
    Certificate,
    der::{Decode as _, Encode as _},
};

use crate::parameters::Parameters;

/// How to encrypt the connection.
#[derive(Debug)]
pub(crate) struct TlsSettings {
    pub(crate) mode: SslMode,
    /// A file or `system`. Without it, any certificate is accepted.
    roots: Option<String>,
    verifies_name: bool,
    /// The files of the client's certificate and key.
    identity: Option<(String, String)>,
}

impl TlsSettings {
    /// Removes the TLS parameters.
    pub(crate) fn take(parameters: &mut Parameters, home: Option<&String>) -> Result<Self, String> {
        let mut file = |key: &str, default: &str| {
            let default = home.map(|home| format!("{home}/.postgresql/{default}"));
            parameters.remove(key).or(default.filter(|file| Path::new(file).exists()))
        };
        let mut roots = file("sslrootcert", "root.crt");
        let key = file("sslkey", "postgresql.key");
        let identity =
            file("sslcert", "postgresql.crt").map(|file| (file.clone(), key.unwrap_or(file)));
        let revoked = file("sslcrl", "root.crl").filter(|_| roots.is_some());
        let sends_identity = parameters.remove("sslcertmode").is_none();
        let (identity, mode) = (identity.filter(|_| sends_identity), parameters.remove("sslmode"));
        if let Some(list) = revoked.filter(|_| mode.as_deref() != Some("disable")) {
            return Err(format!(
                "the relay can't check the revocation list {list}; run it with another HOME to do without"
            ));
        }
        // Anybody can get a certificate from a public CA, so only the name proves something.
        let verifies_name =
            mode.as_deref() == Some("verify-full") || roots.as_deref() == Some("system");
        if verifies_name {
            roots.get_or_insert_with(|| "system".to_owned());
        }
        let mode = match mode.as_deref() {
            Some("disable") => {
                return Ok(Self {
                    mode: SslMode::Disable,
                    roots: None,
                    verifies_name,
                    identity: None,
                });
            }
            Some("verify-ca") if roots.is_none() => {
                return Err("sslmode=verify-ca requires sslrootcert=FILE".to_owned());
            }
            None | Some("allow" | "prefer") if !verifies_name => SslMode::Prefer,
            None | Some("allow" | "prefer" | "require" | "verify-ca" | "verify-full") => {
                SslMode::Require
            }
            _ => {
                return Err(
                    "sslmode must be disable, prefer, require, verify-ca or verify-full".into()
                );
            }
        };
        Ok(Self { mode, roots, verifies_name, identity })
    }

    /// Reads the files. Each connection does so, because certificates are renewed.
    pub(crate) fn connector(&self) -> Result<MakeRustlsConnect, String> {
        #[expect(
            deprecated,
            reason = "as in the crate `tls`: aws-lc-rs makes the build much larger"
        )]
        let provider = Arc::new(crypto::ring::default_provider());
        let roots = match self.roots.as_deref() {
            Some("system") => Some(rustls_native_certs::load_native_certs().certs),
            file => file.map(|file| certificates("sslrootcert", file)).transpose()?,
        };
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Verifier { roots, verifies_name: self.verifies_name, algorithms };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some((chain, file)) => {
                let chain = certificates("sslcert", chain)?;
                let key = PrivateKeyDer::from_pem_file(file).ok();
                let key = key.and_then(|key| provider.key_provider.load_private_key(key).ok());
                let key =
                    key.ok_or("sslkey must name a readable PEM file with an unencrypted key")?;
                let identity = SingleCertAndKey::from(CertifiedKey::new(chain, key));
                builder.with_client_cert_resolver(Arc::new(identity))
            }
        };
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(MakeRustlsConnect::new(config))
    }
}

fn certificates(key: &str, file: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(found) if found.is_empty() => Err(format!("{key}: {file} has no PEM certificate")),
        read => read.map_err(|error| format!("{key}: {file}: {error}")),
    }
}

#[derive(Debug)]
struct Verifier {
    roots: Option<Vec<CertificateDer<'static>>>,
    verifies_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        // OpenSSL marks a self-signed certificate as a CA, and rustls rejects those as leaves.
        if roots.contains(leaf) {
            let end = decode(leaf)?.tbs_certificate().validity().not_after;
            if end.to_unix_duration().as_secs() < now.as_secs() {
                return Err(CertificateError::Expired.into());
            }
        } else {
            let (mut store, leaf) = (RootCertStore::empty(), ParsedCertificate::try_from(leaf)?);
            store.add_parsable_certificates(roots.iter().cloned());
            verify_server_cert_signed_by_trust_anchor(
                &leaf,
                &store,
                chain,
                now,
                self.algorithms.all,
            )?;
        }
        if self.verifies_name {
            verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, leaf, signature, &self.algorithms).or_else(
            |error| {
                // `openssl x509 -req` creates X.509 v1 certificates, which rustls doesn't parse.
                let key = decode(leaf)?.tbs_certificate().subject_public_key_info().to_der();
                let key = key.map_err(|_| error)?.into();
                crypto::verify_tls13_signature_with_raw_key(
                    message,
                    &key,
                    signature,
                    &self.algorithms,
                )
            },
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn decode(certificate: &[u8]) -> Result<Certificate, CertificateError> {
    Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)
}
