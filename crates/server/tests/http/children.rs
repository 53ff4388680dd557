//! Child jobs and batches over HTTP. The rules have their own tests.

use serde_json::{Value, json};

use crate::{
    closed::{as_operator, closed, create, send},
    support::TestNode,
};

/// A server, and the claim of its job `j`.
async fn started() -> (TestNode, Value) {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site.add(json!({"work_id": "j", "lease_ms": "10m"})).await;
    let work = site.claim().await;
    (site, work)
}

fn items(count: usize) -> Vec<Value> {
    (0..count).map(|n| json!({"payload": n})).collect()
}

fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parent_gets_its_results_in_order_with_its_wait() {
    let (site, work) = started().await;
    site.settle(
        "children",
        &work,
        json!({"name": "c", "total": 2, "digest": "d", "items": items(2)}),
    )
    .await;
    let wait = json!({"name": "c", "workflow": true});
    assert_eq!(site.settle("wait", &work, wait.clone()).await["status"], "waiting");
    let why = site.get("/work/why/j").await.json()["reasons"][0].clone();
    let text = "it waits at c for its children (0 of 2 completed, 2 unfinished)";
    assert!(
        why["subcode"] == "children" && why["text"].as_str().unwrap().starts_with(text),
        "{why}"
    );
    assert_eq!(site.job("j").await["children"]["unfinished"], 2);

    let (first, second) = (site.claim().await, site.claim().await);
    assert_eq!(first["tags"], json!({"quorate.parent": "j"}));
    site.settle("complete", &second, json!({"result": "b"})).await;
    site.settle("complete", &first, json!({"result": "a"})).await;
    let value = site.settle("wait", &site.claim().await, wait).await["value"].clone();
    assert_eq!(
        json!([value["completed"], value["digest"], column(&value["items"], "result")]),
        json!([2, "d", ["a", "b"]])
    );
    let saved = site.get("/work/saved/j?workflow=true").await.json();
    assert_eq!((&saved["waits"]["c"]["value"], &saved["order"]), (&value, &json!([["wait", "c"]])));
}

