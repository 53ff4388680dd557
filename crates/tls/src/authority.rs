//! The cluster's certificate authority (CA).

use data_encoding::BASE32_NOPAD;
use p256::ecdsa::{Signature, SigningKey, signature::Signer as _};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PublicKeyData, SerialNumber, SignatureAlgorithm, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};

/// A CA whose certificate has the same bytes for the same key: its serial number and dates are fixed, and its signature
/// is deterministic.
pub(crate) struct CertificateAuthority {
    issuer: Issuer<'static, AuthorityKey>,
    certificate: Certificate,
    pin: String,
    server_name: String,
}

impl CertificateAuthority {
    pub(crate) fn new(key: SigningKey) -> Self {
        let public = key.verifying_key().to_sec1_point(false).as_bytes().to_vec();
        let key = AuthorityKey { key, public };
        let mut params = unlimited(CertificateParams::default(), "Quorate cluster");
        params.serial_number = Some(SerialNumber::from(1_u64));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).expect("all parts are constant and valid");
        let pin = pin_of(certificate.der());
        let server_name = format!("{pin}.quorate.internal");
        Self { issuer: Issuer::new(params, key), certificate, pin, server_name }
    }

    pub(crate) fn pin(&self) -> &str {
        &self.pin
    }

    pub(crate) fn server_name(&self) -> &str {
        &self.server_name
    }

    pub(crate) fn pem(&self) -> String {
        self.certificate.pem()
    }

    pub(crate) fn der(&self) -> &CertificateDer<'static> {
        self.certificate.der()
    }

    /// Signs a certificate for `key` that is valid as long as the CA's own.
    ///
    /// # Errors
    /// If `params` can't be written as a certificate.
    pub(crate) fn sign(
        &self,
        params: CertificateParams,
        common_name: &str,
        key: &KeyPair,
    ) -> Result<CertificateDer<'static>, rcgen::Error> {
        let mut params = unlimited(params, common_name);
        // Strict clients require the ids of both keys. `ExplicitNoCa` adds that of the certificate's own.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.der().clone())
    }
}

/// Returns the pin of a CA's certificate; see [`crate::ClusterKey::pin`].
pub fn pin_of(certificate: &CertificateDer<'_>) -> String {
    base32(&Sha256::digest(certificate))
}

/// Sets the subject, and dates that hold on every clock.
fn unlimited(mut params: CertificateParams, common_name: &str) -> CertificateParams {
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = date_time_ymd(1975, 1, 1);
    params.not_after = date_time_ymd(4096, 1, 1);
    params
}

/// Encodes bytes in characters that a host name may have.
pub(crate) fn base32(bytes: &[u8]) -> String {
    BASE32_NOPAD.encode(bytes).to_lowercase()
}

/// Signs as RFC 6979 specifies, so without random numbers.
struct AuthorityKey {
    key: SigningKey,
    /// The public point, uncompressed.
    public: Vec<u8>,
}

impl PublicKeyData for AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for AuthorityKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: Signature = self.key.sign(message);
        Ok(signature.to_der().as_bytes().to_vec())
    }
}
