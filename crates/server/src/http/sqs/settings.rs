//! The attributes of a queue. Three are settings that the rules know. The others, and the tags, are notes of the queue.

use std::{collections::BTreeMap, ops::RangeInclusive};

use bytes::Bytes;
use state::{
    ConfigureQueue, JobState, LEASE_MS_DEFAULT, LEASE_MS_MAX, LEASE_MS_MIN, MAX_ATTEMPTS_DEFAULT,
    MAX_ATTEMPTS_MAX, NOTES_BYTES_MAX, Patch, QueueName, QueueView, SetQueue,
};

use super::{
    call::SqsCall,
    errors::{error, invalid, invalid_value},
    fields::RawJsonFields,
};
use crate::http::reply::Failure;

/// The most bytes of a message, and of a batch.
pub(super) const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The longest visibility timeout, s.
pub(super) const VISIBILITY_SECONDS_MAX: u64 = LEASE_MS_MAX / 1000;
/// The longest wait of a receive, s.
pub(super) const WAIT_SECONDS_MAX: u64 = 20;
/// The longest delay of a message, s.
pub(super) const DELAY_SECONDS_MAX: u64 = 900;
/// The start of the notes with attributes, and of those with tags.
pub(super) const ATTRIBUTE: &str = "sqs:";
pub(super) const TAG: &str = "tag:";
/// The note that changes with each purge. It is a part of each key, so that earlier deduplication ids no longer count.
pub(super) const SINCE: &str = "since";
/// The note of a native queue for which a `CreateQueue` has succeeded. Its callers expect a message to outlast the default attempt limit.
pub(super) const ADOPTED: &str = "adopted";
/// The note with the redrive policy as it was set, if that differs from the text that the settings give.
const REDRIVE: &str = "redrive";

/// Whether nothing but the default attempt limit would end the retries of a queue's messages before its redrive policy.
pub(super) fn has_default_attempts(queue: &QueueView) -> bool {
    let policy = &queue.retry_policy;
    queue.settings.max_attempts.is_none()
        && policy.max_age_ms.is_none()
        && policy.dead_letters_to.is_some() == policy.dead_letters_after.is_some()
}
/// The longest retention, s. Queues without one show it.
const RETENTION_SECONDS_MAX: u64 = 1_209_600;

/// The values that an attribute takes.
enum AttributeKind {
    Number(RangeInclusive<u64>),
    OneOf(&'static [&'static str]),
    Text,
}

const FLAG: AttributeKind = AttributeKind::OneOf(&["true", "false"]);
/// The attributes that can be set, with the values that they show by default.
const SETTABLE: [(&str, AttributeKind, &str); 15] = [
    ("VisibilityTimeout", AttributeKind::Number(0..=VISIBILITY_SECONDS_MAX), ""),
    ("MessageRetentionPeriod", AttributeKind::Number(1..=RETENTION_SECONDS_MAX), ""),
    ("RedrivePolicy", AttributeKind::Text, ""),
    ("DelaySeconds", AttributeKind::Number(0..=DELAY_SECONDS_MAX), "0"),
    ("MaximumMessageSize", AttributeKind::Number(1024..=MESSAGE_BYTES_MAX as u64), "1048576"),
    ("ReceiveMessageWaitTimeSeconds", AttributeKind::Number(0..=WAIT_SECONDS_MAX), "0"),
    ("FifoQueue", AttributeKind::Text, "true"),
    ("ContentBasedDeduplication", FLAG, "false"),
    ("DeduplicationScope", AttributeKind::OneOf(&["queue", "messageGroup"]), "queue"),
    ("FifoThroughputLimit", AttributeKind::OneOf(&["perQueue", "perMessageGroupId"]), "perQueue"),
    ("Policy", AttributeKind::Text, ""),
    ("RedriveAllowPolicy", AttributeKind::Text, ""),
    ("KmsMasterKeyId", AttributeKind::Text, ""),
    ("KmsDataKeyReusePeriodSeconds", AttributeKind::Number(60..=86_400), ""),
    ("SqsManagedSseEnabled", FLAG, "false"),
];
const OF_FIFO: [&str; 4] =
    ["FifoQueue", "ContentBasedDeduplication", "DeduplicationScope", "FifoThroughputLimit"];
