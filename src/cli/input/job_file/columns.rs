//! Turns the cells of a row into a job. A cell that could be read in two ways stays text.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, value::RawValue};
use wire::{
    AddRequest,
    job_fields::{Allowed, ExpectedValue, JOB_FIELDS, JobField},
};

use super::{
    error::visible,
    parsed_job::{IF_DATA, job_with_payload},
    rows::Row,
    types::{ColumnType, TypeSurvey},
};

/// The names of the column with the whole payload.
const WHOLE_PAYLOAD: [&str; 2] = ["payload", "config"];
/// The advice for a field that no column can set.
const USE_JSON: &str =
    "A table can't set this field of a job: use a file of JSON, with the payload in `payload`";

/// What the cells of a column become.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Column {
    /// Nothing, because the column has no name.
    Unnamed,
    /// A field of the job, in the spelling of the API.
    Job(String),
    Tag(String),
    Payload(String, ColumnType),
}

/// The columns of a table.
pub(super) struct Columns {
    each: Vec<Column>,
    separator: char,
    is_payload_only: bool,
}

impl Columns {
    /// All payload columns are text at first. Fails with the reason if two columns conflict.
    pub(super) fn new(
        header: &Row,
        separator: char,
        is_payload_only: bool,
    ) -> Result<Self, String> {
        let whole_payload = header.filled().find(|name| WHOLE_PAYLOAD.contains(&&*as_field(name)));
        let whole_payload = whole_payload.filter(|_| !is_payload_only);
        let column = |name: &String| {
            let name = name.trim();
            let payload = Column::Payload(name.to_owned(), ColumnType::Text);
            let allowed = JobField::named(&as_field(name)).map(|field| field.allowed);
            match (allowed, name.strip_prefix("tags."), whole_payload) {
                _ if name.is_empty() => Ok(Column::Unnamed),
                _ if is_payload_only => Ok(payload),
                (Some(Allowed::Always), ..) | (Some(Allowed::BesidePayload), _, Some(_)) => {
                    Ok(Column::Job(as_field(name)))
                }
                (_, Some(tag), _) => Ok(Column::Tag(tag.to_owned())),
                (_, _, None) => Ok(payload),
                (Some(_), _, Some(whole)) => {
                    Err(format!("`{name}` can't be used with `{whole}`. {USE_JSON}"))
                }
                (None, _, Some(whole)) => Err(format!(
                    "`{name}` can't be used with `{whole}`, which sets the whole payload. {IF_DATA}"
                )),
            }
        };
        let each: Vec<Column> = header.cells.iter().map(column).collect::<Result<_, _>>()?;

        let mut seen = BTreeSet::new();
        let mut named =
            each.iter().zip(&header.cells).filter(|(column, _)| **column != Column::Unnamed);
        if let Some((_, name)) = named.find(|(column, _)| !seen.insert(*column)) {
            return Err(format!("two columns are named `{}`: rename one", visible(name)));
        }
        Ok(Self { each, separator, is_payload_only })
    }

    /// Gives the payload columns their types. Returns the notes about them.
    pub(super) fn set_types(&mut self, surveys: &[TypeSurvey]) -> Vec<String> {
        let mut notes = Vec::new();
        for (column, survey) in self.each.iter_mut().zip(surveys) {
            if let Column::Payload(name, kind) = column {
                *kind = survey.column_type();
                notes.extend(survey.hint(name));
            } else if *column == Column::Unnamed && survey.cells > 0 {
                notes.push("the first column is left out as an index; to keep it, name it".into());
            }
        }
        notes
    }

    /// Says what becomes of the columns.
    pub(super) fn description(&self) -> String {
        let mut of_payload = Vec::new();
        let mut of_job = Vec::new();
        for column in &self.each {
            match column {
                Column::Unnamed => {}
                Column::Job(name) => of_job.push(name.clone()),
                Column::Tag(name) => of_job.push(format!("tags.{}", visible(name))),
                Column::Payload(name, _) => of_payload.push(visible(name)),
            }
        }
        let payload = format!("the payload fields `{}`", of_payload.join("`, `"));
        let job = format!("the job fields `{}`", of_job.join("`, `"));
        match (of_payload.is_empty(), of_job.is_empty()) {
            (_, true) => payload,
            (true, false) => job,
            (false, false) => format!("{payload}, and {job}. {IF_DATA}"),
        }
    }

