//! The encodings of openraft's data, on disk and between peers. openraft's own structs are never
//! encoded, because a later version may change them and must still read today's data and talk to
//! today's nodes.
//!
//! Each file has plain structs, and converts them to openraft's and back. The order of their fields
//! is the format. If openraft adds a field or variant, the code doesn't compile until the new part
//! is handled; where openraft hides its fields, a test fails instead. The codec accepts only the
//! types in `list.rs`.
//!
//! The drawings show widths in bytes; integers are little-endian. They use this notation:
//!
//! ```text
//!   Option<T>   one byte: 0, or 1 │ T
//!   [T]         length 8 │ each T; a map has key │ value for each
//!   0: … 1: …   the variants of an enum: number 4 │ its fields
//! ```

mod append;
mod entries;
mod list;
mod snapshots;
mod votes;

pub(crate) use append::{AppendRequest, AppendResult, BorrowedEntries};
pub(crate) use entries::{BorrowedEntry, Entry, LogId};
pub(crate) use list::StableEncoding;
pub(crate) use snapshots::{SnapshotMeta, SnapshotResponse};
pub(crate) use votes::{
    LeaderTransferRequest, LeaderTransferResponse, Vote, VoteRequest, VoteResponse,
};
