//! Compares the estimated memory with the allocator's count, and the estimated snapshot size with its records, for everything
//! that clients can make grow.

mod children;
mod rates;
mod workflows;

use std::{collections::BTreeSet, convert::Infallible, fmt::Debug, str::FromStr};

use bytes::Bytes;

use crate::*;

/// How many things of its kind each shape has.
const MANY: usize = 2_000;

/// A state that gets its entries as a replica does: decoded from bytes.
struct Replica {
    state: State,
    stamp: Stamp,
    requests: usize,
}

impl Replica {
    fn new() -> Self {
        let stamp = Stamp { clock: ClockMs(1_000), wall: WallMs(1_000_000) };
        let mut fed = Self { state: State::default(), stamp, requests: 0 };
        fed.run([Command::SwitchVersion(Version(VERSION))]);
        fed
    }

    fn run(&mut self, commands: impl IntoIterator<Item = Command>) -> Vec<CommandReply> {
        self.stamp.clock.0 += 1;
        let entry = Entry { stamp: self.stamp, commands: commands.into_iter().collect() };
        let entry = bincode::deserialize(&bincode::serialize(&entry).unwrap()).unwrap();
        self.state
            .apply(entry)
            .outcomes
            .into_iter()
            .map(|outcome| outcome.result.unwrap())
            .collect()
    }

    fn pass(&mut self, ms: u64) {
        self.stamp.clock.0 += ms;
        self.run([]);
        while self.state.deadlines().is_behind {
            self.run([]);
        }
    }

    fn act(&mut self, count: usize, action: impl Fn(usize) -> Action) {
        let first = self.requests;
        self.requests += count;
        self.run((0..count).map(|n| {
            Command::Operate(Operation { request_id: named(first + n, 26), action: action(n) })
        }));
    }

    fn add(&mut self, edit: impl Fn(usize, &mut NewJob, &mut Conditions)) -> &mut Self {
        self.add_from(0, MANY, edit)
    }

    fn add_from(
        &mut self,
        first: usize,
        count: usize,
        edit: impl Fn(usize, &mut NewJob, &mut Conditions),
    ) -> &mut Self {
        self.run((first..first + count).map(|n| {
            let (mut job, mut conditions) = (NewJob::plain(named(n, 26)), Conditions::default());
            edit(n, &mut job, &mut conditions);
            let (jobs, conditions) = (vec![job], vec![conditions]);
            Command::AddWithConditions(AddWithConditions {
                jobs,
                conditions,
                private_queues: BTreeSet::new(),
            })
        }));
        self
    }

    fn plain(&mut self) -> &mut Self {
        self.add(|_, _, _| ())
    }

    /// Claims all ready jobs, `max` with each claim.
    fn claim(&mut self, max: u32, edit: impl Fn(usize, &mut ClaimWithCapacity)) -> Vec<LeaseRef> {
        let first = self.requests;
        self.requests += MANY;
        let claims = (0..MANY / max as usize).map(|n| {
            let claim = Claim {
                worker: named(0, 12),
                session: None,
                queues: Vec::new(),
                work_types: Vec::new(),
                max,
                lease_ms: None,
                request_id: named(first + n, 26),
                labels: [].into(),
            };
            let mut with = ClaimWithCapacity {
                claim,
                capacity: [("cpu".into(), Resource::Amount(1 << 40))].into(),
            };
            edit(n, &mut with);
            Command::ClaimWithCapacity(Box::new(with))
        });
        let claimed = self.run(claims).into_iter().flat_map(|reply| match reply {
            CommandReply::Claimed(claimed) => claimed,
            other => panic!("{other:?}"),
        });
        let held = claimed.map(|claimed| match claimed {
            ClaimedJob::Granted(grant) => LeaseRef { job: grant.job, token: grant.token },
            ClaimedJob::Lost { .. } => panic!("the claim is new"),
        });
        held.collect()
    }

    fn settle(&mut self, max: u32, command: impl Fn(usize, LeaseRef) -> Command) -> &mut Self {
        let held = self.claim(max, |_, _| ());
        self.run(held.into_iter().enumerate().map(|(n, lease)| command(n, lease)));
        self
    }

    fn complete(&mut self, result_bytes: usize, then: usize) -> &mut Self {
        self.settle(1, |n, lease| {
            let result = (result_bytes > 0).then(|| json(result_bytes));
            let follow_ups =
                (0..then).map(|k| NewJob::plain(named(MANY + n * then + k, 26))).collect();
            Command::Complete(Complete { lease, result, follow_ups })
        })
    }

