//! The format of the queue in a snapshot file: its records, one after the other.
//!
//! ```text
//! ┌─────────────┬────────────┬─────────────────────────────────────┬───────────┐
//! │ format  u16 │ group  u32 │ records: length u32, bincode body   │ 0     u32 │  little-endian
//! └─────────────┴────────────┴─────────────────────────────────────┴───────────┘
//! ```
//! The checksum is part of Raft's file around this. The zero at the end shows that no record is missing.
//!
//! In format 1, the bytes of a long payload follow its record `StoredPayload`, as a record of their own. Backups and the snapshots
//! for other nodes have this format. In format 2, the payloads are in files of this node. The snapshot lists them before the other
//! records: each as a record `FileManifestEntry`, with a zero at the end.
//!
//! A payload that `queue backup --skip-damaged` left out has the length 0 in its `StoredPayload`, and an empty record.
//!
//! From version 5 of the log on, the statistics follow the last zero: records of their own, and another zero.

mod export;
mod scan;

use std::{
    io::{self, Read, Write},
    iter, mem,
    panic::resume_unwind,
    sync::mpsc,
    thread,
};

use bytes::Bytes;
use state::{Record, RestoreError, Rev, State, StateImage, StoredPayload};

pub use self::scan::BackupContents;
pub(crate) use self::{
    export::{Exporter, lists_files},
    scan::Scanner,
};
use super::{
    Statistics,
    payloads::{FileManifestEntry, PayloadStore},
};
use crate::node::common::codec::{self, CodecError, GROUP};

/// The layout of a snapshot that has all payloads.
const SNAPSHOT_FORMAT: u16 = 1;
/// The layout of a snapshot that lists files of payloads.
const LISTING_FORMAT: u16 = 2;
/// The first version of the queue's records that statistics follow.
const STATISTICS_SINCE: u32 = 9;
/// The size limit of a record, bytes: a job with the largest payload, result, progress and history, and some reserve.
const RECORD_BYTES_MAX: usize = 32 << 20;
/// The most bytes of a record about a stored payload.
const STORED_PAYLOAD_BYTES_MAX: usize = 32;
/// The size of the format and the group, bytes.
const HEAD_BYTES: usize = size_of::<u16>() + size_of::<u32>();
/// How many bytes are collected before a write to the file.
const BUFFER_BYTES: usize = 256 << 10;
/// How many records are passed between the threads at a time, and how many such batches may wait.
const BATCH_RECORDS: usize = 1_000;
const BATCHES_MAX: usize = 4;
/// The length that shows the end of the records.
const END: [u8; 4] = [0; 4];

/// The reasons why a snapshot can't be read. The state stays unchanged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    /// The file can't be read, or ended early.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A record can't be decoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// A payload isn't the one that its record names.
    #[error("the payload of revision {0} is wrong")]
    WrongPayload(u64),
    /// The snapshot belongs to an unknown Raft group.
    #[error("unknown group {0}")]
    UnknownGroup(u32),
}

