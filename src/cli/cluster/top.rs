//! `queue top`: shows the dashboard's overview in the terminal.

mod overview;

use std::time::Duration;

use clap::Args;
use quorate_client::{Client, ClientError, ListRequest};
use state::JobState;
use tokio::{sync::watch, time::sleep};
use wire::RatesQuery;

use self::overview::{Overview, neediest_queues};
use crate::{
    cli::{
        base::{Exit, Failure, signals::Signals},
        output::{
            report::{CommandOutput, OutputStyle, StdoutState, cannot_print, print},
            screen::{self, CTRL_C, CTRL_D, Colorizer, Screen},
            times::now_ms,
        },
        session::Session,
    },
    config::Format,
};

/// How often the cluster is asked, as often as by the dashboard.
const ASK_EVERY: Duration = Duration::from_secs(2);
/// How often the screen is drawn, for its size and for the ages on it.
const DRAW_EVERY: Duration = Duration::from_millis(250);
/// The most groups of errors that are shown.
const ERRORS_MAX: u32 = 3;

const EXAMPLES: &str = "\
Examples:
  queue top                 until you press q
  queue top > now.txt       without a terminal, prints the overview once";

/// Show a live view of problems, errors, rates and queues.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct TopArgs {}

impl TopArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let (style, mut signals) = (session.style, Signals::new()?);
        let overview = tokio::select! {
            overview = fetch_overview(&session.client, None) => overview?,
            () = signals.next() => return Ok(Exit::INTERRUPTED),
        };
        if style.is_json() {
            return session.end(
                &CommandOutput { json: overview.status.body, ..CommandOutput::default() },
                Exit::OK,
            );
        }
        if style.format == Format::Table && style.is_terminal && screen::is_in_foreground() {
            return show(follow(session.client.clone(), overview), &mut signals, style).await;
        }
        let text = overview.draw(now_ms(), 100, Colorizer { is_colored: style.is_colored });
        print(&text).map_err(|error| cannot_print(&error))?;
        Ok(Exit::OK)
    }
}

/// Draws the latest overview until a key or a signal ends it, or the terminal is closed.
async fn show(
    latest: watch::Receiver<Overview>,
    signals: &mut Signals,
    style: OutputStyle,
) -> Result<Exit, Failure> {
    let failed = |error: std::io::Error| cannot_print(&error);
    let mut screen = Screen::open("Press q to quit.\n\n".to_owned()).map_err(failed)?;
    let (mut keys, paint) = (screen::keys(), Colorizer { is_colored: style.is_colored });
    loop {
        let picture = latest.borrow().draw(now_ms(), screen::size().1.into(), paint);
        if screen.draw(&picture).map_err(failed)? == StdoutState::Gone {
            return Ok(Exit::INTERRUPTED);
        }
        tokio::select! {
            () = signals.next() => return Ok(Exit::INTERRUPTED),
            key = keys.recv() => match key {
                None | Some(CTRL_C) => return Ok(Exit::INTERRUPTED),
                Some(b'q' | CTRL_D) => return Ok(Exit::OK),
                Some(_) => {}
            },
            () = sleep(DRAW_EVERY) => {}
        }
    }
}

/// Asks the cluster again and again, as long as the receiver exists. Without a response, the last overview stays and says
/// so.
fn follow(client: Client, mut overview: Overview) -> watch::Receiver<Overview> {
    let (sender, latest) = watch::channel(overview.clone());
    tokio::spawn(async move {
        while sender.send(overview.clone()).is_ok() {
            sleep(ASK_EVERY).await;
            match fetch_overview(&client, Some(&overview)).await {
                Ok(new) => overview = new,
                Err(error) => overview.failure = Some(error.to_string()),
            }
        }
    });
    latest
}

async fn fetch_overview(
    client: &Client,
    before: Option<&Overview>,
) -> Result<Overview, ClientError> {
    let status = client.status().await?;
    let queue = neediest_queues(&status.value).map(|(name, _)| name.clone()).collect();
    let rates = client.rates(&RatesQuery { steps: 49, step_ms: 5_000, queue }).await?;
    let mut overview =
        Overview { status, rates: rates.value, errors: vec![], at_ms: now_ms(), failure: None };
    let failed = overview.count(JobState::Failed);
    // To group errors, a server looks at every failed job, and it needs a leader.
    let has_leader = overview.status.value.leader_id.is_some();
    match before.filter(|before| !has_leader || before.count(JobState::Failed) == failed) {
        Some(before) => overview.errors.clone_from(&before.errors),
        None if failed == 0 || !has_leader => {}
        None => {
            let request = ListRequest { limit: ERRORS_MAX, ..ListRequest::default() };
            overview.errors = client.errors(&request).await?.value.errors;
        }
    }
    Ok(overview)
}