    fn fail(&mut self, error_bytes: usize, retry: Retry) -> &mut Self {
        let error = Some("e".repeat(error_bytes).into());
        self.settle(1, |_, lease| Command::Fail(Fail { lease, error: error.clone(), retry }))
    }

    fn run_short(&mut self) -> &mut Self {
        self.run([Command::SetShortage(true)]);
        self
    }

    /// Gives a queue a maximum age, a dead-letter queue, or both.
    fn give_up(&mut self, queue: &str, max_age_ms: Patch<u64>, to: Option<&str>) -> &mut Self {
        let dead_letters_to = to.map_or(Patch::Keep, |to| Patch::Set(to.parse().unwrap()));
        let retries = SetRetryPolicy { max_age_ms, dead_letters_to, ..Default::default() };
        let configure =
            ConfigureQueue { retries, ..SetQueue::unchanged(queue.parse().unwrap()).into() };
        self.act(1, |_| Action::ConfigureQueue(Box::new(configure.clone())));
        self
    }

    /// Releases all ready jobs as after a `Retry-After`.
    fn pause_and_release(&mut self) -> &mut Self {
        let held = self.claim(100, |_, _| ());
        self.run(held.into_iter().flat_map(|lease| {
            let pause = Command::PauseShare(PauseShare { lease: lease.clone(), ms: 100 });
            [pause, Command::Release(Release { lease, delay_ms: 100 })]
        }));
        self
    }

    fn release(&mut self, reason_bytes: usize) -> &mut Self {
        self.settle(1, |_, lease| {
            let reason = Some("r".repeat(reason_bytes).into());
            ReleaseWithDetails { reason, ..ReleaseWithDetails::undelivered(lease, 0) }.command()
        })
    }

    fn evict_finished(&mut self) {
        self.pass(2_000);
        let eviction = EvictFinishedJobs { max_jobs: 600, with_results: false };
        while self.run([Command::EvictFinishedJobs(eviction)]) != [CommandReply::Evicted(0)] {}
    }
}

/// A name of this length that differs for each number.
fn named<Name: FromStr<Err: Debug>>(number: usize, len: usize) -> Name {
    format!("{number:0len$}").parse().unwrap()
}

fn json(len: usize) -> Bytes {
    vec![b'7'; len].into()
}

fn pairs(number: usize, count: usize, len: usize) -> std::collections::BTreeMap<String, String> {
    (0..count).map(|key| (named(key, len.min(64)), named(number, len))).collect()
}

fn needs(number: usize) -> Needs {
    [("cpu".into(), Need::Amount(1 + number as u64))].into()
}

fn depend(fed: &mut Replica, count: usize, id_len: usize) {
    fed.add_from(0, count, |n, job, _| job.id = named(n, id_len));
    let depends_on: Vec<JobId> = (0..count).map(|n| named(n, id_len)).collect();
    fed.add_from(count, 200, |_, job, _| job.depends_on.clone_from(&depends_on));
}

fn own_key(number: usize, job: &mut NewJob, len: usize) {
    job.tags = [(UNIQUE_TAG.into(), named(number, len))].into();
}

/// Moves jobs from this many queues to a dead-letter queue, and leaves only their tombstones.
fn bury_dead_letters(fed: &mut Replica, queues: usize) {
    for queue in 0..queues {
        fed.give_up(&named::<String>(queue, 128), Patch::Keep, Some("dead"));
    }
    fed.add(|n, job, _| job.queue = named(n % queues, 128)).fail(0, Retry::Never);
    fed.act(1, |_| Action::PurgeQueue("dead".parse().unwrap()));
    fed.evict_finished();
}

fn schedule(number: usize, job: NewJob) -> Action {
    Action::SetSchedule(Box::new(SetSchedule {
        schedule: named(number, 20),
        recurrence: Recurrence::Cron {
            expression: "*/5 * * * *".into(),
            time_zone: "Europe/Berlin".into(),
        },
        job,
        conditions: Conditions::default(),
        missed: MissedRunPolicy::All(3),
        overlap: OverlapPolicy::Add,
        is_paused: None,
        next: Some(WallMs(u64::MAX / 2)),
    }))
}

const SHARE_LIMITS: SetShareLimits = SetShareLimits {
    max_leased: Patch::Set(1),
    rate: Patch::Set(1),
    period_ms: Patch::Set(60_000),
};

