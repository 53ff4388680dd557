//! `queue claim`: claims jobs for a worker.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use state::{QueueName, WorkType, WorkerId};
use wire::{ClaimRequest, Resource, Work};

use super::names::claim_name;
use crate::{
    cli::{
        base::{Exit, Failure},
        input::{self, needs},
        output::report::{
            Cell, CommandOutput, Table, attempt_of, for_people, shortened, state_name,
        },
        session::Session,
    },
    config::{self, ProcessEnvironment},
};

const EXAMPLES: &str = "\
Examples:
  queue complete $(queue claim mail)
  while job=$(queue claim mail --wait 20s); do ./send && queue complete \"$job\"; done
  queue claim mail -o json    with the payload

Prints ID TOKEN for each job, which `queue complete`, `fail`, `heartbeat` and `release` take. Exits
with 8 if there is no job. A job stays claimed after this command exits, until its lease expires.";

/// Claim jobs for a worker; prints `id token`, or exits with 8 if there are none.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ClaimArgs {
    /// Claim from these queues, in strict order [default: all queues, highest
    /// priority first].
    #[arg(value_name = "QUEUE", value_parser = QueueName::parse)]
    queues: Vec<QueueName>,
    /// The queues as a flag, as in other commands.
    #[arg(long = "queue", value_name = "QUEUE", value_parser = QueueName::parse, hide = true,
          conflicts_with = "queues")]
    named_queues: Vec<QueueName>,
    /// Name of the worker that will hold the jobs [default: the host name, followed by -cli].
    #[arg(long, value_name = "NAME", value_parser = WorkerId::parse)]
    worker: Option<WorkerId>,
    /// Claim only jobs of this type; may be repeated.
    #[arg(long = "type", value_name = "TYPE", value_parser = WorkType::parse)]
    work_types: Vec<WorkType>,
    /// Wait up to this long for a job.
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    wait: Option<Duration>,
    /// Lease the jobs for this long [default: each job's own lease].
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    lease: Option<Duration>,
    /// Declare the worker's total resources, such as `cores=8,gpu=a100`. `cores` and `memory_mb` are measured if you
    /// give no value.
    #[arg(long, value_name = "NAME=VALUE,…", value_delimiter = ',', value_parser = needs::has)]
    capacity: Vec<(String, Resource)>,
    /// Set the rank, from 0 to 100; when several claims wait, the highest rank gets a job first [default: 0].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=100))]
    rank: Option<u8>,
    /// Claim up to this many jobs at once, 1 to 1000.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    max: Option<u32>,
}

impl ClaimArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        let worker = self.worker.unwrap_or_else(|| claim_name(environment.host_name.as_deref()));
        let claim = ClaimRequest {
            queues: [self.queues, self.named_queues].concat(),
            work_types: self.work_types,
            lease_ms: self.lease.map(input::milliseconds),
            wait_ms: self.wait.map(input::milliseconds),
            capacity: needs::capacity(self.capacity),
            rank: self.rank,
            max: self.max,
            ..ClaimRequest::new(worker)
        };
        let (items, body) = if self.max.is_some() {
            let response = session.client.claim_batch(claim).await?;
            (response.value.items, response.body)
        } else {
            let response = session.client.claim(claim).await?;
            (response.value.work.into_iter().collect(), response.body)
        };
        let exit = if items.is_empty() { Exit::NOTHING_TO_CLAIM } else { Exit::OK };
        session.end(&report(&items, body), exit)
    }
}

fn report(items: &[Work], json: Bytes) -> CommandOutput {
    let plain = |item: &Work| match item {
        Work::Granted(work) => format!("{} {}", work.work_id, work.token.0),
        Work::Lost(work) => format!("{} {} lost", work.work_id, work.token.0),
    };
    CommandOutput {
        json,
        items: Some(items.iter().filter_map(|item| serde_json::to_string(item).ok()).collect()),
        plain: items.iter().map(plain).collect(),
        table: table(items),
    }
}

fn table(items: &[Work]) -> Table {
    if items.is_empty() {
        return Table { header: vec![], rows: vec![vec!["no work available".into()]] };
    }
    let row = |item: &Work| match item {
        Work::Granted(work) => vec![
            (&work.work_id).into(),
            work.token.0.into(),
            (&work.queue).into(),
            (&work.work_type).into(),
            attempt_of(work.attempt, work.max_attempts).into(),
            for_people(work.lease_expires_in_ms).into(),
            shortened(work.payload.get(), 60).into(),
        ],
        Work::Lost(work) => {
            let mut row: Vec<Cell> = vec![(&work.work_id).into(), work.token.0.into()];
            row.extend(["", "", "", "lost"].map(Cell::from));
            row.push(state_name(work.state).into());
            row
        }
    };
    Table {
        header: vec!["WORK ID", "TOKEN", "QUEUE", "TYPE", "ATTEMPT", "LEASE LEFT", "PAYLOAD"],
        rows: items.iter().map(row).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: &str = r#"{"work_id":"a","queue":"q","work_type":"t","payload":{"n":1},"priority":50,
        "attempt":1,"max_attempts":3,"token":12,"lease_ms":30000,"lease_expires_in_ms":29998,
        "added_at_ms":5,"tags":{}}"#;

    #[test]
    fn plain_is_id_and_token_for_scripts() {
        let items = [serde_json::from_str(WORK).unwrap()];
        let report = report(&items, Bytes::new());
        assert_eq!(report.plain, ["a 12"]);
        assert_eq!(report.items.unwrap().len(), 1);
        assert_eq!(report.table.rows[0].len(), report.table.header.len());
    }

    #[test]
    fn nothing_to_claim_is_said_to_people_and_is_nothing_to_scripts() {
        let report = report(&[], Bytes::from_static(b"{}"));
        assert!(report.plain.is_empty());
        assert_eq!(report.table.rows, [["no work available".into()]]);
    }

    #[test]
    fn a_lost_job_of_a_repeated_claim_is_marked() {
        let lost = r#"{"work_id":"a","token":12,"lost":true,"state":"pending"}"#;
        let report = report(&[serde_json::from_str(lost).unwrap()], Bytes::new());
        assert_eq!(report.plain, ["a 12 lost"]);
        assert_eq!(report.table.rows[0].len(), report.table.header.len());
    }
}
