//! What the runs have seen. Agreement about replies that never came would say nothing.

use std::collections::BTreeMap;

use state::{
    AddedJob, ApplyResult, CallEffect, Change, ClaimedJob, Command, CommandReply, Entry,
    HeartbeatItemStatus, JobState, PathObstacle, Rejection, Verdict,
};

/// How often each kind of reply came.
pub(crate) type Tally = BTreeMap<String, u64>;

pub(crate) fn count(tally: &mut Tally, entry: &Entry, applied: &ApplyResult) {
    for (command, outcome) in entry.commands.iter().zip(&applied.outcomes) {
        let is_operation = matches!(command, Command::Operate(_));
        let names = match &outcome.result {
            Ok(reply) => names_of(reply),
            Err(rejection) if is_operation => {
                vec![format!("operation: {}", name_of_refusal(rejection))]
            }
            Err(rejection) => vec![name_of(rejection)],
        };
        for name in names {
            *tally.entry(name).or_default() += 1;
        }
    }
    for change in &applied.changes {
        let name = match change {
            Change::Ended { state, .. } => format!("ended {state:?}"),
            Change::Ready { .. } => "ready".into(),
            Change::Opened { .. } => "opened".into(),
            Change::Purged { .. } => "purged a queue".into(),
            Change::ReadyFor { .. } => "ready for some".into(),
            Change::Freed { .. } => "capacity freed".into(),
        };
        *tally.entry(name).or_default() += 1;
    }
}

/// What returns the same reply when it is repeated.
const REPEATABLE: &[&str] = &[
    "added",
    "started",
    "completed",
    "retrying",
    "failed",
    "released",
    "cancelled",
    "retried some",
    "retried none",
    "queue set",
    "queue made",
    "purged some",
    "purged none",
    "queue deleted",
    "drain set",
    "worker down",
];

const ONCE: &[&str] = &[
    "completed Duplicate with then",
    "claimed nothing",
    "claimed granted",
    "claimed lost",
    "beat extended",
    "beat lost",
    "beat cancelled",
    "not found",
    "wrong state",
    "id conflict",
    "request conflict",
    "dependency cycle",
    "added blocked",
    "added doomed",
    "invalid",
    "stale None",
    "stale Some(Completed)",
    "stale Some(Failed)",
    "stale Some(Released)",
    "stale Some(Expired)",
    "stale Some(WorkerDown)",
    "stale Some(Cancelled)",
    "full memory of attempts",
    "ended Expired",
    "ended Failed",
    "ended Completed",
    "ended Cancelled",
    "ready",
    "opened",
    "purged a queue",
    "full of jobs",
    "full of bytes",
    "heartbeat told to drain",
    "operation: not found",
    "operation: wrong state",
    "operation: queue not found",
    "operation: queue not empty",
    "operation: request conflict",
    "operation: invalid max_jobs",
    "operation: invalid max_bytes",
    "operation: invalid default_lease_ms",
    "operation: invalid max_attempts",
    "operation: invalid max_leased",
    "operation: invalid rate_per_second",
    "operation: invalid state",
    "operation: invalid limit",
    "operation: full of jobs",
    "operation: full of bytes",
    "conflict of operations",
    "full memory of operations",
    "too many workers",
    "claim of a draining worker",
    "granted without a record",
    "seen by a heartbeat",
    "worker forgotten",
    "worker kept for what it holds",
    "stale session",
    "stale session that is down",
    "lost as down",
    "lost to a later session",
    "session not wholly ended by its entry",
    "purged met by the end of its session",
    "worker down without room",
    "closed by its rate",
    "closed by max_leased",
    "put back before a leased one of its group",
    "circle through a group",
    "purged put back",
    "purged met by its timer",
    "purged met by its dependency",
    "purged met by a new dependant",
    "purged met by add",
    "purged met by a repeated claim",
    "purged met by start",
    "purged met by heartbeat",
    "purged met by complete",
    "purged met by fail",
    "purged met by release",
    "purged met by cancel",
    "purged met by retry of one",
    "purged met by retry of many",
    "purged met by purge",
    "purged met by delete",
];

