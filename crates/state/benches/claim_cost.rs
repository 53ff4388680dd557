//! What one claim costs, in instructions, with very many jobs in its way that it must not be granted.
//!
//! `cargo bench --bench claim_cost [-- JOBS [--only OBSTACLE]]` runs itself under Callgrind (Debian package `valgrind`),
//! which counts the instructions of one apply of an entry with one claim, and nothing else: a count is
//! the same on a busy machine and on an idle one. Each row is an obstacle, each column a way to claim;
//! a cell is the mean of a few claims, and its ratio to the same claim with nothing in the way. It
//! fails when a ratio is above [`RATIO_MAX`]. Closed shares are compared with as many open shares instead,
//! whose jobs are less urgent, so that the claim gets the same job of its own share in both cases.
//!
//! Everything that is not a claim is kept out of the count. Entries let time do no steps here, since
//! the jobs that an entry may clear of a purge are no part of a claim: `purge_stall` has those.
//!
//! First it prints the time of an entry with a claim of 1,000 jobs, beside many types in one share and beside many queues with
//! shares. With `-- --large`, it prints only that, and needs no Callgrind.

#![expect(clippy::print_stdout, reason = "a benchmark prints its table")]

mod callgrind;
mod load;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    process::{Command as Process, ExitCode, Stdio},
    time::{Duration, Instant},
};

use load::{Load, granted};
use state::{
    Action, Add, AddWithConditions, ApplyResult, CLAIM_MAX, Claim, Command, Complete, Conditions,
    Delay, Entry, GroupName, JobId, Limits, Need, Needs, NewJob, Operation, Patch, QueueName,
    RequestId, SetQueue, ShareName, State, VERSION, Version, WorkType,
};

const JOBS_DEFAULT: u64 = 1_000_000;
/// A claim looks things up in ordered maps, whose depth grows with the logarithm of what they hold; and
/// nothing else may grow. Its job is one of a million instead of a hundred: six levels of a B-tree and
/// not two, which is 1.16 at the most. A thousand kinds or queues are 1.47: the job's kind is looked up
/// three times and its queue about five, each time beside some twenty others, the head of its lane is
/// moved in two sets of a thousand, and a queue's last job takes the lane with it. (`by_name` compares the
/// names' first bytes as numbers: `memcmp` would be half as much again.) A claim that passed over even a
/// thousand jobs one by one would be far above this.
const RATIO_MAX: f64 = 1.5;
/// Jobs that a claim may be granted, behind whatever is in the way.
const TARGETS: u64 = 100;
/// Claims counted in each way.
const ROUNDS: u64 = 9;
/// Entries after a purge until what it left is freed, by its 4,000 places an entry.
const SWEEPS: u64 = 4_000;
/// The most shares that are closed.
const SHARES_MAX: u64 = 100_000;
/// The argument that says: this is the process that is counted.
const COUNTED: &str = "--counted";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let jobs = arguments.iter().find_map(|text| text.parse().ok());
    if let Some(position) = arguments.iter().position(|text| text == COUNTED) {
        let obstacle = arguments.get(position + 1).map(String::as_str).and_then(Obstacle::named);
        counted(obstacle.expect("one of the obstacles"), jobs.expect("how many jobs"));
        return ExitCode::SUCCESS;
    }
    let only = arguments.iter().position(|text| text == "--only");
    let only = only.and_then(|position| arguments.get(position + 1)).map(String::as_str);
    if only.is_none() {
        time_large_claims();
    }
    if arguments.iter().any(|text| text == "--large") {
        return ExitCode::SUCCESS;
    }
    compare(jobs.unwrap_or(JOBS_DEFAULT), only).unwrap_or_else(|problem| {
        println!("{problem}");
        ExitCode::FAILURE
    })
}

/// What is in the way of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    Nothing,
    OneOtherType,
    ManyOtherTypes,
    ManyOtherQueues,
    Groups,
    PausedQueue,
    FullQueue,
    SpentRate,
    Blocked,
    Delayed,
    Purged,
    Needs,
    Shares,
    /// The jobs belong to at most this many shares, which are paused.
    ClosedShares(u64),
    /// The same jobs, open to claims and less urgent than the targets.
    OpenShares(u64),
}

