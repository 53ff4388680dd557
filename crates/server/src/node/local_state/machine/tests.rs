use std::{sync::Mutex, time::Duration};

use state::{Cancel, Command, CommandReply, Entry, JobView};

use super::*;
use crate::node::{
    claim::WaitingClaims,
    common::{
        Clock, MachineClock,
        codec::{encode_command, encode_entry},
    },
    events::EventFeed,
    local_state::{
        Archive, ArchiveQuery, ArchiveStatus, ArchiveUnavailable, NoArchive, RemovedJob,
        payloads::tests::empty_store,
    },
    samples::{self, claim, complete},
};

/// The observers of a machine, the claims that wait for its jobs, and the events of its listeners.
fn observed(archive: Arc<dyn Archive>) -> (Arc<Observers>, Arc<WaitingClaims>, Arc<EventFeed>) {
    let clock: Arc<dyn Clock> = Arc::new(MachineClock::start());
    let waiting = Arc::new(WaitingClaims::default());
    let events = EventFeed::new(100, 1, 0, Arc::clone(&clock));
    let observers = Observers::new(
        archive,
        Arc::clone(&waiting) as _,
        Arc::clone(&events) as _,
        clock,
        Arc::default(),
    );
    (Arc::new(observers), waiting, events)
}

fn machine(observers: Arc<Observers>) -> Machine {
    Machine::new(observers, empty_store())
}

#[test]
fn a_snapshot_counts_as_held_memory_until_it_is_dropped() {
    let mut machine = machine(observed(Arc::new(NoArchive)).0);
    apply(&mut machine, 1, vec![samples::add("a")]);
    let snapshot = machine.freeze();
    assert!(machine.held_bytes() > 0);
    assert_eq!(machine.held_bytes(), machine.state().weight());
    drop(snapshot);
    assert_eq!(machine.held_bytes(), 0);
}

fn encoded(entry: &Entry) -> Bytes {
    let commands: Vec<Bytes> = entry.commands.iter().map(encode_command).collect();
    encode_entry(entry.stamp, commands.iter())
}

fn apply(machine: &mut Machine, clock: u64, commands: Vec<Command>) -> Vec<Outcome> {
    machine.apply(samples::entry(clock, commands))
}

#[tokio::test]
async fn an_entry_wakes_those_who_wait_for_its_jobs() {
    let (observers, waiting, _) = observed(Arc::new(NoArchive));
    let mut machine = machine(Arc::clone(&observers));
    let mut waiter = waiting.join(&claim("w", "r").into()).unwrap();
    waiter.start_waiting();
    apply(&mut machine, 1, vec![samples::add("a")]);
    waiter.woken().await;
    let watch = observers.job_ends().watch(&samples::id("a"), 1).unwrap();
    assert!(!machine.has_ended(&samples::id("a")));
    let granted = apply(&mut machine, 2, vec![Command::Claim(claim("w", "r"))]);
    let Ok(CommandReply::Claimed(jobs)) = &granted[0].result else { panic!("{granted:?}") };
    let [state::ClaimedJob::Granted(grant)] = &jobs[..] else { panic!("{jobs:?}") };
    apply(&mut machine, 3, vec![complete("a", grant.token.0)]);
    watch.woken().await;
    assert!(machine.has_ended(&samples::id("a")));
    assert!(machine.has_ended(&samples::id("never-added")), "what is gone has ended");
}

#[tokio::test]
async fn only_a_sooner_deadline_wakes_the_one_who_ticks() {
    let (observers, ..) = observed(Arc::new(NoArchive));
    let mut machine = machine(Arc::clone(&observers));
    let mut deadlines = observers.deadlines();
    let mut news = async || tokio::time::timeout(Duration::ZERO, deadlines.changed()).await.is_ok();
    apply(&mut machine, 1, vec![samples::add("a"), samples::add("b")]);
    assert!(!news().await, "a waiting job has no deadline");
    apply(&mut machine, 2, vec![Command::Claim(claim("w", "r1"))]);
    assert!(news().await, "a lease has");
    apply(&mut machine, 3, vec![Command::Claim(claim("w", "r2"))]);
    assert!(!news().await, "the second lease ends later than the first");
}

#[test]
fn an_entry_of_another_format_is_refused() {
    let mut bytes = encoded(&samples::entry(1, vec![samples::add("a")])).to_vec();
    bytes[0] = 2;
    let refused = Machine::decode(17, &bytes.into()).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "log entry 17: format 2 is not known to this version, which reads format 1"
    );
}

// Situation: a snapshot replaces the state of this replica. It may contain the end of a job that no entry reports.
#[tokio::test]
async fn a_restored_machine_is_equal_and_wakes_everyone() {
    let mut machine = machine(observed(Arc::new(NoArchive)).0);
    apply(&mut machine, 1, vec![samples::add("a")]);
    let mut bytes = Vec::new();
    Machine::write(&mut machine.freeze(), &mut bytes).unwrap();
    let restored = machine.restore(&mut &bytes[..]).unwrap();
    assert_eq!(restored.state(), machine.state());
    assert!(machine.restore(&mut &bytes[1..]).is_err());
    let watch = machine.observers.job_ends().watch(&samples::id("a"), 1).unwrap();
    restored.installed();
    watch.woken().await;
}

