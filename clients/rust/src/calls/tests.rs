//! Tests the client against small servers that respond, refuse, hang or drop the connection on purpose.

use std::sync::Arc;

use hyper::Uri;
use serde_json::{Value, json};
use test_support::wait_for_async;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    sync::Notify,
};

use super::*;
use crate::{
    ListRequest,
    scripted::{Reply, Server, client_of, refuse},
    wire::queue::{QueueName, Token, WorkType, WorkerId},
    wire::{ApiError, Code},
};

/// An address without a server: port 1 is privileged, and unassigned on any machine that runs tests.
const NOBODY: &str = "http://127.0.0.1:1";

fn added() -> Reply {
    Reply::Json(
        json!({"status": "added", "work_id": "a", "queue": "default", "work_type": "default",
        "priority": 50, "state": "pending", "duplicate": false, "rev": 7, "of a newer server": 1}),
    )
}

fn granted() -> Reply {
    Reply::Json(json!({"status": "claimed", "rev": 7, "work": {"work_id": "a", "queue": "default",
        "work_type": "default", "payload": 1, "priority": 50, "attempt": 1, "max_attempts": 3,
        "token": 7, "lease_ms": 30000, "lease_expires_in_ms": 30000, "added_at_ms": 1, "tags": {}}}))
}

fn settled() -> Reply {
    Reply::Json(json!({"status": "cancelled", "work_id": "a", "rev": 7}))
}

fn a_claim(wait_ms: u64) -> ClaimRequest {
    let wait_ms = Some(wait_ms);
    ClaimRequest { wait_ms, ..ClaimRequest::new(WorkerId::parse("w").unwrap()) }
}

#[tokio::test]
async fn a_call_goes_to_the_next_address_and_stays_there() {
    let alive = Server::start(vec![added()]).await;
    let client = client_of(&[&NOBODY.parse().unwrap(), &alive.address], 5000);
    let response = client.add(AddRequest::default()).await.unwrap();
    assert_eq!((response.value.work_id.as_str(), response.value.rev.0), ("a", 7));
    assert!(String::from_utf8_lossy(&response.body).contains("of a newer server"));
    client.add(AddRequest::default()).await.unwrap();
    assert_eq!(alive.calls().len(), 2);
}

#[tokio::test]
async fn a_server_that_says_not_now_costs_one_step() {
    for code in [Code::NoLeader, Code::ShuttingDown, Code::OutcomeUnknown] {
        let (busy, alive) =
            (Server::start(vec![refuse(code)]).await, Server::start(vec![settled()]).await);
        let client = client_of(&[&busy.address, &alive.address], 5000);
        client.cancel(JobId::parse("a").unwrap()).await.unwrap();
        assert_eq!((busy.calls().len(), alive.calls().len()), (1, 1), "{code}");
    }
}

#[tokio::test]
async fn a_repeated_add_keeps_the_identity_of_the_first() {
    let server = Server::start(vec![Reply::Drop, refuse(Code::NoLeader), added()]).await;
    let client = client_of(&[&server.address], 5000);
    client.add(AddRequest::default()).await.unwrap();
    let requests = server.received();
    assert_eq!(requests.len(), 3);
    assert_eq!(requests[0].1["work_id"].as_str().unwrap().len(), 26);
    assert!(requests.iter().all(|request| *request == requests[0]), "{requests:?}");
}

#[tokio::test]
async fn a_repeated_claim_keeps_its_request_id_and_waits_only_what_is_left() {
    let server = Server::start(vec![refuse(Code::NoLeader), granted()]).await;
    let client = client_of(&[&server.address], 5000);
    let before = Instant::now();
    let response = client.claim(a_claim(30_000)).await.unwrap();
    let least = 30_000 - milliseconds(before.elapsed());
    assert!(response.value.work.is_some());
    let requests = server.received();
    let [first, second] =
        [0, 1].map(|position: usize| requests[position].1["wait_ms"].as_u64().unwrap());
    assert!(least <= second && second < first && first <= 30_000, "{requests:?}");
    assert_eq!(requests[0].1["request_id"], requests[1].1["request_id"]);
}