const OBSTACLES: [(Obstacle, &str); 15] = [
    (Obstacle::Nothing, "nothing"),
    (Obstacle::OneOtherType, "one other type"),
    (Obstacle::ManyOtherTypes, "1,000 other types"),
    (Obstacle::ManyOtherQueues, "1,000 other queues"),
    (Obstacle::Groups, "1,000 groups that hold back"),
    (Obstacle::PausedQueue, "a paused queue"),
    (Obstacle::FullQueue, "a queue at max_leased"),
    (Obstacle::SpentRate, "a queue at its rate"),
    (Obstacle::Blocked, "blocked by a dependency"),
    (Obstacle::Delayed, "delayed"),
    (Obstacle::Purged, "purged and not cleared"),
    (Obstacle::Needs, "64 needs that do not fit"),
    (Obstacle::Shares, "10,000 shares that do not fit"),
    (Obstacle::ClosedShares(1), "a closed share"),
    (Obstacle::ClosedShares(SHARES_MAX), "up to 100,000 closed shares"),
];

/// The states with which closed shares are compared.
const BASES: [(Obstacle, &str); 2] = [
    (Obstacle::OpenShares(1), "an open share"),
    (Obstacle::OpenShares(SHARES_MAX), "up to 100,000 open shares"),
];

/// The ways to claim: by kind, by listed queues, by both, and whatever there is.
const WAYS: [&str; 4] = ["by type", "by queue", "by both", "of all"];

impl Obstacle {
    fn named(name: &str) -> Option<Self> {
        let mut all = OBSTACLES.into_iter().chain(BASES);
        all.find(|obstacle| obstacle.1 == name).map(|obstacle| obstacle.0)
    }

    /// The name of the state with which it is compared. `None`: the state with nothing in the way.
    fn base(self) -> Option<&'static str> {
        let Self::ClosedShares(shares) = self else { return None };
        BASES.into_iter().find(|base| base.0 == Self::OpenShares(shares)).map(|base| base.1)
    }

    /// Whether the targets have a share, too.
    fn is_among_shares(self) -> bool {
        matches!(self, Self::ClosedShares(_) | Self::OpenShares(_))
    }

    /// A job that is in the way: older and more urgent than the targets.
    fn job(self, number: u64, job: NewJob) -> NewJob {
        let job = NewJob { queue: queue("work"), work_type: kind("target"), priority: 90, ..job };
        match self {
            Self::Nothing | Self::Purged | Self::Needs | Self::Shares | Self::ClosedShares(_) => {
                job
            }
            Self::OpenShares(_) => NewJob { priority: 5, ..job },
            Self::OneOtherType => NewJob { work_type: kind("other"), ..job },
            Self::ManyOtherTypes => {
                NewJob { work_type: kind(&format!("other{}", number % 1000)), ..job }
            }
            Self::ManyOtherQueues => NewJob {
                queue: queue(&format!("other{}", number % 1000)),
                work_type: kind("other"),
                ..job
            },
            Self::Groups => {
                // The first of each group waits for an hour, and the others for it.
                let delay = if number < 1000 { Delay::For(3_600_000) } else { Delay::None };
                let group = GroupName::parse(&format!("g{}", number % 1000)).expect("a name");
                NewJob { group: Some(group), delay, ..job }
            }
            Self::PausedQueue | Self::FullQueue | Self::SpentRate => {
                NewJob { queue: queue("held"), ..job }
            }
            Self::Blocked => NewJob { depends_on: vec![dependency()], ..job },
            Self::Delayed => NewJob { delay: Delay::For(3_600_000), ..job },
        }
    }

    /// The conditions of such a job, if they are what is in the way.
    fn conditions(self, number: u64) -> Option<Conditions> {
        let conditions = match self {
            Self::Needs => Conditions { needs: cores(1 + number % 64), ..Conditions::default() },
            Self::Shares => {
                let share = Some(share(number % 10_000));
                Conditions { needs: cores(1), share, ..Conditions::default() }
            }
            Self::ClosedShares(shares) | Self::OpenShares(shares) => {
                Conditions { share: Some(share(number % shares)), ..Conditions::default() }
            }
            _ => return None,
        };
        Some(conditions)
    }

    /// What makes its jobs be in the way, after they were added.
    fn action(self) -> Option<Action> {
        let held = queue("held");
        match self {
            Self::PausedQueue => Some(Action::PauseQueue { queue: held, is_paused: true }),
            Self::FullQueue => Some(Action::SetQueue(SetQueue {
                max_leased: Patch::Set(1),
                ..SetQueue::unchanged(held)
            })),
            Self::SpentRate => Some(Action::SetQueue(SetQueue {
                rate_per_second: Patch::Set(1),
                ..SetQueue::unchanged(held)
            })),
            Self::Purged => Some(Action::PurgeQueue(queue("work"))),
            _ => None,
        }
    }

    /// Whether its queue is held back only once it has granted a job.
    fn needs_a_grant(self) -> bool {
        matches!(self, Self::FullQueue | Self::SpentRate)
    }
}

