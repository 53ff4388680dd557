//! A token for some queues touches nothing else (S26), on a closed server.
//!
//! Side A has a token for `a*`. Side B has one for `b*`, or for all queues. Both use the same names of jobs, workers, groups,
//! requests and schedules. Each side must get the answers that it gets without the other. `QUORATE_UNDER_TEST` names another build.

mod calls;
mod site;

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};

use self::{
    calls::{Call, Tenant, World},
    site::Fixture,
};
use crate::harness::{TIMEOUT, until};

const SEEDS: u64 = 4;
const CALLS: usize = 250;

#[test]
#[ignore = "slow"]
fn each_side_gets_the_answers_that_it_gets_alone() {
    let server = Fixture::start();
    // The cluster's very first share ties with the jobs that have none, and later ones come after them. No world may get that turn.
    server
        .connect("all")
        .post("/work/add", &json!({"queue": "other", "payload": 1, "share": "first"}));
    let mut codes = std::collections::BTreeSet::new();
    for seed in 0..SEEDS {
        let (mut rng, b_has_all) = (StdRng::seed_from_u64(seed), seed % 2 == 0);
        let mut both = World::new(&server, &format!("{seed}both"), b_has_all);
        let mut alone =
            ["a", "b"].map(|side| World::new(&server, &format!("{seed}{side}"), b_has_all));
        for step in 0..CALLS {
            let side = if rng.random_bool(0.5) { Tenant::A } else { Tenant::B };
            let call = Call::draw(&mut rng, side, &both, step);
            let is_taken = both.is_taken(&call);
            let response = both.make(&call);
            codes.extend(response["code"].as_str().map(str::to_owned));
            if is_taken && response["code"] == "id_conflict" {
                continue;
            }
            let expected = alone[side as usize].make(&call);
            assert_eq!(response, expected, "seed {seed}, step {step}: {call:?}");
        }
    }
    for code in ["id_conflict", "not_found", "invalid_argument", "stale_session", "stale_token"] {
        assert!(codes.contains(code), "no {code} among {codes:?}");
    }
}

// Situation: A knows the id and the fencing token of a job of B. Both sides use the same key and share.
#[test]
#[ignore = "slow"]
fn a_token_pauses_shares_and_merges_jobs_only_in_its_queues() {
    let site = Fixture::start();
    let (mut a, mut b) = (site.connect("a"), site.connect("b"));
    let job = |queue: &str, id: &str| json!({"queue": queue, "work_id": id, "payload": 1, "share": "s", "unique": "k"});
    let claim = |queue: &str| json!({"node_id": "w", "queues": [queue], "lease_ms": "10m"});
    b.post("/work/add", &job("b", "b-1"));
    assert_eq!(a.post("/work/add", &job("b", "a-1"))["code"], "forbidden");
    assert_eq!(a.post("/work/add", &job("a", "a-1"))["duplicate"], false);
    assert_eq!(a.post("/work/add", &job("a", "a-2"))["work_id"], "a-1");
    assert_eq!(b.post("/work/add", &job("b", "a-2"))["code"], "id_conflict");

    let end = |work: &Value| json!({"work_id": work["work_id"], "token": work["token"], "pause_share_ms": "1h"});
    let own = end(&a.post("/work/claim", &claim("a"))["work"]);
    let mut foreign = end(&b.post("/work/claim", &claim("b"))["work"]);
    assert_eq!(a.post("/work/fail", &foreign)["code"], "not_found");
    assert_eq!(a.post("/work/release", &own)["status"], "released");
    assert_eq!(a.post("/work/claim", &claim("a"))["status"], "no_work_available");
    foreign["pause_share_ms"].take();
    b.post("/work/release", &foreign);
    assert_eq!(b.post("/work/claim", &claim("b"))["work"]["work_id"], "b-1");
}