/// What came with the fourth version of the rules.
const SINCE_4: &[&str] = &[
    "took over First",
    "took over Duplicate",
    "lost time made up",
    "discarded some First",
    "discarded none First",
    "operation: invalid max_jobs",
    "dead letters bound First",
    "dead letter dropped",
    "dead letter forsaken",
    "dead letter replaced",
    "put back behind a failed one",
    "ready for some",
    "capacity freed",
    "granted before one that needs more",
    "granted to a worker with room",
    "private queue passed over",
    "heartbeat that extends no further",
    "some dependencies are enough",
    "too few dependencies",
    "its share's turn came first",
    "worker kept free",
    "worker kept free in vain",
    "great job after the worker was kept free",
    "job changed First",
    "job changed Duplicate",
    "job moved",
    "job changed in its place",
    "done to many First",
    "done to many Duplicate",
    "found, and another since",
    "many stopped by what is full",
    "on a schedule First",
    "on a schedule Duplicate",
    "schedule not found",
    "time kept",
    "time that somebody else had kept",
    "time with a job already",
    "time at which the last job had not ended",
    "time that waits for room",
    "result kept for a job that depends on it",
];

/// What came with the fifth version of the rules.
const SINCE_5: &[&str] = &[
    "room made",
    "nothing to evict",
    "job left early",
    "needed job stays though memory is short",
    "result removed early",
    "earlier job of a schedule under way",
    "access changed First",
    "access changed Duplicate",
    "operation: token not found",
    "operation: token exists",
    "access token expired",
    "access token used",
    "gossip key replaced during a change",
    "old gossip key dropped",
    "audited First",
    "audited Duplicate",
    "call left the audit",
];

/// What came with the sixth version of the rules.
const SINCE_6: &[&str] = &[
    "foreign job met by start",
    "foreign job met by heartbeat",
    "foreign job met by complete",
    "foreign job met by fail",
    "foreign job met by release",
    "foreign job met by cancel",
    "foreign dependency",
    "foreign tombstone met",
    "own tombstone met",
    "tombstone without a queue met",
    "new job for a foreign queue",
    "id of a foreign job",
    "id of a foreign tombstone",
    "id of a foreign dead letter",
    "id of the same job, moved to a foreign queue",
    "foreign job left out of a repeated then",
    "two jobs of a group leased",
    "local job overtakes",
    "local job overtaken",
    "local and other jobs in one line",
    "two lines go on at once",
    "moved before a leased job of its group",
    "move holds a job back",
    "move lets a job go",
    "put back behind a later job of another line",
    "circle through a local group",
    "no circle in two lines",
    "run skipped for a local job",
    "tag of a local job in another queue",
    "run under another id",
    "both ids of a run taken",
    "granted in a session that is over for a namesake",
    "granted while a namesake has no room",
    "granted under a namesake's request id",
    "team's worker drained",
    "drained before it was known",
    "drain of several namesakes",
];

/// The cases of unique jobs, which came with the sixth version, too.
const UNIQUE_JOBS: &[&str] = &[
    "skip merged into a waiting job",
    "skip merged into a started job",
    "follow merged",
    "follow added after a start",
    "replace merged",
    "replace added after a start",
    "replace with a long payload",
    "merged into the newest of several jobs",
    "merged into an older job that hasn't started",
    "merged into a job whose attempts don't count",
    "merged into a job that got its tag later",
    "merged with a token for some queues",
    "job with only the tag is added",
    "tag of a job with dependencies is no key",
    "mode without a valid key",
    "unique job with dependencies",
    "unique job that its list depends on",
    // A job that ends frees its key.
    "key of a completed job is free",
    "key of a dead letter is free",
    "key of a cancelled job is free",
    "key of an expired job is free",
    "key of a purged job is free",
    // Two jobs may have one key.
    "added beside a job that waits for its next attempt",
    "put back beside a job with its key",
    "moved beside a job with its key",
    "merged into a job that has moved",
    // The id of a merged add.
    "merged add repeated",
    "old payload repeated after a newer one",
    "other content under a merged add's id",
    "merged add forgotten",
    "dependency on a merged add",
    "id of a run taken by a merged add",
    // Lists of jobs, and full queues.
    "key twice in a batch",
    "key twice in then",
    "then with the completing job's key",
    "merged in a full queue",
    "no space for a larger payload",
];

