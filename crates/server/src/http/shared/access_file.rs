//! The access tokens in a server's access file, and the hash by which the cluster knows its own tokens.

use std::{
    fmt,
    sync::{Arc, RwLock, RwLockReadGuard},
};

use sha2::{Digest as _, Sha256};
use state::{Scope, SecretHash};
use wire::AccessToken;

/// The scopes in access files. Each includes those before it.
const IN_FILES: [Scope; 3] = [Scope::Read, Scope::Work, Scope::Admin];

/// The access tokens in a server's access file. Clones share them.
#[derive(Clone)]
pub struct FileTokens(Arc<RwLock<Vec<(Scope, AccessToken)>>>);

impl FileTokens {
    /// Reads access tokens from a file's text: each line has a scope (`read`, `work` or `admin`) and a token. Skips
    /// empty lines and lines that start with `#`.
    ///
    /// # Errors
    /// Names the first wrong line and says what it should be; never contains the token.
    pub fn parse(text: &str) -> Result<Self, String> {
        let lines = text.lines().map(str::trim).enumerate();
        let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let tokens = lines.map(|(number, line)| {
            let (scope, token) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
            let scope = IN_FILES.into_iter().find(|known| known.as_str() == scope);
            let scope = scope.ok_or("must begin with `read`, `work` or `admin`".to_owned());
            let token = AccessToken::parse(token.trim_start()).map_err(|error| error.to_string());
            let both = scope.and_then(|scope| Ok((scope, token?)));
            both.map_err(|error| format!("line {}: {error}", number + 1))
        });
        let tokens: Vec<_> = tokens.collect::<Result<_, _>>()?;
        if tokens.is_empty() {
            return Err("the file has no access tokens".to_owned());
        }
        Ok(Self(Arc::new(RwLock::new(tokens))))
    }

    /// Accepts the tokens of `other` from now on, and no others.
    pub fn replace(&self, other: &Self) {
        let tokens = other.tokens().clone();
        *self.0.write().expect("nothing panics while the tokens are locked") = tokens;
    }

    fn tokens(&self) -> RwLockReadGuard<'_, Vec<(Scope, AccessToken)>> {
        self.0.read().expect("nothing panics while the tokens are locked")
    }

    /// The scope of the token in the header `Authorization`, if this file has the token.
    pub(in crate::http) fn scope_of(&self, given: &str) -> Option<Scope> {
        // Compares all tokens, so that the time taken doesn't reveal which token matched.
        let tokens = self.tokens();
        let matching = tokens.iter().filter(|(_, token)| token.is_in(given));
        matching.map(|(scope, _)| *scope).max()
    }
}

impl fmt::Debug for FileTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Access({} tokens)", self.tokens().len())
    }
}

/// The hash of a token's secret, as the cluster keeps it.
pub(in crate::http) fn hash(token: &AccessToken) -> SecretHash {
    SecretHash(Sha256::digest(token.as_str()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_in_a_token_file_is_reported_with_its_line() {
        let good = "# of the dashboards\nread  0123456789abcdef\n\nadmin\tfedcba9876543210\n";
        assert_eq!(FileTokens::parse(good).unwrap().tokens().len(), 2);
        for (text, error) in [
            ("", "the file has no access tokens"),
            ("read 0123456789abcdef\nwrite 0123456789abcdef", "line 2: must begin with"),
            ("0123456789abcdef", "line 1: must begin with"),
            ("read short", "line 1: an access token must have 16 to 256"),
        ] {
            let message = FileTokens::parse(text).unwrap_err();
            assert!(message.starts_with(error) && !message.contains("0123"), "{message}");
        }
    }
}
