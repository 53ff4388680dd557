//! `queue count`: counts jobs.

use clap::{Args, ValueEnum};
use quorate_client::Answer;
use state::QueueName;
use wire::CountResponse;

use super::list::suggest_archive;
use crate::cli::{
    base::{Exit, Failure},
    input::{
        filter::FilterArgs,
        states::{self, StateOrAny},
    },
    output::report::{Cell, CommandOutput, Table, state_name},
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue count mail --state pending
  queue count --tag customer=7 --by state
  queue count --share shop-7 --archived
  queue count --error 'connection refused' --ended-since 1h";

/// Count jobs.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CountArgs {
    /// Select jobs in this queue [default: all queues].
    #[arg(value_name = "QUEUE", value_parser = QueueName::parse, conflicts_with = "queue")]
    of_queue: Option<QueueName>,
    /// Select jobs in this state; comma-separated or repeated.
    #[arg(long = "state", value_name = "STATE", value_parser = states::or_any(|_| true), value_delimiter = ',')]
    states: Vec<StateOrAny>,
    /// Also search the server's archive, which has the finished jobs whose retention is over.
    #[arg(long)]
    archived: bool,
    /// Count the jobs of each state separately; prints `state count`.
    #[arg(long, value_name = "WHAT")]
    by: Option<GroupBy>,
    #[command(flatten)]
    which: FilterArgs,
}

/// The property by which jobs are counted separately.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum GroupBy {
    State,
}

impl CountArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let states = states::named(&self.states).unwrap_or_default();
        let mut request = self.which.request(self.of_queue, states);
        request.past.archived = self.archived.then_some(true);

        let response = match self.by {
            None => session.client.count(&request).await?,
            Some(GroupBy::State) => session.client.count_by_state(&request).await?,
        };
        if response.value.count == 0 {
            suggest_archive(session, &request);
        }
        session.end(&report(response), Exit::OK)
    }
}

fn report(Answer { value, body: json }: Answer<CountResponse>) -> CommandOutput {
    let total = Table::from_pairs([("jobs", value.count.into())]);
    let Some(states) = value.states else {
        return CommandOutput {
            json,
            items: None,
            plain: vec![value.count.to_string()],
            table: total,
        };
    };
    let plain = states.iter().map(|(state, count)| format!("{} {count}", state_name(*state)));
    let rows = states.iter().map(|(state, count)| vec![Cell::state(*state), (*count).into()]);
    let table = Table { header: vec![], rows: rows.chain(total.rows).collect() };
    CommandOutput { json, items: None, plain: plain.collect(), table }
}
