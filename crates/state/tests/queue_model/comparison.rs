//! All that can be seen of the rules, held against the model.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IteratorRandom};
use state::{
    ChildrenView, Deadlines, Filter, JobNumber, JobOrTombstone, JobState, JobView, LeaseRef, Order,
    QueueName, RetryJobs, SaveTarget, SavedView, ShareName, State, StepError, StepFailure, Token,
    Totals, WaitReason, WallMs, WorkType, WorkerId,
};

use crate::{
    Stored,
    model::{Job, Model},
    same,
};

/// In the order of a job's life.
const STATES: [JobState; 9] = [
    JobState::Scheduled,
    JobState::Blocked,
    JobState::Pending,
    JobState::Claimed,
    JobState::Running,
    JobState::Completed,
    JobState::Failed,
    JobState::Cancelled,
    JobState::Expired,
];

const QUEUES: [&str; 4] = ["a", "b", "c", "d"];
const WORKERS: [&str; 4] = ["w1", "w2", "w3", "w4"];

/// What needs no arguments, or is asked for everything there is.
pub(crate) fn compare_everything(state: &State, model: &Model) -> Result<(), String> {
    same("the revision", &state.rev().0, &model.rev)?;
    same("the cluster clock", &state.clock().0, &model.clock)?;
    same("the totals", &state.totals(), &model.totals())?;
    same("the shortage", &state.is_short_of_space(), &model.is_short)?;
    same("the version", &state.version(), &model.version)?;
    same("the retention", &state.retention().retention_ms, &model.retention)?;
    let erased = (0..=model.added).filter(|number| state.erased().contains(JobNumber(*number)));
    same("the erased jobs", &erased.collect(), &model.erased)?;
    same("the dead letters", &state.dead_letters(), &model.dead_letters())?;
    let Deadlines { clock, wall, is_behind } = state.deadlines();
    let deadlines = (clock.map(|at| at.0), wall.map(|at| at.0), is_behind);
    same("the deadlines", &deadlines, &model.deadlines())?;
    for job in &model.jobs {
        let expected = JobOrTombstone::Job(Box::new(model.view(job)));
        same("a job", &state.job(&job.new.id), &Some(expected))?;
        if model.version >= 7 {
            compare_saved(state, model, job)?;
        }
        if model.version >= 8 {
            compare_sets(state, model, job)?;
        }
        if !job.new.depends_on.is_empty() {
            let expected = Some(model.dependencies(job));
            same("the dependencies", &state.dependencies(&job.new.id), &expected)?;
        }
        for token in job.attempts.iter().map(|attempt| Token(attempt.token)) {
            let lease = LeaseRef { job: job.new.id.clone(), token };
            let expected = model.session_under(&lease);
            same("whose session holds it", &state.session_under(&lease), &expected)?;
        }
    }
    for grave in &model.graves {
        same("a tombstone", &state.job(&grave.new.id), &model.found(&grave.new.id))?;
    }
    if let Some(merged) = model.merged.last() {
        same("the id of a merged add", &state.job(&merged.new.id), &model.found(&merged.new.id))?;
    }
    if let Some(grave) = model.graves.last() {
        let outlined = state.outline(&grave.new.id).map(|outline| outline.queue);
        same("the queue in a tombstone's outline", &outlined, &Some(grave.queue.clone()))?;
    }
    let stopped = model.stopped_jobs();
    same("the stopped jobs", &state.stopped_jobs(usize::MAX), &(stopped.len(), stopped))?;
    same("the queues", &state.queues(), &model.queues())?;
    same("the sessions", &state.sessions(), &model.sessions())?;
    same("the schedules", &state.schedules().cloned().collect(), &model.schedules)?;
    same("the tokens", &state.access().tokens().cloned().collect(), &model.tokens)?;
    same("the gossip's keys", &state.access().gossip_keys.numbers(), &model.gossip_keys[0])?;
    same("whether it is closed", &state.access().is_closed, &model.is_closed)?;
    let audit = state.audit().before(u64::MAX).map(|(number, record)| (number, (**record).clone()));
    let expected: Vec<_> = model.audit.iter().rev().cloned().collect();
    same("the audit", &audit.collect(), &expected)?;
    let next = model
        .schedules
        .iter()
        .filter(|schedule| !schedule.is_paused)
        .filter_map(|schedule| schedule.next)
        .min();
    same("the next time", &state.next_schedule().map(|next| next.0), &next)?;
    same("the workers", &state.workers(None, usize::MAX), &model.workers())?;
    let names = WORKERS.map(worker);
    let listed = model.workers.iter().map(|worker| &worker.id).filter(|id| !names.contains(id));
    for worker in names.iter().chain(listed) {
        same("what a worker holds", &state.for_worker(worker, 2), &model.for_worker(worker, 2))?;
    }
    Ok(())
}

