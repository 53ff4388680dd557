//! Decodes the text of a file: handles byte order marks, UTF-16 and compression.
//!
//! ```text
//!   bytes ─▶ gunzip, if it is gzip ─▶ UTF-8 or UTF-16, by its mark ─▶ UTF-8, a piece at a time
//! ```
//! Text without a mark that isn't UTF-8 could have any of many encodings, so it is rejected.

use std::io::{self, BufRead, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use flate2::read::MultiGzDecoder;

/// How many bytes to read at once.
const PIECE_BYTES: usize = 64 << 10;
/// How many of the first bytes are needed to recognize a file's type.
const MARK_BYTES: usize = 8;
const GZIP: &[u8] = &[0x1f, 0x8b];

/// The first bytes of files that aren't text, and how to convert them.
const OTHERS: &[(&[u8], &str)] = &[
    (
        b"PK\x03\x04",
        "it is a workbook or a ZIP archive: save the sheet as CSV (UTF-8), or unpack it",
    ),
    (b"\xd0\xcf\x11\xe0", "it is an Excel workbook: save the sheet as CSV (UTF-8)"),
    (b"\x28\xb5\x2f\xfd", "it is compressed with zstd: pipe in what `zstd -dc FILE` prints"),
    (b"\xfd7zXZ", "it is compressed with xz: pipe in what `xz -dc FILE` prints"),
    (b"BZh", "it is compressed with bzip2: pipe in what `bzip2 -dc FILE` prints"),
];

pub(crate) type Source = Box<dyn Read + Send>;

/// A text that is being decoded to UTF-8.
pub(crate) struct DecodingReader {
    source: Source,
    decoder: Decoder,
    /// The bytes that are read but not decoded yet.
    coded: Vec<u8>,
    /// The decoded text; everything before `taken` is processed.
    text: Vec<u8>,
    taken: usize,
    /// The current line, from 1.
    line: u64,
    progress: DecodeState,
}

enum DecodeState {
    Reading,
    /// The source has ended.
    Ended,
    /// Everything is decoded.
    Over,
    /// The next bytes aren't text.
    Broken(DecodeError),
}

/// The reason why a file can't be decoded further. It is the inner error of an [`io::Error`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct DecodeError {
    /// The line, from 1; `None` if it concerns the whole file.
    pub(crate) line: Option<u64>,
    reason: String,
}

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

impl DecodingReader {
    /// Recognizes the type of the file by its first bytes.
    ///
    /// # Errors
    /// Errors of the source, and [`DecodeError`] if the file isn't text.
    pub(crate) fn new(source: impl Read + Send + 'static) -> io::Result<Self> {
        let (mark, source) = unpacked(Box::new(source))?;
        if let Some((_, reason)) = OTHERS.iter().find(|(begins, _)| mark.starts_with(begins)) {
            return Err(DecodeError { line: None, reason: (*reason).to_owned() }.into());
        }
        Ok(Self {
            source,
            decoder: encoding(&mark).new_decoder_with_bom_removal(),
            coded: Vec::new(),
            text: Vec::new(),
            taken: 0,
            line: 1,
            progress: DecodeState::Reading,
        })
    }

    /// Reads the available bytes; more may come much later.
    fn read_more(&mut self) -> io::Result<()> {
        let before = self.coded.len();
        self.coded.resize(before + PIECE_BYTES, 0);
        let read = self.source.read(&mut self.coded[before..]);
        self.coded.truncate(before + *read.as_ref().unwrap_or(&0));
        match read {
            Ok(0) => self.progress = DecodeState::Ended,
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                let reason = "the compressed file is cut off here".to_owned();
                return Err(DecodeError { line: Some(self.line), reason }.into());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn decode(&mut self) {
        let is_last = matches!(self.progress, DecodeState::Ended);
        let capacity = self.decoder.max_utf8_buffer_length_without_replacement(self.coded.len());
        self.text.resize(capacity.unwrap_or(PIECE_BYTES).max(16), 0);
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(&self.coded, &mut self.text, is_last);
        self.text.truncate(written);
        self.line += self.text.split(|byte| *byte == b'\n').skip(1).count() as u64;
        match result {
            DecoderResult::InputEmpty if is_last => self.progress = DecodeState::Over,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            DecoderResult::Malformed(length, after) => {
                let bad = read.checked_sub(usize::from(length) + usize::from(after));
                let byte = bad.and_then(|index| self.coded.get(index));
                let byte = byte.map_or(String::new(), |byte| format!(" (byte {byte:#04x})"));
                let reason = format!(
                    "is not {}{byte}: save it as UTF-8, or convert it: iconv -f WINDOWS-1252 -t UTF-8",
                    self.decoder.encoding().name()
                );
                self.progress = DecodeState::Broken(DecodeError { line: Some(self.line), reason });
            }
        }
        self.coded.drain(..read);
    }
}

impl BufRead for DecodingReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.taken == self.text.len() {
            self.taken = 0;
            self.text.clear();
            match &self.progress {
                DecodeState::Reading => self.read_more()?,
                DecodeState::Ended => {}
                DecodeState::Over => break,
                DecodeState::Broken(error) => return Err(error.clone().into()),
            }
            self.decode();
        }
        Ok(&self.text[self.taken..])
    }