fn limit_shares(queue: QueueName) -> Action {
    let placement = SetPlacement { is_private: None, reserve_after_ms: Patch::Keep };
    let set = SetQueue::unchanged(queue);
    Action::ConfigureQueue(Box::new(ConfigureQueue {
        placement,
        shares: SHARE_LIMITS,
        ..set.into()
    }))
}

fn token(number: usize, queues: usize) -> Action {
    let mut secret = [0; 32];
    secret[..size_of::<usize>()].copy_from_slice(&number.to_le_bytes());
    let queues = (0..queues).map(|queue| named(queue, 30)).collect();
    let permission = Permission { scopes: [Scope::Work].into(), queues, ..Permission::default() };
    let (name, secret) = (named(number, 20), SecretHash(secret));
    Action::CreateToken(Box::new(CreateToken { name, permission, secret, expires_in_ms: None }))
}

fn audit_record() -> AuditRecord {
    AuditRecord {
        at: WallMs(1),
        node: "n1".into(),
        caller: Some("operator".into()),
        from: "192.0.2.1:5000".into(),
        forwarded_for: Some("192.0.2.2".into()),
        call: "POST /queues/mail/purge".into(),
        details: Some("{}".into()),
        status: Some(200),
        code: Some("none".into()),
        rev: Some(Rev(1)),
        left_out: 0,
    }
}

/// How long the state remembers operations, ms.
const FORGOTTEN_MS: u64 = 300_000;

