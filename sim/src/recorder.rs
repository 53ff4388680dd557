//! Records the clients' operations, checks them as they happen, and writes the trace of the run.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, Write},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use jepsen_like::{
    HistoryChecker,
    checker::{self, CheckerResult},
    final_read::{FinalEndRecord, FinalJobRecord},
    history::{Event, EventKind, HistoryError, OperationError, OperationKind, write_line},
    workload::Call,
};
use serde_json::Value;

/// Shared by every client of a run.
#[derive(Clone)]
pub struct Recorder(Arc<Mutex<RecorderState>>);

impl fmt::Debug for Recorder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Recorder")
    }
}

struct RecorderState {
    judge: HistoryChecker,
    broken: Option<HistoryError>,
    next_event: u64,
    next_process: u64,
    last_t: u64,
    trace: Option<Box<dyn Write + Send>>,
    untraced: Option<io::Error>,
    completed: [u64; 3],
    others: BTreeMap<&'static str, u64>,
    violation: Option<String>,
}

impl RecorderState {
    fn trace(&mut self, record: &impl serde::Serialize) {
        let Some(trace) = &mut self.trace else { return };
        if let Err(error) = write_line(trace, record) {
            self.untraced.get_or_insert(error);
        }
    }
}

/// Why a run cannot be judged: this harness is at fault.
#[derive(Debug, thiserror::Error)]
pub enum RecorderError {
    /// The history is not well-formed.
    #[error("the history is not sound: {0}")]
    History(#[from] HistoryError),
    /// The trace could not be written.
    #[error("the trace could not be written: {0}")]
    Trace(#[from] io::Error),
}

/// The arguments of an operation. The recorder adds the rest of the event.
#[derive(Debug, Clone, Default)]
pub struct Invocation {
    /// See [`Event::q`].
    pub q: Option<String>,
    /// See [`Event::req`].
    pub req: Option<String>,
    /// See [`Event::job`].
    pub job: Option<String>,
    /// See [`Event::tok`].
    pub tok: Option<u64>,
    /// See [`Event::args`].
    pub args: Value,
}

impl Invocation {
    /// What the history keeps of a call.
    pub fn of(call: &Call) -> Self {
        let Call { queue, job, token, request, args, .. } = call.clone();
        Self { q: queue, req: request, job, tok: token, args }
    }
}

/// How an operation ended.
#[derive(Debug, Clone)]
pub enum CallOutcome {
    /// It happened.
    Ok {
        /// The revision of the response.
        rev: u64,
        /// The job and token of a grant.
        grant: Option<(String, u64)>,
        /// See [`Event::res`].
        res: Value,
    },
    /// It certainly did not.
    Fail(OperationError),
    /// Nobody knows.
    Info(OperationError),
}

/// A logical process: one operation at a time, retired by the first whose outcome is unknown.
pub struct ClientProcess {
    recorder: Recorder,
    number: u64,
    node: String,
}

impl Recorder {
    /// Writes the trace, if there is one, as it goes: a history in the format of `jepsen-like`, with notes.
    pub fn new(trace: Option<Box<dyn Write + Send>>) -> Self {
        Self(Arc::new(Mutex::new(RecorderState {
            // Without the replay of the whole queue: the history lacks what the operator does to it.
            judge: HistoryChecker::with(checker::all()),
            broken: None,
            next_event: 0,
            next_process: 0,
            last_t: 0,
            trace,
            untraced: None,
            completed: [0; 3],
            others: BTreeMap::new(),
            violation: None,
        })))
    }

    fn inner(&self) -> MutexGuard<'_, RecorderState> {
        self.0.lock().expect("no client panics while it records: the simulation would have ended")
    }

    /// A process that asks `node`.
    pub fn process(&self, node: &str) -> ClientProcess {
        let mut inner = self.inner();
        inner.next_process += 1;
        ClientProcess { recorder: self.clone(), number: inner.next_process, node: node.to_owned() }
    }

    /// Writes a line that is not an event into the trace.
    pub fn note(&self, at: Duration, text: &str) {
        let mut inner = self.inner();
        if inner.trace.is_some() {
            inner.trace(&serde_json::json!({"t": nanos(at), "type": "note", "text": text}));
        }
    }

    /// Takes one job of a node's final read.
    pub fn final_job(&self, line: FinalJobRecord) {
        let mut inner = self.inner();
        if inner.trace.is_some() {
            let mut record = serde_json::to_value(&line).expect("a job is plain data");
            record["type"] = "final_job".into();
            inner.trace(&record);
        }
        inner.judge.on_final_job(line);
    }

    /// Takes the end of a node's final read.
    pub fn final_end(&self, end: FinalEndRecord) {
        let mut inner = self.inner();
        let mut record = serde_json::to_value(&end).expect("an end is plain data");
        record["type"] = "final_end".into();
        inner.trace(&record);
        inner.judge.on_final_end(end);
    }

    /// Notes that a host follows this log version now.
    pub fn log_version(&self, version: u32) {
        let mut inner = self.inner();
        let t = inner.last_t;
        inner.judge.on_log_version(version.into(), t);
    }

    /// Counts something that no checker looks at.
    pub fn count(&self, what: &'static str) {
        *self.inner().others.entry(what).or_default() += 1;
    }

    /// Reports a broken promise that no checker looks at. The run ends with the first one.
    pub fn violate(&self, fault: String) {
        self.inner().violation.get_or_insert(fault);
    }

    /// Returns the broken promise that was reported, if any.
    pub fn violation(&self) -> Option<String> {
        self.inner().violation.clone()
    }

    /// How often that was counted.
    pub fn counted(&self, what: &'static str) -> u64 {
        self.inner().others.get(what).copied().unwrap_or(0)
    }

    /// How many beginnings and ends of operations there were.
    pub fn recorded(&self) -> u64 {
        self.inner().next_event
    }

    /// How many operations ended as ok, fail and info.
    pub fn completed(&self) -> [u64; 3] {
        self.inner().completed
    }

    /// The findings.
    ///
    /// # Errors
    /// [`RecorderError`].
    pub fn finish(&self) -> Result<Vec<CheckerResult>, RecorderError> {
        let mut inner = self.inner();
        if let Some(error) = inner.broken.take() {
            return Err(error.into());
        }
        let flushed = inner.trace.as_mut().and_then(|trace| trace.flush().err());
        match inner.untraced.take().or(flushed) {
            Some(error) => Err(error.into()),
            None => Ok(std::mem::take(&mut inner.judge).finish()),
        }
    }

    fn record(&self, mut event: Event) {
        let mut inner = self.inner();
        inner.next_event += 1;
        event.i = inner.next_event;
        // Hosts run one after the other within a tick, each from the tick's beginning: the order in
        // which they run is the order of the history.
        event.t = event.t.max(inner.last_t);
        inner.last_t = event.t;
        match event.kind {
            EventKind::Invoke => {}
            EventKind::Ok => inner.completed[0] += 1,
            EventKind::Fail => inner.completed[1] += 1,
            EventKind::Info => inner.completed[2] += 1,
        }
        inner.trace(&event);
        if inner.broken.is_none() {
            inner.broken = inner.judge.on_event(event).err();
        }
    }
}

impl ClientProcess {
    /// Runs one operation: records that it begins, asks, and records how it ended.
    pub async fn run(
        &mut self,
        f: OperationKind,
        call: Invocation,
        ask: impl Future<Output = CallOutcome>,
    ) -> CallOutcome {
        let (job, tok) = (call.job.clone(), call.tok);
        self.recorder.record(self.event(EventKind::Invoke, f, call));
        let ending = ask.await;
        let mut event = match &ending {
            CallOutcome::Ok { rev, grant, res } => {
                let mut event =
                    self.event(EventKind::Ok, f, Invocation { job, tok, ..Invocation::default() });
                (event.rev, event.res) = (Some(*rev), res.clone());
                if let Some((job, token)) = grant {
                    (event.job, event.tok) = (Some(job.clone()), Some(*token));
                }
                event
            }
            CallOutcome::Fail(failure) => self.failure(EventKind::Fail, f, job, tok, failure),
            CallOutcome::Info(failure) => self.failure(EventKind::Info, f, job, tok, failure),
        };
        event.t = now();
        let is_unknown = event.kind == EventKind::Info;
        self.recorder.record(event);
        if is_unknown {
            *self = self.recorder.process(&self.node);
        }
        ending
    }

    fn failure(
        &self,
        kind: EventKind,
        f: OperationKind,
        job: Option<String>,
        tok: Option<u64>,
        failure: &OperationError,
    ) -> Event {
        let mut event = self.event(kind, f, Invocation { job, tok, ..Invocation::default() });
        event.err = Some(failure.clone());
        event
    }

    fn event(&self, kind: EventKind, f: OperationKind, call: Invocation) -> Event {
        Event {
            i: 0,
            t: now(),
            process: self.number,
            node: self.node.clone(),
            kind,
            f,
            req: call.req,
            q: call.q,
            job: call.job,
            tok: call.tok,
            rev: None,
            args: call.args,
            res: Value::Null,
            err: None,
        }
    }
}

fn now() -> u64 {
    nanos(turmoil::sim_elapsed().unwrap_or_default())
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).expect("a run is shorter than 500 years")
}