/// The cases of the limits and pauses of shares, likewise.
const SHARE_LIMITS: &[&str] = &[
    "granted past a share at its limit",
    "granted past a share at its rate",
    "granted past a paused share",
    "why: share_max_leased",
    "why: share_rate",
    "why: share_paused",
    "operation: invalid share_max_leased",
    "operation: invalid share_rate",
    "operation: invalid share_rate_period_ms",
    "operation: invalid for_ms",
    // A lease ends.
    "share's place freed by complete",
    "share's place freed by fail",
    "share's place freed by release",
    "share's place freed by cancel",
    "share's place freed by a lost lease",
    "share's place freed by a worker that is down",
    "share's place freed by clearing a purged job",
    "place of an open share announced",
    "place announced for several kinds of jobs",
    "the rate gets nothing back",
    // A job waits with its share.
    "put back into a closed share",
    "dependency met in a closed share",
    "priority changed in a closed share",
    "moved into a closed share",
    "share's limit holds over types",
    "share's limit holds over priorities",
    // The limits change.
    "limit lowered below a share's leases",
    "raised limit opens a share",
    "start in a period of another rate",
    "start in a period whose rate was removed",
    // Periods and pauses stay.
    "job for an empty share whose rate is spent",
    "period or pause outlives a purge",
    "period or pause outlives its queue",
    "failover during a period or pause",
    "end of a period or pause announced",
    // Pauses.
    "share paused by a worker",
    "share paused by an operator",
    "second pause ends earlier",
    "second pause ends later",
    "pause with a token that doesn't hold the job",
    "pause for a job without a share",
    "foreign job met by a pause",
    "resume ends a pause",
    "resume ends a period",
    // Reserved workers.
    "reserved worker released by a closed share",
    "worker stays reserved beside a closed share",
];

/// The cases of ages, moved dead letters, keys of adds and moved leases, likewise.
const GIVING_UP: &[&str] = &[
    "too old without an attempt",
    "too old after attempts",
    "saved by a higher age",
    "saved by no age",
    "age anew after a retry",
    "both age and attempts refused",
    "moved instead of failing",
    "moved with attempts left",
    "moved into a full queue",
    "moved by a token for some queues",
    "dead letter keeps a local group",
    "dead letter leaves its group",
    "dead letter with a share",
    "awaited job fails instead of moving",
    "no move without a private target",
    "public target refused",
    "circle of dead letters refused",
    "operation: invalid dead_letters_after",
    "operation: invalid notes",
    "queue that exists left alone",
    "added to a queue First",
    "added to a queue Duplicate",
    "queue not found",
    "other job under a known key",
    "key forgotten",
    "lease ended at once",
    "lease shortened",
    "lease lengthened",
    "foreign job met by a new lease",
    "cancelled late",
    "late cancel of a job in another queue",
    "foreign job met by a late cancel",
];

