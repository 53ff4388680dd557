//! Decompresses the bodies of requests, as `Content-Encoding` says.

use std::io::Read;

use bytes::Bytes;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use hyper::{HeaderMap, header::CONTENT_ENCODING};
use tokio::task::yield_now;
use wire::{ApiError, Code};

/// The supported encodings, as a refusal lists them in its header `Accept-Encoding`.
pub(crate) const SUPPORTED: &str = "gzip, deflate";
/// The bytes to decompress before other tasks get their turn.
const PIECE_BYTES: usize = 64 << 10;

/// The compression of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContentEncoding {
    Gzip,
    Deflate,
}

impl ContentEncoding {
    /// The encoding that the headers name; `None` for an uncompressed body.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Option<Self>, ApiError> {
        if !headers.contains_key(CONTENT_ENCODING) {
            return Ok(None);
        }

        let values = headers.get_all(CONTENT_ENCODING).iter();
        let values = values.map(|value| value.to_str().unwrap_or("?")).collect::<Vec<_>>();
        let names = values.iter().flat_map(|value| value.split(','));
        let names = names.map(|name| name.trim().to_ascii_lowercase());
        let names: Vec<String> =
            names.filter(|name| !name.is_empty() && name != "identity").collect();
        match names.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] => Ok(None),
            // RFC 9110 §8.4.1.3: `x-gzip` is the old name of `gzip`.
            ["gzip" | "x-gzip"] => Ok(Some(Self::Gzip)),
            ["deflate"] => Ok(Some(Self::Deflate)),
            _ => {
                let reason =
                    format!("must be one of {SUPPORTED}, or absent if the body isn't compressed");
                Err(ApiError::invalid("Content-Encoding", reason))
            }
        }
    }

    /// Decompresses a body to at most `bytes_max`. Calls `take` to reserve memory before using it, so a
    /// compressed body never costs more memory than an uncompressed one may.
    pub(crate) async fn unpack(
        self,
        packed: &[u8],
        bytes_max: usize,
        mut take: impl FnMut(usize) -> Result<(), ApiError>,
        too_large: impl Fn() -> ApiError,
    ) -> Result<Bytes, ApiError> {
        let (mut reader, mut piece) = (self.reader(packed), vec![0; PIECE_BYTES]);
        let mut unpacked = Vec::new();
        loop {
            let bytes = reader.read(&mut piece).map_err(|problem| self.broken(&problem))?;
            if bytes == 0 {
                return Ok(unpacked.into());
            }
            if unpacked.len() + bytes > bytes_max {
                return Err(too_large());
            }
            take(bytes)?;
            unpacked.extend_from_slice(&piece[..bytes]);
            yield_now().await;
        }
    }

    fn reader(self, packed: &[u8]) -> Box<dyn Read + Send + '_> {
        match self {
            Self::Gzip => Box::new(MultiGzDecoder::new(packed)),
            // RFC 9110 §8.4.1.2: `deflate` is the zlib format.
            Self::Deflate => Box::new(ZlibDecoder::new(packed)),
        }
    }

    fn broken(self, problem: &std::io::Error) -> ApiError {
        let name = if self == Self::Gzip { "gzip" } else { "deflate (the zlib format)" };
        let error =
            format!("The body isn't valid {name}, which `Content-Encoding` names: {problem}.");
        ApiError::new(Code::InvalidJson, error).with("field", "body")
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{
        Compression,
        write::{DeflateEncoder, GzEncoder, ZlibEncoder},
    };
    use hyper::header::HeaderValue;

    use super::*;

    const JSON: &[u8] = b"{\"payload\":1}";

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    async fn unpack(encoding: ContentEncoding, packed: &[u8]) -> Result<Bytes, ApiError> {
        let too_large = || ApiError::new(Code::PayloadTooLarge, "");
        encoding.unpack(packed, 1 << 20, |_| Ok(()), too_large).await
    }

    #[test]
    fn the_encodings_that_are_taken_are_known_by_all_their_names() {
        let of = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static(value));
            ContentEncoding::from_headers(&headers)
        };
        assert_eq!(ContentEncoding::from_headers(&HeaderMap::new()).unwrap(), None);
        for (value, encoding) in [
            ("gzip", Some(ContentEncoding::Gzip)),
            ("X-GZip", Some(ContentEncoding::Gzip)),
            ("identity, deflate", Some(ContentEncoding::Deflate)),
            ("identity", None),
            ("", None),
        ] {
            assert_eq!(of(value).unwrap(), encoding, "{value}");
        }
        for value in ["br", "zstd", "gzip, gzip"] {
            assert_eq!(of(value).unwrap_err().details["field"], "Content-Encoding", "{value}");
        }
    }

    #[tokio::test]
    async fn gzip_and_zlib_are_unpacked() {
        let mut zlib = ZlibEncoder::new(Vec::new(), Compression::fast());
        zlib.write_all(JSON).unwrap();
        for (encoding, packed) in [
            (ContentEncoding::Gzip, gzip(JSON)),
            (ContentEncoding::Gzip, [gzip(&JSON[..5]), gzip(&JSON[5..])].concat()),
            (ContentEncoding::Deflate, zlib.finish().unwrap()),
        ] {
            assert_eq!(unpack(encoding, &packed).await.unwrap(), JSON);
            let cut = unpack(encoding, &packed[..packed.len() - 1]).await;
            assert!(cut.is_err() || encoding == ContentEncoding::Deflate, "{encoding:?}");
        }
        assert_eq!(unpack(ContentEncoding::Gzip, JSON).await.unwrap_err().code, Code::InvalidJson);
    }

    #[tokio::test]
    async fn deflate_without_a_zlib_header_is_refused() {
        let mut raw = DeflateEncoder::new(Vec::new(), Compression::fast());
        raw.write_all(JSON).unwrap();
        let refused = unpack(ContentEncoding::Deflate, &raw.finish().unwrap()).await.unwrap_err();
        assert!(refused.error.contains("the zlib format"), "{}", refused.error);
    }

    // Situation: a body that decompresses to a thousand times its size. Claim: decompression stops at
    // the limit for bodies.
    #[tokio::test]
    async fn a_bomb_is_unpacked_no_further_than_the_bound() {
        let (bomb, mut taken) = (gzip(&vec![b' '; 64 << 20]), 0);
        let take = |bytes: usize| {
            taken += bytes;
            Ok(())
        };
        let too_large = || ApiError::new(Code::PayloadTooLarge, "");
        let refused = ContentEncoding::Gzip.unpack(&bomb, 1 << 20, take, too_large).await;
        assert_eq!(refused.unwrap_err().code, Code::PayloadTooLarge);
        assert!(taken <= 1 << 20, "{taken}");
    }
}
