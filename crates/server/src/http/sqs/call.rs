//! An SQS call as its handler gets it: its queue, its addresses, and the ids that make an SDK's retry safe.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use hyper::header::{AUTHORIZATION, HeaderValue};
use sha2::{Digest as _, Sha256};
use state::{Command, Outcome, QueueName, QueueView, RequestId, Rev, State};
use tls::AwsAuthorizationHeader;

use super::{
    errors::{invalid, no_queue},
    fields::RawJsonFields,
    retries::SdkAttempt,
};
use crate::{
    http::{
        call::{AdmittedRequest, AuditDetails, Call, FromRequest},
        connection::host,
        reply::Failure,
    },
    node::Consistency,
};

/// The account in all URLs and ARNs. Requests may name any.
pub(super) const ACCOUNT: &str = "123456789012";
/// The longest name in DNS with a port, bytes.
const HOST_BYTES_MAX: usize = 260;
/// The longest trace header that messages get, bytes. X-Ray allows 256.
const TRACE_BYTES_MAX: usize = 1024;

/// One call of SQS.
#[derive(Debug)]
pub(super) struct SqsCall {
    pub(super) call: Call,
    /// The id that the SDK sends with each retry of the call.
    pub(super) invocation: Option<String>,
    attempt: Option<SdkAttempt>,
    /// The header `X-Amzn-Trace-Id`.
    pub(super) trace: Option<String>,
    /// The scheme and the host that the client called.
    origin: String,
    authorization: Option<HeaderValue>,
    details: Option<Arc<AuditDetails>>,
}

impl FromRequest for SqsCall {
    async fn from_request(arrival: AdmittedRequest) -> Result<Self, Failure> {
        let headers = arrival.request.headers();
        let header = |name| {
            headers
                .get(name)
                .and_then(|value| value.to_str().ok())
                .filter(|header| !header.is_empty())
        };
        let invocation = header("amz-sdk-invocation-id")
            .or_else(|| header("aws-sdk-invocation-id"))
            .map(str::to_owned);
        let attempt = SdkAttempt::from_headers(headers);
        let trace = header("x-amzn-trace-id")
            .filter(|header| header.len() <= TRACE_BYTES_MAX)
            .map(str::to_owned);
        let is_encrypted = arrival.peer.is_encrypted
            || header("x-forwarded-proto").is_some_and(|header| header.starts_with("https"));
        let host = host(arrival.request.uri(), headers)?
            .map_or_else(|| arrival.server.bound.to_string(), str::to_owned);
        // A list has it in each of a thousand URLs.
        if host.len() > HOST_BYTES_MAX {
            return Err(invalid(format!("The header Host has at most {HOST_BYTES_MAX} bytes.")));
        }
        let origin = format!("{}://{host}", if is_encrypted { "https" } else { "http" });
        let authorization = headers.get(AUTHORIZATION).cloned();
        let details = arrival.details.clone();
        Ok(Self {
            call: Call::from_request(arrival).await?,
            invocation,
            attempt,
            trace,
            origin,
            authorization,
            details,
        })
    }
}

impl SqsCall {
    /// Marks this call as a change for the audit.
    pub(super) fn record_change(&self) {
        self.details.iter().for_each(|details| details.is_change.store(true, Ordering::Relaxed));
    }

    pub(super) fn url(&self, queue: &QueueName) -> String {
        format!("{}/{ACCOUNT}/{queue}", self.origin)
    }

    /// An ARN in the region that the client believes to call.
    pub(super) fn arn(&self, queue: &QueueName) -> String {
        let signature = self
            .authorization
            .as_ref()
            .and_then(|header| AwsAuthorizationHeader::parse(header.to_str().ok()?));
        format!(
            "arn:aws:sqs:{:.64}:{ACCOUNT}:{queue}",
            signature.map_or("us-east-1", |header| header.region)
        )
    }

    /// The same text for each retry of this call, and another one for all other calls.
    pub(super) fn identity(&self) -> String {
        let invocation =
            self.invocation.clone().unwrap_or_else(|| self.call.server.handle.fresh_id());
        format!("{} {invocation}", self.call.caller.name().map_or("", |name| name.as_str()))
    }

