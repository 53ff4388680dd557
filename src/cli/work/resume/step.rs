//! `queue step`: runs a command and saves its stdout, or prints what an earlier attempt has saved.

use std::{
    ffi::OsString,
    io::{self, Write as _},
    process::{ExitStatus, Stdio},
};

use clap::Args;
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tokio::{io::AsyncReadExt as _, process::Command};

use super::{job::CurrentJob, local::Entry};
use crate::{
    cli::{
        base::{Exit, Failure},
        output::report::cannot_print,
        session::Session,
        work::child::{exit_of, exit_of_missing},
    },
    config::ProcessEnvironment,
    queue::{SAVED_VALUE_BYTES_MAX, StepName},
    worker::AttemptDir,
};

const EXAMPLES: &str = "\
Examples:
  file=$(queue step download -- ./download) || exit
  queue step \"convert-$i\" -- ./convert \"$file\" || exit

The command's stdout is printed after it is saved; more than 256 KiB fails the job. If the command
fails, nothing is saved, and its exit code is passed on. The command runs again if the worker dies
before the save.";

/// Run a command and save its stdout; later attempts print that instead.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct StepArgs {
    /// Name of the step, unique in the job.
    #[arg(value_name = "NAME", value_parser = StepName::parse)]
    name: StepName,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

impl StepArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        let job = CurrentJob::of(session, environment)?;
        let (exit, output) = self.replay_or_run(&job).await?;
        let mut stdout = io::stdout().lock();
        match stdout.write_all(&output).and_then(|()| stdout.flush()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(cannot_print(&error)),
            _ => Ok(exit),
        }
    }

    async fn replay_or_run(self, job: &CurrentJob<'_>) -> Result<(Exit, Vec<u8>), Failure> {
        let name = job.local.reserve("step", &self.name)?;
        if job.local.depth == 0 {
            job.release_if_draining().await?;
        }
        let _running = job.local.begin_step();
        let saved = job.saved(Some(&self.name)).await?;
        if let Some(value) = saved.steps.get(&self.name) {
            name.mark_used();
            return Ok((Exit::OK, decode(value)));
        }
        if saved.read_only {
            let message = format!(
                "job {} is a dead letter, so it can't save a step; move it back first",
                job.id
            );
            return Err(Failure::new(Exit::CONFLICT, "wrong_state", message));
        }
        let (status, output) =
            capture(&self.command, job.local.depth + 1).await.map_err(|error| {
                let message = format!(
                    "step `{}` cannot run {}: {error}",
                    self.name,
                    self.command[0].display()
                );
                Failure::new(
                    exit_of_missing(error.kind() == io::ErrorKind::NotFound),
                    "command",
                    message,
                )
            })?;
        if !status.success() {
            return Ok((exit_of(status), output));
        }
        let stored = job.save(Some(Entry::Step(self.name, encode(&output)))).await?;
        name.mark_used();
        Ok((Exit::OK, stored.map_or(output, |value| decode(&value))))
    }
}

/// Runs a command in the script's process group, so that the worker stops both. Keeps one more byte of its stdout than can be saved.
async fn capture(words: &[OsString], depth: usize) -> io::Result<(ExitStatus, Vec<u8>)> {
    let mut command = Command::new(&words[0]);
    command
        .args(&words[1..])
        .env(AttemptDir::IN_STEP_VARIABLE, depth.to_string())
        .stdout(Stdio::piped());
    let (mut child, mut output) = (command.spawn()?, Vec::new());
    if let Some(mut stdout) = child.stdout.take() {
        (&mut stdout).take(SAVED_VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut output).await?;
        tokio::io::copy(&mut stdout, &mut tokio::io::sink()).await?;
    }
    Ok((child.wait().await?, output))
}

/// The saved form of output that isn't a JSON string.
#[derive(Serialize, Deserialize)]
struct Binary {
    base64: String,
}

fn encode(output: &[u8]) -> Box<RawValue> {
    let text = str::from_utf8(output).ok().and_then(|text| to_raw_value(text).ok());
    // A control character takes six bytes in a string.
    text.filter(|text| text.get().len() <= SAVED_VALUE_BYTES_MAX).unwrap_or_else(|| {
        to_raw_value(&Binary { base64: BASE64.encode(output) })
            .expect("it is a map with a text key")
    })
}

/// Any other value, which another client has saved, becomes a line of JSON.
fn decode(value: &RawValue) -> Vec<u8> {
    let json = value.get();
    let binary =
        || BASE64.decode(serde_json::from_str::<Binary>(json).ok()?.base64.as_bytes()).ok();
    let text = serde_json::from_str(json).ok().map(String::into_bytes);
    text.or_else(binary).unwrap_or_else(|| format!("{json}\n").into_bytes())
}
