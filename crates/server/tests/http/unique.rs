//! Unique jobs: an add with `unique` may be merged into an unfinished job with the same queue, type and key.

use serde_json::{Map, Value, json};

use crate::support::{TestNode, ids};

async fn start() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site
}

/// A job with the key `k`, whose payload is its id. `more` replaces or adds fields.
fn job(queue: &str, id: &str, more: &Value) -> Value {
    let mut job =
        json!({"queue": queue, "work_id": id, "payload": id, "unique": "k", "lease_ms": "10m"});
    job.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
    job
}

/// Adds such a job. Returns the id in the answer.
async fn add(site: &TestNode, queue: &str, id: &str, mode: &str) -> Value {
    site.add(job(queue, id, &json!({"on_duplicate": mode}))).await["work_id"].take()
}

async fn claim(site: &TestNode, queue: &str) -> Value {
    site.call("/work/claim", json!({"node_id": "w", "queues": [queue]})).await["work"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merged_add_creates_nothing_and_names_the_other_job() {
    let site = start().await;
    let post = async |job: Value| site.post("/work/add", &job.to_string()).await;
    assert_eq!(post(job("q", "a", &json!({"priority": 7}))).await.status, 201);
    let second = job("q", "b", &json!({"priority": 9, "tags": {"x": "y"}}));
    let merged = post(second.clone()).await;
    let expected = json!({
        "status": "added", "work_id": "a", "queue": "q", "work_type": "default", "priority": 7,
        "state": "pending", "duplicate": true, "rev": merged.json()["rev"],
    });
    assert_eq!((merged.status, merged.json()), (200, expected));
    let kept = site.job("a").await;
    assert_eq!((&kept["payload"], &kept["tags"]), (&json!("a"), &json!({"unique": "k"})));
    assert_eq!(ids(&site.get("/work/list?tag=unique:k").await.json()["items"]), ["a"]);
    let metrics = String::from_utf8(site.get("/metrics").await.body).unwrap();
    assert!(metrics.contains("queue_jobs_added_total{queue=\"q\"} 1\n"), "{metrics}");

    site.get("/work/get/b").await.failed(404, "not_found");
    site.refuses("/work/add", json!({"depends_on": ["b"]}), "depends_on").await;
    site.call("/work/cancel", json!({"work_id": "a"})).await;
    assert_eq!(site.add(second).await["work_id"], "a", "a repeat gets the first answer");
    post(job("q", "b", &json!({"payload": "other"}))).await.failed(409, "id_conflict");

    assert_eq!(add(&site, "q", "c", "skip").await, "c");
    for (id, other) in [
        ("queue", json!({"queue": "other"})),
        ("type", json!({"work_type": "other"})),
        ("key", json!({"unique": "é".repeat(128)})),
        ("tag", json!({"unique": null, "tags": {"unique": "k"}})),
    ] {
        assert_eq!(post(job("q", id, &other)).await.status, 201, "{other}");
    }
    assert_eq!(add(&site, "q", "d", "skip").await, "tag", "the newest job with the tag");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mode_decides_about_waiting_and_started_jobs() {
    let site = start().await;
    for (mode, payload, after_start) in [
        ("skip", "skip-1", "skip-1"),
        ("follow", "follow-1", "follow-3"),
        ("replace", "replace-2", "replace-3"),
    ] {
        let id = |number: u8| format!("{mode}-{number}");
        add(&site, mode, &id(1), mode).await;
        assert_eq!(add(&site, mode, &id(2), mode).await, id(1));
        assert_eq!(claim(&site, mode).await["payload"], payload);
        assert_eq!(add(&site, mode, &id(3), mode).await, after_start);
    }
    // A repeat of an older add doesn't undo a newer one.
    let later =
        json!({"on_duplicate": "replace", "delay_ms": "1h", "payload": "x".repeat(100_000)});
    add(&site, "replace", "older", "replace").await;
    site.add(job("replace", "newer", &later)).await;
    assert_eq!(add(&site, "replace", "older", "replace").await, "replace-3");
    let replaced = site.job("replace-3").await;
    assert_eq!(
        (&replaced["state"], &replaced["payload"]),
        (&json!("scheduled"), &later["payload"])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_free_when_its_job_ends_and_moves_with_it() {
    let site = start().await;
    for end in ["complete", "fail", "cancel", "purge"] {
        add(&site, end, end, "skip").await;
        let work = claim(&site, end).await;
        match end {
            "complete" => site.settle(end, &work, json!({})).await,
            "fail" => site.settle(end, &work, json!({"retry": false})).await,
            "cancel" => site.call("/work/cancel", json!({"work_id": end})).await,
            _ => site.done("/queues/purge/purge", "").await,
        };
        let next = format!("after-{end}");
        assert_eq!(add(&site, end, &next, "skip").await, next);
    }
    site.call("/work/retry", json!({"work_id": "fail"})).await;
    site.call("/work/change", json!({"work_id": "after-cancel", "queue": "fail"})).await;
    assert_eq!(site.get("/work/count?queue=fail&tag=unique:k").await.json()["count"], 3);
    assert_eq!(add(&site, "fail", "x", "skip").await, "after-cancel");
    assert_eq!(add(&site, "cancel", "y", "skip").await, "y");
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_and_then_merge_job_by_job() {
    let site = start().await;
    // The job between the two has no key, and conditions.
    let jobs = |queue: &str| {
        let plain = json!({"unique": null, "share": "s"});
        let job = |number: u8, more: &Value| job(queue, &format!("{queue}-{number}"), more);
        json!([job(1, &json!({})), job(2, &plain), job(3, &json!({}))])
    };
    let merged = |queue: &str| {
        let item = |number: u8, duplicate: bool| json!({"work_id": format!("{queue}-{number}"), "duplicate": duplicate});
        json!([item(1, false), item(2, false), item(1, true)])
    };
    for (queue, atomic) in [("all", true), ("each", false)] {
        let added =
            site.call("/work/add_batch", json!({"items": jobs(queue), "atomic": atomic})).await;
        assert_eq!(added["items"], merged(queue));
        assert_eq!(added["work_ids"][2], format!("{queue}-1"));
    }
    // The completing job has the key, too.
    add(&site, "then", "first", "skip").await;
    let work = claim(&site, "then").await;
    for _ in 0..2 {
        let done = site.settle("complete", &work, json!({"then": jobs("then")})).await;
        assert_eq!(ids(&done["then"]), ids(&merged("then")), "{done}");
    }
    assert_eq!(site.job("then-2").await["share"], "s");
    let work = claim(&site, "all").await;
    let item = json!({"work_id": work["work_id"], "token": work["token"], "then": [job("each", "late", &json!({}))]});
    let done = site.call("/work/complete_batch", json!({"items": [item]})).await;
    assert_eq!(done["items"][0]["then"], json!([{"work_id": "each-1", "duplicate": true}]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_accepts_a_merged_add_unless_its_payload_grows() {
    let site = start().await;
    site.put("/queues/q", r#"{"max_jobs": 1, "max_bytes": 20}"#).await;
    add(&site, "q", "a", "skip").await;
    assert_eq!(add(&site, "q", "b", "skip").await, "a");
    assert_eq!(add(&site, "q", "longer", "replace").await, "a");
    let other = job("q", "c", &json!({"unique": "other"})).to_string();
    site.post("/work/add", &other).await.failed(429, "queue_full");
    site.put("/queues/q", r#"{"max_jobs": 2}"#).await;
    site.done("/work/add", &other).await;
    for (bytes, status, code) in [(18, 429, "queue_full"), (19, 413, "payload_too_large")] {
        let more = json!({"on_duplicate": "replace", "payload": "x".repeat(bytes)});
        site.post("/work/add", &job("q", "d", &more).to_string()).await.failed(status, code);
    }
    assert_eq!(site.job("a").await["payload"], "longer");
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_names_its_field() {
    let site = start().await;
    let tags =
        |count: u8| (0..count).map(|byte| (byte.to_string(), json!("v"))).collect::<Map<_, _>>();
    for (more, field) in [
        (json!({"unique": ""}), "unique"),
        (json!({"unique": "é".repeat(2049)}), "unique"),
        (json!({"unique": true}), "unique"),
        (json!({"on_duplicate": "merge"}), "on_duplicate"),
        (json!({"unique": null, "on_duplicate": "skip"}), "on_duplicate"),
        (json!({"depends_on": ["a"]}), "unique"),
        (json!({"tags": {"unique": "k"}}), "unique"),
        (json!({"tags": tags(16)}), "unique"),
    ] {
        site.refuses("/work/add", job("q", "a", &more), field).await;
    }
    site.add(job("q", "a", &json!({"tags": tags(15)}))).await;
    let items = json!([job("q", "b", &json!({})), {"depends_on": ["b"]}]);
    site.refuses("/work/add_batch", json!({"items": items}), "items[0].unique").await;

    let refused = site.put("/schedules/s", r#"{"every_ms": "1h", "job": {"unique": "k"}}"#).await;
    assert_eq!(refused.failed(400, "invalid_argument")["field"], "job.unique");
    assert!(refused.json()["error"].as_str().unwrap().contains("overlap"), "{refused:?}");

    let short = site.add(json!({"work_id": "short", "unique": "k", "on_duplicate": "x"})).await;
    assert!(short["hint"].as_str().unwrap().contains("`unique` went into the payload"), "{short}");
    assert_eq!(site.job("short").await["payload"], json!({"unique": "k", "on_duplicate": "x"}));
}