/// How a snapshot provides the stored payloads.
pub(crate) enum PayloadSource<'a> {
    /// It lists the files of this node that have them.
    Listed(&'a [FileManifestEntry]),
    /// It has them itself. The function returns the bytes of each, or no bytes to leave it out.
    Inside(&'a mut dyn FnMut(&StoredPayload) -> io::Result<Bytes>),
}

/// Writes a frozen state, and its statistics if its version has any.
pub(crate) fn write(
    image: &StateImage,
    statistics: &Statistics,
    mut payloads: PayloadSource<'_>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut out = io::BufWriter::with_capacity(BUFFER_BYTES, out);
    match payloads {
        PayloadSource::Listed(files) if !files.is_empty() => {
            write_head(&mut out, LISTING_FORMAT)?;
            for file in files {
                write_record(&mut out, &codec::encode_bare(file))?;
            }
            out.write_all(&END)?;
        }
        _ => write_head(&mut out, SNAPSHOT_FORMAT)?,
    }
    for record in image.records() {
        if let (Record::StoredPayload(payload), PayloadSource::Inside(bytes_of)) =
            (&record, &mut payloads)
        {
            let bytes = bytes_of(payload)?;
            let payload = if bytes.is_empty() { payload.to_lost() } else { *payload };
            write_record(&mut out, &codec::encode_bare(&Record::StoredPayload(payload)))?;
            write_record(&mut out, &bytes)?;
        } else {
            write_record(&mut out, &codec::encode_bare(&record))?;
        }
    }
    out.write_all(&END)?;
    if has_statistics(image) {
        for part in statistics.parts() {
            write_record(&mut out, &codec::encode_bare(&part))?;
        }
        out.write_all(&END)?;
    }
    out.flush()
}

/// Reads a state and its statistics. This thread reads and decodes the records while a second thread builds the state. Each does about
/// half of the work. The payloads go to `store`; without a store they are skipped.
pub(crate) fn read(
    source: &mut dyn Read,
    store: Option<&PayloadStore>,
) -> Result<(State, Statistics), RestoreError<SnapshotError>> {
    let mut records = RecordReader::open(source).map_err(RestoreError::Source)?;
    if let Some(store) = store {
        let reopened = store.reopen(mem::take(&mut records.files));
        reopened.map_err(|error| RestoreError::Source(error.into()))?;
    }
    let (batches, taken) = mpsc::sync_channel::<Vec<_>>(BATCHES_MAX);
    let state = thread::scope(|scope| {
        let state = scope.spawn(move || State::restore(taken.into_iter().flatten()));
        loop {
            let mut batch = Vec::new();
            while batch.len() < BATCH_RECORDS
                && records.payload_bytes < BUFFER_BYTES
                && let Some(record) = records.next()
            {
                batch.push(record);
            }
            let payloads = records.take_payloads();
            if let Some(store) = store
                && let Err(error) = store.append(&payloads)
            {
                batch.push(Err(error.into()));
            }
            // The other thread stops receiving once it has refused the state.
            if batch.is_empty() || batches.send(batch).is_err() {
                break;
            }
        }
        drop(batches);
        state.join().unwrap_or_else(|panic| resume_unwind(panic))
    })?;
    let mut statistics = Statistics::default();
    if has_statistics(&state.freeze()) {
        read_statistics(&mut records.source, &mut statistics).map_err(RestoreError::Source)?;
    }
    Ok((state, statistics))
}

fn has_statistics(image: &StateImage) -> bool {
    image.header().version >= STATISTICS_SINCE
}

fn read_statistics(
    source: &mut impl Read,
    statistics: &mut Statistics,
) -> Result<(), SnapshotError> {
    while let Some(body) = read_bytes(source)? {
        statistics.restore(codec::decode_bare(&body, RECORD_BYTES_MAX)?);
    }
    Ok(())
}

/// Reads only the list of files of a snapshot. It is empty if the snapshot has the payloads itself.
pub(crate) fn files(source: &mut dyn Read) -> Result<Vec<FileManifestEntry>, SnapshotError> {
    Ok(RecordReader::open(source)?.files)
}

/// Reads only the payloads of a snapshot that has them, in the order of its records.
pub(crate) fn payloads(
    source: &mut dyn Read,
) -> Result<impl Iterator<Item = Result<(Rev, Bytes), SnapshotError>>, SnapshotError> {
    let mut records = RecordReader::open(source)?;
    Ok(iter::from_fn(move || {
        loop {
            match records.next()? {
                Ok(_) if records.payloads.is_empty() => {}
                Ok(_) => return records.take_payloads().pop().map(Ok),
                Err(error) => return Some(Err(error)),
            }
        }
    }))
}

/// The records of a snapshot. Ends after an error.
struct RecordReader<R> {
    source: io::BufReader<R>,
    files: Vec<FileManifestEntry>,
    /// The payloads that followed the records so far.
    payloads: Vec<(Rev, Bytes)>,
    payload_bytes: usize,
    has_payloads: bool,
    is_over: bool,
}

impl<R: Read> RecordReader<R> {
    /// Reads everything before the first record.
    fn open(source: R) -> Result<Self, SnapshotError> {
        let mut source = io::BufReader::with_capacity(BUFFER_BYTES, source);
        let has_payloads = read_head(&mut source)? == SNAPSHOT_FORMAT;
        let mut files = Vec::new();
        if !has_payloads {
            while let Some(body) = read_bytes(&mut source)? {
                files.push(codec::decode_bare(&body, RECORD_BYTES_MAX)?);
            }
        }
        let (payloads, payload_bytes) = Default::default();
        Ok(Self { source, files, payloads, payload_bytes, has_payloads, is_over: false })
    }

    fn take_payloads(&mut self) -> Vec<(Rev, Bytes)> {
        self.payload_bytes = 0;
        mem::take(&mut self.payloads)
    }

    /// The next record; `None` at the end.
    fn read(&mut self) -> Result<Option<Record>, SnapshotError> {
        let Some(body) = read_bytes(&mut self.source)? else { return Ok(None) };
        let record = codec::decode_bare(&body, RECORD_BYTES_MAX)?;
        if let Record::StoredPayload(payload) = &record
            && self.has_payloads
        {
            let bytes = read_bytes(&mut self.source)?.unwrap_or_default();
            let is_right = if payload.is_lost() { bytes.is_empty() } else { payload.is_of(&bytes) };
            if !is_right {
                return Err(SnapshotError::WrongPayload(payload.rev.0));
            }
            self.payload_bytes += bytes.len();
            self.payloads.push((payload.rev, bytes.into()));
        }
        Ok(Some(record))
    }
}

impl<R: Read> Iterator for RecordReader<R> {
    type Item = Result<Record, SnapshotError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = if self.is_over { None } else { self.read().transpose() };
        self.is_over = !matches!(next, Some(Ok(_)));
        next
    }
}

