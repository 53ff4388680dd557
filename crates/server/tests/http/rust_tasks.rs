//! Typed tasks and workflows of the Rust client. `clients/replay` interrupts generated workflows; these tests cover what only Rust has.

use std::{
    collections::HashMap,
    future::{pending, ready},
    pin::pin,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use quorate_client::{Claimed, Client, Failure, Options, Task, TaskError, Tasks, Worker};
use serde_json::{Value, json};
use tokio::{sync::Notify, time::timeout};
use wire::{ClaimRequest, CompleteRequest};

use crate::support::{TIMEOUT, TestNode};

mod paths;

const PARENT: Task<(), Value> = Task::new("parent");
const COUNT: Task<HashMap<String, u8>, usize> = Task::new("count").queue("children");
/// Long enough to release the job.
const NAP: Duration = Duration::from_millis(200);

/// Records the executions of steps.
#[derive(Clone, Default)]
struct Effects(Arc<Mutex<Vec<&'static str>>>);

impl Effects {
    async fn run(&self, name: &'static str) -> Result<(), Failure> {
        self.0.lock().unwrap().push(name);
        match name {
            "hangs" => pending().await,
            "fails" => Err(Failure::for_good("on purpose")),
            _ => Ok(()),
        }
    }

    async fn step(&self, job: &Claimed, name: &'static str) -> Result<(), Failure> {
        job.step(name, || self.run(name)).await
    }
}

pub(crate) async fn client_of(site: &TestNode) -> Client {
    site.until_ready().await;
    site.until_upgraded().await;
    client_at(&site.address.to_string())
}

fn client_at(address: &str) -> Client {
    Client::new(Options {
        addresses: vec![format!("http://{address}").parse().unwrap()],
        timeout: TIMEOUT,
        patience: Options::DEFAULT_PATIENCE,
        access_token: None,
    })
}

/// Runs one job of a workflow. Returns its result or error, and the steps that have executed, sorted.
async fn run<Doing>(
    workflow: impl Fn(Claimed, Effects) -> Doing + Send + Sync + 'static,
) -> (Result<Value, String>, Vec<&'static str>)
where
    Doing: Future<Output = Result<Value, Failure>> + Send + 'static,
{
    let (site, effects) = (TestNode::start().await, Effects::default());
    let client = client_of(&site).await;
    let of_worker = effects.clone();
    let tasks = Tasks::new()
        .on(PARENT, move |(), job| workflow(job, of_worker.clone()))
        .on(COUNT, |fields, _| async move { Ok(fields.len()) });
    // Other clients send this payload for a task without arguments.
    let (added, mut result) =
        (Task::<Value, Value>::new("parent").add(&client, &json!({})).await.unwrap(), None);
    let worker = Worker::new(&client, ClaimRequest::new("w".parse().unwrap()));
    worker
        .run_tasks_until(tasks, async { result = Some(added.result(TIMEOUT).await) })
        .await
        .unwrap();
    let result = result.unwrap().map_err(|error| match error {
        TaskError::Unsuccessful(job) if job.attempt == Some(1) => job.error.unwrap(),
        other => panic!("{other}"),
    });
    let mut effects = effects.0.lock().unwrap().clone();
    effects.sort_unstable();
    (result, effects)
}

#[tokio::test(flavor = "multi_thread")]
async fn step_dropped_by_try_join_never_runs_after_the_refund() {
    let ended = run(|job, effects| async move {
        let shipping = async {
            effects.step(&job, "hangs").await?;
            effects.step(&job, "ship").await
        };
        // Otherwise the other step may be dropped before it has started.
        let failing = job.step("fails", || async {
            while effects.0.lock().unwrap().is_empty() {
                tokio::task::yield_now().await;
            }
            effects.run("fails").await
        });
        let failure = tokio::try_join!(shipping, failing).unwrap_err();
        effects.step(&job, "refund").await?;
        job.sleep("first", NAP).await?;
        job.sleep("second", NAP).await?;
        Ok(failure.step_error().map(|error| error.step.clone()).into())
    });
    assert_eq!(ended.await, (Ok(json!("fails")), vec!["fails", "hangs", "refund"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn select_has_the_same_winner_in_every_run() {
    let (result, effects) = run(|job, effects| async move {
        let winner = tokio::select! {
            ended = effects.step(&job, "a") => ended.map(|()| "a won")?,
            ended = effects.step(&job, "b") => ended.map(|()| "b won")?,
        };
        effects.step(&job, winner).await?;
        for round in 0..8 {
            job.sleep(&format!("nap {round}"), NAP / 4).await?;
        }
        Ok(winner.into())
    })
    .await;
    let winners: Vec<_> = effects.into_iter().filter(|effect| effect.ends_with("won")).collect();
    assert_eq!(json!(winners), json!([result.unwrap()]));
}

#[tokio::test(flavor = "multi_thread")]
async fn losing_branch_gets_as_far_in_every_run() {
    let ended = run(|job, effects| async move {
        let mut is_reserved = false;
        let ordering = async {
            for name in ["check", "reserve"] {
                effects.step(&job, name).await?;
            }
            is_reserved = true;
            effects.step(&job, "hangs").await
        };
        let deadline = job.step("deadline", || async {
            while !effects.0.lock().unwrap().contains(&"hangs") {
                tokio::time::sleep(NAP / 10).await;
            }
            Ok(())
        });
        tokio::select! {
            ended = ordering => ended?,
            ended = deadline => ended?,
        }
        job.sleep("nap", NAP).await?;
        Ok(is_reserved.into())
    });
    assert_eq!(ended.await, (Ok(json!(true)), vec!["check", "hangs", "reserve"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_does_not_wait_for_a_call_that_is_not_polled() {
    let (result, _) = run(|job, effects| async move {
        if job.restarts().await? == 1 {
            return Ok(job.last_checkpoint().await?.unwrap_or_default());
        }
        let mut hanging = pin!(effects.step(&job, "hangs"));
        tokio::select! {
            ended = &mut hanging => ended.map(|()| Value::Null),
            _ = job.sleep("nap", NAP) => Err(job.restart(&7)),
        }
    })
    .await;
    assert_eq!(result, Ok(json!(7)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn step_that_is_not_polled_does_not_keep_the_slot() {
    let (result, _) = run(|job, effects| async move {
        let mut hanging = pin!(effects.step(&job, "hangs"));
        tokio::select! {
            ended = &mut hanging => ended?,
            ended = job.sleep("nap", NAP) => ended?,
        }
        // The child needs the only slot.
        Ok(job.call("child", COUNT, &HashMap::new()).await?.into())
    })
    .await;
    assert_eq!(result, Ok(json!(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_timed_out_stays_failed() {
    let ended = run(|job, effects| async move {
        let limit = if effects.0.lock().unwrap().is_empty() { NAP * 5 } else { TIMEOUT };
        let ended = timeout(limit, effects.step(&job, "hangs")).await;
        job.sleep("nap", NAP).await?;
        Ok(matches!(ended, Ok(Ok(()))).into())
    });
    assert_eq!(ended.await, (Ok(json!(false)), vec!["hangs"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn call_that_is_not_polled_blocks_no_other_call() {
    let ended = run(|job, effects| async move {
        let mut first = pin!(effects.step(&job, "first"));
        tokio::select! {
            biased;
            () = async { while effects.0.lock().unwrap().is_empty() { tokio::task::yield_now().await } } => {}
            ended = &mut first => return ended.map(|()| json!("too early")),
        }
        effects.step(&job, "second").await?;
        first.await.map(|()| Value::Null)
    });
    assert_eq!(ended.await, (Ok(Value::Null), vec!["first", "second"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_fail_the_job_even_if_it_ignores_their_errors() {
    for mistake in
        ["used twice", "inside the step", "can't be saved", "at once", "both checkpoints"]
    {
        let (result, effects) = run(move |job, effects| async move {
            effects.step(&job, "first").await?;
            _ = match mistake {
                "used twice" => effects.step(&job, "first").await,
                "inside the step" => job.step("outer", || effects.step(&job, "inner")).await,
                "can't be saved" => job.step("nan", || async { Ok(f64::NAN) }).await.map(drop),
                "at once" => tokio::join!(job.sleep("a", TIMEOUT), job.sleep("b", TIMEOUT)).0,
                _ => job.checkpoint(&1).await,
            };
            _ = effects.step(&job, "later").await;
            Ok(Value::Null)
        })
        .await;
        assert!(
            result.as_ref().is_err_and(|result| result.contains(mistake)),
            "{mistake}: {result:?}"
        );
        assert_eq!(effects, ["first"], "{mistake}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_is_the_error_of_its_step_and_floats_stay_exact() {
    let (result, _) = run(|job, _| async move {
        let floats: Vec<f64> = (1..2000).map(|number| f64::from(number).sqrt() / 7.3e5).collect();
        let saved = job.step("floats", || async { Ok(floats.clone()) }).await?;
        let failed =
            job.step_with_attempts::<(), _>("panics", 1, || async { panic!("boom") }).await;
        Ok(json!([saved == floats, failed.unwrap_err().step_error().map(|error| &error.message)]))
    })
    .await;
    assert_eq!(result, Ok(json!([true, "panicked: boom"])));
}

#[tokio::test(flavor = "multi_thread")]
async fn children_share_one_slot_with_their_parent() {
    let (result, _) = run(|job, _| async move {
        // The order of a `HashMap` differs between runs.
        let fields = |count| (0..count).map(|byte| (format!("key {byte}"), byte)).collect();
        let first = job.call("one", COUNT, &fields(2)).await?;
        let items: Vec<_> = (0..30).map(fields).collect();
        Ok(json!([first, job.gather("many", COUNT, &items).await?]))
    })
    .await;
    assert_eq!(result, Ok(json!([2, (0..30).collect::<Vec<_>>()])));
}

#[tokio::test(flavor = "multi_thread")]
async fn attempt_resumes_from_the_last_checkpoint() {
    let (result, _) = run(|job, _| async move {
        if let Some(at) = job.last_checkpoint::<u8>().await? {
            return Ok(at.into());
        }
        job.checkpoint(&1).await?;
        job.checkpoint(&2).await?;
        Err(Failure::retry_in("interrupted", Duration::ZERO))
    })
    .await;
    assert_eq!(result, Ok(json!(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_of_another_step_does_not_cut_a_snooze_short() {
    const SNOOZE: Duration = Duration::from_secs(2);
    let (has_failed, snoozed_at) = (Arc::new(OnceLock::new()), Arc::new(OnceLock::new()));
    let (result, _) = run(move |job, _| {
        let (has_failed, snoozed_at) = (Arc::clone(&has_failed), Arc::clone(&snoozed_at));
        async move {
            let retries = job.step("retries", || async {
                match has_failed.set(()) {
                    Ok(()) => Err(Failure::retry_in("busy", NAP)),
                    Err(()) => Ok(()),
                }
            });
            let snoozes = job.step("snoozes", || async {
                match snoozed_at.set(Instant::now()) {
                    Ok(()) => Err(Failure::release(SNOOZE)),
                    Err(now) => Ok(now - *snoozed_at.wait()),
                }
            });
            Ok(json!(tokio::try_join!(retries, snoozes)?.1.as_secs_f64()))
        }
    })
    .await;
    let waited = Duration::from_secs_f64(result.unwrap().as_f64().unwrap());
    assert!(waited + NAP > SNOOZE, "{waited:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn released_jobs_do_not_starve_another_queue() {
    const POLL: Task<(), ()> = Task::new("poll").queue("a");
    let site = TestNode::start().await;
    let (client, polls) = (client_of(&site).await, Arc::new(AtomicUsize::new(0)));
    let of_worker = Arc::clone(&polls);
    let tasks = Tasks::new()
        .on(POLL, move |(), _| {
            of_worker.fetch_add(1, Ordering::Relaxed);
            async { Err(Failure::release(Duration::ZERO)) }
        })
        .on(COUNT, move |_, _| ready(Ok(polls.load(Ordering::Relaxed))));
    POLL.add(&client, &()).await.unwrap();
    let (added, mut result) = (COUNT.add(&client, &HashMap::new()).await.unwrap(), None);
    Worker::new(&client, ClaimRequest::new("w".parse().unwrap()))
        .run_tasks_until(tasks, async { result = Some(added.result(TIMEOUT).await) })
        .await
        .unwrap();
    assert_eq!(result.unwrap().unwrap(), 1, "polls before the other queue's job");
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeat_that_overtakes_a_completion_does_not_stop_the_function() {
    let site = TestNode::start().await;
    let (client, follow_up) = (client_of(&site).await, Arc::new(Notify::new()));
    let (other, of_worker) = (client.clone(), Arc::clone(&follow_up));
    let tasks = Tasks::new().on(PARENT, move |(), job| {
        let (other, follow_up) = (other.clone(), Arc::clone(&of_worker));
        async move {
            // The servers have the completion, but the function's call doesn't return yet.
            let mut completion = pin!(job.complete(&(), vec![]));
            tokio::select! {
                biased;
                _ = &mut completion => panic!("the first poll can't have a response"),
                () = ready(()) => {}
            }
            let (work_id, token) = (job.work_id.clone(), job.token);
            other.complete(&CompleteRequest::new(work_id, token)).await?;
            job.progress(&1)?;
            assert!(timeout(3 * NAP, job.lost()).await.is_err());
            completion.await?;
            follow_up.notify_one();
            Ok(Value::Null)
        }
    });
    PARENT.add(&client, &()).await.unwrap();
    Worker::new(&client, ClaimRequest::new("w".parse().unwrap()))
        .run_tasks_until(tasks, async { timeout(TIMEOUT, follow_up.notified()).await.unwrap() })
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_timeout_requeues_all_but_single_attempts() {
    let site = TestNode::start().await;
    let (client, started) = (client_of(&site).await, Arc::new(tokio::sync::Barrier::new(3)));
    site.add(json!({"work_id": "twice", "max_attempts": 2})).await;
    site.add(json!({"work_id": "once", "max_attempts": 1})).await;
    let of_worker = Arc::clone(&started);
    let hang = move |_| {
        let started = Arc::clone(&of_worker);
        async move {
            started.wait().await;
            pending::<Result<(), Failure>>().await
        }
    };
    let worker = Worker::new(&client, ClaimRequest::new("w".parse().unwrap())).concurrency(2);
    let worker = worker.drain(NAP);
    let running = worker.run_until(hang, async { _ = started.wait().await });
    timeout(TIMEOUT, running).await.unwrap().unwrap();
    assert_eq!(site.job("once").await["state"], "failed");
    let claimed = site.call("/work/claim", json!({"node_id": "next"})).await;
    assert_eq!(
        (&claimed["work"]["work_id"], &claimed["work"]["attempt"]),
        (&json!("twice"), &json!(1))
    );
}
