//! `SendMessage` and `SendMessageBatch`.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use data_encoding::HEXLOWER;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use state::{
    self, AddToExistingQueue, CallEffect, Command, Conditions, Delay, GroupName, JobId,
    MAX_ATTEMPTS_MAX, NewJob, Outcome, Payload, QueueView, Rejection, ShareName, WorkType,
};

use super::{
    attributes::{self, Attributes, SYSTEM},
    call::{SqsCall, hash, uuid},
    errors::{error, invalid, invalid_value, missing},
    fields::{RawJsonFields, batch_response},
    settings::{self, ADOPTED, DELAY_SECONDS_MAX, MESSAGE_BYTES_MAX, QueueAttributes as _, SINCE},
};
use crate::{
    http::reply::{Failure, Reply, refused},
    node::{Consistency, Unavailable},
};

/// The job that every message starts from.
static PLAIN: LazyLock<(NewJob, Arc<str>)> = LazyLock::new(|| {
    let work_type = WorkType::parse("sqs").expect("it is a name");
    (
        NewJob { work_type, ..NewJob::plain(JobId::parse("sqs").expect("it is a name")) },
        "text/plain".into(),
    )
});

/// A message as its sender wrote it.
struct Message {
    body: String,
    attributes: Attributes,
    system: Attributes,
    group: Option<String>,
    deduplication: Option<String>,
    delay_seconds: Option<u64>,
}

/// The response for one message.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct SendResponse {
    message_id: JobId,
    #[serde(rename = "MD5OfMessageBody")]
    body_md5: String,
    #[serde(rename = "MD5OfMessageAttributes", skip_serializing_if = "Option::is_none")]
    attributes_md5: Option<String>,
    #[serde(rename = "MD5OfMessageSystemAttributes", skip_serializing_if = "Option::is_none")]
    system_md5: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence_number: Option<String>,
}

pub(super) async fn send(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let queue = sqs.queue(&request, Consistency::Stale).await?;
    let message = Message::from_fields(&request)?;
    drop(request);
    message.check_fifo(&queue)?;
    let (command, sent) = message.command(sqs, &queue, &sqs.identity(), "")?;
    let outcome = sqs.call.submit_one(command).await?;
    check_duplicate(sqs, &queue, &outcome).await?;
    Ok(Reply::ok(&sent.after(outcome, &queue)?))
}

pub(super) async fn send_batch(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let queue = sqs.queue(&request, Consistency::Stale).await?;
    let (ids, entries) = request.entries()?;
    let messages: Vec<_> = entries.iter().map(Message::from_fields).collect();
    drop((request, entries));
    let bytes: usize = messages.iter().flatten().map(Message::size).sum();
    if bytes > MESSAGE_BYTES_MAX {
        return Err(error(
            "BatchRequestTooLong",
            format!(
                "Batch requests cannot be longer than {MESSAGE_BYTES_MAX} bytes. You have sent {bytes} bytes."
            ),
        ));
    }
    // As in SQS, this refuses the whole batch.
    messages
        .iter()
        .flatten()
        .try_for_each(|message| message.check_fifo(&queue))
        .map_err(|failure| invalid(failure.error.error))?;
    let identity = sqs.identity();
    let commands = messages
        .into_iter()
        .zip(&ids)
        .map(|(message, id)| message?.command(sqs, &queue, &identity, id));
    let done = sqs.submit_each(commands.collect()).await?;
    for (outcome, _) in done.iter().flatten() {
        check_duplicate(sqs, &queue, outcome).await?;
    }

    let mut results: Vec<_> = done
        .into_iter()
        .map(|done| done.and_then(|(outcome, sent)| sent.after(outcome, &queue)))
        .collect();

    // SDKs retry calls, but never entries. So an entry that may succeed later fails the call, unless the caller would then
    // send the added entries again as new messages.
    let is_safe_to_repeat = sqs.can_be_retried() || results.iter().all(Result::is_err);
    let retryable = results
        .iter()
        .position(|result| result.as_ref().is_err_and(|failure| failure.error.retryable));
    if is_safe_to_repeat && let Some(index) = retryable {
        results.remove(index)?;
    }
    Ok(batch_response(&ids, results, true))
}

