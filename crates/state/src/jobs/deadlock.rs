//! Refuses moves that would deadlock a group.
//!
//! A job may depend on a later job of its batch. If both are local, they may even have the same group, as long as they are in
//! different queues. A move into one queue would make each of them wait for the other. Apart from that, jobs wait only for
//! earlier ones, so a cycle never leaves its batch. Finished jobs count too, because they can be retried.

use std::{collections::BTreeMap, mem, ops::Bound, sync::Arc};

use crate::{
    Job, JobNumber, JobState, QueueName, Rejection, State, Version, index::by_number::StoredJob,
};

/// The most jobs of one add.
const BATCH_JOBS_MAX: usize = 1000;
/// Looking at this many jobs costs about as much as following one dependency.
const JOBS_PER_DEPENDENCY: usize = 20;

impl State {
    /// Checks that a job can move to a queue. `field` is the field of the request that asked for the move.
    pub(crate) fn check_deadlock(
        &self,
        number: JobNumber,
        queue: &QueueName,
        field: &str,
    ) -> Result<(), Rejection> {
        let batch = self.batch_to_check(number);
        if batch.iter().all(|job| job.depends_on().is_empty())
            || !waits_for_itself(&batch, number, queue)
        {
            return Ok(());
        }
        let reason = "would deadlock the job's group: a job would come before its dependency. \
                      Move the job to another queue, or let the dependency complete";
        Err(Rejection::Invalid { index: 0, field: field.into(), reason: reason.into() })
    }

    /// The work of checking a job's move, as a number of dependencies. The node divides a bulk move by it.
    pub fn move_cost(&self, number: JobNumber) -> usize {
        let batch = self.batch_to_check(number);
        match batch.iter().map(|job| job.depends_on().len()).sum() {
            0 => batch.len() / JOBS_PER_DEPENDENCY,
            dependencies => batch.len() + dependencies,
        }
    }

    /// The jobs that were added with this one, in their order. Empty if a move can't give the job new neighbours in a group.
    fn batch_to_check(&self, number: JobNumber) -> Vec<&Arc<Job>> {
        let job = self.job_by_number(number);
        if self.version < Version::EIGHTH || !job.attributes.is_local || job.group().is_none() {
            return Vec::new();
        }

        let came_with = |other: &StoredJob<'_>| other.added_at() == job.added_at;
        let earlier = self.jobs.before(Bound::Excluded(number)).take(BATCH_JOBS_MAX);
        let later = self.jobs.after(Bound::Included(number)).take(BATCH_JOBS_MAX);

        // A packed job has neither a group nor dependencies, so it is part of no cycle.
        let mut batch: Vec<_> =
            earlier.take_while(came_with).filter_map(StoredJob::unpacked).collect();
        batch.reverse();
        batch.extend(later.take_while(came_with).filter_map(StoredJob::unpacked));
        batch
    }
}

/// Whether dependencies and groups lead from a job back to itself, once it is in this queue.
fn waits_for_itself(batch: &[&Arc<Job>], moved: JobNumber, queue: &QueueName) -> bool {
    let start = batch.partition_point(|job| job.number < moved);
    let (mut unmet, mut last_of_line) = (BTreeMap::new(), BTreeMap::new());
    let mut predecessors = vec![Vec::new(); batch.len()];
    for (position, job) in batch.iter().enumerate() {
        if job.state() != JobState::Completed || job.dead_letter_of().is_some() {
            unmet.insert(&job.id, position);
        }
        for (group, own_queue) in job.lines() {
            let line = (group, if position == start { Some(queue.clone()) } else { own_queue });
            predecessors[position].extend(last_of_line.insert(line, position));
        }
    }
    let (mut is_reached, mut open) = (vec![false; batch.len()], vec![start]);
    while let Some(position) = open.pop() {
        let dependencies = batch[position].depends_on().iter().filter_map(|id| unmet.get(id));
        let awaited = dependencies.chain(&predecessors[position]);
        open.extend(awaited.filter(|other| !mem::replace(&mut is_reached[**other], true)));
    }
    is_reached[start]
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        Action, Add, Cancel, ChangeJob, Command, JobChange, NewJob, QueuePattern, QueueRestriction,
        state::tests::{Fixture, id_of, job_in},
    };

    #[test]
    fn a_cycle_through_a_whole_batch_is_found_even_among_finished_jobs() {
        let last = BATCH_JOBS_MAX - 1;
        let link = |n: usize| NewJob {
            group: (n == 0 || n == last).then(|| "g".parse().unwrap()),
            depends_on: (n < last).then(|| id_of(&format!("j{}", n + 1))).into_iter().collect(),
            ..job_in(&format!("j{n}"), if n == 0 { "qa" } else { "qb" }, "t", 50)
        };
        let mut fixture = Fixture::new();
        fixture.run(Command::SwitchVersion(Version::EIGHTH)).unwrap();
        let restriction = QueueRestriction(Arc::new([QueuePattern::parse("q*").unwrap()].into()));
        fixture
            .run(restriction.limit(Command::Add(Add { jobs: (0..=last).map(link).collect() })))
            .unwrap();
        let moved = |fixture: &mut Fixture, id: &str, queue: &str| {
            let change = JobChange { queue: Some(queue.parse().unwrap()), ..JobChange::default() };
            fixture.act(Action::ChangeJob(Box::new(ChangeJob { job: id_of(id), change, by: None })))
        };
        for _ in ["blocked", "failed"] {
            assert!(matches!(moved(&mut fixture, "j0", "qb"), Err(Rejection::Invalid { .. })));
            assert!(matches!(moved(&mut fixture, "j999", "qa"), Err(Rejection::Invalid { .. })));
            fixture.run(Command::Cancel(Cancel { job: id_of("j5") })).unwrap();
        }
        moved(&mut fixture, "j0", "qc").unwrap();
    }
}
