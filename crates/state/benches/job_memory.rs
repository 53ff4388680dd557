//! What jobs of several shapes take of the server's allocator, and what a job's whole life costs in batches of a hundred.
//!
//! `cargo bench --bench job_memory` prints both. The hashes must stay the same when only the form in memory changes.
//! `-- life JOBS` runs only the batches, for a profiler; `-- restore JOBS` times the reading of a snapshot.

#![expect(clippy::print_stdout, reason = "a benchmark prints its counts")]

use std::{collections::BTreeSet, convert::Infallible, env, fs, process, time::Duration};

use mimalloc::MiMalloc;
use rustix::time::{ClockId, clock_gettime};
use state::{
    Add, AddChildren, AddUnique, AddWithConditions, Claim, Command, Complete, Conditions, JobId,
    LeaseRef, Limits, NewJob, OnDuplicate, SetOwner, State, UNIQUE_TAG, Version,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

#[expect(dead_code, reason = "the ids are like those that a server makes")]
mod load;

use load::{Load, granted};

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const SHAPES: [&str; 10] = [
    "plain",
    "1 tag",
    "4 tags",
    "unique",
    "group",
    "share",
    "dependency",
    "finished",
    "child",
    "row",
];
const JOBS: u64 = 200_000;
const BATCH: u32 = 100;
const QUEUE: &str = "bench-01JFZ0000000000000000000AB";

fn main() {
    let arguments: Vec<String> = env::args().skip(1).filter(|args| args != "--bench").collect();
    let jobs = || arguments[1].parse().expect("a number of jobs");
    match arguments.first().map(String::as_str) {
        Some("life") => _ = life(jobs()),
        Some("restore") => restore(jobs()),
        Some(shape) => weigh(shape),
        // Each in a process of its own, which has no memory left over.
        None => {
            for shape in SHAPES {
                let mut child = process::Command::new(env::current_exe().expect("a program"));
                let child = child.arg(shape).env("MIMALLOC_ALLOW_THP", "0");
                assert!(child.status().expect("it runs").success());
            }
        }
    }
}

/// A state and what feeds it.
struct Fed {
    state: State,
    load: Load,
}

impl Fed {
    fn new() -> Self {
        let mut fed = Self { state: State::default(), load: Load::default() };
        fed.apply(vec![Command::SwitchVersion(Version(state::VERSION))]);
        fed
    }

    fn apply(&mut self, commands: Vec<Command>) -> Vec<LeaseRef> {
        let bytes = bincode::serialize(&self.load.entry(commands)).expect("it can be stored");
        counted_apply(&mut self.state, &bytes)
    }

    fn add(&mut self, shape: &str) {
        let add = |_| {
            self.load.jobs += 1;
            add_of(shape, self.load.jobs)
        };
        let commands = (0..BATCH).map(add).collect();
        self.apply(commands);
    }

    /// Claims and completes a hundred jobs.
    fn work(&mut self, round: u64) {
        let claim = Claim {
            worker: format!("bench-{}", round % 16).parse().expect("a name"),
            queues: vec![QUEUE.parse().expect("a name")],
            request_id: id(self.load.jobs).parse().expect("an id"),
            max: BATCH,
            ..self.load.claim()
        };
        let complete =
            |lease| Command::Complete(Complete { lease, result: None, follow_ups: vec![] });
        let held = self.apply(vec![Command::Claim(claim)]);
        self.apply(held.into_iter().map(complete).collect());
    }
}

/// What each replica does with an entry.
#[inline(never)]
fn counted_apply(state: &mut State, bytes: &[u8]) -> Vec<LeaseRef> {
    let (applied, _) = state.apply_watched(bincode::deserialize(bytes).expect("it was stored"));
    granted(applied.outcomes[0].result.as_ref().expect("nothing is wrong with the command"))
}

/// Like a ULID: 26 characters, of which the first ten tell the millisecond. That has 30 jobs.
fn id(number: u64) -> String {
    let digit = |position: u64| {
        b"0123456789ABCDEFGHJKMNPQRSTVWXYZ"[((number / 30) >> (5 * position) & 31) as usize]
    };
    let time: String = (0..10).rev().map(|position| char::from(digit(position))).collect();
    format!("{time}{:016X}", xxh3_64(&number.to_le_bytes()))
}

fn id_of(number: u64) -> JobId {
    JobId::parse(&id(number)).expect("an id")
}

fn job_of(number: u64) -> NewJob {
    let mut job = NewJob { queue: QUEUE.parse().expect("a name"), ..NewJob::plain(id_of(number)) };
    job.payload.bytes = vec![b'7'; 128].into();
    job
}

fn add_of(shape: &str, number: u64) -> Command {
    let mut job = job_of(number);
    let own = format!("user-{number:07}");
    match shape {
        "1 tag" => job.tags = [("key".into(), own)].into(),
        "4 tags" => job.tags = (0..4).map(|tag| (format!("key{tag}"), own.clone())).collect(),
        "unique" => {
            job.tags = [(UNIQUE_TAG.into(), own)].into();
            let add = AddWithConditions {
                jobs: vec![job],
                conditions: Vec::new(),
                private_queues: BTreeSet::new(),
            };
            let modes = vec![Some(OnDuplicate::Skip)];
            return Command::AddUnique(Box::new(AddUnique { add, modes }));
        }
        "group" => job.group = own.parse().ok(),
        "dependency" if number > 1 => job.depends_on = vec![id_of(number - 1)],
        "share" => {
            let conditions = vec![Conditions { share: own.parse().ok(), ..Conditions::default() }];
            return Command::AddWithConditions(AddWithConditions {
                jobs: vec![job],
                conditions,
                private_queues: BTreeSet::new(),
            });
        }
        _ => {}
    }
    Command::Add(Add { jobs: vec![job] })
}

fn life(jobs: u64) -> State {
    let mut fed = Fed::new();
    (0..16).for_each(|_| fed.add("plain"));
    for round in 0..jobs / u64::from(BATCH) {
        fed.add("plain");
        fed.work(round);
    }
    fed.state
}

/// The children of a batch. If they are removed, only their rows stay, without results.
fn children(are_removed: bool) -> State {
    let mut fed = Fed::new();
    for round in 0..JOBS / u64::from(BATCH) {
        let offset = u32::try_from(fed.load.jobs).expect("an index");
        let jobs = (1..=BATCH).map(|number| job_of((offset + number).into())).collect();
        fed.load.jobs += u64::from(BATCH);
        fed.apply(vec![Command::AddChildren(Box::new(AddChildren {
            parent: id_of(0),
            owner: SetOwner::Batch(QUEUE.parse().expect("a name")),
            name: "items".parse().expect("a name"),
            total: state::CHILDREN_MAX,
            digest: None,
            offset,
            add: AddWithConditions {
                jobs,
                conditions: Vec::new(),
                private_queues: BTreeSet::new(),
            },
        }))]);
        if are_removed {
            fed.work(round);
            // Jobs and tombstones leave within a few rounds, so that later jobs reuse their memory.
            fed.load.clock += Limits::default().retention_ms / 2;
        }
    }
    fed.state
}

fn filled(shape: &str, jobs: u64) -> State {
    let mut fed = Fed::new();
    (0..jobs / u64::from(BATCH)).for_each(|_| fed.add(shape));
    fed.state
}

fn records(state: &State) -> Vec<Vec<u8>> {
    let image = state.freeze();
    image.records().map(|record| bincode::serialize(&record).expect("it can be stored")).collect()
}

fn weigh(shape: &str) {
    let before = resident_bytes();
    let state = match shape {
        "finished" => life(JOBS),
        "child" | "row" => children(shape == "row"),
        _ => filled(shape, JOBS),
    };
    let (bytes, reckoned) = ((resident_bytes() - before) / JOBS, state.weight() / JOBS);
    let snapshot = records(&state).iter().fold(0, |hash, record| xxh3_64_with_seed(record, hash));
    let chain = state.hash();
    println!(
        "{shape:<11}{bytes:>5} bytes, reckoned {reckoned}; snapshot {snapshot:016x}, chain {chain:032x}"
    );
}

fn restore(jobs: u64) {
    let records = records(&filled("plain", jobs));
    let before = spent();
    let read =
        |bytes: &Vec<u8>| Ok::<_, Infallible>(bincode::deserialize(bytes).expect("a record"));
    let state = State::restore(records.iter().map(read)).expect("it is whole");
    let each = spent().saturating_sub(before).as_nanos() / u128::from(jobs);
    println!("{each} ns a job, revision {}", state.rev().0);
}

fn spent() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("a time")
}

fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").expect("this is Linux");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("a line");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
}