/// Makes the SDK retry if a message counted as a duplicate only because this server hadn't seen a purge yet.
async fn check_duplicate(
    sqs: &SqsCall,
    queue: &QueueView,
    outcome: &Outcome,
) -> Result<(), Failure> {
    if queue.is_fifo()
        && matches!(
            outcome.result,
            Ok(state::CommandReply::AddedTo { effect: CallEffect::Duplicate, .. })
        )
    {
        let now = sqs.read_since(outcome.rev, |state| state.queue(&queue.name)).await?;
        if now.is_none_or(|now| now.notes.get(SINCE) != queue.notes.get(SINCE)) {
            return Err(Unavailable::OutcomeUnknown.into());
        }
    }
    Ok(())
}

impl Message {
    fn from_fields(fields: &RawJsonFields) -> Result<Self, Failure> {
        let forbidden = || {
            error(
                "InvalidMessageContents",
                "The MessageBody has a character that SQS doesn't allow. Encode it, for example as Base64.",
            )
        };
        let body = fields.text("MessageBody").map_err(|_| forbidden())?;
        let body = body.filter(|body| !body.is_empty()).ok_or_else(|| missing("MessageBody"))?;
        if !attributes::is_allowed(&body) {
            return Err(forbidden());
        }
        let id = |name| match fields.text(name)? {
            Some(id)
                if !(1..=128).contains(&id.len())
                    || !id.bytes().all(|byte| byte.is_ascii_graphic()) =>
            {
                Err(invalid(format!("{name} must be 1 to 128 visible ASCII characters.")))
            }
            id => Ok(id),
        };
        Ok(Self {
            body,
            attributes: Attributes::from_request(fields, "MessageAttributes", attributes::is_name)?,
            system: Attributes::from_request(fields, "MessageSystemAttributes", |name| {
                name == "AWSTraceHeader"
            })?,
            group: id("MessageGroupId")?,
            deduplication: id("MessageDeduplicationId")?,
            delay_seconds: fields.number("DelaySeconds", 0..=DELAY_SECONDS_MAX)?,
        })
    }

    fn size(&self) -> usize {
        self.body.len() + self.attributes.size()
    }

    /// Checks that the message has what a FIFO queue demands.
    fn check_fifo(&self, queue: &QueueView) -> Result<(), Failure> {
        if queue.is_fifo() && self.group.is_none() {
            return Err(missing("MessageGroupId"));
        }
        if queue.is_fifo()
            && self.deduplication.is_none()
            && queue.text("ContentBasedDeduplication") != "true"
        {
            return Err(invalid(
                "The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided explicitly",
            ));
        }
        Ok(())
    }

    /// Refuses the parameters that only the other type of queue has.
    fn check_queue_type(&self, queue: &QueueView) -> Result<(), Failure> {
        const REASON: &str = "The request include parameter that is not valid for this queue type.";
        let (field, value, advice) =
            match (queue.is_fifo(), self.delay_seconds, &self.deduplication) {
                (true, Some(seconds @ 1..), _) => {
                    ("DelaySeconds", seconds.to_string(), "Set the delay of the FIFO queue.")
                }
                (false, _, Some(id)) => {
                    ("MessageDeduplicationId", id.clone(), "Only FIFO queues deduplicate.")
                }
                _ => return Ok(()),
            };
        Err(invalid_value(field, &value, &format!("{REASON} {advice}")))
    }

