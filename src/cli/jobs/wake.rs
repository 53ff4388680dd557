//! `queue wake`: ends a job's sleep early.

use std::time::Duration;

use clap::Args;
use state::{JobId, StepName, WaitStatus};
use wire::WakeRequest;

use crate::cli::{
    base::{Exit, Failure},
    output::report::{CommandOutput, Table},
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue wake order-17
  queue wake order-17 embargo

Prints `woken`, or `duplicate` if an earlier call has ended that sleep. Exit code 4 if the job has
no such sleep, or if it is over. In a script, pass NAME: a repeated command could otherwise end the
next sleep.";

/// End a job's sleep early.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct WakeArgs {
    /// Id of the job.
    #[arg(value_name = "ID", value_parser = JobId::parse)]
    work_id: JobId,
    /// Name of the sleep [default: the current sleep, which requires the scope `read`].
    #[arg(value_name = "NAME", value_parser = StepName::parse)]
    name: Option<StepName>,
}

impl WakeArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let Self { work_id, name } = self;
        let name = match name {
            Some(name) => name,
            None => current_sleep(session, &work_id).await?,
        };
        let response = session.client.wake(&WakeRequest { work_id, name }).await?;

        let status = if response.value.duplicate { "duplicate" } else { "woken" };
        let table = Table::from_pairs([
            ("work_id", response.value.work_id.into()),
            ("status", status.into()),
        ]);
        let plain = vec![status.to_owned()];
        session.end(&CommandOutput { json: response.body, items: None, plain, table }, Exit::OK)
    }
}

async fn current_sleep(session: &Session, work_id: &JobId) -> Result<StepName, Failure> {
    let saved = session.client.get(work_id, Duration::ZERO).await?.value.saved;
    let sleep = saved.and_then(|saved| {
        // A job that keeps its worker while it sleeps isn't suspended at any wait.
        let is_current =
            |name: &StepName| saved.waiting_for.as_ref().is_none_or(|step_name| step_name == name);
        let mut sleeps = saved.waits.iter().filter(|wait| wait.sleep && is_current(&wait.name));
        sleeps.rfind(|wait| wait.status == WaitStatus::Waiting).map(|wait| wait.name.clone())
    });
    sleep.ok_or_else(|| {
        let message =
            format!("job {work_id} isn't sleeping; `queue why {work_id}` explains its state");
        Failure::new(Exit::CONFLICT, "wrong_state", message)
    })
}

/// Fail, and name the commands that replace this one.
#[derive(Debug, Args)]
pub(crate) struct SignalArgs {
    /// The arguments of the removed command.
    #[arg(hide = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

impl SignalArgs {
    pub(crate) fn failure(&self) -> Failure {
        let word = |index: usize, default| {
            let mut leading = self.words.iter().take_while(|word| !word.starts_with('-'));
            leading.nth(index).map_or(default, String::as_str)
        };
        let (id, name) = (word(0, "ID"), word(1, "NAME"));
        Failure::usage(format!(
            "`queue signal` was removed; send a message with `queue send {id} {name}` and the same `--value`, or \
             end a sleep with `queue wake {id} {name}`"
        ))
    }
}
