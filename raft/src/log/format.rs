//! The bytes of a segment, which the module's documentation draws. Existing tags and layouts never
//! change, because they are on disks; a change needs a new version.

use bytes::{Buf, Bytes};

use super::{
    handle::{RECORD_BYTES_MAX, Record, StoredEntry},
    index_range::IndexRange,
};

pub(super) const MAGIC: &[u8; 8] = b"RAFT-LOG";
const VERSION: u32 = 1;
const NONE: u32 = u32::MAX;

/// The bytes before a header's body: magic, version, length, checksum.
pub(super) const HEADER_PREFIX: usize = 8 + 4 + 4 + 4;
/// The bytes before a record's tag: length, checksum.
pub(super) const RECORD_PREFIX: usize = 4 + 4;
/// The bytes that a record's length includes in addition to its body: tag, index.
const RECORD_FIXED: usize = 1 + 8;
/// The size of a record without a body, bytes.
pub(super) const RECORD_OVERHEAD: usize = RECORD_PREFIX + RECORD_FIXED;

/// The kind of a record. The numbers are on disks and never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordTag {
    Vote = 1,
    Committed = 2,
    Append = 3,
    TruncateFrom = 4,
    Purge = 5,
    /// A mark. Its index is the offset up to which the segment was durable when the mark was
    /// written.
    Mark = 6,
}

impl RecordTag {
    fn parse(byte: u8) -> Option<Self> {
        [Self::Vote, Self::Committed, Self::Append, Self::TruncateFrom, Self::Purge, Self::Mark]
            .into_iter()
            .find(|tag| *tag as u8 == byte)
    }
}

/// The position of a record's first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordPosition {
    pub(super) segment: u32,
    pub(super) offset: u64,
}

/// A record with a correct checksum.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ParsedRecord<'a> {
    pub(super) tag: RecordTag,
    pub(super) index: u64,
    pub(super) body: &'a [u8],
}

impl ParsedRecord<'_> {
    /// Returns the record's size in the file, bytes.
    pub(super) fn size(&self) -> usize {
        RECORD_OVERHEAD + self.body.len()
    }

    /// Returns the record, or `None` for a mark.
    pub(super) fn to_record(&self) -> Option<Record> {
        let bytes = Bytes::copy_from_slice(self.body);
        match self.tag {
            RecordTag::Vote => Some(Record::Vote(bytes)),
            RecordTag::Committed => Some(Record::Committed(bytes)),
            RecordTag::Append => Some(Record::Append(StoredEntry { index: self.index, bytes })),
            RecordTag::TruncateFrom => Some(Record::TruncateFrom(self.index)),
            RecordTag::Purge => Some(Record::Purge { upto: self.index, bytes }),
            RecordTag::Mark => None,
        }
    }
}

/// Returns the number of bytes that `record` takes in a segment.
pub(super) fn encoded_len(record: &Record) -> usize {
    RECORD_OVERHEAD + parts(record).2.len()
}

/// Appends `record` to `out`. `position` is its position in the log.
pub(super) fn encode(record: &Record, position: RecordPosition, out: &mut Vec<u8>) {
    let (tag, index, body) = parts(record);
    encode_parts(tag, index, body, position, out);
}

/// Like [`encode`], but returns the record's body instead of copying it. The caller writes it after `out`.
pub(super) fn encode_head<'a>(
    record: &'a Record,
    position: RecordPosition,
    out: &mut Vec<u8>,
) -> &'a [u8] {
    let (tag, index, body) = parts(record);
    let length = length_u32(RECORD_FIXED + body.len()).to_le_bytes();
    let mut fixed = [tag as u8; RECORD_FIXED];
    fixed[1..].copy_from_slice(&index.to_le_bytes());
    let mut hasher = crc32fast::Hasher::new_with_initial(record_checksum(position, length, &fixed));
    hasher.update(body);
    out.extend_from_slice(&length);
    out.extend_from_slice(&hasher.finalize().to_le_bytes());
    out.extend_from_slice(&fixed);
    body
}

