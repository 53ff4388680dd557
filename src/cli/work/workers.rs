//! `queue workers`, `drain` and `undrain`: show recent workers, and decide whether one gets new jobs.

use std::time::Duration;

use clap::Args;
use quorate_client::Answer;
use serde_json::json;
use state::{QueueName, WorkerId};
use tokio::time::timeout;
use wire::{Worker, WorkerOperated, WorkerResponse, WorkersResponse};

use crate::cli::{
    base::{Exit, Failure},
    output::{
        pages::{PagePrinter, items_of},
        report::{
            Cell, CommandOutput, StdoutState, Table, for_people, print_stderr, serde_name,
            shortened,
        },
    },
    session::Session,
};

const NOTES: &str = "\
A worker disappears from this list an hour after its last job or heartbeat, unless it holds a job
or waits for one. LAST SEEN is accurate to ten seconds.";

/// Show all recent workers, or one; prints the names.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct WorkersArgs {
    /// Show only this worker.
    #[arg(value_name = "WORKER", value_parser = WorkerId::parse)]
    worker: Option<WorkerId>,
}

impl WorkersArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        match self.worker {
            Some(worker) => {
                let response = session.client.worker(&worker).await?;
                session.end(&full_output(&response), Exit::OK)
            }
            None => list(session).await,
        }
    }
}

async fn list(session: &Session) -> Result<Exit, Failure> {
    let mut pages = PagePrinter::new(session.style, "workers");
    let mut count = 0;
    let mut after: Option<WorkerId> = None;
    loop {
        let response = session.client.workers(after.as_ref()).await?;
        let list = &response.value;
        count += list.workers.len();
        if list.next.is_none() {
            let rest = json!({"count": count, "next": null, "rev": list.rev});
            let note = (count == 0).then_some("no workers");
            pages.finish(&report(&response), &rest, note)?;
            return Ok(Exit::OK);
        }
        if pages.print(&report(&response))? == StdoutState::Gone {
            return Ok(Exit::OK);
        }
        after = response.value.next;
    }
}

fn report(response: &Answer<WorkersResponse>) -> CommandOutput {
    let workers = &response.value.workers;
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "workers")),
        plain: workers.iter().map(|worker| worker.node_id.to_string()).collect(),
        table: Table::list(
            ["WORKER", "HOLDS", "DRAINING", "LAST SEEN", "LABELS"],
            workers.iter().map(row),
        ),
    }
}

fn row(worker: &Worker) -> [Cell; 5] {
    [
        (&worker.node_id).into(),
        holds(worker).into(),
        draining(worker).into(),
        last_seen(worker).into(),
        shortened(&labels(worker), 60).into(),
    ]
}

fn full_output(response: &Answer<WorkerResponse>) -> CommandOutput {
    let worker = &response.value.worker;
    let mut pairs: Vec<(&'static str, Cell)> = vec![
        ("worker", (&worker.node_id).into()),
        ("holds", holds(worker).into()),
        ("draining", draining(worker).into()),
        ("last seen", last_seen(worker).into()),
    ];
    pairs.extend(worker.session.map(|session| {
        let state = if worker.down { " (down)" } else { "" };
        ("session", format!("{session}{state}").into())
    }));
    if worker.waiting {
        let queues: Vec<&str> = worker.queues.iter().map(QueueName::as_str).collect();
        let queues = if queues.is_empty() { "any queue".to_owned() } else { queues.join(", ") };
        pairs.push(("waits for", queues.into()));
    }
    if !worker.capacity.is_empty() {
        let has = serde_json::to_string(&worker.capacity).unwrap_or_default();
        pairs.push(("has", shortened(&has, 200).into()));
    }
    if !worker.labels.is_empty() {
        pairs.push(("labels", labels(worker).into()));
    }
    let state = if worker.draining { " draining" } else { "" };
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![format!("{} {}{state}", worker.node_id, worker.held)],
        table: Table::from_pairs(pairs),
    }
}

fn holds(worker: &Worker) -> String {
    // A worker that prefetches holds more jobs than it runs.
    let concurrency = worker.concurrency.map(|concurrency| format!(" (concurrency {concurrency})"));
    format!("{}{}", worker.held, concurrency.unwrap_or_default())
}