    /// Whether the SDK has another attempt for this call, which will have the same identity.
    pub(super) fn can_be_retried(&self) -> bool {
        self.invocation.is_some() && self.attempt.is_some_and(|attempt| !attempt.may_be_last())
    }

    /// The name in a URL or an ARN, unless the caller can't have such a queue. All other parts are ignored.
    pub(super) fn name_in(&self, text: &str) -> Result<QueueName, Failure> {
        let name = text
            .trim_end_matches('/')
            .rsplit(['/', ':'])
            .next()
            .and_then(|name| QueueName::parse(name).ok());
        if self.call.may_see_queue(name.as_ref()) {
            name.ok_or_else(|| no_queue(None))
        } else {
            Err(no_queue(name.as_ref()))
        }
    }

    /// The queue in the field `QueueUrl`. A stale read is repeated if it finds none.
    pub(super) async fn queue(
        &self,
        request: &RawJsonFields,
        consistency: Consistency,
    ) -> Result<QueueView, Failure> {
        let name = self.name_in(&request.required("QueueUrl")?)?;
        if consistency == Consistency::Stale
            && let Ok(Some(queue)) = self.read(consistency, |state| state.queue(&name)).await
        {
            return Ok(queue);
        }
        self.read(Consistency::Linearizable, |state| state.queue(&name))
            .await?
            .ok_or_else(|| no_queue(Some(&name)))
    }

    pub(super) async fn read<T: Send>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&State) -> T + Send,
    ) -> Result<T, Failure> {
        Ok(self.call.server.handle.read(consistency, self.hold(), look).await?.value)
    }

    /// Reads a state that has this revision or a later one.
    pub(super) async fn read_since<T: Send>(
        &self,
        rev: Rev,
        look: impl FnOnce(&State) -> T + Send,
    ) -> Result<T, Failure> {
        let is_here = self.call.server.handle.rev() >= rev;
        self.read(if is_here { Consistency::Stale } else { Consistency::Linearizable }, look).await
    }

    pub(super) fn hold(&self) -> Duration {
        self.call.hold
    }

    /// Proposes the commands of the entries that have passed their checks, and returns each one's outcome at its
    /// position.
    pub(super) async fn submit_each<T>(
        &self,
        entries: Vec<Result<(Command, T), Failure>>,
    ) -> Result<Vec<Result<(Outcome, T), Failure>>, Failure> {
        let mut commands = Vec::with_capacity(entries.len());
        let rest = entries.into_iter().map(|entry| {
            entry.map(|(command, rest)| {
                commands.push(command);
                rest
            })
        });
        let rest: Vec<_> = rest.collect();
        let mut outcomes = self.call.submit(commands).await?.into_iter();
        let mut with_outcome = |rest| (outcomes.next().expect("one outcome a command"), rest);
        Ok(rest.into_iter().map(|rest| rest.map(&mut with_outcome)).collect())
    }
}

/// A hash of texts that no other list of texts has.
pub(super) fn hash(parts: &[&str]) -> u128 {
    let hash = parts.iter().fold(Sha256::new(), |hash, part| {
        hash.chain_update((part.len() as u64).to_be_bytes()).chain_update(part)
    });
    u128::from_be_bytes(*hash.finalize().first_chunk().expect("16 bytes are fewer than 32"))
}

/// The request id for a hash.
pub(super) fn request_id(parts: &[&str]) -> RequestId {
    RequestId::parse(&format!("sqs:{:032x}", hash(parts))).expect("it is a name")
}

/// A hash in the form of a random UUID, because some frameworks parse the ids of messages.
pub(super) fn uuid(parts: &[&str]) -> String {
    let digits = format!("{:032x}", hash(parts));
    format!(
        "{}-{}-4{}-a{}-{}",
        &digits[..8],
        &digits[8..12],
        &digits[13..16],
        &digits[17..20],
        &digits[20..]
    )
}
