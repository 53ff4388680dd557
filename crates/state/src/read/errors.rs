//! Groups errors that differ only in numbers and ids. Of a stack trace, only the message and the innermost frame count.

use std::{collections::BTreeMap, sync::Arc};

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    AttemptEnd, Filter, JobId, JobNumber, JobView, QueueName, State, WallMs, WorkType,
    model::job::{Job, Phase},
    read::{escapes::without_escapes, query::error_of, traces},
};

/// The number of characters of a masked message or frame that count for its group.
const CHARACTERS_MAX: usize = 300;
/// The most errors that one search step groups. Each may have 16 KiB.
const ERRORS_PER_STEP: usize = 1_000;

/// Jobs whose errors differ only in numbers and ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErrorGroup {
    /// The group's id. It depends only on the errors, so it's the same on all nodes and stays the same.
    pub id: u64,
    /// The common error text, with `#` in place of each word that contains a digit.
    pub pattern: String,
    /// The words with digits, in order; `None` for those that differ between the jobs.
    numbers: Vec<Option<String>>,
    /// Whether all jobs have the same error.
    is_uniform: bool,
    /// The number of jobs.
    pub count: u64,
    /// The number of jobs in each queue.
    pub queues: BTreeMap<QueueName, u64>,
    /// The number of jobs of each type.
    pub work_types: BTreeMap<WorkType, u64>,
    /// The time when the first job ended.
    pub first_at: WallMs,
    /// The time when the last job ended.
    pub last_at: WallMs,
    /// The job that ended last.
    pub job: JobId,
    /// The error of that job.
    pub error: Arc<str>,
}

/// Error groups by id.
pub type ErrorGroups = BTreeMap<u64, ErrorGroup>;

/// The result of one search step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErrorsPage {
    /// The groups found in this step.
    pub groups: ErrorGroups,
    /// The position from which to continue; `None`: the search is complete.
    pub next: Option<JobNumber>,
}

/// Returns an error text with `#` in place of each word that contains a digit. Leaves out escape sequences: their
/// digits would become part of the next word.
fn pattern_of(error: &str) -> String {
    masked(error, "", |_| false)
}

/// The same, but keeps the words with digits that `keeps` accepts, and marks each cut with `ellipsis`.
fn masked(error: &str, ellipsis: &str, mut keeps: impl FnMut(&str) -> bool) -> String {
    let Some(parts) = parts_of_trace(error) else { return masked_part(error, ellipsis, keeps) };
    let parts: Vec<_> = parts.iter().map(|part| masked_part(part, ellipsis, &mut keeps)).collect();
    parts.join("\n")
}

fn parts_of_trace(error: &str) -> Option<Vec<String>> {
    if error.contains('\x1b') {
        traces::identifying_parts(&without_escapes(error).collect::<String>())
    } else {
        traces::identifying_parts(error)
    }
}

/// Counts a word with digits as one character, so that the cut doesn't depend on the length of a number.
fn masked_part(text: &str, ellipsis: &str, mut keeps: impl FnMut(&str) -> bool) -> String {
    let is_in_word =
        |character: &char| character.is_alphanumeric() || matches!(character, '_' | '-');
    let mut characters = without_escapes(text).peekable();
    let mut pattern = String::new();
    let mut left = CHARACTERS_MAX;
    let mut is_cut = false;

    while left > 0 && characters.peek().is_some() {
        let word: String = std::iter::from_fn(|| characters.next_if(is_in_word)).collect();
        if word.is_empty() {
            pattern.extend(characters.next());
            left -= 1;
        } else if word.contains(|character: char| character.is_ascii_digit()) {
            pattern.push_str(if keeps(&word) { &word } else { "#" });
            left -= 1;
        } else {
            let length = word.chars().count();
            pattern.extend(word.chars().take(left));
            is_cut = length > left;
            left = left.saturating_sub(length);
        }
    }

    pattern.truncate(pattern.trim_end().len());
    if is_cut || characters.next().is_some() {
        pattern.push_str(ellipsis);
    }
    pattern
}

/// Returns a failed job's error, or the reason why the last worker lost the job.
pub(crate) fn failure_of(job: &Job) -> Option<Arc<str>> {
    let lost = || reason_of_loss(job.attempts.last()?.ended.as_ref()?.end);
    error_of(job).or_else(|| lost().map(Arc::from))
}

/// An error without the dependency that it may name, for a caller who doesn't see all queues.
pub fn without_dependency(error: &str) -> &str {
    if error.starts_with("its dependency ") { "a dependency didn't complete" } else { error }
}

fn reason_of_loss(end: AttemptEnd) -> Option<&'static str> {
    match end {
        AttemptEnd::Expired => Some("the lease ran out: nothing was heard from the worker"),
        AttemptEnd::WorkerDown => Some("the worker died, or was cut off"),
        _ => None,
    }
}

