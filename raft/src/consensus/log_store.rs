//! openraft's view of the log: stores encoded entries and votes through the ordered, durable queue
//! of [`Log`].

use std::{
    fmt::Debug,
    io, mem,
    ops::{Bound, Range, RangeBounds},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use openraft::{
    OptionalSend,
    entry::RaftEntry,
    storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage},
};
use serde::de::DeserializeOwned;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep},
};

use crate::{
    codec,
    consensus::{
        blocking::BlockingExecutor,
        types::{Entry, LogId, TypeConfig, Vote, command_of},
    },
    history::History,
    layout::{self, StableEncoding},
    log::{Log, Record, RecoveredState, StoredEntry},
};

/// The size up to which entries are added to one append request. A request contains at least one
/// entry, even a larger one.
const REPLICATION_BYTES: u64 = 4 << 20;

/// The format version written before each stored entry, so that a later version can recognise it.
const ENTRY_FORMAT: u8 = 1;

/// How soon a commit is written if no entries follow that it can be written with.
const COMMIT_DELAY: Duration = Duration::from_millis(50);
/// The time between two fsyncs of `log-end` while the log is written.
const END_SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The number of idle intervals that pass before the disk is probed.
const PROBE_AFTER_INTERVALS: u32 = 9;
/// A disk that has completed nothing for this long is hung. Until then it is only slow, and the
/// other voters wait for it.
pub(crate) const HUNG_AFTER: Duration = Duration::from_secs(10);
/// The longest time that an election gets for its next step after a slow vote.
const VOTE_GRACE_MAX: Duration = Duration::from_millis(500);

/// The log. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    log: Log,
    metadata: Arc<Mutex<LogMetadata>>,
    history: Arc<History>,
    blocking: BlockingExecutor,
    /// Signals that appended entries have become durable.
    pub(crate) synced: Arc<Notify>,
}

/// Metadata of the log that is available without reading it.
#[derive(Debug, Default)]
struct LogMetadata {
    /// The last saved vote.
    vote: Option<Vote>,
    /// See [`LogStore::is_voting`].
    voting_until: Option<Instant>,
    /// While writes wait for the disk: the log's progress counter, and when that value was first
    /// seen.
    waiting: Option<(u64, Instant)>,
    /// The last saved commit. After a restart it may be older than the real one.
    committed: Option<LogId>,
    /// Whether `committed` still has to be written to the log.
    is_commit_unwritten: bool,
    /// The last entry that was purged.
    purged: Option<LogId>,
    /// The last entry of the log, or `purged` if the log is empty.
    last: Option<LogId>,
}

impl LogMetadata {
    /// Returns a record of the last commit if the log doesn't have it yet.
    fn unwritten_commit_record(&mut self) -> Option<Record> {
        if !mem::take(&mut self.is_commit_unwritten) {
            return None;
        }
        let committed = self.committed?;
        Some(Record::Committed(codec::encode(&layout::LogId::from(committed)).into()))
    }
}

impl LogStore {
    /// Continues a recovered log.
    ///
    /// # Errors
    /// If the log can't be read, or contains data in an unknown format.
    pub(crate) fn new(
        log: Log,
        recovered: &RecoveredState,
        history: Arc<History>,
        blocking: BlockingExecutor,
    ) -> io::Result<Self> {
        let purged_bytes = recovered.purged.as_ref().map(|(_, bytes)| bytes);
        let purged = decode_optional::<layout::LogId>(purged_bytes)?.map(LogId::from);
        let last_entry = recovered.last.as_ref().map(decode_entry).transpose()?;
        let metadata = LogMetadata {
            vote: decode_optional::<layout::Vote>(recovered.vote.as_ref())?.map(Vote::from),
            committed: decode_optional::<layout::LogId>(recovered.committed.as_ref())?
                .map(LogId::from),
            last: last_entry.map(|entry| entry.log_id()).or(purged),
            purged,
            ..LogMetadata::default()
        };

        history.on_vote(metadata.vote.map_or(0, |vote| vote.leader_id.term));
        Ok(Self {
            log,
            metadata: Arc::new(Mutex::new(metadata)),
            history,
            blocking,
            synced: Arc::default(),
        })
    }

    /// Adds the entries after `applied` to the history. Call this only before openraft starts.
    pub(crate) async fn load_history(&self, applied: Option<LogId>) -> io::Result<()> {
        let mut next_index = applied.map_or(0, |id| id.index + 1);
        loop {
            let entries = self.read(next_index, u64::MAX, REPLICATION_BYTES).await?;
            let Some(last) = entries.last() else { return Ok(()) };
            next_index = last.log_id.index + 1;
            for entry in &entries {
                self.add_to_history(entry);
            }
        }
    }

    fn add_to_history(&self, entry: &Entry) {
        if let Some(command) = command_of(entry) {
            self.history.on_append(entry.log_id.into(), command);
        }
    }

