//! The SQS sqs, call by call. The clients' suites drive it with the real SDKs.
//!
//! A comment such as `elasticmq#354` names a public report about another server. Its test holds the right answer.

mod backpressure;
mod keys;
mod messages;
mod pairs;
mod queues;
mod sdks;

use std::sync::Arc;

use serde_json::{Value, json};

use crate::support::{Reply, Setup, SkippingClock, TestNode};

/// An open server whose time a test can skip.
struct SqsServer {
    site: TestNode,
    clock: Arc<SkippingClock>,
}

impl SqsServer {
    async fn start() -> Self {
        let clock = SkippingClock::start();
        let site = Setup { clock: clock.clone(), ..Setup::default() }.start().await;
        site.until_ready().await;
        site.until_upgraded().await;
        Self { site, clock }
    }

    /// A server with one queue.
    async fn with(queue: &str, attributes: Value) -> Self {
        let sqs = Self::start().await;
        sqs.create(queue, attributes).await;
        sqs
    }

    async fn create(&self, queue: &str, attributes: Value) {
        self.ok("CreateQueue", "", json!({"QueueName": queue, "Attributes": attributes})).await;
    }

    async fn call_with(
        &self,
        action: &str,
        queue: &str,
        fields: Value,
        headers: &[(&str, &str)],
    ) -> Reply {
        let target = format!("AmazonSQS.{action}");
        let headers = [&[("X-Amz-Target", &*target)], headers].concat();
        self.site.send("POST", "/", &headers, body(queue, fields).as_bytes()).await
    }

    async fn ok(&self, action: &str, queue: &str, fields: Value) -> Value {
        succeeded(&self.call_with(action, queue, fields, &[]).await)
    }

    /// Makes a call that must fail. Returns AWS's code.
    async fn refused(&self, action: &str, queue: &str, fields: Value) -> String {
        code(&self.call_with(action, queue, fields, &[]).await, 400)
    }

    async fn send(&self, queue: &str, text: &str, more: Value) -> Value {
        self.ok("SendMessage", queue, with(json!({"MessageBody": text}), more)).await
    }

    /// Receives up to ten messages, with all attributes.
    async fn receive(&self, queue: &str, more: Value) -> Vec<Value> {
        let all = json!({"MaxNumberOfMessages": 10, "AttributeNames": ["All"], "MessageAttributeNames": ["All"]});
        let mut response = self.ok("ReceiveMessage", queue, with(all, more)).await;
        serde_json::from_value(response["Messages"].take()).unwrap_or_default()
    }

    async fn bodies(&self, queue: &str) -> Vec<String> {
        let messages = self.receive(queue, json!({})).await;
        messages.iter().map(|message| message["Body"].as_str().unwrap().to_owned()).collect()
    }

    /// Waits for exactly one message.
    async fn next(&self, queue: &str) -> Value {
        let mut messages = self.receive(queue, json!({"WaitTimeSeconds": 20})).await;
        assert_eq!(messages.len(), 1, "{messages:?}");
        messages.remove(0)
    }

    async fn attributes(&self, queue: &str) -> Value {
        let all = json!({"AttributeNames": ["All"]});
        self.ok("GetQueueAttributes", queue, all).await["Attributes"].take()
    }

    /// Skips time, and makes the state notice it.
    async fn skip(&self, seconds: u64) {
        self.clock.skip(seconds * 1000);
        self.site.post("/work/cancel", r#"{"work_id":"nobody"}"#).await;
    }
}

/// The body of a call. The host and the account of its URL are not the server's, and must not matter.
fn body(queue: &str, mut fields: Value) -> String {
    if !queue.is_empty() {
        fields["QueueUrl"] = format!("https://sqs.invalid/000000000000/{queue}").into();
    }
    fields.to_string()
}

fn with(mut fields: Value, more: Value) -> Value {
    let Value::Object(more) = more else { panic!("{more} is no object") };
    fields.as_object_mut().unwrap().extend(more);
    fields
}

fn handle(message: &Value) -> Value {
    json!({"ReceiptHandle": message["ReceiptHandle"]})
}

fn visible_in(seconds: u64, message: &Value) -> Value {
    with(handle(message), json!({"VisibilityTimeout": seconds}))
}

fn redrive(target: &str, receives: u32) -> String {
    let arn = format!("arn:aws:sqs:us-east-1:123456789012:{target}");
    json!({"deadLetterTargetArn": arn, "maxReceiveCount": receives}).to_string()
}

fn succeeded(reply: &Reply) -> Value {
    assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
    assert_eq!(reply.headers["content-type"], "application/x-amz-json-1.0");
    reply.json()
}

/// Checks that this is an error as SDKs read it. Returns its code, without the prefix that some have.
fn code(reply: &Reply, status: u16) -> String {
    let json = reply.json();
    assert_eq!(reply.status, status, "{json}");
    assert!(json["__type"].as_str().unwrap().starts_with("com.amazonaws.sqs#"), "{json}");
    assert!(json["message"].as_str().unwrap().len() > 10, "{json}");
    let (code, _) = reply.headers["x-amzn-query-error"].split_once(';').unwrap();
    code.trim_start_matches("AWS.SimpleQueueService.").to_owned()
}
