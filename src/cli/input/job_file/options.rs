//! The flags that say how to read a file of jobs.

use std::ops::RangeInclusive;

use clap::{Args, ValueEnum};

const HEADING: &str = "Reading the file";

/// Settles what a file leaves open.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct FileOptions {
    /// Make each row or object only a payload, even if it has names such as `priority` or `group`.
    #[arg(long, requires = "file", help_heading = HEADING)]
    pub(super) payload_only: bool,
    /// Read the file in this format [default: by its name and its first lines].
    #[arg(long, value_enum, value_name = "FORMAT", requires = "file", help_heading = HEADING)]
    pub(super) read_as: Option<FileFormat>,
    /// Split the rows at this character, at `tab`, or at `none` for a single column.
    #[arg(long, value_name = "CHARACTER", value_parser = separator, requires = "file", help_heading = HEADING)]
    pub(super) separator: Option<char>,
    /// Skip these lines, such as `2,5-7,90-`.
    #[arg(long, value_name = "LINES", value_delimiter = ',', value_parser = lines, requires = "file", help_heading = HEADING)]
    pub(super) skip: Vec<Lines>,
    /// Take these lines as they are: a header that looks like data, or rows that are short or look like a footer.
    #[arg(long, value_name = "LINES", value_delimiter = ',', value_parser = lines, requires = "file", help_heading = HEADING)]
    pub(super) keep: Vec<Lines>,
    /// Add the objects in this list of the file's only JSON object.
    #[arg(long, value_name = "KEY", requires = "file", help_heading = HEADING,
          conflicts_with_all = ["read_as", "separator", "keep"])]
    pub(super) items: Option<String>,
}

/// The formats of a file of jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum FileFormat {
    /// Each line is the payload of a job, as text.
    Lines,
    /// Each JSON object is a job.
    Json,
    /// A table as spreadsheets save it, with quotes around some cells.
    Csv,
    /// A table whose quotes and backslashes are text, as from `sqlite3` or `psql -A`.
    Unquoted,
    /// A table with backslash escapes, as from PostgreSQL's `COPY`.
    Copy,
}

/// Consecutive lines, from 1.
pub(super) type Lines = RangeInclusive<u64>;

impl FileOptions {
    pub(super) fn skips(&self, line: u64) -> bool {
        self.skip.iter().any(|lines| lines.contains(&line))
    }

    /// The text from its first character that is neither blank nor skipped.
    pub(super) fn after_skipped<'text>(&self, text: &'text str) -> &'text str {
        let lines = text.split_inclusive('\n').zip(1..);
        let skipped = lines.take_while(|(text, line)| text.trim().is_empty() || self.skips(*line));
        let start: usize = skipped.map(|(text, _)| text.len()).sum();
        text[start..].trim_start_matches(|character| character <= ' ')
    }

    pub(super) fn keeps(&self, line: u64) -> bool {
        self.keep.iter().any(|lines| lines.contains(&line))
    }

    /// Whether a flag is set that only a table can use.
    pub(super) fn describes_table(&self) -> bool {
        self.separator.is_some() || !self.keep.is_empty()
    }
}

fn separator(text: &str) -> Result<char, &'static str> {
    match text {
        "tab" | r"\t" => Ok('\t'),
        // No text contains this character.
        "none" => Ok('\0'),
        _ => text.parse().map_err(|_| "must be one character, `tab` or `none`"),
    }
}

fn lines(text: &str) -> Result<Lines, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let last = if last.is_empty() { Ok(u64::MAX) } else { last.parse() };
    match (first.parse(), last) {
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("must be lines from 1, such as `2`, `5-7` or `90-`"),
    }
}

/// Writes lines as `--skip` and `--keep` take them.
pub(super) fn flag_value(lines: Lines) -> String {
    let (first, last) = lines.into_inner();
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}
