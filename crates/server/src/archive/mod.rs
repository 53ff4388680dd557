//! Finished jobs that have left the replicated state, stored in sled, only on this node's disk.
//!
//! ```text
//!   apply ─▶ offer ─▶ WriteQueue (bounded) ─▶ writer thread ─▶ Store (sled) ─▶ find · search ─▶ readers
//!              └─ full: dropped, counted            │             └─ error or panic: the archive is off
//!                                                   └─ directory: a damaged one is set aside
//! ```
//! **Architecture invariant:** no promise to clients depends on the archive. Its directory may be
//! deleted, damaged, full or slow. Then the history is shorter, and the node says so and continues.

mod directory;
mod disabled;
mod disk;
mod error;
mod record;
mod rewrite;
#[cfg(test)]
mod samples;
mod store;
mod write_queue;
mod writer;

pub use disabled::DisabledArchive;
pub use disk::{DiskArchive, Options};
