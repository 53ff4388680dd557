//! Formats the output of a command in each of the formats.

use std::io::{self, Write as _};
pub(crate) use wire::for_people;

use bytes::Bytes;
use comfy_table::{
    Attribute, Cell as TableCell, Color as TableColor, ColumnConstraint, ContentArrangement,
    Table as ComfyTable, presets,
};
use state::JobState;

use crate::{
    cli::base::{Exit, Failure},
    config::Format,
    worker::strip_control_characters,
};

/// The spaces around a cell.
const PADDING: usize = 2;
/// The minimum width of a cell that fills the rest of its line, even if the terminal has to wrap it.
const FILLING_MIN: usize = 60;
/// The maximum width of such a cell.
const FILLING_MAX: usize = 300;

/// On a narrower terminal, cells aren't wrapped: columns with a letter per line would be unreadable.
const FOLDING_WIDTH_MIN: u16 = 60;

/// The output of a command in all formats.
#[derive(Debug, Clone, Default)]
pub(crate) struct CommandOutput {
    /// The HTTP response.
    pub(crate) json: Bytes,
    /// Its items, each as JSON; `None` if the response isn't a list.
    pub(crate) items: Option<Vec<String>>,
    /// The essentials for scripts, one per line.
    pub(crate) plain: Vec<String>,
    /// For people.
    pub(crate) table: Table,
}

/// A table for people.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Table {
    /// The names of the columns; empty if the first column names the values in the second.
    pub(crate) header: Vec<&'static str>,
    /// The rows, each with a cell per column.
    pub(crate) rows: Vec<Vec<Cell>>,
}

/// A cell of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cell {
    text: String,
    tone: Tone,
    /// Whether it is cut to the rest of the line.
    is_filling: bool,
}

/// The meaning of a cell's color.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tone {
    None,
    Title,
    Good,
    Bad,
    Busy,
}

impl<T: ToString> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::new(text.to_string(), Tone::None)
    }
}

impl Cell {
    fn new(text: String, tone: Tone) -> Self {
        let text = if is_readable(&text) { text } else { readable(&text) };
        Self { text, tone, is_filling: false }
    }

    /// Creates the last cell of a line, which fills the rest of the terminal's width.
    pub(crate) fn filling(text: String) -> Self {
        Self { is_filling: true, ..Self::new(text, Tone::None) }
    }

    /// Creates a cell with a job's state in its color.
    pub(crate) fn state(state: JobState) -> Self {
        let tone = match state {
            JobState::Completed => Tone::Good,
            JobState::Failed | JobState::Expired | JobState::Cancelled => Tone::Bad,
            JobState::Claimed | JobState::Running => Tone::Busy,
            JobState::Scheduled | JobState::Blocked | JobState::Pending => Tone::None,
        };
        Self::new(state_name(state), tone)
    }

    /// Creates a cell for a good state.
    pub(crate) fn good(text: String) -> Self {
        Self::new(text, Tone::Good)
    }

    /// Creates a cell for a bad state.
    pub(crate) fn bad(text: String) -> Self {
        Self::new(text, Tone::Bad)
    }

    /// Creates a cell for a temporary state.
    pub(crate) fn busy(text: String) -> Self {
        Self::new(text, Tone::Busy)
    }

    fn styled(&self, is_colored: bool) -> TableCell {
        let cell = TableCell::new(&self.text);
        match self.tone {
            _ if !is_colored => cell,
            Tone::None => cell,
            Tone::Title => cell.add_attribute(Attribute::Bold),
            Tone::Good => cell.fg(TableColor::Green),
            Tone::Bad => cell.fg(TableColor::Red),
            Tone::Busy => cell.fg(TableColor::Yellow),
        }
    }
}

/// Returns the name of a state in the API.
pub(crate) fn state_name(state: JobState) -> String {
    serde_name(&state)
}

/// Returns the string that a value serializes to.
pub(crate) fn serde_name(value: &impl serde::Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(name)) => name,
        _ => String::new(),
    }
}

