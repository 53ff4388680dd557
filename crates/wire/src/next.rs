//! `next` in the requests that end jobs: the worker's claim of its next jobs.

use serde::Serialize;

use super::{
    ApiError, ClaimKind, ClaimRequest, CompleteBatchRequest, CompleteRequest, FailRequest,
    fields::Fields,
    settle::{batch_report, report},
};

/// A request that ends jobs, and perhaps the worker's claim of its next jobs.
#[derive(Debug, Clone, Serialize)]
pub struct AndClaim<Request> {
    /// The request that ends jobs.
    #[serde(flatten)]
    pub request: Request,
    /// Also claims the worker's next job, with the fields of `POST /work/claim` except `wait_ms`. In `complete_batch`,
    /// with the fields of `POST /work/claim_batch`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<Box<ClaimRequest>>,
}

impl<Request> AndClaim<Request> {
    fn read(
        body: &[u8],
        request: impl Fn(Fields<'_>) -> Result<Request, ApiError>,
    ) -> Result<Self, ApiError> {
        report(body, |mut fields| {
            let next = next(&mut fields, ClaimKind::One)?;
            Ok(Self { request: request(fields)?, next })
        })
    }
}

impl AndClaim<CompleteRequest> {
    /// Reads the body of `complete`.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        Self::read(body, CompleteRequest::from_fields)
    }
}

impl AndClaim<FailRequest> {
    /// Reads the body of `fail`.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        Self::read(body, FailRequest::from_fields)
    }
}

impl AndClaim<CompleteBatchRequest<Result<CompleteRequest, ApiError>>> {
    /// Reads the body of `complete_batch`. The error for an invalid item takes the item's place.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        batch_report(body, |mut batch| {
            let next = next(&mut batch.fields, ClaimKind::Batch)?;
            Ok(Self { request: CompleteBatchRequest::from_batch(batch)?, next })
        })
    }
}

fn next(fields: &mut Fields<'_>, kind: ClaimKind) -> Result<Option<Box<ClaimRequest>>, ApiError> {
    let Some(raw) = fields.raw("next").filter(|raw| raw.get() != "null") else { return Ok(None) };
    if !raw.get().starts_with('{') {
        let reason = "must be an object with the fields of a claim, such as `node_id`";
        return Err(ApiError::invalid("next", reason));
    }
    let inside = |error: ApiError| error.inside("next");
    let next =
        ClaimRequest::from_fields(kind, Fields::from_raw(raw).map_err(inside)?).map_err(inside)?;
    if next.wait_ms.is_some_and(|wait_ms| wait_ms > 0) {
        let reason =
            "must be 0, because the answer never waits. Claim with `wait_ms` when `next` is null";
        return Err(ApiError::invalid("next.wait_ms", reason));
    }
    Ok(Some(Box::new(next)))
}

/// A response with the worker's next jobs.
#[derive(Debug, Clone, Serialize)]
pub struct AndNext<Answer, Jobs> {
    /// The response to the same request without `next`.
    #[serde(flatten)]
    pub answer: Answer,
    /// Only if the request has `next`: the worker's next job, or `null` if there is none. In `complete_batch`, a list.
    pub next: Jobs,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_is_beside_the_items_of_a_batch() {
        let body = br#"{"items":[{"work_id":"a","token":1,"next":{"node_id":"w"}}]}"#;
        let batch = AndClaim::<CompleteBatchRequest<_>>::parse(body).unwrap();
        let refusal = batch.request.items[0].as_ref().unwrap_err();
        assert_eq!(refusal.error, "items[0]: `next` is not a field of this call.");
    }
}
