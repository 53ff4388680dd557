//! Masks secrets in the output of commands, which others can read in jobs and logs: the worker's own, those of the
//! environment, and the passwords in URLs.

mod environment;
mod json;
mod spelling;
mod url;

use std::{
    collections::{BTreeMap, VecDeque},
    fmt, mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use wire::AccessToken;

use self::url::UrlMasker;

/// The text in place of a secret.
const MASK: &[u8] = b"***";
/// The most tokens to remember from a token's file. Beyond that, the oldest is forgotten.
const REPLACEMENTS_MAX: usize = 256;
/// The prefixes of generated access tokens, each with the number of letters and digits that follow it at least.
const TOKEN_FORMS: [(&[u8], usize); 2] = [(b"q0_", 32), (b"q1_", 52)];
const TOKEN_BYTES_MAX: usize = 256;

/// The secrets that a worker's commands may print. Clones share them.
#[derive(Clone, Default)]
pub struct Secrets {
    known: Arc<Mutex<KnownSecrets>>,
    token: Option<AccessToken>,
}

impl Secrets {
    /// These texts, the secret of `token`, and that of each token that replaces it in its file.
    pub fn new(mut texts: Vec<String>, token: Option<AccessToken>) -> Self {
        texts.extend(token.as_ref().map(|token| token.secret().to_owned()));
        let mut known = KnownSecrets::default();
        for text in texts {
            known.insert(&text);
        }
        Self { known: Arc::new(Mutex::new(known)), token }
    }

    /// Adds these texts to the secrets.
    pub fn add(&self, texts: Vec<String>) {
        let mut known = self.current();
        for text in texts {
            known.insert(&text);
        }
    }

    /// Adds the passwords in these environment variables, and the values of those whose names say that they are secret.
    #[must_use]
    pub fn with_environment(self, variables: &BTreeMap<String, String>) -> Self {
        let mut texts = Vec::new();
        for (name, value) in variables {
            // The public part of the worker's own token stays visible.
            let is_own_token = name == "QUEUE_ACCESS_TOKEN" && self.current().occur_in(value);
            if !is_own_token {
                texts.extend(environment::secrets_of(name, value));
            }
        }
        self.add(texts);
        self
    }

    /// A mask for one stream.
    pub(super) fn mask(&self) -> StreamMasker {
        // The command may read the token that is in the file now, and print it after it was replaced.
        drop(self.current());
        StreamMasker {
            secrets: self.clone(),
            secret_start: Vec::new(),
            urls: UrlMasker::default(),
            token_start: Vec::new(),
            masks_all_tokens: false,
        }
    }

    /// A mask for plain text that the cluster stores. It also masks the access tokens of others.
    pub(super) fn mask_for_storing(&self) -> StreamMasker {
        StreamMasker { masks_all_tokens: true, ..self.mask() }
    }

    /// Masks a whole text that the cluster stores. Remove its colours first, because they may separate the parts of a secret.
    pub fn masked(&self, text: &str) -> String {
        let mut mask = self.mask_for_storing();
        let masked = [mask.take(text.as_bytes()), mask.rest()].concat();
        String::from_utf8_lossy(&masked).into_owned()
    }

    /// Reads the token's file each time, because a command may print a new token before the worker needs it.
    fn current(&self) -> MutexGuard<'_, KnownSecrets> {
        let token = self.token.as_ref().and_then(AccessToken::read_again);
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(token) = token {
            known.insert_replacement(token.secret());
        }
        known
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}

/// The texts to mask.
struct KnownSecrets {
    /// Indexed by the first byte of each spelling, so that a byte of output is compared with few of them.
    by_first_byte: Vec<Vec<String>>,
    /// The secrets that came from the token's file, oldest first.
    replacements: VecDeque<String>,
}

impl Default for KnownSecrets {
    fn default() -> Self {
        Self { by_first_byte: vec![Vec::new(); 256], replacements: VecDeque::new() }
    }
}

impl KnownSecrets {
    fn insert(&mut self, text: &str) {
        for byte in spelling::first_bytes(text) {
            let bucket = &mut self.by_first_byte[usize::from(byte)];
            if !bucket.iter().any(|known| known == text) {
                bucket.push(text.to_owned());
            }
        }
    }

    fn insert_replacement(&mut self, secret: &str) {
        let first_byte = usize::from(secret.bytes().next().unwrap_or(0));
        if self.by_first_byte[first_byte].iter().any(|known| known == secret) {
            return;
        }
        if self.replacements.len() >= REPLACEMENTS_MAX
            && let Some(oldest) = self.replacements.pop_front()
        {
            for bucket in &mut self.by_first_byte {
                bucket.retain(|known| *known != oldest);
            }
        }
        self.replacements.push_back(secret.to_owned());
        self.insert(secret);
    }

    fn occur_in(&self, text: &str) -> bool {
        self.by_first_byte.iter().flatten().any(|secret| text.contains(secret.as_str()))
    }

    /// Masks the longest secret at each position. Unless the stream ends here, this stops where a secret may have begun.
    /// Returns the masked text, and the rest.
    fn mask<'text>(&self, mut text: &'text [u8], is_end: bool) -> (Vec<u8>, &'text [u8]) {
        let candidates = |byte: u8| &self.by_first_byte[usize::from(byte)];
        let mut masked = Vec::with_capacity(text.len());
        while let Some(at) = text.iter().position(|byte| !candidates(*byte).is_empty()) {
            masked.extend_from_slice(&text[..at]);
            text = &text[at..];

            let mut longest = 0;
            for secret in candidates(text[0]) {
                let found = spelling::beginning(text, secret);
                if found.may_continue && !is_end {
                    return (masked, text);
                }
                longest = longest.max(found.secret_bytes);
            }
            masked.extend_from_slice(if longest > 0 { MASK } else { &text[..1] });
            text = &text[longest.max(1)..];
        }
        masked.extend_from_slice(text);
        (masked, &[])
    }
}

