//! The output of a job without stored logs: the last lines that its worker left in `progress`, and its error.

use quorate_client::is_terminal;
use serde_json::Value;
use state::JobState;
use wire::Job;

use crate::cli::output::report::{main_line, readable};

pub(super) struct ProgressOutput {
    tail: Option<usize>,
    printed: String,
    /// How often the running job has had output in its progress.
    sightings: u32,
}

impl ProgressOutput {
    pub(super) fn new(tail: Option<usize>) -> Self {
        Self { tail, printed: String::new(), sightings: 0 }
    }

    /// The new lines of a running job. If its worker `may_send_logs`, they get time to arrive, or these lines would be repeated.
    pub(super) fn while_running(&mut self, job: &Job, may_send_logs: bool) -> String {
        self.sightings += u32::from(!output(job).is_empty());
        if may_send_logs && self.sightings < 3 { String::new() } else { self.rest(job) }
    }

    /// The lines that weren't shown yet.
    pub(super) fn rest(&mut self, job: &Job) -> String {
        let output = readable(&output(job));
        let new = new_lines(&self.printed, &output);
        self.printed = output;
        let skipped = self.tail.take().map_or(0, |tail| new.lines().count().saturating_sub(tail));
        new.split_inclusive('\n').skip(skipped).collect()
    }
}

/// The error to show after the `printed` output: all of it, or only its main line and the exit status if the output has that line.
pub(super) fn summary(error: &str, printed: &str) -> String {
    let (error, status) = (readable(error), "the command ended with ");
    let gist = main_line(&error);
    if !printed.replace('\t', " ").contains(&gist) {
        return error.trim_end().to_owned();
    }
    match error.lines().skip(1).find(|line| line.starts_with(status)) {
        Some(status) => format!("{gist} ({})", status.trim_end_matches([':', ' '])),
        None => gist,
    }
}

/// The output in a job's progress. The error of a job that has ended follows it.
fn output(job: &Job) -> String {
    let progress = job.progress.as_deref();
    let progress = progress.and_then(|progress| serde_json::from_str::<Value>(progress.get()).ok());
    let text = |name: &str| progress.as_ref()?.get(name)?.as_str();
    let progress = text("log").or_else(|| text("output")).unwrap_or_default();
    match job
        .error
        .as_deref()
        .filter(|_| is_terminal(job.state) && job.state != JobState::Completed)
    {
        Some(error) if error.contains(progress) => error.to_owned(),
        Some(error) => format!("{progress}\n{error}"),
        None => progress.to_owned(),
    }
}

/// Returns the new part of `output`. Its beginning may already be cut off, so `printed` is matched by its end.
fn new_lines(printed: &str, output: &str) -> String {
    let starts = printed.char_indices().map(|(at, _)| at);
    let known = starts.map(|at| &printed[at..]).find(|rest| output.starts_with(rest));
    let new = &output[known.map_or(0, str::len)..];
    let new = if known.is_some() { new.trim_start_matches('\n') } else { new };
    if new.is_empty() { String::new() } else { format!("{}\n", new.trim_end_matches('\n')) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_new_is_printed() {
        for (text, output, expected) in [
            ("", "a\nb", "a\nb\n"),
            ("a\nb", "a\nb", ""),
            ("a\nb", "a\nb\nc", "c\n"),
            ("a\nb\nc", "b\nc\nd", "d\n"),
            ("a\nb", "y\nz", "y\nz\n"),
            ("", "", ""),
        ] {
            assert_eq!(new_lines(text, output), expected, "{text:?} {output:?}");
        }
    }

    #[test]
    fn an_error_is_shortened_only_if_the_output_has_it() {
        let error = "Traceback (most recent call last):\n  File x\nKeyError: 1";
        assert_eq!(summary(error, "epoch 1\n"), error);
        assert_eq!(summary(error, &format!("epoch 1\n{error}\n")), "KeyError: 1");
    }

    #[test]
    fn a_failed_job_shows_its_output_and_its_error() {
        let job = |text: &str| serde_json::from_str::<Job>(text).unwrap();
        let runs = r#"{"work_id":"a","state":"running","progress":{"log":"x","output":"y"},"error":"of the first attempt"}"#;
        assert_eq!(output(&job(runs)), "x");
        let failed = r#"{"work_id":"a","state":"failed","progress":{"output":"x"},"error":"boom"}"#;
        assert_eq!(output(&job(failed)), "x\nboom");
        assert_eq!(output(&job(r#"{"work_id":"a","state":"running","progress":7}"#)), "");
    }
}
