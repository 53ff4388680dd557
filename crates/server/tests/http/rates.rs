//! Rates with a period, the costs of jobs, and timed pauses of a queue.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use quorate::node::Clock as _;
use serde_json::{Value, json};

use crate::support::{Setup, SkippingClock, TestNode, ids, poll, poll_with, read_reply};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// A server with the queue `q`, whose time the test can skip.
struct Fixture {
    site: TestNode,
    clock: Arc<SkippingClock>,
}

impl Fixture {
    async fn start(settings: Value) -> Self {
        let clock = SkippingClock::start();
        let site = Setup { clock: clock.clone(), ..Setup::default() }.start().await;
        site.until_ready().await;
        site.until_upgraded().await;
        assert_eq!(site.put("/queues/q", &settings.to_string()).await.status, 201);
        Self { site, clock }
    }

    /// Adds jobs of the share `ann`, each with these further fields.
    async fn add(&self, ids: &[&str], fields: Value) {
        for id in ids {
            let mut job = json!({"work_id": id, "queue": "q", "payload": 1, "share": "ann", "lease_ms": "12h"});
            job.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            self.site.add(job).await;
        }
    }

    /// Claims all jobs that can start, which must be these.
    async fn starts(&self, expected: &[&str]) -> Vec<Value> {
        let claim = json!({"node_id": "w", "max": 100});
        let claimed = self.site.call("/work/claim_batch", claim).await;
        assert_eq!(ids(&claimed["items"]), expected);
        claimed["items"].as_array().unwrap().clone()
    }

