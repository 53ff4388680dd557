//! AWS access keys for the cluster's access tokens, and the check of AWS Signature Version 4.
//!
//! A key needs no state: its id is a part of the token's hash, and its secret follows from that hash and the cluster key. So a
//! backup has no secret, and the key ends with its token.

use std::fmt::Write as _;

use data_encoding::{BASE32_NOPAD, HEXLOWER};
use hkdf::{
    Hkdf,
    hmac::{Hmac, KeyInit as _, Mac as _},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest as _, Sha256};

use crate::{authority::base32, cluster_key::expand};

/// All bytes but the slash and the unreserved characters (RFC 3986 §2.3).
const ESCAPED_IN_PATH: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The first word of the header `Authorization` of a signed request.
pub const AWS_SCHEME: &str = "AWS4-HMAC-SHA256";
/// The characters of an id after its `Q`, each with 5 bits of the hash.
const ID_LETTERS: usize = 19;
const SECRET_LETTERS: usize = 40;

/// The id of an AWS access key: the first 95 bits of a token's hash. It isn't secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AwsKeyId(u128);

impl AwsKeyId {
    /// The id for the token with this SHA-256 hash.
    pub fn from_token_hash(token_hash: &[u8; 32]) -> Self {
        let first = token_hash.first_chunk().expect("16 bytes are fewer than 32");
        Self(u128::from_be_bytes(*first) >> (128 - 5 * ID_LETTERS))
    }

    /// Reads an id. `None` if it hasn't the form of ours, such as the dummy key of a test.
    pub fn parse(text: &str) -> Option<Self> {
        let characters =
            text.strip_prefix('Q').filter(|characters| characters.len() == ID_LETTERS)?;
        let bits = characters.bytes().try_fold(0, |bits: u128, byte| match byte {
            b'A'..=b'Z' => Some(bits << 5 | u128::from(byte - b'A')),
            b'2'..=b'7' => Some(bits << 5 | u128::from(byte - b'2' + 26)),
            _ => None,
        });
        bits.map(Self)
    }
}

impl std::fmt::Display for AwsKeyId {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let bytes = (self.0 << (128 - 5 * ID_LETTERS)).to_be_bytes();
        write!(formatter, "Q{}", &BASE32_NOPAD.encode(&bytes)[..ID_LETTERS])
    }
}

/// The secrets of AWS access keys that follow from one cluster key.
#[derive(Debug, Clone)]
pub struct AwsSecretDeriver(pub(crate) Hkdf<Sha256>);

impl AwsSecretDeriver {
    /// The secret for the token with this SHA-256 hash: 40 characters.
    pub fn get(&self, token_hash: &[u8; 32]) -> String {
        let mut secret = base32(&expand(&self.0, &[&b"aws secret "[..], token_hash].concat()));
        secret.truncate(SECRET_LETTERS);
        secret
    }
}

/// The header `Authorization` of a signed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AwsAuthorizationHeader<'header> {
    /// The id of the access key, of any form.
    pub key_id: &'header str,
    /// The region that the client believes to call.
    pub region: &'header str,
    /// The service that the client believes to call, such as `sqs`.
    pub service: &'header str,
    /// `DATE/REGION/SERVICE/aws4_request`.
    scope: &'header str,
    /// The names of the signed headers, with semicolons between them.
    headers: &'header str,
    signature: &'header str,
}

/// The parts of a `POST` request that its signature covers.
#[derive(Debug, Clone, Copy)]
pub struct AwsRequest<'request> {
    /// The path, as the client has signed it.
    pub path: &'request str,
    /// The header `X-Amz-Date`.
    pub date: &'request str,
    /// The body, as it was sent.
    pub body: &'request [u8],
}

impl AwsRequest<'_> {
    /// A path as AWS's SDKs sign it: without empty and dot segments, and percent-encoded once more.
    pub fn canonical_path(path: &str) -> String {
        let mut segments = Vec::new();
        for segment in path.split('/') {
            match segment {
                "" | "." => {}
                ".." => _ = segments.pop(),
                _ => segments.push(segment),
            }
        }
        segments.extend(path.ends_with('/').then_some(""));
        format!("/{}", utf8_percent_encode(&segments.join("/"), ESCAPED_IN_PATH))
    }
}

impl<'header> AwsAuthorizationHeader<'header> {
    /// Reads the header. `None` if it is of another scheme, or lacks a part.
    pub fn parse(header: &'header str) -> Option<Self> {
        let parts = header.strip_prefix(AWS_SCHEME)?.split(',');
        let part = |name| parts.clone().find_map(|part| part.trim().strip_prefix(name));
        let (key_id, scope) = part("Credential=")?.split_once('/')?;
        let mut of_scope = scope.strip_suffix("/aws4_request")?.split('/').skip(1);
        let (region, service) = (of_scope.next()?, of_scope.next()?);
        // Each further part would cost an HMAC.
        of_scope.next().is_none().then_some(())?;
        Some(Self {
            key_id,
            region,
            service,
            scope,
            headers: part("SignedHeaders=")?,
            signature: part("Signature=")?,
        })
    }

    /// The names of the headers that the signature covers, in lower case.
    pub fn headers(&self) -> impl Iterator<Item = &'header str> + use<'header> {
        self.headers.split(';')
    }

