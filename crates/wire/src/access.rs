//! Access tokens of clients.

use std::{fmt, panic::RefUnwindSafe, sync::Arc};

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

/// A secret that clients send with each request: `Authorization: Bearer …`.
#[derive(Clone, Deserialize)]
#[serde(try_from = "String")]
pub struct AccessToken {
    text: String,
    source: Option<Arc<TokenReloadFn>>,
}

/// Reads a token again from the place that it came from.
type TokenReloadFn = dyn Fn() -> Option<AccessToken> + Send + Sync + RefUnwindSafe;

/// The error for a text that isn't an access token. Its message says what a token needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "an access token must have 16 to 256 visible ASCII characters, without spaces; a q1_ token must be whole, without quotes"
)]
pub struct InvalidAccessToken;

const SCHEME: &str = "Bearer ";
/// The beginning of the secrets of tokens that a cluster keeps. It tells them from tokens for a proxy or another service.
const OF_CLUSTER: &str = "q0_";
/// The beginning of the same tokens with a pin.
const PINNED: &str = "q1_";

impl AccessToken {
    /// Checks the length and the characters of a token.
    ///
    /// # Errors
    /// [`InvalidAccessToken`].
    pub fn parse(text: &str) -> Result<Self, InvalidAccessToken> {
        let is_sound =
            (16..=256).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic());
        let token = is_sound.then(|| Self::from_text(text.to_owned()));
        token.filter(|token| !token.has_lost_pin()).ok_or(InvalidAccessToken)
    }

    /// Whether this is a token with a pin that is quoted, cut off or mistyped. It would be sent in clear.
    fn has_lost_pin(&self) -> bool {
        let is_long = |rest: &str| {
            rest.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count()
                >= 32
        };
        self.pin().is_none() && self.text.split_once(PINNED).is_some_and(|(_, rest)| is_long(rest))
    }

    const fn from_text(text: String) -> Self {
        Self { text, source: None }
    }

    /// The same token, which `source` can replace, for example by reading its file again. A client calls `source` when a call is
    /// refused or broken off, and repeats the call if that brings another token. `source` must return quickly.
    #[must_use]
    pub fn with_source(
        self,
        source: impl Fn() -> Option<Self> + Send + Sync + RefUnwindSafe + 'static,
    ) -> Self {
        Self { source: Some(Arc::new(source)), ..self }
    }

    /// The token that the source has now, with the same source. `None` if there is no source, or it has no token.
    pub fn read_again(&self) -> Option<Self> {
        let token = self.source.as_ref()?()?;
        Some(Self { source: self.source.clone(), ..token })
    }

    /// Whether a source can replace this token.
    pub const fn has_source(&self) -> bool {
        self.source.is_some()
    }

    /// Whether a text that was given as a file's name may be a token instead, so that no message may show it.
    pub fn may_be(name: &str) -> bool {
        let is_path = name.starts_with(['/', '.', '~'])
            || (name.contains('.') && (name.len() < 64 || name.contains('/')));
        (Self::parse(name.trim()).is_ok() || Self::from_text(name.to_owned()).has_lost_pin())
            && !is_path
    }

    /// The part of the token that must stay secret: without the beginning that all tokens of its cluster have.
    pub fn secret(&self) -> &str {
        match self.pin() {
            Some(pin) => &self.text[PINNED.len() + pin.len() + 1..],
            None => self.text.strip_prefix(OF_CLUSTER).unwrap_or(&self.text),
        }
    }

    /// The pin in a token of a closed cluster, `q1_PIN_SECRET`: the SHA-256 of the certificate of the cluster's CA, in 52
    /// characters of base32. Such a token is only sent over TLS, and only to servers of that cluster.
    pub fn pin(&self) -> Option<&str> {
        let (pin, secret) = self.text.strip_prefix(PINNED)?.split_once('_')?;
        let is_base32 = |byte: u8| matches!(byte, b'a'..=b'z' | b'2'..=b'7');
        (pin.len() == 52 && pin.bytes().all(is_base32) && !secret.is_empty()).then_some(pin)
    }

    /// Makes a secret of 24 random bytes for a token that a cluster keeps.
    pub fn generate() -> Self {
        let mut random = [0; 24];
        getrandom::fill(&mut random).expect("every supported system has random bytes");
        Self::from_text(format!("{OF_CLUSTER}{}", HEXLOWER.encode(&random)))
    }

    /// The same token of a cluster with the pin of the cluster's CA, for clients that use TLS. It replaces an earlier pin.
    #[must_use]
    pub fn with_pin(&self, pin: &str) -> Self {
        match self.clone().without_pin().text.strip_prefix(OF_CLUSTER) {
            Some(random) => Self::from_text(format!("{PINNED}{pin}_{random}")),
            None => self.clone(),
        }
    }

    /// The token in the header `Authorization`, if it looks like one that a cluster keeps. The pin is left out, because it
    /// changes with the cluster key.
    pub fn from_authorization_header(credentials: &str) -> Option<Self> {
        let (scheme, given) = credentials.split_at_checked(SCHEME.len())?;
        let given = Self::from_text(given.to_owned()).without_pin();
        let is_of_cluster =
            scheme.eq_ignore_ascii_case(SCHEME) && given.text.starts_with(OF_CLUSTER);
        is_of_cluster.then_some(given)
    }

    fn without_pin(self) -> Self {
        if self.pin().is_none() {
            return self;
        }
        Self::from_text(format!("{OF_CLUSTER}{}", self.secret()))
    }

    /// Whether a cluster can keep this token: nobody can guess its secret.
    pub(super) fn is_long_secret(&self) -> bool {
        self.text.strip_prefix(OF_CLUSTER).is_some_and(|random| random.len() >= 32)
    }

    /// The token as text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The value of the header `Authorization`.
    pub fn credentials(&self) -> String {
        format!("{SCHEME}{}", self.text)
    }

    /// Whether the header `Authorization` has this token. Takes the same time for all tokens of the same length.
    pub fn is_in(&self, credentials: &str) -> bool {
        let Some((scheme, given)) = credentials.split_at_checked(SCHEME.len()) else {
            return false;
        };
        let pairs = self.text.bytes().zip(given.bytes());
        let differences =
            pairs.fold(0, |differences, (ours, theirs)| differences | (ours ^ theirs));
        scheme.eq_ignore_ascii_case(SCHEME) && given.len() == self.text.len() && differences == 0
    }
}

