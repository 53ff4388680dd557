//! The audit: who changed the cluster, and which calls were refused.

use serde_json::{Value, json};

use crate::support::{Setup, TestNode, cluster, eventually};

/// The latest call of the audit that fits, once it is there.
pub(crate) async fn audited(site: &TestNode, fits: impl Fn(&Value) -> bool) -> Value {
    eventually("the call is in the audit", async || {
        let audit = site.get("/audit").await.json();
        audit["calls"].as_array().unwrap().iter().find(|call| fits(call)).cloned()
    })
    .await
}

async fn start() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_and_pauses_of_shares_are_audited() {
    let site = start().await;
    for (method, path, body) in [
        (
            "PUT",
            "/queues/q",
            json!({"share_max_leased": 1, "share_rate": 2, "share_rate_period_ms": "1m"}),
        ),
        ("POST", "/queues/q/pause", json!({"share": "a", "for_ms": "1h"})),
        ("POST", "/queues/q/resume", json!({"share": "a"})),
    ] {
        site.send(method, path, &[], body.to_string().as_bytes()).await;
        assert_eq!(audited(&site, |call| call["path"] == path).await["details"], body);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_server_knows_who_changed_the_cluster() {
    let sites = cluster(Setup::three()).await;
    let ops = sites[0].call("/tokens", json!({"name": "ops", "scopes": ["manage"]})).await;
    let ops = format!("Bearer {}", ops["secret"].as_str().unwrap());
    // Each server writes its records in the background, so those of two servers have no order by themselves.
    audited(&sites[0], |call| call["path"] == "/tokens").await;
    let headers = [("Authorization", &*ops), ("X-Forwarded-For", "203.0.113.7")];
    let body = br#"{"max_jobs": 5, "paused": true}"#;
    let set = sites[1].send("PUT", "/queues/mail", &headers, body).await;
    assert_eq!(set.status, 201);
    sites[1].add(json!({"queue": "mail"})).await;
    for site in &sites {
        let call = audited(site, |call| call["path"] == "/queues/mail").await;
        let expected = json!({
            "number": call["number"], "at_ms": call["at_ms"], "node_id": "n2", "caller": "ops", "from": "127.0.0.1",
            "forwarded_for": "203.0.113.7", "method": "PUT", "path": "/queues/mail",
            "details": {"max_jobs": 5, "paused": true}, "status": 201, "rev": set.json()["rev"],
        });
        assert_eq!(call, expected);
        let created = audited(site, |call| call["path"] == "/tokens").await;
        assert_eq!(
            (&created["caller"], &created["details"]["name"]),
            (&json!(null), &json!("ops"))
        );
        let all = site.get("/audit").await.json();
        assert_eq!(all["count"], 2, "no call about a single job: {all}");
        let first = site.get("/audit?limit=1").await.json();
        assert_eq!(
            (&first["calls"][0]["path"], &first["next"]),
            (&json!("/queues/mail"), &call["number"])
        );
        let rest = site.get(&format!("/audit?after={}", first["next"])).await.json();
        assert_eq!((&rest["calls"][0]["path"], &rest["next"]), (&json!("/tokens"), &json!(null)));
        let later = call["at_ms"].as_u64().unwrap() + 60_000;
        assert_eq!(site.get(&format!("/audit?since_ms={later}")).await.json()["count"], 0);
    }
}

// Situation: somebody tries many calls without the right token. Claim: the audit has one record for the address, and the next
// record counts the others.
#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_cannot_fill_the_audit() {
    let site = start().await;
    for number in 0..50 {
        let wrong = format!("Bearer q0_{number}");
        let reply = site.send("GET", "/work/status", &[("Authorization", &wrong)], b"").await;
        reply.failed(401, "unauthorized");
    }
    site.send("POST", "/tokens", &[("Via", "a")], b"{}").await.failed(403, "forbidden");
    site.post("/queues/no/purge", "").await.failed(404, "not_found");
    let purge = audited(&site, |call| call["path"] == "/queues/no/purge").await;
    assert_eq!((&purge["status"], &purge["code"]), (&json!(404), &json!("not_found")));
    let refused = audited(&site, |call| call["status"] == 401).await;
    assert_eq!((&refused["path"], &refused["caller"]), (&json!("/work/status"), &json!(null)));
    let calls = site.get("/audit").await.json()["calls"].clone();
    let left_out: u64 =
        calls.as_array().unwrap().iter().filter_map(|call| call["left_out"].as_u64()).sum();
    // A new minute may begin meanwhile.
    let refusals = calls.as_array().unwrap().iter().filter(|call| call["status"] != 404).count();
    assert!(refusals <= 2 && refusals as u64 + left_out == 51, "{calls}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_has_neither_secrets_nor_payloads_nor_control_characters() {
    let site = start().await;
    let secret = "q0_0123456789abcdef0123456789abcdef";
    let token = json!({"name": "t", "scopes": ["read"], "secret": secret}).to_string();
    assert_eq!(site.post("/tokens", &token).await.status, 201);
    site.send("DELETE", &format!("/tokens/{secret}"), &[], b"").await.failed(404, "not_found");
    let schedule = json!({
        "cron": "0 3 * * *", "time_zone": "\u{1b}[2J\n<script>", "job": {"queue": "q", "payload": "s3cr3t"}
    });
    site.put("/schedules/s", &schedule.to_string()).await.failed(400, "invalid_argument");
    let call = audited(&site, |call| call["path"] == "/schedules/s").await;
    let zone = &call["details"]["time_zone"];
    assert_eq!(
        (zone, &call["details"]["job.queue"]),
        (&json!("\\u{1b}[2J\\u{a}<script>"), &json!("q"))
    );
    let audit = site.get("/audit").await;
    let text = String::from_utf8(audit.body.clone()).unwrap();
    assert_eq!(audit.json()["count"], 3);
    assert!(!text.contains("s3cr3t") && !text.contains(&secret[3..]), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_operators_read_the_audit() {
    let site = start().await;
    let reader = site.call("/tokens", json!({"name": "r", "scopes": ["read"]})).await;
    let reader = format!("Bearer {}", reader["secret"].as_str().unwrap());
    for path in ["/audit", "/events?types=audit"] {
        let headers = [("Authorization", &*reader), ("X-Forwarded-For", "10.0.0.9")];
        site.send("GET", path, &headers, b"").await.failed(403, "forbidden");
        site.send("GET", path, &headers[1..], b"").await.failed(403, "forbidden");
        site.send("GET", path, &headers[..1], b"").await.failed(403, "forbidden");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_one_job_is_audited_only_with_the_scope_manage() {
    let site = start().await;
    let calls = [
        ("/work/send", json!({"work_id": "j", "topic": "yes", "value": "s3cr3t"})),
        ("/work/change", json!({"work_id": "j", "payload": "s3cr3t"})),
        ("/work/cancel", json!({"work_id": "j"})),
        ("/work/retry", json!({"work_id": "j"})),
    ];
    site.add(json!({"work_id": "j"})).await;
    for scope in ["work", "manage"] {
        let token = site.call("/tokens", json!({"name": scope, "scopes": [scope]})).await;
        let token = format!("Bearer {}", token["secret"].as_str().unwrap());
        for (path, body) in &calls {
            let headers = [("Authorization", token.as_str())];
            let reply = site.send("POST", path, &headers, body.to_string().as_bytes()).await;
            assert_eq!(reply.status, 200, "{path}: {}", reply.json());
        }
    }

    for (path, _) in calls {
        let call = audited(&site, |call| call["path"] == path).await;
        assert_eq!((&call["caller"], &call["details"]["work_id"]), (&json!("manage"), &json!("j")));
    }
    let all = site.get("/audit").await.json();
    assert_eq!(all["count"], 2 + 4, "{all}");
    assert!(!all.to_string().contains("s3cr3t"), "{all}");
}
