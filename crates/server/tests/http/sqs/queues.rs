//! Queues, their attributes and their addresses, and what the SQS API refuses.

use quorate::http::Limits;
use raft::BootstrapMode;
use serde_json::json;

use super::{SqsServer, code, redrive, succeeded};
use crate::support::Setup;

// elasticmq#18, localstack#708, kumo#393
#[tokio::test(flavor = "multi_thread")]
async fn urls_have_the_host_that_the_client_called() {
    let sqs = SqsServer::with("q", json!({})).await;
    let url = async |headers| {
        let reply = sqs.call_with("GetQueueUrl", "", json!({"QueueName": "q"}), headers).await;
        succeeded(&reply)["QueueUrl"].take()
    };
    assert_eq!(url(&[("Host", "127.0.0.1:9324")]).await, "http://127.0.0.1:9324/123456789012/q");
    assert_eq!(url(&[("X-Forwarded-Proto", "https")]).await, "https://localhost/123456789012/q");
    let foreign = sqs.call_with("ListQueues", "", json!({}), &[("Host", "other.invalid")]).await;
    assert_eq!(code(&foreign, 403), "AccessDenied");
    let long = format!("localhost:{}1", "0".repeat(260));
    let long = sqs.call_with("ListQueues", "", json!({}), &[("Host", &long)]).await;
    assert_eq!(code(&long, 400), "InvalidParameterValue");
}

