//! The bytes of a snapshot file, which the module's documentation draws.

use std::io;

use bytes::{Buf, Bytes};

use crate::{File, disk::read_exact_at};

const MAGIC: &[u8; 8] = b"RAFTSNAP";
const VERSION: u32 = 1;
/// The number of bytes before the metadata.
pub(super) const HEADER_PREFIX: usize = 8 + 4 + 4 + 4;
/// The number of bytes before a chunk's data.
pub(super) const CHUNK_PREFIX: usize = 4 + 4;
/// The size of the trailer without its prefix, which looks like a chunk's.
pub(super) const TRAILER_BODY: usize = 8 + 4;
/// The maximum data in one chunk, bytes.
pub(super) const CHUNK_BYTES_MAX: usize = 1 << 20;
/// The maximum metadata, bytes.
pub(super) const META_BYTES_MAX: usize = 1 << 20;

/// Encodes the header of a snapshot. `meta` must have at most [`META_BYTES_MAX`] bytes.
pub(super) fn encode_header(meta: &[u8]) -> Vec<u8> {
    let version = VERSION.to_le_bytes();
    let length = length_u32(meta.len()).to_le_bytes();
    let checksum = header_checksum(version, length, meta).to_le_bytes();
    [MAGIC.as_slice(), &version, &length, &checksum, meta].concat()
}

/// Encodes one chunk. `data` must have 1 to [`CHUNK_BYTES_MAX`] bytes.
pub(super) fn encode_chunk(data: &[u8]) -> Vec<u8> {
    let length = length_u32(data.len()).to_le_bytes();
    [length.as_slice(), &crc32fast::hash(data).to_le_bytes(), data].concat()
}

/// Encodes the end of a snapshot.
pub(super) fn encode_trailer(total: u64, checksum: u32) -> Vec<u8> {
    let body = [total.to_le_bytes().as_slice(), &checksum.to_le_bytes()].concat();
    [[0; 4].as_slice(), &crc32fast::hash(&body).to_le_bytes(), &body].concat()
}

/// A chunk, or the trailer after the last chunk.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ChunkOrTrailer {
    Chunk(Vec<u8>),
    Trailer { total: u64, checksum: u32 },
}

/// Returns the metadata of the snapshot in `file`, and the offset of its first chunk.
///
/// # Errors
/// `InvalidData` with the reason if there is no valid header, and the disk's own errors.
pub(super) fn read_header(file: &dyn File) -> io::Result<(Bytes, u64)> {
    let mut prefix = [0; HEADER_PREFIX];
    read_all(file, &mut prefix, 0)?;
    let (magic, mut rest) = prefix.split_at(MAGIC.len());
    let (version, length, checksum) = (rest.get_u32_le(), rest.get_u32_le(), rest.get_u32_le());
    if magic != MAGIC {
        return Err(damaged("it isn't a snapshot"));
    }
    if version != VERSION {
        return Err(damaged("this program doesn't support its format version"));
    }
    let meta_len = usize::try_from(length).unwrap_or(usize::MAX);
    if meta_len > META_BYTES_MAX {
        return Err(damaged("its header is too long"));
    }
    let mut meta = vec![0; meta_len];
    read_all(file, &mut meta, HEADER_PREFIX as u64)?;
    if header_checksum(version.to_le_bytes(), length.to_le_bytes(), &meta) != checksum {
        return Err(damaged("the checksum of its header is wrong"));
    }
    Ok((meta.into(), (HEADER_PREFIX + meta_len) as u64))
}

/// Returns the chunk or trailer at `offset`, and its size in bytes.
///
/// # Errors
/// `InvalidData` with the reason if it is invalid, and the disk's own errors.
pub(super) fn read_piece(file: &dyn File, offset: u64) -> io::Result<(ChunkOrTrailer, u64)> {
    let mut prefix = [0; CHUNK_PREFIX];
    read_all(file, &mut prefix, offset)?;
    let mut prefix = prefix.as_slice();
    let (length, checksum) = (prefix.get_u32_le(), prefix.get_u32_le());
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    if length > CHUNK_BYTES_MAX {
        return Err(damaged("a chunk is too long"));
    }
    let mut body = vec![0; if length == 0 { TRAILER_BODY } else { length }];
    read_all(file, &mut body, offset + CHUNK_PREFIX as u64)?;
    if crc32fast::hash(&body) != checksum {
        return Err(damaged("the checksum of a chunk is wrong"));
    }
    let size = (CHUNK_PREFIX + body.len()) as u64;
    if length > 0 {
        return Ok((ChunkOrTrailer::Chunk(body), size));
    }
    let mut body = body.as_slice();
    Ok((ChunkOrTrailer::Trailer { total: body.get_u64_le(), checksum: body.get_u32_le() }, size))
}

/// Returns an error about damaged bytes.
pub(super) fn damaged(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

fn read_all(file: &dyn File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    match read_exact_at(file, buffer, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(damaged("it ends too early"))
        }
        result => result,
    }
}

pub(super) fn header_checksum(version: [u8; 4], length: [u8; 4], meta: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&version);
    hasher.update(&length);
    hasher.update(meta);
    hasher.finalize()
}

fn length_u32(length: usize) -> u32 {
    u32::try_from(length).expect("chunks and metas are limited to 1 MiB where they come in")
}