// ---- large claims

fn time_large_claims() {
    println!("the entry of a claim of {CLAIM_MAX} jobs that names no queue, median of {ROUNDS}");
    time_beside("types in one share", [1_000, 10_000], |name, job| NewJob {
        work_type: kind(name),
        ..job
    });
    time_beside("queues with shares", [500, 5_000], |name, job| NewJob {
        queue: queue(name),
        ..job
    });
}

fn time_beside(what: &str, sizes: [u64; 2], place_job: fn(&str, NewJob) -> NewJob) {
    let medians = sizes.map(|size| {
        let mut times: Vec<_> = (0..ROUNDS).map(|_| time_large_claim(size, place_job)).collect();
        times.sort_unstable();
        times[times.len() / 2]
    });
    for (size, median) in sizes.into_iter().zip(medians) {
        println!(
            "{size:>9}  {what:<28}{median:>10.2?} {:>4.2}x",
            median.div_duration_f64(medians[0])
        );
    }
}

/// Each type or queue has so many jobs that the claim empties none.
#[expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]
fn time_large_claim(size: u64, place_job: fn(&str, NewJob) -> NewJob) -> Duration {
    let (mut state, mut load) = (State::default(), Load::default());
    state.apply(load.entry(vec![Command::SwitchVersion(Version(VERSION))]));
    add_with(&mut state, &mut load, size + u64::from(CLAIM_MAX), |number, job| {
        let job = NewJob { queue: queue("work"), work_type: kind("target"), priority: 50, ..job };
        (
            place_job(&format!("n{}", number % size), job),
            Some(Conditions { share: Some(share(0)), ..Conditions::default() }),
        )
    });
    let claim = Claim { max: CLAIM_MAX, ..load.claim() };
    let entry = load.entry(vec![Command::Claim(claim)]);
    let start = Instant::now();
    let applied = state.apply(entry);
    let time = start.elapsed();
    assert_eq!(
        applied.outcomes[0].result.as_ref().map(|command_reply| granted(command_reply).len()),
        Ok(CLAIM_MAX as usize)
    );
    time
}

// ---- the process that is counted

/// Callgrind counts while this runs.
#[inline(never)]
fn counted_apply(state: &mut State, entry: Entry) -> ApplyResult {
    state.apply(entry)
}

/// Builds the state, asks Callgrind to begin, and claims in each way.
fn counted(obstacle: Obstacle, jobs: u64) {
    let mut load = Load::default();
    let mut state = State::with_limits(Limits { steps_max: 0, ..Limits::default() });
    put_in_the_way(&mut state, &mut load, obstacle, jobs);
    add_targets(&mut state, &mut load, obstacle, TARGETS);
    // The worker is known from here on, whatever is in the way.
    claim_then_complete(&mut state, &mut load, obstacle, 0, State::apply);
    // Not before: to build the state would take ten times as long under Callgrind's eyes.
    control("--instr=on");
    for way in 0..WAYS.len() {
        for _ in 0..ROUNDS {
            claim_then_complete(&mut state, &mut load, obstacle, way, counted_apply);
        }
        control("--dump");
    }
}

/// One claim, applied in this way; then a fresh target in the place of the one that it was granted.
fn claim_then_complete(
    state: &mut State,
    load: &mut Load,
    obstacle: Obstacle,
    way: usize,
    apply: impl Fn(&mut State, Entry) -> ApplyResult,
) {
    let claim = claim_in(way, load.claim());
    let entry = load.entry(vec![Command::Claim(claim)]);
    let applied = apply(state, entry);
    let granted = applied.outcomes[0].result.as_ref().map(granted);
    let lease = granted.expect("a claim").remove(0);
    let complete = Complete { lease, result: None, follow_ups: Vec::new() };
    state.apply(load.entry(vec![Command::Complete(complete)]));
    add_targets(state, load, obstacle, 1);
}