    /// Writes the last commit, without an fsync, unless the log has it. After a restart, only
    /// entries that are known to be committed are protected from a leader that lacks them.
    pub(crate) fn write_committed(&self) {
        // The lock keeps an append from writing a later commit first.
        let mut metadata = self.metadata();
        if let Some(record) = metadata.unwritten_commit_record() {
            self.log.write(vec![record], drop);
        }
    }

    /// Calls [`LogStore::write_committed`] periodically, until the future is dropped.
    pub(crate) async fn keep_writing_committed(self) {
        loop {
            sleep(COMMIT_DELAY).await;
            self.write_committed();
        }
    }

    /// Syncs `log-end` every second while the log is written. An idle log is probed every ten
    /// seconds: that syncs the last commit, and detects a disk that hangs before the next write
    /// needs it. Returns the disk's first error.
    pub(crate) async fn keep_syncing_end(self) -> io::Result<()> {
        let mut idle_intervals = 0;
        loop {
            sleep(END_SYNC_INTERVAL).await;
            if self.log.is_end_synced() {
                idle_intervals += 1;
                if idle_intervals <= PROBE_AFTER_INTERVALS {
                    continue;
                }
                self.write_durably(Vec::new()).await?;
            }

            idle_intervals = 0;
            let log = self.log.clone();
            self.blocking.run(move || log.sync_end().map(|()| log.check_files())).await?;
        }
    }

