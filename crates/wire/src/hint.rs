//! Hints about probable mistakes in requests that are valid.
//!
//! The short form of `add` puts all unknown fields into the payload, and accepts any number as a time. Programs rely
//! on both, so the server accepts typos, and the response has a hint. A hint requires both a name (or time) that is
//! similar to the right one and a value that would fit. So ordinary payloads whose words resemble a job's fields get
//! no hints. The exceptions are `id` and `type`, which always get one.

use std::{
    any::TypeId,
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use schemars::JsonSchema;

use super::{
    ApiError,
    job_fields::{Allowed, ExpectedValue, JOB_FIELDS, JobField},
};

/// The most mistakes in the hint of one job.
const MISTAKES_MAX: usize = 3;
/// The most fields that are checked. Requests that people write by hand have few.
const FIELDS_MAX: usize = 64;
/// The most fields that an error lists.
const LISTED_MAX: usize = 16;
/// The longest name that is compared with the known names.
const NAME_BYTES_MAX: usize = 32;

/// Short names and other queues' names that the rules below don't recognize.
const SHORT_FOR: [(&str, &str); 3] =
    [("prio", "priority"), ("tag", "tags"), ("countdown", "delay_ms")];
/// The names that the command line and the clients have for fields. Only these exact spellings get a hint.
const CLIENT_NAMES: [(&str, &str); 2] = [("id", "work_id"), ("type", "work_type")];
/// Further names of other queues. Payloads use them too, so errors mention them, and hints don't.
const FOREIGN_NAMES: [(&[&str], &str); 7] = [
    (&["eta"], "run_at_ms"),
    (&["attempts", "retries", "maxretries", "retryfor"], "max_attempts"),
    (&["id", "jobid", "taskid"], "work_id"),
    (&["timeout", "timelimit", "softtimelimit"], "run_max_ms"),
    (&["name", "task", "type"], "work_type"),
    (&["args", "kwargs", "data"], "payload"),
    (&["ttl"], "expires_in_ms"),
];
/// Fields that people write without `_ms` or with another unit. Excludes `timeout`, a common field of payloads.
const IN_MS: [&str; 4] = ["delay_ms", "run_at_ms", "lease_ms", "expires_in_ms"];
const UNITS: [&str; 10] =
    ["", "s", "sec", "secs", "second", "seconds", "min", "minutes", "millis", "milliseconds"];

/// The fields of `cron`, and the number of values of each.
const CRON: [(&str, u32); 6] =
    [("second", 60), ("minute", 60), ("hour", 24), ("day", 31), ("month", 12), ("weekday", 7)];

/// A hint for a `cron` expression that probably means something else than its author thinks.
pub fn for_cron(expression: &str) -> Option<String> {
    let given: Vec<&str> = expression.split_whitespace().collect();
    let fields = match given.len() {
        5 => &CRON[1..],
        6 => {
            let hint = "`cron` has six fields, so the first one counts seconds. Remove it to start with the minute.";
            return Some(hint.to_owned());
        }
        _ => return None,
    };
    let (day, weekday) = (given[2], given[4]);
    let begins_with_star = |field: &str| field.len() > 1 && field.starts_with('*');
    let are_both_given = ![day, weekday].iter().any(|field| matches!(*field, "*" | "?"))
        && !weekday.starts_with('+');
    if are_both_given && (begins_with_star(day) || begins_with_star(weekday)) {
        return Some(format!(
            "`{day}` in the field `day` or `{weekday}` in the field `weekday` is enough, while crontabs require both here. To \
             require both, write `+{weekday}`."
        ));
    }
    fields.iter().zip(given).find_map(|((name, count), given)| {
        let steps = given.split(',').filter_map(|part| part.split_once('/'));
        let steps = steps.filter(|(from, _)| matches!(*from, "*" | "0"));
        let steps = steps.filter_map(|(from, step)| Some((from, step.parse::<u32>().ok()?)));
        let (from, step) =
            steps.into_iter().find(|(_, step)| *step > count / 2 && step != count)?;
        let first = u32::from(matches!(*name, "day" | "month"));
        let second = first + step;
        let second = if step < *count { format!(" and {second}") } else { String::new() };
        Some(format!(
            "`{from}/{step}` in the field `{name}` means only {first}{second}, not every {step}. For a regular interval, use \
             `every_ms` (`--every`) instead of `cron`."
        ))
    })
}

/// A hint for a time zone that seems to name a region, but has no daylight saving time.
pub fn for_time_zone(name: &str) -> Option<String> {
    let (hours, region) = match name.to_ascii_uppercase().as_str() {
        "EST" => (5, "America/New_York"),
        "MST" => (7, "America/Denver"),
        _ => return None,
    };
    Some(format!(
        "The time zone `{name}` is {hours} hours behind UTC all year. To follow daylight saving time, use `{region}`."
    ))
}

/// Adds a suggestion to the error for an unknown field: a similar field of `T`, or all fields if they are few.
pub(super) fn near_miss<T: JsonSchema + 'static>(unknown: ApiError) -> ApiError {
    near_miss_without::<T>(unknown, &[])
}