// Situation: A knows the id and the fencing token of B's workflow, and makes each of B's calls before and after B.
#[test]
#[ignore = "slow"]
fn a_workflow_and_its_mailbox_are_out_of_reach() {
    let site = Fixture::start();
    let (mut a, mut b) = (site.connect("a"), site.connect("b"));
    b.post("/work/add", &json!({"queue": "b", "work_id": "b-1", "lease_ms": "10m"}));
    let error = json!({"type": "E", "message": "no", "attempt": 1, "final": true});
    let (mut token, saved) = (Value::Null, "/work/saved/b-1?workflow=true");
    for (path, mut body) in [
        ("/work/send", json!({"topic": "t", "key": "k"})),
        ("/work/wait", json!({"name": "n", "workflow": true, "topics": ["t"]})),
        ("/work/start", json!({"unsaved": true})),
        ("/work/restart", json!({"value": 1})),
        ("/work/save", json!({"step": "s", "workflow": true, "error": error})),
        ("/work/fail", json!({"forget": ["s"], "interrupted": true})),
    ] {
        let claimed = b.post("/work/claim", &json!({"node_id": "w", "queues": ["b"]}));
        token = claimed["work"].get("token").cloned().unwrap_or(token);
        body["work_id"] = json!("b-1");
        if path != "/work/send" {
            body["token"] = token.clone();
        }
        let before = b.get(saved);
        assert_eq!(a.post(path, &body)["code"], "not_found", "{path}");
        assert_eq!(b.get(saved), before, "{path}");
        let own = b.post(path, &body);
        assert!(own["code"].is_null() && own["duplicate"] != true, "{path}: {own}");
        assert_eq!(a.post(path, &body)["code"], "not_found", "a repeat of {path}");
    }
    assert_eq!(a.get(saved)["code"], "not_found");
}

// Situation: A knows the ids of B's batch and parent, and the parent's fencing token.
#[test]
#[ignore = "slow"]
fn pages_and_rows_of_a_foreign_parent_are_out_of_reach() {
    let site = Fixture::start();
    let (mut a, mut b) = (site.connect("a"), site.connect("b"));
    b.post("/work/add", &json!({"queue": "b", "work_id": "parent", "lease_ms": "10m"}));
    let token =
        b.post("/work/claim", &json!({"node_id": "w", "queues": ["b"]}))["work"]["token"].take();
    let page = |id: &str, queue: &str, child: &str| {
        let mut page = json!({"work_id": id, "total": 2, "items": [{"queue": child}]});
        let (field, value) =
            if id == "parent" { ("token", token.clone()) } else { ("queue", json!(queue)) };
        page[field] = value;
        page
    };
    for (id, code) in [("parent", "not_found"), ("batch", "id_conflict")] {
        assert_eq!(b.post("/work/children", &page(id, "b", "a"))["code"], "forbidden", "{id}");
        assert_eq!(b.post("/work/children", &page(id, "b", "b"))["added"], 1, "{id}");
        let mut foreign = page(id, "a", "a");
        assert_eq!(a.post("/work/children", &foreign)["code"], code, "{id}");
        // A later page is answered as if the id were unknown.
        foreign["offset"] = json!(1);
        let later = a.post("/work/children", &foreign);
        assert!(later["code"] == "not_found" || later["added"] == 0, "{later}");
        for query in [String::new(), format!("?token={token}")] {
            assert_eq!(a.get(&format!("/work/children/{id}{query}"))["code"], "not_found", "{id}");
        }
        assert_eq!(b.get(&format!("/work/children/{id}"))["counts"]["added"], 1, "{id}");
    }
    assert_eq!(a.post("/work/children", &page("new", "b", "a"))["code"], "forbidden");
    assert_eq!(site.connect("all").get("/work/count?queue=a")["count"], 0);
}

// Situation: a token for all queues gives a batch of A a child in B's queue, and another batch of A such a grandchild.
#[test]
#[ignore = "slow"]
fn foreign_descendants_are_only_counted_and_keep_a_token_from_cancelling() {
    let site = Fixture::start();
    let (mut a, mut all) = (site.connect("a"), site.connect("all"));
    let batch =
        |id: &str, items: Value| json!({"work_id": id, "queue": "a", "total": 2, "items": items});
    all.post("/work/children", &batch("near", json!([{"queue": "b"}, {"queue": "a"}])));
    a.post("/work/children", &batch("far", json!([{"queue": "a2", "lease_ms": "10m"}])));
    let child = all.post("/work/claim", &json!({"node_id": "w", "queues": ["a2"]}))["work"].take();
    let (id, token) = (&child["work_id"], &child["token"]);
    let page = json!({"work_id": id, "token": token, "total": 1, "items": [{"queue": "b2"}]});
    assert_eq!(all.post("/work/children", &page)["added"], 1);
    for id in [&json!("near"), &json!("far"), id] {
        assert_eq!(a.post("/work/cancel", &json!({"work_id": id}))["code"], "forbidden", "{id}");
    }
    let rows = a.get("/work/children/near");
    assert_eq!(
        json!([rows["counts"]["unfinished"], rows["items"][0]["index"], rows["items"][1]]),
        json!([2, 1, null])
    );

    let work = all.post("/work/claim", &json!({"node_id": "w", "queues": ["b2"]}))["work"].take();
    all.post(
        "/work/complete",
        &json!({"work_id": work["work_id"], "token": work["token"], "result": "secret"}),
    );
    let (name, wait) = (
        id.as_str().unwrap(),
        json!({"work_id": id, "token": token, "name": "items", "workflow": true}),
    );
    let value = a.post("/work/wait", &wait)["value"].take();
    assert_eq!(value["completed"], 1);
    let paths = ["children/@", "saved/@?workflow=true", "get/@?related=true"];
    for seen in paths
        .map(|path| a.get(&format!("/work/{}", path.replace('@', name))))
        .iter()
        .chain([&value])
    {
        let text = seen.to_string();
        let has_leak = text.contains("secret") || text.contains(work["work_id"].as_str().unwrap());
        assert!(seen["code"].is_null() && !has_leak, "{seen}");
    }
    a.post("/work/children", &batch("own", json!([{"queue": "a2"}])));
    assert_eq!(a.post("/work/cancel", &json!({"work_id": "own"}))["status"], "cancelled");
}

