//! AWS access keys on a closed cluster.

use std::collections::BTreeSet;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use tls::{AwsAuthorizationHeader, AwsRequest};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::client::TlsStream;

use super::{body, code, handle, redrive, succeeded, visible_in};
use crate::support::{Reply, Setup, TestNode, encrypted, eventually, read_reply};

/// A program with an AWS key, and its connection.
struct SignedClient {
    id: String,
    secret: String,
    /// How far its clock is ahead, minutes.
    ahead: i64,
    stream: TlsStream<TcpStream>,
}

async fn start() -> TestNode {
    let site = Setup { key: Some(1), ..Setup::default() }.start().await;
    site.until_ready().await;
    site.until_upgraded().await;
    site
}

async fn as_operator(site: &TestNode, method: &str, path: &str, body: &Value) -> Value {
    let (name, token) = site.operator();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    site.send(method, path, &[(name, &token)], body.as_bytes()).await.json()
}

impl SignedClient {
    async fn new(site: &TestNode, token: Value) -> Self {
        let created = as_operator(site, "POST", "/tokens", &token).await;
        let bearer = format!("Bearer {}", created["secret"].as_str().unwrap());
        let key = site.send("GET", "/aws-key", &[("Authorization", &bearer)], b"").await.json();
        let [id, secret] = ["access_key_id", "secret_access_key"]
            .map(|secret_access_key| key[secret_access_key].as_str().unwrap().to_owned());
        Self {
            id,
            secret,
            ahead: 0,
            stream: Box::pin(encrypted(site.connect().await, 1, b"http/1.1")).await,
        }
    }

