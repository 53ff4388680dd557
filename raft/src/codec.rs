//! Encodes and decodes all values: bincode with fixed-width little-endian integers, a size limit,
//! and no trailing bytes. Lengths from outside are checked against the limit before anything is
//! allocated.

use bincode::Options as _;
use serde::Deserialize;

use crate::layout::StableEncoding;

/// The maximum size of one encoded value: a frame's body, a stored entry or a durable cell.
pub(crate) const LIMIT_BYTES: u64 = 16 << 20;

/// The bytes aren't a valid encoding of the expected type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode: {0}")]
pub(crate) struct DecodeError(pub(crate) String);

/// Encodes a value whose layout this crate defines.
pub(crate) fn encode<T: StableEncoding + ?Sized>(value: &T) -> Vec<u8> {
    options().serialize(value).expect("types of this crate serialise, below the limit")
}

/// Appends the encoding of a value to `out`. Fails if it is larger than the limit; `out` may then
/// contain a part of it.
pub(crate) fn encode_into<T: StableEncoding + ?Sized>(
    value: &T,
    out: impl std::io::Write,
) -> Result<(), DecodeError> {
    options().serialize_into(out, value).map_err(|error| DecodeError(error.to_string()))
}

/// Decodes a value that must use all of `bytes`.
pub(crate) fn decode<'a, T: StableEncoding + Deserialize<'a>>(
    bytes: &'a [u8],
) -> Result<T, DecodeError> {
    options().deserialize(bytes).map_err(|error| DecodeError(error.to_string()))
}

fn options() -> impl bincode::Options {
    bincode::DefaultOptions::new()
        .with_fixint_encoding()
        .with_limit(LIMIT_BYTES)
        .reject_trailing_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    impl StableEncoding for u32 {}
    impl StableEncoding for Vec<u64> {}
    impl StableEncoding for String {}

    #[test]
    fn a_hostile_length_is_refused_before_allocation() {
        let claims_4_gib = (4_u64 << 30).to_le_bytes();
        assert!(decode::<Vec<u64>>(&claims_4_gib).is_err());
        assert!(decode::<String>(&claims_4_gib).is_err());
    }

    #[test]
    fn left_over_bytes_are_refused() {
        let mut bytes = encode(&7_u32);
        bytes.push(0);
        assert!(decode::<u32>(&bytes).is_err());
    }
}
