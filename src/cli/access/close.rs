//! `queue close` and `queue open`: decide whether the cluster accepts calls without encryption and access tokens.

use clap::Args;
use quorate_client::Answer;
use wire::AccessResponse;

use crate::cli::{
    base::{Exit, Failure},
    output::report::{Cell, CommandOutput, Table},
    session::Session,
};

const CLOSE_NOTES: &str = "\
Every server needs the cluster key first (`cluster_key_file`), and every client a token from
`queue token create`. This command names the servers and clients that lack them, and then changes
nothing. It also refuses if a server has been up for less than 24 hours, because a restart clears
the server's list of clients. `queue open` opens the cluster again.";

/// Close the cluster: every call then requires encryption and an access token.
#[derive(Debug, Args)]
#[command(after_help = CLOSE_NOTES)]
pub(crate) struct CloseArgs {
    /// Close the cluster even if that locks out servers or clients.
    #[arg(long)]
    force: bool,
}

/// Open a closed cluster again to calls without an access token.
#[derive(Debug, Args)]
pub(crate) struct OpenArgs {}

impl CloseArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let closed = session.client.close_cluster(self.force).await;
        let closed = closed.map_err(|error| {
            Failure::from(error).map_message(|text| text.replace("use `force`", "add --force"))
        })?;
        session.end(&report(&closed), Exit::OK)
    }
}

impl OpenArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        session.end(&report(&session.client.open_cluster().await?), Exit::OK)
    }
}

fn report(response: &Answer<AccessResponse>) -> CommandOutput {
    let done = if response.value.is_closed { "closed" } else { "open" };
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![done.to_owned()],
        table: Table::from_pairs([("cluster", Cell::from(done))]),
    }
}