/// Masks secrets in a stream that arrives in pieces.
#[derive(Default)]
pub(super) struct StreamMasker {
    secrets: Secrets,
    /// The end of the stream so far, if a secret begins like it.
    secret_start: Vec<u8>,
    urls: UrlMasker,
    /// The end of the otherwise masked stream, if a token begins like it.
    token_start: Vec<u8>,
    masks_all_tokens: bool,
}

impl StreamMasker {
    /// Takes the next piece. Returns the output that can be shown now.
    pub(super) fn take(&mut self, piece: &[u8]) -> Vec<u8> {
        if piece.is_empty() {
            return Vec::new();
        }
        self.advance(piece, false)
    }

    /// The output that was held back, at the end of the stream.
    pub(super) fn rest(&mut self) -> Vec<u8> {
        self.advance(&[], true)
    }

    fn advance(&mut self, piece: &[u8], is_end: bool) -> Vec<u8> {
        let mut text = mem::take(&mut self.secret_start);
        text.extend_from_slice(piece);
        let mut output = Vec::new();
        if !text.is_empty() {
            let (masked, rest) = self.secrets.current().mask(&text, is_end);
            output = masked;
            self.secret_start = rest.to_vec();
        }

        let masked = self.urls.take(&output, is_end);
        if !self.masks_all_tokens {
            return masked;
        }

        let mut text = mem::take(&mut self.token_start);
        text.extend(masked);
        let (mut masked, token_bytes) = without_tokens(&text, is_end);
        self.token_start = masked.split_off(masked.len() - token_bytes);
        masked
    }
}

