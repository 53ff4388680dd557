//! Reads the segments at the start, to find out what the log contains and whether the disk has lost
//! anything. The module's documentation explains the rule. Nothing is changed on disk before every
//! segment has passed the check. Only one segment at a time is in memory.
//!
//! A directory that was copied twice, without deleting, also has segments that the log had freed in between. They end in a gap, or
//! in a segment that was copied before it was complete. They are ignored if the segments after them are a complete log, and
//! `log-end` doesn't point into them.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    end::EndFile,
    entry_index::{EntryIndex, EntryLocation, IndexUpdate, Segment},
    format::{self, LogStateCheckpoint, ParsedRecord, RecordPosition, RecordTag, SegmentHeader},
    handle::io_error,
};
use crate::{Disk, File, OpenError, disk::read_exact_at};

/// An open log, ready for writing.
#[derive(Debug)]
pub(super) struct OpenedLog {
    pub(super) state: LogStateCheckpoint,
    pub(super) entry_index: EntryIndex,
    /// The segments, oldest first. There is at least one, and new records go to the last.
    pub(super) segments: Vec<Arc<Segment>>,
    /// The start of the records in the last segment.
    pub(super) begin: u64,
    /// The end of the records in the last segment. Everything before it is durable.
    pub(super) end: u64,
    /// Whether there is a mark directly before `end`.
    pub(super) is_marked: bool,
}

/// A log that has passed the checks. None of its files was changed yet.
pub(crate) struct CheckedLog {
    files: Vec<SegmentFile>,
    /// A last segment whose creation was interrupted.
    torn: Option<PathBuf>,
    /// Old segments that the others don't continue, and don't need.
    obsolete: Vec<PathBuf>,
    replayed: Option<ReplayState>,
    /// Whether there are segments, but no valid `log-end` to show that their tail is complete.
    pub(crate) lacks_end_file: bool,
}

impl CheckedLog {
    /// The index of the last purged entry.
    pub(crate) fn purged(&self) -> Option<u64> {
        self.replayed.as_ref()?.state.extent.purged
    }

    /// Removes obsolete segments and what a crash has left incomplete, or creates the log if there is none.
    pub(super) fn open(self, disk: &dyn Disk, dir: &Path) -> Result<OpenedLog, OpenError> {
        if let Some(torn) = self.torn {
            disk.remove(&torn).map_err(|source| cannot_open(dir, source))?;
        }
        let Some(replayed) = self.replayed else {
            return create(disk, dir).map_err(|source| cannot_open(dir, source));
        };
        // This comes first, because it makes the purge durable that the removal relies on.
        let opened = sync_recovered(disk, dir, self.files, replayed)?;
        for path in &self.obsolete {
            tracing::info!(path = %path.display(), "removing an obsolete log segment");
            let removed = disk.remove(path).and_then(|()| disk.sync_dir(dir));
            removed.map_err(|source| cannot_open(dir, source))?;
        }
        Ok(opened)
    }
}

fn cannot_open(dir: &Path, source: io::Error) -> OpenError {
    io_error(format!("cannot open the log in {}", dir.display()), source)
}

/// Reads and checks the log in `dir`. If it `must_exist`, its absence is [`OpenError::DataLost`].
pub(crate) fn check(
    disk: &dyn Disk,
    dir: &Path,
    must_exist: bool,
) -> Result<CheckedLog, OpenError> {
    let in_dir = |source| cannot_open(dir, source);
    disk.create_dir_all(dir).map_err(in_dir)?;
    let mut files = Vec::new();
    for path in disk.list(dir).map_err(in_dir)? {
        if let Some(sequence) = sequence_of(&path) {
            files.push(SegmentFile::open(disk, path, sequence)?);
        }
    }
    let torn = take_torn_creation(&mut files)?;
    let (replayed, last_gap) = replay(&files)?;
    let (skipped, gap_error) = last_gap.map_or((0, None), |gap| (gap.next, Some(gap.error)));
    let obsolete = files.drain(..skipped).map(|file| file.path).collect();
    let end = files
        .last()
        .zip(replayed.as_ref())
        .map(|(last, replay_state)| last.position(replay_state.end));
    let durable = EndFile::read(disk, dir);
    check_end(dir, end, durable, must_exist)?;
    // This comes second, because a lost tail may have held the purge that explains the missing entries.
    if let Some((replayed, oldest)) = replayed.as_ref().zip(files.first()) {
        // If `log-end` points before the gap, the later segments are the leftovers, from an earlier server.
        let ends_before_gap =
            durable.is_some_and(|record_position| record_position.segment < oldest.sequence);
        let complete = replayed.check_complete(oldest);
        if let Some(error) = gap_error.filter(|_| ends_before_gap || complete.is_err()) {
            return Err(error);
        }
        complete?;
    }
    let lacks_end_file = end.is_some() && durable.is_none();
    Ok(CheckedLog { files, torn, obsolete, replayed, lacks_end_file })
}

