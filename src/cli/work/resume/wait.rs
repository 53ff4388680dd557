//! `queue wait-for`, `queue receive` and `queue sleep`: release a job until a signal, a message or a deadline comes.

use std::time::Duration;

use clap::Args;
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};

use super::{
    job::CurrentJob,
    stop::{stopped, unless_terminated},
};
use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::report::{cannot_print, print, print_stderr},
        session::Session,
    },
    config::ProcessEnvironment,
    queue::{OutcomeKind, StepName, WAIT_TIMEOUT_MS_MAX, WaitStatus},
    wire::{TOPICS_MAX, WaitRequest},
    worker::{
        AttemptDir, Marker,
        script::{CallOutcome, Entry, PAUSE},
    },
};

const RECEIVE_EXAMPLES: &str = "\
Examples, in a script under `queue worker --workflow`:
  message=$(queue receive first --topic approve --topic reject --max 1d) || {
    queue step remind -- ./remind
    message=$(queue receive second --topic approve --topic reject)
  }

Prints the oldest message of these topics from `queue send`, as {\"topic\": …, \"value\": …}.
Exit code 10 if the wait timed out; a later receive can still get the message.";

const EXAMPLES: &str = "\
Examples, in a script under `queue worker --workflow`:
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

/// Release a workflow until a message comes, and print the message.
#[derive(Debug, Args)]
#[command(after_help = RECEIVE_EXAMPLES)]
pub(crate) struct ReceiveArgs {
    /// Name of this wait, unique in the job.
    #[arg(value_name = "NAME", value_parser = StepName::parse)]
    name: StepName,
    /// Take a message of this topic; may be repeated, up to 16 times.
    #[arg(long = "topic", value_name = "TOPIC", required = true, value_parser = StepName::parse)]
    topics: Vec<StepName>,
    /// Wait at most this long, from the job's first call [default: no limit].
    #[arg(long, value_name = "DURATION", value_parser = wait_duration)]
    max: Option<Duration>,
    /// Reject further messages after a timeout, so that the job can end without losing any.
    #[arg(long, requires = "max")]
    close: bool,
}

pub(super) fn wait_duration(text: &str) -> Result<Duration, String> {
    input::duration_within(text, 0..=WAIT_TIMEOUT_MS_MAX)
}

/// Rejects `--timeout` in place of `--max`.
pub(super) fn check_timeout_flag(
    max: Option<Duration>,
    flags: &[(&str, String)],
) -> Result<(), Failure> {
    if max.is_none() && flags.iter().any(|(name, _)| *name == "timeout") {
        return Err(Failure::usage(
            "`--timeout` only limits each request; limit the wait with `--max`",
        ));
    }
    Ok(())
}

impl WaitForArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
        flags: &[(&str, String)],
    ) -> Result<Exit, Failure> {
        let job = CurrentJob::of(session, environment)?;
        Wait { call: job.wait_request(&self.name), timeout: self.max, job }
            .run(environment, flags)
            .await
    }
}

impl SleepArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        let job = CurrentJob::of(session, environment)?;
        let mut call = job.wait_request(&self.name);
        call.sleep = true;
        Wait { call, timeout: Some(self.duration), job }.run(environment, &[]).await
    }
}

impl ReceiveArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
        flags: &[(&str, String)],
    ) -> Result<Exit, Failure> {
        let Self { name, topics, max, close } = self;
        if topics.len() > TOPICS_MAX {
            return Err(Failure::usage(format!("--topic can be given at most {TOPICS_MAX} times")));
        }
        let job = CurrentJob::of(session, environment)?;
        job.require_workflow("queue receive").await?;
        let call = WaitRequest { topics, close, ..job.wait_request(&name) };
        Wait { call, timeout: max, job }.run(environment, flags).await
    }
}

/// One named wait of a job.
pub(super) struct Wait<'a> {
    pub(super) job: CurrentJob<'a>,
    pub(super) call: WaitRequest,
    pub(super) timeout: Option<Duration>,
}

/// The status and the value of a wait. It is still `Waiting` if its script has ended.
type WaitEnd = (WaitStatus, Box<RawValue>);

