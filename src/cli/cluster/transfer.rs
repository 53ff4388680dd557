//! `queue transfer`: makes another server the leader.

use clap::Args;
use quorate_client::Answer;
use wire::{TransferRequest, TransferResponse};

use crate::cli::{
    base::{Exit, Failure},
    output::report::{Cell, CommandOutput, Table},
    session::Session,
};

/// Transfer leadership to another server; prints the new leader.
#[derive(Debug, Args)]
pub(crate) struct TransferArgs {
    /// Name of the voter that becomes the leader.
    #[arg(value_name = "NODE")]
    to: String,
}

impl TransferArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let response = session.client.transfer(&TransferRequest { to: self.to }).await?;
        session.end(&report(&response), Exit::OK)
    }
}

fn report(response: &Answer<TransferResponse>) -> CommandOutput {
    let TransferResponse { leader_id, term, duplicate, .. } = &response.value;
    let mut pairs: Vec<(&'static str, Cell)> =
        vec![("leader", leader_id.into()), ("term", (*term).into())];
    if *duplicate {
        pairs.push(("duplicate", "yes: it was already the leader".into()));
    }
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![leader_id.clone()],
        table: Table::from_pairs(pairs),
    }
}
