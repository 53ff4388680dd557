use state::{
    AddedJob, AttemptEnd, CallEffect, ClaimedJob, ClockMs, CommandReply, Grant,
    HeartbeatItemStatus, HeartbeatResult, JobNumber, JobState, PathObstacle, Payload, Rejection,
    Resource, Rev, ScheduleName, Token, TokenName, Verdict, WallMs, WorkerId,
};

use super::{
    super::{InodesOrDescriptors, VoterDiskSpace},
    *,
};
use crate::node::{
    common::codec::tests::assert_golden,
    log_store::{LogFragment, LogHeader, LogWrite, StoredLog},
    peers::{InsecureCaller, MemorySeverity, PeerProgress, WorkerLiveness},
    samples::{self, id, queue, work_type},
};

fn contact() -> QuorumContact {
    let (label, acknowledged_ms_ago) = ("n2".to_owned(), Some(3));
    QuorumContact {
        node: "n1".to_owned(),
        leader: Some("n1".to_owned()),
        is_leader: true,
        term: 8,
        commit_index: 7,
        acknowledged_ms_ago: Some(2),
        peers: vec![PeerProgress { label, is_voter: true, match_index: 6, acknowledged_ms_ago }],
    }
}

fn grant() -> Grant {
    Grant {
        share: state::GrantShare::default(),
        run_max_ms: state::GrantTimeLimit::default(),
        is_blank: state::GrantIsBlank::default(),
        job: id("j"),
        queue: queue("q"),
        work_type: work_type("t"),
        payload: Payload { bytes: Bytes::from_static(b"{}").into(), content_type: "a/b".into() },
        priority: 50,
        attempt: 1,
        max_attempts: 3,
        token: Token(4),
        lease_ms: 30_000,
        lease_expires_in_ms: 29_000,
        deadline: ClockMs(31_000),
        added_at: WallMs(1),
        tags: state::Tags::packed(&[("k".to_owned(), "v".to_owned())].into()),
    }
}

fn health() -> VoterDiskAndClock {
    VoterDiskAndClock { free_bytes: Some(1), wanted_bytes: 2, ahead_ms: Some(-4), is_aside: true }
}

/// Every response and rejection once, except those of the other `outcomes_…` functions.
fn outcomes() -> Vec<Outcome> {
    let added = AddedJob {
        id: id("j"),
        queue: queue("q"),
        work_type: work_type("t"),
        priority: 50,
        state: JobState::Pending,
        effect: CallEffect::First,
    };
    let lost = ClaimedJob::Lost { job: id("j"), token: Token(4), state: JobState::Expired };
    let beats = [
        HeartbeatItemStatus::Extended { lease_expires_in_ms: 5 },
        HeartbeatItemStatus::Lost,
        HeartbeatItemStatus::CancelRequested,
    ];
    let beaten = beats.map(|status| HeartbeatResult { job: id("j"), token: Token(4), status });
    let responses = [
        CommandReply::Added(vec![added.clone()]),
        CommandReply::Claimed(vec![ClaimedJob::Granted(grant()), lost]),
        CommandReply::Started(CallEffect::First),
        CommandReply::Heartbeat { items: beaten.into(), drain: true },
        CommandReply::Completed { effect: CallEffect::Duplicate, follow_ups: vec![added] },
        CommandReply::Retrying { effect: CallEffect::First, run_at: WallMs(9) },
        CommandReply::Failed(CallEffect::First),
        CommandReply::Released(CallEffect::First),
        CommandReply::Cancelled(CallEffect::First),
        CommandReply::WorkerDown(CallEffect::First),
    ];
    let stale = Rejection::StaleToken {
        job: id("j"),
        current_token: Some(Token(5)),
        holder: Some(WorkerId::parse("w").unwrap()),
        state: JobState::Running,
        ended_as: Some(AttemptEnd::Released),
    };
    let rejections = [
        Rejection::JobNotFound { job: id("j") },
        stale,
        Rejection::WrongState { job: id("j"), state: JobState::Completed },
        Rejection::JobIdConflict { job: id("j"), index: 2 },
        Rejection::RequestIdConflict,
        Rejection::Full { reason: "full".into(), retry_after_ms: 6 },
        Rejection::Invalid { index: 1, field: "priority".into(), reason: "bad".into() },
        Rejection::DependencyCycle { index: 1, job: id("j") },
        Rejection::StaleSession { current: 8, is_down: true },
    ];
    let results = responses.into_iter().map(Ok).chain(rejections.into_iter().map(Err));
    results.map(outcome).collect()
}

