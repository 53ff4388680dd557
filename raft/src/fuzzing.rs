//! The fuzz targets of this crate. `fuzz/README.md` says how to run them.

use std::fmt::Debug;

use serde::de::DeserializeOwned;
use tokio::io::{duplex, split};

use crate::{
    Connection,
    bootstrap::message::{Message, Reply},
    codec::{self, LIMIT_BYTES},
    consensus::types,
    layout::{self, StableEncoding},
    lifeline::message::{LeaderQuery, LeaderQueryReply, Pong},
    transport::{
        frame::{Frame, FrameKind, FrameReader, FrameWriter},
        hello::{Hello, HelloReply},
        rpc_client::CallBody,
        snapshot_client::SnapshotBegin,
    },
};
pub use crate::{log::fuzzing::log, snapshots::fuzzing::snapshot_files};

/// Reads `bytes` as the frames of a peer, and each body as every message that its frame may have. Each message must
/// encode to the bytes that it came from.
pub fn frames(bytes: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime without IO needs nothing").block_on(async {
        let mut reader = reader(Box::new(std::io::Cursor::new(bytes.to_vec())));
        let mut read = 0;
        while let Ok(frame) = reader.next().await {
            check_body(&frame);
            let again = sent(&frame).await;
            assert!(bytes[read..].starts_with(&again), "{frame:?} was read from other bytes");
            read += again.len();
        }
    });
}

fn reader(connection: Box<dyn Connection>) -> FrameReader {
    FrameReader::new(split(connection).0, LIMIT_BYTES, std::time::Duration::from_secs(1))
}

/// Returns the bytes that a peer gets for this frame.
async fn sent(frame: &Frame) -> Vec<u8> {
    let (ours, mut theirs) = duplex(frame.body.len() + 64);
    let mut writer = FrameWriter::new(split(Box::new(ours) as Box<dyn Connection>).1);
    writer.queue_raw(frame.kind, frame.id, &frame.body).expect("it was below the limit");
    writer.flush().await.expect("the frame fits");
    drop(writer);
    let mut bytes = Vec::new();
    let read = tokio::io::AsyncReadExt::read_to_end(&mut theirs, &mut bytes).await;
    read.expect("memory doesn't fail");
    bytes
}

fn check_body(frame: &Frame) {
    let body = &frame.body;
    match frame.kind {
        FrameKind::Hello => {
            if let Ok((hello, machine)) = Hello::from_body(body) {
                assert_eq!(hello.to_body(machine), body);
            }
        }
        FrameKind::HelloReply => exact::<HelloReply>(body),
        FrameKind::Append => same::<types::AppendRequest, layout::AppendRequest>(body, |request| {
            codec::encode(&layout::AppendRequest::from(request))
        }),
        FrameKind::AppendReply => exact::<layout::AppendResult>(body),
        FrameKind::Vote | FrameKind::PreVote => exact::<layout::VoteRequest>(body),
        FrameKind::TransferLeader => exact::<layout::LeaderTransferRequest>(body),
        FrameKind::Call => exact::<CallBody>(body),
        FrameKind::Reply => {
            exact::<layout::VoteResponse>(body);
            exact::<layout::LeaderTransferResponse>(body);
            exact::<Reply>(body);
            exact::<LeaderQueryReply>(body);
        }
        FrameKind::SnapshotBegin => {
            if let Ok(begin) = codec::decode::<SnapshotBegin>(body) {
                let meta = codec::encode(&begin.meta);
                same::<types::SnapshotMeta, layout::SnapshotMeta>(&meta, |meta| {
                    codec::encode(&layout::SnapshotMeta::from(meta))
                });
            }
        }
        FrameKind::SnapshotReceived => exact::<u64>(body),
        FrameKind::SnapshotInstalled => exact::<layout::SnapshotResponse>(body),
        FrameKind::Bootstrap => exact::<Message>(body),
        FrameKind::LogTerms => exact::<crate::history::LogTerms>(body),
        FrameKind::Pong => exact::<Pong>(body),
        FrameKind::AskLeader => exact::<LeaderQuery>(body),
        FrameKind::SnapshotChunk | FrameKind::Expired | FrameKind::Ping => {}
    }
}

/// Checks that a message encodes to exactly the bytes from which it was decoded.
fn exact<T: StableEncoding + DeserializeOwned>(bytes: &[u8]) {
    if let Ok(message) = codec::decode::<T>(bytes) {
        assert_eq!(codec::encode(&message), bytes);
    }
}

/// Checks that a value of openraft's is the same after it was encoded and decoded again. Its bytes may differ, because
/// sets may be in any order in a message.
fn same<T, L>(bytes: &[u8], encode: impl Fn(&T) -> Vec<u8>)
where
    T: Debug + TryFrom<L, Error: Debug>,
    L: StableEncoding + DeserializeOwned,
{
    let Ok(Ok(value)) = codec::decode::<L>(bytes).map(T::try_from) else { return };
    let again = codec::decode::<L>(&encode(&value)).expect("this program encoded it");
    let again = T::try_from(again).expect("it was valid before");
    assert_eq!(format!("{again:?}"), format!("{value:?}"));
}

#[cfg(test)]
#[path = "../../fuzz/replay.rs"]
mod replay;

#[cfg(test)]
mod tests {
    use super::{frames, log, replay::replay, snapshot_files};

    #[test]
    fn the_corpora_find_nothing() {
        replay("frames", frames);
        replay("log", log);
        replay("snapshot_files", snapshot_files);
    }
}
