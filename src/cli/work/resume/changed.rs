//! `queue changed`: names the steps that a deploy has added, removed or renamed.

use clap::Args;
use state::{CHANGED_NAMES_MAX, StepName};

use super::job::CurrentJob;
use crate::{
    cli::{
        base::{Exit, Failure},
        session::Session,
    },
    config::ProcessEnvironment,
};

const EXAMPLES: &str = "\
Examples, at the top of a script under `queue worker`:
  queue changed audit 'notify-*'

A job stops if its script skips a step that the job has begun, and then starts a new step or wait,
or ends. It continues by itself after a rollback, or once this command names the step. Name a step
only if every unfinished job may skip it, or run it late. Never name a refund or another
compensation.";

/// Name the steps that a deploy has added, removed or renamed.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ChangedArgs {
    /// Names of steps, receives or sets of children, up to 100. A final `*` matches any ending.
    #[arg(value_name = "NAME", required = true, value_parser = StepName::parse)]
    names: Vec<StepName>,
}

impl ChangedArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        let job = CurrentJob::for_workflow_call(session, environment).await?;
        let count = job.calls(|calls| {
            let changed = &mut calls.path.changed;
            changed.extend(self.names);
            changed.sort();
            changed.dedup();
            changed.len()
        })?;
        if count > CHANGED_NAMES_MAX {
            return Err(Failure::usage(format!(
                "`queue changed` takes at most {CHANGED_NAMES_MAX} names; a final `*` matches any ending"
            )));
        }
        Ok(Exit::OK)
    }
}
