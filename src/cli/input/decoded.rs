//! Opens a file as text: unpacks gzip, and names the formats that aren't text.

use std::io::{self, BufReader, Cursor, Read};

use flate2::read::MultiGzDecoder;

use crate::config::{DecodeError, TextReader};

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

/// Returns the text of a source.
///
/// # Errors
/// Errors of the source, and [`DecodeError`] if the file isn't text.
pub(crate) fn text_reader(source: Source) -> io::Result<TextReader<BufReader<Source>>> {
    let (mark, source) = unpacked(source)?;
    if let Some((_, reason)) = OTHERS.iter().find(|(begins, _)| mark.starts_with(begins)) {
        return Err(DecodeError { line: None, reason: (*reason).to_owned() }.into());
    }
    TextReader::new(BufReader::new(source))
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
    text_reader(Box::new(source))?.take(bytes_max as u64 + 4).read_to_end(&mut text)?;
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

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write::GzEncoder};

    use super::*;

    const TEXT: &str = "{\"name\": \"Zoë 😀\"}\n{\"n\": 2}\n";

    fn gzipped(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn read(bytes: &[u8]) -> Result<String, String> {
        read_short(Cursor::new(bytes.to_vec()), 1 << 20).map_err(|error| error.to_string())
    }

    #[test]
    fn gzip_is_unpacked_before_the_text_is_decoded() {
        let utf_16: Vec<u8> =
            format!("\u{feff}{TEXT}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [TEXT.as_bytes(), &utf_16] {
            assert_eq!(read(&gzipped(bytes)).as_deref(), Ok(TEXT));
        }
        let two_members = [gzipped(b"a"), gzipped(b"b")].concat();
        assert_eq!(read(&two_members).as_deref(), Ok("ab"));
        assert_eq!(read(b"").as_deref(), Ok(""));
    }

    #[test]
    fn a_file_that_is_not_text_gets_advice() {
        for (bytes, way_out) in
            [(&b"PK\x03\x04..."[..], "CSV"), (b"\xd0\xcf\x11\xe0", "CSV"), (b"BZh9", "bzip2 -dc")]
        {
            assert!(read(bytes).unwrap_err().contains(way_out));
        }
        let cut = gzipped(&b"{}\n".repeat(9000));
        assert!(read(&cut[..cut.len() / 2]).unwrap_err().contains("cut off"));
    }
}
