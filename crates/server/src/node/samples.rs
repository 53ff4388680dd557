//! Sample commands for the tests of `node`.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use state::{
    Action, Add, AddToExistingQueue, AddUnique, AddWithConditions, AuditRecord, BeginTerm,
    BulkAction, BulkCommand, Cancel, CancelByToken, ChangeJob, Claim, ClaimWithCapacity, ClockMs,
    Command, Complete, CompleteUnique, CompleteWithConditions, Conditions, ConfigureQueue,
    CreateToken, Delay, DiscardJobs, Entry, EvictFinishedJobs, Fail, FireSchedule, GroupName,
    Heartbeat, HeartbeatItem, JobChange, JobId, JobNumber, JobState, LeaseRef, MissedRunPolicy,
    Need, NewJob, OnDependencyFailure, OnDuplicate, Operation, OverlapPolicy, Patch, PauseShare,
    Payload, Permission, QueueName, QueuePattern, QueuePrecondition, Recurrence, Release,
    RequestId, Resource, Retry, RetryJobs, Rev, ScheduleName, Scope, SecretHash,
    SetDeadLetterLimits, SetLease, SetPlacement, SetQueue, SetRetryPolicy, SetSchedule,
    SetShareLimits, ShareName, Stamp, Token, TokenName, UNIQUE_TAG, Version, WallMs, WorkType,
    WorkerDown, WorkerId,
};

use super::PollingWorker;

pub(super) const SOON: Duration = Duration::from_secs(10);

/// A worker that waits for work.
pub(super) fn poller() -> PollingWorker {
    PollingWorker {
        worker: worker("w"),
        is_waiting: true,
        asked_ms_ago: 3,
        queues: vec![queue("q")],
        work_types: vec![work_type("t")],
        capacity: [("cores".into(), Resource::Amount(8))].into(),
        labels: [("zone".to_owned(), "a".to_owned())].into(),
        session: Some(7),
    }
}

pub(super) fn id(name: &str) -> JobId {
    JobId::parse(name).unwrap()
}

fn schedule(name: &str) -> ScheduleName {
    ScheduleName::parse(name).unwrap()
}

pub(super) fn queue(name: &str) -> QueueName {
    QueueName::parse(name).unwrap()
}

/// The queues of a token for `a*`.
pub(super) fn reach() -> state::QueueRestriction {
    state::QueueRestriction(std::sync::Arc::new([QueuePattern::parse("a*").unwrap()].into()))
}

pub(super) fn work_type(name: &str) -> WorkType {
    WorkType::parse(name).unwrap()
}

pub(super) fn new_job(name: &str) -> NewJob {
    NewJob::plain(id(name))
}

pub(super) fn worker(name: &str) -> WorkerId {
    WorkerId::parse(name).unwrap()
}

pub(super) fn add(name: &str) -> Command {
    Command::Add(Add { jobs: vec![new_job(name)] })
}

pub(super) fn claim(worker: &str, request: &str) -> Claim {
    Claim {
        worker: self::worker(worker),
        session: None,
        queues: Vec::new(),
        work_types: Vec::new(),
        max: 1,
        lease_ms: None,
        request_id: RequestId::parse(request).unwrap(),
        labels: BTreeMap::new(),
    }
}

pub(super) fn holding(name: &str, token: u64) -> LeaseRef {
    LeaseRef { job: id(name), token: Token(token) }
}

pub(super) fn heartbeat(name: &str, token: u64) -> Command {
    let item = HeartbeatItem { lease: holding(name, token), lease_ms: None, progress: None };
    Command::Heartbeat(Heartbeat { worker: None, items: vec![item] })
}

pub(super) fn complete(name: &str, token: u64) -> Command {
    Command::Complete(Complete {
        lease: holding(name, token),
        result: None,
        follow_ups: Vec::new(),
    })
}

pub(super) fn entry(clock: u64, commands: Vec<Command>) -> Entry {
    Entry { stamp: Stamp { clock: ClockMs(clock), wall: WallMs(1_700_000_000_000) }, commands }
}