    /// The command that adds the message, and most of its response. Its id follows from the call and the entry's id, so an
    /// SDK's retry adds nothing.
    fn command(
        self,
        sqs: &SqsCall,
        queue: &QueueView,
        identity: &str,
        entry: &str,
    ) -> Result<(Command, SendResponse), Failure> {
        let bytes_max = queue.number("MaximumMessageSize");
        if self.size() as u64 > bytes_max {
            return Err(invalid(format!(
                "One or more parameters are invalid. Reason: Message must be shorter than {bytes_max} bytes. It has {}.",
                self.size()
            )));
        }
        self.check_queue_type(queue)?;
        let Self { body, attributes, system, group, mut deduplication, delay_seconds } = self;
        let delay_seconds = delay_seconds
            .filter(|_| !queue.is_fifo())
            .unwrap_or_else(|| queue.number("DelaySeconds"));
        let (body_md5, attributes_md5, system_md5) =
            (attributes::md5(&body), attributes.md5(), system.md5());
        let [of_attributes, of_group, of_once] = [&attributes_md5, &group, &deduplication]
            .map(|text| text.as_deref().unwrap_or_default());
        let id = uuid(&[
            queue.name.as_str(),
            identity,
            entry,
            &body_md5,
            of_attributes,
            of_group,
            of_once,
        ]);
        let id = JobId::parse(&id).expect("a UUID is a name");
        let key = queue.is_fifo().then(|| {
            let deduplication_id =
                deduplication.get_or_insert_with(|| HEXLOWER.encode(&Sha256::digest(&body)));
            let scope =
                group.as_deref().filter(|_| queue.text("DeduplicationScope") == "messageGroup");
            hash(&[
                queue.notes.get(SINCE).unwrap_or_default(),
                scope.unwrap_or_default(),
                deduplication_id,
            ])
        });
        // Stored FIFO groups have this hash as their name. Under another name, new messages would overtake them.
        let name = group.as_deref().map(|id| {
            if state::is_simple_key(id) || !queue.is_fifo() {
                id.to_owned()
            } else {
                format!("{:032x}", hash(&[id]))
            }
        });
        let ids = [("MessageGroupId", group), ("MessageDeduplicationId", deduplication)];
        let mut tags: BTreeMap<_, _> = ids
            .into_iter()
            .filter_map(|(name, id)| Some((format!("{SYSTEM}{name}"), id?)))
            .collect();
        attributes.add_to(&mut tags, "")?;
        system.add_to(&mut tags, SYSTEM)?;
        // It isn't in the MD5, which the SDK computes from the attributes that it sent.
        if let Some(trace) = sqs.trace.as_ref().filter(|_| system_md5.is_none()) {
            tags.insert(format!("{SYSTEM}AWSTraceHeader"), trace.clone());
        }
        let (plain, content_type) = PLAIN.clone();
        let job = NewJob {
            id: id.clone(),
            queue: queue.name.clone(),
            payload: Payload { bytes: Bytes::from(body).into(), content_type },
            delay: if delay_seconds == 0 { Delay::None } else { Delay::For(delay_seconds * 1000) },
            group: name
                .as_deref()
                .filter(|_| queue.is_fifo())
                .and_then(|name| GroupName::parse(name).ok()),
            tags,
            max_attempts: queue
                .notes
                .get(ADOPTED)
                .filter(|_| settings::has_default_attempts(queue))
                .and(Some(MAX_ATTEMPTS_MAX)),
            ..plain
        };
        let share = name.filter(|_| !queue.is_fifo()).and_then(|name| ShareName::parse(&name).ok());
        let add = AddToExistingQueue {
            job,
            conditions: Conditions { share, ..Conditions::default() },
            key,
        };
        let sent = SendResponse {
            message_id: id,
            body_md5,
            attributes_md5,
            system_md5,
            sequence_number: None,
        };
        Ok((Command::AddToExistingQueue(Box::new(add)), sent))
    }
}

impl SendResponse {
    /// A duplicate gets the first message's id and number, but keeps its own MD5s, which its SDK checks.
    fn after(self, outcome: Outcome, queue: &QueueView) -> Result<Self, Failure> {
        match outcome.result {
            Ok(state::CommandReply::AddedTo { job, number, .. }) => {
                let number = number.filter(|_| queue.is_fifo());
                Ok(Self {
                    message_id: job,
                    sequence_number: number.map(|number| sequence_number(number.0)),
                    ..self
                })
            }
            // An earlier try added it, before the queue's delay changed or the message moved.
            Err(Rejection::JobIdConflict { .. }) => Ok(self),
            Err(rejection) => Err(refused(rejection, outcome.rev)),
            Ok(_) => Err(Unavailable::OutcomeUnknown.into()),
        }
    }
}

/// A job's number as SQS writes it.
pub(super) fn sequence_number(number: u64) -> String {
    format!("{number:020}")
}
