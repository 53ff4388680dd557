//! The options that select jobs, shared by many commands.

use clap::{ArgGroup, Args};
use quorate_client::ListRequest;
use state::{JobState, QueueName, ShareName, StepName, WorkType, WorkerId};
use wire::{ErrorGroupId, JobFilter, Past};

use super::{clock_time::moment, values};

/// Conditions on jobs; a job has to meet all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[group(id = "filter", multiple = true)]
#[command(next_help_heading = "Which jobs")]
pub(crate) struct FilterArgs {
    /// Select jobs in this queue.
    #[arg(long, value_name = "QUEUE", value_parser = QueueName::parse)]
    pub(crate) queue: Option<QueueName>,
    /// Select jobs of this type.
    #[arg(long = "type", value_name = "TYPE", value_parser = WorkType::parse)]
    work_type: Option<WorkType>,
    /// Select jobs of this share (tenant).
    #[arg(long, value_name = "NAME", value_parser = ShareName::parse)]
    share: Option<ShareName>,
    /// Select jobs with this tag; may be repeated.
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = values::tag)]
    tags: Vec<(String, String)>,
    /// Select jobs that wait for a message in the receive of this name, or with `'*'` in any receive.
    #[arg(long, value_name = "NAME", value_parser = StepName::parse)]
    waiting_for: Option<StepName>,
    /// Select workflows that are stopped, because their code no longer calls a step that they began.
    #[arg(long)]
    stopped: bool,
    /// Select jobs that this worker holds or held last.
    #[arg(long, value_name = "WORKER", value_parser = WorkerId::parse)]
    worker: Option<WorkerId>,
    /// Select jobs whose error contains this text; case-insensitive.
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,
    /// Select jobs whose error belongs to this group; `queue errors` shows the groups.
    #[arg(long, value_name = "ID", value_parser = group)]
    error_group: Option<ErrorGroupId>,
    /// Select jobs whose payload contains this text, or a field such as `order=7`; case-insensitive.
    #[arg(long, value_name = "TEXT")]
    text: Option<String>,
    /// Select jobs added before this time: `2h` (ago), `03:00`, `2026-12-21 03:00`.
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    added_before: Option<u64>,
    /// Select jobs added since this time.
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    added_since: Option<u64>,
    /// Select jobs that ended since this time.
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    ended_since: Option<u64>,
    /// Select jobs that ended before this time.
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    ended_before: Option<u64>,
    /// Leave out jobs that were added, became due, were claimed, ended or were changed after this time.
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    unchanged_since: Option<u64>,
}

/// Requires a job's id or at least one condition.
pub(crate) fn job_or_filter() -> ArgGroup {
    let found_by = [
        "queue",
        "work_type",
        "share",
        "tags",
        "waiting_for",
        "stopped",
        "worker",
        "error",
        "error_group",
        "text",
        "added_before",
        "added_since",
        "ended_since",
        "ended_before",
        "unchanged_since",
    ];
    ArgGroup::new("which").arg("work_id").args(found_by).multiple(true).required(true)
}

fn group(text: &str) -> Result<ErrorGroupId, String> {
    ErrorGroupId::parse(text).ok_or_else(|| "must be an id that `queue errors` shows".to_owned())
}

impl FilterArgs {
    /// Returns the queue if it is the only condition.
    pub(crate) fn queue_alone(&self) -> Option<&QueueName> {
        let has_more =
            self.work_type.is_some() || !self.tags.is_empty() || self.past() != Past::default();
        self.queue.as_ref().filter(|_| !has_more)
    }

    /// Whether a share or a tag is among the conditions, as when they select a customer's jobs.
    pub(crate) fn has_share_or_tag(&self) -> bool {
        self.share.is_some() || !self.tags.is_empty()
    }

    fn past(&self) -> Past {
        Past {
            archived: None,
            share: self.share.clone(),
            paused: None,
            waiting_for: self.waiting_for.clone(),
            stopped: self.stopped.then_some(true),
            node_id: self.worker.clone(),
            error: self.error.clone(),
            error_group: self.error_group,
            text: self.text.clone(),
            added_before_ms: self.added_before,
            added_since_ms: self.added_since,
            ended_since_ms: self.ended_since,
            ended_before_ms: self.ended_before,
            unchanged_since_ms: self.unchanged_since,
        }
    }

    /// Returns the filter for a call that changes jobs in these states.
    pub(crate) fn filter(self, states: Vec<JobState>) -> JobFilter {
        let past = self.past();
        let tags = self.tags.into_iter().collect();
        JobFilter { queue: self.queue, states, work_type: self.work_type, tags, past }
    }

    /// Returns the request that lists jobs in these states, of `queue` if given.
    pub(crate) fn request(self, queue: Option<QueueName>, states: Vec<JobState>) -> ListRequest {
        ListRequest {
            past: self.past(),
            queue: queue.or(self.queue),
            states,
            work_type: self.work_type,
            tags: self.tags,
            limit: 0,
            after: None,
        }
    }
}
