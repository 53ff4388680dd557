//! Details of SQS on which its libraries rely.

use serde_json::{Value, json};

use super::{SqsServer, handle, redrive, succeeded, visible_in};

impl SqsServer {
    async fn refuses_with(&self, action: &str, queue: &str, fields: Value, words: &str) {
        let error = self.call_with(action, queue, fields, &[]).await.json();
        assert!(error["message"].as_str().unwrap_or_default().contains(words), "{words}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_handle_is_refused_in_the_words_of_aws() {
    let server = SqsServer::with("q.fifo", json!({})).await;
    server.send("q.fifo", "a", json!({"MessageGroupId": "g", "MessageDeduplicationId": "d"})).await;
    let message = server.next("q.fifo").await;
    server.skip(31).await;
    server
        .refuses_with("DeleteMessage", "q.fifo", handle(&message), "The receipt handle has expired")
        .await;
    server.ok("PurgeQueue", "q.fifo", json!({})).await;
    server
        .refuses_with(
            "ChangeMessageVisibility",
            "q.fifo",
            visible_in(9, &message),
            "Message does not exist or is not available",
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_policy_is_explained_or_reads_back_as_it_was_set() {
    let server = SqsServer::with("dead", json!({})).await;
    let policy = r#"{"maxReceiveCount": 4, "deadLetterTargetArn": "arn:aws:sqs:eu-west-1:1:dead"}"#;
    for policy in [policy, &redrive("dead", 4)] {
        server.create("q", json!({"RedrivePolicy": policy})).await;
    }
    for (policy, words) in [
        ("no JSON", "not a valid JSON map"),
        (r#"{"maxReceiveCount": 3}"#, "attribute: deadLetterTargetArn"),
        (r#"{"deadLetterTargetArn": "dead"}"#, "attribute: maxReceiveCount"),
        (&redrive("dead", 0), "from 1 to 1000"),
        (&redrive("absent", 3), "does not exist"),
        (&redrive("q", 3), "its own"),
        (&redrive("dead.fifo", 3), "same type"),
    ] {
        server
            .refuses_with(
                "SetQueueAttributes",
                "q",
                json!({"Attributes": {"RedrivePolicy": policy}}),
                words,
            )
            .await;
    }
    assert_eq!(server.attributes("q").await["RedrivePolicy"], policy);
    server.site.put("/queues/q", r#"{"dead_letters_after": 2}"#).await;
    assert_eq!(server.attributes("q").await["RedrivePolicy"], redrive("dead", 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_entry_of_a_batch_has_its_own_trace_header_and_refusal() {
    let server = SqsServer::with("q", json!({})).await;
    let own = json!({"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=own"}});
    let entries = json!({"Entries": [
        {"Id": "a", "MessageBody": "a"},
        {"Id": "b", "MessageBody": "b", "MessageSystemAttributes": own},
        {"Id": "c", "MessageBody": "c", "MessageDeduplicationId": "d"},
    ]});
    let sent = succeeded(
        &server
            .call_with("SendMessageBatch", "q", entries, &[("X-Amzn-Trace-Id", "Root=call")])
            .await,
    );
    assert_eq!(
        [&sent["Failed"][0]["Id"], &sent["Failed"][0]["Code"]],
        ["c", "InvalidParameterValue"]
    );
    assert!(sent["Successful"][0]["MD5OfMessageSystemAttributes"].is_null());
    let messages = server.receive("q", json!({})).await;
    let traces: Vec<_> =
        messages.iter().map(|message| &message["Attributes"]["AWSTraceHeader"]).collect();
    assert_eq!(traces, ["Root=call", "Root=own"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_form_of_the_xml_protocol_gets_an_xml_error() {
    let server = SqsServer::start().await;
    let signed = [("Authorization", "AWS4-HMAC-SHA256 Credential=a/1/r/localhost/aws4_request")];
    for (method, path, headers, body, is_xml) in [
        ("GET", "/?Action=ListQueues", &[][..], "", true),
        ("GET", "/1/q?SignatureVersion=2&Action=ReceiveMessage", &[], "", true),
        ("POST", "/1/q", &[], "SignatureVersion=2&Action=SendMessage", true),
        ("POST", "/prefix", &signed, "Action=ListQueues", true),
        ("POST", "/work/add", &signed, "{}", false),
        ("POST", "/", &[], "{}", false),
    ] {
        let reply = server.site.send(method, path, headers, body.as_bytes()).await;
        assert_eq!(reply.body.starts_with(b"<ErrorResponse>"), is_xml, "{method} {path}");
    }
}
