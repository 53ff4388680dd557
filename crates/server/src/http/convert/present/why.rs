//! Explains why no worker is processing a job.

pub(crate) mod saved;

use state::{
    AttemptEnd, BATCH_TYPE, Caution, ClockMs, JobId, JobState, Need, Needs, QueueName, Resource,
    UnsuccessfulAttempt, WaitExplanation, WaitReason, claim_selects, could_take,
};
use wire::{Reason, WhyCode, for_people};

use crate::node::{PollingWorker, RemedyCommand};

/// The most workers that an explanation names.
const WORKERS_NAMED: usize = 3;
/// An attempt that ended this recently shows that a worker exists, ms.
const RECENT_MS: u64 = 30_000;

/// The current time on the clocks that durations refer to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockReadings {
    /// The cluster's clock.
    pub(crate) clock: ClockMs,
    /// This node's wall clock.
    pub(crate) wall_ms: u64,
}

/// The reasons why no worker is processing a job: first the obstacles in its queue, then the obstacles among the
/// workers that ask for jobs. `error` is the error of a failed job, and `shortage` the reason why all claims are refused.
pub(crate) fn reasons(
    waits: &WaitExplanation,
    error: Option<&str>,
    pollers: &[PollingWorker],
    shortage: Option<String>,
    now: ClockReadings,
) -> Vec<Reason> {
    let obstacles = waits.obstacles.iter();
    let mut reasons: Vec<Reason> =
        obstacles.map(|obstacle| explain(obstacle, waits, error, now)).collect();
    let is_settled =
        waits.state.is_terminal() || matches!(waits.state, JobState::Claimed | JobState::Running);
    if is_settled || waits.work_type.as_str() == BATCH_TYPE && !reasons.is_empty() {
        return reasons;
    }
    if let Some(shortage) = shortage {
        // Released programs may list all codes, so a new reason gets none of its own.
        reasons.push(reason(WhyCode::Other, format!("all claims are refused, because {shortage}")));
        return reasons;
    }
    let asking: Vec<&PollingWorker> =
        pollers.iter().filter(|poller| last_claim_matches(poller, waits)).collect();
    let is_able = |poller: &&&PollingWorker| could_take(&poller.capacity, &waits.needs);
    let capable_workers: Vec<&PollingWorker> = asking.iter().filter(is_able).copied().collect();
    if capable_workers.is_empty() && !asking.is_empty() {
        reasons.push(no_fit(&waits.needs, &asking));
    } else if reasons.is_empty() {
        reasons.push(worker_reason(waits, &capable_workers, pollers));
    }
    reasons.extend(waits.dead_letter_of.iter().map(|from| {
        let text = format!(
            "it is a dead letter of queue {from}; move it back with {}",
            RemedyCommand::on("move", &waits.job).flag("--back")
        );
        other("dead_letter", text)
    }));
    reasons
}

/// Adds what a worker last reported about this job, or about another one of its queue. A recent report goes before `nobody_asks`,
/// because it is probably the reason why that worker isn't asking.
pub(crate) fn add_last_attempt(
    reasons: &mut Vec<Reason>,
    attempt: &UnsuccessfulAttempt,
    job: &JobId,
    now: ClockReadings,
) {
    let whose = if attempt.job == *job {
        "its last attempt".to_owned()
    } else {
        format!("an attempt of job {}", attempt.job)
    };
    let how = if attempt.end == AttemptEnd::Released { "was released" } else { "failed" };
    let ago_ms = now.wall_ms.saturating_sub(attempt.at.0);
    let text = attempt.text.trim().lines().next().unwrap_or_default();
    let text = format!("{whose} {how} {} ago: {text:.600}", for_people(ago_ms));
    let effect =
        reasons.iter().position(|reason| reason.code == WhyCode::NobodyAsks && ago_ms < RECENT_MS);
    reasons.insert(effect.unwrap_or(reasons.len()), other("last_attempt", text));
}

/// The reason for a queue without unfinished jobs.
pub(crate) fn nothing_to_do(queue: Option<&QueueName>) -> Reason {
    let queue = queue.map_or("", QueueName::as_str);
    reason(WhyCode::Empty, format!("queue {queue} has no unfinished job"))
}

/// The reason for a job that has ended in this state. `error` is the error of a failed job.
pub(crate) fn ended(state: JobState, error: Option<&str>) -> Reason {
    let why = error.filter(|_| state == JobState::Failed);
    let why = why.and_then(|error| error.trim().lines().next());
    let why = why.map_or_else(String::new, |why| format!(": {}", why.trim()));
    reason(WhyCode::Ended, format!("it has already ended as {}{why}", state.as_str()))
}

fn reason(code: WhyCode, text: String) -> Reason {
    Reason { code, subcode: None, text }
}