impl Table {
    /// Creates a table without a header: names on the left, values on the right.
    pub(crate) fn from_pairs(pairs: impl IntoIterator<Item = (&'static str, Cell)>) -> Self {
        let rows = pairs.into_iter().map(|(name, value)| vec![name.into(), value]).collect();
        Self { header: vec![], rows }
    }

    /// Creates a table with a row for each item. An empty list has no header.
    pub(crate) fn list<const N: usize>(
        header: [&'static str; N],
        rows: impl IntoIterator<Item = [Cell; N]>,
    ) -> Self {
        let rows: Vec<Vec<Cell>> = rows.into_iter().map(Vec::from).collect();
        let header = if rows.is_empty() { vec![] } else { header.into() };
        Self { header, rows }
    }

    /// Removes the columns in which every row is empty or has the value in `usual`.
    pub(crate) fn without_usual(mut self, usual: &[(&str, &str)]) -> Self {
        let is_empty = |column: &usize| {
            let usual = usual.iter().find(|(name, _)| *name == self.header[*column]);
            let usual = usual.map_or("", |(_, value)| value);
            self.rows.iter().all(|row| row[*column].text.is_empty() || row[*column].text == usual)
        };
        let empty: Vec<usize> = (0..self.header.len()).filter(is_empty).collect();
        for column in empty.into_iter().rev() {
            self.header.remove(column);
            for row in &mut self.rows {
                row.remove(column);
            }
        }
        self
    }

    /// Returns how wide the last column can be without wrapping the lines.
    fn width_to_fill(&self, width: usize) -> usize {
        let width_of = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            let names = self.header.get(column).map(|name| name.len());
            cells.map(|cell| cell.text.chars().count()).chain(names).max().unwrap_or(0) + PADDING
        };
        let columns = self.rows.first().map_or(0, Vec::len).saturating_sub(1);
        let taken: usize = (0..columns).map(width_of).sum();
        width.saturating_sub(taken + PADDING).clamp(FILLING_MIN, FILLING_MAX)
    }

    fn render(&self, style: OutputStyle) -> String {
        let mut table = ComfyTable::new();
        table.load_style(presets::NOTHING);
        if !style.is_terminal {
            table.force_no_tty();
        }
        if style.is_colored {
            table.enforce_styling();
        }
        let styled = |cell: &Cell| cell.styled(style.is_colored);
        if !self.header.is_empty() {
            let name = |name: &&'static str| Cell::new((*name).into(), Tone::Title);
            table.set_header(self.header.iter().map(|title| styled(&name(title))));
        }
        let fill_width =
            table.width().map_or(FILLING_MAX, |width| self.width_to_fill(width.into()));
        for row in &self.rows {
            table.add_row(row.iter().map(|cell| {
                if cell.is_filling {
                    TableCell::new(shortened(&cell.text, fill_width))
                } else {
                    styled(cell)
                }
            }));
        }
        // Lines of a list are never wrapped here.
        let is_list = !self.header.is_empty();
        if !is_list && table.width().is_some_and(|width| width >= FOLDING_WIDTH_MIN) {
            fold_values(&mut table);
        }
        let lines: Vec<String> = table.lines().map(|line| line.trim_end().to_owned()).collect();
        lines.join("\n")
    }
}

/// Wraps long values to the terminal's width, but not names.
fn fold_values(table: &mut ComfyTable) {
    table.set_content_arrangement(ContentArrangement::Dynamic);
    if let Some(names) = table.column_mut(0) {
        names.set_constraint(ColumnConstraint::ContentWidth);
    }
}

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OutputStyle {
    /// The format.
    pub(crate) format: Format,
    /// Whether to use colors.
    pub(crate) is_colored: bool,
    /// Whether stdout is a terminal; then tables are wrapped to its width.
    pub(crate) is_terminal: bool,
}

impl OutputStyle {
    /// Whether errors are printed as JSON, too.
    pub(crate) fn is_json(self) -> bool {
        matches!(self.format, Format::Json | Format::Jsonl)
    }
}

impl CommandOutput {
    /// Returns the text for stdout, with a final line break; empty if there is nothing to print.
    pub(crate) fn render(&self, style: OutputStyle) -> String {
        let text = match (style.format, &self.items) {
            (Format::Json, _) => String::from_utf8_lossy(&self.json).trim_end().to_owned(),
            (Format::Jsonl, None) => in_one_line(&String::from_utf8_lossy(&self.json)),
            (Format::Jsonl, Some(items)) => {
                items.iter().map(|item| in_one_line(item)).collect::<Vec<_>>().join("\n")
            }
            (Format::Plain, _) => {
                self.plain.iter().map(|line| readable(line)).collect::<Vec<_>>().join("\n")
            }
            (Format::Table, _) => self.table.render(style),
        };
        if text.is_empty() { text } else { text + "\n" }
    }

