//! The history format: one JSON record per event, and one event per line.
//!
//! ```text
//! {"i":1,"t":810,"proc":4,"node":"n1","type":"invoke","f":"claim","req":"r-9","args":{"node_id":"w1"}}
//! {"i":2,"t":990,"proc":4,"node":"n1","type":"ok","f":"claim","req":"r-9","job":"j-1","tok":17,"rev":17}
//! ```
//!
//! The recorder writes `invoke` before it sends and the completion after it received, all on one
//! monotonic clock, so the order of lines is real-time order. A process has one operation at a time.
//! After an `info` it is retired and never acts again, because its operation may take effect at any
//! later moment (the rule of Knossos); a client goes on under a fresh process number.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufRead, Write},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    downstream::StoreWrite,
    final_read::{FinalEndRecord, FinalJobRecord},
    watch::Record,
};

/// One event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Event {
    /// The line's position in the history; strictly grows.
    pub i: u64,
    /// When, ns, by the one monotonic clock of the recording host; never goes back.
    pub t: u64,
    /// The logical process.
    #[serde(rename = "proc")]
    pub process: u64,
    /// The node that was asked.
    pub node: String,
    /// Invocation or how it completed.
    #[serde(rename = "type")]
    pub kind: EventKind,
    /// The operation.
    pub f: OperationKind,
    /// The client's request id: repeats of one claim share it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub req: Option<String>,
    /// The queue: of the job that is added, or the one that is paused, resumed or purged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub q: Option<String>,
    /// The job: named by the caller, or (of a claim) returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The fencing token: presented, or (of a claim) granted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tok: Option<u64>,
    /// The revision of the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rev: Option<u64>,
    /// The other arguments of the request, as sent.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub args: Value,
    /// The other fields of the response, as received.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub res: Value,
    /// Why it is `fail` or `info`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub err: Option<OperationError>,
}

/// Invocation, or how an operation completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// About to be sent.
    Invoke,
    /// It succeeded.
    Ok,
    /// It failed, and will never take effect.
    Fail,
    /// It may have taken effect, or still may, at any time after its invocation.
    Info,
}

/// The operations of the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    /// Adds one job under the id `job`.
    Add,
    /// Leases at most one job; `ok` without `job` means that none was ready.
    Claim,
    /// The holder says that it runs the job.
    Start,
    /// The holder extends its lease on one job; `lost` is recorded as `fail`.
    Heartbeat,
    /// The holder has finished the job.
    Complete,
    /// The holder could not finish the job.
    Fail,
    /// The holder releases the job.
    Release,
    /// Ends a job that is not finished.
    Cancel,
    /// Revives a finished job.
    Retry,
    /// Reads one job.
    Get,
    /// Reads many jobs.
    List,
    /// Reads the counts: `res` is the whole response.
    Status,
    /// Pauses the queue `q`.
    Pause,
    /// Resumes the queue `q`.
    Resume,
    /// Cancels every unfinished job of the queue `q`.
    Purge,
}

impl OperationKind {
    /// Whether it changes nothing. Then its failure means nothing.
    pub fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::List | Self::Status)
    }
}

impl std::fmt::Display for OperationKind {
    /// The name in the history.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

/// Why an operation is not `ok`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperationError {
    /// The API's error code, or the transport's (`timeout`, `refused`, …).
    pub kind: String,
    /// Whether any byte of the request may have reached the node.
    pub sent: bool,
}

impl Event {
    /// Whether the response says that an earlier call already did it (`"duplicate": true`).
    pub fn is_duplicate(&self) -> bool {
        self.res.get("duplicate").and_then(Value::as_bool).unwrap_or(false)
    }

    /// Whether a repeated claim's response said that its job is no longer held (`"lost": true`).
    pub fn is_lost(&self) -> bool {
        self.res.get("lost").and_then(Value::as_bool).unwrap_or(false)
    }

    /// The jobs that this invocation asks to add, with their content: of `add`, and of `then` in
    /// `complete`. A job without an id is left out: the workload names all of its jobs.
    pub fn added_jobs(&self) -> Vec<(&str, &Value)> {
        match self.f {
            OperationKind::Add => {
                self.job.as_deref().map(|job| (job, &self.args)).into_iter().collect()
            }
            OperationKind::Complete => self
                .args
                .get("then")
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
                .filter_map(|item| Some((item.get("work_id")?.as_str()?, item)))
                .collect(),
            _ => Vec::new(),
        }
    }
}

/// An operation that has completed, one way or another.
#[derive(Debug, Clone)]
pub struct Operation {
    /// The invocation.
    pub invoke: Arc<Event>,
    /// The completion. Its kind is never [`EventKind::Invoke`].
    pub completion: Arc<Event>,
}

impl Operation {
    /// The job it is about: as returned, else as asked.
    pub fn job(&self) -> Option<&str> {
        self.completion.job.as_deref().or(self.invoke.job.as_deref())
    }

    /// The token in the call, or else the granted one.
    pub fn token(&self) -> Option<u64> {
        self.invoke.tok.or(self.completion.tok)
    }

    /// The kind of its end.
    pub fn kind(&self) -> EventKind {
        self.completion.kind
    }

    /// The grant in the response of a claim that got (or still holds) a job.
    pub fn grant(&self) -> Option<(&str, u64)> {
        let is_grant = self.invoke.f == OperationKind::Claim
            && self.kind() == EventKind::Ok
            && !self.completion.is_lost();
        is_grant.then(|| Some((self.completion.job.as_deref()?, self.completion.tok?)))?
    }
}

