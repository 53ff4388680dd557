//! A certificate from an external CA, which browsers trust.

use std::sync::Arc;

use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    sign::CertifiedKey,
};
use webpki::EndEntityCert;
use yasna::{ASN1Result, BERReader, tags::TAG_UTCTIME};

use crate::server::provider;

/// A certificate should be renewed this long before its end at the latest, ms: two weeks.
const RENEW_BEFORE_MS: u64 = 14 * 24 * 3_600_000;

/// The id of the extension with the subject alternative names, 2.5.29.17, as DER.
const ALTERNATIVE_NAMES: &[u8] = &[6, 3, 0x55, 0x1d, 0x11];

/// The id of the extension with the extended key usage, 2.5.29.37, as DER.
const PURPOSES: &[u8] = &[6, 3, 0x55, 0x1d, 0x25];
/// The ids of the purposes `serverAuth` and `anyExtendedKeyUsage`, as DER.
const FOR_SERVERS: [&[u8]; 2] = [&[6, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1], &[6, 4, 0x55, 0x1d, 0x25, 0]];

/// A certificate from another CA than the cluster's, with its chain and its private key.
#[derive(Debug, Clone)]
pub struct ExternalCertificate {
    pub(crate) certified: Arc<CertifiedKey>,
    /// The beginning and the end of its validity, ms since the Unix epoch.
    valid_ms: (u64, u64),
}

/// The reason why two files aren't a certificate and its key. It never shows a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ExternalCertificateError {
    /// The file has no certificate as PEM.
    #[error(
        "must have the server's certificate, then those of its CAs (`-----BEGIN CERTIFICATE-----`)"
    )]
    NoCertificate,
    /// The certificate isn't PEM but DER.
    #[error(
        "is binary (DER), but must be PEM: convert it with `openssl x509 -inform der -in FILE`"
    )]
    Binary,
    /// The certificate's file has a private key, and the key's file a certificate.
    #[error("has the private key, and `tls_key_file` has the certificate: swap the two settings")]
    Swapped,
    /// A certificate is cut off or can't be read.
    #[error("has a certificate that is cut off or damaged: copy the file again")]
    Damaged,
    /// The certificate is of X.509 version 1.
    #[error(
        "has a certificate of version 1, which browsers refuse: have it issued again with `subjectAltName=DNS:NAME`"
    )]
    Version1,
    /// The key belongs to a later certificate of the chain.
    #[error(
        "has its chain in the wrong order: put the server's certificate first, then those of its CAs"
    )]
    Order,
    /// The certificate has no subject alternative names.
    #[error(
        "has a certificate without subject alternative names, and browsers ignore its common name (CN): have it issued again \
         with `subjectAltName=DNS:NAME`"
    )]
    Nameless,
    /// The certificate's purposes don't include that of a server.
    #[error(
        "has a certificate that isn't for servers, so clients refuse it: have it issued again with `extendedKeyUsage=serverAuth`"
    )]
    NotForServers,
    /// No client would ever get the certificate.
    #[error(
        "has a certificate with no host name and none of this server's IP addresses, so no client would get it: add its address \
         to `host_names`"
    )]
    OtherAddress,
    /// The file has no private key as PEM.
    #[error("must have the certificate's private key as PEM (`-----BEGIN PRIVATE KEY-----`)")]
    NoKey,
    /// The private key has a password.
    #[error("has a private key with a password: remove the password with `openssl pkey -in FILE`")]
    EncryptedKey,
    /// The private key is of a type or size that can't sign here.
    #[error(
        "has a private key of an unsupported type or size, such as P-521: use ECDSA P-256 or P-384, Ed25519, or RSA with 2048 to \
         4096 bits"
    )]
    UnsupportedKey,
    /// The private key belongs to none of the certificates.
    #[error("has the key of another certificate: it must have the certificate's private key")]
    OtherKey,
}

impl ExternalCertificateError {
    /// Whether the problem is in the key's file. Otherwise it is in the certificate's.
    pub fn is_of_key(self) -> bool {
        matches!(self, Self::NoKey | Self::EncryptedKey | Self::UnsupportedKey | Self::OtherKey)
    }
}

