//! `queue get --watch`: shows each change of a job until it has ended.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::Value;
use state::JobId;
use tokio::time::{Instant, sleep};
use wire::GetResponse;

use crate::cli::{
    base::Failure,
    output::report::{print_stderr, readable, shortened, state_name},
    session::Session,
};

/// The least time between two requests, because a job with many children changes all the time.
const PAUSE: Duration = Duration::from_millis(100);
/// The most characters of a job's progress, or its error, that are shown.
const PROGRESS_MAX: usize = 100;

/// Shows a progress bar if stderr is a terminal, and otherwise a line for each change.
pub(super) async fn until_ended(
    session: &Session,
    id: &JobId,
    limit: Duration,
) -> Result<(), Failure> {
    let deadline = Instant::now() + limit;
    let bar = ProgressBar::new(100).with_finish(ProgressFinish::AndClear);
    let mut cursor: Option<String> = None;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let response = session.client.watch(id, cursor.as_deref(), left).await?.value;
        if response.job.state.is_terminal() || response.cursor == cursor {
            return Ok(());
        }

        if bar.is_hidden() {
            print_stderr(&format!("{}\n", description(&response)));
        } else {
            draw(&bar, &response);
        }
        if left.is_zero() {
            return Ok(());
        }
        cursor = response.cursor;
        sleep(PAUSE).await;
    }
}

fn draw(bar: &ProgressBar, response: &GetResponse) {
    let percent = percent(response);
    let template = if percent.is_some() { "{bar:20} {pos:>3}%  {wide_msg}" } else { "{wide_msg}" };
    bar.set_style(ProgressStyle::with_template(template).expect("it is valid"));
    bar.set_position(percent.unwrap_or(0));
    bar.set_message(description(response));
}

fn description(response: &GetResponse) -> String {
    let job = &response.job;
    let mut parts = vec![state_name(job.state)];
    parts.extend(job.waiting_for.iter().map(|name| format!("waiting for {name}")));
    if let Some(counts) = response.children.as_ref().map(|set| set.counts) {
        parts.push(format!(
            "{} of {} children finished",
            counts.added - counts.unfinished,
            counts.total
        ));
    }
    parts.extend(job.progress.iter().map(|progress| shortened(progress.get(), PROGRESS_MAX)));
    if let Some(error) = &job.error {
        parts.push(format!("last error: {}", shortened(error.trim(), PROGRESS_MAX)));
    }
    readable(&parts.join(", "))
}

/// The share of the children that have finished, or else the job's own progress.
fn percent(response: &GetResponse) -> Option<u64> {
    match response.children.as_ref().map(|set| set.counts) {
        Some(counts) => {
            (100 * u64::from(counts.added - counts.unfinished)).checked_div(counts.total.into())
        }
        None => percent_in(&serde_json::from_str(response.job.progress.as_ref()?.get()).ok()?),
    }
}

/// Reads `40`, `{"percent": 40}` or `{"done": 2, "total": 5}`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is from 0 to 100")]
fn percent_in(progress: &Value) -> Option<u64> {
    let of_total = || Some(100.0 * progress["done"].as_f64()? / progress["total"].as_f64()?);
    let percent = progress.as_f64().or_else(|| progress["percent"].as_f64()).or_else(of_total)?;
    (0.0..=100.0).contains(&percent).then_some(percent as u64)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_percentage_gets_a_bar() {
        for progress in [json!(40), json!({"percent": 40.5}), json!({"done": 2, "total": 5})] {
            assert_eq!(percent_in(&progress), Some(40), "{progress}");
        }
        for progress in
            [json!(4000), json!("40"), json!({"done": 0, "total": 0}), json!({"log": ""})]
        {
            assert_eq!(percent_in(&progress), None, "{progress}");
        }
    }
}
