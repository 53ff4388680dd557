//! Errors of the archive's files. Panics in sled become such errors, too.

use std::{
    io::{self, ErrorKind},
    panic::{AssertUnwindSafe, catch_unwind},
};

/// The reason why the archive can't continue.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ArchiveError {
    /// The content of the files is damaged. They would fail again.
    #[error("its files are damaged: {0}")]
    Damaged(String),
    /// The operating system refused access. The files may be intact.
    #[error("{0}")]
    Refused(String),
}

impl ArchiveError {
    /// Classifies an error of the file system.
    pub(super) fn from_io(action: &str, error: &io::Error) -> Self {
        let text = format!("{action}: {error}");
        match error.kind() {
            // sled says `Other` when another process has the files open.
            ErrorKind::PermissionDenied
            | ErrorKind::StorageFull
            | ErrorKind::QuotaExceeded
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::Other => Self::Refused(text),
            _ => Self::Damaged(text),
        }
    }

    fn from_sled(error: &sled::Error) -> Self {
        match error {
            sled::Error::Io(error) => Self::from_io("input or output failed", error),
            other => Self::Damaged(other.to_string()),
        }
    }
}

/// Runs an operation of sled, which may panic on damaged files. After a panic, nothing that the
/// operation left behind is used again.
pub(super) fn guarded<T>(run: impl FnOnce() -> sled::Result<T>) -> Result<T, ArchiveError> {
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(done) => done.map_err(|error| ArchiveError::from_sled(&error)),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Err(ArchiveError::Damaged(format!(
                "sled panicked: {}",
                text.unwrap_or("without a word")
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_and_a_corrupt_file_are_damage_and_a_full_disk_is_none() {
        let panicked = guarded(|| -> sled::Result<()> { panic!("page {} is gone", 7) });
        let text = "sled panicked: page 7 is gone".to_owned();
        assert_eq!(panicked, Err(ArchiveError::Damaged(text)));
        for (kind, is_damage) in [
            (ErrorKind::UnexpectedEof, true),
            (ErrorKind::NotADirectory, true),
            (ErrorKind::StorageFull, false),
            (ErrorKind::PermissionDenied, false),
        ] {
            let failed = guarded(|| -> sled::Result<()> { Err(sled::Error::Io(kind.into())) });
            assert_eq!(matches!(failed, Err(ArchiveError::Damaged(_))), is_damage, "{kind}");
        }
    }
}