/// The name of a command or, for an operation, of its action. Fails to compile when a command is new: add
/// it here and to [`one_of_each`].
fn name(command: &Command) -> &'static str {
    match command {
        Command::Add(_) => "add",
        Command::Claim(_) => "claim",
        Command::Start(_) => "start",
        Command::Heartbeat(_) => "heartbeat",
        Command::Complete(_) => "complete",
        Command::Fail(_) => "fail",
        Command::Release(_) => "release",
        Command::Cancel(_) => "cancel",
        Command::WorkerDown(_) => "worker_down",
        Command::SwitchVersion(_) => "switch",
        Command::BeginTerm(_) => "take_over",
        Command::AddWithConditions(_) => "add_with",
        Command::ClaimWithCapacity(_) => "claim_with",
        Command::CompleteWithConditions(_) => "complete_with",
        Command::FireSchedule(_) => "fire",
        Command::EvictFinishedJobs(_) => "make_room",
        Command::Restricted(_) => "within",
        Command::AddUnique(_) => "add_unique",
        Command::CompleteUnique(_) => "complete_unique",
        Command::PauseShare(_) => "pause_share",
        Command::AddToExistingQueue(_) => "add_to",
        Command::SetLease(_) => "set_lease",
        Command::CancelByToken(_) => "cancel_late",
        Command::ReleaseWithDetails(_) => "release_with",
        Command::SetShortage(_) => "set_shortage",
        Command::Save(save) if matches!(save.target, state::SaveTarget::StepError(_)) => {
            "save_error"
        }
        Command::Save(_) => "save",
        Command::Wait(_) => "wait",
        Command::Signal(_) => "signal",
        Command::SignalWithDigest { .. } => "signal_with",
        Command::WorkflowWait(_) => "wait_with",
        Command::SendMessage(_) => "send",
        Command::Restart(_) => "restart",
        Command::MarkAttempt(..) => "mark_attempt",
        Command::Announce(_) => "announce",
        Command::AddChildren(_) => "add_children",
        Command::EvictRows(_) => "evict_rows",
        Command::Proceed(_) => "proceed",
        Command::OperateIf(..) => "operate_if",
        Command::PauseQueue(_) => "pause_queue_of_job",
        Command::Operate(operation) => match operation.action {
            Action::RetryJob(_) => "retry_job",
            Action::RetryJobs(_) => "retry_jobs",
            Action::SetQueue(_) => "set_queue",
            Action::PauseQueue { .. } => "pause_queue",
            Action::PurgeQueue(_) => "purge_queue",
            Action::DeleteQueue(_) => "delete_queue",
            Action::DrainWorker { .. } => "drain_worker",
            Action::DiscardJob(_) => "discard_job",
            Action::DiscardJobs(_) => "discard_jobs",
            Action::SetDeadLetterLimits(_) => "bound_dead_letters",
            Action::PlaceQueue { .. } => "place_queue",
            Action::ChangeJob(_) => "change_job",
            Action::Bulk(_) => "on_jobs",
            Action::SetSchedule(_) => "set_schedule",
            Action::PauseSchedule { .. } => "pause_schedule",
            Action::DeleteSchedule(_) => "delete_schedule",
            Action::RunSchedule { .. } => "run_schedule",
            Action::CreateToken(_) => "create_token",
            Action::RevokeToken(_) => "revoke_token",
            Action::CloseCluster { .. } => "close_cluster",
            Action::Audit(_) => "audit",
            Action::RecordTokenUse { .. } => "note_token_use",
            Action::ConfigureQueue(_) => "configure_queue",
            Action::PauseShare { .. } => "pause_named_share",
            Action::RetryIgnoringDependencies(_) => "retry_ignoring_dependencies",
            Action::MoveBack { .. } => "move_back",
            Action::RetryFrom { .. } => "retry_from",
            Action::RetryOnly { .. } => "retry_only",
            Action::CreateProvisionalQueue(_) => "create_provisional_queue",
            Action::SetRetention(_) => "set_retention",
            Action::ConfigureQueueWithPeriod(..) => "configure_queue_with_period",
            Action::PauseQueueFor { .. } => "pause_queue_for",
            Action::EraseArchived(_) => "erase_archived",
        },
    }
}

