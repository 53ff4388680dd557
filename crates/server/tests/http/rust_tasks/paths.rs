//! Workflows of the Rust client keep to one path, across deploys and interruptions.

use std::{
    future::pending,
    pin::pin,
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use quorate_client::{Claimed, Client, Failure, Tasks, Worker};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use wire::{ClaimRequest, WakeRequest};

use super::{COUNT, Effects, NAP, PARENT, client_at, client_of};
use crate::support::{TIMEOUT, TestNode, eventually};

const ID: &str = "order";

/// One job, which several versions of its function run in turn.
struct Order {
    site: TestNode,
    client: Client,
    effects: Effects,
}

impl Order {
    async fn add() -> Self {
        let site = TestNode::start().await;
        let client = client_of(&site).await;
        site.add(json!({"work_id": ID, "work_type": "parent", "max_attempts": 3})).await;
        Self { site, client, effects: Effects::default() }
    }

    /// An order that was charged and refunded, and whose sleep has just ended.
    async fn refunded() -> Self {
        Self::woken_after(|job, effects| saga(job, effects, false)).await
    }

    async fn woken_after<Doing>(
        version: impl Fn(Claimed, Effects) -> Doing + Send + Sync + 'static,
    ) -> Self
    where
        Doing: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let order = Self::add().await;
        order.run(&[], version, |job| job["saved"]["waiting_for"] == "nap").await;
        let wake = WakeRequest { work_id: ID.parse().unwrap(), name: "nap".parse().unwrap() };
        order.client.wake(&wake).await.unwrap();
        order
    }

    /// Runs a version until the job meets a condition, and returns the job. The worker then drops a function that still runs.
    async fn run<Doing>(
        &self,
        changed: &[&str],
        version: impl Fn(Claimed, Effects) -> Doing + Send + Sync + 'static,
        is_over: impl Fn(&Value) -> bool,
    ) -> Value
    where
        Doing: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let effects = self.effects.clone();
        let tasks = Tasks::new().on(PARENT, move |(), job| {
            let doing = version(job, effects.clone());
            async { doing.await.map(|()| Value::Null) }
        });
        let worker = Worker::new(&self.client, ClaimRequest::new("w".parse().unwrap())).drain(NAP);
        let mut found = Value::Null;
        let end = async {
            let check = async || Some(self.site.job(ID).await).filter(&is_over);
            found = eventually("the job gets that far", check).await;
        };
        worker.run_tasks_until(tasks.changed(PARENT, changed), end).await.unwrap();
        found
    }

    /// Runs a version until its job is stopped, and returns the name that it has missed.
    async fn missed_by<Doing>(
        &self,
        changed: &[&str],
        version: impl Fn(Claimed, Effects) -> Doing + Send + Sync + 'static,
    ) -> Value
    where
        Doing: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let job = self.run(changed, version, |job| job["saved"]["stopped"].is_object()).await;
        job["saved"]["stopped"]["missed"].clone()
    }

    fn effects(&self) -> Vec<&'static str> {
        self.effects.0.lock().unwrap().clone()
    }
}

fn is_completed(job: &Value) -> bool {
    job["state"] == "completed"
}

fn has_step(job: &Value, name: &str) -> bool {
    let steps = job["saved"]["steps"].as_array();
    steps.is_some_and(|steps| steps.iter().any(|step| step["name"] == name))
}

async fn nap(job: &Claimed) -> Result<(), Failure> {
    job.sleep("nap", Duration::from_hours(1)).await
}

/// Charges, and then ships or refunds. It also refunds after any failure of the shipment.
async fn saga(job: Claimed, effects: Effects, ships: bool) -> Result<(), Failure> {
    effects.step(&job, "charge").await?;
    if !ships {
        effects.step(&job, "refund").await?;
    } else if effects.step(&job, "ship").await.is_err() {
        _ = effects.step(&job, "refund").await;
        _ = effects.step(&job, "apologize").await;
    }
    nap(&job).await
}

