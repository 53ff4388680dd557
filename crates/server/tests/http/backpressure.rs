//! Saved values under backpressure: what each threshold refuses, and that a cluster full of them drains (invariant 10).

use std::{
    io,
    sync::{Arc, OnceLock},
};

use quorate::node::{Handle, MemoryMeter, MemorySample};
use serde_json::{Value, json};

use crate::{
    disks::{FakeDiskSpace, FakeMemory, RESERVE, ROOMY, SmallDisk},
    every_command::EveryCommand,
    support::{Setup, TestNode, cluster, eventually},
};

const MB: u64 = 1 << 20;

/// Calls one server of a cluster whose refusals have this code.
struct Client<'a> {
    site: &'a TestNode,
    operator: Option<(&'static str, String)>,
    shortage: &'static str,
}

impl<'a> Client<'a> {
    fn new(site: &'a TestNode, shortage: &'static str) -> Self {
        Self { site, operator: site.key.map(|_| site.operator()), shortage }
    }

    /// `None` if the call is refused for lack of space.
    async fn call(&self, verb: &str, body: &Value) -> Option<Value> {
        let headers: Vec<_> =
            self.operator.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let reply = self
            .site
            .send("POST", &format!("/work/{verb}"), &headers, body.to_string().as_bytes())
            .await;
        if reply.status >= 300 {
            reply.failed(503, self.shortage);
        }
        (reply.status < 300).then(|| reply.json())
    }

    /// Whether a call about this job is accepted.
    async fn on(&self, job: &Value, verb: &str, body: &Value) -> bool {
        let mut body = body.clone();
        body["work_id"] = job["work_id"].clone();
        if body.as_object_mut().unwrap().remove("is_batch").is_some() {
            body["work_id"] = json!(format!("batch-of-{}", job["work_id"].as_str().unwrap()));
        } else if !["send", "wake", "retry"].contains(&verb) {
            body["token"] = job["token"].clone();
        }
        self.call(verb, &body).await.is_some()
    }

    async fn add(&self, queue: &str, count: usize) -> bool {
        let jobs = vec![json!({"queue": queue, "payload": 1}); count];
        self.call("add_batch", &json!({"items": jobs})).await.is_some()
    }

    async fn claim_all(&self, queue: &str) -> Vec<Value> {
        let claim = json!({"node_id": "w", "queues": [queue], "max": 1000, "lease_ms": "10m"});
        serde_json::from_value(self.call("claim_batch", &claim).await.unwrap()["items"].take())
            .unwrap()
    }
}

/// The thresholds of the manual.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Threshold {
    Step2,
    Halfway,
    ThreeQuarters,
    Step3,
    Step4,
    Never,
}

