//! The sizes of costs, sliding windows, timed pauses and erased jobs.

use super::*;

const PERIOD_MS: u64 = 320_000;
/// A period has 32 slices. One more start than a power of two leaves the most unused capacity.
const SLICES: [usize; 3] = [1, 17, 32];

fn limit(queue: QueueName, is_of_shares: bool) -> Action {
    let mut configure = ConfigureQueue::from(SetQueue::unchanged(queue));
    if is_of_shares {
        configure.shares.rate = Patch::Set(1000);
        configure.shares.period_ms = Patch::Set(PERIOD_MS);
    } else {
        configure.set.rate_per_second = Patch::Set(1000);
    }
    Action::ConfigureQueueWithPeriod(Box::new(configure), PERIOD_MS)
}

/// Starts the same jobs in this many slices, each in its own queue or share, and then removes them.
fn start_in_slices(fed: &mut Replica, slices: usize, is_of_shares: bool) {
    const JOBS: usize = 500;
    fed.act(if is_of_shares { 1 } else { JOBS }, |n| limit(named(n, 12), is_of_shares));
    fed.add_from(0, JOBS, |n, job, with| {
        job.queue = named(if is_of_shares { 0 } else { n }, 12);
        with.share = is_of_shares.then(|| named(n, 12));
    });

    for _ in 1..slices {
        fed.settle(500, |_, lease| Command::Release(Release { lease, delay_ms: 0 }));
        fed.pass(PERIOD_MS / 32);
    }
    fed.settle(500, |_, lease| {
        Command::Complete(Complete { lease, result: None, follow_ups: Vec::new() })
    });
    fed.evict_finished();
}

/// Erases every `nth` of this many jobs, after they have left the state.
fn erase(fed: &mut Replica, jobs: u64, nth: usize) {
    fed.state.next_job = JobNumber(jobs);
    let archived =
        |number| ArchivedJob { number: JobNumber(number), id: named(0, 1), parent: None };
    let archived: Vec<_> = (0..jobs).step_by(nth).map(archived).collect();
    for jobs in archived.chunks(1000) {
        let erase = EraseArchived { filter_text: "".into(), jobs: jobs.into() };
        fed.act(1, |_| Action::EraseArchived(Box::new(erase.clone())));
    }
    fed.pass(FORGOTTEN_MS);
}

const RATES: &[Workload] = &[
    ("costs", |fed| {
        fed.add(|n, job, _| job.tags = [(COST_TAG.into(), (1 + n).to_string())].into());
    }),
    ("queues with one slice", |fed| start_in_slices(fed, SLICES[0], false)),
    ("queues with some slices", |fed| start_in_slices(fed, SLICES[1], false)),
    ("queues with all slices", |fed| start_in_slices(fed, SLICES[2], false)),
    ("shares with one slice", |fed| start_in_slices(fed, SLICES[0], true)),
    ("shares with some slices", |fed| start_in_slices(fed, SLICES[1], true)),
    ("shares with all slices", |fed| start_in_slices(fed, SLICES[2], true)),
    ("queues with timed pauses", |fed| {
        fed.act(MANY, |n| Action::SetQueue(SetQueue::unchanged(named(n, 12))));
        fed.act(MANY, |n| Action::PauseQueueFor { queue: named(n, 12), ms: DAY_MS });
        fed.pass(FORGOTTEN_MS);
    }),
    ("discarded jobs", |fed| {
        fed.plain().complete(1000, 0);
        fed.act(MANY, |n| Action::DiscardJob(named(n, 26)));
        fed.pass(FORGOTTEN_MS);
    }),
    ("scattered erased jobs", |fed| erase(fed, 1_000_000, 100)),
];

#[test]
#[ignore = "slow"]
fn the_sizes_of_rates_pauses_and_erased_jobs_are_known() {
    check(RATES);
}
