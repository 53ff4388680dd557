//! How long one apply takes while very many jobs change at once: a purge of a million, a dependency
//! that fails a hundred thousand, a hundred thousand leases that end in one instant, and a million
//! children that are cancelled, retried or dropped.
//!
//! `cargo bench --bench purge_stall [-- [children] JOBS]` prints a row for each, or only for the children,
//! alone and while a snapshot shares every job. Each of these takes effect at once and is worked off in bounded steps (guarantees, rule 9):
//! the table says in how many entries, and how long the longest took. After every entry the counts
//! must be what they should be, and every entry of a purge claims: nothing may be granted. It fails when an apply
//! took more than 5 ms of the processor.

#![expect(clippy::print_stdout, reason = "a benchmark prints its table")]

mod load;
mod timing;

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use load::{Load, granted};
use state::{
    Action, Add, AddChildren, AddWithConditions, BulkAction, BulkCommand, CHILDREN_MAX, Cancel,
    Claim, Command, CommandReply, Complete, Conditions, Delay, Fail, Filter, GroupName,
    JOBS_AT_ONCE, JobChange, JobId, JobState, LeaseRef, Limits, NewJob, Operation, QueueName,
    RequestId, Retry, SetOwner, State, Totals, Version,
};
use timing::{Took, timed};

const JOBS_DEFAULT: u64 = 1_000_000;
/// An apply may take so much of the processor.
const LIMIT: Duration = Duration::from_millis(5);