/// Every action of an operation once, as of version 3 of the log.
fn actions() -> Vec<Action> {
    let retry = RetryJobs { queue: queue("q"), state: JobState::Failed, limit: 100 };
    let set = SetQueue {
        is_paused: Some(false),
        max_jobs: Patch::Set(10),
        max_bytes: Patch::Clear,
        default_lease_ms: Patch::Set(20),
        max_attempts: Patch::Set(30),
        max_leased: Patch::Set(40),
        ..SetQueue::unchanged(queue("q"))
    };
    vec![
        Action::RetryJob(id("j")),
        Action::RetryJobs(retry),
        Action::SetQueue(set),
        Action::PauseQueue { queue: queue("q"), is_paused: true },
        Action::PurgeQueue(queue("q")),
        Action::DeleteQueue(queue("q")),
        Action::DrainWorker { worker: worker("w"), is_draining: true },
        Action::DiscardJob(id("j")),
        Action::DiscardJobs(DiscardJobs { queue: queue("q"), limit: 100 }),
        Action::SetDeadLetterLimits(SetDeadLetterLimits { jobs_max: Some(7), bytes_max: None }),
        Action::PlaceQueue {
            set: SetQueue::unchanged(queue("q")),
            placement: SetPlacement {
                is_private: Some(true),
                reserve_after_ms: Patch::Set(60_000),
            },
        },
    ]
}

/// The actions that version 4 of the log added.
fn actions_since_4() -> Vec<Action> {
    let change = JobChange {
        queue: Some(queue("r")),
        priority: Some(7),
        delay: Some(Delay::For(10)),
        tags: [("k".to_owned(), None), ("l".to_owned(), Some("m".to_owned()))].into(),
        payload: Some(Payload {
            bytes: Bytes::from_static(b"[2]").into(),
            content_type: "text/x".into(),
        }),
    };
    let on = |action| BulkCommand {
        filter_text: "retry".into(),
        jobs: vec![JobNumber(3), JobNumber(4)],
        states: vec![JobState::Failed],
        action,
        by: Some("me".into()),
        next: Some(JobNumber(4)),
    };
    let set = |recurrence, missed, overlap| SetSchedule {
        schedule: schedule("nightly"),
        recurrence,
        job: new_job("j"),
        conditions: Conditions::default(),
        missed,
        overlap,
        is_paused: Some(false),
        next: Some(WallMs(9)),
    };
    let cron =
        Recurrence::Cron { expression: "0 3 * * *".into(), time_zone: "Europe/Berlin".into() };
    let by = Some("me".into());
    vec![
        Action::ChangeJob(Box::new(ChangeJob { job: id("j"), change: change.clone(), by })),
        Action::Bulk(Box::new(on(BulkAction::Retry))),
        Action::Bulk(Box::new(on(BulkAction::Cancel))),
        Action::Bulk(Box::new(on(BulkAction::Discard))),
        Action::Bulk(Box::new(on(BulkAction::Change(change)))),
        Action::SetSchedule(Box::new(set(cron, MissedRunPolicy::Last, OverlapPolicy::Skip))),
        Action::SetSchedule(Box::new(set(
            Recurrence::Every(5_000),
            MissedRunPolicy::All(3),
            OverlapPolicy::Add,
        ))),
        Action::PauseSchedule { schedule: schedule("nightly"), is_paused: true, next: None },
        Action::DeleteSchedule(schedule("nightly")),
        Action::RunSchedule { schedule: schedule("nightly"), job: id("now") },
    ]
}

fn audit_record() -> AuditRecord {
    AuditRecord {
        at: WallMs(7),
        node: "n1".into(),
        caller: Some("ops".into()),
        from: "10.0.0.1".into(),
        forwarded_for: None,
        call: "PUT /queues/q".into(),
        details: Some("{\"max_jobs\":3}".into()),
        status: Some(200),
        code: None,
        rev: Some(Rev(9)),
        left_out: 0,
    }
}

/// The actions that version 5 of the log added.
fn actions_since_5() -> [Action; 5] {
    let name = TokenName::parse("t").unwrap();
    let create = CreateToken {
        name: name.clone(),
        permission: Permission {
            scopes: [Scope::Add, Scope::Admin].into(),
            queues: [QueuePattern::parse("mail*").unwrap()].into(),
            requests_per_second: Some(100),
            bytes_per_second: None,
        },
        secret: SecretHash([7; 32]),
        expires_in_ms: Some(9_000),
    };
    [
        Action::CreateToken(Box::new(create)),
        Action::RevokeToken(name),
        Action::CloseCluster { is_closed: true },
        Action::Audit(vec![audit_record()]),
        Action::RecordTokenUse { secret: SecretHash([7; 32]), is_exposed: true },
    ]
}

