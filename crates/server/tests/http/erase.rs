//! A discard erases finished jobs, in the state and in the archive. `tests/cluster/erase.rs` has restarts and the servers' files.

use serde_json::{Value, json};

use crate::{
    archive_search::list,
    audit::audited,
    history::ArchiveFixture,
    logs::store,
    support::{TIMEOUT, TestNode, ids},
};

const FINISHED: [&str; 4] = ["completed", "failed", "cancelled", "expired"];
/// More calls than any discard here takes.
const CALLS_MAX: usize = 50;

/// The text that a job has in one of its parts.
fn secret(id: &str, part: &str) -> String {
    format!("secret-{id}-{part}")
}

/// Adds a job of this share, and ends it in this state. Returns the parts that have their [`secret`].
async fn finish(site: &TestNode, id: &str, share: &str, state: &str) -> &'static [&'static str] {
    let expires_in_ms = (state == "expired").then_some(50);
    let job = json!({"work_id": id, "queue": "docs", "share": share, "payload": secret(id, "payload"),
        "expires_in_ms": expires_in_ms});
    site.add(job).await;
    if state == "cancelled" {
        site.call("/work/cancel", json!({"work_id": id})).await;
    }
    if matches!(state, "cancelled" | "expired") {
        assert_eq!(site.ended(id).await["state"], state);
        return &["payload"];
    }

    let work = site.claim().await;
    store(site, &work, 0, &secret(id, "log")).await;
    site.settle("save", &work, json!({"number": 1, "value": secret(id, "checkpoint")})).await;
    if state == "completed" {
        site.settle("complete", &work, json!({"result": secret(id, "result")})).await;
        return &["payload", "log", "result"];
    }
    site.settle("fail", &work, json!({"retry": false, "error": secret(id, "error")})).await;
    &["payload", "log", "checkpoint", "error"]
}

/// Returns the parts of a job that any read still shows.
async fn readable(site: &TestNode, id: &str) -> Vec<&'static str> {
    let of_job = ["get", "saved", "logs", "why"].map(|read| format!("/work/{read}/{id}"));
    let of_all = ["/work/list?archived=true", "/work/history", "/work/errors"].map(str::to_owned);
    let mut text = String::new();
    for path in of_job.into_iter().chain(of_all) {
        let reply = site.get(&path).await;
        assert!(reply.status < 500, "{path}: {}", reply.json());
        text.push_str(&String::from_utf8_lossy(&reply.body));
    }

    let parts = ["payload", "log", "checkpoint", "result", "error"];
    parts.into_iter().filter(|part| text.contains(&secret(id, part))).collect()
}

async fn discard(site: &TestNode, id: &str) -> Value {
    site.call("/work/discard", json!({"work_id": id})).await
}

/// Sends a bulk discard, and follows its `next`. Returns all responses.
async fn discard_all(site: &TestNode, mut request: Value) -> Vec<Value> {
    request["do"] = json!("discard");
    let mut responses = Vec::new();
    for _ in 0..CALLS_MAX {
        let response = site.call("/work/bulk", request.clone()).await;
        request["after"] = response["next"].clone();
        responses.push(response);
        if request["after"].is_null() {
            return responses;
        }
    }
    panic!("the discard has no last call: {responses:?}");
}

fn total(responses: &[Value], field: &str) -> u64 {
    responses.iter().filter_map(|response| response[field].as_u64()).sum()
}

