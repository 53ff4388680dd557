//! Errors in a file of jobs.

use std::{env, io};

use crate::{
    cli::{
        base::{Exit, Failure},
        output::report::shortened,
    },
    config::DecodeError,
};

/// The error that ends the reading of a file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    /// A line, counted from 1, isn't a valid job or can't be read.
    #[error("line {line}: {reason}")]
    Bad { line: u64, reason: String },
    /// The file as a whole can't be used.
    #[error("{0}")]
    File(String),
    /// The temporary file can't be written or read.
    #[error(
        "can't keep a copy of the jobs in {folder}: {0}; set TMPDIR to a folder with more space",
        folder = env::temp_dir().display()
    )]
    Spool(io::Error),
}

impl ImportError {
    pub(crate) fn at(line: u64, reason: impl Into<String>) -> Self {
        Self::Bad { line, reason: reason.into() }
    }

    /// Converts an error of the source at this line.
    pub(super) fn from_io(line: u64, source: &io::Error) -> Self {
        match DecodeError::inside(source).map_or(Some(line), |error| error.line) {
            Some(line) => Self::at(line, source.to_string()),
            None => Self::File(source.to_string()),
        }
    }
}

impl From<ImportError> for Failure {
    fn from(error: ImportError) -> Self {
        let code = if matches!(error, ImportError::Spool(_)) { "files" } else { "bad_line" };
        Self::new(Exit::FAILED, code, error.to_string())
    }
}

/// Returns the beginning of a user's text for a message, with invisible characters spelled out.
pub(super) fn visible(text: &str) -> String {
    let spelled = |character: char| {
        if character.is_ascii() {
            character.to_string()
        } else {
            character.escape_debug().to_string()
        }
    };
    shortened(text.trim_ascii(), 40).chars().map(spelled).collect()
}