    fn consume(&mut self, amount: usize) {
        self.taken += amount;
    }
}

impl Read for DecodingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(buffer)?;
        self.consume(read);
        Ok(read)
    }
}

/// Reads a short text. Of a text longer than `bytes_max` it returns a few more bytes, so that the caller sees
/// that it is too long.
///
/// # Errors
/// Errors of the source, and [`DecodeError`].
pub(crate) fn read_short(
    source: impl Read + Send + 'static,
    bytes_max: usize,
) -> io::Result<String> {
    let mut text = Vec::new();
    DecodingReader::new(source)?.take(bytes_max as u64 + 4).read_to_end(&mut text)?;
    // Only a character that was cut at the limit can be invalid.
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Unpacks a source if it is gzip. Returns the first 8 bytes, and a source that still has them.
pub(crate) fn unpacked(source: Source) -> io::Result<(Vec<u8>, Source)> {
    match peeked(source)? {
        (mark, source) if mark.starts_with(GZIP) => peeked(Box::new(MultiGzDecoder::new(source))),
        plain => Ok(plain),
    }
}

/// Says how to unpack a file with these first bytes, if it has another compression than gzip.
pub(crate) fn other_compression(mark: &[u8]) -> Option<&'static str> {
    let (_, advice) = OTHERS.iter().find(|(begins, _)| mark.starts_with(begins))?;
    advice.starts_with("it is compressed").then_some(*advice)
}

/// Returns the first bytes of a source, and the source including them.
fn peeked(mut source: Source) -> io::Result<(Vec<u8>, Source)> {
    let mut first = Vec::new();
    let read = (&mut source).take(MARK_BYTES as u64).read_to_end(&mut first);
    if let Err(error) = read
        && first.is_empty()
    {
        return Err(error);
    }
    Ok((first.clone(), Box::new(Cursor::new(first).chain(source))))
}

/// Finds the encoding by the byte order mark; UTF-16 without one by the zeros in its first character.
fn encoding(first: &[u8]) -> &'static Encoding {
    match first {
        [0xff, 0xfe, ..] => UTF_16LE,
        [0xfe, 0xff, ..] => UTF_16BE,
        [letter, 0, ..] if *letter != 0 => UTF_16LE,
        [0, letter, ..] if *letter != 0 => UTF_16BE,
        _ => UTF_8,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write::GzEncoder};

    use super::*;

    const TEXT: &str = "{\"name\": \"Zoë 😀\"}\n{\"n\": 2}\n";

    /// The text as UTF-16.
    fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn gzipped(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn read(bytes: &[u8]) -> Result<String, String> {
        read_short(Cursor::new(bytes.to_vec()), 1 << 20).map_err(|error| error.to_string())
    }

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf_16(&marked, u16::to_le_bytes),
            utf_16(&marked, u16::to_be_bytes),
            utf_16(TEXT, u16::to_le_bytes),
            utf_16(TEXT, u16::to_be_bytes),
        ] {
            assert_eq!(read(&bytes).as_deref(), Ok(TEXT));
            assert_eq!(read(&gzipped(&bytes)).as_deref(), Ok(TEXT));
        }
        let two_members = [gzipped(b"a"), gzipped(b"b")].concat();
        assert_eq!(read(&two_members).as_deref(), Ok("ab"));
        assert_eq!(read(b"").as_deref(), Ok(""));
    }

    #[test]
    fn a_letter_is_read_wherever_its_pieces_are_cut() {
        for before in PIECE_BYTES - 4..PIECE_BYTES + 2 {
            let text = "x".repeat(before) + TEXT;
            assert_eq!(read(text.as_bytes()).as_deref(), Ok(&*text));
        }
    }

    #[test]
    fn what_is_no_text_says_where_and_what_to_do() {
        let mut latin = DecodingReader::new(Cursor::new(b"a\nb\nZo\xeb\n".to_vec())).unwrap();
        assert_eq!(latin.fill_buf().unwrap(), b"a\nb\nZo", "what comes before it is kept");
        latin.consume(6);
        let error = latin.fill_buf().unwrap_err();
        assert!(error.to_string().contains("not UTF-8 (byte 0xeb)"), "{error}");
        assert!(error.to_string().contains("iconv"), "{error}");
        let error = error.into_inner().unwrap().downcast::<DecodeError>().unwrap();
        assert_eq!(error.line, Some(3));
        for (bytes, way_out) in
            [(&b"PK\x03\x04..."[..], "CSV"), (b"\xd0\xcf\x11\xe0", "CSV"), (b"BZh9", "bzip2 -dc")]
        {
            assert!(read(bytes).unwrap_err().contains(way_out));
        }
        let cut = gzipped(&b"{}\n".repeat(9000));
        assert!(read(&cut[..cut.len() / 2]).unwrap_err().contains("cut off"));
    }
}
