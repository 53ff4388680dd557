//! Runs programs with the Rust client: `replay-worker QUEUE SLOTS`.

use std::{env, error::Error, fs, io::Write as _, pin::Pin, time::Duration};

use quorate_client::{
    Claimed, Client, Failure, Worker,
    wire::{AddRequest, ClaimRequest},
};
use serde::Deserialize;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

type Word = Result<String, Failure>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Node {
    op: String,
    children: Vec<Node>,
    name: String,
    attempts: Option<u32>,
    ms: Option<u64>,
    topics: Vec<String>,
    close: bool,
    size: usize,
    allows_failures: bool,
    rethrows: bool,
    runs: [usize; 2],
}

fn log(job: &Claimed, event: &str) -> Result<(), Failure> {
    let mut file = fs::OpenOptions::new().append(true).open(job.work_id.as_str())?;
    Ok(file.write_all(format!("{} {event}\n", job.token.0).as_bytes())?)
}

fn is_first(job: &Claimed, event: &str) -> Result<bool, Failure> {
    Ok(!fs::read_to_string(job.work_id.as_str())?.contains(event))
}

/// Logs a value, or the error of a step or a child.
fn logged(job: &Claimed, word: Word, on_value: &str, on_error: &str) -> Word {
    match word.as_ref().map_err(Failure::step_error) {
        Ok(value) => log(job, &format!("{on_value} {value}"))?,
        Err(Some(error)) => log(job, &format!("{on_error} {}", error.message))?,
        Err(None) => {}
    }
    word
}

async fn execute(job: &Claimed, name: &str) -> Word {
    let mut socket = TcpStream::connect(format!("127.0.0.1:{}", env::var("STEP_PORT")?)).await?;
    socket.write_all(format!("{} {} {name}\n", job.work_id, job.token.0).as_bytes()).await?;
    let mut outcome = String::new();
    socket.read_to_string(&mut outcome).await?;
    let outcome = outcome.trim().to_owned();
    match outcome.split('-').next() {
        Some("value") => Ok(outcome),
        Some("refuse") => Err(Failure::for_good(outcome)),
        _ => Err(Failure::new(outcome)),
    }
}

async fn run_set(job: &Claimed, node: &Node, timeout: Duration) -> Word {
    let (queue, restarts) = (env::var("CHILD_QUEUE")?, job.restarts().await?);
    let mut jobs = Vec::new();
    for index in 0..node.size {
        let payload = format!("{} {restarts}/{}/{index}", job.work_id, node.name);
        jobs.push(AddRequest { queue: Some(queue.parse()?), ..AddRequest::new(&payload)? });
    }
    let Some(mut children) = job.children::<String>(&node.name, jobs, timeout).await? else {
        return Ok("timeout".to_owned());
    };
    let mut words = Vec::new();
    if node.allows_failures {
        while let Some(row) = children.next().await? {
            words.push(row.error.clone().map_or_else(|| children.result(&row), Ok)?);
        }
    } else {
        words = children.results().await?;
    }
    let words: Vec<&str> = words.iter().map(|it| it.trim()).collect();
    Ok(if words.is_empty() { "empty".to_owned() } else { words.join("+") })
}

async fn call(job: &Claimed, node: &Node) -> Word {
    let (name, timeout) =
        (node.name.as_str(), node.ms.map_or(Duration::MAX, Duration::from_millis));
    let topics: Vec<&str> = node.topics.iter().map(String::as_str).collect();
    log(job, &format!("call {name}"))?;
    let message = match (node.op.as_str(), node.attempts) {
        ("step", Some(limit)) => {
            return job.step_with_attempts(name, limit, || execute(job, name)).await;
        }
        ("step", None) => return job.step(name, || execute(job, name)).await,
        ("sleep", _) => return job.sleep(name, timeout).await.map(|()| "slept".to_owned()),
        ("receive", _) if node.close => job.receive_or_close(name, &topics, timeout).await?,
        ("receive", _) => job.receive(name, &topics, timeout).await?,
        _ => return run_set(job, node, timeout).await,
    };
    Ok(message.map_or_else(|| "timeout".to_owned(), |it| it.value))
}

fn evaluate<'run>(
    job: &'run Claimed,
    node: &'run Node,
) -> Pin<Box<dyn Future<Output = Word> + Send + 'run>> {
    Box::pin(async move {
        let (child, mut value) =
            (|index: usize| evaluate(job, &node.children[index]), String::new());
        match node.op.as_str() {
            "deploy" => {
                let runs = fs::read_to_string(job.work_id.as_str())?.matches(" begin ").count();
                let is_deployed = (node.runs[0]..node.runs[1]).contains(&runs);
                if is_deployed {
                    log(job, "deployed")?;
                }
                value = child(usize::from(is_deployed)).await?;
            }
            "sequence" => {
                for index in 0..node.children.len() {
                    value += &child(index).await?;
                }
            }
            "if" => {
                let is_even = child(0).await?.ends_with(['0', '2', '4', '6', '8']);
                value = child(if is_even { 1 } else { 2 }).await?;
            }
            "try" => match child(0).await {
                Err(failure) if failure.step_error().is_some() => {
                    value = child(1).await?;
                    if node.rethrows {
                        return Err(failure);
                    }
                }
                outcome => return outcome,
            },
            "all" => match tokio::join!(child(0), child(1)) {
                // Another branch's error must not hide a suspension.
                (_, Err(failure)) if failure.step_error().is_none() => return Err(failure),
                (first, second) => value = first? + &second?,
            },
            "removed" if is_first(job, "call removed")? => drop(child(0).await?),
            "glitch" if is_first(job, "end glitch")? => {
                log(job, "end glitch")?;
                return Err(Failure::new("glitch"));
            }
            "restart" if job.last_checkpoint().await? != Some(7) => {
                log(job, "end restart")?;
                return Err(job.restart(&7));
            }
            "removed" | "glitch" | "restart" => {}
            _ => {
                let event = format!("outcome {}", node.name);
                return logged(job, call(job, node).await, &event, &event);
            }
        }
        Ok(value)
    })
}

async fn work(job: Claimed) -> Word {
    log(&job, &format!("begin {} {}", job.restarts().await?, job.attempt))?;
    logged(&job, evaluate(&job, &job.read()?).await, "end completed", "end failed")
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let [_, queue, slots] = &env::args().collect::<Vec<_>>()[..] else {
        return Err("replay-worker QUEUE SLOTS".into());
    };
    let name = format!("rust-{}", std::process::id());
    let claim = ClaimRequest { queues: vec![queue.parse()?], ..ClaimRequest::new(name.parse()?) };
    let worker = Worker::new(&Client::from_env()?, claim).concurrency(slots.parse()?);
    Ok(worker.changed(&["removed"]).run(work).await?)
}