/// Masks all access tokens. Unless the stream ends here, its last word may continue: then this leaves it, and returns its length.
fn without_tokens(mut text: &[u8], is_end: bool) -> (Vec<u8>, usize) {
    let mut masked = Vec::with_capacity(text.len());
    while let Some(at) = text.iter().position(|byte| *byte == b'q') {
        masked.extend_from_slice(&text[..at]);
        text = &text[at..];
        let mut skipped = 1;
        let form =
            TOKEN_FORMS.iter().find(|(prefix, _)| prefix.iter().zip(text).all(|(a, b)| a == b));
        if let Some((prefix, random)) = form {
            let is_inside = |byte: &&u8| byte.is_ascii_alphanumeric() || b"_-*".contains(byte);
            let length = text.iter().take(TOKEN_BYTES_MAX).take_while(is_inside).count();
            if length == text.len() && !is_end {
                return ([&masked, text].concat(), length);
            }
            let random = text.get(prefix.len()..prefix.len() + random);
            if random.is_some_and(|random| random.iter().all(u8::is_ascii_alphanumeric)) {
                masked.extend([prefix, MASK].concat());
                (text, skipped) = (&text[length..], 0);
            }
        }
        masked.extend_from_slice(&text[..skipped]);
        text = &text[skipped..];
    }
    masked.extend_from_slice(text);
    (masked, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_text_has_no_token_of_anyone_and_keeps_similar_words() {
        let (random, file) = ("a1".repeat(26), "q1_2026_sales_report_for_all_regions_final.csv");
        let printed = format!("q0_{random}, {file} quiq=q1_{random}_secret\nq0_{random}");
        for length in 1..=printed.len() {
            let mut mask = Secrets::default().mask_for_storing();
            let mut displayed: Vec<u8> =
                printed.as_bytes().chunks(length).flat_map(|piece| mask.take(piece)).collect();
            displayed.extend(mask.rest());
            assert_eq!(
                displayed,
                format!("q0_***, {file} quiq=q1_***\nq0_***").as_bytes(),
                "{length}"
            );
        }
    }

    #[test]
    fn secrets_are_masked_wherever_pieces_end() {
        let [old, new] = ["q0_aab0123456789abcdef", "q0_fedcba9876543210"];
        let token =
            AccessToken::parse(old).unwrap().with_source(move || AccessToken::parse(new).ok());
        let secrets = Secrets::new(vec!["the key".to_owned()], Some(token));
        let printed = format!("{old}{new} aa{} the key, the end aab", &old[3..]);
        for length in 1..=printed.len() {
            let mut mask = secrets.mask();
            let mut displayed: Vec<u8> =
                printed.as_bytes().chunks(length).flat_map(|piece| mask.take(piece)).collect();
            displayed.extend(mask.rest());
            assert_eq!(
                String::from_utf8(displayed).unwrap(),
                "q0_***q0_*** aa*** ***, the end aab",
                "{length}"
            );
        }
    }

    fn of_environment(variables: &[(&str, &str)]) -> Secrets {
        let variables = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        Secrets::default().with_environment(&variables.collect())
    }

    #[track_caller]
    fn assert_masked(secrets: &Secrets, printed: &str, expected: &str) {
        for length in 1..=printed.len() {
            let mut mask = secrets.mask_for_storing();
            let mut displayed: Vec<u8> =
                printed.as_bytes().chunks(length).flat_map(|piece| mask.take(piece)).collect();
            displayed.extend(mask.rest());
            assert_eq!(String::from_utf8(displayed).unwrap(), expected, "{length}");
        }
    }

    #[test]
    fn the_password_of_any_url_is_masked() {
        for (printed, expected) in [
            ("+ psql 'postgres://app:pw@db:5432/shop'", "+ psql 'postgres://app:***@db:5432/shop'"),
            ("amqp://me@corp:p@ss:%2F@mq", "amqp://me@corp:***@mq"),
            ("redis://a:1,redis://:pw@b:2\n", "redis://a:1,redis://:***@b:2\n"),
        ] {
            assert_masked(&Secrets::default(), printed, expected);
        }
        let plain = "http://[::1]:80/a:b@c ssh://git@host:22 a:b@c ftp://a:@b http://host:80";
        assert_masked(&Secrets::default(), plain, plain);
    }

    #[test]
    fn the_environments_secrets_are_masked_however_they_are_quoted() {
        let secrets = of_environment(&[
            ("PGPASSWORD", "it's \"made\"/up"),
            ("API_KEY", "made-up"),
            ("SECRET_KEY_BASE", "made-up-and-longer"),
            ("DATABASE_URL", "postgres://app:p%40ssword@db"),
            ("USE_TOKEN", "true"),
            ("QUEUE_TOKEN", "12345678"),
        ]);
        for (printed, expected) in [
            (r#"it's "made"/up 'it'\''s "made"/up' 'it'"'"'s "made"/up'"#, "*** '***' '***'"),
            (
                r#"{"a": "it's \"made\"/up", "b": "it's \"made\"\/up"}"#,
                r#"{"a": "***", "b": "***"}"#,
            ),
            ("made-up-and-longer made-up-and made-up", "*** ***-and ***"),
            ("p@ssword p%40ssword true 12345678", "*** *** true 12345678"),
        ] {
            assert_masked(&secrets, printed, expected);
        }
    }

    #[test]
    fn each_character_of_a_secret_may_be_escaped_in_its_own_way() {
        let secrets = of_environment(&[("A_SECRET", "hunter2$e c/t"), ("B_SECRET", "äpfel😀\\")]);
        for printed in [
            r"hunter2\$e c/t",
            r"hunter2\$e\ c/t",
            "hunter2%24e+c%2Ft",
            "hunter2%24e%20c/t",
            r"\u00e4pfel\ud83d\ude00\\",
            r"\xc3\xa4pfel\xf0\x9f\x98\x80\\",
            r"\303\244pfel\360\237\230\200\\",
            "%c3%a4pfel😀\\",
        ] {
            assert_masked(&secrets, &format!("<{printed}> {printed}"), "<***> ***");
        }
        let plain = r"hunter2\$e 50% \u00e4pfel \";
        assert_masked(&secrets, plain, plain);
    }

    #[test]
    fn a_key_is_masked_as_a_whole_and_line_by_line() {
        let key = "-----BEGIN KEY-----\nfirst+line\nsecond+line\n-----END KEY-----\n";
        let secrets = of_environment(&[("SIGNING_KEY", key)]);
        assert_masked(&secrets, key, "***\n");
        assert_masked(&secrets, &key.replace('\n', r"\n"), r"***\n");
        let by_line = "-----BEGIN KEY----- *** *** -----END KEY----- ";
        assert_masked(&secrets, &key.replace('\n', " "), by_line);
    }

    #[test]
    fn new_tokens_displace_no_other_secret() {
        let mut known = KnownSecrets::default();
        known.insert("password");
        for number in 0..=REPLACEMENTS_MAX {
            known.insert_replacement(&format!("token-{number}."));
        }
        assert_eq!(known.mask(b"password token-0. token-1.", true).0, b"*** token-0. ***");
    }

    #[test]
    fn a_line_without_an_end_is_not_held_back() {
        let mut mask = of_environment(&[("API_KEY", "aaaaaaab")]).mask_for_storing();
        let printed = format!("http://host:{}", "a".repeat(100_000));
        let displayed: usize =
            printed.as_bytes().chunks(100).map(|piece| mask.take(piece).len()).sum();
        assert_eq!(displayed, printed.len() - "aaaaaaa".len());
    }
}