/// A reason that is newer than the codes. Released programs may list all codes, so it gets none of its own.
fn other(subcode: &str, text: String) -> Reason {
    Reason { code: WhyCode::Other, subcode: Some(subcode.to_owned()), text }
}

fn delayed(waits: &WaitExplanation, left_ms: u64) -> Reason {
    let text = if waits.caution == Some(Caution::RunningDescendant) {
        "it waits for a cancelled job that its worker hasn't stopped yet: a descendant, or its own earlier attempt. If that job hangs, restart its worker".to_owned()
    } else {
        format!("it is delayed, and can start in {}", for_people(left_ms))
    };
    reason(WhyCode::Delayed, text)
}

fn behind_in_group(job: &JobId, state: JobState) -> Reason {
    let text = if state == JobState::Cancelled {
        format!(
            "job {job} was cancelled, but may still run, and it or its parent is in the same group; the group continues when its worker has stopped it, or its lease ends"
        )
    } else {
        format!("job {job} of the same group runs first, and is {}", state.as_str())
    };
    reason(WhyCode::Group, text)
}

fn explain(
    obstacle: &WaitReason,
    waits: &WaitExplanation,
    error: Option<&str>,
    now: ClockReadings,
) -> Reason {
    let queue = &waits.queue;
    match obstacle {
        WaitReason::Ended if waits.ages && waits.state == JobState::Expired => {
            let text = format!(
                "it has already ended as expired: it reached the `max_age_ms` of queue {queue}"
            );
            reason(WhyCode::Ended, text)
        }
        WaitReason::Ended => ended(waits.state, error),
        WaitReason::Leased { worker, since } => {
            let held = for_people(now.wall_ms.saturating_sub(since.0));
            reason(WhyCode::Leased, format!("worker {worker} has held it for {held}"))
        }
        WaitReason::Delayed { run_at } => delayed(waits, run_at.0.saturating_sub(now.wall_ms)),
        WaitReason::Signal { name, until, is_sleep, topics } => saved::wait(
            &waits.job,
            name,
            topics,
            until.map(|at| at.0.saturating_sub(now.wall_ms)),
            *is_sleep,
        ),
        WaitReason::Children { name, counts, until } => saved::children(
            &waits.job,
            name,
            *counts,
            until.map(|at| at.0.saturating_sub(now.wall_ms)),
        ),
        WaitReason::Dependencies { open, count, depends_min_progress } => {
            blocked(&waits.job, open, *count, *depends_min_progress)
        }
        WaitReason::Group { job, state } => behind_in_group(job, *state),
        WaitReason::Paused => reason(
            WhyCode::Paused,
            format!(
                "queue {queue} is paused; resume it with {}",
                RemedyCommand::on("resume", queue)
            ),
        ),
        WaitReason::Leases { leased } => {
            let text = format!(
                "queue {queue} already runs as many jobs as its limit `max_leased` allows: {leased}"
            );
            reason(WhyCode::MaxLeased, text)
        }
        WaitReason::PausedUntil { until } => {
            let left = for_people(until.0.saturating_sub(now.clock.0));
            let resume = RemedyCommand::on("resume", queue);
            let text =
                format!("queue {queue} is paused for another {left}; resume it with {resume}");
            reason(WhyCode::Paused, text)
        }
        WaitReason::Rate { rate, needed, until } => {
            let period = for_people(rate.period_ms);
            let wait = wait_for_rate(*needed, *until, now);
            let text = format!(
                "queue {queue} has used up its `rate` of {} per {period}; {wait}",
                rate.amount
            );
            reason(WhyCode::Rate, text)
        }
        WaitReason::ShareLeases { share, limit } => {
            let text = format!(
                "share {share} already runs as many jobs as the limit `share_max_leased` allows: {limit}"
            );
            other("share_max_leased", text)
        }
        WaitReason::ShareRate { share, needed, until } => {
            let wait = wait_for_rate(*needed, *until, now);
            let text = format!(
                "share {share} has used up its `share_rate`; {wait}, or after {}",
                RemedyCommand::on("resume", queue).option("--share", share)
            );
            other("share_rate", text)
        }
        WaitReason::SharePaused { share, until } => {
            let left = for_people(until.0.saturating_sub(now.clock.0));
            let text = format!(
                "share {share} is paused for another {left}; resume it with {}",
                RemedyCommand::on("resume", queue).option("--share", share)
            );
            other("share_paused", text)
        }
        WaitReason::Turn { next } => {
            reason(WhyCode::Turn, format!("job {next} of queue {queue} runs first"))
        }
        WaitReason::Reserved { worker } => {
            let text =
                format!("worker {worker} is reserved for it, and starts it after its current jobs");
            reason(WhyCode::Reserved, text)
        }
    }
}

