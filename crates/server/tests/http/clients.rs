//! Requests of real clients: half an emoji, a compressed body, a key in quotes, a typo.

use std::io::Write as _;

use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;

use crate::support::{TestNode, read_reply};

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

// Situation: a worker reports a failure with a text that was cut in the middle of an emoji, or is too long. Claim: the
// attempt ends, and the error can be read.
#[tokio::test(flavor = "multi_thread")]
async fn the_report_of_a_failure_gets_through_whatever_its_text_is() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "j", "max_attempts": 100})).await;
    let long = format!("\"{}\"", "é".repeat(16 << 10));
    for (error, text) in [
        (br#""cut \ud83d""#.to_vec(), "cut \u{fffd}".to_owned()),
        (b"\"bad \xff\xf0\x9f\"".to_vec(), "bad \u{fffd}\u{fffd}".to_owned()),
        (b"\"two\nlines\0\"".to_vec(), "two\nlines\0".to_owned()),
        (br#"{"code":7}"#.to_vec(), r#"{"code":7}"#.to_owned()),
        (long.into_bytes(), "é".repeat(8 << 10)),
    ] {
        let token = site.claim_soon().await["token"].clone();
        let head = format!(r#"{{"work_id":"j","token":{token},"retry_in_ms":0,"error":"#);
        let body = [head.as_bytes(), &error, b"}"].concat();
        let reply = site.send("POST", "/work/fail", &[], &body).await;
        assert_eq!(reply.json()["status"], "retrying", "{reply:?}");
        assert_eq!(site.job("j").await["error"], text);
    }
}

// Situation: a payload, a progress and a result have half an emoji. Claim: all JSON parsers can read the answers, and
// adding the same payload again is a duplicate.
#[tokio::test(flavor = "multi_thread")]
async fn half_an_emoji_is_answered_readably_and_compared_as_it_came() {
    let site = TestNode::start().await;
    let job = r#"{"work_id":"j","payload":{"a":"\ud83d"}}"#;
    assert_eq!(site.done("/work/add", job).await["duplicate"], false);
    assert_eq!(site.done("/work/add", job).await["duplicate"], true);
    let replaced = r#"{"work_id":"j","payload":{"a":"\ufffd"}}"#;
    site.post("/work/add", replaced).await.failed(409, "id_conflict");
    // serde_json rejects half a surrogate pair, as other parsers do.
    let work = site.claim().await;
    assert_eq!(work["payload"]["a"], "\u{fffd}");
    let of = |extra: &str| format!(r#"{{"work_id":"j","token":{},{extra}}}"#, work["token"]);
    site.done("/work/heartbeat", &of(r#""progress":"\ude00""#)).await;
    site.done("/work/complete", &of(r#""result":["\ud83d"]"#)).await;
    let job = site.job("j").await;
    assert_eq!((&job["progress"], &job["result"]), (&json!("\u{fffd}"), &json!(["\u{fffd}"])));
    assert_eq!(site.get("/work/list").await.json()["items"][0]["payload"]["a"], "\u{fffd}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_of_a_holder_takes_the_name_of_its_worker() {
    let site = TestNode::start().await;
    let named = json!({"node_id": "w1"});
    for verb in ["release", "fail", "complete"] {
        site.add(json!({"work_id": verb, "queue": verb})).await;
        let claim = json!({"node_id": "w1", "queues": [verb]});
        let work = site.call("/work/claim", claim).await["work"].clone();
        for verb in ["start", "heartbeat", verb] {
            site.settle(verb, &work, named.clone()).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_bodies_are_taken_up_to_the_bound_of_what_they_unpack_to() {
    let site = TestNode::start().await;
    let post = async |encoding: &str, body: &[u8]| {
        site.send("POST", "/work/add", &[("Content-Encoding", encoding)], body).await
    };
    let added = post("gzip", &gzip(br#"{"work_id":"j","payload":1}"#)).await;
    assert_eq!((added.status, &added.json()["work_id"]), (201, &json!("j")));
    assert_eq!(post("identity", b"{}").await.status, 201);
    let bomb = post("gzip", &gzip(&vec![b' '; 64 << 20])).await;
    assert_eq!(bomb.failed(413, "payload_too_large")["field"], "body");
    post("gzip", b"{}").await.failed(400, "invalid_json");
    for encoding in ["br", "zstd", "gzip, gzip"] {
        let refused = post(encoding, b"{}").await;
        assert_eq!(refused.failed(415, "invalid_argument")["field"], "Content-Encoding");
        assert_eq!(refused.headers["accept-encoding"], "gzip, deflate");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_byte_order_mark_is_passed_over_and_utf_16_told_so() {
    let site = TestNode::start().await;
    for path in ["/work/add", "/workers/w/drain"] {
        let marked = site.send("POST", path, &[], b"\xef\xbb\xbf{}\r\n").await;
        assert!(marked.status < 300, "{marked:?}");
    }
    let utf16: Vec<u8> = "\u{feff}{}".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let refused = site.send("POST", "/work/add", &[], &utf16).await;
    refused.failed(400, "invalid_json");
    assert_eq!(refused.json()["error"], "The body is UTF-16; send it as UTF-8.");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idempotency_key_in_quotes_is_the_same_key() {
    let site = TestNode::start().await;
    let add = async |key: &str| {
        site.send("POST", "/work/add", &[("Idempotency-Key", key)], b"{}").await.json()
    };
    assert_eq!(add("abc").await["work_id"], "abc:0");
    let again = add("\"abc\"").await;
    assert_eq!((&again["work_id"], &again["duplicate"]), (&json!("abc:0"), &json!(true)));
}

#[tokio::test(flavor = "multi_thread")]
async fn slashes_too_many_lead_where_the_path_does_but_not_to_the_operators_calls() {
    let site = TestNode::start().await;
    for path in ["//work/add", "/work/add/", "/work//add"] {
        assert_eq!(site.post(path, "{}").await.status, 201, "{path}");
    }
    assert_eq!(site.get("/queues/").await.json()["queues"][0]["queue"], "default");
    for path in ["//admin/snapshot", "/admin//snapshot", "//election/start"] {
        site.post(path, "").await.failed(404, "not_found");
    }
}

// Situation: a job in the short form has a typo, or a time in seconds. Claim: the job is added as it was sent, and the
// answer names the field, for all calls that add jobs.
#[tokio::test(flavor = "multi_thread")]
async fn a_slip_is_taken_and_the_answer_has_a_hint() {
    let site = TestNode::start().await;
    let hint = |response: &Value| response["hint"].as_str().unwrap_or_default().to_owned();
    let added = site.add(json!({"work_id": "a", "priorty": 90})).await;
    assert!(hint(&added).contains("`priority`") && added["priority"] == 50, "{added}");
    assert_eq!(site.job("a").await["payload"], json!({"priorty": 90}));
    let seconds = site.add(json!({"payload": 1, "run_at_ms": 4_000_000_000_u64})).await;
    assert!(hint(&seconds).contains("`run_at_ms`") && seconds["state"] == "pending", "{seconds}");
    assert_eq!(site.add(json!({"board_type": "hex8"})).await.get("hint"), None);

    let mut items = vec![json!({"delay": 5}); 20];
    items[0] = json!({"n": 1});
    items[1] = json!({"priority": 101});
    let batch = site.call("/work/add_batch", json!({"items": items, "atomic": false})).await;
    let hinted: Vec<usize> = (0..20).filter(|at| !hint(&batch["items"][at]).is_empty()).collect();
    assert_eq!(hinted, (2..12).collect::<Vec<_>>());

    let work = site.claim().await;
    let then = json!({"then": [{"n": 1}, {"queu": "mail"}]});
    let then = site.settle("complete", &work, then).await["then"].clone();
    assert!(then[0].get("hint").is_none() && hint(&then[1]).contains("`queue`"), "{then}");
}

// Situation: a client closes its side as soon as it has sent its request, as `nc -N` does. Claim: the request is carried
// out and answered.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_closes_its_side_gets_its_answer() {
    let site = TestNode::start().await;
    for (head, status) in [("POST /work/add", 201), ("GET /work/get/j", 200)] {
        let body = if status == 201 { r#"{"work_id":"j"}"# } else { "" };
        let length = body.len();
        let request =
            format!("{head} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}");
        let mut stream = site.connect().await;
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(read_reply(&mut stream).await.map(|reply| reply.status), Some(status), "{head}");
    }
}
