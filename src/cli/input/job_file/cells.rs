//! Converts the cells of a table to JSON. It never guesses: an ambiguous cell stays text.

use std::collections::BTreeMap;

use serde_json::{Value, value::RawValue};

use super::amounts;
use crate::{
    cli::output::report::shortened,
    wire::job_fields::{Allowed, JOB_FIELDS, JobField, Wanted},
};

/// The names of the column with the whole payload.
const WHOLE_PAYLOAD: [&str; 2] = ["payload", "config"];
/// The advice for a field that no column can set.
const USE_JSON: &str =
    "A table can't set this field of a job: use a file of JSON, with the payload in `payload`";
/// A whole number with more digits is treated as text: a phone, card or article number.
const WHOLE_DIGITS_MAX: usize = 9;
/// A number with more digits loses precision in some programs.
const DIGITS_MAX: usize = 15;
/// The types besides text. A column gets the first type that fits all its cells.
const KINDS: [ColumnType; 3] = [ColumnType::Truth, ColumnType::Number, ColumnType::CommaNumber];
/// The most characters of a cell that a note quotes.
const QUOTED_MAX: usize = 40;

/// The type of a payload column, if all of its cells agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ColumnType {
    /// Numbers that can be read in only one way.
    Number,
    /// Numbers with a decimal comma.
    CommaNumber,
    /// `true` and `false`.
    Truth,
    /// Anything else.
    Text,
}

impl ColumnType {
    fn fits(self, cell: &str, delimiter: u8) -> bool {
        match self {
            Self::Number => is_number(cell, delimiter),
            Self::CommaNumber => with_point(cell, delimiter).is_some(),
            Self::Truth => truth(cell).is_some(),
            Self::Text => true,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Number | Self::CommaNumber => "numbers",
            Self::Truth => "`true` or `false`",
            Self::Text => "text",
        }
    }
}

/// One column.
#[derive(Debug)]
pub(super) struct Column {
    /// The name in the header; a job's field in the spelling of the API.
    name: String,
    destination: ColumnDestination,
    /// The note about cells that make the column text, although at least half of its cells have another type.
    note: Option<String>,
}

/// Where the cells of a column go.
#[derive(Debug, PartialEq, Eq)]
enum ColumnDestination {
    /// It has no name and no content.
    Nowhere,
    Job,
    Tag,
    Payload(ColumnType),
}

/// Counts which types fit the cells of a column.
#[derive(Debug, Clone, Default)]
pub(super) struct TypeCounts {
    /// The number of cells that aren't empty.
    count: u64,
    /// For each of [`KINDS`], the cells that don't fit it.
    odd: [Option<TypeMismatches>; KINDS.len()],
    /// The numbers in a format such as `$12.50`.
    formatted: Option<TypeMismatches>,
}

/// The cells of a column that don't fit a type.
#[derive(Debug, Clone)]
struct TypeMismatches {
    count: u64,
    /// The line of the first such cell, from 1.
    line: u64,
    /// The beginning of that cell.
    cell: String,
}

impl TypeCounts {
    pub(super) fn observe(&mut self, cell: &str, line: u64, delimiter: u8) {
        if cell.is_empty() {
            return;
        }
        self.count += 1;
        let count_in = |odd: &mut Option<TypeMismatches>| {
            odd.get_or_insert_with(|| TypeMismatches { count: 0, line, cell: visible(cell) })
                .count += 1;
        };
        if amounts::is_formatted(cell) && !ColumnType::CommaNumber.fits(cell, delimiter) {
            count_in(&mut self.formatted);
        }
        for (kind, odd) in KINDS.into_iter().zip(&mut self.odd) {
            if !kind.fits(cell, delimiter) {
                count_in(odd);
            }
        }
    }

    fn kind(&self) -> ColumnType {
        let fitting = KINDS.into_iter().zip(&self.odd).find(|(_, odd)| odd.is_none());
        fitting.filter(|_| self.count > 0).map_or(ColumnType::Text, |(kind, _)| kind)
    }

    /// Returns a note if the column is text, although at least half of its cells have another type.
    fn note(&self, column: &str) -> Option<String> {
        let kinds = KINDS.into_iter().zip(&self.odd);
        let (kind, odd) = kinds.min_by_key(|(_, odd)| odd.as_ref().map(|odd| odd.count))?;
        let TypeMismatches { count, line, cell } =
            odd.as_ref().filter(|odd| odd.count <= self.count / 2)?;
        let (more, them) = match count - 1 {
            0 => (String::new(), "that cell"),
            more => (format!(" (and {more} more)"), "these cells"),
        };
        Some(format!(
            "line {line}: the cell `{cell}`{more} makes the whole column `{}` text. To get {}, correct or empty {them}",
            visible(column),
            kind.name()
        ))
    }

