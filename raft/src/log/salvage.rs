//! Finds the valid entries of a log that may be damaged, without changing a file. Only one segment at a time is in memory.

use std::{
    fs,
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;

use super::{
    end::EndFile,
    entry_index::EntryLocation,
    format::{self, RECORD_OVERHEAD, RECORD_PREFIX, RecordPosition, RecordTag, SegmentHeader},
    handle::StoredEntry,
    recovery::segment_path,
};
use crate::{disk::ReadOnlyDisk, salvage::files_in};

/// Fewer bytes can't hold both a truncation and an entry.
const REPLACEMENT_BYTES_MIN: u64 = 3 * RECORD_OVERHEAD as u64;

/// The valid entries of a log that no later record has truncated. Some indexes may be missing.
#[derive(Debug)]
pub(crate) struct SalvagedLog {
    dir: PathBuf,
    /// The lowest index that is of interest.
    from: u64,
    /// In ascending order of their indexes.
    entries: Vec<FoundEntry>,
    /// The index after the last entry that the log is known to have had.
    pub(crate) next: u64,
    /// The number of unreadable bytes so far. A missing segment counts as [`REPLACEMENT_BYTES_MIN`].
    lost_bytes: u64,
    /// The end of the last valid record.
    end: Option<RecordPosition>,
    /// The segment that was read last.
    open: Option<(u32, fs::File)>,
    /// The damage that was found, for people.
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug, Clone, Copy)]
struct FoundEntry {
    index: u64,
    location: EntryLocation,
    /// The number of unreadable bytes before the entry.
    lost_bytes: u64,
}

impl SalvagedLog {
    /// Finds the entries from index `from` on. Purged entries count too, as long as their segment exists.
    pub(crate) fn scan(dir: &Path, from: u64) -> io::Result<Self> {
        let (entries, next, lost_bytes, end, open, warnings) = Default::default();
        let mut log =
            Self { dir: dir.to_owned(), from, entries, next, lost_bytes, end, open, warnings };
        for (sequence, path) in files_in::<u32>(dir, ".log")? {
            let mut bytes = Vec::new();
            if let Err(error) =
                fs::File::open(&path).and_then(|mut file| file.read_to_end(&mut bytes))
            {
                if error.kind() == io::ErrorKind::PermissionDenied {
                    return Err(error);
                }
                log.warn(
                    sequence,
                    &format!("cannot be read from byte {} on: {error}", bytes.len()),
                );
            }
            log.scan_segment(sequence, &bytes);
        }
        match (log.end, EndFile::read(&ReadOnlyDisk, dir)) {
            (None, _) => log.warnings.push(format!("{} has no log segments", dir.display())),
            (Some(end), Some(synced)) if end < synced => log.warnings.push(format!(
                "the log ends at byte {} of segment {}, but was synced up to byte {} of segment {}: the latest changes are lost",
                end.offset, end.segment, synced.offset, synced.segment
            )),
            _ => {}
        }
        Ok(log)
    }

    /// Returns the entry with this index, if it was found.
    pub(crate) fn read(&mut self, index: u64) -> io::Result<Option<StoredEntry>> {
        let Some(FoundEntry { location, .. }) = self.find(index) else { return Ok(None) };
        let (segment, offset) = (location.segment, u64::from(location.offset));
        let file = match &mut self.open {
            Some((open, file)) if *open == segment => file,
            open => {
                &mut open.insert((segment, fs::File::open(segment_path(&self.dir, segment))?)).1
            }
        };
        let mut bytes = vec![0; RECORD_OVERHEAD + location.body_len as usize];
        file.read_exact_at(&mut bytes, offset)?;
        let is_valid = format::decode(&bytes, RecordPosition { segment, offset }).is_some();
        Ok(is_valid
            .then(|| StoredEntry { index, bytes: Bytes::from(bytes).slice(RECORD_OVERHEAD..) }))
    }

    /// Returns whether the damage between this entry and the one before it is large enough to hide that the earlier entry was
    /// replaced.
    pub(crate) fn follows_damage(&self, index: u64) -> bool {
        let pair = index.checked_sub(1).and_then(|before| self.find(before)).zip(self.find(index));
        pair.is_some_and(|(before, found_entry)| {
            found_entry.lost_bytes - before.lost_bytes >= REPLACEMENT_BYTES_MIN
        })
    }

    fn find(&self, index: u64) -> Option<FoundEntry> {
        let found = self.entries.binary_search_by_key(&index, |entry| entry.index);
        found.ok().map(|position| self.entries[position])
    }

