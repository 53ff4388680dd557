//! Errors in a file of jobs.

use std::io;

use crate::{
    cli::base::{Exit, Failure},
    config::DecodeError,
};

/// The error that ends the reading of a file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    /// A line isn't a valid job.
    #[error("line {line}: {reason}")]
    Bad {
        /// From 1.
        line: u64,
        /// The reason, for people.
        reason: String,
    },
    /// The input can't be read further.
    #[error("line {line}: {source}")]
    Io {
        /// The current line.
        line: u64,
        /// The error of the source.
        source: io::Error,
    },
    /// The file isn't text.
    #[error("{0}")]
    File(String),
}

impl ImportError {
    /// Converts an error of the source at this line.
    pub(super) fn of_io(line: u64, source: io::Error) -> Self {
        match DecodeError::inside(&source) {
            Some(DecodeError { line: Some(line), .. }) => {
                Self::Bad { line: *line, reason: source.to_string() }
            }
            Some(DecodeError { line: None, .. }) => Self::File(source.to_string()),
            None => Self::Io { line, source },
        }
    }
}

impl From<ImportError> for Failure {
    fn from(error: ImportError) -> Self {
        Self::new(Exit::FAILED, "bad_line", error.to_string())
    }
}
