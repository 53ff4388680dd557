//! Masks the worker's own secrets in the output of its commands, which others can read in jobs and logs.

use std::{
    fmt, mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::wire::{AccessToken, percent_encoded};

/// The text in place of a secret.
const MASK: &[u8] = b"***";
/// The most secrets to remember. Beyond that, the oldest is forgotten.
const SECRETS_MAX: usize = 256;
/// The prefixes of generated access tokens, each with the number of letters and digits that follow it at least.
const TOKEN_FORMS: [(&[u8], usize); 2] = [(b"q0_", 32), (b"q1_", 52)];
const TOKEN_BYTES_MAX: usize = 256;

/// The secrets that a worker's commands may print. Clones share them.
#[derive(Clone, Default)]
pub struct Secrets {
    known: Arc<Mutex<Vec<String>>>,
    token: Option<AccessToken>,
}

impl Secrets {
    /// These texts, the secret of `token`, and that of each token that replaces it in its file.
    pub fn new(mut texts: Vec<String>, token: Option<AccessToken>) -> Self {
        texts.extend(token.as_ref().map(|token| token.secret().to_owned()));
        texts.retain(|text| !text.is_empty());
        Self { known: Arc::new(Mutex::new(texts)), token }
    }

    /// Adds these texts to the secrets, also as they are escaped in URLs and in JSON.
    pub fn add(&self, texts: Vec<String>) {
        let mut known = self.current();
        for text in texts {
            for form in [percent_encoded(&text), text.replace('/', "\\/"), text] {
                if !known.contains(&form) {
                    known.push(form);
                }
            }
        }
    }

    /// A mask for one stream.
    pub(super) fn mask(&self) -> StreamMasker {
        // The command may read the token that is in the file now, and print it after it was replaced.
        drop(self.current());
        StreamMasker { secrets: self.clone(), held: Vec::new(), masks_all_tokens: false }
    }

    /// A mask for plain text that the cluster stores. It also masks the access tokens of others.
    pub(super) fn mask_for_storing(&self) -> StreamMasker {
        StreamMasker { masks_all_tokens: true, ..self.mask() }
    }

    /// Masks a text from which colours were removed, which may have joined the parts of a secret.
    pub(super) fn masked(&self, text: &str) -> String {
        let mut mask = self.mask_for_storing();
        let shown = [mask.take(text.as_bytes()), mask.rest()].concat();
        String::from_utf8_lossy(&shown).into_owned()
    }

    /// Reads the token's file each time, because a command may print a new token before the worker needs it.
    fn current(&self) -> MutexGuard<'_, Vec<String>> {
        let token = self.token.as_ref().and_then(AccessToken::read_again);
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(token) = token.filter(|token| !known.iter().any(|it| it == token.secret())) {
            if known.len() >= SECRETS_MAX {
                known.remove(0);
            }
            known.push(token.secret().to_owned());
        }
        known
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}

/// Masks secrets in a stream that arrives in pieces.
#[derive(Default)]
pub(super) struct StreamMasker {
    secrets: Secrets,
    /// The end of the stream so far, if a secret begins like it.
    held: Vec<u8>,
    masks_all_tokens: bool,
}

impl StreamMasker {
    /// Takes the next piece. Returns the output that can be shown now.
    pub(super) fn take(&mut self, piece: &[u8]) -> Vec<u8> {
        if piece.is_empty() {
            return Vec::new();
        }
        let mut text = mem::take(&mut self.held);
        text.extend_from_slice(piece);
        let known = self.secrets.current();
        for secret in known.iter() {
            text = masked(text, secret.as_bytes());
        }
        let mut token_begun = 0;
        if self.masks_all_tokens {
            (text, token_begun) = without_tokens(&text, false);
        }
        let begun = |secret: &String| {
            (1..secret.len()).rev().find(|length| text.ends_with(&secret.as_bytes()[..*length]))
        };
        let held = known.iter().filter_map(begun).fold(token_begun, usize::max);
        self.held = text.split_off(text.len() - held);
        text
    }

    /// The output that was held back, at the end of the stream.
    pub(super) fn rest(&mut self) -> Vec<u8> {
        let rest = mem::take(&mut self.held);
        if self.masks_all_tokens { without_tokens(&rest, true).0 } else { rest }
    }
}

/// Masks all access tokens. Unless the stream ends here, its last word may continue: then this leaves it, and returns its length.
fn without_tokens(mut text: &[u8], is_end: bool) -> (Vec<u8>, usize) {
    let mut shown = Vec::with_capacity(text.len());
    while let Some(at) = text.iter().position(|byte| *byte == b'q') {
        shown.extend_from_slice(&text[..at]);
        text = &text[at..];
        let mut skipped = 1;
        let form =
            TOKEN_FORMS.iter().find(|(prefix, _)| prefix.iter().zip(text).all(|(a, b)| a == b));
        if let Some((prefix, random)) = form {
            let is_inside = |byte: &&u8| byte.is_ascii_alphanumeric() || b"_-*".contains(byte);
            let length = text.iter().take(TOKEN_BYTES_MAX).take_while(is_inside).count();
            if length == text.len() && !is_end {
                return ([&shown, text].concat(), length);
            }
            let random = text.get(prefix.len()..prefix.len() + random);
            if random.is_some_and(|it| it.iter().all(u8::is_ascii_alphanumeric)) {
                shown.extend([prefix, MASK].concat());
                (text, skipped) = (&text[length..], 0);
            }
        }
        shown.extend_from_slice(&text[..skipped]);
        text = &text[skipped..];
    }
    shown.extend_from_slice(text);
    (shown, 0)
}

fn masked(text: Vec<u8>, secret: &[u8]) -> Vec<u8> {
    let find =
        |text: &[u8]| text.windows(secret.len()).position(|it| it[0] == secret[0] && it == secret);
    let (mut shown, mut rest) = (Vec::new(), &text[..]);
    while let Some(at) = find(rest) {
        shown.extend_from_slice(&rest[..at]);
        shown.extend_from_slice(MASK);
        rest = &rest[at + secret.len()..];
    }
    if shown.is_empty() {
        return text;
    }
    shown.extend_from_slice(rest);
    shown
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
            let mut shown: Vec<u8> =
                printed.as_bytes().chunks(length).flat_map(|piece| mask.take(piece)).collect();
            shown.extend(mask.rest());
            assert_eq!(shown, format!("q0_***, {file} quiq=q1_***\nq0_***").as_bytes(), "{length}");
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
            let mut shown: Vec<u8> =
                printed.as_bytes().chunks(length).flat_map(|piece| mask.take(piece)).collect();
            shown.extend(mask.rest());
            assert_eq!(
                String::from_utf8(shown).unwrap(),
                "q0_***q0_*** aa*** ***, the end aab",
                "{length}"
            );
        }
    }
}