    /// Prints it. A closed pipe is no error.
    ///
    /// # Errors
    /// Every other error of stdout.
    pub(crate) fn print(&self, style: OutputStyle) -> io::Result<()> {
        print(&self.render(style))
    }
}

/// Removes line breaks from JSON. They can only be between its parts: within strings a line break is always
/// `\n`.
fn in_one_line(json: &str) -> String {
    json.trim_end().replace(['\n', '\r'], " ")
}

/// Prints `text`. A closed pipe is no error.
///
/// # Errors
/// Every other error of stdout.
pub(crate) fn print(text: &str) -> io::Result<()> {
    print_to_reader(text).map(|_| ())
}

/// Whether the reader of stdout is still there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StdoutState {
    /// The pipe or terminal is open.
    There,
    /// The pipe was closed: further output is useless.
    Gone,
}

/// Prints `text`, and returns whether the reader is still there.
///
/// # Errors
/// Every error of stdout except a closed pipe.
pub(crate) fn print_to_reader(text: &str) -> io::Result<StdoutState> {
    print_bytes(text.as_bytes())
}

/// Does the same for bytes.
///
/// # Errors
/// Every error of stdout except a closed pipe.
pub(crate) fn print_bytes(bytes: &[u8]) -> io::Result<StdoutState> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(StdoutState::There),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(StdoutState::Gone),
        Err(error) => Err(error),
    }
}

/// Prints to stderr, without control characters. Ignores errors, because there is no other place to report them.
pub(crate) fn print_stderr(text: &str) {
    let text = readable(text);
    let mut stderr = io::stderr().lock();
    drop(stderr.write_all(text.as_bytes()).and_then(|()| stderr.flush()));
}

/// Removes the control characters that a terminal would obey.
pub(crate) fn readable(text: &str) -> String {
    if is_readable(text) {
        return text.to_owned();
    }
    let text = strip_control_characters(text);
    let sign = |sign: char| if is_plain(sign) { sign } else { char::REPLACEMENT_CHARACTER };
    text.chars().map(sign).collect()
}

fn is_readable(text: &str) -> bool {
    text.chars().all(is_plain)
}

fn is_plain(sign: char) -> bool {
    !sign.is_control() || matches!(sign, '\n' | '\t')
}

/// Returns the line of an error that says what happened: usually the first. Stored errors have several formats.
/// Those begin with the command's status, or with Python's traceback, whose last line counts.
pub(crate) fn main_line(error: &str) -> String {
    let of_command = error.strip_prefix("the command ended with exit status: ");
    let error = of_command.and_then(|rest| Some(rest.split_once(": ")?.1)).unwrap_or(error).trim();
    let is_trace = error.starts_with("Traceback (most recent call last)");
    let line = if is_trace { error.lines().next_back() } else { error.lines().next() };
    line.unwrap_or_default().trim().replace('\t', " ")
}

/// Shortens a text to one line of at most `longest` characters, for a table.
pub(crate) fn shortened(text: &str, longest: usize) -> String {
    let flat = text.replace(['\n', '\r', '\t'], " ");
    if flat.chars().count() <= longest {
        return flat;
    }
    flat.chars().take(longest.saturating_sub(1)).chain(['…']).collect()
}

/// Formats a number of jobs: `1 job`, `2 jobs`.
pub(crate) fn jobs(count: u64) -> String {
    if count == 1 { "1 job".to_owned() } else { format!("{count} jobs") }
}

/// Returns the failure for output that can't be written.
pub(crate) fn cannot_print(error: &io::Error) -> Failure {
    Failure::new(Exit::FAILED, "output", format!("cannot write to stdout: {error}"))
}

