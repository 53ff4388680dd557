//! The calls that create, show, change and delete queues.

use std::collections::BTreeMap;

use serde_json::json;
use state::{
    Action, Command, ConfigureQueue, NOTES_BYTES_MAX, Operation, Patch, QueueName,
    QueuePrecondition, QueueView, Rejection, SetQueue, State,
};
use wire::Code;

use super::{
    call::{SqsCall, request_id},
    errors::{error, invalid, missing, no_queue},
    fields::{EmptyResponse, RawJsonFields, is_name},
    settings::{self, ADOPTED, ATTRIBUTE, AttributeChange, SINCE, TAG},
};
use crate::{
    http::{
        call::{
            foreign_queue,
            scopes::{ADD, MANAGE},
        },
        reply::{Failure, Reply, refusal, refused},
    },
    node::{
        Consistency::{Linearizable, Stale},
        Unavailable,
    },
};

/// The retention of a new queue, ms.
const RETENTION_MS: u64 = 4 * 86_400_000;
/// The most queues in a list, and in one read of the state.
const PAGE_MAX: usize = 1000;

pub(super) async fn create(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let given = request.text("QueueName")?.ok_or_else(|| missing("QueueName"))?;
    if given.len() > 80 || !is_name(given.strip_suffix(".fifo").unwrap_or(&given)) {
        return Err(invalid(
            "A QueueName has 1 to 80 letters, digits, hyphens and underscores. That of a FIFO queue ends with .fifo.",
        ));
    }
    let name = sqs.name_in(&given).map_err(|_| foreign_queue(&given))?;
    let mut change = AttributeChange::new(sqs, &name, &request)?;
    let existing = |state: &State| state.queue(&name).filter(|_| !state.is_provisional(&name));
    let mut queue = sqs.read(Linearizable, existing).await?;
    if queue.is_none() {
        sqs.call.caller.require_scope(&[ADD, MANAGE].concat())?;
        let configure = &mut change.configure;
        // Otherwise native workers that name no queue would take its messages.
        configure.placement.is_private = Some(true);
        if configure.retries.max_age_ms == Patch::Keep {
            configure.retries.max_age_ms = Patch::Set(RETENTION_MS);
        }
        let tags = request
            .texts("tags")?
            .into_iter()
            .map(|(key, text)| (format!("{TAG}{key}"), Some(text)));
        configure.notes.extend(tags.chain([since(sqs), now(sqs, "CreatedTimestamp")]));
        apply(sqs, "create", &change, QueuePrecondition::IsNew).await?;
        queue = after_change(sqs, &name).await?;
    }
    let attributes = queue.as_ref().map(|queue| settings::queue_attributes(sqs, queue));
    let differs = |(name, text): &(&&str, &String)| {
        attributes
            .as_ref()
            .is_some_and(|attributes| attributes.get(**name).map_or("", String::as_str) != *text)
    };
    if let Some((other, _)) = change.values.iter().find(differs) {
        return Err(error(
            "QueueNameExists",
            format!(
                "A queue already exists with the same name and a different value for attribute {other}. Use SetQueueAttributes."
            ),
        ));
    }
    let is_native = queue.is_some_and(|queue| {
        settings::has_default_attempts(&queue) && queue.notes.get(ADOPTED).is_none()
    });
    if is_native && sqs.call.caller.require_scope(&[ADD, MANAGE].concat()).is_ok() {
        match operate(
            sqs,
            &name,
            "adopt",
            vec![set_notes(&name, [(ADOPTED.to_owned(), Some(String::new()))].into())],
        )
        .await
        {
            // Workers call this at their start, and a full cluster needs them.
            Err(failure) if is_out_of_space(&failure) => {}
            adopted => {
                adopted?;
                sqs.record_change();
                after_change(sqs, &name).await?;
            }
        }
    }
    Ok(Reply::ok(&json!({"QueueUrl": sqs.url(&name)})))
}

pub(super) async fn set(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let name = sqs.queue(&request, Stale).await?.name;
    if request.parts("Attributes")?.len() == 0 {
        return Err(missing("Attributes"));
    }
    apply(sqs, "set", &AttributeChange::new(sqs, &name, &request)?, QueuePrecondition::Exists)
        .await?;
    done(sqs, &name).await
}

/// Sets attributes that have passed their checks.
async fn apply(
    sqs: &SqsCall,
    step: &str,
    change: &AttributeChange,
    only_if: QueuePrecondition,
) -> Result<(), Failure> {
    if let Patch::Set(target) = &change.configure.retries.dead_letters_to {
        sqs.read(Linearizable, |state| state.queue(target))
            .await?
            .ok_or_else(|| settings::no_target(&change.values["RedrivePolicy"]))?;
    }
    sqs.record_change();
    let mut configure = ConfigureQueue { only_if: Some(only_if), ..change.configure.clone() };
    configure.notes.extend([now(sqs, "LastModifiedTimestamp")]);
    let step = format!("{step} {:?}", change.values);
    operate(
        sqs,
        &configure.set.queue.clone(),
        &step,
        vec![Action::ConfigureQueue(Box::new(configure))],
    )
    .await
}

