//! Troubles in `GET /status`, and a cluster in which one disk is full.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use quorate::node::{Clock, MachineClock};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    disks::{CROWDED, FakeDiskSpace, FakeMemory, RESERVE, ROOMY},
    overview::fail,
    support::{
        Reply, Setup, SkippingClock, TIMEOUT, TestNode, cluster, eventually, pause, poll,
        with_stall,
    },
};

/// The machine's clocks, with a wall clock that tests can move forward.
#[derive(Debug)]
struct OffsetClock {
    machine: MachineClock,
    by_ms: AtomicU64,
}

const HOUR_MS: u64 = 3_600_000;

impl OffsetClock {
    fn start() -> Arc<Self> {
        Arc::new(Self { machine: MachineClock::start(), by_ms: AtomicU64::new(0) })
    }

    fn an_hour_passes(&self) {
        self.by_ms.fetch_add(HOUR_MS, Ordering::Relaxed);
    }
}

impl Clock for OffsetClock {
    fn monotonic_ms(&self) -> u64 {
        self.machine.monotonic_ms()
    }

    fn wall_ms(&self) -> u64 {
        self.machine.wall_ms() + self.by_ms.load(Ordering::Relaxed)
    }
}

/// The troubles with this code, as this node reports them.
async fn reported_problems(site: &TestNode, code: &str) -> Vec<Value> {
    let status = site.get("/status").await.json();
    let problems = status["troubles"].as_array().expect("it says what is wrong").iter();
    problems.filter(|problem| problem["code"] == code).cloned().collect()
}

/// The subjects of these troubles.
async fn subjects(site: &TestNode, code: &str) -> Vec<String> {
    let problems = reported_problems(site, code).await;
    problems.iter().map(|problem| problem["subject"].as_str().unwrap().to_owned()).collect()
}

async fn oldest(site: &TestNode, queue: &str) -> u64 {
    let status = site.get("/status").await.json();
    status["work"]["queues"][queue]["oldest_pending_ms"].as_u64().expect("a job is pending")
}

/// Three voters whose disks have this many free bytes, and the disks.
async fn with_disks(free_bytes: u64) -> (Vec<TestNode>, Vec<Arc<FakeDiskSpace>>) {
    let mut setups = Setup::three();
    let gauges: Vec<_> = setups.iter().map(|_| Arc::new(FakeDiskSpace::with(free_bytes))).collect();
    for (setup, gauge) in setups.iter_mut().zip(&gauges) {
        (setup.space, setup.disk_reserve_bytes) = (gauge.clone(), RESERVE);
    }
    let sites = cluster(setups).await;
    // A leader hands over only to a voter whose disk it knows.
    for site in &sites {
        eventually("it knows all disks", async || site.handle.free_bytes().len() == 3).await;
    }
    (sites, gauges)
}

async fn leader_of(sites: &[TestNode]) -> usize {
    let label = |site: &TestNode| site.handle.status().raft.me.label;
    let leader = || sites.iter().position(|site| site.handle.leader() == Some(label(site)));
    eventually("there is a leader", async || leader()).await
}

/// Adds jobs at every node until all know another leader. Fails with the first refusal.
async fn add_until_another_leads(sites: &[TestNode], label: &str) -> Result<(), Reply> {
    let knows_another =
        |site: &TestNode| site.handle.leader().is_some_and(|leader| leader != label);
    let adding = async {
        while !sites.iter().all(knows_another) {
            for site in sites {
                let reply = site.post("/work/add", "{}").await;
                if reply.status >= 300 {
                    return Err(reply);
                }
            }
            pause().await;
        }
        Ok(())
    };
    timeout(TIMEOUT, adding).await.expect("another leads")
}

// Situation: the leader's disk fills up, and the others have space. Claim: another voter takes over, no add fails
// meanwhile at any node, and every node names the disk.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_leader_that_is_short_of_disk_hands_over_and_no_add_is_refused() {
    let mut tries = 5;
    let (sites, label) = loop {
        let (sites, gauges) = with_disks(ROOMY).await;
        let short = leader_of(&sites).await;
        let label = sites[short].handle.status().raft.me.label;
        gauges[short].set(CROWDED);
        let (added, has_stalled) = with_stall(add_until_another_leads(&sites, &label)).await;
        let Err(refusal) = added else { break (sites, label) };
        // A hand-over is given up after 700 ms, and then adds are rightly refused. Only a stalled machine excuses that.
        tries -= 1;
        assert!(has_stalled && tries > 0, "{refusal:?}");
        refusal.failed(503, "disk_full");
        for site in &sites {
            site.handle.stop().await;
        }
    };
    for site in &sites {
        site.done("/work/add", "{}").await;
        eventually("each node names it", async || subjects(site, "disk_short").await == [&*label])
            .await;
        // A node learns of the new leader first, and draws up its budget at its next look at the disk.
        let severity = async || reported_problems(site, "disk_short").await[0]["severity"].clone();
        eventually("it is a warning, because it does not lead", async || {
            severity().await == "warning"
        })
        .await;
    }
}