/// The commands that version 6 of the log added.
fn commands_since_6() -> [Command; 7] {
    let keyed =
        |name| NewJob { tags: [(UNIQUE_TAG.to_owned(), "k".to_owned())].into(), ..new_job(name) };
    let conditions = vec![Conditions { share: Some(share()), ..Conditions::default() }];
    let add = AddWithConditions {
        jobs: ["skip", "follow", "replace", "tagged"].map(keyed).into(),
        conditions: conditions.clone(),
        private_queues: [queue("q")].into(),
    };
    let modes = [OnDuplicate::Skip, OnDuplicate::Follow, OnDuplicate::Replace].map(Some);
    let modes = modes.into_iter().chain([None]).collect();
    let complete =
        Complete { lease: holding("j", 4), result: None, follow_ups: vec![keyed("next")] };
    let add_to =
        AddToExistingQueue { job: new_job("j"), conditions: conditions[0].clone(), key: Some(7) };
    let with = CompleteWithConditions { complete, conditions };
    [
        reach().limit(Command::Cancel(Cancel { job: id("j") })),
        Command::AddUnique(Box::new(AddUnique { add, modes })),
        Command::CompleteUnique(Box::new(CompleteUnique {
            with,
            modes: vec![Some(OnDuplicate::Follow)],
        })),
        Command::PauseShare(PauseShare { lease: holding("j", 4), ms: 60_000 }),
        Command::AddToExistingQueue(Box::new(add_to)),
        Command::SetLease(SetLease { lease: holding("j", 4), lease_ms: 500 }),
        Command::CancelByToken(CancelByToken { lease: holding("j", 4), queue: queue("q") }),
    ]
}

/// The actions that version 6 of the log added.
fn actions_since_6() -> [Action; 2] {
    let configure = ConfigureQueue {
        set: SetQueue::unchanged(queue("q")),
        placement: SetPlacement { is_private: Some(true), reserve_after_ms: Patch::Clear },
        shares: SetShareLimits {
            max_leased: Patch::Set(3),
            rate: Patch::Set(100),
            period_ms: Patch::Set(60_000),
        },
        retries: SetRetryPolicy {
            max_age_ms: Patch::Set(5_000),
            dead_letters_to: Patch::Set(queue("dead")),
            dead_letters_after: Patch::Set(2),
        },
        notes: [("new".to_owned(), Some("text".to_owned())), ("old".to_owned(), None)].into(),
        only_if: Some(QueuePrecondition::Exists),
    };
    [
        Action::ConfigureQueue(Box::new(configure)),
        Action::PauseShare { queue: queue("q"), share: share(), ms: 3_600_000 },
    ]
}

fn share() -> ShareName {
    ShareName::parse("alice").unwrap()
}

fn fire() -> Command {
    Command::FireSchedule(Box::new(FireSchedule {
        schedule: schedule("nightly"),
        from: WallMs(9),
        times: vec![(WallMs(9), id("j"))],
        missed: 2,
        next: Some(WallMs(10)),
    }))
}

