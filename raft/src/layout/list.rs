//! The list of all encoded types.

use serde::Serialize;

use super::{
    AppendRequest, AppendResult, BorrowedEntries, BorrowedEntry, Entry, LeaderTransferRequest,
    LeaderTransferResponse, LogId, SnapshotMeta, SnapshotResponse, Vote, VoteRequest, VoteResponse,
};
use crate::{
    bootstrap::{
        message::{Message, Reply},
        promise::BootstrapRecord,
    },
    directory::Identity,
    history::LogTerms,
    lifeline::message::{LeaderQuery, LeaderQueryReply, Pong},
    transport::{
        hello::{Hello, HelloReply},
        rpc_client::CallBody,
        snapshot_client::SnapshotBegin,
    },
};

/// A type whose bytes this crate defines completely. The codec accepts only types in this file, and
/// `golden.rs` tests the bytes of each.
///
/// A layout can't contain a type of openraft's, because openraft is built without its feature
/// `serde`.
pub(crate) trait StableEncoding: Serialize {}

// Data on disk.
impl StableEncoding for Vote {}
impl StableEncoding for LogId {}
impl StableEncoding for Entry {}
impl StableEncoding for Entry<&[u8]> {}
impl StableEncoding for BorrowedEntry<'_> {}
impl StableEncoding for SnapshotMeta {}
impl StableEncoding for BootstrapRecord {}
impl StableEncoding for Identity {}

// The first frames of a connection.
impl StableEncoding for Hello {}
impl StableEncoding for HelloReply {}

// Raft messages between peers.
impl StableEncoding for LogTerms {}
impl StableEncoding for AppendRequest {}
impl StableEncoding for AppendRequest<Vec<Entry<&[u8]>>> {}
impl StableEncoding for AppendRequest<BorrowedEntries<'_>> {}
impl StableEncoding for AppendResult {}
impl StableEncoding for VoteRequest {}
impl StableEncoding for VoteResponse {}
impl StableEncoding for LeaderTransferRequest {}
impl StableEncoding for LeaderTransferResponse {}
impl StableEncoding for SnapshotBegin {}
/// The number of bytes of a snapshot that have arrived.
impl StableEncoding for u64 {}
impl StableEncoding for SnapshotResponse {}

// All other messages between peers.
impl StableEncoding for CallBody {}
impl StableEncoding for CallBody<&[u8]> {}
impl StableEncoding for Message {}
impl StableEncoding for Reply {}
impl StableEncoding for Pong {}
impl StableEncoding for LeaderQuery {}
impl StableEncoding for LeaderQueryReply {}
