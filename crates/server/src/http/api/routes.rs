//! The API: every route once. The router and `GET /openapi.json` are both built from this table, so that every route is
//! documented.

use std::collections::BTreeMap;

use hyper::{
    Method,
    header::{ALLOW, HeaderValue},
};
use state::{JobId, QueueName, ScheduleName, Scope, ShareName, TokenName, WorkerId};
use wire::{
    AccessResponse, AddBatchRequest, AddBatchResponse, AddChildrenRequest, AddChildrenResponse,
    AddRequest, AddResponse, AddVoterRequest, AnnounceRequest, AnnounceResponse, ApiError,
    AuditQuery, AuditResponse, AwsKeyResponse, BackupQuery, BulkRequest, BulkResponse,
    CancelRequest, ChangeRequest, ChangeResponse, ChildrenQuery, ChildrenResponse,
    ClaimBatchResponse, ClaimRequest, ClaimResponse, CloseRequest, Code, CompactResponse,
    CompleteBatchRequest, CompleteBatchResponse, CompleteRequest, ConfigChange, ConfigResponse,
    ConfirmBackupResponse, CountQuery, CountResponse, CreateTokenRequest, CreateTokenResponse,
    DeadLettersResponse, DeleteLogsResponse, DiscardRequest, DiscardResponse, ElectionStatus,
    ErrorsResponse, Event, EventsQuery, FailRequest, ForNodeResponse, GetQuery, GetResponse,
    GetScheduleQuery, GossipKeysResponse, Health, HeartbeatRequest, HeartbeatResponse,
    HistoryQuery, HistoryResponse, LeaseQuery, LeaseStatus, ListQuery, ListResponse, LogsQuery,
    LogsResponse, NamesQuery, NodeStatus, OperationRequest, PageQuery, PauseQueueRequest,
    PeersResponse, ProceedRequest, ProceedResponse, QueueOperated, QueueResponse, QueuesResponse,
    RatesQuery, RatesResponse, ReadQuery, Ready, ReleaseRequest, ReloadResponse,
    RemoveVoterRequest, RestartRequest, ResumeQueueRequest, RetentionResponse, RetryRequest,
    RetryResponse, RevokeTokenResponse, SaveRequest, SaveResponse, SavedQuery, SavedResponse,
    ScheduleOperated, ScheduleResponse, SchedulesQuery, SchedulesResponse, SendRequest,
    SendResponse, SetDeadLettersRequest, SetQueueRequest, SetQueueResponse, SetRetentionRequest,
    SetScheduleRequest, SettleResponse, SharesResponse, ShutdownResponse, SnapshotResponse,
    StartRequest, StatusQuery, TokensResponse, TransferRequest, TransferResponse, UsageQuery,
    UsageResponse, VoterRequest, VoterResponse, WaitRequest, WaitResponse, WakeRequest,
    WakeResponse, WhyResponse, WorkStatus, WorkerOperated, WorkerResponse, WorkersResponse,
    WriteLogsRequest, WriteLogsResponse,
};

use super::{
    admin, audit, bulk, ca, children, claims, closing, cluster, dashboard, dead_letters, erase,
    events, history, jobs, lease, list, logs, messages, metrics, openapi, peers, proceed, queues,
    read, retention, retry, saved, schedules, settle, statistics, tokens, voters, why, workers,
};
use crate::http::{
    call::{
        AuditPolicy, Route,
        scopes::{
            ADD, ADMIN, ANY, BACKUP, CHANGE, CLAIM, EVERYONE, MANAGE, METRICS, READ, SCHEDULE,
        },
    },
    reply::{Failure, Response},
};

/// The first parts of the paths of operators' calls.
const OPERATORS: [&str; 5] = ["admin", "audit", "cluster", "election", "tokens"];
/// The typical errors of adding jobs.
const ADDS: &[Code] = &[
    Code::IdConflict,
    Code::DependencyCycle,
    Code::PayloadTooLarge,
    Code::QueueFull,
    Code::DiskFull,
    Code::MemoryFull,
];
/// The typical errors of changing a job.
const CHANGES: &[Code] = &[
    Code::NotFound,
    Code::WrongState,
    Code::IdConflict,
    Code::PayloadTooLarge,
    Code::QueueFull,
    Code::DiskFull,
    Code::MemoryFull,
];
/// The fields that a claim also accepts in its query.
const CLAIM_QUERY: &[&str] =
    &["node_id", "session", "queues", "work_types", "lease_ms", "wait_ms", "request_id"];
/// The fields of a filter in a query.
const FILTER_QUERY: &[&str] = &[
    "queue",
    "state",
    "work_type",
    "tag",
    "share",
    "paused",
    "waiting_for",
    "stopped",
    "node_id",
    "error",
    "error_group",
    "text",
    "added_before_ms",
    "added_since_ms",
    "ended_since_ms",
    "ended_before_ms",
    "unchanged_since_ms",
];
/// The fields that the audit shows. They never have a payload, or a text of one.
const BULK_AUDIT: &[&str] = &[
    "do",
    "where.work_ids",
    "where.queue",
    "where.state",
    "where.work_type",
    "where.tags",
    "where.share",
    "where.archived",
    "where.paused",
    "where.retrying",
    "where.waiting_for",
    "where.stopped",
    "ignore_dependencies",
    "change.back",
    "where.node_id",
    "where.text",
    "where.error",
    "where.error_group",
    "where.added_before_ms",
    "where.added_since_ms",
    "where.ended_since_ms",
    "where.ended_before_ms",
    "where.unchanged_since_ms",
    "change.queue",
    "change.priority",
    "change.delay_ms",
    "change.run_at_ms",
    "limit",
    "after",
    "dry_run",
    "by",
];
const QUEUE_AUDIT: &[&str] = &[
    "paused",
    "max_jobs",
    "max_bytes",
    "default_lease_ms",
    "max_attempts",
    "max_leased",
    "rate",
    "rate_period_ms",
    "rate_per_second",
    "private",
    "reserve_after_ms",
    "share_max_leased",
    "share_rate",
    "share_rate_period_ms",
    "max_age_ms",
    "dead_letters_to",
    "dead_letters_after",
];
const SCHEDULE_AUDIT: &[&str] = &[
    "cron",
    "time_zone",
    "every_ms",
    "job.queue",
    "job.work_type",
    "missed",
    "missed_max",
    "overlap",
    "paused",
];