fn blocked(
    job: &JobId,
    open: &[(JobId, Option<JobState>)],
    count: usize,
    some: Option<(u32, u32)>,
) -> Reason {
    let mut text = dependencies(open, count, some);
    let mut states = open.iter().filter_map(|(_, state)| *state);
    if states.clone().any(|state| state == JobState::Completed) {
        text.push_str("; the cluster is still passing completed ones on to their dependents");
    }
    if states.any(|state| state.is_terminal() && state != JobState::Completed) {
        let ignore = RemedyCommand::on("retry", job).flag("--ignore-dependencies");
        text = format!("{text}; retry or move back what has failed or expired, or run {ignore}");
    }
    reason(WhyCode::Blocked, text)
}

fn wait_for_rate(needed: u32, until: ClockMs, now: ClockReadings) -> String {
    let left = for_people(until.0.saturating_sub(now.clock.0));
    if needed == 1 {
        return format!("more can start in {left}");
    }
    format!("a waiting job costs {needed}, which fits in {left}")
}

fn dependencies(
    open: &[(JobId, Option<JobState>)],
    count: usize,
    some: Option<(u32, u32)>,
) -> String {
    let state = |state: &Option<JobState>| state.map_or("unknown", JobState::as_str);
    let named: Vec<String> =
        open.iter().map(|(id, job_state)| format!("{id} ({})", state(job_state))).collect();
    let more = match count - open.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let named = named.join(", ");
    match some {
        None => format!("it waits for {named}{more}"),
        Some((least, met)) => {
            format!(
                "{least} of its dependencies must complete, and {met} have: it waits for {named}{more}"
            )
        }
    }
}

/// Whether the worker's last claim included jobs of this queue and type.
fn last_claim_matches(poller: &PollingWorker, waits: &WaitExplanation) -> bool {
    let named = (&poller.queues[..], &poller.work_types[..]);
    claim_selects(named, (&waits.queue, &waits.work_type), waits.is_private)
}

/// Says that no worker has everything that the job needs, with the most that workers have.
fn no_fit(needs: &Needs, asking: &[&PollingWorker]) -> Reason {
    let of_need = |(name, need): (&std::sync::Arc<str>, &Need)| {
        let have = asking.iter().filter_map(|poller| poller.capacity.get(name));
        match need {
            Need::Amount(amount) => {
                let amounts = have.filter_map(|has| match has {
                    Resource::Amount(amount) => Some(*amount),
                    Resource::Kinds(_) => None,
                });
                let most = amounts.max().unwrap_or(0);
                format!("{name} {amount}, and workers have at most {most}")
            }
            Need::Kind(kind) => {
                let kinds = have
                    .filter(|has| matches!(has, Resource::Kinds(kinds) if kinds.contains(kind)));
                format!("{name} {kind}, which {} of them have", kinds.count())
            }
        }
    };
    let needs: Vec<String> = needs.iter().map(of_need).collect();
    let text = format!("no worker taking these jobs meets this job's needs ({})", needs.join("; "));
    reason(WhyCode::NoFit, text)
}

/// Says that the queue would grant the job at once, but no worker asks for it.
fn worker_reason(
    waits: &WaitExplanation,
    polling_workers: &[&PollingWorker],
    all: &[PollingWorker],
) -> Reason {
    let (queue, work_type) = (&waits.queue, &waits.work_type);
    if polling_workers.iter().any(|poller| poller.is_waiting) {
        if waits.caution == Some(Caution::Suspect) {
            let text =
                "it may crash its worker, so it goes to the next one that holds no other such job";
            return reason(WhyCode::Next, text.to_owned());
        }
        return reason(WhyCode::Next, "a waiting worker gets it now".to_owned());
    }
    let mut last: Vec<&&PollingWorker> = polling_workers.iter().collect();
    last.sort_by_key(|poller| poller.asked_ms_ago);
    let named = last
        .iter()
        .take(WORKERS_NAMED)
        .map(|poller| format!("{} {} ago", poller.worker, for_people(poller.asked_ms_ago)));
    let named: Vec<String> = named.collect();
    let named = if named.is_empty() {
        "none has asked recently".to_owned()
    } else {
        format!("last asked: {}", named.join(", "))
    };
    let takes_other_types = |polling_worker: &PollingWorker| {
        polling_worker.is_waiting
            && claim_selects((&polling_worker.queues, &[]), (queue, work_type), waits.is_private)
    };
    let advice = if all.iter().any(takes_other_types) {
        "; the idle workers take only other types, so start a worker that has this task"
    } else if waits.is_private {
        "; the queue is private, so workers must name it"
    } else {
        ""
    };
    let text = format!(
        "no worker is waiting for jobs of queue {queue} and type {work_type} ({named}){advice}"
    );
    reason(WhyCode::NobodyAsks, text)
}
