//! Renders the screen of `queue top` as text. The sentences are the server's, as on the dashboard.

use std::{cmp::Reverse, iter};

use quorate_client::Answer;
use state::{JobState, QueueName};
use wire::{ErrorGroup, NodeStatus, Problem, QueueStatus, Rates, RatesResponse};

use crate::cli::output::{
    report::{for_people, main_line, readable, shortened},
    screen::Colorizer,
    times::from_now,
};

/// How many problems are shown with their remedies.
const TROUBLES_MAX: usize = 3;
/// The most queues that are shown.
const QUEUES_MAX: usize = 40;
/// The bars of a chart, the lowest first.
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// The steps in the chart of a queue.
const QUEUE_STEPS: usize = 12;
/// The columns that a line of a queue has besides its name.
const QUEUE_COLUMNS: usize = 56;

/// Everything that the screen shows.
#[derive(Debug, Clone)]
pub(super) struct Overview {
    pub(super) status: Answer<NodeStatus>,
    pub(super) rates: RatesResponse,
    pub(super) errors: Vec<ErrorGroup>,
    /// When the server responded, in ms since the Unix epoch.
    pub(super) at_ms: u64,
    /// Why no server has responded since.
    pub(super) failure: Option<String>,
}

impl Overview {
    /// The number of jobs in a state.
    pub(super) fn count(&self, state: JobState) -> u64 {
        self.status.value.work.by_status.get(&state).copied().unwrap_or(0)
    }

    /// Renders everything for a terminal with this many columns.
    pub(super) fn draw(&self, now_ms: u64, columns: usize, paint: Colorizer) -> String {
        let columns = columns.clamp(80, 160);
        let parts = [
            self.verdict(now_ms, columns, paint),
            self.errors.iter().map(|group| error(group, now_ms, columns, paint)).collect(),
            self.totals(paint),
            self.queues(columns, paint),
        ];
        let parts = parts.iter().filter(|lines| !lines.is_empty());
        parts.map(|lines| lines.join("\n") + "\n").collect::<Vec<_>>().join("\n")
    }

    fn verdict(&self, now_ms: u64, columns: usize, paint: Colorizer) -> Vec<String> {
        let status = &self.status.value;
        let problems = &status.troubles;
        let indented = |text: &str| wrapped(text, columns - 4).map(|line| format!("   {line}"));
        let mut lines = vec![];
        if let Some(failure) = &self.failure {
            let age = from_now(self.at_ms, now_ms);
            lines.push(paint.bad(&format!(" x No server answers. The figures are from {age}.")));
            lines.extend(indented(failure).take(2));
        } else if problems.is_empty() {
            lines.push(paint.good(&format!(" ✓ {}", readable(&status.headline))));
        }
        for problem in problems.iter().take(TROUBLES_MAX) {
            lines.push(headline(problem, now_ms, paint));
            lines.extend(indented(&problem.mend));
        }
        if problems.len() > TROUBLES_MAX {
            lines.push(format!("   `queue status` shows all {} problems.", problems.len()));
        }
        let open = status.open_to.iter().map(|open_to| format!("Open to {open_to}."));
        let facts: Vec<String> = iter::once(status.summary.clone()).chain(open).collect();
        lines.extend(indented(&facts.join(" ")));
        lines
    }

    fn totals(&self, paint: Colorizer) -> Vec<String> {
        use JobState::{Blocked, Claimed, Completed, Failed, Pending, Running, Scheduled};
        let running = self.count(Claimed) + self.count(Running);
        let [pending, scheduled, blocked, failed, completed] =
            [Pending, Scheduled, Blocked, Failed, Completed].map(|state| self.count(state));
        let failed = marked(failed, &format!("{failed} failed"), paint);
        let mut lines = vec![format!(
            " {pending} pending, {running} running, {scheduled} scheduled, {blocked} blocked, {failed}, {completed} completed"
        )];
        let total = &self.rates.total;
        let steps = total.completed.len().saturating_sub(1);
        for (name, counts) in [("completed", &total.completed), ("failed", &total.failed)] {
            let counts = finished_steps(counts, steps);
            let sum: u64 = counts.iter().copied().map(u64::from).sum();
            lines.push(format!(" {name:<9} {} {sum} in {} min", chart(counts), steps / 12));
        }
        lines
    }