/// The content of one line.
#[derive(Debug, Clone, PartialEq)]
pub enum HistoryLine {
    /// An event.
    Event(Event),
    /// One job of a node's final read.
    FinalJob(FinalJobRecord),
    /// The end of a node's final read.
    FinalEnd(FinalEndRecord),
    /// A record besides the events, such as a sample or a fault.
    Watched(Record),
    /// A write to the store downstream.
    Write(StoreWrite),
    /// A remark for people.
    Note(String),
}

/// Why a history cannot be judged. The recorder is at fault, not the cluster.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The file could not be read.
    #[error("line {line}: {source}")]
    Read {
        /// Counted from 1.
        line: u64,
        /// Why.
        source: io::Error,
    },
    /// A line is not a record of this format.
    #[error("line {line} is not a record: {source}")]
    Malformed {
        /// Counted from 1.
        line: u64,
        /// Why.
        source: serde_json::Error,
    },
    /// Order or time went back.
    #[error("event {i} does not follow the event before it (time and place must grow)")]
    OutOfOrder {
        /// The event.
        i: u64,
    },
    /// A process invoked while its last operation was open.
    #[error("event {i}: process {process} already has an operation open")]
    AlreadyOpen {
        /// The event.
        i: u64,
        /// The process.
        process: u64,
    },
    /// A process acted after an `info`.
    #[error("event {i}: process {process} was retired by an info")]
    Retired {
        /// The event.
        i: u64,
        /// The process.
        process: u64,
    },
    /// A completion without its invocation, or of another operation.
    #[error("event {i}: process {process} has no such operation open")]
    NotOpen {
        /// The event.
        i: u64,
        /// The process.
        process: u64,
    },
}

/// Reads records until the end; blank lines are skipped.
pub fn read_lines(source: impl BufRead) -> impl Iterator<Item = Result<HistoryLine, HistoryError>> {
    (1u64..)
        .zip(source.lines())
        .filter(|(_, text)| text.as_ref().map_or(true, |text| !text.trim().is_empty()))
        .map(|(line, text)| {
            let text = text.map_err(|source| HistoryError::Read { line, source })?;
            parse_line(&text).map_err(|source| HistoryError::Malformed { line, source })
        })
}

fn parse_line(text: &str) -> Result<HistoryLine, serde_json::Error> {
    #[derive(Deserialize)]
    struct Tag<'a> {
        #[serde(rename = "type", borrow)]
        kind: std::borrow::Cow<'a, str>,
        #[serde(default)]
        text: String,
    }
    let tag: Tag<'_> = serde_json::from_str(text)?;
    Ok(match &*tag.kind {
        "final_job" => HistoryLine::FinalJob(serde_json::from_str(text)?),
        "final_end" => HistoryLine::FinalEnd(serde_json::from_str(text)?),
        "write" => HistoryLine::Write(serde_json::from_str(text)?),
        "note" => HistoryLine::Note(tag.text),
        kind if Record::is_type(kind) => HistoryLine::Watched(serde_json::from_str(text)?),
        _ => HistoryLine::Event(serde_json::from_str(text)?),
    })
}

/// Writes one record and its newline.
///
/// # Errors
/// The errors of `out`. Part of the line may have been written.
pub fn write_line(out: &mut impl Write, record: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *out, record)?;
    out.write_all(b"\n")
}

/// An event as the checkers get it: an invocation, or a completion paired with its invocation.
#[derive(Debug, Clone)]
pub enum PairedEvent {
    /// An operation begins.
    Invoked(Arc<Event>),
    /// An operation ends.
    Completed(Operation),
}

/// Pairs invocations with completions, and rejects malformed histories.
#[derive(Debug, Default)]
pub struct EventPairer {
    open: BTreeMap<u64, Arc<Event>>,
    retired: BTreeSet<u64>,
    last: Option<(u64, u64)>,
}

impl EventPairer {
    /// Takes the next event.
    ///
    /// # Errors
    /// When the history is not well-formed; nothing is judged after that.
    pub fn step(&mut self, event: Event) -> Result<PairedEvent, HistoryError> {
        let (i, process) = (event.i, event.process);
        if self.last.is_some_and(|(last_i, last_t)| i <= last_i || event.t < last_t) {
            return Err(HistoryError::OutOfOrder { i });
        }
        self.last = Some((i, event.t));
        if self.retired.contains(&process) {
            return Err(HistoryError::Retired { i, process });
        }
        let event = Arc::new(event);
        if event.kind == EventKind::Invoke {
            return match self.open.insert(process, Arc::clone(&event)) {
                Some(_) => Err(HistoryError::AlreadyOpen { i, process }),
                None => Ok(PairedEvent::Invoked(event)),
            };
        }
        let Some(invoke) = self.open.remove(&process).filter(|invoke| invoke.f == event.f) else {
            return Err(HistoryError::NotOpen { i, process });
        };
        if event.kind == EventKind::Info {
            self.retired.insert(process);
        }
        Ok(PairedEvent::Completed(Operation { invoke, completion: event }))
    }

    /// The operations that never completed: they count as `info`.
    pub fn open(&self) -> impl Iterator<Item = &Arc<Event>> {
        self.open.values()
    }
}

#[cfg(test)]
mod tests;