    /// Returns a note if formatted numbers make the column text, and at most half of its cells are other text.
    fn format_note(&self, column: &str) -> Option<String> {
        let TypeMismatches { count, line, cell } = self.formatted.as_ref()?;
        let texts = self.odd.iter().flatten().map(|odd| odd.count).min()?;
        (texts <= count + self.count / 2).then(|| {
            format!(
                "line {line}: the column `{}` stays text, because it has cells like `{cell}`. To get numbers, write them like `1250.5`",
                visible(column)
            )
        })
    }
}

/// Returns the beginning of a cell, with invisible characters spelled out.
pub(super) fn visible(cell: &str) -> String {
    let mut visible = String::new();
    for letter in shortened(cell, QUOTED_MAX).chars() {
        if letter.is_ascii_graphic() {
            visible.push(letter);
        } else {
            visible.extend(letter.escape_debug());
        }
    }
    visible
}

/// Returns a column's name in the spelling of the API: `Work ID` is `work_id`.
fn as_field(header: &str) -> String {
    header.to_ascii_lowercase().replace([' ', '-'], "_")
}

/// Whether a job has a field of this name that is allowed there.
fn is_field(name: &str, allowed: Allowed) -> bool {
    JobField::named(name).is_some_and(|field| field.allowed == allowed)
}

