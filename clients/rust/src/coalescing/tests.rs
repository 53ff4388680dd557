use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::timeout;

use super::*;
use crate::{
    batches::IN_FLIGHT,
    scripted::{Reply, Server, client_of, refuse},
    wire::queue::{JobId, WorkerId},
    wire::{ApiError, Code},
};

const TIMEOUT_MS: u64 = 5000;

async fn scripted(script: Vec<Reply>) -> (Server, Coalescing) {
    let server = Server::start(script).await;
    let client = Coalescing::new(client_of(&[&server.address], TIMEOUT_MS));
    (server, client)
}

fn job(id: &str) -> AddRequest {
    AddRequest { work_id: Some(JobId::parse(id).unwrap()), ..AddRequest::default() }
}

fn added(items: &[Value]) -> Reply {
    Reply::Json(json!({"status": "added", "count": 0, "work_ids": [], "items": items, "rev": 7}))
}

fn of(id: &str) -> Value {
    json!({"work_id": id, "duplicate": false})
}

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        tokio::task::yield_now().await;
    }
}

fn claim(wait_ms: u64) -> ClaimRequest {
    let wait_ms = Some(wait_ms);
    ClaimRequest { wait_ms, ..ClaimRequest::new(WorkerId::parse("w").unwrap()) }
}

fn granted(ids: &[&str]) -> Reply {
    let work = |id: &&str| {
        json!({"work_id": id, "queue": "default", "work_type": "default", "payload": 1, "priority": 50,
            "attempt": 1, "max_attempts": 3, "token": 7, "lease_ms": 30000, "lease_expires_in_ms": 30000,
            "added_at_ms": 1, "tags": {}})
    };
    let items: Vec<Value> = ids.iter().map(work).collect();
    Reply::Json(json!({"status": "claimed", "count": items.len(), "items": items, "rev": 7}))
}

#[tokio::test]
async fn adds_at_the_same_time_are_one_request_and_each_has_its_own_answer() {
    let full = ApiError::new(Code::QueueFull, "No.").at("items", 1);
    let refused = serde_json::to_value(full).unwrap();
    let (server, client) = scripted(vec![added(&[of("a"), refused, of("c")])]).await;
    let (first, second, third) =
        tokio::join!(client.add(job("a")), client.add(job("b")), client.add(job("c")));
    let requests = server.received();
    assert_eq!(requests.len(), 1, "{requests:?}");
    assert_eq!(
        (&*requests[0].0, requests[0].1["items"].as_array().unwrap().len()),
        ("/work/add_batch", 3)
    );
    assert_eq!((first.unwrap().work_id.as_str(), third.unwrap().work_id.as_str()), ("a", "c"));
    let Err(ClientError::Api(refusal)) = second else { panic!("{second:?}") };
    assert_eq!(*refusal, ApiError::new(Code::QueueFull, "No."), "as if it had come alone");
}

#[tokio::test]
async fn what_is_asked_meanwhile_goes_with_the_next_request() {
    let (server, client) = scripted(vec![Reply::Hang]).await;
    for (others, id) in ["a", "b", "c", "d"].into_iter().enumerate() {
        let client = client.clone();
        tokio::spawn(async move { client.add(job(id)).await });
        until(|| server.received().len() > others.min(IN_FLIGHT - 1)).await;
    }
    assert_eq!(server.received().len(), IN_FLIGHT, "the others wait for one of them to end");
}

#[tokio::test]
async fn one_that_spoils_a_batch_is_the_only_one_refused() {
    let script = vec![refuse(Code::InvalidJson), added(&[of("a")]), refuse(Code::InvalidJson)];
    let (server, client) = scripted(script).await;
    let (good, bad) = tokio::join!(client.add(job("a")), client.add(job("b")));
    assert_eq!(good.unwrap().work_id.as_str(), "a");
    assert!(matches!(&bad, Err(ClientError::Api(refusal)) if refusal.code == Code::InvalidJson));
    assert_eq!(server.received().len(), 3);
}

#[tokio::test]
async fn claimants_share_a_claim_and_who_gets_nothing_goes_on_waiting() {
    let (server, client) = scripted(vec![granted(&["a", "b"]), granted(&["c"])]).await;
    let got = tokio::join!(
        client.claim(claim(9000)),
        client.claim(claim(8000)),
        client.claim(claim(9000))
    );
    let ids = <[_; 3]>::from(got).into_iter().map(|work| match work.unwrap().unwrap() {
        Work::Granted(work) => work.work_id.as_str().to_owned(),
        Work::Lost(lost) => panic!("{lost:?}"),
    });
    assert_eq!(ids.collect::<Vec<_>>(), ["a", "b", "c"]);
    let requests = server.received();
    assert_eq!([&requests[0].1["max"], &requests[1].1["max"]], [3, 1]);
    assert!(requests[0].1["wait_ms"].as_u64().unwrap() <= 8000, "the shortest wait: {requests:?}");
}

