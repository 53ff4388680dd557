//! The sizes of child sets and their rows.

use super::*;

fn page(
    parent: JobId,
    owner: SetOwner,
    name: StepName,
    total: usize,
    ids: impl Iterator<Item = JobId>,
) -> Command {
    let add = AddWithConditions {
        jobs: ids.map(NewJob::plain).collect(),
        conditions: Vec::new(),
        private_queues: [].into(),
    };
    let (total, digest) = (total.try_into().unwrap(), Some("d".repeat(32).into()));
    Command::AddChildren(Box::new(AddChildren {
        parent,
        owner,
        name,
        total,
        digest,
        offset: 0,
        add,
    }))
}

/// Adds batches that lack one item, so that they stay.
fn batches(fed: &mut Replica, count: usize, children: usize) -> &mut Replica {
    fed.run((0..count).map(|n| {
        let ids = (0..children).map(|k| named(MANY + n * children + k, 26));
        page(
            named(n, 26),
            SetOwner::Batch("default".parse().unwrap()),
            named(0, 5),
            children + 1,
            ids,
        )
    }));
    fed
}

fn remove_children(fed: &mut Replica) {
    fed.pass(2_000);
    let eviction = EvictFinishedJobs { max_jobs: 600, with_results: true };
    while fed.run([Command::EvictFinishedJobs(eviction)]) != [CommandReply::Evicted(0)] {}
}

const CHILDREN: &[Workload] = &[
    ("empty batches", |fed| _ = batches(fed, MANY, 0)),
    ("batches of one", |fed| _ = batches(fed, MANY, 1)),
    ("a large batch", |fed| _ = batches(fed, 1, MANY)),
    ("failed children", |fed| _ = batches(fed, 1, MANY).fail(300, Retry::Never)),
    ("removed children", |fed| remove_children(batches(fed, 1, MANY).complete(0, 0))),
    ("removed children with results", |fed| {
        remove_children(batches(fed, 1, MANY).complete(1000, 0));
    }),
    ("1,000 sets", |fed| {
        resume(fed, 3, 1000, |n, lease| {
            page(lease.job, SetOwner::Lease(lease.token), named(n, 12), 0, std::iter::empty())
        });
    }),
];

#[test]
#[ignore = "slow"]
fn the_sizes_of_child_sets_are_known() {
    check(CHILDREN);
}
