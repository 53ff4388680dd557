//! The in-memory index of where each written entry is on disk.

use std::{collections::VecDeque, io, ops::Range};

use bytes::Bytes;

use super::{
    format::{self, RECORD_OVERHEAD, RecordPosition, RecordTag},
    handle::StoredEntry,
};
use crate::{File, disk::read_exact_at};

/// An open segment file.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) sequence: u32,
    /// The total size of all previous segments, bytes.
    pub(super) base: u64,
    pub(super) file: Box<dyn File>,
}

impl Segment {
    /// Reads the entry with this index at `location`.
    ///
    /// # Errors
    /// `InvalidData` if there is no valid entry with this index, and the disk's own errors.
    pub(super) fn read_entry(
        &self,
        location: EntryLocation,
        index: u64,
    ) -> io::Result<StoredEntry> {
        let offset = u64::from(location.offset);
        let mut bytes = vec![0; RECORD_OVERHEAD + location.body_len as usize];
        read_exact_at(self.file.as_ref(), &mut bytes, offset)?;
        let position = RecordPosition { segment: self.sequence, offset };
        match format::decode(&bytes, position) {
            Some(parsed) if parsed.tag == RecordTag::Append && parsed.index == index => {
                let body = RECORD_OVERHEAD..;
                Ok(StoredEntry { index, bytes: Bytes::from(bytes).slice(body) })
            }
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("log entry {index} is damaged (segment {}, byte {offset})", self.sequence),
            )),
        }
    }
}

/// The position of an entry. It takes 12 bytes of memory for each entry in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryLocation {
    pub(super) segment: u32,
    pub(super) offset: u32,
    pub(super) body_len: u32,
}

impl EntryLocation {
    pub(super) fn new(position: RecordPosition, body_len: usize) -> Self {
        let fits = "a segment has at most 1 GiB and one record, a record at most RECORD_BYTES_MAX";
        Self {
            segment: position.segment,
            offset: u32::try_from(position.offset).expect(fits),
            body_len: u32::try_from(body_len).expect(fits),
        }
    }
}

/// The positions of consecutive entries.
#[derive(Debug, Default)]
pub(super) struct EntryIndex {
    first: u64,
    locations: VecDeque<EntryLocation>,
}

/// A change to [`EntryIndex`] that has been written.
pub(super) enum IndexUpdate {
    Insert(u64, EntryLocation),
    TruncateFrom(u64),
    Purge(u64),
}

impl EntryIndex {
    pub(super) fn apply(&mut self, change: &IndexUpdate) {
        match *change {
            IndexUpdate::Insert(index, location) => {
                if self.locations.is_empty() {
                    self.first = index;
                }
                self.locations.push_back(location);
            }
            IndexUpdate::TruncateFrom(index) => {
                let kept = usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX);
                self.locations.truncate(kept);
            }
            IndexUpdate::Purge(upto) => {
                while self.first <= upto && self.locations.pop_front().is_some() {
                    self.first += 1;
                }
            }
        }
    }

    pub(super) fn get(&self, index: u64) -> Option<EntryLocation> {
        let position = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.locations.get(position).copied()
    }

    /// Returns the range of indexes, or `None` if there are no entries.
    pub(super) fn range(&self) -> Option<Range<u64>> {
        let range = self.first..self.first + self.locations.len() as u64;
        (!range.is_empty()).then_some(range)
    }

    /// Returns the index of the last entry in an earlier segment than this one.
    pub(super) fn last_before(&self, segment: u32) -> Option<u64> {
        let count = self.locations.partition_point(|location| location.segment < segment);
        count.checked_sub(1).map(|position| self.first + position as u64)
    }

    /// Returns the oldest segment that still has a needed entry. The first entry is in the oldest
    /// segment, because entries are always appended after all earlier ones.
    pub(super) fn oldest_segment(&self) -> Option<u32> {
        self.locations.front().map(|location| location.segment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(segment: u32) -> EntryLocation {
        EntryLocation { segment, offset: 0, body_len: 0 }
    }

    #[test]
    fn a_truncated_and_rewritten_index_has_its_latest_location() {
        let mut entry_index = EntryIndex::default();
        for index in 5..10 {
            entry_index.apply(&IndexUpdate::Insert(index, location(1)));
        }
        entry_index.apply(&IndexUpdate::TruncateFrom(7));
        entry_index.apply(&IndexUpdate::Insert(7, location(2)));
        assert_eq!(entry_index.get(6), Some(location(1)));
        assert_eq!(entry_index.get(7), Some(location(2)));
        assert_eq!(entry_index.range(), Some(5..8));
        assert_eq!([entry_index.get(4), entry_index.get(8)], [None, None]);
    }

    #[test]
    fn a_purge_frees_the_segments_before_the_first_entry_left() {
        let mut entry_index = EntryIndex::default();
        for (index, segment) in [(0, 1), (1, 1), (2, 2), (3, 4)] {
            entry_index.apply(&IndexUpdate::Insert(index, location(segment)));
        }
        entry_index.apply(&IndexUpdate::Purge(1));
        assert_eq!(entry_index.oldest_segment(), Some(2));
        entry_index.apply(&IndexUpdate::Purge(99));
        assert_eq!((entry_index.oldest_segment(), entry_index.range()), (None, None));
        entry_index.apply(&IndexUpdate::Insert(100, location(4)));
        assert_eq!(entry_index.range(), Some(100..101));
    }
}