// Situation: A keeps cancelling, and depending on, the id that B adds next.
#[test]
#[ignore = "slow"]
fn a_job_that_is_on_its_way_is_out_of_reach() {
    const JOBS: usize = 60;
    let (site, next) = (Fixture::start(), AtomicUsize::new(0));
    thread::scope(|threads| {
        for path in ["/work/cancel", "/work/cancel", "/work/add"] {
            let (mut a, next) = (site.connect("a"), &next);
            threads.spawn(move || {
                while let number @ ..JOBS = next.load(Ordering::Relaxed) {
                    let id = format!("b-{number}");
                    let (body, code) = match path {
                        "/work/cancel" => (json!({"work_id": id}), "not_found"),
                        _ => (json!({"queue": "a", "depends_on": [id]}), "invalid_argument"),
                    };
                    assert_eq!(a.post(path, &body)["code"], code, "{path} {body}");
                }
            });
        }
        let mut b = site.connect("all");
        for number in 0..JOBS {
            b.post("/work/add", &json!({"work_id": format!("b-{number}"), "queue": "b"}));
            next.fetch_add(1, Ordering::Relaxed);
        }
    });
    assert_eq!(site.connect("all").get("/work/count?queue=b&state=pending")["count"], JOBS);
}

// Situation: A has jobs with the tag of one schedule of B, and with the next ids of another.
#[test]
#[ignore = "slow"]
fn a_schedule_loses_no_run() {
    let site = Fixture::start();
    let (mut a, mut b) = (site.connect("a"), site.connect("all"));
    a.post("/work/add", &json!({"queue": "a", "tags": {"schedule": "by-tag"}}));
    let second = |ahead| jiff::Timestamp::from_second(jiff::Timestamp::now().as_second() + ahead);
    let taken =
        |ahead| json!({"queue": "a", "work_id": format!("by-id:{}", second(ahead).unwrap())});
    a.post("/work/add_batch", &json!({"items": (-5..120).map(taken).collect::<Vec<_>>()}));
    for (name, overlap) in [("by-tag", "skip"), ("by-id", "add")] {
        let schedule = json!({"every_ms": 1000, "overlap": overlap, "job": {"queue": "b"}});
        b.send("PUT", &format!("/schedules/{name}"), &schedule);
    }
    for name in ["by-tag", "by-id"] {
        let path = format!("/work/count?queue=b&tag=schedule:{name}");
        assert!(until(TIMEOUT, || b.get(&path)["count"].as_u64() > Some(0)), "{name} has no job");
    }
}

// Situation: A's worker has the name of B's. It waits for news while B's job is cancelled, and then hangs up.
#[test]
#[ignore = "slow"]
fn a_worker_neither_hears_nor_ends_its_namesake() {
    let site = Fixture::start();
    let (mut a, mut b) = (site.connect("a"), site.connect("all"));
    for (queue, id) in [("a", "a-1"), ("b", "b-1"), ("b", "b-2")] {
        b.post("/work/add", &json!({"queue": queue, "work_id": id, "lease_ms": "10m"}));
    }
    let own = a.post("/work/claim", &json!({"node_id": "w", "queues": ["a"]}))["work"].take();
    b.post("/work/claim_batch", &json!({"node_id": "w", "queues": ["b"]}));
    assert_eq!(b.get("/workers")["workers"].as_array().unwrap().len(), 1);
    assert_eq!(b.get("/workers/w")["held"], 3);
    assert_eq!(b.get("/work/for-node/w")["count"], 3);
    assert_eq!(b.get("/work/count?node_id=w")["count"], 3);

    let mut wait = |progress: &str| {
        let item = json!({"work_id": "a-1", "token": own["token"], "progress": progress});
        let mut waiting = site.connect("a");
        waiting.begin(
            "POST",
            "/work/heartbeat",
            &json!({"node_id": "w", "items": [item], "wait_ms": 25_000}),
        );
        assert!(until(TIMEOUT, || a.get("/work/get/a-1")["progress"] == progress));
        waiting
    };
    let mut waiting = wait("listens");
    b.post("/work/cancel", &json!({"work_id": "b-2"}));
    b.post("/workers/w/drain", &json!({}));
    let news = waiting.json_response();
    assert_eq!((&news["lost"], &news["drain"]), (&json!([]), &json!(true)), "{news}");
    b.post("/workers/w/resume", &json!({}));

    drop(wait("hangs up"));
    assert!(until(TIMEOUT, || b.get("/work/get/a-1")["state"] == "pending"));
    assert_eq!(b.get("/work/get/b-1")["state"], "claimed");
}

