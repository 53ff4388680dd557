//! Finds the jobs inside a Markdown code fence, or inside one JSON object. Each keeps the number of its line.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::{error::ImportError, input::Input, layout::TITLES_MAX, rows::SEPARATORS};

/// The fields of `POST /work/add_batch`.
const BATCH_FIELDS: [&str; 3] = ["items", "atomic", "request_id"];
/// The names that APIs give their lists.
const LIST_NAMES: [&str; 7] = ["items", "data", "results", "rows", "records", "jobs", "value"];

type Object<'text> = BTreeMap<String, &'text RawValue>;

/// Removes a code fence, and the introduction above it.
pub(super) fn remove_fence(input: &mut Input, notes: &mut Vec<String>) -> Result<(), ImportError> {
    let is_prose = |line: &&str| line.trim().ends_with(':') || !line.contains(SEPARATORS);
    let first_lines = input.beginning.lines().take(TITLES_MAX).take_while(is_prose);
    let Some(opening) = first_lines.take_while(|it| !it.contains('"')).position(is_fence) else {
        return Ok(());
    };
    input.read_all()?;
    notes.push(format!("the jobs are read from the code fence in line {}", opening + 1));

    let mut lines: Vec<&str> = input.beginning.split_inclusive('\n').collect();
    lines[..=opening].fill("\n");
    let closing = lines.iter().rposition(|line| is_fence(line)).unwrap_or(lines.len());
    if lines.iter().skip(closing + 1).any(|line| !line.trim().is_empty()) {
        return Err(ImportError::at(
            closing as u64 + 1,
            "ends the code fence: remove the text below it",
        ));
    }
    input.beginning = lines[..closing].concat();
    Ok(())
}

fn is_fence(line: &str) -> bool {
    let language = line.trim().trim_start_matches(['`', '~']);
    line.trim().len() - language.len() >= 3 && language.trim().chars().all(char::is_alphanumeric)
}

/// If the text is one object with a list of jobs, replaces it with that list. `key` is the user's name for the list.
pub(super) fn unwrap_list(
    input: &mut Input,
    key: Option<&str>,
    notes: &mut Vec<String>,
) -> Result<(), ImportError> {
    // An endless pipe of objects must not be read to its end.
    let is_cut = serde_json::from_str::<IgnoredAny>(&input.beginning).is_err_and(|it| it.is_eof());
    if key.is_some() || is_cut && input.beginning.trim_start().starts_with('{') {
        input.read_all()?;
    }
    let text = if input.is_whole() { input.beginning.as_str() } else { "" };
    let object: Object<'_> = serde_json::from_str(text).unwrap_or_default();

    let is_batch = object.keys().all(|key| BATCH_FIELDS.contains(&key.as_str()));
    let items = object.get("items").filter(|it| is_batch && (it.get() == "[]" || has_rows(it)));
    let list = match (key, items) {
        (Some(key), _) => {
            object.get(key).filter(|it| it.get().starts_with('[')).ok_or_else(|| {
                ImportError::File(format!("--items requires one JSON object with the list `{key}`"))
            })?
        }
        (None, Some(items)) => items,
        (None, None) => return check_is_one_job(&object, notes),
    };
    let offset = list.get().as_ptr().addr() - text.as_ptr().addr();
    input.beginning = "\n".repeat(text[..offset].matches('\n').count()) + list.get();
    Ok(())
}

fn has_rows(value: &RawValue) -> bool {
    value.get().strip_prefix('[').is_some_and(|items| items.trim_start().starts_with(['{', '[']))
}

/// Refuses an object that could as well be many jobs. A list under another name is more likely a part of one job.
fn check_is_one_job(object: &Object<'_>, notes: &mut Vec<String>) -> Result<(), ImportError> {
    let refusal = |advice: &str| {
        ImportError::File(format!(
            "the file is one object with rows in it. {advice}. For one job, add `--read-as json`"
        ))
    };
    if object.contains_key("payload") || object.contains_key("config") {
        return Ok(());
    }

    if let Some((key, _)) = object.iter().find(|(_, value)| has_rows(value)) {
        let advice = format!("For a job per item of `{key}`, add `--items '{key}'`");
        if object.len() == 1 || LIST_NAMES.contains(&key.as_str()) {
            return Err(refusal(&advice));
        }
        notes.push(format!("the file is one job. {advice}"));
    }

    let is_numbered = |object: &Object<'_>| object.keys().any(|key| key.parse::<u64>().is_ok());
    let inner: Result<Vec<_>, _> =
        object.values().map(|it| serde_json::from_str(it.get())).collect();
    if inner.is_ok_and(|inner| is_numbered(object) || inner.iter().any(is_numbered)) {
        return Err(refusal(
            "For a job per row, export a list, in pandas with `orient=\"records\"`",
        ));
    }
    Ok(())
}
