//! Sends locked rows to the cluster in order, and records each row's outcome in the table.

use std::{collections::BTreeSet, pin::pin, sync::Once, time::Duration};

use quorate_client::{Client, ClientError};
use state::{JobId, QueueName};
use tokio::time::timeout;
use wire::{AddRequest, ApiError, Code};

use crate::{
    Error,
    table::{OutboxRow, Transaction},
};

/// A request ends with the job that reaches this size, because other clients' calls wait behind each request.
const REQUEST_BYTES: usize = 256 << 10;
/// How often the lock is renewed during a request. On a slow link, an upload can outlast the lock's timeout.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// What happened to a batch.
#[derive(Default)]
pub(crate) struct BatchOutcome {
    /// Whether the cluster accepted a job.
    pub(crate) has_added: bool,
    /// Why a queue that was already held still takes no more jobs.
    pub(crate) still_held: Option<String>,
    /// The error that left the remaining rows unchanged.
    pub(crate) outage: Option<ClientError>,
}

/// Relays rows that have this `waits_for`.
pub(crate) async fn send(
    table: &Transaction<'_>,
    cluster: &Client,
    waits_for: &str,
    rows: Vec<OutboxRow>,
) -> Result<BatchOutcome, Error> {
    let mut jobs = Vec::with_capacity(rows.len());
    for row in rows {
        match Job::parse(&row) {
            Ok(job) => jobs.push(job),
            Err(error) => table.reject(row.seq, &error).await?,
        }
    }
    let queues: BTreeSet<&str> =
        jobs.iter().map(Job::queue).filter(|queue| *queue != waits_for).collect();
    for queue in table.held_among(&Vec::from_iter(queues)).await? {
        hold(table, &mut jobs, &queue).await?;
    }
    let (mut outcome, mut limit) = (BatchOutcome::default(), jobs.len());
    while let Some(first) = jobs.first() {
        let count = request_length(&jobs[..limit.min(jobs.len())]);
        let Err(error) = add(table, cluster, &jobs[..count]).await? else {
            table.delete(&jobs.drain(..count).map(|job| job.seq).collect::<Vec<_>>()).await?;
            (outcome.has_added, limit) = (true, 2 * count);
            continue;
        };
        let Some((action, reason)) = action_for(&error) else {
            return Ok(BatchOutcome { outage: Some(error), ..outcome });
        };
        let dependencies: Vec<&str> = first.request.depends_on.iter().map(JobId::as_str).collect();
        if count > 1 {
            limit = count / 2;
            continue;
        }
        let reason = match action {
            Action::Hold => format!("seq {}: {reason}", first.seq),
            Action::FindDependency if table.has_older(first.seq, &dependencies).await? => {
                format!("seq {} depends on a job whose queue is held", first.seq)
            }
            Action::FindDependency | Action::Reject => {
                table.reject(jobs.remove(0).seq, &reason).await?;
                continue;
            }
        };
        let queue = first.queue().to_owned();
        if queue == waits_for {
            outcome.still_held = Some(reason);
        } else {
            tracing::warn!("holding the rows of queue {queue}: {reason}");
        }
        hold(table, &mut jobs, &queue).await?;
    }
    Ok(outcome)
}

/// A row with a valid job.
struct Job {
    seq: i64,
    bytes: usize,
    request: AddRequest,
}

impl Job {
    fn parse(row: &OutboxRow) -> Result<Self, String> {
        static HINTED: Once = Once::new();
        let text = row
            .job
            .as_ref()
            .ok_or("payload_too_large: The job is far over 1 MiB. Store large data elsewhere.")?;
        if str::from_utf8(text).is_err() {
            return Err("invalid_json: The job has a character that has no UTF-8 form in the database's encoding.".to_owned());
        }
        let mut request = AddRequest::parse(text).map_err(|error| describe(&error))?;
        if request.work_id.is_none() {
            let id =
                JobId::parse(&row.id).map_err(|error| describe(&ApiError::invalid("id", error)))?;
            request.work_id = Some(id);
        }
        if let Some(hint) = &request.hint {
            HINTED.call_once(|| {
                tracing::warn!(seq = row.seq, "{}", hint.replace(char::is_control, " "));
            });
        }
        Ok(Self { seq: row.seq, bytes: text.len(), request })
    }