// Situation: a token for all queues makes jobs of A depend on jobs of B, follows a job of A with one of B, and moves
// a job from B to A.
#[test]
#[ignore = "slow"]
fn jobs_that_others_have_linked_show_nothing_of_the_other_side() {
    let site = Fixture::start();
    let (mut a, mut b) = (site.connect("a"), site.connect("all"));
    let jobs = json!([
        {"queue": "b", "work_id": "secret-1"},
        {"queue": "b", "work_id": "secret-2"},
        {"queue": "a", "work_id": "runs", "depends_on": ["secret-1"]},
        {"queue": "a", "work_id": "fails", "depends_on": ["secret-2"]},
    ]);
    b.post("/work/add_batch", &json!({"items": jobs}));
    let work = b.post("/work/claim", &json!({"node_id": "v", "queues": ["b"]}))["work"].take();
    b.post(
        "/work/complete",
        &json!({"work_id": "secret-1", "token": work["token"], "result": "secret"}),
    );
    b.post("/work/cancel", &json!({"work_id": "secret-2"}));

    let claim = json!({"node_id": "w", "queues": ["a"], "dependencies": true});
    let claimed = a.post("/work/claim", &claim);
    let then =
        |job: Value| json!({"work_id": "runs", "token": claimed["work"]["token"], "then": [job]});
    b.post("/work/complete", &then(json!({"queue": "b", "work_id": "secret-3"})));
    let repeated = a.post("/work/complete", &then(json!({"queue": "a"})));
    assert_eq!(repeated["duplicate"], true, "{repeated}");
    let failed = a.get("/work/get/fails?related=true");
    assert_eq!(failed["state"], "failed", "{failed}");
    b.post("/work/add", &json!({"queue": "b-secret", "work_id": "moved"}));
    b.post("/work/change", &json!({"work_id": "moved", "queue": "a"}));
    let moved = a.get("/work/get/moved");
    assert_eq!(moved["changes"][0]["fields"], json!(["queue"]), "{moved}");
    for response in [&claimed, &repeated, &failed, &moved] {
        assert!(!response.to_string().contains("secret"), "{response}");
    }
    // The answer doesn't wait for the job, either: the connection's patience is shorter.
    assert_eq!(a.get("/work/get/secret-3?wait_ms=60s")["code"], "not_found");
}

// Situation: finished jobs of both sides leave early, because the disk is short.
#[test]
#[ignore = "slow"]
fn a_tombstone_belongs_to_the_side_of_its_job() {
    let mut site = Fixture::start();
    let ends = ["a", "b"].map(|side| {
        let mut own = site.connect(side);
        own.post("/work/add", &json!({"work_id": side, "queue": side}));
        let claimed = own.post("/work/claim", &json!({"node_id": "w", "queues": [side]}));
        let end = json!({"work_id": side, "token": claimed["work"]["token"], "result": side});
        own.post("/work/complete", &end);
        end
    });
    site.restart(&["--disk-reserve-bytes", &(1_u64 << 40).to_string()]);
    let mut all = site.connect("all");
    assert!(until(TIMEOUT, || all.get("/work/get/b")["tombstone"] == true));
    site.restart(&[]);
    let mut a = site.connect("a");
    assert_eq!(a.get("/work/get/a")["state"], "completed");
    assert_eq!(a.post("/work/complete", &ends[0])["duplicate"], true);
    assert_eq!(a.post("/work/add", &json!({"work_id": "a", "queue": "a"}))["duplicate"], true);
    assert_eq!(
        a.post("/work/add", &json!({"queue": "a", "depends_on": ["a"]}))["state"],
        "pending"
    );
    assert_eq!(a.get("/work/get/b")["code"], "not_found");
    assert_eq!(a.post("/work/complete", &ends[1])["code"], "not_found");
}
