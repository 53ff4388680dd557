//! Gives unique jobs a payload. In a job without `payload`, a server takes `unique` for a part of the payload, and adds a
//! duplicate. Beside `payload`, a server either heeds the field or refuses it. The same holds for `cost`.

use std::borrow::Cow;

use serde_json::value::RawValue;

use crate::wire::{AddRequest, CompleteRequest};

fn lacks_payload(job: &AddRequest) -> bool {
    job.payload.is_none()
        && (job.unique.is_some() || job.on_duplicate.is_some() || job.cost.is_some())
}

/// Gives such a job without a payload the default, `{}`.
pub(super) fn ensure_payload(job: &mut AddRequest) {
    if lacks_payload(job) {
        job.payload = RawValue::from_string("{}".to_owned()).ok();
    }
}

/// Does the same for the jobs of `then`.
pub(super) fn with_payloads(request: &CompleteRequest) -> Cow<'_, CompleteRequest> {
    let mut request = Cow::Borrowed(request);
    if request.then.iter().any(lacks_payload) {
        request.to_mut().then.iter_mut().for_each(ensure_payload);
    }
    request
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        Coalescing,
        scripted::{Server, client_of, refuse},
        wire::queue::{JobId, ScheduleName, Token, WorkerId},
        wire::{AddBatchRequest, ClaimRequest, Code, SetScheduleRequest},
    };

    #[tokio::test]
    async fn every_call_sends_unique_beside_a_payload() {
        let server = Server::start(vec![refuse(Code::InvalidArgument)]).await;
        let client = client_of(&[&server.address], 30_000);
        let shared = Coalescing::new(client.clone());
        let job = || AddRequest { unique: Some("k".to_owned()), ..AddRequest::default() };
        let work_id = JobId::parse("a").unwrap();
        let done = CompleteRequest { then: vec![job()], ..CompleteRequest::new(work_id, Token(7)) };
        let claim = || ClaimRequest::new(WorkerId::parse("w").unwrap());
        let batch = AddBatchRequest { items: vec![job()], atomic: true, request_id: None };
        let hourly = SetScheduleRequest::parse(br#"{"every_ms": "1h"}"#).unwrap();
        let (name, hourly) =
            (ScheduleName::parse("s").unwrap(), SetScheduleRequest { job: job(), ..hourly });
        client.add(job()).await.unwrap_err();
        client.add_batch(batch).await.unwrap_err();
        shared.add(job()).await.unwrap_err();
        client.complete(&done).await.unwrap_err();
        client.complete_and_claim(&done, claim()).await.unwrap_err();
        shared.complete(done.clone()).await.unwrap_err();
        shared.complete_and_claim(done, claim()).await.unwrap_err();
        client.set_schedule(&name, hourly).await.unwrap_err();
        let (then, batched) = ("/then/0", "/items/0/then/0");
        let locations = ["", "/items/0", "/items/0", then, then, batched, batched, "/job"];
        let calls = server.calls();
        assert_eq!(calls.len(), locations.len());
        for ((path, body), location) in calls.iter().zip(locations) {
            let job = body.pointer(location).unwrap();
            assert_eq!((&job["unique"], &job["payload"]), (&json!("k"), &json!({})), "{path}");
        }
    }
}
