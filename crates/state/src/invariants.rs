//! Checks the guarantees that a single state can show: parts of S3, S4, S5, S7, S10, S11, S13, S14, S16, S23, S24, S26 to
//! S30 and S32 to S34, after every entry. The reference model checks those that need two states (S6, S8, S9, S15).

mod children;

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    ACCESS_TOKENS_MAX, ATTEMPTS_KEPT, AttemptEnd, CallEffect, Change, Job, JobId, JobState,
    PRIORITY_MAX, QueueName, QueueRecord, State,
    index::{
        by_number::{JobRef, StoredJob},
        counts::QueueCounts,
        id_index::JobOrTombstoneNumber,
        indexes::Indexes,
    },
    model::{
        job::{Attempt, Phase},
        packed_job::PackableJob,
    },
    state::FoundJobOrTombstone,
};

/// A guarantee that a state violates.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{guarantee}: {detail}")]
pub struct Violation {
    /// The id of the guarantee.
    pub guarantee: &'static str,
    /// The violation, as text for people.
    pub detail: String,
}

/// Debug builds check states with up to this many jobs completely after each entry. For larger states, they check
/// only the totals and the jobs that ended, so that the cost of a long run isn't quadratic.
const FULL_CHECK_MAX: usize = 64;

/// Checks everything. O(n log n).
pub fn check(state: &State) -> Result<(), Violation> {
    check_parts(state)?;
    let derived = Indexes::from_state(state);
    require("S14", derived == *state.indexes, || {
        format!("the indexes are {:?} and should be {derived:?}", state.indexes)
    })?;
    check_tokens_are_unique(state)?;
    check_groups(state)
}

/// Checks each job and each tombstone on its own, and that no two share an id. O(n).
pub(crate) fn check_parts(state: &State) -> Result<(), Violation> {
    for job in state.jobs.values() {
        // A packed job has no number of its own.
        let is_in_place = match (&job, state.jobs.stored(job.number)) {
            (JobRef::Borrowed(job), Some(StoredJob::Whole(stored))) => Arc::ptr_eq(job, stored),
            (JobRef::Owned(_), Some(StoredJob::Packed(..))) => true,
            _ => false,
        };
        require("S16", is_in_place, || format!("job {} is stored under a wrong number", job.id))?;
        check_job(state, &job)?;
    }
    for (_, tombstone) in state.tombstones.iter() {
        require(
            "S5",
            tombstone.last_attempt.is_none_or(|last| last.token.0 <= state.rev.0),
            || format!("the tombstone of {} has a token newer than the revision", tombstone.id),
        )?;
    }
    check_ids(state)?;
    children::check(state)?;
    check_stops(state)?;
    check_memory(state)?;
    check_workers(state)?;
    check_access(state)?;
    require("S26", state.restriction.is_none(), || "a command's limit outlasts it".to_owned())?;
    require("S24", state.audit.is_valid(), || "the audit is beyond its limits".to_owned())?;
    check_reservations(state)?;
    state.queues.values().try_for_each(check_retry_policy)?;
    check_totals(state)
}

/// A queue limits its jobs by age or by attempts, and sends its dead letters elsewhere.
fn check_retry_policy(queue: &QueueRecord) -> Result<(), Violation> {
    let policy = &queue.retry_policy;
    let has_one_limit = policy.max_age_ms.is_none() || queue.settings.max_attempts.is_none();
    let has_target = match &policy.dead_letters_to {
        Some(target) => *target != queue.name,
        None => policy.dead_letters_after.is_none(),
    };
    require("S29", has_one_limit && has_target, || format!("queue {} has {policy:?}", queue.name))
}

