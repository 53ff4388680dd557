//! The sizes of step errors, started steps, stops, mailboxes and restarts.

use super::*;

fn error(number: usize, lease: LeaseRef, name_len: usize, len: usize) -> Command {
    let failure = StepFailure {
        name: named(number, name_len),
        kind: "E".repeat(name_len).into(),
        attempt: 1,
        is_final: number % 2 == 1,
        retry_in_ms: None,
    };
    save(lease, SaveTarget::StepError(failure), len)
}

fn send(number: usize, lease: LeaseRef, len: usize) -> Command {
    let (value, key) = ("7".repeat(len).into(), number.to_string().into());
    Command::SendMessage(Box::new(SendMessage { job: lease.job, topic: named(0, 8), value, key }))
}

fn receive(number: usize, lease: LeaseRef, topics: usize, timeout_ms: u64) -> Command {
    Command::WorkflowWait(Box::new(WorkflowWait {
        wait: Wait {
            lease,
            name: named(number, 12),
            timeout_ms,
            keeps_lease: false,
            is_sleep: false,
        },
        topics: (0..topics).map(|n| named(n, 8)).collect(),
        closes: false,
        wake_in_ms: None,
    }))
}

fn restart(lease: LeaseRef) -> Command {
    Command::Restart(Box::new(Restart { lease, value: "7".into() }))
}

/// A run that has called nothing asks to start a step.
fn start(number: usize, lease: LeaseRef, name_len: usize) -> Command {
    let next = NextCall::Step { name: named(number, name_len), max_attempts: None };
    let report = Some(RunReport::default());
    Command::Proceed(Box::new(Proceed { lease, next, report, keeps_lease: false }))
}

/// Saves a step, and then misses it.
fn leave_path(number: usize, lease: LeaseRef, name_len: usize) -> Command {
    match number {
        0 => save(lease, SaveTarget::Step(named(number, name_len)), 1),
        _ => start(number, lease, name_len),
    }
}

/// Sends 100 messages, receives them, and restarts.
fn chat(number: usize, lease: LeaseRef) -> Command {
    match number {
        0..100 => send(number, lease, 4),
        100..200 => receive(number, lease, 1, 0),
        _ => restart(lease),
    }
}

const WORKFLOWS: &[Workload] = &[
    ("an error", |fed| resume(fed, MANY, 1, |n, lease| error(n, lease, 4, 1))),
    ("1,000 errors", |fed| resume(fed, 3, 1000, |n, lease| error(n, lease, 4, 1))),
    ("long errors", |fed| resume(fed, 100, 10, |n, lease| error(n, lease, 256, 1024))),
    ("errors that values replaced", |fed| {
        resume(
            fed,
            50,
            99,
            |n, lease| if n < 50 { error(n, lease, 4, 1) } else { short_step(n - 50, lease) },
        );
    }),
    ("a started step", |fed| resume(fed, MANY, 1, |n, lease| start(n, lease, 4))),
    ("1,000 started steps", |fed| resume(fed, 3, 1000, |n, lease| start(n, lease, 4))),
    ("a stop", |fed| resume(fed, MANY, 2, |n, lease| leave_path(n, lease, 4))),
    ("a stop with long names", |fed| resume(fed, MANY, 2, |n, lease| leave_path(n, lease, 256))),
    ("a message", |fed| resume(fed, MANY, 1, |n, lease| send(n, lease, 1))),
    ("1,000 messages", |fed| resume(fed, 3, 1000, |n, lease| send(n, lease, 1))),
    ("long messages", |fed| resume(fed, 100, 10, |n, lease| send(n, lease, 1000))),
    ("a receive of 16 topics", |fed| {
        resume(fed, MANY, 1, |n, lease| receive(n, lease, 16, DAY_MS));
    }),
    ("receives that timed out", |fed| resume(fed, 50, 100, |n, lease| receive(n, lease, 1, 0))),
    ("read messages", |fed| resume(fed, 50, 200, chat)),
    ("a restart", |fed| resume(fed, MANY, 1, |_, lease| restart(lease))),
    ("a restart after messages", |fed| resume(fed, 100, 201, chat)),
    ("returned messages", |fed| {
        resume(fed, 50, 200, chat);
        fed.run((0..50).map(|n| Command::Cancel(Cancel { job: named(n, 26) })));
        fed.act(50, |n| Action::RetryFrom {
            job: named(n, 26),
            from: None,
            dependencies: Dependencies::Await,
        });
    }),
    ("keys of completed jobs", |fed| {
        resume(fed, 100, 100, chat);
        fed.pass(LEASE_MS_DEFAULT);
        fed.complete(0, 0);
        // Each entry frees a part of the messages.
        for _ in 0..20 {
            fed.pass(0);
        }
    }),
];

#[test]
#[ignore = "slow"]
fn the_sizes_of_workflows_are_known() {
    check(WORKFLOWS);
}

/// The job around a stop is so much larger that it would hide a wrong estimate.
#[test]
fn the_size_of_a_stop_alone_is_known() {
    for name_len in [4, 256] {
        let mut fed = Replica::new();
        fed.plain();
        let numbers: Vec<_> = fed.state.jobs.values().map(|job| job.number).collect();
        let sizes = |state: &State| {
            let written = records_of(state).iter().map(|record| 4 + record.len() as u64).sum();
            [state.weight(), state.snapshot_bytes(), written]
        };
        let before: [u64; 3] = sizes(&fed.state);
        let counted = allocation_counter::measure(|| {
            for number in numbers.iter().copied() {
                let (missed, call) = (named(0, name_len), Some(named(1, name_len)));
                fed.state.insert_stop(number, Stop { missed, call, since: WallMs(1), runs: 1 });
            }
        });

        let after = sizes(&fed.state);
        let [weight, bound, written] = [0, 1, 2].map(|index| after[index] - before[index]);
        let memory = u64::try_from(counted.bytes_current).unwrap();
        let fits = memory * 10 <= weight * 13 && weight * 10 <= memory * 15;
        assert!(fits, "{memory} bytes of memory are estimated as {weight}");
        assert!(written <= bound && bound * 10 <= written * 15, "{written} bytes, bound {bound}");
    }
}