const HISTORY_QUERY: &[&str] = &["status", "limit", "consistency"];
const EVENTS_QUERY: &[&str] = &["types", "queue", "after"];
const NAMES_QUERY: &[&str] = &["limit", "after", "consistency"];

/// All routes, by their section in the documentation.
pub(super) fn table() -> Vec<(&'static str, Vec<Route>)> {
    vec![
        ("jobs", [jobs(), job_reads(), retention()].into_iter().flatten().collect()),
        ("leases", leases()),
        ("steps", steps()),
        ("logs", output()),
        ("queues", queues()),
        ("schedules", schedules()),
        ("workers", workers()),
        ("statistics", statistics()),
        ("node", node()),
        ("cluster", changes()),
        ("tokens", tokens()),
        ("admin", admin()),
    ]
}

fn jobs() -> Vec<Route> {
    vec![
        Route::new(Method::POST, "/work/add", ADD, jobs::add)
            .for_restricted_tokens()
            .takes_turns()
            .fails(ADDS)
            .with_summary("Adds a job. The status is 201, or 200 if the job already existed or the add was merged.")
            .takes::<AddRequest>()
            .takes_idempotency_key()
            .returns::<AddResponse>()
            .with_statuses(&[201, 200]),
        Route::new(Method::POST, "/work/add_batch", ADD, jobs::add_batch)
            .for_restricted_tokens()
            .takes_turns()
            .fails(ADDS)
            .with_summary("Adds up to 1000 jobs: all or none, or each independently.")
            .takes::<AddBatchRequest>()
            .takes_idempotency_key()
            .returns::<AddBatchResponse>(),
        Route::new(Method::POST, "/work/cancel", CHANGE, jobs::cancel)
            .for_restricted_tokens()
            .audits_jobs(&["work_id"])
            .fails(&[Code::NotFound, Code::WrongState])
            .with_summary("Cancels an unfinished job. Its worker's token becomes invalid at once.")
            .takes::<CancelRequest>()
            .returns::<SettleResponse>(),
        Route::new(Method::POST, "/work/retry", CHANGE, retry::retry)
            .for_restricted_tokens()
            .audits_jobs(&["work_id", "force", "queue", "state", "limit", "dry_run"])
            .fails(&[Code::NotFound, Code::WrongState, Code::IdConflict, Code::QueueFull])
            .with_summary("Retries one finished job, or several of a queue.")
            .takes::<RetryRequest>()
            .takes_precondition()
            .takes_idempotency_key()
            .returns::<RetryResponse>(),
        Route::new(Method::POST, "/work/discard", CHANGE, erase::discard)
            .for_restricted_tokens()
            .audits(&["work_id", "queue", "limit"])
            .fails(&[Code::NotFound, Code::WrongState, Code::IdConflict])
            .with_summary("Erases one finished job, or the failed jobs of a queue, oldest first.")
            .takes::<DiscardRequest>()
            .takes_precondition()
            .takes_idempotency_key()
            .returns::<DiscardResponse>(),
        Route::new(Method::GET, "/work/list", READ, list::list)
            .for_restricted_tokens()
            .with_summary("Lists the jobs that meet all conditions, oldest or newest first, page by page.")
            .query::<PageQuery>(&[FILTER_QUERY, &["limit", "after", "consistency", "order", "brief", "preview", "retrying", "archived"]].concat())
            .returns::<ListResponse>(),
        Route::new(Method::GET, "/work/count", READ, bulk::count)
            .for_restricted_tokens()
            .with_summary("Counts the jobs that meet all conditions.")
            .query::<CountQuery>(&[FILTER_QUERY, &["limit", "consistency", "by", "retrying", "archived"]].concat())
            .returns::<CountResponse>(),
        Route::new(Method::GET, "/work/errors", READ, bulk::errors)
            .for_restricted_tokens()
            .with_summary("Groups the errors of failed jobs, the most frequent first.")
            .query::<ListQuery>(&[FILTER_QUERY, &["limit", "consistency"]].concat())
            .returns::<ErrorsResponse>(),
        Route::new(Method::POST, "/work/change", CHANGE, bulk::change)
            .for_restricted_tokens()
            .audits_jobs(&["work_id"])
            .fails(CHANGES)
            .with_summary("Changes a job that no worker holds.")
            .takes::<ChangeRequest>()
            .takes_precondition()
            .takes_idempotency_key()
            .returns::<ChangeResponse>(),
        Route::new(Method::POST, "/work/bulk", MANAGE, bulk::bulk)
            .for_restricted_tokens()
            .audits(BULK_AUDIT)
            .fails(&[Code::IdConflict, Code::WrongState, Code::DiskFull, Code::MemoryFull])
            .with_summary("Retries, cancels, discards or changes all jobs that meet the conditions.")
            .takes::<BulkRequest>()
            .takes_idempotency_key()
            .returns::<BulkResponse>(),
    ]
}

