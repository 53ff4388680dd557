//! The keys that seal datagrams, and the file that contains them.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

/// The length of a key, bytes.
const KEY_BYTES: usize = 32;

/// The most keys in a ring. Rotation needs only two. A forged datagram costs one decryption attempt for
/// each key with its key id.
const KEYS_MAX: usize = 16;

/// The keys of a cluster. The first key seals; every key opens.
///
/// The file has one key per line, as 64 hexadecimal digits. Empty lines and text after a `#` are
/// ignored. To rotate: add the new key as the last line on every node, then make it the first line on
/// every node, then remove the old key.
#[derive(Clone, PartialEq, Eq)]
pub struct Keyring {
    keys: Vec<[u8; KEY_BYTES]>,
}

/// The reason why a keyring can't be read. It never shows a key.
#[derive(Debug, thiserror::Error)]
pub enum KeyringError {
    /// The file cannot be read.
    #[error("cannot read the keyring {}: {source}", path.display())]
    Unreadable {
        /// The keyring file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A line isn't a valid key.
    #[error("line {line} of the keyring {error}")]
    Line {
        /// The line number, from 1.
        line: usize,
        /// What is wrong with the line.
        error: KeyParseError,
    },
    /// No line contains a key.
    #[error("the keyring has no key")]
    Empty,
    /// The file has more keys than allowed.
    #[error("the keyring has more than {KEYS_MAX} keys")]
    TooMany,
}

/// The reason why a line of a keyring isn't a valid key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyParseError {
    /// The key doesn't have 64 characters.
    #[error("has {0} characters where a key has 64")]
    Length(usize),
    /// The key has characters that aren't hexadecimal digits.
    #[error("has a character that is not a hexadecimal digit")]
    Digit,
    /// The key appears a second time.
    #[error("repeats an earlier key")]
    Repeated,
}

impl Keyring {
    /// Creates a ring of random keys.
    ///
    /// # Panics
    /// If there is none.
    pub fn new(keys: Vec<[u8; KEY_BYTES]>) -> Self {
        assert!(!keys.is_empty(), "a keyring has a key");
        Self { keys }
    }

    /// Reads the file, and warns if other users can.
    pub fn read(path: &Path) -> Result<Self, KeyringError> {
        let unreadable = |source| KeyringError::Unreadable { path: path.to_owned(), source };
        let text = fs::read_to_string(path).map_err(unreadable)?;
        warn_if_open_to_others(path);
        Self::parse(&text)
    }

    /// Logs a warning if other users can read a file of keys, because they could then declare members down. The group may read a
    /// file that belongs to root: that is how a service gets its key.
    pub fn warn_if_open_to_others(path: &Path) {
        warn_if_open_to_others(path);
    }

    /// Parses the text of a keyring file.
    pub fn parse(text: &str) -> Result<Self, KeyringError> {
        let mut keys: Vec<[u8; KEY_BYTES]> = Vec::new();
        for (line, content) in (1..).zip(text.lines()) {
            let content = content.split('#').next().unwrap_or_default().trim();
            if content.is_empty() {
                continue;
            }
            let key = parse_key(content).map_err(|error| KeyringError::Line { line, error })?;
            if keys.contains(&key) {
                return Err(KeyringError::Line { line, error: KeyParseError::Repeated });
            }
            keys.push(key);
        }
        match keys.len() {
            0 => Err(KeyringError::Empty),
            1..=KEYS_MAX => Ok(Self { keys }),
            _ => Err(KeyringError::TooMany),
        }
    }

    /// Returns the text of a keyring file with one new key. `randomness` must be 32 bytes from the
    /// operating system's random generator.
    pub fn generate(randomness: [u8; KEY_BYTES]) -> String {
        format!("# One key a line: the first seals, every one opens.\n{}\n", digits(&randomness))
    }

    /// Returns the lines of a file with these keys.
    pub fn lines(&self) -> Vec<String> {
        self.keys.iter().map(digits).collect()
    }

    /// Returns the keys in the file's order, at least one.
    pub fn keys(&self) -> &[[u8; KEY_BYTES]] {
        &self.keys
    }
}