// Situation: disks fill up in turn, so that a node leads again soon after it handed over. Claim: it refuses adds for
// some seconds, instead of costing another election.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_that_handed_over_moments_ago_refuses_adds_at_first() {
    let (sites, gauges) = with_disks(ROOMY).await;
    // On a busy machine, an election may come between.
    let mut tries = 3;
    loop {
        tries -= 1;
        let first = leader_of(&sites).await;
        let [second, third] = [(first + 1) % 3, (first + 2) % 3];
        gauges[third].set(CROWDED);
        let began = Instant::now();
        for (from, to) in [(first, second), (second, first)] {
            gauges[to].set(ROOMY);
            gauges[from].set(CROWDED);
            let leads =
                || sites[to].handle.leader() == Some(sites[to].handle.status().raft.me.label);
            eventually("the other leads", async || leads()).await;
        }
        gauges[second].set(ROOMY);
        gauges[first].set(CROWDED);
        let mut refusal = sites[first].post("/work/add", "{}").await;
        while refusal.status != 503 && began.elapsed() < Duration::from_secs(8) {
            refusal = sites[first].post("/work/add", "{}").await;
        }
        // On a slow machine, ten seconds may have passed. Then the node hands over again, as it should.
        let is_late = began.elapsed() > Duration::from_secs(9);
        if refusal.status == 503 || (!is_late && tries <= 0) {
            refusal.failed(503, "disk_full");
            return;
        }
        gauges[third].set(ROOMY);
    }
}

// Situation: all disks are nearly full. Claim: the leader doesn't hand over, and the error names the leader and the
// missing space.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn while_all_disks_are_short_adds_are_refused_by_name() {
    let (sites, gauges) = with_disks(CROWDED + RESERVE / 3).await;
    let leader = leader_of(&sites).await;
    let before = sites[leader].handle.status().raft;
    for gauge in &gauges {
        gauge.set(CROWDED);
    }
    for site in &sites {
        let all = ["n1", "n2", "n3"];
        eventually("each node names all", async || {
            let mut short = subjects(site, "disk_short").await;
            short.sort();
            short == all
        })
        .await;
    }
    for site in &sites {
        let refusal = site.post("/work/add", "{}").await;
        let details = refusal.failed(503, "disk_full");
        assert_eq!(
            json!([details["node_id"], details["free_bytes"]]),
            json!([before.me.label, CROWDED])
        );
        assert!(details["wanted_bytes"].as_u64().unwrap() > RESERVE, "{details}");
        let error = refusal.json()["error"].as_str().unwrap().to_owned();
        assert!(error.contains("has 80 MB free and needs 10"), "{error}");
    }
    let after = sites[leader].handle.status().raft;
    assert_eq!((after.term, after.leader), (before.term, before.leader), "nobody was elected");
}

// Situation: a job was added three hours ago, was delayed until an hour ago, and was released now. Claim: its waiting
// time doesn't start when it was added.
#[tokio::test(flavor = "multi_thread")]
async fn a_job_waits_from_when_it_could_run() {
    let clock = OffsetClock::start();
    let site = Setup { clock: clock.clone(), ..Setup::default() }.start().await;
    site.until_ready().await;
    let run_at_ms = clock.wall_ms() + 2 * HOUR_MS - 60_000;
    site.add(json!({"work_id": "late", "queue": "late", "run_at_ms": run_at_ms})).await;
    assert_eq!(reported_problems(&site, "queue_unattended").await, [] as [Value; 0]);
    clock.an_hour_passes();
    site.get("/status").await;
    clock.an_hour_passes();
    site.job_when("late", "state", json!("pending")).await;
    let age_ms = oldest(&site, "late").await;
    assert!(age_ms < HOUR_MS + HOUR_MS / 2, "{age_ms}: it was added two hours ago");
    let held = site.claim().await;
    clock.an_hour_passes();
    site.get("/status").await;
    site.settle("release", &held, json!({})).await;
    let age_ms = oldest(&site, "late").await;
    assert!(age_ms < HOUR_MS / 2, "{age_ms}: it was given back just now");
    let metrics = String::from_utf8(site.get("/metrics").await.body).unwrap();
    let series = r#"queue_oldest_pending_age_seconds{queue="late"} "#;
    let value = metrics.lines().find_map(|line| line.strip_prefix(series)).unwrap();
    assert!(value.parse::<f64>().unwrap() < 1800.0, "{value}: the metrics say the same");
}

