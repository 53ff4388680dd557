//! The tasks of the conformance suite, with the Rust client.

#![expect(clippy::print_stdout, reason = "the suite reads its output")]

use std::{error::Error, time::Duration};

use quorate_client::{Claimed, Client, Failure, Task, Tasks, Worker, wire::ClaimRequest};
use serde::Deserialize;
use serde_json::Value;

/// The arguments of all tasks.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Args {
    value: Value,
    seconds: f64,
    message: String,
    bytes: usize,
    fails: bool,
    undoes: bool,
}

/// Prints when a handler starts, and when it ends or is dropped.
struct Running(Claimed);

impl Running {
    fn start(job: &Claimed) -> Self {
        println!("start {}", job.work_id);
        Self(job.clone())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        println!("stop {}", self.0.work_id);
    }
}

async fn work(args: Args, job: Claimed) -> Result<Value, Failure> {
    let _running = Running::start(&job);
    match job.work_type.as_str() {
        "echo" => Ok(args.value),
        "fail" => Err(Failure::new(args.message)),
        "big" => Ok("x".repeat(args.bytes).into()),
        "steps" => steps(&args, &job).await,
        _ => {
            tokio::time::sleep(Duration::from_secs_f64(args.seconds)).await;
            Ok(Value::Null)
        }
    }
}

async fn steps(args: &Args, job: &Claimed) -> Result<Value, Failure> {
    let run = |name: &'static str| async move {
        println!("step {} {name}", job.work_id);
        if name == "second" && args.fails { Err(Failure::new("on purpose")) } else { Ok(()) }
    };
    job.step("first", || run("first")).await?;
    match job.step_with_attempts("second", 1, || run("second")).await {
        Err(_) if args.undoes => job.step("undo", || run("undo")).await?,
        outcome => outcome?,
    }
    let message = job.receive("go", &["go"], Duration::MAX).await?;
    job.step("last", || run("last")).await?;
    Ok(message.map(|it| it.value).unwrap_or_default())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut tasks = Tasks::new().on(Task::new("other").queue("second"), work);
    for name in ["echo", "sleep", "fail", "big", "steps"] {
        tasks = tasks.on(Task::new(name).queue("first"), work);
    }
    let claim = ClaimRequest::new(format!("rust-{}", std::process::id()).parse()?);
    Ok(Worker::new(&Client::from_env()?, claim).concurrency(2).run_tasks(tasks).await?)
}
