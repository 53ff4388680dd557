//! `queue checkpoint`: saves a job's checkpoint, or prints the last one.

use clap::Args;

use super::job::CurrentJob;
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::report::{cannot_print, print},
        session::Session,
    },
    config::ProcessEnvironment,
    worker::{Marker, script::Entry},
};

/// The most bytes read for `--set`. It exceeds a checkpoint's limit, because a larger value must fail the job.
const INPUT_BYTES_MAX: usize = 64 << 20;

const EXAMPLES: &str = "\
Examples:
  epoch=$(queue checkpoint) || exit
  queue checkpoint --set $((${epoch:-0} + 1)) || exit

If the job has no checkpoint, it prints nothing, or null with -o json. In a workflow, it prints the
state from `queue continue-as-new`, which replaces --set.";

/// Print the job's last checkpoint, or save a new one.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CheckpointArgs {
    /// Save this checkpoint, up to 256 KiB: JSON, `@file`, or `-` for stdin.
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    set: Option<String>,
}

impl CheckpointArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        let job = CurrentJob::of(session, environment)?;
        if let Some(given) = self.set {
            if job.is_workflow {
                return Err(Failure::usage(
                    "a workflow can't save a checkpoint; use `queue continue-as-new --state JSON`",
                ));
            }
            job.save(Some(Entry::Checkpoint(input::json("--set", &given, INPUT_BYTES_MAX)?)))
                .await?;
            // In a loop of step, checkpoint and sleep, a release here would skip the sleep.
            if !job.local.has(Marker::AfterStep) {
                job.release_if_draining().await?;
            }
            job.local.set(Marker::AfterStep, false);
            return Ok(Exit::OK);
        }
        let unsaved = job.local.unsaved().await.1.into_iter().find_map(|entry| match entry {
            Entry::Checkpoint(value) => Some(value),
            _ => None,
        });
        // A wait in another branch must not release the job before this branch reaches its next step.
        let running = job.local.begin_step();
        let saved = job.saved(None).await?;
        drop(running);
        if unsaved.is_some() || saved.number > 0 || session.style.is_json() {
            print(&format!("{}\n", unsaved.unwrap_or(saved.checkpoint)))
                .map_err(|error| cannot_print(&error))?;
        }
        Ok(Exit::OK)
    }
}