impl ExternalCertificate {
    /// Reads a chain of certificates and the first one's private key, both as PEM.
    ///
    /// # Errors
    /// [`ExternalCertificateError`].
    pub fn parse(chain_pem: &[u8], key_pem: &[u8]) -> Result<Self, ExternalCertificateError> {
        let key_pem = &without_byte_order_marks(key_pem);
        let chain: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(&without_byte_order_marks(chain_pem)).collect();
        let chain = chain.map_err(|_| ExternalCertificateError::Damaged)?;
        let own = chain.first().ok_or_else(|| without_certificate(chain_pem, key_pem))?;
        EndEntityCert::try_from(own).map_err(|error| match error {
            webpki::Error::UnsupportedCertVersion => ExternalCertificateError::Version1,
            _ => ExternalCertificateError::Damaged,
        })?;
        let valid_ms = validity(own).ok_or(ExternalCertificateError::Damaged)?;
        if contains(key_pem, b"BEGIN ENCRYPTED") || contains(key_pem, b"4,ENCRYPTED") {
            return Err(ExternalCertificateError::EncryptedKey);
        }
        let key =
            PrivateKeyDer::from_pem_slice(key_pem).map_err(|_| ExternalCertificateError::NoKey)?;
        let key = provider().key_provider.load_private_key(key);
        let key = key.map_err(|_| ExternalCertificateError::UnsupportedKey)?;
        let has_key = |certificate: &CertificateDer<'static>| {
            CertifiedKey::new(vec![certificate.clone()], Arc::clone(&key)).keys_match().is_ok()
        };
        match chain.iter().position(has_key) {
            None => Err(ExternalCertificateError::OtherKey),
            Some(1..) => Err(ExternalCertificateError::Order),
            Some(0) if !contains(own, ALTERNATIVE_NAMES) => Err(ExternalCertificateError::Nameless),
            Some(0)
                if contains(own, PURPOSES)
                    && !FOR_SERVERS.iter().any(|bytes| contains(own, bytes)) =>
            {
                Err(ExternalCertificateError::NotForServers)
            }
            Some(0) => Ok(Self { certified: Arc::new(CertifiedKey::new(chain, key)), valid_ms }),
        }
    }

    /// Returns the beginning of its validity, ms since the Unix epoch.
    pub fn begins_at_ms(&self) -> u64 {
        self.valid_ms.0
    }

    /// Returns the end of its validity, ms since the Unix epoch.
    pub fn expires_at_ms(&self) -> u64 {
        self.valid_ms.1
    }

    /// Returns the time from which its renewal is overdue: when a fifth of its time is left, but at most two weeks. Some
    /// certificates last only a day.
    pub fn renew_at_ms(&self) -> u64 {
        let (from, until) = self.valid_ms;
        until - (until.saturating_sub(from) / 5).min(RENEW_BEFORE_MS)
    }

    /// Whether it is valid for any host name.
    pub(crate) fn has_host_name(&self) -> bool {
        let own = EndEntityCert::try_from(&self.certified.cert[0]);
        own.is_ok_and(|own| own.valid_dns_names().next().is_some())
    }

    /// Whether it is valid for this host name or address.
    pub(crate) fn has_name(&self, name: &ServerName<'_>) -> bool {
        let own = EndEntityCert::try_from(&self.certified.cert[0]);
        own.is_ok_and(|own| own.verify_is_valid_for_subject_name(name).is_ok())
    }
}

/// Finds out what a file has in place of a certificate.
fn without_certificate(chain: &[u8], key: &[u8]) -> ExternalCertificateError {
    if PrivateKeyDer::from_pem_slice(chain).is_ok() && CertificateDer::from_pem_slice(key).is_ok() {
        ExternalCertificateError::Swapped
    } else if validity(&CertificateDer::from(chain)).is_some() {
        ExternalCertificateError::Binary
    } else {
        ExternalCertificateError::NoCertificate
    }
}

