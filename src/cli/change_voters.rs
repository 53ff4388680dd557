//! Shared by the commands that change voters: they ask until the change is done, and show the progress.

use std::{
    io::{IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

use clap::Args;

use super::{
    Exit, Failure,
    report::{Cell, Report, Table, complain},
    session::Session,
};
use crate::{
    client::{Answer, Client, ClientError},
    config::duration,
    wire::{VoterRequest, VoterResponse},
};

/// How long the server waits for the change in each call, ms: the progress is updated that often.
const LOOK_MS: u64 = 1000;

/// The option `--wait`.
#[derive(Debug, Args)]
pub(super) struct WaitArg {
    /// Stop waiting after this time; the change itself continues.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
    pub(super) wait: Duration,
}

/// Asks for a change until it is done.
pub(super) async fn change(
    session: &Session,
    node_id: String,
    peer_addr: Option<String>,
    wait: &WaitArg,
    ask: impl AsyncFn(&Client, &VoterRequest) -> Result<Answer<VoterResponse>, ClientError>,
) -> Result<Exit, Failure> {
    let until = Instant::now() + wait.wait;
    let is_shown = std::io::stderr().is_terminal();
    let mut told = None;
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let wait_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX).min(LOOK_MS);
        let request = VoterRequest {
            node_id: node_id.clone(),
            peer_addr: peer_addr.clone(),
            wait_ms: Some(wait_ms),
        };
        let answer = ask(&session.client, &request).await?;
        if let Some(hint) = answer.value.hint.as_ref().filter(|hint| told.as_ref() != Some(*hint)) {
            complain(&format!("note: {hint}\n"));
            told = Some(hint.clone());
        }
        if is_done(&answer.value) {
            return session.end(&report(&answer), Exit::OK);
        }
        let progress = progress(&answer.value);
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

fn is_done(answer: &VoterResponse) -> bool {
    matches!(answer.status.as_str(), "added" | "removed" | "replaced")
}

fn progress(answer: &VoterResponse) -> String {
    let VoterResponse { node_id, status, match_index, target_index, .. } = answer;
    match (match_index, target_index) {
        (Some(matched), Some(target)) => {
            format!("{node_id}: catching up, {matched} of {target} entries")
        }
        _ => format!("{node_id}: {}", status.replace('_', " ")),
    }
}

fn report(answer: &Answer<VoterResponse>) -> Report {
    let VoterResponse { node_id, status, duplicate, .. } = &answer.value;
    let mut pairs: Vec<(&'static str, Cell)> =
        vec![("voter", node_id.into()), ("status", status.into())];
    if *duplicate {
        pairs.push(("duplicate", "yes: it was already done".into()));
    }
    Report {
        json: answer.body.clone(),
        items: None,
        plain: vec![status.clone()],
        table: Table::of_pairs(pairs),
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
