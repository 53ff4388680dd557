//! Reads a file of jobs, as JSON or a table, and reports its probable mistakes.

mod amounts;
mod cells;
mod error;
mod fence;
mod format;
mod json;
mod layout;
mod parsed_job;
mod rows;
mod sheet;
mod titles;

use std::{
    collections::BTreeSet,
    io::{self, IsTerminal as _},
    path::Path,
};

use indicatif::{ProgressBar, ProgressStyle};

use self::cells::Column;
pub(crate) use self::{error::ImportError, format::JobReader, parsed_job::ParsedJob};
use super::decoded::{Source, text_reader};
use crate::{
    cli::{base::Failure, output::report::print_stderr},
    client::ClientError,
    wire::AddRequest,
};

/// Jobs are sent in requests of about this size, because other clients' calls wait behind each request, bytes.
pub(crate) const REQUEST_BYTES: usize = 512 << 10;
/// How many lines of a file get a hint, and how many columns a note.
const HINTS_MAX: usize = 10;

/// The values for jobs that don't have their own.
#[derive(Clone, Default)]
pub(crate) struct JobDefaults {
    pub(crate) job: AddRequest,
    /// How long a job is retried, which depends on its own backoff.
    pub(crate) retry_for: Option<std::time::Duration>,
}

impl JobDefaults {
    /// The length of the defaults as JSON, apart from those for the queue.
    pub(crate) fn option_bytes(&self) -> usize {
        let options = AddRequest { queue: None, private: None, payload: None, ..self.job.clone() };
        serde_json::to_vec(&options).map_or(0, |it| it.len() - "{}".len())
    }

    /// Fills in the values that the job lacks.
    pub(crate) fn apply(&self, job: &mut AddRequest) {
        let all = &self.job;
        macro_rules! fill {
            ($($field:ident)*) => { $(job.$field = job.$field.take().or_else(|| all.$field.clone());)* };
        }
        if job.run_at_ms.is_none() {
            fill!(delay_ms);
        }
        if job.max_attempts.is_none() {
            if let Some((duration, backoff)) = self.retry_for.zip(job.backoff) {
                let attempts = backoff.attempts_within(duration);
                job.max_attempts = attempts.or(Some(queue::MAX_ATTEMPTS_MAX));
            }
            fill!(max_attempts backoff);
        }
        if job.depends_on.is_empty() {
            job.depends_on.clone_from(&all.depends_on);
            fill!(depends_min);
        }
        fill!(payload queue work_type priority lease_ms expires_in_ms group run_max_ms share private);
        for (name, need) in &all.needs {
            job.needs.entry(name.clone()).or_insert_with(|| need.clone());
        }
        for (key, value) in &all.tags {
            job.tags.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }

    /// Fails if a job names another queue than the command, because its field `queue` may be data.
    pub(crate) fn check_queue(&self, job: &AddRequest) -> Result<(), String> {
        match (&job.queue, &self.job.queue) {
            (Some(own), Some(named)) if own != named => Err(format!(
                "its `queue` is {own}, but the command names {named}. To use each job's own queue, name none. If `queue` is data, rename it"
            )),
            _ => Ok(()),
        }
    }
}

/// Prints a hint for the first line with each mistake; the rest of a file usually repeats it.
#[derive(Default)]
pub(crate) struct HintPrinter {
    /// How many lines seem to have a mistake.
    count: usize,
    /// The hints that were printed, without their digits, which can differ between lines.
    printed: BTreeSet<String>,
}

impl HintPrinter {
    /// Prints the new hints of a job.
    pub(crate) fn check(&mut self, job: &AddRequest, line: u64, progress: &ProgressBar) {
        for hint in job.hint.iter().flat_map(|hints| split_hints(hints)) {
            if self.count <= HINTS_MAX && self.printed.insert(hint.replace(char::is_numeric, "")) {
                self.print(line, &hint, progress);
            }
        }
    }