/// `2 of 3`, or `2 (no limit)` for a job that only its age limits.
pub(crate) fn attempt_of(attempt: u32, most: u32) -> String {
    if most == state::ATTEMPTS_UNLIMITED {
        format!("{attempt} (no limit)")
    } else {
        format!("{attempt} of {most}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn style(format: Format) -> OutputStyle {
        OutputStyle { format, is_colored: false, is_terminal: false }
    }

    fn a_report() -> CommandOutput {
        CommandOutput {
            json: Bytes::from_static(b"{\"items\":[1,2]}"),
            items: Some(vec!["1".into(), "2".into()]),
            plain: vec!["one".into(), "two".into()],
            table: Table {
                header: vec!["NAME", "STATE"],
                rows: vec![vec!["one".into(), Cell::state(JobState::Completed)]],
            },
        }
    }

    #[test]
    fn each_format_has_its_own_form() {
        let report = a_report();
        assert_eq!(report.render(style(Format::Json)), "{\"items\":[1,2]}\n");
        assert_eq!(report.render(style(Format::Jsonl)), "1\n2\n");
        assert_eq!(report.render(style(Format::Plain)), "one\ntwo\n");
        assert_eq!(report.render(style(Format::Table)), " NAME  STATE\n one   completed\n");
        assert_eq!(CommandOutput::default().render(style(Format::Plain)), "");
    }

    #[test]
    fn a_payload_of_several_lines_is_one_line_of_jsonl() {
        let item = "{\"payload\":{\n  \"text\": \"a\\nb\"}}";
        let items = Some(vec![item.into()]);
        let report = CommandOutput { json: item.into(), items, ..CommandOutput::default() };
        let one_line = "{\"payload\":{   \"text\": \"a\\nb\"}}\n";
        assert_eq!(report.render(style(Format::Jsonl)), one_line);
        let report = CommandOutput { items: None, ..report };
        assert_eq!(report.render(style(Format::Jsonl)), one_line);
        assert_eq!(report.render(style(Format::Json)), format!("{item}\n"), "as it came");
    }

    #[test]
    fn colours_appear_only_when_asked_for() {
        let table = a_report().render(style(Format::Table));
        assert!(!table.contains('\x1b'), "{table:?}");
        let colored = OutputStyle { is_colored: true, ..style(Format::Table) };
        assert!(a_report().render(colored).contains('\x1b'));
    }

    // A job's error text must not be able to control the operator's terminal.
    #[test]
    fn what_a_terminal_would_obey_is_text() {
        assert_eq!(readable("\x1b[31mno\x1b[0m disk\r\nhere"), "no disk\nhere");
        assert_eq!(readable("a\x07b\u{9b}31m"), "ab\u{fffd}31m");
        let table = Table::from_pairs([("error", "\x1b]0;title\x07\x1b[2J".into())]);
        assert!(!table.render(style(Format::Table)).contains('\x1b'));
        let plain = vec!["\x1b[31mno\tdisk".into(), "\x1b[Ahere".into()];
        let report = CommandOutput { plain, ..CommandOutput::default() };
        assert_eq!(report.render(style(Format::Plain)), "no\tdisk\nhere\n");
    }

    #[test]
    fn the_gist_of_an_error_is_where_it_says_what_happened() {
        let trace = "the command ended with exit status: 1: Traceback (most recent call last):\n  File \"a.py\", line 1\nValueError: no disk\n";
        assert_eq!(main_line(trace), "ValueError: no disk");
        assert_eq!(main_line("no disk\nat line 3\n"), "no disk");
        assert_eq!(main_line("the command ended with exit status: 75: no disk"), "no disk");
        let bare = "the command ended with exit status: 75";
        assert_eq!(main_line(bare), bare);
    }

    #[test]
    fn the_last_column_takes_what_the_line_has_left() {
        let table =
            Table::list(["A", "B", "C"], [["a".into(), "".into(), Cell::filling("x".repeat(999))]]);
        assert_eq!(table.width_to_fill(120), 120 - 3 - 3 - 2);
        assert_eq!((table.width_to_fill(20), table.width_to_fill(999)), (FILLING_MIN, FILLING_MAX));
        assert_eq!(table.without_usual(&[]).header, ["A", "C"]);
    }

    #[test]
    fn long_texts_are_cut_to_one_line_and_durations_are_for_people() {
        assert_eq!(shortened("a\nb", 5), "a b");
        assert_eq!(shortened("abcdef", 4), "abc…");
        for (ms, text) in [
            (7, "7 ms"),
            (2560, "2.5 s"),
            (200_000, "3 min 20 s"),
            (7_500_000, "2 h 5 min"),
            (273_600_000, "3 d 4 h"),
        ] {
            assert_eq!(for_people(ms), text);
        }
    }
}