/// Appends a mark to `out` that says that the segment is durable up to `durable`.
pub(super) fn encode_mark(durable: u64, position: RecordPosition, out: &mut Vec<u8>) {
    encode_parts(RecordTag::Mark, durable, &[], position, out);
}

/// Decodes the record at the start of `bytes`, which must come from `position`. Returns `None` if
/// there is no valid record.
pub(super) fn decode(bytes: &[u8], position: RecordPosition) -> Option<ParsedRecord<'_>> {
    let (prefix, rest) = bytes.split_at_checked(RECORD_PREFIX)?;
    let (length, checksum) = prefix.split_at(4);
    let length: [u8; 4] = length.try_into().expect("split at four");
    let covered = usize::try_from(u32::from_le_bytes(length)).ok()?;
    if !(RECORD_FIXED..=RECORD_FIXED + RECORD_BYTES_MAX).contains(&covered) {
        return None;
    }
    let covered = rest.get(..covered)?;
    if record_checksum(position, length, covered).to_le_bytes() != *checksum {
        return None;
    }
    let (mut fixed, body) = covered.split_at(RECORD_FIXED);
    Some(ParsedRecord { tag: RecordTag::parse(fixed.get_u8())?, index: fixed.get_u64_le(), body })
}

/// Returns whether `bytes` may begin with a mark. This is a cheap check before the checksum.
pub(super) fn looks_like_mark(bytes: &[u8]) -> bool {
    bytes.len() >= RECORD_OVERHEAD
        && bytes[..4] == length_u32(RECORD_FIXED).to_le_bytes()
        && bytes[RECORD_PREFIX] == RecordTag::Mark as u8
}

fn parts(record: &Record) -> (RecordTag, u64, &[u8]) {
    match record {
        Record::Vote(bytes) => (RecordTag::Vote, 0, bytes),
        Record::Committed(bytes) => (RecordTag::Committed, 0, bytes),
        Record::Append(entry) => (RecordTag::Append, entry.index, &entry.bytes),
        Record::TruncateFrom(index) => (RecordTag::TruncateFrom, *index, &[]),
        Record::Purge { upto, bytes } => (RecordTag::Purge, *upto, bytes),
    }
}

fn encode_parts(
    tag: RecordTag,
    index: u64,
    body: &[u8],
    position: RecordPosition,
    out: &mut Vec<u8>,
) {
    let length = length_u32(RECORD_FIXED + body.len()).to_le_bytes();
    let start = out.len();
    out.extend_from_slice(&length);
    out.extend_from_slice(&[0; 4]);
    out.push(tag as u8);
    out.extend_from_slice(&index.to_le_bytes());
    out.extend_from_slice(body);
    let checksum = record_checksum(position, length, &out[start + RECORD_PREFIX..]);
    out[start + 4..start + RECORD_PREFIX].copy_from_slice(&checksum.to_le_bytes());
}

pub(super) fn record_checksum(position: RecordPosition, length: [u8; 4], covered: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&position.segment.to_le_bytes());
    hasher.update(&position.offset.to_le_bytes());
    hasher.update(&length);
    hasher.update(covered);
    hasher.finalize()
}

/// The state that a segment's header repeats.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LogStateCheckpoint {
    pub(super) extent: IndexRange,
    pub(super) vote: Option<Bytes>,
    pub(super) committed: Option<Bytes>,
    /// The encoded log id of `extent.purged`.
    pub(super) purged: Option<Bytes>,
}

impl LogStateCheckpoint {
    /// Applies one record; see [`IndexRange::apply`].
    pub(super) fn apply(&mut self, record: &Record) -> Result<(), String> {
        self.extent.apply(record)?;
        match record {
            Record::Vote(bytes) => self.vote = Some(bytes.clone()),
            Record::Committed(bytes) => self.committed = Some(bytes.clone()),
            Record::Purge { upto, bytes } if self.extent.purged == Some(*upto) => {
                self.purged = Some(bytes.clone());
            }
            _ => {}
        }
        Ok(())
    }
}

