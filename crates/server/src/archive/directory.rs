//! Opens the archive's directory, or sets it aside if its content is damaged.
//!
//! Two files in the directory don't belong to sled. `opening` has one byte for each opening that did
//! not finish. After two unfinished openings there is no third try, whatever ended them (perhaps a lack
//! of memory, because damaged lengths ask for too much). `failed` has the reason why the archive was
//! given up while it was in use. The folder `copy` has a rewritten archive that isn't complete yet.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicU64},
    time::{Duration, Instant},
};

use super::{
    error::ArchiveError,
    store::{Store, StoredJobTotals},
};

const OPENING: &str = "opening";
const FAILED: &str = "failed";
const COPY: &str = "copy";
/// The file that sled keeps locked until its threads have ended.
const LOCKED: &str = "db";
/// How long to wait for that lock, and the pause between two tries.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_PAUSE: Duration = Duration::from_millis(10);
/// After this many unfinished openings the archive isn't opened again.
const OPENINGS_MAX: u64 = 2;

/// Opens the archive in `directory`. If it is damaged, renames it to `<directory>.damaged`, which
/// replaces an older damaged archive, and begins an empty archive.
pub(super) fn open(
    directory: &Path,
    unreadable: &Arc<AtomicU64>,
) -> Result<(Store, StoredJobTotals), ArchiveError> {
    let opened = match reason_not_to_open(directory) {
        Some(reason) => Err(ArchiveError::Damaged(reason)),
        None => try_open(directory, unreadable),
    };
    match opened {
        Err(ArchiveError::Damaged(reason)) => {
            let aside = set_aside(directory)?;
            tracing::warn!(
                reason,
                aside = %aside.display(),
                "the archive of finished jobs is damaged; it was moved aside, and a new one begins"
            );
            try_open(directory, unreadable)
        }
        other => other,
    }
}

/// Records that the files must not be opened again.
pub(super) fn mark_failed(directory: &Path, reason: &str) {
    // If this fails, the next opening detects the damage by itself.
    let _ = fs::write(directory.join(FAILED), reason);
}

fn try_open(
    directory: &Path,
    unreadable: &Arc<AtomicU64>,
) -> Result<(Store, StoredJobTotals), ArchiveError> {
    if !directory.exists() {
        tracing::info!(directory = %directory.display(), "started an archive of finished jobs");
    }
    let failed = |error| ArchiveError::from_io("cannot make it", &error);
    // The archive has payloads and results, and sled makes its files readable by all.
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
    remove_copy(directory);
    let opening = directory.join(OPENING);
    mark_opening(&opening).map_err(failed)?;
    let opened = Store::open(directory, Arc::clone(unreadable))?;
    fs::remove_file(&opening).map_err(failed)?;
    Ok(opened)
}

/// Creates an empty store for a rewritten archive. It is inside the directory, which may be on a disk of its own.
pub(super) fn open_copy(directory: &Path) -> Result<(Store, StoredJobTotals), ArchiveError> {
    let copy = directory.join(COPY);
    remove(&copy).map_err(|error| ArchiveError::from_io("cannot remove an old copy", &error))?;
    Store::open(&copy, Arc::default())
}

/// Removes a copy that isn't needed. If that fails, the next rewrite reports it.
pub(super) fn remove_copy(directory: &Path) {
    let _ = remove(&directory.join(COPY));
}

/// Replaces the archive with its complete copy, once both are closed, and deletes an archive that was set aside. A crash meanwhile
/// may lose the archive.
pub(super) fn replace_with_copy(directory: &Path) -> io::Result<()> {
    let copy = directory.join(COPY);
    wait_until_closed(directory)?;
    wait_until_closed(&copy)?;

    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path != copy {
            remove(&path)?;
        }
    }
    for entry in fs::read_dir(&copy)? {
        let entry = entry?;
        fs::rename(entry.path(), directory.join(entry.file_name()))?;
    }

    remove(&copy)?;
    remove(&damaged_path(directory))?;
    File::open(directory)?.sync_all()
}

fn wait_until_closed(directory: &Path) -> io::Result<()> {
    let file = File::open(directory.join(LOCKED))?;
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    loop {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                std::thread::sleep(CLOSE_PAUSE);
            }
            locked => return locked.map_err(io::Error::from),
        }
    }
}

/// Adds a byte to `opening`, and syncs it to the disk before the opening begins.
fn mark_opening(opening: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).open(opening)?;
    file.write_all(b".")?;
    file.sync_all()
}

/// Removes the byte of this opening, because the process stops for other reasons before the opening has
/// finished.
pub(super) fn cancel_opening(directory: &Path) {
    let file = OpenOptions::new().write(true).open(directory.join(OPENING));
    // If this fails, a second interrupted opening sets the archive aside. That is acceptable, because
    // the archive may be lost.
    let _ = file.and_then(|file| {
        let openings = file.metadata()?.len();
        file.set_len(openings.saturating_sub(1))
    });
}

/// The reason not to open the existing archive; `None` if it can be opened.
fn reason_not_to_open(directory: &Path) -> Option<String> {
    if let Ok(reason) = fs::read_to_string(directory.join(FAILED)) {
        return Some(format!("it was abandoned: {reason}"));
    }
    let openings = fs::metadata(directory.join(OPENING)).map_or(0, |opening| opening.len());
    (openings >= OPENINGS_MAX).then(|| format!("opening it failed {openings} times"))
}

/// The size of the archive's files, and of those of a damaged archive that was set aside, bytes.
pub(super) fn bytes(directory: &Path) -> u64 {
    fn directory_bytes(path: &Path) -> u64 {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        let sizes = entries.filter_map(|entry| {
            let found = entry.metadata().ok()?;
            // sled's files have holes.
            Some(if found.is_dir() { directory_bytes(&entry.path()) } else { found.blocks() * 512 })
        });
        sizes.sum()
    }
    // An archive on another disk takes nothing from the queue.
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    let is_beside = |path: &&Path| device(path) == directory.parent().and_then(device);
    [directory, &damaged_path(directory)].into_iter().filter(is_beside).map(directory_bytes).sum()
}

/// Deletes these files.
pub(super) fn delete(directory: &Path) {
    for path in [directory, &damaged_path(directory)] {
        if let Err(error) = remove(path) {
            tracing::warn!(path = %path.display(), %error, "cannot delete the archive");
        }
    }
}

/// Where a damaged archive is kept.
pub(super) fn damaged_path(directory: &Path) -> PathBuf {
    let mut name = directory.as_os_str().to_owned();
    name.push(".damaged");
    name.into()
}

fn set_aside(directory: &Path) -> Result<PathBuf, ArchiveError> {
    let aside = damaged_path(directory);
    let failed = |error| ArchiveError::from_io("cannot set it aside", &error);
    remove(&aside).map_err(failed)?;
    match fs::rename(directory, &aside) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(error)),
        Ok(()) | Err(_) => Ok(aside),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests;