/// Every command once, with all of its fields set.
pub(super) fn one_of_each() -> Vec<(&'static str, Command)> {
    let full = NewJob {
        payload: Payload {
            bytes: Bytes::from_static(b"[1]").into(),
            content_type: "text/x".into(),
        },
        delay: Delay::Until(WallMs(77)),
        lease_ms: Some(5_000),
        max_attempts: Some(9),
        expires_in_ms: Some(60_000),
        depends_on: vec![id("before")],
        on_dependency_failure: OnDependencyFailure::Run,
        group: Some(GroupName::parse("g").unwrap()),
        tags: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
        ..new_job("full")
    };
    let claim = Claim {
        session: Some(7),
        queues: vec![queue("q")],
        work_types: vec![work_type("t")],
        max: 3,
        lease_ms: Some(1_000),
        labels: BTreeMap::from([("gpu".to_owned(), "1".to_owned())]),
        ..claim("w", "r")
    };
    let item = HeartbeatItem {
        lease: holding("j", 4),
        lease_ms: Some(2_000),
        progress: Some(Bytes::from_static(b"0.5")),
    };
    let heartbeat = Heartbeat { worker: Some(worker("w")), items: vec![item] };
    let result = Some(Bytes::from_static(b"{\"ok\":1}"));
    let complete = Complete { lease: holding("j", 4), result, follow_ups: vec![new_job("next")] };
    let fail =
        Fail { lease: holding("j", 4), error: Some("boom".into()), retry: Retry::After(250) };
    let (simple, chained) = (claim.clone(), complete.clone());
    let conditions = Conditions {
        needs: [("cores".into(), Need::Amount(2)), ("gpu".into(), Need::Kind("a".into()))].into(),
        depends_min: Some(1),
        run_max_ms: Some(9_000),
        share: ShareName::parse("alice").ok(),
    };
    let capacity = [
        ("cores".into(), Resource::Amount(8)),
        ("gpu".into(), Resource::Kinds(["a".into(), "b".into()].into())),
    ];
    let capacity = capacity.into();
    let commands = [
        Command::Add(Add { jobs: vec![full, new_job("plain")] }),
        Command::Claim(claim),
        Command::Start(holding("j", 4)),
        Command::Heartbeat(heartbeat),
        Command::Complete(complete),
        Command::Fail(fail),
        Command::Release(Release { lease: holding("j", 4), delay_ms: 10 }),
        Command::Cancel(Cancel { job: id("j") }),
        Command::WorkerDown(WorkerDown { worker: worker("w"), session: 7 }),
        Command::SwitchVersion(Version(2)),
        Command::BeginTerm(BeginTerm { term: 3, lost_ms: -5 }),
        Command::AddWithConditions(AddWithConditions {
            jobs: vec![new_job("choosy")],
            conditions: vec![conditions.clone()],
            private_queues: [queue("q")].into(),
        }),
        Command::ClaimWithCapacity(Box::new(ClaimWithCapacity { claim: simple, capacity })),
        Command::CompleteWithConditions(Box::new(CompleteWithConditions {
            complete: chained,
            conditions: vec![conditions],
        })),
    ];

    let commands = commands.into_iter().chain(actions().into_iter().map(operate));
    let since_4 = actions_since_4().into_iter().map(operate).chain([
        fire(),
        Command::EvictFinishedJobs(EvictFinishedJobs { max_jobs: 600, with_results: true }),
    ]);
    let commands = commands.chain(since_4).chain(actions_since_5().map(operate));
    let commands = commands.chain(commands_since_6()).chain(actions_since_6().map(operate));
    let commands = commands.chain(commands_since_7());
    let commands = commands.chain(commands_since_8()).chain([operate(Action::RetryOnly {
        job: id("j"),
        names: vec!["n".parse().unwrap()],
        dependencies: state::Dependencies::Ignore,
    })]);
    let commands = commands.chain(commands_since_10());
    commands.map(|command| (name(&command), command)).collect()
}

fn commands_since_7() -> [Command; 10] {
    let name = || "n".parse().unwrap();
    let release = state::ReleaseWithDetails {
        reason: Some("why".into()),
        ..state::ReleaseWithDetails::undelivered(holding("j", 4), 10)
    };
    let in_bulk = |action| {
        let bulk = BulkCommand {
            filter_text: "".into(),
            jobs: [].into(),
            states: [].into(),
            action,
            by: None,
            next: None,
        };
        operate(Action::Bulk(Box::new(bulk)))
    };
    [
        release.command(),
        Command::SetShortage(true),
        operate(Action::RetryIgnoringDependencies(id("j"))),
        operate(Action::MoveBack { job: id("j"), by: Some("me".into()) }),
        in_bulk(BulkAction::RetryIgnoringDependencies),
        in_bulk(BulkAction::MoveBack),
        Command::Save(Box::new(state::Save {
            lease: holding("j", 4),
            target: state::SaveTarget::Checkpoint(2),
            value: "1".into(),
        })),
        Command::Wait(Box::new(state::Wait {
            lease: holding("j", 4),
            name: name(),
            timeout_ms: 9,
            keeps_lease: false,
            is_sleep: true,
        })),
        Command::Signal(Box::new(state::Signal { job: id("j"), name: name(), value: "1".into() })),
        operate(Action::RetryFrom {
            job: id("j"),
            from: Some(name()),
            dependencies: state::Dependencies::Ignore,
        }),
    ]
}