/// Fails if the log ends before the position that was `durable`. `end` is `None` if there is no segment.
fn check_end(
    dir: &Path,
    end: Option<RecordPosition>,
    durable: Option<RecordPosition>,
    must_exist: bool,
) -> Result<(), OpenError> {
    let path = |position: RecordPosition| segment_path(dir, position.segment).display().to_string();
    let reason = match (end, durable) {
        (None, None) if !must_exist => return Ok(()),
        (None, _) => format!("the files of its log are missing from {}", dir.display()),
        (Some(end), Some(durable)) if end.segment < durable.segment => {
            format!("{} is missing", path(durable))
        }
        (Some(end), Some(durable)) if end < durable => format!(
            "the valid records of {} end at byte {}, but {} bytes had been synced",
            path(end),
            end.offset,
            durable.offset
        ),
        (Some(_), _) => return Ok(()),
    };
    Err(OpenError::DataLost { dir: dir.parent().unwrap_or(dir).to_owned(), reason })
}

/// Returns the path of the segment with this number.
pub(super) fn segment_path(dir: &Path, sequence: u32) -> PathBuf {
    dir.join(format!("{sequence:010}.log"))
}

/// Creates a segment file that begins with `header`, makes it durable, and returns it with its
/// length.
pub(super) fn create_segment(
    disk: &dyn Disk,
    dir: &Path,
    header: &SegmentHeader,
) -> io::Result<(Segment, u64)> {
    let file = disk.open(&segment_path(dir, header.segment))?;
    let bytes = header.encode();
    file.set_len(0)?;
    file.write_at(&bytes, 0)?;
    file.sync_data()?;
    disk.sync_dir(dir)?;
    let segment = Segment { sequence: header.segment, base: header.base, file };
    Ok((segment, bytes.len() as u64))
}

fn create(disk: &dyn Disk, dir: &Path) -> io::Result<OpenedLog> {
    let state = LogStateCheckpoint::default();
    let header = SegmentHeader { segment: 1, previous_end: 0, base: 0, state: state.clone() };
    let (segment, end) = create_segment(disk, dir, &header)?;
    let segments = vec![Arc::new(segment)];
    Ok(OpenedLog {
        state,
        entry_index: EntryIndex::default(),
        segments,
        begin: end,
        end,
        is_marked: false,
    })
}

/// Returns the number of the segment at `path`, or `None` for another file.
pub(crate) fn sequence_of(path: &Path) -> Option<u32> {
    let name = path.file_name()?.to_str()?;
    let digits = name.strip_suffix(".log")?;
    let is_canonical = digits.len() == 10 && digits.bytes().all(|byte| byte.is_ascii_digit());
    if is_canonical { digits.parse().ok() } else { None }
}

/// The file of a segment.
struct SegmentFile {
    sequence: u32,
    path: PathBuf,
    file: Box<dyn File>,
    len: u32,
}

impl SegmentFile {
    fn open(disk: &dyn Disk, path: PathBuf, sequence: u32) -> Result<Self, OpenError> {
        let failed = |source| io_error(format!("cannot read {}", path.display()), source);
        let file = disk.open(&path).map_err(failed)?;
        let len = file.len().map_err(failed)?;
        let Ok(len) = u32::try_from(len) else {
            let reason = format!("{len} bytes are too many for a log segment");
            return Err(OpenError::Corrupt { file: path, offset: 0, reason });
        };
        Ok(Self { sequence, path, file, len })
    }

    fn read(&self) -> Result<SegmentBytes<'_>, OpenError> {
        let failed = |source| io_error(format!("cannot read {}", self.path.display()), source);
        let mut bytes = vec![0; self.len as usize];
        read_exact_at(self.file.as_ref(), &mut bytes, 0).map_err(failed)?;
        Ok(SegmentBytes { file: self, bytes })
    }

    fn corrupt(&self, offset: usize, reason: impl Into<String>) -> OpenError {
        OpenError::Corrupt {
            file: self.path.clone(),
            offset: offset as u64,
            reason: format!(
                "{}; the disk lost or changed data that it had acknowledged",
                reason.into()
            ),
        }
    }

    fn position(&self, offset: usize) -> RecordPosition {
        RecordPosition { segment: self.sequence, offset: offset as u64 }
    }
}