    /// Returns the job of a row, or the reason why the row is invalid.
    pub(super) fn job(&self, row: &Row) -> Result<AddRequest, String> {
        let json = self.json_of(row).map_err(|reason| format!("{reason}. {IF_DATA}"))?;
        if self.is_payload_only {
            return job_with_payload(json.as_bytes()).map_err(|error| error.error);
        }

        let job = AddRequest::parse(json.as_bytes()).map_err(|error| {
            let field = error.details.get("field").and_then(Value::as_str).unwrap_or_default();
            let position =
                self.each.iter().position(|column| *column == Column::Job(field.to_owned()));
            match position.and_then(|position| row.cells.get(position)) {
                Some(cell) => {
                    format!("{} The cell contains `{}`. {IF_DATA}", error.error, visible(cell))
                }
                None => error.error,
            }
        })?;
        Ok(AddRequest { hint: job.hint.map(hint_for_table), ..job })
    }

    /// Writes a row in the short form of `POST /work/add`, where all other fields are the payload.
    fn json_of(&self, row: &Row) -> Result<String, String> {
        let mut fields: Vec<(&str, String)> = Vec::new();
        let mut tags = BTreeMap::new();
        let mut requires_payload = false;
        for (column, cell) in self.each.iter().zip(&row.cells).filter(|(_, cell)| !cell.is_empty())
        {
            match column {
                Column::Unnamed => {}
                Column::Payload(name, kind) => {
                    fields.push((name, kind.json_of(cell, self.separator)));
                }
                Column::Tag(name) => _ = tags.insert(name.clone(), cell.clone()),
                Column::Job(name) if name == "tags" => tags.extend(tags_in(cell)?),
                Column::Job(name) => {
                    requires_payload |= JobField::named(name)
                        .is_some_and(|job_field| job_field.allowed != Allowed::Always);
                    fields.push((name, job_field(name, cell)?));
                }
            }
        }
        if !tags.is_empty() {
            fields.push(("tags", serde_json::json!(tags).to_string()));
        }
        if requires_payload && !fields.iter().any(|(name, _)| WHOLE_PAYLOAD.contains(name)) {
            fields.push(("payload", "{}".to_owned()));
        }

        let fields: Vec<String> =
            fields.iter().map(|(name, json)| quoted(name) + ":" + json).collect();
        Ok(["{", &fields.join(","), "}"].concat())
    }
}

/// Returns a column's name in the spelling of the API: `Work ID` is `work_id`.
fn as_field(name: &str) -> String {
    name.trim().to_ascii_lowercase().replace([' ', '-'], "_")
}

/// Converts a cell that sets a field of the job.
fn job_field(name: &str, cell: &str) -> Result<String, String> {
    let is_json = serde_json::from_str::<&RawValue>(cell).is_ok();
    let is_structure = cell.starts_with(['{', '[']) && name != "unique";
    if is_structure && !is_json {
        return Err(format!(
            "`{name}` is not JSON: `{}`; write quotes in a cell twice",
            visible(cell)
        ));
    }
    let wants_number =
        JobField::named(name).is_some_and(|field| field.expected == ExpectedValue::Number);
    // Some programs add `.0` to the whole numbers of a column with empty cells.
    let is_whole =
        cell.strip_suffix(".0").unwrap_or(cell).bytes().all(|byte| byte.is_ascii_digit());
    Ok(match name {
        "payload" | "config" if is_json => cell.to_owned(),
        "backoff" | "depends_on" if is_structure => cell.to_owned(),
        "depends_on" => {
            let ids = cell.split([',', ';', ' ', '\n']).filter(|id| !id.is_empty());
            Value::from_iter(ids).to_string()
        }
        _ if wants_number && is_json && is_whole => cell.to_owned(),
        _ => quoted(cell),
    })
}

/// Reads a JSON object, or `KEY=VALUE` pairs between commas or semicolons.
fn tags_in(cell: &str) -> Result<BTreeMap<String, String>, String> {
    let tags = if cell.starts_with('{') {
        serde_json::from_str(cell).ok()
    } else {
        let pairs = cell.split([',', ';']).map(str::trim).filter(|pair| !pair.is_empty());
        pairs
            .map(|pair| pair.split_once('=').map(|(key, value)| (key.into(), value.into())))
            .collect()
    };
    tags.ok_or_else(|| format!("`tags` must be KEY=VALUE or JSON, but is `{}`", visible(cell)))
}

/// Corrects the hint of a row: a column `payload` doesn't help a field that only JSON can set.
fn hint_for_table(hint: String) -> String {
    let of_json = JOB_FIELDS.iter().filter(|field| field.allowed == Allowed::JsonBesidePayload);
    of_json.fold(hint, |hint, field| {
        hint.replace(&field.hint(), &format!("`{}` went into the payload. {USE_JSON}.", field.name))
    })
}

pub(super) fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("a string is valid JSON")
}
