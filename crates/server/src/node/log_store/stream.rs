//! The files of one attempt's output.
//!
//! A file is named `TOKEN-OFFSET`, and has a contiguous part of the output that crosses no multiple of 1 MiB:
//!
//! ```text
//! ┌───────────────────┬───────────────────┬─────────────┬───────────┬────────┐
//! │ header length u16 │ header CRC-32 u32 │ format  u16 │ LogHeader │ output │
//! └───────────────────┴───────────────────┴─────────────┴───────────┴────────┘
//! ```
//! Nothing is fsynced, so a power loss can shorten or remove files.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    ops::Range,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use super::{
    eviction::{BLOCK_BYTES, Usage},
    messages::{LogFragment, LogHeader, StoredLog, union},
    writeback,
};
use crate::node::common::codec;

const HEADER_FORMAT: u16 = 1;
/// The header's length and checksum.
const PREFIX_BYTES: usize = 6;
const SEGMENT_BYTES: u64 = 1 << 20;
/// How much of the beginning of the output is kept, and how much of its end, bytes.
const HEAD_BYTES: u64 = SEGMENT_BYTES;
const TAIL_BYTES: u64 = 15 << 20;
/// The most files of one attempt. Each gap in the output begins a new file.
const SEGMENTS_MAX: usize = 256;

/// One attempt's output.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) header: LogHeader,
    /// In ascending order, without overlaps.
    segments: Vec<Segment>,
    /// See [`StoredLog::end`]. Readers need it only for seconds, so no file has it.
    pub(super) end: Option<u64>,
}

/// One file.
#[derive(Debug, Clone, Copy)]
struct Segment {
    offset: u64,
    len: u64,
    /// The bytes of the file before the output.
    header_len: u64,
}

impl Segment {
    fn end(self) -> u64 {
        self.offset + self.len
    }
}

impl Stream {
    pub(super) fn new(header: LogHeader) -> Self {
        Self { header, segments: Vec::with_capacity(1), end: None }
    }

    /// Reads the header of one file. `None` if the file is damaged.
    pub(super) fn from_file(path: &Path) -> io::Result<Option<Self>> {
        let mut file = File::open(path)?;
        let (file_len, mut prefix) = (file.metadata()?.len(), [0; PREFIX_BYTES]);
        if file_len < PREFIX_BYTES as u64 {
            return Ok(None);
        }
        file.read_exact(&mut prefix)?;
        let [low, high, checksum @ ..] = prefix;
        let mut encoded = vec![0; u16::from_le_bytes([low, high]).into()];
        let header_len = (PREFIX_BYTES + encoded.len()) as u64;
        if file_len <= header_len {
            return Ok(None);
        }
        file.read_exact(&mut encoded)?;
        let header = codec::decode::<LogHeader>(HEADER_FORMAT, &encoded, u16::MAX.into()).ok();
        let header = header.filter(|_| crc32fast::hash(&encoded).to_le_bytes() == checksum);
        let offset = header.as_ref().and_then(|header| {
            let name = path.file_name()?.to_str()?.strip_prefix(&format!("{}-", header.token.0))?;
            name.parse::<u64>().ok().filter(|offset| *offset < u64::MAX / 2)
        });
        Ok(header.zip(offset).map(|(header, offset)| {
            let len = (file_len - header_len).min(SEGMENT_BYTES - offset % SEGMENT_BYTES);
            Self { header, segments: vec![Segment { offset, len, header_len }], end: None }
        }))
    }

    /// Adds the files of another part of the same output.
    pub(super) fn absorb(&mut self, other: &Self) {
        self.segments.extend(&other.segments);
        self.segments.sort_unstable_by_key(|segment| segment.offset);
        for index in 1..self.segments.len() {
            let (next, segment) = (self.segments[index].offset, &mut self.segments[index - 1]);
            segment.len = segment.len.min(next - segment.offset);
        }
    }

    pub(super) fn usage(&self) -> Usage {
        let blocks =
            |segment: &Segment| (segment.header_len + segment.len).next_multiple_of(BLOCK_BYTES);
        Usage { bytes: self.segments.iter().map(blocks).sum(), files: self.segments.len() as u64 }
    }

