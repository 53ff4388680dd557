//! Signs requests as Standard Webhooks does, so that an endpoint knows that they come from its worker.

use std::fmt;

use data_encoding::{BASE64, BASE64_NOPAD};
use ring::hmac;

/// The beginning of each secret.
pub const SECRET_PREFIX: &str = "whsec_";
/// The shortest key that Standard Webhooks allows, bytes.
const KEY_BYTES_MIN: usize = 24;
/// The fix for each error in a file of secrets.
const ADVICE: &str = "make a secret with: echo \"whsec_$(head -c 32 /dev/urandom | base64)\"";

/// The secrets that sign requests. Each of them signs each request, so that an endpoint can change its secret.
#[derive(Clone)]
pub struct Signer {
    keys: Vec<hmac::Key>,
    /// The same keys in Base64, without padding.
    texts: Vec<String>,
}

impl Signer {
    /// Reads one secret from each line: `whsec_` and Base64. Skips empty lines and lines that begin with `#`.
    ///
    /// # Errors
    /// A sentence fragment that follows the file's name. It never shows a line.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut signer = Self { keys: vec![], texts: vec![] };
        for (number, line) in (1_u32..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let problem = |problem: &str| format!("line {number} {problem}; {ADVICE}");
            let text = line.strip_prefix(SECRET_PREFIX);
            let text = text.ok_or_else(|| problem("doesn't begin with `whsec_`"))?;
            let text = text.trim_end_matches('=');
            let key = BASE64_NOPAD.decode(text.as_bytes());
            let key = key.map_err(|_| problem("isn't Base64 after `whsec_`"))?;
            if key.len() < KEY_BYTES_MIN {
                return Err(problem(&format!("has a key of less than {KEY_BYTES_MIN} bytes")));
            }
            signer.keys.push(hmac::Key::new(hmac::HMAC_SHA256, &key));
            signer.texts.push(text.to_owned());
        }
        if signer.keys.is_empty() {
            return Err(format!("has no secret; {ADVICE}"));
        }
        Ok(signer)
    }

    /// The texts that no message may show.
    pub fn secrets(&self) -> Vec<String> {
        self.texts.clone()
    }

    /// The value of the header `webhook-signature`. `timestamp` is in seconds since the Unix epoch.
    pub(super) fn sign(&self, id: &str, timestamp: u64, body: &[u8]) -> String {
        let signature = |key: &hmac::Key| {
            let mut signed = hmac::Context::with_key(key);
            signed.update(format!("{id}.{timestamp}.").as_bytes());
            signed.update(body);
            format!("v1,{}", BASE64.encode(signed.sign().as_ref()))
        };
        self.keys.iter().map(signature).collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The published test vector of Standard Webhooks.
    #[test]
    fn the_signature_is_that_of_the_standard() {
        let signer = Signer::parse("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").unwrap();
        assert_eq!(
            signer.sign("msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, br#"{"test": 2432232314}"#),
            "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
        );
    }
}