/// The responses and rejections that only operations return.
fn outcomes_of_operations() -> Vec<Outcome> {
    let responses = [
        CommandReply::Retried { effect: CallEffect::First, jobs: vec![id("j")] },
        CommandReply::QueueSet { effect: CallEffect::First, is_new: true },
        CommandReply::Purged { effect: CallEffect::First, count: 3 },
        CommandReply::QueueDeleted(CallEffect::First),
        CommandReply::DrainSet(CallEffect::Duplicate),
    ];
    let rejections = [
        Rejection::QueueNotFound { queue: queue("q") },
        Rejection::QueueNotEmpty { queue: queue("q"), unfinished: 3 },
    ];
    let results = responses.into_iter().map(Ok).chain(rejections.into_iter().map(Err));
    results.map(outcome).collect()
}

/// The responses that version 2 of the log added.
fn outcomes_since_2() -> Vec<Outcome> {
    let responses = [
        CommandReply::Switched(CallEffect::First),
        CommandReply::TermBegun(CallEffect::Duplicate),
        CommandReply::Discarded { effect: CallEffect::First, count: 3 },
        CommandReply::DeadLetterLimitsSet(CallEffect::First),
    ];
    responses.into_iter().map(Ok).map(outcome).collect()
}

/// The responses and rejections that versions 4 and 5 of the log added.
fn outcomes_since_4() -> Vec<Outcome> {
    let (effect, schedule) = (CallEffect::First, ScheduleName::parse("nightly").unwrap());
    let responses = [
        CommandReply::BulkApplied {
            effect,
            count: 3,
            next: Some(JobNumber(9)),
            stopped: Some("full".into()),
        },
        CommandReply::JobChanged(effect),
        CommandReply::ScheduleChanged { effect, is_new: true, jobs: vec![id("j")] },
        CommandReply::Evicted(600),
        CommandReply::AccessChanged(effect),
        CommandReply::Audited(effect),
    ];
    let token = TokenName::parse("t").unwrap();
    let rejections = [
        Rejection::ScheduleNotFound { schedule },
        Rejection::TokenNotFound { token: token.clone() },
        Rejection::TokenExists { token },
    ];
    let results = responses.into_iter().map(Ok).chain(rejections.into_iter().map(Err));
    results.map(outcome).collect()
}

/// The responses that version 10 of the log added.
fn outcomes_since_10() -> Vec<Outcome> {
    let step: state::StepName = "n".parse().unwrap();
    let blank = Grant { is_blank: state::GrantIsBlank(true), ..grant() };
    let limited = Grant {
        share: state::GrantShare(Some("s".parse().unwrap())),
        run_max_ms: state::GrantTimeLimit(Some(9)),
        ..blank.clone()
    };
    let responses = [
        CommandReply::Claimed(vec![ClaimedJob::Granted(blank), ClaimedJob::Granted(limited)]),
        CommandReply::Proceeded(Verdict::Allowed { is_caught_up: true }),
        CommandReply::Proceeded(Verdict::Held(PathObstacle::Missed(step.clone()))),
        CommandReply::Proceeded(Verdict::Stopped(PathObstacle::Interrupted(step))),
    ];
    let rejection = Rejection::PreconditionFailed {
        record: state::RecordName::Job(id("j")),
        expected: state::Precondition::Has(state::RecordVersion(7)),
        state: Some(JobState::Completed),
    };
    responses.into_iter().map(Ok).chain([Err(rejection)]).map(outcome).collect()
}