    fn request(&self, action: &str, body: &str) -> String {
        let now = jiff::Timestamp::now() + jiff::SignedDuration::from_mins(self.ahead);
        let (date, target) =
            (now.strftime("%Y%m%dT%H%M%SZ").to_string(), format!("AmazonSQS.{action}"));
        let unsigned = format!(
            "AWS4-HMAC-SHA256 Credential={}/{}/us-east-1/sqs/aws4_request, SignedHeaders=host;x-amz-date;x-amz-target, Signature=",
            self.id,
            &date[..8]
        );
        let value = |name: &str| match name {
            "host" => "localhost",
            "x-amz-date" => &date,
            _ => &target,
        };
        let signature = AwsAuthorizationHeader::parse(&unsigned).unwrap();
        let request = AwsRequest { path: "/", date: &date, body: body.as_bytes() };
        let signature = signature
            .by(&self.secret, &signature.text(request, |name| std::iter::once(value(name))));
        format!(
            "POST / HTTP/1.1\r\nHost: localhost\r\nX-Amz-Date: {date}\r\nX-Amz-Target: {target}\r\n\
             Authorization: {unsigned}{signature}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    }

    async fn call(&mut self, action: &str, queue: &str, fields: Value) -> Reply {
        let request = self.request(action, &body(queue, fields));
        self.stream.write_all(request.as_bytes()).await.unwrap();
        self.stream.flush().await.unwrap();
        read_reply(&mut self.stream).await.expect("an answer")
    }

    /// The code of a call that is refused for its key. The server closes the connection after some of them.
    async fn denied(&self, site: &TestNode, change: impl FnOnce(String) -> String) -> String {
        let request =
            change(self.request("SendMessage", &body("q", json!({"MessageBody": "one"}))));
        code(&site.raw(request.as_bytes()).await.unwrap(), 403)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_unchanged_request_of_a_living_token_passes() {
    let site = start().await;
    let mut program = SignedClient::new(&site, json!({"name": "shop", "scopes": ["work"]})).await;
    for _ in 0..2 {
        succeeded(&program.call("CreateQueue", "", json!({"QueueName": "q"})).await);
    }
    for (from, to) in [
        ("\"one\"", "\"two\""),
        ("AmazonSQS.SendMessage", "AmazonSQS.ReceiveMessage"),
        ("host;", ""),
        ("POST / ", "POST /?a "),
    ] {
        assert_eq!(
            program.denied(&site, |program| program.replace(from, to)).await,
            "SignatureDoesNotMatch",
            "{from}"
        );
    }
    for other in ["AKIAIOSFODNN7EXAMPLE", "QAAAAAAAAAAAAAAAAAAA"] {
        assert_eq!(
            program.denied(&site, |text| text.replace(&program.id, other)).await,
            "InvalidClientTokenId"
        );
    }
    for ahead in [-16, 16] {
        program.ahead = ahead;
        assert_eq!(program.denied(&site, |program| program).await, "SignatureDoesNotMatch");
    }
    program.ahead = 0;
    let request = program.request("ListQueues", "");
    let headers: Vec<_> = request.lines().filter(|line| line.starts_with(['X', 'A'])).collect();
    let in_clear = site.send_in_clear("POST /", &headers.join("\r\n")).await;
    assert!(in_clear.json()["message"].as_str().unwrap().contains("https://"), "{in_clear:?}");
    assert_eq!(as_operator(&site, "GET", "/work/count", &Value::Null).await["count"], 0);

    // Only the call that created the queue is in the audit.
    let with_refusal = async || {
        let audit = as_operator(&site, "GET", "/audit", &Value::Null).await.to_string();
        audit.contains("/sqs/SendMessage").then_some(audit)
    };
    let audit = eventually("the audit has the calls", with_refusal).await;
    assert_eq!(audit.matches("/sqs/CreateQueue").count(), 1, "{audit}");
    assert!(!audit.contains(&program.secret), "{audit}");

    assert_eq!(as_operator(&site, "GET", "/aws-key", &Value::Null).await["code"], "forbidden");
    succeeded(&program.call("SendMessage", "q", json!({"MessageBody": "one"})).await);
    // The server asks for the body after it has found the key.
    let slow =
        program.request("ListQueues", "{}").replace("Host:", "Expect: 100-continue\r\nHost:");
    let (stream, mut go_on) = (&mut program.stream, [0; 25]);
    stream.write_all(slow.trim_end_matches("{}").as_bytes()).await.unwrap();
    stream.read_exact(&mut go_on).await.unwrap();
    as_operator(&site, "DELETE", "/tokens/shop", &Value::Null).await;
    stream.write_all(b"{}").await.unwrap();
    assert_eq!(code(&read_reply(stream).await.unwrap(), 403), "InvalidClientTokenId");
    assert_eq!(program.denied(&site, |program| program).await, "InvalidClientTokenId");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_scope_allows_exactly_its_actions() {
    let site = start().await;
    as_operator(&site, "PUT", "/queues/q", &json!({})).await;
    for scope in ["read", "add", "claim", "manage", "work", "admin"] {
        let program = SignedClient::new(&site, json!({"name": scope, "scopes": [scope]})).await;
        for (allowed, actions) in [
            (
                "read add claim manage work admin",
                "GetQueueUrl GetQueueAttributes ListQueues ListQueueTags ListDeadLetterSourceQueues",
            ),
            ("add work admin", "SendMessage SendMessageBatch"),
            (
                "claim work admin",
                "ReceiveMessage DeleteMessage DeleteMessageBatch ChangeMessageVisibility ChangeMessageVisibilityBatch",
            ),
            ("manage admin", "SetQueueAttributes TagQueue UntagQueue PurgeQueue DeleteQueue"),
            ("add manage work admin", "CreateQueue"),
        ] {
            for action in actions.split(' ') {
                let request = program.request(action, &body("none", json!({"QueueName": scope})));
                let is_denied = site.raw(request.as_bytes()).await.unwrap().status == 403;
                assert_eq!(
                    is_denied,
                    !allowed.split(' ').any(|part| part == scope),
                    "{action} for {scope}"
                );
            }
        }
        // Workers do this at their start.
        succeeded(
            &site
                .raw(program.request("CreateQueue", r#"{"QueueName":"q"}"#).as_bytes())
                .await
                .unwrap(),
        );
    }
}

/// One side of the property test. It has the queues `OWN-1`, `OWN-2` and `OWN-3.fifo`.
struct Tenant {
    program: SignedClient,
    received: Vec<(String, Value)>,
}

/// Makes the call that this seed stands for. `handles` has those of the other side, too. Returns the answer, without what
/// differs between any two servers.
async fn play(side: &mut Tenant, own: &str, handles: &[(String, Value)], seed: u64) -> Value {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut name = || {
        let owner = if rng.random_bool(0.8) {
            own
        } else if own == "a" {
            "b"
        } else {
            "a"
        };
        format!("{owner}-{}", ["1", "2", "3.fifo"][rng.random_range(0..3)])
    };
    let (queue, target) = (name(), name());
    let (word, position) = (["x", "y", "z"][rng.random_range(0..3)], rng.random_range(0..1000));
    let pick = |all: &[(String, Value)]| all.get(position % all.len().max(1)).cloned();
    let (held_in, held) =
        pick(&side.received).unwrap_or((queue.clone(), json!({"ReceiptHandle": "none"})));
    let (action, queue, fields) = match rng.random_range(0..24) {
        0..3 => (
            "CreateQueue",
            "",
            json!({"QueueName": queue, "Attributes": {"VisibilityTimeout": "3600"}}),
        ),
        3..9 => (
            "SendMessage",
            &*queue,
            json!({"MessageBody": seed.to_string(), "MessageGroupId": word, "MessageDeduplicationId": queue.contains(".fifo").then_some(position % 9)}),
        ),
        9..13 => (
            "ReceiveMessage",
            &*queue,
            json!({"ReceiveRequestAttemptId": word, "AttributeNames": ["ApproximateReceiveCount", "DeadLetterQueueSourceArn"]}),
        ),
        13..15 => ("DeleteMessage", &*held_in, handle(&held)),
        15..17 => ("ChangeMessageVisibility", &*held_in, visible_in(0, &held)),
        17 => (
            "SetQueueAttributes",
            &*queue,
            json!({"Attributes": {"RedrivePolicy": redrive(&target, 1)}}),
        ),
        18 => (
            "GetQueueAttributes",
            &*queue,
            json!({"AttributeNames": ["ApproximateNumberOfMessages", "RedrivePolicy"]}),
        ),
        19 => (["ListQueues", "ListDeadLetterSourceQueues"][position % 2], &*queue, json!({})),
        20 => (
            ["PurgeQueue", "DeleteQueue", "TagQueue", "ListQueueTags"][position % 4],
            &*queue,
            json!({"Tags": {word: own}}),
        ),
        _ => {
            // A handle of the other side, rewritten for an own queue.
            if let Some((theirs, message)) = pick(handles) {
                let base64 = data_encoding::BASE64URL_NOPAD;
                let text =
                    base64.decode(message["ReceiptHandle"].as_str().unwrap().as_bytes()).unwrap();
                let forged = base64.encode(
                    String::from_utf8(text).unwrap().replacen(&theirs, &queue, 1).as_bytes(),
                );
                let action = ["DeleteMessage", "ChangeMessageVisibility"][position % 2];
                side.program
                    .call(action, &queue, json!({"ReceiptHandle": forged, "VisibilityTimeout": 0}))
                    .await;
            }
            return Value::Null;
        }
    };
    let response = side.program.call(action, queue, fields).await.json().to_string();
    // An error repeats the request's handle, which has a random id.
    let response =
        response.replace(&format!("Value {}", held["ReceiptHandle"].as_str().unwrap()), "");
    let mut response: Value = serde_json::from_str(&response).unwrap();
    if let Some(message) = response.pointer_mut("/Messages/0") {
        side.received.push((queue.to_owned(), message.clone()));
        *message = json!([message["Body"], message["Attributes"]]);
    }
    response
        .as_object_mut()
        .unwrap()
        .retain(|name, _| !["MessageId", "SequenceNumber"].contains(&name.as_str()));
    response
}

// Both sides use the same groups and ids, name each other's queues, and know each other's handles (S26).
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_side_gets_the_answers_that_it_gets_alone() {
    let sites = [start().await, start().await, start().await];
    let side = async |site, own: &str| {
        let token =
            json!({"name": own, "scopes": ["work", "manage"], "queues": [format!("{own}-*")]});
        Tenant { program: SignedClient::new(site, token).await, received: Vec::new() }
    };
    let mut both = [side(&sites[0], "a").await, side(&sites[0], "b").await];
    let mut alone = [side(&sites[1], "a").await, side(&sites[2], "b").await];
    let mut errors = BTreeSet::new();
    for seed in 0..1_200 {
        let (own, other) = (usize::from(seed % 2 == 1), usize::from(seed % 2 == 0));
        let (name, handles) = (["a", "b"][own], both[other].received.clone());
        let response = play(&mut both[own], name, &handles, seed).await;
        assert_eq!(response, play(&mut alone[own], name, &[], seed).await, "seed {seed}");
        errors.extend(
            response["__type"].as_str().map(|text| text["com.amazonaws.sqs#".len()..].to_owned()),
        );
    }
    assert!(both.iter().all(|side| side.received.len() > 20));
    for error in ["AccessDenied", "QueueDoesNotExist", "InvalidParameterValueException"] {
        assert!(errors.contains(error), "no {error} among {errors:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn unfinished_bodies_with_a_key_id_do_not_hold_up_the_owner_of_the_key() {
    let http = quorate::http::Limits { bodies_bytes_max: 2_140_000, ..Default::default() };
    let site = Setup { key: Some(1), http, ..Setup::default() }.start().await;
    site.until_ready().await;
    site.until_upgraded().await;
    let mut program = SignedClient::new(&site, json!({"name": "shop", "scopes": ["work"]})).await;
    succeeded(&program.call("CreateQueue", "", json!({"QueueName": "q"})).await);
    let (request, mut unfinished) =
        (program.request("SendMessage", &" ".repeat(3 << 20)), Vec::new());
    for _ in 0..4 {
        let mut stream = Box::pin(encrypted(site.connect().await, 1, b"http/1.1")).await;
        stream.write_all(&request.as_bytes()[..500_000]).await.unwrap();
        stream.flush().await.unwrap();
        unfinished.push(stream);
    }
    for _ in 0..5 {
        succeeded(
            &program.call("SendMessage", "q", json!({"MessageBody": "x".repeat(200_000)})).await,
        );
    }
}