// localstack#5197, moto#7274
#[tokio::test(flavor = "multi_thread")]
async fn attributes_come_back_as_they_were_set_and_an_empty_text_removes_one() {
    let sqs = SqsServer::with("dead", json!({})).await;
    let set = json!({
        "VisibilityTimeout": "0", "MessageRetentionPeriod": "1209600", "DelaySeconds": "900", "MaximumMessageSize": "1024",
        "ReceiveMessageWaitTimeSeconds": "20", "RedrivePolicy": redrive("dead", 5),
        "KmsDataKeyReusePeriodSeconds": "300", "SqsManagedSseEnabled": "false",
    });
    sqs.create("q", set.clone()).await;
    sqs.create("q", set.clone()).await;
    let response = sqs.attributes("q").await;
    for (name, value) in set.as_object().unwrap() {
        assert_eq!(&response[name], value, "{name}");
    }
    let other = json!({"QueueName": "q", "Attributes": {"DelaySeconds": "1"}});
    assert_eq!(sqs.refused("CreateQueue", "", other).await, "QueueAlreadyExists");
    let native = sqs.site.get("/queues/q").await.json();
    assert_eq!(
        json!([
            native["private"],
            native["max_age_ms"],
            native["dead_letters_to"],
            native["dead_letters_after"]
        ]),
        json!([true, 1_209_600_000, "dead", 5])
    );

    sqs.ok("SetQueueAttributes", "q", json!({"Attributes": {"Policy": "", "RedrivePolicy": ""}}))
        .await;
    let response = sqs.attributes("q").await;
    assert!(
        response.get("Policy").is_none() && response.get("RedrivePolicy").is_none(),
        "{response}"
    );
    sqs.ok("SetQueueAttributes", "dead", json!({"Attributes": {"RedrivePolicy": redrive("q", 1)}}))
        .await;
    for (attributes, expected) in [
        (json!({"Visibility": "1"}), "InvalidAttributeName"),
        (json!({"VisibilityTimeout": "43201"}), "InvalidAttributeValue"),
        (json!({"RedrivePolicy": redrive("none", 1)}), "InvalidParameterValue"),
        (json!({"RedrivePolicy": redrive("dead", 1)}), "InvalidParameterValue"),
        (json!({"RedrivePolicy": "x".repeat(33 << 10)}), "InvalidParameterValue"),
        (json!({"Policy": "{}"}), "InvalidAttributeValue"),
        (json!({"RedriveAllowPolicy": "{}"}), "InvalidAttributeValue"),
        (json!({"KmsMasterKeyId": "alias/key"}), "InvalidAttributeValue"),
        (json!({"SqsManagedSseEnabled": "true"}), "InvalidAttributeValue"),
    ] {
        assert_eq!(
            sqs.refused("SetQueueAttributes", "q", json!({"Attributes": attributes})).await,
            expected
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_are_tagged_listed_and_deleted_for_good() {
    let sqs = SqsServer::start().await;
    for name in ["a1", "a2", "a3", "b"] {
        sqs.ok("CreateQueue", "", json!({"QueueName": name, "tags": {"team": name, "old": ""}}))
            .await;
    }
    for name in ["", "a.b", &"a".repeat(81)] {
        assert_eq!(
            sqs.refused("CreateQueue", "", json!({"QueueName": name})).await,
            "InvalidParameterValue"
        );
    }
    sqs.ok("TagQueue", "b", json!({"Tags": {"new": "é"}})).await;
    sqs.ok("UntagQueue", "b", json!({"TagKeys": ["old"]})).await;
    assert_eq!(
        sqs.ok("ListQueueTags", "b", json!({})).await,
        json!({"Tags": {"team": "b", "new": "é"}})
    );
    let first = sqs.ok("ListQueues", "", json!({"QueueNamePrefix": "a", "MaxResults": 2})).await;
    assert_eq!(first["QueueUrls"].as_array().unwrap().len(), 2);
    let rest = json!({"QueueNamePrefix": "a", "MaxResults": 2, "NextToken": first["NextToken"]});
    assert_eq!(
        sqs.ok("ListQueues", "", rest).await,
        json!({"QueueUrls": ["http://localhost/123456789012/a3"]})
    );

    sqs.send("b", "a", json!({})).await;
    sqs.ok("DeleteQueue", "b", json!({})).await;
    for action in ["SendMessage", "ReceiveMessage", "TagQueue", "PurgeQueue", "DeleteQueue"] {
        let fields = json!({"MessageBody": "a", "Tags": {"a": "b"}});
        assert_eq!(sqs.refused(action, "b", fields).await, "NonExistentQueue", "{action}");
    }
    sqs.create("b", json!({})).await;
    assert!(sqs.bodies("b").await.is_empty());
    assert_eq!(sqs.ok("ListQueueTags", "b", json!({})).await, json!({}));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_sqs_api_does_not_do_is_refused_with_the_way_out() {
    let sqs = SqsServer::with("q", json!({})).await;
    for (action, way_out) in [("AddPermission", "queue token create"), ("Nap", "Nap")] {
        let reply = sqs.call_with(action, "q", json!({}), &[]).await;
        assert_eq!(code(&reply, 400), "UnsupportedOperation");
        assert!(reply.json()["message"].as_str().unwrap().contains(way_out), "{action}");
    }
    let signed = "AWS4-HMAC-SHA256 Credential=a/20261120/us-east-1/sqs/aws4_request, SignedHeaders=host, Signature=00";
    // The body isn't decompressed, or it would be refused as broken.
    let headers = [("Authorization", signed), ("Content-Encoding", "gzip")];
    let xml = sqs.site.send("POST", "/", &headers, b"Action=ListQueues").await;
    let text = String::from_utf8(xml.body).unwrap();
    assert!(
        xml.status == 400 && text.contains("<Code>InvalidAction</Code>") && text.contains("SDK"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn native_jobs_give_up_by_age_and_move_as_dead_letters() {
    let SqsServer { site, clock } = SqsServer::start().await;
    assert_eq!(site.put("/queues/open", "{}").await.status, 201);
    for (settings, field) in [
        (json!({"max_age_ms": "1h", "max_attempts": 3}), "max_age_ms"),
        (json!({"dead_letters_after": 2}), "dead_letters_after"),
        (json!({"dead_letters_to": "q"}), "dead_letters_to"),
        (json!({"dead_letters_to": "open"}), "dead_letters_to"),
    ] {
        let details =
            site.put("/queues/q", &settings.to_string()).await.failed(400, "invalid_argument");
        assert_eq!(details["field"], field, "{settings}");
    }
    let settings = json!({"max_age_ms": "1h", "dead_letters_to": "dead", "dead_letters_after": 5});
    assert_eq!(site.put("/queues/q", &settings.to_string()).await.status, 201);
    site.add(json!({"queue": "q", "work_id": "fails"})).await;
    for _ in 0..5 {
        let response = site.settle("fail", &site.claim().await, json!({"retry_in_ms": 0})).await;
        assert_eq!(response["status"], "retrying", "{response}");
    }
    let moved = site.job("fails").await;
    assert_eq!((&moved["queue"], &moved["state"]), (&json!("dead"), &json!("pending")));
    assert!(site.claim().await.is_null(), "the queue for dead letters is private");
    assert_eq!(site.get("/work/why/fails").await.json()["reasons"][1]["subcode"], "dead_letter");

    site.add(json!({"queue": "q", "work_id": "old"})).await;
    site.settle("fail", &site.claim().await, json!({"retry_in_ms": 0})).await;
    clock.skip(3_601_000);
    assert!(site.claim().await.is_null());
    assert_eq!(site.ended("old").await["state"], "expired");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_keeps_its_tags_and_comes_back_with_a_limit() {
    let SqsServer { site, .. } = SqsServer::start().await;
    site.put("/queues/dead", r#"{"private": true, "max_age_ms": "4d"}"#).await;
    site.put("/queues/q", r#"{"dead_letters_to": "dead"}"#).await;
    site.add(json!({"queue": "q", "work_id": "j", "tags": {"schedule": "poll", "own": "stays"}}))
        .await;
    for _ in 0..2 {
        for _ in 0..25 {
            site.settle("fail", &site.claim().await, json!({"retry_in_ms": 0})).await;
        }
        let job = site.job("j").await;
        assert_eq!(
            (&job["queue"], &job["tags"]),
            (&json!("dead"), &json!({"schedule": "poll", "own": "stays"}))
        );
        site.call("/work/change", json!({"work_id": "j", "queue": "q"})).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_claim_and_a_list_end_before_their_tags_get_too_long() {
    let sqs = SqsServer::with("q", json!({})).await;
    let long = json!({"long": {"DataType": "String", "StringValue": "x".repeat(65_000)}});
    let mut ids = Vec::new();
    for _ in 0..131 {
        ids.push(sqs.send("q", "a", json!({"MessageAttributes": long})).await["MessageId"].take());
    }
    let (mut listed, mut path) = (Vec::new(), "/work/list?limit=1000".to_owned());
    for _ in 0..2 {
        let page = sqs.site.get(&path).await.json();
        listed.extend(page["items"].as_array().unwrap().iter().map(|job| job["work_id"].clone()));
        path = format!("/work/list?limit=1000&after={}", page["next"].as_str().unwrap_or_default());
    }
    assert!(listed == ids, "two pages have all messages, not {}", listed.len());
    sqs.site.call("/work/claim_batch", json!({"node_id": "w", "queues": ["q"], "max": 1000})).await;
    // The tags of 130 jobs would exceed 8 MiB.
    for (index, attempts) in [(128, 1), (129, 0)] {
        let job = sqs.site.job(ids[index].as_str().unwrap()).await;
        assert_eq!(job["attempts"].as_array().unwrap().len(), attempts, "{index}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_pass_at_most_ten_queues() {
    let SqsServer { site, .. } = SqsServer::start().await;
    for number in 1..=11 {
        let settings = json!({"private": true, "dead_letters_to": format!("q{}", number - 1)});
        let reply = site.put(&format!("/queues/q{number}"), &settings.to_string()).await;
        assert_eq!(reply.status, if number <= 10 { 201 } else { 400 }, "{number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_that_is_moved_back_has_its_whole_retention() {
    let sqs = SqsServer::with("dead", json!({"MessageRetentionPeriod": "1000"})).await;
    let attributes = json!({"MessageRetentionPeriod": "1000", "RedrivePolicy": redrive("dead", 1)});
    sqs.create("q", attributes).await;
    let id = sqs.send("q", "a", json!({})).await["MessageId"].take();
    sqs.receive("q", json!({"VisibilityTimeout": 0})).await;
    sqs.skip(800).await;
    sqs.site.call("/work/change", json!({"work_id": id, "queue": "q"})).await;
    sqs.skip(800).await;
    assert_eq!(sqs.site.state_of(id.as_str().unwrap()).await, "pending");
    sqs.skip(201).await;
    assert_eq!(sqs.site.ended(id.as_str().unwrap()).await["state"], "expired");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_body_of_a_call_that_waits_for_a_leader_counts_towards_the_limit() {
    let http = Limits { bodies_bytes_max: 100_000, ..Limits::default() };
    let bootstrap =
        BootstrapMode::Expect { voters: 3, seeds: vec!["127.0.0.1:1".to_owned()], only: None };
    let site = Setup { http, bootstrap, ..Setup::default() }.start().await;
    let body = format!(r#"{{"QueueName": "q"}}{}"#, " ".repeat(60_000));
    let headers = [("X-Amz-Target", "AmazonSQS.GetQueueUrl"), ("X-Queue-Hold-Ms", "20000")];
    let call = || site.send("POST", "/", &headers, body.as_bytes());
    let first = tokio::select! { reply = call() => reply, reply = call() => reply };
    assert_eq!(code(&first, 503), "RequestThrottled");
    assert!(first.json()["message"].as_str().unwrap().contains("too many large requests"));
}
