//! Snapshot files. Each is written to a separate file, checked, and then replaces the previous one
//! as a whole. Only the newest is kept. The content is up to the writer; this module only knows
//! `meta` and a stream of bytes.
//!
//! # File: `<number, 20 digits>.snapshot`, all integers little-endian
//! ```text
//!   header   "RAFTSNAP" 8 │ version 4 │ length 4 │ crc32 4, over version, length and meta │ meta
//!   chunk    length 4, 1 to 2^20 │ crc32 4, over the data │ data <length>
//!   …
//!   trailer  zero 4 │ crc32 4, over the 12 bytes that follow │ data bytes in all 8 │ crc32 of all data 4
//! ```
//! An unfinished file is called `<number>.partial`, and is removed at the next start. A file gets
//! its final name only after it was synced, so any damage in it comes from the disk. A damaged
//! snapshot is refused and never skipped, because an older one may lack entries that the log has
//! purged.

mod format;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod outgoing;
mod reader;
mod receiver;
mod salvage;
mod split_file;
mod store;
mod writer;

pub use outgoing::OutgoingSnapshot;
pub use reader::SnapshotReader;
pub use receiver::SnapshotReceiver;
pub(crate) use store::number_of;
pub use store::{SnapshotFile, SnapshotStore};
pub use writer::SnapshotWriter;
