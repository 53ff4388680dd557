//! Runs the task `checksum`, which the Python workflow calls.

use quorate_client::{Client, Task, Tasks, Worker, wire::ClaimRequest};
use serde::Deserialize;

#[derive(Deserialize)]
struct Page {
    text: String,
}

const CHECKSUM: Task<Page, u32> = Task::new("checksum").queue("rust");

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let tasks = Tasks::new()
        .on(CHECKSUM, |page, _job| async move { Ok(page.text.bytes().map(u32::from).sum()) });
    let claim = ClaimRequest::new(format!("checksum-{}", std::process::id()).parse()?);
    Ok(Worker::new(&Client::from_env()?, claim).run_tasks(tasks).await?)
}