/// What came with the seventh version of the rules.
const SINCE_7: &[&str] = &[
    "age from an add",
    "age from a replace",
    "merge extends a deadline",
    "merge removes a deadline",
    "merge changes a leased job's deadline",
    "moved back in bulk",
    "granted with another attempt limit",
    "granted with text as its share",
    "granted with text as its group",
    "superseded instead of retried",
    "superseded instead of moved",
    "failed in place",
    "shortage drops attempts",
    "shortage drops progress",
    "shortage cuts an error",
    "unstarted release after a start",
    "superseded at its release",
    "expired at its release",
    "expiry stays after a release",
    "dead letter cancelled late",
    "failed with a moved dead letter",
    "dead letter moved a second time",
    "dead letter moved in a shortage",
    "age from the move of a dead letter",
    "dead letter of version 6 moved out",
    "finished dead letter moved out",
    "dead letter returns to its group",
    "move ends a dead letter's backoff",
    "age from a move",
    "age from a changed delay",
    "no move back to a deleted queue",
    "moved back and retried",
    "moved back",
    "queue's rate refunded",
    "changed rate keeps its count",
    "no refund to a later period",
    "share's rate refunded",
    "refund ends a period",
    "claim meets a lowered rate",
    "period of version 6 converted",
    "period gets another length",
    "changed rate opens a share",
    "changed rate closes a share",
    "retried job stops waiting",
    "retry refused for a forgotten dependency",
    "put back without its dependencies",
    "put back as a dead letter",
    "put back behind an expired one",
    "put back behind a dead letter",
    "age from a retry",
    "superseded while it waits",
    "superseded job stays for its dependents",
    "delay inherited from a superseded job",
    "dependencies use up the steps",
    "age from the last dependency",
    "add repeated after a move out of reach",
    "replace keeps a protected delay",
    "merged by a long key",
    "key of a moved dead letter is free",
    "key of a superseded job is free",
    "fail repeated after a move out of reach",
    "operation: invalid back",
    "operation: invalid ignore_dependencies",
];

/// The cases of jobs that resume, which came with the seventh version, too.
const RESUMING: &[&str] = &[
    "saved First",
    "saved Duplicate",
    "signalled First",
    "signalled Duplicate",
    "wait Waiting First",
    "wait Waiting Duplicate",
    "wait Signalled First",
    "wait Signalled Duplicate",
    "wait TimedOut First",
    "wait TimedOut Duplicate",
    "step keeps its first value",
    "refused: CheckpointNumber(0)",
    "refused: CheckpointNumber(2)",
    "refused: OverLimit",
    "refused: ReadOnly",
    "refused: OtherValue",
    "refused: TimedOut",
    "refused: Shortage",
    "operation: refused: IsWaiting",
    "operation: invalid from",
    "why: signal",
    "retry resumes",
    "job with saved values outlives a replace",
    "foreign job met by save",
    "foreign job met by wait",
    "foreign job met by signal",
    "superseded job saves, and stays",
    "checkpoint with the same value",
    "free attempt",
    "only attempt counts despite a save",
    "run_max counts despite a save",
    "completion drops values",
    "retry forgets later values",
    "retry forgets all values",
    "wait finds an early signal",
    "age from a timeout",
    "signal repeated after the completion",
    "signal wakes its job",
    "signal for a failed job past its retention",
    "signal for a moved dead letter",
    "age from a signal",
];

/// What came with the eighth version of the rules.
const SINCE_8: &[&str] = &[
    "worker announced",
    "retention set",
    "id leaves before an older one",
    "id forgotten early on request",
    "dead letter of the largest queue dropped",
    "provisional queue created",
    "provisional queue stays public",
    "provisional queue becomes private",
    "dead letters for a provisional queue",
    "delay kept by a purge",
    "delay kept by a failed dependency",
    "backoff or wait not kept",
    "retry keeps a delay",
    "retry keeps a delay behind a dependency",
    "retried job stops waiting in bulk",
    "move before a dependency refused",
    "move behind a dependent refused",
    "move refused because of another group",
    "move refused because of a later retry",
];

