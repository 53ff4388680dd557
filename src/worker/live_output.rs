//! Stores the end of a running command's output in its job, for readers that find no stored logs.

use std::{future::pending, time::Duration};

use quorate_client::{Client, ClientError, Lease};
use serde_json::{Value, json, value::to_raw_value};
use tokio::time::sleep;
use wire::{GrantedWork, Job};

use super::output::end_of;

/// The time before the first check for new output. Each check comes after twice the time of the last, up to
/// `POLL_INTERVAL_MAX`. So a short command costs nothing, and a long command an occasional heartbeat.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The most output to store in the job, bytes.
pub(super) const LOG_BYTES_MAX: usize = 2 << 10;

/// Stores new output in the job again and again. Never returns.
pub(super) async fn report(
    client: &Client,
    work: &GrantedWork,
    lease: &Lease,
    output: impl Fn() -> String,
) {
    let (mut latest, mut pause) = (String::new(), POLL_INTERVAL_MIN);
    loop {
        sleep(pause).await;
        pause = (pause * 2).min(POLL_INTERVAL_MAX);
        let all = output();
        let end = end_of(&all, LOG_BYTES_MAX);
        if end == latest {
            continue;
        }
        match is_free(client, work).await {
            Ok(true) => {
                if let Ok(progress) = to_raw_value(&json!({ "log": end })) {
                    lease.progress(progress);
                }
                end.clone_into(&mut latest);
            }
            Ok(false) => pending().await,
            // Heartbeats detect the problem.
            Err(_) => {}
        }
    }
}

/// Whether output can be stored as the job's progress: the command reports no progress, and no other worker has the job.
pub(super) async fn is_free(client: &Client, work: &GrantedWork) -> Result<bool, ClientError> {
    let job = client.get(&work.work_id, Duration::ZERO).await?.value.job;
    Ok(job.token == Some(work.token) && !is_from_command(&job))
}

/// Whether the job's progress comes from its command, and not from a worker that stored output there.
fn is_from_command(job: &Job) -> bool {
    let Some(progress) = &job.progress else { return false };
    let is_ours = |progress: &Value| {
        progress.as_object().is_some_and(|progress| {
            progress.keys().all(|key| ["log", "output", "note"].contains(&&**key))
        })
    };
    !serde_json::from_str::<Value>(progress.get()).is_ok_and(|progress| is_ours(&progress))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commands_progress_is_distinguished_from_its_output() {
        for (progress, is_its_own) in [
            ("null", false),
            (r#"{"log": "x"}"#, false),
            (r#"{"output": "x"}"#, false),
            (r#"{"note": "x", "output": "y"}"#, false),
            (r#"{"output": "x", "percent": 3}"#, true),
            ("0.5", true),
        ] {
            let job = format!(r#"{{"work_id": "a", "state": "running", "progress": {progress}}}"#);
            assert_eq!(is_from_command(&serde_json::from_str(&job).unwrap()), is_its_own, "{job}");
        }
    }
}
