//! `queue add-voter`, `remove-voter` and `replace-voter`: they ask until the change is done, and show the progress.

use std::{
    io::{IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

use clap::Args;
use quorate_client::{Answer, Client, ClientError};
use wire::{VoterRequest, VoterResponse};

use crate::{
    cli::{
        base::{Exit, Failure},
        output::report::{Cell, CommandOutput, Table, print_stderr},
        session::Session,
    },
    config::duration,
};

/// How long the server waits for the change in each call, ms: the progress is updated that often.
const POLL_MS: u64 = 1000;

const ADD_NOTES: &str = "\
Start the node first, with an empty data directory and `--join`. Then run this command on the
machine of a voter. If a voter moved to another address, run it with the new address. You can
safely repeat the command: it continues where it stopped.";

/// Add a voter to the cluster and wait until it has caught up; prints `added`.
#[derive(Debug, Args)]
#[command(after_help = ADD_NOTES)]
pub(crate) struct AddVoterArgs {
    /// Name of the node.
    #[arg(value_name = "NODE")]
    node: String,
    /// Peer address of the node.
    #[arg(long, value_name = "HOST:PORT")]
    peer_addr: String,
    #[command(flatten)]
    wait: WaitArg,
}

impl AddVoterArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let ask = async |client: &Client, request: &_| client.add_voter(request).await;
        change(session, self.node, Some(self.peer_addr), &self.wait, ask).await
    }
}

const REMOVE_NOTES: &str = "\
If the node is the leader, another takes over first. The command fails if too few voters would
remain. Afterwards, stop the node; it votes again only if you add it with `add-voter`. A name that
isn't a voter causes only a note.";

/// Remove a voter from the cluster; prints `removed`.
#[derive(Debug, Args)]
#[command(after_help = REMOVE_NOTES)]
pub(crate) struct RemoveVoterArgs {
    /// Name of the node.
    #[arg(value_name = "NODE")]
    node: String,
    #[command(flatten)]
    wait: WaitArg,
}

impl RemoveVoterArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let ask = async |client: &Client, request: &_| client.remove_voter(request).await;
        change(session, self.node, None, &self.wait, ask).await
    }
}

const REPLACE_NOTES: &str = "\
First start a new node with the name of the lost one, an empty data directory and `--join`. Then
run this command on the machine of a running voter. If the old node still runs with its data, it
isn't replaced: the command only waits until it has caught up.";

/// Replace a voter whose data is lost with a new node of the same name; prints `replaced`.
#[derive(Debug, Args)]
#[command(after_help = REPLACE_NOTES)]
pub(crate) struct ReplaceVoterArgs {
    /// Name of the node.
    #[arg(value_name = "NODE")]
    node: String,
    /// Peer address of the new node [default: that of the old node].
    #[arg(long, value_name = "HOST:PORT")]
    peer_addr: Option<String>,
    #[command(flatten)]
    wait: WaitArg,
}

impl ReplaceVoterArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let ask = async |client: &Client, request: &_| client.replace_voter(request).await;
        change(session, self.node, self.peer_addr, &self.wait, ask).await
    }
}

/// The option `--wait`.
#[derive(Debug, Args)]
struct WaitArg {
    /// Stop waiting after this time; the change itself continues.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
    wait: Duration,
}

/// Asks for a change until it is done.
async fn change(
    session: &Session,
    node_id: String,
    peer_addr: Option<String>,
    wait: &WaitArg,
    ask: impl AsyncFn(&Client, &VoterRequest) -> Result<Answer<VoterResponse>, ClientError>,
) -> Result<Exit, Failure> {
    let until = Instant::now() + wait.wait;
    let is_shown = std::io::stderr().is_terminal();
    let mut reported = None;
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let wait_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX).min(POLL_MS);
        let request = VoterRequest {
            node_id: node_id.clone(),
            peer_addr: peer_addr.clone(),
            wait_ms: Some(wait_ms),
        };
        let response = ask(&session.client, &request).await?;
        if let Some(hint) =
            response.value.hint.as_ref().filter(|hint| reported.as_ref() != Some(*hint))
        {
            print_stderr(&format!("note: {hint}\n"));
            reported = Some(hint.clone());
        }
        if is_done(&response.value) {
            return session.end(&report(&response), Exit::OK);
        }
        let progress = progress(&response.value);
        if Instant::now() >= until {
            let message = format!(
                "{progress}. The change continues; run the same command to wait for it again"
            );
            return Err(Failure::new(Exit::UNAVAILABLE, "in_progress", message));
        }
        if is_shown {
            // The command works without this line, too.
            drop(write!(std::io::stderr(), "\r\x1b[K{progress}\r"));
        }
    }
}

fn is_done(response: &VoterResponse) -> bool {
    matches!(response.status.as_str(), "added" | "removed" | "replaced")
}

fn progress(response: &VoterResponse) -> String {
    let VoterResponse { node_id, status, match_index, target_index, .. } = response;
    match (match_index, target_index) {
        (Some(matched), Some(target)) => {
            format!("{node_id}: catching up, {matched} of {target} entries")
        }
        _ => format!("{node_id}: {}", status.replace('_', " ")),
    }
}

fn report(response: &Answer<VoterResponse>) -> CommandOutput {
    let VoterResponse { node_id, status, duplicate, .. } = &response.value;
    let mut pairs: Vec<(&'static str, Cell)> =
        vec![("voter", node_id.into()), ("status", status.into())];
    if *duplicate {
        pairs.push(("duplicate", "yes: it was already done".into()));
    }
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![status.clone()],
        table: Table::from_pairs(pairs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_a_line_for_people() {
        let underway =
            r#"{"status":"catching_up","node_id":"n4","match_index":7,"target_index":90}"#;
        let underway: VoterResponse = serde_json::from_str(underway).unwrap();
        assert!(!is_done(&underway));
        assert_eq!(progress(&underway), "n4: catching up, 7 of 90 entries");
    }
}
