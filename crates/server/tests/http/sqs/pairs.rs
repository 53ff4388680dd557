//! Pairs of features that release 0.4 got wrong, through the native API and SQS. `crates/state/tests/queue_invariants` has the general rules.

use serde_json::{Value, json};

use super::{SqsServer, handle, redrive, succeeded, visible_in, with};
use crate::support::{eventually, ids};

const HOUR: u64 = 3600;

impl SqsServer {
    /// A server whose queue `q` has these settings.
    async fn of(settings: Value) -> Self {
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
        problems.filter(|it| it["code"] == code).map(|it| it["subject"].clone()).collect()
    }
}

fn after_parent() -> Value {
    json!({"depends_on": ["parent"]})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_job_waits_for_its_expired_dependency() {
    let it = SqsServer::of(json!({})).await;
    it.add("parent", json!({"expires_in_ms": "1m"})).await;
    it.add("child", after_parent()).await;
    it.skip(61).await;
    it.site.call("/work/retry", json!({"queue": "q"})).await;
    it.forget().await;
    assert_eq!(it.site.state_of("child").await, "blocked");
    it.on_job("retry", "parent", json!({})).await;
    it.end_next("q", "complete", json!({})).await;
    assert_eq!(it.take("q").await["work_id"], "child");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_refused_once_its_expired_dependency_is_gone() {
    let it = SqsServer::of(json!({})).await;
    it.add("parent", json!({"expires_in_ms": "1m"})).await;
    it.add("child", after_parent()).await;
    it.forget().await;
    it.site.refuses("/work/retry", json!({"work_id": "child"}), "ignore_dependencies").await;
    let bulk = json!({"do": "retry", "where": {}});
    for (path, body) in [("/work/retry", json!({"queue": "q"})), ("/work/bulk", bulk.clone())] {
        let done = it.site.call(path, body).await;
        assert_eq!(json!([done["count"], done["skipped"], done["more"]]), json!([0, 1, null]));
    }
    it.site.call("/work/bulk", with(bulk, json!({"ignore_dependencies": true}))).await;
    assert_eq!(it.take("q").await["work_id"], "child");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_overrides_a_cancelled_or_discarded_dependency() {
    for verb in ["cancel", "discard"] {
        let it = SqsServer::of(json!({})).await;
        it.add("parent", json!({})).await;
        it.add("child", after_parent()).await;
        if verb == "discard" {
            it.give_up("q").await;
        }
        it.on_job(verb, "parent", json!({})).await;
        it.on_job("retry", "child", json!({})).await;
        assert_eq!(it.take("q").await["work_id"], "child");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_does_not_age_while_it_waits_for_a_dependency() {
    let it = SqsServer::of(json!({"max_age_ms": "5m"})).await;
    it.add("parent", json!({"queue": "first"})).await;
    it.add("child", after_parent()).await;
    it.skip(600).await;
    it.give_up("first").await;
    assert_eq!(it.site.state_of("child").await, "failed");
    it.on_job("retry", "child", json!({})).await;
    it.skip(600).await;
    it.on_job("retry", "parent", json!({})).await;
    it.end_next("first", "complete", json!({})).await;
    for state in ["pending", "expired"] {
        it.skip(200).await;
        assert_eq!(it.site.state_of("child").await, state);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merged_add_gets_the_whole_maximum_age() {
    let it = SqsServer::of(json!({"max_age_ms": "5m"})).await;
    for id in ["first", "second"] {
        assert_eq!(
            it.add(id, json!({"unique": "k", "on_duplicate": "follow"})).await["work_id"],
            "first"
        );
        it.skip(200).await;
    }
    assert_eq!(it.site.state_of("first").await, "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_has_lost_its_deadline_has_the_attempts_of_its_queue() {
    let it = SqsServer::of(json!({"max_age_ms": "5m"})).await;
    it.add("a", json!({"max_attempts": u32::MAX})).await;
    it.set("q", json!({"max_age_ms": null})).await;
    it.skip(600).await;
    it.set("q", json!({"max_age_ms": "5m"})).await;
    assert_eq!(it.fail_all().await, 25);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_returns_to_its_group_with_its_attempts() {
    let it = SqsServer::of(json!({"dead_letters_to": "dead"})).await;
    it.set("dead", json!({"max_age_ms": "14d"})).await;
    it.add("a", json!({"group": "g", "max_attempts": 10})).await;
    it.add("b", json!({"group": "g"})).await;
    it.give_up("q").await;
    let next = it.take("q").await;
    it.end_next("dead", "fail", json!({"retry_in_ms": "1h"})).await;
    it.on_job("change", "a", json!({"back": true})).await;
    assert_eq!(it.take("q").await, Value::Null);
    it.site.settle("complete", &next, json!({})).await;
    assert_eq!(it.fail_all().await, 10);
    it.site.refuses("/work/change", json!({"work_id": "b", "back": true}), "back").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_keeps_its_source_through_changes_and_its_end() {
    let it = SqsServer::of(json!({"dead_letters_to": "dead"})).await;
    it.add("parent", json!({})).await;
    it.give_up("q").await;
    for priority in 0..9 {
        it.on_job("change", "parent", json!({"priority": priority})).await;
    }
    let letter = it.next("dead").await;
    assert!(letter["Attributes"]["DeadLetterQueueSourceArn"].as_str().unwrap().ends_with(":q"));
    it.ok("DeleteMessage", "dead", handle(&letter)).await;
    for child in ["of-the-job", "of-its-tombstone"] {
        assert_eq!(it.site.job("parent").await["dead_letter_of"], "q");
        assert_eq!(it.add(child, after_parent()).await["state"], "failed");
        it.skip(HOUR + 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_keeps_its_needs() {
    let it = SqsServer::of(json!({"dead_letters_to": "dead"})).await;
    it.add("a", json!({"needs": {"gpu": 1}})).await;
    it.give_up("q").await;
    assert_eq!(it.bodies("dead").await, [""; 0]);
    assert_eq!(it.take("dead").await["work_id"], "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_names_the_options_that_it_drops() {
    let it = SqsServer::of(json!({})).await;
    let job = json!({"unique": "k", "on_duplicate": "replace", "share": "s", "group": "g"});
    it.add("a", job.clone()).await;
    assert_eq!(it.add("b", job.clone()).await["hint"], Value::Null);
    let merged =
        it.add("c", with(job, json!({"group": "h", "max_attempts": 1, "needs": {"gpu": 1}}))).await;
    assert!(
        merged["hint"].as_str().unwrap().contains("own `group` and `needs` and `max_attempts`."),
        "{merged}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_superseding_job_inherits_a_retry_after() {
    let it = SqsServer::of(json!({})).await;
    let job = json!({"unique": "k", "on_duplicate": "replace"});
    it.add("old", job.clone()).await;
    let old = it.take("q").await;
    it.add("new", job.clone()).await;
    let failed =
        it.site.settle("fail", &old, json!({"retry_in_ms": "10m", "pause_share_ms": "10m"})).await;
    assert_eq!(
        json!([failed["status"], it.site.state_of("old").await]),
        json!(["failed", "cancelled"])
    );
    assert_eq!(it.add("newest", job).await["state"], "scheduled");
    it.skip(601).await;
    assert_eq!(it.take("q").await["payload"], "newest");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unstarted_release_keeps_the_expiry_and_refunds_the_rate() {
    let it = SqsServer::of(json!({"share_rate": 1, "share_rate_period_ms": "1h"})).await;
    it.add("a", json!({"share": "s", "expires_in_ms": "5m"})).await;
    it.add("b", json!({"share": "s"})).await;
    it.end_next("q", "release", json!({"unstarted": true})).await;
    it.skip(301).await;
    assert_eq!(it.site.state_of("a").await, "expired");
    let started = it.take("q").await;
    it.site.settle("start", &started, json!({})).await;
    it.site.settle("release", &started, json!({"unstarted": true})).await;
    assert_eq!(it.take("q").await, Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn snoozes_do_not_erase_the_last_error() {
    let it = SqsServer::of(json!({})).await;
    it.add("a", json!({})).await;
    it.end_next("q", "fail", json!({"error": "declined", "retry_in_ms": 0})).await;
    for _ in 0..33 {
        it.end_next("q", "release", json!({"reason": "busy"})).await;
    }
    let job = it.site.job("a").await;
    let last = &job["attempts"][31];
    assert_eq!(
        json!([job["error"], last["reason"], last["error"]]),
        json!(["declined", "busy", null])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_delete_fails_a_later_dependent() {
    let it = SqsServer::of(json!({})).await;
    it.add("parent", json!({})).await;
    let message = it.next("q").await;
    it.skip(31).await;
    it.ok("DeleteMessage", "q", handle(&message)).await;
    assert_eq!(it.add("child", after_parent()).await["state"], "failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_delete_reaches_the_dead_letter_except_in_a_fifo_queue() {
    for (queue, dead, status, left) in [("q", "dead", 200, 0), ("q.fifo", "dead.fifo", 400, 1)] {
        let it = SqsServer::with(dead, json!({})).await;
        it.create(queue, json!({"RedrivePolicy": redrive(dead, 1)})).await;
        it.add("a", json!({"queue": queue})).await;
        let message = it.next(queue).await;
        it.skip(31).await;
        assert_eq!(
            it.call_with("DeleteMessage", queue, handle(&message), &[]).await.status,
            status
        );
        assert_eq!(it.bodies(dead).await.len(), left);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_task_returns_each_message_to_its_source_once() {
    let it = SqsServer::with("dead", json!({})).await;
    let reject = async |queue| {
        let message = it.next(queue).await;
        assert_eq!(
            json!([message["Body"], message["Attributes"]["ApproximateReceiveCount"]]),
            json!([queue, "1"])
        );
        it.ok("ChangeMessageVisibility", queue, visible_in(0, &message)).await;
    };
    for queue in ["mail", "bills"] {
        it.create(queue, json!({"RedrivePolicy": redrive("dead", 1)})).await;
        it.send(queue, queue, json!({})).await;
        reject(queue).await;
    }
    let (action, task) =
        ("StartMessageMoveTask", json!({"SourceArn": "arn:aws:sqs:us-east-1:1:dead"}));
    let start = async || {
        succeeded(&it.call_with(action, "", task.clone(), &[("amz-sdk-invocation-id", "i")]).await)
    };
    let first = start().await;
    reject("mail").await;
    reject("bills").await;
    assert_eq!(start().await, first);
    let slowly = with(task.clone(), json!({"MaxNumberOfMessagesPerSecond": 1}));
    assert_eq!(it.refused(action, "", slowly).await, "InvalidParameterValue");
    assert_eq!(
        it.refused(action, "", json!({"SourceArn": "none"})).await,
        "ResourceNotFoundException"
    );
    let swapped = json!({"SourceArn": "mail", "DestinationArn": "dead"});
    assert_eq!(it.refused(action, "", swapped).await, "InvalidParameterValue");
    it.ok(action, "", with(task, json!({"DestinationArn": "mail"}))).await;
    assert_eq!(it.bodies("mail").await, ["mail", "bills"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn create_queue_gives_the_messages_of_a_native_queue_more_attempts() {
    let it = SqsServer::of(json!({})).await;
    it.create("q", json!({})).await;
    it.send("q", "message", json!({})).await;
    it.add("native", json!({})).await;
    assert_eq!(
        json!([it.take("q").await["max_attempts"], it.take("q").await["max_attempts"]]),
        json!([1000, 25])
    );
    it.create("default", json!({})).await;
    eventually("both are reported", async || {
        it.reported("queue_misconfigured").await == ["q", "default"]
    })
    .await;
}

/// Invariant 12.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn only_a_queue_whose_jobs_could_be_claimed_is_unattended() {
    let it = SqsServer::of(json!({"dead_letters_to": "dead"})).await;
    it.add("letter", json!({})).await;
    it.give_up("q").await;
    it.add("head", json!({"group": "g", "delay_ms": "1h"})).await;
    it.add("behind", json!({"group": "g"})).await;
    it.add("paused", json!({"share": "s"})).await;
    it.site.call("/queues/q/pause", json!({"share": "s", "for_ms": "1h"})).await;
    it.set("limited", json!({"rate_per_second": 5})).await;
    it.add("waiting", json!({"queue": "limited"})).await;
    assert_eq!(it.reported("queue_unattended").await, [""; 0]);
    it.skip(120).await;
    eventually("a queue is reported", async || !it.reported("queue_unattended").await.is_empty())
        .await;
    assert_eq!(it.reported("queue_unattended").await, ["limited"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_is_any_text_everywhere() {
    let it = SqsServer::of(json!({})).await;
    let (share, path) = ("ann@example.org/ä", "photos/summer 2026/".repeat(50));
    it.add("a", json!({"share": share, "group": path, "unique": path})).await;
    it.add("b", json!({"share": "other"})).await;
    let job = it.take("q").await;
    assert_eq!(json!([job["share"], job["tags"]["unique"]]), json!([share, path]));
    it.site.settle("release", &job, json!({"pause_share_ms": "1h"})).await;
    let listed = it.site.get("/queues/q/shares").await.json();
    assert_eq!(json!([listed["count"], listed["shares"][0]["share"]]), json!([1, share]));
    for (query, expected) in
        [("share=ann%40example.org%2F%C3%A4", "a"), ("paused=true", "a"), ("paused=false", "b")]
    {
        assert_eq!(
            ids(&it.site.get(&format!("/work/list?{query}")).await.json()["items"]),
            [expected]
        );
    }
    let shown = it.site.get("/work/get/a").await.json();
    assert_eq!(json!([shown["share"], shown["group"]]), json!([share, path]));
    assert_eq!(
        it.site.call("/work/bulk", json!({"do": "cancel", "where": {"share": share}})).await["count"],
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_creates_a_queue_only_if_a_worker_asks_for_it() {
    let it = SqsServer::start().await;
    it.site.post("/queues/q/pause", "").await.failed(404, "not_found");
    assert_eq!(it.take("q").await, Value::Null);
    it.site.call("/queues/q/pause", json!({})).await;
    it.add("a", json!({})).await;
    assert_eq!(it.take("q").await, Value::Null);
    it.site.call("/queues/q/resume", json!({})).await;
    assert_eq!(it.site.claim().await["work_id"], "a", "the queue is public");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_before_the_first_job_does_not_decide_whether_a_queue_is_private() {
    let it = SqsServer::start().await;
    let queues =
        [("public", false), ("limited", false), ("private", true), ("dead", true), ("sqs", true)];
    for (queue, _) in queues {
        it.take(queue).await;
        let pause = json!({"share": "s", "for_ms": "1h"});
        let pause = if queue == "public" { pause } else { json!({}) };
        it.site.call(&format!("/queues/{queue}/pause"), pause).await;
    }
    it.add("a", json!({"queue": "public"})).await;
    it.set("limited", json!({"max_leased": 1})).await;
    for queue in ["public", "limited", "private"] {
        it.add(queue, json!({"queue": queue, "private": true})).await;
    }
    it.set("q", json!({"dead_letters_to": "dead"})).await;
    it.create("sqs", json!({})).await;
    for (queue, is_private) in queues {
        let shown = it.site.get(&format!("/queues/{queue}")).await.json();
        assert_eq!(shown["private"] == true, is_private, "{queue}");
        assert_eq!(shown["paused"], queue != "public", "{queue}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_after_a_purge_keeps_the_due_time() {
    let it = SqsServer::of(json!({})).await;
    it.add("a", json!({"delay_ms": "30m"})).await;
    let run_at_ms = it.site.job("a").await["run_at_ms"].take();
    it.site.call("/queues/q/purge", json!({})).await;
    it.site.call("/work/retry", json!({"queue": "q", "state": "cancelled"})).await;
    let job = it.site.job("a").await;
    assert_eq!((&job["state"], &job["run_at_ms"]), (&json!("scheduled"), &run_at_ms));
    it.skip(HOUR).await;
    assert_eq!(it.take("q").await["work_id"], "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_shows_the_attempt_limit_that_applies_without_the_maximum_age() {
    let it = SqsServer::of(json!({"max_age_ms": "1d"})).await;
    it.add("parent", json!({})).await;
    it.add("child", after_parent()).await;
    for (settings, limit) in
        [(json!({}), u32::MAX), (json!({"max_age_ms": null, "max_attempts": 5}), 5)]
    {
        it.set("q", settings).await;
        for job in ["parent", "child"] {
            assert_eq!(it.site.job(job).await["max_attempts"], limit, "{job}");
        }
    }
}

// Job `gone` expires and fails 16 jobs that name it 1,000 times. Two later jobs fail by themselves.
#[tokio::test(flavor = "multi_thread")]
async fn a_retry_of_a_queue_reaches_the_jobs_behind_many_skipped_ones() {
    let it = SqsServer::of(json!({})).await;
    it.add("gone", json!({"expires_in_ms": "1m"})).await;
    for child in 0..16 {
        it.add(&format!("child-{child}"), json!({"depends_on": vec!["gone"; 1000]})).await;
    }
    it.skip(61).await;
    eventually("the children have failed", async || it.site.state_of("child-15").await == "failed")
        .await;
    for job in ["a", "b"] {
        it.add(job, json!({})).await;
        it.give_up("q").await;
    }
    eventually("the expired job has left the state", async || {
        it.forget().await;
        it.site.get("/work/count?state=expired").await.json()["count"] == 0
    })
    .await;
    let retry = async |more: Value| {
        let done = it.site.call("/work/retry", with(json!({"queue": "q"}), more)).await;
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
    let it = SqsServer::of(json!({"max_age_ms": "1d"})).await;
    it.add("a", json!({"unique": "k"})).await;
    it.add("b", json!({"unique": "k", "max_attempts": 50})).await;
    for _ in 0..26 {
        assert_eq!(it.end_next("q", "fail", json!({"retry_in_ms": 0})).await["status"], "retrying");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_is_never_in_its_own_source_queue() {
    let it = SqsServer::of(json!({"private": true, "dead_letters_to": "dead"})).await;
    it.add("a", json!({})).await;
    it.give_up("q").await;
    it.set("q", json!({"dead_letters_to": null})).await;
    it.set("dead", json!({"dead_letters_to": "q"})).await;
    it.give_up("dead").await;
    assert_eq!(it.site.job("a").await["dead_letter_of"], "dead");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_superseded_job_is_spared_only_while_it_has_dependents() {
    let it = SqsServer::of(json!({})).await;
    let job = json!({"unique": "k", "on_duplicate": "replace"});
    it.add("parent", job.clone()).await;
    it.add("child", after_parent()).await;
    let old = it.take("q").await;
    it.add("new", job).await;
    it.site.settle("fail", &old, json!({"retry_in_ms": "1m"})).await;
    assert_eq!(it.site.state_of("parent").await, "scheduled");
    it.on_job("cancel", "child", json!({})).await;
    it.skip(61).await;
    assert_eq!(it.site.state_of("parent").await, "cancelled");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_refused_if_a_dependency_was_lost_after_the_job_failed() {
    for is_lost in [true, false] {
        let it = SqsServer::of(json!({})).await;
        it.add("first", json!({})).await;
        it.add("parent", json!({"expires_in_ms": "1m"})).await;
        it.add("child", json!({"depends_on": ["first", "parent"]})).await;
        it.on_job("cancel", "first", json!({})).await;
        if !is_lost {
            it.end_next("q", "complete", json!({})).await;
        }
        it.forget().await;
        let retried = it.site.call("/work/retry", json!({"queue": "q"})).await;
        assert_eq!(retried["count"], u64::from(!is_lost));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_that_was_dropped_at_the_limit_is_not_overridden() {
    let it = SqsServer::of(json!({})).await;
    assert_eq!(it.site.put("/dead-letters", r#"{"max_jobs":1}"#).await.status, 200);
    it.add("parent", json!({})).await;
    it.add("child", after_parent()).await;
    it.give_up("q").await;
    for _ in 0..3 {
        it.skip(HOUR + 1).await;
        it.site.refuses("/work/retry", json!({"work_id": "child"}), "ignore_dependencies").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefetched_job_inherits_a_retry_after_at_its_release() {
    let it = SqsServer::of(json!({})).await;
    let job = json!({"unique": "k", "on_duplicate": "replace"});
    it.add("old", job.clone()).await;
    let old = it.take("q").await;
    it.add("new", job).await;
    let new = it.take("q").await;
    it.site.settle("fail", &old, json!({"retry_in_ms": "10m", "pause_share_ms": "10m"})).await;
    it.site.settle("release", &new, json!({"unstarted": true})).await;
    assert_eq!(it.site.state_of("new").await, "scheduled");
    it.skip(601).await;
    assert_eq!(it.take("q").await["payload"], "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delete_fails_after_its_message_has_moved_back() {
    let it = SqsServer::with("dead", json!({})).await;
    it.create("q", json!({"RedrivePolicy": redrive("dead", 1)})).await;
    it.add("a", json!({})).await;
    it.give_up("q").await;
    let message = it.next("dead").await;
    it.skip(31).await;
    it.on_job("change", "a", json!({"back": true})).await;
    assert_eq!(it.call_with("DeleteMessage", "dead", handle(&message), &[]).await.status, 400);
    assert_eq!(it.site.state_of("a").await, "pending");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minimum_backoff_neither_shortens_a_backoff_nor_outlasts_the_maximum_age() {
    let long = json!({"backoff": {"initial_ms": "1h", "max_ms": "1h", "jitter": 0}});
    for (settings, job, seconds) in [
        (json!({}), json!({}), 300),
        (json!({}), long, HOUR),
        (json!({"max_age_ms": "4m"}), json!({}), 120),
    ] {
        let it = SqsServer::of(settings).await;
        it.add("a", job).await;
        it.end_next("q", "fail", json!({"min_backoff_ms": "5m"})).await;
        let waits = it.site.job("a").await["ready_in_ms"].as_u64().unwrap() / 1000;
        assert!((seconds - 30..=seconds).contains(&waits), "{waits} s instead of {seconds}");
    }
}