/// The attributes that protect messages on AWS, and would do nothing here. They can only be turned off.
const UNSUPPORTED: [&str; 4] =
    ["Policy", "RedriveAllowPolicy", "KmsMasterKeyId", "SqsManagedSseEnabled"];

/// A queue as SQS sees it.
pub(super) trait QueueAttributes {
    fn is_fifo(&self) -> bool;
    /// An attribute that is a note, or its default.
    fn text(&self, name: &str) -> &str;
    fn number(&self, name: &str) -> u64;
    /// The visibility timeout, ms. The shortest lease stands for none.
    fn lease_ms(&self) -> u64;
}

impl QueueAttributes for QueueView {
    fn is_fifo(&self) -> bool {
        is_fifo(&self.name)
    }

    fn text(&self, name: &str) -> &str {
        let set = self.notes.iter().find(|(key, _)| key.strip_prefix(ATTRIBUTE) == Some(name));
        // A queue from log version 9 or lower may have these.
        let set = set.filter(|_| !UNSUPPORTED.contains(&name));
        let default = || SETTABLE.iter().find(|entry| entry.0 == name).map_or("", |entry| entry.2);
        set.map_or_else(default, |note| note.1)
    }

    fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or_default()
    }

    fn lease_ms(&self) -> u64 {
        self.settings.default_lease_ms.unwrap_or(LEASE_MS_DEFAULT)
    }
}

fn is_fifo(queue: &QueueName) -> bool {
    queue.as_str().strip_suffix(".fifo").is_some()
}

/// Whether `GetQueueAttributes` knows this name, even if the queue has no value for it.
pub(super) fn is_settable(name: &str) -> bool {
    SETTABLE.iter().any(|entry| entry.0 == name)
}

/// All attributes that a queue has.
pub(super) fn queue_attributes(sqs: &SqsCall, queue: &QueueView) -> BTreeMap<&'static str, String> {
    let count = |states: &[JobState]| {
        states.iter().filter_map(|state| queue.totals.by_status.get(state)).sum::<u64>()
    };
    let policy = &queue.retry_policy;
    let numbers = [
        ("VisibilityTimeout", queue.lease_ms() / 1000),
        (
            "MessageRetentionPeriod",
            policy.max_age_ms.map_or(RETENTION_SECONDS_MAX, |ms| ms.div_ceil(1000)),
        ),
        ("CreatedTimestamp", queue.number("CreatedTimestamp")),
        ("LastModifiedTimestamp", queue.number("LastModifiedTimestamp")),
        ("ApproximateNumberOfMessages", count(&[JobState::Pending])),
        ("ApproximateNumberOfMessagesNotVisible", count(&[JobState::Claimed, JobState::Running])),
        ("ApproximateNumberOfMessagesDelayed", count(&[JobState::Scheduled, JobState::Blocked])),
    ];
    let names = SETTABLE
        .iter()
        .map(|entry| entry.0)
        .filter(|name| queue.is_fifo() || !OF_FIFO.contains(name));
    let texts =
        names.map(|name| (name, queue.text(name).to_owned())).filter(|entry| !entry.1.is_empty());
    let target =
        policy.dead_letters_to.as_ref().filter(|target| sqs.call.may_see_queue(Some(target)));
    let attempts = policy.dead_letters_after.or(queue.settings.max_attempts);
    let attempts = attempts.unwrap_or(if policy.max_age_ms.is_some() {
        MAX_ATTEMPTS_MAX
    } else {
        MAX_ATTEMPTS_DEFAULT
    });
    let redrive = target.map(|target| ("RedrivePolicy", redrive_text(sqs, target, attempts)));
    let numbers = numbers.into_iter().map(|(name, number)| (name, number.to_string()));
    texts.chain(numbers).chain([("QueueArn", sqs.arn(&queue.name))]).chain(redrive).collect()
}