#[tokio::test]
async fn items_of_a_batch_get_ids_of_their_own() {
    let response = json!({"status": "added", "count": 0, "work_ids": [], "items": [], "rev": 1});
    let server = Server::start(vec![Reply::Json(response)]).await;
    let named =
        AddRequest { work_id: Some(JobId::parse("mine").unwrap()), ..AddRequest::default() };
    let items = vec![AddRequest::default(), named, AddRequest::default()];
    let batch = AddBatchRequest { items, atomic: true, request_id: None };
    client_of(&[&server.address], 5000).add_batch(batch).await.unwrap();
    let ids: Vec<String> = server.received()[0].1["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item["work_id"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(ids[1], "mine");
    assert!(ids[0].len() == 26 && ids[2].len() == 26 && ids[0] != ids[2]);
}

// Situation: a batch without ids has a `request_id`. Its first response is lost, and later the caller repeats the call.
// Claim: all three requests are equal, and leave the ids to the server.
#[tokio::test]
async fn a_batch_repeated_under_its_request_id_is_the_same_request() {
    let response = json!({"status": "added", "count": 0, "work_ids": [], "items": [], "rev": 1});
    let server = Server::start(vec![Reply::Drop, Reply::Json(response)]).await;
    let client = client_of(&[&server.address], 5000);
    let request_id = RequestId::parse("mine").ok();
    let batch = AddBatchRequest { items: vec![AddRequest::default()], atomic: true, request_id };
    for _ in 0..2 {
        client.add_batch(batch.clone()).await.unwrap();
    }
    let requests = server.received();
    assert!(
        requests.len() == 3 && requests.iter().all(|request| *request == requests[0]),
        "{requests:?}"
    );
    assert_eq!(requests[0].1["request_id"], "mine");
    assert!(requests[0].1["items"][0].get("work_id").is_none(), "{requests:?}");
}

#[tokio::test]
async fn a_refusal_for_good_is_not_repeated() {
    let server = Server::start(vec![refuse(Code::StaleToken)]).await;
    let client = client_of(&[&server.address], 5000);
    let error =
        client.start(&StartRequest::new(JobId::parse("a").unwrap(), Token(1))).await.unwrap_err();
    assert!(matches!(error, ClientError::Api(error) if error.code == Code::StaleToken));
    assert_eq!(server.received().len(), 1);
}

#[tokio::test]
async fn nobody_there_is_certainly_not_carried_out() {
    let client = client_of(&[&NOBODY.parse().unwrap()], 5000);
    let error = client.add(AddRequest::default()).await.unwrap_err();
    let ClientError::Unreachable { addresses, reason } = error else { panic!("{error:?}") };
    assert_eq!(addresses, "http://127.0.0.1:1/");
    assert!(reason.to_lowercase().contains("refused"), "{reason}");
}

/// Adds a job at a server that hangs. The paused clock stands still until the server has the request.
async fn add_in_vain(client: &Client, server: &Server) -> ClientError {
    let (client, calls) = (client.clone(), server.calls().len());
    let adding = tokio::spawn(async move { client.add(AddRequest::default()).await });
    let began = std::time::Instant::now();
    while server.calls().len() == calls && !adding.is_finished() {
        assert!(began.elapsed() < Duration::from_secs(30), "no request arrives");
        tokio::task::yield_now().await;
    }
    adding.await.unwrap().unwrap_err()
}

#[tokio::test(start_paused = true)]
async fn a_server_that_hangs_ends_at_the_deadline_and_leaves_the_outcome_unknown() {
    let server = Server::start(vec![Reply::Hang]).await;
    let client = client_of(&[&server.address], 100);
    let before = Instant::now();
    let error = add_in_vain(&client, &server).await;
    assert!(matches!(error, ClientError::Unknown { .. }), "{error:?}");
    assert!(before.elapsed() < Duration::from_secs(2), "{:?}", before.elapsed());
}

// Situation: a call ends because it has less time (100 ms) than any server may take (150 ms). Claim: the client
// doesn't blame the server: the next call goes there too, and not to the other server.
#[tokio::test(start_paused = true)]
async fn a_server_is_not_blamed_for_a_call_whose_own_time_was_short() {
    let slow = Server::start(vec![Reply::Hang]).await;
    let other = Server::start(vec![added()]).await;
    let client = client_of(&[&slow.address, &other.address], 100);
    for calls in 1..=3 {
        let error = add_in_vain(&client, &slow).await;
        assert!(matches!(error, ClientError::Unknown { .. }), "{error:?}");
        assert!(slow.received().len() <= calls && other.received().is_empty());
    }
}

/// A port that accepts connections but never responds, like the port of a process that hangs.
async fn hung() -> (TcpListener, Uri) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    (listener, address)
}