fn job_reads() -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/work/history", READ, history::history)
            .for_restricted_tokens()
            .with_summary("Lists finished jobs, the latest first.")
            .query::<HistoryQuery>(HISTORY_QUERY)
            .returns::<HistoryResponse>(),
        Route::new(Method::GET, "/work/get/{work_id}", READ, read::get)
            .for_restricted_tokens()
            .fails(&[Code::NotFound, Code::TooManyWaiters])
            .with_summary("Shows a job. Can wait until it ends or changes.")
            .with_request_type::<JobId>()
            .query::<GetQuery>(&["wait_ms", "consistency", "related", "after", "omit_payload"])
            .returns::<GetResponse>(),
        Route::new(Method::GET, "/work/why/{work_id}", READ, why::explain_job)
            .for_restricted_tokens()
            .fails(&[Code::NotFound])
            .with_summary("Explains why a job isn't running.")
            .with_request_type::<JobId>()
            .query::<ReadQuery>(&["consistency"])
            .returns::<WhyResponse>(),
        Route::new(Method::GET, "/work/status", READ, read::status)
            .for_restricted_tokens()
            .with_summary("Counts the jobs by state, type and queue.")
            .query::<ReadQuery>(&["consistency"])
            .returns::<WorkStatus>(),
        Route::new(Method::GET, "/work/for-node/{node_id}", READ, read::for_node)
            .with_summary("Lists the jobs that a worker holds, the oldest lease first.")
            .with_request_type::<WorkerId>()
            .query::<ReadQuery>(&["consistency"])
            .returns::<ForNodeResponse>(),
    ]
}

fn retention() -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/dead-letters", READ, dead_letters::get)
            .with_summary(
                "Shows how many failed jobs the cluster keeps beyond an hour, and the limits.",
            )
            .query::<ReadQuery>(&["consistency"])
            .returns::<DeadLettersResponse>(),
        Route::new(Method::PUT, "/dead-letters", MANAGE, dead_letters::set)
            .audits(&["max_jobs", "max_bytes"])
            .fails(&[Code::IdConflict])
            .with_summary("Limits how many failed jobs the cluster keeps beyond an hour.")
            .takes::<SetDeadLettersRequest>()
            .takes_idempotency_key()
            .returns::<DeadLettersResponse>(),
        Route::new(Method::GET, "/retention", READ, retention::get)
            .with_summary("Shows how long the cluster keeps finished jobs and their ids.")
            .query::<ReadQuery>(&["consistency"])
            .returns::<RetentionResponse>(),
        Route::new(Method::PUT, "/retention", MANAGE, retention::set)
            .audits(&["retention_ms", "shorten_ids"])
            .fails(&[Code::IdConflict])
            .with_summary("Sets how long the cluster keeps finished jobs and their ids.")
            .takes::<SetRetentionRequest>()
            .takes_idempotency_key()
            .returns::<RetentionResponse>(),
    ]
}

fn statistics() -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/rates", READ, statistics::rates)
            .for_restricted_tokens()
            .with_summary(
                "Shows how many jobs were added, completed and failed over time, for up to a day.",
            )
            .query::<RatesQuery>(&["steps", "step_ms", "queue"])
            .returns::<RatesResponse>(),
        Route::new(Method::GET, "/usage", READ, statistics::usage)
            .fails(&[Code::WrongState])
            .with_summary(
                "Shows jobs, failures and run time by queue, type or share, for up to 400 days.",
            )
            .query::<UsageQuery>(&[
                "by",
                "step",
                "steps",
                "until_ms",
                "name",
                "format",
                "consistency",
            ])
            .returns_or_csv::<UsageResponse>(),
    ]
}

fn leases() -> Vec<Route> {
    vec![
        Route::new(Method::POST, "/work/claim", CLAIM, claims::claim)
            .for_restricted_tokens()
            .fails(&[Code::StaleSession, Code::IdConflict, Code::TooManyWaiters])
            .with_summary("Gives a worker the next ready job. Supports long polling.")
            .query::<ClaimRequest>(CLAIM_QUERY)
            .may_take::<ClaimRequest>()
            .takes_idempotency_key()
            .returns::<ClaimResponse>(),
        Route::new(Method::POST, "/work/claim_batch", CLAIM, claims::claim_batch)
            .for_restricted_tokens()
            .fails(&[Code::StaleSession, Code::IdConflict, Code::TooManyWaiters])
            .with_summary("Gives a worker up to `max` ready jobs. Supports long polling.")
            .query::<ClaimRequest>(&[CLAIM_QUERY, &["max"]].concat())
            .may_take::<ClaimRequest>()
            .takes_idempotency_key()
            .returns::<ClaimBatchResponse>(),
        Route::new(Method::POST, "/work/start", CLAIM, settle::start)
            .for_restricted_tokens()
            .fails(&[Code::NotFound, Code::StaleToken])
            .with_summary("Marks a claimed job as `running`. The first heartbeat does the same.")
            .takes::<StartRequest>()
            .returns::<SettleResponse>(),
        Route::new(Method::POST, "/work/heartbeat", CLAIM, settle::heartbeat)
            .for_restricted_tokens()
            .fails(&[Code::PayloadTooLarge, Code::TooManyWaiters])
            .with_summary(
                "Extends a worker's leases, and reports cancelled jobs. Can wait for a change.",
            )
            .takes::<HeartbeatRequest>()
            .returns::<HeartbeatResponse>(),
        Route::new(Method::POST, "/work/complete", CLAIM, settle::complete)
            .for_restricted_tokens()
            .fails(&[
                Code::DiskFull,
                Code::MemoryFull,
                Code::NotFound,
                Code::StaleToken,
                Code::IdConflict,
                Code::DependencyCycle,
                Code::PayloadTooLarge,
            ])
            .with_summary("Ends a job as `completed`. Can add the next jobs in the same step.")
            .takes::<CompleteRequest>()
            .returns::<SettleResponse>(),
        Route::new(Method::POST, "/work/complete_batch", CLAIM, settle::complete_batch)
            .for_restricted_tokens()
            .fails(&[Code::PayloadTooLarge, Code::DiskFull, Code::MemoryFull])
            .with_summary("Completes up to 1000 jobs, each independently.")
            .takes::<CompleteBatchRequest>()
            .returns::<CompleteBatchResponse>(),
        Route::new(Method::POST, "/work/fail", CLAIM, settle::fail)
            .for_restricted_tokens()
            .fails(&[Code::NotFound, Code::StaleToken])
            .with_summary("Reports a failed attempt. The job is retried, or fails permanently.")
            .takes::<FailRequest>()
            .returns::<SettleResponse>(),
        Route::new(Method::POST, "/work/release", CLAIM, settle::release)
            .for_restricted_tokens()
            .fails(&[Code::NotFound, Code::StaleToken])
            .with_summary("Returns a job to its queue. The attempt doesn't count.")
            .takes::<ReleaseRequest>()
            .returns::<SettleResponse>(),
    ]
}