impl PartialEq for AccessToken {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for AccessToken {}

impl Serialize for AccessToken {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl TryFrom<String> for AccessToken {
    type Error = InvalidAccessToken;

    fn try_from(text: String) -> Result<Self, InvalidAccessToken> {
        Self::parse(&text)
    }
}

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccessToken(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_token_of_a_closed_cluster_has_a_pin() {
        let pin = "kuxc3p2za4cilrm3yjjmyll7ge24ie7vsbmf5f7i7dx4olfo5twq";
        let pinned = |text: &str| AccessToken::parse(text).ok()?.pin().map(str::to_owned);
        assert_eq!(pinned(&format!("q1_{pin}_secret")).as_deref(), Some(pin));
        for other in [
            format!("q1_{pin}"),
            format!("q1_{pin}_"),
            format!("q1_{}_secret", &pin[1..]),
            format!("q2_{pin}_secret"),
        ] {
            assert_eq!(pinned(&other), None, "{other}");
        }
    }

    #[test]
    fn a_cluster_knows_its_token_with_any_pin() {
        let token = AccessToken::generate();
        for pin in ["a".repeat(52), "b".repeat(52)] {
            let pinned = token.with_pin(&pin);
            assert_eq!(pinned.pin(), Some(&*pin));
            assert_eq!(
                AccessToken::from_authorization_header(&pinned.credentials()),
                Some(token.clone())
            );
        }
        assert_eq!(AccessToken::from_authorization_header(&token.credentials()), Some(token));
    }

    #[test]
    fn a_token_matches_only_its_own_credentials() {
        let token = AccessToken::parse("0123456789abcdef").unwrap();
        assert!(token.is_in(&token.credentials()));
        assert!(token.is_in("bearer 0123456789abcdef"), "RFC 9110 §11.1: any case");
        for other in [
            "",
            "Bearer",
            "Bearer 0123456789abcde",
            "Bearer 0123456789abcdeF",
            "Basic  0123456789abcdef",
        ] {
            assert!(!token.is_in(other), "{other}");
        }
    }

    #[test]
    fn a_token_of_a_cluster_is_distinguished_from_others() {
        let token = AccessToken::generate();
        assert!(token.is_long_secret() && token != AccessToken::generate());
        assert_eq!(AccessToken::from_authorization_header(&token.credentials()), Some(token));
        for other in ["", "Bearer", "Bearer 0123456789abcdef", "Basic cTBfYTpi"] {
            assert_eq!(AccessToken::from_authorization_header(other), None, "{other}");
        }
    }

    #[test]
    fn a_token_given_as_a_file_name_is_distinguished_from_a_path() {
        let pinned = AccessToken::generate().with_pin(&"a".repeat(52));
        let signed = ["a".repeat(30), "b".repeat(30), "c".repeat(30)].join(".");
        for token in [pinned.as_str(), "h9Vd3Kf6Yp0LrNe5\n", "h9Vd3Kf6/p0LrNe5+A==", &signed] {
            assert!(AccessToken::may_be(token), "{token}");
        }
        for path in
            ["token", "/run/secrets/queue-token", "the-mailers.token", "./the-mailers-token"]
        {
            assert!(!AccessToken::may_be(path), "{path}");
        }
    }

    #[test]
    fn short_and_broken_tokens_are_refused_and_none_is_printed() {
        for text in ["", "0123456789abcde", "0123456789 abcdef", "0123456789abcdef\n"] {
            assert_eq!(AccessToken::parse(text), Err(InvalidAccessToken), "{text}");
        }
        let token = AccessToken::parse("0123456789abcdef").unwrap();
        assert_eq!(format!("{token:?}"), "AccessToken(…)");
    }
}