fn draining(worker: &Worker) -> &'static str {
    if worker.draining { "yes" } else { "no" }
}

fn last_seen(worker: &Worker) -> String {
    if worker.waiting {
        return "now, waiting".to_owned();
    }
    let stopped = if worker.stopped { "stopped " } else { "" };
    format!("{stopped}{} ago", for_people(worker.last_seen_ms_ago))
}

fn labels(worker: &Worker) -> String {
    let labels = worker.labels.iter().map(|(key, value)| format!("{key}={value}"));
    labels.collect::<Vec<_>>().join(", ")
}

/// The argument that names a worker.
#[derive(Debug, Args)]
struct WorkerArg {
    /// Name of the worker.
    #[arg(value_name = "WORKER", value_parser = WorkerId::parse)]
    worker: WorkerId,
}

const DRAIN_NOTES: &str = "\
The worker finishes the jobs that it has; `queue workers WORKER` shows how many are left.
This command doesn't affect servers: before you stop a server, run `queue can-stop NAME`.";

/// How long `drain` waits for the names of the servers.
const SERVER_NAMES_TIMEOUT: Duration = Duration::from_secs(3);

/// Stop giving a worker new jobs; it is notified at its next heartbeat.
#[derive(Debug, Args)]
#[command(after_help = DRAIN_NOTES)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    of: WorkerArg,
}

impl DrainArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let response = session.client.drain_worker(&self.of.worker).await?;
        let name = self.of.worker.as_str();
        if is_server(session, name).await {
            print_stderr(&format!(
                "warning: {name} is the name of a server, but `drain` only affects a worker with that name. Before you stop the \
                 server, run `queue can-stop {name}`.\n"
            ));
        }
        session.end(&operated(&response), Exit::OK)
    }
}

/// Whether a voter or learner has this name. `false` if that is unknown, as with a token that can't read the status.
async fn is_server(session: &Session, name: &str) -> bool {
    let Ok(Ok(status)) = timeout(SERVER_NAMES_TIMEOUT, session.client.status()).await else {
        return false;
    };
    status.value.voters.iter().chain(&status.value.learners).any(|server| server == name)
}

/// Give a drained worker new jobs again.
#[derive(Debug, Args)]
pub(crate) struct UndrainArgs {
    #[command(flatten)]
    of: WorkerArg,
}

impl UndrainArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let response = session.client.resume_worker(&self.of.worker).await?;
        session.end(&operated(&response), Exit::OK)
    }
}

/// Reports the response of a call about a worker.
fn operated(response: &Answer<WorkerOperated>) -> CommandOutput {
    let WorkerOperated { status, node_id, duplicate, rev } = &response.value;
    let done = serde_name(status);
    let mut pairs: Vec<(&'static str, Cell)> =
        vec![("worker", node_id.into()), ("status", done.as_str().into())];
    if *duplicate {
        pairs.push(("duplicate", "yes: it was already done".into()));
    }
    pairs.push(("rev", rev.0.into()));
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![done],
        table: Table::from_pairs(pairs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKER: &str = r#"{"node_id":"w1","labels":{"gpu":"a100","zone":"b"},"session":7,
        "draining":true,"held":2,"last_seen_at_ms":5,"last_seen_ms_ago":63000"#;

    #[test]
    fn a_worker_is_a_name_for_scripts_and_a_row_for_people() {
        let body = format!("{{\"workers\":[{WORKER}}}],\"count\":1,\"rev\":7}}");
        let response = Answer { value: serde_json::from_str(&body).unwrap(), body: body.into() };
        let report = report(&response);
        assert_eq!(report.plain, ["w1"]);
        let row = ["w1", "2", "yes", "1 min 3 s ago", "gpu=a100, zone=b"].map(Cell::from);
        assert_eq!(report.table.rows, [row.to_vec()]);
    }

    #[test]
    fn one_worker_is_shown_with_what_it_holds() {
        let body = format!("{WORKER},\"rev\":7}}");
        let response = Answer { value: serde_json::from_str(&body).unwrap(), body: body.into() };
        let report = full_output(&response);
        assert_eq!(report.plain, ["w1 2 draining"]);
        let rows = format!("{:?}", report.table.rows);
        assert!(rows.contains("gpu=a100, zone=b") && rows.contains("session"), "{rows}");
    }
}
