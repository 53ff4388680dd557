//! The list of all encoded types.

use serde::Serialize;

use super::{
    AppendRequest, AppendResult, BorrowedEntry, Entries, Entry, LogId, SnapshotMeta,
    SnapshotResponse, TransferRequest, TransferResponse, Vote, VoteRequest, VoteResponse,
};
use crate::{
    bootstrap::{
        message::{Message, Reply},
        promise::BootstrapRecord,
    },
    directory::Identity,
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
pub(crate) trait Layout: Serialize {}

// Data on disk.
impl Layout for Vote {}
impl Layout for LogId {}
impl Layout for Entry {}
impl Layout for BorrowedEntry<'_> {}
impl Layout for SnapshotMeta {}
impl Layout for BootstrapRecord {}
impl Layout for Identity {}

// The first frames of a connection.
impl Layout for Hello {}
impl Layout for HelloReply {}

// Raft messages between peers.
impl Layout for AppendRequest {}
impl Layout for AppendRequest<Entries<'_>> {}
impl Layout for AppendResult {}
impl Layout for VoteRequest {}
impl Layout for VoteResponse {}
impl Layout for TransferRequest {}
impl Layout for TransferResponse {}
impl Layout for SnapshotBegin {}
/// The number of bytes of a snapshot that have arrived.
impl Layout for u64 {}
impl Layout for SnapshotResponse {}

// All other messages between peers.
impl Layout for CallBody {}
impl Layout for Message {}
impl Layout for Reply {}
impl Layout for Pong {}
impl Layout for LeaderQuery {}
impl Layout for LeaderQueryReply {}