/// Like [`near_miss`], for a call that lacks the fields `absent` of its type.
pub(super) fn near_miss_without<T: JsonSchema + 'static>(
    unknown: ApiError,
    absent: &[&str],
) -> ApiError {
    let name = unknown.details.get("field").and_then(serde_json::Value::as_str);
    let (fields, Some(name)) = (fields_of::<T>(), name) else { return unknown };
    // The call may not support all fields of its type.
    if fields.is_empty() || fields.iter().any(|known| known == name) {
        return unknown;
    }
    let fields: Vec<&str> =
        fields.iter().map(String::as_str).filter(|known| !absent.contains(known)).collect();
    let begins_alike =
        |known: &&&str| name.len() > 2 && (known.starts_with(name) || name.starts_with(**known));
    let near = {
        let is_nearly = nearly(name);
        let joined =
            if name.len() <= NAME_BYTES_MAX { words(name).concat() } else { String::new() };
        let ours = FOREIGN_NAMES
            .iter()
            .find(|entry| entry.0.contains(&joined.as_str()))
            .map(|entry| entry.1);
        fields.iter().find(|known| is_nearly(known) || Some(**known) == ours)
    };
    if let Some(meant) = near.or_else(|| fields.iter().find(begins_alike)) {
        return ApiError::invalid(name, format!("is not a field of this call; `{meant}` is"));
    }
    if fields.len() > LISTED_MAX {
        return unknown;
    }
    let all: Vec<String> = fields.iter().map(|known| format!("`{known}`")).collect();
    ApiError::invalid(
        name,
        format!("is not a field of this call; its fields are {}", all.join(", ")),
    )
}

/// The names of a call's fields. Caches them, because a batch may have a thousand errors.
fn fields_of<T: JsonSchema + 'static>() -> Arc<[String]> {
    static BY_TYPE: Mutex<BTreeMap<TypeId, Arc<[String]>>> = Mutex::new(BTreeMap::new());
    let mut by_type = BY_TYPE.lock().unwrap_or_else(PoisonError::into_inner);
    let fields = by_type.entry(TypeId::of::<T>()).or_insert_with(|| {
        let schema = schemars::schema_for!(T);
        let fields = schema.get("properties").and_then(serde_json::Value::as_object);
        fields.into_iter().flat_map(|fields| fields.keys().cloned()).collect()
    });
    Arc::clone(fields)
}

fn known(name: &str) -> Option<JobField> {
    let is_nearly = nearly(name);
    JOB_FIELDS.iter().find(|field| is_nearly(field.name)).copied()
}

/// Returns a function that says whether a field's name is similar to `name`, but not equal.
fn nearly(name: &str) -> impl Fn(&str) -> bool {
    let is_short = name.len() <= NAME_BYTES_MAX;
    let words = if is_short { words(name) } else { Vec::new() };
    let joined = words.concat();
    move |known| {
        is_short
            && known != name
            && (SHORT_FOR.contains(&(joined.as_str(), known))
                || joined.bytes().eq(known.bytes().filter(|byte| *byte != b'_'))
                || has_another_unit(&joined, known)
                || are_misspelt(&words, known))
    }
}

