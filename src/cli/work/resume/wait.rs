//! `queue receive` and `queue sleep`: release a job until a message or a deadline comes.

use std::time::Duration;

use clap::Args;
use serde_json::value::RawValue;
use state::{OutcomeKind, StepName, WAIT_TIMEOUT_MS_MAX, WaitStatus};
use tokio::time::{Instant, sleep};
use wire::{SavedWait, TOPICS_MAX, WaitRequest};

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
    worker::{
        Marker,
        script::{CallName, CallOutcome, Entry, NextCall, PAUSE},
    },
};

const RECEIVE_EXAMPLES: &str = "\
Examples, in a script under `queue worker`:
  message=$(queue receive first --topic approve --topic reject --max 1d) || {
    queue step remind -- ./remind
    message=$(queue receive second --topic approve --topic reject)
  }

Prints the oldest message of these topics from `queue send`, as {\"topic\": …, \"value\": …}.
Exit code 10 if the wait timed out; a later receive can still get the message.";

const SLEEP_EXAMPLES: &str = "\
Examples, in a script under `queue worker`:
  queue sleep embargo 1h || exit

The worker stops the script and takes other jobs. After the sleep, the script starts again from the
top and skips its saved steps.";

/// Fail the job, and name the command that replaces this one.
#[derive(Debug, Args)]
pub(crate) struct WaitForArgs {
    /// The arguments of the removed command.
    #[arg(hide = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

/// Release the job for a time, without using an attempt.
#[derive(Debug, Args)]
#[command(after_help = SLEEP_EXAMPLES)]
pub(crate) struct SleepArgs {
    /// Name of the sleep, unique in the job. `queue wake` ends it early.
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
    ) -> Result<Exit, Failure> {
        let name = self.words.first().filter(|word| !word.starts_with('-'));
        let name = name.map_or("NAME", String::as_str);
        let failure = Failure::usage(format!(
            "`queue wait-for` was removed; use `queue receive {name} --topic {name}`, which prints \
             {{\"topic\": …, \"value\": …}}"
        ));
        match CurrentJob::new(session, environment) {
            Ok(job) => Err(job.misused(failure).await),
            Err(_) => Err(failure),
        }
    }
}

impl SleepArgs {
    pub(crate) async fn run(
        self,
        session: &Session,
        environment: &ProcessEnvironment,
    ) -> Result<Exit, Failure> {
        let job = CurrentJob::for_workflow_call(session, environment).await?;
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
        let job = CurrentJob::for_workflow_call(session, environment).await?;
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
        check_timeout_flag(self.timeout, flags)?;
        let waiting = async {
            match self.call().await? {
                (WaitStatus::Waiting, _) => Err(stopped()),
                _ if self.call.sleep => Ok(Exit::OK),
                (WaitStatus::Signalled, value) => print(&format!("{value}\n"))
                    .map(|()| Exit::OK)
                    .map_err(|error| cannot_print(&error)),
                (WaitStatus::TimedOut, _) => {
                    let name = &self.call.name;
                    let message = format!("the wait for a message at `{name}` has timed out");
                    Err(Failure::new(Exit::WAIT_TIMED_OUT, "wait_timed_out", message))
                }
            }
        };
        unless_terminated(environment, waiting).await
    }

    async fn call(&self) -> Result<WaitEnd, Failure> {
        let (job, call) = (&self.job, (OutcomeKind::Wait, self.call.name.clone()));
        let _reserved = job.begin(&call, false)?;
        let known = self.load(&call).await?;
        if job.keeps_job && !self.call.sleep {
            print_stderr(&format!("job {} waits for a message at `{}`\n", job.id, call.1));
        }
        let end = self.until_over(known).await?;
        job.end(&call, CallOutcome::WaitEnd)?;
        Ok(end)
    }

    /// Reads what the job has saved of this wait. If it is new, returns only once the job may begin it.
    pub(super) async fn load(&self, call: &CallName) -> Result<Option<SavedWait>, Failure> {
        let (job, name) = (&self.job, &self.call.name);
        let mut saved = job.saved(Some(name)).await?;
        job.release_if_postponed(&saved).await?;
        let known = saved.waits.remove(name);
        if known.is_none() {
            job.proceed(call, NextCall::Wait(name), job.local.begin_step()).await?;
        }
        Ok(known)
    }

    /// Waits in this process for as long as a release would lose work: while steps run, or something is unsaved.
    pub(super) async fn until_over(
        &self,
        mut known: Option<SavedWait>,
    ) -> Result<WaitEnd, Failure> {
        let (job, name, began) = (&self.job, &self.call.name, Instant::now());
        let left = || self.timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
        let (mut call, mut was_refused) = (self.call.clone(), false);
        loop {
            let is_unchanged = match known {
                Some(wait) if wait.read => return Ok((wait.status, wait.value)),
                // Only the call itself finds a message.
                Some(wait) => wait.status == WaitStatus::Waiting && call.topics.is_empty(),
                None => false,
            };
            let no_steps = job.exclude_branches().await?;
            let keep_lease =
                !job.save(None).await? || no_steps.is_none() || std::mem::take(&mut was_refused);
            (call.keep_lease, call.timeout_ms) = (keep_lease, left().map(input::milliseconds));
            let retry_in = job.calls(|calls| calls.next_retry_in())?;
            call.wake_in_ms = retry_in.map(|delay| input::milliseconds(delay) + 1);
            if job.local.has(Marker::ScriptOver) {
                return Ok((WaitStatus::Waiting, Box::default()));
            }

            if !(is_unchanged && keep_lease) {
                match job.retrying(|| job.client.wait(&call)).await {
                    Ok(end) if end.status != WaitStatus::Waiting => {
                        job.save(Some(Entry::WaitEnd(name.clone()))).await?;
                        return Ok((end.status, end.value));
                    }
                    Ok(_) if keep_lease => {}
                    Ok(_) => return Err(job.until_stopped(Marker::Released).await),
                    Err(error) if error.is_shortage() => was_refused = !keep_lease,
                    Err(error) => return Err(error.into()),
                }
            }
            drop(no_steps);
            sleep(left().map_or(PAUSE, |left| left.clamp(PAUSE / 10, PAUSE))).await;
            known = job.saved(Some(name)).await?.waits.remove(name);
        }
    }
}