fn redrive_text(sqs: &SqsCall, target: &QueueName, attempts: u32) -> String {
    serde_json::json!({"deadLetterTargetArn": sqs.arn(target), "maxReceiveCount": attempts})
        .to_string()
}

/// Attributes that have passed their checks.
pub(super) struct AttributeChange {
    pub(super) configure: ConfigureQueue,
    /// Their values as [`queue_attributes`] will have them. Those that are removed are empty.
    pub(super) values: BTreeMap<&'static str, String>,
}

impl AttributeChange {
    /// Reads the field `Attributes`. An empty text removes an attribute.
    pub(super) fn new(
        sqs: &SqsCall,
        queue: &QueueName,
        request: &RawJsonFields,
    ) -> Result<Self, Failure> {
        let mut change =
            Self { configure: SetQueue::unchanged(queue.clone()).into(), values: BTreeMap::new() };
        for (given, text) in request.texts("Attributes")? {
            let unknown =
                || error("InvalidAttributeName", format!("Unknown Attribute {given:.80}."));
            let (name, kind, _) =
                SETTABLE.iter().find(|entry| entry.0 == given).ok_or_else(unknown)?;
            let is = |word| text.eq_ignore_ascii_case(word);
            match *name {
                "FifoQueue" if is("true") == is_fifo(queue) => {}
                "FifoQueue" => {
                    return Err(invalid(
                        "The name of a FIFO queue ends with .fifo, and no other name does.",
                    ));
                }
                _ if UNSUPPORTED.contains(name) && !is("false") && !is("") => {
                    return Err(unsupported(name));
                }
                // Terraform sends these for all queues.
                _ if OF_FIFO.contains(name) && !is_fifo(queue) && (is("false") || is("")) => {}
                _ if OF_FIFO.contains(name) && !is_fifo(queue) => return Err(unknown()),
                _ => change.set(sqs, name, checked(name, kind, text)?)?,
            }
        }
        Ok(change)
    }

    fn set(&mut self, sqs: &SqsCall, name: &'static str, mut text: String) -> Result<(), Failure> {
        let ConfigureQueue { set, retries, notes, .. } = &mut self.configure;
        let ms = || text.parse().map_or(0, |seconds: u64| seconds * 1000);
        match name {
            "VisibilityTimeout" => set.default_lease_ms = Patch::Set(ms().max(LEASE_MS_MIN)),
            "MessageRetentionPeriod" => retries.max_age_ms = Patch::Set(ms()),
            "RedrivePolicy" if text.is_empty() || text == "{}" => {
                retries.dead_letters_to = Patch::Clear;
                notes.insert(REDRIVE.to_owned(), None);
                text.clear();
            }
            "RedrivePolicy" => {
                let (target, attempts) = redrive(sqs, &set.queue, &text)?;
                let given = with_numeric_count(text, attempts);
                text = redrive_text(sqs, &target, attempts);
                notes.insert(REDRIVE.to_owned(), (given != text).then_some(given));
                (retries.dead_letters_to, retries.dead_letters_after) =
                    (Patch::Set(target), Patch::Set(attempts));
            }
            _ => {
                _ = notes
                    .insert(format!("{ATTRIBUTE}{name}"), (!text.is_empty()).then(|| text.clone()));
            }
        }
        self.values.insert(name, text);
        Ok(())
    }
}

fn unsupported(name: &str) -> Failure {
    let message = format!(
        "{name} isn't supported, and would protect nothing. Remove it. Restrict access with access tokens, and encrypt the servers' disks."
    );
    error("InvalidAttributeValue", message)
}

