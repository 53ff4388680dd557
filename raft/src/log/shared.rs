//! The state that the log's handles and its writer share: the queue, the newest entries, and the
//! positions of the others.
//!
//! There are two views of the entries, because writing happens later than the call. `extent` and
//! `recent` are the callers' view. `entry_index` is the writer's view, and follows record by
//! record. An entry older than the recent ones has been written, and no queued record changes it,
//! so `entry_index` is correct for it.

use std::{
    collections::{BTreeMap, VecDeque},
    io, mem,
    ops::{Range, RangeInclusive},
    sync::{
        Arc, Condvar, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{
    end::EndFile,
    entry_index::{EntryIndex, EntryLocation, IndexUpdate, Segment},
    format::{self, RECORD_OVERHEAD},
    handle::{BACKLOG_BYTES_MAX, LogMetrics, RECORD_BYTES_MAX, Record, StoredEntry},
    index_range::IndexRange,
    recovery::OpenedLog,
};
use crate::{Histogram, StageProgress};

/// A callback that gets the result of a write, once.
pub(super) type WriteCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The buckets for the durations of fsyncs, ms.
const SYNC_BOUNDS_MS: [u64; 10] = [1, 3, 10, 30, 100, 300, 1_000, 3_000, 10_000, 30_000];

/// One call of `Log::write` that waits in the queue.
pub(super) struct QueuedWrite {
    /// Without records, the write is a probe: it syncs whatever isn't durable yet.
    pub(super) records: Vec<Record>,
    /// Whether the next segment begins after this write's batch.
    pub(super) ends_segment: bool,
    pub(super) durable: WriteCallback,
}

/// An entry in memory, and the number of the `write` call that added it.
struct CachedEntry {
    write_number: u64,
    entry: StoredEntry,
}

/// The shared state; see the module's documentation.
pub(super) struct Shared {
    pub(super) end_file: EndFile,
    state: Mutex<State>,
    wake: Condvar,
    cache_bytes: u64,
    /// Totals since the log was opened.
    syncs: Histogram,
    written_bytes: AtomicU64,
}

struct State {
    extent: IndexRange,
    recent: VecDeque<CachedEntry>,
    recent_bytes: u64,
    entry_index: EntryIndex,
    segments: BTreeMap<u32, Arc<Segment>>,
    /// The total number of bytes written in all segments.
    end: u64,
    queue: Vec<QueuedWrite>,
    backlog_bytes: u64,
    /// The number of accepted `write` calls.
    accepted_writes: u64,
    /// The number of accepted `write` calls that have been written.
    completed_writes: u64,
    /// How many times an fsync of `log-end` has begun or ended. It is odd during one.
    end_sync_events: u64,
    failure: Option<(io::ErrorKind, String)>,
    is_closing: bool,
}

/// An entry to read. It is located under the lock and read outside it.
pub(super) enum ReadSource {
    Memory(StoredEntry),
    Disk { segment: Arc<Segment>, location: EntryLocation, index: u64 },
}

impl ReadSource {
    pub(super) fn fetch(self) -> io::Result<StoredEntry> {
        match self {
            Self::Memory(entry) => Ok(entry),
            Self::Disk { segment, location, index } => segment.read_entry(location, index),
        }
    }
}

impl Shared {
    pub(super) fn new(opened: &mut OpenedLog, end_file: EndFile, cache_bytes: u64) -> Self {
        let segments: BTreeMap<u32, Arc<Segment>> =
            opened.segments.iter().map(|segment| (segment.sequence, Arc::clone(segment))).collect();
        let base = opened.segments.last().map_or(0, |segment| segment.base);
        let state = State {
            extent: opened.state.extent,
            recent: VecDeque::new(),
            recent_bytes: 0,
            entry_index: mem::take(&mut opened.entry_index),
            segments,
            end: base + opened.end,
            queue: Vec::new(),
            backlog_bytes: 0,
            accepted_writes: 0,
            completed_writes: 0,
            end_sync_events: 0,
            failure: None,
            is_closing: false,
        };

        Self {
            end_file,
            state: Mutex::new(state),
            wake: Condvar::new(),
            cache_bytes,
            syncs: Histogram::new(SYNC_BOUNDS_MS),
            written_bytes: AtomicU64::new(0),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }

    /// Queues a write, or returns the callback with the error.
    pub(super) fn enqueue(&self, write: QueuedWrite) -> Result<(), (io::Error, WriteCallback)> {
        let mut state = self.lock();
        if let Err(error) = state.accept(&write.records) {
            return Err((error, write.durable));
        }
        state.queue.push(write);
        self.wake.notify_one();
        Ok(())
    }

    /// Waits for queued writes. Returns `None` once the log is closing and the queue is empty.
    pub(super) fn next_batch(&self) -> Option<Vec<QueuedWrite>> {
        let mut state = self.lock();
        while state.queue.is_empty() {
            if state.is_closing {
                return None;
            }
            state = self.wake.wait(state).expect("nothing panics while it holds this lock");
        }
        Some(mem::take(&mut state.queue))
    }

    /// Removes and returns all queued writes.
    pub(super) fn take_queue(&self) -> Vec<QueuedWrite> {
        mem::take(&mut self.lock().queue)
    }

    pub(super) fn plan_read(
        &self,
        range: Range<u64>,
        max_bytes: u64,
    ) -> io::Result<Vec<ReadSource>> {
        let state = self.lock();
        state.check_usable()?;
        let range = range.start.max(state.extent.first)..range.end.min(state.extent.next);

        let mut sources = Vec::new();
        let mut bytes = 0;
        for index in range {
            let (source, size) = state.find(index)?;
            bytes += size;
            if bytes > max_bytes && !sources.is_empty() {
                break;
            }
            sources.push(source);
        }
        Ok(sources)
    }

    pub(super) fn last_index(&self) -> Option<u64> {
        self.lock().extent.last()
    }

    pub(super) fn is_in_memory(&self, index: u64) -> bool {
        let state = self.lock();
        index >= state.extent.next || state.recent(index).is_some()
    }

    pub(super) fn bytes_since(&self, index: u64) -> u64 {
        let state = self.lock();
        let from = index.saturating_add(1).max(state.extent.first);
        if from >= state.extent.next {
            return 0;
        }

        match state.entry_index.get(from).and_then(|location| state.position(location)) {
            Some(position) => state.end.saturating_sub(position) + state.backlog_bytes,
            None => state.recent_bytes_from(from),
        }
    }

    pub(super) fn first_index(&self) -> u64 {
        self.lock().extent.first
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        let state = self.lock();
        // A segment that was begun after a purge starts beyond the last written record.
        state.segments.values().next().map_or(0, |oldest| state.end.saturating_sub(oldest.base))
    }

    pub(super) fn segment_count(&self) -> usize {
        self.lock().segments.len()
    }

    pub(super) fn segments(&self) -> RangeInclusive<u32> {
        let state = self.lock();
        let oldest = state.segments.keys().next().copied().unwrap_or_default();
        let newest = state.segments.keys().next_back().copied().unwrap_or_default();
        oldest..=newest
    }

    pub(super) fn last_index_before(&self, segment: u32) -> Option<u64> {
        self.lock().entry_index.last_before(segment)
    }

    pub(super) fn synced_index(&self) -> u64 {
        let state = self.lock();
        let purged = state.extent.first.saturating_sub(1);
        state.entry_index.range().map_or(purged, |range| range.end - 1)
    }

    pub(super) fn sync_progress(&self) -> StageProgress {
        let state = self.lock();
        let is_waiting =
            state.accepted_writes > state.completed_writes || state.end_sync_events % 2 == 1;
        let waiting_bytes = if is_waiting { Some(state.backlog_bytes) } else { None };

        // Starting a segment and deleting segments take several fsyncs, which may all be slow. So
        // each of them counts as progress.
        let outer_segments = [state.segments.first_key_value(), state.segments.last_key_value()];
        let segment_steps: u64 =
            outer_segments.into_iter().flatten().map(|(sequence, _)| u64::from(*sequence)).sum();
        let steps = state.completed_writes
            + state.end_sync_events
            + segment_steps
            + self.syncs.timings().count();
        let done = steps + self.written_bytes.load(Ordering::Relaxed);
        StageProgress { waiting_bytes, done }
    }

    /// Syncs `log-end`, on another thread than the writer's.
    pub(super) fn sync_end(&self) -> io::Result<()> {
        self.lock().end_sync_events += 1;
        let result = self.end_file.sync();
        self.lock().end_sync_events += 1;
        result
    }

    pub(super) fn metrics(&self) -> LogMetrics {
        LogMetrics {
            syncs: self.syncs.timings(),
            written_bytes: self.written_bytes.load(Ordering::Relaxed),
        }
    }

    pub(super) fn count_sync(&self, duration: Duration) {
        self.syncs.record(duration);
    }

    pub(super) fn count_written(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn is_poisoned(&self) -> bool {
        self.lock().failure.is_some()
    }

    pub(super) fn begin_closing(&self) {
        self.lock().is_closing = true;
        self.wake.notify_one();
    }

    /// Returns the error that poisoned the log, if there is one.
    pub(super) fn outcome(&self) -> io::Result<()> {
        self.lock().check_healthy()
    }

    /// Makes every later call fail, and returns the queued writes, whose callbacks must still be
    /// called.
    pub(super) fn poison(&self, error: &io::Error) -> Vec<QueuedWrite> {
        let mut state = self.lock();
        state.fail(error.kind(), error.to_string());
        mem::take(&mut state.queue)
    }

    pub(super) fn add_segment(&self, segment: Arc<Segment>) {
        self.lock().segments.insert(segment.sequence, segment);
    }

    pub(super) fn remove_segment(&self, sequence: u32) {
        let segment = self.lock().segments.remove(&sequence);
        // Closing a deleted file can be slow, and Raft's threads need the lock meanwhile.
        drop(segment);
    }

    /// Returns the segments that the writer won't delete before the next purge or roll.
    pub(super) fn needed_segments(&self) -> RangeInclusive<u32> {
        let state = self.lock();
        let newest = state.segments.keys().next_back().copied().unwrap_or_default();
        state.entry_index.oldest_segment().unwrap_or(newest)..=newest
    }

    /// Returns the oldest open segment, and the oldest segment that still has a needed entry.
    pub(super) fn oldest_segments(&self) -> (Option<u32>, Option<u32>) {
        let state = self.lock();
        (state.segments.keys().next().copied(), state.entry_index.oldest_segment())
    }

    /// Records that `writes` calls with `bytes` bytes in total have been written, with the changes
    /// in `index_updates`.
    pub(super) fn record_written(
        &self,
        index_updates: &[IndexUpdate],
        writes: u64,
        bytes: u64,
        end: u64,
    ) {
        let mut state = self.lock();
        for update in index_updates {
            state.entry_index.apply(update);
        }
        state.completed_writes += writes;
        state.backlog_bytes -= bytes;
        state.end = end;
        state.evict(self.cache_bytes);
    }
}

impl State {
    /// Checks the records and applies them to the callers' view. After an error nothing has
    /// changed, except that a full backlog poisons the log.
    fn accept(&mut self, records: &[Record]) -> io::Result<()> {
        self.check_usable()?;

        // Check the records against a copy of the extent, so that an error changes nothing.
        let mut extent = self.extent;
        let mut bytes = 0;
        for record in records {
            let size = format::encoded_len(record);
            if size > RECORD_OVERHEAD + RECORD_BYTES_MAX {
                return Err(invalid(format!("a record of {size} bytes is too large for the log")));
            }
            extent.apply(record).map_err(invalid)?;
            bytes += size as u64;
        }

        if self.backlog_bytes > 0 && self.backlog_bytes + bytes > BACKLOG_BYTES_MAX {
            let reason = format!("the disk is {} bytes behind", self.backlog_bytes);
            self.fail(io::ErrorKind::TimedOut, reason);
            return self.check_healthy();
        }

        self.extent = extent;
        self.backlog_bytes += bytes;
        self.accepted_writes += 1;
        for record in records {
            self.update_cache(record);
        }
        Ok(())
    }

    fn update_cache(&mut self, record: &Record) {
        match record {
            Record::Vote(_) | Record::Committed(_) => {}
            Record::Append(entry) => {
                self.recent_bytes += size_in_memory(entry);
                self.recent.push_back(CachedEntry {
                    write_number: self.accepted_writes,
                    entry: entry.clone(),
                });
            }
            Record::TruncateFrom(index) => {
                while self.recent.back().is_some_and(|cached| cached.entry.index >= *index) {
                    if let Some(cached) = self.recent.pop_back() {
                        self.recent_bytes -= size_in_memory(&cached.entry);
                    }
                }
            }
            Record::Purge { upto, .. } => {
                while self.recent.front().is_some_and(|cached| cached.entry.index <= *upto) {
                    self.evict_oldest();
                }
            }
        }
    }

    /// Removes the oldest written entries from memory until the rest fits into `cache_bytes`.
    fn evict(&mut self, cache_bytes: u64) {
        while self.recent_bytes > cache_bytes
            && self
                .recent
                .front()
                .is_some_and(|cached| cached.write_number <= self.completed_writes)
        {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        if let Some(cached) = self.recent.pop_front() {
            self.recent_bytes -= size_in_memory(&cached.entry);
        }
    }

    /// Locates an entry within the extent, and returns it with its size.
    fn find(&self, index: u64) -> io::Result<(ReadSource, u64)> {
        if let Some(entry) = self.recent(index) {
            return Ok((ReadSource::Memory(entry.clone()), entry.bytes.len() as u64));
        }

        let location = self.entry_index.get(index);
        let segment = location.and_then(|location| self.segments.get(&location.segment));
        match location.zip(segment.cloned()) {
            Some((location, segment)) => {
                Ok((ReadSource::Disk { segment, location, index }, location.body_len.into()))
            }
            None => Err(io::Error::other(format!("log entry {index} is missing"))),
        }
    }

    fn recent(&self, index: u64) -> Option<&StoredEntry> {
        let first = self.recent.front()?.entry.index;
        let position = usize::try_from(index.checked_sub(first)?).ok()?;
        self.recent.get(position).map(|cached| &cached.entry)
    }

    fn recent_bytes_from(&self, index: u64) -> u64 {
        let newest_first = self.recent.iter().rev().map(|cached| &cached.entry);
        newest_first.take_while(|entry| entry.index >= index).map(size_in_memory).sum()
    }

    /// Returns the number of bytes before a position, in all segments.
    fn position(&self, location: EntryLocation) -> Option<u64> {
        let segment = self.segments.get(&location.segment)?;
        Some(segment.base + u64::from(location.offset))
    }

    fn fail(&mut self, kind: io::ErrorKind, reason: String) {
        self.failure.get_or_insert((kind, reason));
    }

    fn check_healthy(&self) -> io::Result<()> {
        match &self.failure {
            Some((kind, reason)) => Err(io::Error::new(*kind, format!("the log failed: {reason}"))),
            None => Ok(()),
        }
    }

    fn check_usable(&self) -> io::Result<()> {
        self.check_healthy()?;
        if self.is_closing { Err(io::Error::other("the log is closed")) } else { Ok(()) }
    }
}

fn size_in_memory(entry: &StoredEntry) -> u64 {
    (RECORD_OVERHEAD + entry.bytes.len()) as u64
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}
