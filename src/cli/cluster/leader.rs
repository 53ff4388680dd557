//! `queue leader`: shows which server is the leader.

use std::time::{SystemTime, UNIX_EPOCH};

use clap::Args;
use quorate_client::{Answer, Client};
use wire::ElectionStatus;

use crate::cli::{
    base::{Exit, Failure},
    output::report::{Cell, CommandOutput, Table, for_people},
    session::Session,
};

/// How many changes a table shows; `-o json` shows all.
const SHOWN_MAX: usize = 8;

/// Show which server is the leader, and the latest changes; exit code 5 if no server knows.
#[derive(Debug, Args)]
pub(crate) struct LeaderArgs {}

impl LeaderArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let knows = |status: &ElectionStatus| status.leader_id.is_some();
        let ask = async |client: &Client| client.election_status().await;
        let response = session.query_server_with_leader(ask, knows).await?;
        let exit = match response.value.leader_id {
            Some(_) => Exit::OK,
            None => Exit::UNAVAILABLE,
        };
        session.end(&report(&response), exit)
    }
}

fn report(response: &Answer<ElectionStatus>) -> CommandOutput {
    let status = &response.value;
    let leader = status.leader_id.clone();
    let mut pairs: Vec<(&'static str, Cell)> = vec![
        ("leader", leader.as_deref().unwrap_or("nobody").into()),
        ("term", status.term.into()),
        ("asked", format!("{} ({})", status.node_id, status.role).into()),
    ];
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let now_ms = u64::try_from(now_ms).unwrap_or(u64::MAX);
    for (index, change) in status.changes.iter().take(SHOWN_MAX).enumerate() {
        let line = format!(
            "to {} in term {}, after {} without a leader ({}), {} ago",
            change.leader_id,
            change.term,
            for_people(change.gap_ms),
            change.cause,
            for_people(now_ms.saturating_sub(change.at_ms)),
        );
        pairs.push((if index == 0 { "changes" } else { "" }, line.into()));
    }
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: leader.into_iter().collect(),
        table: Table::from_pairs(pairs),
    }
}