/// Returns a value as SQS shows it.
fn checked(name: &str, kind: &AttributeKind, text: String) -> Result<String, Failure> {
    let wrong =
        |expected: String| error("InvalidAttributeValue", format!("{name} must be {expected}."));
    match kind {
        AttributeKind::Number(range) => {
            let number = text.parse().ok().filter(|number| range.contains(number));
            number
                .map(|number| number.to_string())
                .ok_or_else(|| wrong(format!("{} to {}", range.start(), range.end())))
        }
        AttributeKind::OneOf(words) => {
            let word = words.iter().find(|word| word.eq_ignore_ascii_case(&text));
            word.map(|word| (*word).to_owned()).ok_or_else(|| wrong(words.join(" or ")))
        }
        AttributeKind::Text if text.len() > NOTES_BYTES_MAX => Err(too_many_notes()),
        AttributeKind::Text => Ok(text),
    }
}

/// The target and the number of receives in a redrive policy.
fn redrive(sqs: &SqsCall, queue: &QueueName, policy: &str) -> Result<(QueueName, u32), Failure> {
    let wrong = |reason: &str| invalid_value("RedrivePolicy", policy, reason);
    let lacks =
        |name| wrong(&format!("Redrive policy does not contain mandatory attribute: {name}."));
    let fields = RawJsonFields::new("RedrivePolicy", &Bytes::copy_from_slice(policy.as_bytes()));
    let fields = fields.map_err(|_| wrong("Redrive policy is not a valid JSON map."))?;
    let arn = fields
        .text("deadLetterTargetArn")
        .map_err(|_| wrong("Invalid value for deadLetterTargetArn."))?;
    let arn = arn.ok_or_else(|| lacks("deadLetterTargetArn"))?;
    let range = format!("valid values are from 1 to {MAX_ATTEMPTS_MAX} both inclusive");
    let attempts = fields
        .number("maxReceiveCount", 1..=MAX_ATTEMPTS_MAX.into())
        .map_err(|_| wrong(&format!("Invalid value for maxReceiveCount, {range}.")))?;
    let attempts = attempts
        .and_then(|attempts| attempts.try_into().ok())
        .ok_or_else(|| lacks("maxReceiveCount"))?;
    let target = sqs.name_in(&arn).map_err(|_| no_target(policy))?;
    if target == *queue {
        return Err(wrong("A queue can't be its own dead-letter queue."));
    }
    if is_fifo(&target) != is_fifo(queue) {
        return Err(wrong("Dead-letter queue must be same type of queue as the source."));
    }
    Ok((target, attempts))
}

/// AWS accepts `maxReceiveCount` as a string, and returns it as a number.
fn with_numeric_count(policy: String, attempts: u32) -> String {
    match serde_json::from_str::<serde_json::Value>(&policy) {
        Ok(mut json) if json["maxReceiveCount"].is_string() => {
            json["maxReceiveCount"] = attempts.into();
            json.to_string()
        }
        _ => policy,
    }
}

/// Like [`queue_attributes`], but with the redrive policy as it was set, unless the native API has changed it since.
pub(super) fn as_set(sqs: &SqsCall, queue: &QueueView) -> BTreeMap<&'static str, String> {
    let mut attributes = queue_attributes(sqs, queue);
    let meaning = |policy: &str| redrive(sqs, &queue.name, policy).ok();
    if let Some((policy, given)) = attributes.get_mut("RedrivePolicy").zip(queue.notes.get(REDRIVE))
        && meaning(given).is_some_and(|entry| Some(entry) == meaning(policy))
    {
        given.clone_into(policy);
    }
    attributes
}

pub(super) fn too_many_notes() -> Failure {
    invalid(format!("The tags and attributes of a queue have at most {NOTES_BYTES_MAX} bytes."))
}

pub(super) fn no_target(policy: &str) -> Failure {
    invalid_value("RedrivePolicy", policy, "Dead letter target does not exist.")
}
