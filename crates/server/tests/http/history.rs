//! Finished jobs, in the queue's state and in the archive.

use std::{sync::Arc, time::Duration};

use quorate::{
    archive::{DiskArchive, Options},
    node::{Archive, SystemDiskMeter},
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{self, Setup, SkippingClock, TIMEOUT, TestNode, eventually};

/// The time after which a finished job is in the archive, ms: the queue's retention and a little more.
const RETENTION_MS: u64 = 3_600_000 + 1_000;

pub(crate) async fn archive_in(directory: &TempDir) -> Arc<DiskArchive> {
    let archive = Arc::new(DiskArchive::new(Options {
        directory: directory.path().join("archive"),
        jobs_max: 1_000,
        bytes_max: 256 << 20,
        reserve_bytes: 0,
        space: Arc::new(SystemDiskMeter),
    }));
    archive.start();
    eventually("the archive opens", || async { archive.status().is_available }).await;
    archive
}

/// A node with an archive, whose time the test can skip.
pub(crate) struct ArchiveFixture {
    pub(crate) site: TestNode,
    pub(crate) clock: Arc<SkippingClock>,
    pub(crate) archive: Arc<DiskArchive>,
    _directory: TempDir,
}

impl ArchiveFixture {
    pub(crate) async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let archive = archive_in(&directory).await;
        let clock = SkippingClock::start();
        let setup = Setup { archive: archive.clone(), clock: clock.clone(), ..Setup::default() };
        let site = setup.start().await;
        site.until_ready().await;
        site.until_upgraded().await;
        // Failed jobs then move to the archive with the others.
        let limited = site.send("PUT", "/dead-letters", &[], br#"{"max_jobs":0}"#).await;
        assert_eq!(limited.status, 200);
        Self { site, clock, archive, _directory: directory }
    }

    /// Adds a job, claims it, and ends it like this.
    async fn finish(&self, id: &str, verb: &str, more: Value) {
        self.site
            .done("/work/add", &json!({"work_id": id, "payload": {"id": id}}).to_string())
            .await;
        let claimed = self.site.done("/work/claim", r#"{"node_id":"w1"}"#).await;
        let mut call = json!({"work_id": id, "token": claimed["work"]["token"]});
        call.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        self.site.done(&format!("/work/{verb}"), &call.to_string()).await;
    }

    /// Skips the retention of finished jobs, until the archive has this many jobs.
    pub(crate) async fn archive_all(&self, jobs: u64) {
        self.clock.skip(RETENTION_MS);
        let archived = async {
            while self.archive.status().jobs < jobs {
                // An entry without other effects, which updates the clock of the state.
                self.site.post("/work/cancel", r#"{"work_id":"nobody"}"#).await;
            }
        };
        tokio::time::timeout(TIMEOUT, archived).await.expect("the jobs get to the archive");
    }

    async fn history(&self, query: &str) -> Vec<(String, bool)> {
        let response = self.site.get(&format!("/work/history{query}")).await.json();
        let jobs = response["history"].as_array().unwrap();
        assert_eq!(response["count"], jobs.len(), "{response}");
        assert!(
            response["rev"].is_u64() && response.get("archive_unavailable").is_none(),
            "{response}"
        );
        let display = |job: &Value| {
            (job["work_id"].as_str().unwrap().to_owned(), job.get("archived") == Some(&json!(true)))
        };
        jobs.iter().map(display).collect()
    }
}

fn named(jobs: &[(String, bool)]) -> Vec<&str> {
    jobs.iter().map(|(id, _)| id.as_str()).collect()
}

// Claim: the history continues from the state into the archive, the latest job first, and marks archived jobs.
#[tokio::test]
async fn history_goes_on_from_the_state_into_the_archive_newest_first() {
    let fixture = ArchiveFixture::start().await;
    assert_eq!(fixture.history("").await, []);
    fixture.finish("a", "complete", json!({"result": {"n": 1}})).await;
    fixture.finish("b", "fail", json!({"error": "boom", "retry": false})).await;
    fixture.archive_all(2).await;
    fixture.finish("c", "complete", json!({})).await;
    fixture.finish("d", "fail", json!({"retry": false})).await;
    let all = fixture.history("").await;
    let expected = [("d", false), ("c", false), ("b", true), ("a", true)];
    assert_eq!(all, expected.map(|(id, is_archived)| (id.to_owned(), is_archived)));
    assert_eq!(fixture.history("?consistency=stale").await, all);
    assert_eq!(named(&fixture.history("?limit=3").await), ["d", "c", "b"]);
    assert_eq!(named(&fixture.history("?limit=2").await), ["d", "c"]);
    assert_eq!(named(&fixture.history("?status=failed").await), ["d", "b"]);
    assert_eq!(named(&fixture.history("?status=expired,completed").await), ["c", "a"]);
    assert_eq!(fixture.history("?status=cancelled").await, []);
    let response = fixture.site.get("/work/history?status=completed").await.json();
    let archived = &response["history"][1];
    assert_eq!(archived["result"], json!({"n": 1}));
    assert_eq!(archived["payload"], json!({"id": "a"}));
    assert_eq!(archived["attempts"][0]["end"], "completed");
}

#[tokio::test]
async fn a_history_that_is_asked_for_wrongly_is_told_which_field() {
    let site = TestNode::start().await;
    for (query, field) in [
        ("status=pending", "status"),
        ("status=done", "status"),
        ("limit=0", "limit"),
        ("limit=1001", "limit"),
        ("consistency=maybe", "consistency"),
        ("worker=w", "worker"),
    ] {
        let details =
            site.get(&format!("/work/history?{query}")).await.failed(400, "invalid_argument");
        assert_eq!(details["field"], field);
    }
}

// Claim: a job that has left the state comes from the archive with all fields. Values from its tombstone are exact,
// and the job is still found after the tombstone is gone.
#[tokio::test]
async fn get_finds_in_the_archive_what_the_state_has_only_a_tombstone_of_or_nothing() {
    let fixture = ArchiveFixture::start().await;
    fixture.finish("a", "complete", json!({"result": [7]})).await;
    let before = fixture.site.get("/work/get/a").await.json();
    let token = before["attempts"][0]["token"].clone();
    fixture.archive_all(1).await;
    let get = async || fixture.site.get("/work/get/a?wait_ms=1s").await.json();
    let buried = get().await;
    assert_eq!((&buried["archived"], buried.get("tombstone")), (&json!(true), None), "{buried}");
    assert_eq!((&buried["token"], &buried["state"]), (&token, &json!("completed")));
    for field in ["payload", "result", "attempts", "added_at_ms", "ended_at_ms", "queue"] {
        assert_eq!(buried[field], before[field], "{field}");
    }
    let why = fixture.site.get("/work/why/a").await.json();
    assert_eq!((&why["state"], &why["reasons"][0]["code"]), (&json!("completed"), &json!("ended")));
    fixture.finish("b", "complete", json!({})).await;
    fixture.archive_all(2).await;
    let forgotten = get().await;
    assert_eq!((&forgotten["archived"], forgotten.get("token")), (&json!(true), None));
    assert_eq!(forgotten["result"], json!([7]));
    fixture.site.get("/work/get/nobody").await.failed(404, "not_found");
}

// Situation: an id is used again after its tombstone is gone, and the second job isn't in the archive. Claim: the call
// doesn't show the first job instead.
#[tokio::test]
async fn an_earlier_job_of_the_same_id_does_not_stand_for_a_tombstone() {
    let fixture = ArchiveFixture::start().await;
    fixture.finish("same", "fail", json!({"retry": false})).await;
    fixture.archive_all(1).await;
    fixture.finish("x", "complete", json!({})).await;
    fixture.archive_all(2).await;
    fixture.finish("same", "complete", json!({})).await;
    assert!(fixture.archive.close(TIMEOUT));
    let second = fixture.site.get("/work/get/same").await.json();
    assert_eq!((&second["state"], second.get("archived")), (&json!("completed"), None));
    fixture.clock.skip(RETENTION_MS);
    let job = async || fixture.site.get("/work/get/same").await.json();
    eventually("it is buried", async || job().await.get("tombstone").is_some()).await;
}

// Claim: without its archive, a node is ready and answers, and says that the archive is missing.
#[tokio::test]
async fn a_node_whose_archive_is_off_stays_ready_and_says_so() {
    let fixture = ArchiveFixture::start().await;
    fixture.finish("a", "complete", json!({})).await;
    fixture.archive_all(1).await;
    let status = fixture.site.get("/status").await.json();
    assert_eq!(status["archive"]["available"], true, "{status}");
    assert_eq!((&status["archive"]["jobs"], &status["archive"]["written"]), (&json!(1), &json!(1)));
    fixture.finish("b", "complete", json!({})).await;
    assert!(fixture.archive.close(Duration::from_secs(30)));
    let status = fixture.site.get("/status").await.json();
    assert_eq!(status["archive"]["available"], false);
    assert_eq!(fixture.site.get("/ready").await.status, 200);
    let response = fixture.site.get("/work/history").await.json();
    assert_eq!((&response["count"], &response["history"][0]["work_id"]), (&json!(1), &json!("b")));
    assert!(response["archive_unavailable"].is_string(), "{response}");
    assert_eq!(fixture.site.get("/work/get/a").await.json()["tombstone"], true);
}

// Claim: an answer has at most about 8 MiB of jobs, from the state and the archive together.
#[tokio::test]
#[ignore = "slow"]
async fn a_history_of_large_jobs_is_cut_to_what_one_answer_holds() {
    let fixture = ArchiveFixture::start().await;
    let add = async |id: String| {
        let payload = "x".repeat(1_000_000);
        fixture
            .site
            .done("/work/add", &json!({"work_id": id, "payload": payload}).to_string())
            .await;
        fixture.site.done("/work/cancel", &json!({"work_id": id}).to_string()).await;
    };
    for number in 0..10 {
        add(format!("old-{number}")).await;
    }
    fixture.archive_all(10).await;
    for number in 0..3 {
        add(format!("new-{number}")).await;
    }
    let reply = fixture.site.get("/work/history").await;
    assert!(reply.body.len() < (8 << 20) + 100_000, "{}", reply.body.len());
    let jobs = fixture.history("").await;
    let expected = ["new-2", "new-1", "new-0", "old-9", "old-8", "old-7", "old-6", "old-5"];
    assert_eq!(named(&jobs), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_has_the_finished_jobs_the_newest_first() {
    let site = TestNode::start().await;
    for (work_id, state) in [
        ("a", "completed"),
        ("b", "failed"),
        ("c", "cancelled"),
        ("d", "expired"),
        ("e", "completed"),
    ] {
        site.end(work_id, state).await;
    }
    site.add(json!({"work_id": "unfinished"})).await;
    let history = async |query: &str| site.get(&format!("/work/history{query}")).await.json();
    let all = history("").await;
    assert_eq!(
        (support::ids(&all["history"]), &all["count"]),
        (vec!["e", "d", "c", "b", "a"], &json!(5))
    );
    assert_eq!(support::ids(&history("?limit=2").await["history"]), ["e", "d"]);
    assert_eq!(support::ids(&history("?status=completed").await["history"]), ["e", "a"]);
    assert_eq!(history("?status=completed&limit=1").await["count"], 1);
    for (query, field) in [("?limit=0", "limit"), ("?status=odd", "status")] {
        let refused = site.get(&format!("/work/history{query}")).await;
        assert_eq!(refused.failed(400, "invalid_argument")["field"], field, "{query}");
    }
}
