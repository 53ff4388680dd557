//! Finds the format of a file, checks it as a whole, and reads its jobs.

use std::{fs::File, path::Path, sync::Arc};

use indicatif::ProgressBar;

use super::{
    columns::{Columns, quoted},
    error::{ImportError, visible},
    input::{Input, Text},
    json::{self, ObjectReader, RawObject},
    layout::{Layout, ONE_PER_LINE},
    options::{FileFormat, FileOptions},
    parsed_job::{ParsedJob, job_with_payload},
    rows::{Row, RowReader},
    survey::survey,
    wrappers,
};

/// A file of jobs whose format is known.
pub(crate) struct JobFile {
    input: Input,
    options: FileOptions,
    /// `None` unless it is a table.
    columns: Option<Arc<Columns>>,
    /// What the user should know about how the file is read.
    pub(super) notes: Vec<String>,
}

/// The jobs of a file, in its order.
pub(crate) struct JobReader(Source);

enum Source {
    Objects(ObjectReader<Text>),
    /// Without columns, each line is a payload.
    Rows(RowReader<Text>, Option<Arc<Columns>>),
}

/// The text of one job, which any thread can parse.
pub(crate) struct RawJob(Content);

enum Content {
    Object(RawObject),
    Row(Row, Option<Arc<Columns>>),
}

impl JobFile {
    /// Reads as much as the format requires: all of a table, and the beginning of JSON.
    pub(super) fn new(
        file: File,
        path: &Path,
        options: FileOptions,
        progress: ProgressBar,
    ) -> Result<Self, ImportError> {
        let input = Input::new(file, progress)?;
        let mut file = Self { input, options, columns: None, notes: Vec::new() };
        let format = file.options.read_as;
        if matches!(format, Some(FileFormat::Lines | FileFormat::Json))
            && file.options.describes_table()
        {
            return Err(ImportError::File("--keep and --separator are only for tables".into()));
        }
        if format != Some(FileFormat::Lines) {
            wrappers::remove_fence(&mut file.input, &mut file.notes)?;
        }

        let name = path.to_string_lossy().to_ascii_lowercase();
        let extension = name.trim_end_matches(".gz").rsplit('.').next().unwrap_or_default();
        match format {
            Some(FileFormat::Lines) => file.input.spool()?,
            Some(FileFormat::Json) => file.prepare_json("jsonl")?,
            None if file.is_json(extension) => file.prepare_json(extension)?,
            _ => file.prepare_table(extension)?,
        }
        Ok(file)
    }

    /// Whether the jobs can be read only once: JSON Lines from a pipe, which may never end.
    pub(crate) fn is_stream(&self) -> bool {
        self.input.is_stream()
    }

    /// Reads the jobs from the start.
    pub(crate) fn jobs(&mut self) -> Result<JobReader, ImportError> {
        let text = self.input.text()?;
        if self.options.read_as == Some(FileFormat::Json) {
            return Ok(JobReader(Source::Objects(ObjectReader::new(text, &self.options))));
        }
        let rows = RowReader::new(text, self.options.separator.unwrap_or(','), &self.options);
        Ok(JobReader(Source::Rows(rows, self.columns.clone())))
    }

    fn is_json(&self, extension: &str) -> bool {
        let first = self.options.after_skipped(&self.input.beginning);
        match extension {
            _ if self.options.describes_table() => false,
            _ if self.options.items.is_some() => true,
            "json" | "jsonl" | "ndjson" => true,
            "csv" | "tsv" | "tab" => first.trim_start_matches('[').starts_with('{'),
            _ => first.starts_with(['{', '[']),
        }
    }

    fn prepare_json(&mut self, extension: &str) -> Result<(), ImportError> {
        self.options.read_as = Some(FileFormat::Json);
        if self.options.items.is_some() || !matches!(extension, "jsonl" | "ndjson") {
            wrappers::unwrap_list(&mut self.input, &self.options, &mut self.notes)?;
        }
        let text = self.options.after_skipped(&self.input.beginning);
        if !self.options.payload_only {
            self.notes.extend(json::hint_on_fields(text));
        }
        if text.starts_with('[') {
            self.input.spool()?;
        }
        Ok(())
    }

