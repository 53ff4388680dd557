//! Pairs of features that interact, through the native API and SQS. `crates/state/tests/queue_invariants` has the general rules.

use serde_json::{Value, json};

use super::{SqsServer, handle, redrive, succeeded, visible_in, with};
use crate::support::{eventually, ids};

const HOUR: u64 = 3600;

impl SqsServer {
    /// A server whose queue `q` has these settings.
    async fn from_settings(settings: Value) -> Self {
        let server = Self::start().await;
        server.set("q", settings).await;
        server
    }

    async fn set(&self, queue: &str, settings: Value) {
        let reply = self.site.put(&format!("/queues/{queue}"), &settings.to_string()).await;
        assert!(reply.status < 300, "{reply:?}");
    }

    /// Adds a job, by default to `q`.
    async fn add(&self, id: &str, more: Value) -> Value {
        self.site.add(with(json!({"work_id": id, "queue": "q", "payload": id}), more)).await
    }

    /// The next job of a queue, or `null`.
    async fn take(&self, queue: &str) -> Value {
        let claim =
            json!({"node_id": "w", "queues": [queue], "lease_ms": "10h", "capacity": {"gpu": 1}});
        self.site.call("/work/claim", claim).await["work"].take()
    }

    async fn end_next(&self, queue: &str, verb: &str, more: Value) -> Value {
        self.site.settle(verb, &self.take(queue).await, more).await
    }

    async fn give_up(&self, queue: &str) {
        self.end_next(queue, "fail", json!({"retry": false})).await;
    }

    /// Fails the jobs of `q` until none is left. Returns the number of attempts.
    async fn fail_all(&self) -> usize {
        for attempts in 0..50 {
            let job = self.take("q").await;
            if job.is_null() {
                return attempts;
            }
            self.site.settle("fail", &job, json!({"retry_in_ms": 0})).await;
        }
        panic!("the attempts don't end");
    }

    async fn on_job(&self, verb: &str, id: &str, more: Value) -> Value {
        self.site.call(&format!("/work/{verb}"), with(json!({"work_id": id}), more)).await
    }

    /// Waits until finished jobs, and then their tombstones, have left the state.
    async fn forget(&self) {
        for _ in 0..3 {
            self.skip(HOUR + 1).await;
        }
    }

    /// The queues with this problem.
    async fn reported(&self, code: &str) -> Vec<Value> {
        let status = self.site.get("/status").await.json();
        let problems = status["troubles"].as_array().into_iter().flatten();
        problems
            .filter(|problems| problems["code"] == code)
            .map(|problems| problems["subject"].clone())
            .collect()
    }
}

