//! `GET /work/get` with `after`: waiting for a job's next change.

use serde_json::{Value, json};

use crate::support::{Setup, TestNode, cluster};

async fn next(site: &TestNode, id: &str, previous: &Value, wait_ms: u64) -> Value {
    let after = previous["cursor"].as_str().unwrap_or("none");
    let path = format!("/work/get/{id}?after={after}&omit_payload=true&wait_ms={wait_ms}");
    site.get(&path).await.json()
}

/// Makes a change while a call waits for it.
async fn woken_by(site: &TestNode, id: &str, previous: &Value, change: impl Future) -> Value {
    let later = async {
        // This call waits in vain, so the other one has begun to wait by its end.
        assert_eq!(next(site, id, previous, 50).await["cursor"], previous["cursor"]);
        change.await;
    };
    tokio::join!(next(site, id, previous, 60_000), later).0
}

#[tokio::test(flavor = "multi_thread")]
async fn any_server_reports_each_change_of_state_and_progress() {
    let sites = cluster(Setup::three()).await;
    let site = &sites[0];
    site.add(json!({"work_id": "j", "payload": "x".repeat(100_000), "lease_ms": "10m"})).await;
    let added = next(site, "j", &Value::Null, 60_000).await;
    assert_eq!((&added["state"], added.get("payload")), (&json!("pending"), None));

    let mut seen = woken_by(&sites[1], "j", &added, site.claim()).await;
    assert_eq!(seen["state"], "claimed");
    let work = json!({"work_id": "j", "token": seen["token"]});
    for (progress, watching) in (1..).zip(&sites) {
        let beat = site.settle("heartbeat", &work, json!({"progress": progress}));
        seen = woken_by(watching, "j", &seen, beat).await;
        assert_eq!(seen["progress"], progress);
    }
    site.settle("heartbeat", &work, json!({})).await;
    assert_eq!(
        next(site, "j", &seen, 0).await["cursor"],
        seen["cursor"],
        "a heartbeat is no change"
    );

    let ended =
        woken_by(&sites[2], "j", &seen, site.settle("complete", &work, json!({"result": 7}))).await;
    assert_eq!(ended["result"], 7);
    assert_eq!(next(site, "j", &ended, 60_000).await["state"], "completed", "it doesn't wait");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_child_is_a_change_of_its_parent() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site.call("/work/children", json!({"work_id": "b", "total": 2, "items": [{}, {}]})).await;
    let child = site.claim().await;
    let before = next(&site, "b", &Value::Null, 0).await;

    let after = woken_by(&site, "b", &before, site.settle("complete", &child, json!({}))).await;
    assert_eq!((&after["children"]["completed"], &after["state"]), (&json!(1), &before["state"]));
    let purged = woken_by(&site, "b", &after, site.done("/queues/default/purge", "")).await;
    assert_eq!(purged["state"], "cancelled");
}