/// The cases of workflows, which came with the eighth version, too.
const WORKFLOWS: &[&str] = &[
    "error saved First",
    "error saved Duplicate",
    "refused: IsReceive",
    "refused: MailboxClosed",
    "operation: refused: UnsavedOutcomes",
    "unsaved job fails with attempts left",
    "free interruption",
    "unsaved job fails at its release",
    "message repeated",
    "message refused in a shortage",
    "message wakes its job",
    "message leaves its job waiting",
    "message for a reopened mailbox",
    "message for a failed job",
    "message for a moved dead letter",
    "signal becomes a message",
    "message received",
    "closing receive takes a late message",
    "receive leaves a late message",
    "value replaces an error",
    "unsaved attempt counts despite a save",
    "age from a free attempt",
    "completion drops messages",
    "retry returns a message",
    "retry keeps a restart's state",
    "flush repeats a wait",
    "wait wakes early for a step",
    "signal known by its key",
    "signal repeated in another spelling",
    "foreign job met by a workflow's wait",
    "foreign job met by send",
    "foreign job met by restart",
    "foreign job met by a mark",
    "step's retry dropped",
    "outcome resets attempts",
    "age from an outcome",
    "age from a step's backoff",
    "age from a drain",
    "delay ends a step's backoff",
    "step's attempts forgotten",
    "listed error forgotten",
    "handled error stays",
    "error that an earlier attempt listed stays",
    "restart keeps a signal",
    "restart keeps a message",
    "restart with unsaved outcomes",
];

/// The cases of child sets and batches, likewise.
const CHILDREN: &[&str] = &[
    // Pages.
    "page First",
    "page Duplicate",
    "empty set",
    "page of a nested parent",
    "page overlaps the added items",
    "page beyond the added items",
    "replay with other items",
    "page for a completed batch's tombstone",
    "purged met by a page",
    "age from a page",
    "refused: OtherItems",
    "refused: NotASet",
    "refused: BatchEnded",
    // Full queues.
    "page cut by a full queue",
    "page refused by a full queue",
    "parent overfills a queue",
    "batch overfills a queue",
    "retry overfills a queue",
    "parent backs off from a page",
    "age from a page's backoff",
    // The end of a wait.
    "last child wakes its parent",
    "last child ends after the deadline",
    "last child meets a purged parent",
    "last child meets a failed parent",
    "retried child takes an outcome back",
    "batch completed",
    "batch failed",
    "batch abandoned",
    "why: children",
    "refused: IsSet",
    "refused: PartlyAdded",
    // Cancellations.
    "cancelled parent cancels its children",
    "expired parent cancels its children",
    "timeout cancels children",
    "cancellation ends a child's lease",
    "cancellation meets a purged child",
    "cancellation reaches a nested parent",
    "cancellation passes a failed child",
    "cancellation ends a retry",
    // Retries.
    "listed set reopened",
    "handled set stays",
    "retry replaces a cancellation",
    "retry reaches a child",
    "retry reaches a nested parent",
    "retry meets a removed child",
    "retry skips a child with unsaved outcomes",
    "operation: refused: ChildCompleted",
    "operation: refused: ChildRead",
    "operation: refused: IsBatch",
    // Drops and evictions.
    "completion drops a set",
    "removal drops a set",
    "restart drops a set",
    "retry from a step drops a set",
    "retry from a step keeps a set",
    "dropped set cancels a child",
    "child of a dropped set retried",
    "row evicted",
    "fresh batch stays though memory is short",
    // Other features.
    "child expired",
    "child moved",
    "child fails instead of moving",
    "late cancel spares a child",
    "parent of an unread set is a dead letter",
    "parent leaves a dead-letter queue",
    "foreign job met by a page",
    "refused: ForeignChildren",
];

/// What came with the ninth version of the rules.
const SINCE_9: &[&str] = &[
    "retry of one step",
    "retry of one set",
    "operation: invalid only",
    "deadline cancels the children",
    "unsuccessful child stays",
    "child's retry makes its set unread",
    "row notes a text",
];

