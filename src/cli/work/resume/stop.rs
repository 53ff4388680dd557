//! Keeps a script from running past a call that has no outcome.

use std::time::Duration;

use rustix::process::{Signal, getpgrp, getpid, kill_current_process_group, test_kill_process};
use state::Token;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep},
};

use crate::{
    cli::{
        base::{Exit, Failure},
        output::report::print_stderr,
    },
    config::ProcessEnvironment,
    worker::{
        AttemptDir, Marker,
        script::{Abort, AbortKind, LocalState, PAUSE},
    },
};

/// How long a process blocks after its job was released, so that the worker can stop the script.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check after SIGTERM whether the script has ended.
const SCRIPT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The files of the attempt that the environment names.
pub(super) fn local_state(environment: &ProcessEnvironment) -> LocalState {
    let token = environment.variable("QUEUE_TOKEN").and_then(|token| token.parse().ok());
    let dir = environment.variable(AttemptDir::VARIABLE).zip(token);
    let depth = environment
        .variable(AttemptDir::IN_STEP_VARIABLE)
        .and_then(|variable| variable.parse().ok());
    LocalState {
        dir: dir.and_then(|(path, token)| AttemptDir::inherited(path, Token(token))),
        depth: depth.unwrap_or(0),
    }
}

/// Whether a script under `queue worker` or `queue run` has started this process.
pub(crate) fn is_in_workflow(environment: &ProcessEnvironment) -> bool {
    environment.variable(AttemptDir::WORKFLOW_VARIABLE).is_some()
        && local_state(environment).dir.is_some()
}

/// The failure of a call that must not return, although nothing went wrong in it.
pub(super) fn stopped() -> Failure {
    Failure::new(
        Exit::RELEASED,
        "released",
        "this run of the job is over; the script must exit now",
    )
}

/// Has the worker stop a workflow whose call has failed, and blocks until then. The script would take any exit code for a saved
/// outcome.
pub(crate) async fn stop_workflow(
    environment: &ProcessEnvironment,
    failure: &Failure,
) -> Result<Exit, Failure> {
    let local = local_state(environment);
    let kind = match failure.exit {
        Exit::RELEASED => None,
        Exit::INTERRUPTED => Some(AbortKind::Killed),
        _ if failure.is("usage") || failure.is("payload_too_large") => Some(AbortKind::Misuse),
        _ => Some(AbortKind::Error),
    };
    let blocked = async {
        let abort = kind.map(|kind| {
            print_stderr(&failure.render(false));
            Abort { error: failure.message().to_owned(), kind, is_in_step: local.depth > 0 }
        });
        let is_reported = request_stop(&local, abort);
        // A process that has outlived its attempt has created the directory again, and no worker reads it.
        let deadline = Instant::now() + STOP_TIMEOUT;
        let is_heard = || local.has(Marker::ScriptOver) || Instant::now() < deadline;
        while is_reported && is_heard() && local.dir.as_ref().is_some_and(AttemptDir::has_worker) {
            sleep(PAUSE).await;
        }
        _ = kill_current_process_group(Signal::KILL);
        Ok(failure.exit)
    };
    unless_terminated(environment, blocked).await
}

/// Asks the worker to end a workflow's attempt. Returns whether that worked.
fn request_stop(local: &LocalState, abort: Option<Abort>) -> bool {
    local.calls(|calls| abort.map(|abort| calls.abort(abort))).is_ok()
        && local.dir.as_ref().is_some_and(|dir| dir.announce(Marker::StopRequested))
}

/// Runs a call until SIGTERM. Then waits until the script, which leads the process group, has ended: a shell that traps SIGTERM
/// would otherwise continue with its next line.
pub(super) async fn unless_terminated(
    environment: &ProcessEnvironment,
    call: impl Future<Output = Result<Exit, Failure>>,
) -> Result<Exit, Failure> {
    let mut terminate = signal(SignalKind::terminate())
        .map_err(|error| Failure::new(Exit::FAILED, "signals", error.to_string()))?;
    tokio::select! {
        biased;
        _ = terminate.recv() => {}
        ended = Box::pin(call) => return ended,
    }
    let abort = Abort::killed("a step or a wait got SIGTERM".to_owned());
    request_stop(&local_state(environment), Some(abort));

    let (script, deadline) = (getpgrp(), Instant::now() + STOP_TIMEOUT);
    while script != getpid() && test_kill_process(script).is_ok() {
        if Instant::now() >= deadline {
            _ = kill_current_process_group(Signal::KILL);
            break;
        }
        sleep(SCRIPT_POLL_INTERVAL).await;
    }
    Ok(Exit::RELEASED)
}