fn digits(key: &[u8; KEY_BYTES]) -> String {
    HEXLOWER.encode(key)
}

fn parse_key(text: &str) -> Result<[u8; KEY_BYTES], KeyParseError> {
    if !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(KeyParseError::Digit);
    }
    let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok();
    bytes.and_then(|bytes| bytes.try_into().ok()).ok_or(KeyParseError::Length(text.len()))
}

#[cfg(unix)]
fn warn_if_open_to_others(path: &Path) {
    use std::os::unix::fs::MetadataExt as _;
    if let Ok(metadata) = fs::metadata(path)
        && let Some(allowed) = stricter_mode(metadata.uid(), metadata.mode())
    {
        tracing::warn!(
            path = %path.display(),
            mode = format!("{:04o}", metadata.mode() & 0o7777),
            "other users can read the keyring: run chmod {allowed:o}"
        );
    }
}

/// Returns the mode that a file of this owner should have, if it lets other users read or change it.
#[cfg(unix)]
fn stricter_mode(owner: u32, mode: u32) -> Option<u32> {
    let allowed = if owner == 0 { 0o640 } else { 0o600 };
    (mode & 0o077 & !allowed != 0).then_some(allowed)
}

#[cfg(not(unix))]
fn warn_if_open_to_others(_path: &Path) {}

impl fmt::Debug for Keyring {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Keyring of {}", self.keys.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1F";

    fn fault(text: &str) -> String {
        Keyring::parse(text).unwrap_err().to_string()
    }

    #[test]
    fn keys_keep_their_order_and_comments_do_not_count() {
        let other = "f".repeat(64);
        let text = format!("# ours\n\n  {KEY}  # since May\n{other}\r\n");
        let keys = Keyring::parse(&text).unwrap();
        assert_eq!(keys.keys()[0][..3], [0, 1, 2]);
        assert_eq!(keys.keys()[0][31], 0x1f);
        assert_eq!(keys.keys()[1], [0xff; 32]);
    }

    #[test]
    fn a_generated_key_is_read_back() {
        let keyring = Keyring::parse(&Keyring::generate([7; 32])).unwrap();
        assert_eq!(keyring.keys(), [[7; 32]]);
    }

    #[test]
    fn an_error_names_its_line_and_no_key() {
        assert_eq!(
            fault(&format!("# ours\n{}", &KEY[1..])),
            "line 2 of the keyring has 63 characters where a key has 64"
        );
        let digit = KEY.replace('f', "g");
        let not_hex = "line 1 of the keyring has a character that is not a hexadecimal digit";
        assert_eq!(fault(&digit), not_hex);
        assert_eq!(fault(&format!("{KEY}\n{KEY}")), "line 2 of the keyring repeats an earlier key");
        assert_eq!(fault("\n# nothing\n"), "the keyring has no key");
        assert!(!format!("{:?}", Keyring::parse(KEY).unwrap()).contains("00"));
    }

    #[test]
    fn a_ring_is_bounded() {
        let keys: Vec<String> = (0..=16u8).map(|byte| format!("{byte:02x}").repeat(32)).collect();
        assert_eq!(fault(&keys.join("\n")), "the keyring has more than 16 keys");
        assert!(Keyring::parse(&keys[1..].join("\n")).is_ok());
    }

    #[cfg(unix)]
    #[test]
    fn only_a_file_of_root_may_be_readable_by_its_group() {
        for (owner, mode, expected) in [
            (0, 0o100_640, None),
            (0, 0o100_440, None),
            (0, 0o100_644, Some(0o640)),
            (999, 0o100_600, None),
            (999, 0o100_640, Some(0o600)),
        ] {
            assert_eq!(stricter_mode(owner, mode), expected, "{owner} {mode:o}");
        }
    }

    #[test]
    fn a_missing_file_is_named() {
        let error = Keyring::read(Path::new("/nowhere/keyring")).unwrap_err();
        assert!(error.to_string().starts_with("cannot read the keyring /nowhere/keyring: "));
    }
}
