//! Servers with `auto_join` lose their disks and come back without a command. The seed decides the order, the victims, and the
//! moments at which a change is interrupted.

use std::time::Duration;

use quorate::node::{ChangeState, Consistency, ProblemCode, VoterChange};
use raft::{PeerId, Role};
use rand::{RngExt as _, seq::SliceRandom as _};
use state::State;

use super::{
    divergence::corrupt_an_entry,
    script::{STEP_TIMEOUT, Script, Step, require},
};
use crate::{
    cluster::DiskImage,
    schedule::{Fault, FaultTarget, HOSTS, HostIndex, PlannedFault},
};

/// How long a server may take to get its vote, with a fault in between.
const JOINING: Duration = Duration::from_secs(30);
/// A server that hasn't got a vote after this time won't get one.
const STAY_OUT_TIME: Duration = Duration::from_secs(7);
const TICK: Duration = Duration::from_millis(1);

/// Three founders grow to the full size. Then every case happens once, in any order.
pub fn all_cases(script: &mut Script) -> Step {
    script.found()?;
    wait_until_all_vote(script)?;
    let mut cases = [
        wipe_is_audited,
        partition_during_the_change,
        crash_during_the_change,
        old_volume_returns,
        removed_voter_stays_out,
        two_servers_have_one_name,
        majority_is_wiped,
    ];
    cases.shuffle(&mut script.rng);
    for case in cases {
        case(script)?;
        wait_until_all_vote(script)?;
        let through = any_host(script);
        script.add_jobs(through, 8)?;
        if script.rng.random_ratio(1, 3) {
            (0..script.cluster.size()).try_for_each(|place| script.snapshot(place))?;
        }
        script.settle()?;
    }
    Ok(())
}

/// While one server is fenced, a wiped one waits for a person, whose command still works.
pub fn while_replicas_differ(script: &mut Script) -> Step {
    let [leader, fenced, wiped] = script.found()?;
    corrupt_an_entry(script, leader, &[fenced])?;
    script.wait_for_alarm(ProblemCode::ReplicasDiffer, fenced, STEP_TIMEOUT)?;
    wipe(script, wiped)?;
    require_no_change(script)?;
    order(script, &VoterChange::Replace { label: HOSTS[wiped].to_owned(), address: None })?;
    script.settle()?;
    require(audited_joins(script, wiped)? == 0, "an operator's change is audited as a join")
}

fn wipe_is_audited(script: &mut Script) -> Step {
    let victim = any_host(script);
    let before = audited_joins(script, victim)?;
    wipe(script, victim)?;
    wait_until_all_vote(script)?;
    script.sleep(Duration::from_secs(3))?;
    require(audited_joins(script, victim)? == before + 1, "a join isn't in the audit once")
}

fn partition_during_the_change(script: &mut Script) -> Step {
    let victim = any_host(script);
    wipe(script, victim)?;
    let is_committing = script.rng.random();
    step_into_the_change(script, victim, is_committing)?;
    let target = if script.rng.random() { FaultTarget::Leader } else { FaultTarget::Host(victim) };
    let fault = [Fault::Isolate, Fault::Mute, Fault::Deafen][script.rng.random_range(0..3)](target);
    inject(script, fault)?;
    wait_until_all_vote(script)?;
    script.wait_for("the removal of the replaced voter", STEP_TIMEOUT, |script| {
        let has_none =
            |raft: &raft::Status| raft.learners.iter().all(|it| it.label != HOSTS[victim]);
        Ok(script.raft(victim, has_none) == Some(true))
    })
}

/// The directory is no longer fresh when the server restarts, and the leader that knew of the change is gone.
fn crash_during_the_change(script: &mut Script) -> Step {
    for is_committing in [false, true] {
        let victim = any_host(script);
        wipe(script, victim)?;
        step_into_the_change(script, victim, is_committing)?;
        let leader = script.cluster.leader();
        for place in leader.into_iter().chain([victim]) {
            script.cluster.crash(place, Duration::from_millis(script.rng.random_range(100..2_000)));
        }
        wait_until_all_vote(script)?;
    }
    Ok(())
}

/// A volume was only unmounted. Its directory returns in place of its successor, and gets no vote.
fn old_volume_returns(script: &mut Script) -> Step {
    let victim = any_host(script);
    let old = wipe(script, victim)?;
    wait_until_all_vote(script)?;
    let new = swap_disk(script, victim, &old)?;
    require_no_change(script)?;
    require(!script.is_ready(victim)?, "a replaced directory is ready")?;
    swap_disk(script, victim, &new).map(drop)
}

fn removed_voter_stays_out(script: &mut Script) -> Step {
    let victim = any_host(script);
    order(script, &VoterChange::Remove { label: HOSTS[victim].to_owned() })?;
    // It may never learn of its removal, so there is no condition to wait for. If it does, the snapshot hides its earlier vote.
    script.sleep(Duration::from_secs(1))?;
    script.snapshot(victim)?;
    // No server remembers the removal then.
    inject(script, Fault::CrashAll)?;
    require_no_change(script)?;
    require(voters(script)?.len() < script.cluster.size(), "a removed voter has joined again")?;
    wipe(script, victim).map(drop)
}