/// What came with the tenth version of the rules.
const SINCE_10: &[&str] = &[
    // Verdicts.
    "allowed and caught up",
    "allowed before catching up",
    "held for a missed call",
    "held for an interrupted step",
    "stopped for a missed call",
    "stopped for an interrupted step",
    "step starts",
    "step starts again",
    "dead letter asks to proceed",
    "foreign job met by proceed",
    "purged met by proceed",
    // Stopped jobs.
    "job stopped again",
    "age from a stop",
    "retry wakes a stopped job",
    "retry of a stopped job that is due",
    "stop ends when a run catches up",
    "stop ends with an outcome",
    "stop ends with a wait",
    "stop ends with its job",
    "stop ends with a move to a dead-letter queue",
    // Signals and messages.
    "wait without topics takes a message",
    "message wakes a wait without topics",
    "switch wakes a wait without topics",
    "receive takes a signal",
    "retry keeps a signal",
    // Cancelled parents.
    "cancelled run holds an ancestor's group",
    "group goes on after a cancelled parent",
    // Rates and costs.
    "second converted to a slice",
    "queue gets another period",
    "window with several slices",
    "start prolongs a slice",
    "malformed cost",
    "cost above the queue's rate",
    "cost above the share's rate",
    "cost above a lowered rate starts alone",
    "scheduled cost above a lowered rate",
    "queue awaits a cost",
    "share awaits a cost",
    "awaited cost starts",
    "cost refunded to a queue",
    "cost refunded to a share",
    "replace changes a cost",
    "resume ends the wait for a cost",
    "why: awaited cost",
    // Timed pauses of queues.
    "queue paused by a worker",
    "queue paused for a time",
    "queue's second pause ends earlier",
    "probe starts alone",
    "resume ends a timed pause",
    "why: timed pause",
    // Erasures.
    "completed job erased",
    "failed job erased",
    "cancelled job erased",
    "expired job erased",
    "purged met by discard",
    "discard of an awaited result",
    "result erased with its job",
    "tombstone's result erased",
    "row's outcome erased",
    "archived job erased",
    "archived job erased before",
    "job to erase hasn't left",
    "archived job's result erased",
    "archived child's row erased",
    // Operations of tokens for some queues.
    "operation within a token's queues",
    "operation on a foreign or unknown job",
    "operation on a foreign queue",
    "operation on a foreign or unknown schedule",
    "operation on a parent of foreign children",
    "operation that needs further queues",
    "foreign job skipped in bulk",
];

/// What only happens while a number bounds the tombstones.
const BEFORE_5: &[&str] = &["full"];

/// # Panics
/// When a reply of this version of the rules came less than a hundred times, or of those that are new in it less
/// than 20 times. The runs from version 6 on are fewer, and leave the earlier cases to those of version 5.
pub(crate) fn assert_has_seen_everything(tally: &Tally, version: u32) {
    if version >= 6 {
        let since_7 = if version >= 7 { [SINCE_7, RESUMING].concat() } else { Vec::new() };
        let since_8 =
            if version >= 8 { [SINCE_8, WORKFLOWS, CHILDREN].concat() } else { Vec::new() };
        let since_9 = if version >= 9 { SINCE_9 } else { &[] };
        let since_10 = if version >= 10 { SINCE_10 } else { &[] };
        let since_6 = [SINCE_6, UNIQUE_JOBS, SHARE_LIMITS, GIVING_UP].concat();
        let names = [&since_6[..], &since_7, &since_8, since_9, since_10].concat();
        let seen = names.into_iter().map(|name| (name, tally.get(name).copied().unwrap_or(0)));
        let rare: Vec<_> = seen.filter(|(_, seen)| *seen < 20).collect();
        assert!(rare.is_empty(), "these cases were seen too seldom: {rare:?}");
        return;
    }
    let onces = [CallEffect::First, CallEffect::Duplicate];
    let of_repeatable =
        REPEATABLE.iter().flat_map(|verb| onces.map(|effect| format!("{verb} {effect:?}")));
    let since_4 = if version >= 4 { SINCE_4 } else { &[] };
    let since_5 = if version >= 5 { SINCE_5 } else { &[] };
    let before_5 = if version < 5 { BEFORE_5 } else { &[] };
    let onces = ONCE.iter().chain(since_4).chain(since_5).chain(before_5);
    let onces = onces.map(|name| (*name).to_owned());
    for name in of_repeatable.chain(onces) {
        let is_new = [since_4, since_5].iter().any(|values| values.contains(&&*name));
        assert_has_seen(tally, &name, if is_new { 20 } else { 100 });
    }
}