fn output() -> Vec<Route> {
    vec![
        Route::new(Method::POST, "/work/logs", CLAIM, logs::write)
            .for_restricted_tokens()
            .fails(&[Code::WrongState, Code::PayloadTooLarge])
            .with_summary("Stores pieces of the output of attempts on two servers, outside Raft.")
            .takes::<WriteLogsRequest>()
            .returns::<WriteLogsResponse>(),
        Route::new(Method::GET, "/work/logs/{work_id}", READ, logs::get)
            .for_restricted_tokens()
            .fails(&[Code::NotFound, Code::WrongState])
            .with_summary("Returns up to 1 MiB of a job's output, merged from all servers.")
            .with_request_type::<JobId>()
            .query::<LogsQuery>(&["token", "offset", "tail_bytes"])
            .returns::<LogsResponse>(),
        Route::new(Method::DELETE, "/work/logs/{work_id}", MANAGE, logs::delete)
            .for_restricted_tokens()
            .audits(&[])
            .fails(&[Code::NotFound, Code::WrongState])
            .with_summary("Deletes a job's output on all servers that respond.")
            .with_request_type::<JobId>()
            .returns::<DeleteLogsResponse>(),
    ]
}

fn steps() -> Vec<Route> {
    const SAVES: &[Code] = &[
        Code::NotFound,
        Code::StaleToken,
        Code::WrongState,
        Code::PayloadTooLarge,
        Code::DiskFull,
        Code::MemoryFull,
    ];
    vec![
        Route::new(Method::GET, "/work/saved/{work_id}", &[Scope::Read, Scope::Claim], saved::get)
            .for_restricted_tokens()
            .fails(&[Code::NotFound, Code::StaleToken, Code::WrongState])
            .with_summary("Returns a job's saved steps, waits and last checkpoint.")
            .with_request_type::<JobId>()
            .query::<SavedQuery>(&["token", "name", "workflow", "messages"])
            .returns::<SavedResponse>(),
        Route::new(Method::POST, "/work/proceed", CLAIM, proceed::proceed)
            .for_restricted_tokens()
            .fails(SAVES)
            .with_summary("Checks that a workflow's run is on the job's path, before it starts a step, waits or ends.")
            .takes::<ProceedRequest>()
            .returns::<ProceedResponse>(),
        Route::new(Method::POST, "/work/save", CLAIM, saved::save)
            .for_restricted_tokens()
            .fails(SAVES)
            .with_summary("Saves the result or the error of a step, or a checkpoint.")
            .takes::<SaveRequest>()
            .returns::<SaveResponse>(),
        Route::new(Method::POST, "/work/wait", CLAIM, saved::wait)
            .for_restricted_tokens()
            .fails(SAVES)
            .with_summary(
                "Returns a message or the timeout, or releases the job until one of them comes.",
            )
            .takes::<WaitRequest>()
            .returns::<WaitResponse>(),
        Route::new(Method::POST, "/work/send", CHANGE, messages::send)
            .for_restricted_tokens()
            .audits_jobs(&["work_id", "topic"])
            .fails(&[Code::NotFound, Code::WrongState, Code::QueueFull, Code::PayloadTooLarge, Code::DiskFull, Code::MemoryFull])
            .with_summary("Adds a message to a job's mailbox, and wakes the job if it waits for the topic.")
            .takes::<SendRequest>()
            .takes_idempotency_key()
            .returns::<SendResponse>(),
        Route::new(Method::POST, "/work/wake", CHANGE, messages::wake)
            .for_restricted_tokens()
            .audits_jobs(&["work_id", "name"])
            .fails(&[Code::NotFound, Code::WrongState, Code::DiskFull, Code::MemoryFull])
            .with_summary("Ends a sleep that a job has reached.")
            .takes::<WakeRequest>()
            .returns::<WakeResponse>(),
        Route::new(Method::POST, "/work/restart", CLAIM, saved::restart)
            .for_restricted_tokens()
            .fails(SAVES)
            .with_summary("Replaces a job's steps and waits with a checkpoint, and releases the job.")
            .takes::<RestartRequest>()
            .returns::<SettleResponse>(),
        Route::new(Method::POST, "/work/children", &[Scope::Work, Scope::Add, Scope::Claim], children::add)
            .for_restricted_tokens()
            .fails(&[Code::NotFound, Code::StaleToken, Code::WrongState, Code::IdConflict, Code::PayloadTooLarge, Code::QueueFull, Code::DiskFull, Code::MemoryFull])
            .with_summary("Adds up to 1000 children to a job (scope `claim`) or to a batch (scope `add`).")
            .takes::<AddChildrenRequest>()
            .returns::<AddChildrenResponse>(),
        Route::new(Method::GET, "/work/children/{work_id}", &[Scope::Read, Scope::Claim], children::list)
            .for_restricted_tokens()
            .fails(&[Code::NotFound, Code::StaleToken, Code::WrongState])
            .with_summary("Lists the children of a job or a batch with their outcomes, page by page.")
            .with_request_type::<JobId>()
            .query::<ChildrenQuery>(&["name", "state", "after", "limit", "token"])
            .returns::<ChildrenResponse>(),
    ]
}