/// Workers are only reserved for jobs that are ready, in queues with `reserve_after_ms`.
fn check_reservations(state: &State) -> Result<(), Violation> {
    let ready = &state.indexes.ready;
    for (queue, job, has_worker) in ready.reservations.waiting() {
        let is_ready = state.jobs.get(job).is_some_and(|job| state.indexes.is_ready(&job));
        let is_wanted = state.indexes.limited_queues.reserving.contains(queue);
        let is_open = state.jobs.get(job).is_some_and(|job| ready.has_open_share(&job));
        require("S28", is_open || !has_worker, || {
            format!("a worker is reserved for job {job:?} of queue {queue}, whose share is closed")
        })?;
        require("S11", is_ready && is_wanted && (!has_worker || ready.is_open(queue)), || {
            format!("a worker is reserved for job {job:?} of queue {queue}, which can't be claimed")
        })?;
    }
    Ok(())
}

/// No two jobs have the same id (S3). Checks only ids with equal keys, because no others can be the same.
fn check_ids(state: &State) -> Result<(), Violation> {
    for location in state.indexes.ids.with_shared_keys() {
        let id = match location {
            JobOrTombstoneNumber::Job(number) => state.jobs.get(number).map(|job| job.id.clone()),
            JobOrTombstoneNumber::Tombstone(number) => {
                state.tombstones.get(number).map(|tombstone| tombstone.id)
            }
        };
        let leads_there = id.as_ref().is_none_or(|id| is_only_location_of(state, id, location));
        require("S3", leads_there, || format!("two jobs have the id {id:?}"))?;
    }
    Ok(())
}

/// The remembered operations stay within their limit. Each has its own id and isn't kept too long.
fn check_memory(state: &State) -> Result<(), Violation> {
    let (weight, weight_max) =
        (state.indexes.operation_expiries.weight(), state.limits.operations_max);
    require("rule 9", weight <= weight_max, || {
        format!("remembered operations have weight {weight}, above the limit of {weight_max}")
    })?;
    let until_max = state.clock.after(state.limits.operation_retention_ms);
    for (request_id, remembered) in &state.recent_operations {
        require("S16", *request_id == remembered.request_id, || {
            format!("operation {} is stored under another id", remembered.request_id)
        })?;
        require("S16", remembered.until <= until_max, || {
            format!("operation {request_id} is remembered too long")
        })?;
    }
    for (id, merged) in &state.merged_adds {
        require(
            "S27",
            merged.until <= until_max && merged.reply.effect == CallEffect::Duplicate,
            || format!("the merged add {id:?} is remembered wrongly: {merged:?}"),
        )?;
    }
    Ok(())
}

/// The known workers stay within their limit. Each has its own name and was last seen in the past.
fn check_workers(state: &State) -> Result<(), Violation> {
    let (known, workers_max) = (state.workers.len() as u64, state.limits.workers_max);
    require("rule 9", known <= workers_max, || {
        format!("{known} workers are known, above the limit of {workers_max}")
    })?;
    for (id, record) in &state.workers {
        require("S16", *id == record.id, || {
            format!("worker {} is stored under another name", record.id)
        })?;
        require("S16", record.seen_clock <= state.clock, || {
            format!("worker {id} was seen in the future")
        })?;
    }
    Ok(())
}

/// The access tokens stay within their limit. Each has its own name and secret. Each change of the gossip's key ends.
fn check_access(state: &State) -> Result<(), Violation> {
    let tokens = &state.access.tokens;
    require("rule 9", tokens.len() <= ACCESS_TOKENS_MAX, || {
        format!("there are {} access tokens, above the limit of {ACCESS_TOKENS_MAX}", tokens.len())
    })?;
    let keys = state.access.gossip_keys;
    require("S23", keys.is_valid(), || format!("an old key of the gossip stays in use: {keys:?}"))?;
    let mut secrets = BTreeSet::new();
    for (name, token) in tokens {
        require("S16", *name == token.name, || {
            format!("access token {} is stored under another name", token.name)
        })?;
        require("S23", secrets.insert(token.secret.0), || {
            format!("access token {name} has the secret of another token, which can't be revoked")
        })?;
    }
    Ok(())
}