type Workload = (&'static str, fn(&mut Replica));

const WAITING: &[Workload] = &[
    ("plain", |fed| _ = fed.plain()),
    ("short payloads", |fed| _ = fed.add(|_, job, _| job.payload.bytes = json(255).into())),
    ("stored payloads", |fed| _ = fed.add(|_, job, _| job.payload.bytes = json(2000).into())),
    ("long ids", |fed| _ = fed.add(|n, job, _| job.id = named(n, 128))),
    ("delays and expiries", |fed| {
        fed.add(|_, job, _| (job.delay, job.expires_in_ms) = (Delay::For(9999), Some(99_999)));
    }),
    ("a tag", |fed| _ = fed.add(|n, job, _| job.tags = pairs(n, 1, 8))),
    ("long tags", |fed| _ = fed.add(|n, job, _| job.tags = pairs(n, 16, 256))),
    ("tags of schedules", |fed| {
        fed.add(|n, job, _| job.tags = [("schedule".into(), named(n, 256))].into());
    }),
    ("own keys", |fed| {
        _ = fed.add(|n, job, _| job.tags = [(UNIQUE_TAG.into(), named(n, 12))].into());
    }),
    ("merged adds", |fed| {
        fed.run((0..MANY).map(|n| {
            let job = NewJob {
                tags: [(UNIQUE_TAG.into(), "k".into())].into(),
                ..NewJob::plain(named(n, 26))
            };
            let add = AddWithConditions {
                jobs: vec![job],
                conditions: Vec::new(),
                private_queues: BTreeSet::new(),
            };
            Command::AddUnique(Box::new(AddUnique { add, modes: vec![Some(OnDuplicate::Skip)] }))
        }));
    }),
    ("own groups", |fed| _ = fed.add(|n, job, _| job.group = Some(named(n, 12)))),
    ("groups of two", |fed| _ = fed.add(|n, job, _| job.group = Some(named(n / 2, 12)))),
    ("one group", |fed| _ = fed.add(|_, job, _| job.group = Some(named(0, 128)))),
    ("own shares", |fed| _ = fed.add(|n, _, with| with.share = Some(named(n, 12)))),
    ("one share", |fed| _ = fed.add(|_, _, with| with.share = Some(named(0, 12)))),
    ("own queues with a share", |fed| {
        fed.add_from(0, 1000, |n, job, with| {
            (job.queue, with.share) = (named(n, 12), Some(named(0, 12)));
        });
    }),
    ("shares by types", |fed| {
        fed.add(|n, job, with| {
            (job.work_type, with.share) = (named(n % 40, 8), Some(named(n / 40, 8)));
        });
    }),
    ("shares with needs", |fed| {
        fed.add(|n, _, with| (with.share, with.needs) = (Some(named(n, 12)), needs(0)));
    }),
    ("equal needs", |fed| _ = fed.add(|_, _, with| with.needs = needs(0))),
    ("own needs", |fed| _ = fed.add_from(0, 1000, |n, _, with| with.needs = needs(n))),
    ("long needs", |fed| {
        fed.add_from(0, 500, |n, _, with| {
            let kinds = pairs(n, 16, 256).into_iter();
            with.needs = kinds.map(|(name, kind)| (name.into(), Need::Kind(kind.into()))).collect();
        });
    }),
    ("queues with needs", |fed| {
        fed.add(|n, job, with| (job.queue, with.needs) = (named(n, 12), needs(n)));
    }),
    ("a chain", |fed| {
        fed.add(|n, job, _| job.depends_on.extend(n.checked_sub(1).map(|n| named(n, 26))));
    }),
    ("100 dependencies", |fed| depend(fed, 100, 26)),
    ("long dependencies", |fed| depend(fed, 100, 128)),
    ("own types", |fed| _ = fed.add(|n, job, _| job.work_type = named(n, 64))),
    ("own backoffs", |fed| _ = fed.add(|n, job, _| job.backoff.initial_ms = n as u64)),
    ("backoffs that a snapshot repeats", |fed| {
        fed.add_from(0, 25_000, |n, job, _| job.backoff.initial_ms = n as u64 % 10_001);
    }),
    ("own queues", |fed| _ = fed.add(|n, job, _| job.queue = named(n, 12))),
    ("100 queues in turns", |fed| {
        fed.add_from(0, 10_000, |n, job, _| job.queue = named(n % 100, 12));
    }),
    ("queues by types", |fed| {
        fed.add(|n, job, _| (job.queue, job.work_type) = (named(n % 40, 8), named(n / 40, 8)));
    }),
    ("changes", |fed| {
        fed.plain();
        for priority in 0..8 {
            let change = JobChange { priority: Some(priority), ..JobChange::default() };
            fed.act(MANY, |n| {
                let (change, by) = (change.clone(), Some("b".repeat(128).into()));
                Action::ChangeJob(Box::new(ChangeJob { job: named(n, 26), change, by }))
            });
        }
        fed.pass(FORGOTTEN_MS);
    }),
];

const WORKED_ON: &[Workload] = &[
    ("claimed in batches", |fed| _ = fed.plain().claim(100, |_, _| ())),
    ("claimed by own workers", |fed| {
        fed.add(|_, _, with| with.needs = needs(0));
        fed.claim(1, |n, with| (with.claim.worker, with.claim.session) = (named(n, 128), Some(1)));
    }),
    ("shares at their limits", |fed| {
        fed.add(|n, _, with| with.share = Some(named(n, 12)));
        fed.act(1, |_| limit_shares(NAME_DEFAULT.parse().unwrap()));
        fed.claim(100, |_, _| ());
    }),
    ("a label", |fed| {
        let labelled = |n, with: &mut ClaimWithCapacity| {
            (with.claim.worker, with.claim.labels) = (named(n, 12), pairs(n, 1, 8));
        };
        fed.plain().claim(1, labelled);
    }),
    ("long labels", |fed| {
        let labelled = |n, with: &mut ClaimWithCapacity| {
            (with.claim.worker, with.claim.labels) = (named(n, 12), pairs(n, 16, 256));
        };
        fed.plain().claim(1, labelled);
    }),
    ("progress", |fed| {
        fed.plain().settle(1, |_, lease| {
            let items = vec![HeartbeatItem { lease, lease_ms: None, progress: Some(json(3000)) }];
            Command::Heartbeat(Heartbeat { worker: None, items })
        });
    }),
    ("completed", |fed| _ = fed.plain().complete(0, 0)),
    ("short results", |fed| _ = fed.plain().complete(10, 0)),
    ("long results", |fed| _ = fed.plain().complete(4000, 0)),
    ("one job in then", |fed| _ = fed.plain().complete(0, 1)),
    ("repeats in then", |fed| {
        fed.add_from(0, 100, |_, _, _| ()).settle(1, |_, lease| {
            let follow_ups = (0..100).map(|n| NewJob::plain(named(n, 26))).collect();
            Command::Complete(Complete { lease, result: None, follow_ups })
        });
    }),
    ("errors", |fed| _ = (0..3).fold(fed.plain(), |fed, _| fed.fail(1000, Retry::After(0)))),
    ("dead letters", |fed| fed.plain().fail(20, Retry::Never).pass(3_600_000)),
    ("tombstones", |fed| fed.plain().complete(0, 0).evict_finished()),
    ("long tombstones", |fed| {
        fed.add(|n, job, _| job.id = named(n, 128)).complete(0, 0).evict_finished();
    }),
    ("short results that stay", |fed| fed.plain().complete(10, 0).evict_finished()),
    ("long results that stay", |fed| fed.plain().complete(4000, 1).evict_finished()),
    ("remembered retries", |fed| {
        fed.plain();
        for _ in 0..10 {
            fed.act(1, |_| Action::PurgeQueue(NAME_DEFAULT.parse().unwrap()));
            fed.pass(0);
            let queue: QueueName = NAME_DEFAULT.parse().unwrap();
            let retry = RetryJobs { queue, state: JobState::Cancelled, limit: 1000 };
            fed.act(2, |_| Action::RetryJobs(retry.clone()));
        }
    }),
];

const DAY_MS: u64 = 86_400_000;

const MARKED_AND_SHORTENED: &[Workload] = &[
    ("shortened attempts", |fed| _ = fed.plain().run_short().fail(1000, Retry::After(0))),
    ("shortened histories", |fed| {
        fed.plain().fail(1000, Retry::After(0)).run_short().fail(1000, Retry::After(DAY_MS));
    }),
    ("reasons of releases", |fed| _ = fed.plain().release(256)),
    ("ages", |fed| _ = fed.give_up(NAME_DEFAULT, Patch::Set(DAY_MS), None).plain()),
    ("moved dead letters", |fed| {
        fed.give_up(NAME_DEFAULT, Patch::Keep, Some("dead")).plain().fail(20, Retry::Never);
    }),
    ("own marks", |fed| {
        fed.give_up(&named::<String>(0, 128), Patch::Keep, Some("dead"));
        fed.give_up("dead", Patch::Set(DAY_MS), None);
        fed.add(|n, job, _| (job.queue, job.backoff.initial_ms) = (named(0, 128), n as u64));
        fed.run_short().fail(64, Retry::Never);
    }),
    ("tombstones of dead letters", |fed| bury_dead_letters(fed, 1)),
    ("tombstones of dead letters from 100 queues", |fed| bury_dead_letters(fed, 100)),
    ("protected delays", |fed| _ = fed.add(|n, job, _| own_key(n, job, 12)).pause_and_release()),
    ("lost dependencies", |fed| {
        fed.add_from(0, 100, |_, job, _| job.expires_in_ms = Some(100));
        fed.add_from(100, 200, |_, job, _| {
            job.depends_on = (0..100).map(|n| named(n, 26)).collect();
        });
        fed.pass(100);
    }),
    ("periods of shares without jobs", |fed| {
        fed.act(1, |_| limit_shares(NAME_DEFAULT.parse().unwrap()));
        fed.add(|n, _, with| with.share = Some(named(n, 12))).complete(0, 0).evict_finished();
    }),
];

const LONG_KEYS: &[Workload] = &[
    ("own keys", |fed| _ = fed.add_from(0, 200, |n, job, _| own_key(n, job, KEY_BYTES_MAX))),
    ("own groups", |fed| {
        _ = fed.add_from(0, 200, |n, job, _| job.group = Some(named(n, KEY_BYTES_MAX)));
    }),
    ("one group", |fed| {
        _ = fed.add_from(0, 200, |_, job, _| job.group = Some(named(0, KEY_BYTES_MAX)));
    }),
    ("own shares", |fed| {
        _ = fed.add_from(0, 200, |n, _, with| with.share = Some(named(n, KEY_BYTES_MAX)));
    }),
    ("one share", |fed| {
        _ = fed.add_from(0, 200, |_, _, with| with.share = Some(named(0, KEY_BYTES_MAX)));
    }),
    ("shares at their limits", |fed| {
        fed.act(1, |_| limit_shares(NAME_DEFAULT.parse().unwrap()));
        fed.add_from(0, 400, |n, _, with| with.share = Some(named(n / 2, KEY_BYTES_MAX)));
        fed.claim(100, |_, _| ());
    }),
    ("paused shares", |fed| {
        fed.act(1, |_| limit_shares(named(0, 12)));
        fed.act(200, |n| Action::PauseShare {
            queue: named(0, 12),
            share: named(n, KEY_BYTES_MAX),
            ms: DAY_MS,
        });
    }),
];

/// Gives this many jobs this many calls each.
fn resume(fed: &mut Replica, jobs: usize, calls: usize, call: fn(usize, LeaseRef) -> Command) {
    let held = fed.add_from(0, jobs, |_, _, _| ()).claim(100, |_, _| ());
    fed.run(held.iter().flat_map(|lease| (0..calls).map(|n| call(n, lease.clone()))));
}

fn save(lease: LeaseRef, target: SaveTarget, len: usize) -> Command {
    Command::Save(Box::new(Save { lease, target, value: "7".repeat(len).into() }))
}

fn short_step(number: usize, lease: LeaseRef) -> Command {
    save(lease, SaveTarget::Step(named(number, 4)), 1)
}

fn signal(number: usize, lease: LeaseRef) -> Command {
    Command::Signal(Box::new(Signal {
        job: lease.job,
        name: named(number, 12),
        value: "true".into(),
    }))
}

fn sleep(number: usize, lease: LeaseRef, timeout_ms: u64) -> Command {
    Command::Wait(Box::new(Wait {
        lease,
        name: named(number, 12),
        timeout_ms,
        keeps_lease: false,
        is_sleep: true,
    }))
}

const SAVED_VALUES: &[Workload] = &[
    ("a step", |fed| resume(fed, MANY, 1, short_step)),
    ("20 steps", |fed| resume(fed, 200, 20, short_step)),
    ("1,000 steps", |fed| resume(fed, 5, 1000, short_step)),
    ("long steps", |fed| {
        resume(fed, 100, 10, |n, lease| save(lease, SaveTarget::Step(named(n, 256)), 1000));
    }),
    ("checkpoints", |fed| {
        resume(fed, MANY, 3, |n, lease| save(lease, SaveTarget::Checkpoint(n as u64 + 1), 30));
    }),
    ("a sleep", |fed| resume(fed, MANY, 1, |n, lease| sleep(n, lease, DAY_MS))),
    ("timeouts", |fed| resume(fed, 50, 100, |n, lease| sleep(n, lease, 0))),
    ("signals", |fed| resume(fed, 50, 100, signal)),
    ("signals of completed jobs", |fed| {
        resume(fed, 20, 100, signal);
        fed.pass(LEASE_MS_DEFAULT);
        fed.complete(0, 0).pass(0);
    }),
    ("forgotten steps", |fed| {
        resume(fed, 200, 20, short_step);
        fed.run((0..200).map(|n| Command::Cancel(Cancel { job: named(n, 26) })));
        fed.act(200, |n| Action::RetryFrom {
            job: named(n, 26),
            from: Some(named(1, 4)),
            dependencies: Dependencies::Await,
        });
    }),
];

/// The ways in which an attempt ends without success.
const FAILURES: &[Workload] = &[
    ("errors", |fed| _ = fed.fail(1000, Retry::After(0))),
    ("backoffs", |fed| fed.fail(1000, Retry::After(100)).pass(100)),
    ("releases", |fed| _ = fed.release(256)),
    ("lost leases with progress", |fed| {
        fed.settle(100, |_, lease| {
            let items = vec![HeartbeatItem { lease, lease_ms: None, progress: Some(json(300)) }];
            Command::Heartbeat(Heartbeat { worker: None, items })
        });
        fed.pass(LEASE_MS_DEFAULT);
    }),
];

const WITHOUT_JOBS: &[Workload] = &[
    ("operations", |fed| fed.act(MANY, |_| Action::CloseCluster { is_closed: false })),
    ("empty queues", |fed| {
        fed.act(MANY, |n| Action::SetQueue(SetQueue::unchanged(named(n, 12))));
        fed.pass(FORGOTTEN_MS);
    }),
    ("queues with settings", |fed| {
        let placement = SetPlacement { is_private: Some(true), reserve_after_ms: Patch::Set(1) };
        fed.act(MANY, |n| {
            let (max_jobs, max_leased) = (Patch::Set(1), Patch::Set(1));
            let set = SetQueue::unchanged(named(n, 128));
            let set = SetQueue { is_paused: Some(true), max_jobs, max_leased, ..set };
            Action::ConfigureQueue(Box::new(ConfigureQueue {
                placement,
                shares: SHARE_LIMITS,
                retries: SetRetryPolicy {
                    dead_letters_to: Patch::Set(named(MANY, 128)),
                    ..Default::default()
                },
                notes: [("key".to_owned(), Some("text".to_owned()))].into(),
                ..set.into()
            }))
        });
        fed.pass(FORGOTTEN_MS);
    }),
    ("paused shares", |fed| {
        fed.act(1, |_| limit_shares(named(0, 12)));
        fed.act(MANY, |n| Action::PauseShare {
            queue: named(0, 12),
            share: named(n, 12),
            ms: 1 << 30,
        });
        fed.pass(FORGOTTEN_MS);
    }),
    ("drained workers", |fed| {
        fed.act(MANY, |n| Action::DrainWorker { worker: named(n, 12), is_draining: true });
        fed.pass(FORGOTTEN_MS);
    }),
    ("schedules", |fed| {
        fed.act(MANY, |n| schedule(n, NewJob::plain(named(n, 20))));
        fed.pass(FORGOTTEN_MS);
    }),
    ("long schedules", |fed| {
        fed.act(200, |n| {
            let mut job = NewJob { tags: pairs(n, 15, 256), ..NewJob::plain(named(n, 20)) };
            job.payload.bytes = json(10_000).into();
            schedule(n, job)
        });
    }),
    ("tokens", |fed| {
        fed.act(300, |n| token(n, 1));
        fed.pass(FORGOTTEN_MS);
    }),
    ("tokens of many queues", |fed| fed.act(100, |n| token(n, 100))),
    ("audit", |fed| fed.act(1, |_| Action::Audit(vec![audit_record(); MANY]))),
];

/// Builds a state, and returns it with the bytes that it keeps allocated.
fn allocated(build: impl FnOnce() -> State) -> (State, u64) {
    let mut state = None;
    let counted = allocation_counter::measure(|| state = Some(build()));
    (state.unwrap(), counted.bytes_current.try_into().unwrap())
}

fn built(build: fn(&mut Replica)) -> (State, u64) {
    allocated(|| {
        let mut fed = Replica::new();
        build(&mut fed);
        fed.state
    })
}

fn records_of(state: &State) -> Vec<Vec<u8>> {
    state.freeze().records().map(|record| bincode::serialize(&record).unwrap()).collect()
}

fn restored(records: &[Vec<u8>]) -> (State, u64) {
    let read =
        records.iter().map(|bytes| Ok::<_, Infallible>(bincode::deserialize(bytes).unwrap()));
    allocated(|| State::restore(read).unwrap())
}

/// Checks each shape as it was built, and as a restart reads it from a snapshot.
fn check(shapes: &[Workload]) {
    let mut report = Vec::new();
    let mut is_right = true;
    for (name, build) in shapes {
        let (state, built) = built(*build);
        let records = records_of(&state);
        let (restored, restarted) = restored(&records);
        let (weight, bound) = (state.weight(), state.snapshot_bytes());
        assert_eq!((restored.weight(), restored.snapshot_bytes()), (weight, bound), "{name}");

        let memory = built.max(restarted);
        let written: u64 = records.iter().map(|record| 4 + record.len() as u64).sum();
        // The bound assumes that each queue has all settings and a rate window, and that each paused share has a period.
        let pauses = state
            .share_times
            .values()
            .filter(|share_times| share_times.usage.is_none() && share_times.rate_usage.is_empty())
            .count();
        let settings = (186 * state.queues().len() + 20 * pauses) as u64;
        let fits = memory * 10 <= weight * 13
            && weight * 10 <= memory * 15
            && written <= bound
            && bound.saturating_sub(settings) * 10 <= written * 15;
        is_right &= fits;
        report.push(format!(
            "{} {name}: memory {} % of the weight, {} % after a restart; snapshot {} % of its bound",
            if fits { "ok   " } else { "WRONG" },
            built * 100 / weight,
            restarted * 100 / weight,
            written * 100 / bound,
        ));
    }
    assert!(is_right, "{}", report.join("\n"));
}

#[test]
#[ignore = "slow"]
fn the_sizes_of_waiting_jobs_are_known() {
    check(WAITING);
}

#[test]
#[ignore = "slow"]
fn the_sizes_of_what_workers_leave_are_known() {
    check(WORKED_ON);
}

#[test]
#[ignore = "slow"]
fn the_sizes_of_everything_but_jobs_are_known() {
    check(WITHOUT_JOBS);
}

#[test]
#[ignore = "slow"]
fn the_sizes_of_marks_holds_and_shortened_attempts_are_known() {
    check(MARKED_AND_SHORTENED);
}

#[test]
fn the_sizes_of_the_longest_keys_are_known() {
    check(LONG_KEYS);
}

#[test]
#[ignore = "slow"]
fn the_sizes_of_saved_values_are_known() {
    check(SAVED_VALUES);
}

/// The memory and the snapshot size that admission counts.
fn admitted(state: &State) -> (u64, u64) {
    (
        state.weight() + state.reserved_weight(),
        state.snapshot_bytes() + state.reserved_snapshot_bytes(),
    )
}

#[test]
#[ignore = "slow"]
fn failures_take_no_space_in_a_shortage() {
    for (name, fail) in FAILURES {
        let mut fed = Replica::new();
        // The first job gives the worker its record.
        fed.add_from(0, 1, |_, _, _| ()).complete(0, 0);
        fed.add_from(1, 100, |_, job, _| job.max_attempts = Some(1000)).run_short();
        let before = admitted(&fed.state);
        for round in 0..=ATTEMPTS_KEPT {
            fail(&mut fed);
            let after = admitted(&fed.state);
            assert_eq!(fed.state.reserved_weight(), 0, "{name}: every job has had an attempt");
            assert!(
                after.0 <= before.0 && after.1 <= before.1,
                "{name}, round {round}: {before:?} to {after:?}"
            );
        }
    }
}

// Admission doesn't reserve a dead letter's deadline. A job has at most one.
#[test]
fn only_deadlines_exceed_the_reserve_in_a_shortage() {
    let fail: fn(&mut Replica) = |fed| _ = fed.fail(1000, Retry::Never);
    let cases: [(Workload, _); 3] = [
        (("moves", |fed| _ = fed.plain()), fail),
        (
            ("moves to a maximum age", |fed| {
                _ = fed.give_up("dead", Patch::Set(DAY_MS), None).plain();
            }),
            fail,
        ),
        (("protected delays", |fed| _ = fed.add(|n, job, _| own_key(n, job, 12))), |fed| {
            fed.pause_and_release().pass(100);
        }),
    ];
    let growth = cases.map(|((name, build), fail)| {
        let mut fed = Replica::new();
        build(fed.give_up(NAME_DEFAULT, Patch::Keep, Some("dead")));
        let before = admitted(&fed.run_short().state);
        fail(&mut fed);
        let after = (fed.state.weight(), fed.state.snapshot_bytes());
        let per_job = |after: u64, before| after.saturating_sub(before) / MANY as u64;
        (name, per_job(after.0, before.0), per_job(after.1, before.1))
    });
    let most = [super::size(0, 0), super::EXTRAS, super::size(0, 0)];
    for ((name, memory, snapshot), most) in growth.into_iter().zip(most) {
        assert!(
            memory <= most.memory as u64 && snapshot <= most.snapshot as u64,
            "{name}: {memory} and {snapshot} bytes per job"
        );
    }
}

// A snapshot has each name as often as it is used, and the running state has it once.
#[test]
fn a_restart_shares_names_as_the_running_state_does() {
    let shapes: [fn(&mut Replica); 2] = [
        |fed| depend(fed, 100, 128),
        |fed| _ = fed.plain().claim(100, |_, with| with.claim.worker = named(0, 128)),
    ];
    for build in shapes {
        let (state, running) = built(build);
        let (_, restarted) = restored(&records_of(&state));
        assert!(restarted * 100 <= running * 105, "{restarted} bytes instead of {running}");
    }
}

#[test]
fn a_claim_is_charged_only_for_the_lanes_of_its_own_queues() {
    use crate::state::tests::{Fixture, job_in};
    let mut fixture = Fixture::new();
    fixture.run(Command::SwitchVersion(Version::SEVENTH)).unwrap();
    let jobs = (0..50).map(|n| job_in(&format!("j{n}"), "wide", &format!("t{n}"), 0)).collect();
    let conditions =
        vec![Conditions { share: Some("s".parse().unwrap()), ..Conditions::default() }; 50];
    let private_queues = ["wide".parse().unwrap()].into();
    fixture
        .run(Command::AddWithConditions(AddWithConditions { jobs, conditions, private_queues }))
        .unwrap();
    for (queue, lanes) in [("wide", 50), ("other", 0), ("", 1)] {
        let claim = Claim { queues: queue.parse().into_iter().collect(), ..fixture.fresh_claim() };
        assert_eq!(fixture.state.lanes_of_claim(&claim), lanes, "{queue}");
    }
}
