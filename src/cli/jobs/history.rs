//! `queue history`: shows finished jobs.

use clap::Args;
use quorate_client::Answer;
use state::JobState;
use wire::{HistoryResponse, Job};

use crate::{
    cli::{
        base::{Exit, Failure},
        input::states,
        output::{
            job_table,
            pages::items_of,
            report::{CommandOutput, Table, print_stderr, state_name},
        },
        session::Session,
    },
    config::Format,
};

/// Show finished jobs, the latest first.
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// Select jobs that ended in this state; comma-separated or repeated.
    #[arg(long = "status", visible_alias = "state", value_name = "STATUS",
          value_parser = states::terminal(), value_delimiter = ',')]
    states: Vec<JobState>,
    /// Show at most this many jobs, 1 to 1000.
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
}

impl HistoryArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let response = session.client.history(&self.states, self.limit).await?;
        if let Some(reason) = &response.value.archive_unavailable
            && session.style.format != Format::Json
        {
            print_stderr(&format!("note: archived jobs are missing from this list: {reason}\n"));
        }
        session.end(&report(&response), Exit::OK)
    }
}

fn report(response: &Answer<HistoryResponse>) -> CommandOutput {
    let jobs = &response.value.history;
    let plain = |job: &Job| format!("{} {}", job.work_id, state_name(job.state));
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "history")),
        plain: jobs.iter().map(plain).collect(),
        table: table(jobs),
    }
}

fn table(jobs: &[Job]) -> Table {
    if jobs.is_empty() {
        return Table::from_pairs([("history", "no finished jobs".into())]);
    }
    job_table::build(jobs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_jobs_are_shown_with_how_they_ended_and_where_they_are() {
        let body = r#"{"history":[
            {"work_id":"b","state":"completed","queue":"q","work_type":"t","attempt":1,"result":{"n":1},"added_at_ms":1000,"ended_at_ms":2500},
            {"work_id":"a","state":"failed","queue":"q","work_type":"t","attempt":3,"error":"boom","archived":true}],"count":2,"rev":9}"#;
        let response = Answer { value: serde_json::from_str(body).unwrap(), body: body.into() };
        let report = report(&response);
        assert_eq!(report.plain, ["b completed", "a failed"]);
        let items = report.items.unwrap();
        assert!(items[0].starts_with(r#"{"work_id":"b","state":"completed","#), "{items:?}");
        let rows = format!("{:?}", report.table.rows);
        for claim in ["{\\\"n\\\":1}", "boom", "archive"] {
            assert!(rows.contains(claim), "{claim} in {rows}");
        }
    }
}
