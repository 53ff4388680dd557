//! Finds the jobs inside a Markdown code fence, or inside one JSON object. Each keeps the number of its line.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::{
    error::ImportError, input::Input, layout::TITLES_MAX, options::FileOptions, rows::SEPARATORS,
};

/// The fields of `POST /work/add_batch`.
const BATCH_FIELDS: [&str; 3] = ["items", "atomic", "request_id"];
/// The names that APIs give their lists.
const LIST_NAMES: [&str; 7] = ["items", "data", "results", "rows", "records", "jobs", "value"];

type Object<'text> = BTreeMap<String, &'text RawValue>;

/// Removes a code fence, and the introduction above it.
pub(super) fn remove_fence(input: &mut Input, notes: &mut Vec<String>) -> Result<(), ImportError> {
    let is_prose = |line: &&str| line.trim().ends_with(':') || !line.contains(SEPARATORS);
    let first_lines = input.beginning.lines().take(TITLES_MAX).take_while(is_prose);
    let Some(opening) = first_lines.take_while(|line| !line.contains('"')).position(is_fence)
    else {
        return Ok(());
    };
    input.read_on(usize::MAX)?;

    let mut lines: Vec<&str> = input.beginning.split_inclusive('\n').collect();
    let has_text_above = lines[..opening].iter().any(|line| !line.trim().is_empty());
    lines[..=opening].fill("\n");
    let closing = match lines.iter().rposition(|line| is_fence(line)) {
        // It is a cell of a single column.
        None if has_text_above => return Ok(()),
        closing => closing.unwrap_or(lines.len()),
    };
    notes.push(format!("the jobs are read from the code fence in line {}", opening + 1));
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

/// If the text is one object with a list of jobs, replaces it with that list.
pub(super) fn unwrap_list(
    input: &mut Input,
    options: &FileOptions,
    notes: &mut Vec<String>,
) -> Result<(), ImportError> {
    while !input.is_whole() && may_be_one_object(options.after_skipped(&input.beginning)) {
        input.read_on(2 * input.beginning.len())?;
    }
    let text = input.beginning.as_str();
    let object: Object<'_> = serde_json::from_str(options.after_skipped(text)).unwrap_or_default();

    let is_batch = object.keys().all(|key| BATCH_FIELDS.contains(&key.as_str()));
    let items =
        object.get("items").filter(|json| is_batch && (json.get() == "[]" || has_rows(json)));
    let list = match (&options.items, items) {
        (Some(key), _) => {
            object.get(key).filter(|json| json.get().starts_with('[')).ok_or_else(|| {
                ImportError::File(format!("--items requires one JSON object with the list `{key}`"))
            })?
        }
        (None, Some(items)) => {
            notes.push("each item of `items` is a job. For one job, add `--read-as json`".into());
            items
        }
        (None, None) => return check_is_one_job(&object, notes),
    };
    let offset = list.get().as_ptr().addr() - text.as_ptr().addr();
    input.beginning = "\n".repeat(text[..offset].matches('\n').count()) + list.get();
    Ok(())
}

/// Whether more text could leave this a single object. An endless pipe of objects soon can't.
fn may_be_one_object(text: &str) -> bool {
    // A number that is cut off would be a syntax error.
    let text = text.trim_end_matches(['-', '+', '.', 'e', 'E']);
    let error = serde_json::from_str::<IgnoredAny>(text).err();
    text.starts_with('{') && error.is_none_or(|error| error.is_eof())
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
        object.values().map(|json| serde_json::from_str(json.get())).collect();
    if inner.is_ok_and(|inner| is_numbered(object) || inner.iter().any(is_numbered)) {
        return Err(refusal(
            "For a job per row, export a list, in pandas with `orient=\"records\"`",
        ));
    }
    Ok(())
}
