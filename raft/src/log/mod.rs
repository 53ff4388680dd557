//! The Raft log and the vote: one ordered stream of records in segment files, appended in batches, with one fsync per
//! batch. The log uses no Raft types: an entry is an index and bytes.
//!
//! ```text
//!   Log::write ──▶ queue ──▶ one writer: encode all queued records, write, fdatasync ──▶ callbacks
//!       │                        │
//!       └── recent entries       └── position of each entry       (both under one short lock)
//! ```
//!
//! # Segment file: `<sequence, 10 digits>.log`, all integers little-endian
//! ```text
//!   header   "RAFT-LOG" 8 │ version 4 │ length 4 │ crc32 4 │ body <length>
//!     body   sequence 4 │ end of the segment before 8 │ bytes in the segments before 8
//!            first index 8 │ next index 8 │ purged index 8
//!            vote, committed, purged: length 4 (all ones: none) │ bytes
//!   record   length 4 │ crc32 4 │ tag 1 │ index 8 │ body <length - 9>
//!   …        zeros, written ahead of small records, so that a sync doesn't journal the file's size
//! ```
//! A record's checksum covers the segment's sequence (4), the record's offset in the file (8), its length, tag, index
//! and body. So a record at the wrong position is invalid, even if its bytes are intact. The header repeats the vote
//! and the rest of the state, so that older segments can be deleted. A segment is synced before the next one is
//! created, and the new segment's header and name are synced before its first record is written. If the last segment
//! has no valid header and no mark of durable data, the power failed while it was being created, and it is removed.
//!
//! # Invalid records
//! There are two causes of an invalid record. Its write may have been interrupted; then no caller was
//! told that it is durable, and it is removed. Or the disk lost data that it had confirmed; then the
//! log is refused. The bytes after the invalid record don't show the cause, because an interrupted
//! batch may have valid records after an invalid one. A **mark** does: it is a record written after
//! each successful `fdatasync`, and says up to where the segment was durable at that moment.
//!
//! > If the first invalid record is at byte `b` of a segment, the log is corrupt if a later segment
//! > exists, or if any valid mark after `b` says "durable up to `d`" with `d > b`. Otherwise the log
//! > ends at `b`.
//!
//! Marks are lost with the tail of their segment, so the file `log-end` (`end.rs`) also says how far the
//! log was durable, and a log that ends earlier is refused. A loss looks like an interrupted write only
//! if the disk loses the marks after it *and* the last second of `log-end`. Removing the invalid tail
//! is made durable before anything new is written; otherwise records of the interrupted batch could
//! reappear after new ones.
//!
//! Damage to a segment, or a gap after it, doesn't matter if the later segments have every entry that wasn't purged
//! (`recovery.rs`).

mod end;
mod entry_index;
mod format;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod handle;
mod index_range;
mod recovery;
mod salvage;
mod shared;
mod writer;

pub(crate) use end::END_FILE;
pub use handle::{
    BACKLOG_BYTES_MAX, Log, LogMetrics, LogOptions, RECORD_BYTES_MAX, Record, RecoveredState,
    StoredEntry,
};
#[cfg(feature = "faults")]
pub use recovery::notices_damage;
pub(crate) use recovery::{check, sequence_of};
pub(crate) use salvage::SalvagedLog;
