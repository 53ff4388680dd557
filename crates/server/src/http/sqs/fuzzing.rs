//! The fuzz target of the SQS API. `fuzz/README.md` says how to run it.

use bytes::Bytes;
use state::QueueName;
use tls::{AwsAuthorizationHeader, AwsKeyId, AwsRequest};

use super::{
    attributes::{self, Attributes},
    fields::RawJsonFields,
    handles,
};

/// Reads `bytes` as a signature, a receipt handle and the body of a call. No signature may pass, and what is accepted must come
/// back unchanged.
pub fn sqs(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Some(signature) = AwsAuthorizationHeader::parse(&text) {
        assert!(
            AwsKeyId::parse(signature.key_id).is_none_or(|id| id.to_string() == signature.key_id)
        );
        let request = AwsRequest { path: "/", date: "20261120T142411Z", body: bytes };
        assert!(
            !signature.is_by("secret", &signature.text(request, |_| std::iter::once(" a  b ")))
        );
    }
    let queue = QueueName::parse("q").expect("it is a name");
    for handle in [text.to_string(), data_encoding::BASE64URL_NOPAD.encode(bytes)] {
        if let Some(lease) = handles::decode(&queue, &handle) {
            assert_eq!(handles::decode(&queue, &handles::encode(&queue, &lease)), Some(lease));
        }
    }
    let Ok(fields) = RawJsonFields::from_body(&Bytes::copy_from_slice(bytes)) else { return };
    _ = (fields.entries(), fields.texts("Attributes"), fields.number("DelaySeconds", 0..=900));
    if let Ok(sent) = Attributes::from_request(&fields, "MessageAttributes", attributes::is_name) {
        let (md5, mut tags) = (sent.md5(), std::collections::BTreeMap::new());
        if sent.add_to(&mut tags, "").is_ok() {
            assert_eq!(Attributes::from_tags(tags, &["All".to_owned()]).md5(), md5);
        }
    }
}
