//! A snapshot file that is being sent to a peer. If the state machine's snapshots refer to its own files, the file for the peer is
//! generated while it is sent, so it takes no disk space.

use std::{
    collections::VecDeque,
    fmt,
    io::{self, Read},
    sync::Mutex,
};

use bytes::Bytes;

use super::{
    format::{self, CHUNK_BYTES_MAX, CHUNK_PREFIX, HEADER_PREFIX, TRAILER_BODY},
    store::SnapshotFile,
};
use crate::SnapshotExporter;

/// How many bytes before the last read stay in memory: more than a broken connection can lose, so the next continues without
/// making the file from its start.
const KEPT_BYTES: u64 = 6 << 20;

/// The bytes of a snapshot file that a peer can read. They are the same whenever they are read.
pub struct OutgoingSnapshot {
    /// This replica's own snapshot.
    pub file: SnapshotFile,
    /// The length of the file for the peer, bytes.
    pub len: u64,
    /// `None` if the peer can read `of`.
    export: Option<ExportSource>,
}

/// The exporter that generates the file for the peer, and its progress.
type ExportSource = (Box<dyn SnapshotExporter>, Mutex<Option<ExportStream>>);

/// A file that is being generated.
struct ExportStream {
    /// `None` once the trailer is made.
    data: Option<Box<dyn Read + Send>>,
    total: u64,
    checksum: crc32fast::Hasher,
    /// The last parts that were made, each with its offset.
    parts: VecDeque<(u64, Bytes)>,
    end: u64,
}

impl fmt::Debug for OutgoingSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outgoing").field("len", &self.len).finish_non_exhaustive()
    }
}

impl OutgoingSnapshot {
    /// Prepares a snapshot for a peer. With an exporter, it reads the whole snapshot, so call it on a blocking thread.
    ///
    /// # Errors
    /// Those of [`SnapshotExporter::length`].
    pub fn new(
        file: SnapshotFile,
        exporter: Option<Box<dyn SnapshotExporter>>,
    ) -> io::Result<Self> {
        let Some(exporter) = exporter else {
            return Ok(Self { len: file.len, file, export: None });
        };
        let data_bytes = exporter.length(&mut file.reader()?)?;
        let chunks = data_bytes.div_ceil(CHUNK_BYTES_MAX as u64);
        let around = HEADER_PREFIX + file.meta.len() + CHUNK_PREFIX + TRAILER_BODY;
        let len = data_bytes + chunks * CHUNK_PREFIX as u64 + around as u64;
        Ok(Self { file, len, export: Some((exporter, Mutex::default())) })
    }

    /// Returns 1 to `len` bytes from `offset` on, which must be below the length. Blocks on the disk.
    ///
    /// # Errors
    /// Those of the disk and of the machine's files. A later read tries again.
    pub fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let Some((exporter, making)) = &self.export else { return self.file.read_raw(offset, len) };
        let mut kept = making.lock().expect("nothing panics while it holds this lock");
        let reaches_back = |export_stream: &ExportStream| {
            export_stream.parts.front().is_some_and(|first| first.0 <= offset)
        };
        let mut making = match kept.take().filter(reaches_back) {
            Some(making) => making,
            None => {
                ExportStream::new(exporter.open(Box::new(self.file.reader()?)), &self.file.meta)
            }
        };
        while making.end <= offset {
            making.make_part()?;
            while making.parts.get(1).is_some_and(|second| second.0 + KEPT_BYTES <= offset) {
                making.parts.pop_front();
            }
        }
        let (start, part) =
            making.parts.iter().rfind(|part| part.0 <= offset).expect("it was made");
        let from = usize::try_from(offset - start).expect("it is within a part");
        let bytes = part.slice(from..part.len().min(from + len));
        *kept = Some(making);
        Ok(bytes)
    }
}

impl ExportStream {
    fn new(data: Box<dyn Read + Send>, meta: &[u8]) -> Self {
        let (total, checksum, parts, end) = Default::default();
        let mut making = Self { data: Some(data), total, checksum, parts, end };
        making.add(format::encode_header(meta));
        making
    }

    /// Makes the next chunk, or the trailer.
    fn make_part(&mut self) -> io::Result<()> {
        let data = self.data.as_mut().ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut chunk = Vec::with_capacity(CHUNK_BYTES_MAX);
        data.take(CHUNK_BYTES_MAX as u64).read_to_end(&mut chunk)?;
        if chunk.is_empty() {
            self.data = None;
            self.add(format::encode_trailer(self.total, self.checksum.clone().finalize()));
        } else {
            self.checksum.update(&chunk);
            self.total += chunk.len() as u64;
            self.add(format::encode_chunk(&chunk));
        }
        Ok(())
    }

    fn add(&mut self, part: Vec<u8>) {
        let start = self.end;
        self.end += part.len() as u64;
        self.parts.push_back((start, part.into()));
    }
}