fn compare_saved(state: &State, model: &Model, job: &Job) -> Result<(), String> {
    let (id, saved) = (&job.new.id, state.saved(&job.new.id).unwrap());
    let steps = saved
        .steps()
        .iter()
        .map(|value| (SaveTarget::Step(value.name.clone()), value.value.clone(), value.at));
    let checkpoint = saved.checkpoint().map(|checkpoint| {
        (SaveTarget::Checkpoint(checkpoint.number), checkpoint.value.clone(), checkpoint.at)
    });
    let mut waits: Vec<_> = saved.waits().collect();
    waits.sort_by_key(|wait| wait.name);
    same(
        "what a job has saved",
        &(id, steps.chain(checkpoint).collect(), waits, saved.waiting_for.as_ref()),
        &(id, job.saved_values(), model.wait_views(job), job.waiting_for()),
    )?;
    compare_workflow(&saved, model, job).map_err(|mismatch| format!("{id}: {mismatch}"))
}

fn compare_sets(state: &State, model: &Model, job: &Job) -> Result<(), String> {
    let id = &job.new.id;
    let children = state.children(id);
    same(
        "whether it is a batch",
        &children.is_some_and(|children| children.is_batch()),
        &job.is_batch,
    )?;
    let sets = children.into_iter().flat_map(ChildrenView::sets).map(|set| {
        let rows: Vec<_> = set.rows(0..u32::MAX, |_| true).collect();
        (set.id, set.name, set.digest, set.counts, set.is_read, rows)
    });
    let expected = model.sets_of(job).map(|(set, is_read)| {
        (set.id, &set.name, set.digest.as_deref(), set.counts(), is_read, set.row_views())
    });
    same("the child sets", &(id, sets.collect::<Vec<_>>()), &(id, expected.collect()))
}

fn compare_workflow(saved: &SavedView, model: &Model, job: &Job) -> Result<(), String> {
    let errors = saved.errors().map(|view| {
        let StepError { name, kind, message, attempt, at, .. } = view.error.clone();
        let (is_final, retry_in_ms) = (view.retry_in_ms.is_none(), view.retry_in_ms);
        (StepFailure { name, kind, attempt, is_final, retry_in_ms }, message, at, view.reruns)
    });
    same("the errors of steps", &errors.collect(), &model.error_views(job))?;
    same("the started steps", &saved.started().collect(), &job.started())?;
    same("the stop", &saved.stop.as_ref(), &job.stop())?;
    same("the order of outcomes", &saved.order(), &job.order())?;
    let unread: Vec<_> = saved
        .messages()
        .iter()
        .map(|message| (&message.topic, &message.value, message.at))
        .collect();
    let expected =
        job.unread().into_iter().map(|message| (&message.topic, &message.value, message.at));
    same("the unread messages", &unread, &expected.collect())?;
    same("the dropped messages", &saved.dropped_messages, &job.dropped_messages())?;
    if job.is_leased() {
        same("the attempts of a step", &saved.step_attempts, &model.step_attempts(job))?;
    }
    same("the restarts", &saved.restarts(), &job.restarts())
}