/// The bytes of a segment, as read from disk.
struct SegmentBytes<'a> {
    file: &'a SegmentFile,
    bytes: Vec<u8>,
}

impl SegmentBytes<'_> {
    fn header(&self) -> Option<(SegmentHeader, usize)> {
        SegmentHeader::decode(&self.bytes)
            .filter(|(header, _)| header.segment == self.file.sequence)
    }

    fn record(&self, offset: usize) -> Option<ParsedRecord<'_>> {
        format::decode(self.bytes.get(offset..)?, self.file.position(offset))
    }

    /// Fails if the bytes from `bad` on had been durable.
    fn check_never_durable(&self, bad: usize, what: &str) -> Result<(), OpenError> {
        match proof_of_durability(&self.bytes, self.file.sequence, bad) {
            Some(mark) => Err(self.file.corrupt(
                bad,
                format!(
                    "the {what} here is damaged: a later mark, at byte {mark}, shows that it was complete"
                ),
            )),
            None => Ok(()),
        }
    }
}

/// Returns the position of a valid mark in a segment after `bad` that proves that byte `bad` had been durable.
fn proof_of_durability(bytes: &[u8], segment: u32, bad: usize) -> Option<usize> {
    let proves = |offset: &usize| {
        let position = RecordPosition { segment, offset: *offset as u64 };
        format::looks_like_mark(&bytes[*offset..])
            && format::decode(&bytes[*offset..], position)
                .is_some_and(|mark| mark.index > bad as u64)
    };
    (bad..bytes.len()).find(proves)
}

/// Returns whether the log would notice that the disk changed this byte of a segment. Damage to the last batch looks like an
/// interrupted write.
#[cfg(feature = "faults")]
pub fn notices_damage(segment: &Path, bytes: &[u8], offset: usize) -> bool {
    sequence_of(segment)
        .is_some_and(|sequence| proof_of_durability(bytes, sequence, offset).is_some())
}

/// Removes the last segment from the list if it has no header and none of it was durable, because the
/// power failed while it was being created. Returns its path, so that the caller can delete it.
fn take_torn_creation(files: &mut Vec<SegmentFile>) -> Result<Option<PathBuf>, OpenError> {
    let Some(last) = files.last() else { return Ok(None) };
    let held = last.read()?;
    if held.header().is_some() {
        return Ok(None);
    }
    if let Some(version) = format::unknown_version(&held.bytes) {
        let reason = format!("this program doesn't support format version {version}");
        return Err(OpenError::Corrupt { file: last.path.clone(), offset: 8, reason });
    }
    held.check_never_durable(0, "segment header")?;
    if last.sequence > 1 && !files.iter().any(|before| before.sequence == last.sequence - 1) {
        return Err(last.corrupt(0, "the header is damaged, and the segment before it is missing"));
    }
    Ok(files.pop().map(|torn| torn.path))
}

/// The combined content of the segments.
struct ReplayState {
    state: LogStateCheckpoint,
    entry_index: EntryIndex,
    bases: Vec<u64>,
    begin: usize,
    end: usize,
    is_marked: bool,
    /// The offset up to which marks prove that the last segment was durable.
    durable: usize,
    /// The bytes between `durable` and `end`.
    unproven: Vec<u8>,
}

/// A place where a segment doesn't continue the one before it.
struct Gap {
    /// The position in the list of the first segment after the gap.
    next: usize,
    /// The reason to refuse the log if it needs the segments before the gap.
    error: OpenError,
}

/// Returns the content of the segments after the last gap, and that gap.
fn replay(files: &[SegmentFile]) -> Result<(Option<ReplayState>, Option<Gap>), OpenError> {
    let (mut replayed, mut gap) = (None::<ReplayState>, None);
    for (position, file) in files.iter().enumerate() {
        let (held, is_last) = (file.read()?, position + 1 == files.len());
        let Some((header, start)) = held.header() else {
            let error = file.corrupt(0, "the segment's header is damaged");
            if is_last {
                return Err(error);
            }
            (replayed, gap) = (None, Some(Gap { next: position + 1, error }));
            continue;
        };
        let mut current = match replayed
            .map(|replay_state| replay_state.begin_segment(&files[position - 1], file, &header))
        {
            None => ReplayState::new(&header),
            Some(Ok(continued)) => continued,
            Some(Err(error)) => {
                gap = Some(Gap { next: position, error });
                ReplayState::new(&header)
            }
        };
        current.read_records(&held, start)?;
        if is_last {
            held.check_never_durable(current.end, "record")?;
            current.unproven = held.bytes[current.durable..current.end].to_vec();
        }
        replayed = Some(current);
    }
    Ok((replayed, gap))
}

