//! `queue compact`: makes servers rewrite their files without the data of discarded jobs.

use std::slice;

use clap::Args;
use quorate_client::Client;
use serde_json::json;
use wire::NodeStatus;

use crate::{
    cli::{
        base::{Exit, Failure},
        output::report::{Cell, CommandOutput, Table, print_stderr},
        session::Session,
    },
    config::Format,
};

const NOTES: &str = "\
Examples:
  sudo queue compact                             the server on this machine
  queue compact --addr n1:8770,n2:8770,n3:8770   three servers, one after the other

A server compacts by itself a day after a discard. This command does it now, for each server in
--addr, and may take minutes. It must run on the server, or with a token for `admin`. It fails if
one of those servers fails, and names the cluster's other servers, which still have the data.
Backups keep their copies.";

/// Remove the data of discarded jobs from the servers' files; prints a line for each server.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct CompactArgs {}

/// The outcome at one address.
struct Compaction<'a> {
    address: &'a str,
    /// The name of the server, if it has compacted.
    outcome: Result<String, Failure>,
}

impl CompactArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let clients = if session.each.is_empty() {
            slice::from_ref(&session.client)
        } else {
            session.each.as_slice()
        };
        let mut compactions = Vec::new();
        for (address, client) in session.addresses.iter().zip(clients) {
            if session.style.format == Format::Table {
                print_stderr(&format!("compacting {}\n", session.credentials.with_scheme(address)));
            }
            let response = client.compact().await.map_err(Failure::from);
            let outcome = response.map(|response| response.value.node_id);
            compactions.push(Compaction { address, outcome });
        }

        let remaining = remaining_servers(session, &compactions).await;
        session.end(&report(&compactions, remaining.as_deref()), Exit::OK)?;
        if !session.style.is_json() {
            warn_of_remaining(remaining.as_deref());
        }
        failure_of(session, &compactions).map_or(Ok(Exit::OK), Err)
    }
}

/// The voters and learners that haven't compacted; `None` if no server tells who they are.
async fn remaining_servers(
    session: &Session,
    compactions: &[Compaction<'_>],
) -> Option<Vec<String>> {
    let ask = async |client: &Client| client.status().await;
    let knows = |status: &NodeStatus| status.leader_id.is_some();
    let status = session.query_server_with_leader(ask, knows).await.ok()?.value;

    let mut servers = [status.voters, status.learners].concat();
    for name in compactions.iter().filter_map(|compaction| compaction.outcome.as_ref().ok()) {
        servers.retain(|server| server != name);
    }
    Some(servers)
}

fn warn_of_remaining(remaining: Option<&[String]>) {
    match remaining {
        Some([]) => {}
        Some(servers) => print_stderr(&format!(
            "warning: these servers must be compacted too: {}. Run `sudo queue compact` on each, or list them in --addr\n",
            servers.join(", ")
        )),
        None => print_stderr(
            "warning: the cluster's servers couldn't be listed. Make sure that all of them are compacted\n",
        ),
    }
}

/// The first failure, with the messages of all; `None` if every server has compacted.
fn failure_of(session: &Session, compactions: &[Compaction<'_>]) -> Option<Failure> {
    let mut first = None;
    let mut lines = Vec::new();
    for Compaction { address, outcome } in compactions {
        if let Err(failure) = outcome {
            let address = session.credentials.with_scheme(address);
            lines.push(format!("{address}: {}", failure.message()));
            first = first.or(Some(failure));
        }
    }
    Some(first?.clone().map_message(|_| lines.join("\n")))
}

fn report(compactions: &[Compaction<'_>], remaining: Option<&[String]>) -> CommandOutput {
    let mut servers = Vec::new();
    let mut plain = Vec::new();
    let mut rows: Vec<[Cell; 3]> = Vec::new();
    for Compaction { address, outcome } in compactions {
        if let Ok(name) = outcome {
            servers.push(json!({"addr": address, "status": "compacted", "node_id": name}));
            plain.push(format!("{address} compacted {name}"));
            rows.push([address.into(), Cell::good("compacted".to_owned()), name.into()]);
        } else {
            servers.push(json!({"addr": address, "status": "failed"}));
            plain.push(format!("{address} failed"));
            rows.push([address.into(), Cell::bad("failed".to_owned()), "".into()]);
        }
    }

    CommandOutput {
        json: json!({"servers": servers, "remaining": remaining}).to_string().into(),
        items: None,
        plain,
        table: Table::list(["SERVER", "STATUS", "NAME"], rows),
    }
}