fn put_in_the_way(state: &mut State, load: &mut Load, obstacle: Obstacle, jobs: u64) {
    if obstacle.is_among_shares() {
        state.apply(load.entry(vec![Command::SwitchVersion(Version(VERSION))]));
    }
    add(state, load, 1, |_, job| NewJob { id: dependency(), delay: Delay::For(3_600_000), ..job });
    if obstacle == Obstacle::Nothing {
        return;
    }
    add_with(state, load, jobs, |number, job| {
        (obstacle.job(number, job), obstacle.conditions(number))
    });
    if let Some(action) = obstacle.action() {
        operate(state, load, action);
    }
    if let Obstacle::ClosedShares(shares) = obstacle {
        for share in (0..shares.min(jobs)).map(share) {
            operate(state, load, Action::PauseShare { queue: queue("work"), share, ms: 3_600_000 });
        }
        assert!(!state.would_grant(&load.claim()), "all shares are closed");
    }
    if obstacle.needs_a_grant() {
        let claim = Claim { queues: vec![queue("held")], ..load.claim() };
        let applied = state.apply(load.entry(vec![Command::Claim(claim)]));
        assert!(
            applied.outcomes[0].result.as_ref().is_ok_and(|response| !granted(response).is_empty())
        );
    }
    if obstacle == Obstacle::Purged {
        for _ in 0..=jobs / SWEEPS {
            state.apply(load.entry(Vec::new()));
        }
    }
}

fn operate(state: &mut State, load: &mut Load, action: Action) {
    let request_id = RequestId::parse(&format!("operation-{}", load.clock)).expect("an id");
    let applied = state.apply(load.entry(vec![Command::Operate(Operation { request_id, action })]));
    assert!(applied.outcomes[0].result.is_ok(), "{:?}", applied.outcomes);
}

fn add(state: &mut State, load: &mut Load, jobs: u64, edit: impl Fn(u64, NewJob) -> NewJob) {
    add_with(state, load, jobs, |number, job| (edit(number, job), None));
}

fn add_with(
    state: &mut State,
    load: &mut Load,
    jobs: u64,
    edit: impl Fn(u64, NewJob) -> (NewJob, Option<Conditions>),
) {
    let mut number = 0;
    while number < jobs {
        let batch = number..(number + 1000).min(jobs);
        number = batch.end;
        let (jobs, conditions): (Vec<_>, Vec<_>) =
            batch.map(|number| edit(number, load.job())).unzip();
        let conditions: Vec<Conditions> = conditions.into_iter().flatten().collect();
        let add = if conditions.is_empty() {
            Command::Add(Add { jobs })
        } else {
            Command::AddWithConditions(AddWithConditions {
                jobs,
                conditions,
                private_queues: BTreeSet::new(),
            })
        };
        let applied = state.apply(load.entry(vec![add]));
        assert!(applied.outcomes[0].result.is_ok(), "{:?}", applied.outcomes);
    }
}

fn add_targets(state: &mut State, load: &mut Load, obstacle: Obstacle, jobs: u64) {
    add_with(state, load, jobs, |_, job| {
        let job = NewJob { queue: queue("work"), work_type: kind("target"), priority: 10, ..job };
        let of_share = || Conditions { share: Some(share(SHARES_MAX)), ..Conditions::default() };
        (job, obstacle.is_among_shares().then(of_share))
    });
}

/// A claim in one of [`WAYS`]. Whoever lists queues lists first the one that is held back.
fn claim_in(way: usize, claim: Claim) -> Claim {
    let (work_types, queues) = (vec![kind("target")], vec![queue("held"), queue("work")]);
    match WAYS[way] {
        "by type" => Claim { work_types, ..claim },
        "by queue" => Claim { queues, ..claim },
        "by both" => Claim { work_types, queues, ..claim },
        _ => claim,
    }
}

fn cores(amount: u64) -> Needs {
    [("cores".into(), Need::Amount(amount))].into()
}

fn kind(name: &str) -> WorkType {
    WorkType::parse(name).expect("a name")
}