impl JobView {
    /// The id of the group that the job's error belongs to. `None` without an error or a lost attempt.
    pub fn error_group(&self) -> Option<u64> {
        self.failure().map(group_of)
    }

    /// Like [`failure_of`].
    pub(crate) fn failure(&self) -> Option<&str> {
        let lost = || reason_of_loss(self.attempts.last()?.end?);
        self.error.as_deref().or_else(lost)
    }
}

/// Returns the id of an error's group.
pub(crate) fn group_of(error: &str) -> u64 {
    xxh3_64(pattern_of(error).as_bytes())
}

impl ErrorGroup {
    /// A text that is true of every job: their error, or its message and innermost frame, with `#` in place of each word that differs.
    pub fn label(&self) -> String {
        if self.is_uniform && parts_of_trace(&self.error).is_none() {
            return self.error.to_string();
        }
        let mut numbers = self.numbers.iter();
        let keeps =
            |word: &str| numbers.next().is_some_and(|number| number.as_deref() == Some(word));
        masked(&self.error, "…", keeps)
    }

    /// Notes the error of further jobs, with their words with digits.
    fn compare(&mut self, error: &str, numbers: &[Option<String>]) {
        self.is_uniform &= *self.error == *error;
        for (at, own) in self.numbers.iter_mut().enumerate() {
            own.take_if(|own| numbers.get(at).and_then(Option::as_ref) != Some(own));
        }
    }

    /// Adds the jobs of another part of the same group.
    pub fn join(&mut self, other: Self) {
        self.compare(&other.error, &other.numbers);
        self.is_uniform &= other.is_uniform;
        self.count += other.count;
        for (queue, count) in other.queues {
            *self.queues.entry(queue).or_default() += count;
        }
        for (work_type, count) in other.work_types {
            *self.work_types.entry(work_type).or_default() += count;
        }
        self.first_at = self.first_at.min(other.first_at);
        if other.last_at >= self.last_at {
            (self.last_at, self.job, self.error) = (other.last_at, other.job, other.error);
        }
    }
}

impl State {
    /// Groups the errors of finished jobs that match a filter. Starts after the job `after` and ends at the limit of
    /// one search step.
    pub fn errors(&self, filter: &Filter, after: Option<JobNumber>) -> ErrorsPage {
        let mut groups = ErrorGroups::new();
        let next = self.look_through(filter, after, ERRORS_PER_STEP, |job| {
            let Phase::Ended(ending) = job.phase else { return };
            let Some(error) = failure_of(job) else { return };
            let mut numbers = Vec::new();
            let pattern = masked(&error, "", |word| {
                numbers.push(Some(word.to_owned()));
                false
            });
            let id = xxh3_64(pattern.as_bytes());
            let at = ending.at;
            let group = groups.entry(id).or_insert_with(|| ErrorGroup {
                id,
                pattern,
                numbers: numbers.clone(),
                is_uniform: true,
                count: 0,
                queues: BTreeMap::new(),
                work_types: BTreeMap::new(),
                first_at: at,
                last_at: at,
                job: job.id.clone(),
                error: Arc::clone(&error),
            });
            group.compare(&error, &numbers);
            group.count += 1;
            *group.queues.entry(job.attributes.queue.clone()).or_default() += 1;
            *group.work_types.entry(job.attributes.work_type.clone()).or_default() += 1;
            group.first_at = group.first_at.min(at);
            if at >= group.last_at {
                (group.last_at, group.job, group.error) = (at, job.id.clone(), error);
            }
        });
        ErrorsPage { groups, next }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_differ_in_numbers_and_ids_share_a_group() {
        for (one, other) in [
            ("timeout after 30s", "timeout after 1500ms"),
            ("10.0.0.3:8080 refused", "10.0.0.12:90 refused"),
            ("no user 3f2504e0-4f89-11d3 (x)", "no user ab0504e0-4f89-91d3 (x)"),
            ("line 1\nat 2", "line 9\nat 77 "),
        ] {
            assert_eq!(group_of(one), group_of(other), "{one}");
        }
        assert_ne!(group_of("timeout"), group_of("time-out"));
        assert_eq!(pattern_of("HTTP 503 from api-2 (retry-after)"), "HTTP # from # (retry-after)");
    }

    #[test]
    fn the_length_of_a_number_does_not_move_the_cut() {
        let error = |order: u64| format!("order {order} {}", "is still unpaid ".repeat(40));
        assert_eq!(group_of(&error(7)), group_of(&error(1_234_567)));
    }

    #[test]
    fn colours_do_not_change_the_group() {
        assert_ne!(group_of("\x1b[31mtimeout\x1b[0m"), group_of("\x1b[31mrefused\x1b[0m"));
        assert_eq!(group_of("\x1b[31mtimeout\x1b[0m after 3s"), group_of("timeout after 5s"));
        assert_eq!(pattern_of(&("\x1b[0m".repeat(CHARACTERS_MAX) + "timeout")), "timeout");
    }
}