/// The header of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) segment: u32,
    /// The end of the records in the previous segment; 0 for the first segment.
    pub(super) previous_end: u64,
    /// The total size of all previous segments, bytes.
    pub(super) base: u64,
    pub(super) state: LogStateCheckpoint,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let extent = self.state.extent;
        let mut body = Vec::new();
        body.extend_from_slice(&self.segment.to_le_bytes());
        for number in
            [self.previous_end, self.base, extent.first, extent.next, extent.purged.unwrap_or(0)]
        {
            body.extend_from_slice(&number.to_le_bytes());
        }
        for part in [&self.state.vote, &self.state.committed, &self.state.purged] {
            let length = part.as_ref().map_or(NONE, |bytes| length_u32(bytes.len()));
            body.extend_from_slice(&length.to_le_bytes());
            body.extend_from_slice(part.as_deref().unwrap_or_default());
        }
        let version = VERSION.to_le_bytes();
        let length = length_u32(body.len()).to_le_bytes();
        let checksum = header_checksum(version, length, &body).to_le_bytes();
        [MAGIC.as_slice(), &version, &length, &checksum, &body].concat()
    }

    /// Decodes the header at the start of `bytes` and returns it with its size. Returns `None` if
    /// there is no valid header.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, usize)> {
        let (prefix, rest) = bytes.split_at_checked(HEADER_PREFIX)?;
        let (magic, prefix) = prefix.split_at(MAGIC.len());
        let version: [u8; 4] = prefix[..4].try_into().ok()?;
        let length: [u8; 4] = prefix[4..8].try_into().ok()?;
        let body = rest.get(..usize::try_from(u32::from_le_bytes(length)).ok()?)?;
        let checksum = header_checksum(version, length, body);
        let is_whole = magic == MAGIC && prefix[8..] == checksum.to_le_bytes();
        if !is_whole || u32::from_le_bytes(version) != VERSION {
            return None;
        }
        Some((Self::decode_body(body)?, HEADER_PREFIX + body.len()))
    }

    fn decode_body(mut body: &[u8]) -> Option<Self> {
        let segment = body.try_get_u32_le().ok()?;
        let previous_end = body.try_get_u64_le().ok()?;
        // No log is longer. So positions in it can be added without an overflow.
        let base = body.try_get_u64_le().ok().filter(|base| *base <= u64::MAX / 2)?;
        let first = body.try_get_u64_le().ok()?;
        let next = body.try_get_u64_le().ok()?;
        let purged_index = body.try_get_u64_le().ok()?;
        let vote = take_part(&mut body).ok()?;
        let committed = take_part(&mut body).ok()?;
        let purged = take_part(&mut body).ok()?;
        let extent = IndexRange { first, next, purged: purged.as_ref().map(|_| purged_index) };
        let state = LogStateCheckpoint { extent, vote, committed, purged };
        body.is_empty().then_some(Self { segment, previous_end, base, state })
    }
}

/// Returns the version of a header if this program doesn't know it.
pub(super) fn unknown_version(bytes: &[u8]) -> Option<u32> {
    let mut rest = bytes.strip_prefix(MAGIC)?;
    rest.try_get_u32_le().ok().filter(|version| *version != VERSION)
}

/// The bytes end too early.
struct TruncatedError;

fn take_part(body: &mut &[u8]) -> Result<Option<Bytes>, TruncatedError> {
    let length = body.try_get_u32_le().map_err(|_| TruncatedError)?;
    if length == NONE {
        return Ok(None);
    }
    let length = usize::try_from(length).map_err(|_| TruncatedError)?;
    let (part, rest) = body.split_at_checked(length).ok_or(TruncatedError)?;
    *body = rest;
    Ok(Some(Bytes::copy_from_slice(part)))
}

pub(super) fn header_checksum(version: [u8; 4], length: [u8; 4], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&version);
    hasher.update(&length);
    hasher.update(body);
    hasher.finalize()
}