fn queues() -> Vec<Route> {
    let operation = |route: Route, summary| {
        let route = route.with_summary(summary).with_request_type::<QueueName>();
        route.may_take::<OperationRequest>().takes_idempotency_key().returns::<QueueOperated>()
    };
    vec![
        Route::new(Method::GET, "/queues", READ, queues::list)
            .for_restricted_tokens()
            .with_summary("Lists the queues by name, with their settings and counts.")
            .query::<NamesQuery<QueueName>>(NAMES_QUERY)
            .returns::<QueuesResponse>(),
        Route::new(Method::GET, "/queues/{name}", READ, queues::get)
            .for_restricted_tokens()
            .fails(&[Code::NotFound])
            .with_summary("Shows a queue.")
            .with_request_type::<QueueName>()
            .query::<ReadQuery>(&["consistency"])
            .returns::<QueueResponse>(),
        Route::new(Method::GET, "/queues/{name}/why", READ, why::explain_queue)
            .for_restricted_tokens()
            .fails(&[Code::NotFound])
            .with_summary("Explains why the next job of a queue isn't running.")
            .with_request_type::<QueueName>()
            .query::<ReadQuery>(&["consistency"])
            .returns::<WhyResponse>(),
        Route::new(Method::GET, "/queues/{name}/shares", READ, queues::shares)
            .for_restricted_tokens()
            .fails(&[Code::NotFound])
            .with_summary("Lists the shares of a queue that are paused or at a limit.")
            .with_request_type::<QueueName>()
            .query::<NamesQuery<ShareName>>(&["limit", "after", "consistency"])
            .returns::<SharesResponse>(),
        Route::new(Method::PUT, "/queues/{name}", MANAGE, queues::set)
            .for_restricted_tokens()
            .audits(QUEUE_AUDIT)
            .fails(&[Code::NotFound, Code::WrongState, Code::IdConflict])
            .with_summary("Changes a queue's settings, or creates the queue.")
            .with_request_type::<QueueName>()
            .may_take::<SetQueueRequest>()
            .takes_precondition()
            .takes_idempotency_key()
            .returns::<SetQueueResponse>()
            .with_statuses(&[200, 201]),
        operation(
            Route::new(Method::DELETE, "/queues/{name}", CHANGE, queues::delete)
                .for_restricted_tokens()
                .audits(&[])
                .fails(&[Code::NotFound, Code::WrongState, Code::IdConflict]),
            "Deletes a queue without unfinished jobs, and its settings.",
        ),
        operation(
            Route::new(Method::POST, "/queues/{name}/pause", MANAGE, queues::pause)
                .for_restricted_tokens()
                .audits(&["share", "for_ms"])
                .fails(&[Code::NotFound, Code::IdConflict]),
            "Pauses a queue or one of its shares: workers get no more of its jobs, and keep those that they hold.",
        )
        .may_take_wider::<OperationRequest, PauseQueueRequest>(),
        operation(
            Route::new(Method::POST, "/queues/{name}/resume", MANAGE, queues::resume)
                .for_restricted_tokens()
                .audits(&["share"])
                .fails(&[Code::NotFound, Code::IdConflict]),
            "Resumes a queue or one of its shares: workers get its jobs again.",
        )
        .may_take_wider::<OperationRequest, ResumeQueueRequest>(),
        operation(
            Route::new(Method::POST, "/queues/{name}/purge", MANAGE, queues::purge)
                .for_restricted_tokens()
                .audits(&[])
                .fails(&[Code::NotFound, Code::IdConflict]),
            "Cancels all unfinished jobs of a queue. Their workers' tokens become invalid at once.",
        ),
    ]
}

fn schedules() -> Vec<Route> {
    let operation = |route: Route, summary| {
        let route = route.with_summary(summary).with_request_type::<ScheduleName>();
        route.may_take::<OperationRequest>().takes_idempotency_key().returns::<ScheduleOperated>()
    };
    vec![
        Route::new(Method::GET, "/schedules", READ, schedules::list)
            .for_restricted_tokens()
            .with_summary("Lists the schedules by name, each with its next times.")
            .query::<SchedulesQuery>(&["limit", "after", "consistency", "times"])
            .returns::<SchedulesResponse>(),
        Route::new(Method::GET, "/schedules/{name}", READ, schedules::get)
            .for_restricted_tokens()
            .fails(&[Code::NotFound])
            .with_summary("Shows a schedule and its next times.")
            .with_request_type::<ScheduleName>()
            .query::<GetScheduleQuery>(&["times", "consistency"])
            .returns::<ScheduleResponse>(),
        Route::new(Method::PUT, "/schedules/{name}", SCHEDULE, schedules::set)
            .for_restricted_tokens()
            .audits(SCHEDULE_AUDIT)
            .fails(&[Code::NotFound, Code::WrongState, Code::IdConflict])
            .with_summary("Creates a schedule (201) or replaces it (200). Its queue can't change.")
            .with_request_type::<ScheduleName>()
            .takes::<SetScheduleRequest>()
            .takes_precondition()
            .takes_idempotency_key()
            .returns::<ScheduleResponse>()
            .with_statuses(&[200, 201]),
        operation(
            Route::new(Method::DELETE, "/schedules/{name}", MANAGE, schedules::delete)
                .for_restricted_tokens()
                .audits(&[])
                .takes_precondition()
                .fails(&[Code::NotFound, Code::WrongState, Code::IdConflict]),
            "Deletes a schedule. Its jobs stay.",
        ),
        operation(
            Route::new(Method::POST, "/schedules/{name}/pause", MANAGE, schedules::pause)
                .for_restricted_tokens()
                .audits(&[])
                .fails(&[Code::NotFound, Code::IdConflict]),
            "Pauses a schedule: it adds no jobs.",
        ),
        operation(
            Route::new(Method::POST, "/schedules/{name}/resume", MANAGE, schedules::resume)
                .for_restricted_tokens()
                .audits(&[])
                .fails(&[Code::NotFound, Code::IdConflict]),
            "Resumes a schedule. Times that passed during the pause get no job.",
        ),
        operation(
            Route::new(Method::POST, "/schedules/{name}/run", MANAGE, schedules::run)
                .for_restricted_tokens()
                .audits(&[])
                .fails(&[Code::NotFound, Code::IdConflict, Code::QueueFull]),
            "Adds a schedule's job now, in addition to its regular times.",
        ),
    ]
}