    fn queues(&self, columns: usize, paint: Colorizer) -> Vec<String> {
        let queues: Vec<_> = neediest_queues(&self.status.value).collect();
        let Some(longest) = queues.iter().map(|(name, _)| name.as_str().len()).max() else {
            return vec![" There are no jobs yet. `queue add mail '{}'` adds one.".to_owned()];
        };
        let width = longest.clamp(5, columns - QUEUE_COLUMNS - 1);
        let head = format!(
            " {:<width$}  LAST MINUTE    PENDING  RUNNING    FAILED  LONGEST WAIT",
            "QUEUE"
        );
        let line = |(name, queue): (&QueueName, &QueueStatus)| {
            let rates = self.rates.queues.get(name);
            let chart =
                rates.map(|Rates { completed, .. }| chart(finished_steps(completed, QUEUE_STEPS)));
            let (name, chart) = (shortened(name.as_str(), width), chart.unwrap_or_default());
            let (pending, failed) =
                (count(queue, JobState::Pending), count(queue, JobState::Failed));
            let running = count(queue, JobState::Claimed) + count(queue, JobState::Running);
            let failed = marked(failed, &format!("{failed:>8}"), paint);
            let wait = if queue.paused {
                paint.busy("paused")
            } else {
                queue.oldest_pending_ms.map(for_people).unwrap_or_default()
            };
            let line = format!(
                " {name:<width$}  {chart:<QUEUE_STEPS$}  {pending:>8} {running:>8}  {failed}  {wait}"
            );
            line.trim_end().to_owned()
        };
        iter::once(paint.bold(&head)).chain(queues.into_iter().map(line)).collect()
    }
}

/// The queues to show: first those with failed jobs, then those whose jobs have waited longest.
pub(super) fn neediest_queues(
    status: &NodeStatus,
) -> impl Iterator<Item = (&QueueName, &QueueStatus)> {
    let mut queues: Vec<_> = status.work.queues.iter().collect();
    // In whole minutes, so that busy queues don't swap places all the time.
    let waited = |queue: &QueueStatus| queue.oldest_pending_ms.unwrap_or(0) / 60_000;
    queues.sort_by_key(|(_, queue)| Reverse((count(queue, JobState::Failed), waited(queue))));
    queues.into_iter().take(QUEUES_MAX)
}

fn count(queue: &QueueStatus, state: JobState) -> u64 {
    queue.by_state.get(&state).copied().unwrap_or(0)
}

fn headline(problem: &Problem, now_ms: u64, paint: Colorizer) -> String {
    let text = readable(&problem.headline);
    let minutes = problem.since_at_ms.map_or(0, |since| now_ms.saturating_sub(since) / 60_000);
    let since = match minutes {
        0 => String::new(),
        1..60 => format!(" (for {minutes} min)"),
        _ => format!(" (for {})", for_people(minutes * 60_000)),
    };
    if problem.severity == "critical" {
        paint.bad(&format!(" x {text}")) + &since
    } else {
        paint.busy(&format!(" ! {text}")) + &since
    }
}

fn error(group: &ErrorGroup, now_ms: u64, columns: usize, paint: Colorizer) -> String {
    let text = shortened(
        &readable(&main_line(group.label.as_ref().unwrap_or(&group.error))),
        columns - 11,
    );
    let queues: Vec<&str> = group.queues.keys().map(QueueName::as_str).collect();
    let (queues, last) =
        (shortened(&queues.join(", "), 24), from_now(group.last_at_ms.min(now_ms), now_ms));
    let count = paint.bad(&format!("{:>7}", group.count));
    format!(" {count}  {text}\n          {queues}, last {last}, group {}", group.id)
}

/// Shows a number of failures in red, unless it is 0.
fn marked(failures: u64, text: &str, paint: Colorizer) -> String {
    if failures == 0 { text.to_owned() } else { paint.bad(text) }
}

/// The last steps before the current step, which would look like a drop because it isn't over.
fn finished_steps(counts: &[u32], steps: usize) -> &[u32] {
    let end = counts.len().saturating_sub(1);
    &counts[end.saturating_sub(steps)..end]
}

/// A bar for each count; a dot for 0.
fn chart(counts: &[u32]) -> String {
    let most = counts.iter().copied().max().unwrap_or(0) as usize;
    let bar = |count: &u32| match *count as usize {
        0 => '·',
        count => BARS[(count * BARS.len()).div_ceil(most) - 1],
    };
    counts.iter().map(bar).collect()
}

/// Breaks a text into lines between its words.
fn wrapped(text: &str, columns: usize) -> impl Iterator<Item = String> + use<> {
    let mut lines: Vec<String> = vec![];
    for word in readable(text).split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < columns => {
                line.extend([" ", word]);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.into_iter()
}
