//! A server loses synced files while another is down. It must refuse to start, or the two would elect a leader without
//! the acknowledged jobs.

use std::{path::PathBuf, time::Duration};

use super::script::{STEP_TIMEOUT, Script, Step, require};
use crate::{cluster::DiskImage, host::LOSSES_REFUSED, schedule::HostIndex};

/// The newest segment loses the records of the last writes.
pub fn lose_tail(script: &mut Script) -> Step {
    let hosts @ [leader, victim, _] = begin(script)?;
    let earlier = script.cluster.disk_image(victim);
    script.add_jobs(leader, 10)?;
    damage(script, hosts, |files| {
        let newest = files_in(files, "log").pop().expect("a log has a segment");
        files.insert(newest.clone(), earlier[&newest].clone());
    })
}

/// The newest of several segments is deleted.
pub fn delete_newest_segment(script: &mut Script) -> Step {
    let hosts @ [leader, victim, _] = begin(script)?;
    script.wait_for("a second segment", STEP_TIMEOUT, |script| {
        script.add(leader, &[b'x'; 4_000], STEP_TIMEOUT)?;
        Ok(files_in(&script.cluster.disk_image(victim), "log").len() > 1)
    })?;
    script.add_jobs(leader, 3)?;
    damage(script, hosts, |files| {
        files.remove(&files_in(files, "log").pop().expect("a log has a segment"));
    })
}

/// All segments are deleted.
pub fn delete_log(script: &mut Script) -> Step {
    let hosts @ [leader, ..] = begin(script)?;
    script.add_jobs(leader, 10)?;
    damage(script, hosts, |files| delete_folder(files, "log"))
}

/// All segments are deleted, and there is no `log-end`, as in a directory of an older release.
pub fn delete_log_and_its_end(script: &mut Script) -> Step {
    let hosts = begin(script)?;
    damage(script, hosts, |files| {
        delete_folder(files, "log");
        files.retain(|path, _| !path.ends_with("log-end"));
    })
}

/// The snapshot is deleted after the log was purged.
pub fn delete_snapshot(script: &mut Script) -> Step {
    let hosts @ [leader, victim, _] = begin(script)?;
    script.add_jobs(leader, 30)?;
    script.snapshot(victim)?;
    damage(script, hosts, |files| delete_folder(files, "snapshots"))
}

/// Founds the cluster, and stops the server that is to miss the next writes. Returns the leader, the victim and that
/// server.
fn begin(script: &mut Script) -> Step<[HostIndex; 3]> {
    let hosts @ [leader, _, stale] = script.found()?;
    if stale != leader {
        script.cluster.stop(stale);
    }
    Ok(hosts)
}

/// Stops all servers, changes the victim's files, and starts the servers again, the old leader last.
fn damage(
    script: &mut Script,
    [leader, victim, stale]: [HostIndex; 3],
    change: impl FnOnce(&mut DiskImage),
) -> Step {
    script.settle()?;
    script.cluster.stop(victim);
    if leader != victim {
        script.cluster.stop(leader);
    }
    let mut files = script.cluster.disk_image(victim);
    change(&mut files);
    script.cluster.restore_disk(victim, &files);
    script.cluster.expect_refusal(victim);
    script.cluster.start(victim);
    script.wait_for("the refusal to start", STEP_TIMEOUT, |script| {
        require(script.raft(victim, |_| ()).is_none(), "a server started without synced data")?;
        Ok(script.recorder.counted(LOSSES_REFUSED) > 0)
    })?;
    require(script.cluster.disk_image(victim) == files, "the refused start changed a file")?;
    if leader == victim {
        return Ok(());
    }
    // The process has exited.
    script.cluster.stop(victim);
    script.start(stale)?;
    script.sleep(Duration::from_secs(1))?;
    require(!script.leads(stale), "the stale server was elected")?;
    script.start(leader)?;
    script.add_jobs(stale, 1)
}

fn files_in(files: &DiskImage, folder: &str) -> Vec<PathBuf> {
    let is_inside = |path: &&PathBuf| path.parent().is_some_and(|parent| parent.ends_with(folder));
    files.keys().filter(is_inside).cloned().collect()
}

fn delete_folder(files: &mut DiskImage, folder: &str) {
    for path in files_in(files, folder) {
        files.remove(&path);
    }
}
