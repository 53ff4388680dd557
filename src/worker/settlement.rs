//! The way in which a job is settled, and the report to the servers, which is repeated until a server accepts it.

use std::{collections::BTreeMap, process::ExitStatus, time::Duration};

use quorate_client::{Client, ClientError};
use serde_json::value::{RawValue, to_raw_value};
use state::StepName;
use tokio::time::{Instant, sleep, sleep_until};
use wire::{
    ClaimRequest, Code, CompleteRequest, FailRequest, GrantedWork, HeartbeatItem, HeartbeatRequest,
    ReleaseRequest, RestartRequest, Work,
};

use super::{
    access::is_transient,
    child::was_killed,
    error_text,
    live_output::{LOG_BYTES_MAX, is_free},
    output::end_of,
    result::ScanResult,
};

/// The pause between two tries. In each try the client has already asked every server for a while.
const PAUSE: Duration = Duration::from_millis(500);
/// How much of a command's stdout to keep in a job without a result, bytes.
const OUTPUT_BYTES_MAX: usize = 1 << 10;

/// The way in which a job is settled.
#[derive(Debug, Clone)]
pub(super) enum Settlement {
    Complete {
        result: ScanResult,
        /// Output to store if there is no result.
        remark: Diagnostics,
    },
    Fail(String, FailureDelays),
    /// Fails the job, even if it has attempts left.
    FailPermanently(String),
    /// Fails the attempt of a workflow, or of a command that was killed.
    FailScript(ScriptFailure),
    /// Restarts a workflow with this state.
    Restart(Box<RawValue>),
    Release {
        /// The time before the job may be granted again.
        delay: Duration,
        why: String,
        /// Whether the command never started, or the request was never sent.
        is_unstarted: bool,
    },
    /// Releases a job and prints why, for example because the receiver didn't take it.
    Postpone {
        delay: Duration,
        pause_share: Option<Duration>,
        why: String,
    },
}

/// A failure that affects how a script resumes.
#[derive(Debug, Clone, Default)]
pub(super) struct ScriptFailure {
    pub(super) error: String,
    /// Whether the job fails even if it has attempts left.
    pub(super) is_final: bool,
    /// Whether a process was killed. The attempt is then free if it saved something.
    pub(super) is_interrupted: bool,
    /// The failed steps that an operator's retry runs again.
    pub(super) forget: Vec<StepName>,
}

/// What follows a failure, apart from the attempt that it uses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct FailureDelays {
    pub(super) min_backoff: Option<Duration>,
    pub(super) pause_share: Option<Duration>,
}

/// Output of a command that isn't its result.
#[derive(Debug, Clone, Default)]
pub(super) struct Diagnostics {
    /// The end of the command's stdout.
    output: String,
    /// The end of stdout and stderr together, if the command wrote to stderr.
    log: String,
}

impl Settlement {
    /// The settlement for a command that has ended. `found` is the result in its stdout. The texts are the ends of its
    /// stdout, of its stderr, and of both together.
    pub(super) fn new(
        status: ExitStatus,
        found: ScanResult,
        [output, stderr, log]: [&str; 3],
    ) -> Self {
        if status.success() {
            let mut remark = Diagnostics::default();
            if found.result.is_none() {
                end_of(output, OUTPUT_BYTES_MAX).clone_into(&mut remark.output);
                let is_more = !stderr.is_empty();
                end_of(if is_more { log } else { "" }, LOG_BYTES_MAX).clone_into(&mut remark.log);
            }
            return Self::Complete { result: found, remark };
        }
        // Many programs print their errors to stdout.
        let tail = if stderr.is_empty() { output } else { stderr };
        let error = error_text::error(&format!("the command ended with {status}"), tail);
        if was_killed(status) {
            return Self::FailScript(ScriptFailure {
                error,
                is_interrupted: true,
                ..ScriptFailure::default()
            });
        }
        Self::fail(error)
    }

    /// Fails the attempt, with the job's own backoff.
    pub(super) fn fail(error: String) -> Self {
        Self::Fail(error, FailureDelays::default())
    }