fn after_parent() -> Value {
    json!({"depends_on": ["parent"]})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_job_waits_for_its_expired_dependency() {
    let server = SqsServer::from_settings(json!({})).await;
    server.add("parent", json!({"expires_in_ms": "1m"})).await;
    server.add("child", after_parent()).await;
    server.skip(61).await;
    server.site.call("/work/retry", json!({"queue": "q"})).await;
    server.forget().await;
    assert_eq!(server.site.state_of("child").await, "blocked");
    server.on_job("retry", "parent", json!({})).await;
    server.end_next("q", "complete", json!({})).await;
    assert_eq!(server.take("q").await["work_id"], "child");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_refused_once_its_expired_dependency_is_gone() {
    let server = SqsServer::from_settings(json!({})).await;
    server.add("parent", json!({"expires_in_ms": "1m"})).await;
    server.add("child", after_parent()).await;
    server.forget().await;
    server.site.refuses("/work/retry", json!({"work_id": "child"}), "ignore_dependencies").await;
    let bulk = json!({"do": "retry", "where": {}});
    for (path, body) in [("/work/retry", json!({"queue": "q"})), ("/work/bulk", bulk.clone())] {
        let done = server.site.call(path, body).await;
        assert_eq!(json!([done["count"], done["skipped"], done["more"]]), json!([0, 1, null]));
    }
    server.site.call("/work/bulk", with(bulk, json!({"ignore_dependencies": true}))).await;
    assert_eq!(server.take("q").await["work_id"], "child");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_overrides_a_cancelled_or_discarded_dependency() {
    for verb in ["cancel", "discard"] {
        let server = SqsServer::from_settings(json!({})).await;
        server.add("parent", json!({})).await;
        server.add("child", after_parent()).await;
        if verb == "discard" {
            server.give_up("q").await;
        }
        server.on_job(verb, "parent", json!({})).await;
        server.on_job("retry", "child", json!({})).await;
        assert_eq!(server.take("q").await["work_id"], "child");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_does_not_age_while_it_waits_for_a_dependency() {
    let server = SqsServer::from_settings(json!({"max_age_ms": "5m"})).await;
    server.add("parent", json!({"queue": "first"})).await;
    server.add("child", after_parent()).await;
    server.skip(600).await;
    server.give_up("first").await;
    assert_eq!(server.site.state_of("child").await, "failed");
    server.on_job("retry", "child", json!({})).await;
    server.skip(600).await;
    server.on_job("retry", "parent", json!({})).await;
    server.end_next("first", "complete", json!({})).await;
    for state in ["pending", "expired"] {
        server.skip(200).await;
        assert_eq!(server.site.state_of("child").await, state);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merged_add_gets_the_whole_maximum_age() {
    let server = SqsServer::from_settings(json!({"max_age_ms": "5m"})).await;
    for id in ["first", "second"] {
        assert_eq!(
            server.add(id, json!({"unique": "k", "on_duplicate": "follow"})).await["work_id"],
            "first"
        );
        server.skip(200).await;
    }
    assert_eq!(server.site.state_of("first").await, "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_has_lost_its_deadline_has_the_attempts_of_its_queue() {
    let server = SqsServer::from_settings(json!({"max_age_ms": "5m"})).await;
    server.add("a", json!({"max_attempts": u32::MAX})).await;
    server.set("q", json!({"max_age_ms": null})).await;
    server.skip(600).await;
    server.set("q", json!({"max_age_ms": "5m"})).await;
    assert_eq!(server.fail_all().await, 25);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_returns_to_its_group_with_its_attempts() {
    let server = SqsServer::from_settings(json!({"dead_letters_to": "dead"})).await;
    server.set("dead", json!({"max_age_ms": "14d"})).await;
    server.add("a", json!({"group": "g", "max_attempts": 10})).await;
    server.add("b", json!({"group": "g"})).await;
    server.give_up("q").await;
    let next = server.take("q").await;
    server.end_next("dead", "fail", json!({"retry_in_ms": "1h"})).await;
    server.on_job("change", "a", json!({"back": true})).await;
    assert_eq!(server.take("q").await, Value::Null);
    server.site.settle("complete", &next, json!({})).await;
    assert_eq!(server.fail_all().await, 10);
    server.site.refuses("/work/change", json!({"work_id": "b", "back": true}), "back").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_keeps_its_source_through_changes_and_its_end() {
    let server = SqsServer::from_settings(json!({"dead_letters_to": "dead"})).await;
    server.add("parent", json!({})).await;
    server.give_up("q").await;
    for priority in 0..9 {
        server.on_job("change", "parent", json!({"priority": priority})).await;
    }
    let dead_letter = server.next("dead").await;
    assert!(
        dead_letter["Attributes"]["DeadLetterQueueSourceArn"].as_str().unwrap().ends_with(":q")
    );
    server.ok("DeleteMessage", "dead", handle(&dead_letter)).await;
    for child in ["of-the-job", "of-its-tombstone"] {
        assert_eq!(server.site.job("parent").await["dead_letter_of"], "q");
        assert_eq!(server.add(child, after_parent()).await["state"], "failed");
        server.skip(HOUR + 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_keeps_its_needs() {
    let server = SqsServer::from_settings(json!({"dead_letters_to": "dead"})).await;
    server.add("a", json!({"needs": {"gpu": 1}})).await;
    server.give_up("q").await;
    assert_eq!(server.bodies("dead").await, [""; 0]);
    assert_eq!(server.take("dead").await["work_id"], "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_names_the_options_that_it_drops() {
    let server = SqsServer::from_settings(json!({})).await;
    let job = json!({"unique": "k", "on_duplicate": "replace", "share": "s", "group": "g"});
    server.add("a", job.clone()).await;
    assert_eq!(server.add("b", job.clone()).await["hint"], Value::Null);
    let merged = server
        .add("c", with(job, json!({"group": "h", "max_attempts": 1, "needs": {"gpu": 1}})))
        .await;
    assert!(
        merged["hint"].as_str().unwrap().contains("own `group` and `needs` and `max_attempts`."),
        "{merged}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_superseding_job_inherits_a_retry_after() {
    let server = SqsServer::from_settings(json!({})).await;
    let job = json!({"unique": "k", "on_duplicate": "replace"});
    server.add("old", job.clone()).await;
    let old = server.take("q").await;
    server.add("new", job.clone()).await;
    let failed = server
        .site
        .settle("fail", &old, json!({"retry_in_ms": "10m", "pause_share_ms": "10m"}))
        .await;
    assert_eq!(
        json!([failed["status"], server.site.state_of("old").await]),
        json!(["failed", "cancelled"])
    );
    assert_eq!(server.add("newest", job).await["state"], "scheduled");
    server.skip(601).await;
    assert_eq!(server.take("q").await["payload"], "newest");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unstarted_release_keeps_the_expiry_and_refunds_the_rate() {
    let server =
        SqsServer::from_settings(json!({"share_rate": 1, "share_rate_period_ms": "1h"})).await;
    server.add("a", json!({"share": "s", "expires_in_ms": "5m"})).await;
    server.add("b", json!({"share": "s"})).await;
    server.end_next("q", "release", json!({"unstarted": true})).await;
    server.skip(301).await;
    assert_eq!(server.site.state_of("a").await, "expired");
    let started = server.take("q").await;
    server.site.settle("start", &started, json!({})).await;
    server.site.settle("release", &started, json!({"unstarted": true})).await;
    assert_eq!(server.take("q").await, Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn snoozes_do_not_erase_the_last_error() {
    let server = SqsServer::from_settings(json!({})).await;
    server.add("a", json!({})).await;
    server.end_next("q", "fail", json!({"error": "declined", "retry_in_ms": 0})).await;
    for _ in 0..33 {
        server.end_next("q", "release", json!({"reason": "busy"})).await;
    }
    let job = server.site.job("a").await;
    let last = &job["attempts"][31];
    assert_eq!(
        json!([job["error"], last["reason"], last["error"]]),
        json!(["declined", "busy", null])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_delete_fails_a_later_dependent() {
    let server = SqsServer::from_settings(json!({})).await;
    server.add("parent", json!({})).await;
    let message = server.next("q").await;
    server.skip(31).await;
    server.ok("DeleteMessage", "q", handle(&message)).await;
    assert_eq!(server.add("child", after_parent()).await["state"], "failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_delete_reaches_the_dead_letter_except_in_a_fifo_queue() {
    for (queue, dead, status, left) in [("q", "dead", 200, 0), ("q.fifo", "dead.fifo", 400, 1)] {
        let server = SqsServer::with(dead, json!({})).await;
        server.create(queue, json!({"RedrivePolicy": redrive(dead, 1)})).await;
        server.add("a", json!({"queue": queue})).await;
        let message = server.next(queue).await;
        server.skip(31).await;
        assert_eq!(
            server.call_with("DeleteMessage", queue, handle(&message), &[]).await.status,
            status
        );
        assert_eq!(server.bodies(dead).await.len(), left);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_task_returns_each_message_to_its_source_once() {
    let server = SqsServer::with("dead", json!({})).await;
    let reject = async |queue| {
        let message = server.next(queue).await;
        assert_eq!(
            json!([message["Body"], message["Attributes"]["ApproximateReceiveCount"]]),
            json!([queue, "1"])
        );
        server.ok("ChangeMessageVisibility", queue, visible_in(0, &message)).await;
    };
    for queue in ["mail", "bills"] {
        server.create(queue, json!({"RedrivePolicy": redrive("dead", 1)})).await;
        server.send(queue, queue, json!({})).await;
        reject(queue).await;
    }
    let (action, task) =
        ("StartMessageMoveTask", json!({"SourceArn": "arn:aws:sqs:us-east-1:1:dead"}));
    let start = async || {
        succeeded(
            &server.call_with(action, "", task.clone(), &[("amz-sdk-invocation-id", "i")]).await,
        )
    };
    let first = start().await;
    reject("mail").await;
    reject("bills").await;
    assert_eq!(start().await, first);
    let slowly = with(task.clone(), json!({"MaxNumberOfMessagesPerSecond": 1}));
    assert_eq!(server.refused(action, "", slowly).await, "InvalidParameterValue");
    assert_eq!(
        server.refused(action, "", json!({"SourceArn": "none"})).await,
        "ResourceNotFoundException"
    );
    let swapped = json!({"SourceArn": "mail", "DestinationArn": "dead"});
    assert_eq!(server.refused(action, "", swapped).await, "InvalidParameterValue");
    server.ok(action, "", with(task, json!({"DestinationArn": "mail"}))).await;
    assert_eq!(server.bodies("mail").await, ["mail", "bills"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn create_queue_gives_the_messages_of_a_native_queue_more_attempts() {
    let server = SqsServer::from_settings(json!({})).await;
    server.create("q", json!({})).await;
    server.send("q", "message", json!({})).await;
    server.add("native", json!({})).await;
    assert_eq!(
        json!([server.take("q").await["max_attempts"], server.take("q").await["max_attempts"]]),
        json!([1000, 25])
    );
    server.create("default", json!({})).await;
    eventually("both are reported", async || {
        server.reported("queue_misconfigured").await == ["q", "default"]
    })
    .await;
}

/// Invariant 12.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn only_a_queue_whose_jobs_could_be_claimed_is_unattended() {
    let server = SqsServer::from_settings(json!({"dead_letters_to": "dead"})).await;
    server.add("letter", json!({})).await;
    server.give_up("q").await;
    server.add("head", json!({"group": "g", "delay_ms": "1h"})).await;
    server.add("behind", json!({"group": "g"})).await;
    server.add("paused", json!({"share": "s"})).await;
    server.site.call("/queues/q/pause", json!({"share": "s", "for_ms": "1h"})).await;
    server.set("limited", json!({"rate_per_second": 5})).await;
    server.add("waiting", json!({"queue": "limited"})).await;
    assert_eq!(server.reported("queue_unattended").await, [""; 0]);
    server.skip(120).await;
    eventually("a queue is reported", async || {
        !server.reported("queue_unattended").await.is_empty()
    })
    .await;
    assert_eq!(server.reported("queue_unattended").await, ["limited"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_is_any_text_everywhere() {
    let server = SqsServer::from_settings(json!({})).await;
    let (share, path) = ("ann@example.org/ä", "photos/summer 2026/".repeat(50));
    server.add("a", json!({"share": share, "group": path, "unique": path})).await;
    server.add("b", json!({"share": "other"})).await;
    let job = server.take("q").await;
    assert_eq!(json!([job["share"], job["tags"]["unique"]]), json!([share, path]));
    server.site.settle("release", &job, json!({"pause_share_ms": "1h"})).await;
    let listed = server.site.get("/queues/q/shares").await.json();
    assert_eq!(json!([listed["count"], listed["shares"][0]["share"]]), json!([1, share]));
    for (query, expected) in
        [("share=ann%40example.org%2F%C3%A4", "a"), ("paused=true", "a"), ("paused=false", "b")]
    {
        assert_eq!(
            ids(&server.site.get(&format!("/work/list?{query}")).await.json()["items"]),
            [expected]
        );
    }
    let response = server.site.get("/work/get/a").await.json();
    assert_eq!(json!([response["share"], response["group"]]), json!([share, path]));
    assert_eq!(
        server.site.call("/work/bulk", json!({"do": "cancel", "where": {"share": share}})).await["count"],
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_creates_a_queue_only_if_a_worker_asks_for_it() {
    let server = SqsServer::start().await;
    server.site.post("/queues/q/pause", "").await.failed(404, "not_found");
    assert_eq!(server.take("q").await, Value::Null);
    server.site.call("/queues/q/pause", json!({})).await;
    server.add("a", json!({})).await;
    assert_eq!(server.take("q").await, Value::Null);
    server.site.call("/queues/q/resume", json!({})).await;
    assert_eq!(server.site.claim().await["work_id"], "a", "the queue is public");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_before_the_first_job_does_not_decide_whether_a_queue_is_private() {
    let server = SqsServer::start().await;
    let queues =
        [("public", false), ("limited", false), ("private", true), ("dead", true), ("sqs", true)];
    for (queue, _) in queues {
        server.take(queue).await;
        let pause = json!({"share": "s", "for_ms": "1h"});
        let pause = if queue == "public" { pause } else { json!({}) };
        server.site.call(&format!("/queues/{queue}/pause"), pause).await;
    }
    server.add("a", json!({"queue": "public"})).await;
    server.set("limited", json!({"max_leased": 1})).await;
    for queue in ["public", "limited", "private"] {
        server.add(queue, json!({"queue": queue, "private": true})).await;
    }
    server.set("q", json!({"dead_letters_to": "dead"})).await;
    server.create("sqs", json!({})).await;
    for (queue, is_private) in queues {
        let response = server.site.get(&format!("/queues/{queue}")).await.json();
        assert_eq!(response["private"] == true, is_private, "{queue}");
        assert_eq!(response["paused"], queue != "public", "{queue}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_after_a_purge_keeps_the_due_time() {
    let server = SqsServer::from_settings(json!({})).await;
    server.add("a", json!({"delay_ms": "30m"})).await;
    let run_at_ms = server.site.job("a").await["run_at_ms"].take();
    server.site.call("/queues/q/purge", json!({})).await;
    server.site.call("/work/retry", json!({"queue": "q", "state": "cancelled"})).await;
    let job = server.site.job("a").await;
    assert_eq!((&job["state"], &job["run_at_ms"]), (&json!("scheduled"), &run_at_ms));
    server.skip(HOUR).await;
    assert_eq!(server.take("q").await["work_id"], "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_shows_the_attempt_limit_that_applies_without_the_maximum_age() {
    let server = SqsServer::from_settings(json!({"max_age_ms": "1d"})).await;
    server.add("parent", json!({})).await;
    server.add("child", after_parent()).await;
    for (settings, limit) in
        [(json!({}), u32::MAX), (json!({"max_age_ms": null, "max_attempts": 5}), 5)]
    {
        server.set("q", settings).await;
        for job in ["parent", "child"] {
            assert_eq!(server.site.job(job).await["max_attempts"], limit, "{job}");
        }
    }
}

// Job `gone` expires and fails 16 jobs that name it 1,000 times. Two later jobs fail by themselves.
#[tokio::test(flavor = "multi_thread")]
async fn a_retry_of_a_queue_reaches_the_jobs_behind_many_skipped_ones() {
    let server = SqsServer::from_settings(json!({})).await;
    server.add("gone", json!({"expires_in_ms": "1m"})).await;
    for child in 0..16 {
        server.add(&format!("child-{child}"), json!({"depends_on": vec!["gone"; 1000]})).await;
    }
    server.skip(61).await;
    eventually("the children have failed", async || {
        server.site.state_of("child-15").await == "failed"
    })
    .await;
    for job in ["a", "b"] {
        server.add(job, json!({})).await;
        server.give_up("q").await;
    }
    eventually("the expired job has left the state", async || {
        server.forget().await;
        server.site.get("/work/count?state=expired").await.json()["count"] == 0
    })
    .await;
    let retry = async |more: Value| {
        let done = server.site.call("/work/retry", with(json!({"queue": "q"}), more)).await;
        json!([done["work_ids"], done["more"] == true, done["skipped"]])
    };
    assert_eq!(retry(json!({"dry_run": true})).await[0], json!(["a", "b"]));
    for _ in 0..2 {
        assert_eq!(retry(json!({"limit": 1, "request_id": "r"})).await, json!([["a"], true, null]));
    }
    assert_eq!(retry(json!({})).await, json!([["b"], false, 16]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merged_attempt_limit_does_not_replace_the_maximum_age() {
    let server = SqsServer::from_settings(json!({"max_age_ms": "1d"})).await;
    server.add("a", json!({"unique": "k"})).await;
    server.add("b", json!({"unique": "k", "max_attempts": 50})).await;
    for _ in 0..26 {
        assert_eq!(
            server.end_next("q", "fail", json!({"retry_in_ms": 0})).await["status"],
            "retrying"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_is_never_in_its_own_source_queue() {
    let server =
        SqsServer::from_settings(json!({"private": true, "dead_letters_to": "dead"})).await;
    server.add("a", json!({})).await;
    server.give_up("q").await;
    server.set("q", json!({"dead_letters_to": null})).await;
    server.set("dead", json!({"dead_letters_to": "q"})).await;
    server.give_up("dead").await;
    assert_eq!(server.site.job("a").await["dead_letter_of"], "dead");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_superseded_job_is_spared_only_while_it_has_dependents() {
    let server = SqsServer::from_settings(json!({})).await;
    let job = json!({"unique": "k", "on_duplicate": "replace"});
    server.add("parent", job.clone()).await;
    server.add("child", after_parent()).await;
    let old = server.take("q").await;
    server.add("new", job).await;
    server.site.settle("fail", &old, json!({"retry_in_ms": "1m"})).await;
    assert_eq!(server.site.state_of("parent").await, "scheduled");
    server.on_job("cancel", "child", json!({})).await;
    server.skip(61).await;
    assert_eq!(server.site.state_of("parent").await, "cancelled");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_refused_if_a_dependency_was_lost_after_the_job_failed() {
    for is_lost in [true, false] {
        let server = SqsServer::from_settings(json!({})).await;
        server.add("first", json!({})).await;
        server.add("parent", json!({"expires_in_ms": "1m"})).await;
        server.add("child", json!({"depends_on": ["first", "parent"]})).await;
        server.on_job("cancel", "first", json!({})).await;
        if !is_lost {
            server.end_next("q", "complete", json!({})).await;
        }
        server.forget().await;
        let retried = server.site.call("/work/retry", json!({"queue": "q"})).await;
        assert_eq!(retried["count"], u64::from(!is_lost));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_that_was_dropped_at_the_limit_is_not_overridden() {
    let server = SqsServer::from_settings(json!({})).await;
    assert_eq!(server.site.put("/dead-letters", r#"{"max_jobs":1}"#).await.status, 200);
    server.add("parent", json!({})).await;
    server.add("child", after_parent()).await;
    server.give_up("q").await;
    for _ in 0..3 {
        server.skip(HOUR + 1).await;
        server
            .site
            .refuses("/work/retry", json!({"work_id": "child"}), "ignore_dependencies")
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefetched_job_inherits_a_retry_after_at_its_release() {
    let server = SqsServer::from_settings(json!({})).await;
    let job = json!({"unique": "k", "on_duplicate": "replace"});
    server.add("old", job.clone()).await;
    let old = server.take("q").await;
    server.add("new", job).await;
    let new = server.take("q").await;
    server.site.settle("fail", &old, json!({"retry_in_ms": "10m", "pause_share_ms": "10m"})).await;
    server.site.settle("release", &new, json!({"unstarted": true})).await;
    assert_eq!(server.site.state_of("new").await, "scheduled");
    server.skip(601).await;
    assert_eq!(server.take("q").await["payload"], "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delete_fails_after_its_message_has_moved_back() {
    let server = SqsServer::with("dead", json!({})).await;
    server.create("q", json!({"RedrivePolicy": redrive("dead", 1)})).await;
    server.add("a", json!({})).await;
    server.give_up("q").await;
    let message = server.next("dead").await;
    server.skip(31).await;
    server.on_job("change", "a", json!({"back": true})).await;
    assert_eq!(server.call_with("DeleteMessage", "dead", handle(&message), &[]).await.status, 400);
    assert_eq!(server.site.state_of("a").await, "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minimum_backoff_neither_shortens_a_backoff_nor_outlasts_the_maximum_age() {
    let long = json!({"backoff": {"initial_ms": "1h", "max_ms": "1h", "jitter": 0}});
    for (settings, job, seconds) in [
        (json!({}), json!({}), 300),
        (json!({}), long, HOUR),
        (json!({"max_age_ms": "4m"}), json!({}), 120),
    ] {
        let server = SqsServer::from_settings(settings).await;
        server.add("a", job).await;
        server.end_next("q", "fail", json!({"min_backoff_ms": "5m"})).await;
        let waits = server.site.job("a").await["ready_in_ms"].as_u64().unwrap() / 1000;
        assert!((seconds - 30..=seconds).contains(&waits), "{waits} s instead of {seconds}");
    }
}
