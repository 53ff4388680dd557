//! The public handle of the log.

use std::{
    fmt, io,
    ops::{Range, RangeInclusive},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

use bytes::Bytes;

use super::{
    end::EndFile,
    format::RecordPosition,
    recovery,
    shared::{QueuedWrite, ReadSource, Shared},
    writer::{SEGMENT_BYTES_MAX, Writer},
};
use crate::{Disk, HistogramSnapshot, OpenError, Options, StageProgress};

/// The maximum length of a record's body, bytes. It is four times the largest entry that a queue
/// proposes, and the most memory that recovery uses for one record.
pub const RECORD_BYTES_MAX: usize = 64 << 20;

/// The most bytes that may wait for the disk, unless a single write is larger. A disk that falls
/// further behind counts as failed, and the write that would exceed the limit poisons the log. A
/// replica holds back new entries at half of this limit.
pub const BACKLOG_BYTES_MAX: u64 = 256 << 20;

/// One entry: its index, and the bytes that the log's owner encodes (log id and payload).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredEntry {
    /// The entry's index in the log.
    pub index: u64,
    /// The entry's bytes, at most [`RECORD_BYTES_MAX`].
    pub bytes: Bytes,
}

/// One change to the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// Replaces the stored vote.
    Vote(Bytes),
    /// Sets the last commit, as a hint for the next start. This record by itself causes no fsync,
    /// so after a power cut an older commit may come back.
    Committed(Bytes),
    /// Appends the next entry to the log.
    Append(StoredEntry),
    /// Removes the entries from this index on.
    TruncateFrom(u64),
    /// Removes all entries up to and including `upto`. If `upto` is beyond the last entry, the log
    /// continues at `upto + 1`. A purge below an earlier one changes nothing.
    Purge {
        /// The greatest index to remove.
        upto: u64,
        /// The encoded log id of `upto`.
        bytes: Bytes,
    },
}

/// Metrics of the log's disk usage since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogMetrics {
    /// How long the fsyncs of segments took.
    pub syncs: HistogramSnapshot,
    /// The bytes of records and marks. The zeros that are written ahead of them don't count.
    pub written_bytes: u64,
}

/// The layout of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogOptions {
    /// The size of a segment, bytes, at most 1 GiB. Purging frees whole segments.
    pub segment_bytes: u64,
    /// The number of bytes of the newest entries that stay in memory, so that replication and apply
    /// don't have to read the disk. Entries that wait for the disk always stay in memory.
    pub cache_bytes: u64,
}

impl LogOptions {
    /// The layout of the log of a replica with these options.
    pub(crate) fn from_options(options: &Options) -> Self {
        Self { segment_bytes: options.segment_bytes, cache_bytes: options.in_flight_bytes as u64 }
    }
}

/// The content of the log when it was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveredState {
    /// The last vote in the log.
    pub vote: Option<Bytes>,
    /// The last commit hint that reached the disk.
    pub committed: Option<Bytes>,
    /// The greatest index purged and its encoded log id.
    pub purged: Option<(u64, Bytes)>,
    /// The lowest index in the log. For an empty log, the index of its next entry (0 if the log is
    /// new).
    pub first_index: u64,
    /// The last entry. `None` if the log is empty.
    pub last: Option<StoredEntry>,
}

/// A cheap handle to an open log. Clones share the log. Call [`Log::close`] before opening the
/// directory again.
#[derive(Clone)]
pub struct Log {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    writer_mode: WriterMode,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// See [`Log::check_files`].
    lacks_files: AtomicBool,
}

/// Where the writer runs.
enum WriterMode {
    /// A separate thread. `None` once it has been joined.
    Thread(Mutex<Option<JoinHandle<()>>>),
    /// The thread of the caller that writes, or a delayed task while the disk is slow.
    Inline { writer: Box<Mutex<Writer>>, disk: Arc<dyn Disk> },
}