pub(super) async fn tag(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let tags = request.texts("Tags")?.into_iter().map(|(key, text)| (key, Some(text)));
    set_tags(sqs, &request, "Tags", tags.collect()).await
}

pub(super) async fn untag(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let tags = request.list("TagKeys")?.into_iter().map(|key| (key, None));
    set_tags(sqs, &request, "TagKeys", tags.collect()).await
}

async fn set_tags(
    sqs: &SqsCall,
    request: &RawJsonFields,
    field: &str,
    tags: Vec<(String, Option<String>)>,
) -> Result<Reply, Failure> {
    let name = sqs.queue(request, Stale).await?.name;
    if tags.is_empty() {
        return Err(if field == "Tags" {
            missing(field)
        } else {
            invalid("TagKeys must name at least one tag.")
        });
    }
    let step = format!("{tags:?}");
    let notes = tags.into_iter().map(|(key, text)| (format!("{TAG}{key}"), text)).collect();
    operate(sqs, &name, &step, vec![set_notes(&name, notes)]).await?;
    done(sqs, &name).await
}

pub(super) async fn purge(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let name = to_empty(sqs, &request).await?;
    let purge = || Action::PurgeQueue(name.clone());
    // In one entry, or a message that is purged could still count as a duplicate.
    match operate(sqs, &name, "empty", vec![purge(), set_notes(&name, [since(sqs)].into())]).await {
        Err(failure) if is_out_of_space(&failure) => {
            operate(sqs, &name, "empty", vec![purge()]).await?;
        }
        outcome => outcome?,
    }
    done(sqs, &name).await
}

pub(super) async fn delete(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let name = to_empty(sqs, &request).await?;
    let actions = vec![Action::PurgeQueue(name.clone()), Action::DeleteQueue(name.clone())];
    operate(sqs, &name, "empty", actions).await?;
    done(sqs, &name).await
}

/// The queue of a purge or a delete. Doesn't look at it, so that the retry of a delete succeeds.
async fn to_empty(sqs: &SqsCall, request: &RawJsonFields) -> Result<QueueName, Failure> {
    let name = sqs.name_in(&request.required("QueueUrl")?)?;
    // An empty note goes first, because the rules refuse it before operations take all of their memory.
    match operate(sqs, &name, "guard", vec![set_notes(&name, BTreeMap::new())]).await {
        Err(failure) if !is_out_of_space(&failure) => Err(failure),
        _ => Ok(name),
    }
}

/// A full cluster or full notes must not keep anybody from emptying a queue.
fn is_out_of_space(failure: &Failure) -> bool {
    matches!(failure.error.code, Code::DiskFull | Code::MemoryFull | Code::InvalidArgument)
}

fn set_notes(name: &QueueName, notes: BTreeMap<String, Option<String>>) -> Action {
    Action::ConfigureQueue(Box::new(ConfigureQueue {
        notes,
        only_if: Some(QueuePrecondition::Exists),
        ..SetQueue::unchanged(name.clone()).into()
    }))
}

/// Carries out actions on a queue that the caller sees, in one entry. A retry of the call changes nothing.
async fn operate(
    sqs: &SqsCall,
    name: &QueueName,
    step: &str,
    actions: Vec<Action>,
) -> Result<(), Failure> {
    // The rules would refuse these, too, but only after every server has stored them.
    for action in &actions {
        if let Action::ConfigureQueue(configure) = action {
            let bytes = configure
                .notes
                .iter()
                .map(|(key, text)| key.len() + text.as_ref().map_or(0, String::len));
            if bytes.sum::<usize>() > NOTES_BYTES_MAX {
                return Err(settings::too_many_notes());
            }
        }
    }
    let identity = sqs.identity();
    let commands = actions.into_iter().enumerate().map(|(index, action)| {
        let request_id = request_id(&[&identity, name.as_str(), step, &index.to_string()]);
        // These two could cancel the descendants of a job in other queues.
        let ends_jobs = matches!(action, Action::PurgeQueue(_) | Action::DeleteQueue(_));
        let command = Command::Operate(Operation { request_id, action });
        if ends_jobs { sqs.call.restrict_if_supported(command) } else { command }
    });
    let handle = &sqs.call.server.handle;
    for outcome in handle
        .submit(commands.collect(), sqs.hold())
        .await
        .map_err(|problem| refusal(handle, problem))?
    {
        match outcome.result {
            // A retry has later times in its notes.
            Ok(_) | Err(Rejection::RequestIdConflict) => {}
            Err(Rejection::Invalid { field, reason, .. }) if &*field == "notes" => {
                return Err(invalid(format!("The tags and attributes of a queue {reason}.")));
            }
            Err(rejection) => return Err(refused(rejection, outcome.rev)),
        }
    }
    Ok(())
}