// Situation: a node that is about to stop responds to a long poll early. Claim: the poll continues for the rest of its
// wait, with the same request id.
#[tokio::test]
async fn a_poll_that_is_answered_early_goes_on() {
    let none = json!({"status": "no_work_available", "work": null, "rev": 1});
    let server = Server::start(vec![Reply::Json(none), granted()]).await;
    let response = client_of(&[&server.address], 5000).claim(a_claim(60_000)).await.unwrap();
    assert!(response.value.work.is_some());
    let requests = server.received();
    assert_eq!((requests.len(), &requests[0].1["request_id"]), (2, &requests[1].1["request_id"]));
    assert!(requests[1].1["wait_ms"].as_u64().unwrap() < 60_000, "{requests:?}");
}

// Situation: the only server responds to a long poll early and stops, and nothing listens until it is back. Claim: the
// poll continues there for the rest of its wait, although the client doesn't wait for servers that refuse connections.
#[tokio::test]
async fn a_poll_outlives_the_restart_of_its_only_server() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap();
    let address: Uri = format!("http://{port}").parse().unwrap();
    let client = client_of(&[&address], 60_000);
    let polling = tokio::spawn(async move { client.claim(a_claim(60_000)).await });
    let (mut stream, _) = listener.accept().await.unwrap();
    assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0, "a request");
    drop(listener);
    let none = json!({"status": "no_work_available", "work": null, "rev": 1}).to_string();
    let head = format!("content-length: {}\r\nconnection: close", none.len());
    let response = format!("HTTP/1.1 200 OK\r\n{head}\r\n\r\n{none}");
    stream.write_all(response.as_bytes()).await.unwrap();
    drop(stream);
    // A separate call fails, because nothing listens. After 20 such calls the poll has been refused, too.
    for _ in 0..20 {
        tokio::task::yield_now().await;
        let refused = client_of(&[&address], 60_000).add(AddRequest::default()).await;
        assert!(matches!(refused, Err(ClientError::Unreachable { .. })), "{refused:?}");
        sleep(POLL_PAUSE).await;
    }
    assert!(!polling.is_finished(), "it goes on");
    let again = Server::start_on(TcpListener::bind(port).await.unwrap(), vec![granted()]);
    let ended = tokio::time::timeout(Duration::from_secs(30), polling).await.expect("in time");
    assert!(ended.unwrap().unwrap().value.work.is_some());
    assert_eq!(again.received().len(), 1);
}

// Situation: a slow link needs twice a call's timeout to send a large request. Claim: the request is sent once, and
// succeeds.
#[tokio::test]
#[ignore = "slow"]
async fn a_large_request_arrives_over_a_slow_link() {
    const BYTES: usize = 16 << 20;
    const TIMEOUT_MS: u64 = 1500;
    let (listener, address) = hung().await;
    // The kernel's buffer must be small compared to the request.
    rustix::net::sockopt::set_socket_recv_buffer_size(&listener, 64 << 10).unwrap();
    let payload = serde_json::value::to_raw_value(&"x".repeat(BYTES)).ok();
    let client = client_of(&[&address], TIMEOUT_MS);
    let adding =
        tokio::spawn(async move { client.add(AddRequest { payload, ..Default::default() }).await });
    let (mut stream, _) = listener.accept().await.unwrap();
    let began = Instant::now();
    let mut piece = vec![0; BYTES / 16];
    for _ in 0..16 {
        sleep(Duration::from_millis(TIMEOUT_MS / 7)).await;
        let read = stream.read_exact(&mut piece).await;
        assert!(read.is_ok(), "cut after {:?}", began.elapsed());
    }
    while !piece.ends_with(b"}") {
        piece.clear();
        assert!(stream.read_buf(&mut piece).await.unwrap() > 0);
    }
    assert!(began.elapsed() > Duration::from_millis(2 * TIMEOUT_MS), "{:?}", began.elapsed());
    let Reply::Json(added) = added() else { unreachable!("it is JSON") };
    let added = added.to_string();
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{added}", added.len());
    stream.write_all(response.as_bytes()).await.unwrap();
    adding.await.unwrap().unwrap();
}