// Situation: all requests wait for a job for an hour, and another claimant waits for a slot in them. Claim: a
// claimant with less time gets its own request when its time is up, and gets the job that is there.
#[tokio::test]
async fn a_claimant_whose_time_is_up_does_not_wait_for_the_polls_of_others() {
    let (server, client) =
        scripted(vec![Reply::Hang, Reply::Hang, granted(&["a"]), granted(&[])]).await;
    wait_for_an_hour(&server, &client).await;
    let in_time = async |wait_ms| {
        let claimed = timeout(Duration::from_millis(TIMEOUT_MS), client.claim(claim(wait_ms)));
        claimed.await.expect("it is not held up").unwrap()
    };
    assert!(matches!(in_time(0).await, Some(Work::Granted(work)) if work.work_id.as_str() == "a"));
    assert!(in_time(30).await.is_none());
    let requests = server.received();
    let alone = |(_, body): &(String, Value)| body["max"] == 1 && body.get("wait_ms").is_none();
    assert!(
        requests.len() == 4 && requests[2..].iter().all(alone),
        "the others wait on: {requests:?}"
    );
}

#[tokio::test]
async fn claimants_whose_time_is_up_share_one_request_more() {
    let (server, client) = scripted(vec![Reply::Hang]).await;
    wait_for_an_hour(&server, &client).await;
    for _ in 0..3 {
        let unanswered = timeout(Duration::from_millis(50), client.claim(claim(0))).await;
        assert!(unanswered.is_err(), "{unanswered:?}");
    }
    assert_eq!(server.received().len(), IN_FLIGHT + 1);
}

/// Fills all slots for requests with long polls, and adds a claimant that finds no slot.
async fn wait_for_an_hour(server: &Server, client: &Coalescing) {
    for others in 0..=IN_FLIGHT {
        let client = client.clone();
        tokio::spawn(async move { client.claim(claim(3_600_000)).await });
        until(|| server.received().len() > others.min(IN_FLIGHT - 1)).await;
    }
}

#[tokio::test]
async fn a_claim_that_finds_nothing_in_time_says_so() {
    let (_server, client) = scripted(vec![granted(&[])]).await;
    assert!(client.claim(claim(0)).await.unwrap().is_none());
    assert!(client.claim(claim(30)).await.unwrap().is_none());
}

#[tokio::test]
async fn a_job_granted_to_a_claimant_that_left_is_released() {
    let (server, client) = scripted(vec![granted(&["a"])]).await;
    tokio::select! { biased;
        early = client.claim(claim(9000)) => panic!("{early:?}"),
        () = until(|| !server.received().is_empty()) => {}
    }
    until(|| server.received().len() > 1).await;
    let requests = server.received();
    assert_eq!((&*requests[1].0, &requests[1].1["work_id"]), ("/work/release", &json!("a")));
}

// Situation: a worker ends while the response to its claim is on its way. Claim: it learns of the job, so it can release the job.
#[tokio::test]
async fn a_withdrawn_claim_still_brings_the_job_that_it_got() {
    let (server, client) = scripted(vec![Reply::Hang, granted(&["a"])]).await;
    let withdraw = async {
        until(|| !server.received().is_empty()).await;
        client.withdraw_claims();
    };
    let (work, ()) = tokio::join!(client.claim(claim(9000)), withdraw);
    assert!(matches!(work, Ok(Some(Work::Granted(_)))), "{work:?}");
    assert!(client.claim(claim(9000)).await.unwrap().is_none());
    let requests = server.received();
    let [(_, first), (_, again)] = &requests[..] else { panic!("{requests:?}") };
    assert_eq!((&again["request_id"], again.get("wait_ms")), (&first["request_id"], None));
}

// Situation: three tasks complete their jobs at once, and one of them wants another kind of job. Claim: one request does it,
// with a claim for the two that agree; a job that none of them gets is released.
#[tokio::test]
async fn completions_at_the_same_time_share_a_claim() {
    let done = json!({"status": "completed", "work_id": "?", "rev": 7});
    let refused = ApiError::new(Code::StaleToken, "No.").at("items", 1);
    let Reply::Json(granted) = granted(&["x", "y"]) else { panic!("it is JSON") };
    let response = json!({"items": [done, refused, done], "next": granted["items"], "rev": 7});
    let (server, client) = scripted(vec![Reply::Json(response)]).await;
    let end = |id: &str, queues: Vec<_>| {
        let work_id = JobId::parse(id).unwrap();
        let token = wire::queue::Token(1);
        let request = CompleteRequest::new(work_id, token);
        client.complete_and_claim(request, ClaimRequest { queues, ..claim(9) })
    };
    let other = vec!["other".parse().unwrap()];
    let (first, second, third) = tokio::join!(end("a", vec![]), end("b", vec![]), end("c", other));
    let Ok((_, Some(Work::Granted(next)))) = first else { panic!("{first:?}") };
    assert_eq!(next.work_id.as_str(), "x");
    assert!(matches!(second, Err(ClientError::Api(error)) if error.code == Code::StaleToken));
    assert!(third.unwrap().1.is_none(), "it claims again");
    until(|| server.received().len() == 2).await;
    let requests = server.received();
    assert_eq!(
        (&*requests[0].0, &requests[0].1["next"]["max"]),
        ("/work/complete_batch", &json!(2))
    );
    assert_eq!((&*requests[1].0, &requests[1].1["work_id"]), ("/work/release", &json!("y")));
}