    fn prepare_table(&mut self, extension: &str) -> Result<(), ImportError> {
        let Self { input, options, notes, .. } = self;
        if let Some((line, separator)) = declared_separator(&input.beginning) {
            options.skip.push(line..=line);
            options.separator.get_or_insert(separator);
        } else if matches!(extension, "tsv" | "tab") || options.read_as == Some(FileFormat::Copy) {
            options.separator.get_or_insert('\t');
        }

        let Some(layout) = Layout::new(input, options)? else {
            let reason =
                "the first 1,000 lines have no header. If the file is JSON, add `--read-as json`";
            return if input.is_whole() { Ok(()) } else { Err(ImportError::File(reason.into())) };
        };
        let header = &layout.header;
        let is_named_table =
            extension == "csv" || options.describes_table() || options.read_as.is_some();
        check_is_table(&layout, options, is_named_table)?;
        if !options.keeps(header.line) {
            layout.check_header()?;
        }
        for title in &layout.titles {
            notes.push(format!(
                "line {} is skipped as a title: `{}`",
                title.line,
                visible(&title.cells.concat())
            ));
        }
        options.separator = Some(layout.separator);
        options.skip.push(1..=header.last_line());

        input.spool()?;
        let surveys = survey(input.text()?, &layout, options)?;
        let columns = Columns::new(header, layout.separator, options.payload_only);
        let mut columns = columns.map_err(|reason| ImportError::at(header.line, reason))?;
        notes.push(format!("line {} is the header, with {}", header.line, columns.description()));
        notes.extend(columns.set_types(&surveys));
        self.columns = Some(Arc::new(columns));
        Ok(())
    }
}

impl JobReader {
    /// Returns the next job; `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<ParsedJob>, ImportError> {
        self.next_raw()?.as_ref().map(RawJob::parse).transpose()
    }

    /// Returns the next job without parsing it; `None` at the end.
    pub(crate) fn next_raw(&mut self) -> Result<Option<RawJob>, ImportError> {
        let content = match &mut self.0 {
            Source::Objects(objects) => objects.next()?.map(Content::Object),
            Source::Rows(rows, columns) => {
                rows.next()?.map(|row| Content::Row(row, columns.clone()))
            }
        };
        Ok(content.map(RawJob))
    }
}

impl RawJob {
    /// The length of its text.
    pub(crate) fn bytes(&self) -> usize {
        match &self.0 {
            Content::Object(object) => object.text.len(),
            Content::Row(row, _) => row.text.len(),
        }
    }

    /// Fails if it isn't a valid job.
    pub(crate) fn parse(&self) -> Result<ParsedJob, ImportError> {
        let (row, columns) = match &self.0 {
            Content::Object(object) => return object.parse(),
            Content::Row(row, columns) => (row, columns),
        };
        let job = match columns {
            Some(columns) => columns.job(row),
            None => job_with_payload(quoted(&row.cells[0]).as_bytes()).map_err(|error| error.error),
        };
        let job = job.map_err(|reason| ImportError::at(row.line, reason))?;
        let bytes =
            row.text.len().max(job.payload.as_ref().map_or(0, |payload| payload.get().len()));
        Ok(ParsedJob { line: row.line, in_line: 1, bytes, job })
    }
}

/// Refuses text that may be a plain list, and a table that is drawn for people, whose cells may be wrapped or shortened.
fn check_is_table(
    layout: &Layout,
    options: &FileOptions,
    is_named_table: bool,
) -> Result<(), ImportError> {
    let mut first_rows = [&layout.header].into_iter().chain(layout.rows.first());
    if let Some(ruler) = first_rows.find(|row| row.is_ruler() && !options.keeps(row.line)) {
        let skip = format!(", or add `--skip {}` if it is a Markdown table", ruler.line);
        let reason = format!(
            "is a ruler. Export the table as CSV, such as with `psql --csv` or `sqlite3 -csv -header`{}",
            if ruler.cells.len() > 1 { &skip } else { "" }
        );
        return Err(ImportError::at(ruler.line, reason));
    }
    if !is_named_table && (layout.header.cells.len() == 1 || layout.rows.is_empty()) {
        let reason = format!(
            "is no JSON object, and no header above rows with several cells. If it is a header, add `--read-as csv`. {ONE_PER_LINE}"
        );
        return Err(ImportError::at(layout.header.line, reason));
    }
    Ok(())
}

/// Reads a first line such as `sep=;`, as Excel does. Returns its number, too.
fn declared_separator(beginning: &str) -> Option<(u64, char)> {
    let (text, line) = beginning.lines().zip(1..).find(|(text, _)| !text.trim().is_empty())?;
    let declared = text.trim_matches(['"', ' ']).strip_prefix("sep=")?;
    Some((line, declared.chars().next().unwrap_or('\t')))
}