    pub(super) fn stored(&self) -> StoredLog {
        let ranges = union(self.segments.iter().map(|segment| segment.offset..segment.end()));
        StoredLog { header: self.header.clone(), ranges, end: self.end }
    }

    /// Stores the bytes of `text` that no file has yet.
    pub(super) fn write(&mut self, folder: &Path, offset: u64, text: &[u8]) -> io::Result<()> {
        let (mut at, end) = (offset, offset.saturating_add(text.len() as u64));
        while at < end {
            let index = self.segments.partition_point(|segment| segment.offset <= at);
            let before = index.checked_sub(1).map(|index| self.segments[index]);
            if let Some(before) = before.filter(|before| before.end() > at) {
                at = before.end();
                continue;
            }
            let next = self.segments.get(index).map_or(end, |next| next.offset);
            let stop = end.min(next).min((at + 1).next_multiple_of(SEGMENT_BYTES));
            let part = &text[length(offset..at)..length(offset..stop)];
            match before.filter(|before| before.end() == at && at % SEGMENT_BYTES != 0) {
                Some(before) => {
                    let file =
                        File::options().write(true).open(self.path(folder, before.offset))?;
                    writeback::append(&file, before.header_len + before.len, part)?;
                    self.segments[index - 1].len += stop - at;
                }
                None => self.segments.insert(index, self.create(folder, at, part)?),
            }
            at = stop;
        }
        self.trim(folder)
    }

    fn create(&self, folder: &Path, offset: u64, text: &[u8]) -> io::Result<Segment> {
        let header = codec::encode(HEADER_FORMAT, &self.header);
        let length = u16::try_from(header.len()).map_err(io::Error::other)?.to_le_bytes();
        let bytes = [&length[..], &crc32fast::hash(&header).to_le_bytes(), &header, text].concat();
        writeback::append(&File::create(self.path(folder, offset))?, 0, &bytes)?;
        Ok(Segment {
            offset,
            len: text.len() as u64,
            header_len: (bytes.len() - text.len()) as u64,
        })
    }

    /// Deletes the oldest files after the head, as long as the output has more than its limits.
    fn trim(&mut self, folder: &Path) -> io::Result<()> {
        loop {
            let head = self.segments.partition_point(|segment| segment.offset < HEAD_BYTES);
            let later_bytes: u64 =
                self.segments.iter().skip(head + 1).map(|segment| segment.len).sum();
            let index = match (later_bytes >= TAIL_BYTES, self.segments.len() > SEGMENTS_MAX) {
                (true, _) => head,
                (false, true) => head.min(SEGMENTS_MAX / 2),
                (false, false) => return Ok(()),
            };
            let removed = self.segments.remove(index);
            fs::remove_file(self.path(folder, removed.offset))?;
        }
    }

    /// Reads the stored parts of a range.
    pub(super) fn read(&self, folder: &Path, range: &Range<u64>) -> io::Result<Vec<LogFragment>> {
        let read = |segment: &Segment| {
            let part = range.start.max(segment.offset)..range.end.min(segment.end());
            let mut bytes = vec![0; length(part.clone())];
            let position = segment.header_len + part.start - segment.offset;
            File::open(self.path(folder, segment.offset))?.read_exact_at(&mut bytes, position)?;
            Ok(LogFragment { token: self.header.token, offset: part.start, bytes: bytes.into() })
        };
        let overlaps =
            |segment: &&Segment| segment.offset < range.end && range.start < segment.end();
        self.segments.iter().filter(overlaps).map(read).collect()
    }

    pub(super) fn delete(self, folder: &Path) -> io::Result<()> {
        self.segments
            .iter()
            .try_for_each(|segment| fs::remove_file(self.path(folder, segment.offset)))
    }

    fn path(&self, folder: &Path, offset: u64) -> PathBuf {
        folder.join(format!("{}-{offset}", self.header.token.0))
    }
}

fn length(range: Range<u64>) -> usize {
    usize::try_from(range.end.saturating_sub(range.start)).expect("it is part of a text or a file")
}
