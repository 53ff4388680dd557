//! The contract of `POST /work/add` and `/work/add_batch`: the default, the limits and the effect of each field.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::TestNode;

/// The ids of the jobs that a large claim gets, in order.
async fn claim_ids(site: &TestNode) -> Vec<String> {
    let claim = site.call("/work/claim_batch", json!({"node_id": "w1", "max": 1000})).await;
    let items = claim["items"].as_array().unwrap();
    items.iter().map(|work| work["work_id"].as_str().unwrap().to_owned()).collect()
}

/// How long after its last attempt a failed job runs again, ms.
async fn backoff_of(site: &TestNode, work: &Value) -> u64 {
    let retrying = site.settle("fail", work, json!({})).await;
    assert_eq!(retrying["status"], "retrying");
    let job = site.job(work["work_id"].as_str().unwrap()).await;
    let ended_at = job["attempts"].as_array().unwrap().last().unwrap()["ended_at_ms"].as_u64();
    retrying["run_at_ms"].as_u64().unwrap() - ended_at.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_an_add_leaves_out_has_the_tables_default() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    let added = site.add(json!({})).await;
    let job = site.job(added["work_id"].as_str().unwrap()).await;
    assert_eq!((&job["payload"], &job["tags"]), (&json!({}), &json!({})));
    assert_eq!((&job["queue"], &job["work_type"]), (&json!("default"), &json!("default")));
    assert_eq!((&job["priority"], &job["lease_ms"]), (&json!(50), &json!(30_000)));
    assert_eq!((&job["max_attempts"], &job["state"]), (&json!(25), &json!("pending")));
    for absent in ["depends_on", "group", "run_at_ms"] {
        assert_eq!(job.get(absent), None, "{job}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payload_is_any_json_and_comes_back_as_the_bytes_that_came() {
    let site = TestNode::start().await;
    let texts =
        ["null", "true", "-0.0", "1.50e2", r#""\u00e9""#, "[1, 2 ]", r#"{ "b":1, "a" : 2 }"#];
    for (number, text) in texts.iter().enumerate() {
        let body = format!(r#"{{"work_id":"j{number}","payload":{text}}}"#);
        site.done("/work/add", &body).await;
        let expected = format!(r#""payload":{text}"#);
        let get = site.get(&format!("/work/get/j{number}")).await;
        let claim = site.post("/work/claim", r#"{"node_id":"w"}"#).await;
        for reply in [get, claim] {
            assert_eq!(reply.headers["content-type"], "application/json");
            let output = String::from_utf8(reply.body).unwrap();
            assert!(output.contains(&expected), "{text}: {output}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_payload_what_the_table_does_not_name_becomes_it() {
    let site = TestNode::start().await;
    let short =
        json!({"work_id": "short", "board": "hex8", "priority": 7, "tags": {"a": "b"}, "n": [1]});
    site.add(short).await;
    let job = site.job("short").await;
    assert_eq!(job["payload"], json!({"board": "hex8", "n": [1]}));
    assert_eq!((&job["priority"], &job["tags"]), (&json!(7), &json!({"a": "b"})));
    site.add(json!({"work_id": "other", "config": {"a": 1}})).await;
    assert_eq!(site.job("other").await["payload"], json!({"a": 1}));
}

#[tokio::test(flavor = "multi_thread")]
async fn beside_a_payload_an_unknown_field_is_an_error() {
    let site = TestNode::start().await;
    site.refuses("/work/add", json!({"payload": {}, "board": 1}), "board").await;
    site.refuses("/work/add", json!({"config": {}, "board": 1}), "board").await;
    site.refuses("/work/add", json!({"payload": 1, "config": 2}), "config").await;
    assert_eq!(site.get("/work/status").await.json()["total_items"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_that_is_not_given_is_a_ulid_of_the_servers() {
    let site = TestNode::start().await;
    let mut ids = Vec::new();
    for _ in 0..3 {
        ids.push(site.add(json!({})).await["work_id"].as_str().unwrap().to_owned());
    }
    let is_crockford = |id: &String| {
        id.len() == 26 && id.chars().all(|c| "0123456789ABCDEFGHJKMNPQRSTVWXYZ".contains(c))
    };
    assert!(ids.iter().all(is_crockford), "{ids:?}");
    // Only the first ten characters are the time. Within a millisecond, the order is random.
    assert!(ids.is_sorted_by_key(|id| id[..10].to_owned()), "{ids:?}");
    assert!(ids[0] != ids[1] && ids[1] != ids[2], "{ids:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn names_have_their_alphabets_and_lengths() {
    let site = TestNode::start().await;
    let long = |length: usize| "x".repeat(length);
    for (field, longest, good) in
        [("work_id", 128, "aZ09._:-"), ("queue", 128, "aZ09._-"), ("work_type", 64, "aZ09._-")]
    {
        for name in [good.to_owned(), long(1), long(longest)] {
            let mut job = json!({"payload": 1});
            job[field] = name.clone().into();
            assert_eq!(site.add(job).await[field], name, "{field}");
        }
        for name in [String::new(), long(longest + 1), "a b".into(), "a/b".into(), "ä".into()] {
            let mut job = json!({"payload": 1});
            job[field] = name.into();
            site.refuses("/work/add", job, field).await;
        }
    }
    site.refuses("/work/add", json!({"queue": "a:b"}), "queue").await;
    site.refuses("/work/add", json!({"work_type": "a:b"}), "work_type").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_is_the_jobs_as_long_as_it_is_kept_whatever_has_become_of_it() {
    let site = TestNode::start().await;
    let job = json!({"work_id": "j", "payload": {"a": 1}});
    site.add(job.clone()).await;
    for state in ["pending", "claimed", "completed"] {
        let again = site.add(job.clone()).await;
        assert_eq!((&again["duplicate"], &again["state"]), (&json!(true), &json!(state)));
        let other = json!({"work_id": "j", "payload": {"a": 2}}).to_string();
        site.post("/work/add", &other).await.failed(409, "id_conflict");
        match state {
            "pending" => drop(site.claim().await),
            "claimed" => {
                let token = site.job("j").await["token"].clone();
                site.settle("complete", &json!({"work_id": "j", "token": token}), json!({})).await;
            }
            _ => {}
        }
    }
    assert_eq!(site.get("/work/status").await.json()["total_items"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_again_answers_200_and_duplicate() {
    let site = TestNode::start().await;
    let body = r#"{"work_id":"j1","payload":{ "a" : 1.50 }}"#;
    assert_eq!(site.post("/work/add", body).await.status, 201);
    let again = site.post("/work/add", body).await;
    assert_eq!((again.status, &again.json()["duplicate"]), (200, &json!(true)));
    let other = site.post("/work/add", r#"{"work_id":"j1","payload":{"a":2}}"#).await;
    assert_eq!(other.failed(409, "id_conflict")["work_id"], "j1");
    let kept = site.get("/work/get/j1").await;
    let text = String::from_utf8(kept.body).unwrap();
    assert!(text.contains(r#""payload":{ "a" : 1.50 }"#), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_priority_is_an_integer_from_0_to_100() {
    let site = TestNode::start().await;
    for priority in [json!(-1), json!(101), json!(1.5), json!("high"), json!([])] {
        site.refuses("/work/add", json!({"priority": priority}), "priority").await;
    }
    for priority in [0, 100] {
        assert_eq!(site.add(json!({"priority": priority})).await["priority"], priority);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn higher_priorities_go_first_and_equal_ones_in_the_order_of_their_adds() {
    let site = TestNode::start().await;
    for (work_id, priority) in [("a", 50), ("b", 0), ("c", 100), ("d", 50), ("e", 100), ("f", 0)] {
        site.add(json!({"work_id": work_id, "priority": priority})).await;
    }
    assert_eq!(claim_ids(&site).await, ["c", "e", "a", "d", "b", "f"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_job_is_scheduled_and_handed_out_no_earlier() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "later", "delay_ms": "1h"})).await;
    let job = site.job("later").await;
    assert_eq!(job["state"], "scheduled");
    assert_eq!(job["run_at_ms"].as_u64(), job["added_at_ms"].as_u64().map(|at| at + 3_600_000));
    assert_eq!(site.claim().await, Value::Null);
    let start = Instant::now();
    site.add(json!({"work_id": "j", "delay_ms": 1000})).await;
    assert_eq!(site.claim_soon().await["work_id"], "j");
    assert!(start.elapsed() >= Duration::from_millis(990), "{:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instant_may_be_named_instead_of_a_delay() {
    let site = TestNode::start().await;
    let far = 4_102_444_800_000_u64;
    site.add(json!({"work_id": "far", "run_at_ms": far})).await;
    let job = site.job("far").await;
    assert_eq!((&job["state"], &job["run_at_ms"]), (&json!("scheduled"), &json!(far)));
    assert_eq!(site.add(json!({"run_at_ms": 1})).await["state"], "pending", "it is past");
    site.refuses("/work/add", json!({"delay_ms": 1, "run_at_ms": 1}), "run_at_ms").await;
    site.refuses("/work/add", json!({"delay_ms": -1}), "delay_ms").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_the_jobs_own_unless_the_claim_asks_otherwise() {
    let site = TestNode::start().await;
    for lease_ms in [99, 43_200_001] {
        site.refuses("/work/add", json!({"lease_ms": lease_ms}), "lease_ms").await;
    }
    site.refuses("/work/add", json!({"timeout_seconds": 43_201}), "timeout_seconds").await;
    for (field, value, lease_ms) in [
        ("lease_ms", 43_200_000, 43_200_000),
        ("lease_ms", 5000, 5000),
        ("timeout_seconds", 60, 60_000),
    ] {
        let mut job = json!({});
        job[field] = value.into();
        site.add(job).await;
        let work = site.claim().await;
        assert_eq!(work["lease_ms"], lease_ms);
        assert!(work["lease_expires_in_ms"].as_u64().unwrap() <= lease_ms, "{work}");
    }
    site.add(json!({"lease_ms": 5000})).await;
    let requested = site.call("/work/claim", json!({"node_id": "w", "lease_ms": 7000})).await;
    assert_eq!(requested["work"]["lease_ms"], 7000);
    assert_eq!(site.add(json!({"lease_ms": 100})).await["state"], "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_counts_as_an_attempt_until_it_is_released() {
    let site = TestNode::start().await;
    for max_attempts in [0, 1001] {
        site.refuses("/work/add", json!({"max_attempts": max_attempts}), "max_attempts").await;
    }
    site.add(json!({"max_attempts": 1000, "delay_ms": "1h"})).await;
    site.add(json!({"work_id": "j", "max_attempts": 1})).await;
    let work = site.claim().await;
    assert_eq!((&work["attempt"], &work["max_attempts"]), (&json!(1), &json!(1)));
    assert_eq!(site.job("j").await["attempt"], 1);
    site.settle("release", &work, json!({})).await;
    assert_eq!(site.job("j").await["attempt"], 0);
    let again = site.claim().await;
    assert_eq!(again["attempt"], 1, "it was given back");
    assert_eq!(site.settle("fail", &again, json!({})).await["status"], "failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_attempt_counts_is_shown_apart_and_costs_neither_a_place_nor_a_backoff() {
    let site = TestNode::start().await;
    let backoff = json!({"initial_ms": "1h", "max_ms": "1h"});
    site.add(json!({"work_id": "a", "lease_ms": 100, "backoff": backoff})).await;
    site.claim().await;
    site.add(json!({"work_id": "b"})).await;
    let job = site.job_when("a", "attempts_lost", json!(1)).await;
    assert_eq!((&job["state"], &job["attempt"]), (&json!("pending"), &json!(1)));
    assert_eq!(job["attempts"][0]["end"], "expired");
    let work = site.call("/work/claim", json!({"node_id": "w2", "lease_ms": "1h"})).await;
    assert_eq!((&work["work"]["work_id"], &work["work"]["attempt"]), (&json!("a"), &json!(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn losing_the_last_attempt_makes_a_job_failed() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "j", "lease_ms": 100, "max_attempts": 1})).await;
    site.claim().await;
    let job = site.ended("j").await;
    assert_eq!((&job["state"], &job["attempts_lost"]), (&json!("failed"), &json!(1)));
    let error = job["error"].as_str().expect("it says why");
    assert!(error.contains("the lease of w1 ran out"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_job_backs_off_a_second_more_or_less_a_tenth_unless_it_says_otherwise() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "j"})).await;
    let work = site.claim().await;
    let backoff_ms = backoff_of(&site, &work).await;
    assert!((900..=1100).contains(&backoff_ms), "{backoff_ms}");
    assert_eq!(site.job("j").await["attempt"], 1);
    // It would be back in a second, and the next claims would get it.
    site.call("/work/cancel", json!({"work_id": "j"})).await;
    // The other fields have their defaults: the wait doubles, up to five minutes.
    let doubled = backoffs(&site, "doubled", json!({"jitter": 0.0}), 3).await;
    assert_eq!(doubled, [4_000]);
    let long = json!({"initial_ms": "100s", "jitter": 0.0});
    assert_eq!(backoffs(&site, "long", long, 3).await, [300_000]);
    assert_eq!(site.job("long").await["state"], "scheduled");
}

/// The backoffs of a job after each attempt.
async fn backoffs(site: &TestNode, work_id: &str, backoff: Value, attempts: usize) -> Vec<u64> {
    site.add(json!({"work_id": work_id, "max_attempts": 10, "backoff": backoff})).await;
    let mut waits = Vec::new();
    for attempt in 1..=attempts {
        let work = site.claim_soon().await;
        assert_eq!(work["attempt"], attempt);
        if attempt < attempts {
            site.settle("fail", &work, json!({"retry_in_ms": 0})).await;
        } else {
            waits.push(backoff_of(site, &work).await);
        }
    }
    waits
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backoff_grows_by_its_factor_to_its_maximum_in_thousandths() {
    let site = TestNode::start().await;
    for (work_id, factor, attempts, expected) in [
        ("first", 3.0, 1, 100_000),
        ("second", 3.0, 2, 300_000),
        ("third", 3.0, 3, 500_000),
        ("thousandths", 1.0011, 2, 100_100),
        ("rounded", 1.0004, 2, 100_000),
    ] {
        let backoff =
            json!({"initial_ms": "100s", "factor": factor, "max_ms": 500_000, "jitter": 0.0004});
        assert_eq!(backoffs(&site, work_id, backoff, attempts).await, [expected], "{work_id}");
    }
    for (backoff, field) in [
        (json!({"factor": 0.9}), "backoff.factor"),
        (json!({"jitter": 1.1}), "backoff.jitter"),
        (json!({"initial_ms": -1}), "backoff.initial_ms"),
        (json!({"cap_ms": 1}), "backoff.cap_ms"),
    ] {
        site.refuses("/work/add", json!({"backoff": backoff}), field).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backoffs_jitter_is_that_of_the_jobs_id_and_attempt_on_every_server() {
    let (one, other) = tokio::join!(TestNode::start(), TestNode::start());
    let backoff = json!({"initial_ms": 1_000_000, "factor": 1, "max_ms": "1h", "jitter": 0.5});
    let mut drawn = Vec::new();
    for (work_id, attempts) in [("a", 1), ("b", 1), ("c", 2)] {
        let wait = backoffs(&one, work_id, backoff.clone(), attempts).await;
        assert_eq!(wait, backoffs(&other, work_id, backoff.clone(), attempts).await);
        assert!((500_000..=1_500_000).contains(&wait[0]), "{wait:?}");
        drawn.extend(wait);
    }
    assert!(drawn[0] != drawn[1] && drawn[1] != drawn[2], "{drawn:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_nobody_claims_in_time_expires_and_one_claimed_once_never_does() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "kept", "expires_in_ms": 30_000})).await;
    let work = site.claim().await;
    site.settle("release", &work, json!({"delay_ms": "1h"})).await;
    site.add(json!({"work_id": "lost", "expires_in_ms": 50})).await;
    assert_eq!(site.ended("lost").await["state"], "expired");
    assert_eq!(site.claim().await, Value::Null);
    assert_eq!(site.job("kept").await["state"], "scheduled");
    site.refuses("/work/add", json!({"expires_in_ms": 0}), "expires_in_ms").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_blocked_until_all_it_depends_on_is_completed() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "a"})).await;
    let items = json!([{"work_id": "c", "depends_on": ["b", "a"]}, {"work_id": "b"}]);
    site.call("/work/add_batch", json!({"items": items})).await;
    for done in ["a", "b"] {
        assert_eq!(site.job("c").await["state"], "blocked");
        let work = site.claim().await;
        assert_eq!(work["work_id"], done);
        site.settle("complete", &work, json!({})).await;
    }
    assert_eq!(site.claim().await["work_id"], "c");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_waits_for_another_and_shows_for_which() {
    let site = TestNode::start().await;
    site.done("/work/add", r#"{"work_id":"first"}"#).await;
    let body = r#"{"work_id":"second","depends_on":["first"],"group":"g","expires_in_ms":"1h"}"#;
    assert_eq!(site.done("/work/add", body).await["state"], "blocked");
    let job = site.get("/work/get/second").await.json();
    assert_eq!((&job["depends_on"], &job["group"]), (&json!(["first"]), &json!("g")));
    let token = site.done("/work/claim", r#"{"node_id":"w"}"#).await["work"]["token"].clone();
    site.done("/work/complete", &format!(r#"{{"work_id":"first","token":{token}}}"#)).await;
    assert_eq!(site.state_of("second").await, "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dependency_that_nobody_knows_is_invalid_and_itself_a_circle() {
    let site = TestNode::start().await;
    site.refuses("/work/add", json!({"work_id": "a", "depends_on": ["no"]}), "depends_on").await;
    let itself = json!({"work_id": "a", "depends_on": ["a"]}).to_string();
    site.post("/work/add", &itself).await.failed(409, "dependency_cycle");
    site.get("/work/get/a").await.failed(404, "not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dependency_that_ends_otherwise_fails_the_job_unless_it_is_to_run() {
    let site = TestNode::start().await;
    for (number, how) in ["cancelled", "failed", "expired"].into_iter().enumerate() {
        let [first, fails, runs] = ["first", "fails", "runs"].map(|name| format!("{name}{number}"));
        let expires = if how == "expired" { json!(50) } else { Value::Null };
        site.add(json!({"work_id": first, "expires_in_ms": expires})).await;
        site.add(json!({"work_id": fails, "depends_on": [first]})).await;
        let runs_on =
            json!({"work_id": runs, "depends_on": [first], "on_dependency_failure": "run"});
        site.add(runs_on).await;
        match how {
            "cancelled" => drop(site.call("/work/cancel", json!({"work_id": first})).await),
            "failed" => {
                let work = site.claim().await;
                site.settle("fail", &work, json!({"retry": false})).await;
            }
            _ => {}
        }
        assert_eq!(site.ended(&first).await["state"], how);
        let failed = site.ended(&fails).await;
        assert_eq!(failed["state"], "failed");
        assert_eq!(failed["error"], format!("its dependency {first} is {how}"));
        let work = site.claim_soon().await;
        assert_eq!(work["work_id"], runs);
        site.settle("complete", &work, json!({})).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_job_of_a_group_is_leased_at_a_time_in_the_order_of_their_adds() {
    let site = TestNode::start().await;
    for (work_id, group, priority) in
        [("g1", "g", 10), ("g2", "g", 100), ("h1", "h", 20), ("h2", "h", 0)]
    {
        site.add(json!({"work_id": work_id, "group": group, "priority": priority})).await;
    }
    let first = site.claim().await;
    assert_eq!(first["work_id"], "h1", "of two heads the higher one, whatever stands behind them");
    assert_eq!(claim_ids(&site).await, ["g1"], "one of each group");
    site.settle("complete", &first, json!({})).await;
    assert_eq!(claim_ids(&site).await, ["h2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_head_that_cannot_go_yet_holds_its_group_and_a_finished_one_frees_it() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "gate", "queue": "elsewhere"})).await;
    let heads = [
        ("delayed", json!({"delay_ms": "1h"})),
        ("blocked", json!({"depends_on": ["gate"]})),
        ("backing", json!({"backoff": {"initial_ms": "1h", "max_ms": "1h"}})),
    ];
    for (group, extra) in &heads {
        let mut head = json!({"work_id": format!("{group}-1"), "group": group});
        head.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        site.add(head).await;
        if *group == "backing" {
            let here = json!({"node_id": "w", "queues": ["default"]});
            let work = site.call("/work/claim", here).await["work"].clone();
            site.settle("fail", &work, json!({})).await;
        }
        site.add(json!({"work_id": format!("{group}-2"), "group": group})).await;
    }
    let here = json!({"node_id": "w", "queues": ["default"]});
    assert_eq!(site.call("/work/claim", here.clone()).await["work"], Value::Null);
    for (group, _) in &heads {
        site.call("/work/cancel", json!({"work_id": format!("{group}-1")})).await;
        let freed = site.call("/work/claim", here.clone()).await["work"].clone();
        assert_eq!(freed["work_id"], format!("{group}-2"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tags_are_at_most_sixteen_strings_and_are_shown() {
    let site = TestNode::start().await;
    let tags =
        |count: usize| -> Value { (0..count).map(|n| (n.to_string(), json!("v"))).collect() };
    site.add(json!({"work_id": "j", "tags": tags(16)})).await;
    assert_eq!(site.claim().await["tags"], tags(16));
    assert_eq!(site.job("j").await["tags"], tags(16));
    for wrong in [tags(17), json!({"a": 1}), json!(["a"])] {
        site.refuses("/work/add", json!({"tags": wrong}), "tags").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_answer_to_an_add_has_the_contracts_fields() {
    let site = TestNode::start().await;
    let job = json!({"work_id": "j", "work_type": "selfplay"});
    let expected = json!({"status": "added", "work_id": "j", "queue": "default",
        "work_type": "selfplay", "priority": 50, "state": "pending", "duplicate": false, "rev": 1});
    assert_eq!(site.add(job).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_answers_with_the_id_of_each_item_and_has_at_most_a_thousand() {
    let site = TestNode::start().await;
    let items = json!([{"work_id": "b"}, {"work_id": "a"}]);
    let added = site.call("/work/add_batch", json!({"items": items})).await;
    let expected = json!({"status": "added", "count": 2, "work_ids": ["b", "a"], "rev": 2,
        "items": [{"work_id": "b", "duplicate": false}, {"work_id": "a", "duplicate": false}]});
    assert_eq!(added, expected);
    let many = vec![json!({}); 1001];
    site.refuses("/work/add_batch", json!({"items": many}), "items").await;
    let most = site.call("/work/add_batch", json!({"items": many[1..]})).await;
    assert_eq!(most["count"], 1000);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_bad_item_rejects_a_whole_batch_and_is_named() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "known"})).await;
    for (bad, status, code) in [
        (json!({"priority": 101}), 400, "invalid_argument"),
        (json!({"depends_on": ["no"]}), 400, "invalid_argument"),
        (json!({"work_id": "known", "payload": 2}), 409, "id_conflict"),
    ] {
        let items = json!({"items": [{"work_id": "good"}, bad]}).to_string();
        let details = site.post("/work/add_batch", &items).await.failed(status, code);
        assert_eq!(details["index"], 1);
        if bad["priority"] == 101 {
            assert_eq!(details["field"], "items[1].priority");
        }
        site.get("/work/get/good").await.failed(404, "not_found");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_item_of_a_batch_that_is_not_atomic_answers_for_itself() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "known"})).await;
    let items = json!([{"work_id": "a"}, {"queue": "/"}, {"work_id": "known", "payload": 2},
        {"work_id": "known"}, {"work_id": "c"}]);
    let added = site.call("/work/add_batch", json!({"items": items, "atomic": false})).await;
    assert_eq!((&added["count"], &added["work_ids"]), (&json!(3), &json!(["a", "known", "c"])));
    let code = |index: usize| added["items"][index]["code"].clone();
    assert_eq!((code(1), code(2)), (json!("invalid_argument"), json!("id_conflict")));
    assert!(added["items"][1]["error"].is_string(), "{added}");
    assert_eq!(added["items"][3], json!({"work_id": "known", "duplicate": true}));
    assert_eq!(added["items"][4], json!({"work_id": "c", "duplicate": false}));
}

/// The Rust client and the relay have no rules of their own: they send whatever `AddRequest` parses.
#[tokio::test(flavor = "multi_thread")]
async fn shared_cases_get_their_verdicts() {
    let site = TestNode::start().await;
    let client = crate::rust_tasks::client_of(&site).await;
    site.add(json!({"work_id": "known"})).await;
    let cases = include_str!("../../../../clients/conformance/jobs.txt").lines();
    for case in cases.filter(|line| !line.starts_with('#')) {
        let (verdict, fields) = case.split_once(' ').unwrap();
        let expand = |piece: &str| match piece.rsplit_once('*') {
            Some((text, count)) => text.repeat(count.parse().unwrap()),
            None => piece.to_owned(),
        };
        let fields: String = fields.split(['<', '>']).map(expand).collect();
        let payload = if fields.contains("payload") { "" } else { r#","payload":0"# };
        let job = format!("{{{fields}{payload}}}");
        let is_added = match wire::AddRequest::parse(job.as_bytes()) {
            Ok(job) => client.add_unless_full(&[&job]).await.is_ok(),
            Err(_) => false,
        };
        assert_eq!(is_added, verdict == "valid", "{case}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn payload_beyond_its_queues_limit_is_refused_and_blocks_nothing() {
    let site = TestNode::start().await;
    site.until_upgraded().await;
    for (id, payload) in [("large", "0123456789"), ("small", "")] {
        site.add(json!({"work_id": id, "payload": payload})).await;
        site.call("/work/cancel", json!({"work_id": id})).await;
    }
    site.put("/queues/default", r#"{"max_bytes": 10}"#).await;
    for (path, body) in [
        ("/work/add", r#"{"payload": "0123456789"}"#),
        ("/work/retry", r#"{"work_id": "large"}"#),
        (
            "/work/children",
            r#"{"work_id": "b", "queue": "default", "total": 1, "offset": 0, "items": [{"payload": "0123456789"}]}"#,
        ),
    ] {
        let reply = site.post(path, body).await;
        reply.failed(413, "payload_too_large");
        assert!(
            reply.json()["error"]
                .as_str()
                .unwrap()
                .contains("12 bytes, but the `max_bytes` of queue default is 10")
        );
    }
    site.call("/work/retry", json!({"queue": "default", "state": "cancelled"})).await;
    assert_eq!(site.state_of("small").await, "pending");
}