/// Fails to compile when a response or rejection is new: add it here and to one of the lists above.
fn outcome(result: Result<CommandReply, Rejection>) -> Outcome {
    match &result {
        Ok(
            CommandReply::Added(_)
            | CommandReply::Claimed(_)
            | CommandReply::Started(_)
            | CommandReply::Heartbeat { .. }
            | CommandReply::Completed { .. }
            | CommandReply::Retrying { .. }
            | CommandReply::Failed(_)
            | CommandReply::Released(_)
            | CommandReply::Cancelled(_)
            | CommandReply::Retried { .. }
            | CommandReply::QueueSet { .. }
            | CommandReply::Purged { .. }
            | CommandReply::QueueDeleted(_)
            | CommandReply::DrainSet(_)
            | CommandReply::WorkerDown(_)
            | CommandReply::Switched(_)
            | CommandReply::TermBegun(_)
            | CommandReply::Discarded { .. }
            | CommandReply::DeadLetterLimitsSet(_)
            | CommandReply::RetentionSet(_)
            | CommandReply::BulkApplied { .. }
            | CommandReply::JobChanged(_)
            | CommandReply::ScheduleChanged { .. }
            | CommandReply::Evicted(_)
            | CommandReply::AccessChanged(_)
            | CommandReply::Audited(_)
            | CommandReply::SharePaused
            | CommandReply::AddedTo { .. }
            | CommandReply::LeaseSet
            | CommandReply::ShortageSet
            | CommandReply::Announced
            | CommandReply::ChildrenAdded { .. }
            | CommandReply::Saved { .. }
            | CommandReply::ErrorSaved { .. }
            | CommandReply::Waited { .. }
            | CommandReply::Proceeded(_)
            | CommandReply::Signalled(_),
        )
        | Err(
            Rejection::JobNotFound { .. }
            | Rejection::StaleToken { .. }
            | Rejection::WrongState { .. }
            | Rejection::JobIdConflict { .. }
            | Rejection::RequestIdConflict
            | Rejection::Full { .. }
            | Rejection::Invalid { .. }
            | Rejection::DependencyCycle { .. }
            | Rejection::QueueNotFound { .. }
            | Rejection::QueueNotEmpty { .. }
            | Rejection::ScheduleNotFound { .. }
            | Rejection::TokenNotFound { .. }
            | Rejection::TokenExists { .. }
            | Rejection::Saved { .. }
            | Rejection::PreconditionFailed { .. }
            | Rejection::StaleSession { .. },
        ) => {}
    }
    Outcome { rev: Rev(7), result }
}

/// Every error of a change of the voters, except `Unknown`, and `NotAutomatic`, which is sent only as a text.
fn change_errors() -> Vec<raft::ChangeError> {
    use raft::ChangeError::{
        Behind, InProgress, LabelTaken, LastVoter, NoQuorum, NoSuccessor, NoSuchVoter,
        NotAutomatic, NotLeader, OtherCluster, StillHeard, Stopped, TooMany, Unknown, Unreachable,
    };
    let [label, address, reason] = ["n4", "h:1", "why"].map(str::to_owned);
    let leader = raft::Peer { id: 5, label: label.clone(), address: address.clone() };
    let errors = vec![
        NotLeader { leader: Some(leader) },
        InProgress { change: "add n5".into() },
        LastVoter { label: label.clone() },
        NoSuchVoter { label: label.clone() },
        LabelTaken { label: label.clone(), address: address.clone() },
        Unreachable { label: label.clone(), address: address.clone(), reason: reason.clone() },
        OtherCluster { address, reason: reason.clone() },
        StillHeard { label: label.clone() },
        NoQuorum { responsive: 1, voters: 3 },
        Behind { label, reason },
        TooMany { limit: 15 },
        NoSuccessor,
        Stopped,
    ];
    // Fails to compile when an error is new: add it here and to the list above.
    for error in &errors {
        match error {
            NotLeader { .. }
            | InProgress { .. }
            | LastVoter { .. }
            | NoSuchVoter { .. }
            | LabelTaken { .. }
            | Unreachable { .. }
            | OtherCluster { .. }
            | StillHeard { .. }
            | NoQuorum { .. }
            | Behind { .. }
            | TooMany { .. }
            | NoSuccessor
            | NotAutomatic { .. }
            | Unknown
            | Stopped => {}
        }
    }
    errors
}

fn replace() -> raft::VoterChange {
    raft::VoterChange::Replace { label: "n1".into(), address: Some("h:1".into()) }
}