fn workers() -> Vec<Route> {
    let operation = |route: Route, summary| {
        let route = route.with_summary(summary).with_request_type::<WorkerId>();
        route.may_take::<OperationRequest>().takes_idempotency_key().returns::<WorkerOperated>()
    };
    vec![
        Route::new(Method::POST, "/work/announce", CLAIM, workers::announce)
            .for_restricted_tokens()
            .fails(&[Code::WrongState, Code::DiskFull, Code::MemoryFull])
            .with_summary("Reports a worker's concurrency or its clean stop, for `GET /workers`.")
            .takes::<AnnounceRequest>()
            .returns::<AnnounceResponse>(),
        Route::new(Method::GET, "/workers", READ, workers::list)
            .with_summary("Lists the workers that were active in the last hour, by name.")
            .query::<NamesQuery<WorkerId>>(NAMES_QUERY)
            .returns::<WorkersResponse>(),
        Route::new(Method::GET, "/workers/{node_id}", READ, workers::get)
            .fails(&[Code::NotFound])
            .with_summary("Shows a worker.")
            .with_request_type::<WorkerId>()
            .query::<ReadQuery>(&["consistency"])
            .returns::<WorkerResponse>(),
        operation(
            Route::new(Method::POST, "/workers/{node_id}/drain", MANAGE, workers::drain)
                .audits(&[])
                .fails(&[Code::IdConflict]),
            "Stops giving a worker new jobs. It keeps the jobs that it holds.",
        ),
        operation(
            Route::new(Method::POST, "/workers/{node_id}/resume", MANAGE, workers::resume)
                .audits(&[])
                .fails(&[Code::IdConflict]),
            "Gives a drained worker new jobs again.",
        ),
    ]
}

fn node() -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/health", EVERYONE, cluster::health)
            .with_summary("Returns 200 while the process runs.")
            .returns::<Health>(),
        Route::new(Method::GET, "/ready", EVERYONE, cluster::ready)
            .fails(&[Code::NotReady, Code::ShuttingDown])
            .with_summary("Returns 200 if the server knows a leader and has caught up.")
            .returns::<Ready>(),
        Route::new(Method::GET, "/ca", EVERYONE, ca::ca)
            .fails(&[Code::NotFound])
            .with_summary("Returns the certificates of the cluster's authorities as PEM, for clients without a pinned token.")
            .returns_media(ca::PEM),
        Route::new(Method::GET, "/status", READ, cluster::status)
            .for_restricted_tokens()
            .with_summary("Shows the server, its cluster, the number of jobs, and all current problems.")
            .query::<StatusQuery>(&["queues"])
            .returns::<NodeStatus>(),
        Route::new(Method::GET, "/election/status", READ, cluster::election)
            .with_summary("Shows the leader, and the changes of leader that this server has seen.")
            .returns::<ElectionStatus>(),
        Route::new(Method::GET, "/lease/status", READ, lease::status)
            .with_summary("Shows when a quorum of the voters last acknowledged the leader.")
            .query::<LeaseQuery>(&["of", "fitness"])
            .returns::<LeaseStatus>(),
        // Workers find the gossip with it.
        Route::new(Method::GET, "/peers", &[Scope::Read, Scope::Claim], peers::peers)
            .with_summary("Lists the servers and workers that gossip knows, as this server sees them.")
            .returns::<PeersResponse>(),
        Route::new(Method::GET, "/gossip/peers", READ, peers::peers)
            .with_summary("The same as `/peers`.")
            .returns::<PeersResponse>(),
        Route::new(Method::GET, "/gossip/keys", CLAIM, peers::gossip_keys)
            .fails(&[Code::Forbidden])
            .with_summary("Returns the gossip keys, for workers that take part in gossip.")
            .returns::<GossipKeysResponse>(),
        Route::new(Method::GET, "/aws-key", ANY, tokens::aws_key)
            .for_restricted_tokens()
            .fails(&[Code::Forbidden])
            .with_summary("Returns the AWS access key of the caller's own token, for programs that use SQS.")
            .returns::<AwsKeyResponse>(),
        Route::new(Method::GET, "/events", READ, events::events)
            .for_restricted_tokens()
            .fails(&[Code::TooManyWaiters])
            .with_summary("Streams events of jobs, servers and workers as server-sent events.")
            .query::<EventsQuery>(EVENTS_QUERY)
            .streams::<Event>(),
        Route::new(Method::GET, "/metrics", METRICS, metrics::metrics)
            .with_summary("Returns the server's metrics as OpenMetrics text, which Prometheus reads.")
            .returns_media(metrics::OPEN_METRICS),
        Route::new(Method::GET, "/openapi.json", READ, openapi::openapi)
            .for_restricted_tokens()
            .with_summary("Returns this API as an OpenAPI document.")
            .returns_media("application/json"),
        Route::new(Method::GET, "/", EVERYONE, dashboard::page)
            .with_summary("Returns the dashboard, a web page.")
            .returns_media(dashboard::HTML),
        Route::new(Method::GET, "/dashboard.css", EVERYONE, dashboard::style)
            .with_summary("Returns the dashboard's style sheet.")
            .returns_media(dashboard::CSS),
        Route::new(Method::GET, "/dashboard.js", EVERYONE, dashboard::script)
            .with_summary("Returns the dashboard's script.")
            .returns_media(dashboard::JAVASCRIPT),
    ]
}

