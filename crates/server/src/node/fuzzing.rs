//! The fuzz targets for the bytes that nodes send each other and store. `fuzz/README.md` says how to run them.

use std::{collections::BTreeMap, fmt::Debug, io::ErrorKind};

use bytes::Bytes;
use state::{Command, Entry, Rev, Stamp, State, StoredPayload, VERSION, Version, invariants};

use super::{
    common::codec::{self, CodecError},
    local_state::{
        Statistics,
        snapshot::{self, PayloadSource},
    },
    peers::{Request, Response},
};

/// Reads `bytes` as a request and a response of another node. Each must be the same after it was encoded again.
pub fn calls(bytes: &[u8]) {
    sent_again(bytes, Request::decode, Request::encode);
    sent_again(bytes, Response::decode, Response::encode);
}

fn sent_again<T: Debug + PartialEq>(
    bytes: &[u8],
    decode: fn(&[u8]) -> Result<T, CodecError>,
    encode: fn(&T) -> Bytes,
) {
    let Ok(call) = decode(bytes) else { return };
    let sent = encode(&call);
    assert!(sent.len() <= bytes.len(), "{call:?} has grown");
    assert_eq!(decode(&sent), Ok(call));
}

/// Applies log entries, each with its length (2 bytes) before it. The state must stay sound, and come back from its
/// snapshot.
pub fn entries(bytes: &[u8]) {
    let (mut state, mut payloads, mut rest) = (State::default(), BTreeMap::new(), bytes);
    let newest = vec![Command::SwitchVersion(Version(VERSION))];
    state.apply(Entry { stamp: Stamp::default(), commands: newest });
    while let Some((length, more)) = rest.split_first_chunk() {
        let length = usize::from(u16::from_le_bytes(*length)).min(more.len());
        let (entry, more) = more.split_at(length);
        rest = more;
        let Ok(entry) = codec::decode_entry(entry) else { continue };
        // A leader proposes only versions that all nodes know.
        let is_known = |command: &Command| !matches!(command, Command::SwitchVersion(version) if version.check().is_err());
        if !entry.commands.iter().all(is_known) {
            continue;
        }
        payloads.extend(state.apply(entry).to_store.0);
        assert_eq!(invariants::check(&state), Ok(()));
    }
    assert_round_trip(&state, &payloads);
}

/// Reads a snapshot of the queue. A state that is accepted must come back from its own snapshot.
pub fn snapshots(bytes: &[u8]) {
    let Ok((state, _)) = snapshot::read(&mut &*bytes, None) else { return };
    let mut source = bytes;
    let payloads = snapshot::payloads(&mut source).expect("it was read before");
    assert_round_trip(&state, &payloads.map_while(Result::ok).collect());
}

fn assert_round_trip(state: &State, payloads: &BTreeMap<Rev, Bytes>) {
    let mut bytes = Vec::new();
    let mut bytes_of = |stored: &StoredPayload| {
        payloads.get(&stored.rev).cloned().ok_or_else(|| ErrorKind::NotFound.into())
    };
    // Snapshots that only list the files of payloads have none.
    let written = snapshot::write(
        &state.freeze(),
        &Statistics::default(),
        PayloadSource::Inside(&mut bytes_of),
        &mut bytes,
    );
    if written.is_ok() {
        let (again, _) =
            snapshot::read(&mut &*bytes, None).expect("a sound state has a sound snapshot");
        assert!(again == *state, "{again:?}\nwas\n{state:?}");
    }
}
