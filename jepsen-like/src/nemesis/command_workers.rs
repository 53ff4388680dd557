//! Two command workers as targets of faults. Each has one slot, and its command runs until the harness ends it. The
//! command keeps running when its worker is killed or stopped, so a stopped worker that resumes tries to report the
//! result with a stale token.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::{
    cluster::{Cluster, WorkerConfig, holder_of},
    exit::RunError,
};

/// The queue of their jobs.
pub(crate) const QUEUE: &str = "handover";
/// The lease of a job, far longer than a handover may take.
const LEASE: &str = "30s";
/// A job that is not handed on by then waits for its lease, and some.
pub(crate) const LIMIT: Duration = Duration::from_secs(45);
/// The interval for polling the job.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Starts the two.
pub(crate) fn start(cluster: &mut Cluster) -> Result<(), RunError> {
    let directory = done_directory(cluster);
    fs::create_dir_all(&directory).map_err(RunError::harness(directory.display().to_string()))?;
    let directory = directory.display();
    let script = format!(
        "until [ -e {directory}/$QUEUE_WORK_ID ] || [ ! -d {directory} ]; do sleep 0.1; done; echo {{}}"
    );
    for _ in 0..2 {
        let script = script.clone();
        cluster.add_worker(WorkerConfig { queue: QUEUE, slots: 1, lease: LEASE, script })?;
    }
    Ok(())
}

/// Lets the command of a job end.
pub(crate) fn finish(cluster: &Cluster, job: &str) -> Result<(), RunError> {
    let mark = done_directory(cluster).join(job);
    fs::write(&mark, "").map_err(RunError::harness(mark.display().to_string()))
}

fn done_directory(cluster: &Cluster) -> PathBuf {
    Path::new(cluster.directory()).join("done")
}

/// Waits until a job has its second holder: how long that took from `begun` on, and who it is; `None` when it is not
/// within [`LIMIT`].
pub(crate) fn next_holder(
    cluster: &Cluster,
    asked: usize,
    job: &str,
    begun: Instant,
) -> Option<(Duration, String)> {
    while begun.elapsed() <= LIMIT {
        if let Some(holder) = second_holder(&cluster.job(asked, job)) {
            return Some((begun.elapsed(), holder));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    None
}

/// The second holder of a job.
fn second_holder(job: &Value) -> Option<String> {
    holder_of(job).filter(|_| job["attempts"].as_array().is_some_and(|all| all.len() > 1))
}

/// How often a job was completed.
pub(crate) fn completions(job: &Value) -> usize {
    ends_of(job).filter(|end| *end == "completed").count()
}

/// The ends of all attempts that have ended.
pub(crate) fn ends_of(job: &Value) -> impl Iterator<Item = &str> {
    job["attempts"].as_array().into_iter().flatten().filter_map(|attempt| attempt["end"].as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_ends_are_of_the_attempts_that_have_ended() {
        let attempts = json!([{"node_id": "w1", "end": "worker_down"}, {"node_id": "w2"}]);
        let job = json!({"state": "running", "attempts": attempts});
        assert_eq!(ends_of(&job).collect::<Vec<_>>(), ["worker_down"]);
        assert_eq!(second_holder(&job).as_deref(), Some("w2"));
        let first = json!({"state": "running", "attempts": [{"node_id": "w1"}]});
        assert_eq!(second_holder(&first), None);
        assert_eq!(ends_of(&Value::Null).count(), 0);
    }
}