/// Splits a name into words. `maxAttempts`, `Max-Attempts` and `max_attempts` have the same words.
fn words(name: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut was_small = false;
    for character in name.chars() {
        if !character.is_alphanumeric() || (was_small && character.is_uppercase()) {
            words.push(String::new());
        }
        was_small = character.is_lowercase();
        if let Some(word) = words.last_mut().filter(|_| character.is_alphanumeric()) {
            word.extend(character.to_lowercase());
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Whether the name is a field without its unit or with another unit: `delay` or `delaySeconds` for `delay_ms`.
fn has_another_unit(joined: &str, known: &str) -> bool {
    let has_same_start = joined.bytes().next() == known.bytes().next();
    let stem = known.strip_suffix("_ms").filter(|_| has_same_start && IN_MS.contains(&known));
    let unit = stem.and_then(|stem| joined.strip_prefix(&stem.replace('_', "")));
    unit.is_some_and(|unit| UNITS.contains(&unit))
}

fn are_misspelt(words: &[String], known: &str) -> bool {
    let count = 1 + known.bytes().filter(|byte| *byte == b'_').count();
    let are_near = |(word, known): (&String, &str)| word == known || is_misspelt(word, known);
    words.len() == count && words.iter().zip(known.split('_')).all(are_near)
}

/// Whether a word is a misspelling of a known word. Short words allow fewer mistakes, because more other words are
/// similar to them: up to four letters only two swapped letters, with five letters also a missing one. `queued`,
/// `groups` and `config2` are different words.
fn is_misspelt(word: &str, known: &str) -> bool {
    if word.starts_with(known) || word.len().abs_diff(known.len()) > 2 {
        return false;
    }
    // Every field of every short add comes here, and the distance is costly.
    let has_same_start = word.as_bytes()[0] == known.as_bytes()[0];
    if !has_same_start && !word.bytes().all(|byte| known.as_bytes().contains(&byte)) {
        return false;
    }

    // Missing, extra, wrong and swapped letters.
    let slips = strsim::osa_distance(word, known);
    match known.len() {
        _ if slips == 1 && has_same_letters(word, known) => true,
        0..=4 => false,
        5 => slips == 1 && word.len() < known.len() && has_same_start,
        6..=7 => slips == 1 && has_same_start,
        _ => slips <= 2 && has_same_start,
    }
}

fn has_same_letters(one: &str, other: &str) -> bool {
    let sorted = |word: &str| {
        let mut characters = word.as_bytes().to_vec();
        characters.sort_unstable();
        characters
    };
    sorted(one) == sorted(other)
}

/// Hints for a job in the short form. `names` are all fields of the request, and `rest` are those that became the
/// payload, with their values.
pub(super) fn for_short_form<'job>(
    names: &[&str],
    rest: impl Iterator<Item = (&'job str, &'job str)>,
) -> Vec<String> {
    let slips = rest.take(FIELDS_MAX).filter_map(|(name, value)| {
        if let Some(field) = JobField::named(name) {
            // Skips `private`, which is common in payloads.
            let is_meant = field.expected != ExpectedValue::Anything && field.expected.fits(value);
            return (is_meant && field.allowed != Allowed::Always).then(|| field.hint());
        }
        let known = match CLIENT_NAMES.iter().find(|(client_name, _)| *client_name == name) {
            Some((_, known)) => *known,
            None => known(name).filter(|field| field.expected.fits(value))?.name,
        };
        // If the request also has the right field, this one isn't a typo.
        (!names.contains(&known)).then(|| {
            format!(
                "`{name}` isn't a job field, so it went into the payload. Did you mean `{known}`?"
            )
        })
    });
    slips.take(MISTAKES_MAX).collect()
}

/// 2001-09-09, in seconds since the Unix epoch and in ms. No job should run before that.
const YEAR_2001_S: u64 = 1_000_000_000;
const YEAR_2001_MS: u64 = YEAR_2001_S * 1000;
/// 2100, in seconds since the Unix epoch.
const YEAR_2100_S: u64 = 4_102_444_800;
const DAY_MS: u64 = 24 * 3_600_000;

/// A hint for a `run_at_ms` that is probably wrong. Small numbers mean "at once", and far future means "never".
pub(super) fn for_run_at(run_at_ms: u64) -> Option<String> {
    let odd = match run_at_ms {
        0..1000 => return None,
        1000..YEAR_2001_S => {
            "is a time in 1970, so the job can run at once. To wait that long, send `delay_ms`"
        }
        YEAR_2001_S..=YEAR_2100_S => {
            "looks like seconds, so the job can run at once. Send milliseconds since 1970"
        }
        _ if run_at_ms < YEAR_2001_MS => {
            "is a time before 2001, so the job can run at once. Send milliseconds since 1970"
        }
        _ if (YEAR_2001_MS * 1000..=YEAR_2100_S * 1_000_000).contains(&run_at_ms) => {
            "looks like microseconds, so the job would wait for tens of thousands of years. Send milliseconds since 1970"
        }
        _ => return None,
    };
    Some(format!("`run_at_ms` {odd}."))
}

/// A hint for a duration that is probably a time between 2026 and 2036, in ms since 1970. Excludes whole days, because
/// people write long durations like that.
pub(super) fn for_duration(field: &str, ms: u64) -> Option<String> {
    let is_instant =
        (56 * 365 * DAY_MS..67 * 365 * DAY_MS).contains(&ms) && !ms.is_multiple_of(DAY_MS);
    is_instant.then(|| {
        let years = ms / (365 * DAY_MS);
        let way_out =
            if field == "delay_ms" { ". For a point in time, send `run_at_ms`" } else { "" };
        format!("`{field}` is a duration, here {years} years{way_out}.")
    })
}

#[cfg(test)]
mod tests;