fn main() -> ExitCode {
    let jobs = std::env::args().skip(1).find_map(|text| text.parse().ok()).unwrap_or(JOBS_DEFAULT);
    println!(
        "{:<50} {:>8} {:>8} {:>10} {:>10} {:>12}",
        "", "jobs", "entries", "first ms", "longest ms", "(wall clock)"
    );
    let mut holds = true;
    for sharing in [Sharing::None, Sharing::Snapshot] {
        holds &= batch(jobs.min(CHILDREN_MAX.into()), sharing);
        holds &= dropped_set(jobs.min(CHILDREN_MAX.into()), sharing);
        if std::env::args().any(|text| text == "children") {
            continue;
        }
        holds &= purge(jobs, sharing);
        holds &= purge_of_shares(jobs / 20, sharing);
        holds &= second_purge(jobs, sharing);
        holds &= burial(jobs, sharing);
        holds &= failed_dependency(jobs / 10, sharing);
        holds &= expired_leases(jobs / 10, sharing);
        holds &= of_a_filter(jobs, sharing);
    }
    let verdict = if holds { "holds" } else { "DOES NOT HOLD" };
    println!("no apply longer than {} ms of the processor: {verdict}", LIMIT.as_millis());
    if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Whether a snapshot is being read meanwhile, so that every job that changes is copied first.
#[derive(Clone, Copy)]
enum Sharing {
    None,
    Snapshot,
}

/// A purge of jobs of every sort: ready, leased, delayed, grouped, and some that others wait for.
fn purge(jobs: u64, sharing: Sharing) -> bool {
    let mut fixture = Fixture::new();
    let leased = jobs / 100;
    fixture.add_all(jobs, |number, job| match number % 10 {
        8 => NewJob { delay: Delay::For(3_600_000), ..job },
        9 => {
            let group = GroupName::parse(&format!("g{}", number / 1000)).expect("a name");
            NewJob { group: Some(group), ..job }
        }
        _ => job,
    });
    fixture.lease(leased, 3_600_000);
    assert_eq!(count(&fixture.state.totals(), JobState::Claimed), leased);
    let purge = fixture.operation(Action::PurgeQueue(queue("default")));
    let applies = fixture.work_off(purge, sharing, |totals, _| {
        assert_eq!(totals.by_status.len(), 1, "all are purged at once: {:?}", totals.by_status);
        assert_eq!(count(totals, JobState::Cancelled), jobs);
        assert_eq!(totals.queues[&queue("default")].unfinished, 0);
    });
    applies.report("purge", jobs, sharing)
}

/// A purge of jobs of which each has its own share.
fn purge_of_shares(jobs: u64, sharing: Sharing) -> bool {
    let mut fixture = Fixture::new();
    fixture.apply(vec![Command::SwitchVersion(Version(state::VERSION))]);
    for number in 0..jobs {
        let share = format!("user-{number}").parse().ok();
        let conditions = vec![Conditions { share, ..Conditions::default() }];
        let add = AddWithConditions {
            jobs: vec![fixture.load.job()],
            conditions,
            private_queues: BTreeSet::new(),
        };
        fixture.apply(vec![Command::AddWithConditions(add)]);
    }
    let purge = fixture.operation(Action::PurgeQueue(queue("default")));
    let applies = fixture.work_off(purge, sharing, |totals, _| {
        assert_eq!(count(totals, JobState::Cancelled), jobs);
    });
    applies.report("purge, a share for each job", jobs, sharing)
}

/// A purge of what was added while an earlier purge was being cleared.
fn second_purge(jobs: u64, sharing: Sharing) -> bool {
    let mut fixture = Fixture::new();
    fixture.add_all(jobs, |_, job| job);
    let purge = fixture.operation(Action::PurgeQueue(queue("default")));
    fixture.apply(vec![purge]);
    // In entries of 1,000 jobs each: a part of the first purge is cleared meanwhile.
    let more = jobs / 3;
    fixture.add_all(more, |_, job| job);
    let purge = fixture.operation(Action::PurgeQueue(queue("default")));
    let applies = fixture.work_off(purge, sharing, |totals, _| {
        assert_eq!(count(totals, JobState::Cancelled), jobs + more);
        assert_eq!(totals.total, jobs + more);
    });
    applies.report("purge during a purge", more, sharing)
}

/// The purged jobs leave for their tombstones, all in one instant.
fn burial(jobs: u64, sharing: Sharing) -> bool {
    let mut fixture = Fixture::new();
    fixture.add_all(jobs, |_, job| job);
    let purge = fixture.operation(Action::PurgeQueue(queue("default")));
    fixture.apply(vec![purge]);
    fixture.settle();
    fixture.load.clock += Limits::default().retention_ms;
    let tick = Vec::new();
    let applies = fixture.work_off_all(tick, sharing, |totals, entries| {
        let left = jobs.saturating_sub(entries * steps_max());
        assert_eq!((totals.total, totals.tombstones), (left, jobs - left));
    });
    applies.report("burial", jobs, sharing)
}

/// One job fails, and with it all that wait for it.
fn failed_dependency(jobs: u64, sharing: Sharing) -> bool {
    let mut fixture = Fixture::new();
    fixture.add_all(1, |_, job| job);
    let lease = fixture.lease(1, 3_600_000).remove(0);
    let dependency = lease.job.clone();
    fixture.add_all(jobs, |_, job| NewJob { depends_on: vec![dependency.clone()], ..job });
    assert_eq!(count(&fixture.state.totals(), JobState::Blocked), jobs);
    let fail = Command::Fail(Fail { lease, error: None, retry: Retry::Never });
    let applies = fixture.work_off(fail, sharing, |totals, entries| {
        let failed = (entries * steps_max()).min(jobs);
        assert_eq!(count(totals, JobState::Failed), failed + 1);
        assert_eq!(count(totals, JobState::Blocked), jobs - failed);
    });
    applies.report("dependants of a job that fails", jobs, sharing)
}

/// Leases that end in one instant. What they held is ready again, so nothing claims here.
fn expired_leases(jobs: u64, sharing: Sharing) -> bool {
    let mut fixture = Fixture::new();
    fixture.add_all(jobs, |_, job| job);
    fixture.lease(jobs, 3_600_000);
    fixture.load.clock += 3_600_000;
    let applies = fixture.work_off_all(Vec::new(), sharing, |totals, entries| {
        let expired = (entries * steps_max()).min(jobs);
        assert_eq!(count(totals, JobState::Pending), expired);
        assert_eq!(count(totals, JobState::Claimed), jobs - expired);
    });
    applies.report("leases that end", jobs, sharing)
}

/// What an operator does to all jobs that a filter finds, as many in an entry as a server puts there: they are called
/// off, put back, and moved.
fn of_a_filter(jobs: u64, sharing: Sharing) -> bool {
    let mut fixture = Fixture::new();
    fixture.add_all(jobs, |_, job| job);
    let change =
        JobChange { queue: Some(queue("other")), priority: Some(7), ..JobChange::default() };
    let deeds = [
        ("cancel, by a filter", BulkAction::Cancel, JobState::Cancelled),
        ("retry, by a filter", BulkAction::Retry, JobState::Pending),
        ("move, by a filter", BulkAction::Change(change), JobState::Pending),
    ];
    deeds.into_iter().fold(true, |holds, (what, action, state)| {
        let applies = fixture.on_all(&action, sharing);
        assert_eq!(count(&fixture.state.totals(), state), jobs);
        holds & applies.report(what, jobs, sharing)
    })
}

/// A batch is cancelled, retried, cancelled again, and removed with its children.
fn batch(jobs: u64, sharing: Sharing) -> bool {
    let mut fixture = Fixture::new();
    let id = JobId::parse("batch").expect("an id");
    fixture.add_children(&id, &SetOwner::Batch(queue("default")), jobs);
    fixture.lease(jobs / 100, 3_600_000);
    let cancel = Command::Cancel(Cancel { job: id.clone() });
    let applies = fixture.work_off_all(vec![cancel.clone()], sharing, |_, _| {});
    assert_eq!(count(&fixture.state.totals(), JobState::Cancelled), jobs + 1);
    let mut holds = applies.report("cancel of a batch", jobs, sharing);

    let retry = fixture.operation(Action::RetryJob(id.clone()));
    tidy_up();
    let applies = fixture.work_off_all(vec![retry], sharing, |_, _| {});
    assert_eq!(count(&fixture.state.totals(), JobState::Pending), jobs);
    holds &= applies.report("retry of a batch", jobs, sharing);

    fixture.apply(vec![cancel]);
    fixture.settle();
    fixture.load.clock += Limits::default().retention_ms;
    tidy_up();
    let applies = fixture.work_off_all(Vec::new(), sharing, |_, _| {});
    assert!(fixture.state.children(&id).is_none() && fixture.state.totals().total == 0);
    holds & applies.report("removal of a batch", jobs, sharing)
}

/// A parent completes, which drops its set and cancels the children.
fn dropped_set(jobs: u64, sharing: Sharing) -> bool {
    let mut fixture = Fixture::new();
    fixture.add_all(1, |_, job| job);
    let lease = fixture.lease(1, 3_600_000).remove(0);
    fixture.add_children(&lease.job, &SetOwner::Lease(lease.token), jobs);
    let complete = Command::Complete(Complete { lease, result: None, follow_ups: Vec::new() });
    tidy_up();
    let applies = fixture.work_off_all(vec![complete], sharing, |_, _| {});
    assert_eq!(count(&fixture.state.totals(), JobState::Cancelled), jobs);
    applies.report("drop of a child set", jobs, sharing)
}

/// A state, and what it is fed with.
struct Fixture {
    state: State,
    load: Load,
}

/// What each apply took, in order.
struct Applies(Vec<Took>);

impl Fixture {
    fn new() -> Self {
        Self { state: State::with_limits(Limits::default()), load: Load::default() }
    }

    fn add_all(&mut self, jobs: u64, mut edit: impl FnMut(u64, NewJob) -> NewJob) {
        let mut number = 0;
        while number < jobs {
            let batch = number..(number + 1000).min(jobs);
            number = batch.end;
            let jobs = batch.map(|number| edit(number, self.load.job())).collect();
            self.apply(vec![Command::Add(Add { jobs })]);
        }
    }

    fn add_children(&mut self, parent: &JobId, owner: &SetOwner, jobs: u64) {
        self.apply(vec![Command::SwitchVersion(Version(state::VERSION))]);
        let total = u32::try_from(jobs).expect("a set's size");
        for offset in (0..total).step_by(1000) {
            let jobs = (offset..total.min(offset + 1000)).map(|_| self.load.job()).collect();
            self.apply(vec![Command::AddChildren(Box::new(AddChildren {
                parent: parent.clone(),
                owner: owner.clone(),
                name: "items".parse().expect("a name"),
                total,
                digest: None,
                offset,
                add: AddWithConditions {
                    jobs,
                    conditions: Vec::new(),
                    private_queues: BTreeSet::new(),
                },
            }))]);
        }
    }

    /// Leases so many jobs for so long, all until the same instant.
    fn lease(&mut self, jobs: u64, lease_ms: u64) -> Vec<LeaseRef> {
        let ends_at = self.load.clock + lease_ms;
        let mut held = Vec::new();
        while (held.len() as u64) < jobs {
            let lease_ms = ends_at - self.load.clock - 1;
            let max = u32::try_from(jobs - held.len() as u64).unwrap_or(u32::MAX).min(1000);
            let claim = Claim { max, lease_ms: Some(lease_ms), ..self.load.claim() };
            held.extend(self.claim(claim));
        }
        held
    }

    fn claim(&mut self, claim: Claim) -> Vec<LeaseRef> {
        granted(&self.apply(vec![Command::Claim(claim)])[0])
    }

    fn operation(&self, action: Action) -> Command {
        let request_id = format!("operation-{}", self.load.clock);
        let request_id = RequestId::parse(&request_id).expect("an id");
        Command::Operate(Operation { request_id, action })
    }

    fn apply(&mut self, commands: Vec<Command>) -> Vec<CommandReply> {
        let applied = self.state.apply(self.load.entry(commands));
        let responses = applied.outcomes.into_iter();
        responses.map(|outcome| outcome.result.expect("nothing is refused here")).collect()
    }

    fn settle(&mut self) {
        while self.state.deadlines().is_behind {
            self.apply(Vec::new());
        }
    }

    /// Does one thing to every job, in as many entries as that takes.
    fn on_all(&mut self, action: &BulkAction, sharing: Sharing) -> Applies {
        let image = matches!(sharing, Sharing::Snapshot).then(|| self.state.freeze());
        let (mut each_took, mut after) = (Vec::new(), None);
        tidy_up();
        loop {
            let (jobs, next) = self.state.numbers(&Filter::default(), after, JOBS_AT_ONCE as usize);
            after = next;
            let on = BulkCommand {
                filter_text: "a benchmark".into(),
                jobs,
                states: Vec::new(),
                action: action.clone(),
                by: Some("somebody".into()),
                next,
            };
            let command = self.operation(Action::Bulk(Box::new(on)));
            let entry = self.load.entry(vec![command]);
            let (applied, took) = timed(|| self.state.apply(entry));
            assert!(applied.outcomes[0].result.is_ok());
            each_took.push(took);
            if after.is_none() {
                drop(image);
                return Applies(each_took);
            }
        }
    }

    /// Applies a command, with a claim after it, and then claims until nothing is left to do. After
    /// each entry `check` gets the counts and how many entries there were.
    fn work_off(
        &mut self,
        command: Command,
        sharing: Sharing,
        check: impl Fn(&Totals, u64),
    ) -> Applies {
        let claim = Claim { max: 1000, ..self.load.claim() };
        self.work_off_all(vec![command, Command::Claim(claim)], sharing, check)
    }

    fn work_off_all(
        &mut self,
        commands: Vec<Command>,
        sharing: Sharing,
        check: impl Fn(&Totals, u64),
    ) -> Applies {
        let has_claims = matches!(commands.last(), Some(Command::Claim(_)));
        let image = matches!(sharing, Sharing::Snapshot).then(|| self.state.freeze());
        let mut commands = commands;
        let mut each_took = Vec::new();
        loop {
            let entry = self.load.entry(commands);
            let (applied, took) = timed(|| self.state.apply(entry));
            each_took.push(took);
            for outcome in &applied.outcomes {
                if let Ok(CommandReply::Claimed(claimed)) = &outcome.result {
                    assert!(claimed.is_empty(), "{claimed:?} was granted");
                }
            }
            let totals = self.state.totals();
            assert_eq!(totals.by_status.values().sum::<u64>(), totals.total);
            check(&totals, each_took.len() as u64);
            if !self.state.deadlines().is_behind {
                drop(image);
                return Applies(each_took);
            }
            commands = Vec::new();
            if has_claims {
                commands.push(Command::Claim(Claim { max: 1000, ..self.load.claim() }));
            }
        }
    }
}

impl Applies {
    /// Prints a row; whether every apply was short enough.
    fn report(&self, what: &str, jobs: u64, sharing: Sharing) -> bool {
        let name = match sharing {
            Sharing::None => what.to_owned(),
            Sharing::Snapshot => format!("{what}, beside a snapshot"),
        };
        let ms = |duration: Duration| format!("{:.2}", duration.as_secs_f64() * 1e3);
        let longest =
            |clock: usize| self.0.iter().map(|took| took[clock]).max().unwrap_or_default();
        let (entries, first) = (self.0.len(), ms(self.0[0][1]));
        let (by_processor, by_wall) = (ms(longest(1)), ms(longest(0)));
        println!("{name:<50} {jobs:>8} {entries:>8} {first:>10} {by_processor:>10} {by_wall:>12}");
        longest(1) <= LIMIT
    }
}

/// The C library puts freed pieces in order when somebody asks for large ones, 10,000 at a time: those of an image
/// that went before this are not an apply's. The server has another allocator.
fn tidy_up() {
    for _ in 0..1_000 {
        drop(std::hint::black_box(Vec::<u8>::with_capacity(64 << 10)));
    }
}

/// The most jobs that time and purges may change in one entry.
fn steps_max() -> u64 {
    Limits::default().steps_max.into()
}

fn count(totals: &Totals, state: JobState) -> u64 {
    totals.by_status.get(&state).copied().unwrap_or_default()
}

fn queue(name: &str) -> QueueName {
    QueueName::parse(name).expect("a name")
}