impl Column {
    pub(super) fn new(header: &str, cells: &TypeCounts) -> Self {
        let header = header.trim_matches(['\u{feff}', ' ']);
        let spelled = as_field(header);
        let (name, destination) = if header.is_empty() {
            ("", ColumnDestination::Nowhere)
        } else if is_field(&spelled, Allowed::Always) {
            (&*spelled, ColumnDestination::Job)
        } else if let Some(tag) = header.strip_prefix("tags.") {
            (tag, ColumnDestination::Tag)
        } else {
            (header, ColumnDestination::Payload(ColumnType::Text))
        };
        let mut column = Self { name: name.to_owned(), destination, note: None };
        column.set_kind(cells);
        column
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The name for a note, if the column sets a field of the job, or else if it is part of the payload.
    pub(super) fn name_if(&self, is_of_job: bool) -> Option<String> {
        match (&self.destination, is_of_job) {
            (ColumnDestination::Tag, true) => Some(format!("tags.{}", visible(&self.name))),
            (ColumnDestination::Job, true) | (ColumnDestination::Payload(_), false) => {
                Some(visible(&self.name))
            }
            _ => None,
        }
    }

    /// The note about odd cells that make the column text.
    pub(super) fn note(&self) -> Option<&str> {
        self.note.as_deref()
    }

    /// Sets the type that all of its cells have.
    pub(super) fn set_kind(&mut self, cells: &TypeCounts) {
        if let ColumnDestination::Payload(kind) = &mut self.destination {
            *kind = cells.kind();
            self.note = cells.note(&self.name).or_else(|| cells.format_note(&self.name));
        }
    }

    fn is_whole_payload(&self) -> bool {
        self.destination == ColumnDestination::Job && WHOLE_PAYLOAD.contains(&self.name.as_str())
    }

    /// Makes columns such as `unique` fields of the job, if another column has the whole payload. Other tables have data of
    /// these names.
    pub(super) fn find_fields_beside_payload(columns: &mut [Self]) {
        if !columns.iter().any(Self::is_whole_payload) {
            return;
        }
        for column in columns
            .iter_mut()
            .filter(|column| matches!(column.destination, ColumnDestination::Payload(_)))
        {
            let name = as_field(&column.name);
            if is_field(&name, Allowed::BesidePayload) {
                *column = Self { name, destination: ColumnDestination::Job, note: None };
            }
        }
    }

    /// Returns the reason if these columns conflict.
    pub(super) fn conflict(columns: &[Self]) -> Option<String> {
        let named =
            || columns.iter().filter(|column| column.destination != ColumnDestination::Nowhere);
        for (count, column) in named().enumerate() {
            let is_tag = column.destination == ColumnDestination::Tag;
            let is_same = |other: &&Self| {
                other.name == column.name && (other.destination == ColumnDestination::Tag) == is_tag
            };
            if named().take(count).any(|other| is_same(&other)) {
                return Some(format!("two columns are named `{}`: rename one", column.name));
            }
        }
        let whole = &named().find(|column| column.is_whole_payload())?.name;
        let part =
            named().find(|column| matches!(column.destination, ColumnDestination::Payload(_)))?;
        if is_field(&as_field(&part.name), Allowed::JsonBesidePayload) {
            return Some(format!("`{}` can't be used with `{whole}`. {USE_JSON}", part.name));
        }
        Some(format!(
            "`{}` can't be used with `{whole}`, which sets the whole payload: remove one of the columns",
            part.name
        ))
    }
}

/// Builds the JSON of a job from the cells of a row, in the short form of `POST /work/add`: other columns
/// become the payload.
///
/// # Errors
/// The reason why a cell is invalid.
pub(super) fn job(columns: &[Column], cells: &[String], delimiter: u8) -> Result<String, String> {
    let (mut job, mut tags) = (JsonObject::default(), BTreeMap::new());
    let filled = || columns.iter().zip(cells).filter(|(_, cell)| !cell.is_empty());
    for (column, cell) in filled() {
        match (&column.destination, &*column.name) {
            (ColumnDestination::Nowhere, _) => {}
            (ColumnDestination::Tag, name) => _ = tags.insert(name.to_owned(), cell.clone()),
            (ColumnDestination::Job, "tags") if !cell.starts_with('{') => tags.extend(pairs(cell)?),
            (ColumnDestination::Job, "tags") => {
                let given: BTreeMap<String, String> = serde_json::from_str(cell)
                    .map_err(|_| format!("`tags` must be KEY=VALUE or JSON, but is `{cell}`"))?;
                tags.extend(given);
            }
            // A key is text, even if it looks like JSON.
            (ColumnDestination::Job, "unique") => job.add("unique", &quoted(cell)),
            (ColumnDestination::Job, name) => job.add(name, &field(name, cell)?),
            (ColumnDestination::Payload(kind), name) => {
                let json = match kind {
                    ColumnType::Number => is_number(cell, delimiter).then(|| cell.clone()),
                    ColumnType::CommaNumber => with_point(cell, delimiter),
                    ColumnType::Truth => truth(cell).map(str::to_owned),
                    ColumnType::Text => Some(quoted(cell)),
                };
                job.add(name, &json.ok_or_else(|| unlike(name, cell, *kind))?);
            }
        }
    }
    if !tags.is_empty() {
        job.add("tags", &serde_json::json!(tags).to_string());
    }
    // Without `payload`, these fields would become the payload.
    let needs_payload = |column: &Column| {
        column.destination == ColumnDestination::Job
            && is_field(column.name(), Allowed::BesidePayload)
    };
    if filled().any(|(column, _)| needs_payload(column))
        && !filled().any(|(column, _)| column.is_whole_payload())
    {
        job.add("payload", "{}");
    }
    Ok(job.end())
}

/// Corrects the hint of a row: a column `payload` doesn't help a field that only JSON can set.
pub(super) fn hint_for_table(hint: String) -> String {
    let of_json = JOB_FIELDS.iter().filter(|field| field.allowed == Allowed::JsonBesidePayload);
    of_json.fold(hint, |hint, field| {
        hint.replace(&field.hint(), &format!("`{}` went into the payload. {USE_JSON}.", field.name))
    })
}

/// Returns the error for a cell whose type differs from the first cells of its column. That happens only with
/// stdin: a file is read twice.
fn unlike(name: &str, cell: &str, kind: ColumnType) -> String {
    let was = kind.name();
    format!(
        "`{cell}` is in the column `{name}`, whose first cells are {was}: save the table to a file and add that file, so that \
         the whole column becomes text"
    )
}

/// Converts a cell that sets a field of the job.
fn field(name: &str, cell: &str) -> Result<String, String> {
    let is_json = || serde_json::from_str::<&RawValue>(cell).is_ok();
    let wants_number = JobField::named(name).is_some_and(|field| field.wanted == Wanted::Number);
    let is_structure = cell.starts_with(['{', '[']);
    if is_structure && !is_json() {
        return Err(format!("`{name}` is not JSON: `{cell}`; write quotes in a cell twice"));
    }
    Ok(match name {
        "payload" | "config" if is_json() => cell.to_owned(),
        "backoff" | "depends_on" if is_structure => cell.to_owned(),
        "depends_on" => {
            let ids = cell.split([',', ';', ' ', '\n']).filter(|id| !id.is_empty());
            Value::from(ids.collect::<Vec<_>>()).to_string()
        }
        // Some programs add `.0` to the whole numbers of a column with empty cells.
        _ if wants_number && is_whole(cell.strip_suffix(".0").unwrap_or(cell)) => cell.to_owned(),
        _ => quoted(cell),
    })
}

/// Reads `KEY=VALUE` pairs, separated by commas or semicolons.
fn pairs(cell: &str) -> Result<Vec<(String, String)>, String> {
    let pairs = cell.split([',', ';']).map(str::trim).filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('='));
    let pairs = pairs.map(|pair| pair.map(|(key, value)| (key.to_owned(), value.to_owned())));
    pairs.collect::<Option<_>>().ok_or_else(|| format!("`tags` must be KEY=VALUE, but is `{cell}`"))
}

