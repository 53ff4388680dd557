//! Remembers the access token of a connection's last request, because the next one nearly always has the same.
//!
//! That saves hashing the token, and comparing the hash with those of all tokens. It decides nothing: each request is checked
//! against the tokens that the cluster has at that moment.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use state::{AccessControl, SecretHash, TokenName, TokenRecord};
use wire::AccessToken;

use crate::http::shared::hash;

/// A longer header has no valid token, and isn't kept.
const CREDENTIALS_BYTES_MAX: usize = 512;

/// Has no `Debug`, because it contains a secret.
#[derive(Default)]
pub(super) struct LastToken(Mutex<Remembered>);

#[derive(Default)]
struct Remembered {
    /// The header `Authorization`, and the hash of the secret in it.
    credentials: Option<(Box<str>, SecretHash)>,
    name: Option<TokenName>,
}

impl LastToken {
    /// The hash of the secret in the header `Authorization`, if that looks like a token that a cluster keeps.
    pub(super) fn secret_in(&self, credentials: &str) -> Option<SecretHash> {
        let mut remembered = self.lock();
        if let Some((last, secret)) = &remembered.credentials
            && are_same(last, credentials)
        {
            return Some(*secret);
        }

        let secret = hash(&AccessToken::from_authorization_header(credentials)?);
        if credentials.len() <= CREDENTIALS_BYTES_MAX {
            remembered.credentials = Some((credentials.into(), secret));
        }
        Some(secret)
    }

    /// Like [`AccessControl::token_of`].
    pub(super) fn token_of(
        &self,
        access: &AccessControl,
        secret: &SecretHash,
    ) -> Option<Arc<TokenRecord>> {
        let mut remembered = self.lock();
        if let Some(token) = remembered.name.as_ref().and_then(|name| access.token_named(name))
            && token.secret.is_same(secret)
        {
            return Some(Arc::clone(token));
        }

        let token = access.token_of(secret)?;
        remembered.name = Some(token.name.clone());
        Some(Arc::clone(token))
    }

    fn lock(&self) -> MutexGuard<'_, Remembered> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes the same time for all texts of one length. A proxy sends the requests of many callers over one connection.
fn are_same(one: &str, other: &str) -> bool {
    let pairs = one.bytes().zip(other.bytes());
    let differences = pairs.fold(0, |differences, (one, other)| differences | (one ^ other));
    one.len() == other.len() && differences == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_header_gets_the_hash_of_its_own_token() {
        let last = LastToken::default();
        let (one, other) = (AccessToken::generate(), AccessToken::generate());
        for token in [&one, &one, &other, &one] {
            assert_eq!(last.secret_in(&token.credentials()), Some(hash(token)));
        }

        let credentials = one.credentials();
        assert_ne!(last.secret_in(&credentials[..credentials.len() - 1]), Some(hash(&one)));
        assert_eq!(last.secret_in("Basic YTpi"), None);
    }
}
