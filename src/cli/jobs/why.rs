//! `queue why`: explains why a job isn't running.

use clap::Args;
use quorate_client::Answer;
use state::{JobId, QueueName};
use wire::{Reason, WhyResponse};

use crate::cli::{
    base::{Exit, Failure},
    output::report::{Cell, CommandOutput, Table, serde_name, state_name},
    session::Session,
};

/// Explain why a job, or the next job of a queue, isn't running.
#[derive(Debug, Args)]
pub(crate) struct WhyArgs {
    /// Id of the job.
    #[arg(value_name = "ID", value_parser = JobId::parse, required_unless_present = "queue")]
    work_id: Option<JobId>,
    /// Explain the next job of this queue.
    #[arg(long, value_name = "QUEUE", value_parser = QueueName::parse, conflicts_with = "work_id")]
    queue: Option<QueueName>,
}

impl WhyArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let response = match (&self.work_id, &self.queue) {
            (Some(work_id), _) => session.client.why(work_id).await?,
            (None, Some(queue)) => session.client.why_queue(queue).await?,
            (None, None) => unreachable!("one of them is required"),
        };
        session.end(&report(&response), Exit::OK)
    }
}

fn report(response: &Answer<WhyResponse>) -> CommandOutput {
    let why = &response.value;
    let mut pairs: Vec<(&'static str, Cell)> = Vec::new();
    pairs.extend(why.work_id.as_ref().map(|work_id| ("work_id", work_id.into())));
    pairs.extend(why.state.map(|state| ("state", Cell::state(state))));
    pairs.extend(why.reasons.iter().map(|reason| ("why", reason.text.as_str().into())));
    let name = why.work_id.as_ref().map_or("-", JobId::as_str);
    let state = why.state.map_or_else(|| "-".into(), state_name);
    let line = |reason: &Reason| {
        let code = reason.subcode.clone().unwrap_or_else(|| serde_name(&reason.code));
        format!("{name} {state} {code} {}", reason.text)
    };
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: why.reasons.iter().map(line).collect(),
        table: Table::from_pairs(pairs),
    }
}
