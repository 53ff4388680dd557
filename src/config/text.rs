//! Reads text as editors and spreadsheets save it: UTF-8, or UTF-16 with a byte order mark.
//!
//! `encoding_rs_io` decodes. It passes invalid UTF-8 through, and replaces invalid UTF-16, so its output is checked.

use std::io::{self, BufRead, Read};

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

/// How many bytes to read at once.
const PIECE_BYTES: usize = 64 << 10;

/// The reason why a file can't be decoded further. It is the inner error of an [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct DecodeError {
    /// The line, from 1; `None` if it concerns the whole file.
    pub line: Option<u64>,
    /// The cause and the fix, as a sentence fragment.
    pub reason: String,
}

impl DecodeError {
    /// Returns the decoding error inside an error of a [`TextReader`].
    pub fn inside(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Yields a source's text as valid UTF-8 as soon as it arrives, and a [`DecodeError`] where it stops being text.
pub struct TextReader<R> {
    source: DecodeReaderBytes<R, Vec<u8>>,
    is_utf16: bool,
    /// The decoder's output. The bytes before `checked` are valid, and those before `taken` are consumed.
    bytes: Vec<u8>,
    checked: usize,
    taken: usize,
    /// The line of the first unchecked byte, from 1.
    line: u64,
}

impl<R: BufRead> TextReader<R> {
    /// Waits for the first byte of the source.
    pub fn new(mut source: R) -> io::Result<Self> {
        let is_utf16 = matches!(source.fill_buf()?, [0xfe | 0xff, ..]);
        let source =
            DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source);
        Ok(Self { source, is_utf16, bytes: Vec::new(), checked: 0, taken: 0, line: 1 })
    }

    /// Appends the available bytes; more may come much later. Returns `false` at the end.
    fn read_more(&mut self) -> io::Result<bool> {
        let before = self.bytes.len();
        self.bytes.resize(before + PIECE_BYTES, 0);
        let read = self.source.read(&mut self.bytes[before..]);
        self.bytes.truncate(before + read.as_ref().unwrap_or(&0));
        match read {
            Ok(length) => Ok(length > 0),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.error("the compressed file is cut off here".to_owned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the valid text at the start of `bytes`.
    fn valid_text(&self) -> &str {
        let text = self.bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let zero = text.find('\0');
        let replacement = self.is_utf16.then(|| text.find(char::REPLACEMENT_CHARACTER)).flatten();
        &text[..zero.into_iter().chain(replacement).min().unwrap_or(text.len())]
    }

    /// Whether `bytes` are valid, except that their last character is incomplete.
    fn ends_within_character(&self) -> bool {
        str::from_utf8(&self.bytes).is_err_and(|error| error.error_len().is_none())
    }

    /// Explains why `bytes`, which aren't empty, don't start with valid text.
    fn invalid_text(&self) -> io::Error {
        self.error(if self.bytes.iter().take(2).any(|byte| *byte == 0) {
            "is UTF-16 without a byte order mark, UTF-32, or not text (it has a zero byte): save it as UTF-8".to_owned()
        } else if self.is_utf16 {
            "is damaged UTF-16 (it has half a character, or a replacement character): export it again as UTF-8".to_owned()
        } else if self.ends_within_character() {
            "is cut off in the middle of a character, or is not UTF-8: copy it again, or save it as UTF-8".to_owned()
        } else {
            format!(
                "is not UTF-8 (byte {:#04x}): save it as UTF-8, or convert it: iconv -f WINDOWS-1252 -t UTF-8",
                self.bytes[0]
            )
        })
    }

    fn error(&self, reason: String) -> io::Error {
        DecodeError { line: Some(self.line), reason }.into()
    }
}

impl<R: BufRead> BufRead for TextReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.taken == self.checked {
            self.bytes.drain(..self.checked);
            self.checked = 0;
            self.taken = 0;

            let has_more =
                (self.bytes.is_empty() || self.ends_within_character()) && self.read_more()?;

            let text = self.valid_text();
            let line_breaks = text.matches('\n').count();
            self.checked = text.len();
            self.line += line_breaks as u64;
            if self.checked == 0 && !has_more {
                return if self.bytes.is_empty() { Ok(&[]) } else { Err(self.invalid_text()) };
            }
        }
        Ok(&self.bytes[self.taken..self.checked])
    }

    fn consume(&mut self, amount: usize) {
        self.taken += amount;
    }
}

impl<R: BufRead> Read for TextReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

/// Returns the text in a file's bytes, without a byte order mark.
///
/// # Errors
/// The reason and the fix, as a sentence fragment.
pub fn text_of(bytes: &[u8]) -> Result<String, String> {
    if bytes.starts_with(b"\x1f\x8b") {
        return Err("is compressed: unpack it first".into());
    }

    let text = TextReader::new(bytes).and_then(io::read_to_string);
    text.map_err(|error| match DecodeError::inside(&error).and_then(|inner| inner.line) {
        Some(line) => format!("line {line} {error}"),
        None => error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;

    const TEXT: &str = "name: Zoë 😀\r\nn: 2\n";

    fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn utf_32(text: &str, bytes: fn(u32) -> [u8; 4]) -> Vec<u8> {
        text.chars().map(u32::from).flat_map(bytes).collect()
    }

    /// `TEXT` in each supported encoding.
    fn encodings() -> [Vec<u8>; 4] {
        let marked = format!("\u{feff}{TEXT}");
        let little = utf_16(&marked, u16::to_le_bytes);
        let big = utf_16(&marked, u16::to_be_bytes);
        [TEXT.into(), marked.into(), little, big]
    }

    /// A pipe that delivers one byte at a time, and whose writer never closes it.
    struct OpenPipe<'bytes>(&'bytes [u8]);

    impl Read for OpenPipe<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            assert!(!self.0.is_empty(), "this read would block");
            self.0.read(&mut buffer[..1])
        }
    }

    #[test]
    fn utf_8_and_marked_utf_16_give_the_same_text() {
        for bytes in encodings() {
            assert_eq!(text_of(&bytes).as_deref(), Ok(TEXT));
        }
        for empty in [&b""[..], b"\xef\xbb\xbf", b"\xff\xfe"] {
            assert_eq!(text_of(empty).as_deref(), Ok(""));
        }
    }

    #[test]
    fn text_from_a_pipe_is_available_before_the_pipe_ends() {
        for bytes in encodings() {
            let mut reader = TextReader::new(BufReader::new(OpenPipe(&bytes))).unwrap();
            let mut text = vec![0; TEXT.len()];
            reader.read_exact(&mut text).unwrap();
            assert_eq!(text, TEXT.as_bytes());
        }
    }

    #[test]
    fn a_replacement_character_in_utf_8_is_kept() {
        assert_eq!(text_of("a\u{fffd}".as_bytes()).as_deref(), Ok("a\u{fffd}"));
    }

    #[test]
    fn other_encodings_and_damaged_text_are_refused_with_the_cause() {
        let marked = format!("\u{feff}{TEXT}");
        let little = utf_16(&marked, u16::to_le_bytes);
        let zero_byte = "line 1 is UTF-16 without a byte order mark, UTF-32";
        for (bytes, cause) in [
            (utf_16(TEXT, u16::to_le_bytes), zero_byte),
            (utf_16(TEXT, u16::to_be_bytes), zero_byte),
            (utf_16("été", u16::to_le_bytes), zero_byte),
            (utf_32(&marked, u32::to_le_bytes), zero_byte),
            (utf_32(&marked, u32::to_be_bytes), zero_byte),
            ([&little[..], b"x"].concat(), "line 3 is damaged UTF-16"),
            ([&little[..], b"\x3d\xd8"].concat(), "line 3 is damaged UTF-16"),
            ([&little[..], b"\x3d\xd8x\0"].concat(), "line 3 is damaged UTF-16"),
            ([&little[..], b"\x00\xdex\0"].concat(), "line 3 is damaged UTF-16"),
            (b"a\nb\ncaf\xe9\n".to_vec(), "line 3 is not UTF-8 (byte 0xe9)"),
            (b"\xef\xbb\xbfa\ncaf\xe9\n".to_vec(), "line 2 is not UTF-8 (byte 0xe9)"),
            (b"a\nZo\xc3".to_vec(), "line 2 is cut off in the middle of a character"),
            (b"\x1f\x8b\x08".to_vec(), "is compressed"),
        ] {
            let error = text_of(&bytes).unwrap_err();
            assert!(error.starts_with(cause), "{bytes:x?}: {error}");
        }
    }

    #[test]
    fn the_text_before_an_invalid_byte_is_delivered() {
        let mut text = Vec::new();
        let read = TextReader::new(&b"a\nb\nZo\xeb\n"[..]).unwrap().read_to_end(&mut text);
        assert_eq!(text, b"a\nb\nZo");
        assert_eq!(DecodeError::inside(&read.unwrap_err()).unwrap().line, Some(3));
    }
}
