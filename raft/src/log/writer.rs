//! The log's only writer. It takes all queued writes, writes them, syncs once, and calls the
//! callbacks.

use std::{
    collections::VecDeque,
    io, mem,
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

use super::{
    entry_index::{EntryLocation, IndexUpdate, Segment},
    format::{self, LogStateCheckpoint, RecordPosition, SegmentHeader},
    handle::{LogOptions, Record},
    recovery::{OpenedLog, create_segment, segment_path},
    shared::{QueuedWrite, Shared, WriteCallback},
};
use crate::Disk;

/// Zeros that are written ahead of the records. If an fsync doesn't change the file's size, the
/// file system doesn't have to journal it (measured with 16 entries a batch: 110 µs instead of 235
/// µs).
static ZEROS: [u8; 256 << 10] = [0; 256 << 10];
/// A record of this size is written without a copy, and without zeros after it: the next large
/// record would overwrite them at once.
const LARGE_BYTES: u64 = 64 << 10;
/// Zeros are written again once this many bytes of small records have followed a large one.
const UNFILLED_BYTES: u64 = 16 << 10;
/// The greatest size of a segment, bytes.
pub(super) const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// Each segment takes a file descriptor. So on a disk whose free space is known, the segment size
/// doubles each time that this many segments have been added.
const SEGMENTS_PER_DOUBLING: usize = 16;

/// The owner of the files for writing.
pub(super) struct Writer {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The size of a segment in the options.
    min_segment_bytes: u64,
    /// The size of the current segment.
    segment_bytes: u64,
    shared: Arc<Shared>,
    segment: Arc<Segment>,
    /// The start of the segment's records.
    begin: u64,
    /// The position of the next record.
    end: u64,
    /// Everything before this offset is durable.
    synced: u64,
    /// Everything before this offset is marked as durable or is a mark itself.
    marked: u64,
    /// The next zeros are written when `end` passes this offset.
    filled: u64,
    /// The state after the last encoded record.
    state: LogStateCheckpoint,
    /// Encoded records that aren't written yet. They begin at `end`.
    buffer: Vec<u8>,
    /// The changes that the encoded records make to the entry index.
    index_updates: Vec<IndexUpdate>,
    /// Whether a purge was written, or a segment was ended on request, since the last time that
    /// segments were freed.
    may_free_segments: bool,
}

/// The results of a batch. The callbacks must be called outside all locks.
#[derive(Default)]
pub(super) struct WriteCompletions(VecDeque<(WriteCallback, io::Result<()>)>);

impl WriteCompletions {
    pub(super) fn run_callbacks(mut self) {
        self.complete_all();
    }

    fn complete_all(&mut self) {
        while let Some((durable, result)) = self.0.pop_front() {
            durable(result);
        }
    }

    fn add(&mut self, batch: Vec<QueuedWrite>, error: Option<&io::Error>) {
        for QueuedWrite { durable, .. } in batch {
            let result = match error {
                Some(error) => Err(io::Error::new(error.kind(), error.to_string())),
                None => Ok(()),
            };
            self.0.push_back((durable, result));
        }
    }
}

/// Calls the remaining callbacks even if one of them panics.
impl Drop for WriteCompletions {
    fn drop(&mut self) {
        self.complete_all();
    }
}

impl Writer {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: LogOptions,
        opened: OpenedLog,
        shared: Arc<Shared>,
    ) -> Self {
        let end = opened.end;
        Self {
            disk,
            dir: dir.to_owned(),
            min_segment_bytes: options.segment_bytes,
            segment_bytes: options.segment_bytes,
            shared,
            segment: Arc::clone(opened.segments.last().expect("an open log has a segment")),
            begin: opened.begin,
            end,
            synced: end,
            marked: if opened.is_marked { end } else { 0 },
            filled: end,
            state: opened.state,
            buffer: Vec::new(),
            index_updates: Vec::new(),
            may_free_segments: true,
        }
    }

    /// Runs on the log's thread until the log is closed.
    pub(super) fn run(mut self) {
        let _guard = PoisonOnPanic(Arc::clone(&self.shared));
        self.run_or_poison(Self::mark);
        while let Some(batch) = self.shared.next_batch() {
            self.sync_batch(batch).run_callbacks();
            self.run_or_poison(Self::maintain_segments);
        }
        self.finish();
    }

    /// Writes all queued records. For logs without a separate thread.
    pub(super) fn write_queued(&mut self) -> WriteCompletions {
        let batch = self.shared.take_queue();
        let completions = self.sync_batch(batch);
        self.run_or_poison(Self::maintain_segments);
        completions
    }

    /// Marks and syncs everything that was written.
    pub(super) fn finish(&mut self) {
        self.run_or_poison(Self::mark);
        self.run_or_poison(Self::sync);
        self.run_or_poison(|writer| writer.shared.end_file.sync());
    }

    fn sync_batch(&mut self, batch: Vec<QueuedWrite>) -> WriteCompletions {
        let result = self.persist(&batch).map_err(|error| self.with_directory(&error));
        let mut completions = WriteCompletions::default();
        completions.add(batch, result.as_ref().err());
        if let Err(error) = result {
            completions.add(self.shared.poison(&error), Some(&error));
        }
        completions
    }

    /// Adds the log's directory to an error, because the operator must know which disk is full.
    fn with_directory(&self, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("cannot write to {}: {error}", self.dir.display()))
    }

    /// Does work that no caller waits for. A failure still poisons the log, because a disk that has
    /// failed one write must not be trusted with another.
    fn run_or_poison(&mut self, task: impl FnOnce(&mut Self) -> io::Result<()>) {
        if self.shared.is_poisoned() {
            return;
        }

        if let Err(error) = task(self) {
            let error = self.with_directory(&error);
            let mut completions = WriteCompletions::default();
            completions.add(self.shared.poison(&error), Some(&error));
            completions.run_callbacks();
        }
    }

    fn persist(&mut self, batch: &[QueuedWrite]) -> io::Result<()> {
        let mut batch_bytes = 0;
        let mut needs_fsync = false;
        for record in batch.iter().flat_map(|queued| &queued.records) {
            self.encode(record)?;
            batch_bytes += format::encoded_len(record) as u64;
            // A commit is only a hint, so it causes no fsync by itself.
            needs_fsync |= !matches!(record, Record::Committed(_));
        }

        if batch.iter().any(|queued| queued.ends_segment) {
            self.may_free_segments = true;
            if self.has_records() {
                self.roll()?;
            }
        }

        self.flush()?;
        let is_probe = batch.iter().any(|queued| queued.records.is_empty());
        if needs_fsync || (is_probe && self.synced < self.end) {
            self.sync()?;
        } else if is_probe {
            // A disk may skip the fsync of a file that hasn't changed, so probe it with a write to
            // `log-end`.
            self.record_end()?;
        }

        let log_end = self.segment.base + self.end;
        self.shared.record_written(&self.index_updates, batch.len() as u64, batch_bytes, log_end);
        self.index_updates.clear();
        Ok(())
    }

    fn encode(&mut self, record: &Record) -> io::Result<()> {
        let len = format::encoded_len(record) as u64;
        if self.next_offset() + len > self.segment_bytes && self.has_records() {
            self.roll()?;
        }

        self.state.apply(record).map_err(io::Error::other)?;
        let position = self.next_position();
        if len < LARGE_BYTES {
            format::encode(record, position, &mut self.buffer);
        } else {
            self.write_large(record, position)?;
        }

        // The entry index gets these changes once the whole batch is written.
        match record {
            Record::Append(entry) => {
                let location = EntryLocation::new(position, entry.bytes.len());
                self.index_updates.push(IndexUpdate::Insert(entry.index, location));
            }
            Record::TruncateFrom(index) => {
                self.index_updates.push(IndexUpdate::TruncateFrom(*index));
            }
            Record::Purge { upto, .. } => {
                self.index_updates.push(IndexUpdate::Purge(*upto));
                self.may_free_segments = true;
            }
            Record::Vote(_) | Record::Committed(_) => {}
        }
        Ok(())
    }

    /// Writes the buffer, and then this record.
    fn write_large(&mut self, record: &Record, position: RecordPosition) -> io::Result<()> {
        let body = format::encode_head(record, position, &mut self.buffer);
        let end = self.next_offset() + body.len() as u64;
        self.filled = self.filled.max(end + UNFILLED_BYTES);

        self.flush()?;
        self.segment.file.write_at(body, self.end)?;
        self.shared.count_written(body.len());
        self.end = end;
        Ok(())
    }

    fn has_records(&self) -> bool {
        self.next_offset() > self.begin
    }

    fn next_offset(&self) -> u64 {
        self.end + self.buffer.len() as u64
    }

    fn next_position(&self) -> RecordPosition {
        RecordPosition { segment: self.segment.sequence, offset: self.next_offset() }
    }

    /// Finishes this segment durably and starts the next.
    fn roll(&mut self) -> io::Result<()> {
        self.flush()?;
        self.sync()?;

        let sequence = self.segment.sequence.checked_add(1);
        let header = SegmentHeader {
            segment: sequence.ok_or_else(|| io::Error::other("no segment number is left"))?,
            previous_end: self.end,
            base: self.segment.base + self.end,
            state: self.state.clone(),
        };
        let (segment, begin) = create_segment(self.disk.as_ref(), &self.dir, &header)?;
        self.segment = Arc::new(segment);
        self.shared.add_segment(Arc::clone(&self.segment));

        if self.disk.space().is_some() {
            let doublings = (self.shared.segment_count() / SEGMENTS_PER_DOUBLING).min(30);
            self.segment_bytes = (self.min_segment_bytes << doublings).min(SEGMENT_BYTES_MAX);
        }

        self.begin = begin;
        self.end = begin;
        self.synced = begin;
        self.filled = begin;
        self.marked = 0;

        self.record_end()?;
        self.shared.end_file.sync()
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }

        self.segment.file.write_at(&self.buffer, self.end)?;
        self.shared.count_written(self.buffer.len());
        self.end = self.next_offset();
        self.buffer.clear();

        // Write zeros ahead, but not beyond the segment's size.
        if self.end > self.filled {
            let remaining = usize::try_from(self.segment_bytes.saturating_sub(self.end));
            let zeros = &ZEROS[..remaining.unwrap_or(usize::MAX).min(ZEROS.len())];
            self.segment.file.write_at(zeros, self.end)?;
            self.filled = self.end + zeros.len() as u64;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let began = Instant::now();
        let result = self.segment.file.sync_data();
        self.shared.count_sync(began.elapsed());
        result?;

        self.synced = self.end;
        self.record_end()
    }

    fn record_end(&self) -> io::Result<()> {
        let position = RecordPosition { segment: self.segment.sequence, offset: self.synced };
        self.shared.end_file.record(position)
    }

    fn maintain_segments(&mut self) -> io::Result<()> {
        self.mark()?;
        if !mem::take(&mut self.may_free_segments) {
            return Ok(());
        }

        self.free_segments()?;
        if self.should_end_early() {
            self.roll()?;
            self.free_segments()?;
        }
        Ok(())
    }

    /// Whether a purge has reached the current segment. The purged records can only be deleted once
    /// the segment has ended, and on a small disk that can't wait until the segment is full.
    fn should_end_early(&self) -> bool {
        let min_bytes = ZEROS.len() as u64;
        self.state.extent.purged.is_some()
            && self.end > min_bytes
            && self.shared.segment_count() == 1
            && self.disk.space().is_some_and(|space| space.free_bytes > 2 * min_bytes)
    }

    /// Records that the last fsync has succeeded. The mark itself becomes durable with the next
    /// fsync.
    fn mark(&mut self) -> io::Result<()> {
        if self.synced <= self.marked {
            return Ok(());
        }

        let position = self.next_position();
        format::encode_mark(self.synced, position, &mut self.buffer);
        self.flush()?;
        self.marked = self.end;
        Ok(())
    }

    /// Deletes the segments that are no longer needed. The purge that allows this is durable, and
    /// so is the header of the remaining segment. They are deleted one by one, oldest first, so
    /// that a crash leaves no gap.
    fn free_segments(&mut self) -> io::Result<()> {
        let (oldest, needed) = self.shared.oldest_segments();
        let current = self.segment.sequence;
        let first_kept = needed.unwrap_or(current).min(current);
        for sequence in oldest.unwrap_or(current)..first_kept {
            self.disk.remove(&segment_path(&self.dir, sequence))?;
            self.disk.sync_dir(&self.dir)?;
            self.shared.remove_segment(sequence);
        }
        Ok(())
    }
}

/// Reports an error to all callers when the log's thread panics in a callback, so that they don't
/// wait forever.
struct PoisonOnPanic(Arc<Shared>);

impl Drop for PoisonOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let error = io::Error::other("the log's thread panicked");
            let mut completions = WriteCompletions::default();
            completions.add(self.0.poison(&error), Some(&error));
            completions.run_callbacks();
        }
    }
}