impl ReplayState {
    fn new(header: &SegmentHeader) -> Self {
        let state = header.state.clone();
        let bases = vec![header.base];
        Self {
            state,
            entry_index: EntryIndex::default(),
            bases,
            begin: 0,
            end: 0,
            is_marked: false,
            durable: 0,
            unproven: Vec::new(),
        }
    }

    /// Continues with the next segment, `file`. Its existence proves that the previous segment was
    /// durable to its end.
    fn begin_segment(
        mut self,
        previous: &SegmentFile,
        file: &SegmentFile,
        header: &SegmentHeader,
    ) -> Result<Self, OpenError> {
        if previous.sequence + 1 != file.sequence {
            return Err(file.corrupt(0, "the log segment before this one is missing"));
        }
        if self.end as u64 != header.previous_end {
            return Err(previous.corrupt(
                self.end,
                format!(
                    "the records are damaged from here on, but the next segment says that they end at byte {}",
                    header.previous_end
                ),
            ));
        }
        if self.state != header.state {
            return Err(
                file.corrupt(0, "the header doesn't continue where the previous segment ends")
            );
        }
        self.bases.push(header.base);
        Ok(self)
    }

    fn read_records(&mut self, held: &SegmentBytes<'_>, start: usize) -> Result<(), OpenError> {
        let file = held.file;
        self.begin = start;
        self.end = start;
        self.is_marked = false;
        self.durable = 0;
        while let Some(parsed) = held.record(self.end) {
            if let Some(record) = parsed.to_record() {
                let wrong = |reason| file.corrupt(self.end, reason);
                self.state.apply(&record).map_err(wrong)?;
                if let Some(change) = index_update_of(&parsed, file.position(self.end)) {
                    self.entry_index.apply(&change);
                }
            }
            self.is_marked = parsed.tag == RecordTag::Mark;
            if self.is_marked {
                self.durable =
                    usize::try_from(parsed.index).map_or(self.end, |to| to.min(self.end));
            }
            self.end += parsed.size();
        }
        Ok(())
    }

    /// Checks that every entry that the log should have is in one of the segments.
    fn check_complete(&self, oldest: &SegmentFile) -> Result<(), OpenError> {
        let extent = self.state.extent;
        let held = self.entry_index.range().unwrap_or(extent.next..extent.next);
        if held == (extent.first..extent.next) {
            return Ok(());
        }
        let missing = format!("entries {}..{} are missing", extent.first, held.start);
        Err(oldest.corrupt(0, missing))
    }
}

/// Returns how a record changes the table of positions.
pub(super) fn index_update_of(
    parsed: &ParsedRecord<'_>,
    position: RecordPosition,
) -> Option<IndexUpdate> {
    match parsed.tag {
        RecordTag::Append => {
            Some(IndexUpdate::Insert(parsed.index, EntryLocation::new(position, parsed.body.len())))
        }
        RecordTag::TruncateFrom => Some(IndexUpdate::TruncateFrom(parsed.index)),
        RecordTag::Purge => Some(IndexUpdate::Purge(parsed.index)),
        RecordTag::Vote | RecordTag::Committed | RecordTag::Mark => None,
    }
}

/// Makes the recovered data durable. After `kill -9`, it may so far have been only in the kernel's memory. After a
/// failed fsync, the kernel may even consider it written, and another fsync would do nothing. So all data that isn't
/// covered by a mark is written again, unchanged.
fn sync_recovered(
    disk: &dyn Disk,
    dir: &Path,
    files: Vec<SegmentFile>,
    replayed: ReplayState,
) -> Result<OpenedLog, OpenError> {
    let end = replayed.end as u64;
    if let Some(last) = files.last() {
        let failed = |source| io_error(format!("cannot settle {}", last.path.display()), source);
        if u64::from(last.len) != end {
            last.file.set_len(end).map_err(failed)?;
        }
        last.file.write_at(&replayed.unproven, replayed.durable as u64).map_err(failed)?;
        last.file.sync_data().map_err(failed)?;
        disk.sync_dir(dir).map_err(failed)?;
    }
    let segments = files.into_iter().zip(replayed.bases);
    let segments = segments
        .map(|(file, base)| Arc::new(Segment { sequence: file.sequence, base, file: file.file }))
        .collect();
    let ReplayState { state, entry_index, is_marked, .. } = replayed;
    let begin = replayed.begin as u64;
    Ok(OpenedLog { state, entry_index, segments, begin, end, is_marked })
}
