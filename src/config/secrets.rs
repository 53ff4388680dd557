//! Recognizes tokens and keys that were given in the wrong place, so that no message shows them.

use wire::AccessToken;

use super::ProcessEnvironment;

/// The hexadecimal digits of a key.
const KEY_DIGITS: usize = 64;
/// The fewest characters of the secret in a token that a cluster keeps.
const SECRET_CHARACTERS_MIN: usize = 32;

/// Whether a text may show words that look like a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretMasking {
    /// It may, because they are probably something else.
    Shown,
    /// It may not.
    Masked,
}

/// Whether a word is a token of a cluster.
pub fn is_token(word: &str) -> bool {
    secret_in(word).is_some()
}

/// The length of the secret at the end of a token of a cluster.
fn secret_in(word: &str) -> Option<usize> {
    let token = AccessToken::from_authorization_header(&format!("Bearer {word}"))?;
    let secret = token.secret();
    let is_random = secret.bytes().all(|byte| byte.is_ascii_alphanumeric());
    (is_random && secret.len() >= SECRET_CHARACTERS_MIN).then_some(secret.len())
}

fn is_key(word: &str) -> bool {
    word.len() == KEY_DIGITS && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Replaces the secrets in a message: tokens of clusters, the token in `QUEUE_ACCESS_TOKEN`, and perhaps keys.
pub fn masked(message: &str, environment: &ProcessEnvironment, keys: SecretMasking) -> String {
    let own = environment
        .variable("QUEUE_ACCESS_TOKEN")
        .and_then(|text| AccessToken::parse(text.trim()).ok());
    let message =
        own.map_or_else(|| message.to_owned(), |own| message.replace(own.as_str(), "***"));
    // JSON has the line break before a key as `\n`.
    let lines = message.split_inclusive("\\n");
    let is_end = |sign: char| !sign.is_ascii_alphanumeric() && sign != '_';
    let masked = lines.flat_map(|line| line.split_inclusive(is_end)).map(|piece| {
        let (word, end) = piece.split_at(piece.trim_end_matches(is_end).len());
        // Folders of containers have such names, too.
        let key =
            (keys == SecretMasking::Masked && is_key(word) && end != "/").then_some(KEY_DIGITS);
        match key.or_else(|| secret_in(word)) {
            Some(secret) => format!("{}***{end}", &word[..word.len() - secret]),
            None => piece.to_owned(),
        }
    });
    masked.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_and_keys_are_masked_and_other_words_stay() {
        let (token, key, pin) = (AccessToken::generate(), "0a".repeat(32), "a".repeat(52));
        let (pinned, token) = (token.with_pin(&pin), token.as_str());
        let message = format!("`{token}` é {}: /run/{key}/x q0_name \\n{key}", pinned.as_str());
        let display = |keys| masked(&message, &ProcessEnvironment::default(), keys);
        let beginning = format!("`q0_***` é q1_{pin}_***: /run/{key}/x q0_name \\n");
        assert_eq!(display(SecretMasking::Masked), format!("{beginning}***"));
        assert_eq!(display(SecretMasking::Shown), format!("{beginning}{key}"));
    }
}
