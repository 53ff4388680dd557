//! A received snapshot as several files, so that each part can be deleted once it is read. Then installing a snapshot needs its
//! length on the disk only once.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
};

use crate::{Disk, File};

/// The most pieces of a snapshot that has the announced length.
const PIECES: u64 = 64;
/// The least length of a piece, bytes.
const PIECE_BYTES_MIN: u64 = 256 << 10;

/// A file in pieces that is written from its start to its end. It is never durable: the next start removes what is left of it.
#[derive(Debug)]
pub(super) struct SplitFile {
    disk: Arc<dyn Disk>,
    /// The path of a file whose name the pieces share.
    path: PathBuf,
    piece_bytes: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` for a piece that was deleted.
    pieces: Vec<Option<Box<dyn File>>>,
    len: u64,
    is_read_once: bool,
}

impl SplitFile {
    /// Creates an empty file that will get about `length` bytes.
    pub(super) fn new(disk: Arc<dyn Disk>, path: PathBuf, length: u64) -> Self {
        let piece_bytes = length.div_ceil(PIECES).max(PIECE_BYTES_MIN);
        Self { disk, path, piece_bytes, state: Mutex::default() }
    }

    /// From now on, a read deletes the pieces before it.
    pub(super) fn read_once(&self) {
        self.lock().is_read_once = true;
    }

    /// The piece that has this offset, the offset in it, and how many of `len` bytes it has from there on.
    fn locate(&self, offset: u64, len: usize) -> (usize, u64, usize) {
        let (number, within) = (offset / self.piece_bytes, offset % self.piece_bytes);
        let rest = usize::try_from(self.piece_bytes - within).unwrap_or(usize::MAX);
        (usize::try_from(number).unwrap_or(usize::MAX), within, len.min(rest))
    }

    fn path_of(&self, number: usize) -> PathBuf {
        self.path.with_extension(format!("{number}.partial"))
    }

    fn remove(&self, pieces: &mut [Option<Box<dyn File>>]) {
        for (number, piece) in pieces.iter_mut().enumerate() {
            if piece.take().is_some() {
                // If the file can't be removed now, the next start removes it.
                let _ = self.disk.remove(&self.path_of(number));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

impl File for SplitFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let (number, within, len) = self.locate(offset, buffer.len());
        let mut state = self.lock();
        if offset >= state.len {
            return Ok(0);
        }
        if state.is_read_once {
            self.remove(&mut state.pieces[..number]);
        }
        let piece = state.pieces[number].as_ref().ok_or(io::ErrorKind::NotFound)?;
        piece.read_at(&mut buffer[..len], within)
    }

    fn write_at(&self, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        let mut state = self.lock();
        while !bytes.is_empty() {
            let (number, within, len) = self.locate(offset, bytes.len());
            if number == state.pieces.len() {
                let piece = self.disk.open(&self.path_of(number))?;
                // A removed file with this name may have come back after a power cut.
                piece.set_len(0)?;
                state.pieces.push(Some(piece));
            }
            let piece = state.pieces.get(number).and_then(Option::as_ref);
            piece.ok_or(io::ErrorKind::InvalidInput)?.write_at(&bytes[..len], within)?;
            (bytes, offset) = (&bytes[len..], offset + len as u64);
            state.len = state.len.max(offset);
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.lock().len)
    }
}

impl Drop for SplitFile {
    fn drop(&mut self) {
        self.remove(&mut self.lock().pieces);
    }
}
