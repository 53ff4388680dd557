//! The sizes of step errors, mailboxes and restarts.

use super::*;

fn error(number: usize, holding: LeaseRef, name_len: usize, len: usize) -> Command {
    let failure = StepFailure {
        name: named(number, name_len),
        kind: "E".repeat(name_len).into(),
        attempt: 1,
        is_final: number % 2 == 1,
        retry_in_ms: None,
    };
    save(holding, SaveTarget::StepError(failure), len)
}

fn send(number: usize, holding: LeaseRef, len: usize) -> Command {
    let (value, key) = ("7".repeat(len).into(), number.to_string().into());
    Command::Send(Box::new(SendMessage { job: holding.job, topic: named(0, 8), value, key }))
}

fn receive(number: usize, holding: LeaseRef, topics: usize, timeout_ms: u64) -> Command {
    Command::WaitWith(Box::new(WorkflowWait {
        wait: Wait {
            holding,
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

fn restart(holding: LeaseRef) -> Command {
    Command::Restart(Box::new(Restart { holding, value: "7".into() }))
}

/// Sends 100 messages, receives them, and restarts.
fn chat(number: usize, holding: LeaseRef) -> Command {
    match number {
        0..100 => send(number, holding, 4),
        100..200 => receive(number, holding, 1, 0),
        _ => restart(holding),
    }
}

const WORKFLOWS: &[Workload] = &[
    ("an error", |fed| resume(fed, MANY, 1, |n, it| error(n, it, 4, 1))),
    ("1,000 errors", |fed| resume(fed, 3, 1000, |n, it| error(n, it, 4, 1))),
    ("long errors", |fed| resume(fed, 100, 10, |n, it| error(n, it, 256, 1024))),
    ("errors that values replaced", |fed| {
        resume(
            fed,
            50,
            99,
            |n, it| if n < 50 { error(n, it, 4, 1) } else { short_step(n - 50, it) },
        );
    }),
    ("a message", |fed| resume(fed, MANY, 1, |n, it| send(n, it, 1))),
    ("1,000 messages", |fed| resume(fed, 3, 1000, |n, it| send(n, it, 1))),
    ("long messages", |fed| resume(fed, 100, 10, |n, it| send(n, it, 1000))),
    ("a receive of 16 topics", |fed| resume(fed, MANY, 1, |n, it| receive(n, it, 16, DAY_MS))),
    ("receives that timed out", |fed| resume(fed, 50, 100, |n, it| receive(n, it, 1, 0))),
    ("read messages", |fed| resume(fed, 50, 200, chat)),
    ("a restart", |fed| resume(fed, MANY, 1, |_, it| restart(it))),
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
