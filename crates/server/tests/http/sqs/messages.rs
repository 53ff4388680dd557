//! Sending, receiving and deleting messages.

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;

use super::{SqsServer, body, code, handle, redrive, succeeded, visible_in, with};
use crate::support::{eventually, read_reply};

const FIFO: &str = "q.fifo";

fn of_group(group: &str, once: &str) -> Value {
    json!({"MessageGroupId": group, "MessageDeduplicationId": once})
}

fn is_uuid(id: &Value) -> bool {
    id.as_str().unwrap().split('-').map(str::len).eq([8, 4, 4, 4, 12])
}

/// Starts a long poll, and waits until the server holds it.
async fn poll(sqs: &SqsServer, queue: &str) -> tokio::net::TcpStream {
    let body = body(queue, json!({"WaitTimeSeconds": 20, "MaxNumberOfMessages": 10}));
    let request = format!(
        "POST / HTTP/1.1\r\nHost: localhost\r\nX-Amz-Target: AmazonSQS.ReceiveMessage\r\n\
         Amz-Sdk-Invocation-Id: poll\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = sqs.site.connect().await;
    stream.write_all(request.as_bytes()).await.unwrap();
    until_waiting(sqs, 1).await;
    stream
}

async fn until_waiting(sqs: &SqsServer, polls: u32) {
    let line = format!("\nqueue_claims_parked {polls}\n");
    let has_line = async || {
        let metrics = String::from_utf8(sqs.site.get("/metrics").await.body).unwrap();
        metrics.contains(&line).then_some(())
    };
    eventually(&line, has_line).await;
}

// spring-cloud-aws#814
#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_a_job_and_a_job_is_a_message_with_a_uuid() {
    let sqs = SqsServer::with("q", json!({})).await;
    let color =
        json!({"MessageAttributes": {"color": {"DataType": "String", "StringValue": "red"}}});
    let sent = sqs.send("q", "plain \"text\" é", color).await;
    assert!(is_uuid(&sent["MessageId"]), "{sent}");
    let claim = json!({"node_id": "w", "queues": ["q"]});
    let work = sqs.site.call("/work/claim", claim).await["work"].take();
    assert_eq!(work["work_id"], sent["MessageId"]);
    assert_eq!(
        (&work["payload"], &work["tags"]),
        (&json!("plain \"text\" é"), &json!({"color": "red"}))
    );

    let tags = json!({"size": "3", "not a name": "x"});
    sqs.site
        .add(json!({"queue": "q", "work_id": "native", "payload": {"a": 1}, "tags": tags}))
        .await;
    let message = sqs.next("q").await;
    assert!(is_uuid(&message["MessageId"]), "{message}");
    assert_eq!(message["Body"], r#"{"a":1}"#);
    assert_eq!(
        message["MessageAttributes"],
        json!({"size": {"DataType": "String", "StringValue": "3"}})
    );
    sqs.ok("DeleteMessage", "q", handle(&message)).await;
    assert_eq!(sqs.site.state_of("native").await, "completed");
}

// elasticmq#906, localstack#52
#[tokio::test(flavor = "multi_thread")]
async fn answers_have_no_empty_parts_and_times_are_whole_numbers() {
    let sqs = SqsServer::with("q", json!({})).await;
    assert_eq!(sqs.ok("ReceiveMessage", "q", json!({})).await, json!({}));
    let sent = sqs.send("q", "a", json!({"MessageAttributes": {}})).await;
    assert_eq!(
        sent.as_object().unwrap().keys().collect::<Vec<_>>(),
        ["MD5OfMessageBody", "MessageId"]
    );
    let message = sqs.next("q").await;
    assert_eq!(message["MD5OfBody"], "0cc175b9c0f1b6a831c399e269772661");
    assert!(
        message.get("MessageAttributes").is_none()
            && message.get("MD5OfMessageAttributes").is_none()
    );
    let digits = |time: &Value| time.as_str().unwrap().parse::<u64>().unwrap().ilog10() + 1;
    for time in ["SentTimestamp", "ApproximateFirstReceiveTimestamp"] {
        assert_eq!(digits(&message["Attributes"][time]), 13, "{time}");
    }
    for time in ["CreatedTimestamp", "LastModifiedTimestamp"] {
        assert_eq!(digits(&sqs.attributes("q").await[time]), 10, "{time}");
    }
}

// elasticmq#947, smoothmq#35, floci#495, goaws#339. The MD5s were computed apart from the server, by AWS's recipe.
#[tokio::test(flavor = "multi_thread")]
async fn attributes_come_back_unchanged_and_their_md5_covers_those_that_are_returned() {
    let sqs = SqsServer::with("q", json!({})).await;
    let attributes = json!({
        "a.bytes": {"DataType": "Binary.png", "BinaryValue": "AAH/"},
        "n": {"DataType": "Number.float", "StringValue": "1.50"},
        "unique": {"DataType": "String", "StringValue": "é"},
    });
    let entry = json!({"Id": "1", "MessageBody": "a", "MessageAttributes": attributes});
    let sent = sqs.ok("SendMessageBatch", "q", json!({"Entries": [entry]})).await;
    assert_eq!(sent.get("Failed"), None);
    assert_eq!(sent["Successful"][0]["MD5OfMessageAttributes"], "016ebe813b3b3b582434e50b77862c6b");
    let all = sqs.receive("q", json!({"VisibilityTimeout": 0})).await.remove(0);
    assert_eq!(
        (&all["MessageAttributes"], &all["MD5OfMessageAttributes"]),
        (&attributes, &json!("016ebe813b3b3b582434e50b77862c6b"))
    );
    let some = sqs.receive("q", json!({"MessageAttributeNames": ["a.*"]})).await.remove(0);
    assert_eq!(some["MessageAttributes"], json!({"a.bytes": attributes["a.bytes"]}));
    assert_eq!(some["MD5OfMessageAttributes"], "69ab0d59cd98b1dcd11b391c1602f1b5");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_longest_message_passes_and_bad_ones_get_the_codes_of_aws() {
    let sqs = SqsServer::with("q", json!({})).await;
    // Each of these takes six bytes in the request of an SDK that escapes it.
    let longest = "<".repeat(1 << 20);
    let escaped = body("q", json!({"MessageBody": longest})).replace('<', "\\u003c");
    let target = [("X-Amz-Target", "AmazonSQS.SendMessage")];
    succeeded(&sqs.site.send("POST", "/", &target, escaped.as_bytes()).await);
    assert!(sqs.next("q").await["Body"] == *longest);

    let attribute = |name: &str, value: &str| json!({"MessageAttributes": {name: {"DataType": "String", "StringValue": value}}});
    for (more, expected) in [
        (json!({"MessageBody": format!("{longest}<")}), "InvalidParameterValue"),
        (json!({"MessageBody": ""}), "MissingParameter"),
        (json!({"MessageBody": "\u{0}"}), "InvalidMessageContents"),
        (json!({"DelaySeconds": 901}), "InvalidParameterValue"),
        (json!({"MessageAttributes": 7}), "InvalidParameterValue"),
        (attribute("AWS.MessageGroupId", "a"), "InvalidParameterValue"),
        (attribute("long", &longest[..65 << 10]), "InvalidParameterValue"),
    ] {
        assert_eq!(
            sqs.refused("SendMessage", "q", with(json!({"MessageBody": "a"}), more)).await,
            expected
        );
    }
    let entry = |id: &str| json!({"Id": id, "MessageBody": "a"});
    let half = |id: &str| json!({"Id": id, "MessageBody": longest[..600 << 10]});
    for (entries, expected) in [
        (json!([]), "EmptyBatchRequest"),
        (json!(vec![entry("a"); 11]), "TooManyEntriesInBatchRequest"),
        (json!([entry("a"), entry("a")]), "BatchEntryIdsNotDistinct"),
        (json!([entry("a b")]), "InvalidBatchEntryId"),
        (json!([half("a"), half("b")]), "BatchRequestTooLong"),
    ] {
        assert_eq!(
            sqs.refused("SendMessageBatch", "q", json!({"Entries": entries})).await,
            expected
        );
    }
    assert_eq!(
        sqs.refused("SendMessage", "none", json!({"MessageBody": "a"})).await,
        "NonExistentQueue"
    );
    assert!(sqs.bodies("q").await.is_empty());

    let entries = json!({"Entries": [{"Id": "bad", "MessageBody": "\u{0}"}, entry("good")]});
    let response = sqs.ok("SendMessageBatch", "q", entries).await;
    assert_eq!(
        (&response["Failed"][0]["Id"], &response["Successful"][0]["Id"]),
        (&json!("bad"), &json!("good"))
    );
    assert_eq!(sqs.bodies("q").await, ["a"]);
}

// spring-cloud-aws#579
#[tokio::test(flavor = "multi_thread")]
async fn a_retry_of_an_sdk_adds_nothing_and_loses_nothing() {
    let sqs = SqsServer::with("q", json!({})).await;
    let call = async |action, fields: &Value, id| {
        succeeded(
            &sqs.call_with(action, "q", fields.clone(), &[("amz-sdk-invocation-id", id)]).await,
        )
    };
    let message = json!({"MessageBody": "a"});
    let sent = call("SendMessage", &message, "1").await;
    assert_eq!(call("SendMessage", &message, "1").await, sent);
    assert_ne!(call("SendMessage", &message, "2").await, sent);

    let receive = json!({"ReceiveRequestAttemptId": "ignored"});
    let received = call("ReceiveMessage", &receive, "3").await;
    assert_eq!(call("ReceiveMessage", &receive, "3").await, received);
    assert_ne!(
        call("ReceiveMessage", &receive, "4").await["Messages"][0]["MessageId"],
        sent["MessageId"]
    );
    assert_eq!(sqs.attributes("q").await["ApproximateNumberOfMessagesNotVisible"], "2");

    call("PurgeQueue", &json!({}), "5").await;
    sqs.send("q", "after the purge", json!({})).await;
    call("PurgeQueue", &json!({}), "5").await;
    assert_eq!(sqs.bodies("q").await, ["after the purge"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_visibility_timeout_moves_both_ways_and_a_late_delete_counts() {
    let sqs = SqsServer::with("q", json!({"VisibilityTimeout": "600"})).await;
    let id = sqs.send("q", "a", json!({})).await["MessageId"].take();
    let first = sqs.next("q").await;
    sqs.ok("ChangeMessageVisibility", "q", visible_in(7200, &first)).await;
    sqs.skip(3600).await;
    assert!(sqs.bodies("q").await.is_empty());
    sqs.ok("ChangeMessageVisibility", "q", visible_in(60, &first)).await;
    sqs.skip(61).await;
    let second = sqs.next("q").await;
    assert_eq!(second["Attributes"]["ApproximateReceiveCount"], "2");

    // An old handle doesn't touch the lease of another holder.
    sqs.ok("ChangeMessageVisibility", "q", visible_in(0, &first)).await;
    assert!(sqs.bodies("q").await.is_empty());
    sqs.create("other", json!({})).await;
    assert_eq!(
        sqs.refused("DeleteMessage", "other", handle(&second)).await,
        "ReceiptHandleIsInvalid"
    );
    assert_eq!(
        sqs.refused("DeleteMessage", "q", json!({"ReceiptHandle": "?"})).await,
        "ReceiptHandleIsInvalid"
    );

    sqs.ok("DeleteMessage", "q", handle(&first)).await;
    assert_eq!(sqs.site.state_of(id.as_str().unwrap()).await, "cancelled");
    sqs.ok("DeleteMessage", "q", handle(&second)).await;
    let change = sqs.refused("ChangeMessageVisibility", "q", visible_in(5, &second)).await;
    assert_eq!(change, "InvalidParameterValue");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_received_until_its_retention_ends_which_can_be_raised() {
    let sqs =
        SqsServer::with("q", json!({"MessageRetentionPeriod": "600", "DelaySeconds": "300"})).await;
    let id = sqs.send("q", "a", json!({})).await["MessageId"].take();
    assert_eq!(sqs.attributes("q").await["ApproximateNumberOfMessagesDelayed"], "1");
    sqs.skip(301).await;
    for _ in 0..5 {
        assert_eq!(sqs.receive("q", json!({"VisibilityTimeout": 0})).await.len(), 1);
    }
    sqs.ok("SetQueueAttributes", "q", json!({"Attributes": {"MessageRetentionPeriod": "3600"}}))
        .await;
    sqs.skip(3000).await;
    assert_eq!(sqs.attributes("q").await["ApproximateNumberOfMessages"], "1");
    sqs.skip(900).await;
    assert_eq!(sqs.site.ended(id.as_str().unwrap()).await["state"], "expired");
}

// localstack#5824
#[tokio::test(flavor = "multi_thread")]
async fn a_long_poll_answers_with_the_first_message() {
    let sqs = SqsServer::with("q", json!({})).await;
    let mut waiting = poll(&sqs, "q").await;
    sqs.send("q", "first", json!({})).await;
    until_waiting(&sqs, 0).await;
    sqs.send("q", "second", json!({})).await;
    let response = succeeded(&read_reply(&mut waiting).await.unwrap());
    assert_eq!(response["Messages"].as_array().unwrap().len(), 1, "{response}");
    assert_eq!(sqs.bodies("q").await, ["second"]);
}

// aws-sdk-js#2350
#[tokio::test(flavor = "multi_thread")]
async fn a_closed_poll_takes_no_message() {
    let sqs = SqsServer::with("q", json!({})).await;
    drop(poll(&sqs, "q").await);
    until_waiting(&sqs, 0).await;
    sqs.send("q", "a", json!({})).await;
    assert_eq!(sqs.next("q").await["Attributes"]["ApproximateReceiveCount"], "1");
}

// localstack#8234, elasticmq#582, floci#900
#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_moves_without_another_receive_and_comes_back_with_all_attempts() {
    let sqs = SqsServer::with("dead", json!({})).await;
    sqs.create("q", json!({"RedrivePolicy": redrive("dead", 2), "VisibilityTimeout": "600"})).await;
    let id = sqs.send("q", "a", json!({})).await["MessageId"].take();
    let use_up = async || {
        for count in ["1", "2"] {
            assert_eq!(sqs.next("q").await["Attributes"]["ApproximateReceiveCount"], count);
            sqs.skip(601).await;
        }
        sqs.site.job_when(id.as_str().unwrap(), "queue", json!("dead")).await;
    };
    use_up().await;
    sqs.site.call("/work/change", json!({"work_id": id, "queue": "q"})).await;
    use_up().await;
    let dead = sqs.next("dead").await;
    assert_eq!((&dead["MessageId"], &dead["Body"]), (&id, &json!("a")));
    assert_eq!(
        dead["Attributes"]["DeadLetterQueueSourceArn"],
        "arn:aws:sqs:us-east-1:123456789012:q"
    );
    let sources = sqs.ok("ListDeadLetterSourceQueues", "dead", json!({})).await;
    assert_eq!(sources["queueUrls"], json!(["http://localhost/123456789012/q"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_keeps_its_order_in_its_own_queue_and_a_dead_letter_frees_it() {
    let sqs = SqsServer::with("dead.fifo", json!({})).await;
    sqs.create(FIFO, json!({"RedrivePolicy": redrive("dead.fifo", 1), "VisibilityTimeout": "600"}))
        .await;
    sqs.create("other.fifo", json!({})).await;
    let mut numbers = Vec::new();
    for (text, group) in [("a1", "a&!"), ("a2", "a&!"), ("a3", "a&!"), ("b1", "b")] {
        let sent = sqs.send(FIFO, text, of_group(group, text)).await;
        numbers.push(sent["SequenceNumber"].as_str().unwrap().to_owned());
    }
    assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
    sqs.send("other.fifo", "x", of_group("a&!", "a1")).await;
    assert_eq!(sqs.bodies("other.fifo").await, ["x"]);

    let heads = sqs.receive(FIFO, json!({})).await;
    assert_eq!(heads.iter().map(|head| &head["Body"]).collect::<Vec<_>>(), ["a1", "b1"]);
    assert_eq!(heads[0]["Attributes"]["MessageGroupId"], "a&!");
    assert!(sqs.bodies(FIFO).await.is_empty());
    sqs.ok("DeleteMessage", FIFO, handle(&heads[0])).await;
    let second = sqs.next(FIFO).await;
    sqs.ok("ChangeMessageVisibility", FIFO, visible_in(0, &second)).await;
    assert_eq!(sqs.bodies(FIFO).await, ["a3"]);
    assert_eq!(sqs.bodies("dead.fifo").await, ["a2"]);
    let lacking = sqs.call_with("SendMessage", FIFO, json!({"MessageBody": "a"}), &[]).await;
    assert_eq!(code(&lacking, 400), "MissingParameter");
}

// elasticmq#354, elasticmq#437
#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_is_dropped_for_five_minutes_or_until_a_purge() {
    let sqs = SqsServer::with(FIFO, json!({})).await;
    let first = sqs.send(FIFO, "first", of_group("g", "once")).await;
    sqs.ok("DeleteMessage", FIFO, handle(&sqs.next(FIFO).await)).await;
    let duplicate = sqs.send(FIFO, "a", of_group("h", "once")).await;
    assert_eq!(
        duplicate,
        with(first, json!({"MD5OfMessageBody": "0cc175b9c0f1b6a831c399e269772661"}))
    );
    assert!(sqs.bodies(FIFO).await.is_empty());

    sqs.skip(301).await;
    sqs.send(FIFO, "later", of_group("g", "once")).await;
    assert_eq!(sqs.bodies(FIFO).await, ["later"]);
    sqs.ok("PurgeQueue", FIFO, json!({})).await;
    sqs.send(FIFO, "after the purge", of_group("g", "once")).await;
    assert_eq!(sqs.next(FIFO).await["Body"], "after the purge");
}

// floci#901
#[tokio::test(flavor = "multi_thread")]
async fn each_group_can_have_its_own_duplicates() {
    let attributes =
        json!({"DeduplicationScope": "messageGroup", "ContentBasedDeduplication": "true"});
    let sqs = SqsServer::with(FIFO, attributes).await;
    for group in ["a", "b", "a"] {
        sqs.send(FIFO, "same", json!({"MessageGroupId": group})).await;
    }
    assert_eq!(sqs.bodies(FIFO).await, ["same", "same"]);
    assert_eq!(sqs.site.get("/work/count?queue=q.fifo").await.json()["count"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_receive_begins_the_visibility_timeout_again() {
    let sqs = SqsServer::with(FIFO, json!({"VisibilityTimeout": "600"})).await;
    sqs.send(FIFO, "a", of_group("g", "1")).await;
    let again = json!({"ReceiveRequestAttemptId": "same"});
    let first = sqs.receive(FIFO, again.clone()).await;
    sqs.skip(200).await;
    assert_eq!(sqs.receive(FIFO, again).await, first);
    sqs.skip(500).await;
    sqs.ok("DeleteMessage", FIFO, handle(&first[0])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_delete_fails_no_job_that_waits_for_its_message() {
    let sqs = SqsServer::with("q", json!({})).await;
    sqs.site.add(json!({"queue": "q", "work_id": "first"})).await;
    sqs.site.add(json!({"work_id": "second", "depends_on": ["first"]})).await;
    let late = sqs.receive("q", json!({"VisibilityTimeout": 0})).await.remove(0);
    sqs.ok("DeleteMessage", "q", handle(&late)).await;
    sqs.ok("DeleteMessage", "q", handle(&sqs.next("q").await)).await;
    assert_eq!(sqs.site.state_of("first").await, "completed");
    assert_eq!(sqs.site.claim().await["work_id"], "second");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receive_asks_for_at_most_eight_kibibytes_of_names() {
    let sqs = SqsServer::with("q", json!({})).await;
    let names = |count| json!({"MessageAttributeNames": vec!["n".repeat(256); count]});
    sqs.ok("ReceiveMessage", "q", names(32)).await;
    assert_eq!(sqs.refused("ReceiveMessage", "q", names(33)).await, "InvalidParameterValue");
}
