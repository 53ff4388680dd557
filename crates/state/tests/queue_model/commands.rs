//! Entries at random: few names, so that they meet; tokens and requests of the past, so that calls
//! repeat; and clocks that jump, stand still and go back.

mod audit;
mod bulk;
mod collisions;
mod conditions;
mod corrections;
mod costs;
mod families;
mod giving_up;
mod operations;
mod path;
mod saves;
mod schedules;
mod share_limits;
mod teams;
mod tokens;
mod unique;
mod workflows;

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use state::{
    Add, ApplyResult, Backoff, BeginTerm, Cancel, Claim, ClaimedJob, ClockMs, Command,
    CommandReply, Complete, Delay, Entry, EvictFinishedJobs, Fail, GroupName, Heartbeat,
    HeartbeatItem, JobId, LeaseRef, Limits, NewJob, OnDependencyFailure, Operation, Payload,
    QueueName, Release, RequestId, Retry, Stamp, Token, Version, WallMs, WorkType, WorkerDown,
    WorkerId,
};

/// What kind of run a seed makes.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "each is chosen independently of the others")]
pub(crate) struct Profile {
    /// Of the rules, to which the first entry switches, or else the entry `teams_from`.
    pub(crate) version: u32,
    pub(crate) limits: Limits,
    /// How many ids there are.
    pub(crate) ids: u32,
    /// The longest jump of the clock, ms.
    pub(crate) jump_ms: u64,
    /// Of ten calls of a holder, how many are releases: long memories of attempts.
    pub(crate) releases: u32,
    /// Whether most jobs meet in one queue, and steps are too few for its purges.
    pub(crate) is_crowded: bool,
    /// Whether a second replica runs along.
    pub(crate) has_twin: bool,
    /// Whether there are commands for access tokens and the audit.
    pub(crate) has_tokens: bool,
    /// How many entries follow version 5 before the switch to a later one.
    pub(crate) teams_from: u32,
    /// Whether there are unique jobs and limits of shares, once the log has version 6.
    pub(crate) has_keys: bool,
    /// Whether queues give up on jobs, once the log has version 6.
    pub(crate) gives_up: bool,
    /// The entry that switches from version 6 to a later one, unless `teams_from` is later.
    pub(crate) marks_from: u32,
    /// Whether most commands come from `collisions`, in runs of version 7 or later.
    pub(crate) collides: bool,
    /// Whether jobs save and wait, once the log has version 7.
    pub(crate) resumes: bool,
    /// Whether there are workflows, once the log has version 8.
    pub(crate) has_workflows: bool,
    /// Whether there are child sets and batches, once the log has version 8.
    pub(crate) has_children: bool,
    /// The entry that switches from version 9 to a later one, or 0 if the log skips version 9.
    pub(crate) path_from: u32,
    /// Whether there are costs, timed pauses of queues and erasures, in runs of version 10 or later.
    pub(crate) has_costs: bool,
}

impl Profile {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let (retention_ms, tombstone_floor_ms) =
            if (seed / 5).is_multiple_of(3) { (4_000, 6_000) } else { (300, 500) };
        let is_forgetful = seed % 7 < 2;
        let limits = Limits {
            retention_ms,
            tombstone_floor_ms,
            tombstones_max: if (seed / 4).is_multiple_of(3) { 4 } else { 1_000 },
            steps_max: [2, 2_000, 4, 2_000][(seed % 4) as usize],
            operation_retention_ms: if is_forgetful || (seed / 3).is_multiple_of(4) {
                1_500
            } else {
                300_000
            },
            operations_max: if is_forgetful { 12 } else { 1_000_000 },
            worker_retention_ms: [500, 3_000, 3_600_000][(seed / 2 % 3) as usize],
            workers_max: [1, 2, 100, 100, 100][(seed / 3 % 5) as usize],
        };
        let is_crowded = limits.steps_max < 2_000;
        let (ids, jump_ms, releases) = match seed % 5 {
            0 => (2, 300, 10),
            1 => (30, 20_000, 2),
            _ if is_crowded => (30, 1_000, 2),
            _ => (16, 2_000, 2),
        };
        let has_twin = seed % 8 == 1;
        let teams_from = if seed % 11 < 4 { 30 } else { 0 };
        Self {
            version: 1,
            limits,
            ids,
            jump_ms,
            releases,
            is_crowded,
            has_twin,
            has_tokens: false,
            teams_from,
            has_keys: seed % 13 < 5,
            gives_up: (4..9).contains(&(seed % 13)),
            marks_from: if seed % 17 < 7 { 80 } else { 0 },
            collides: seed % 13 >= 8,
            resumes: seed % 19 < 7,
            has_workflows: (5..11).contains(&(seed % 19)),
            has_children: seed % 23 < 4,
            path_from: if seed % 29 < 7 { 135 } else { 0 },
            has_costs: seed % 31 < 8,
        }
    }
}