/// Checks a state after an entry, in debug builds.
///
/// # Panics
/// If a guarantee is violated, which only a bug in the rules can cause.
pub(crate) fn assert_after(state: &State, changes: &[Change]) {
    let checked = if state.jobs.len() + state.tombstones.len() <= FULL_CHECK_MAX
        && state.rows.len() <= FULL_CHECK_MAX
    {
        check(state).and_then(|()| check_packed(state))
    } else {
        check_ended(state, changes).and_then(|()| check_totals(state))
    };
    if let Err(violation) = checked {
        panic!("bug in the queue's rules: {violation}");
    }
}

/// Between entries, every job that can be packed is packed. Otherwise the state would be larger than its weight.
fn check_packed(state: &State) -> Result<(), Violation> {
    let missed = state.jobs.whole_jobs().find(|job| PackableJob::from_job(job).is_some());
    require("S14", missed.is_none(), || format!("{missed:?} isn't packed"))
}

fn check_ended(state: &State, changes: &[Change]) -> Result<(), Violation> {
    for change in changes {
        let Change::Ended { job: id, .. } = change else { continue };
        if let Some(FoundJobOrTombstone::Job(job)) = state.find(id) {
            require(
                "S3",
                is_only_location_of(state, id, JobOrTombstoneNumber::Job(job.number)),
                || format!("job {id} can't be found by its id"),
            )?;
            check_job(state, &job)?;
        }
    }
    Ok(())
}

/// The totals agree (S14). O(queues).
fn check_totals(state: &State) -> Result<(), Violation> {
    let counts = &state.indexes.counts;
    let jobs = state.jobs.len() as u64;
    require("S14", counts.by_state.total() == jobs, || {
        format!("{jobs} jobs are counted as {:?} by state", counts.by_state)
    })?;
    require("S14", counts.by_type.values().sum::<u64>() == jobs, || {
        format!("{jobs} jobs are counted as {:?} by type", counts.by_type)
    })?;
    let in_queues: u64 = counts.queues.values().map(|queue| queue.by_state.total()).sum();
    require("S14", in_queues == jobs, || {
        format!("{jobs} jobs are counted as {in_queues} in queues")
    })?;
    for (queue, counts) in counts.queues.iter() {
        check_queue(state, queue, counts)?;
    }
    let purging = &state.indexes.limited_queues.purging;
    let idle = purging.iter().find(|queue| !counts.queues.contains_key(*queue));
    require("S14", idle.is_none(), || format!("queue {idle:?} has purges but no jobs to clear"))?;
    let held: u64 = state.indexes.jobs_by_holder.values().map(|held| held.len() as u64).sum();
    let leased = counts.by_state.leased();
    // Purged jobs stay assigned to their workers until they are cleared.
    let agrees = if state.indexes.limited_queues.purging.is_empty() {
        held == leased
    } else {
        held >= leased
    };
    require("S7", agrees, || format!("{leased} jobs are leased and {held} are held"))?;
    let of_sessions = state.indexes.sessions.held();
    require("S7", of_sessions <= held, || {
        format!("{held} jobs are held, and {of_sessions} of them by sessions")
    })?;
    let (memories, last_seen) =
        (state.indexes.operation_expiries.len(), state.indexes.last_seen.len());
    require(
        "S14",
        (memories, last_seen) == (state.recent_operations.len(), state.workers.len()),
        || format!("{memories} operations and {last_seen} workers have a time to be forgotten"),
    )?;
    let (merged, ends) = (state.indexes.uniques.merged.len(), state.indexes.share_loads.ends.len());
    require("S14", (merged, ends) == (state.merged_adds.len(), state.share_times.len()), || {
        format!("{merged} merged adds and {ends} times of shares have an end")
    })?;
    let stray =
        state.retained_results.keys().find(|number| state.tombstones.get(**number).is_none());
    require("S3", stray.is_none(), || format!("the result for {stray:?} has no tombstone"))?;
    let ids = state.indexes.ids.len();
    require("S3", ids == state.jobs.len() + state.tombstones.len(), || {
        format!("{ids} ids for {jobs} jobs and {} tombstones", state.tombstones.len())
    })
}

