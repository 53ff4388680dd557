//! The retention of finished jobs as a setting.

use std::sync::Arc;

use quorate::node::Consistency;
use serde_json::{Value, json};
use state::State;

use crate::{
    disks::FakeMemory,
    history::archive_in,
    support::{Setup, SkippingClock, TIMEOUT, TestNode, eventually},
};

#[tokio::test(flavor = "multi_thread")]
async fn retention_is_a_setting_within_limits() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let periods = |response: Value| json!([response["retention_ms"], response["id_retention_ms"]]);
    assert_eq!(periods(site.get("/retention").await.json()), json!([3_600_000, 7_200_000]));
    let set = site.put("/retention", r#"{"retention_ms":"5m"}"#).await;
    assert_eq!(periods(set.json()), json!([300_000, 600_000]));
    for body in ["{}", r#"{"retention_ms":299999}"#, r#"{"retention_ms":"91d"}"#] {
        let refused = site.put("/retention", body).await;
        assert_eq!(refused.failed(400, "invalid_argument")["field"], "retention_ms");
    }
    assert_eq!(periods(site.get("/retention").await.json()), json!([300_000, 600_000]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nearly_full_server_evicts_old_results_after_the_retention_is_shortened() {
    let (clock, memory) = (SkippingClock::start(), Arc::new(FakeMemory::with(4000)));
    let site =
        Setup { clock: clock.clone(), memory: memory.clone(), ..Setup::default() }.start().await;
    site.until_upgraded().await;
    let finish = async |id: &str, seconds_after: u64| {
        site.add(json!({"work_id": id})).await;
        site.settle("complete", &site.claim().await, json!({"result": 7})).await;
        clock.skip(seconds_after * 1000);
    };
    finish("old", 60).await;
    assert_eq!(site.put("/retention", r#"{"retention_ms":"5m"}"#).await.status, 200);
    clock.skip(1);
    finish("new", 2).await;
    memory.set(350);
    site.job_when("old", "result", Value::Null).await;
    assert_eq!(site.job_when("new", "tombstone", json!(true)).await["result"], 7);
    finish("last", 600).await;
    eventually("the new id is forgotten", async || site.get("/work/get/new").await.status == 404)
        .await;
    assert_eq!(site.add(json!({"work_id": "old"})).await["duplicate"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_is_newest_first_with_any_retention() {
    for retention in ["5m", "7d"] {
        let (clock, directory) = (SkippingClock::start(), tempfile::tempdir().unwrap());
        let archive = archive_in(&directory).await;
        let site = Setup { clock: clock.clone(), archive, ..Setup::default() }.start().await;
        site.until_upgraded().await;
        site.put("/retention", &json!({"retention_ms": retention}).to_string()).await;
        let failure = json!({"error": "no", "retry": false});
        for (id, verb, more) in
            [("1", "complete", json!({})), ("2", "fail", failure), ("3", "complete", json!({}))]
        {
            site.add(json!({"work_id": id})).await;
            site.settle(verb, &site.claim().await, more).await;
            clock.skip(2 * 3_600_000);
        }
        site.add(json!({})).await;
        eventually("all three jobs are listed in order", async || {
            let jobs = site.get("/work/history").await.json()["history"].take();
            (0..3).map(|at| &jobs[at]["work_id"]).eq(["3", "2", "1"])
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_dependency_comes_from_the_archive_or_is_marked() {
    let directory = tempfile::tempdir().unwrap();
    let whole = json!([{"work_id": "part", "state": "completed", "result": 7}]);
    let marked = json!([{"work_id": "part", "state": "completed", "omitted": true}]);
    let with_archive = Setup { archive: archive_in(&directory).await, ..Setup::default() };
    for (setup, expected) in
        [(with_archive, vec![&whole, &whole]), (Setup::default(), vec![&marked, &marked])]
    {
        let clock = SkippingClock::start();
        let site = Setup { clock: clock.clone(), ..setup }.start().await;
        site.until_upgraded().await;
        site.put("/retention", r#"{"retention_ms":"5m"}"#).await;
        site.add(json!({"work_id": "part"})).await;
        site.settle("complete", &site.claim().await, json!({"result": 7})).await;
        site.add(json!({"work_id": "sum", "depends_on": ["part"]})).await;
        site.settle("fail", &site.claim().await, json!({"retry": false})).await;
        // First the job is removed, and then its tombstone.
        for (dependencies, tombstones) in expected.into_iter().zip([1, 0]) {
            clock.skip(301_000);
            site.add(json!({"queue": "other"})).await;
            eventually("the dependency is removed", async || {
                let job = site.get("/work/get/part").await.json();
                site.get("/retention").await.json()["tombstones"] == tombstones
                    && job["result"] == dependencies[0]["result"]
            })
            .await;
            site.call("/work/retry", json!({"work_id": "sum"})).await;
            let claim = json!({"node_id": "w1", "queues": ["default"], "dependencies": true});
            let work = site.call("/work/claim", claim).await["work"].take();
            assert_eq!(&work["dependencies"], dependencies);
            site.settle("fail", &work, json!({"retry": false})).await;
        }
    }
}

// Situation: a job is retried after its three dependencies are forgotten. Its payload names one, and another tenant reuses the id
// of another.
#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_dependency_is_omitted_under_an_id_that_is_safe_to_show() {
    let clock = SkippingClock::start();
    let site = Setup { clock: clock.clone(), key: Some(1), ..Setup::default() }.start().await;
    eventually("it is closed", async || site.handle.is_closed()).await;
    site.until_upgraded().await;
    let call = async |token: &str, path: &str, body: Value| {
        let headers = [("Authorization", token)];
        let reply = site.send("POST", path, &headers, body.to_string().as_bytes()).await;
        assert!(reply.status < 300, "{path}: {reply:?}");
        reply.json()
    };
    let token_for = async |queue: &str| {
        let token = json!({"name": queue, "scopes": ["work"], "queues": [queue]});
        let created = call(&site.operator().1, "/tokens", token).await;
        format!("Bearer {}", created["secret"].as_str().unwrap())
    };
    let run = async |token: &str, queue: &str, verb: &str, mut end: Value| {
        let claim = json!({"node_id": "w", "queues": [queue], "dependencies": true});
        let mut work = call(token, "/work/claim", claim).await["work"].take();
        (end["work_id"], end["token"]) = (work["work_id"].take(), work["token"].take());
        call(token, &format!("/work/{verb}"), end).await;
        work["dependencies"].take()
    };
    let (all, parts) = (site.operator().1, ["named", "secret", "reused"]);
    for id in parts {
        call(&all, "/work/add", json!({"work_id": id, "queue": "b"})).await;
        run(&all, "b", "complete", json!({"result": 7})).await;
    }
    let payload = json!({"part": {"$result": "named"}});
    let sum = json!({"work_id": "sum", "queue": "a", "depends_on": parts, "payload": payload});
    call(&all, "/work/add", sum).await;
    run(&all, "a", "fail", json!({"retry": false})).await;
    eventually("the dependencies are forgotten", async || {
        clock.skip(3_600_000);
        call(&site.operator().1, "/work/add", json!({"queue": "other"})).await;
        let known =
            |state: &State| parts.iter().any(|id| state.job(&id.parse().unwrap()).is_some());
        !site.handle.read(Consistency::Stale, TIMEOUT, known).await.unwrap().value
    })
    .await;
    call(&token_for("c").await, "/work/add", json!({"work_id": "reused", "queue": "c"})).await;

    let all = site.operator().1;
    for (token, ids) in [
        (&all, ["named", "secret", "unknown-"]),
        (&token_for("a").await, ["named", "unknown-", "unknown-"]),
    ] {
        call(&all, "/work/retry", json!({"work_id": "sum"})).await;
        let listed = run(token, "a", "fail", json!({"retry": false})).await;
        for (at, id) in ids.into_iter().enumerate() {
            assert!(
                listed[at]["work_id"].as_str().is_some_and(|work_id| work_id.starts_with(id)),
                "{listed}"
            );
            assert_eq!(listed[at]["omitted"], true);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_dependency_that_expired_is_listed_as_failed() {
    let clock = SkippingClock::start();
    let site = Setup { clock: clock.clone(), ..Setup::default() }.start().await;
    site.until_upgraded().await;
    site.add(json!({"work_id": "part", "queue": "b", "expires_in_ms": 60_000})).await;
    site.add(json!({"work_id": "sum", "depends_on": ["part"]})).await;
    eventually("the dependency is forgotten", async || {
        clock.skip(3_600_000);
        site.add(json!({"queue": "other"})).await;
        let known = |state: &State| state.job(&"part".parse().unwrap()).is_some();
        !site.handle.read(Consistency::Stale, TIMEOUT, known).await.unwrap().value
    })
    .await;
    site.call("/work/retry", json!({"work_id": "sum", "ignore_dependencies": true})).await;
    let claim = json!({"node_id": "w", "queues": ["default"], "dependencies": true});
    let listed = site.call("/work/claim", claim).await["work"]["dependencies"].take();
    assert_eq!(listed, json!([{"work_id": "part", "state": "failed"}]));
}
