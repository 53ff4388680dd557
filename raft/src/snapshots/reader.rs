//! Reads a snapshot's data and checks every byte.

use std::{
    io::{self, Read},
    sync::Arc,
};

use bytes::Bytes;

use super::format::{self, ChunkOrTrailer, damaged};
use crate::File;

/// The data of one snapshot. It reports the end of the data only after the trailer has matched. It
/// reports damage as `InvalidData`, and never returns damaged bytes.
#[derive(Debug)]
pub struct SnapshotReader {
    file: Arc<dyn File>,
    /// The offset of the next chunk or trailer.
    offset: u64,
    chunk: Vec<u8>,
    /// The number of bytes of `chunk` that were already returned.
    taken: usize,
    total: u64,
    checksum: crc32fast::Hasher,
    is_finished: bool,
}

impl SnapshotReader {
    /// Starts to read `file`. Returns the snapshot's metadata and the reader.
    pub(super) fn open(file: Arc<dyn File>) -> io::Result<(Bytes, Self)> {
        let (meta, offset) = format::read_header(file.as_ref())?;
        let reader = Self {
            file,
            offset,
            chunk: Vec::new(),
            taken: 0,
            total: 0,
            checksum: crc32fast::Hasher::new(),
            is_finished: false,
        };
        Ok((meta, reader))
    }

    /// Checks every byte of the file without returning any data. After an error,
    /// [`SnapshotReader::offset`] is the position of the damage.
    pub(super) fn verify(&mut self) -> io::Result<()> {
        while !self.is_finished {
            self.advance()?;
        }
        Ok(())
    }

    /// Returns the offset of the next chunk or trailer.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads the next chunk or the trailer.
    fn advance(&mut self) -> io::Result<()> {
        let (piece, size) = format::read_piece(self.file.as_ref(), self.offset)?;
        match piece {
            ChunkOrTrailer::Chunk(data) => {
                self.checksum.update(&data);
                self.total += data.len() as u64;
                self.chunk = data;
                self.taken = 0;
            }
            ChunkOrTrailer::Trailer { total, checksum } => self.check_end(total, checksum, size)?,
        }
        self.offset += size;
        Ok(())
    }

    fn check_end(&mut self, total: u64, checksum: u32, size: u64) -> io::Result<()> {
        if total != self.total || checksum != self.checksum.clone().finalize() {
            return Err(damaged("its chunks don't match its checksum"));
        }
        if self.file.len()? != self.offset + size {
            return Err(damaged("it contains data after its end"));
        }
        self.chunk.clear();
        self.taken = 0;
        self.is_finished = true;
        Ok(())
    }
}

impl Read for SnapshotReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.chunk.len() && !self.is_finished {
            self.advance()?;
        }
        let rest = &self.chunk[self.taken..];
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        self.taken += count;
        Ok(count)
    }
}