#[test]
fn requests_keep_the_bytes_of_their_format() {
    let submitted = CommandBatch { commands: vec![Bytes::from_static(b"xy")], remaining_ms: 5_000 };
    let claiming = ForwardedClaim {
        claim: samples::claim("w", "r"),
        wait_ms: 1,
        remaining_ms: 2,
        ticket: 3,
        client_may_retry: false,
    };
    let with = ForwardedClaimWithCapacity {
        forwarded: claiming.clone(),
        capacity: [("cores".into(), Resource::Amount(8))].into(),
        rank: 70,
    };
    let add = raft::VoterChange::Add { label: "n4".into(), address: "h:1".into() };
    let remove = raft::VoterChange::Remove { label: "n4".into() };
    let lack = LowMemory {
        used_bytes: 3,
        max_bytes: 2,
        available_bytes: None,
        severity: MemorySeverity::Severe,
    };
    let requests = [
        ("submit", Request::Submit(vec![submitted])),
        ("claim", Request::Claim(claiming)),
        (
            "settle",
            Request::ClaimResult(ClaimResult { ticket: 3, outcome: Err(AttemptError::Unknown) }),
        ),
        ("forget", Request::CancelClaim(ClaimCancellation { ticket: 3 })),
        ("read_index", Request::ReadIndex),
        ("resigning", Request::Resigning { term: 8 }),
        ("ping", Request::Ping),
        ("wall_clock", Request::WallClock),
        ("cause", Request::Cause { term: 8 }),
        ("worker_down", Request::WorkerDown { worker: WorkerId::parse("w").unwrap(), session: 9 }),
        ("change_voters", Request::ChangeVoters { change: replace(), wait_ms: 5 }),
        ("hand_over", Request::TransferLeadership { to: "n2".into() }),
        ("add_voter", Request::ChangeVoters { change: add, wait_ms: 5 }),
        ("remove_voter", Request::ChangeVoters { change: remove, wait_ms: 5 }),
        ("readiness", Request::Readiness(UpgradeReadiness { newest: 2, is_held: true })),
        ("claim_with", Request::ClaimWithCapacity(with.clone())),
        ("askers", Request::Pollers),
        ("listen_for", Request::ListenFor { workers: vec![WorkerId::parse("w").unwrap()] }),
        ("slow_disk", Request::SlowDisk { sync_ms: 450 }),
        ("memory_lack", Request::LowMemory(Some(lack))),
        ("contact", Request::Contact),
        ("room", Request::Resources),
        ("payload", Request::Payload(StoredPayload { rev: Rev(7), len: 300, hash: 9 })),
        ("callers_since", Request::CallersSince),
        ("condition", Request::Condition { index: 7 }),
        ("claim_of", Request::ClaimOfCaller(CallerId(9), with)),
    ];
    let requests: Vec<_> = requests
        .into_iter()
        .chain(log_requests().map(|request| ("job_logs", Request::JobLogs(request))))
        .chain([("dns", Request::Dns), ("fitness", Request::Fitness)])
        .chain([("hearing_and_load", Request::LivenessAndLoad { workers: vec![] })])
        .chain([("search_archive", Request::SearchArchive(Box::new(archive_search())))])
        .collect();
    let encoded: Vec<_> =
        requests.iter().map(|(name, request)| ((*name).to_owned(), request.encode())).collect();
    assert_golden("peers/calls/golden_requests.txt", &encoded);
    for ((_, request), (_, bytes)) in requests.into_iter().zip(&encoded) {
        assert_eq!(Request::decode(bytes), Ok(request));
    }
}

fn log_header() -> LogHeader {
    LogHeader {
        job: id("j"),
        number: JobNumber(1),
        added_at: WallMs(2),
        queue: queue("q"),
        token: Token(3),
        attempt: 4,
        worker: WorkerId::parse("w").unwrap(),
        claimed_at: WallMs(5),
    }
}

fn log_requests() -> [LogRequest; 4] {
    [
        LogRequest::Write(vec![LogWrite {
            header: log_header(),
            offset: 6,
            text: "x".into(),
            is_last: true,
        }]),
        LogRequest::List(id("j")),
        LogRequest::Read(id("j"), vec![(Token(3), 6..7)]),
        LogRequest::Delete(id("j")),
    ]
}