/// A server is given the name of a voter, which is down for a while. It neither replaces that voter nor joins beside it.
fn two_servers_have_one_name(script: &mut Script) -> Step {
    let impostor = any_host(script);
    let owner = (impostor + 1) % script.cluster.size();
    order(script, &VoterChange::Remove { label: HOSTS[impostor].to_owned() })?;
    script.cluster.rename(impostor, HOSTS[owner]);
    wipe(script, impostor)?;
    if script.cluster.size() > 3 {
        script.cluster.stop(owner);
    }
    require_no_change(script)?;
    if script.cluster.size() > 3 {
        script.start(owner)?;
    }
    script.cluster.rename(impostor, HOSTS[impostor]);
    wipe(script, impostor).map(drop)
}

/// Nothing joins or founds a cluster. When the volumes are mounted again, the cluster goes on.
fn majority_is_wiped(script: &mut Script) -> Step {
    let victims = 0..=script.cluster.size() / 2;
    victims.clone().for_each(|place| script.cluster.stop(place));
    let images: Vec<_> = victims.clone().map(|it| wipe(script, it)).collect::<Step<_>>()?;
    script.sleep(STAY_OUT_TIME)?;
    for place in victims {
        let is_fresh = script.raft(place, |raft| raft.role) == Some(Role::Fresh);
        require(is_fresh, "a server got into a cluster without a quorum")?;
    }
    images.iter().enumerate().try_for_each(|(it, image)| swap_disk(script, it, image).map(drop))
}

fn any_host(script: &mut Script) -> HostIndex {
    script.rng.random_range(0..script.cluster.size())
}

/// Restarts a server with an empty disk. Returns the files that it had.
fn wipe(script: &mut Script, place: HostIndex) -> Step<DiskImage> {
    swap_disk(script, place, &DiskImage::new())
}

fn swap_disk(script: &mut Script, place: HostIndex, image: &DiskImage) -> Step<DiskImage> {
    script.cluster.stop(place);
    let before = script.cluster.disk_image(place);
    script.cluster.restore_disk(place, image);
    script.start(place).map(|()| before)
}

/// Waits until a wiped server replicates, or until the leader begins to commit its vote.
fn step_into_the_change(script: &mut Script, place: HostIndex, is_committing: bool) -> Step {
    let id = script.raft(place, |raft| raft.me.id);
    let deadline = script.cluster.elapsed() + JOINING;
    let has_begun = |script: &Script| {
        let has_vote = |raft: &raft::Status| raft.voters.iter().any(|it| Some(it.id) == id);
        if is_committing {
            script.cluster.leader().and_then(|it| script.raft(it, has_vote)) == Some(true)
        } else {
            script.raft(place, |raft| raft.role != Role::Fresh) == Some(true)
        }
    };
    while !has_begun(script) {
        require(script.cluster.elapsed() < deadline, "a wiped server didn't begin to join")?;
        script.sleep(TICK)?;
    }
    let more = script.rng.random_range(0..if is_committing { 10 } else { 3 });
    script.sleep(TICK * more)
}

/// Injects a fault, and waits until it is over.
fn inject(script: &mut Script, fault: Fault) -> Step {
    let lasts = Duration::from_millis(script.rng.random_range(300..4_000));
    script.cluster.begin(PlannedFault { at: script.cluster.elapsed(), lasts, fault });
    script.sleep(lasts + Duration::from_millis(200))
}

/// Makes a change as an operator.
fn order(script: &mut Script, change: &VoterChange) -> Step {
    script.wait_for(&change.to_string(), STEP_TIMEOUT, |script| {
        let (leader, change, wait) = (script.leader()?, change.clone(), STEP_TIMEOUT / 2);
        let made = script.call(leader, async move |it| it.change_voters(change, wait, wait).await);
        Ok(matches!(made?, Ok(ChangeState::Ended(Ok(_)))))
    })
}

/// The voters, as the leader knows them.
fn voters(script: &mut Script) -> Step<Vec<PeerId>> {
    let leader = script.leader()?;
    Ok(script.raft(leader, |raft| raft.voters.iter().map(|it| it.id).collect()).unwrap_or_default())
}

fn require_no_change(script: &mut Script) -> Step {
    let before = voters(script)?;
    script.sleep(STAY_OUT_TIME)?;
    require(voters(script)? == before, "the voters changed by themselves")
}

/// Waits until the directories that the hosts have now are the voters, and all are ready.
fn wait_until_all_vote(script: &mut Script) -> Step {
    script.wait_for("a vote for every host", JOINING, |script| {
        let hosts = 0..script.cluster.size();
        let ids = hosts.clone().map(|place| script.raft(place, |raft| raft.me.id));
        let Some(mut ids) = ids.collect::<Option<Vec<_>>>() else { return Ok(false) };
        ids.sort_unstable();
        for place in hosts {
            let knows = |raft: &raft::Status| raft.voters.iter().map(|it| &it.id).eq(&ids);
            if script.raft(place, knows) != Some(true) || !script.is_ready(place)? {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

/// How often the audit says that a server has joined by itself.
fn audited_joins(script: &mut Script, place: HostIndex) -> Step<usize> {
    // The last join may not be in the audit yet.
    script.sleep(Duration::from_secs(2))?;
    let count = move |state: &State| {
        let records = state.audit().before(u64::MAX).map(|(_, record)| record);
        records
            .filter(|it| it.call.ends_with("/auto_join") && it.from.starts_with(HOSTS[place]))
            .count()
    };
    let read = script.call(place, async move |handle| {
        handle.read(Consistency::Linearizable, STEP_TIMEOUT / 2, count).await.map(|it| it.value)
    })?;
    read.map_err(|error| format!("the audit can't be read: {error}").into())
}
