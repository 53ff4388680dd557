//! The fuzz target for damaged snapshot files.

use std::{
    io::{Read as _, Write as _},
    path::Path,
    sync::Arc,
};

use super::{
    SnapshotFile, SnapshotStore,
    format::{CHUNK_PREFIX, HEADER_PREFIX, TRAILER_BODY, header_checksum},
};
use crate::{
    OpenError,
    disk::{MemoryDisk, PowerLossMode},
};

/// Opens a snapshot file with these bytes, and receives it from a peer. Checksums of 0 are replaced by the right ones.
/// Both ways must accept the same files with the same data, and a file with that data must be accepted again. A refused
/// file must stay unchanged.
pub fn snapshot_files(bytes: &[u8]) {
    let (dir, disk) = (Path::new("/snapshots"), Arc::new(MemoryDisk::new(PowerLossMode::Lose, 0)));
    let mut bytes = bytes.to_vec();
    seal(&mut bytes);
    let path = dir.join(format!("{:020}.snapshot", 1));
    disk.put(&path, bytes.clone());
    let opened = match SnapshotStore::open(disk.clone(), dir) {
        Ok(store) => store.latest(),
        Err(OpenError::Corrupt { .. }) => {
            assert_eq!(disk.durable(&path).expect("it was there"), bytes);
            None
        }
        Err(error) => panic!("this disk works: {error}"),
    };
    let store = SnapshotStore::open(disk, Path::new("/received")).expect("the folder is empty");
    let meta = opened.as_ref().map(|snapshot| snapshot.meta.clone()).unwrap_or_default();
    let mut incoming =
        store.receive(meta.clone(), bytes.len() as u64).expect("the metadata has a file");
    incoming.write_raw(0, &bytes).expect("this disk works");
    let received = incoming.finish();
    let Some(opened) = opened else {
        assert!(received.is_err(), "a damaged file was received");
        return;
    };
    let data = data(&opened);
    assert_eq!(self::data(&received.expect("the file is whole")), data);
    let mut writer = store.begin(meta, None).expect("this disk works");
    writer.write_all(&data).expect("this disk works");
    let written = writer.finish().expect("this disk works");
    assert_eq!(self::data(&written), data);
}

fn data(snapshot: &SnapshotFile) -> Vec<u8> {
    let mut data = Vec::new();
    let read = snapshot.reader().and_then(|mut reader| reader.read_to_end(&mut data));
    read.expect("the snapshot was checked");
    data
}

/// Replaces checksums of 0 by the right ones. Otherwise, nearly every change of an input would only damage a checksum.
fn seal(bytes: &mut [u8]) {
    let part = |bytes: &[u8], at: usize| bytes.get(at..)?.first_chunk::<4>().copied();
    let (Some(version), Some(length)) = (part(bytes, 8), part(bytes, 12)) else { return };
    let mut at = HEADER_PREFIX.saturating_add(u32::from_le_bytes(length) as usize);
    let Some(meta) = bytes.get(HEADER_PREFIX..at) else { return };
    let checksum = header_checksum(version, length, meta);
    set_if_zero(&mut bytes[HEADER_PREFIX - 4..], checksum);
    let mut of_all = crc32fast::Hasher::new();
    while let Some(length) = part(bytes, at) {
        let is_trailer = length == [0; 4];
        let start = at + CHUNK_PREFIX;
        let length = if is_trailer { TRAILER_BODY } else { u32::from_le_bytes(length) as usize };
        let end = start.saturating_add(length);
        let Some(body) = bytes.get_mut(start..end) else { return };
        if is_trailer {
            set_if_zero(&mut body[8..], of_all.clone().finalize());
        }
        of_all.update(body);
        let checksum = crc32fast::hash(body);
        set_if_zero(&mut bytes[at + 4..], checksum);
        at = end;
    }
}

fn set_if_zero(bytes: &mut [u8], checksum: u32) {
    if bytes[..4] == [0; 4] {
        bytes[..4].copy_from_slice(&checksum.to_le_bytes());
    }
}