fn changes() -> Vec<Route> {
    let change = |route: Route, summary| {
        let route = route.with_summary(summary);
        route.returns::<VoterResponse>().with_statuses(&[200, 202])
    };
    vec![
        change(
            Route::new(Method::POST, "/cluster/add", ADMIN, voters::add)
                .audits(&["node_id", "peer_addr"])
                .fails(&[Code::WrongState, Code::OutcomeUnknown])
                .takes::<AddVoterRequest>(),
            "Adds a voter. The status is 200, or 202 while the server is still copying the data.",
        ),
        change(
            Route::new(Method::POST, "/cluster/remove", ADMIN, voters::remove)
                .audits(&["node_id", "peer_addr"])
                .fails(&[Code::WrongState, Code::OutcomeUnknown])
                .takes::<RemoveVoterRequest>(),
            "Removes a voter. A leader transfers its leadership first.",
        ),
        change(
            Route::new(Method::POST, "/cluster/replace", ADMIN, voters::replace)
                .audits(&["node_id", "peer_addr"])
                .fails(&[Code::NotFound, Code::WrongState, Code::OutcomeUnknown])
                .takes::<VoterRequest>(),
            "Replaces a voter that doesn't respond with a new server.",
        ),
        Route::new(Method::POST, "/cluster/close", ADMIN, closing::close)
            .fails(&[Code::WrongState, Code::IdConflict])
            .with_summary("Closes the cluster: from now on, every call requires encryption and an access token.")
            .may_take::<CloseRequest>()
            .audits(&["force"])
            .takes_idempotency_key()
            .returns::<AccessResponse>(),
        Route::new(Method::POST, "/cluster/open", ADMIN, closing::open)
            .fails(&[Code::IdConflict])
            .with_summary("Opens a closed cluster again: calls without an access token may do what the servers' settings allow.")
            .may_take::<OperationRequest>()
            .audits(&[])
            .takes_idempotency_key()
            .returns::<AccessResponse>(),
        Route::new(Method::POST, "/election/transfer", ADMIN, voters::transfer)
            .audits(&["node_id", "peer_addr"])
            .fails(&[Code::NotFound, Code::WrongState])
            .with_summary("Makes another voter the leader.")
            .takes::<TransferRequest>()
            .returns::<TransferResponse>(),
        Route::new(Method::POST, "/election/start", ADMIN, voters::start)
            .audits(&[])
            .fails(&[Code::NotFound, Code::WrongState])
            .with_summary("Makes this server the leader. Without a leader, it starts an election.")
            .returns::<TransferResponse>(),
    ]
}

fn tokens() -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/tokens", ADMIN, tokens::list)
            .with_summary("Lists the access tokens by name, without their secrets.")
            .query::<ReadQuery>(&["consistency"])
            .returns::<TokensResponse>(),
        Route::new(Method::POST, "/tokens", ADMIN, tokens::create)
            .audits(&["name", "scopes", "queues", "expires_in_ms"])
            .fails(&[Code::IdConflict])
            .with_summary(
                "Creates an access token, and returns its secret, which no other call shows.",
            )
            .takes::<CreateTokenRequest>()
            .takes_idempotency_key()
            .returns::<CreateTokenResponse>()
            .with_statuses(&[201, 200]),
        Route::new(Method::DELETE, "/tokens/{name}", ADMIN, tokens::revoke)
            .audits(&[])
            .fails(&[Code::NotFound, Code::IdConflict])
            .with_summary(
                "Revokes an access token. Every server refuses it as soon as it has applied this.",
            )
            .with_request_type::<TokenName>()
            .may_take::<OperationRequest>()
            .takes_idempotency_key()
            .returns::<RevokeTokenResponse>(),
    ]
}