/// Whether the text is a whole number in the spelling of JSON.
fn is_whole(text: &str) -> bool {
    let is_plain = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_plain && (text == "0" || !text.starts_with('0'))
}

/// Whether a cell is clearly a number: no leading zero, no exponent, and no point that could separate thousands
/// where commas may separate decimals.
fn is_number(cell: &str, delimiter: u8) -> bool {
    let unsigned = cell.strip_prefix('-').unwrap_or(cell);
    let Some((whole, decimals)) = unsigned.split_once('.') else {
        return is_whole(unsigned) && unsigned.len() <= WHOLE_DIGITS_MAX;
    };
    let is_fraction = !decimals.is_empty() && decimals.bytes().all(|byte| byte.is_ascii_digit());
    let may_be_thousands = delimiter != b',' && decimals.len() == 3 && whole != "0";
    let is_exact = whole.len() + decimals.len() <= DIGITS_MAX;
    is_whole(whole) && is_fraction && is_exact && !may_be_thousands
}

/// Converts a number with a decimal comma to the spelling of JSON.
fn with_point(cell: &str, delimiter: u8) -> Option<String> {
    let is_plain = delimiter != b',' && !cell.contains('.');
    let number = cell.replacen(',', ".", 1);
    (is_plain && is_number(&number, delimiter)).then_some(number)
}

fn truth(cell: &str) -> Option<&'static str> {
    match cell {
        "true" | "TRUE" | "True" => Some("true"),
        "false" | "FALSE" | "False" => Some("false"),
        _ => None,
    }
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

/// A JSON object that keeps the order of its fields and the text of their values.
#[derive(Default)]
struct JsonObject(String);

impl JsonObject {
    fn add(&mut self, name: &str, json: &str) {
        let separator = if self.0.is_empty() { "{" } else { "," };
        self.0.extend([separator, quoted(name).as_str(), ":", json]);
    }

