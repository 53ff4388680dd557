//! `queue heartbeat`: extends the lease of a claimed job.

use std::time::Duration;

use clap::Args;
use quorate_client::Answer;
use wire::{HeartbeatItem, HeartbeatRequest, HeartbeatResponse, HeartbeatStatus, RESULT_BYTES_MAX};

use super::settle;
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::report::{CommandOutput, Table, for_people, serde_name},
        session::Session,
    },
    config,
};

const EXAMPLES: &str = "\
Examples:
  job=$(queue claim mail)
  queue heartbeat \"$job\" --lease 5m --progress '{\"percent\": 50}'";

/// Extend the lease of a claimed job; exit code 4 if the lease was lost or the job was cancelled.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct HeartbeatArgs {
    #[command(flatten)]
    holding: settle::ClaimedJobArgs,
    /// Extend the lease to this long from now [default: as long as the claim did].
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    lease: Option<Duration>,
    /// Report progress to show in `queue get`: JSON, `@file`, or `-` for stdin.
    #[arg(long, value_name = "JSON")]
    progress: Option<String>,
}

impl HeartbeatArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let job = self.holding.job()?;
        let read = |given: String| input::json("--progress", &given, RESULT_BYTES_MAX);
        let progress = self.progress.map(read).transpose()?;
        let item = HeartbeatItem {
            work_id: job.work_id,
            token: job.token,
            lease_ms: self.lease.map(input::milliseconds),
            progress: progress.map(|json| settle::secrets(session).masked_json(&json)),
        };
        let beats = HeartbeatRequest { node_id: None, items: vec![item], wait_ms: None };
        let response = session.client.heartbeat(&beats).await?;
        session.end(&report(&response), exit(&response.value))
    }
}

fn exit(response: &HeartbeatResponse) -> Exit {
    let is_held = response.items.iter().all(|item| item.status == HeartbeatStatus::Extended);
    if is_held { Exit::OK } else { Exit::CONFLICT }
}

fn report(response: &Answer<HeartbeatResponse>) -> CommandOutput {
    let items = &response.value.items;
    let row = |item: &wire::HeartbeatResult| {
        let left = item.lease_expires_in_ms.map_or_else(String::new, for_people);
        vec![item.work_id.as_str().into(), serde_name(&item.status).into(), left.into()]
    };
    CommandOutput {
        json: response.body.clone(),
        items: Some(items.iter().filter_map(|item| serde_json::to_string(item).ok()).collect()),
        plain: items.iter().map(|item| serde_name(&item.status)).collect(),
        table: Table {
            header: vec!["WORK ID", "STATUS", "LEASE LEFT"],
            rows: items.iter().map(row).collect(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_lease_is_a_conflict() {
        let body = r#"{"items":[{"work_id":"a","token":3,"status":"lost"}],"drain":false,"rev":1}"#;
        let value: HeartbeatResponse = serde_json::from_str(body).unwrap();
        assert_eq!(exit(&value), Exit::CONFLICT);
        let report = report(&Answer { value, body: body.into() });
        assert_eq!(report.plain, ["lost"]);
        assert_eq!(report.items.unwrap(), [r#"{"work_id":"a","token":3,"status":"lost"}"#]);
    }
}