    /// Completes a job with the result that was found, or with the reason why there is none.
    pub(super) fn from_result(result: ScanResult) -> Self {
        Self::Complete { result, remark: Diagnostics::default() }
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Complete { .. } => "completed",
            Self::Fail(..) | Self::FailPermanently(_) | Self::FailScript(_) => "failed",
            Self::Restart(_) => "restarted",
            Self::Release { .. } | Self::Postpone { .. } => "released",
        }
    }

    pub(super) fn detail(&self) -> Option<String> {
        match self {
            Self::Fail(why, _) | Self::FailPermanently(why) | Self::Postpone { why, .. } => {
                Some(why.clone())
            }
            Self::Complete { result, .. } => {
                result.problem.as_ref().map(|reason| format!("its result is omitted: {reason}"))
            }
            Self::FailScript(failure) => Some(failure.error.clone()),
            Self::Release { .. } | Self::Restart(_) => None,
        }
    }

    /// The same settlement without the part that a server refused; `None` if there is nothing to leave out.
    fn without(&self, refused: &ClientError) -> Option<Self> {
        let ClientError::Api(error) = refused else { return None };
        if matches!(self, Self::Restart(_))
            && error.code != Code::StaleToken
            && !is_transient(refused)
        {
            return Some(Self::fail(format!("it can't restart: {}", error.error)));
        }
        if !matches!(error.code, Code::InvalidJson | Code::InvalidArgument | Code::PayloadTooLarge)
        {
            return None;
        }
        match self {
            Self::Complete { result: ScanResult { result: Some(_), .. }, .. } => {
                let reason = format!("the servers rejected it: {}", error.error);
                Some(Self::from_result(ScanResult::nothing(reason)))
            }
            Self::Fail(message, delays) => {
                ascii_only(message).map(|message| Self::Fail(message, *delays))
            }
            Self::FailScript(failure) => ascii_only(&failure.error)
                .map(|error| Self::FailScript(ScriptFailure { error, ..failure.clone() })),
            Self::FailPermanently(message) => ascii_only(message).map(Self::FailPermanently),
            _ => None,
        }
    }

    /// Reports to the servers until one gives a final response. Calls `retrying` after the first try that failed. With
    /// a claim, returns the worker's next job, if there is one.
    pub(super) async fn report(
        &mut self,
        client: &Client,
        work: &GrantedWork,
        next: Option<ClaimRequest>,
        mut retrying: impl FnMut(&Self, &ClientError),
    ) -> Result<Option<Work>, ClientError> {
        let mut is_first = true;
        loop {
            let error = match self.try_to_report(client, work, next.clone()).await {
                Ok(next) => return Ok(next),
                Err(error) => error,
            };
            if let Some(rest) = self.without(&error) {
                *self = rest;
                continue;
            }
            if !is_transient(&error) {
                return Err(error);
            }
            if std::mem::take(&mut is_first) {
                retrying(self, &error);
            }
            sleep(PAUSE).await;
        }
    }

    async fn try_to_report(
        &self,
        client: &Client,
        work: &GrantedWork,
        next: Option<ClaimRequest>,
    ) -> Result<Option<Work>, ClientError> {
        let (work_id, token) = (work.work_id.clone(), work.token);
        match self {
            Self::Complete { result, remark } => {
                if let Err(error) = remark.leave(client, work).await
                    && is_transient(&error)
                {
                    return Err(error);
                }
                let mut request = CompleteRequest::new(work_id, token);
                request.result.clone_from(&result.result);
                request.result_omitted.clone_from(&result.problem);
                match next {
                    Some(claim) => Ok(client.complete_and_claim(&request, claim).await?.1),
                    None => client.complete(&request).await.map(|_| None),
                }
            }
            Self::Restart(value) => client
                .restart(&RestartRequest { work_id, token, value: value.clone() })
                .await
                .map(|_| None),
            Self::Fail(error, _)
            | Self::FailPermanently(error)
            | Self::FailScript(ScriptFailure { error, .. }) => {
                let mut request = FailRequest::new(work_id, token, Some(error.clone()));
                match self {
                    Self::Fail(_, delays) => {
                        request.min_backoff_ms = delays.min_backoff.and_then(milliseconds);
                        request.pause_share_ms = delays.pause_share.and_then(milliseconds);
                    }
                    Self::FailScript(failure) => {
                        request.retry = failure.is_final.then_some(false);
                        request.forget.clone_from(&failure.forget);
                        request.interrupted = failure.is_interrupted;
                    }
                    _ => request.retry = Some(false),
                }
                match next {
                    Some(claim) => Ok(client.fail_and_claim(&request, claim).await?.1),
                    None => client.fail(&request).await.map(|_| None),
                }
            }
            Self::Release { delay, why, .. } | Self::Postpone { delay, why, .. } => {
                let (delay_ms, reason) = (milliseconds(*delay), Some(why.clone()));
                let unstarted = matches!(self, Self::Release { is_unstarted: true, .. });
                let pause_share_ms = match self {
                    Self::Postpone { pause_share, .. } => pause_share.and_then(milliseconds),
                    _ => None,
                };
                let request = ReleaseRequest {
                    delay_ms,
                    pause_share_ms,
                    reason,
                    unstarted,
                    ..ReleaseRequest::new(work_id, token)
                };
                client.release(&request).await.map(|_| None)
            }
        }
    }
}