fn share(number: u64) -> ShareName {
    ShareName::parse(&format!("s{number}")).expect("a name")
}

fn dependency() -> JobId {
    JobId::parse("dependency").expect("an id")
}

/// Has Callgrind do something: look at every instruction from here on, or write down a part.
fn control(order: &str) {
    let this = std::process::id().to_string();
    let mut control = Process::new("callgrind_control");
    let control = control.args([order, &this]).stdout(Stdio::null()).stderr(Stdio::null());
    let mut control = control.spawn().expect("callgrind_control comes with valgrind");
    // Callgrind hears it only while this process runs.
    while control.try_wait().expect("it was started").is_none() {
        std::hint::spin_loop();
    }
}

// ---- the process that runs it and compares

fn compare(jobs: u64, only: Option<&str>) -> Result<ExitCode, String> {
    let sizes: Vec<u64> = [1000, 10_000, 100_000, 1_000_000]
        .into_iter()
        .filter(|size| *size < jobs)
        .chain([jobs])
        .collect();
    let header = WAYS.map(|way| format!("{way:>16}")).concat();
    println!(
        "instructions of one claim, and their ratio to those with nothing in the way, or to the line above"
    );
    println!("{:>9}  {:<28}{header}", "jobs", "in the way");
    let mut with_nothing = None;
    let mut greatest: f64 = 0.0;
    let is_asked_for = |(obstacle, name): &(Obstacle, &str)| {
        *obstacle == Obstacle::Nothing || only.is_none_or(|only| only == *name)
    };
    for (obstacle, name) in OBSTACLES.into_iter().filter(is_asked_for) {
        let sizes = if obstacle == Obstacle::Nothing { &[0][..] } else { &sizes[..] };
        for size in sizes {
            let counts = count(name, *size)?;
            let mut bases = *with_nothing.get_or_insert(counts);
            if let Some(base) = obstacle.base() {
                bases = count(base, *size)?;
                let cells = bases.map(|count| format!("{count:>10}      ")).concat();
                println!("{size:>9}  {base:<28}{}", cells.trim_end());
            }
            let cells = (0..WAYS.len()).map(|way| {
                let ratio = ratio(counts[way], bases[way]);
                greatest = greatest.max(ratio);
                format!("{:>10} {ratio:>4.2}x", counts[way])
            });
            println!("{size:>9}  {name:<28}{}", cells.collect::<String>());
        }
    }
    let holds = greatest <= RATIO_MAX;
    let verdict = if holds { "holds" } else { "DOES NOT HOLD" };
    println!("no ratio above {RATIO_MAX} ({greatest:.2}): {verdict}");
    Ok(if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
fn ratio(count: u64, base: u64) -> f64 {
    count as f64 / base as f64
}

/// The mean count of each way to claim.
fn count(obstacle: &str, jobs: u64) -> Result<[u64; WAYS.len()], String> {
    let arguments = [COUNTED, obstacle, &jobs.to_string()];
    let (directory, _) = callgrind::run(&["--instr-atstart=no"], &arguments)?;
    let parts = parts_in(directory.path())?;
    let totals: [u64; WAYS.len()] = parts.try_into().map_err(|parts| {
        format!("Callgrind wrote other parts than one for each way to claim: {parts:?}")
    })?;
    Ok(totals.map(|total| total / ROUNDS))
}

/// The instructions of each part, in order: its file has a line `part: N` and a line `totals: N`. The
/// one that is written at the end has none.
fn parts_in(directory: &Path) -> Result<Vec<u64>, String> {
    let mut parts = BTreeMap::new();
    let files = fs::read_dir(directory).map_err(|error| format!("no counts: {error}"))?;
    for file in files {
        let path = file.map_err(|error| format!("no counts: {error}"))?.path();
        let text = fs::read_to_string(&path).map_err(|error| format!("no counts: {error}"))?;
        let number = |label: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(label))?;
            line.trim().parse::<u64>().ok()
        };
        if let Some((part, instructions)) = number("part:").zip(number("totals:")) {
            parts.insert(part, instructions);
        }
    }
    Ok(parts.into_values().filter(|instructions| *instructions > 0).collect())
}

fn queue(name: &str) -> QueueName {
    QueueName::parse(name).expect("a name")
}
