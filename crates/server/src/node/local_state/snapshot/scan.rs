//! Finds out what a snapshot with all payloads contains while its bytes pass by. Decodes only a few of its records.

use std::mem;

use state::{JobId, Record, Rev};

use super::{END, HEAD_BYTES, RECORD_BYTES_MAX, STORED_PAYLOAD_BYTES_MAX};
use crate::node::common::codec;

/// What a backup contains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupContents {
    /// The revision of the queue.
    pub rev: Rev,
    /// The number of jobs, including finished jobs.
    pub jobs: u64,
    /// The jobs whose payload was left out because it was damaged.
    pub without_payload: Vec<JobId>,
}

/// Collects the [`BackupContents`]. Accepts any bytes; the result only counts if the backup's checksum is right.
#[derive(Debug)]
pub(crate) struct Scanner {
    pub(crate) contents: BackupContents,
    /// The bytes of an incomplete record.
    buffer: Vec<u8>,
    /// How many bytes are still to come before the first record.
    head_bytes: usize,
    expected: Expected,
}

/// The next part of the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expected {
    /// A record of interest: the header, or a job without payload.
    Wanted,
    AnyRecord,
    Payload,
    Nothing,
}

impl Scanner {
    /// Creates a scanner for a snapshot that starts at this offset.
    pub(crate) fn starting_at(offset: usize) -> Self {
        let (contents, buffer) = Default::default();
        Self { contents, buffer, head_bytes: offset + HEAD_BYTES, expected: Expected::Wanted }
    }

    /// Takes the next bytes.
    pub(crate) fn take(&mut self, bytes: &[u8]) {
        let (head, bytes) = bytes.split_at(self.head_bytes.min(bytes.len()));
        self.head_bytes -= head.len();
        let mut buffer = mem::take(&mut self.buffer);
        buffer.extend_from_slice(bytes);
        let mut start = 0;
        while self.expected != Expected::Nothing {
            let next = buffer[start..].split_first_chunk();
            let next = next.map(|(length, rest)| (u32::from_le_bytes(*length) as usize, rest));
            match next {
                Some((length, _)) if length > RECORD_BYTES_MAX => self.expected = Expected::Nothing,
                Some((length, rest)) if length <= rest.len() => {
                    self.expected = self.consume(&rest[..length]);
                    start += END.len() + length;
                }
                _ => {
                    buffer.drain(..start);
                    self.buffer = buffer;
                    return;
                }
            }
        }
    }

    /// Takes a record or a payload, and returns what follows it.
    fn consume(&mut self, body: &[u8]) -> Expected {
        let limit = match self.expected {
            Expected::Payload if body.is_empty() => return Expected::Wanted,
            Expected::Payload => return Expected::AnyRecord,
            _ if body.is_empty() => return Expected::Nothing,
            Expected::Wanted => RECORD_BYTES_MAX,
            Expected::AnyRecord | Expected::Nothing => STORED_PAYLOAD_BYTES_MAX,
        };
        match codec::decode_bare(body, limit) {
            Ok(Record::StoredPayload(_)) => return Expected::Payload,
            Ok(Record::Header(header)) => {
                (self.contents.rev, self.contents.jobs) = (header.rev, header.jobs);
            }
            Ok(Record::Job { job, .. } | Record::JobWith { job, .. }) => {
                self.contents.without_payload.push(job.id().clone());
            }
            _ => {}
        }
        Expected::AnyRecord
    }
}
