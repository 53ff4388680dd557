//! The responses that make an SDK slow down.

use serde_json::{Value, json};

use super::{SqsServer, code, handle, succeeded};
use crate::support::Reply;

impl SqsServer {
    async fn with_max_jobs(max_jobs: u32) -> Self {
        let sqs = Self::with("q", json!({})).await;
        let limit = json!({"max_jobs": max_jobs}).to_string();
        assert_eq!(sqs.site.put("/queues/q", &limit).await.status, 200);
        sqs
    }

    /// Makes one of an SDK's three attempts at a call.
    async fn attempt(&self, number: u32, action: &str, fields: Value) -> Reply {
        let count = format!("ttl=20270101T000000Z; attempt={number}; max=3");
        let headers = [("amz-sdk-invocation-id", "call"), ("amz-sdk-request", count.as_str())];
        self.call_with(action, "q", fields, &headers).await
    }
}

fn batch(bodies: &[&str]) -> Value {
    let entries: Vec<_> =
        bodies.iter().map(|body| json!({"Id": body, "MessageBody": body})).collect();
    json!({"Entries": entries})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_throttles_a_send_and_its_retry_for_longer() {
    let sqs = SqsServer::with_max_jobs(1).await;
    sqs.send("q", "a", json!({})).await;

    for (number, pause_ms) in [(1, "1000"), (2, "5000")] {
        let reply = sqs.attempt(number, "SendMessage", json!({"MessageBody": "b"})).await;
        assert_eq!(code(&reply, 503), "RequestThrottled");
        assert_eq!(reply.headers["x-amz-retry-after"], pause_ms);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_partly_fits_is_retried_without_duplicates() {
    let sqs = SqsServer::with_max_jobs(1).await;
    let first = sqs.attempt(1, "SendMessageBatch", batch(&["a", "b"])).await;
    assert_eq!(code(&first, 503), "RequestThrottled");

    let message = sqs.next("q").await;
    assert_eq!(message["Body"], "a");
    sqs.ok("DeleteMessage", "q", handle(&message)).await;

    let second = succeeded(&sqs.attempt(2, "SendMessageBatch", batch(&["a", "b"])).await);
    assert_eq!(second["Successful"][0]["MessageId"], message["MessageId"]);
    assert_eq!(second["Failed"], Value::Null);
    assert_eq!(sqs.bodies("q").await, ["b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_cannot_be_retried_names_the_entries_that_did_not_fit() {
    let sqs = SqsServer::with_max_jobs(1).await;
    let last = succeeded(&sqs.attempt(3, "SendMessageBatch", batch(&["a", "b"])).await);
    let without_sdk = SqsServer::with_max_jobs(1).await;
    let only = without_sdk.ok("SendMessageBatch", "q", batch(&["a", "b"])).await;

    for response in [last, only] {
        assert_eq!(response["Successful"][0]["Id"], "a");
        assert_eq!(response["Failed"][0]["Id"], "b");
        assert_eq!(response["Failed"][0]["Code"], "RequestThrottled");
    }

    let none_fits = without_sdk.call_with("SendMessageBatch", "q", batch(&["c"]), &[]).await;
    assert_eq!(code(&none_fits, 503), "RequestThrottled");
}