/// The number of connections since the last time that this was called.
async fn connections(listener: &TcpListener) -> usize {
    let mut count = 0;
    while tokio::time::timeout(Duration::ZERO, listener.accept()).await.is_ok() {
        count += 1;
    }
    count
}

// Situation: the first of two servers hangs during a long poll or a write. Claim: each call moves to the other server
// long before its own time is up, with the same identity, and later calls start there.
#[tokio::test]
async fn a_server_that_hangs_is_left_for_another_and_not_asked_again() {
    for is_poll in [true, false] {
        let (listener, hung) = hung().await;
        let response = if is_poll { granted() } else { added() };
        let alive = Server::start(vec![response]).await;
        let client = client_of(&[&hung, &alive.address], 600_000);
        let call = async || {
            if is_poll {
                client.claim(a_claim(60_000)).await.map(drop)
            } else {
                client.add(AddRequest::default()).await.map(drop)
            }
        };
        tokio::time::timeout(Duration::from_secs(30), call()).await.expect("it is left").unwrap();
        assert!(connections(&listener).await > 0);
        for _ in 0..20 {
            call().await.unwrap();
        }
        assert_eq!((alive.calls().len(), connections(&listener).await), (21, 0));
    }
}

// Situation: the first of two servers takes long to respond to a poll, but responds to probes.
// Claim: the client stays with it.
#[tokio::test]
async fn a_server_with_a_long_poll_is_asked_whether_it_is_there_and_kept() {
    let polled = Server::start(vec![Reply::Hang, Reply::Json(json!({"status": "ready"}))]).await;
    let other = Server::start(vec![Reply::Hang]).await;
    let client = client_of(&[&polled.address, &other.address], 600_000);
    let polling = tokio::spawn(async move { client.claim(a_claim(60_000)).await });
    wait_for_async("four requests", Duration::from_secs(30), async || polled.received().len() >= 4)
        .await;
    assert!(
        polled.received()[1..].iter().all(|(path, _)| path == "/ready"),
        "{:?}",
        polled.received()
    );
    assert!(!polling.is_finished());
    polling.abort();
}

/// A server that responds to a request only when it is notified. Until then it says that it isn't ready, or says
/// nothing.
async fn late(is_silent: bool, response: Value, reported: Arc<Notify>) -> Uri {
    let (listener, address) = hung().await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (reported, response) = (Arc::clone(&reported), response.to_string());
            tokio::spawn(async move {
                let mut request = [0; 4096];
                let length = stream.read(&mut request).await.unwrap();
                let (status, body) = if !request[..length].starts_with(b"GET /ready") {
                    reported.notified().await;
                    ("200 OK", response)
                } else if is_silent {
                    std::future::pending().await
                } else {
                    let error = ApiError::new(Code::NotReady, "There is no leader.");
                    ("503 Service Unavailable", json!(error).to_string())
                };
                let head = format!("HTTP/1.1 {status}\r\ncontent-length: {}", body.len());
                drop(stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await);
            });
        }
    });
    address
}

// Situation: the first of two servers hangs, or has no leader, and responds as soon as the client has asked the second
// server, which says nothing. Claim: the client asks the second server in addition to the first, and takes the first
// server's response.
#[tokio::test]
async fn the_next_server_is_asked_besides_one_that_is_not_well() {
    for (is_silent, is_claim) in [(true, true), (true, false), (false, true), (false, false)] {
        let reported = Arc::new(Notify::new());
        let Reply::Json(response) = (if is_claim { granted() } else { added() }) else {
            unreachable!("it is JSON")
        };
        let first = late(is_silent, response, Arc::clone(&reported)).await;
        let (second, second_address) = hung().await;
        let client = client_of(&[&first, &second_address], 600_000);
        let calling = tokio::spawn(async move {
            if is_claim {
                client.claim(a_claim(60_000)).await.map(drop)
            } else {
                client.add(AddRequest::default()).await.map(drop)
            }
        });
        let (_stream, _) = second.accept().await.unwrap();
        reported.notify_one();
        let ended = tokio::time::timeout(Duration::from_secs(30), calling).await;
        ended.expect("the first answer counts").unwrap().unwrap();
    }
}