fn log_responses() -> [LogResponse; 4] {
    [
        LogResponse::Written(vec![true, false]),
        LogResponse::Listed(vec![StoredLog {
            header: log_header(),
            ranges: vec![0..1, 6..7],
            end: Some(7),
        }]),
        LogResponse::Read(vec![LogFragment { token: Token(3), offset: 6, bytes: "x".into() }]),
        LogResponse::Deleted,
    ]
}

/// The responses that log version 2 and later ones added.
fn responses_since_2() -> Vec<(&'static str, Response)> {
    let livenesses = [WorkerLiveness::Nothing, WorkerLiveness::Waits, WorkerLiveness::Something];
    let address = [10, 0, 0, 1].into();
    let caller = InsecureCaller { address, has_token: true, is_encrypted: false, ms_ago: 5 };
    let disk = VoterDiskSpace {
        free_bytes: 1,
        total_bytes: 2,
        reserve_bytes: 3,
        lacks_files: Some(InodesOrDescriptors::Descriptors),
        is_stalled: true,
    };
    vec![
        ("readiness", Response::Readiness(UpgradeReadiness { newest: 2, is_held: false })),
        ("operated_since_2", Response::Submitted(vec![Ok(outcomes_since_2())])),
        ("askers", Response::Pollers(vec![samples::poller()])),
        ("operated_since_4", Response::Submitted(vec![Ok(outcomes_since_4())])),
        (
            "hearing",
            Response::Liveness(WorkerLivenessReport { liveness: livenesses.into(), present: 7 }),
        ),
        ("contact", Response::Contact(contact())),
        (
            "room",
            Response::Resources(
                health(),
                VoterDiskAndMemory { disk: Some(disk), is_memory_spent: true },
            ),
        ),
        ("payload", Response::Payload(PayloadFetchResult::Here(Bytes::from_static(b"abc")))),
        ("payload_lacking", Response::Payload(PayloadFetchResult::Lacking)),
        ("payload_unknown", Response::Payload(PayloadFetchResult::Unknown)),
        (
            "callers_since",
            Response::CallersSince {
                open_to: InsecureAccess { has_cluster_key: true, callers: vec![caller] },
                known_for_ms: Some(7),
            },
        ),
        (
            "share_paused",
            Response::Submitted(vec![Ok(vec![outcome(Ok(CommandReply::SharePaused))])]),
        ),
        (
            "added_to",
            Response::Submitted(vec![Ok(vec![outcome(Ok(CommandReply::AddedTo {
                job: id("j"),
                number: Some(JobNumber(3)),
                effect: CallEffect::First,
            }))])]),
        ),
        ("lease_set", Response::Submitted(vec![Ok(vec![outcome(Ok(CommandReply::LeaseSet))])])),
        (
            "condition",
            Response::Condition(ReplicaCondition {
                stall: Some(crate::node::peers::Stage::Commit),
                transfers: vec![raft::SnapshotTransfer {
                    peer: 1,
                    received_bytes: 2,
                    total_bytes: 3,
                    bytes_per_second: 4,
                }],
                ..ReplicaCondition::default()
            }),
        ),
    ]
}