impl Wait<'_> {
    async fn run(
        &self,
        environment: &ProcessEnvironment,
        flags: &[(&str, String)],
    ) -> Result<Exit, Failure> {
        let (job, name) = (&self.job, &self.call.name);
        let waiting = async {
            let ended = match check_timeout_flag(self.timeout, flags) {
                Ok(()) => {
                    self.call(environment.variable(AttemptDir::KEEP_JOB_VARIABLE).is_some()).await
                }
                Err(failure) => Err(failure),
            };
            // A script that ignores exit codes must not run past an approval after an error either.
            if let (Some(_), Err(failure)) = (&job.local.dir, &ended)
                && !failure.is("released")
                && !job.is_workflow
            {
                let error = format!("it can't wait at `{name}`: {}", failure.message());
                print_stderr(&format!("error: {error}\n"));
                job.abort(error, None).await;
            }
            match ended? {
                (WaitStatus::Waiting, _) => Err(stopped()),
                _ if self.call.sleep => Ok(Exit::OK),
                (WaitStatus::Signalled, value) => print(&format!("{value}\n"))
                    .map(|()| Exit::OK)
                    .map_err(|error| cannot_print(&error)),
                (WaitStatus::TimedOut, _) => {
                    let what =
                        if self.call.topics.is_empty() { "the signal" } else { "a message at" };
                    let message = format!("the wait for {what} `{name}` has timed out");
                    Err(Failure::new(Exit::WAIT_TIMED_OUT, "wait_timed_out", message))
                }
            }
        };
        unless_terminated(environment, waiting).await
    }

    async fn call(&self, keeps_job: bool) -> Result<WaitEnd, Failure> {
        let (job, name) = (&self.job, (OutcomeKind::Wait, self.call.name.clone()));
        let reserved = job.begin(&name, false)?;
        reserved.mark_used();
        if keeps_job && !self.call.sleep {
            print_stderr(&format!("job {} waits for the signal `{}`\n", job.id, name.1));
        }
        let end = self.until_over(keeps_job).await?;
        if job.is_workflow {
            job.end(&name, CallOutcome::WaitEnd)?;
        }
        Ok(end)
    }

    /// Waits in this process for as long as a release would lose work: while steps run, or something is unsaved.
    pub(super) async fn until_over(&self, keeps_job: bool) -> Result<WaitEnd, Failure> {
        let (job, name, began) = (&self.job, &self.call.name, Instant::now());
        let left = || self.timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
        let (mut call, mut was_refused) = (self.call.clone(), false);
        loop {
            let is_unchanged = match job.saved(Some(name)).await?.waits.remove(name) {
                Some(wait) if wait.read => return Ok((wait.status, wait.value)),
                // Only the call itself finds a message.
                Some(wait) => wait.status == WaitStatus::Waiting && call.topics.is_empty(),
                None => false,
            };
            let no_steps = if keeps_job { None } else { job.exclude_branches().await };
            let keep_lease = job.save(None).await?.is_none()
                || no_steps.is_none()
                || std::mem::take(&mut was_refused);
            (call.keep_lease, call.timeout_ms) = (keep_lease, left().map(input::milliseconds));
            if job.is_workflow {
                let retry_in = job.calls(|calls| calls.next_retry_in())?;
                call.wake_in_ms = retry_in.map(|delay| input::milliseconds(delay) + 1);
                if job.local.has(Marker::ScriptOver) {
                    return Ok((WaitStatus::Waiting, Box::default()));
                }
            }
            if !(is_unchanged && keep_lease) {
                match job.retrying(|| job.client.wait(&call)).await {
                    Ok(end) if end.status != WaitStatus::Waiting => {
                        if job.is_workflow {
                            job.save(Some(Entry::WaitEnd(name.clone()))).await?;
                        }
                        return Ok((end.status, end.value));
                    }
                    Ok(_) if keep_lease => {}
                    Ok(_) => return Err(job.until_stopped().await),
                    Err(error) if error.is_shortage() => was_refused = !keep_lease,
                    Err(error) => return Err(error.into()),
                }
            }
            drop(no_steps);
            sleep(left().map_or(PAUSE, |left| left.clamp(PAUSE / 10, PAUSE))).await;
        }
    }
}
