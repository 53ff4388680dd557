//! `queue step`: runs a command and saves its outcome, or replays what an earlier attempt has saved.

use std::{
    ffi::OsString,
    io::{self, Write as _},
    mem,
    time::Duration,
};

use clap::Args;
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use state::{MAX_ATTEMPTS_MAX, OutcomeKind, SAVED_VALUE_BYTES_MAX, StepName};
use tokio::time::sleep;
use wire::{SavedError, SavedResponse};

use super::{
    backoff::{Backoff, unread_input},
    job::CurrentJob,
    stop::{stopped, unless_terminated},
};
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::report::{cannot_print, print_stderr},
        session::Session,
        work::child::{cannot_start, exit_of, exit_of_missing},
    },
    config::ProcessEnvironment,
    worker::{
        Marker, STDIN_VARIABLE, STDOUT_VARIABLE, file_id, find,
        script::{
            CallName, CallOutcome, Entry, LockedFile, NextCall, StdoutUse, StepCommand, StepOutput,
        },
        was_killed,
    },
};

/// The type of a command's saved error, and the start of its message.
const ERROR_TYPE: &str = "ExitCode";
const ERROR_PREFIX: &str = "exit code ";
/// How much later than a command its worker may get the signal to shut down.
const SHUTDOWN_DELAY: Duration = Duration::from_millis(250);

const EXAMPLES: &str = "\
Examples, in a script under `queue worker`:
  file=$(queue step download -- ./download) || exit
  queue step \"convert-$i\" --max-attempts 5 -- ./convert \"$file\" || exit
  queue step ship -- ./ship || queue step refund -- ./refund

A failed command is retried with the job's backoff. After its last attempt, the step saves and
returns its exit code, without stdout. Any other problem stops the script. The command runs again
if the worker dies before the save. With only one attempt, that fails the job instead.

If the script reads the step's stdout, more than 256 KiB fails the job. Otherwise stdout goes to
the job's log at once, and only its end is saved.

After a deploy that adds, removes or renames steps, see `queue changed`.";

/// Run a command and save its stdout; later attempts print that instead.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct StepArgs {
    /// Name of the step, unique in the job.
    #[arg(value_name = "NAME", value_parser = StepName::parse)]
    name: StepName,
    /// Try the command this often, 1 to 1000 [default: the job's limit, or 25 if it has none].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_ATTEMPTS_MAX)))]
    max_attempts: Option<u32>,
    /// Send the command's stdout to stderr instead of saving it.
    #[arg(long)]
    no_result: bool,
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
        let job = CurrentJob::for_workflow_call(session, environment).await?;
        let is_workers = |id| file_id(io::stdout()).is_ok_and(|own| own == id);
        let stdout = match environment.variable(STDOUT_VARIABLE) {
            _ if self.no_result => StdoutUse::Unused,
            Some(id) if is_workers(id) => StdoutUse::Log,
            _ => StdoutUse::Value,
        };
        let step = Step {
            call: (OutcomeKind::Step, self.name),
            command: StepCommand { words: &self.command, stdout },
            max_attempts: self.max_attempts,
            job,
            session,
            environment,
        };
        let run = async {
            let (exit, output) = step.call().await?;
            let _lock = (stdout == StdoutUse::Log && !output.is_empty())
                .then(|| step.job.local.lock_stdout());
            let mut stdout = io::stdout().lock();
            match stdout.write_all(&output).and_then(|()| stdout.flush()) {
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                    Err(cannot_print(&error))
                }
                _ => Ok(exit),
            }
        };
        unless_terminated(environment, run).await
    }
}

struct Step<'a> {
    call: CallName,
    command: StepCommand<'a>,
    max_attempts: Option<u32>,
    job: CurrentJob<'a>,
    session: &'a Session,
    environment: &'a ProcessEnvironment,
}

/// The exit code of a step, and what it still has to print.
type StepResult = Result<(Exit, Vec<u8>), Failure>;