/// The ids of all jobs in the archive and in the state.
async fn remaining(site: &TestNode) -> String {
    ids(&list(site, "brief=true", 100).await).join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_discard_leaves_only_the_tombstone_of_a_job_in_any_finished_state() {
    let fixture = ArchiveFixture::start().await;
    let site = &fixture.site;
    let parts_of_other = finish(site, "other", "ann", "completed").await;
    for state in FINISHED {
        let parts = finish(site, state, "ann", state).await;
        assert_eq!(readable(site, state).await, parts, "{state}");

        assert_eq!(discard(site, state).await["count"], 1, "{state}");
        assert_eq!(readable(site, state).await, [""; 0], "{state}");
        let job = site.job(state).await;
        assert_eq!(json!([job["tombstone"], job["state"]]), json!([true, state]));
        assert_eq!(discard(site, state).await["count"], 0, "{state}");
    }

    // Only the other job gets to the archive.
    fixture.archive_all(1).await;
    assert_eq!(remaining(site).await, "other");
    assert_eq!(readable(site, "other").await, parts_of_other);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfinished_job_is_not_discarded() {
    let fixture = ArchiveFixture::start().await;
    let site = &fixture.site;
    site.add(json!({"work_id": "held", "lease_ms": "10m"})).await;
    site.claim().await;
    site.add(json!({"work_id": "pending"})).await;

    for id in ["held", "pending"] {
        let body = json!({"work_id": id}).to_string();
        site.post("/work/discard", &body).await.failed(409, "wrong_state");
    }
    let unfinished = json!({"do": "discard", "where": {"state": ["completed", "pending"]}});
    site.refuses("/work/bulk", unfinished, "where.state").await;
    let responses = discard_all(site, json!({"where": {"state": FINISHED}})).await;
    assert_eq!(total(&responses, "count"), 0);
    assert_eq!(remaining(site).await, "held pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archived_job_is_erased_with_or_without_its_tombstone() {
    let fixture = ArchiveFixture::start().await;
    let site = &fixture.site;
    let parts = finish(site, "old", "ann", "completed").await;
    fixture.archive_all(1).await;
    finish(site, "recent", "ann", "completed").await;
    finish(site, "other", "ann", "completed").await;
    fixture.archive_all(3).await;

    for id in ["old", "recent"] {
        assert_eq!(site.job(id).await["archived"], true);
        assert_eq!(readable(site, id).await, parts, "{id}");
        assert_eq!(discard(site, id).await["count"], 1, "{id}");
        assert_eq!(readable(site, id).await, [""; 0], "{id}");
    }
    site.get("/work/get/old").await.failed(404, "not_found");
    assert_eq!(site.job("recent").await["tombstone"], true);
    assert_eq!(readable(site, "other").await, parts);

    // A new job with the id of an erased one isn't affected.
    finish(site, "old", "ann", "completed").await;
    assert_eq!(readable(site, "old").await, parts);
    assert_eq!(remaining(site).await, "other old");
}

/// Finishes a completed and a failed job of `ann`, and a completed job of `bob`, first for the archive and then for the state.
async fn two_customers() -> ArchiveFixture {
    let fixture = ArchiveFixture::start().await;
    for age in ["old", "new"] {
        finish(&fixture.site, &format!("ann-{age}"), "ann", "completed").await;
        finish(&fixture.site, &format!("failed-{age}"), "ann", "failed").await;
        finish(&fixture.site, &format!("bob-{age}"), "bob", "completed").await;
        if age == "old" {
            fixture.archive_all(3).await;
        }
    }
    fixture
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_erases_one_customer_in_the_state_and_in_the_archive() {
    for limit in [1, 100] {
        let fixture = two_customers().await;
        let site = &fixture.site;
        let others = list(site, "share=bob", 100).await;
        let filter = json!({"share": "ann", "state": FINISHED});

        let dry =
            discard_all(site, json!({"where": filter, "limit": limit, "dry_run": true})).await;
        assert_eq!(total(&dry, "count"), 4);
        let summary = json!({"do": "discard", "where": filter, "dry_run": true, "summary": true});
        assert_eq!(site.call("/work/bulk", summary).await["count"], 4);

        let responses = discard_all(site, json!({"where": filter, "limit": limit})).await;
        assert_eq!(total(&responses, "count"), 4, "{responses:?}");
        for response in &responses {
            assert!(response["count"].as_u64() <= Some(limit), "{response}");
            assert_eq!(response.get("unsearched"), None);
        }
        for id in ["ann-old", "ann-new", "failed-old", "failed-new"] {
            assert_eq!(readable(site, id).await, [""; 0], "{id}");
        }

        assert_eq!(list(site, "order=oldest", 100).await, others);
        for id in ["bob-old", "bob-new"] {
            assert_eq!(readable(site, id).await, ["payload", "log", "result"], "{id}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_a_filter_discards_only_failed_jobs_of_the_state() {
    let fixture = two_customers().await;
    for (filter, expected) in [
        (json!({"share": "ann"}), "ann-old failed-old bob-old ann-new bob-new"),
        (json!({"share": "ann", "archived": true}), "ann-old bob-old ann-new bob-new"),
        (json!({"share": "ann", "state": FINISHED, "archived": false}), "ann-old bob-old bob-new"),
        (json!({"work_ids": ["bob-old"], "state": "completed"}), "ann-old bob-new"),
    ] {
        let responses = discard_all(&fixture.site, json!({"where": filter})).await;
        assert_eq!(total(&responses, "count"), 1, "{filter}");
        assert_eq!(remaining(&fixture.site).await, expected, "{filter}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_discard_names_the_server_whose_archive_it_could_not_search() {
    let fixture = two_customers().await;
    assert!(fixture.archive.close(TIMEOUT));

    let request = json!({"where": {"share": "ann", "state": FINISHED}});
    let responses = discard_all(&fixture.site, request).await;
    assert_eq!(total(&responses, "count"), 2);
    assert_eq!(responses.last().unwrap()["unsearched"], json!(["n1"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_with_the_same_request_id_gets_the_same_count_and_erases_no_more() {
    let fixture = two_customers().await;
    let site = &fixture.site;
    let repeat = async |path: &str, request: Value| {
        let first = site.call(path, request.clone()).await;
        let second = site.call(path, request.clone()).await;
        assert_eq!(first.get("duplicate"), None, "{request}");
        assert_eq!(second["duplicate"], true, "{request}");
        assert_eq!(second["count"], first["count"]);
        // A caller that has lost the first response continues from this one.
        second
    };

    for id in ["bob-old", "bob-new"] {
        let response = repeat("/work/discard", json!({"work_id": id, "request_id": id})).await;
        assert_eq!(response["count"], 1, "{id}");
    }

    let mut after = Value::Null;
    let mut left = 4;
    for call in 0..CALLS_MAX {
        let request = json!({"do": "discard", "where": {"share": "ann", "state": FINISHED},
            "limit": 1, "after": after, "request_id": format!("call-{call}")});
        let response = repeat("/work/bulk", request).await;
        left -= response["count"].as_u64().unwrap();
        assert_eq!(site.get("/work/count?archived=true").await.json()["count"], left);

        after = response["next"].clone();
        if left == 0 || after.is_null() {
            break;
        }
    }
    assert_eq!(left, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archived_job_is_discarded_with_an_idempotency_key() {
    let fixture = two_customers().await;
    let (headers, body) = ([("Idempotency-Key", "once")], br#"{"work_id":"bob-old"}"#);
    let response = fixture.site.send("POST", "/work/discard", &headers, body).await.json();
    assert_eq!(response["count"], 1, "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_discarded_child_leaves_no_result_in_the_set_of_its_parent() {
    let fixture = ArchiveFixture::start().await;
    let site = &fixture.site;
    site.add(json!({"work_id": "parent", "lease_ms": "12h"})).await;
    let page = json!({"total": 3, "items": [{"payload": 0}, {"payload": 1}, {"payload": 2}]});
    site.settle("children", &site.claim().await, page).await;

    let mut children = Vec::new();
    for result in ["first", "second", "third"] {
        let child = site.claim().await;
        site.settle("complete", &child, json!({"result": result})).await;
        children.push(child["work_id"].as_str().unwrap().to_owned());
    }
    let results = async || {
        let set = site.get("/work/children/parent").await.json();
        assert_eq!(set["counts"]["completed"], 3, "{set}");
        let rows = set["items"].as_array().unwrap().iter();
        rows.map(|row| json!([row["result"], row["omitted"] == true])).collect::<Value>()
    };

    discard(site, &children[0]).await;
    assert_eq!(results().await, json!([[null, true], ["second", false], ["third", false]]));
    fixture.archive_all(2).await;
    discard(site, &children[2]).await;
    assert_eq!(results().await, json!([[null, true], ["second", false], [null, true]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_that_an_unfinished_job_needs_is_not_discarded() {
    let fixture = ArchiveFixture::start().await;
    let site = &fixture.site;
    let parts = finish(site, "needed", "ann", "completed").await;
    finish(site, "unneeded", "ann", "completed").await;
    site.add(json!({"work_id": "dependent", "payload": 1, "depends_on": ["needed"]})).await;

    site.refuses("/work/discard", json!({"work_id": "needed"}), "work_id").await;
    for is_dry in [true, false] {
        let request = json!({"where": {"share": "ann", "state": FINISHED}, "dry_run": is_dry});
        let responses = discard_all(site, request).await;
        let totals = [total(&responses, "count"), total(&responses, "skipped")];
        assert_eq!(totals, [1, 1], "{responses:?}");
    }
    assert_eq!(readable(site, "needed").await, parts);

    site.settle("complete", &site.claim().await, json!({})).await;
    assert_eq!(discard(site, "needed").await["count"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_job_is_not_discarded_while_a_dependent_waits_for_its_handler() {
    let fixture = ArchiveFixture::start().await;
    let site = &fixture.site;
    site.add(json!({"work_id": "running"})).await;
    let work = site.claim().await;
    site.add(json!({"work_id": "dependent", "depends_on": ["running"]})).await;
    site.call("/work/cancel", json!({"work_id": "running"})).await;
    site.refuses("/work/discard", json!({"work_id": "running"}), "work_id").await;

    let report = json!({"work_id": "running", "token": work["token"]});
    site.send("POST", "/work/release", &[], report.to_string().as_bytes()).await;
    assert_eq!(site.ended("dependent").await["state"], "failed");
    assert_eq!(discard(site, "running").await["count"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_discard_is_audited_without_the_erased_data() {
    let fixture = two_customers().await;
    let site = &fixture.site;
    for id in ["bob-old", "bob-new"] {
        discard(site, id).await;
        let call = audited(site, |call| call["details"] == json!({"work_id": id})).await;
        assert_eq!(json!([call["path"], call["status"]]), json!(["/work/discard", 200]));
    }

    discard_all(site, json!({"where": {"share": "ann", "state": FINISHED}})).await;
    let call = audited(site, |call| call["path"] == "/work/bulk").await;
    let details = call["details"].to_string();
    assert!(details.contains(r#""discard""#) && details.contains(r#""ann""#), "{call}");

    let audit = site.get("/audit").await.json().to_string();
    assert!(!audit.contains("secret-"), "{audit}");
}
