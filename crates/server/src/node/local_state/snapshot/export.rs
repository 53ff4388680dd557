//! Turns a snapshot that lists this node's files into a snapshot with all payloads, for another node, while it is read.

use std::{
    io::{self, BufReader, Cursor, Read},
    sync::Arc,
};

use bytes::Bytes;
use state::{JobId, Record, StoredPayload};

use super::{
    BUFFER_BYTES, END, LISTING_FORMAT, RECORD_BYTES_MAX, SNAPSHOT_FORMAT, STORED_PAYLOAD_BYTES_MAX,
    SnapshotError, read_bytes, read_head, write_head, write_record,
};
use crate::node::common::codec;

/// Returns the bytes of a payload.
type PayloadLoader = Arc<dyn Fn(&StoredPayload) -> io::Result<Bytes> + Send + Sync>;

/// Exports this node's snapshots.
pub(crate) struct Exporter {
    pub(crate) bytes_of: PayloadLoader,
    /// A job whose payload is known to have no good copy.
    pub(crate) unrepaired: Option<JobId>,
}

/// Whether the snapshot that begins with these bytes lists files of this node.
pub(crate) fn lists_files(mut head: &[u8]) -> bool {
    read_head(&mut head).is_ok_and(|format| format == LISTING_FORMAT)
}

impl raft::SnapshotExporter for Exporter {
    fn length(&self, snapshot: &mut dyn Read) -> io::Result<u64> {
        if let Some(job) = &self.unrepaired {
            return Err(io::Error::other(format!(
                "the payload of job {} is damaged",
                job.as_str()
            )));
        }
        let (mut parts, mut part, mut length) = (PartReader::from_source(snapshot), Vec::new(), 0);
        loop {
            let payload = parts.next(&mut part)?;
            if part.is_empty() {
                return Ok(length);
            }
            length += part.len() as u64;
            if let Some(payload) = payload {
                // Damage must show while the peer still has its copy: it may give that up to free space for this snapshot.
                length += (END.len() + (self.bytes_of)(&payload)?.len()) as u64;
            }
        }
    }

    fn open(&self, snapshot: Box<dyn Read + Send>) -> Box<dyn Read + Send> {
        let (parts, bytes_of) = (PartReader::from_source(snapshot), Arc::clone(&self.bytes_of));
        Box::new(ExportReader { parts, bytes_of, part: Cursor::default() })
    }
}

/// The parts of the exported snapshot, without the payloads.
struct PartReader<R> {
    source: BufReader<R>,
    next: NextPart,
}

enum NextPart {
    Head,
    Record,
    Statistics,
}

impl<R: Read> PartReader<R> {
    fn from_source(source: R) -> Self {
        Self { source: BufReader::with_capacity(BUFFER_BYTES, source), next: NextPart::Head }
    }

    /// Replaces `part` by the next, which is empty at the end. Returns the payload that must follow it.
    fn next(&mut self, part: &mut Vec<u8>) -> io::Result<Option<StoredPayload>> {
        part.clear();
        match self.next {
            NextPart::Head => {
                read_head(&mut self.source).map_err(as_io)?;
                while read_bytes(&mut self.source).map_err(as_io)?.is_some() {}
                write_head(part, SNAPSHOT_FORMAT)?;
                self.next = NextPart::Record;
            }
            NextPart::Record => {
                let Some(body) = read_bytes(&mut self.source).map_err(as_io)? else {
                    part.extend(END);
                    self.next = NextPart::Statistics;
                    return Ok(None);
                };
                write_record(part, &body)?;
                // Only short records can be about a stored payload.
                if body.len() <= STORED_PAYLOAD_BYTES_MAX
                    && let Ok(Record::StoredPayload(payload)) =
                        codec::decode_bare(&body, RECORD_BYTES_MAX)
                {
                    return Ok(Some(payload));
                }
            }
            NextPart::Statistics => {
                _ = (&mut self.source).take(BUFFER_BYTES as u64).read_to_end(part)?;
            }
        }
        Ok(None)
    }
}

fn as_io(error: SnapshotError) -> io::Error {
    match error {
        SnapshotError::Io(error) => error,
        other => io::Error::other(other),
    }
}

/// The exported snapshot.
struct ExportReader {
    parts: PartReader<Box<dyn Read + Send>>,
    bytes_of: PayloadLoader,
    part: Cursor<Vec<u8>>,
}

impl Read for ExportReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.position() >= self.part.get_ref().len() as u64 {
            self.part.set_position(0);
            if let Some(payload) = self.parts.next(self.part.get_mut())? {
                write_record(self.part.get_mut(), &(self.bytes_of)(&payload)?)?;
            }
        }
        self.part.read(buffer)
    }
}