#[test]
fn responses_keep_the_bytes_of_their_format() {
    let refusals = [
        AttemptError::NotProposed,
        AttemptError::Overloaded { retry_after_ms: 1 },
        AttemptError::TooManyWaiters { retry_after_ms: 2 },
        AttemptError::Unknown,
        AttemptError::DiskFull,
    ];
    let submitted = std::iter::once(Ok(outcomes())).chain(refusals.map(Err)).collect();
    let claimed = Outcome { rev: Rev(7), result: Ok(CommandReply::Claimed(Vec::new())) };
    let phase = raft::ChangePhase::Committing;
    let progress = raft::ChangeProgress { phase, matched: 3, target: 4 };
    let unknown = Err(raft::ChangeError::Unknown);
    let ended = change_errors().into_iter().map(|error| {
        ("voters_not_changed", Response::VotersChanged(raft::ChangeState::Ended(Err(error))))
    });
    let causes = [
        LeaderChangeCause::Start,
        LeaderChangeCause::Transfer,
        LeaderChangeCause::Crash,
        LeaderChangeCause::Hang,
        LeaderChangeCause::Unknown,
    ];
    let causes = causes.into_iter().map(|cause| (cause.as_str(), Response::Cause(Some(cause))));
    let responses = [
        ("submitted", Response::Submitted(submitted)),
        ("claimed", Response::Claimed(Ok(claimed))),
        ("parked", Response::Waiting),
        ("settled", Response::ClaimResultReceived { is_wanted: true }),
        ("forgotten", Response::ClaimCancelled),
        ("read_index", Response::ReadIndex(Ok(12))),
        ("noted", Response::Acknowledged),
        ("pong", Response::Pong),
        ("declined", Response::Declined),
        ("wall_clock", Response::WallClock { wall_ms: 9 }),
        ("cause", Response::Cause(Some(LeaderChangeCause::Partition))),
        ("worker_down", Response::WorkerDown(SessionDownVote::Asked)),
        ("voters_underway", Response::VotersChanged(raft::ChangeState::Underway(progress))),
        ("voters_unknown", Response::VotersChanged(raft::ChangeState::Ended(unknown.clone()))),
        ("handed_over", Response::LeadershipTransferred(unknown.map(drop))),
        ("operated", Response::Submitted(vec![Ok(outcomes_of_operations())])),
        ("not_read", Response::ReadIndex(Err(AttemptError::Unknown))),
        ("no_cause", Response::Cause(None)),
        ("down", Response::WorkerDown(SessionDownVote::Down)),
        ("not_down", Response::WorkerDown(SessionDownVote::NotDown)),
    ];

    let responses = responses.into_iter().chain(causes).chain(ended).chain(responses_since_2());
    let logs = log_responses().map(|response| ("job_logs", Response::JobLogs(response)));
    let fitness = ServerFitness { obstacle: Some("o".into()), start_error: None };
    let lookup = raft::LookupStatus { name: "n".into(), took_ms: 2, error: Some("e".into()) };
    let limited = Grant { run_max_ms: state::GrantTimeLimit(Some(9)), ..grant() };
    let limited = outcome(Ok(CommandReply::Claimed(vec![ClaimedJob::Granted(limited)])));
    let responses: Vec<_> = responses
        .chain(logs)
        .chain([("dns", Response::Dns(Some(lookup))), ("fitness", Response::Fitness(fitness))])
        .chain([("granted_with_limit", Response::Submitted(vec![Ok(vec![limited])]))])
        .chain([(
            "busy_hearing",
            Response::BusyLiveness(WorkerLivenessReport { liveness: vec![], present: 7 }),
        )])
        .chain([("submitted_since_10", Response::Submitted(vec![Ok(outcomes_since_10())]))])
        .chain([("archived", Response::Archived(archive_page()))])
        .collect();
    let encoded: Vec<_> =
        responses.iter().map(|(name, response)| ((*name).to_owned(), response.encode())).collect();
    assert_golden("peers/calls/golden_responses.txt", &encoded);
    for ((_, response), (_, bytes)) in responses.into_iter().zip(&encoded) {
        assert_eq!(Response::decode(bytes), Ok(response));
    }
}

fn archive_search() -> ArchiveSearch {
    let filter = state::Filter { share: "acme".parse().ok(), ..state::Filter::default() };
    ArchiveSearch { filter, after: crate::node::ArchivePosition(7), limit: 300 }
}

fn archive_page() -> ArchivePage<ArchivedJob> {
    let id = state::JobId::parse("j").unwrap();
    let job = ArchivedJob { number: JobNumber(3), id, parent: None };
    let position = crate::node::ArchivePosition(9);
    ArchivePage { jobs: vec![(position, job)], next: Some(position) }
}

#[test]
fn a_call_for_another_group_is_refused() {
    let mut bytes = Request::Ping.encode().to_vec();
    bytes[2] = 1;
    assert!(matches!(Request::decode(&bytes), Err(CodecError::Malformed(_))));
}
