//! Sends output to the disk as it arrives.
//!
//! Linux would keep it in the page cache for half a minute, and then write hundreds of megabytes at once. Raft's fsyncs would wait
//! behind that for long enough to cause an election.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt as _};

use super::eviction::BLOCK_BYTES;

/// Appends go to the disk in steps of this size, bytes. That bounds their IO operations to 256 per second.
const STEP_BYTES: u64 = 32 << 10;

/// Writes at the end of a file of `len` bytes, and starts the writeback without waiting for it.
pub(super) fn append(file: &File, len: u64, bytes: &[u8]) -> io::Result<()> {
    file.write_all_at(bytes, len)?;
    start(file, due(len..len + bytes.len() as u64));
    Ok(())
}

/// The part of a file that goes to the disk after this write.
fn due(written: Range<u64>) -> Range<u64> {
    // A short job's first write is also its last. For a single block, an early write doesn't help: its metadata is larger.
    if written.start == 0 && written.end > BLOCK_BYTES {
        return written;
    }
    written.start / STEP_BYTES * STEP_BYTES..written.end / STEP_BYTES * STEP_BYTES
}

/// On dirty pages, this advice has the effect of `sync_file_range`, which has no safe wrapper.
#[cfg(target_os = "linux")]
fn start(file: &File, range: Range<u64>) {
    if let Some(len) = std::num::NonZeroU64::new(range.end - range.start) {
        _ = rustix::fs::fadvise(file, range.start, Some(len), rustix::fs::Advice::DontNeed);
    }
}

#[cfg(not(target_os = "linux"))]
fn start(_: &File, _: Range<u64>) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_than_a_step_stays_dirty_and_short_lines_share_a_write() {
        for piece in [10, 5000, 44_000, 256 << 10] {
            let (mut clean, mut writes) = (0, 0);
            for len in (0..5000).map(|count| count * piece) {
                let due = due(len..len + piece);
                assert!(due.start <= clean, "{piece}: {due:?} leaves a hole after {clean}");
                (clean, writes) = (clean.max(due.end), writes + u64::from(!due.is_empty()));
                assert!(len + piece - clean < STEP_BYTES, "{piece}");
            }
            assert!(writes <= 1 + clean / STEP_BYTES, "{piece}: {writes}");
        }
        assert_eq!([due(0..100), due(0..20_000)], [0..0, 0..20_000]);
    }
}
