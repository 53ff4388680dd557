//! `queue checkpoint`: saves a job's checkpoint, or prints the last one.

use clap::Args;

use super::job::{CurrentJob, mixed_with_checkpoint};
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::report::{cannot_print, print, print_stderr},
        session::Session,
    },
    config::{
        ProcessEnvironment,
        secrets::{self, SecretMasking},
    },
    worker::{Marker, script::Entry},
};

/// The most bytes read for `--set`. It exceeds a checkpoint's limit, because a larger value must fail the job.
const INPUT_BYTES_MAX: usize = 64 << 20;

const EXAMPLES: &str = "\
Examples:
  epoch=$(queue checkpoint) || exit
  queue checkpoint --set $((${epoch:-0} + 1)) || exit

If the job has no checkpoint, it prints nothing, or null with -o json. A script with steps or waits
can't use --set. It saves its state with `queue continue-as-new`, and this command prints that.";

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
        let job = CurrentJob::new(session, environment)?;
        if let Some(given) = self.set {
            return set(&job, &given, environment, session.style.is_json()).await;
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

async fn set(
    job: &CurrentJob<'_>,
    given: &str,
    environment: &ProcessEnvironment,
    is_json: bool,
) -> Result<Exit, Failure> {
    // A step checks the marker while it holds the calls, so one of two parallel processes sees the other.
    job.local.set(Marker::Checkpointed, true);
    if job.local.calls(|calls| !calls.path.called.is_empty()).unwrap_or(false) {
        return Err(job.misused(mixed_with_checkpoint()).await);
    }

    let save = async {
        job.save(Some(Entry::Checkpoint(input::json("--set", given, INPUT_BYTES_MAX)?))).await?;
        job.release_if_draining().await
    };
    match save.await {
        Ok(()) => Ok(Exit::OK),
        Err(failure) if failure.is("released") || failure.is("payload_too_large") => Err(failure),
        // A failure would stop the script, which may safely go on without this checkpoint.
        Err(failure) => {
            let text = failure.render(is_json);
            print_stderr(&secrets::masked(&text, environment, SecretMasking::Masked));
            Ok(failure.exit)
        }
    }
}