fn commands_since_8() -> [Command; 11] {
    let (name, holding) = (|| "n".parse().unwrap(), || holding("j", 4));
    let wait = state::Wait {
        lease: holding(),
        name: name(),
        timeout_ms: 9,
        is_sleep: false,
        keeps_lease: false,
    };
    let failure = state::StepFailure {
        name: name(),
        kind: "E".into(),
        attempt: 2,
        is_final: false,
        retry_in_ms: Some(5),
    };
    let target = state::SaveTarget::StepError(failure);
    let signal = Box::new(state::Signal { job: id("j"), name: name(), value: "1".into() });
    [
        operate(Action::CreateProvisionalQueue(queue("q"))),
        operate(Action::SetRetention(state::SetRetention {
            retention_ms: 600_000,
            shortens_ids: true,
        })),
        Command::Save(Box::new(state::Save { lease: holding(), target, value: "no".into() })),
        Command::SignalWithDigest { signal, digest: 7 },
        Command::WorkflowWait(Box::new(state::WorkflowWait {
            wait,
            topics: vec![name()],
            closes: true,
            wake_in_ms: Some(3),
        })),
        Command::SendMessage(Box::new(state::SendMessage {
            job: id("j"),
            topic: name(),
            value: "1".into(),
            key: "k".into(),
        })),
        Command::Restart(Box::new(state::Restart { lease: holding(), value: "1".into() })),
        Command::MarkAttempt(holding(), state::AttemptMark::Forget(vec![name()])),
        Command::Announce(state::Announcement {
            worker: worker("w"),
            concurrency: 8.try_into().ok(),
            is_stopped: true,
        }),
        Command::AddChildren(Box::new(state::AddChildren {
            parent: id("j"),
            owner: state::SetOwner::Lease(holding().token),
            name: name(),
            total: 2,
            digest: Some("d".into()),
            offset: 1,
            add: AddWithConditions {
                jobs: vec![new_job("k")],
                conditions: Vec::new(),
                private_queues: [].into(),
            },
        })),
        Command::EvictRows(state::SetId { parent: JobNumber(1), rev: Rev(2) }),
    ]
}

fn commands_since_10() -> [Command; 6] {
    let set = SetQueue { rate_per_second: Patch::Set(100), ..SetQueue::unchanged(queue("q")) };
    let job = state::ArchivedJob { number: JobNumber(3), id: id("k"), parent: Some(id("j")) };
    let erase = state::EraseArchived { filter_text: "discard".into(), jobs: vec![job] };
    [
        proceed(),
        operate_if(),
        Command::PauseQueue(PauseShare { lease: holding("j", 4), ms: 60_000 }),
        operate(Action::ConfigureQueueWithPeriod(Box::new(set.into()), 60_000)),
        operate(Action::PauseQueueFor { queue: queue("q"), ms: 3_600_000 }),
        operate(Action::EraseArchived(Box::new(erase))),
    ]
}

fn operate_if() -> Command {
    let request_id = RequestId::parse("r").unwrap();
    let operation = Operation { request_id, action: Action::RetryJob(id("j")) };
    Command::OperateIf(Box::new(operation), state::Precondition::Has(state::RecordVersion(7)))
}

fn proceed() -> Command {
    let name: state::StepName = "n".parse().unwrap();
    Command::Proceed(Box::new(state::Proceed {
        lease: holding("j", 4),
        next: state::NextCall::Step { name: name.clone(), max_attempts: Some(1) },
        report: Some(state::RunReport {
            called: vec![(state::OutcomeKind::Wait, name.clone())],
            changed: vec![name],
        }),
        keeps_lease: true,
    }))
}

fn operate(action: Action) -> Command {
    Command::Operate(Operation { request_id: RequestId::parse("r").unwrap(), action })
}
