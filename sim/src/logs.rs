//! Reads the servers' log lines: counts those that show a condition, and writes all of them into the trace.

use std::{
    fmt::{self, Write as _},
    sync::atomic::{AtomicU64, Ordering},
};

use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    span::{Attributes, Id, Record},
};

use crate::{
    conditions::{COMPACTIONS, PAYLOADS_REPAIRED, SNAPSHOTS_INSTALLED, SNAPSHOTS_WRITTEN},
    recorder::Recorder,
    schedule::HOSTS,
};

/// What is counted of a leader's warnings that it refills a follower.
pub const REFILLS: &str = "followers refilled";

/// The beginnings of log lines, and the conditions that they show.
const COUNTED: [(&str, &str); 5] = [
    ("a voter has lost log entries", REFILLS),
    ("wrote a snapshot", SNAPSHOTS_WRITTEN),
    ("installed a snapshot", SNAPSHOTS_INSTALLED),
    ("compacted files of payloads", COMPACTIONS),
    ("repaired a payload", PAYLOADS_REPAIRED),
];

/// Gets the log lines of all hosts.
pub struct LogSubscriber {
    recorder: Recorder,
    /// The span of the host that runs now: its index, from 1. turmoil opens one for each step of a host.
    running: AtomicU64,
}

impl LogSubscriber {
    /// Creates the reader of one run.
    pub fn new(recorder: &Recorder) -> Self {
        Self { recorder: recorder.clone(), running: AtomicU64::default() }
    }
}

impl Subscriber for LogSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_from = |name| metadata.target().starts_with(name);
        if metadata.is_span() {
            is_from("turmoil") && metadata.name() == "node"
        } else {
            *metadata.level() <= Level::INFO && (is_from("quorate") || is_from("raft"))
        }
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut line = LogLine::default();
        span.record(&mut line);
        let place = HOSTS.iter().position(|host| line.fields.contains(host));
        Id::from_u64(place.unwrap_or(HOSTS.len()) as u64 + 1)
    }

    fn enter(&self, span: &Id) {
        self.running.store(span.into_u64(), Ordering::Relaxed);
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = LogLine::default();
        event.record(&mut line);
        let LogLine { message, fields } = line;
        if let Some((_, condition)) = COUNTED.iter().find(|(text, _)| message.starts_with(text)) {
            self.recorder.count(condition);
        }
        let running = self.running.load(Ordering::Relaxed);
        let host = HOSTS.iter().zip(1..).find(|(_, span)| *span == running);
        let host = host.map_or("a host", |(host, _)| host);
        let now = turmoil::sim_elapsed().unwrap_or_default();
        self.recorder.note(now, &format!("{host} logs: {message}{fields}"));
    }

    fn exit(&self, _: &Id) {}

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}
}

#[derive(Default)]
struct LogLine {
    message: String,
    fields: String,
}

impl Visit for LogLine {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string can't fail.
        _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}