fn length_u32(length: usize) -> u32 {
    u32::try_from(length).expect("bodies are limited to RECORD_BYTES_MAX where they come in")
}

#[cfg(test)]
mod tests {
    use super::*;

    const POSITION: RecordPosition = RecordPosition { segment: 3, offset: 0x1234 };

    fn entry() -> Record {
        Record::Append(StoredEntry { index: 0x0102, bytes: Bytes::from_static(b"entry") })
    }

    /// The bytes on disks. They never change for version 1.
    #[test]
    fn each_record_is_these_bytes() {
        let purge = Record::Purge { upto: 9, bytes: Bytes::from_static(b"id") };
        let golden: [(Record, &[u8]); 5] = [
            (
                Record::Vote(Bytes::from_static(b"vote")),
                b"\x0d\0\0\0\xde\x1e\xf4\xaf\x01\0\0\0\0\0\0\0\0vote",
            ),
            (
                Record::Committed(Bytes::from_static(b"id")),
                b"\x0b\0\0\0f\xbd\xfaU\x02\0\0\0\0\0\0\0\0id",
            ),
            (entry(), b"\x0e\0\0\0\x92\xc3q\xf0\x03\x02\x01\0\0\0\0\0\0entry"),
            (Record::TruncateFrom(7), b"\x09\0\0\0\x07\x04C\xe8\x04\x07\0\0\0\0\0\0\0"),
            (purge, b"\x0b\0\0\0/\x83\xd4\x80\x05\x09\0\0\0\0\0\0\0id"),
        ];
        for (record, bytes) in golden {
            let mut encoded = Vec::new();
            encode(&record, POSITION, &mut encoded);
            assert_eq!(encoded, bytes);
            assert_eq!(encoded.len(), encoded_len(&record));
            assert_eq!(decode(bytes, POSITION).unwrap().to_record(), Some(record));
        }
        let mut mark = Vec::new();
        encode_mark(0x1000, POSITION, &mut mark);
        assert_eq!(mark, b"\x09\0\0\0V\xb9\xae\xab\x06\0\x10\0\0\0\0\0\0");
        assert!(looks_like_mark(&mark));
    }

    #[test]
    fn the_header_is_these_bytes() {
        let extent = IndexRange { first: 5, next: 8, purged: Some(4) };
        let state = LogStateCheckpoint {
            extent,
            vote: Some(Bytes::from_static(b"vote")),
            committed: None,
            purged: Some(Bytes::from_static(b"id")),
        };
        let header = SegmentHeader { segment: 3, previous_end: 0x1234, base: 0x5678, state };
        let golden: [&[u8]; 6] = [
            b"RAFT-LOG\x01\0\0\0>\0\0\0\x126f\x14",
            b"\x03\0\0\x004\x12\0\0\0\0\0\0xV\0\0\0\0\0\0",
            b"\x05\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0",
            b"\x04\0\0\0vote",
            b"\xff\xff\xff\xff",
            b"\x02\0\0\0id",
        ];
        let encoded = header.encode();
        assert_eq!(encoded, golden.concat());
        assert_eq!(SegmentHeader::decode(&encoded), Some((header, encoded.len())));
    }

    #[test]
    fn a_valid_record_at_another_position_is_invalid() {
        let mut encoded = Vec::new();
        encode(&entry(), POSITION, &mut encoded);
        assert!(decode(&encoded, POSITION).is_some());
        assert_eq!(decode(&encoded, RecordPosition { offset: 0x1235, ..POSITION }), None);
        assert_eq!(decode(&encoded, RecordPosition { segment: 4, ..POSITION }), None);
    }

    #[test]
    fn a_length_above_the_limit_is_a_bad_record() {
        let mut bytes = vec![0xff; 64];
        assert_eq!(decode(&bytes, POSITION), None);
        bytes[..4].fill(0);
        assert_eq!(decode(&bytes, POSITION), None);
        assert_eq!(decode(&[], POSITION), None);
    }
}