/// The looks that take arguments, with some drawn from a seed.
pub(crate) fn compare_at_random(
    state: &State,
    model: &Model,
    stored: &Stored,
    seed: u64,
) -> Result<(), String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut below = |bound: usize| rng.random_range(0..bound);
    let name = queue(QUEUES[below(4)]);
    same("a queue", &state.queue(&name), &model.queue(&name))?;
    let share = ShareName::parse(["s", "t"][below(2)]).ok();
    let after = share.as_ref().filter(|_| below(3) == 0);
    let mut limited = model.limited_shares(&name);
    limited.retain(|limited_share| Some(&limited_share.share) > after);
    same("the limited shares", &state.limited_shares(&name, after).collect(), &limited)?;
    let (after, limit) = (worker(WORKERS[below(4)]), below(3));
    same("what a name holds", &state.for_name(&after, limit), &model.for_name(&after, limit))?;
    let workers = model.workers();
    let known = workers.iter().find(|view| view.id == after);
    same("a worker", &state.worker(&after), &known.cloned())?;
    let following = workers.into_iter().filter(|view| view.id > after).take(limit).collect();
    same("some workers", &state.workers(Some(&after), limit), &following)?;
    let retry =
        RetryJobs { queue: name, state: STATES[below(9)], limit: [0, 1, 2, 3, 1_000][below(5)] };
    let retriable = (&retry, state.retriable(&retry));
    same("what a retry would put back", &retriable, &(&retry, model.retriable(&retry)))?;
    let ended = [None, Some(STATES[5 + below(4)])][below(2)];
    let limit = below(6);
    same("the history", &state.history(ended.as_slice(), limit), &model.history(ended, limit))?;
    let filter = Filter {
        share: share.filter(|_| below(8) == 0),
        is_paused: (below(6) == 0).then(|| below(2) == 0),
        only_dead_letters: below(12) == 0,
        queue: [None, Some(queue(QUEUES[below(4)]))][below(2)].clone(),
        states: (0..below(3)).map(|_| STATES[below(9)]).collect(),
        work_type: [None, Some(WorkType::parse(["x", "y"][below(2)]).unwrap())][below(2)].clone(),
        tags: vec![("tag".to_owned(), "value".to_owned()); below(3) / 2],
        worker: [None, Some(worker(WORKERS[below(4)]))][below(4) / 3].clone(),
        error: [None, Some("ERROR 1".to_owned())][below(4) / 3].clone(),
        text: [None, Some("000".to_owned())][below(4) / 3].clone(),
        added_before: [None, Some(WallMs(model.wall.saturating_sub(300)))][below(4) / 3],
        added_since: [None, Some(WallMs(model.wall.saturating_sub(900)))][below(4) / 3],
        ended_since: [None, Some(WallMs(model.wall.saturating_sub(200)))][below(4) / 3],
        ended_before: [None, Some(WallMs(model.wall.saturating_sub(100)))][below(4) / 3],
        ..Filter::default()
    };
    let searched = state.to_search(&filter, None).into_iter();
    let searched = searched.map(|payload| Ok((payload.rev, filter.is_in(stored.get(&payload)?))));
    let filter = Filter { searched: searched.collect::<Result<_, String>>()?, ..filter };
    let (numbers, next) = state.numbers(&filter, None, 1_000);
    let mut views = model.list(&filter, None);
    let expected = views.iter().map(|job| job.number).collect();
    same("the numbers of a list", &(&filter, numbers, next), &(&filter, expected, None))?;
    let limit = 1 + below(4);
    same("a list", &(&filter, &listed(state, &filter, limit)?), &(&filter, &views))?;
    views.reverse();
    if below(4) == 0 {
        let retrying = Filter { is_retrying: Some(below(4) > 0), ..Filter::default() };
        let found = listed(state, &Filter::default().retrying(retrying.is_retrying), 1_000)?;
        same("the jobs that await a retry", &found, &model.list(&retrying, None))?;
    }
    let newest = Filter { order: Order::NewestFirst, ..filter };
    same("a list, newest first", &(&newest, listed(state, &newest, limit)?), &(&newest, views))
}