impl Log {
    /// Opens the log in `dir`, creates it if it doesn't exist, and removes an incomplete tail. All
    /// recovered data is durable when this returns.
    ///
    /// # Errors
    /// [`OpenError::Corrupt`] or [`OpenError::DataLost`] if the disk lost data that it had
    /// confirmed; nothing was changed then. Also [`OpenError::Options`] and [`OpenError::Io`].
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: LogOptions,
    ) -> Result<(Self, RecoveredState), OpenError> {
        let checked = recovery::check(disk.as_ref(), dir, false)?;
        Self::open_checked(disk, dir, options, checked)
    }

    /// Like [`Log::open`], for a log that was already checked.
    pub(crate) fn open_checked(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: LogOptions,
        checked: recovery::CheckedLog,
    ) -> Result<(Self, RecoveredState), OpenError> {
        if options.segment_bytes > SEGMENT_BYTES_MAX {
            let reason = format!("a log segment of {} bytes exceeds 1 GiB", options.segment_bytes);
            return Err(OpenError::Options(reason));
        }

        let is_threaded = disk.is_threaded();
        let mut opened = checked.open(disk.as_ref(), dir)?;
        let last_segment = opened.segments.last().map_or(0, |segment| segment.sequence);
        let end = RecordPosition { segment: last_segment, offset: opened.end };
        let end_file = EndFile::open(&*disk, dir, end)
            .map_err(|source| io_error("cannot write the log's end", source))?;
        let shared = Arc::new(Shared::new(&mut opened, end_file, options.cache_bytes));
        let recovered = recovered_state(&shared, &opened)?;

        let writer = Writer::new(Arc::clone(&disk), dir, options, opened, Arc::clone(&shared));
        let writer_mode = if is_threaded {
            // Writing on Raft's own thread would make the slowest writes 4 ms faster, but a hanging
            // disk would then also block the node's reads and calls.
            let thread = std::thread::Builder::new()
                .name("raft-log".to_owned())
                .spawn(move || writer.run())
                .map_err(|source| io_error("cannot start the log's thread", source))?;
            WriterMode::Thread(Mutex::new(Some(thread)))
        } else {
            WriterMode::Inline { writer: Box::new(Mutex::new(writer)), disk: Arc::clone(&disk) }
        };

        let inner =
            Inner { shared, writer_mode, disk, dir: dir.to_owned(), lacks_files: false.into() };
        Ok((Self { inner: Arc::new(inner) }, recovered))
    }

    /// Queues records after all records queued before. [`Log::read`] and [`Log::last_index`] show
    /// their changes when this returns. `durable` is called exactly once, after the fsync or with
    /// an error. It runs on the log's thread (in simulation: before this returns, unless the disk
    /// is slow) and must be quick.
    ///
    /// # Errors
    /// `durable` gets `InvalidInput` if an entry doesn't follow the last one or is too large. None
    /// of this call's records were accepted then, and the log keeps working. It gets any other
    /// error if the log has failed or is closed. The records may or may not be on disk then, and
    /// every later call fails.
    pub fn write(
        &self,
        records: Vec<Record>,
        durable: impl FnOnce(io::Result<()>) + Send + 'static,
    ) {
        self.enqueue(QueuedWrite { records, ends_segment: false, durable: Box::new(durable) });
    }

    /// Starts a new segment after all queued records, so that a purge can delete them from the
    /// disk. Afterwards it deletes the segments that have no entry left. `durable` is called as in
    /// [`Log::write`], before that deletion.
    pub fn end_segment(&self, durable: impl FnOnce(io::Result<()>) + Send + 'static) {
        let durable = Box::new(durable);
        self.enqueue(QueuedWrite { records: Vec::new(), ends_segment: true, durable });
    }

    fn enqueue(&self, write: QueuedWrite) {
        if let Err((error, durable)) = self.inner.shared.enqueue(write) {
            durable(Err(error));
            return;
        }

        // Without a writer thread, this call does the writing, or schedules it if the disk is slow.
        let WriterMode::Inline { disk, .. } = &self.inner.writer_mode else { return };
        let delay = disk.delay();
        if delay.is_zero() {
            self.inner.write_queued();
        } else {
            let inner = Arc::clone(&self.inner);
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                inner.write_queued();
            });
        }
    }

    /// Returns the entries of `range` that the log has, in order. The result fits into `max_bytes`,
    /// but has at least one entry if there is any. Entries that are no longer in memory are read
    /// from disk, which blocks.
    ///
    /// # Errors
    /// If the disk fails, an entry on it is damaged, or the log has failed.
    pub fn read(&self, range: Range<u64>, max_bytes: u64) -> io::Result<Vec<StoredEntry>> {
        self.inner.shared.plan_read(range, max_bytes)?.into_iter().map(ReadSource::fetch).collect()
    }

    /// Returns the last entry's index, or `None` if the log is empty.
    pub fn last_index(&self) -> Option<u64> {
        self.inner.shared.last_index()
    }

    /// Returns whether entries from `index` on can be read without the disk.
    pub fn is_in_memory(&self, index: u64) -> bool {
        self.inner.shared.is_in_memory(index)
    }

    /// Returns about how many bytes the log has after entry `index`.
    pub fn bytes_since(&self, index: u64) -> u64 {
        self.inner.shared.bytes_since(index)
    }

    /// Returns the lowest index that wasn't purged.
    pub fn first_index(&self) -> u64 {
        self.inner.shared.first_index()
    }

    /// Returns the size of the records in the log's files, bytes. Purged records count until their
    /// segment is deleted.
    pub fn disk_bytes(&self) -> u64 {
        self.inner.shared.disk_bytes()
    }

    /// Returns the sequence numbers of the segments on the disk.
    pub fn segments(&self) -> RangeInclusive<u32> {
        self.inner.shared.segments()
    }

    /// Returns the last entry that must be purged so that all segments before this one can be
    /// deleted.
    pub fn last_index_before(&self, segment: u32) -> Option<u64> {
        self.inner.shared.last_index_before(segment)
    }

    /// Returns the last index that is durable or was purged, or 0 if there is none.
    pub fn synced_index(&self) -> u64 {
        self.inner.shared.synced_index()
    }

    /// Returns whether writes wait for the disk, and a number that changes when the disk completes
    /// one.
    pub(crate) fn sync_progress(&self) -> StageProgress {
        self.inner.shared.sync_progress()
    }

    /// Returns whether `log-end` has durably recorded the log's last fsync.
    pub(crate) fn is_end_synced(&self) -> bool {
        self.inner.shared.end_file.is_synced()
    }

    /// Syncs `log-end`. It blocks on the disk, but doesn't delay the log's writes.
    pub(crate) fn sync_end(&self) -> io::Result<()> {
        self.inner.shared.sync_end()
    }

    /// Checks that the needed segments are still in the directory. Writes to a deleted file
    /// succeed, and are gone after a restart. It blocks on the disk.
    pub(crate) fn check_files(&self) {
        let Inner { shared, disk, dir, lacks_files, .. } = &*self.inner;
        // The writer may start and delete segments meanwhile, so check only the segments that are
        // needed both before and after the listing.
        let last_needed = *shared.needed_segments().end();
        let files = match disk.list(dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return,
            listed => listed.unwrap_or_default(),
        };
        let first_needed = *shared.needed_segments().start();

        let is_missing = |segment| !files.contains(&recovery::segment_path(dir, segment));
        lacks_files.store((first_needed..=last_needed).any(is_missing), Ordering::Relaxed);
    }

    /// Whether the last [`Log::check_files`] found a segment missing.
    pub(crate) fn lacks_files(&self) -> bool {
        self.inner.lacks_files.load(Ordering::Relaxed)
    }

    /// Returns the log's disk usage.
    pub fn metrics(&self) -> LogMetrics {
        self.inner.shared.metrics()
    }

    /// Returns whether a write or an fsync has failed. This state is permanent, and the owner must
    /// end the process.
    pub fn is_poisoned(&self) -> bool {
        self.inner.shared.is_poisoned()
    }

    /// Writes and syncs all queued records and ends the log's thread. It blocks until that is done,
    /// so don't call it from a callback. Later calls on any clone fail. A second call changes
    /// nothing.
    ///
    /// # Errors
    /// If the log has failed, now or earlier.
    pub fn close(&self) -> io::Result<()> {
        self.inner.shared.begin_closing();
        match &self.inner.writer_mode {
            WriterMode::Thread(thread) => {
                let thread = thread.lock().expect("nothing panics while it holds this lock").take();
                if let Some(thread) = thread {
                    thread.join().map_err(|_| io::Error::other("the log's thread panicked"))?;
                }
            }
            WriterMode::Inline { writer, .. } => {
                self.inner.write_queued();
                lock_writer(writer).finish();
            }
        }
        self.inner.shared.outcome()
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Log")
            .field("last_index", &self.last_index())
            .finish_non_exhaustive()
    }
}