/// The counts of a queue agree with its record.
fn check_queue(state: &State, queue: &QueueName, counts: &QueueCounts) -> Result<(), Violation> {
    let unfinished = counts.unfinished.len() as u64;
    require("S14", counts.by_state.unfinished() == unfinished, || {
        format!("queue {queue} has {unfinished} unfinished jobs and counts {:?}", counts.by_state)
    })?;
    let record = state.queues.get(queue);
    let left: Vec<u64> =
        record.iter().flat_map(|record| &record.purges).map(|purge| purge.left).collect();
    let purged: Vec<u64> = counts.purged.iter().map(|purged| purged.len() as u64).collect();
    require("S14", left == purged && !left.contains(&0), || {
        format!("queue {queue} has {purged:?} jobs to clear, but its purges count {left:?}")
    })?;
    let is_open = record.is_some_and(|record| record.is_open(counts.by_state.leased()))
        && !state.is_lowering_share_limit(queue);
    require("S11", is_open == state.indexes.ready.is_open(queue), || {
        format!("queue {queue} is open or closed contrary to its settings: {record:?}")
    })
}

/// Whether this location, and no other, belongs to the id.
fn is_only_location_of(state: &State, id: &JobId, location: JobOrTombstoneNumber) -> bool {
    let mut locations = state.indexes.ids.candidates(id);
    let (first, second) = (locations.next(), locations.next());
    if second.is_none() {
        return first == Some(location);
    }
    // Several ids may have the same key.
    let is_its = |location: &JobOrTombstoneNumber| match *location {
        JobOrTombstoneNumber::Job(number) => {
            state.jobs.get(number).is_some_and(|job| job.id == *id)
        }
        JobOrTombstoneNumber::Tombstone(number) => {
            state.tombstones.get(number).is_some_and(|tombstone| tombstone.id == *id)
        }
    };
    state.indexes.ids.candidates(id).filter(is_its).eq([location])
}

fn check_job(state: &State, job: &Job) -> Result<(), Violation> {
    let id = &job.id;
    require("S16", job.number < state.next_job, || {
        format!("{id} has a number that isn't assigned yet")
    })?;
    require("S14", state.queues.contains_key(&job.attributes.queue), || {
        format!("{id} is in a queue that does not exist")
    })?;
    require("S11", job.attributes.priority <= PRIORITY_MAX, || {
        format!("{id} has a priority above {PRIORITY_MAX}")
    })?;
    // The maximum age of a dead-letter queue overrides the limit.
    require(
        "S10",
        job.attempts_used <= job.attributes.max_attempts || job.marks().dead_letter_of.is_some(),
        || format!("{id} used {} of {} attempts", job.attempts_used, job.attributes.max_attempts),
    )?;
    require("S10", job.attempts_lost <= job.attempts_used, || {
        format!("{id} lost {} of {} attempts", job.attempts_lost, job.attempts_used)
    })?;
    check_attempts(state, job)?;
    job.saved().map_or(Ok(()), |saved| check_saved(saved))?;
    if state.is_batch(job.number) { Ok(()) } else { check_completion(job) }
}

/// Only an unfinished job is stopped (S34).
fn check_stops(state: &State) -> Result<(), Violation> {
    state.stops.keys().try_for_each(|number| {
        let is_unfinished = state.jobs.get(*number).is_some_and(|job| !job.state().is_terminal());
        require("S34", is_unfinished, || format!("{number:?} is stopped, but isn't unfinished"))
    })
}

/// The sums of a job's saved values are right, and within the limits (S32).
pub(crate) fn check_saved(saved: &crate::SavedState) -> Result<(), Violation> {
    let workflow = saved.workflow();
    let is_within_limits = || {
        let ((names, bytes), (signal_names, signal_bytes)) = (saved.usage(), saved.signal_usage());
        names - signal_names <= crate::SAVED_NAMES_MAX
            && signal_bytes.max(bytes - signal_bytes) <= crate::SAVED_BYTES_MAX
    };
    let holds = saved.counted_bytes()
        == [saved.value_bytes, saved.value_name_bytes, saved.wait_name_bytes]
        && workflow.counted_bytes() == workflow.bytes
        && is_within_limits()
        && workflow.keys.len() <= crate::MESSAGE_KEYS_KEPT
        && workflow.restarts.max(workflow.dropped_messages) < u64::MAX / 2
        && saved.sequence < u64::MAX / 2;
    require("S32", holds, || "a job's saved values are miscounted or exceed the limits".to_owned())
}

