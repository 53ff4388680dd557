//! Writes calls to the log, and brings them to the cluster's audit in the background.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use state::{Action, AuditRecord, Command, Operation, RequestId};
use tokio::{
    runtime::Handle as Runtime,
    sync::Notify,
    time::{sleep, timeout},
};

use crate::node::Handle;

/// The most records that wait for the cluster. Further ones are only in the log.
const WAITING_MAX: usize = 1000;
/// The most records in one command.
const BATCH_MAX: usize = 100;
/// The most refused calls that get a record in one minute. Each address gets one, and one for each access token.
const REFUSALS_MAX: usize = 20;
/// The most failed calls of one access token that get a record in one minute.
const FAILURES_MAX: usize = 20;
const MINUTE_MS: u64 = 60_000;
/// How long one attempt may wait for a leader, and the pause after it.
const HOLD: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(250);
/// How long the attempts may take. The cluster recognizes a repeated request for 5 minutes.
const WRITE_TIMEOUT: Duration = Duration::from_mins(4);
/// How long a server that stops waits for its last records.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The records that the cluster doesn't have yet.
#[derive(Debug, Default)]
pub(crate) struct AuditRecorder {
    waiting: Mutex<PendingRecords>,
    /// Notified when nothing waits any more.
    idle: Notify,
}

#[derive(Debug, Default)]
struct PendingRecords {
    records: Vec<AuditRecord>,
    is_writing: bool,
    left_out: u64,
    refusals: RecentlyRefusedCallers,
}

/// The addresses and access tokens that were refused in this minute.
#[derive(Debug, Default)]
struct RecentlyRefusedCallers {
    minute: u64,
    callers: BTreeSet<(Box<str>, Option<Box<str>>)>,
    /// The number of failed calls by access token.
    failures: BTreeMap<Option<Box<str>>, usize>,
}

impl RecentlyRefusedCallers {
    /// Whether a refused or failed call gets a record.
    fn admit(&mut self, record: &AuditRecord) -> bool {
        let minute = record.at.0 / MINUTE_MS;
        if minute != self.minute {
            *self = Self { minute, ..Self::default() };
        }
        if !record.is_refusal() {
            let failures = self.failures.entry(record.caller.clone()).or_default();
            *failures += 1;
            return *failures <= FAILURES_MAX;
        }
        let caller = (record.from.clone(), record.caller.clone());
        self.callers.len() < REFUSALS_MAX && self.callers.insert(caller)
    }
}

impl AuditRecorder {
    /// Records a call. Never waits.
    pub(crate) fn record(self: &Arc<Self>, handle: &Handle, mut record: AuditRecord) {
        let mut waiting = self.lock();
        if record.has_failed() && !waiting.refusals.admit(&record) {
            waiting.left_out += 1;
            return;
        }
        record.left_out = mem::take(&mut waiting.left_out);
        record.node = handle.status().raft.me.label.into();
        log(&record);
        let Ok(runtime) = Runtime::try_current() else { return };
        if waiting.records.len() >= WAITING_MAX {
            waiting.left_out = record.left_out + 1;
            return;
        }
        waiting.records.push(record);
        if !mem::replace(&mut waiting.is_writing, true) {
            runtime.spawn(write(Arc::clone(self), handle.clone()));
        }
    }

    /// Waits a moment until the cluster has all records.
    pub(crate) async fn finish(&self) {
        let idle = self.idle.notified();
        if self.lock().is_writing && timeout(FLUSH_TIMEOUT, idle).await.is_err() {
            tracing::warn!("the last calls are not in the audit, only in this log");
        }
    }

    fn next(&self) -> Option<Vec<AuditRecord>> {
        let mut waiting = self.lock();
        let count = waiting.records.len().min(BATCH_MAX);
        waiting.is_writing = count > 0;
        waiting.is_writing.then(|| waiting.records.drain(..count).collect())
    }

    fn lock(&self) -> MutexGuard<'_, PendingRecords> {
        self.waiting.lock().expect("nothing panics while the records are locked")
    }
}

fn log(record: &AuditRecord) {
    let AuditRecord { caller, from, forwarded_for, call, details, status, code, rev, .. } = record;
    let left_out = Some(record.left_out).filter(|count| *count > 0);
    let (caller, forwarded_for) = (caller.as_deref(), forwarded_for.as_deref());
    let (details, code, rev) = (details.as_deref(), code.as_deref(), rev.map(|rev| rev.0));
    tracing::info!(
        target: "quorate::audit",
        caller, %from, forwarded_for, status, code, rev, details, left_out,
        "{call}"
    );
}

/// Writes records until none is left. Records that come meanwhile share the next command.
async fn write(recorder: Arc<AuditRecorder>, handle: Handle) {
    while let Some(records) = recorder.next() {
        let count = records.len() as u64;
        if timeout(WRITE_TIMEOUT, write_together(&handle, records)).await.is_err() {
            recorder.lock().left_out += count;
        }
    }
    recorder.idle.notify_waiters();
}

/// Tries until the cluster has these records. A repeated request adds none twice.
async fn write_together(handle: &Handle, records: Vec<AuditRecord>) {
    let request_id = RequestId::parse(&handle.fresh_id()).expect("a fresh id is a name");
    let command = Command::Operate(Operation { request_id, action: Action::Audit(records) });
    loop {
        let outcomes = handle.submit(vec![command.clone()], HOLD).await;
        if outcomes.is_ok_and(|outcomes| outcomes.iter().all(|outcome| outcome.result.is_ok())) {
            return;
        }
        sleep(PAUSE).await;
    }
}
