//! Finds the secrets in environment variables.

use std::path::Path;

use crate::wire::percent_decoded;

/// A shorter value would often match ordinary output, bytes.
const VALUE_BYTES_MIN: usize = 6;
/// The same for a line or an item of a longer value.
const PART_BYTES_MIN: usize = 8;
/// Longer values that are switches.
const TRIVIAL_VALUES: &[&str] = &["default", "disabled", "enabled", "optional", "required"];

/// A word of a name that ends like this marks a secret, as in `PGPASSWORD`.
const SECRET_SUFFIXES: &[&str] = &[
    "ACCESSKEY",
    "APIKEY",
    "AUTHORIZATION",
    "CREDENTIAL",
    "PASSPHRASE",
    "PASSWD",
    "PASSWORD",
    "PRIVATEKEY",
    "SECRET",
    "SECRETKEY",
    "SSHPASS",
    "TOKEN",
];
/// These mark a secret only as whole words, unlike in `BYPASS` or `MONKEY`.
const SECRET_WORDS: &[&str] = &["CREDS", "KEY", "KEYS", "PASS", "PW", "PWD"];
/// After these words, `KEY` is no secret.
const PLAIN_KEYS: &[&str] =
    &["CACHE", "IDEMPOTENCY", "OBJECT", "PARTITION", "PUBLIC", "ROUTING", "SORT"];
/// A name with such a last word only describes a secret, as in `PASSWORD_FILE`.
const PLAIN_LAST_WORDS: &str = "ALGORITHM ARN BACKEND COMMAND DIR ENDPOINT EXPIRY FILE HOST ID LENGTH MS NAME PATH PORT \
    PREFIX PROVIDER REGION SECONDS SIZE TIMEOUT TTL TYPE URI URL USER USERNAME VERSION";
/// The working directory, and the job's fencing token.
const PLAIN_NAMES: &[&str] = &["PWD", "QUEUE_TOKEN"];

/// The texts to mask because of this variable.
pub(super) fn secrets_of(name: &str, value: &str) -> Vec<String> {
    let mut secrets = Vec::new();
    for password in url_passwords(value).chain(password_parameters(value)) {
        secrets.push(password.to_owned());
        secrets.extend(percent_decoded(password));
    }

    let value = value.trim();
    if is_secret_name(name) && !is_existing_path(value) {
        secrets.push(value.to_owned());
        secrets.extend(parts(value).map(str::to_owned));
    }

    secrets.retain(|secret| !is_trivial(secret));
    secrets
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let words: Vec<&str> =
        name.split(|sign: char| !sign.is_ascii_alphabetic()).filter(|it| !it.is_empty()).collect();
    match words[..] {
        _ if PLAIN_NAMES.contains(&name.as_str()) => false,
        // A limit, such as `MAX_OUTPUT_TOKENS`.
        [.., "TOKENS"] if words.contains(&"MAX") => false,
        [.., "SECRET", "ID"] | [.., "AUTH"] => true,
        [.., last] if PLAIN_LAST_WORDS.split(' ').any(|word| word == last) => false,
        [.., kind, "KEY"] if PLAIN_KEYS.contains(&kind) => false,
        _ => words.iter().copied().any(is_secret_word),
    }
}

fn is_secret_word(word: &str) -> bool {
    let singular = word.strip_suffix('S').unwrap_or(word);
    let has_suffix = |suffix: &&str| word.ends_with(*suffix) || singular.ends_with(*suffix);
    SECRET_WORDS.contains(&word) || SECRET_SUFFIXES.iter().any(has_suffix)
}

/// Whether the value names the secret's file, as `GOOGLE_APPLICATION_CREDENTIALS` does.
fn is_existing_path(value: &str) -> bool {
    value.starts_with('/') && Path::new(value).exists()
}

fn is_trivial(value: &str) -> bool {
    value.len() < VALUE_BYTES_MIN
        || TRIVIAL_VALUES.iter().any(|word| word.eq_ignore_ascii_case(value))
}

/// The parts that a program may print separately: the lines of a key, the items of a list, and a token without its scheme.
fn parts(value: &str) -> impl Iterator<Item = &str> {
    value
        .split(['\n', ','])
        .flat_map(|line| line.split("\\n"))
        .map(|part| part.trim().trim_start_matches("Bearer "))
        .filter(|part| part.len() >= PART_BYTES_MIN && !part.starts_with("-----"))
}

fn url_passwords(value: &str) -> impl Iterator<Item = &str> {
    value.split("://").skip(1).filter_map(|rest| {
        let url = rest.split_whitespace().next()?;
        let authority = url.split('/').next()?;
        // Many programs accept a slash in a password.
        let (credentials, _) = authority.rsplit_once('@').or_else(|| url.split_once('@'))?;
        let (user, password) = credentials.split_once(':')?;
        (!user.contains('/')).then_some(password)
    })
}

/// The passwords in a URL's query, or in a connection string such as `host=db password=…`.
fn password_parameters(value: &str) -> impl Iterator<Item = &str> {
    value.split(['?', '&', ';', ' ']).filter_map(|parameter| {
        let (name, password) = parameter.split_once('=')?;
        let is_password = name.to_ascii_lowercase().ends_with("password");
        is_password.then(|| password.trim_matches(['\'', '"']))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_says_whether_its_value_is_secret() {
        let secret = "PGPASSWORD API_KEY SECRET_KEY_BASE AWS_SECRET_ACCESS_KEY GITHUB_TOKEN MYSQL_PWD DB_PASS SSHPASS \
            Stripe__ApiKey npm_config__authToken API_KEY_2 API_TOKENS VAULT_SECRET_ID REDISCLI_AUTH GCP_CREDENTIALS";
        for name in secret.split(' ') {
            assert!(is_secret_name(name), "{name}");
        }
        let plain = "PWD OLDPWD PATH TOKENIZERS_PARALLELISM DB_PASSWORD_FILE QUEUE_TOKEN SSH_AUTH_SOCK AWS_ACCESS_KEY_ID \
            TOKEN_URL JWT_PUBLIC_KEY MAX_OUTPUT_TOKENS KEYBOARD PROXY_BYPASS GIT_ASKPASS GIT_AUTHOR_NAME _";
        for name in plain.split(' ') {
            assert!(!is_secret_name(name), "{name}");
        }
    }

    #[test]
    fn trivial_values_and_paths_are_no_secrets() {
        for value in ["", "1", "true", "False", "disabled", "/bin/sh"] {
            assert!(secrets_of("USE_TOKEN", value).is_empty(), "{value}");
        }
    }

    #[test]
    fn a_password_is_found_in_a_variable_with_any_name() {
        for value in [
            "postgres://app:made%2Fup@db/shop?user=a@b",
            "postgres://app:made/up@db/shop",
            "redis://a:1,redis://:made%2fup@b:2",
            "jdbc:postgresql://db/shop?password=made%2Fup&ssl=true",
            "Server=db;Password=made/up;",
        ] {
            assert!(secrets_of("DB", value).iter().any(|secret| secret == "made/up"), "{value}");
        }
        assert!(secrets_of("DB", "https://example.com/a:longer@c ssh://git@host:22").is_empty());
    }
}
