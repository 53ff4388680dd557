//! The limits of a job's saved values, its signals and its mailbox, and rare orders of its calls.

use state::{
    AddUnique, ClockMs, Command, Entry, LeaseRef, Limits, NextCall, OnDuplicate, Proceed, Release,
    SAVED_VALUE_BYTES_MAX, Save, SaveTarget, SendMessage, Signal, Stamp, StepFailure, StepName,
    Token, Version, Wait, WallMs, WorkflowWait,
};

use super::{claim, id, jobs};
use crate::{Pair, Step, commands::Profile, model::Model, planted::Rule};

/// The two ways to reach a limit: this many values of this size.
const FILLS: [(usize, usize); 2] = [(1_000, 1), (4, SAVED_VALUE_BYTES_MAX)];

/// Makes the calls about a leased job, and restores the state from a snapshot.
fn check(rules: &[Rule], calls: impl Iterator<Item = Command>) {
    let setup = [
        Command::SwitchVersion(Version(state::VERSION)),
        Command::AddWithConditions(jobs(1, |_, _, _| ())),
        claim("a", 1),
    ];
    let (stamp, limits) = (Stamp { clock: ClockMs(1), wall: WallMs(1) }, Limits::default());
    let entry = Entry { stamp, commands: setup.into_iter().chain(calls).collect() };
    let step = Step { entry, restores: true, counts: false, look: 0 };
    let mut pair = Pair::new(Profile { limits, ..Profile::from_seed(0) });
    let applied = pair.take(&step).unwrap_or_else(|problem| panic!("{problem:.5000}"));
    for rule in rules {
        let mut planted = Model::new(limits);
        planted.ignored = Some(*rule);
        let is_noticed = planted.apply(&step.entry) != applied;
        assert!(is_noticed, "nothing shows that {rule:?} is ignored");
    }
}

fn lease_ref() -> LeaseRef {
    LeaseRef { job: id(0), token: Token(2) }
}

fn name(number: usize) -> StepName {
    number.to_string().parse().unwrap()
}

/// The error of a step with an even number, or the value of another.
fn outcome(number: usize, bytes: usize) -> Command {
    let name = name(number);
    let target = if number.is_multiple_of(2) {
        SaveTarget::StepError(StepFailure {
            name,
            kind: "Declined".into(),
            attempt: 1,
            is_final: true,
            retry_in_ms: None,
        })
    } else {
        SaveTarget::WorkflowStep(name)
    };
    Command::Save(Box::new(Save { lease: lease_ref(), target, value: "1".repeat(bytes).into() }))
}

fn signal(number: usize, bytes: usize) -> Command {
    Command::Signal(Box::new(Signal {
        job: id(0),
        name: name(number),
        value: "1".repeat(bytes).into(),
    }))
}

fn send(topic: usize, key: usize, bytes: usize) -> Command {
    let (value, key) = ("1".repeat(bytes).into(), key.to_string().into());
    Command::SendMessage(Box::new(SendMessage { job: id(0), topic: name(topic), value, key }))
}

/// A receive that is named after its topic.
fn receive(topic: usize) -> Command {
    let wait = Wait {
        lease: lease_ref(),
        name: name(topic),
        timeout_ms: 100,
        is_sleep: false,
        keeps_lease: true,
    };
    Command::WorkflowWait(Box::new(WorkflowWait {
        wait,
        topics: vec![name(topic)],
        closes: false,
        wake_in_ms: None,
    }))
}

#[test]
#[ignore = "slow"]
fn signals_and_outcomes_have_separate_limits() {
    for (count, bytes) in FILLS {
        let calls =
            (0..count + 2).flat_map(|number| [signal(number, bytes), outcome(number, bytes)]);
        check(&[Rule::SignalsHaveOwnLimits], calls.chain([receive(0)]));
    }
}

#[test]
#[ignore = "slow"]
fn a_started_step_counts_as_one_name() {
    let start = |number| {
        let next = NextCall::Step { name: name(number), max_attempts: None };
        let proceed = Proceed { lease: lease_ref(), next, report: None, keeps_lease: false };
        Command::Proceed(Box::new(proceed))
    };
    let outcomes = [0, 1, 1_000].map(|number| outcome(number, 1));
    check(&[Rule::StartsCountAsNames], (0..=1_000).chain([2]).map(start).chain(outcomes));
}

#[test]
fn a_full_mailbox_takes_only_an_awaited_message() {
    for (count, bytes) in FILLS {
        let fill = (0..=count).map(|key| send(0, key, bytes));
        let rest = [
            signal(1, 1),
            receive(1),
            send(1, 5_000, 1),
            send(1, 5_001, 1),
            receive(2),
            send(2, 5_002, 1),
        ];
        check(&[Rule::MailboxesAreBounded, Rule::AwaitedMessagesPass], fill.chain(rest));
    }
}

#[test]
fn a_job_remembers_1_000_keys() {
    let first = [send(1, 0, 1), receive(1), send(2, 1, 1), receive(2)];
    let rest = (2..=1_000).chain([1, 0]).map(|key| send(0, key, 1));
    check(&[Rule::KeysAreBounded], first.into_iter().chain(rest));
}

#[test]
fn a_received_message_counts_like_a_step_even_if_it_came_as_a_signal() {
    for input in [send(0, 0, 1), signal(0, 1)] {
        let fill = (0..4).map(|number| outcome(number, SAVED_VALUE_BYTES_MAX));
        check(&[Rule::ReadMessagesCount], fill.chain([input, receive(0)]));
    }
}

#[test]
fn replace_supersedes_a_job_whose_only_step_awaits_a_retry() {
    let replace = |number| {
        let add = jobs(1, |_, job, _| {
            job.id = id(number);
            job.tags.insert("unique".into(), "k".into());
        });
        Command::AddUnique(Box::new(AddUnique { add, modes: vec![Some(OnDuplicate::Replace)] }))
    };
    let (name, kind) = (name(0), "Declined".into());
    let failure = StepFailure { name, kind, attempt: 1, is_final: false, retry_in_ms: None };
    let target = SaveTarget::StepError(failure);
    let error = Command::Save(Box::new(Save { lease: lease_ref(), target, value: "1".into() }));
    let release = Command::Release(Release { lease: lease_ref(), delay_ms: 60_000 });
    let mut commands = [replace(0), claim("a", 1), error, replace(1), release];
    for _ in ["the error comes first", "the add comes first"] {
        super::check(Rule::StepRetriesAreSuperseded, &commands);
        commands.swap(2, 3);
    }
}
