//! `POST /work/add`, `/work/add_batch`, `/work/cancel`.

use hyper::StatusCode;
use state::{Cancel, Command, JobId, Outcome, Rev};
use wire::{
    AddBatchRequest, AddBatchResponse, AddRequest, AddResponse, AddedItem, ApiError, CancelRequest,
    Done, Item,
};

use crate::http::{
    call::Call,
    convert::{
        JobHint,
        command::{self, JobToAdd},
        present,
    },
    reply::{Failure, Reply, SingleOrBatch, accepted},
};

pub(super) async fn add(mut call: Call) -> Result<Reply, Failure> {
    let request = AddRequest::parse(&call.body_alone()?)?;
    let hint = JobHint::from_job(&request);
    let job = call.new_job(request, 0, call.idempotency_key.as_ref())?;

    let outcome = call.submit_one(command::add([job])).await?;
    let (added, rev) = accepted(outcome, SingleOrBatch::Alone, present::added_one)?;

    let mut item = present::added_item(added.clone());
    call.attach_hints(vec![(hint, &mut item)], rev).await;
    let body = AddResponse { hint: item.hint, ..present::add_response(added, rev) };
    let status = if body.duplicate { StatusCode::OK } else { StatusCode::CREATED };
    Ok(Reply::ok(&body).with_status(status).at(rev))
}

pub(super) async fn add_batch(mut call: Call) -> Result<Reply, Failure> {
    let batch = AddBatchRequest::parse(&call.body_alone()?)?;
    let key = batch.request_id.or_else(|| call.idempotency_key.clone());
    let hints: Vec<_> = batch
        .items
        .iter()
        .map(|job| job.as_ref().map(JobHint::from_job).unwrap_or_default())
        .collect();
    let items = batch.items.into_iter().enumerate();
    let jobs = items.map(|(index, job)| {
        job.and_then(|job| call.new_job(job, index, key.as_ref())).map_err(|error| {
            if error.details.contains_key("index") { error } else { error.at("items", index) }
        })
    });

    let (mut items, rev) = if batch.atomic && jobs.len() > 0 {
        let jobs = jobs.collect::<Result<_, _>>()?;
        add_all_or_none(&call, jobs).await?
    } else {
        add_each(&call, jobs.collect()).await?
    };

    let added = hints.into_iter().zip(&mut items).filter_map(|(hint, item)| match item {
        Item::Done(added) => Some((hint, added)),
        Item::Refused(_) => None,
    });
    call.attach_hints(added.collect(), rev).await;
    Ok(batch_response(items, rev))
}

/// The result for each job of a batch, and the revision after them.
type BatchResults = (Vec<Item<AddedItem>>, Rev);

async fn add_all_or_none(call: &Call, jobs: Vec<JobToAdd>) -> Result<BatchResults, Failure> {
    let outcome = call.submit_one(command::add(jobs)).await?;
    let (added, rev) = accepted(outcome, SingleOrBatch::Batch("items"), present::added)?;
    let items = added.into_iter().map(|job| Item::Done(present::added_item(job)));
    Ok((items.collect(), rev))
}

/// Adds each job with its own command, so that jobs fail independently. Jobs that were already
/// refused keep their position in the result.
async fn add_each(
    call: &Call,
    jobs: Vec<Result<JobToAdd, ApiError>>,
) -> Result<BatchResults, Failure> {
    let mut commands = Vec::with_capacity(jobs.len());
    let mut refusals = Vec::with_capacity(jobs.len());
    for job in jobs {
        match job {
            Ok(job) => {
                commands.push(command::add([job]));
                refusals.push(None);
            }
            Err(error) => refusals.push(Some(error)),
        }
    }

    let outcomes = call.submit(commands).await?;
    let rev = call.rev_after(&outcomes).await?;

    let mut outcomes = outcomes.into_iter();
    let items = refusals.into_iter().enumerate().map(|(index, refusal)| match refusal {
        Some(error) => Item::Refused(error),
        None => added_alone(outcomes.next().expect("one outcome a command"), index),
    });
    Ok((items.collect(), rev))
}

fn added_alone(outcome: Outcome, index: usize) -> Item<AddedItem> {
    match accepted(outcome, SingleOrBatch::Alone, present::added_one) {
        Ok((added, _)) => Item::Done(present::added_item(added)),
        Err(failure) => Item::Refused(failure.error.at("items", index)),
    }
}

fn batch_response(items: Vec<Item<AddedItem>>, rev: Rev) -> Reply {
    let accepted = items.iter().filter_map(|item| match item {
        Item::Done(added) => Some(added.work_id.clone()),
        Item::Refused(_) => None,
    });
    let work_ids: Vec<JobId> = accepted.collect();
    let body =
        AddBatchResponse { status: Done::Added, count: work_ids.len(), work_ids, items, rev };
    Reply::ok(&body).at(rev)
}

pub(super) async fn cancel(mut call: Call) -> Result<Reply, Failure> {
    let job = CancelRequest::parse(&call.body_alone()?)?.work_id;
    call.submit_for_job(job.clone(), Command::Cancel(Cancel { job })).await
}