/// Editors on Windows begin a file with such a mark, and a chain may be made of several files.
fn without_byte_order_marks(pem: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(pem).replace('\u{feff}', "").into_bytes()
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Reads the dates of a certificate of version 3 (RFC 5280 §4.1): the fifth field of its signed part.
fn validity(certificate: &CertificateDer<'_>) -> Option<(u64, u64)> {
    let field = |der: &[u8], index: usize| {
        let fields = yasna::parse_der(der, |all| all.collect_sequence_of(unparsed));
        fields.ok()?.into_iter().nth(index)
    };
    let validity = field(&field(certificate, 0)?, 4)?;
    let dates = yasna::parse_der(&validity, |both| both.collect_sequence_of(date_ms)).ok()?;
    Some((*dates.first()?, *dates.get(1)?))
}

fn unparsed(reader: BERReader<'_, '_>) -> ASN1Result<Vec<u8>> {
    reader.read_der()
}

fn date_ms(reader: BERReader<'_, '_>) -> ASN1Result<u64> {
    let seconds = if reader.lookahead_tag()? == TAG_UTCTIME {
        reader.read_utctime()?.datetime().unix_timestamp()
    } else {
        reader.read_generalized_time()?.datetime().unix_timestamp()
    };
    Ok(u64::try_from(seconds).unwrap_or(0) * 1000)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    fn pem(label: &str, der: &[u8]) -> String {
        format!(
            "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
            data_encoding::BASE64.encode(der)
        )
    }

    /// The same certificate without its first field, the version, and its last, the extensions.
    fn of_version_1(der: &[u8]) -> Vec<u8> {
        let fields =
            |der: &[u8]| yasna::parse_der(der, |all| all.collect_sequence_of(unparsed)).unwrap();
        let sequence = |fields: &[Vec<u8>]| {
            yasna::construct_der(|out| {
                out.write_sequence(|out| {
                    for field in fields {
                        out.next().write_der(field);
                    }
                });
            })
        };
        let mut all = fields(der);
        all[0] = sequence(&fields(&all[0])[1..7]);
        sequence(&all)
    }

    #[test]
    fn each_problem_with_the_files_has_its_own_error() {
        let issue = |names: &[&str]| {
            let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
            let key = KeyPair::generate().unwrap();
            (CertificateParams::new(names).unwrap().self_signed(&key).unwrap(), key.serialize_pem())
        };
        let ((own, key), (nameless, other_key)) = (issue(&["queue.test"]), issue(&[]));
        let (chain, nameless) = (own.pem(), nameless.pem());
        for (chain, key, fault) in [
            (String::new(), key.clone(), ExternalCertificateError::NoCertificate),
            (key.clone(), chain.clone(), ExternalCertificateError::Swapped),
            (chain[..200].to_owned(), key.clone(), ExternalCertificateError::Damaged),
            (
                pem("CERTIFICATE", &of_version_1(own.der())),
                key.clone(),
                ExternalCertificateError::Version1,
            ),
            (format!("{nameless}{chain}"), key.clone(), ExternalCertificateError::Order),
            (nameless.clone(), other_key.clone(), ExternalCertificateError::Nameless),
            (chain.clone(), chain.clone(), ExternalCertificateError::NoKey),
            (
                chain.clone(),
                pem("ENCRYPTED PRIVATE KEY", &[0x30, 0]),
                ExternalCertificateError::EncryptedKey,
            ),
            (
                chain.clone(),
                pem("PRIVATE KEY", &[0x30, 0]),
                ExternalCertificateError::UnsupportedKey,
            ),
            (chain.clone(), other_key, ExternalCertificateError::OtherKey),
        ] {
            assert_eq!(
                ExternalCertificate::parse(chain.as_bytes(), key.as_bytes()).err(),
                Some(fault)
            );
        }
        let binary = ExternalCertificate::parse(own.der(), key.as_bytes());
        assert_eq!(binary.err(), Some(ExternalCertificateError::Binary));
        let both = format!("{chain}{nameless}{key}");
        ExternalCertificate::parse(both.as_bytes(), both.as_bytes())
            .expect("one file may have all");

        let marked = format!("\u{feff}{chain}\u{feff}{key}").replace('\n', "\r\n");
        ExternalCertificate::parse(marked.as_bytes(), marked.as_bytes()).expect("saved on Windows");

        let (of_address, key) = issue(&["127.0.0.9"]);
        let of_address =
            ExternalCertificate::parse(of_address.pem().as_bytes(), key.as_bytes()).unwrap();
        let check = |host: &str| {
            let keys = [crate::ClusterKey::derive(&[1; 32])];
            crate::ServerIdentity::new(&keys, "n1", &[host.to_owned()]).unwrap().check(&of_address)
        };
        assert_eq!(
            [check("127.0.0.9"), check("127.0.0.1")],
            [Ok(()), Err(ExternalCertificateError::OtherAddress)]
        );
    }

    #[test]
    fn a_certificate_with_purposes_must_be_for_servers() {
        use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

        let key = KeyPair::generate().unwrap();
        let faults = [vec![ClientAuth, ServerAuth], vec![ClientAuth]].map(|purposes| {
            let mut params = CertificateParams::new(["queue.test".to_owned()]).unwrap();
            params.extended_key_usages = purposes;
            let pem = params.self_signed(&key).unwrap().pem();
            ExternalCertificate::parse(pem.as_bytes(), key.serialize_pem().as_bytes()).err()
        });
        assert_eq!(faults, [None, Some(ExternalCertificateError::NotForServers)]);
    }

    #[test]
    fn renewal_is_due_with_a_fifth_of_the_time_left_or_two_weeks() {
        let key = KeyPair::generate().unwrap();
        // From 2050 on, dates have another format.
        for ((year, day), expires_at_s, hours_before) in
            [((2030, 6), 1_893_888_000, 24), ((2060, 1), 2_840_140_800, 14 * 24)]
        {
            let mut params = CertificateParams::new(["queue.test".to_owned()]).unwrap();
            (params.not_before, params.not_after) =
                (date_time_ymd(2030, 1, 1), date_time_ymd(year, 1, day));
            let pem = params.self_signed(&key).unwrap().pem();
            let read =
                ExternalCertificate::parse(pem.as_bytes(), key.serialize_pem().as_bytes()).unwrap();
            assert_eq!(read.expires_at_ms(), expires_at_s * 1000);
            assert_eq!(read.expires_at_ms() - read.renew_at_ms(), hours_before * 3_600_000);
        }
    }
}
