//! Reads a file of jobs, as JSON or a table.
//!
//! A table is a header, and rows that all have its width. Whatever doesn't fit, or can be read in two ways, is refused with the flag
//! that settles it.

mod amounts;
mod columns;
mod error;
mod input;
mod json;
mod layout;
mod options;
mod parsed_job;
mod quoting;
mod reader;
mod rows;
mod survey;
mod types;
mod wrappers;

use std::{fs::File, path::Path};

use indicatif::{ProgressBar, ProgressStyle};

pub(crate) use self::{
    error::ImportError,
    input::{open, temporary_file},
    options::FileOptions,
    parsed_job::{IF_DATA, ParsedJob},
    reader::{JobFile, JobReader, RawJob},
};
use crate::cli::output::report::print_stderr;

/// Jobs are sent in requests of about this size, because other clients' calls wait behind each request, bytes.
pub(crate) const REQUEST_BYTES: usize = 512 << 10;
/// Enough notes for all titles, the header and some columns.
const NOTES_MAX: usize = 20;

/// Finds out how to read an opened file, and prints the notes about that.
pub(crate) fn prepare(
    file: File,
    path: &Path,
    options: FileOptions,
    progress: &ProgressBar,
) -> Result<JobFile, ImportError> {
    let file = JobFile::new(file, path, options, progress.clone())?;
    file.notes.iter().take(NOTES_MAX).for_each(|text| print_note(text, progress));
    if file.notes.len() > NOTES_MAX {
        print_note("more columns have such cells", progress);
    }
    Ok(file)
}

/// Says that a file has no jobs.
pub(crate) fn record_no_jobs(path: &Path, progress: &ProgressBar) {
    let name = if path == Path::new("-") { "stdin".into() } else { path.to_string_lossy() };
    print_note(&format!("{name} has no jobs"), progress);
}

fn print_note(text: &str, progress: &ProgressBar) {
    progress.suspend(|| print_stderr(&format!("note: {text}\n")));
}

/// Shows the progress on stderr, if that is a terminal.
pub(crate) fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {msg}  {bytes_per_sec}");
    ProgressBar::new_spinner().with_style(style.expect("it is valid")).with_message("checking")
}

/// Starts the progress over, for a pass through this many bytes.
fn show_length(progress: &ProgressBar, length: u64) {
    let template = "{bar:32} {percent}%  {msg}  {bytes_per_sec}  {eta} left";
    progress.set_style(ProgressStyle::with_template(template).expect("it is valid"));
    progress.set_length(length);
    progress.reset();
}

#[cfg(test)]
pub(crate) mod tests;