    fn id(&self) -> &str {
        self.request.work_id.as_ref().map_or("", JobId::as_str)
    }

    fn queue(&self) -> &str {
        self.request.queue.as_ref().map_or("default", QueueName::as_str)
    }
}

/// Counts the jobs of the next request. It ends before a job that an earlier job depends on: the cluster accepts such a pair only
/// within one request, and a row's outcome must not depend on where a batch happens to end.
fn request_length(jobs: &[Job]) -> usize {
    let (mut awaited, mut bytes) = (BTreeSet::new(), 0);
    let fitting = jobs.iter().take_while(|job| {
        let fits = bytes < REQUEST_BYTES && !awaited.contains(job.id());
        awaited.extend(job.request.depends_on.iter().map(JobId::as_str));
        bytes += job.bytes;
        fits
    });
    fitting.count()
}

/// Adds all of these jobs or none.
async fn add(
    table: &Transaction<'_>,
    cluster: &Client,
    jobs: &[Job],
) -> Result<Result<(), ClientError>, Error> {
    let requests: Vec<&AddRequest> = jobs.iter().map(|job| &job.request).collect();
    let mut added = pin!(cluster.add_unless_full(&requests));
    loop {
        table.keep_alive().await?;
        if let Ok(result) = timeout(KEEP_ALIVE, &mut added).await {
            return Ok(result);
        }
    }
}

/// Removes a queue's jobs from `jobs`, and makes their rows wait.
async fn hold(table: &Transaction<'_>, jobs: &mut Vec<Job>, queue: &str) -> Result<(), Error> {
    let held: Vec<Job> = jobs.extract_if(.., |job| job.queue() == queue).collect();
    let (seqs, ids): (Vec<i64>, Vec<&str>) = held.iter().map(|job| (job.seq, job.id())).unzip();
    table.hold(queue, &seqs, &ids).await
}

/// What to do with a row that the cluster refuses on its own.
enum Action {
    Hold,
    /// Hold its queue if a dependency is still in the table, and otherwise reject it.
    FindDependency,
    Reject,
}

/// Returns the action and its reason, or `None` if no row has caused the error.
fn action_for(error: &ClientError) -> Option<(Action, String)> {
    let error = match error {
        ClientError::Api(error) => error.clone().alone(),
        ClientError::BadAnswer { reason, .. } if is_about_body(reason) => {
            return Some((
                Action::Hold,
                format!("{error}. Check the proxy's size limit and its filters"),
            ));
        }
        _ => return None,
    };
    let action = match (error.code, error.details.get("field").and_then(|detail| detail.as_str())) {
        (Code::QueueFull | Code::WrongState, _) | (Code::Forbidden, Some("queue")) => Action::Hold,
        _ if error.retryable => return None,
        (Code::InvalidArgument, Some("depends_on")) => {
            let advice = "A dependency must be added first, without a `unique` merge, to a queue of the relay's token.";
            return Some((Action::FindDependency, format!("{} {advice}", describe(&error))));
        }
        (
            Code::InvalidJson
            | Code::InvalidArgument
            | Code::PayloadTooLarge
            | Code::IdConflict
            | Code::DependencyCycle,
            _,
        ) => Action::Reject,
        _ => return None,
    };
    Some((action, describe(&error)))
}

/// Whether a proxy may have refused a request for its size or content.
fn is_about_body(reason: &str) -> bool {
    [400, 403, 406, 413].iter().any(|status| reason.starts_with(&format!("HTTP status {status}")))
}

fn describe(error: &ApiError) -> String {
    format!("{}: {}", error.code, error.error)
}