// Situation: a queue is full, so a schedule can't add its job.
#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_that_cannot_add_its_job_is_told() {
    let clock = OffsetClock::start();
    let site = Setup { clock: clock.clone(), ..Setup::default() }.start().await;
    site.until_upgraded().await;
    site.add(json!({"work_id": "a", "queue": "small"})).await;
    site.put("/queues/small", r#"{"max_jobs": 1}"#).await;
    let poll = json!({"every_ms": 3_600_000, "job": {"queue": "small"}}).to_string();
    assert_eq!(site.put("/schedules/poll", &poll).await.status, 201);
    assert_eq!(reported_problems(&site, "schedule_late").await, [] as [Value; 0]);
    clock.an_hour_passes();
    clock.an_hour_passes();
    eventually("it is late", async || reported_problems(&site, "schedule_late").await.len() == 1)
        .await;
    site.post("/work/cancel", r#"{"work_id": "a"}"#).await;
    eventually("it has caught up", async || {
        reported_problems(&site, "schedule_late").await.is_empty()
    })
    .await;
}

// Situation: a worker got a job an hour ago, and waits for another one in a long poll.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_waits_for_work_is_seen_now() {
    let clock = OffsetClock::start();
    let site = Setup { clock: clock.clone(), ..Setup::default() }.start().await;
    site.until_ready().await;
    site.add(json!({"work_id": "j"})).await;
    let held = site.claim().await;
    site.settle("complete", &held, json!({})).await;
    clock.an_hour_passes();
    let seen_ms_ago =
        async || site.get("/workers/w1").await.json()["last_seen_ms_ago"].as_u64().unwrap();
    assert!(seen_ms_ago().await >= HOUR_MS);
    let _waits = poll(&site, "w1", "q").await;
    eventually("it is seen", async || seen_ms_ago().await == 0).await;
}