    /// Prints a hint, unless there were too many.
    pub(crate) fn print(&mut self, line: u64, hint: &str, progress: &ProgressBar) {
        self.count += 1;
        match self.count {
            ..=HINTS_MAX => {
                progress.suspend(|| print_stderr(&format!("hint: line {line}: {hint}\n")));
            }
            count if count == HINTS_MAX + 1 => {
                progress.suspend(|| print_stderr("hint: more lines have such mistakes\n"));
            }
            _ => {}
        }
    }
}

/// Splits the hints of a job. Each hint starts a sentence with the name of its field.
fn split_hints(hints: &str) -> Vec<String> {
    hints.replace(". `", ".\n`").replace("? `", "?\n`").lines().map(str::to_owned).collect()
}

/// Adds the line number to an error about an item of the batch.
pub(crate) fn of_line(error: ClientError, lines: &[u64]) -> Failure {
    let index = match &error {
        ClientError::Api(error) => error.details.get("index").and_then(serde_json::Value::as_u64),
        _ => None,
    };
    let line = index.and_then(|index| lines.get(usize::try_from(index).ok()?)).copied();
    let failure = Failure::from(error);
    match (line, lines) {
        (Some(line), _) => {
            failure.map_message(|message| format!("line {line}: {message}")).with("line", line)
        }
        (None, [first, .., last]) => {
            failure.map_message(|message| format!("lines {first} to {last}: {message}"))
        }
        (None, _) => failure,
    }
}

/// Opens the file and returns its length; for `-` returns stdin, whose length is unknown.
pub(crate) fn open(file: &Path) -> Result<(Source, Option<u64>), Failure> {
    if file == Path::new("-") {
        if io::stdin().is_terminal() {
            print_stderr("reading jobs from the terminal; end with Ctrl-D on an empty line\n");
        }
        return Ok((Box::new(io::stdin()), None));
    }
    let cannot = |error| Failure::usage(format!("cannot read {}: {error}", file.display()));
    let opened = std::fs::File::open(file).map_err(cannot)?;
    let metadata = opened.metadata().map_err(cannot)?;
    if metadata.is_dir() {
        return Err(Failure::usage(format!("cannot read {}: it is a folder", file.display())));
    }
    let length = Some(metadata.len()).filter(|_| metadata.is_file());
    Ok((Box::new(opened), length))
}

/// Returns the jobs of a file, and prints the notes about its columns. A table is read twice if possible: first to find the type
/// of each column.
pub(crate) fn jobs_of(
    source: impl io::Read + Send + 'static,
    file: &Path,
    progress: &ProgressBar,
) -> Result<JobReader, ImportError> {
    let decoded = |source| text_reader(source).map_err(|error| ImportError::of_io(1, error));
    let mut skipped = Vec::new();
    let text = Box::new(decoded(Box::new(source) as Source)?);
    let mut jobs = JobReader::of(text, file, &mut skipped)?;
    for text in &skipped {
        note(text, progress);
    }
    if let JobReader::Sheet(sheet) = &mut jobs
        && file != Path::new("-")
        && file.is_file()
        && let Ok(again) = std::fs::File::open(file)
    {
        sheet.scan_all(decoded(Box::new(again))?)?;
    }
    let columns = jobs.layout().into_iter().flat_map(|layout| &layout.columns);
    let notes: Vec<&str> = columns.filter_map(Column::note).collect();
    notes.iter().take(HINTS_MAX).for_each(|text| note(text, progress));
    if notes.len() > HINTS_MAX {
        note("more columns have such cells", progress);
    }
    Ok(jobs)
}

fn note(text: &str, progress: &ProgressBar) {
    progress.suspend(|| print_stderr(&format!("note: {text}\n")));
}

/// Says that a file has no jobs. `header` is the line of its header, if it is a table.
pub(crate) fn note_no_jobs(file: &Path, header: Option<u64>, progress: &ProgressBar) {
    let name = if file == Path::new("-") { "stdin".into() } else { file.to_string_lossy() };
    let reason = header.map(|line| format!(": no rows follow the header in line {line}"));
    note(&format!("{name} has no jobs{}", reason.unwrap_or_default()), progress);
}

/// Prints a note if the last row that was read looks like the total of a table.
pub(crate) fn note_total(jobs: &JobReader, progress: &ProgressBar) {
    if let JobReader::Sheet(sheet) = jobs
        && let Some(line) = sheet.total.line()
    {
        let text = format!(
            "line {line}: the last row looks like a total, but becomes a job, too. If it is a total, cancel that job"
        );
        note(&text, progress);
    }
}

/// Shows the progress on stderr, if that is a terminal.
pub(crate) fn progress_bar(length: Option<u64>) -> ProgressBar {
    let (bar, template) = match length {
        Some(length) => (
            ProgressBar::new(length),
            "{bar:32} {percent}%  {msg} jobs  {bytes_per_sec}  {eta} left",
        ),
        None => (ProgressBar::new_spinner(), "{spinner} {msg} jobs  {bytes_per_sec}"),
    };
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}
