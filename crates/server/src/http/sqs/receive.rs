//! `ReceiveMessage`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::Serialize;
use state::{
    Claim, ClaimedJob, Command, Grant, JobOrTombstone, JobView, LEASE_MS_MIN, LeaseRef, QueueView,
    Rejection, RequestId, Rev, SetLease, State, WorkerId,
};

use super::{
    attributes::{self, Attributes, SYSTEM},
    call::{ACCOUNT, SqsCall, request_id, uuid},
    errors::invalid,
    fields::RawJsonFields,
    handles,
    send::sequence_number,
    settings::{QueueAttributes as _, VISIBILITY_SECONDS_MAX, WAIT_SECONDS_MAX},
};
use crate::{
    http::{
        connection::UndeliveredJobs,
        convert::present,
        reply::{Failure, Reply, SingleOrBatch, accepted},
    },
    node::Consistency,
};

/// The most messages of a receive.
const MESSAGES_MAX: u64 = 10;
/// The most bytes of the names that a receive asks for. It keeps them while it waits.
const NAME_BYTES_MAX: usize = 8 << 10;
/// The attributes of the system that a grant doesn't have.
const OF_JOB: [&str; 4] =
    ["All", "ApproximateFirstReceiveTimestamp", "SequenceNumber", "DeadLetterQueueSourceArn"];

/// Empty lists and maps are left out, as SQS does. SDKs for PHP fail on them.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ReceiveResponse {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    messages: Vec<Message>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    #[serde(rename = "MessageId")]
    id: String,
    receipt_handle: String,
    body: String,
    #[serde(rename = "MD5OfBody")]
    body_md5: String,
    #[serde(rename = "Attributes", skip_serializing_if = "BTreeMap::is_empty")]
    system: BTreeMap<&'static str, String>,
    #[serde(rename = "MessageAttributes", skip_serializing_if = "Attributes::is_empty")]
    attributes: Attributes,
    #[serde(rename = "MD5OfMessageAttributes", skip_serializing_if = "Option::is_none")]
    attributes_md5: Option<String>,
}

/// The names of the attributes that a receive asks for. Longer ones are dropped, because they match nothing, and would take
/// memory while the call waits.
struct RequestedAttributes {
    system: Vec<String>,
    attributes: Vec<String>,
}

pub(super) async fn receive(sqs: &SqsCall, request: RawJsonFields) -> Result<Reply, Failure> {
    let queue = sqs.queue(&request, Consistency::Stale).await?;
    let wait = request.number("WaitTimeSeconds", 0..=WAIT_SECONDS_MAX)?;
    let wait =
        Duration::from_secs(wait.unwrap_or_else(|| queue.number("ReceiveMessageWaitTimeSeconds")));
    let seconds = request.number("VisibilityTimeout", 0..=VISIBILITY_SECONDS_MAX)?;
    let lease_ms = seconds.map_or_else(|| queue.lease_ms(), |seconds| seconds * 1000);
    let max = request.number("MaxNumberOfMessages", 1..=MESSAGES_MAX)?.unwrap_or(1);
    let requested = RequestedAttributes::from_request(&request)?;
    let attempt = request.text("ReceiveRequestAttemptId")?.filter(|_| queue.is_fifo());
    let named = attempt
        .as_ref()
        .or(sqs.invocation.as_ref())
        .map(|id| request_id(&[queue.name.as_str(), id]));
    drop((request, attempt));
    let name =
        sqs.call.caller.name().map_or_else(|| "sqs".to_owned(), |token| format!("sqs:{token}"));
    let claim = |request_id| Claim {
        worker: sqs.call.worker(
            WorkerId::parse(&name)
                .expect("a token's name is short, and has fewer kinds of characters"),
        ),
        session: None,
        queues: vec![queue.name.clone()],
        work_types: Vec::new(),
        max: u32::try_from(max).unwrap_or(1),
        lease_ms: Some(lease_ms),
        request_id,
        labels: BTreeMap::new(),
    };
    let (grants, rev, undelivered) = claim_once(sqs, claim, named, wait).await?;
    let mut jobs = Vec::new();
    if !grants.is_empty() && requested.system.iter().any(|name| OF_JOB.contains(&name.as_str())) {
        let look = |state: &State| grants.iter().map(|grant| state.job(&grant.job)).collect();
        jobs = sqs.read_since(rev, look).await?;
    }
    // A timeout of zero ends at once, and that of a repeated receive begins again.
    let lease_ms = if lease_ms <= LEASE_MS_MIN { 0 } else { lease_ms };
    let to_set =
        grants.iter().filter(|grant| lease_ms == 0 || grant.lease_expires_in_ms < grant.lease_ms);
    let set = |grant| Command::SetLease(SetLease { lease: lease_ref(grant), lease_ms });
    sqs.call.submit(to_set.map(set).collect()).await?;
    let mut jobs = jobs.into_iter();
    let messages = grants.into_iter().map(|grant| {
        let job = match jobs.next().flatten() {
            Some(JobOrTombstone::Job(job)) => Some(job),
            _ => None,
        };
        requested.message(sqs, &queue, &grant, job.as_deref())
    });
    let response = Reply::ok(&ReceiveResponse { messages: messages.collect() }).at(rev);
    Ok(match undelivered {
        Some(grants) => response.delivering(Arc::clone(&sqs.call.activity), grants),
        None => response,
    })
}