/// A job completes only once, unless it's retried, which resets its attempts (S4).
fn check_completion(job: &Job) -> Result<(), Violation> {
    let id = &job.id;
    let has_completed = |attempt: &Attempt| {
        attempt.ended.as_ref().is_some_and(|ended| ended.end == AttemptEnd::Completed)
    };
    let mut pairs = job.attempts.windows(2);
    require("S4", pairs.all(|pair| !has_completed(&pair[0]) || pair[1].number == 1), || {
        format!("{id} was granted again without a retry after it was completed")
    })?;
    let stands = job.attempts_used > 0 && job.attempts.last().is_some_and(has_completed);
    require("S4", stands == (job.state() == JobState::Completed), || {
        format!("{id} is {:?}, but its attempts are {:?}", job.state(), job.attempts)
    })
}

/// Tokens grow and aren't newer than the revision (S5). Only a leased job has an attempt in progress (S7, S13).
fn check_attempts(state: &State, job: &Job) -> Result<(), Violation> {
    let (id, attempts) = (&job.id, &job.attempts);
    require("S10", attempts.len() <= ATTEMPTS_KEPT, || {
        format!("{id} remembers too many attempts")
    })?;
    require("S5", attempts.is_sorted_by(|earlier, later| earlier.token < later.token), || {
        format!("the tokens of {id} do not grow")
    })?;
    require("S5", job.last_token().is_none_or(|token| token.0 <= state.rev.0), || {
        format!("{id} has a token newer than the revision")
    })?;
    let unfinished_runs = attempts.iter().filter(|attempt| attempt.ended.is_none());
    let unfinished_runs: Vec<_> = unfinished_runs.map(|attempt| attempt.token).collect();
    let leased: Vec<_> = job.lease().iter().map(|lease| lease.token).collect();
    require(
        "S7",
        unfinished_runs == leased
            && (leased.is_empty() || job.last_token() == leased.first().copied()),
        || {
            format!(
                "{id} is leased with {leased:?}, but its current attempts are {unfinished_runs:?}"
            )
        },
    )?;
    let can_run = matches!(job.phase, Phase::Leased(_) | Phase::Ended(_));
    require("S10", job.lease().is_none() || job.attempts_used > 0, || {
        format!("{id} is leased without an attempt")
    })?;
    let waits = job.state() == JobState::Blocked;
    require("S13", !waits || job.unmet().next().is_some(), || {
        format!("{id} is blocked but waits for nothing")
    })?;
    require("S10", can_run || job.has_attempts_left() || job.dead_letter_of().is_some(), || {
        format!("{id} waits to run but has no attempts left")
    })
}

fn check_tokens_are_unique(state: &State) -> Result<(), Violation> {
    let mut seen = BTreeSet::new();
    for job in state.jobs.values() {
        for attempt in &job.attempts {
            let is_new = seen.insert(attempt.token);
            require("S5", is_new, || format!("{:?} was issued twice", attempt.token))?;
        }
    }
    Ok(())
}

/// No line of a group has two leased jobs (S11).
fn check_groups(state: &State) -> Result<(), Violation> {
    let mut holders = BTreeSet::new();
    for job in state.jobs.values().filter(|job| job.lease().is_some()) {
        for line in job.lines() {
            let is_first = holders.insert(line.clone());
            require("S11", is_first, || format!("group {} has two leased jobs", line.0))?;
        }
    }
    Ok(())
}

fn require(
    guarantee: &'static str,
    holds: bool,
    detail: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { guarantee, detail: detail() }) }
}

#[cfg(test)]
mod tests;
