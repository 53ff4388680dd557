//! A certificate from a CA outside the cluster, which browsers trust.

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

/// A certificate from another CA than the cluster's, with its chain and its private key.
#[derive(Debug, Clone)]
pub struct OutsideCertificate {
    pub(crate) certified: Arc<CertifiedKey>,
    /// The beginning and the end of its validity, ms since the Unix epoch.
    valid_ms: (u64, u64),
}

/// The reason why two files aren't a certificate and its key. It never shows a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OutsideError {
    /// The certificate is missing or invalid.
    #[error(
        "must have the server's certificate, then those of its CAs (`-----BEGIN CERTIFICATE-----`)"
    )]
    Certificate,
    /// The key is missing or invalid, or belongs to another certificate.
    #[error(
        "must have the certificate's private key, without a password (`-----BEGIN PRIVATE KEY-----`)"
    )]
    Key,
}

impl OutsideCertificate {
    /// Reads a chain of certificates and the first one's private key, both as PEM.
    ///
    /// # Errors
    /// [`OutsideError`].
    pub fn parse(chain: &[u8], key: &[u8]) -> Result<Self, OutsideError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
        let chain = chain.map_err(|_| OutsideError::Certificate)?;
        let own = chain.first().filter(|own| EndEntityCert::try_from(*own).is_ok());
        let valid_ms = own.and_then(validity).ok_or(OutsideError::Certificate)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| OutsideError::Key)?;
        let certified =
            CertifiedKey::from_der(chain, key, &provider()).map_err(|_| OutsideError::Key)?;
        Ok(Self { certified: Arc::new(certified), valid_ms })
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

    /// Whether it is valid for this host name or address.
    pub(crate) fn has_name(&self, name: &ServerName<'_>) -> bool {
        let own = EndEntityCert::try_from(&self.certified.cert[0]);
        own.is_ok_and(|own| own.verify_is_valid_for_subject_name(name).is_ok())
    }
}

/// Reads the dates of a certificate of version 3 (RFC 5280 §4.1): the fifth field of its signed part.
fn validity(certificate: &CertificateDer<'_>) -> Option<(u64, u64)> {
    let field = |der: &[u8], place: usize| {
        let fields = yasna::parse_der(der, |all| all.collect_sequence_of(unparsed));
        fields.ok()?.into_iter().nth(place)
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

    #[test]
    fn renewal_is_due_with_a_fifth_of_the_time_left_or_two_weeks() {
        let key = KeyPair::generate().unwrap();
        // From 2050 on, dates have another format.
        for ((year, day), expires_at_s, hours_before) in
            [((2030, 6), 1_893_888_000, 24), ((2060, 1), 2_840_140_800, 14 * 24)]
        {
            let mut params = CertificateParams::default();
            (params.not_before, params.not_after) =
                (date_time_ymd(2030, 1, 1), date_time_ymd(year, 1, day));
            let pem = params.self_signed(&key).unwrap().pem();
            let read =
                OutsideCertificate::parse(pem.as_bytes(), key.serialize_pem().as_bytes()).unwrap();
            assert_eq!(read.expires_at_ms(), expires_at_s * 1000);
            assert_eq!(read.expires_at_ms() - read.renew_at_ms(), hours_before * 3_600_000);
        }
    }
}