/// Waits until this server has applied a change, because its next calls read its own state.
async fn after_change(sqs: &SqsCall, name: &QueueName) -> Result<Option<QueueView>, Failure> {
    sqs.read(Linearizable, |state| state.queue(name))
        .await
        .map_err(|_| Unavailable::OutcomeUnknown.into())
}

async fn done(sqs: &SqsCall, name: &QueueName) -> Result<Reply, Failure> {
    after_change(sqs, name).await.map(|_| Reply::ok(&EmptyResponse {}))
}

fn since(sqs: &SqsCall) -> (String, Option<String>) {
    (SINCE.to_owned(), Some(sqs.call.server.handle.fresh_id()))
}

fn now(sqs: &SqsCall, attribute: &str) -> (String, Option<String>) {
    (format!("{ATTRIBUTE}{attribute}"), Some((sqs.call.server.handle.wall_ms() / 1000).to_string()))
}

pub(super) async fn url(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let name = sqs.name_in(&request.required("QueueName")?)?;
    sqs.read(Linearizable, |state| state.queue(&name))
        .await?
        .ok_or_else(|| no_queue(Some(&name)))?;
    Ok(Reply::ok(&json!({"QueueUrl": sqs.url(&name)})))
}

pub(super) async fn attributes(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let mut attributes = settings::as_set(sqs, &sqs.queue(&request, Linearizable).await?);
    let requested = request.list("AttributeNames")?;
    let is_known =
        |name: &str| name == "All" || attributes.contains_key(name) || settings::is_settable(name);
    if let Some(unknown) = requested.iter().find(|name| !is_known(name)) {
        return Err(error("InvalidAttributeName", format!("Unknown Attribute {unknown:.80}.")));
    }
    attributes.retain(|name, _| {
        requested.iter().any(|requested| requested == "All" || requested == name)
    });
    Ok(Reply::ok(&if attributes.is_empty() {
        json!({})
    } else {
        json!({"Attributes": attributes})
    }))
}

pub(super) async fn tags(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let queue = sqs.queue(&request, Linearizable).await?;
    let tags: BTreeMap<_, _> =
        queue.notes.iter().filter_map(|(key, text)| Some((key.strip_prefix(TAG)?, text))).collect();
    Ok(Reply::ok(&if tags.is_empty() { json!({}) } else { json!({"Tags": tags}) }))
}

pub(super) async fn list(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let prefix = request.text("QueueNamePrefix")?.unwrap_or_default();
    let (urls, next) =
        page(sqs, &request, |queue| queue.name.as_str().starts_with(&prefix)).await?;
    Ok(Reply::ok(&if urls.is_empty() {
        json!({})
    } else {
        with_next(json!({"QueueUrls": urls}), next)
    }))
}

pub(super) async fn sources(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let target = Some(sqs.queue(&request, Linearizable).await?.name);
    let (urls, next) =
        page(sqs, &request, |queue| queue.retry_policy.dead_letters_to == target).await?;
    Ok(Reply::ok(&with_next(json!({"queueUrls": urls}), next)))
}

fn with_next(mut response: serde_json::Value, next: Option<QueueName>) -> serde_json::Value {
    if let Some(next) = next {
        response["NextToken"] = next.as_str().into();
    }
    response
}

/// The URLs of a page of queues, and the token for the next page if the request has `MaxResults`.
async fn page(
    sqs: &SqsCall,
    request: &RawJsonFields,
    is_listed: impl Fn(&QueueView) -> bool,
) -> Result<(Vec<String>, Option<QueueName>), Failure> {
    let requested = request.number("MaxResults", 1..=PAGE_MAX as u64)?;
    let limit = requested.and_then(|number| number.try_into().ok()).unwrap_or(PAGE_MAX);
    let after = request
        .text("NextToken")?
        .filter(|text| !text.is_empty())
        .map(|token| QueueName::parse(&token));
    let mut after =
        after.transpose().map_err(|_| invalid("NextToken must be that of an earlier answer."))?;
    let (mut names, mut consistency) = (Vec::new(), Linearizable);
    // Writes wait during a read, so each takes only some of the queues.
    while names.len() <= limit {
        let queues = sqs
            .read(consistency, |state: &State| state.queues_after(after.as_ref(), PAGE_MAX))
            .await?;
        let is_last = queues.len() < PAGE_MAX;
        (after, consistency) = (queues.last().map(|queue| queue.name.clone()), Stale);
        let listed = queues
            .into_iter()
            .filter(|queue| is_listed(queue) && sqs.call.may_see_queue(Some(&queue.name)));
        names.extend(listed.map(|queue| queue.name));
        if is_last {
            break;
        }
        tokio::task::yield_now().await;
    }
    let next = (requested.is_some() && names.len() > limit).then(|| names[limit - 1].clone());
    Ok((names.iter().take(limit).map(|name| sqs.url(name)).collect(), next))
}