// Situation: only one machine can respond to a call, but it takes long and isn't ready. The other server denies the
// call. Claim: the denial doesn't end the call.
#[tokio::test]
async fn a_denial_does_not_speak_for_a_server_that_is_still_at_it() {
    let reported = Arc::new(Notify::new());
    let Reply::Json(response) = settled() else { unreachable!("it is JSON") };
    let first = late(false, response, Arc::clone(&reported)).await;
    let denies = Server::start(vec![refuse(Code::Forbidden)]).await;
    let client = client_of(&[&first, &denies.address], 600_000);
    let calling = tokio::spawn(async move { client.cancel(JobId::parse("a").unwrap()).await });
    wait_for_async("a request", Duration::from_mins(10), async || !denies.received().is_empty())
        .await;
    reported.notify_one();
    calling.await.unwrap().unwrap();
}

/// A lost response makes the outcome of the whole call unknown, although the last server said "certainly not applied".
#[tokio::test]
async fn a_lost_answer_is_not_forgotten_for_a_later_refusal() {
    // The requested pause ends the call. Otherwise its deadline could cut the last attempt short, and lose that
    // response.
    let not_now = || {
        Reply::Refuse(Box::new(ApiError::new(Code::NoLeader, "No.").with("retry_after_ms", 60_000)))
    };
    let server = Server::start(vec![Reply::Drop, not_now()]).await;
    let client = client_of(&[&server.address], 5000);
    let error = client.add(AddRequest::default()).await.unwrap_err();
    assert!(matches!(error, ClientError::Unknown { .. }), "{error:?}");
    let server = Server::start(vec![not_now()]).await;
    let error = client_of(&[&server.address], 5000).add(AddRequest::default()).await;
    assert!(matches!(error, Err(ClientError::Api(error)) if error.code == Code::NoLeader));
}

#[tokio::test]
async fn what_is_no_answer_is_called_so() {
    for reply in [Reply::Text(404, "<html>"), Reply::Text(200, "hello")] {
        let server = Server::start(vec![reply]).await;
        let client = client_of(&[&server.address], 5000);
        let error = client.work_status().await.unwrap_err();
        assert!(matches!(error, ClientError::BadAnswer { .. }), "{error:?}");
        assert_eq!(server.received().len(), 1);
    }
    // A proxy may soon reach its server again, so a call is repeated, unless it asks about the present.
    let of_proxy = Reply::Text(502, "<html>");
    let server = Server::start(vec![of_proxy.clone(), of_proxy, settled()]).await;
    let client = client_of(&[&server.address], 5000);
    let error = client.health().await.unwrap_err();
    assert!(matches!(error, ClientError::BadAnswer { .. }), "{error:?}");
    client.cancel(JobId::parse("a").unwrap()).await.unwrap();
    assert_eq!(server.received().len(), 3);
}

/// New codes may be added to the API at any time. Today's client must understand an error that has such a code.
#[tokio::test]
async fn a_newer_servers_code_is_read_by_its_status() {
    let newer = r#"{"error": "Draining.", "code": "draining", "retryable": true, "applied": "no"}"#;
    let server = Server::start(vec![Reply::Text(503, newer), settled()]).await;
    let client = client_of(&[&server.address], 5000);
    client.cancel(JobId::parse("a").unwrap()).await.unwrap();
    let newer = r#"{"error": "Held.", "code": "on_hold", "retryable": false, "applied": "no"}"#;
    let server = Server::start(vec![Reply::Text(409, newer)]).await;
    let error = client_of(&[&server.address], 5000).cancel(JobId::parse("a").unwrap()).await;
    let Err(ClientError::Api(error)) = error else { panic!("{error:?}") };
    assert_eq!((error.code, error.error.as_str()), (Code::WrongState, "Held."));
    assert_eq!(error.details["code"], "on_hold");
}