fn assert_has_seen(tally: &Tally, name: &str, least: u64) {
    let seen = tally.get(name).copied().unwrap_or(0);
    assert!(seen >= least, "{name:?} was seen {seen} times; of {tally:#?}");
}

fn names_of(reply: &CommandReply) -> Vec<String> {
    let named = |verb: &str, effect: &CallEffect| vec![format!("{verb} {effect:?}")];
    match reply {
        CommandReply::Added(jobs) => jobs.iter().flat_map(names_of_added).collect(),
        CommandReply::Claimed(jobs) if jobs.is_empty() => vec!["claimed nothing".into()],
        CommandReply::Claimed(jobs) => jobs.iter().map(name_of_claimed).collect(),
        CommandReply::Started(effect) => named("started", effect),
        CommandReply::Heartbeat { items, drain } => items
            .iter()
            .map(|item| match item.status {
                HeartbeatItemStatus::Extended { .. } => "beat extended".into(),
                HeartbeatItemStatus::Lost => "beat lost".into(),
                HeartbeatItemStatus::CancelRequested => "beat cancelled".into(),
            })
            .chain(drain.then(|| "heartbeat told to drain".into()))
            .collect(),
        CommandReply::Completed { effect, follow_ups } if follow_ups.is_empty() => {
            named("completed", effect)
        }
        CommandReply::Completed { effect, .. } => vec![format!("completed {effect:?} with then")],
        CommandReply::Retrying { effect, .. } => named("retrying", effect),
        CommandReply::Failed(effect) => named("failed", effect),
        CommandReply::Released(effect) => named("released", effect),
        CommandReply::Cancelled(effect) => named("cancelled", effect),
        CommandReply::Retried { effect, jobs } if jobs.is_empty() => named("retried none", effect),
        CommandReply::Retried { effect, .. } => named("retried some", effect),
        CommandReply::QueueSet { effect, is_new: true } => named("queue made", effect),
        CommandReply::QueueSet { effect, .. } => named("queue set", effect),
        CommandReply::Purged { effect, count: 0 } => named("purged none", effect),
        CommandReply::Purged { effect, .. } => named("purged some", effect),
        CommandReply::QueueDeleted(effect) => named("queue deleted", effect),
        CommandReply::DrainSet(effect) => named("drain set", effect),
        CommandReply::WorkerDown(effect) => named("worker down", effect),
        CommandReply::Switched(effect) => named("switched", effect),
        CommandReply::TermBegun(effect) => named("took over", effect),
        CommandReply::Discarded { effect, count: 0 } => named("discarded none", effect),
        CommandReply::Discarded { effect, .. } => named("discarded some", effect),
        CommandReply::RetentionSet(_) => vec!["retention set".into()],
        CommandReply::DeadLetterLimitsSet(effect) => named("dead letters bound", effect),
        CommandReply::BulkApplied { effect, .. } => named("done to many", effect),
        CommandReply::JobChanged(effect) => named("job changed", effect),
        CommandReply::ScheduleChanged { effect, .. } => named("on a schedule", effect),
        CommandReply::AccessChanged(effect) => named("access changed", effect),
        CommandReply::Audited(effect) => named("audited", effect),
        CommandReply::SharePaused => vec!["pause of a share accepted".into()],
        CommandReply::AddedTo { effect, .. } => named("added to a queue", effect),
        CommandReply::ShortageSet => vec!["shortage set".into()],
        CommandReply::Saved { is_same: false, .. } => vec!["step keeps its first value".into()],
        CommandReply::Saved { effect, .. } => named("saved", effect),
        CommandReply::Waited { effect, status } => named(&format!("wait {status:?}"), effect),
        CommandReply::Signalled(effect) => named("signalled", effect),
        CommandReply::ErrorSaved { effect, .. } => named("error saved", effect),
        CommandReply::ChildrenAdded { effect, .. } => named("page", effect),
        CommandReply::Proceeded(verdict) => vec![name_of_verdict(verdict).into()],
        CommandReply::Announced => vec!["worker announced".into()],
        CommandReply::LeaseSet => vec!["lease set".into()],
        CommandReply::Evicted(0) => vec!["nothing to evict".into()],
        CommandReply::Evicted(_) => vec!["room made".into()],
    }
}