/// Why a job waits: one of all jobs, and one that is pending.
pub(crate) fn compare_why(state: &State, model: &mut Model, seed: u64) -> Result<(), String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let all = 0..model.jobs.len();
    let pending = all.clone().filter(|at| model.jobs[*at].state_seen() == JobState::Pending);
    for at in [pending.choose(&mut rng), all.choose(&mut rng)].into_iter().flatten() {
        let id = model.jobs[at].new.id.clone();
        let mut obstacles = state.explain_wait(&id).map_or_else(Vec::new, |waits| waits.obstacles);
        obstacles.retain(|wait_reason| {
            !matches!(
                wait_reason,
                WaitReason::Delayed { .. }
                    | WaitReason::Dependencies { .. }
                    | WaitReason::Group { .. }
            )
        });
        same("why a job waits", &(&id, obstacles), &(&id, model.why(at)))?;
    }
    Ok(())
}

/// Page by page.
fn listed(state: &State, filter: &Filter, limit: usize) -> Result<Vec<JobView>, String> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let page = state.list(filter, after, limit);
        if page.items.len() > limit {
            return Err(format!("a page of {} has {} jobs", limit, page.items.len()));
        }
        all.extend(page.items);
        if page.next.is_none() {
            return Ok(all);
        }
        let goes_on = match filter.order {
            Order::OldestFirst => page.next > after,
            Order::NewestFirst => after.is_none() || page.next < after,
        };
        if !goes_on {
            return Err(format!("a list goes on after {:?} at {after:?}", page.next));
        }
        after = page.next;
    }
}

/// The counts again (S14), from nothing but what is shown of each job.
pub(crate) fn count_the_views(state: &State) -> Result<(), String> {
    let jobs = listed(state, &Filter::default(), 1_000)?;
    let kept = state.totals();
    let mut counted = Totals { tombstones: kept.tombstones, ..Totals::default() };
    for (name, of_queue) in &kept.queues {
        let queue = counted.queues.entry(name.clone()).or_default();
        queue.is_paused = of_queue.is_paused;
    }
    let mut bytes: BTreeMap<QueueName, u64> = BTreeMap::new();
    let mut held: BTreeMap<WorkerId, usize> = BTreeMap::new();
    for job in &jobs {
        counted.total += 1;
        *counted.by_status.entry(job.state).or_default() += 1;
        *counted.by_type.entry(job.work_type.clone()).or_default() += 1;
        let queue = counted.queues.entry(job.queue.clone()).or_default();
        *queue.by_status.entry(job.state).or_default() += 1;
        if !job.state.is_terminal() {
            queue.unfinished += 1;
            *bytes.entry(job.queue.clone()).or_default() += job.payload.bytes.len() as u64;
        }
        if job.state == JobState::Pending {
            // From version 8 on it is the time when the job became pending, which only the model knows.
            let since = kept.queues[&job.queue].oldest_pending.filter(|_| state.version() >= 8);
            queue.oldest_pending.get_or_insert(since.unwrap_or(job.added_at));
        }
        if let Some(lease) = &job.lease {
            *held.entry(lease.holder.clone()).or_default() += 1;
        }
    }
    // The views don't show which jobs could start. The model knows that, and its queues are compared too.
    for (name, queue) in &mut counted.queues {
        queue.demand = kept.queues.get(name).map_or(0, |kept| kept.demand);
    }
    same("the totals, and what the views add up to", &kept, &counted)?;
    for queue in state.queues() {
        let counted = bytes.get(&queue.name).copied().unwrap_or(0);
        same("the bytes of a queue, and its views'", &queue.bytes, &counted)?;
    }
    for (worker, count) in held {
        same("what a worker holds, and its views'", &state.for_worker(&worker, 0).count, &count)?;
    }
    Ok(())
}

fn queue(name: &str) -> QueueName {
    QueueName::parse(name).unwrap()
}

fn worker(name: &str) -> WorkerId {
    WorkerId::parse(name).unwrap()
}
