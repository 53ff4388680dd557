//! S32: an acknowledged save is never undone or changed, a former lease holder never saves, and an acknowledged message is
//! either unread or received, once.
//!
//! One client makes all calls about a job, one after the other. A call that didn't succeed may take effect at any later
//! time, or never. That includes refusals, because an earlier try of the same call may still be under way.
//!
//! A job gets one message per topic, which is also the message's key and the name of its receive.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::checker::{CheckerResult, CheckerResultBuilder, Promise};

const SAVES: &str = "saves";
const STALE_SAVES: &str = "stale saves tried";
const MESSAGES: &str = "messages";
const WAKES: &str = "states read after a wait";
const READS: &str = "reads of saved values";
const NOT_WOKEN: &str = "its message didn't wake it";

/// The calls about one job, which hasn't finished.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumingJobRecord {
    /// The job's id.
    pub job: String,
    /// The calls in their order, each with its response if it succeeded.
    pub calls: Vec<(ResumeCall, Option<Value>)>,
}

/// A call about a job that resumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResumeCall {
    /// A claim that got the job under this token.
    Grant(u64),
    /// A save: the token, the step's name and its value.
    Step(u64, String, u64),
    /// A save: the token, the checkpoint's number and its value.
    Checkpoint(u64, u64, u64),
    /// A receive without a timeout: the token and the topic.
    Receive(u64, String),
    /// A message: its topic and its value.
    Send(String, u64),
    /// A read of `unread_messages`, and then of the saved values. In this order, it can't miss a message that is received meanwhile.
    ReadSaved,
    /// A read of the job's `state`.
    ReadState,
}

/// Checks S32.
#[derive(Debug, Default)]
pub struct SavedValueChecker {
    finding: CheckerResultBuilder,
    is_shown: bool,
}

impl SavedValueChecker {
    /// Checks the calls about one job.
    pub fn on_job(&mut self, record: &ResumingJobRecord) {
        self.is_shown = true;
        let mut model = JobModel::default();
        for (index, (call, response)) in record.calls.iter().enumerate() {
            if let Some(name) = model.counted_as(call, response.is_some()) {
                self.finding.counts.add(name);
            }
            model.on_call(call);
            if let Some(Err(sentence)) = response.as_ref().map(|it| model.on_response(call, it)) {
                self.finding.violate(&[], format!("job {}, call {index}: {sentence}", record.job));
                return;
            }
        }
    }

    /// Returns `None` for a history without such jobs.
    pub fn finish(self) -> Option<CheckerResult> {
        let mut needed = [SAVES, STALE_SAVES, MESSAGES, WAKES, READS].into_iter();
        let untested = needed.find(|count| self.finding.counts.get(count) == 0);
        let untested = untested.map(|count| format!("0 {count}"));
        self.is_shown.then(|| self.finding.close(Promise::S32, untested))
    }
}