/// Claims jobs. A retry with the same id gets the jobs of the first try while their leases last. Without an id, nobody can ask
/// again, so the jobs are released if the response can't be written.
async fn claim_once(
    sqs: &SqsCall,
    claim: impl Fn(RequestId) -> Claim,
    named: Option<RequestId>,
    wait: Duration,
) -> Result<(Vec<Grant>, Rev, Option<UndeliveredJobs>), Failure> {
    let (handle, activity) =
        (sqs.call.server.handle.for_caller(sqs.call.caller.id()), &sqs.call.activity);
    if !wait.is_zero() {
        activity.pass_end();
    }
    // Granted jobs are always sent, however much memory the response takes. So the memory limit is checked before the claim.
    activity.check_capacity(sqs.call.caller.id())?;
    if let Some(request_id) = named {
        let outcome = handle.claim_named(claim(request_id), wait, sqs.hold()).await?;
        if outcome.result != Err(Rejection::RequestIdConflict) {
            let (claimed, rev) = accepted(outcome, SingleOrBatch::Alone, present::claimed)?;
            let (is_empty, grants) = (claimed.is_empty(), granted(claimed));
            if is_empty || !grants.is_empty() {
                return Ok((grants, rev, None));
            }
        }
    }
    let outcome = handle.claim(claim(sqs.call.fresh_request_id()), wait, sqs.hold()).await?;
    let (claimed, rev) = accepted(outcome, SingleOrBatch::Alone, present::claimed)?;
    let grants = granted(claimed);
    let undelivered = UndeliveredJobs::new(handle.clone(), grants.iter().map(lease_ref).collect());
    Ok((grants, rev, Some(undelivered)))
}

fn granted(claimed: Vec<ClaimedJob>) -> Vec<Grant> {
    let grant = |claimed| match claimed {
        ClaimedJob::Granted(grant) => Some(grant),
        ClaimedJob::Lost { .. } => None,
    };
    claimed.into_iter().filter_map(grant).collect()
}

fn lease_ref(grant: &Grant) -> LeaseRef {
    LeaseRef { job: grant.job.clone(), token: grant.token }
}

impl RequestedAttributes {
    fn from_request(request: &RawJsonFields) -> Result<Self, Failure> {
        let names = |field| {
            Ok::<_, Failure>(request.list(field)?.into_iter().filter(|name| name.len() <= 258))
        };
        let requested = Self {
            system: names("AttributeNames")?.chain(names("MessageSystemAttributeNames")?).collect(),
            attributes: names("MessageAttributeNames")?.collect(),
        };
        if requested.system.iter().chain(&requested.attributes).map(String::len).sum::<usize>()
            > NAME_BYTES_MAX
        {
            return Err(invalid(format!(
                "AttributeNames and MessageAttributeNames have at most {NAME_BYTES_MAX} bytes in all. Ask for All."
            )));
        }
        Ok(requested)
    }

    fn message(
        &self,
        sqs: &SqsCall,
        queue: &QueueView,
        grant: &Grant,
        job: Option<&JobView>,
    ) -> Message {
        let system = if self.system.is_empty() {
            BTreeMap::new()
        } else {
            self.system(sqs, queue, grant, job)
        };
        let body = grant
            .payload
            .bytes
            .inline_bytes()
            .map(|bytes| String::from_utf8_lossy(bytes))
            .unwrap_or_default();
        let receipt_handle = handles::encode(&queue.name, &lease_ref(grant));
        let attributes = Attributes::from_tags(grant.tags.to_map(), &self.attributes);
        let id = grant.job.as_str();
        Message {
            id: if is_uuid(id) { id.to_owned() } else { uuid(&[id]) },
            receipt_handle,
            body_md5: attributes::md5(&body),
            body: body.into_owned(),
            system,
            attributes_md5: attributes.md5(),
            attributes,
        }
    }

    fn system(
        &self,
        sqs: &SqsCall,
        queue: &QueueView,
        grant: &Grant,
        job: Option<&JobView>,
    ) -> BTreeMap<&'static str, String> {
        let tag = |name: &'static str| {
            (name, grant.tags.get(&format!("{SYSTEM}{name}")).map(str::to_owned))
        };
        // The count starts again in a queue for dead letters.
        let first = job.and_then(|job| {
            job.attempts
                .iter()
                .rfind(|attempt| attempt.attempt == 1 && attempt.token <= grant.token)
                .or(job.attempts.first())
        });
        let source = job
            .and_then(|job| state::dead_letter_of(&job.edits).or(job.dead_letter_of.as_ref()))
            .filter(|from| sqs.call.may_see_queue(Some(from)));
        let all = [
            ("SenderId", Some(ACCOUNT.to_owned())),
            ("SentTimestamp", Some(grant.added_at.0.to_string())),
            ("ApproximateReceiveCount", Some(grant.attempt.to_string())),
            ("ApproximateFirstReceiveTimestamp", first.map(|first| first.claimed_at.0.to_string())),
            (
                "SequenceNumber",
                job.filter(|_| queue.is_fifo()).map(|job| sequence_number(job.number.0)),
            ),
            ("DeadLetterQueueSourceArn", source.map(|from| sqs.arn(from))),
            tag("MessageGroupId"),
            tag("MessageDeduplicationId"),
            tag("AWSTraceHeader"),
        ];
        let is_asked = |name: &str| {
            self.system.iter().any(|requested| requested == "All" || requested == name)
        };
        all.into_iter()
            .filter(|(name, _)| is_asked(name))
            .filter_map(|(name, value)| Some((name, value?)))
            .collect()
    }
}

fn is_uuid(id: &str) -> bool {
    id.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && id.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}