impl Step<'_> {
    async fn call(&self) -> StepResult {
        let job = &self.job;
        let is_payload =
            file_id(io::stdin()).ok().as_deref() == self.environment.variable(STDIN_VARIABLE);
        let _reserved = job.begin(&self.call, !is_payload && unread_input().is_none())?;
        job.release_if_draining().await?;

        // A wait in another branch must not release the job while this one only waits for a response.
        let mut running = job.local.begin_step();
        let saved = job.saved(Some(&self.call.1)).await?;
        if saved.postpone_ms.is_some() {
            drop(running);
            job.release_if_postponed(&saved).await?;
            running = job.local.begin_step();
        }

        let (exit, mut output) = self.replay_or_run(saved, running).await?;
        let outcome =
            if exit == Exit::OK { CallOutcome::Value } else { CallOutcome::Error(exit.0) };
        job.end(&self.call, outcome)?;
        if self.command.stdout == StdoutUse::Unused {
            output.clear();
        }
        Ok((exit, output))
    }

    async fn replay_or_run(&self, saved: SavedResponse, mut running: LockedFile) -> StepResult {
        let Self { job, call: call @ (_, name), .. } = self;
        if let Some(value) = saved.steps.get(name) {
            return Ok((Exit::OK, decode(value)));
        }
        let mut last = saved.errors.and_then(|mut errors| errors.remove(name));
        if let Some(error) = last.as_ref().filter(|error| error.is_final) {
            return Ok(self.failed(error));
        }
        if saved.read_only {
            let message = format!(
                "job {} is a dead letter, so it can't save a step; move it back first",
                job.id
            );
            return Err(Failure::new(Exit::CONFLICT, "wrong_state", message));
        }

        let limit = self.max_attempts.or(saved.step_attempts).unwrap_or(1);
        let (mut needs_new_run, mut has_started) = (false, false);
        let error = loop {
            let attempt = last.as_ref().map_or(0, |error| error.attempt) + 1;
            if let Some(error) = last {
                let backoff =
                    Backoff { call, error: &error, needs_new_run, stdout: self.command.stdout };
                if attempt > limit || !backoff.wait(job, running).await? {
                    break SavedError { is_final: true, retry_in_ms: None, ..error };
                }
                running = job.local.begin_step();
                job.calls(|calls| calls.set_retry(call, None))?;
            }
            if !mem::replace(&mut has_started, true) {
                running = self.start(running).await?;
            }

            let input = unread_input();
            let output = self.execute().await?;
            if input.is_none() {
                // The input may have ended early, because the call that wrote it was killed.
                job.calls(|_| ())?;
            }
            if output.status.success() {
                return self.deliver(output).await;
            }
            needs_new_run = input.is_none() || input != unread_input();
            let mut error = self.error_of(&output, attempt)?;
            if attempt < limit {
                print_stderr(&format!("step `{name}` failed in attempt {attempt} of {limit}\n"));
                error.retry_in_ms = match job.save_error(name, &error).await {
                    Err(refusal) if refusal.is_shortage() => None,
                    delay => Some(input::milliseconds(delay?)),
                };
            }
            last = Some(error);
        };
        // The script may have been killed rather than have ended.
        job.calls(|_| ())?;
        job.save(Some(Entry::Error(name.clone(), error.clone()))).await?;
        Ok(self.failed(&error))
    }

    /// Has the servers record that the step begins.
    async fn start(&self, running: LockedFile) -> Result<LockedFile, Failure> {
        let Self { job, call: call @ (_, name), command, .. } = self;
        // Otherwise a step whose program is missing would count as interrupted.
        find(&command.words[0]).map_err(|error| {
            cannot_start(&error).map_message(|message| format!("step `{name}` {message}"))
        })?;
        job.proceed(call, NextCall::Step(name, self.max_attempts), running).await
    }

    /// Runs the command once. Fails if its status says nothing about the step.
    async fn execute(&self) -> Result<StepOutput, Failure> {
        let Self { job, call: (_, name), command, .. } = self;
        // Another branch may have released the job while this step was blocked, and so couldn't react to SIGTERM.
        if job.is_over() {
            return Err(stopped());
        }
        let output = command.run(job).await.map_err(|error| {
            let message =
                format!("step `{name}` cannot run {}: {error}", command.words[0].display());
            Failure::new(
                exit_of_missing(error.kind() == io::ErrorKind::NotFound),
                "command",
                message,
            )
        })?;
        if was_killed(output.status) {
            sleep(SHUTDOWN_DELAY).await;
            if job.local.is_shutting_down() {
                return Err(Failure::new(
                    Exit::INTERRUPTED,
                    "interrupted",
                    format!("step `{name}` was killed"),
                ));
            }
        }
        if job.local.has(Marker::Ended) {
            return Err(stopped());
        }
        Ok(output)
    }

    /// Saves the output of a command that has succeeded.
    async fn deliver(&self, StepOutput { value, .. }: StepOutput) -> StepResult {
        let Self { job, call: (_, name), command, .. } = self;
        let json =
            if command.stdout == StdoutUse::Unused { Box::default() } else { encode(&value) };
        job.save(Some(Entry::Step(name.clone(), json))).await?;
        Ok((Exit::OK, if command.stdout == StdoutUse::Log { Vec::new() } else { value }))
    }

    /// The error of a failed attempt. Its stdout goes to the log, because a replay couldn't give it to the script.
    fn error_of(&self, output: &StepOutput, attempt: u32) -> Result<SavedError, Failure> {
        if self.command.stdout == StdoutUse::Value && !output.value.is_empty() {
            print_stderr(&format!("{}\n", String::from_utf8_lossy(&output.value).trim_end()));
        }
        self.job.calls(|calls| calls.has_false_result |= output.has_result)?;
        let stderr = output.stderr(&self.session.secrets(self.environment));
        let separator = if stderr.is_empty() { "" } else { ": " };
        let message = format!("{ERROR_PREFIX}{}{separator}{stderr}", exit_of(output.status).0);
        Ok(SavedError {
            kind: ERROR_TYPE.to_owned(),
            message,
            attempt,
            is_final: false,
            retry_in_ms: None,
        })
    }

    /// Reports a final error, in the same way in each run.
    fn failed(&self, SavedError { kind, message, .. }: &SavedError) -> (Exit, Vec<u8>) {
        print_stderr(&format!("step `{}` failed: {message}\n", self.call.1));
        let rest = message.strip_prefix(ERROR_PREFIX).filter(|_| kind == ERROR_TYPE);
        let code = rest.and_then(|rest| rest.split(':').next()?.parse().ok());
        (code.filter(|code| *code != 0).map_or(Exit::FAILED, Exit), Vec::new())
    }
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
