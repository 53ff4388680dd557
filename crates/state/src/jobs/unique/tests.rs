//! The cases that random histories seldom meet. `crates/state/tests/queue_model` has all others.

use super::*;
use crate::{
    Action, AddUnique, AddWithConditions, Cancel, Command, CommandReply, Conditions, JobState,
    Limits, MissedRunPolicy, OverlapPolicy, Patch, Recurrence, SetQueue, SetSchedule, Version,
    state::tests::{Fixture, id_of, job_in},
};

fn switched(limits: Limits) -> Fixture {
    let mut fixture = Fixture::with_limits(limits);
    fixture.run(Command::SwitchVersion(Version::SIXTH)).unwrap();
    fixture
}

fn keyed(id: &str, payload: &'static str) -> NewJob {
    let mut job = job_in(id, "q", "t", 50);
    job.tags.insert(UNIQUE_TAG.into(), "k".into());
    job.payload.bytes = payload.into();
    job
}

fn unique(jobs: Vec<NewJob>, mode: OnDuplicate) -> Command {
    let modes = vec![Some(mode); jobs.len()];
    let add = AddWithConditions { jobs, conditions: Vec::new(), private_queues: BTreeSet::new() };
    Command::AddUnique(Box::new(AddUnique { add, modes }))
}

/// The ids in the reply.
fn add(
    fixture: &mut Fixture,
    jobs: Vec<NewJob>,
    mode: OnDuplicate,
) -> Result<Vec<String>, Rejection> {
    let CommandReply::Added(added) = fixture.run(unique(jobs, mode))? else {
        panic!("it is an add")
    };
    Ok(added.iter().map(|job| job.id.to_string()).collect())
}

// Situation: many jobs have one key, their queue is purged, and an old one is retried before the others are cleared.
#[test]
fn a_job_that_a_purge_spares_keeps_its_key() {
    let mut fixture = switched(Limits { steps_max: 1, ..Limits::default() });
    for number in 0..50 {
        fixture.add(keyed(&format!("j{number}"), "1")).unwrap();
    }
    fixture.act(Action::PurgeQueue("q".parse().unwrap())).unwrap();
    fixture.act(Action::RetryJob(id_of("j20"))).unwrap();
    assert_eq!(add(&mut fixture, vec![keyed("a", "1")], OnDuplicate::Skip).unwrap(), ["j20"]);
    fixture.run(Command::Cancel(Cancel { job: id_of("j20") })).unwrap();
    assert_eq!(add(&mut fixture, vec![keyed("b", "1")], OnDuplicate::Skip).unwrap(), ["b"]);
    assert!(fixture.state.deadlines().is_behind, "the purge is still under way");
}

#[test]
fn a_queue_with_too_many_jobs_takes_merged_adds_whose_payloads_fit() {
    let mut fixture = switched(Limits::default());
    fixture.add(keyed("first", "1")).unwrap();
    fixture.add(job_in("other", "q", "t", 50)).unwrap();
    let set = SetQueue::unchanged("q".parse().unwrap());
    let set = SetQueue { max_jobs: Patch::Set(1), max_bytes: Patch::Set(5), ..set };
    fixture.act(Action::SetQueue(set)).unwrap();
    let growing = vec![keyed("a", "12"), keyed("b", "123")];
    assert_eq!(add(&mut fixture, growing, OnDuplicate::Replace).unwrap(), ["first", "first"]);
    let too_long = || vec![keyed("c", "1234")];
    let refused = add(&mut fixture, too_long(), OnDuplicate::Replace);
    assert!(matches!(refused, Err(Rejection::Full { .. })), "{refused:?}");
    assert_eq!(add(&mut fixture, too_long(), OnDuplicate::Skip).unwrap(), ["first"]);
}

// Situation: a merged add is repeated with only its tag, beside a job that depends on it. Claim: no job waits for an id that has
// no job.
#[test]
fn no_job_depends_on_a_merged_add() {
    let mut fixture = switched(Limits::default());
    add(&mut fixture, vec![keyed("first", "1"), keyed("merged", "1")], OnDuplicate::Skip).unwrap();
    let waiting = NewJob { depends_on: vec![id_of("merged")], ..job_in("waiting", "q", "t", 50) };
    for jobs in [vec![waiting.clone()], vec![keyed("merged", "1"), waiting]] {
        let refused = fixture.run(Command::Add(crate::Add { jobs }));
        assert!(matches!(refused, Err(Rejection::Invalid { .. })), "{refused:?}");
    }
}

#[test]
fn a_merged_add_cant_take_a_job_from_a_schedule() {
    let mut fixture = switched(Limits::default());
    let set = SetSchedule {
        schedule: "s".parse().unwrap(),
        recurrence: Recurrence::Every(60_000),
        job: job_in("s", "other", "t", 50),
        conditions: Conditions::default(),
        missed: MissedRunPolicy::All(1),
        overlap: OverlapPolicy::Add,
        is_paused: None,
        next: None,
    };
    fixture.act(Action::SetSchedule(Box::new(set))).unwrap();
    add(&mut fixture, vec![keyed("first", "1"), keyed("s:1", "1")], OnDuplicate::Skip).unwrap();
    let run =
        fixture.act(Action::RunSchedule { schedule: "s".parse().unwrap(), job: id_of("s:1") });
    let Ok(CommandReply::ScheduleChanged { jobs, .. }) = run else { panic!("{run:?}") };
    assert_eq!(fixture.state_of(jobs[0].as_str()), JobState::Pending);
}

#[test]
fn a_repeat_of_a_merged_add_is_answered_without_an_entry_until_it_is_forgotten() {
    let mut fixture = switched(Limits::default());
    fixture.add(keyed("first", "1")).unwrap();
    let command = unique(vec![keyed("a", "2")], OnDuplicate::Replace);
    assert_eq!(fixture.state.repeated_add(&command), None);
    let reply = fixture.run(command.clone()).ok();
    fixture.pass(Limits::default().operation_retention_ms - 1);
    assert_eq!(fixture.state.repeated_add(&command), reply);
    fixture.pass(1);
    assert_eq!(fixture.state.repeated_add(&command), None);
}