#[tokio::test]
async fn a_question_about_the_present_is_asked_once() {
    let server = Server::start(vec![refuse(Code::NotReady)]).await;
    let client = client_of(&[&server.address], 5000);
    let error = client.ready().await.unwrap_err();
    assert!(matches!(error, ClientError::Api(error) if error.code == Code::NotReady));
    assert_eq!(server.received().len(), 1);
}

#[tokio::test]
async fn get_waits_in_the_query() {
    let job = json!({"work_id": "a", "queue": "q", "work_type": "t", "state": "completed", "priority": 1,
        "attempt": 1, "max_attempts": 3, "attempts": [], "added_at_ms": 1, "rev": 3});
    let server = Server::start(vec![Reply::Json(job)]).await;
    let client = client_of(&[&server.address], 5000);
    let job = client.get(&JobId::parse("a").unwrap(), Duration::from_secs(90)).await.unwrap();
    assert_eq!(job.value.job.work_type, WorkType::parse("t").ok());
    let requests = server.received();
    let wait_ms: u64 = requests[0].0.strip_prefix("/work/get/a?wait_ms=").unwrap().parse().unwrap();
    assert!((1000..=60_000).contains(&wait_ms), "at most one long poll's wait: {requests:?}");
}

#[tokio::test]
async fn only_one_wait_of_a_client_has_short_polls() {
    let job = json!({"work_id": "a", "state": "completed", "rev": 3});
    let server = Server::start(vec![Reply::Json(job)]).await;
    let (client, id) = (client_of(&[&server.address], 30_000), JobId::parse("a").unwrap());
    let wait = || async { client.get(&id, Duration::from_secs(90)).await.unwrap() };
    tokio::join!(wait(), wait(), wait());
    let calls = server.calls();
    let lengths = calls.iter().filter_map(|(path, _)| path.split_once('=')?.1.parse::<u64>().ok());
    assert_eq!(lengths.filter(|wait_ms| *wait_ms < 15_000).count(), 1, "{calls:?}");
}

#[tokio::test]
async fn a_wait_warns_once_of_each_failed_attempt() {
    let attempts = [
        json!({"attempt": 1, "token": 4, "node_id": "w", "claimed_at_ms": 1, "end": "failed", "error": "down\ntrace"}),
        json!({"attempt": 2, "token": 6, "node_id": "w", "claimed_at_ms": 2, "end": "expired"}),
    ];
    let job = |state: &str, used: usize| {
        Reply::Json(json!({"work_id": "a", "state": state, "attempt": used, "max_attempts": 25,
            "attempts": attempts[..used], "ready_in_ms": 900 * used, "rev": 3}))
    };
    let replies =
        vec![job("scheduled", 1), job("scheduled", 1), job("scheduled", 2), job("completed", 2)];
    let server = Server::start(replies).await;
    let (sender, warnings) = std::sync::mpsc::channel();
    let client = client_of(&[&server.address], 30_000)
        .on_warning(move |text| sender.send(text.to_owned()).unwrap());
    client.get(&JobId::parse("a").unwrap(), Duration::from_secs(90)).await.unwrap();
    assert_eq!(
        warnings.try_iter().collect::<Vec<String>>(),
        [
            "job a: attempt 1 of 25 failed: down; the next is due in 1 s",
            "job a: attempt 2 of 25 was lost: its lease expired; the next is due in 2 s",
        ]
    );
}

#[tokio::test]
async fn a_wait_for_a_dead_letter_continues_and_warns_once() {
    let job = |state: &str| {
        Reply::Json(
            json!({"work_id": "a", "queue": "dead", "dead_letter_of": "q", "state": state, "rev": 3}),
        )
    };
    let server =
        Server::start(vec![job("pending"), job("claimed"), job("pending"), job("completed")]).await;
    let (sender, warnings) = std::sync::mpsc::channel();
    let client = client_of(&[&server.address], 30_000)
        .on_warning(move |text| sender.send(text.to_owned()).unwrap());
    let ended = client.get(&JobId::parse("a").unwrap(), Duration::from_secs(90)).await.unwrap();
    assert!(is_terminal(ended.value.job.state));
    let warnings: Vec<String> = warnings.try_iter().collect();
    assert_eq!(
        warnings,
        ["job a has moved from q to the dead-letter queue dead; still waiting for it to end"]
    );
}

