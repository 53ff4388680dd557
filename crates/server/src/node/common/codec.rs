//! Encodes all data that is stored in the log, written to a snapshot or sent between nodes. Besides
//! the archive's `record`, this is the only module of this crate that calls bincode.
//!
//! ```text
//! ┌─────────────┬──────────────────────────────────────────────────────────────┐
//! │ format  u16 │ body: bincode 1, fixed-width integers                        │  little-endian
//! └─────────────┴──────────────────────────────────────────────────────────────┘
//! body of an entry, format 1:
//! ┌────────────┬───────────┬─────────────┬─────────────────────────────────────┐
//! │ clock  u64 │ wall  u64 │ count   u64 │ commands, one after the other       │
//! └────────────┴───────────┴─────────────┴─────────────────────────────────────┘
//! ```
//! A format number is never reused for another layout, and enums only grow at their end. Golden
//! bytes in the tests check both. An unknown format comes from a newer version.

use bincode::Options as _;
use bytes::{BufMut as _, Bytes, BytesMut};
use serde::{Serialize, de::DeserializeOwned};
use state::{Command, Entry, Stamp};

/// The id of the only Raft group that exists today. Snapshots and the messages between nodes
/// contain it.
pub(crate) const GROUP: u32 = 0;
/// The version of the layout of log entries.
pub(crate) const ENTRY_FORMAT: u16 = 1;
/// The size limit of a single command, bytes: a request's body (8 MiB) plus the defaults that are
/// added to its jobs.
pub(crate) const COMMAND_BYTES_MAX: usize = 12 << 20;

const _: () = assert!(COMMAND_BYTES_MAX + ENTRY_HEAD_BYTES <= raft::ENTRY_BYTES_MAX);
const FORMAT_BYTES: usize = 2;
const ENTRY_HEAD_BYTES: usize = FORMAT_BYTES + 3 * 8;

/// The reasons why bytes can't be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CodecError {
    /// The input is too long. It was refused before any memory was allocated for it.
    #[error("{bytes} bytes exceed the limit of {limit}")]
    TooLong {
        /// The length of the input.
        bytes: usize,
        /// The maximum length.
        limit: usize,
    },
    /// The input is even shorter than a format number.
    #[error("{bytes} bytes are too short")]
    TooShort {
        /// The length of the input.
        bytes: usize,
    },
    /// Another version wrote the input.
    #[error("format {found} is not known to this version, which reads format {expected}")]
    UnknownFormat {
        /// The format number in the input.
        found: u16,
        /// The number that this version reads.
        expected: u16,
    },
    /// The body can't be decoded; the text says where.
    #[error("malformed: {0}")]
    Malformed(String),
}

fn layout() -> impl bincode::Options {
    bincode::DefaultOptions::new().with_fixint_encoding().reject_trailing_bytes()
}

/// Encodes a value without a format number.
pub(crate) fn encode_bare<T: Serialize>(value: &T) -> Bytes {
    let bytes = layout().serialize(value).expect("plain values in memory always encode");
    bytes.into()
}

/// Decodes the output of [`encode_bare`]. Fails if bytes are missing or left over.
pub(crate) fn decode_bare<T: DeserializeOwned>(
    bytes: &[u8],
    limit: usize,
) -> Result<T, CodecError> {
    if bytes.len() > limit {
        return Err(CodecError::TooLong { bytes: bytes.len(), limit });
    }
    layout()
        .with_limit(bytes.len() as u64)
        .deserialize(bytes)
        .map_err(|reason| CodecError::Malformed(reason.to_string()))
}

/// Encodes a value after its format number.
pub(crate) fn encode<T: Serialize>(format: u16, value: &T) -> Bytes {
    encode_bare(&(format, value))
}

/// Decodes the output of [`encode`] with the same format number.
pub(crate) fn decode<T: DeserializeOwned>(
    format: u16,
    bytes: &[u8],
    limit: usize,
) -> Result<T, CodecError> {
    let (head, body) =
        bytes.split_first_chunk().ok_or(CodecError::TooShort { bytes: bytes.len() })?;
    let found = u16::from_le_bytes(*head);
    if found != format {
        return Err(CodecError::UnknownFormat { found, expected: format });
    }
    decode_bare(body, limit)
}

/// Decodes the output of [`encode`] with the same format number. Ignores fields that a later
/// version added at the end.
pub(crate) fn decode_head<T: DeserializeOwned>(format: u16, bytes: &[u8]) -> Result<T, CodecError> {
    let (head, body) =
        bytes.split_first_chunk().ok_or(CodecError::TooShort { bytes: bytes.len() })?;
    let found = u16::from_le_bytes(*head);
    if found != format {
        return Err(CodecError::UnknownFormat { found, expected: format });
    }
    layout()
        .with_limit(body.len() as u64)
        .allow_trailing_bytes()
        .deserialize(body)
        .map_err(|reason| CodecError::Malformed(reason.to_string()))
}

/// Encodes a command in the form that log entries contain.
pub(crate) fn encode_command(command: &Command) -> Bytes {
    encode_bare(command)
}

/// The length of [`encode_command`]'s output.
pub(crate) fn command_bytes(command: &Command) -> usize {
    let bytes = layout().serialized_size(command).expect("plain values in memory always encode");
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Appends the output of [`encode_command`] to a buffer.
pub(crate) fn append_command(buffer: &mut Vec<u8>, command: &Command) {
    layout().serialize_into(buffer, command).expect("plain values in memory always encode");
}

/// Decodes a command from a peer, to check it before it enters the log.
pub(crate) fn decode_command(bytes: &[u8]) -> Result<Command, CodecError> {
    decode_bare(bytes, COMMAND_BYTES_MAX)
}

/// Builds an entry from encoded commands, so that each caller encodes its own commands, and only
/// once.
pub(crate) fn encode_entry(
    stamp: Stamp,
    commands: impl ExactSizeIterator<Item: AsRef<[u8]>> + Clone,
) -> Bytes {
    let body_bytes: usize = commands.clone().map(|command| command.as_ref().len()).sum();
    let mut bytes = BytesMut::with_capacity(ENTRY_HEAD_BYTES + body_bytes);
    bytes.put_u16_le(ENTRY_FORMAT);
    bytes.put_u64_le(stamp.clock.0);
    bytes.put_u64_le(stamp.wall.0);
    bytes.put_u64_le(commands.len() as u64);
    for command in commands {
        bytes.put_slice(command.as_ref());
    }
    bytes.freeze()
}

/// Decodes a log entry. Must accept every entry that Raft stored, because an entry that is refused
/// stops every replica.
pub(crate) fn decode_entry(bytes: &[u8]) -> Result<Entry, CodecError> {
    decode(ENTRY_FORMAT, bytes, raft::ENTRY_BYTES_MAX)
}

#[cfg(test)]
pub(crate) mod tests;