    fn scan_segment(&mut self, segment: u32, bytes: &[u8]) {
        let header = SegmentHeader::decode(bytes).filter(|(header, _)| header.segment == segment);
        self.check_previous(segment, header.as_ref().map(|(header, _)| header.previous_end));
        let mut offset = 0;
        if let Some((header, size)) = header {
            self.truncate(header.state.extent.next);
            self.next = header.state.extent.next;
            offset = size;
        }
        // Zeros are written ahead of the records.
        let written = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let position = |offset: usize| RecordPosition { segment, offset: offset as u64 };
        let record_at = |offset: usize| format::decode(bytes.get(offset..)?, position(offset));
        let mut first_damage = (offset == 0).then_some(0);
        while offset < written {
            let Some(record) = record_at(offset) else {
                first_damage.get_or_insert(offset);
                let mut candidates = candidates_after(bytes, offset, written);
                let Some(next) = candidates.find(|candidate| record_at(*candidate).is_some())
                else {
                    break;
                };
                self.lost_bytes += (next - offset) as u64;
                offset = next;
                continue;
            };
            match record.tag {
                RecordTag::Append => {
                    self.append(
                        record.index,
                        EntryLocation::new(position(offset), record.body.len()),
                    );
                }
                RecordTag::TruncateFrom => self.truncate(record.index),
                RecordTag::Purge => self.next = self.next.max(record.index.saturating_add(1)),
                RecordTag::Vote | RecordTag::Committed | RecordTag::Mark => {}
            }
            offset += record.size();
        }
        if let Some(damage) = first_damage {
            self.warn(segment, &format!("is damaged or incomplete at byte {damage}"));
        }
        self.end = Some(position(offset));
    }

    /// Checks that nothing is missing before this segment. Its header, if valid, says where the previous segment ends.
    fn check_previous(&mut self, segment: u32, previous_end: Option<u64>) {
        let Some(end) = self.end else { return };
        if segment - end.segment > 1 {
            self.lost_bytes += REPLACEMENT_BYTES_MIN;
            self.warn(end.segment + 1, "is missing");
        } else if let Some(expected) = previous_end.filter(|expected| *expected > end.offset) {
            self.lost_bytes += expected - end.offset;
            self.warn(end.segment, &format!("has lost bytes {} to {expected}", end.offset));
        }
    }

    fn append(&mut self, index: u64, location: EntryLocation) {
        // The record of a truncation may be lost.
        self.truncate(index);
        self.next = index.saturating_add(1);
        if index >= self.from {
            self.entries.push(FoundEntry { index, location, lost_bytes: self.lost_bytes });
        }
    }

    fn truncate(&mut self, from: u64) {
        self.entries.truncate(self.entries.partition_point(|entry| entry.index < from));
        self.next = self.next.min(from);
    }

    fn warn(&mut self, segment: u32, what: &str) {
        self.warnings.push(format!("{} {what}", segment_path(&self.dir, segment).display()));
    }
}

/// Returns the offsets below `end` at which the next record may start after an invalid one: first the offset that its length
/// gives, then all offsets with a plausible tag. A checksum covers the record's position, so only a real record passes there.
fn candidates_after(bytes: &[u8], invalid: usize, end: usize) -> impl Iterator<Item = usize> {
    let length = bytes[invalid..].first_chunk().map(|length| u32::from_le_bytes(*length) as usize);
    let tags = RecordTag::Vote as u8..=RecordTag::Mark as u8;
    let has_tag = move |offset: &usize| {
        bytes.get(offset + RECORD_PREFIX).is_some_and(|byte| tags.contains(byte))
    };
    let by_length = length.map(|length| length.saturating_add(invalid + RECORD_PREFIX));
    by_length.into_iter().chain((invalid + 1..end).filter(has_tag))
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Record, format::LogStateCheckpoint},
        *,
    };

    fn entry(index: u64, text: &str) -> Record {
        Record::Append(StoredEntry { index, bytes: text.repeat(40).into() })
    }

    /// Scans a segment with these records, after zeroing the records at the `damaged` positions.
    fn scanned(records: &[Record], damaged: &[usize]) -> (SalvagedLog, String) {
        let state = LogStateCheckpoint::default();
        let mut bytes = SegmentHeader { segment: 1, previous_end: 0, base: 0, state }.encode();
        for (number, record) in records.iter().enumerate() {
            let start = bytes.len();
            format::encode(record, RecordPosition { segment: 1, offset: start as u64 }, &mut bytes);
            if damaged.contains(&number) {
                bytes[start..].fill(0);
            }
        }
        bytes.extend([0; 100]);
        let dir = tempfile::tempdir().unwrap();
        fs::write(segment_path(dir.path(), 1), bytes).unwrap();
        let mut log = SalvagedLog::scan(dir.path(), 0).unwrap();
        let letter = |index| {
            log.read(index).unwrap().map_or('-', |stored_entry| char::from(stored_entry.bytes[0]))
        };
        let characters = (0..4).map(letter).collect();
        (log, characters)
    }

    #[test]
    fn truncated_entries_stay_truncated_whichever_record_is_lost() {
        let records = [
            entry(0, "a"),
            entry(1, "b"),
            entry(2, "c"),
            entry(3, "d"),
            Record::TruncateFrom(1),
            entry(1, "X"),
            entry(2, "Y"),
        ];
        let (log, characters) = scanned(&records, &[]);
        assert_eq!((characters.as_str(), log.next, log.warnings.len()), ("aXY-", 3, 0));
        let (log, characters) = scanned(&records, &[4]);
        assert_eq!((characters.as_str(), log.warnings.len()), ("aXY-", 1));
        assert!(!log.follows_damage(1) && !log.follows_damage(2));
        assert_eq!(scanned(&records, &[5]).1, "a-Y-");
        assert_eq!(scanned(&records[..5], &[]).1, "a---");
        // Y doesn't continue b, and only the damage shows that.
        let (log, characters) = scanned(&records, &[4, 5]);
        assert_eq!((characters.as_str(), log.follows_damage(2)), ("abY-", true));
    }
}
