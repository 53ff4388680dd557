//! `queue reload`: makes running servers read their files again.

use bytes::Bytes;
use clap::Args;
use serde_json::json;
use wire::ReloadResponse;

use crate::{
    cli::{
        base::{Exit, Failure},
        output::report::{CommandOutput, Table, print_stderr},
        session::Session,
    },
    config::Format,
};

/// Make the servers read their files again.
#[derive(Debug, Args)]
pub(crate) struct ReloadArgs {}

impl ReloadArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        if session.each.is_empty() {
            let response = session.client.reload().await?;
            warn_of_restart(session, "the server", &response.value);
            let plain = listed(&response.value.applied);
            let mut pairs = vec![("applied", plain.join(", ").into())];
            if !response.value.restart.is_empty() {
                pairs.push(("needs a restart", response.value.restart.join(", ").into()));
            }
            let table = Table::from_pairs(pairs);
            return session
                .end(&CommandOutput { json: response.body, items: None, plain, table }, Exit::OK);
        }
        let (mut done, mut failures) = (Vec::new(), Vec::new());
        for (address, client) in session.addresses.iter().zip(&session.each) {
            match client.reload().await {
                Ok(response) => {
                    warn_of_restart(
                        session,
                        &session.credentials.with_scheme(address),
                        &response.value,
                    );
                    done.push((address.as_str(), response.value));
                }
                Err(error) => failures.push((address, Failure::from(error))),
            }
        }
        let Some((_, first)) = failures.first() else {
            return session.end(&report(&done), Exit::OK);
        };
        let reloaded: Vec<&str> = done.iter().map(|(address, _)| *address).collect();
        let with_scheme = |addresses: &str| session.credentials.with_scheme(addresses);
        let lines = failures
            .iter()
            .map(|(address, failure)| format!("{}: {}", with_scheme(address), failure.message()));
        let rest = match reloaded.as_slice() {
            [] => "no server has confirmed the reload".to_owned(),
            some => format!(
                "only these servers have read their files again: {}",
                with_scheme(&some.join(", "))
            ),
        };
        let message = lines.chain([rest]).collect::<Vec<_>>().join("\n");
        Err(first.clone().map_message(|_| message).with("reloaded", reloaded))
    }
}

/// Names the settings that need a restart on stderr, if the output has only those that were applied.
fn warn_of_restart(session: &Session, server: &str, response: &ReloadResponse) {
    if session.style.format == Format::Plain && !response.restart.is_empty() {
        print_stderr(&format!(
            "note: {server} needs a restart for {}\n",
            response.restart.join(", ")
        ));
    }
}

fn listed(applied: &[String]) -> Vec<String> {
    if applied.is_empty() { vec!["nothing".to_owned()] } else { applied.to_vec() }
}

/// Reports the responses of several servers. `applied` and `restart` have the settings of any of them.
fn report(done: &[(&str, ReloadResponse)]) -> CommandOutput {
    let of_any = |list: fn(&ReloadResponse) -> &Vec<String>| {
        let mut all = Vec::new();
        for key in done.iter().flat_map(|(_, response)| list(response)) {
            if !all.contains(key) {
                all.push(key.clone());
            }
        }
        all
    };
    let (applied, restart) =
        (of_any(|response| &response.applied), of_any(|response| &response.restart));
    let servers = done.iter().map(
        |(address, response)| json!({"addr": address, "applied": response.applied, "restart": response.restart}),
    );
    let json =
        json!({"applied": applied, "restart": restart, "servers": servers.collect::<Vec<_>>()});
    let rows = done.iter().map(|(address, response)| {
        vec![
            address.into(),
            listed(&response.applied).join(", ").into(),
            response.restart.join(", ").into(),
        ]
    });
    CommandOutput {
        json: Bytes::from(json.to_string()),
        items: None,
        plain: listed(&applied),
        table: Table { header: vec!["SERVER", "APPLIED", "NEEDS A RESTART"], rows: rows.collect() },
    }
}