// Situation: a new server gets a snapshot, and then the rest of the log. Claim: it has the same statistics, if the log's version
// has any.
#[test]
fn statistics_come_with_a_snapshot() {
    let work = |machine: &mut Machine, clock: u64, job: &str| {
        apply(machine, clock, vec![samples::add(job)]);
        let claimed = apply(machine, clock, vec![Command::Claim(claim("w", job))]);
        apply(machine, clock + 1, vec![complete(job, claimed[0].rev.0)]);
    };
    let copy = |machine: &Machine| {
        let mut bytes = Vec::new();
        Machine::write(&mut machine.freeze(), &mut bytes).unwrap();
        assert!(machine.restore(&mut &bytes[..bytes.len() - 1]).is_err());
        machine.restore(&mut &bytes[..]).unwrap()
    };
    let mut machine = machine(observed(Arc::new(NoArchive)).0);
    work(&mut machine, 1, "before-the-switch");
    assert_eq!(*copy(&machine).statistics(), Statistics::default());
    apply(&mut machine, 3, vec![Command::SwitchVersion(state::Version(state::VERSION))]);
    work(&mut machine, 4, "a");
    let mut joined = copy(&machine);
    work(&mut machine, 6, "b");
    work(&mut joined, 6, "b");
    assert_eq!(joined.statistics(), machine.statistics());
    let day = crate::node::Window::until(machine.state().wall(), 86_400_000, 1);
    let usage = joined.statistics().usage(crate::node::UsageDimension::Queue, day.step_ms).unwrap();
    assert_eq!(usage.sum_of(Some("default"), day).jobs, 2);
}

#[test]
fn a_stand_in_reports_how_far_the_old_state_had_come() {
    let mut machine = machine(observed(Arc::new(NoArchive)).0);
    apply(&mut machine, 1, vec![Command::SwitchVersion(state::Version(state::VERSION))]);
    apply(&mut machine, 2, vec![samples::add("a")]);
    let (stand_in, old) = (machine.placeholder(), machine.state());
    assert!(stand_in.loaded_state().is_none());
    let reported = (stand_in.rev(), stand_in.hash(), stand_in.version());
    assert_eq!(reported, (old.rev(), old.hash(), state::VERSION));
}

/// Stores the offered jobs in memory.
#[derive(Debug, Default)]
struct MemoryArchive(Mutex<Vec<String>>);

impl Archive for MemoryArchive {
    fn offer(&self, departed: Vec<RemovedJob>) {
        let ids = departed.iter().map(|job| job.view().unwrap().id.to_string());
        self.0.lock().unwrap().extend(ids);
    }

    fn find(&self, _: &JobId) -> Result<Option<JobView>, ArchiveUnavailable> {
        unreachable!("the machine does not read it")
    }

    fn history(&self, _: &ArchiveQuery) -> Result<Vec<JobView>, ArchiveUnavailable> {
        unreachable!("the machine does not read it")
    }

    fn status(&self) -> ArchiveStatus {
        unreachable!("the machine does not look at it")
    }
}

// Claim: a job is offered to the archive when it leaves the state, not earlier and only once. A machine that was
// restored from a snapshot does the same.
#[test]
fn a_job_that_leaves_the_state_goes_to_the_archive() {
    let shelf = Arc::new(MemoryArchive::default());
    let mut machine = machine(observed(shelf.clone()).0);
    let cancel = Command::Cancel(Cancel { job: samples::id("a") });
    apply(&mut machine, 1, vec![samples::add("a"), samples::add("b"), cancel]);
    let retention_ms = machine.state().limits().retention_ms;
    apply(&mut machine, retention_ms, vec![]);
    assert!(shelf.0.lock().unwrap().is_empty(), "it is still in the state");
    let mut bytes = Vec::new();
    Machine::write(&mut machine.freeze(), &mut bytes).unwrap();
    let mut restored = machine.restore(&mut &bytes[..]).unwrap();
    apply(&mut restored, retention_ms + 1, vec![]);
    apply(&mut restored, retention_ms + 2, vec![]);
    assert_eq!(*shelf.0.lock().unwrap(), ["a"]);
}

#[tokio::test]
async fn listeners_hear_of_jobs_and_of_a_snapshots_gap() {
    let (observers, _, events) = observed(Arc::new(NoArchive));
    let mut machine = machine(observers);
    apply(&mut machine, 1, vec![samples::add("a")]);
    assert_eq!(events.metrics().recorded, 0);
    let _listener = events.listen(None).unwrap();
    apply(&mut machine, 2, vec![samples::add("b"), samples::add("b")]);
    assert_eq!(events.metrics().recorded, 1);
    let mut bytes = Vec::new();
    Machine::write(&mut machine.freeze(), &mut bytes).unwrap();
    apply(&mut machine, 3, vec![samples::add("c")]);
    assert_eq!(events.metrics().recorded, 2);
    machine.restore(&mut &bytes[..]).unwrap();
    assert_eq!(events.metrics().recorded, 3);
}
