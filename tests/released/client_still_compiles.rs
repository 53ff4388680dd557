//! A program that was written for `quorate::client` and `quorate::wire` as they were released.
//!
//! **If a line here no longer compiles, neither do the programs of those who use the crate.** Leave the line, put back the
//! method, constructor or field that it names, and add the new one beside it. Lines are only added here, for what the next
//! release has. Struct literals and exhaustive matches may break: `Options` and `AddBatchRequest` stand here as literals
//! because they had no constructor.

use std::{collections::BTreeMap, time::Duration};

use quorate::wire::*;
use quorate::{
    client::{Added, Dialer, HeartbeatStatus, Message, StepError, Task, Tasks, Trust},
    queue::{OnDuplicate, QueuePattern, Scope, StepName, TokenName, WaitStatus},
};
use quorate::{
    client::{
        Answer, Claimed, Client, ClientError, Coalescing, Download, EventsRequest, Failure, Lease,
        Leases, ListRequest, Lost, Options, Told, address, fresh_job_id, fresh_request_id,
        is_terminal,
    },
    queue::{
        AttemptEnd, GroupName, JobId, JobState, OnDependencyFailure, Patch, QueueName, RequestId,
        Rev, ScheduleName, ShareName, Token, WorkType, WorkerId,
    },
};
use serde_json::value::RawValue;

use crate::{
    data,
    harness::{Server, TIMEOUT, User},
};

/// Reads fields, each as the type that it had.
macro_rules! read {
    ($value:expr => $($field:ident: $type:ty),* $(,)?) => {
        let value = &$value;
        $(let _: &$type = &value.$field;)*
    };
}

fn job_id(text: &str) -> JobId {
    JobId::parse(text).unwrap()
}

fn worker() -> WorkerId {
    WorkerId::parse("w1").unwrap()
}

fn queue() -> QueueName {
    QueueName::parse("mail").unwrap()
}

#[expect(clippy::field_reassign_with_default, reason = "a literal is no promise")]
fn job(id: &str) -> AddRequest {
    let mut job = AddRequest::default();
    job.work_id = Some(job_id(id));
    job.queue = Some(queue());
    job
}

fn client(server: &Server) -> Client {
    Client::new(Options {
        addresses: vec![server.address.parse().unwrap()],
        timeout: TIMEOUT,
        patience: Options::DEFAULT_PATIENCE,
        access_token: AccessToken::parse("0123456789abcdef").ok(),
    })
}

