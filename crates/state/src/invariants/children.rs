//! Checks child sets against their rows, their children and their waits (S33).

use super::{Violation, require};
use crate::{
    CHILDREN_MAX, ChildCounts, Family, Job, JobNumber, JobState, SetId, State, WaitStatus,
    model::children::ChildSet,
};

/// O(sets + rows).
pub(super) fn check(state: &State) -> Result<(), Violation> {
    let mut rows = 0;
    for (parent, family) in &state.families {
        check_family(state, *parent, family)?;
        for set in &family.sets {
            rows += check_rows(state, SetId { parent: *parent, rev: set.rev }, set)?;
        }
    }
    require("S33", rows == state.rows.len(), || "a row belongs to no set".to_owned())
}

fn check_family(state: &State, parent: JobNumber, family: &Family) -> Result<(), Violation> {
    let is_ordered = family.sets.is_sorted_by(|earlier, later| earlier.rev < later.rev);
    let is_sound =
        family.sets.last().is_some_and(|last| last.rev <= state.rev) && parent < state.next_job;
    require("S33", is_ordered && is_sound, || {
        format!("the sets of {parent:?} are empty or out of order")
    })?;
    let job = state.jobs.get(parent);
    let job = job.as_deref();
    let is_whole = job.is_none_or(|job| {
        (job.state() == JobState::Scheduled || job.state().is_terminal())
            && family.live().count() == 1
    });
    require("S33", is_whole || !family.is_batch, || {
        format!("a worker could get the batch {parent:?}")
    })?;
    let mut waits = job.and_then(|job| job.saved()).into_iter().flat_map(|saved| &saved.waits);
    for set in family.live() {
        let is_right =
            job.zip(waits.find(|wait| wait.name == set.name)).is_some_and(|(job, wait)| {
                let status = wait.status(state.promised_clock());
                wait.is_read == set.is_read && agrees(state, job, set, status)
            });
        require("S33", is_right, || format!("the wait of {parent:?} disagrees with {set:?}"))?;
    }
    Ok(())
}

/// Whether a wait ends neither early nor late.
fn agrees(state: &State, parent: &Job, set: &ChildSet, status: WaitStatus) -> bool {
    let is_waiting = parent.current_wait().is_some_and(|wait| wait.name == set.name);
    match status {
        WaitStatus::Signalled => {
            set.is_over() && (!is_waiting || state.purged_as(parent).is_some())
        }
        // A cancellation ends a retry, and signals when it is done.
        WaitStatus::Waiting => !set.is_over() || set.sweep.is_some(),
        WaitStatus::TimedOut => true,
    }
}

/// Returns the number of the set's rows.
fn check_rows(state: &State, id: SetId, set: &ChildSet) -> Result<usize, Violation> {
    let (mut found, mut result_bytes) = (ChildCounts::default(), 0);
    for (key, row) in state.rows.range((id, 0)..=(id, u32::MAX)) {
        let follows = state.jobs.get(row.job).map_or(row.end.is_some(), |job| {
            let end = Some(job.state()).filter(|state| state.is_terminal());
            (&job.id, &job.attributes.queue, end) == (&row.id, &row.queue, row.state())
                && state.indexes.children.rows.get(&row.job) == Some(key)
        });
        // A child is younger than its parent, so no job is its own ancestor.
        let is_in_range =
            key.1 < set.counts.added && id.parent < row.job && row.job < state.next_job;
        require("S33", follows && is_in_range, || format!("{row:?} disagrees with its job"))?;
        *found.count_for_mut(row.state()) += 1;
        found.added += 1;
        result_bytes += row.result_bytes().unwrap_or(0);
    }
    let ChildCounts { total, added, unfinished, completed, failed, cancelled, expired } =
        set.counts;
    let sum: u64 =
        [unfinished, completed, failed, cancelled, expired].into_iter().map(u64::from).sum();
    // Eviction removes completed rows, and a drop all finished ones.
    let others = [(found.failed, failed), (found.cancelled, cancelled), (found.expired, expired)];
    let is_right = (found.unfinished, found.completed, result_bytes)
        == (unfinished, set.completed_rows, set.result_bytes)
        && found.completed <= completed
        && others.iter().all(|(rows, count)| rows == count || rows < count && set.is_dropped())
        && sum == u64::from(added)
        && added <= total
        && total <= CHILDREN_MAX;
    require("S33", is_right, || format!("{set:?} has the rows {found:?}"))?;
    Ok(found.added as usize)
}