// Claim: there is no trouble until jobs fail. Then a trouble names the queue and the command that retries the jobs.
#[tokio::test(flavor = "multi_thread")]
async fn failed_jobs_and_consecutive_failures_are_reported_until_resolved() {
    let site = TestNode::start().await;
    site.add(json!({"work_id": "fine", "queue": "mail"})).await;
    assert_eq!(site.get("/status").await.json()["troubles"], json!([]));
    site.claim().await;
    for number in 0..5 {
        site.add(json!({"work_id": format!("j{number}"), "queue": "mail"})).await;
        let held = site.claim().await;
        site.settle("fail", &held, json!({"retry": false, "error": "<b>no</b> host"})).await;
    }
    let dead_letters = reported_problems(&site, "dead_letters").await;
    assert_eq!((dead_letters.len(), &dead_letters[0]["subject"]), (1, &json!("mail")));
    assert!(
        dead_letters[0]["text"].as_str().unwrap().starts_with("5 jobs of queue mail"),
        "{dead_letters:?}"
    );
    let remedy = dead_letters[0]["mend"].as_str().unwrap();
    assert!(remedy.contains("`queue retry --queue mail --all`"), "{remedy}");
    let failing = reported_problems(&site, "jobs_failing").await;
    assert!(failing[0]["text"].as_str().unwrap().ends_with(": <b>no</b> host"), "{failing:?}");
    let retry = r#"{"queue": "mail", "state": "failed", "limit": 10}"#;
    site.done("/work/retry", retry).await;
    assert_eq!(reported_problems(&site, "dead_letters").await, [] as [Value; 0]);
    let held = site.claim().await;
    site.settle("complete", &held, json!({})).await;
    assert_eq!(reported_problems(&site, "jobs_failing").await, [] as [Value; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_of_the_last_minutes_come_before_older_troubles() {
    let clock = OffsetClock::start();
    let site = Setup { clock: clock.clone(), ..Setup::default() }.start().await;
    site.until_ready().await;
    let since_at_ms = fail(&site, "old").await;
    fail(&site, "old").await;
    assert_eq!(subjects(&site, "dead_letters").await, ["old"]);
    clock.an_hour_passes();
    fail(&site, "new").await;
    assert_eq!(subjects(&site, "dead_letters").await, ["new", "old"]);
    fail(&site, "old").await;
    let status = site.get("/status").await.json();
    assert_eq!(
        status["troubles"][0]["headline"], "3 jobs of queue old have failed",
        "it grows again"
    );
    assert_eq!(status["headline"], "4 jobs of 2 queues have failed");
    assert_eq!(status["troubles"][0]["since_at_ms"], since_at_ms);
}

// Situation: memory is short while a callback's dependencies have large results. Other jobs have more dependencies, with small
// results, and too many to look them all up.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_shortage_names_the_job_that_pins_results_until_it_is_cancelled() {
    let (clock, memory) = (SkippingClock::start(), Arc::new(FakeMemory::with(4000)));
    let site =
        Setup { clock: clock.clone(), memory: memory.clone(), ..Setup::default() }.start().await;
    site.until_upgraded().await;
    let parts = async |name: &str, count: usize, result: String| {
        let ids: Vec<_> = (0..count).map(|number| format!("{name}-{number}")).collect();
        let items: Vec<_> = ids.iter().map(|id| json!({"work_id": id})).collect();
        site.call("/work/add_batch", json!({"items": items})).await;
        for _ in 0..count {
            site.settle("complete", &site.claim().await, json!({"result": result})).await;
        }
        [ids, vec!["last".to_owned()]].concat()
    };
    site.add(json!({"work_id": "last", "delay_ms": "1d"})).await;
    let wide = json!({"depends_on": parts("small", 50, "x".repeat(10)).await});
    site.call("/work/add_batch", json!({"items": vec![wide; 100]})).await;
    let large = parts("large", 20, "x".repeat(200_000)).await;
    site.add(json!({"work_id": "sum", "depends_on": large})).await;
    parts("unpinned", 1, "x".to_owned()).await;
    clock.skip(2_000);
    memory.set(200);

    let problem = eventually("memory is short", async || {
        reported_problems(&site, "memory_short").await.pop()
    });
    let problem = problem.await;
    let named = "Job sum depends on 20 finished jobs with 3.8 MB";
    assert!(problem["text"].as_str().unwrap().contains(named), "{problem}");
    assert!(problem["mend"].as_str().unwrap().contains("`queue cancel sum`"), "{problem}");
    site.job_when("unpinned-0", "tombstone", json!(true)).await;
    assert!(site.job("large-0").await["result"].is_string(), "a pinned result stays");

    site.call("/work/cancel", json!({"work_id": "sum"})).await;
    assert!(!reported_problems(&site, "memory_short").await[0].to_string().contains("sum"));
    site.job_when("large-0", "result", Value::Null).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shortage_names_the_batch_that_keeps_results() {
    let memory = Arc::new(FakeMemory::with(4000));
    let site = Setup { memory: memory.clone(), ..Setup::default() }.start().await;
    site.until_upgraded().await;
    let batch = json!({"work_id": "frames", "total": 11, "items": vec![json!({}); 11]});
    site.call("/work/children", batch).await;
    for _ in 0..10 {
        site.settle("complete", &site.claim().await, json!({"result": "x".repeat(200_000)})).await;
    }
    memory.set(280);
    let problem = eventually("memory is short", async || {
        reported_problems(&site, "memory_short").await.pop()
    });
    let named =
        "Job frames waits for its children, and keeps 1.9 MB of results of 10 finished jobs";
    let problem = problem.await;
    assert!(problem["text"].as_str().unwrap().contains(named), "{problem}");
}

// Situation: a batch and a parent wait for hours, because their children are delayed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn jobs_that_wait_for_children_are_no_problem() {
    let clock = SkippingClock::start();
    let site = Setup { clock: clock.clone(), ..Setup::default() }.start().await;
    site.until_upgraded().await;
    let items = json!([{"queue": "children", "delay_ms": "1d"}]);
    site.call("/work/children", json!({"work_id": "batch", "total": 1, "items": items})).await;
    site.add(json!({"work_id": "parent"})).await;
    let parent = site.claim().await;
    site.settle("children", &parent, json!({"total": 1, "items": items})).await;
    site.settle("wait", &parent, json!({"name": "items", "workflow": true})).await;
    site.add(json!({"queue": "control"})).await;
    site.get("/status").await;
    clock.skip(10 * HOUR_MS);

    let has_problem = async || !reported_problems(&site, "queue_unattended").await.is_empty();
    eventually("the pending job is reported", has_problem).await;
    let status = site.get("/status").await.json();
    let subjects = status["troubles"].as_array().unwrap().iter().map(|value| &value["subject"]);
    assert!(subjects.eq(["control"]), "{status}");
    assert_eq!([site.state_of("batch").await, site.state_of("parent").await], ["scheduled"; 2]);
}
