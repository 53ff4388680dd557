//! Rates and usage: `GET /rates` and `GET /usage`.

use serde_json::{Value, json};

use crate::support::TestNode;

/// A server on which two jobs of `mail` were completed, and one job of `-2` failed twice.
async fn site_with_work() -> TestNode {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    for share in [json!("ann"), Value::Null] {
        site.add(json!({"payload": {}, "queue": "mail", "work_type": "send", "share": share}))
            .await;
        let work = site.claim().await;
        site.settle("complete", &work, json!({})).await;
    }
    site.add(json!({"payload": {}, "queue": "-2", "share": "ann", "max_attempts": 2})).await;
    for _ in 0..2 {
        let work = site.claim_soon().await;
        site.settle("fail", &work, json!({"error": "no", "retry_in_ms": 1})).await;
    }
    site.add(json!({"payload": {}, "queue": "waits"})).await;
    site
}

fn sums(rates: &Value) -> [u64; 4] {
    let sum = |list: &Value| list.as_array().unwrap().iter().filter_map(Value::as_u64).sum();
    ["added", "completed", "retried", "failed"].map(|name| sum(&rates[name]))
}

#[tokio::test(flavor = "multi_thread")]
async fn rates_count_each_job_once_in_steps_of_any_length() {
    let site = site_with_work().await;
    for (steps, step_ms) in [(120, 5_000), (20, 30_000), (60, 60_000), (96, 900_000)] {
        let path = format!("/rates?steps={steps}&step_ms={step_ms}&queue=mail&queue=-2,unknown");
        let rates = site.get(&path).await.json();
        assert_eq!(rates["total"]["added"].as_array().unwrap().len(), steps, "{rates}");
        assert_eq!(rates["from_ms"].as_u64().unwrap() % step_ms, 0);
        assert_eq!(sums(&rates["total"]), [4, 2, 1, 1], "{rates}");
        let queues = &rates["queues"];
        assert_eq!(
            ["mail", "-2", "unknown"].map(|name| sums(&queues[name])),
            [[2, 2, 0, 0], [1, 0, 1, 1], [0; 4]]
        );
        assert!(queues["waits"].is_null(), "only named queues: {queues}");
        assert!(
            queues["mail"]["wait_ms"]["p95"].is_u64() && queues["mail"]["run_ms"]["p50"].is_u64()
        );
        assert!(queues["unknown"]["run_ms"].is_null());
        assert!(rates["since_ms"].as_u64() > rates["from_ms"].as_u64(), "the server is new");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_counts_ended_jobs_and_the_time_of_their_attempts() {
    let site = site_with_work().await;
    let jobs = site.get("/work/list").await.json();
    let jobs = jobs["items"].as_array().unwrap().iter();
    let attempts = jobs.flat_map(|job| job["attempts"].as_array().into_iter().flatten());
    let ms = |attempt: &Value, field: &str| attempt[field].as_u64().unwrap();
    let held_ms: u64 =
        attempts.map(|attempts| ms(attempts, "ended_at_ms") - ms(attempts, "claimed_at_ms")).sum();
    for (by, expected) in [
        ("queue", [("-2", 1, 1), ("mail", 2, 0)]),
        ("type", [("default", 1, 1), ("send", 2, 0)]),
        ("share", [("", 1, 0), ("ann", 2, 1)]),
    ] {
        for (step, periods) in [("hour", 24), ("day", 30)] {
            let usage = site.get(&format!("/usage?by={by}&step={step}")).await.json();
            let rows = usage["rows"].as_array().unwrap();
            let mut found: Vec<_> = rows
                .iter()
                .map(|row| (row["name"].as_str().unwrap(), ms(row, "jobs"), ms(row, "failed")))
                .collect();
            found.sort_unstable();
            assert_eq!(found, expected, "{usage}");
            assert_eq!(rows.iter().map(|row| ms(row, "run_ms")).sum::<u64>(), held_ms);
            assert_eq!(usage["other"], json!({"jobs": 0, "failed": 0, "run_ms": 0}));
            assert_eq!(usage["periods"].as_array().unwrap().len(), periods);
        }
    }
    let of_mail = site.get("/usage?name=mail&steps=400").await.json();
    let periods = of_mail["periods"].as_array().unwrap().iter();
    assert_eq!(periods.map(|period| ms(period, "jobs")).sum::<u64>(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spreadsheet_takes_names_in_csv_as_text() {
    let site = site_with_work().await;
    let reply = site.get("/usage?format=csv&name=-2").await;
    assert_eq!(reply.headers["content-type"], "text/csv; charset=utf-8");
    let text = std::str::from_utf8(&reply.body).unwrap();
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split(',').collect()).collect();
    assert_eq!(lines[0], ["day_utc", "queue", "jobs", "failed", "run_ms"]);
    let last = lines.last().unwrap();
    assert!(last[0].parse::<jiff::civil::Date>().is_ok(), "{text}");
    assert_eq!(last[1..4], ["'-2", "1", "1"], "{text}");
    let by_share = site.get("/usage?format=csv&by=share&step=hour").await;
    assert!(std::str::from_utf8(&by_share.body).unwrap().contains(":00,(none),1,0,"));
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_that_are_not_kept_are_refused() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    for (path, field, way_out) in [
        ("/rates?step_ms=1000", "step_ms", "multiple of 5000"),
        ("/rates?step_ms=60000&steps=61", "steps", "at most 60"),
        ("/rates?steps=0", "steps", "from 1"),
        ("/usage?step=hour&steps=49", "steps", "at most 48"),
        ("/usage?by=worker", "by", "`share`"),
    ] {
        let reply = site.get(path).await;
        reply.failed(400, "invalid_argument");
        let error = reply.json();
        assert_eq!(error["details"]["field"], field, "{error}");
        assert!(error["error"].as_str().unwrap().contains(way_out), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_counts_a_dead_letter_as_failed_and_can_end_in_the_past() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    site.put("/queues/default", r#"{"dead_letters_to": "dead", "dead_letters_after": 1}"#).await;
    site.add(json!({"work_id": "j"})).await;
    site.settle("fail", &site.claim().await, json!({})).await;

    let usage = site.get("/usage?step=day&steps=2").await.json();
    let row = &usage["rows"][0];
    assert_eq!(
        (&row["name"], &row["jobs"], &row["failed"]),
        (&json!("default"), &json!(1), &json!(1))
    );

    let until_ms = usage["from_ms"].as_u64().unwrap() - 1;
    let earlier = site.get(&format!("/usage?step=day&steps=31&until_ms={until_ms}")).await.json();
    assert_eq!(earlier["from_ms"], until_ms + 1 - 31 * 86_400_000);
    assert_eq!(earlier["rows"], json!([]));
    site.get(&format!("/usage?step=day&steps=400&until_ms={until_ms}"))
        .await
        .failed(400, "invalid_argument");
}
