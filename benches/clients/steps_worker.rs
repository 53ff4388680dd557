//! The Rust worker of `step_throughput.py`. A payload is the number of steps.

use std::error::Error;

use quorate_client::{Claimed, Client, Failure, Worker, wire::ClaimRequest};

async fn work(job: Claimed) -> Result<u32, Failure> {
    let mut sum = 0;
    for step in 0..job.read::<u32>()? {
        sum += job.step(&format!("step-{step}"), || async { Ok::<u32, Failure>(1) }).await?;
    }
    Ok(sum)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let claim =
        ClaimRequest { queues: vec!["steps".parse()?], ..ClaimRequest::new("rust".parse()?) };
    Ok(Worker::new(&Client::from_env()?, claim).concurrency(64).run(work).await?)
}
