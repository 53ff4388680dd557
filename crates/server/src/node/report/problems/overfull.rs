//! Finds queues that are far above their size limits. Those limits don't apply to follow-up jobs.

use state::QueueName;

use super::{
    observations::Observations,
    problem::{Problem, ProblemCode, Severity},
    text::{bytes, count, short},
};
use crate::node::{common::RemedyCommand, local_state::QueueActivity};

/// A queue is reported above twice its limit plus this many jobs, or bytes.
const EXTRA_JOBS: u64 = 1000;
const EXTRA_BYTES: u64 = 4 << 20;
/// The most queues that are reported.
const NAMED_MAX: usize = 5;

pub(super) fn problems(observations: &Observations) -> Vec<Problem> {
    observations
        .queues
        .iter()
        .filter_map(|(name, queue)| overfull(name, queue))
        .take(NAMED_MAX)
        .collect()
}

fn overfull(name: &QueueName, queue: &QueueActivity) -> Option<Problem> {
    let exceeded = |limit: Option<u64>, used: u64, extra: u64| {
        limit.filter(|limit| used > limit.saturating_mul(2).saturating_add(extra))
    };
    let (size, flag) = if let Some(limit) = exceeded(queue.max_jobs, queue.unfinished, EXTRA_JOBS) {
        let jobs = count(queue.unfinished, "unfinished job");
        (format!("{jobs}, but its `max_jobs` is {limit}"), "--max-jobs N")
    } else {
        let limit = bytes(exceeded(queue.max_bytes, queue.bytes, EXTRA_BYTES)?);
        let used = bytes(queue.bytes);
        (format!("{used} of payloads, but its `max_bytes` is {limit}"), "--max-bytes N")
    };

    let raise = RemedyCommand::on("set-queue", name).flag(flag);
    Some(Problem::new(
        ProblemCode::QueueOverfull,
        Severity::Warning,
        name.as_str(),
        &format!("Queue {} is far above its size limit", short(name.as_str())),
        format!(
            "Queue {name} has {size}. Adds are refused, but follow-up jobs (`then`) can still enlarge it."
        ),
        format!(
            "Start more workers for it, slow down the jobs that add to it, or raise the limit ({raise})."
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::samples::queue;

    #[test]
    fn a_queue_is_overfull_above_twice_its_limit_plus_a_margin() {
        let text = |max_jobs, unfinished, max_bytes, bytes| {
            let activity = QueueActivity {
                unfinished,
                bytes,
                max_jobs,
                max_bytes,
                ..QueueActivity::default()
            };
            overfull(&queue("q"), &activity).map(|problem| problem.text)
        };
        assert_eq!(text(None, u64::MAX, None, u64::MAX), None);
        assert_eq!(text(Some(10), 1020, Some(1 << 20), 6 << 20), None);

        let by_jobs = text(Some(10), 1021, None, 0).unwrap();
        assert!(by_jobs.contains("unfinished jobs, but its `max_jobs` is 10."), "{by_jobs}");
        let by_bytes = text(Some(10), 1, Some(1 << 20), (6 << 20) + 1).unwrap();
        assert!(by_bytes.contains("of payloads, but its `max_bytes` is 1.0 MB."), "{by_bytes}");
    }
}