// Situation: the first response is lost, and then the server says "not now". Claim: all three requests of a call have
// the same request id, and the next call has another id.
#[tokio::test]
async fn a_repeated_operation_keeps_its_request_id() {
    let done = |status: &str| json!({"status": status, "queue": "q", "node_id": "w", "rev": 7});
    let (queue, worker) = (QueueName::parse("q").unwrap(), WorkerId::parse("w").unwrap());
    let mut ids = vec![];
    for operation in ["pause", "resume", "purge", "delete", "drain", "undrain"] {
        let response = Reply::Json(done("resumed"));
        let server = Server::start(vec![Reply::Drop, refuse(Code::NoLeader), response]).await;
        let client = client_of(&[&server.address], 5000);
        let ended = match operation {
            "pause" => client.pause_queue(&queue).await.map(drop),
            "resume" => client.resume_queue(&queue).await.map(drop),
            "purge" => client.purge_queue(&queue).await.map(drop),
            "delete" => client.delete_queue(&queue).await.map(drop),
            "drain" => client.drain_worker(&worker).await.map(drop),
            _ => client.resume_worker(&worker).await.map(drop),
        };
        ended.unwrap();
        let requests = server.received();
        assert!(
            requests.len() == 3 && requests.iter().all(|request| *request == requests[0]),
            "{requests:?}"
        );
        ids.push(requests[0].1["request_id"].as_str().unwrap().to_owned());
    }
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), 6);
}

#[tokio::test]
async fn a_list_goes_on_where_the_servers_page_ended() {
    let page = json!({"items": [], "next": "of the server's", "rev": 1});
    let server = Server::start(vec![Reply::Json(page)]).await;
    let client = client_of(&[&server.address], 5000);
    let request = ListRequest { limit: 3, ..ListRequest::default() };
    let first = client.list(&request).await.unwrap();
    client.list(&ListRequest { after: first.value.next, ..request }).await.unwrap();
    let paths: Vec<String> = server.received().into_iter().map(|(path, _)| path).collect();
    assert_eq!(paths, ["/work/list?limit=3", "/work/list?limit=3&after=of%20the%20server%27s"]);
}

#[tokio::test]
async fn a_save_is_retried_without_a_leader_but_not_in_a_shortage() {
    for code in [Code::MemoryFull, Code::DiskFull] {
        let server = Server::start(vec![refuse(Code::NoLeader), refuse(code)]).await;
        let save =
            wire::SaveRequest::parse(br#"{"work_id":"a","token":7,"step":"s","value":1}"#).unwrap();
        let error = client_of(&[&server.address], 20_000).save(&save).await.unwrap_err();
        assert!(error.is_shortage(), "{error}");
        assert_eq!(server.calls().len(), 2);
    }
}

#[tokio::test]
async fn only_a_search_of_the_archive_may_outlast_the_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address: Uri = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    let client = client_of(&[&address], 50);
    let mut archived = ListRequest::default();
    archived.past.archived = Some(true);

    // The server responds to the first count only after a later, ordinary count has timed out.
    let respond = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
        client.count(&ListRequest::default()).await.unwrap_err();

        let body = r#"{"count":3,"rev":7}"#;
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).await.unwrap();
        stream
    };
    let both = async { tokio::join!(client.count(&archived), respond) };
    let (counted, _stream) = tokio::time::timeout(Duration::from_secs(30), both).await.unwrap();
    assert_eq!(counted.unwrap().value.count, 3);
}

#[tokio::test]
async fn a_refused_compaction_is_retried_only_until_the_timeout() {
    let server = Server::start(vec![refuse(Code::NotReady)]).await;
    let client = client_of(&[&server.address], 200);

    let ended = tokio::time::timeout(Duration::from_secs(30), client.compact()).await.unwrap();
    assert!(matches!(ended, Err(ClientError::Api(error)) if error.code == Code::NotReady));
}