/// Calls on one job, and the threshold from which the last is refused. The others come before the shortage.
fn cases() -> Vec<(Threshold, Vec<(&'static str, Value)>)> {
    use Threshold::{Halfway, Never, Step2, Step3, Step4, ThreeQuarters};
    let text = |bytes: usize| "x".repeat(bytes - 2);
    let step = |bytes| ("save", json!({"step": "s", "value": text(bytes)}));
    let checkpoint = |number: u32, bytes| ("save", json!({"number": number, "value": text(bytes)}));
    let error = |attempt: u32| {
        let error = json!({"type": "E", "message": "no", "attempt": attempt, "final": false});
        ("save", json!({"step": "s", "workflow": true, "error": error}))
    };
    let wait = |name: &str, keeps: bool| ("wait", json!({"name": name, "keep_lease": keeps}));
    let receive = |name: &str, keeps: bool| {
        ("wait", json!({"name": name, "keep_lease": keeps, "workflow": true, "topics": ["t"]}))
    };
    let sleep = || ("wait", json!({"name": "nap", "sleep": true}));
    let wake = || ("wake", json!({"name": "nap"}));
    let start = || ("proceed", json!({"step": "t", "called": []}));
    let save_and_start =
        || ("proceed", json!({"step": "t", "caught_up": true, "save": {"step": "s", "value": 1}}));
    let send_a = |bytes| ("send", json!({"topic": "a", "key": "a", "value": text(bytes)}));
    let send = |bytes| ("send", json!({"topic": "t", "key": "k", "value": text(bytes)}));
    let restart = |bytes| ("restart", json!({"value": text(bytes)}));
    let complete = |bytes| ("complete", json!({"result": text(bytes)}));
    vec![
        (Step2, vec![send(257)]),
        (Halfway, vec![step(2)]),
        (Halfway, vec![save_and_start()]),
        (Halfway, vec![error(1)]),
        (Halfway, vec![checkpoint(1, 2), checkpoint(2, 3)]),
        (Halfway, vec![send_a(257), wait("a", false), wait("b", false)]),
        (Halfway, vec![send(257), receive("a", false), receive("b", true), receive("b", false)]),
        (ThreeQuarters, vec![wait("a", false), send_a(257)]),
        (ThreeQuarters, vec![receive("a", false), send(257)]),
        (ThreeQuarters, vec![step(300), send_a(400), restart(301)]),
        (Step3, vec![step(300), complete(301)]),
        (Step4, vec![wait("a", true)]),
        (Step4, vec![receive("a", true), receive("a", true)]),
        (Step4, vec![wait("a", true), send_a(257)]),
        (Step4, vec![receive("a", true), send(257)]),
        (Step4, vec![wait("a", false), send_a(256)]),
        (Step4, vec![send(256)]),
        (Step4, vec![sleep(), wake()]),
        (Step4, vec![checkpoint(1, 2), checkpoint(2, 2)]),
        (Step4, vec![error(1), error(2)]),
        (Step4, vec![("fail", json!({"retry": false})), ("retry", json!({}))]),
        (Never, vec![receive("a", false)]),
        (Never, vec![send_a(257), send(257), receive("b", false)]),
        (Never, vec![step(300), step(300)]),
        (Never, vec![checkpoint(1, 300), checkpoint(1, 300)]),
        (Never, vec![error(1), error(1)]),
        (Never, vec![start()]),
        (Never, vec![save_and_start(), save_and_start()]),
        (Never, vec![sleep(), wake(), wake()]),
        (Never, vec![send_a(257), wait("a", false), restart(2), send_a(257)]),
        (Never, vec![send(257), send(257)]),
        (Never, vec![("start", json!({"unsaved": true}))]),
        (Never, vec![restart(256)]),
        (Never, vec![step(300), restart(300)]),
        (Never, vec![step(300), complete(300)]),
    ]
}

/// The same for the calls of parents, and of the adders of batches.
fn cases_of_children() -> Vec<(Threshold, Vec<(&'static str, Value)>)> {
    use Threshold::{Halfway, Never, Step2, Step3, Step4};
    let body = |offset: u32, count| json!({"total": 2, "offset": offset, "items": vec![json!({"queue": "children"}); count]});
    let page = |offset, count| ("children", body(offset, count));
    let batch = |offset, count| {
        let mut body = body(offset, count);
        body["is_batch"] = json!(true);
        ("children", body)
    };
    let unsaved = || ("start", json!({"unsaved": true}));
    let step = || ("save", json!({"step": "s", "workflow": true, "value": "x".repeat(1000)}));
    let wait = || ("wait", json!({"name": "items", "workflow": true}));
    vec![
        (Step2, vec![batch(0, 1)]),
        (Step2, vec![batch(0, 1), batch(1, 1)]),
        (Step2, vec![page(0, 1), page(1, 1)]),
        (Halfway, vec![unsaved(), step()]),
        (Halfway, vec![page(0, 0), step()]),
        (Step3, vec![page(0, 1)]),
        (Step3, vec![page(0, 0), page(0, 2)]),
        (Step4, vec![page(0, 0)]),
        (Step4, vec![unsaved(), page(0, 0), step()]),
        (Never, vec![batch(0, 1), batch(0, 1)]),
        (Never, vec![page(0, 1), page(0, 1)]),
        (Never, vec![page(0, 1), page(0, 0)]),
        (Never, vec![page(0, 2), wait()]),
    ]
}

/// Tries all cases at each threshold, and every command at step 3. `reach` returns when this many MB are known to be left.
async fn check_thresholds(
    client: Client<'_>,
    thresholds: &[(Threshold, u64)],
    reach: impl AsyncFn(u64),
) {
    let mut every = Some(EveryCommand::prepare(client.site, "every").await);
    let cases = [cases(), cases_of_children()].concat();
    assert!(client.add("q", thresholds.len() * cases.len()).await);
    let jobs = client.claim_all("q").await;
    for (job, (_, calls)) in jobs.iter().zip(cases.iter().cycle()) {
        for (verb, body) in &calls[..calls.len() - 1] {
            assert!(client.on(job, verb, body).await);
        }
    }
    for ((threshold, left_mb), jobs) in thresholds.iter().zip(jobs.chunks(cases.len())) {
        reach(*left_mb).await;
        for (job, (refused_from, calls)) in jobs.iter().zip(&cases) {
            let (verb, body) = calls.last().unwrap();
            assert_eq!(
                client.on(job, verb, body).await,
                threshold < refused_from,
                "{threshold:?}: {calls:?}"
            );
        }
        if let Some(every) = every.take_if(|_| *threshold == Threshold::Step3) {
            every.send(client.site, Some(client.shortage)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_short_disk_refuses_last_what_ends_jobs() {
    use Threshold::{Halfway, Step2, Step3, Step4, ThreeQuarters};
    let disk = Arc::new(FakeDiskSpace::with(ROOMY));
    let site = Setup { space: disk.clone(), disk_reserve_bytes: RESERVE, ..Setup::default() }
        .start()
        .await;
    site.until_upgraded().await;
    let reach = async |free_mb| {
        disk.set(free_mb * MB);
        let is_known = async || {
            site.handle
                .shortage()
                .is_some_and(|disk_shortage| disk_shortage.free_bytes <= free_mb * MB)
        };
        eventually("the disk is measured", is_known).await;
    };
    let thresholds = [(Step2, 90), (Halfway, 70), (ThreeQuarters, 56), (Step3, 40), (Step4, 20)];
    check_thresholds(Client::new(&site, "disk_full"), &thresholds, reach).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_follower_short_of_memory_has_the_same_thresholds() {
    use Threshold::{Halfway, Step2, Step3, ThreeQuarters};
    let memories = [(); 3].map(|()| Arc::new(FakeMemory::with(4000)));
    let setups = Setup::three().into_iter().zip(&memories);
    let sites = cluster(
        setups.map(|(setup, fake_memory)| Setup { memory: fake_memory.clone(), ..setup }).collect(),
    )
    .await;
    let follower = usize::from(sites[0].handle.leader().as_deref() == Some("n1"));
    let reach = async |available_mb| {
        memories[follower].set(available_mb);
        let knows = |site: &TestNode| {
            site.handle.memory_shortage().is_some_and(|memory_shortage| {
                memory_shortage.available_bytes == Some(available_mb * MB)
            })
        };
        eventually("all servers know", async || sites.iter().all(knows)).await;
    };
    let thresholds = [(Step2, 226), (Halfway, 224), (ThreeQuarters, 187), (Step3, 149)];
    check_thresholds(Client::new(&sites[follower], "memory_full"), &thresholds, reach).await;
}

/// Fills a cluster with the steps of jobs that then fail or wait, and drains it. It must have space for `saved_mb` of them.
async fn fill_and_drain(client: Client<'_>, saved_mb: u64) {
    assert!(client.add("orders", 100).await && client.add("reports", 1).await);
    let orders = client.claim_all("orders").await;
    let step = json!({"step": "fetch", "value": "x".repeat(200_000)});
    let state_mb = || client.site.handle.state_bytes().0 / MB;
    for job in &orders {
        eventually("the step is saved", async || {
            client.on(job, "save", &step).await || state_mb() >= saved_mb
        })
        .await;
    }
    assert!(state_mb() <= saved_mb + 2, "{} MB were saved", state_mb());
    for pair in orders.chunks(2) {
        assert!(client.on(&pair[0], "wait", &json!({"name": "paid"})).await);
        assert!(client.on(&pair[1], "fail", &json!({"retry": false})).await);
    }
    assert!(!client.add("mail", 1).await);

    // A snapshot takes space while it is written, so these calls may have to be repeated.
    let complete_all = async |queue| {
        let (jobs, result) = (client.claim_all(queue).await, json!({"result": "r".repeat(1000)}));
        for job in &jobs {
            eventually("the job completes", || client.on(job, "complete", &result)).await;
        }
        jobs.len()
    };
    assert_eq!(complete_all("reports").await, 1);
    let message = json!({"topic": "paid", "value": "r".repeat(400)});
    for pair in orders.chunks(2) {
        eventually("the message is accepted", || client.on(&pair[0], "send", &message)).await;
    }
    assert_eq!(client.call("retry", &json!({"queue": "orders"})).await.unwrap()["count"], 50);
    assert_eq!(complete_all("orders").await, 100);
    eventually("adds succeed", || client.add("mail", 1)).await;
}

async fn closed_cluster(setup: impl Fn(usize, Setup) -> Setup) -> Vec<TestNode> {
    let setups = Setup::three().into_iter().enumerate();
    let sites =
        cluster(setups.map(|(at, setups)| Setup { key: Some(1), ..setup(at, setups) }).collect())
            .await;
    eventually("it is closed", async || sites.iter().all(|test_node| test_node.handle.is_closed()))
        .await;
    sites
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn disks_full_of_saved_values_drain() {
    let disks = [(); 3].map(|()| Arc::new(SmallDisk::from_bytes(40 * MB)));
    let sites = closed_cluster(|at, setup| Setup {
        space: disks[at].clone(),
        disk_reserve_bytes: 8 * MB,
        ..setup
    })
    .await;
    fill_and_drain(Client::new(&sites[0], "disk_full"), 12).await;
    assert!(!disks.iter().any(|disk| disk.has_overflowed()), "{disks:?}");
}

/// A process with a limit of 128 MB that takes 84 MB beside the state of its node. The nodes of a test share the real process.
#[derive(Debug, Default)]
struct SmallMemory(OnceLock<Handle>);

impl MemoryMeter for SmallMemory {
    fn now(&self) -> io::Result<MemorySample> {
        let process_bytes = 84 * MB + self.0.get().map_or(0, |node| node.state_bytes().0);
        Ok(MemorySample { process_bytes, machine_bytes: 8 << 30, available_bytes: 4 << 30 })
    }

    fn limit_bytes(&self) -> Option<u64> {
        Some(128 * MB)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn memory_full_of_saved_values_drains() {
    let memories: [Arc<SmallMemory>; 3] = Default::default();
    let sites = closed_cluster(|at, setup| Setup { memory: memories[at].clone(), ..setup }).await;
    for (memory, site) in memories.iter().zip(&sites) {
        memory.0.set(site.handle.clone()).unwrap();
    }
    fill_and_drain(Client::new(&sites[0], "memory_full"), 11).await;
}