/// Something that gets a value only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key<'a> {
    Step(&'a str),
    Checkpoint(u64),
    Message(&'a str),
}

/// What the calls so far prove about a job.
#[derive(Debug, Default)]
struct JobModel<'a> {
    /// Smaller tokens no longer hold the job.
    least_token: u64,
    /// Whether a wait has released the job.
    has_waited: bool,
    /// Whether the job was read as scheduled since its last grant, although it had all awaited messages. If no receive was
    /// acknowledged, that may be the backoff after an expired lease. Then only a read of its waits can tell.
    is_scheduled_with_messages: bool,
    /// The values that the job may have.
    sent: BTreeSet<(Key<'a>, u64)>,
    /// The values that were acknowledged or read.
    known: BTreeMap<Key<'a>, u64>,
    /// The messages that the job may wait for.
    awaited: BTreeSet<Key<'a>>,
    /// The topics whose messages have left the mailbox.
    received: BTreeSet<&'a str>,
}

impl<'a> JobModel<'a> {
    fn is_stale_save(&self, call: &ResumeCall) -> bool {
        matches!(call, ResumeCall::Step(token, ..) | ResumeCall::Checkpoint(token, ..) if *token < self.least_token)
    }

    fn counted_as(&self, call: &ResumeCall, is_ok: bool) -> Option<&'static str> {
        match call {
            _ if self.is_stale_save(call) => Some(STALE_SAVES),
            ResumeCall::Step(..) | ResumeCall::Checkpoint(..) if is_ok => Some(SAVES),
            ResumeCall::Send(..) if is_ok => Some(MESSAGES),
            ResumeCall::ReadState if is_ok && self.has_waited => Some(WAKES),
            ResumeCall::ReadSaved if is_ok && !self.known.is_empty() => Some(READS),
            _ => None,
        }
    }

    fn on_call(&mut self, call: &'a ResumeCall) {
        if self.is_stale_save(call) {
            return;
        }
        match call {
            ResumeCall::Grant(token) => {
                self.least_token = self.least_token.max(*token);
                self.is_scheduled_with_messages = false;
            }
            ResumeCall::Step(_, name, value) => _ = self.sent.insert((Key::Step(name), *value)),
            ResumeCall::Checkpoint(_, number, value) => {
                _ = self.sent.insert((Key::Checkpoint(*number), *value));
            }
            ResumeCall::Send(topic, value) => _ = self.sent.insert((Key::Message(topic), *value)),
            ResumeCall::Receive(_, topic) => _ = self.awaited.insert(Key::Message(topic)),
            ResumeCall::ReadSaved | ResumeCall::ReadState => {}
        }
    }

    fn on_response(&mut self, call: &'a ResumeCall, response: &'a Value) -> Result<(), String> {
        // The simulation's responses don't always have the value.
        let value = response.get("value");
        match call {
            _ if self.is_stale_save(call) => Err("a former lease holder saved".to_owned()),
            ResumeCall::Step(_, name, _) => {
                value.map_or(Ok(()), |it| self.observe(Key::Step(name), it))
            }
            ResumeCall::Checkpoint(_, number, value) => {
                self.observe(Key::Checkpoint(*number), &Value::from(*value))
            }
            ResumeCall::Send(topic, value) => {
                self.observe(Key::Message(topic), &Value::from(*value))
            }
            ResumeCall::Receive(_, topic) if response["status"] == "signalled" => {
                value.map_or(Ok(()), |message| self.observe_received(topic, message))
            }
            ResumeCall::Receive(_, topic) if self.known.contains_key(&Key::Message(topic)) => {
                Err(format!("a receive missed the message {topic}"))
            }
            ResumeCall::Receive(token, _) => {
                self.least_token = self.least_token.max(token.saturating_add(1));
                self.has_waited = true;
                Ok(())
            }
            ResumeCall::ReadSaved => self.on_read(response),
            ResumeCall::ReadState => self.on_state(&response["state"]),
            ResumeCall::Grant(_) => Ok(()),
        }
    }

    fn on_state(&mut self, state: &Value) -> Result<(), String> {
        let has_messages = self.awaited.iter().all(|key| self.known.contains_key(key));
        self.is_scheduled_with_messages = state == "scheduled" && has_messages;
        if self.is_scheduled_with_messages && self.has_waited {
            return Err(NOT_WOKEN.to_owned());
        }
        Ok(())
    }

    fn on_read(&mut self, saved: &'a Value) -> Result<(), String> {
        let entries = |field: &str| saved[field].as_object().into_iter().flatten();
        let number = saved["number"].as_u64().unwrap_or(0);
        let values: BTreeMap<_, _> = entries("steps")
            .map(|(name, value)| (Key::Step(name), value))
            .chain((number > 0).then(|| (Key::Checkpoint(number), &saved["checkpoint"])))
            .collect();
        let mut present: BTreeSet<_> = values.keys().copied().collect();

        for message in saved["unread_messages"].as_array().into_iter().flatten() {
            let topic = message["topic"].as_str().unwrap_or_default();
            if !present.insert(Key::Message(topic)) || self.received.contains(topic) {
                return Err(format!("the message {topic} is duplicated, or unread again"));
            }
            self.observe_unread(topic, &message["bytes"])?;
        }
        for (topic, wait) in entries("waits").filter(|(_, wait)| wait["status"] == "signalled") {
            present.insert(Key::Message(topic));
            self.observe_received(topic, &wait["value"])?;
        }
        let has_open_wait = entries("waits").any(|(_, wait)| wait["status"] == "waiting");
        if self.is_scheduled_with_messages && has_open_wait {
            return Err(NOT_WOKEN.to_owned());
        }

        for key in self.known.keys() {
            let is_replaced = matches!(key, Key::Checkpoint(earlier) if *earlier < number);
            if !is_replaced && !present.contains(key) {
                return Err(format!("{key:?} is lost"));
            }
        }
        values.into_iter().try_for_each(|(key, value)| self.observe(key, value))
    }

    /// The API shows only the size of an unread message.
    fn observe_unread(&mut self, topic: &'a str, bytes: &Value) -> Result<(), String> {
        let key = Key::Message(topic);
        let mut sent = self.sent.range((key, 0)..=(key, u64::MAX)).map(|(_, value)| *value);
        let Some(value) = sent.find(|value| *bytes == value.to_string().len()) else {
            return Err(format!("{key:?} has {bytes} bytes, which nobody sent"));
        };
        self.observe(key, &Value::from(value))
    }

    fn observe_received(&mut self, topic: &'a str, message: &Value) -> Result<(), String> {
        if message["topic"] != topic {
            return Err(format!("the receive of {topic} got {message}"));
        }
        self.received.insert(topic);
        self.observe(Key::Message(topic), &message["value"])
    }

    fn observe(&mut self, key: Key<'a>, value: &Value) -> Result<(), String> {
        let Some(value) = value.as_u64().filter(|value| self.sent.contains(&(key, *value))) else {
            return Err(format!("{key:?} is {value}, which a former lease holder or nobody sent"));
        };
        match self.known.insert(key, value) {
            Some(first) if first != value => {
                Err(format!("{key:?} changed from {first} to {value}"))
            }
            _ => Ok(()),
        }
    }
}
