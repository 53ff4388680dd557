//! `StartMessageMoveTask`. No task is stored: the call moves the messages that it finds, in bounded entries, and then returns.

use serde_json::json;
use state::{
    Action, BulkAction, BulkCommand, Command, Filter, JOBS_AT_ONCE, JobChange, JobNumber, JobState,
    Operation, QueueName, QueueView, RequestId, State,
};

use super::{
    call::{SqsCall, request_id, uuid},
    errors::{error, invalid},
    fields::RawJsonFields,
    settings::QueueAttributes as _,
};
use crate::{
    http::{
        call::steps::{self, JobActionCost},
        convert::present::{self, OperationResult},
        reply::{Failure, Reply, SingleOrBatch, accepted, refusal},
    },
    node::Consistency,
};

/// The states of the messages that move. Those in flight stay.
const STATES: [JobState; 2] = [JobState::Pending, JobState::Scheduled];
/// How many messages one read finds. Writes wait meanwhile.
const READ_MAX: usize = JOBS_AT_ONCE as usize;

pub(super) async fn start(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    if request.number("MaxNumberOfMessagesPerSecond", 0..=u64::MAX)?.is_some() {
        return Err(invalid(
            "MaxNumberOfMessagesPerSecond isn't supported. Leave it out, and limit the destination with `queue set-queue QUEUE --rate N`.",
        ));
    }
    let source = queue_of(sqs, "SourceArn", &request.required("SourceArn")?).await?;
    let mut action = BulkAction::MoveBack;
    if let Some(arn) = request.text("DestinationArn")?.filter(|text| !text.is_empty()) {
        let destination = queue_of(sqs, "DestinationArn", &arn).await?;
        if destination.name == source.name || destination.is_fifo() != source.is_fifo() {
            return Err(invalid(
                "DestinationArn must name another queue of the same type, FIFO or standard.",
            ));
        }
        // Swapped ARNs would move live messages, and nothing could move them back.
        let is_target = |state: &State| {
            state
                .queues()
                .iter()
                .any(|queue| queue.retry_policy.dead_letters_to.as_ref() == Some(&source.name))
        };
        if !sqs.read(Consistency::Stale, is_target).await? {
            return Err(invalid(
                "SourceArn must name a dead-letter queue. Use `queue move` for other queues.",
            ));
        }
        action =
            BulkAction::Change(JobChange { queue: Some(destination.name), ..JobChange::default() });
    }
    let identity = sqs.identity();
    let task = [&identity, source.name.as_str(), "move"];
    // An SDK's retry of a finished call must not move messages that have failed again.
    let finished = request_id(&task);
    if !sqs.read(Consistency::Stale, |state| state.remembers(&finished)).await? {
        let mut moved = 0;
        let steps = steps::cut(find(sqs, source.name.clone(), &action).await?);
        for jobs in steps.iter().flat_map(|step| step.chunks(JOBS_AT_ONCE as usize)) {
            let done = move_jobs(sqs, sqs.call.fresh_request_id(), jobs, &action).await?;
            moved += done.count.unwrap_or_default();
            if let Some(reason) = done.stopped {
                return Err(invalid(format!(
                    "The move stopped after {moved} messages, because {reason}. Start it again later."
                )));
            }
        }
        if moved > 0 {
            move_jobs(sqs, finished, &[], &action).await?;
        }
    }
    Ok(Reply::ok(&json!({"TaskHandle": uuid(&task)})))
}

async fn queue_of(sqs: &SqsCall, field: &str, arn: &str) -> Result<QueueView, Failure> {
    let missing = || {
        error(
            "ResourceNotFoundException",
            format!("{field} names no queue, or none of your access token."),
        )
    };
    let name = sqs.name_in(arn).map_err(|_| missing())?;
    sqs.read(Consistency::Linearizable, |state| state.queue(&name)).await?.ok_or_else(missing)
}

/// The messages of a queue that the caller may move. All are found before the first moves, so that none moves twice.
async fn find(
    sqs: &SqsCall,
    queue: QueueName,
    action: &BulkAction,
) -> Result<Vec<(JobNumber, JobActionCost)>, Failure> {
    let filter = Filter { queue: Some(queue), states: STATES.into(), ..Filter::default() };
    let (mut jobs, mut has_any, mut after) = (Vec::new(), false, None);
    loop {
        let look = |state: &State| {
            let (found, next) = state.numbers(&filter, after, READ_MAX);
            let can_return = |job| {
                state.source_of(job).is_some_and(|source| sqs.call.may_see_queue(Some(source)))
            };
            has_any |= !found.is_empty();
            jobs.extend(
                found
                    .into_iter()
                    .filter(|job| *action != BulkAction::MoveBack || can_return(*job))
                    .map(|job| {
                        (job, JobActionCost { bytes: 0, dependencies: state.move_cost(job) })
                    }),
            );
            next
        };
        after = sqs.read(Consistency::Stale, look).await?;
        if after.is_none() {
            break;
        }
        tokio::task::yield_now().await;
    }
    if has_any && jobs.is_empty() {
        return Err(invalid(
            "No message has a source queue that exists and belongs to your access token. Send a DestinationArn.",
        ));
    }
    Ok(jobs)
}

async fn move_jobs(
    sqs: &SqsCall,
    request_id: RequestId,
    jobs: &[JobNumber],
    action: &BulkAction,
) -> Result<OperationResult, Failure> {
    let by = Some("StartMessageMoveTask".into());
    let bulk = BulkCommand {
        filter_text: "".into(),
        jobs: jobs.into(),
        states: STATES.into(),
        action: action.clone(),
        by,
        next: None,
    };
    let command = Command::Operate(Operation { request_id, action: Action::Bulk(Box::new(bulk)) });
    let command = sqs.call.restrict_if_supported(command);
    let handle = &sqs.call.server.handle;
    let mut outcomes = handle
        .submit(vec![command], sqs.hold())
        .await
        .map_err(|unavailable| refusal(handle, unavailable))?;
    Ok(accepted(outcomes.remove(0), SingleOrBatch::Alone, present::operated)?.0)
}