async fn in_turn(job: Claimed, effects: Effects, names: [&'static str; 3]) -> Result<(), Failure> {
    for name in names {
        effects.step(&job, name).await?;
    }
    nap(&job).await
}

#[tokio::test(flavor = "multi_thread")]
async fn deploy_stops_a_refunded_order_until_the_rollback() {
    let order = Order::refunded().await;
    assert_eq!(order.missed_by(&[], |job, effects| saga(job, effects, true)).await, "refund");

    let job = order.run(&[], |job, effects| saga(job, effects, false), is_completed).await;
    assert_eq!((order.effects(), &job["attempt"]), (vec!["charge", "refund"], &json!(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_lets_a_job_skip_and_add_steps() {
    let old = |job, effects| in_turn(job, effects, ["charge", "notify-1", "ship"]);
    let new = |job, effects| in_turn(job, effects, ["audit", "charge", "ship"]);
    let order = Order::woken_after(old).await;
    assert_eq!(order.missed_by(&["audit"], new).await, "notify-1");

    order.run(&["audit", "notify-*"], new, is_completed).await;
    assert_eq!(order.effects(), ["charge", "notify-1", "ship", "audit"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn run_that_skips_a_step_can_neither_end_nor_wait() {
    for next in ["return", "complete", "restart", "sleep", "child"] {
        let version = move |job: Claimed, _| async move {
            match next {
                "return" => Ok(()),
                "complete" => job.complete(&(), vec![]).await,
                "restart" => Err(job.restart(&1)),
                "sleep" => job.sleep("new", NAP).await,
                _ => job.gather("new", COUNT, &[]).await.map(drop),
            }
        };
        assert_eq!(Order::refunded().await.missed_by(&[], version).await, "charge", "{next}");
    }
}

/// An order whose step `ship` a shutdown has interrupted.
async fn interrupted(max_attempts: u32) -> Order {
    let order = Order::add().await;
    let hanging = move |job: Claimed, effects: Effects| async move {
        job.step_with_attempts("ship", max_attempts, || effects.run("hangs")).await
    };
    order.run(&[], hanging, |_| !order.effects().is_empty()).await;
    order
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_step_counts_as_begun() {
    let order = interrupted(3).await;
    let only = |name| move |job, effects: Effects| async move { effects.step(&job, name).await };
    assert_eq!(order.missed_by(&[], only("refund")).await, "ship");

    order.run(&[], only("ship"), is_completed).await;
    assert_eq!(order.effects(), ["hangs", "ship"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_step_with_one_attempt_fails_the_job() {
    let order = interrupted(1).await;
    let version = |job: Claimed, effects: Effects| async move {
        match job.step_with_attempts("ship", 1, || effects.run("ship")).await {
            Ok(()) => Ok(()),
            Err(_) => effects.step(&job, "refund").await,
        }
    };
    let job = order.run(&[], version, |job| job["state"] == "failed").await;
    assert!(job["error"].as_str().unwrap().contains("ship was interrupted"), "{job}");
    assert_eq!(order.effects(), ["hangs"]);

    order.site.call("/work/retry", json!({"work_id": ID})).await;
    order.run(&[], version, is_completed).await;
    assert_eq!(order.effects(), ["hangs", "ship"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_step_waits_until_a_slow_branch_has_caught_up() {
    let order = Order::refunded().await;
    let version = |job: Claimed, effects: Effects| async move {
        effects.run("run").await?;
        let slow = async {
            sleep(NAP).await;
            effects.run("replay").await?;
            saga(job.clone(), effects.clone(), false).await
        };
        tokio::try_join!(effects.step(&job, "new"), slow).map(drop)
    };
    order.run(&[], version, is_completed).await;
    assert_eq!(order.effects(), ["charge", "refund", "run", "replay", "new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn job_stops_only_after_its_running_step_has_saved() {
    let order = Order::refunded().await;
    let version = |job: Claimed, effects: Effects| async move {
        let slow = job.step("slow", || async {
            // This is longer than a held call waits.
            sleep(Duration::from_secs(2)).await;
            effects.run("slow").await
        });
        tokio::try_join!(saga(job.clone(), effects.clone(), true), slow).map(drop)
    };
    assert_eq!(order.missed_by(&["slow"], version).await, "refund");
    assert!(has_step(&order.site.job(ID).await, "slow"));
    assert_eq!(order.effects(), ["charge", "refund", "slow"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn step_that_is_not_polled_does_not_prevent_a_stop() {
    let version = |job: Claimed, effects: Effects| async move {
        let mut hanging = pin!(effects.step(&job, "hangs"));
        _ = timeout(NAP, &mut hanging).await;
        effects.step(&job, "ship").await
    };
    assert_eq!(Order::refunded().await.missed_by(&["hangs"], version).await, "charge");
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_a_stopped_run_has_dropped_runs_after_the_rollback() {
    let old = |job: Claimed, effects: Effects| async move {
        saga(job.clone(), effects.clone(), false).await?;
        effects.step(&job, "notify").await
    };
    let new = |job: Claimed, effects: Effects| async move {
        _ = timeout(NAP * 4, effects.step(&job, "notify")).await;
        effects.step(&job, "ship").await
    };
    let order = Order::woken_after(old).await;
    assert_eq!(order.missed_by(&[], new).await, "charge");

    order.run(&[], old, is_completed).await;
    assert_eq!(order.effects(), ["charge", "refund", "notify"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn value_is_saved_while_the_function_blocks_its_only_thread() {
    let order = Order::add().await;
    let (address, (unblock, blocked)) = (order.site.address.to_string(), mpsc::channel::<()>());
    let blocked = Arc::new(Mutex::new(blocked));
    let function = move |job: Claimed| {
        let blocked = Arc::clone(&blocked);
        async move {
            job.step("quick", || async { Ok(()) }).await?;
            _ = blocked.lock().unwrap().recv_timeout(2 * TIMEOUT);
            Ok(())
        }
    };
    let (end, has_ended) = tokio::sync::oneshot::channel::<()>();
    let program = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let claim = ClaimRequest::new("w".parse().unwrap());
            let worker = Worker::new(&client_at(&address), claim);
            worker.run_until(function, async { _ = has_ended.await }).await
        })
    });

    eventually("the value is saved", async || has_step(&order.site.job(ID).await, "quick")).await;
    drop((unblock, end));
    program.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn value_is_saved_before_a_panic_fails_the_attempt() {
    let order = Order::add().await;
    let version = |job: Claimed, effects: Effects| async move {
        effects.step(&job, "quick").await?;
        assert!(job.attempt > 1, "on purpose");
        Ok(())
    };
    order.run(&[], version, is_completed).await;
    assert_eq!(order.effects(), ["quick"]);
}

#[test]
#[should_panic(expected = "in `changed`")]
fn changed_rejects_an_invalid_name_at_once() {
    _ = Tasks::new().on(PARENT, |(), _| pending()).changed(PARENT, &["audit", ""]);
}