    fn end(mut self) -> String {
        self.0.push_str(if self.0.is_empty() { "{}" } else { "}" });
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cells of a column whose header is in line 1.
    fn cells_of(given: &[&str], delimiter: u8) -> TypeCounts {
        let mut cells = TypeCounts::default();
        for (cell, line) in given.iter().zip(2..) {
            cells.observe(cell, line, delimiter);
        }
        cells
    }

    #[test]
    fn a_number_is_what_nobody_reads_in_another_way() {
        for number in ["0", "7", "-12", "12.5", "0.125", "12.50", "123456789"] {
            assert!(is_number(number, b',') && is_number(number, b';'), "{number}");
        }
        for text in [
            "007",
            "+49",
            "1e3",
            "1,5",
            ".5",
            "5.",
            "4915112345678",
            "1.234.567",
            "12 000",
            "",
            "-",
        ] {
            assert!(!is_number(text, b',') && !is_number(text, b';'), "{text}");
        }
        assert!(is_number("1.234", b',') && !is_number("1.234", b';'), "a thousand in Berlin");
        assert!(!is_number("0.1234567890123456", b','), "no two programs agree on it");
    }

    #[test]
    fn every_field_of_a_job_is_a_column() {
        let schema = schemars::schema_for!(wire::AddRequest);
        let fields = schema.get("properties").and_then(Value::as_object).unwrap();
        // Tables of people and machines have columns of these names; a file of JSON can say what is meant.
        let of_payload = ["needs", "depends_min", "run_max_ms", "private"];
        for field in fields.keys() {
            let is_job_s =
                is_field(field, Allowed::Always) || is_field(field, Allowed::BesidePayload);
            assert_ne!(is_job_s, of_payload.contains(&field.as_str()), "{field}");
        }
    }

    #[test]
    fn a_column_is_of_one_kind() {
        let kind_of = |given: &[&str], delimiter| cells_of(given, delimiter).kind();
        let kind = |cells: &[&str]| kind_of(cells, b',');
        assert_eq!(kind(&["10115", "", "10117"]), ColumnType::Number);
        assert_eq!(kind(&["10115", "01067"]), ColumnType::Text, "postal codes");
        assert_eq!(kind(&["TRUE", "FALSE"]), ColumnType::Truth);
        let of_semicolons = |cells: &[&str]| kind_of(cells, b';');
        assert_eq!(of_semicolons(&["12,5", "7"]), ColumnType::CommaNumber);
        assert_eq!(of_semicolons(&["12,5", "7.5"]), ColumnType::Text);
        assert_eq!(of_semicolons(&["12,5", "1,234"]), ColumnType::Text, "a thousand in London");
        assert_eq!(with_point("-12,50", b';').as_deref(), Some("-12.50"));
        assert_eq!(kind(&["", ""]), ColumnType::Text);
    }

    #[test]
    fn odd_cells_that_make_a_column_text_are_named() {
        let note = |name: &str, cells: &[&str]| Column::new(name, &cells_of(cells, b';')).note;
        for (cells, said) in [
            (&["1", "", "n/a"][..], "line 4: the cell `n/a` makes the whole column `n` text"),
            (&["-", "1", "2", "?"], "line 2: the cell `-` (and 1 more) makes"),
            (&["1,5", "2.5", "3,5"], "line 3: the cell `2.5` makes"),
            (&["1", "1\u{a0}000"], r"the cell `1\u{a0}000`"),
            (&["true", "yes"], "To get `true` or `false`"),
        ] {
            let note = note("n", cells).unwrap();
            assert!(note.contains(said), "{note}");
        }
        for cells in [&["1", "2"][..], &["1,5", "2"], &["a", "b", "3"], &["a"], &[""]] {
            assert_eq!(note("n", cells), None, "{cells:?}");
        }
        assert_eq!(note("work_id", &["1", "2", "x"]), None, "an id is always text");
    }

    #[test]
    fn columns_become_the_fields_that_they_name() {
        let read = |table: &[(&str, &str)]| {
            let mut columns: Vec<_> = table
                .iter()
                .map(|(name, cell)| Column::new(name, &cells_of(&[cell], b',')))
                .collect();
            Column::find_fields_beside_payload(&mut columns);
            let cells: Vec<_> = table.iter().map(|(_, cell)| (*cell).to_owned()).collect();
            job(&columns, &cells, b',')
        };
        for (table, json) in [
            (
                &[("Queue", "mail"), ("to", "a\"b"), ("n", "12.50")][..],
                r#"{"queue":"mail","to":"a\"b","n":12.50}"#,
            ),
            (
                &[("work_id", "007"), ("priority", "60.0"), ("delay_ms", "1d"), ("x", "")],
                r#"{"work_id":"007","priority":60.0,"delay_ms":"1d"}"#,
            ),
            (
                &[("payload", "{\"a\": 1}"), ("depends_on", "x, y")],
                r#"{"payload":{"a": 1},"depends_on":["x","y"]}"#,
            ),
            (&[("payload", "007")], r#"{"payload":"007"}"#),
            (&[("to", "a"), ("unique", "7")], r#"{"to":"a","unique":7}"#),
            (
                &[("Unique", "7"), ("On Duplicate", "follow"), ("share", "1"), ("payload", "2")],
                r#"{"unique":"7","on_duplicate":"follow","share":"1","payload":2}"#,
            ),
            (&[("payload", ""), ("unique", "[a]/1")], r#"{"unique":"[a]/1","payload":{}}"#),
            (
                &[("tags", "a=1; b=2"), ("tags.c", "3"), ("late", "FALSE")],
                r#"{"late":false,"tags":{"a":"1","b":"2","c":"3"}}"#,
            ),
        ] {
            assert_eq!(read(table).as_deref(), Ok(json));
        }
        assert!(read(&[("payload", "{\"a\": ")]).unwrap_err().contains("not JSON"));
        assert!(read(&[("tags", "a")]).unwrap_err().contains("KEY=VALUE"));
    }
}