async fn grant(client: &Client) -> GrantedWork {
    let mut claim = ClaimRequest::new(worker());
    claim.queues = vec![queue()];
    claim.wait_ms = Some(10_000);
    let Answer { value, body } = client.claim(claim).await.unwrap();
    assert!(!body.is_empty());
    read!(value => status: Done, rev: Rev);
    match value.work {
        Some(Work::Granted(work)) => *work,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_a_release_adds_and_does_jobs() {
    let user = User::new();
    let server = Server::start(&user, &user.path("data"));
    let client = client(&server);

    let mut everything = AddRequest::parse(br#"{"payload": {"n": 1}, "queue": "later"}"#).unwrap();
    everything.work_type = WorkType::parse("send").ok();
    everything.priority = Some(80);
    everything.delay_ms = Some(3_600_000);
    everything.run_at_ms = None;
    everything.lease_ms = Some(60_000);
    everything.max_attempts = Some(5);
    everything.backoff = Some(Backoff::default());
    everything.expires_in_ms = Some(7_200_000);
    everything.depends_on = vec![];
    everything.on_dependency_failure = Some(OnDependencyFailure::Run);
    everything.group = GroupName::parse("g").ok();
    everything.tags = BTreeMap::from([("k".to_owned(), "v".to_owned())]);
    let added = client.add(everything).await.unwrap().value;
    read!(added => status: Done, work_id: JobId, queue: QueueName, work_type: WorkType, priority: u8, state: JobState,
        duplicate: bool, rev: Rev);
    assert_eq!(added.state, JobState::Scheduled);

    let items = vec![job("a"), job("b"), job("c"), job("d")];
    let batch = AddBatchRequest { items, atomic: true, request_id: Some(fresh_request_id()) };
    let added = client.add_batch(batch).await.unwrap().value;
    read!(added => status: Done, count: usize, work_ids: Vec<JobId>, items: Vec<Item<AddedItem>>, rev: Rev);
    let Item::Done(first) = &added.items[0] else { panic!("{added:?}") };
    read!(first => work_id: JobId, duplicate: bool);

    let work = grant(&client).await;
    read!(work => work_id: JobId, queue: QueueName, work_type: WorkType, payload: Box<RawValue>, priority: u8,
        attempt: u32, max_attempts: u32, token: Token, lease_ms: u64, lease_expires_in_ms: u64, added_at_ms: u64,
        tags: BTreeMap<String, String>);
    let (id, Token(token)) = (work.work_id.clone(), work.token);
    client.start(id.clone(), work.token).await.unwrap();
    let beat =
        format!(r#"{{"node_id": "w1", "work_id": "{id}", "token": {token}, "progress": 5}}"#);
    let beaten =
        client.heartbeat(&HeartbeatRequest::parse(beat.as_bytes()).unwrap()).await.unwrap().value;
    read!(beaten => items: Vec<Beaten>, drain: bool, rev: Rev);
    read!(beaten.items[0] => work_id: JobId, token: Token, status: BeatStatus, lease_expires_in_ms: Option<u64>);
    assert_eq!(beaten.items[0].status, BeatStatus::Extended);
    let held = format!(r#"{{"work_id": "{id}", "token": {token}}}"#);
    let settled =
        client.release(&ReleaseRequest::parse(held.as_bytes()).unwrap()).await.unwrap().value;
    read!(settled => status: Done, work_id: JobId, run_at_ms: Option<u64>, then: Vec<AddedItem>, duplicate: bool, rev: Rev);

    let work = grant(&client).await;
    let failed = format!(
        r#"{{"work_id": "{}", "token": {}, "error": "boom", "retry": false}}"#,
        work.work_id, work.token.0
    );
    client.fail(&FailRequest::parse(failed.as_bytes()).unwrap()).await.unwrap();
    let work = grant(&client).await;
    let done =
        format!(r#"{{"work_id": "{}", "token": {}, "result": [1]}}"#, work.work_id, work.token.0);
    client.complete(&CompleteRequest::parse(done.as_bytes()).unwrap()).await.unwrap();

    let mut claim = ClaimRequest::new(worker());
    claim.max = Some(1);
    claim.session = None;
    claim.work_types = vec![];
    claim.lease_ms = Some(60_000);
    claim.request_id = RequestId::parse("claim").ok();
    claim.labels = BTreeMap::new();
    let claimed = client.claim_batch(claim).await.unwrap().value;
    read!(claimed => status: Done, count: usize, items: Vec<Work>, rev: Rev);
    client.cancel(job_id("d")).await.unwrap();

    let ended = client.get(&work.work_id, Duration::from_secs(1)).await.unwrap().value;
    read!(ended => job: Job, rev: Rev);
    read!(ended.job => work_id: JobId, state: JobState, queue: Option<QueueName>, work_type: Option<WorkType>,
        payload: Option<Box<RawValue>>, priority: Option<u8>, attempt: Option<u32>, max_attempts: Option<u32>,
        attempts_lost: Option<u32>, attempts: Vec<Attempt>, token: Option<Token>, node_id: Option<WorkerId>,
        lease_expires_in_ms: Option<u64>, lease_ms: Option<u64>, added_at_ms: Option<u64>, run_at_ms: Option<u64>,
        ready_in_ms: Option<u64>, ended_at_ms: Option<u64>, result: Option<Box<RawValue>>, error: Option<String>,
        progress: Option<Box<RawValue>>, depends_on: Vec<JobId>, group: Option<GroupName>,
        tags: BTreeMap<String, String>, tombstone: bool, archived: bool);
    read!(ended.job.attempts[0] => attempt: u32, token: Token, node_id: WorkerId, claimed_at_ms: u64,
        ended_at_ms: Option<u64>, end: Option<AttemptEnd>, error: Option<String>);
    assert!(is_terminal(ended.job.state));
    let history = client.history(&[JobState::Failed, JobState::Completed], 10).await.unwrap().value;
    read!(history => history: Vec<Job>, count: usize, archive_unavailable: Option<String>, rev: Rev);
    assert_eq!(history.count, 2);

    let mut wanted = ListRequest::default();
    (wanted.queue, wanted.limit) = (Some(queue()), 1);
    (wanted.states, wanted.work_type, wanted.tags) = (vec![], None, vec![]);
    let page = client.list(&wanted).await.unwrap().value;
    read!(page => items: Vec<Job>, next: Option<String>, rev: Rev);
    wanted.after = page.next;
    assert_ne!(client.list(&wanted).await.unwrap().value.items[0].work_id, page.items[0].work_id);
    let retry = RetryRequest::parse(br#"{"queue": "mail", "state": "failed"}"#).unwrap();
    let retried = client.retry(retry).await.unwrap().value;
    read!(retried => status: Done, count: usize, work_ids: Vec<JobId>, dry_run: bool, more: bool, duplicate: bool, rev: Rev);
    assert_eq!(retried.count, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_a_release_runs_queues_workers_and_voters() {
    let user = User::new();
    let server = Server::start(&user, &user.path("data"));
    let client = client(&server);

    let mut events = client.events(EventsRequest::default());
    let Told::Listening { address: _ } = events.next().await.unwrap() else { panic!("it listens") };
    let mut change = SetQueueRequest::default();
    (change.paused, change.max_jobs, change.max_bytes) =
        (Patch::Set(false), Patch::Set(9), Patch::Clear);
    (change.default_lease_ms, change.max_attempts) = (Patch::Set(60_000), Patch::Keep);
    (change.max_leased, change.rate_per_second) = (Patch::Keep, Patch::Keep);
    let set = client.set_queue(&queue(), change).await.unwrap().value;
    read!(set => status: Done, queue: Queue, duplicate: bool, rev: Rev);
    read!(set.queue => queue: QueueName, paused: bool, max_jobs: Option<u64>, max_bytes: Option<u64>,
        default_lease_ms: Option<u64>, max_attempts: Option<u32>, max_leased: Option<u64>, rate_per_second: Option<u32>,
        jobs: u64, bytes: u64, leased: u64, by_status: StateCounts, oldest_pending_ms: Option<u64>);
    client.add(job("a")).await.unwrap();
    let event = loop {
        match events.next().await.unwrap() {
            Told::Event { event, json } if event.event_type == EventType::JobAdded => {
                assert!(json.contains("job_added"));
                break event;
            }
            Told::Event { .. } => {}
            other => panic!("{other:?}"),
        }
    };
    read!(event => id: String, event_type: EventType, at_ms: u64, work_id: Option<JobId>, queue: Option<QueueName>,
        work_type: Option<WorkType>, state: Option<JobState>, rev: Option<Rev>, attempt: Option<u32>,
        token: Option<Token>, end: Option<AttemptEnd>, node_id: Option<String>, kind: Option<MemberKind>,
        incarnation: Option<u64>, leader_id: Option<String>, term: Option<u64>, gap_ms: Option<u64>,
        cause: Option<String>, reason: Option<String>, after: Option<String>, missed: Option<u64>);
    assert_eq!(events.last_id(), Some(event.id.as_str()));

    let operated = client.pause_queue(&queue()).await.unwrap().value;
    read!(operated => status: Done, queue: QueueName, count: Option<u64>, duplicate: bool, rev: Rev);
    client.resume_queue(&queue()).await.unwrap();
    let queues = client.queues(None).await.unwrap().value;
    read!(queues => queues: Vec<Queue>, count: usize, next: Option<QueueName>, rev: Rev);
    read!(client.queue(&queue()).await.unwrap().value => queue: Queue, rev: Rev);
    grant(&client).await;
    let workers = client.workers(None).await.unwrap().value;
    read!(workers => workers: Vec<Worker>, count: usize, next: Option<WorkerId>, rev: Rev);
    let one = client.worker(&worker()).await.unwrap().value;
    read!(one => worker: Worker, rev: Rev);
    read!(one.worker => node_id: WorkerId, labels: BTreeMap<String, String>, session: Option<u64>, down: bool,
        draining: bool, held: usize, last_seen_at_ms: u64, last_seen_ms_ago: u64);
    let operated = client.drain_worker(&worker()).await.unwrap().value;
    read!(operated => status: Done, node_id: WorkerId, duplicate: bool, rev: Rev);
    client.resume_worker(&worker()).await.unwrap();
    client.purge_queue(&queue()).await.unwrap();
    client.get(&job_id("a"), TIMEOUT).await.unwrap();
    client.delete_queue(&queue()).await.unwrap();

    let totals = client.work_status().await.unwrap().value;
    read!(totals => total_items: u64, by_status: StateCounts, by_type: BTreeMap<WorkType, u64>,
        queues: BTreeMap<QueueName, QueueStatus>, is_leader: bool, leader_id: Option<String>, rev: Rev);
    read!(QueueStatus::default() => by_state: StateCounts, oldest_pending_ms: Option<u64>, paused: bool);
    let status = client.status().await.unwrap().value;
    read!(status => node_id: String, role: String, leader_id: Option<String>, term: u64, alive_peers: usize,
        voters: Vec<String>, learners: Vec<String>, commit_index: u64, applied_index: u64, rev: Rev, state_hash: String,
        uptime_ms: u64, version: String, swim: Option<Swim>, archive: Option<ArchiveStatus>, work: WorkStatus);
    read!(status.swim.unwrap() => members: usize, suspect: usize, down: usize);
    read!(status.archive.unwrap() => available: bool, jobs: u64, bytes: u64, written: u64, dropped: u64,
        unreadable: u64, detail: String);
    let election = client.election_status().await.unwrap().value;
    read!(election => node_id: String, role: String, leader_id: Option<String>, is_leader: bool, term: u64,
        last_change: Option<LeaderChange>, changes: Vec<LeaderChange>);
    read!(election.changes[0] => term: u64, leader_id: String, at_ms: u64, gap_ms: u64, cause: String);
    let peers = client.peers().await.unwrap().value;
    read!(peers => node_id: String, gossip: bool, cluster: Option<String>, profile: Option<String>, count: usize,
        peers: Vec<PeerMember>);
    read!(peers.peers[0] => node_id: String, state: MemberState, kind: Option<MemberKind>, incarnation: u64,
        gossip_addr: String, peer_addr: Option<String>, http_addr: Option<String>, session: Option<u64>,
        version: Option<String>, labels: BTreeMap<String, String>, rtt_us: Option<u64>, since_at_ms: u64,
        since_ms_ago: u64, is_self: bool);
    read!(client.health().await.unwrap().value => status: String, node_id: String, version: String, insecure: bool);
    let ready = client.ready().await.unwrap().value;
    read!(ready => status: String, checks: Vec<Check>);
    read!(ready.checks[0] => name: String, ok: bool, detail: String);

    let mut backup: Download = client.backup(Freshness::Linearizable).await.unwrap();
    assert!(!backup.next().await.unwrap().unwrap().is_empty());
    let voter = |name: &str| {
        let body = format!(r#"{{"node_id": "{name}", "wait_ms": 1000}}"#);
        VoterRequest::parse(body.as_bytes(), TakesAddress::Optional).unwrap()
    };
    read!(voter("n1") => node_id: String, peer_addr: Option<String>, wait_ms: Option<u64>);
    let removed = client.remove_voter(&voter("nobody")).await.unwrap().value;
    read!(removed => status: String, node_id: String, duplicate: bool, match_index: Option<u64>, target_index: Option<u64>);
    client.add_voter(&voter("n1")).await.unwrap_err();
    let Err(ClientError::Api(refusal)) = client.replace_voter(&voter("nobody")).await else {
        panic!("there is no such voter")
    };
    read!(refusal => error: String, code: Code, retryable: bool, applied: Applied,
        details: serde_json::Map<String, serde_json::Value>);
    assert!(!ClientError::Api(refusal).may_be_answered_yet());
    let to = TransferRequest::parse(br#"{"to": "n1"}"#).unwrap();
    let transferred = client.transfer(&to).await.unwrap().value;
    read!(transferred => status: String, leader_id: String, term: u64, duplicate: bool);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_a_release_does_much_at_once() {
    let user = User::new();
    let server = Server::start(&user, &user.path("data"));
    let client = Coalescing::new(client(&server));
    let mut job = job("a");
    job.work_id = Some(fresh_job_id());
    let added: AddedItem = client.add(job).await.unwrap();
    let Some(Work::Granted(work)) = client.claim(ClaimRequest::new(worker())).await.unwrap() else {
        panic!("it was added")
    };
    assert_eq!(work.work_id, added.work_id);
    let done = format!(r#"{{"work_id": "{}", "token": {}}}"#, work.work_id, work.token.0);
    let done = CompleteRequest::parse(done.as_bytes()).unwrap();
    let settled: SettleResponse = client.complete(done).await.unwrap();
    assert_eq!(settled.status, Done::Completed);
    assert!(client.client().health().await.is_ok());
}

#[test]
fn a_program_of_a_release_reads_what_others_wrote() {
    let codes: Vec<(&str, u16, bool, Applied, &str)> = Code::ALL
        .iter()
        .map(|code| {
            (code.as_str(), code.http_status(), code.is_retryable(), code.applied(), code.when())
        })
        .collect();
    assert!(codes.iter().any(|code| code.0 == "stale_token" && code.1 == 409));
    let error = ApiError::invalid("queue", "is odd").with("more", 1).at("items", 3).alone();
    assert_eq!((error.retry_after_ms(), error.code), (None, Code::InvalidArgument));
    assert_eq!(ApiError::too_large("payload", 2, 1).code, Code::PayloadTooLarge);
    assert_eq!(ApiError::new(Code::NotFound, "no").applied, Applied::No);
    assert_eq!(parse_duration_ms("1h 5m"), Some(3_900_000));
    let token = AccessToken::parse("0123456789abcdef").unwrap();
    assert!(token.is_in(&token.credentials()));
    assert_eq!(Freshness::parse(Some("consistency=stale")).unwrap().as_str(), "stale");
    assert!(EventType::ALL.iter().any(|event_type| event_type.as_str() == "gap"));
    assert_eq!(Event::new("a-1".to_owned(), EventType::Gap, 5).at_ms, 5);
    let events = EventsQuery::parse(Some("types=job_*&queue=mail&after=a-1")).unwrap();
    assert!(events.wants(EventType::JobAdded, Some(&queue())) && !events.types.is_empty());
    read!(ListQuery::parse(Some("limit=3")).unwrap() => queue: Option<QueueName>, states: Vec<JobState>,
        work_type: Option<WorkType>, tags: Vec<(String, String)>, limit: u32, after: Option<Cursor>, freshness: Freshness);
    assert_eq!(Cursor::parse("c1-1f").unwrap().to_string(), "c1-1f");
    read!(HistoryQuery::parse(None).unwrap() => states: Vec<JobState>, limit: usize, freshness: Freshness);
    read!(ReadQuery::parse(None).unwrap() => wait_ms: Option<u64>, freshness: Freshness);
    let names = NamesQuery::parse(None, QueueName::parse).unwrap();
    read!(names => limit: u32, after: Option<QueueName>, freshness: Freshness);
    assert!(ClaimRequest::parse(ClaimKind::One, b"", Some("node_id=w1")).is_ok());
    assert!(AddBatchRequest::parse(br#"{"items": [{}]}"#).is_ok());
    assert!(CompleteBatchRequest::parse(br#"{"items": []}"#).is_ok());
    assert!(CancelRequest::parse(br#"{"work_id": "a"}"#).is_ok());
    assert!(StartRequest::parse(br#"{"work_id": "a", "token": 1}"#).is_ok());
    assert!(OperationRequest::parse(b"").unwrap().request_id.is_none());
    assert!(SetQueueRequest::parse(b"").is_ok());
    assert_eq!(ConfigChange::parse(br#"{"hold_ms": 5}"#).unwrap()["hold_ms"], "5");
    let lease = r#"{"node_id":"n1","leader_id":"n1","is_leader":true,"term":1,"quorum_acknowledged_ms_ago":1,"commit_index":1,
        "followers":[{"node_id":"n1","is_voter":true,"match_index":1,"acknowledged_ms_ago":0}],"reads":"read_index","new":1}"#;
    let lease: LeaseStatus = serde_json::from_str(lease).unwrap();
    read!(lease => node_id: String, leader_id: Option<String>, is_leader: bool, term: u64,
        quorum_acknowledged_ms_ago: Option<u64>, commit_index: u64, followers: Vec<Follower>, reads: Reads);
    read!(lease.followers[0] => node_id: String, is_voter: bool, match_index: u64, acknowledged_ms_ago: Option<u64>);
    let held = r#"{"node_id":"w1","work_items":[],"count":0,"rev":1}"#;
    read!(serde_json::from_str::<ForNodeResponse>(held).unwrap() => node_id: WorkerId, work_items: Vec<Job>,
        count: usize, rev: Rev);
    let settings =
        r#"{"settings":[{"key":"log","value":"info","origin":"default","changeable":true}]}"#;
    let settings: ConfigResponse = serde_json::from_str(settings).unwrap();
    read!(settings.settings[0] => key: String, value: String, origin: String, changeable: bool);
    let snapshot = r#"{"status":"written","node_id":"n1","log_index":7}"#;
    read!(serde_json::from_str::<SnapshotResponse>(snapshot).unwrap() => status: String, node_id: String, log_index: u64);
    let stopping = r#"{"status":"shutting_down","node_id":"n1"}"#;
    read!(serde_json::from_str::<ShutdownResponse>(stopping).unwrap() => status: String, node_id: String);
    let limits = (
        JSON_DEPTH_MAX,
        BATCH_ITEMS_MAX,
        CLAIM_NAMES_MAX,
        PAYLOAD_BYTES_MAX,
        RESULT_BYTES_MAX,
        ERROR_BYTES_MAX,
    );
    assert_eq!(limits, (128, 1000, 100, 1 << 20, 256 << 10, 16 << 10));
    assert_eq!(
        (PAGE_MAX, WAIT_MS_MAX, LEASE_MS, DEPENDENCIES_MAX, TAGS_MAX),
        (1000, 60_000, 100..=43_200_000, 1000, 16)
    );
}

// From here on: what release 0.2 added.

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_0_2_places_jobs_and_does_things_to_many() {
    let user = User::new();
    let server = Server::start(&user, &user.path("data"));
    let client = client(&server);
    let mut needy = job("needy");
    needy.needs = BTreeMap::from([
        ("cores".to_owned(), Need::Amount(4)),
        ("gpu".to_owned(), Need::Kind("a100".to_owned())),
    ]);
    (needy.depends_min, needy.run_max_ms, needy.private) = (None, Some(60_000), Some(false));
    needy.share = ShareName::parse("alice").ok();
    client.add(needy).await.unwrap();
    let why = client.why(&job_id("needy")).await.unwrap().value;
    read!(why => work_id: Option<JobId>, queue: Option<QueueName>, state: Option<JobState>, reasons: Vec<Reason>, rev: Rev);
    read!(why.reasons[0] => code: WhyCode, text: String);
    assert_eq!(client.why_queue(&queue()).await.unwrap().value.reasons.len(), 1);
    let mut claim = ClaimRequest::new(worker());
    claim.capacity = BTreeMap::from([
        ("cores".to_owned(), Has::Amount(8)),
        ("gpu".to_owned(), Has::Kinds(vec!["a100".to_owned()])),
    ]);
    (claim.rank, claim.dependencies, claim.wait_ms) = (Some(5), true, Some(10_000));
    let Some(Work::Granted(work)) = client.claim(claim).await.unwrap().value.work else {
        panic!("it fits")
    };
    let failed = format!(
        r#"{{"work_id": "needy", "token": {}, "error": "boom", "retry": false}}"#,
        work.token.0
    );
    client.fail(&FailRequest::parse(failed.as_bytes()).unwrap()).await.unwrap();

    let errors = client.errors(&ListRequest::default()).await.unwrap().value;
    read!(errors => errors: Vec<ErrorGroup>, count: u64, rev: Rev);
    read!(errors.errors[0] => id: ErrorGroupId, error: String, count: u64, first_at_ms: u64, last_at_ms: u64,
        work_id: JobId, example: String);
    read!(client.count(&ListRequest::default()).await.unwrap().value => count: u64, rev: Rev);
    let change =
        ChangeRequest::parse(br#"{"work_id": "needy", "priority": 70, "by": "me"}"#).unwrap();
    let changed = client.change(change).await.unwrap().value;
    read!(changed => status: BulkDone, work_id: JobId, duplicate: bool, rev: Rev);
    let bulk =
        BulkRequest::parse(br#"{"do": "retry", "where": {"error": "boom"}, "dry_run": true}"#)
            .unwrap();
    read!(bulk => deed: BulkDeed, filter: JobFilter, change: Option<JobChanges>, limit: u32, after: Option<Cursor>,
        dry_run: bool, by: Option<String>, request_id: Option<RequestId>);
    let done = client.bulk(bulk).await.unwrap().value;
    read!(done => status: BulkDone, count: u64, work_ids: Vec<JobId>, next: Option<String>, stopped: Option<String>,
        dry_run: bool, duplicate: bool, rev: Rev);
    assert_eq!(done.count, 1);
    let letters = SetDeadLettersRequest::parse(br#"{"max_jobs": 9}"#).unwrap();
    client.set_dead_letters(letters).await.unwrap();
    let letters = client.dead_letters().await.unwrap().value;
    read!(letters => max_jobs: u64, max_bytes: u64, jobs: u64, bytes: u64, dropped: u64, rev: Rev);
    let discard = DiscardRequest::parse(br#"{"work_id": "needy"}"#).unwrap();
    let discarded = client.discard(discard).await.unwrap().value;
    read!(discarded => status: String, count: u64, more: bool, duplicate: bool, rev: Rev);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_0_2_has_schedules() {
    let user = User::new();
    let server = Server::start(&user, &user.path("data"));
    let (client, name) = (client(&server), ScheduleName::parse("nightly").unwrap());
    let set = SetScheduleRequest::parse(br#"{"cron": "0 3 * * *", "time_zone": "Europe/Berlin"}"#)
        .unwrap();
    read!(set => cron: Option<String>, time_zone: Option<String>, every_ms: Option<u64>, job: AddRequest,
        missed: MissedTimes, missed_max: u32, overlap: Overlapping, paused: Option<bool>, request_id: Option<RequestId>);
    let set = client.set_schedule(&name, set).await.unwrap().value;
    read!(set => status: Option<Done>, schedule: Schedule, duplicate: bool, rev: Rev);
    read!(set.schedule => schedule: ScheduleName, cron: Option<String>, time_zone: Option<String>, every_ms: Option<u64>,
        job: Box<RawValue>, missed: MissedTimes, missed_max: Option<u32>, overlap: Overlapping, paused: bool,
        times_ms: Vec<u64>, last_work_id: Option<JobId>, added: u64, skipped: u64);
    assert_eq!(client.schedule(&name, 3).await.unwrap().value.schedule.times_ms.len(), 3);
    let ran = client.run_schedule(&name).await.unwrap().value;
    read!(ran => status: Done, schedule: ScheduleName, work_id: Option<JobId>, duplicate: bool, rev: Rev);
    client.pause_schedule(&name).await.unwrap();
    client.resume_schedule(&name).await.unwrap();
    let schedules = client.schedules(None).await.unwrap().value;
    read!(schedules => schedules: Vec<Schedule>, count: usize, next: Option<ScheduleName>, rev: Rev);
    client.delete_schedule(&name).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_0_2_is_a_worker() {
    let user = User::new();
    let server = Server::start(&user, &user.path("data"));
    let client = client(&server);
    for id in ["a", "b"] {
        client.add(job(id)).await.unwrap();
    }
    let mut claim = ClaimRequest::new(worker());
    claim.queues = vec![queue()];
    let work = |job: Claimed| async move {
        job.progress(&5)?;
        let _: serde_json::Value = job.read()?;
        if job.work_id.as_str() == "a" {
            job.complete(&1, vec![]).await?;
            return Ok(0);
        }
        let _ = (Failure::new("x"), Failure::retry_in("x", Duration::ZERO));
        Err(Failure::for_good("boom"))
    };
    let has_ended = async {
        client.get(&job_id("a"), TIMEOUT).await.unwrap();
        client.get(&job_id("b"), TIMEOUT).await.unwrap();
    };
    let worker = quorate::client::Worker::new(&client, claim).concurrency(2);
    worker.run_until(work, has_ended).await.unwrap();
    client.add(job("c")).await.unwrap();
    let leases = Leases::new(&client, self::worker());
    let lease: Lease = leases.hold(&grant(&client).await);
    lease.progress(RawValue::from_string("5".to_owned()).unwrap());
    let lost: Option<Lost> = lease.is_lost();
    assert!(lost.is_none());
    lease.end();
    assert_eq!(address::base_url("n1:8770").as_deref(), Ok("http://n1:8770"));
    assert!(address::host_port("n1").is_err() && Options::from_env().is_ok());
}

// From here on: what release 0.3 added.

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_0_3_uses_a_closed_cluster() {
    let mut user = User::new();
    user.queue(&["keygen", "--cluster", data::KEY]).with_code(0);
    user.set("QUEUE_CLUSTER_KEY_FILE", data::KEY);
    let server = data::start(&mut user).unwrap();
    let admin = user.queue(&["token", "create", "admin", "--scope", "admin"]).with_code(0);
    let admin = AccessToken::parse(&admin).unwrap();
    let options = Options {
        addresses: vec![server.address.parse().unwrap()],
        timeout: TIMEOUT,
        patience: Options::DEFAULT_PATIENCE,
        access_token: Some(admin.clone()),
    };
    Dialer::new(&options, &Trust::Token).dial(&options.addresses[0]).await.map(drop).unwrap();
    let client = Client::trusting(options, Trust::default());
    assert!(matches!(
        Trust::parse(&client.authorities().await.unwrap()),
        Ok(Trust::Authorities(_))
    ));
    assert!(matches!(Trust::read("system"), Ok(Trust::System)) && Trust::from_env().is_ok());
    let repinned = AccessToken::generate().with_pin(admin.pin().unwrap());
    assert!(repinned.as_str().starts_with("q1_"));
    assert!(AccessToken::of_cluster(&repinned.credentials()).is_some());

    let create = CreateTokenRequest::parse(br#"{"name": "mailer", "scopes": ["add"]}"#).unwrap();
    read!(create => name: TokenName, scopes: Vec<Scope>, expires_in_ms: Option<u64>, queues: Vec<QueuePattern>,
        requests_per_second: Option<u32>, bytes_per_second: Option<u64>, secret: Option<AccessToken>,
        request_id: Option<RequestId>);
    let created = client.create_token(create).await.unwrap().value;
    read!(created => status: Done, name: TokenName, secret: AccessToken, duplicate: bool, rev: Rev);
    let tokens = client.tokens().await.unwrap().value;
    read!(tokens => tokens: Vec<TokenInfo>, count: usize, rev: Rev);
    read!(tokens.tokens[0] => name: TokenName, scopes: Vec<Scope>, queues: Vec<QueuePattern>,
        requests_per_second: Option<u32>, bytes_per_second: Option<u64>, created_at_ms: u64, expires_at_ms: Option<u64>,
        last_used_at_ms: Option<u64>, exposed: bool);
    let revoked = client.revoke_token(&created.name).await.unwrap().value;
    read!(revoked => status: Done, name: TokenName, duplicate: bool, rev: Rev);
    read!(client.gossip_keys().await.unwrap().value => keys: Vec<String>);
    read!(client.reload().await.unwrap().value => applied: Vec<String>, restart: Vec<String>);
    read!(client.open_cluster().await.unwrap().value => is_closed: bool, duplicate: bool, rev: Rev);
    assert!(client.close_cluster(true).await.unwrap().value.is_closed);
    let audit = client.audit(None, None, 10).await.unwrap().value;
    read!(audit => calls: Vec<AuditedCall>, count: usize, next: Option<u64>, rev: Rev);
    for call in audit.calls {
        read!(call => number: u64, at_ms: u64, node_id: String, caller: Option<String>, from: String,
            forwarded_for: Option<String>, method: String, path: String, details: BTreeMap<String, serde_json::Value>,
            status: Option<u16>, code: Option<String>, rev: Option<Rev>, left_out: u64);
    }
    let status = client.status().await.unwrap().value;
    read!(status => headline: Option<String>, summary: Option<String>, scopes: Option<Vec<String>>, open_to: Option<String>);
    read!(status.work => queue_count: Option<usize>);
    for trouble in status.troubles.unwrap() {
        read!(trouble => headline: Option<String>, since_at_ms: Option<u64>);
    }
    read!(client.peers().await.unwrap().value.peers[0] => free_bytes: Option<u64>);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_0_3_claims_with_each_end_and_reads_statistics() {
    let mut user = User::new();
    let server = data::start(&mut user).unwrap();
    let client = client(&server);
    for id in ["a", "b", "c"] {
        client.add(job(id)).await.unwrap();
    }
    let held = |work: Option<Work>, more: &str| {
        let Some(Work::Granted(work)) = work else { panic!("a job waits") };
        format!(r#"{{"work_id": "{}", "token": {}{more}}}"#, work.work_id, work.token.0)
            .into_bytes()
    };
    let claim = || ClaimRequest::new(worker());
    let first = held(client.claim(claim()).await.unwrap().value.work, "");
    read!(AndClaim::<CompleteRequest>::parse(&first).unwrap() => request: CompleteRequest, next: Option<Box<ClaimRequest>>);
    let done = CompleteRequest::parse(&first).unwrap();
    let (_, second): (SettleResponse, _) = client.complete_and_claim(&done, claim()).await.unwrap();
    let failed = FailRequest::parse(&held(second, r#", "error": "boom", "retry": false"#)).unwrap();
    let (_, third) = client.fail_and_claim(&failed, claim()).await.unwrap();
    let done = CompleteRequest::parse(&held(third, "")).unwrap();
    let coalescing = Coalescing::new(client.clone());
    assert!(coalescing.complete_and_claim(done, claim()).await.unwrap().1.is_none());
    let news = client.news(&worker(), vec![], Duration::from_millis(1)).await.unwrap();
    read!(news => lost: Option<Vec<Beaten>>);
    let leases = Leases::new(&client, worker());
    leases.use_client(&client);
    let status: HeartbeatStatus = leases.status().borrow().clone();
    read!(status => drain: bool, error: Option<ClientError>);

    let (all, form) = (ListRequest::default(), ListForm::default().newest_first().brief());
    read!(form => order: ListOrder, brief: bool);
    let newest = client.list_as(&all, form).await.unwrap().value.items.remove(0);
    assert_eq!(newest.work_id, job_id("c"));
    read!(newest => error_group: Option<ErrorGroupId>);
    read!(client.get(&job_id("a"), Duration::ZERO).await.unwrap().value => dependencies: Option<Vec<RelatedJob>>,
        dependents: Option<Vec<RelatedJob>>);
    read!(client.count_by_state(&all).await.unwrap().value => states: Option<StateCounts>);
    read!(client.errors(&all).await.unwrap().value.errors[0] => queues: BTreeMap<QueueName, u64>);
    let among = BulkAmong::parse(br#"{"do": "retry", "where": {"work_ids": ["b"]}}"#).unwrap();
    read!(among => request: BulkRequest, work_ids: Option<Vec<JobId>>);
    read!(among.request.filter.past => ended_before_ms: Option<u64>);
    assert_eq!(client.bulk_among(among).await.unwrap().value.count, 1);

    let query = RatesQuery::parse(Some("queue=mail")).unwrap();
    read!(query => steps: u64, step_ms: u64, queue: Vec<QueueName>);
    let rates = client.rates(&query).await.unwrap().value;
    read!(rates => from_ms: u64, step_ms: u64, total: Rates, queues: BTreeMap<QueueName, Rates>, since_ms: u64,
        gaps: Vec<CountingGap>, rev: Rev);
    read!(rates.total => added: Vec<u32>, completed: Vec<u32>, retried: Vec<u32>, failed: Vec<u32>,
        wait_ms: Option<Percentiles>, run_ms: Option<Percentiles>);
    let query = UsageQuery::default();
    read!(query => by: UsageBy, step: UsageStep, steps: Option<u64>, name: Option<String>, format: UsageFormat,
        freshness: Freshness);
    assert_eq!((query.by.as_str(), query.step.as_str(), query.periods()), ("queue", "day", 30));
    let usage = client.usage(&query).await.unwrap().value;
    read!(usage => by: UsageBy, step: UsageStep, from_ms: u64, step_ms: u64, rows: Vec<UsageRow>, other: Usage,
        periods: Vec<Usage>, since_ms: u64, gaps: Vec<CountingGap>, rev: Rev);
    read!(usage.rows[0] => name: String, usage: Usage);
    read!(usage.other => jobs: u64, failed: u64, run_ms: u64);
    let mut table: Download = client.usage_csv(&query).await.unwrap();
    assert!(table.next().await.unwrap().unwrap().starts_with(b"day_utc,"));
}

#[test]
fn a_program_of_0_3_reads_what_others_wrote() {
    read!(AuditQuery::parse(None).unwrap() => since_ms: Option<u64>, limit: u32, after: Option<u64>, freshness: Freshness);
    read!(StatusQuery::parse(None).unwrap() => queues: Option<usize>);
    assert!(matches!(LeaseQuery::parse(Some("of=leader")).unwrap().of, Some(LeaseOf::Leader)));
    read!(PageQuery::parse(None).unwrap() => list: ListQuery, form: ListForm);
    read!(CountQuery::parse(None).unwrap() => list: ListQuery, by: Option<CountBy>);
    read!(GetQuery::parse(None).unwrap() => read: ReadQuery, related: bool);
    read!(GetScheduleQuery::parse(None).unwrap() => shown: ScheduleQuery, freshness: Freshness);
    read!(SchedulesQuery::parse(None).unwrap() => names: NamesQuery<ScheduleName>, shown: ScheduleQuery);
    read!(CloseRequest::parse(b"{}").unwrap() => force: bool, request_id: Option<RequestId>);
    let beat = HeartbeatRequest::parse(br#"{"node_id": "w1", "items": [], "wait_ms": 5}"#).unwrap();
    assert_eq!(beat.wait_ms, Some(5));
    read!(Event::new("a-1".to_owned(), EventType::Audit, 5) => call: Option<Box<AuditedCall>>);
    let related: RelatedJob =
        serde_json::from_str(r#"{"work_id": "a", "state": "pending"}"#).unwrap();
    read!(related => work_id: JobId, state: JobState, ended_at_ms: Option<u64>);
    read!(serde_json::from_str::<Percentiles>(r#"{"p50": 1, "p95": 2}"#).unwrap() => p50: u64, p95: u64);
    read!(serde_json::from_str::<CountingGap>(r#"{"from_ms": 1, "to_ms": 2}"#).unwrap() => from_ms: u64, to_ms: u64);
    assert_eq!(UsageQuery::parse(Some("step=hour")).unwrap().step.ms(), 3_600_000);
    assert_eq!(Code::MemoryFull.as_str(), "memory_full");
    assert_eq!(ApiError::invalid("max", "is odd").inside("next").details["field"], "next.max");
    assert!(hint_of_cron("0 3 * * *").is_none());
}

// From here on: what release 0.4 added.

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_0_4_uses_unique_jobs_and_share_limits() {
    let mut user = User::new();
    let server = data::start(&mut user).unwrap();
    let client = client(&server).on_warning(|warning: &str| panic!("{warning}"));
    let set = SetQueueRequest::parse(br#"{"share_max_leased": 1, "max_age_ms": "4d"}"#).unwrap();
    read!(set => share_max_leased: Patch<u64>, share_rate: Patch<u32>, share_rate_period_ms: Patch<u64>,
        max_age_ms: Patch<u64>, dead_letters_to: Patch<QueueName>, dead_letters_after: Patch<u32>);
    client.set_queue(&queue(), set).await.unwrap();
    read!(client.queue(&queue()).await.unwrap().value.queue => share_max_leased: Option<u64>, share_rate: Option<u32>,
        share_rate_period_ms: Option<u64>, max_age_ms: Option<u64>, dead_letters_to: Option<QueueName>,
        dead_letters_after: Option<u32>);

    let share = ShareName::parse("ann").unwrap();
    for (id, mode) in
        [("a", OnDuplicate::Skip), ("b", OnDuplicate::Follow), ("c", OnDuplicate::Replace)]
    {
        let mut job = job(id);
        job.share = Some(share.clone());
        job.unique = Some("key".to_owned());
        job.on_duplicate = Some(mode);
        assert_eq!(client.add(job).await.unwrap().value.work_id, job_id("a"));
    }
    let hour = Duration::from_hours(1);
    read!(client.pause_share(&queue(), &share, hour).await.unwrap().value => share: Option<ShareName>);
    let is_paused = async || {
        let reasons = client.why(&job_id("a")).await.unwrap().value.reasons;
        reasons.iter().any(|reason| reason.subcode.as_deref() == Some("share_paused"))
    };
    assert!(is_paused().await);
    let _: QueueOperated = client.resume_share(&queue(), &share).await.unwrap().value;
    assert!(!is_paused().await);

    let mut claim = ClaimRequest::new(worker());
    claim.queues = vec![queue()];
    let work = move |_: Claimed| async move {
        Err::<(), _>(Failure::release(Duration::ZERO).pause_share(hour))
    };
    let has_paused = tokio::time::timeout(TIMEOUT, async { while !is_paused().await {} });
    let worker = quorate::client::Worker::new(&client, claim);
    worker.run_until(work, async { has_paused.await.unwrap() }).await.unwrap();

    // Only a closed cluster has AWS keys.
    let refused: Result<Answer<AwsKeyResponse>, ClientError> = client.aws_key().await;
    assert!(!refused.unwrap_err().is_unauthorized());
    let token: Option<AccessToken> = client.access_token();
    assert!(token.is_some());
}

#[test]
fn a_program_of_0_4_replaces_tokens_and_parses_requests() {
    let next = AccessToken::generate();
    let source = next.clone();
    let token = AccessToken::generate().with_source(move || Some(source.clone()));
    assert!(token.has_source() && token.as_str().ends_with(token.secret()));
    assert_eq!(token.read_again(), Some(next));
    assert!(AccessToken::may_be(token.as_str()));

    read!(PauseQueueRequest::parse(b"{}").unwrap() => share: Option<ShareName>, for_ms: Option<u64>,
        request_id: Option<RequestId>);
    read!(ResumeQueueRequest::parse(b"{}").unwrap() => share: Option<ShareName>, request_id: Option<RequestId>);
    let held = br#"{"work_id": "a", "token": 1, "pause_share_ms": 5}"#;
    read!(FailRequest::parse(held).unwrap() => pause_share_ms: Option<u64>);
    read!(ReleaseRequest::parse(held).unwrap() => pause_share_ms: Option<u64>);
    let key = r#"{"access_key_id": "id", "secret_access_key": "secret"}"#;
    read!(serde_json::from_str::<AwsKeyResponse>(key).unwrap() => access_key_id: String, secret_access_key: String);
    let _: usize = BATCH_DEPENDENCIES_MAX;
}

// From here on: what release 0.5 added.

/// The body of a request about a leased job, with further fields.
fn leased(work: &GrantedWork, fields: &str) -> String {
    format!(r#"{{"work_id": "{}", "token": {}, {fields}}}"#, work.work_id, work.token.0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_0_5_saves_waits_and_resumes() {
    let mut user = User::new();
    let server = data::start(&mut user).unwrap();
    let client = client(&server);
    client.add(job("a")).await.unwrap();
    let work = grant(&client).await;
    let [step, approval] = ["reserve", "approval"].map(|name| StepName::parse(name).unwrap());

    let mut save =
        SaveRequest::parse(leased(&work, r#""step": "reserve", "value": 7"#).as_bytes()).unwrap();
    read!(save => work_id: JobId, token: Token, target: SaveTarget, value: Box<RawValue>);
    assert_eq!(save.target, SaveTarget::Step { step: step.clone() });
    client.save(&save).await.unwrap();
    save.target = SaveTarget::Checkpoint { number: 1 };
    let response: SaveResponse = client.save(&save).await.unwrap().value;
    read!(response => status: String, work_id: JobId, value: Box<RawValue>, number: Option<u64>, duplicate: bool, rev: Rev);

    let wait = WaitRequest::parse(leased(&work, r#""name": "approval""#).as_bytes()).unwrap();
    read!(wait => work_id: JobId, token: Token, name: StepName, timeout_ms: Option<u64>, sleep: bool, keep_lease: bool);
    let response: WaitResponse = client.wait(&wait).await.unwrap().value;
    read!(response => work_id: JobId, value: Box<RawValue>, duplicate: bool, rev: Rev);
    assert_eq!(response.status, WaitStatus::Waiting);
    assert!(!client.save(&save).await.is_err_and(|error| error.is_shortage()));

    let shown = client.get(&work.work_id, Duration::ZERO).await.unwrap().value;
    read!(shown.job => waiting_for: Option<StepName>, dead_letter_of: Option<QueueName>);
    assert!(!shown.job.has_succeeded());
    let summary: SavedSummary = shown.saved.unwrap();
    read!(summary => steps: Vec<StepSummary>, waits: Vec<WaitSummary>, waiting_for: Option<StepName>,
        checkpoint: Box<RawValue>, number: u64, checkpoint_at_ms: Option<u64>);
    read!(summary.steps[0] => name: StepName, bytes: usize, saved_at_ms: u64);
    read!(summary.waits[0] => name: StepName, status: WaitStatus, sleep: bool, until_ms: Option<u64>);

    let signal =
        SignalRequest::parse(br#"{"work_id": "a", "name": "approval", "value": true}"#).unwrap();
    read!(signal => work_id: JobId, name: StepName, value: Option<Box<RawValue>>);
    let response: SignalResponse = client.signal(&signal).await.unwrap().value;
    read!(response => work_id: JobId, duplicate: bool, rev: Rev);
    assert_eq!(response.status, WaitStatus::Signalled);

    let mut query = SavedQuery::parse(None).unwrap();
    read!(query => name: Option<StepName>);
    query.token = Some(grant(&client).await.token);
    let values: SavedResponse = client.saved(&work.work_id, &query).await.unwrap().value;
    read!(values => work_id: JobId, steps: BTreeMap<StepName, Box<RawValue>>, waits: BTreeMap<StepName, SavedWait>,
        checkpoint: Box<RawValue>, number: u64, read_only: bool, rev: Rev);
    read!(values.waits[&approval] => value: Box<RawValue>, read: bool);
    assert_ne!(values.waits[&approval].status, WaitStatus::TimedOut);
    assert_eq!((values.steps[&step].get(), values.checkpoint.get()), ("7", "7"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_0_5_writes_reads_and_deletes_logs() {
    let mut user = User::new();
    let server = data::start(&mut user).unwrap();
    let client = client(&server);
    client.add(job("a")).await.unwrap();
    let work = grant(&client).await;

    let item = leased(&work, r#""offset": 5, "text": "hello", "last": true"#);
    let request = WriteLogsRequest::parse(format!(r#"{{"items": [{item}]}}"#).as_bytes()).unwrap();
    read!(request => items: Vec<LogItem>);
    read!(request.items[0] => work_id: JobId, token: Token, offset: u64, text: String, last: bool);
    let written: WriteLogsResponse = client.write_logs(&request).await.unwrap().value;
    read!(written => items: Vec<Item<LogReceipt>>, rev: Rev);
    let Item::Done(receipt) = &written.items[0] else { panic!("{written:?}") };
    read!(receipt => reason: Option<String>);
    assert_ne!(receipt.status, LogStatus::Dropped);
    assert_eq!(receipt.status, LogStatus::Stored);

    let logs: LogsResponse = client.logs(&work.work_id, LogsQuery::default()).await.unwrap().value;
    read!(logs => work_id: JobId, state: Option<JobState>, attempts: Vec<LogAttempt>, pieces: Vec<LogPiece>,
        gaps: Vec<LogGap>, unreachable: Vec<String>, next: Option<LogPosition>, rev: Rev);
    read!(logs.attempts[0] => attempt: u32, token: Token, node_id: WorkerId, claimed_at_ms: u64, end: Option<AttemptEnd>,
        bytes: u64, live: bool);
    read!(logs.pieces[0] => token: Token, offset: u64, text: String);
    read!(logs.gaps[0] => token: Token, offset: u64, bytes: u64);
    assert_eq!(logs.pieces[0].text, "hello");
    let deleted: DeleteLogsResponse = client.delete_logs(&work.work_id).await.unwrap().value;
    read!(deleted => status: String, work_id: JobId, unreachable: Vec<String>, rev: Rev);

    let position: LogPosition = serde_json::from_str(r#"{"token": 1, "offset": 2}"#).unwrap();
    read!(position => token: Token, offset: u64);
    let query = LogsQuery::parse(Some("token=1&offset=2")).unwrap();
    read!(query => token: Option<Token>, offset: Option<u64>, tail_bytes: Option<u64>);
    assert_eq!(LogsQuery::from(position), query);
    let _: usize = LOG_WRITE_BYTES_MAX;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_0_5_lists_shares_and_uses_the_new_options() {
    let mut user = User::new();
    let server = data::start(&mut user).unwrap();
    let client = client(&server);
    assert!(!job("a").is_related());
    let mut request =
        AddRequest::parse(br#"{"work_id": "a", "queue": "mail", "payload": 1}"#).unwrap();
    request.share = Some(ShareName::parse("Ann & Co").unwrap());
    client.add(request).await.unwrap();
    let work = grant(&client).await;
    read!(FailRequest::parse(leased(&work, r#""min_backoff_ms": 5"#).as_bytes()).unwrap() => min_backoff_ms: Option<u64>);
    let release = ReleaseRequest::new(job_id("a"), work.token).unstarted("prefetched");
    read!(release => reason: Option<String>, unstarted: bool);
    read!(client.release(&release).await.unwrap().value => last_attempt: bool);
    let _: fn(Attempt) -> Option<String> = |attempt| attempt.reason;

    let share: ShareName = work.share.unwrap();
    client.pause_share(&queue(), &share, Duration::from_hours(1)).await.unwrap();
    let limited: SharesResponse = client.limited_shares(&queue(), None).await.unwrap().value;
    read!(limited => shares: Vec<LimitedShare>, count: usize, next: Option<ShareName>, rev: Rev);
    read!(limited.shares[0] => paused_for_ms: Option<u64>, rate_resets_in_ms: Option<u64>, max_leased: Option<u64>);
    assert_eq!(limited.shares[0].share, share);

    let retry = RetryRequest::parse(br#"{"queue": "mail"}"#).unwrap();
    read!(retry => ignore_dependencies: bool, fresh: bool, from: Option<StepName>);
    read!(client.retry(retry).await.unwrap().value => skipped: Option<usize>);
    let bulk = BulkRequest::parse(
        br#"{"do": "change", "where": {"queue": "dead"}, "change": {"back": true}}"#,
    )
    .unwrap();
    read!(bulk => ignore_dependencies: bool);
    read!(bulk.filter.past => share: Option<ShareName>, paused: Option<bool>);
    assert!(bulk.change.as_ref().unwrap().back);
    read!(client.bulk(bulk).await.unwrap().value => skipped: Option<u64>);

    read!(BackupQuery::parse(None).unwrap() => freshness: Freshness, skip_damaged: bool);
    let mut backup: Download =
        client.backup_skipping_damaged(Freshness::Linearizable).await.unwrap();
    assert!(!backup.next().await.unwrap().unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_0_6_runs_a_workflow_with_children() {
    const ORDER: Task<u32, Vec<u32>> = Task::new("order").queue("mail");
    const DOUBLE: Task<u32, u32> = Task::new("double");
    async fn order(first: u32, job: Claimed) -> Result<Vec<u32>, Failure> {
        let refuse = || async { Err::<(), _>(Failure::for_good("no stock")) };
        let refused = job.step_with_attempts("reserve", 1, refuse).await.unwrap_err();
        let _: &StepError = refused.step_error().unwrap();
        let more: Message<u32> = job.receive("more", &["add"], TIMEOUT).await?.unwrap();
        let first = job.step("first", || async { Ok(first) }).await?;
        let second = job.call("second", DOUBLE, &more.value).await?;
        job.gather("all", DOUBLE, &[first, second]).await
    }
    let mut user = User::new();
    let server = data::start(&mut user).unwrap();
    let client = client(&server);
    client
        .add(AddRequest { work_id: Some(job_id("a")), ..ORDER.request(&1).unwrap() })
        .await
        .unwrap();
    let send = SendRequest::parse(br#"{"work_id": "a", "topic": "add", "value": 5}"#).unwrap();
    read!(send => work_id: JobId, topic: StepName, value: Option<Box<RawValue>>, key: Option<StepName>);
    read!(client.send(send).await.unwrap().value => work_id: JobId, duplicate: bool, rev: Rev);

    let tasks = Tasks::new().on(ORDER, order).on(DOUBLE, |it, _| async move { Ok(2 * it) });
    let added: Added<Vec<u32>> = ORDER.added(&client, job_id("a"));
    let done = async { assert_eq!(added.result(TIMEOUT).await.unwrap(), [2, 20]) };
    let worker = quorate::client::Worker::new(&client, ClaimRequest::new(worker()));
    worker.run_tasks_until(tasks, done).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_of_0_6_adds_a_batch_and_sets_the_retention() {
    let mut user = User::new();
    let server = data::start(&mut user).unwrap();
    let client = client(&server);
    let page = br#"{"work_id": "a", "total": 2, "items": [{"payload": 1}]}"#;
    let page = AddChildrenRequest::parse(page).unwrap();
    read!(page => work_id: JobId, token: Option<Token>, name: Option<StepName>, total: u32, digest: Option<String>,
        offset: u32, items: Vec<AddRequest>, queue: Option<QueueName>);
    read!(client.add_children(&page).await.unwrap().value => name: StepName, total: u32, added: u32, digest: Option<String>);
    let query = ChildrenQuery::parse(None).unwrap();
    read!(query => name: Option<StepName>, states: Vec<ChildState>, after: Option<u32>, limit: Option<u32>, token: Option<Token>);
    let set: ChildrenResponse = client.children(&page.work_id, &query).await.unwrap().value;
    read!(set.counts => total: u32, added: u32, unfinished: u32, completed: u32, failed: u32, cancelled: u32, expired: u32);
    read!(set.items[0] => index: u32, work_id: Option<JobId>, result: Box<RawValue>, error: Option<String>, omitted: bool);
    assert_eq!((set.items[0].state, set.next), (ChildState::Unfinished, None));

    let change = SetRetentionRequest::parse(br#"{"retention_ms": "2h"}"#).unwrap();
    read!(change => retention_ms: u64, shorten_ids: bool, request_id: Option<RequestId>);
    read!(client.set_retention(change).await.unwrap().value => id_retention_ms: u64, tombstones: u64, tombstone_bytes: u64);
    assert_eq!(client.retention().await.unwrap().value.retention_ms, 7_200_000);
    let announce = AnnounceRequest::parse(br#"{"node_id": "w1"}"#).unwrap();
    assert_eq!(client.announce(&announce).await.unwrap().value.node_id, worker());
}
