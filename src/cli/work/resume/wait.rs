//! `queue wait-for` and `queue sleep`: release a job until a signal or a deadline comes.

use std::time::Duration;

use clap::Args;
use rustix::process::{getpgrp, getpid, test_kill_process};
use serde_json::value::RawValue;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep},
};

use super::job::{CurrentJob, PAUSE, STOP_TIMEOUT};
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::report::{cannot_print, print, print_stderr},
        session::Session,
    },
    config::ProcessEnvironment,
    queue::{StepName, WAIT_TIMEOUT_MS_MAX, WaitStatus},
    worker::AttemptDir,
};

/// How often to check after SIGTERM whether the script has ended.
const SCRIPT_POLL_INTERVAL: Duration = Duration::from_millis(5);

const EXAMPLES: &str = "\
Examples:
  verdict=$(queue wait-for approval --max 1d) || exit
  queue sleep embargo 1h || exit

The worker stops the script and takes other jobs. After the wait, the script starts again from the
top and skips its saved steps. Exit codes: 10 if wait-for timed out, 9 if the job was released and
no worker stopped the script within 10 s.";

/// Release the job until a signal comes, and print the signal's value.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct WaitForArgs {
    /// Name of the signal.
    #[arg(value_name = "NAME", value_parser = StepName::parse)]
    name: StepName,
    /// Wait at most this long, from the job's first call [default: no limit].
    #[arg(long, value_name = "DURATION", value_parser = wait_duration)]
    max: Option<Duration>,
}

/// Release the job for a time, without using an attempt.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SleepArgs {
    /// Name of the sleep, unique in the job. A signal of this name ends it early.
    #[arg(value_name = "NAME", value_parser = StepName::parse)]
    name: StepName,
    /// Sleep this long, from the job's first call.
    #[arg(value_name = "DURATION", value_parser = wait_duration)]
    duration: Duration,
}

fn wait_duration(text: &str) -> Result<Duration, String> {
    input::duration_within(text, 0..=WAIT_TIMEOUT_MS_MAX)
}

impl WaitForArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
        flags: &[(&str, String)],
    ) -> Result<Exit, Failure> {
        if self.max.is_none() && flags.iter().any(|(name, _)| *name == "timeout") {
            let error = "`--timeout` only limits each request; limit the wait with `--max`";
            let job = CurrentJob::of(session, environment)?;
            if job.local.dir.is_some() {
                job.abort(format!("queue wait-for: {error}"), None).await;
            }
            return Err(Failure::usage(error));
        }
        let wait = Wait { name: self.name, timeout: self.max, is_sleep: false };
        match wait.run(session, environment).await? {
            WaitEnd::Signal(value) => print(&format!("{value}\n"))
                .map(|()| Exit::OK)
                .map_err(|error| cannot_print(&error)),
            WaitEnd::Timeout => {
                let message = format!("the wait for the signal `{}` has timed out", wait.name);
                Err(Failure::new(Exit::WAIT_TIMED_OUT, "wait_timed_out", message))
            }
            WaitEnd::Stopped => Ok(Exit::RELEASED),
        }
    }
}

impl SleepArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        let wait = Wait { name: self.name, timeout: Some(self.duration), is_sleep: true };
        Ok(match wait.run(session, environment).await? {
            WaitEnd::Signal(_) | WaitEnd::Timeout => Exit::OK,
            WaitEnd::Stopped => Exit::RELEASED,
        })
    }
}

struct Wait {
    name: StepName,
    timeout: Option<Duration>,
    is_sleep: bool,
}

enum WaitEnd {
    Signal(Box<RawValue>),
    Timeout,
    /// The worker has stopped the script.
    Stopped,
}

impl WaitEnd {
    fn of(status: WaitStatus, value: Box<RawValue>) -> Option<Self> {
        match status {
            WaitStatus::Signalled => Some(Self::Signal(value)),
            WaitStatus::TimedOut => Some(Self::Timeout),
            WaitStatus::Waiting => None,
        }
    }
}

impl Wait {
    async fn run(
        &self,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<WaitEnd, Failure> {
        let job = CurrentJob::of(session, environment)?;

        let keeps_job = environment.variable(AttemptDir::KEEP_JOB_VARIABLE).is_some();
        let mut terminate = signal(SignalKind::terminate())
            .map_err(|error| Failure::new(Exit::FAILED, "signals", error.to_string()))?;
        let waiting = async {
            let ended = self.until_over(&job, keeps_job).await;
            // A script that ignores exit codes must not run past an approval after an error either.
            if let (Some(_), Err(failure)) = (&job.local.dir, &ended)
                && !failure.is("released")
            {
                let error = format!("it can't wait at `{}`: {}", self.name, failure.message());
                print_stderr(&format!("error: {error}\n"));
                job.abort(error, None).await;
            }
            ended
        };
        tokio::select! {
            ended = waiting => ended,
            _ = terminate.recv() => {
                outlast_script().await;
                Ok(WaitEnd::Stopped)
            }
        }
    }

    /// Waits in this process for as long as a release would lose work: while steps run, or something is unsaved.
    async fn until_over(&self, job: &CurrentJob<'_>, keeps_job: bool) -> Result<WaitEnd, Failure> {
        let (name, began) = (&self.name, Instant::now());
        job.local.reserve("wait", name)?.mark_used();
        let left = || self.timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
        if keeps_job && !self.is_sleep {
            print_stderr(&format!("job {} waits for the signal `{name}`\n", job.id));
        }
        let mut was_refused = false;
        loop {
            let known = job.saved(Some(name)).await?.waits.remove(name);
            let is_read = known.as_ref().is_some_and(|wait| wait.read);
            let is_new = known.is_none();
            let end = known.and_then(|wait| WaitEnd::of(wait.status, wait.value));
            if is_read && let Some(end) = end {
                return Ok(end);
            }
            let no_steps = job.local.exclude_steps().filter(|_| !keeps_job);
            let keep_lease = job.save(None).await?.is_none()
                || no_steps.is_none()
                || std::mem::take(&mut was_refused);
            if is_new || end.is_some() || !keep_lease {
                match job.wait(name, left(), self.is_sleep, keep_lease).await {
                    Ok(response) => match WaitEnd::of(response.status, response.value) {
                        Some(end) => return Ok(end),
                        None if keep_lease => {}
                        None => return Err(job.until_stopped().await),
                    },
                    Err(error) if error.is_shortage() => was_refused = !keep_lease,
                    Err(error) => return Err(error.into()),
                }
            }
            drop(no_steps);
            sleep(left().map_or(PAUSE, |left| left.clamp(PAUSE / 10, PAUSE))).await;
        }
    }
}

/// Waits until the script, which leads the process group, has ended. A shell that traps SIGTERM would otherwise continue with
/// its next line.
async fn outlast_script() {
    let (script, deadline) = (getpgrp(), Instant::now() + STOP_TIMEOUT);
    while script != getpid() && test_kill_process(script).is_ok() && Instant::now() < deadline {
        sleep(SCRIPT_POLL_INTERVAL).await;
    }
}