pub(crate) struct Generator {
    rng: StdRng,
    profile: Profile,
    /// How many entries were made.
    entries: u32,
    clock: u64,
    wall: u64,
    /// The content last added under an id.
    contents: BTreeMap<u32, NewJob>,
    holdings: Vec<LeaseRef>,
    claims: Vec<Claim>,
    operations: Vec<Operation>,
    /// The session that command workers are mostly in.
    session: u64,
    /// The last leader's.
    term: u64,
    /// How many jobs may have been added.
    numbers: u32,
    /// What came with the fourth version.
    many: Vec<Operation>,
    /// By schedule: the last times that it was to wait for.
    times: BTreeMap<u32, [u64; 2]>,
    /// The operations on access tokens and the audit.
    on_tokens: Vec<Operation>,
    /// The jobs that were made with the tag `unique`.
    keyed: Vec<unique::Keyed>,
    recent: collisions::Recent,
    waits: Vec<state::Wait>,
    families: families::Families,
    costs: costs::Costs,
}

impl Generator {
    pub(crate) fn new(seed: u64, profile: Profile) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            profile,
            entries: 0,
            clock: 1_000,
            wall: 1_000_000,
            contents: BTreeMap::new(),
            holdings: Vec::new(),
            claims: Vec::new(),
            operations: Vec::new(),
            session: 5,
            term: 0,
            numbers: 0,
            many: Vec::new(),
            times: BTreeMap::new(),
            on_tokens: Vec::new(),
            keyed: Vec::new(),
            recent: collisions::Recent::default(),
            waits: Vec::new(),
            families: families::Families::default(),
            costs: costs::Costs::default(),
        }
    }

    pub(crate) fn entry(&mut self) -> Entry {
        let jump = match self.below(10) {
            0 => u64::from(self.below(u32::try_from(self.profile.jump_ms).unwrap())),
            1..=5 => u64::from(self.below(80)),
            _ => 0,
        };
        self.clock += jump;
        self.wall = (self.wall + jump + u64::from(self.below(20))).saturating_sub(10);
        let back = if self.below(20) == 0 { u64::from(self.below(500)) } else { 0 };
        let stamp = Stamp { clock: ClockMs(self.clock - back.min(900)), wall: WallMs(self.wall) };
        let most = if self.collides() || self.has_children() { 2 } else { 20 };
        let commands = (0..self.below(most + 1)).map(|_| self.command());
        let mut commands: Vec<Command> = commands.collect();
        if self.profile.version > 1 {
            self.add_new_ones(&mut commands);
        }
        if self.profile.version > 2 {
            self.add_conditions(&mut commands);
        }
        if self.profile.version > 3 {
            self.add_changes(&mut commands);
            self.add_schedules(&mut commands);
        }
        if self.profile.version > 4 && self.profile.releases < 10 && self.one_in(6) {
            let jobs = [0, 1, 3, 600][self.below(4) as usize];
            let with_results = !self.one_in(3);
            commands.push(Command::EvictFinishedJobs(EvictFinishedJobs {
                max_jobs: jobs,
                with_results,
            }));
        }
        if self.profile.has_tokens {
            self.add_tokens(&mut commands);
        }
        if self.has_teams() && self.profile.has_keys {
            self.add_unique(&mut commands);
            self.add_share_limits(&mut commands);
        }
        if self.has_teams() && self.profile.gives_up {
            self.add_giving_up(&mut commands);
        }
        if self.has_teams() && self.profile.version >= 7 {
            self.add_collisions(&mut commands);
        }
        if self.has_marks() && self.profile.resumes {
            self.add_saves(&mut commands);
        }
        if self.has_teams() {
            self.add_teams(&mut commands);
        }
        if self.has_marks() && self.profile.version >= 8 {
            self.add_second_thoughts(&mut commands);
            commands.extend(self.announcement(&commands));
            if self.profile.has_workflows {
                self.add_workflows(&mut commands);
            }
            if self.has_children() {
                self.add_families(&mut commands);
            }
            if self.profile.version >= 10 {
                self.add_path(&mut commands);
            }
            if self.has_costs() {
                self.add_costs(&mut commands);
            }
        }
        self.entries += 1;
        Entry { stamp, commands }
    }

    /// What came with the second version of the rules. The histories of earlier ones stay as they are.
    fn add_new_ones(&mut self, commands: &mut Vec<Command>) {
        if self.term == 0 {
            self.term = 1;
            commands.insert(0, Command::SwitchVersion(Version(self.profile.version.min(5))));
        } else if self.one_in(12) {
            self.term += u64::from(!self.one_in(5));
            let lost_ms = [0, 900, 2_500, -700][self.below(4) as usize];
            commands.insert(0, Command::BeginTerm(BeginTerm { term: self.term, lost_ms }));
        }
        if self.one_in(3) {
            let operation = self.operation_on_letters();
            commands.push(Command::Operate(operation));
        }
    }

    /// In every fifth entry, a worker that claims also announces itself.
    fn announcement(&self, commands: &[Command]) -> Option<Command> {
        let worker = commands.iter().find_map(|command| match command {
            Command::Claim(claim) if self.entries.is_multiple_of(5) => Some(claim.worker.clone()),
            _ => None,
        })?;
        let (concurrency, is_stopped) = ((self.entries % 3).try_into().ok(), self.entries % 2 == 1);
        Some(Command::Announce(state::Announcement { worker, concurrency, is_stopped }))
    }

    fn has_costs(&self) -> bool {
        self.profile.version >= 10 && self.profile.has_costs
    }

    /// The seed of what is looked at.
    pub(crate) fn look(&mut self) -> u64 {
        self.rng.random()
    }

    /// Whether the state is frozen and restored after the entry: often enough that two come close together,
    /// seldom enough that much happens between them.
    pub(crate) fn restores(&mut self) -> bool {
        self.one_in(37)
    }

    /// Tokens come from replies.
    pub(crate) fn learn(&mut self, applied: &ApplyResult) {
        for outcome in &applied.outcomes {
            let Ok(CommandReply::Claimed(claimed)) = &outcome.result else { continue };
            for claimed in claimed {
                if let ClaimedJob::Granted(grant) = claimed {
                    self.holdings.push(LeaseRef { job: grant.job.clone(), token: grant.token });
                    self.recent.record(grant);
                    self.families.record(grant);
                }
            }
        }
        if self.has_costs() {
            self.costs.learn(applied);
        }
        let old = self.holdings.len().saturating_sub(100);
        self.holdings.drain(..old);
    }

    pub(super) fn below(&mut self, bound: u32) -> u32 {
        self.rng.random_range(0..bound.max(1))
    }

    pub(super) fn one_in(&mut self, of: u32) -> bool {
        self.below(of) == 0
    }

    fn command(&mut self) -> Command {
        match self.below(26) {
            24.. if self.profile.is_crowded || self.one_in(8) => {
                Command::WorkerDown(self.worker_down())
            }
            20..=23 => Command::Operate(self.operation()),
            0..=5 => {
                let most = if self.profile.is_crowded { 7 } else { 3 };
                Command::Add(Add { jobs: self.jobs(most) })
            }
            6..=9 => Command::Claim(self.claim()),
            10 => Command::Start(self.lease_ref()),
            11 => Command::Heartbeat(self.heartbeat()),
            12 | 13 if self.profile.releases < 10 || self.one_in(10) => {
                Command::Cancel(Cancel { job: self.id() })
            }
            _ => self.settle(),
        }
    }

    fn settle(&mut self) -> Command {
        let lease = self.lease_ref();
        if self.below(10) < self.profile.releases {
            let delay_ms = if self.one_in(4) { 50 } else { 0 };
            return Command::Release(Release { lease, delay_ms });
        }
        if self.one_in(2) {
            let follow_ups = if self.one_in(3) { self.jobs(2) } else { Vec::new() };
            let result = self.one_in(2).then(|| Bytes::from_static(b"[1]"));
            return Command::Complete(Complete { lease, result, follow_ups });
        }
        let retry = match self.below(6) {
            0 => Retry::Never,
            1 => Retry::After(0),
            2 => Retry::After(70),
            _ => Retry::Backoff,
        };
        let error = self.one_in(2).then(|| format!("error {}", self.below(3)).into());
        Command::Fail(Fail { lease, error, retry })
    }

    pub(super) fn id_numbered(number: u32) -> JobId {
        JobId::parse(&format!("job-{number}")).unwrap()
    }

    /// Often one that was leased lately.
    pub(super) fn id(&mut self) -> JobId {
        if !self.holdings.is_empty() && self.one_in(2) {
            return self.lease_ref().job;
        }
        Self::id_numbered(self.rng.random_range(0..self.profile.ids))
    }

    pub(super) fn queue(&mut self) -> QueueName {
        let name = if self.profile.is_crowded && !self.one_in(3) {
            "a"
        } else {
            ["a", "b", "c"][self.rng.random_range(0..3)]
        };
        QueueName::parse(name).unwrap()
    }

    fn work_type(&mut self) -> WorkType {
        WorkType::parse(["x", "y"][self.rng.random_range(0..2)]).unwrap()
    }

    fn jobs(&mut self, most: u32) -> Vec<NewJob> {
        let one = self.one_in(2);
        let number = if one { 1 } else { self.below(most + 1) };
        let mut jobs: Vec<NewJob> = (0..number).map(|_| self.job()).collect();
        if jobs.len() > 1 && self.one_in(8) {
            jobs[0].depends_on = vec![jobs[1].id.clone()];
            if self.one_in(2) {
                jobs[1].depends_on = vec![jobs[0].id.clone()];
            } else if !self.one_in(4) {
                let group = Some(self.group());
                jobs[..2].iter_mut().for_each(|job| job.group.clone_from(&group));
            }
        }
        jobs
    }

    /// Mostly ids that were added once.
    fn dependencies(&mut self) -> Vec<JobId> {
        let known: Vec<u32> = self.contents.keys().copied().collect();
        let ids = 0..=self.below(3);
        ids.map(|_| {
            if known.is_empty() || self.one_in(20) {
                return self.id();
            }
            Self::id_numbered(known[self.rng.random_range(0..known.len())])
        })
        .collect()
    }

    fn group(&mut self) -> GroupName {
        GroupName::parse(["g", "h", "i"][self.rng.random_range(0..3)]).unwrap()
    }

    /// Mostly what was added under that id before.
    fn job(&mut self) -> NewJob {
        let number = self.below(self.profile.ids);
        if let Some(known) = self.contents.get(&number)
            && self.rng.random_bool(0.95)
        {
            return known.clone();
        }
        let job = self.new_job(number);
        // Else whatever comes under that id would be refused for as long as it is known.
        if !self.contents.contains_key(&number) || self.one_in(10) {
            self.contents.insert(number, job.clone());
        }
        job
    }

    /// From version 5 on, some payloads are so long that the state doesn't keep them.
    fn payload_len(&self, digits: u32) -> usize {
        let is_long = self.profile.version >= 5 && digits > 20;
        if is_long { 230 + digits as usize } else { digits as usize }
    }

    fn new_job(&mut self, number: u32) -> NewJob {
        let delay = match self.below(8) {
            0 => Delay::For(u64::from(self.below(200))),
            1 => Delay::Until(WallMs((self.wall + u64::from(self.below(400))) - 100)),
            _ => Delay::None,
        };
        let digits = self.below(30);
        let bytes = Bytes::from("0".repeat(self.payload_len(digits)));
        let has_tag = self.has_teams() && self.one_in(4);
        let schedule = has_tag.then(|| ("schedule".to_owned(), format!("s{}", self.below(4))));
        NewJob {
            id: Self::id_numbered(number),
            queue: self.queue(),
            work_type: self.work_type(),
            payload: Payload { bytes: bytes.into(), content_type: "application/json".into() },
            priority: if self.one_in(100) {
                101
            } else {
                [0, 50, 50, 51, 100][self.rng.random_range(0..5)]
            },
            delay,
            lease_ms: match self.below(100) {
                0 => Some(99),
                1..=45 => Some(100 + u64::from(self.below(300))),
                _ => None,
            },
            max_attempts: match self.below(100) {
                0 => Some(0),
                _ if self.profile.releases == 10 => Some(1000),
                1..=40 => Some(1 + self.below(3)),
                41..=60 => Some(1000),
                _ => None,
            },
            backoff: if self.one_in(2) {
                Backoff {
                    initial_ms: 20,
                    factor_thousandths: 1500,
                    max_ms: 60,
                    jitter_thousandths: 500,
                }
            } else {
                Backoff::default()
            },
            expires_in_ms: self.one_in(6).then(|| u64::from(self.below(300))),
            depends_on: if self.one_in(6) { self.dependencies() } else { Vec::new() },
            on_dependency_failure: if self.one_in(3) {
                OnDependencyFailure::Run
            } else {
                OnDependencyFailure::Fail
            },
            group: self.one_in(if self.profile.is_crowded { 2 } else { 3 }).then(|| self.group()),
            tags: self
                .one_in(4)
                .then(|| ("tag".to_owned(), "value".to_owned()))
                .into_iter()
                .chain(schedule)
                .collect(),
        }
    }

    pub(super) fn worker(&mut self) -> WorkerId {
        let name = WorkerId::parse(["w1", "w2", "w3"][self.rng.random_range(0..3)]).unwrap();
        if self.has_teams() { self.namesake(&name) } else { name }
    }

    /// Mostly new; else one of the last, as it was or altered.
    fn claim(&mut self) -> Claim {
        if !self.claims.is_empty() && self.one_in(if self.profile.is_crowded { 2 } else { 3 }) {
            let recent = u32::try_from(self.claims.len().min(6)).unwrap();
            let index = self.claims.len() - 1 - self.below(recent) as usize;
            let mut claim = self.claims[index].clone();
            if self.one_in(6) {
                claim.max += 1;
            }
            if self.has_teams() && self.one_in(4) {
                claim.worker = self.namesake(&claim.worker);
            }
            return claim;
        }
        let number = self.claims.len();
        let claim = Claim {
            worker: self.worker(),
            session: (!self.one_in(4)).then(|| self.session()),
            queues: if self.one_in(2) {
                Vec::new()
            } else {
                (0..=self.below(3)).map(|_| self.queue()).collect()
            },
            work_types: if self.one_in(2) {
                Vec::new()
            } else {
                (0..=self.below(2)).map(|_| self.work_type()).collect()
            },
            max: [0, 1, 1, 2, 5, 2_000][self.rng.random_range(0..6)],
            lease_ms: match self.below(6) {
                0 => Some(1),
                1..=3 => Some(100 + u64::from(self.below(500))),
                _ => None,
            },
            request_id: RequestId::parse(&format!("request-{number}")).unwrap(),
            labels: self.one_in(3).then(|| ("zone".into(), "a".into())).into_iter().collect(),
        };
        self.claims.push(claim.clone());
        claim
    }

    /// Mostly the one that most are in; else one before, or one after.
    fn session(&mut self) -> u64 {
        match self.below(20) {
            0 => self.session + 1,
            1..=3 => self.session - 1,
            _ => self.session,
        }
    }

    /// Mostly the last one that claimed. Command workers do not come back under a session that is down.
    fn worker_down(&mut self) -> WorkerDown {
        let claimed =
            self.claims.iter().rev().find_map(|claim| claim.session.zip(Some(&claim.worker)));
        let down = match claimed.map(|(session, worker)| (worker.clone(), session)) {
            Some((worker, session)) if !self.one_in(4) => WorkerDown { worker, session },
            _ => WorkerDown { worker: self.worker(), session: self.session() },
        };
        self.session += u64::from(!self.one_in(4));
        down
    }

    /// Mostly one of the last grants; else a token or a job that does not belong.
    fn lease_ref(&mut self) -> LeaseRef {
        if self.holdings.is_empty() || self.one_in(30) {
            return LeaseRef { job: self.id(), token: Token(u64::from(self.below(50))) };
        }
        let reach = if self.one_in(3) { 100 } else { 6 };
        let recent = u32::try_from(self.holdings.len().min(reach)).unwrap();
        let index = self.holdings.len() - 1 - self.below(recent) as usize;
        let mut lease = self.holdings[index].clone();
        if self.one_in(40) {
            lease.job = self.id();
        }
        lease
    }

    fn heartbeat(&mut self) -> Heartbeat {
        let worker = self.one_in(2).then(|| self.worker());
        let beats = 0..=self.below(3);
        let items = beats.map(|_| HeartbeatItem {
            lease: self.lease_ref(),
            lease_ms: match self.below(4) {
                0 => Some(1),
                1 => Some(u64::from(self.below(1_000))),
                _ => None,
            },
            progress: self.one_in(3).then(|| Bytes::from_static(b"{\"done\":1}")),
        });
        Heartbeat { worker, items: items.collect() }
    }
}

/// The progress with which a worker says that this attempt's result is stored as text.
pub(crate) fn text_note(attempt: u32) -> Bytes {
    format!(r#"{{"quorate.result":{{"attempt":{attempt},"change":""}}}}"#).into()
}