    /// Returns the last vote, which may not be durable yet.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.metadata().vote
    }

    /// Whether a vote is being saved, or has just been saved. Its election hasn't had time to
    /// finish, so no other election may begin. openraft's timers don't account for the time that
    /// saving takes.
    pub(crate) fn is_voting(&self) -> bool {
        self.metadata().voting_until.is_some_and(|until| Instant::now() < until)
    }

    /// Makes this replica count as voting for at least this long.
    pub(crate) fn pause_elections(&self, time: Duration) {
        let mut metadata = self.metadata();
        metadata.voting_until = metadata.voting_until.max(Some(Instant::now() + time));
    }

    /// Whether writes have waited for the disk for [`HUNG_AFTER`], counted from the first call that
    /// saw them wait.
    pub(crate) fn is_hung(&self) -> bool {
        let progress = self.log.sync_progress();
        let mut metadata = self.metadata();
        if progress.waiting_bytes.is_none() {
            metadata.waiting = None;
            return false;
        }

        // Any progress of the disk restarts the wait.
        let since = match metadata.waiting {
            Some((done, since)) if done == progress.done => since,
            _ => Instant::now(),
        };
        metadata.waiting = Some((progress.done, since));
        since.elapsed() >= HUNG_AFTER
    }

    /// Returns the last entry that this replica knows to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.metadata().committed
    }

    /// Returns about how many bytes of committed entries follow this index.
    pub(crate) fn committed_bytes_after(&self, index: u64) -> u64 {
        let committed = self.committed().map_or(0, |id| id.index);
        if committed <= index {
            return 0;
        }
        self.log.bytes_since(index).saturating_sub(self.log.bytes_since(committed))
    }

    /// Returns the id of the log's last entry.
    pub(crate) fn last_id(&self) -> Option<LogId> {
        self.metadata().last
    }

    /// Returns the next few entries after `applied` that are known to be committed. Returns none if
    /// the log doesn't continue there.
    pub(crate) async fn committed_after(&self, applied: Option<LogId>) -> io::Result<Vec<Entry>> {
        let index_after = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
        let end = index_after(self.metadata().committed);
        self.clone().limited_get_log_entries(index_after(applied), end).await
    }

    /// Purges the entries that a snapshot includes, if the log has its last entry. Call this only
    /// before openraft starts.
    pub(crate) async fn purge_through(&mut self, snapshot_last: Option<LogId>) -> io::Result<()> {
        let is_in_log = {
            let metadata = self.metadata();
            metadata.purged < snapshot_last && snapshot_last <= metadata.last
        };
        if is_in_log && let Some(upto) = snapshot_last {
            return self.write_durably(vec![self.record_purge(upto)]).await;
        }
        Ok(())
    }

    /// Applies a purge to the metadata, and returns its log record.
    fn record_purge(&self, upto: LogId) -> Record {
        let mut metadata = self.metadata();
        metadata.purged = Some(upto).max(metadata.purged);
        metadata.last = metadata.last.max(Some(upto));
        Record::Purge { upto: upto.index, bytes: codec::encode(&layout::LogId::from(upto)).into() }
    }

    fn metadata(&self) -> MutexGuard<'_, LogMetadata> {
        self.metadata.lock().expect("no holder of this lock panics")
    }

    /// Writes records and waits until they are durable.
    async fn write_durably(&self, records: Vec<Record>) -> io::Result<()> {
        let (result_sender, durable) = oneshot::channel();
        self.log.write(records, move |result| {
            let _ = result_sender.send(result);
        });
        durable.await.unwrap_or_else(|_| Err(io::Error::other("the log has stopped")))
    }

    async fn read(&self, from: u64, to: u64, max_bytes: u64) -> io::Result<Vec<Entry>> {
        if from >= to {
            return Ok(Vec::new());
        }

        let log = self.log.clone();
        let read = move || log.read(from..to, max_bytes)?.iter().map(decode_entry).collect();
        // Entries in memory are read at once, because a thread would cost more than the read. After
        // a restart no entry is in memory, and a thread that carries heartbeats must not wait for
        // the disk.
        if self.log.is_in_memory(from) { read() } else { self.blocking.run(read).await }
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        let Range { start, end } = half_open(&range);
        self.read(start, end, u64::MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.metadata().vote)
    }

    /// Returns entries from `start` on, or none. openraft appends them directly after the entry
    /// before `start` and only checks that in debug builds. If a purge came in between and later
    /// entries were returned, the follower would get a gap in its log. An empty result becomes a
    /// heartbeat.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = self.read(start, end, REPLICATION_BYTES).await?;
        if entries.first().is_some_and(|first| first.log_id.index != start) {
            entries.clear();
        }
        Ok(entries)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let metadata = self.metadata();
        Ok(LogState { last_purged_log_id: metadata.purged, last_log_id: metadata.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // The vote is readable before it is durable, because readers that belong to a former leader
        // must stop at once.
        let previous = self.metadata().vote.replace(*vote);
        self.history.on_vote(vote.leader_id.term);

        // Raft §5.1: a vote is on disk before its response is sent.
        let records = vec![Record::Vote(codec::encode(&layout::Vote::from(*vote)).into())];

        // The record of who won the term promises nothing, and becomes durable before the winner's
        // entries. So don't wait for it: openraft would respond to no heartbeat meanwhile. This
        // departs from openraft's contract, so check at each upgrade that openraft still never
        // adopts a committed vote from a vote or pre-vote response. Otherwise a restarted winner
        // could lead the same term with a shorter log.
        let only_records_winner = vote.committed
            && previous.is_some_and(|previous| {
                !previous.committed && previous.leader_id.term == vote.leader_id.term
            });
        if only_records_winner {
            self.log.write(records, drop);
            return Ok(());
        }

        // No other election may begin during the write, or shortly after it.
        let began = Instant::now();
        self.metadata().voting_until = Some(began + HUNG_AFTER);
        self.write_durably(records).await?;
        self.metadata().voting_until = Some(Instant::now() + began.elapsed().min(VOTE_GRACE_MAX));
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };

        // The commit is written with the next entries, or after `COMMIT_DELAY`, because writing
        // each commit would cost as much as writing an entry. If it is lost, the next leader
        // provides it again.
        let mut metadata = self.metadata();
        metadata.committed = Some(committed);
        metadata.is_commit_unwritten = true;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.metadata().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // The iterator is lazy, so `last_id` is set only by `collect`.
        let mut last_id = None;
        let entry_records = entries.into_iter().map(|entry| {
            last_id = Some(entry.log_id());
            self.add_to_history(&entry);
            Record::Append(encode_entry(&entry))
        });
        let commit_record = self.metadata().unwritten_commit_record();
        let records = commit_record.into_iter().chain(entry_records).collect();
        if last_id.is_some() {
            self.metadata().last = last_id;
        }

        let synced = Arc::clone(&self.synced);
        self.log.write(records, move |result| {
            callback.io_completed(result);
            synced.notify_waiters();
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index + 1);
        self.history.on_truncate(from);
        {
            let mut metadata = self.metadata();
            metadata.last = metadata.last.min(last).max(metadata.purged);
        }
        self.write_durably(vec![Record::TruncateFrom(from)]).await
    }

    /// openraft does nothing else until this returns, so waiting for a slow disk would stop all
    /// commits. If a crash loses the record, the log only has more entries than it needs. But a
    /// purge beyond the log's end moves that end, so it waits.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let is_within_log =
            self.last_id().is_some_and(|last| upto <= last && upto.index <= last.index);
        let records = vec![self.record_purge(upto)];
        if !is_within_log {
            return self.write_durably(records).await;
        }

        // A failure poisons the log, and the next write reports it.
        self.log.write(records, drop);
        Ok(())
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

fn decode_optional<T: StableEncoding + DeserializeOwned>(
    bytes: Option<&Bytes>,
) -> io::Result<Option<T>> {
    bytes.map(|bytes| codec::decode(bytes)).transpose().map_err(invalid)
}

pub(crate) fn encode_entry(entry: &Entry) -> StoredEntry {
    let mut bytes = vec![ENTRY_FORMAT];
    codec::encode_into(&layout::BorrowedEntry::from(entry), &mut bytes)
        .expect("entries are limited when they are proposed");
    StoredEntry { index: entry.log_id.index, bytes: bytes.into() }
}

pub(crate) fn decode_entry(stored: &StoredEntry) -> io::Result<Entry> {
    match stored.bytes.split_first() {
        Some((&ENTRY_FORMAT, body)) => {
            let entry: layout::Entry<&[u8]> = codec::decode(body).map_err(invalid)?;
            Entry::try_from(entry.sliced_from(&stored.bytes)).map_err(invalid)
        }
        _ => Err(invalid(format!("entry {} is of an unknown format", stored.index))),
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