    /// The text that the client must have signed. `values` returns the values of a header. A request with a query has no
    /// valid signature, because the SDKs send none.
    pub fn text<'request, Values: Iterator<Item = &'request str>>(
        &self,
        request: AwsRequest<'_>,
        values: impl Fn(&str) -> Values,
    ) -> String {
        let mut canonical = Sha256::new();
        canonical.update(format!("POST\n{}\n\n", request.path));
        for name in self.headers() {
            canonical.update(name);
            for (index, value) in values(name).enumerate() {
                canonical.update(if index == 0 { ":" } else { "," });
                for (index, word) in value.split_ascii_whitespace().enumerate() {
                    canonical.update(if index == 0 { "" } else { " " });
                    canonical.update(word);
                }
            }
            canonical.update("\n");
        }
        canonical.update(format!(
            "\n{}\n{}",
            self.headers,
            HEXLOWER.encode(&Sha256::digest(request.body))
        ));
        let mut text = String::with_capacity(160);
        _ = write!(text, "{AWS_SCHEME}\n{}\n{}\n", request.date, self.scope);
        HEXLOWER.encode_append(&canonical.finalize(), &mut text);
        text
    }

    /// Whether this is the signature of [`AwsAuthorizationHeader::text`] by this secret. The time taken doesn't show where they differ.
    pub fn is_by(&self, secret: &str, text: &str) -> bool {
        let given = HEXLOWER.decode(self.signature.as_bytes());
        given.is_ok_and(|given| self.mac(secret, text).verify_slice(&given).is_ok())
    }

    /// The signature of [`AwsAuthorizationHeader::text`] by this secret, as a client sends it.
    pub fn by(&self, secret: &str, text: &str) -> String {
        HEXLOWER.encode(&self.mac(secret, text).finalize().into_bytes())
    }

    fn mac(&self, secret: &str, text: &str) -> Hmac<Sha256> {
        let keyed = |key: &[u8]| {
            Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length")
        };
        let first = keyed(format!("AWS4{secret}").as_bytes());
        let next = |mac: Hmac<Sha256>, part| keyed(&mac.chain_update(part).finalize().into_bytes());
        self.scope.split('/').fold(first, next).chain_update(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterKey;

    // If this fails, a new release would cut off every program with an AWS key.
    #[test]
    fn keys_never_change() {
        let hash = Sha256::digest("q0_0123456789abcdef0123456789abcdef").into();
        assert_eq!(AwsKeyId::from_token_hash(&hash).to_string(), "QZQ42IWVVTXKL34T3M2N");
        assert_eq!(AwsKeyId::parse("QZQ42IWVVTXKL34T3M2N"), Some(AwsKeyId::from_token_hash(&hash)));
        assert_eq!(
            ClusterKey::derive(&[7; 32]).aws_secrets().get(&hash),
            "6knwxrqkxxbush3zcotlllxbaivwizxm65tf4nxc"
        );
        for other in
            ["", "Q", "AKIAIOSFODNN7EXAMPLE", "QZQ42IWVVTXKL34T3M21", "QZQ42IWVVTXKL34T3M2NA"]
        {
            assert_eq!(AwsKeyId::parse(other), None, "{other}");
        }
    }

    // The request was recorded from boto3.
    #[test]
    fn a_signature_covers_the_body_the_headers_and_the_path() {
        let header = "AWS4-HMAC-SHA256 Credential=key/20261120/us-east-1/sqs/aws4_request, \
            SignedHeaders=content-type;host;x-amz-date;x-amz-target;x-amzn-query-mode, \
            Signature=e87481555a0c9e154440b31683cc698b394e02000feded1545feba2a819fd8ab";
        let signature = AwsAuthorizationHeader::parse(header).unwrap();
        assert_eq!(
            (signature.key_id, signature.region, signature.service),
            ("key", "us-east-1", "sqs")
        );
        let body = br#"{"QueueName": "jobs", "Attributes": {"VisibilityTimeout": "40"}, "tags": {"a": "b"}}"#;
        let request = AwsRequest { path: "/", date: "20261120T142411Z", body };
        let is_valid = |secret, request, target: &'static str| {
            let value = |name: &str| match name {
                "content-type" => "application/x-amz-json-1.0",
                "host" => "127.0.0.1:5056",
                "x-amz-date" => "20261120T142411Z",
                "x-amz-target" => target,
                _ => " true ",
            };
            signature.is_by(secret, &signature.text(request, |name| std::iter::once(value(name))))
        };
        assert_eq!(AwsAuthorizationHeader::parse(&header.replace("/sqs/", "/sqs//")), None);
        assert!(is_valid("secret", request, "AmazonSQS.CreateQueue"));
        assert!(!is_valid("secreT", request, "AmazonSQS.CreateQueue"));
        assert!(!is_valid("secret", request, "AmazonSQS.DeleteQueue"));
        assert!(!is_valid(
            "secret",
            AwsRequest { body: b"{}", ..request },
            "AmazonSQS.CreateQueue"
        ));
        assert!(!is_valid("secret", AwsRequest { path: "/a", ..request }, "AmazonSQS.CreateQueue"));
    }

    #[test]
    fn paths_are_normalized_and_encoded_again() {
        for (sent, signed) in [
            ("/", "/"),
            ("//", "/"),
            ("/a/..", "/"),
            ("//a/./b//", "/a/b/"),
            ("/a%20b/c:d", "/a%2520b/c%3Ad"),
        ] {
            assert_eq!(AwsRequest::canonical_path(sent), signed);
        }
    }
}
