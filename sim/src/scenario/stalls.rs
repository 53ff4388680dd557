//! A server runs but makes no progress. It must say so, and a leader must make way for another.

use std::time::Duration;

use quorate::node::ProblemCode;
use rand::seq::IndexedRandom;

use super::script::{STEP_TIMEOUT, Script, Step, require};
use crate::schedule::HostIndex;

/// How soon after the first blocked write all servers must report the stall.
const DETECTION: Duration = Duration::from_secs(15);
/// How soon after it a working majority must take writes.
const FAILOVER: Duration = Duration::from_secs(20);
/// The duration of an fsync that outlasts every scenario.
const HANG: Duration = Duration::from_hours(1);
/// The duration of an fsync that is slow, but no stall.
const SLOW: Duration = Duration::from_secs(3);

/// The leader's fsync hangs.
pub fn hang_leader_sync(script: &mut Script) -> Step {
    let [leader, follower, _] = script.found()?;
    script.cluster.set_sync_time(leader, HANG);
    require_stall(script, leader, follower, b"small")?;
    restart(script, leader, follower)
}

/// A follower's fsync hangs.
pub fn hang_follower_sync(script: &mut Script) -> Step {
    let [leader, follower, _] = script.found()?;
    script.cluster.set_sync_time(follower, HANG);
    require_stall(script, follower, leader, b"small")?;
    restart(script, follower, leader)
}

/// The leader's large packets are lost. Its heartbeats still arrive.
pub fn drop_large_packets(script: &mut Script) -> Step {
    let [leader, follower, _] = script.found()?;
    script.cluster.links().drop_large_packets(Some(leader));
    require_stall(script, leader, follower, &[b'x'; 5_000])?;
    script.cluster.links().drop_large_packets(None);
    require_recovery(script, leader, follower)
}

/// Writes once through `other`. Requires the alarm, and that the other servers continue, if there are any.
fn require_stall(
    script: &mut Script,
    stalled: HostIndex,
    other: HostIndex,
    payload: &[u8],
) -> Step {
    script.cluster.expect_alarm(ProblemCode::Stalled);
    let begun = script.cluster.elapsed();
    let left =
        |script: &Script, limit: Duration| (begun + limit).saturating_sub(script.cluster.elapsed());
    script.try_add(other, payload)?;
    script.wait_for_alarm(ProblemCode::Stalled, stalled, left(script, DETECTION))?;
    if other == stalled {
        return Ok(());
    }
    script.wait_for("the handover", left(script, FAILOVER), |script| {
        Ok(script.cluster.leader().is_some_and(|leader| leader != stalled))
    })?;
    script.add(other, payload, left(script, FAILOVER))
}

/// Replaces a hung disk, and requires that the server recovers after a restart.
fn restart(script: &mut Script, stalled: HostIndex, other: HostIndex) -> Step {
    script.cluster.stop(stalled);
    script.cluster.set_sync_time(stalled, Duration::ZERO);
    script.start(stalled)?;
    require_recovery(script, stalled, other)
}

fn require_recovery(script: &mut Script, stalled: HostIndex, other: HostIndex) -> Step {
    script.wait_for("the end of the stall", STEP_TIMEOUT, |script| {
        let is_listed = !script.subjects(other, ProblemCode::Stalled)?.is_empty();
        Ok(!is_listed && script.is_ready(stalled)?)
    })
}

/// The leader's fsync is slow for longer than a stall takes to be reported. That causes neither an alarm nor a handover.
pub fn slow_sync(script: &mut Script) -> Step {
    let [leader, follower, _] = script.found()?;
    let term = script.raft(leader, |raft| raft.term);
    // Every commit needs the slow disk.
    script.cluster.stop(follower);
    script.cluster.set_sync_time(leader, SLOW);
    let until = script.cluster.elapsed() + DETECTION;
    while script.cluster.elapsed() < until {
        script.try_add(leader, b"small")?;
    }
    let is_same_term = script.raft(leader, |raft| raft.term) == term;
    require(script.leads(leader) && is_same_term, "a slow leader lost the leadership")
}

/// The disk of one follower is slow, then those of all followers, then all. Each time, no write fails and no election is held.
/// Then the leader stops, and writes resume within a second and ten fsyncs.
pub fn slow_disks(script: &mut Script) -> Step {
    let size = script.cluster.size();
    script.attempt_timeout = STEP_TIMEOUT * 9 / 10;
    for slow in [1, size - 1, size] {
        let [leader, follower, _] = script.found()?;
        let term = script.raft(leader, |raft| raft.term);
        let ms = [300, 400, 1_000, 2_000].choose(&mut script.rng).expect("there are some");
        let sync_time = Duration::from_millis(*ms);
        for distance in 1..=slow {
            script.cluster.set_sync_time((leader + distance) % size, sync_time);
        }
        for _ in 0..4 {
            require(script.try_add(follower, b"small")?, "a write failed on slow disks")?;
        }
        require(script.raft(leader, |raft| raft.term) == term, "slow disks caused an election")?;
        script.cluster.stop(leader);
        let (stopped, limit) = (script.cluster.elapsed(), Duration::from_secs(1) + 10 * sync_time);
        script.add(follower, b"small", limit)?;
        require(script.cluster.elapsed() <= stopped + limit, "writes resumed late")?;
        (0..size).for_each(|place| script.cluster.set_sync_time(place, Duration::ZERO));
        script.start(leader)?;
    }
    Ok(())
}