/// `None` for no delay.
fn milliseconds(delay: Duration) -> Option<u64> {
    u64::try_from(delay.as_micros().div_ceil(1000)).ok().filter(|ms| *ms > 0)
}

/// An error with only printable ASCII and line breaks; `None` if it has nothing else.
fn ascii_only(message: &str) -> Option<String> {
    let plain = |sign: char| if matches!(sign, ' '..='~' | '\n') { sign } else { '?' };
    Some(message.chars().map(plain).collect()).filter(|plain: &String| plain != message)
}

/// Whether the token doesn't allow the call. A token for `claim` alone can't read a job.
fn lacks_scope(error: &ClientError) -> bool {
    matches!(error, ClientError::Api(error) if error.details.contains_key("scope"))
}

impl Diagnostics {
    /// Only the end of stdout and stderr together.
    pub(super) fn from_log(log: &str) -> Self {
        Self { log: end_of(log, LOG_BYTES_MAX).to_owned(), ..Self::default() }
    }

    /// Stores the remark as the job's last progress, unless the command has reported its own progress, or the token
    /// doesn't allow to find that out.
    pub(super) async fn leave(
        &self,
        client: &Client,
        work: &GrantedWork,
    ) -> Result<(), ClientError> {
        let Some(progress) = self.as_progress() else { return Ok(()) };
        let is_stored = match is_free(client, work).await {
            Err(error) if lacks_scope(&error) => false,
            is_free => is_free?,
        };
        if !is_stored {
            return Ok(());
        }
        let (work_id, token) = (work.work_id.clone(), work.token);
        let item = HeartbeatItem { work_id, token, lease_ms: None, progress: Some(progress) };
        client
            .heartbeat(&HeartbeatRequest { node_id: None, items: vec![item], wait_ms: None })
            .await
            .map(drop)
    }

    fn as_progress(&self) -> Option<Box<RawValue>> {
        let texts = [("output", &self.output), ("log", &self.log)];
        let message: BTreeMap<_, _> =
            texts.into_iter().filter(|(_, text)| !text.is_empty()).collect();
        if message.is_empty() {
            return None;
        }
        to_raw_value(&message).ok()
    }
}

/// Returns at the time in `by`, which may change meanwhile. Waits forever while `by` has no time.
pub(super) async fn wait_for_deadline(mut by: tokio::sync::watch::Receiver<Option<Instant>>) {
    loop {
        let at = *by.borrow_and_update();
        let comes = async {
            match at {
                Some(at) => sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = comes => return,
            changed = by.changed() => if changed.is_err() { std::future::pending::<()>().await },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use wire::ApiError;

    use super::*;

    fn ended(code: i32, output: &str, stderr: &str) -> Settlement {
        Settlement::new(
            ExitStatus::from_raw(code << 8),
            ScanResult::default(),
            [output, stderr, ""],
        )
    }

    #[test]
    fn a_failure_has_the_last_error_line_and_the_exit_status() {
        let error = |settlement: &Settlement| settlement.detail().unwrap();
        assert_eq!(
            error(&ended(3, "x", "no disk")),
            "no disk\nthe command ended with exit status: 3"
        );
        assert_eq!(error(&ended(3, "x", "")), "x\nthe command ended with exit status: 3");
        assert_eq!(error(&ended(3, "", "")), "the command ended with exit status: 3");
    }

    #[test]
    fn what_a_server_refuses_is_left_out_and_the_rest_is_reported() {
        let refused = |code| ClientError::Api(Box::new(ApiError::new(code, "It is too deep.")));
        let result = to_raw_value(&1).ok();
        let complete = Settlement::from_result(ScanResult { result, problem: None });
        let rest = complete.without(&refused(Code::InvalidJson)).unwrap();
        assert!(rest.detail().unwrap().ends_with("It is too deep."));
        assert!(matches!(
            rest,
            Settlement::Complete { result: ScanResult { result: None, .. }, .. }
        ));
        assert!(rest.without(&refused(Code::InvalidJson)).is_none());
        assert!(complete.without(&refused(Code::StaleToken)).is_none());
        let fail = Settlement::fail("a\u{1f600}\u{0}".to_owned());
        let rest = fail.without(&refused(Code::InvalidArgument)).unwrap();
        assert_eq!(rest.detail().unwrap(), "a??");
        assert!(rest.without(&refused(Code::InvalidArgument)).is_none());
    }
}
