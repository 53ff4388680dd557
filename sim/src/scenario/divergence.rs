//! Replicas come to differ, by a rollback or by applying different bytes. The odd one must be fenced with its data, while
//! the other two continue.

use std::time::Duration;

use quorate::node::{Handle, ProblemCode};
use rand::RngExt as _;

use super::script::{STEP_TIMEOUT, Script, ScriptError, Step, require};
use crate::{
    logs::REFILLS,
    net::CORRUPTIBLE,
    schedule::{HOSTS, HostIndex},
};

/// How soon after their contact servers must report that they differ.
const DETECTION: Duration = Duration::from_secs(5);
/// The number of acknowledged jobs that a rollback loses.
const LOST_JOBS: usize = 10;
/// The payload of one more lost job, which the up-to-date voter may have only in its log.
const LAST_PAYLOAD: &[u8] = b"last before the power loss";

/// How the up-to-date voter meets the history that has replaced its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Variant {
    /// The new leader has a newer term, so its appends would truncate committed entries.
    NewerTerm,
    /// The new leader uses the term of the lost entries again, so the logs seem to match.
    ReusedTerm,
    /// The new leader has purged its log, so its snapshot would overwrite the state.
    Purge,
}

/// See [`Variant::NewerTerm`].
pub fn rollback_with_newer_term(script: &mut Script) -> Step {
    rollback(script, Variant::NewerTerm)
}

/// See [`Variant::ReusedTerm`].
pub fn rollback_with_reused_term(script: &mut Script) -> Step {
    rollback(script, Variant::ReusedTerm)
}

/// See [`Variant::Purge`].
pub fn rollback_with_purge(script: &mut Script) -> Step {
    rollback(script, Variant::Purge)
}

/// A rolled-back voter and a stale one elect a leader and take writes. Then the up-to-date voter returns.
fn rollback(script: &mut Script, variant: Variant) -> Step {
    let [current, victim, stale] = script.found()?;
    script.cluster.stop(stale);
    let image = script.cluster.disk_image(victim);
    if variant == Variant::ReusedTerm {
        let transfer = async move |handle: Handle| {
            matches!(handle.transfer(HOSTS[victim], STEP_TIMEOUT).await, Ok(Ok(_)))
        };
        require(script.call(current, transfer)?, "the leadership wasn't transferred")?;
    }
    script.add_jobs(current, LOST_JOBS)?;
    script.settle()?;
    let (kept, old_term) = (script.acknowledged(), script.raft(current, |raft| raft.term));
    // No fsync waits for the record that a job is committed, so the power loss can leave the last job only in the log.
    // A fenced server never applies that job, but must keep it for `queue backup --data-dir`.
    script.add(current, LAST_PAYLOAD, STEP_TIMEOUT)?;
    script.forget_last_job();
    script.settle()?;
    let log_end = |script: &Script| script.raft(current, |raft| raft.last_log_index);
    let old_log_end = log_end(script);
    script.cluster.stop(current);
    script.cluster.stop(victim);

    script.cluster.restore_disk(victim, &image);
    script.expect_divergence();
    script.start(victim)?;
    script.start(stale)?;
    // The new log gets longer than the old one.
    script.add_jobs(stale, 4 * LOST_JOBS)?;
    if (script.raft(stale, |raft| raft.term) == old_term) != (variant == Variant::ReusedTerm) {
        return Err(ScriptError::Precondition("the new leader has the wrong term"));
    }
    if variant == Variant::Purge {
        script.snapshot(victim)?;
        script.snapshot(stale)?;
        // The snapshot races with the other checks, which run on timers. So the seed chooses the time of the return.
        let delay = Duration::from_millis(script.rng.random_range(0..1000));
        script.sleep(delay)?;
    }
    script.settle()?;

    script.start(current)?;
    require_fence(script, current)?;
    require(script.missing(current, &kept)?.is_empty(), "the fenced server has lost jobs")?;
    require(log_end(script) == old_log_end, "the fenced server's log has changed")?;
    let files = script.cluster.disk_image(current);
    let has_last_job =
        files.values().any(|file| file.windows(LAST_PAYLOAD.len()).any(|it| it == LAST_PAYLOAD));
    require(has_last_job, "the fenced server's files lack its last job")?;
    require(script.missing(stale, &kept)?.len() == LOST_JOBS, "the rollback lost no jobs")
}

/// A follower is rolled back while its leader runs. The leader refills it, with a warning and without an alarm.
pub fn rollback_under_live_leader(script: &mut Script) -> Step {
    let [leader, victim, _] = script.found()?;
    let image = script.cluster.disk_image(victim);
    script.add_jobs(leader, LOST_JOBS)?;
    script.settle()?;
    script.cluster.stop(victim);
    script.cluster.restore_disk(victim, &image);
    script.start(victim)?;
    script.add_jobs(leader, 1)?;
    script.sleep(DETECTION)?;
    require(script.recorder.counted(REFILLS) > 0, "the leader logged no warning")
}

/// Both followers apply other bytes than the leader.
pub fn leader_hash_differs(script: &mut Script) -> Step {
    let [leader, one, other] = script.found()?;
    corrupt_an_entry(script, leader, &[one, other])?;
    require_fence(script, leader)
}

/// One follower applies other bytes than the leader.
pub fn follower_hash_differs(script: &mut Script) -> Step {
    let [leader, follower, _] = script.found()?;
    corrupt_an_entry(script, leader, &[follower])?;
    require_fence(script, follower)
}

/// Changes an entry on its way to these followers. It has the effect of a nondeterministic `apply`.
pub fn corrupt_an_entry(script: &mut Script, leader: HostIndex, followers: &[HostIndex]) -> Step {
    script.expect_divergence();
    for follower in followers {
        script.cluster.links().corrupt(leader, *follower);
    }
    script.add(leader, CORRUPTIBLE, STEP_TIMEOUT)
}

/// Requires that a server is fenced, also after its restart, and that the other two take writes without it.
fn require_fence(script: &mut Script, fenced: HostIndex) -> Step {
    let others = [1, 2].map(|distance| (fenced + distance) % script.cluster.size());
    for restarts in [false, true] {
        if restarts {
            script.cluster.stop(fenced);
            script.start(fenced)?;
        }
        script.wait_for_alarm(ProblemCode::ReplicasDiffer, fenced, DETECTION)?;
        let before = script.acknowledged().len();
        others.iter().try_for_each(|other| script.add_jobs(*other, 1))?;
        let new_jobs = script.acknowledged().split_off(before);
        script.settle()?;
        require(script.missing(fenced, &new_jobs)? == new_jobs, "the fenced server replicates")?;
        let has_leader = script.raft(fenced, |raft| raft.leader.is_some());
        require(has_leader == Some(false), "the fenced server has a leader")?;
        for other in others {
            require(script.is_ready(other)?, "a server of the majority isn't ready")?;
        }
    }
    Ok(())
}