impl Inner {
    /// Writes all queued records if there is no separate thread.
    fn write_queued(&self) {
        if let WriterMode::Inline { writer, .. } = &self.writer_mode {
            let completions = lock_writer(writer).write_queued();
            completions.run_callbacks();
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // Without a call to `close`, the thread still writes the queued records and then ends.
        self.shared.begin_closing();
    }
}

fn recovered_state(
    shared: &Shared,
    opened: &recovery::OpenedLog,
) -> Result<RecoveredState, OpenError> {
    let state = &opened.state;
    let last = match state.extent.last() {
        Some(index) => shared
            .plan_read(index..index + 1, 0)
            .and_then(|sources| sources.into_iter().next().map(ReadSource::fetch).transpose())
            .map_err(|source| io_error("cannot read the log's last entry", source))?,
        None => None,
    };

    Ok(RecoveredState {
        vote: state.vote.clone(),
        committed: state.committed.clone(),
        purged: state.extent.purged.zip(state.purged.clone()),
        first_index: state.extent.first,
        last,
    })
}

fn lock_writer(writer: &Mutex<Writer>) -> std::sync::MutexGuard<'_, Writer> {
    writer.lock().expect("callbacks run outside this lock")
}

pub(super) fn io_error(action: impl Into<String>, source: io::Error) -> OpenError {
    OpenError::Io { action: action.into(), source }
}
