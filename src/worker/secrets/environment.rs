//! Finds the secrets in environment variables.

use std::path::Path;

use wire::percent_decoded;

use super::json::scalar_bytes;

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
const SECRET_WORDS: &[&str] = &["CREDS", "DSN", "KEY", "KEYS", "PASS", "PAT", "PW", "PWD"];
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
    let passwords = url_passwords(value).chain(dsn_password(value)).map(str::to_owned);
    for password in passwords.chain(secret_fields(value)) {
        secrets.extend(percent_decoded(&password));
        secrets.push(password);
    }

    let value = value.trim();
    if is_secret_variable(name) && !is_existing_path(value) {
        secrets.push(value.to_owned());
        secrets.extend(parts(value).map(str::to_owned));
    }

    secrets.retain(|secret| !is_trivial(secret));
    secrets
}

fn is_secret_variable(name: &str) -> bool {
    !PLAIN_NAMES.contains(&name.to_ascii_uppercase().as_str()) && is_secret_name(name)
}

/// A name's words may also begin with capitals, as in `AccountKey`.
fn is_secret_name(name: &str) -> bool {
    let mut separated = String::new();
    for sign in name.chars() {
        if sign.is_ascii_uppercase()
            && separated.ends_with(|separated: char| separated.is_ascii_lowercase())
        {
            separated.push('_');
        }
        separated.push(sign);
    }
    has_secret_words(name) || has_secret_words(&separated)
}

fn has_secret_words(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let words: Vec<&str> = name
        .split(|sign: char| !sign.is_ascii_alphabetic())
        .filter(|part| !part.is_empty())
        .collect();
    match words[..] {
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

/// The password of an address without a scheme: `app:…@tcp(db:3306)/shop` or `app:…@proxy:3128`.
fn dsn_password(value: &str) -> Option<&str> {
    let (user, rest) = value.split_once(':')?;
    let (password, host) = rest.rsplit_once('@')?;
    let has_port = host.split_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let is_user = user.starts_with(char::is_alphanumeric) && user.chars().all(is_in_name);
    let is_address = is_user && (has_port || host.contains('/')) && !password.contains("//");
    is_address.then_some(password)
}

fn is_in_name(sign: char) -> bool {
    sign.is_ascii_alphanumeric() || matches!(sign, '_' | '-' | '.')
}

/// The values of the fields whose names say that they are secret: `name=…` in a query or a connection string, and `"name": "…"`.
fn secret_fields(value: &str) -> Vec<String> {
    let mut secrets = Vec::new();
    for (at, separator) in value.match_indices(['=', ':']) {
        let before = value[..at].trim_end().trim_end_matches(['"', '\'']);
        let name = before.rsplit(|sign| !is_in_name(sign)).next().unwrap_or_default();
        let rest = value[at + 1..].trim_start();
        let is_field = separator == "=" || rest.starts_with(['"', '\'']);
        if is_field && is_secret_name(name) {
            secrets.extend(field_values(rest));
        }
    }
    secrets.retain(|secret| !is_existing_path(secret));
    secrets
}

/// The value with which `text` begins. Without quotes, formats disagree about its end, so this returns each reading.
fn field_values(text: &str) -> Vec<String> {
    let until = |text: &str, ends: &[char]| text.split(ends).next().unwrap_or_default().to_owned();
    match text.split_at_checked(1) {
        Some(("\"", rest)) => {
            let decoded = serde_json::from_str(&text[..scalar_bytes(text)]);
            vec![decoded.unwrap_or_else(|_| until(rest, &['"']))]
        }
        Some(("'", rest)) => vec![until(rest, &['\''])],
        Some(("{", rest)) => vec![until(rest, &['}'])],
        _ => vec![
            until(text, &[';', '\n']),
            until(text, &[';', '\n', '&', ' ']),
            until(text, &[';', '\n', '&', ' ', ',', '"', '\'']),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_says_whether_its_value_is_secret() {
        let secret = "PGPASSWORD API_KEY SECRET_KEY_BASE AWS_SECRET_ACCESS_KEY GITHUB_TOKEN MYSQL_PWD DB_PASS SSHPASS \
            Stripe__ApiKey npm_config__authToken API_KEY_2 API_TOKENS VAULT_SECRET_ID REDISCLI_AUTH GCP_CREDENTIALS \
            SENTRY_DSN GITHUB_PAT";
        for name in secret.split(' ') {
            assert!(is_secret_variable(name), "{name}");
        }
        let plain = "PWD OLDPWD PATH TOKENIZERS_PARALLELISM DB_PASSWORD_FILE QUEUE_TOKEN SSH_AUTH_SOCK AWS_ACCESS_KEY_ID \
            TOKEN_URL JWT_PUBLIC_KEY MAX_OUTPUT_TOKENS KEYBOARD PROXY_BYPASS GIT_ASKPASS GIT_AUTHOR_NAME _";
        for name in plain.split(' ') {
            assert!(!is_secret_variable(name), "{name}");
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
            "app:made/up@tcp(db:3306)/shop",
            "app:made%2Fup@proxy:3128",
            "Server=db;Pwd=made/up;Uid=app",
            "Server=db;PWD={made/up}",
            "host=db password='made/up' user=app",
            "cache:6380,password=made/up,ssl=true",
            "AccountName=shop;AccountKey=made/up",
            "https://example.com/?api_key=made%2Fup&page=1",
            r#"{"user":"app","password":"made\/up"}"#,
        ] {
            assert!(secrets_of("DB", value).iter().any(|secret| secret == "made/up"), "{value}");
        }
        for value in [
            "https://example.com/a:longer@c ssh://git@host:22",
            "mailto:somebody@example.com",
            "nginx:1.25.3@sha256:0a1b2c",
            "/usr/bin:/opt/node@20/bin",
            "AccountName=the-shop;PartitionKey=customer;PWD=/bin/sh",
            r#"{"token_uri": "https://example.com/a", "email": "somebody@example.com"}"#,
        ] {
            assert!(secrets_of("DB", value).is_empty(), "{value}");
        }
    }
}