    async fn skip(&self, ms: u64) {
        self.clock.skip(ms);
        // An entry without other effects, which updates the clock of the state.
        self.site.post("/work/cancel", r#"{"work_id":"nobody"}"#).await;
    }

    async fn queue(&self) -> Value {
        self.site.get("/queues/q").await.json()
    }

    /// Checks the first reason why a job waits: its subcode or code, and its text before and after the remaining time.
    async fn assert_waits(&self, id: &str, code: &str, [start, end]: [&str; 2]) {
        let why = self.site.get(&format!("/work/why/{id}")).await.json();
        let reason = &why["reasons"][0];
        assert_eq!(reason.get("subcode").unwrap_or(&reason["code"]), code, "{why}");

        let text = reason["text"].as_str().unwrap();
        let left = text.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
        let is_about_an_hour =
            |left: &str| left == "1 h 0 min" || left.starts_with('5') && left.ends_with(" s");
        assert!(left.is_some_and(is_about_an_hour), "{text}");
    }
}

/// The same rate as the setting of a queue, and of its shares.
fn both_rates(rate: u32, period: &str) -> [Value; 2] {
    [
        json!({"rate": rate, "rate_period_ms": period}),
        json!({"share_rate": rate, "share_rate_period_ms": period}),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_is_shown_with_its_period() {
    let fixture = Fixture::start(json!({})).await;
    for (settings, expected) in [
        (json!({"rate": 500, "rate_period_ms": "1m"}), json!([500, 60_000, null])),
        (json!({"max_leased": 3}), json!([500, 60_000, null])),
        (json!({"rate": 1_000_000_000}), json!([1_000_000_000, null, 1_000_000_000])),
        (json!({"rate": 7, "rate_period_ms": "1s"}), json!([7, null, 7])),
        (json!({"rate": 7, "rate_period_ms": "24h"}), json!([7, 86_400_000, null])),
        (json!({"rate_per_second": 9}), json!([9, null, 9])),
        (json!({"rate": 7, "rate_period_ms": 100}), json!([7, 100, null])),
        (json!({"rate": null}), json!([null, null, null])),
    ] {
        assert_eq!(fixture.site.put("/queues/q", &settings.to_string()).await.status, 200);
        let queue = fixture.queue().await;
        let response = json!([queue["rate"], queue["rate_period_ms"], queue["rate_per_second"]]);
        assert_eq!(response, expected, "{settings}");
    }

    for (settings, field) in [
        (json!({"rate": 0}), "rate"),
        (json!({"rate": 1_000_000_001}), "rate"),
        (json!({"rate": 1, "rate_period_ms": 99}), "rate_period_ms"),
        (json!({"rate": 1, "rate_period_ms": "25h"}), "rate_period_ms"),
        (json!({"rate_period_ms": "1m"}), "rate_period_ms"),
        (json!({"rate": null, "rate_period_ms": "1m"}), "rate_period_ms"),
        (json!({"rate": 1, "rate_per_second": 1}), "rate_per_second"),
    ] {
        let refused = fixture.site.put("/queues/q", &settings.to_string()).await;
        assert_eq!(refused.failed(400, "invalid_argument")["field"], field, "{settings}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_period_has_more_starts_than_the_rate() {
    for settings in both_rates(4, "10m") {
        let fixture = Fixture::start(settings).await;
        fixture.add(&["a", "b"], json!({})).await;
        fixture.starts(&["a", "b"]).await;

        fixture.skip(6 * MINUTE_MS).await;
        fixture.add(&["c", "d", "e", "f", "g", "h", "i"], json!({})).await;
        fixture.starts(&["c", "d"]).await;

        // A fixed window would start four jobs here.
        fixture.skip(5 * MINUTE_MS).await;
        fixture.starts(&["e", "f"]).await;
        fixture.skip(3 * MINUTE_MS).await;
        fixture.starts(&[]).await;
        fixture.skip(3 * MINUTE_MS).await;
        fixture.starts(&["g", "h"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_start_counts_the_cost_of_its_job() {
    for settings in both_rates(10, "1h") {
        let fixture = Fixture::start(settings).await;
        fixture.add(&["a", "b"], json!({"cost": 4})).await;
        let held = fixture.starts(&["a", "b"]).await;
        assert_eq!(held[0]["tags"], json!({"quorate.cost": "4"}));

        // A job that never started gets its cost back, but a retry pays again.
        fixture.site.settle("release", &held[0], json!({"unstarted": true})).await;
        fixture.starts(&["a"]).await;
        fixture.site.settle("fail", &held[1], json!({"retry_in_ms": 0})).await;
        fixture.starts(&[]).await;

        fixture.skip(HOUR_MS).await;
        fixture.starts(&["b"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_does_not_fit_holds_back_cheaper_ones_until_a_resume() {
    let fixture = Fixture::start(json!({"rate": 10, "rate_period_ms": "1h"})).await;
    fixture.add(&["a", "b"], json!({"cost": 6})).await;
    fixture.add(&["cheap"], json!({})).await;
    fixture.starts(&["a"]).await;
    fixture.starts(&[]).await;

    fixture.site.call("/work/cancel", json!({"work_id": "b"})).await;
    fixture.site.done("/queues/q/resume", "").await;
    fixture.starts(&["cheap"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_that_waits_for_its_rate_holds_back_no_other_share() {
    let fixture = Fixture::start(json!({"share_rate": 10, "share_rate_period_ms": "1h"})).await;
    fixture.add(&["a", "b"], json!({"cost": 6})).await;
    fixture.starts(&["a"]).await;
    fixture.add(&["other"], json!({"cost": 10, "share": "bob"})).await;
    fixture.starts(&["other"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cost_that_never_fits_is_refused() {
    let fixture = Fixture::start(json!({"rate": 10, "share_rate": 5})).await;
    let site = &fixture.site;
    let job = |cost: u64| json!({"queue": "q", "payload": 1, "cost": cost});
    let of_share = |cost: u64| json!({"queue": "q", "payload": 1, "cost": cost, "share": "ann"});
    for refused in [job(0), job(11), job(1_000_000_001), of_share(6)] {
        site.refuses("/work/add", refused, "cost").await;
    }
    site.refuses("/work/add_batch", json!({"items": [job(1), job(11)]}), "items[1].cost").await;
    let page = json!({"work_id": "batch", "total": 1, "items": [job(11)]});
    site.refuses("/work/children", page, "items[0].cost").await;

    site.add(json!({"work_id": "first"})).await;
    let token = site.claim().await["token"].clone();
    let complete = json!({"work_id": "first", "token": token, "then": [job(11)]});
    site.refuses("/work/complete", complete, "then[0].cost").await;

    let schedule = json!({"every_ms": "1h", "job": job(11)});
    let refused = site.put("/schedules/s", &schedule.to_string()).await;
    let details = refused.failed(400, "invalid_argument");
    assert!(details["field"].as_str().unwrap().ends_with("cost"), "{details}");
    assert_eq!(fixture.queue().await["jobs"], 0);

    site.add(job(10)).await;
    site.add(of_share(5)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_keeps_running_below_a_lowered_rate() {
    let fixture = Fixture::start(json!({"rate": 10})).await;
    let site = &fixture.site;
    let schedule = json!({"every_ms": "1h", "job": {"queue": "q", "payload": 1, "cost": 10}});
    assert_eq!(site.put("/schedules/s", &schedule.to_string()).await.status, 201);
    assert_eq!(site.put("/queues/q", &json!({"rate": 5}).to_string()).await.status, 200);

    fixture.clock.skip(HOUR_MS);

    let claim = json!({"node_id": "w", "queues": ["q"], "wait_ms": "20s"});
    assert_eq!(site.call("/work/claim", claim).await["work"]["tags"]["schedule"], "s");
}

// Situation: one worker takes cheap jobs as fast as the rate allows. Another waits for a job that needs the whole rate.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_of_cheap_jobs_does_not_starve_an_expensive_one() {
    for settings in both_rates(10, "300ms") {
        let fixture = Fixture::start(settings).await;
        let claim = |work_type: &str| json!({"node_id": work_type, "queues": ["q"], "work_types": [work_type], "wait_ms": "20s"});
        let start_cheap = async |number: u32| {
            let id = format!("cheap-{number}");
            fixture.add(&[id.as_str()], json!({"work_type": "cheap"})).await;
            let claimed = fixture.site.call("/work/claim", claim("cheap")).await;
            assert_eq!(claimed["work"]["work_id"], id);
        };

        let mut waiting = poll_with(&fixture.site, claim("expensive")).await;
        for number in 0..12 {
            start_cheap(number).await;
        }
        fixture.add(&["expensive"], json!({"work_type": "expensive", "cost": 10})).await;

        let stream = async {
            for number in 12..42 {
                start_cheap(number).await;
            }
        };
        tokio::select! {
            reply = read_reply(&mut waiting) => {
                assert_eq!(reply.unwrap().json()["work"]["work_id"], "expensive");
            }
            () = stream => panic!("30 later jobs have overtaken the expensive one"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_workers_pause_one_job_starts_alone() {
    let fixture = Fixture::start(json!({})).await;
    fixture.add(&["a"], json!({})).await;
    let held = fixture.starts(&["a"]).await;
    fixture.add(&["b", "c", "d"], json!({})).await;

    let fail = json!({"pause_queue_ms": "1h", "retry": false, "next": {"node_id": "w"}});
    let failed = fixture.site.settle("fail", &held[0], fail).await;
    assert_eq!(json!([failed["status"], failed["next"]]), json!(["failed", null]));
    fixture.skip(HOUR_MS - 5 * MINUTE_MS).await;
    fixture.starts(&[]).await;

    // The outage goes on, so the first job pauses the queue again.
    fixture.skip(5 * MINUTE_MS).await;
    let probe = fixture.starts(&["b"]).await;
    let release = json!({"pause_queue_ms": "1h", "delay_ms": "1d"});
    fixture.site.settle("release", &probe[0], release).await;
    fixture.skip(MINUTE_MS).await;
    fixture.starts(&[]).await;

    fixture.add(&["e"], json!({})).await;
    fixture.skip(HOUR_MS).await;
    fixture.starts(&["c"]).await;
    fixture.skip(1_000).await;
    fixture.starts(&["d", "e"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_an_old_token_and_a_bad_duration_pause_no_queue() {
    let fixture = Fixture::start(json!({})).await;
    let site = &fixture.site;
    fixture.add(&["a"], json!({})).await;
    let old = fixture.starts(&["a"]).await.remove(0);
    site.settle("release", &old, json!({})).await;

    let repeat = site.settle("release", &old, json!({"pause_queue_ms": "1h"})).await;
    assert_eq!(repeat["duplicate"], true);
    let held = fixture.starts(&["a"]).await.remove(0);
    let stale = json!({"work_id": "a", "token": old["token"], "pause_queue_ms": "1h"});
    site.post("/work/fail", &stale.to_string()).await.failed(409, "stale_token");
    for (path, pause) in [("/work/fail", json!(0)), ("/work/release", json!("25h"))] {
        let body = json!({"work_id": "a", "token": held["token"], "pause_queue_ms": pause});
        site.refuses(path, body, "pause_queue_ms").await;
    }
    assert_eq!(fixture.queue().await.get("paused_until_ms"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operators_pause_ends_by_itself_or_at_a_resume() {
    let fixture = Fixture::start(json!({})).await;
    let pause = async |for_ms: u64| {
        let paused = fixture.site.call("/queues/q/pause", json!({"for_ms": for_ms})).await;
        assert_eq!(paused["status"], "paused");
    };
    fixture.add(&["a", "b"], json!({})).await;

    // Of two pauses, the later end applies.
    let expected_ms = fixture.clock.wall_ms() + HOUR_MS;
    pause(HOUR_MS).await;
    pause(1).await;
    let queue = fixture.queue().await;
    assert_eq!(queue["paused"], false);
    let until_ms = queue["paused_until_ms"].as_u64().unwrap();
    assert!(until_ms.abs_diff(expected_ms) < MINUTE_MS, "{queue}");
    fixture.starts(&[]).await;

    fixture.skip(HOUR_MS).await;
    assert_eq!(fixture.queue().await.get("paused_until_ms"), None);
    fixture.starts(&["a", "b"]).await;

    pause(HOUR_MS).await;
    fixture.add(&["c"], json!({})).await;
    let mut waiting = poll(&fixture.site, "w2", "q").await;
    fixture.site.done("/queues/q/resume", "").await;
    assert_eq!(read_reply(&mut waiting).await.unwrap().json()["work"]["work_id"], "c");

    // The end of a pause wakes a claim, and not early.
    fixture.add(&["d"], json!({})).await;
    let began = Instant::now();
    pause(200).await;
    assert_eq!(fixture.site.claim_soon().await["work_id"], "d");
    assert!(began.elapsed() >= Duration::from_millis(190), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn why_explains_each_wait_for_a_rate() {
    let [of_queue, of_share] = both_rates(10, "1h");
    for (settings, code, used_up, remedy) in [
        (of_queue, "rate", "queue q has used up its `rate` of 10 per 1 h 0 min", ""),
        (
            of_share,
            "share_rate",
            "share ann has used up its `share_rate`",
            ", or after `queue resume q --share ann`",
        ),
    ] {
        for (first_cost, second_cost, wait) in
            [(10, 1, "more can start in "), (6, 7, "a waiting job costs 7, which fits in ")]
        {
            let fixture = Fixture::start(settings.clone()).await;
            fixture.add(&["a"], json!({"cost": first_cost})).await;
            fixture.add(&["b"], json!({"cost": second_cost})).await;
            fixture.starts(&["a"]).await;
            let start = format!("{used_up}; {wait}");
            fixture.assert_waits("b", code, [start.as_str(), remedy]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn why_explains_a_cost_before_a_claim_has_found_it() {
    for (settings, code) in both_rates(10, "1h").into_iter().zip(["rate", "share_rate"]) {
        let fixture = Fixture::start(settings).await;
        fixture.add(&["a", "b"], json!({"cost": 6})).await;
        fixture.site.call("/work/claim", json!({"node_id": "w", "queues": ["q"]})).await;
        let why = fixture.site.get("/work/why/b").await.json();
        let reason = &why["reasons"][0];
        assert_eq!(reason.get("subcode").unwrap_or(&reason["code"]), code, "{why}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn why_explains_a_timed_pause() {
    let fixture = Fixture::start(json!({})).await;
    fixture.add(&["a"], json!({})).await;
    fixture.site.call("/queues/q/pause", json!({"for_ms": "1h"})).await;
    let text = ["queue q is paused for another ", "; resume it with `queue resume q`"];
    fixture.assert_waits("a", "paused", text).await;
}
