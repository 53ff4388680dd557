//! The fuzz target for damaged segments.

use std::{path::Path, sync::Arc};

use bytes::Bytes;

use super::{
    Log, LogOptions, Record, RecoveredState, StoredEntry,
    format::{
        HEADER_PREFIX, MAGIC, RECORD_PREFIX, RecordPosition, header_checksum, record_checksum,
    },
    recovery::segment_path,
};
use crate::{
    OpenError,
    disk::{MemoryDisk, PowerLossMode},
};

const OPTIONS: LogOptions = LogOptions { segment_bytes: 4096, cache_bytes: 0 };

/// Opens a log with these bytes on its disk: its segments, one after the other. Checksums of 0 are replaced by the right
/// ones. A log that opens must have all its entries, accept the next one, and be the same when it is opened again. A
/// refused log must stay unchanged.
pub fn log(bytes: &[u8]) {
    let (dir, disk) = (Path::new("/log"), Arc::new(MemoryDisk::new(PowerLossMode::Lose, 0)));
    let starts = (1..bytes.len()).filter(|at| bytes[*at..].starts_with(MAGIC));
    let starts: Vec<usize> = [0].into_iter().chain(starts).chain([bytes.len()]).collect();
    let mut segments = Vec::new();
    for pair in starts.windows(2) {
        let mut segment = bytes[pair[0]..pair[1]].to_vec();
        let sequence = number(&segment, HEADER_PREFIX).unwrap_or(1);
        seal(sequence, &mut segment);
        let path = segment_path(dir, sequence);
        disk.put(&path, segment);
        segments.push(path);
    }
    let content = || segments.iter().map(|path| disk.durable(path).ok()).collect::<Vec<_>>();
    let before = content();
    let open = || Log::open(disk.clone(), dir, OPTIONS);
    let (log, recovered) = match open() {
        Ok(opened) => opened,
        Err(OpenError::Corrupt { .. }) => return assert_eq!(content(), before),
        Err(error) => panic!("this disk works: {error}"),
    };
    let entries = log.read(recovered.first_index..u64::MAX, u64::MAX).expect("it was opened");
    let follows = |pair: &[StoredEntry]| pair[0].index + 1 == pair[1].index;
    assert!(entries.windows(2).all(follows));
    assert!(entries.first().is_none_or(|first| first.index == recovered.first_index));
    assert_eq!(entries.last(), recovered.last.as_ref());
    log.close().expect("this disk works");
    let (log, again) = open().expect("it was opened before");
    assert_eq!(again, recovered);
    let index = recovered.last.as_ref().map_or(recovered.first_index, |last| last.index + 1);
    if index == u64::MAX {
        return;
    }
    let next = StoredEntry { index, bytes: Bytes::from_static(b"next") };
    log.write(vec![Record::Append(next.clone())], |written| written.expect("it is the next entry"));
    log.close().expect("this disk works");
    let (_, again) = open().expect("it was opened before");
    let first_index = if entries.is_empty() { index } else { recovered.first_index };
    assert_eq!(again, RecoveredState { last: Some(next), first_index, ..recovered });
}

fn number(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().copied().map(u32::from_le_bytes)
}

/// Replaces checksums of 0 by the right ones. Otherwise, nearly every change of an input would only damage a checksum.
fn seal(segment: u32, bytes: &mut [u8]) {
    let part = |bytes: &[u8], at: usize| number(bytes, at).map(u32::to_le_bytes);
    let (Some(version), Some(length)) = (part(bytes, 8), part(bytes, 12)) else { return };
    let mut at = HEADER_PREFIX.saturating_add(u32::from_le_bytes(length) as usize);
    let Some(body) = bytes.get(HEADER_PREFIX..at) else { return };
    let checksum = header_checksum(version, length, body);
    set_if_zero(&mut bytes[HEADER_PREFIX - 4..], checksum);
    while let Some(length) = part(bytes, at) {
        let start = at + RECORD_PREFIX;
        let end = start.saturating_add(u32::from_le_bytes(length) as usize);
        let Some(covered) = bytes.get(start..end).filter(|covered| !covered.is_empty()) else {
            return;
        };
        let checksum =
            record_checksum(RecordPosition { segment, offset: at as u64 }, length, covered);
        set_if_zero(&mut bytes[at + 4..], checksum);
        at = end;
    }
}

fn set_if_zero(bytes: &mut [u8], checksum: u32) {
    if bytes[..4] == [0; 4] {
        bytes[..4].copy_from_slice(&checksum.to_le_bytes());
    }
}
