//! A program with the Rust client: ROLE …, with the roles, arguments and lines of `worker.py`. The roles `wait` and `load`
//! measure as `client_throughput.py` does for the other clients.

#![expect(clippy::print_stdout, reason = "its output is what the scripts read")]

use std::{
    env,
    error::Error,
    time::{Duration, Instant},
};

use quorate_client::{
    Claimed, Client, Coalescing, Failure, Worker,
    wire::{AddBatchRequest, AddRequest, ClaimRequest},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, watch},
    task::JoinSet,
    time::sleep,
};

/// Takes as long as the job says. When the job is lost, the client drops this future, and the task that it has started
/// says so.
async fn work(job: Claimed) -> Result<&'static str, Failure> {
    println!("begun {} {}", job.work_id, job.attempt);
    let watching = tokio::spawn({
        let job = job.clone();
        async move { println!("told {} {:?}", job.work_id, job.lost().await) }
    });
    let seconds: f64 = if job.attempt == 1 { job.read()? } else { 0.0 };
    sleep(Duration::from_secs_f64(seconds)).await;
    watching.abort();
    println!("ended {}", job.work_id);
    Ok("done")
}

/// Adds jobs from tasks that share a client.
async fn add(client: Client, queue: String, seconds: f64) -> Result<(), Box<dyn Error>> {
    let client = Coalescing::new(client);
    let (stop, is_stopped) = watch::channel(false);
    let job = AddRequest { queue: Some(queue.parse()?), ..AddRequest::new(&seconds)? };
    let mut callers = JoinSet::new();
    for _ in 0..8 {
        let (client, job, is_stopped) = (client.clone(), job.clone(), is_stopped.clone());
        callers.spawn(async move {
            while !*is_stopped.borrow() {
                sleep(Duration::from_millis(100)).await;
                match client.add(job.clone()).await {
                    Ok(added) => println!("added {}", added.work_id),
                    Err(error) => println!("failed {error}"),
                }
            }
        });
    }
    signal(SignalKind::terminate())?.recv().await;
    stop.send_replace(true);
    callers.join_all().await;
    Ok(())
}

/// Adds jobs that take this long, and prints how long a worker with one place waits between two of them.
async fn wait(client: Client, queue: &str, lasts: Duration) -> Result<(), Box<dyn Error>> {
    const JOBS: usize = 300;
    for _ in 0..JOBS {
        client.add(AddRequest { queue: Some(queue.parse()?), ..AddRequest::new(&())? }).await?;
    }
    let (tell, mut told) = mpsc::channel(JOBS);
    let work = move |_: Claimed| {
        let tell = tell.clone();
        async move {
            let begun = Instant::now();
            sleep(lasts).await;
            _ = tell.try_send((begun, Instant::now()));
            Ok::<_, Failure>(())
        }
    };
    let mut times = Vec::new();
    let all_done =
        async { while times.len() < JOBS && told.recv_many(&mut times, JOBS).await > 0 {} };
    let claim = ClaimRequest { queues: vec![queue.parse()?], ..ClaimRequest::new("rust".parse()?) };
    Worker::new(&client, claim).run_until(work, all_done).await?;
    let mut waits: Vec<Duration> = times.windows(2).map(|pair| pair[1].0 - pair[0].1).collect();
    waits.sort_unstable();
    println!("wait p50 {:?}, p99 {:?}", waits[waits.len() / 2], waits[waits.len() * 99 / 100]);
    Ok(())
}

/// Prints how many empty jobs per second a worker runs in its first second.
async fn load(client: Client) -> Result<(), Box<dyn Error>> {
    const JOBS: usize = 30_000;
    for (what, concurrency) in [("1 place", 1), ("64 places", 64)] {
        let queue = format!("work-{concurrency}");
        let job = AddRequest { queue: Some(queue.parse()?), ..AddRequest::new(&"x".repeat(128))? };
        for _ in 0..JOBS / 1000 {
            let items = vec![job.clone(); 1000];
            client.add_batch(AddBatchRequest { items, atomic: true, request_id: None }).await?;
        }
        let count = watch::Sender::new(0_u32);
        let (counted, mut seen) = (count.clone(), count.subscribe());
        let work = move |_| {
            counted.send_modify(|count| *count += 1);
            async { Ok::<_, Failure>(()) }
        };
        let measure = async {
            _ = seen.changed().await;
            let begun = Instant::now();
            while begun.elapsed() < Duration::from_secs(1) && (*count.borrow() as usize) < JOBS {
                sleep(Duration::from_millis(5)).await;
            }
            println!(
                "[\"work, {what}\", {}]",
                f64::from(*count.borrow()) / begun.elapsed().as_secs_f64()
            );
        };
        let claim =
            ClaimRequest { queues: vec![queue.parse()?], ..ClaimRequest::new("rust".parse()?) };
        Worker::new(&client, claim).concurrency(concurrency).run_until(work, measure).await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .init();
    let arguments: Vec<String> = env::args().skip(1).collect();
    if arguments == ["load"] {
        return load(Client::from_env()?).await;
    }
    let [role, queue, number, lease @ ..] = arguments.as_slice() else {
        return Err(
            "worker add|wait QUEUE SECONDS, or worker work QUEUE CONCURRENCY [LEASE]".into()
        );
    };
    let client = Client::from_env()?;
    if role == "add" {
        return add(client, queue.clone(), number.parse()?).await;
    }
    if role == "wait" {
        return wait(client, queue, Duration::try_from_secs_f64(number.parse()?)?).await;
    }
    let lease_ms = lease
        .first()
        .map(|lease| lease.parse().map(|lease: f64| Duration::from_secs_f64(lease)))
        .transpose()?;
    let claim = ClaimRequest {
        queues: vec![queue.parse()?],
        lease_ms: lease_ms.map(|lease| u64::try_from(lease.as_millis())).transpose()?,
        ..ClaimRequest::new(format!("rust-{}", std::process::id()).parse()?)
    };
    Worker::new(&client, claim).concurrency(number.parse()?).run(work).await?;
    Ok(())
}