fn name_of_verdict(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Allowed { is_caught_up: true } => "allowed and caught up",
        Verdict::Allowed { is_caught_up: false } => "allowed before catching up",
        Verdict::Held(PathObstacle::Missed(_)) => "held for a missed call",
        Verdict::Held(PathObstacle::Interrupted(_)) => "held for an interrupted step",
        Verdict::Stopped(PathObstacle::Missed(_)) => "stopped for a missed call",
        Verdict::Stopped(PathObstacle::Interrupted(_)) => "stopped for an interrupted step",
    }
}

fn names_of_added(added: &AddedJob) -> Vec<String> {
    let mut names = vec![format!("added {:?}", added.effect)];
    if added.effect == CallEffect::First && added.state == JobState::Blocked {
        names.push("added blocked".into());
    }
    if added.effect == CallEffect::First && added.state == JobState::Failed {
        names.push("added doomed".into());
    }
    names
}

fn name_of_claimed(claimed: &ClaimedJob) -> String {
    match claimed {
        ClaimedJob::Granted(_) => "claimed granted".into(),
        ClaimedJob::Lost { .. } => "claimed lost".into(),
    }
}

fn name_of(rejection: &Rejection) -> String {
    match rejection {
        Rejection::JobNotFound { .. } => "not found".into(),
        Rejection::StaleToken { ended_as, .. } => format!("stale {ended_as:?}"),
        Rejection::WrongState { .. } => "wrong state".into(),
        Rejection::JobIdConflict { .. } => "id conflict".into(),
        Rejection::RequestIdConflict => "request conflict".into(),
        Rejection::Full { reason, .. } if reason.contains("unfinished jobs") => {
            let of = if reason.contains("bytes") { "bytes" } else { "jobs" };
            format!("full of {of}")
        }
        Rejection::Full { .. } => "full".into(),
        Rejection::Invalid { .. } => "invalid".into(),
        Rejection::DependencyCycle { .. } => "dependency cycle".into(),
        Rejection::QueueNotFound { .. } => "queue not found".into(),
        Rejection::ScheduleNotFound { .. } => "schedule not found".into(),
        Rejection::TokenNotFound { .. } => "token not found".into(),
        Rejection::Saved { reason, .. } => format!("refused: {reason:?}"),
        Rejection::PreconditionFailed { .. } => "precondition failed".into(),
        Rejection::TokenExists { .. } => "token exists".into(),
        Rejection::QueueNotEmpty { .. } => "queue not empty".into(),
        Rejection::StaleSession { is_down: true, .. } => "stale session that is down".into(),
        Rejection::StaleSession { .. } => "stale session".into(),
    }
}

/// Of an operation: which field, too.
fn name_of_refusal(rejection: &Rejection) -> String {
    match rejection {
        Rejection::Invalid { field, .. } => format!("invalid {field}"),
        other => name_of(other),
    }
}