#[tokio::test(flavor = "multi_thread")]
async fn why_advises_a_retry_only_if_that_reruns_the_children() {
    // The child can be retried by itself only if the parent's retry would read the set again.
    for (forget, advice, count, skipped) in [
        (json!(["c"]), "`queue retry j` runs them again", 2, Value::Null),
        (json!([]), "a retry replays it. To do the work again, add a new job", 1, json!(1)),
    ] {
        let (site, work) = started().await;
        site.settle("children", &work, json!({"name": "c", "total": 1, "items": items(1)})).await;
        site.settle("fail", &site.claim().await, json!({"retry": false})).await;
        site.settle("wait", &work, json!({"name": "c", "workflow": true})).await;
        site.settle("fail", &work, json!({"retry": false, "forget": forget})).await;
        let why = site.get("/work/why/j").await.json()["reasons"].to_string();
        assert!(why.contains(advice), "{why}");
        let dry = site.call("/work/retry", json!({"queue": "default", "dry_run": true})).await;
        let ids = dry["work_ids"].as_array().unwrap().clone();
        assert_eq!(json!([ids[0], ids.len(), dry["skipped"]]), json!(["j", count, skipped]));
        let dry = json!({"do": "retry", "where": {"queue": "default"}, "dry_run": true});
        let dry = site.call("/work/bulk", dry).await;
        assert_eq!(
            json!([dry["work_ids"], dry["count"], dry["skipped"]]),
            json!([ids, count, skipped])
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rows_of_a_batch_come_page_by_page_and_by_state() {
    let (site, _) = started().await;
    let page = json!({"work_id": "b", "total": 5, "items": items(5)});
    for _ in ["first", "repeat"] {
        assert_eq!(site.call("/work/children", page.clone()).await["added"], 5);
    }
    site.settle("complete", &site.claim().await, json!({"result": 1})).await;
    site.settle("fail", &site.claim().await, json!({"retry": false, "error": "no"})).await;
    for (query, indexes, next) in [
        ("limit=2", json!([0, 1]), json!(1)),
        ("limit=3&after=1", json!([2, 3, 4]), Value::Null),
        ("state=failed,completed", json!([0, 1]), Value::Null),
        ("state=expired", json!([]), Value::Null),
    ] {
        let found = site.get(&format!("/work/children/b?{query}")).await.json();
        assert_eq!((column(&found["items"], "index"), &found["next"]), (indexes, &next), "{query}");
        assert_eq!(found["counts"]["unfinished"], 3);
    }
    site.get("/work/children/b?state=pending").await.failed(400, "invalid_argument");
    site.get("/work/children/j").await.failed(404, "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_page_names_its_field_and_adds_nothing() {
    let (site, work) = started().await;
    let with = |item: Value| json!({"work_id": "b", "total": 2, "items": [{}, item]});
    for (field, body) in [
        ("total", json!({"work_id": "b"})),
        ("total", json!({"work_id": "b", "total": 1_000_001})),
        ("total", json!({"work_id": "b", "total": 1, "items": items(2)})),
        ("name", json!({"work_id": "b", "total": 1, "name": "c"})),
        ("digest", json!({"work_id": "b", "total": 1, "digest": "d".repeat(65)})),
        ("queue", json!({"work_id": "j", "token": work["token"], "total": 1, "queue": "q"})),
        ("items[1].work_id", with(json!({"work_id": "x"}))),
        ("items[1].unique", with(json!({"payload": 1, "unique": "k"}))),
        ("items[1].group", with(json!({"group": "g"}))),
        ("items[1].depends_on", with(json!({"depends_on": ["j"]}))),
    ] {
        site.refuses("/work/children", body, field).await;
    }
    site.post("/work/children", r#"{"work_id": "j", "total": 1}"#).await.failed(409, "id_conflict");
    assert_eq!(site.get("/work/status").await.json()["total_items"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_needs_the_scope_add_and_a_parent_the_scope_claim() {
    let site = closed().await;
    as_operator(&site, "POST /work/add", json!({"work_id": "j"})).await;
    let token = as_operator(&site, "POST /work/claim", json!({"node_id": "w"})).await.json()["work"]["token"].clone();
    for (scope, of_batch, of_parent) in [("add", 200, 403), ("claim", 403, 200)] {
        let caller = create(&site, json!({"name": scope, "scopes": [scope]})).await;
        let status = async |call: &str, body| send(&site, call, &caller, body).await.status;
        let parent = json!({"work_id": "j", "token": token, "total": 1});
        assert_eq!(
            status("POST /work/children", json!({"work_id": "b", "total": 1})).await,
            of_batch
        );
        assert_eq!(status("POST /work/children", parent).await, of_parent);
        assert_eq!(
            status(&format!("GET /work/children/j?token={token}"), Value::Null).await,
            of_parent
        );
        assert_eq!(status("GET /work/children/b", Value::Null).await, 403);
    }
}

/// Adds and claims the parent `j` with these fields, and gives it these children. Returns the children.
async fn children_of(mut parent: Value, items: Value) -> Vec<Value> {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    parent["work_id"] = json!("j");
    parent["payload"] = json!(1);
    site.add(parent).await;

    let page = json!({"total": items.as_array().unwrap().len(), "items": items});
    site.settle("children", &site.claim().await, page).await;
    let listed = site.get("/work/list?tag=quorate.parent:j").await.json();
    listed["items"].as_array().unwrap().clone()
}

fn numbered_tags(prefix: &str, count: usize) -> Value {
    (0..count).map(|number| (format!("{prefix}{number}"), json!("v"))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn children_inherit_the_share_and_the_tags_unless_they_set_their_own() {
    let parent = json!({"share": "ann", "tags": {"customer": "7", "language": "de"}});
    let own = json!({"payload": 2, "share": "bob", "tags": {"language": "fr", "page": "2"}});
    let children = children_of(parent, json!([{"payload": 1}, own])).await;

    assert_eq!(children[0]["share"], "ann");
    assert_eq!(
        children[0]["tags"],
        json!({"customer": "7", "language": "de", "quorate.parent": "j"})
    );
    assert_eq!(children[1]["share"], "bob");
    assert_eq!(
        children[1]["tags"],
        json!({"customer": "7", "language": "fr", "page": "2", "quorate.parent": "j"})
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn children_do_not_inherit_the_key_the_schedule_the_cost_or_the_trace() {
    let tags = json!({"customer": "7", "schedule": "nightly", "traceparent": "00-1-2-01",
        "tracestate": "a=1", "baggage": "b=2", "sentry-trace": "1-2"});
    let parent = json!({"unique": "k", "cost": 5, "tags": tags});
    let children = children_of(parent, json!([{"payload": 1}, {"payload": 2, "cost": 3}])).await;

    assert_eq!(children[0].get("share"), None);
    assert_eq!(children[0]["tags"], json!({"customer": "7", "quorate.parent": "j"}));
    assert_eq!(children[1]["tags"]["quorate.cost"], "3");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_child_inherits_only_as_many_tags_as_fit_beside_its_own() {
    let own_counts = [0, 10, 15];
    let items = own_counts.map(|count| json!({"payload": 1, "tags": numbered_tags("own", count)}));
    let children = children_of(json!({"tags": numbered_tags("inherited", 16)}), json!(items)).await;

    assert_eq!(children.len(), own_counts.len());
    for (child, own) in children.iter().zip(own_counts) {
        let tags = child["tags"].as_object().unwrap();
        let count = |prefix: &str| tags.keys().filter(|name| name.starts_with(prefix)).count();
        assert_eq!([count("own"), count("inherited"), count("quorate.parent")], [own, 15 - own, 1]);
    }
}
