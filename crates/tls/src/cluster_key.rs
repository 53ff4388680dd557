//! Derives all other secrets from the cluster key.

use std::fmt;

use hkdf::Hkdf;
use p256::ecdsa::SigningKey;
use sha2::Sha256;

use crate::{
    AwsSecretDeriver,
    authority::{CertificateAuthority, base32},
};

/// The length of a cluster key, bytes.
pub const KEY_BYTES: usize = 32;

/// A cluster key and everything that follows from it. The same key gives the same results on every server and at every
/// start, so none of them is stored. Its `Debug` shows only the pin.
pub struct ClusterKey {
    pub(crate) authority: CertificateAuthority,
    hkdf: Hkdf<Sha256>,
    operator_token: String,
}

impl ClusterKey {
    /// Derives everything from `secret`, which must be random. This takes about a millisecond.
    pub fn derive(secret: &[u8; KEY_BYTES]) -> Self {
        // The labels must never change: a cluster's clients know the pin, and its servers seal gossip for each other.
        let hkdf = Hkdf::<Sha256>::new(Some(b"quorate cluster 1"), secret);
        let expand = |label: &[u8]| expand(&hkdf, label);
        // One in 2^32 numbers isn't a private key of the curve. Then the next number counts.
        let authority_key = (0..=u8::MAX)
            .find_map(|attempt| SigningKey::from_slice(&expand(&[b'c', b'a', attempt])).ok())
            .expect("256 numbers in a row can't all be unusable");
        let authority = CertificateAuthority::new(authority_key);
        let operator_token =
            format!("q1_{}_{}", authority.pin(), base32(&expand(b"operator token")));
        Self { authority, hkdf, operator_token }
    }

    /// Returns the pin: the SHA-256 of the CA's certificate (DER) in lower-case base32, 52 characters.
    pub fn pin(&self) -> &str {
        self.authority.pin()
    }

    /// Returns the name that every server's certificate has, whatever the server's address is:
    /// `PIN.quorate.internal`. Clients with a pin send it as SNI and verify it.
    pub fn server_name(&self) -> &str {
        self.authority.server_name()
    }

    /// Returns the certificate of the cluster's CA as PEM. It isn't secret.
    pub fn authority_pem(&self) -> String {
        self.authority.pem()
    }

    /// Returns the key of the gossip that has this number. Workers get it, and can derive no other key from it.
    pub fn gossip_key(&self, number: u64) -> [u8; KEY_BYTES] {
        expand(&self.hkdf, format!("gossip {number}").as_bytes())
    }

    /// Returns what makes the secrets of AWS access keys.
    pub fn aws_secrets(&self) -> AwsSecretDeriver {
        AwsSecretDeriver(self.hkdf.clone())
    }

    /// Returns the access token of the cluster's operator: `q1_PIN_SECRET`.
    pub fn operator_token(&self) -> &str {
        &self.operator_token
    }
}

pub(crate) fn expand(hkdf: &Hkdf<Sha256>, label: &[u8]) -> [u8; KEY_BYTES] {
    let mut bytes = [0; KEY_BYTES];
    hkdf.expand(label, &mut bytes).expect("HKDF-SHA-256 gives up to 8160 bytes");
    bytes
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ClusterKey").field("pin", &self.pin()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // If this fails, a new release would cut off every client of every closed cluster. Keep the old bytes then.
    #[test]
    fn derived_values_never_change() {
        let key = ClusterKey::derive(&[7; KEY_BYTES]);
        assert_eq!(key.pin(), "kuxc3p2za4cilrm3yjjmyll7ge24ie7vsbmf5f7i7dx4olfo5twq");
        assert_eq!(
            base32(&key.gossip_key(1)),
            "gdkoqvv5bwpejvxpbzsmckaets726pnluyrde4buk4yhqwvr3xra"
        );
        let secret = "h5j62ixal5edqjhvfjamceuqicbvqlaaxwtgkyqwboyee2foquva";
        assert_eq!(key.operator_token(), format!("q1_{}_{secret}", key.pin()));
        assert_eq!(key.server_name(), format!("{}.quorate.internal", key.pin()));
    }

    #[test]
    fn debug_output_shows_no_secret() {
        let key = ClusterKey::derive(&[7; KEY_BYTES]);
        assert_eq!(format!("{key:?}"), format!("ClusterKey {{ pin: {:?}, .. }}", key.pin()));
    }
}