fn admin() -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/audit", ADMIN, audit::list)
            .fails(&[Code::WrongState])
            .with_summary(
                "Lists who changed the cluster and which calls were refused, the latest first.",
            )
            .query::<AuditQuery>(&["since_ms", "limit", "after", "consistency"])
            .returns::<AuditResponse>(),
        Route::new(Method::POST, "/admin/shutdown", ADMIN, admin::shutdown)
            .audits(&[])
            .with_summary("Stops this server after it responds, as SIGTERM does.")
            .returns::<ShutdownResponse>()
            .with_statuses(&[202]),
        Route::new(Method::GET, "/admin/config", ADMIN, admin::config)
            .with_summary("Lists the server's settings, and where each value comes from.")
            .returns::<ConfigResponse>(),
        Route::new(Method::POST, "/admin/config", ADMIN, admin::change_config)
            .audits(&["hold_ms", "hold_upgrade", "log"])
            .with_summary("Changes settings of the running server, all or none.")
            .takes::<ConfigChange>()
            .returns::<ConfigResponse>(),
        Route::new(Method::POST, "/admin/reload", ADMIN, admin::reload)
            .audits(&[])
            .with_summary(
                "Reads the configuration file, access tokens and gossip keys again, all or none.",
            )
            .returns::<ReloadResponse>(),
        Route::new(Method::POST, "/admin/snapshot", ADMIN, admin::snapshot)
            .audits(&[])
            .fails(&[Code::OutcomeUnknown])
            .with_summary("Writes a snapshot of this server's replica now.")
            .returns::<SnapshotResponse>(),
        Route::new(Method::POST, "/admin/compact", ADMIN, admin::compact)
            .audits(&[])
            .fails(&[Code::NotReady, Code::DiskFull, Code::OutcomeUnknown])
            .with_summary("Rewrites this server's files without the data of discarded jobs.")
            .returns::<CompactResponse>(),
        Route::new(Method::GET, "/admin/backup", BACKUP, admin::backup)
            .audits(&[])
            .fails(&[Code::RateLimited, Code::WrongState])
            .with_summary("Downloads a copy of the whole queue.")
            .query::<BackupQuery>(&["consistency", "skip_damaged", "confirm"])
            .returns_media(admin::OCTETS),
        Route::new(Method::POST, "/admin/backup/confirm", BACKUP, admin::confirm_backup)
            .audits(&[])
            .with_summary("Reports that the last backup of this server is stored.")
            .returns::<ConfirmBackupResponse>(),
    ]
}

/// Finds the handler for a request in the table.
#[derive(Debug)]
pub(crate) struct Router(matchit::Router<PathRoutes>);

/// The handlers for one path, by method.
#[derive(Debug)]
struct PathRoutes {
    routes: Vec<Route>,
}

/// The route of a request.
#[derive(Debug)]
pub(crate) struct RouteMatch<'router> {
    pub(crate) route: &'router Route,
    /// The part of the request's path in place of the braces, still percent-encoded.
    pub(crate) parameter: Option<String>,
}

impl Router {
    pub(crate) fn new() -> Self {
        let mut resources = BTreeMap::<_, Vec<_>>::new();
        for mut route in table().into_iter().flat_map(|(_, routes)| routes) {
            // Handlers of operators' calls can refuse them, too.
            let refusals = is_operators(route.path).then_some(AuditPolicy::Refusals);
            route.audited = route.audited.or(refusals);
            resources.entry(route.path).or_default().push(route);
        }
        let mut router = matchit::Router::new();
        for (path, routes) in resources {
            router.insert(path, PathRoutes { routes }).expect("the table has sound paths");
        }
        Self(router)
    }

    /// Finds a request's route, or returns an error if there is none. `HEAD` uses the route of `GET`.
    pub(crate) fn find(
        &self,
        method: &Method,
        path: &str,
    ) -> Result<RouteMatch<'_>, Box<Response>> {
        let Ok(matched) = self.0.at(path) else { return self.find_without_slashes(method, path) };
        let PathRoutes { routes } = matched.value;
        let target = if *method == Method::HEAD { &Method::GET } else { method };
        let Some(route) = routes.iter().find(|route| route.method == *target) else {
            return Err(wrong_method(method, path, routes).into());
        };
        let parameter = matched.params.iter().next().map(|(_, value)| value.to_owned());
        Ok(RouteMatch { route, parameter })
    }

    /// Finds the route for a path with extra slashes. A base address that ends in a slash leads to `//work/add`, and
    /// some frameworks end every path in a slash. Names contain no slash and aren't empty, so the path has only one
    /// meaning.
    fn find_without_slashes(
        &self,
        method: &Method,
        path: &str,
    ) -> Result<RouteMatch<'_>, Box<Response>> {
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        let plain = format!("/{}", parts.join("/"));
        // A proxy may block operators' calls by the beginning of their paths. So these paths must be exact.
        let is_other = plain != path && !is_operators(&plain) && self.0.at(&plain).is_ok();
        let found = is_other.then(|| self.find(method, &plain));
        found.and_then(Result::ok).ok_or_else(|| no_such_path(path).into())
    }
}

/// Whether this is the path of an operator's call.
fn is_operators(path: &str) -> bool {
    let first = path.split('/').nth(1).unwrap_or_default();
    OPERATORS.contains(&first)
}

fn no_such_path(path: &str) -> Response {
    let hint = match path {
        "/work/signal" => {
            " Use /work/send with the signal's name as `topic`, or /work/wake to end a sleep."
        }
        _ => "",
    };
    let error = ApiError::new(Code::NotFound, format!("There is no path {path}.{hint}"));
    Failure::from(error.with("path", path)).into()
}

fn wrong_method(method: &Method, path: &str, routes: &[Route]) -> Response {
    let error = format!("{path} doesn't support {method}.");
    let mut response = Response::from(Failure::from(ApiError::new(Code::MethodNotAllowed, error)));
    let taken = routes.iter().map(|route| match route.method.as_str() {
        "GET" => "GET,HEAD",
        method => method,
    });
    let taken = HeaderValue::from_str(&taken.collect::<Vec<_>>().join(","));
    response.headers_mut().insert(ALLOW, taken.expect("methods are ASCII"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    // The audit leaves out what programs and workers do with single jobs.
    #[test]
    fn every_call_of_an_operator_enters_the_audit() {
        let routes = table().into_iter().flat_map(|(_, routes)| routes);
        let changing =
            routes.filter(|route| route.method != Method::GET && route.audited.is_none());
        let left_out: Vec<_> = changing.map(|route| route.path).collect();
        let of_jobs = |path: &&str| path.starts_with("/work/");
        assert!(left_out.iter().all(of_jobs) && left_out.len() == 17, "{left_out:?}");
    }
}
