//! The bytes of a snapshot, and what the rules make of a long history, held against those of the versions that they name.

use std::{collections::BTreeSet, sync::Arc};

use bincode::Options;
use bytes::Bytes;
use state::{
    Action, Add, AddToExistingQueue, AddUnique, AddWithConditions, AuditRecord, Cancel, Capacity,
    ChangeJob, Claim, ClaimWithCapacity, ClockMs, Command, Complete, Conditions, ConfigureQueue,
    CreateToken, Delay, Entry, Fail, GroupName, Heartbeat, HeartbeatItem, JobChange, JobId,
    LeaseRef, Limits, MissedRunPolicy, Need, NewJob, OnDuplicate, Operation, OverlapPolicy, Patch,
    PauseShare, Permission, QueueName, QueuePattern, QueueRestriction, Record, Recurrence,
    RequestId, Resource, Retry, Rev, ScheduleName, Scope, SecretHash, SetPlacement, SetQueue,
    SetRetryPolicy, SetSchedule, SetShareLimits, ShareName, Stamp, State, Token, TokenName,
    UNIQUE_TAG, Version, WallMs, WorkType, WorkerDown, WorkerId,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::commands::{Generator, Profile};

fn id(text: &str) -> JobId {
    JobId::parse(text).unwrap()
}

fn job(name: &str) -> NewJob {
    NewJob {
        queue: QueueName::parse("queue").unwrap(),
        work_type: WorkType::parse("type").unwrap(),
        tags: [("tag".to_owned(), "value".to_owned())].into(),
        ..NewJob::plain(id(name))
    }
}

fn claim(number: u32) -> Command {
    Command::Claim(Claim {
        worker: WorkerId::parse("worker").unwrap(),
        session: Some(7),
        queues: Vec::new(),
        work_types: Vec::new(),
        max: 1,
        lease_ms: None,
        request_id: RequestId::parse(&format!("request-{number}")).unwrap(),
        labels: std::collections::BTreeMap::default(),
    })
}

fn operate(number: u32, action: Action) -> Command {
    let request_id = RequestId::parse(&format!("operation-{number}")).unwrap();
    Command::Operate(Operation { request_id, action })
}

/// A state with a job in every phase, one behind every optional field, a tombstone, a queue with every
/// setting, one with a purge that is not cleared, a worker with a live session and one whose session is
/// down, and operations.
fn full_state() -> State {
    let limits = Limits { retention_ms: 100, steps_max: 2, ..Limits::default() };
    let mut state = State::with_limits(limits);
    let mut apply = |clock: u64, commands: Vec<Command>| {
        let stamp = Stamp { clock: ClockMs(clock), wall: WallMs(1_000_000 + clock) };
        let applied = state.apply(Entry { stamp, commands });
        for outcome in applied.outcomes {
            outcome.result.expect("every command of the history is in order");
        }
    };
    let add = |jobs| Command::Add(Add { jobs });
    let lease_ref = |name: &str, token| LeaseRef { job: id(name), token: Token(token) };
    apply(1, vec![add(vec![job("buried")]), Command::Cancel(Cancel { job: id("buried") })]);
    apply(200, vec![add(vec![job("failed")]), claim(1)]); // revisions 3 and 4
    let failed = lease_ref("failed", 4);
    apply(
        201,
        vec![Command::Fail(Fail { lease: failed, error: Some("no".into()), retry: Retry::Never })],
    );
    apply(202, vec![add(vec![job("completed")]), claim(2)]); // 6 and 7
    let follow_ups =
        vec![NewJob { group: Some(GroupName::parse("group").unwrap()), ..job("running") }];
    let (completed, result) = (lease_ref("completed", 7), Some(Bytes::from_static(b"[1]")));
    apply(
        203,
        vec![Command::Complete(Complete { lease: completed, result, follow_ups }), claim(3)],
    ); // 10
    let progress = Some(Bytes::from_static(b"0.5"));
    let items = vec![HeartbeatItem { lease: lease_ref("running", 10), lease_ms: None, progress }];
    apply(204, vec![Command::Heartbeat(Heartbeat { worker: None, items })]);
    let more = vec![
        NewJob { delay: Delay::For(1_000), ..job("delayed") },
        NewJob { delay: Delay::Until(WallMs(2_000_000)), ..job("timed") },
        NewJob { depends_on: vec![id("delayed")], ..job("blocked") },
        NewJob { expires_in_ms: Some(5_000), ..job("pending") },
    ];
    apply(205, vec![add(more)]);
    let limited = QueueName::parse("limited").unwrap();
    let settings = SetQueue {
        queue: limited.clone(),
        is_paused: Some(false),
        max_jobs: Patch::Set(10),
        max_bytes: Patch::Set(1_000),
        default_lease_ms: Patch::Set(5_000),
        max_attempts: Patch::Set(4),
        max_leased: Patch::Set(3),
        rate_per_second: Patch::Set(2),
    };
    let held = NewJob { queue: limited.clone(), priority: 100, ..job("held") };
    let drain =
        Action::DrainWorker { worker: WorkerId::parse("drained").unwrap(), is_draining: true };
    apply(
        206,
        vec![
            operate(1, Action::SetQueue(settings)),
            add(vec![held]),
            claim(4),
            operate(2, Action::PauseQueue { queue: limited, is_paused: true }),
            operate(3, drain),
            Command::WorkerDown(WorkerDown {
                worker: WorkerId::parse("down").unwrap(),
                session: 9,
            }),
        ],
    );
    let purged = QueueName::parse("purged").unwrap();
    let in_purged = |name| NewJob { queue: purged.clone(), ..job(name) };
    apply(207, vec![add(["one", "two", "three", "four"].map(in_purged).into())]);
    // Two are cleared at once, the third is put back, and the fourth waits.
    let purge = operate(4, Action::PurgeQueue(purged));
    apply(208, vec![purge, operate(5, Action::RetryJob(id("three")))]);
    assert!(state.deadlines().is_behind);
    state
}

fn options() -> impl Options {
    bincode::DefaultOptions::new().with_fixint_encoding()
}

/// What to do when a snapshot has other bytes.
const FORMAT: &str = "\
the snapshot of the same state has other bytes: earlier builds cannot read it, and this one cannot read theirs.
Stored structs get no field and no variant moves: add a variant at the end (crates/state/DESIGN.md), with a new
SNAPSHOT_VERSION. If the format is as it was, the rules keep something else of this history";

#[test]
fn bytes_of_a_snapshot_are_those_of_its_version() {
    let state = full_state();
    let records: Vec<Record> = state.freeze().records().collect();
    let encoded: Vec<Vec<u8>> =
        records.iter().map(|record| options().serialize(record).unwrap()).collect();
    let all = encoded.concat();
    assert_eq!((all.len(), xxh3_64(&all)), (3108, 309_450_062_180_788_660), "{FORMAT}");

    let decoded = encoded.iter().map(|bytes| options().deserialize::<Record>(bytes));
    assert_eq!(State::restore(decoded).unwrap(), state);
}

/// A job with every condition, one that waits for some of its dependencies, a private queue, and a worker that is kept free.
#[test]
fn bytes_of_conditions_are_those_of_version_4() {
    let private_queues: BTreeSet<QueueName> = [QueueName::parse("private").unwrap()].into();
    let needs = [("cores".into(), Need::Amount(2)), ("zone".into(), Need::Kind("a".into()))];
    let held = Conditions { needs: needs.into(), run_max_ms: Some(500), ..Conditions::default() };
    let shared = Conditions { share: ShareName::parse("s").ok(), ..Conditions::default() };
    let some = Conditions { depends_min: Some(1), ..Conditions::default() };
    let waiting = NewJob { depends_on: vec![id("one"), id("two")], ..job("waiting") };
    let jobs = vec![
        job("one"),
        NewJob { queue: private_queues.first().unwrap().clone(), ..job("two") },
        waiting,
    ];
    let conditions = vec![held, shared, some];
    let capacity: Capacity = [
        ("cores".into(), Resource::Amount(2)),
        ("zone".into(), Resource::Kinds(["a".into()].into())),
    ]
    .into();
    let claim_with = |number| {
        let Command::Claim(claim) = claim(number) else { panic!("it is a claim") };
        Command::ClaimWithCapacity(Box::new(ClaimWithCapacity {
            claim,
            capacity: capacity.clone(),
        }))
    };
    let placement = SetPlacement { is_private: None, reserve_after_ms: Patch::Set(0) };
    let set = SetQueue::unchanged(job("one").queue);
    let command = operate(1, Action::PlaceQueue { set, placement });
    let needs = [("cores".into(), Need::Amount(1))].into();
    let great = Conditions { needs, ..Conditions::default() };
    let others = AddWithConditions {
        jobs: vec![job("great"), job("small")],
        conditions: vec![great, Conditions::default()],
        private_queues: BTreeSet::new(),
    };
    let add = Command::AddWithConditions(AddWithConditions { jobs, conditions, private_queues });
    let mut state = State::default();
    let stamp = Stamp { clock: ClockMs(1), wall: WallMs(1_000_000) };
    let commands = vec![
        Command::SwitchVersion(Version(4)),
        command,
        add,
        claim_with(1),
        Command::AddWithConditions(others),
        claim_with(2),
    ];
    for outcome in state.apply(Entry { stamp, commands }).outcomes {
        outcome.result.expect("every command of the history is in order");
    }
    let records: Vec<Record> = state.freeze().records().collect();
    let encoded: Vec<Vec<u8>> =
        records.iter().map(|record| options().serialize(record).unwrap()).collect();
    let all = encoded.concat();
    assert_eq!((all.len(), xxh3_64(&all)), (1611, 2_504_374_856_104_936_931), "{FORMAT}");
    let decoded = encoded.iter().map(|bytes| options().deserialize::<Record>(bytes));
    assert_eq!(State::restore(decoded).unwrap(), state);
}

/// A job that was changed, and a schedule.
#[test]
fn bytes_of_what_version_4_keeps_are_those_of_its_version() {
    let change = JobChange {
        queue: QueueName::parse("other").ok(),
        priority: Some(7),
        delay: Some(Delay::For(9)),
        tags: [("tag".to_owned(), None)].into(),
        payload: None,
    };
    let changed = ChangeJob { job: id("one"), change, by: Some("ann".into()) };
    let schedule = SetSchedule {
        schedule: ScheduleName::parse("nightly").unwrap(),
        recurrence: Recurrence::Cron {
            expression: "0 3 * * *".into(),
            time_zone: "Europe/Berlin".into(),
        },
        job: job("template"),
        conditions: Conditions { run_max_ms: Some(500), ..Conditions::default() },
        missed: MissedRunPolicy::All(3),
        overlap: OverlapPolicy::Skip,
        is_paused: Some(false),
        next: Some(WallMs(2_000_000)),
    };
    let mut state = State::default();
    let stamp = Stamp { clock: ClockMs(1), wall: WallMs(1_000_000) };
    let commands = vec![
        Command::SwitchVersion(Version(4)),
        Command::Add(Add { jobs: vec![job("one")] }),
        operate(1, Action::ChangeJob(Box::new(changed))),
        operate(2, Action::SetSchedule(Box::new(schedule))),
    ];
    for outcome in state.apply(Entry { stamp, commands }).outcomes {
        outcome.result.expect("every command of the history is in order");
    }
    let records: Vec<Record> = state.freeze().records().collect();
    let encoded: Vec<Vec<u8>> =
        records.iter().map(|record| options().serialize(record).unwrap()).collect();
    let all = encoded.concat();
    assert_eq!((all.len(), xxh3_64(&all)), (936, 10_796_949_580_797_683_616), "{FORMAT}");
    let decoded = encoded.iter().map(|bytes| options().deserialize::<Record>(bytes));
    assert_eq!(State::restore(decoded).unwrap(), state);
}

/// Two access tokens, in a cluster that is closed to calls without one. A third one's end changes the gossip's key.
#[test]
fn bytes_of_access_tokens_are_those_of_version_5() {
    let create = |name: &str, secret, expires_in_ms| {
        let permission = Permission {
            scopes: [Scope::Add, Scope::Claim].into(),
            queues: [QueuePattern::parse("mail*").unwrap()].into(),
            requests_per_second: Some(100),
            bytes_per_second: Some(1 << 20),
        };
        let (name, secret) = (TokenName::parse(name).unwrap(), SecretHash([secret; 32]));
        let create = CreateToken { name, permission, secret, expires_in_ms };
        Action::CreateToken(Box::new(create))
    };
    let mut state = State::default();
    let stamp = Stamp { clock: ClockMs(1), wall: WallMs(1_000_000) };
    let mut revoked = create("revoked", 3, None);
    if let Action::CreateToken(create) = &mut revoked {
        create.permission.queues.clear();
    }
    let commands = vec![
        Command::SwitchVersion(Version(5)),
        operate(1, create("lasting", 1, None)),
        operate(2, create("passing", 2, Some(500))),
        operate(3, Action::CloseCluster { is_closed: true }),
        operate(4, Action::RecordTokenUse { secret: SecretHash([1; 32]), is_exposed: true }),
        operate(5, revoked),
        operate(6, Action::RevokeToken(TokenName::parse("revoked").unwrap())),
    ];
    for outcome in state.apply(Entry { stamp, commands }).outcomes {
        outcome.result.expect("every command of the history is in order");
    }
    let records: Vec<Record> = state.freeze().records().collect();
    let encoded: Vec<Vec<u8>> =
        records.iter().map(|record| options().serialize(record).unwrap()).collect();
    let all = encoded.concat();
    assert_eq!((all.len(), xxh3_64(&all)), (784, 2_179_104_986_641_134_202), "{FORMAT}");
    let decoded = encoded.iter().map(|bytes| options().deserialize::<Record>(bytes));
    assert_eq!(State::restore(decoded).unwrap(), state);
}

/// Two calls in the audit, one of them refused.
#[test]
fn bytes_of_the_audit_are_those_of_version_5() {
    let record = |status, details: Option<&str>| AuditRecord {
        at: WallMs(1_000_000),
        node: "n1".into(),
        caller: Some("ops".into()),
        from: "10.0.0.1".into(),
        forwarded_for: None,
        call: "POST /queues/mail/purge".into(),
        details: details.map(Into::into),
        status,
        code: None,
        rev: Some(Rev(7)),
        left_out: 3,
    };
    let mut state = State::default();
    let stamp = Stamp { clock: ClockMs(1), wall: WallMs(1_000_000) };
    let audit = Action::Audit(vec![record(Some(403), None), record(Some(200), Some("{}"))]);
    let commands = vec![Command::SwitchVersion(Version(5)), operate(1, audit)];
    for outcome in state.apply(Entry { stamp, commands }).outcomes {
        outcome.result.expect("every command of the history is in order");
    }
    let records: Vec<Record> = state.freeze().records().collect();
    let encoded: Vec<Vec<u8>> =
        records.iter().map(|record| options().serialize(record).unwrap()).collect();
    let all = encoded.concat();
    assert_eq!((all.len(), xxh3_64(&all)), (509, 3_607_118_791_090_710_774), "{FORMAT}");
    let decoded = encoded.iter().map(|bytes| options().deserialize::<Record>(bytes));
    assert_eq!(State::restore(decoded).unwrap(), state);
}

/// A tombstone with its queue, and a local job that a worker with a token for some queues holds.
#[test]
fn bytes_of_local_jobs_are_those_of_version_6() {
    let restriction = QueueRestriction(Arc::new(
        ["mail", "queue*"].map(|text| QueuePattern::parse(text).unwrap()).into(),
    ));
    let Command::Claim(plain) = claim(1) else { panic!("it is a claim") };
    let local = NewJob { group: GroupName::parse("group").ok(), ..job("local") };
    let first = vec![
        Command::SwitchVersion(Version(6)),
        Command::Add(Add { jobs: vec![job("buried")] }),
        restriction.limit(Command::Cancel(Cancel { job: id("buried") })),
    ];
    let second = vec![
        restriction.limit(Command::Add(Add { jobs: vec![local] })),
        Command::Claim(Claim { worker: restriction.worker(&plain.worker), ..plain }),
    ];
    let mut state = State::with_limits(Limits { retention_ms: 100, ..Limits::default() });
    for (clock, commands) in [(1, first), (200, second)] {
        let stamp = Stamp { clock: ClockMs(clock), wall: WallMs(1_000_000 + clock) };
        for outcome in state.apply(Entry { stamp, commands }).outcomes {
            outcome.result.expect("every command of the history is in order");
        }
    }
    let records: Vec<Record> = state.freeze().records().collect();
    assert!(records.iter().any(|record| matches!(record, Record::LocalAttributes(_))));
    assert!(records.iter().any(|record| matches!(record, Record::TombstoneOf { .. })));
    let encoded: Vec<Vec<u8>> =
        records.iter().map(|record| options().serialize(record).unwrap()).collect();
    let all = encoded.concat();
    let decoded = encoded.iter().map(|bytes| options().deserialize::<Record>(bytes));
    assert_eq!(State::restore(decoded).unwrap(), state);
    assert_eq!((all.len(), xxh3_64(&all)), (728, 8_634_697_263_986_679_969), "{FORMAT}");
}

/// A job that a merged add has delayed, an add with a key, a queue with all settings of this version, and a share with a period
/// and a pause.
#[test]
fn bytes_of_merged_adds_and_share_limits_are_those_of_version_6() {
    let configure = ConfigureQueue {
        shares: SetShareLimits {
            max_leased: Patch::Set(3),
            rate: Patch::Set(100),
            period_ms: Patch::Set(60_000),
        },
        retries: SetRetryPolicy {
            max_age_ms: Patch::Set(5_000),
            dead_letters_to: Patch::Set(QueueName::parse("dead").unwrap()),
            dead_letters_after: Patch::Set(2),
        },
        notes: [("key".to_owned(), Some("text".to_owned()))].into(),
        ..SetQueue::unchanged(job("one").queue).into()
    };
    let keyed = |name| NewJob { tags: [(UNIQUE_TAG.into(), "key".into())].into(), ..job(name) };
    let add = AddWithConditions {
        jobs: vec![job("held"), keyed("first"), NewJob { delay: Delay::For(9), ..keyed("merged") }],
        conditions: vec![Conditions { share: ShareName::parse("s").ok(), ..Conditions::default() }],
        private_queues: BTreeSet::new(),
    };
    let modes = vec![None, Some(OnDuplicate::Skip), Some(OnDuplicate::Replace)];
    let lease = LeaseRef { job: id("held"), token: Token(6) };
    let commands = vec![
        Command::SwitchVersion(Version(6)),
        operate(1, Action::ConfigureQueue(Box::new(configure))),
        Command::AddUnique(Box::new(AddUnique { add, modes })),
        claim(1),
        Command::PauseShare(PauseShare { lease, ms: 500 }),
        Command::AddToExistingQueue(Box::new(AddToExistingQueue {
            job: job("sent"),
            conditions: Conditions::default(),
            key: Some(7),
        })),
    ];
    let mut state = State::default();
    let stamp = Stamp { clock: ClockMs(1), wall: WallMs(1_000_000) };
    for outcome in state.apply(Entry { stamp, commands }).outcomes {
        outcome.result.expect("every command of the history is in order");
    }
    let records: Vec<Record> = state.freeze().records().collect();
    assert!(records.iter().any(|record| matches!(record, Record::Merged { .. })));
    assert!(records.iter().any(|record| matches!(record, Record::ShareLimits { .. })));
    assert!(records.iter().any(|record| matches!(record, Record::ShareTimes { .. })));
    assert!(records.iter().any(|record| matches!(record, Record::RetryPolicy { .. })));
    let encoded: Vec<Vec<u8>> =
        records.iter().map(|record| options().serialize(record).unwrap()).collect();
    let all = encoded.concat();
    let decoded = encoded.iter().map(|bytes| options().deserialize::<Record>(bytes));
    assert_eq!(State::restore(decoded).unwrap(), state);
    assert_eq!((all.len(), xxh3_64(&all)), (1506, 12_179_498_980_867_150_104), "{FORMAT}");
}

/// The first record of each new kind in random histories.
#[test]
#[ignore = "slow"]
fn bytes_of_marks_holds_and_periods_are_those_of_version_7() {
    let has_every_part = |holds: &dyn std::fmt::Debug| {
        let text = format!("{holds:?}");
        ["steps: [N", "signals: [N", "checkpoint: Some", "released: Some"]
            .iter()
            .all(|part| text.contains(part))
    };
    let mut firsts: [Option<Vec<u8>>; 9] = Default::default();
    for seed in 1..8 {
        let profile = Profile {
            version: 7,
            collides: true,
            marks_from: 0,
            resumes: true,
            ..Profile::from_seed(seed)
        };
        let (mut generator, mut state) =
            (Generator::new(seed, profile), State::with_limits(profile.limits));
        for _ in 0..200 {
            let entry = generator.entry();
            generator.learn(&state.apply(entry));
            for record in state.freeze().records() {
                let kind = match record {
                    Record::MarkedAttributes { .. } => 0,
                    Record::Holds(_, ref holds) if has_every_part(holds) => 8,
                    Record::Holds(..) => 1,
                    Record::DeadLetterTombstone { .. } => 2,
                    Record::SharePeriod(..) => 3,
                    Record::RateChange(..) => 4,
                    Record::RateWindowStart(..) => 5,
                    Record::Shortage => 6,
                    Record::LostDependency(..) => 7,
                    _ => continue,
                };
                firsts[kind].get_or_insert_with(|| options().serialize(&record).unwrap());
            }
        }
    }
    let all = firsts.map(|first| first.expect("the histories have each kind")).concat();
    assert_eq!((all.len(), xxh3_64(&all)), (669, 930_285_876_300_680_266), "{FORMAT}");
}

/// A provisional queue, and retried and cancelled jobs in the phases of this version.
#[test]
fn bytes_of_kept_delays_provisional_queues_and_messages_are_those_of_version_8() {
    let delayed =
        |name| NewJob { delay: Delay::For(9), depends_on: vec![id("parent")], ..job(name) };
    let commands = vec![
        Command::SwitchVersion(Version(8)),
        Command::Announce(state::Announcement {
            worker: "w".parse().unwrap(),
            concurrency: 8.try_into().ok(),
            is_stopped: true,
        }),
        operate(1, Action::CreateProvisionalQueue(QueueName::parse("paused").unwrap())),
        Command::Add(Add { jobs: vec![job("parent"), delayed("retried"), delayed("cancelled")] }),
        operate(2, Action::PurgeQueue(job("parent").queue)),
        operate(3, Action::RetryJob(id("parent"))),
        operate(4, Action::RetryJob(id("retried"))),
        Command::SendMessage(Box::new(state::SendMessage {
            job: id("parent"),
            topic: "t".parse().unwrap(),
            value: "1".into(),
            key: "k".into(),
        })),
    ];
    let mut state = State::default();
    let stamp = Stamp { clock: ClockMs(1), wall: WallMs(1_000_000) };
    for outcome in state.apply(Entry { stamp, commands }).outcomes {
        outcome.result.expect("every command of the history is in order");
    }
    let records: Vec<Record> = state.freeze().records().collect();
    for part in
        ["ProvisionalQueue", "KeptDelay", "PendingSince", "PutBackUntil", "Workflow", "Announced"]
    {
        assert!(format!("{records:?}").contains(part), "{part}");
    }
    let encoded: Vec<Vec<u8>> =
        records.iter().map(|record| options().serialize(record).unwrap()).collect();
    let all = encoded.concat();
    let decoded = encoded.iter().map(|bytes| options().deserialize::<Record>(bytes));
    assert_eq!(State::restore(decoded).unwrap(), state);
    assert_eq!((all.len(), xxh3_64(&all)), (1_411, 12_363_137_407_960_759_535), "{FORMAT}");
}

/// A batch with a cancelled child, an unfinished one and a missing one.
#[test]
fn bytes_of_child_sets_are_those_of_version_8() {
    let jobs = vec![job("cancelled"), job("pending")];
    let commands = vec![
        Command::SwitchVersion(Version(8)),
        Command::AddChildren(Box::new(state::AddChildren {
            parent: id("batch"),
            owner: state::SetOwner::Batch(job("batch").queue),
            name: "items".parse().unwrap(),
            total: 3,
            digest: Some("digest".into()),
            offset: 0,
            add: AddWithConditions {
                jobs,
                conditions: Vec::new(),
                private_queues: BTreeSet::new(),
            },
        })),
        Command::Cancel(Cancel { job: id("cancelled") }),
    ];
    let mut state = State::default();
    let stamp = Stamp { clock: ClockMs(1), wall: WallMs(1_000_000) };
    for outcome in state.apply(Entry { stamp, commands }).outcomes {
        outcome.result.expect("every command of the history is in order");
    }
    let image = state.freeze();
    let records = image
        .records()
        .filter(|record| matches!(record, Record::Family(..) | Record::ChildRow(..)));
    let encoded: Vec<_> = records.map(|record| options().serialize(&record).unwrap()).collect();
    assert_eq!(
        (encoded.len(), xxh3_64(&encoded.concat())),
        (3, 1_066_399_048_011_077_753),
        "{FORMAT}"
    );
}

/// A queue and a share that have counted a cost, a worker's pause of that queue, and an erased job.
#[test]
fn bytes_of_rates_pauses_and_erased_jobs_are_those_of_version_10() {
    let mut configure = ConfigureQueue::from(SetQueue::unchanged(job("held").queue));
    configure.set.rate_per_second = Patch::Set(100);
    configure.shares.rate = Patch::Set(50);
    let held = NewJob { tags: [(state::COST_TAG.into(), "7".into())].into(), ..job("held") };
    let shared = Conditions { share: ShareName::parse("s").ok(), ..Conditions::default() };
    let add = AddWithConditions {
        jobs: vec![held, job("erased")],
        conditions: vec![shared],
        private_queues: BTreeSet::new(),
    };
    let lease = LeaseRef { job: id("held"), token: Token(5) };
    let commands = vec![
        Command::SwitchVersion(Version(10)),
        operate(1, Action::ConfigureQueueWithPeriod(Box::new(configure), 60_000)),
        Command::AddWithConditions(add),
        Command::Cancel(Cancel { job: id("erased") }),
        claim(1),
        Command::PauseQueue(PauseShare { lease, ms: 500 }),
        operate(2, Action::DiscardJob(id("erased"))),
    ];

    let mut state = State::default();
    let stamp = Stamp { clock: ClockMs(1), wall: WallMs(1_000_000) };
    for outcome in state.apply(Entry { stamp, commands }).outcomes {
        outcome.result.expect("every command of the history is in order");
    }

    let image = state.freeze();
    let records = image.records().filter(|record| {
        matches!(record, Record::Throttle(..) | Record::ShareRate(..) | Record::Erased(..))
    });
    let encoded: Vec<_> = records.map(|record| options().serialize(&record).unwrap()).collect();
    assert_eq!(
        (encoded.len(), xxh3_64(&encoded.concat())),
        (3, 14_533_897_704_098_652_952),
        "{FORMAT}"
    );
}

/// What the rules make of a long history that follows one version of them.
fn made_of_a_history(version: u32, has_tokens: bool) -> (usize, u64) {
    let mut chains = Vec::new();
    let mut commands = 0;
    for seed in 0..40 {
        let profile = Profile { version, has_tokens, ..Profile::from_seed(seed) };
        let mut generator = Generator::new(seed, profile);
        let mut state = State::with_limits(profile.limits);
        for _ in 0..200 {
            let entry = generator.entry();
            commands += entry.commands.len();
            generator.learn(&state.apply(entry));
            generator.learn_sets(&state);
        }
        chains.extend(state.hash().to_le_bytes());
    }
    (commands, xxh3_64(&chains))
}

/// What to do when a history is made into something else.
const CHANGED: &str = "\
the rules changed for logs that other builds follow as well: their replicas would no longer agree with this one.
Put the old rule back, and have the new one apply from the next version on, `if self.version >= …`: crates/state/DESIGN.md
says how a version is made. Take the new number only if you changed what `commands.rs` generates, or if no release has this
version yet (see the table of releases on the upgrade page)";

// Voters of two builds stand in one cluster, and go on with each other's logs.
#[test]
fn newest_version_keeps_its_rules() {
    assert_eq!(
        (state::VERSION, state::SNAPSHOT_VERSION),
        (10, 14),
        "add the new version's history"
    );
    assert_eq!(made_of_a_history(10, true), (179_065, 7_911_915_104_388_088_993), "{CHANGED}");
}

#[test]
#[ignore = "slow"]
fn older_versions_keep_their_rules() {
    for (version, has_tokens, made) in [
        (1, false, (79_918, 3_488_319_532_108_049_062)),
        (4, false, (96_375, 13_420_298_280_082_992_930)),
        (5, false, (96_847, 7_114_884_328_535_329_269)),
        (5, true, (103_349, 15_075_996_697_241_316_026)),
        (6, true, (129_666, 12_358_069_260_781_328_024)),
        (7, true, (132_359, 3_489_496_879_461_647_986)),
        (8, true, (156_956, 339_237_545_074_826_044)),
        (9, true, (156_340, 256_039_011_633_079_838)),
    ] {
        assert_eq!(made_of_a_history(version, has_tokens), made, "version {version}: {CHANGED}");
    }
}