fn write_head(out: &mut impl Write, format: u16) -> io::Result<()> {
    out.write_all(&format.to_le_bytes())?;
    out.write_all(&GROUP.to_le_bytes())
}

fn write_record(out: &mut impl Write, body: &[u8]) -> io::Result<()> {
    let length = u32::try_from(body.len())
        .ok()
        .filter(|length| *length as usize <= RECORD_BYTES_MAX)
        .ok_or_else(|| io::Error::other("a record is too long for a snapshot"))?;
    out.write_all(&length.to_le_bytes())?;
    out.write_all(body)
}

/// Reads the head of a snapshot, and returns its format.
fn read_head(source: &mut impl Read) -> Result<u16, SnapshotError> {
    let found = u16::from_le_bytes(read_array(source)?);
    if !(SNAPSHOT_FORMAT..=LISTING_FORMAT).contains(&found) {
        return Err(CodecError::UnknownFormat { found, expected: LISTING_FORMAT }.into());
    }
    let group = u32::from_le_bytes(read_array(source)?);
    if group != GROUP {
        return Err(SnapshotError::UnknownGroup(group));
    }
    Ok(found)
}

/// The bytes of the next record; `None` at the end.
fn read_bytes(source: &mut impl Read) -> Result<Option<Vec<u8>>, SnapshotError> {
    let bytes = u32::from_le_bytes(read_array(source)?) as usize;
    if bytes == 0 {
        return Ok(None);
    }
    if bytes > RECORD_BYTES_MAX {
        return Err(CodecError::TooLong { bytes, limit: RECORD_BYTES_MAX }.into());
    }
    let mut body = vec![0; bytes];
    source.read_exact(&mut body)?;
    Ok(Some(body))
}

fn read_array<const N: usize>(source: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    source.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests;
