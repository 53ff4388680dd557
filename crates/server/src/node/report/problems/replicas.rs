//! Finds problems of the replicas: different or unverified data, stalls, an outdated log, and a second cluster.

use raft::Peer;
use state::Version;

use super::{
    observations::Observations,
    problem::{Problem, ProblemCode, Severity},
    text::{names, short},
};
use crate::node::{common::RemedyCommand, health::LogUpgradeStatus, peers::Stage};

/// The section of the manual with the recovery steps.
const MANUAL: &str = "\"Servers have different data\" in docs/recover.md";

pub(super) fn problems(observations: &Observations) -> Vec<Problem> {
    let stalled =
        observations.stalled.iter().map(|(peer, stage)| stalled(observations, &peer.label, *stage));
    let outvoted = observations.divergence.outvoted.iter().map(|peer| outvoted(observations, peer));
    let clusters = observations.other_cluster.as_ref().map(two_clusters);
    let unverified = observations.is_log_unverified.then(|| unverified(&observations.me.label));
    let of_data =
        outvoted.chain(undecided(observations)).chain(clusters).chain(stalled).chain(unverified);
    of_data.chain(observations.log_version.as_ref().and_then(outdated)).collect()
}

fn outdated(version: &LogUpgradeStatus) -> Option<Problem> {
    let LogUpgradeStatus { in_force, waits_for, .. } = version;
    let required = Version::OLDEST_SERVED.0;
    if *in_force >= required {
        return None;
    }

    let waits_for = waits_for.as_ref()?;
    let text = format!(
        "The log has version {in_force}, so this server refuses all writes. The switch to version {required} waits for {waits_for}."
    );
    let remedy = "Upgrade all servers that are running, and remove `hold_upgrade` from their settings. The switch can't be \
                  undone, so create a backup first.";
    let headline = "Writes are refused until the log is upgraded";
    Some(Problem::new(
        ProblemCode::LogOutdated,
        Severity::Critical,
        "",
        headline,
        text,
        remedy.to_owned(),
    ))
}

fn unverified(me: &str) -> Problem {
    let text = format!(
        "The file `log-end` was missing or invalid when {me} started, so {me} can't tell whether its log has lost the latest changes."
    );
    let remedy = format!(
        "Check the disk of {me}. Other voters resend what it lacks; without any, check that the latest jobs exist. A restart of {me} \
         clears this warning."
    );
    let headline = format!("{} may have lost its latest changes", short(me));
    Problem::new(ProblemCode::LogUnverified, Severity::Warning, me, &headline, text, remedy)
}

fn outvoted(observations: &Observations, peer: &Peer) -> Problem {
    let label = &peer.label;
    let cause = if observations.divergence.logs_differ {
        "A majority of the voters went on without changes that it had applied, because one of them came back with older data. Jobs \
         that were acknowledged may now exist only there"
    } else {
        "It got another result from the same changes than a majority of the voters, because of a bug or faulty hardware"
    };
    let text =
        format!("The data of {label} differs, so it is fenced and keeps that data. {cause}.");
    let replace = if observations.leader.is_some() && peer.id != observations.me.id {
        RemedyCommand::on_peer("replace-voter", peer).to_string()
    } else {
        "the command that `queue status` then prints".to_owned()
    };
    let remedy = format!(
        "Stop {label}, and save its jobs with `queue backup --data-dir DIR FILE`. Move its data directory away, start it, and run \
         {replace}. To add the missing jobs again, see {MANUAL}."
    );
    let headline = format!("{} has other data than the majority", short(label));
    Problem::new(ProblemCode::ReplicasDiffer, Severity::Critical, label, &headline, text, remedy)
}

/// Reports servers that differ while no majority is known to agree.
fn undecided(observations: &Observations) -> Option<Problem> {
    let divergence = &observations.divergence;
    let is_decided = !divergence.outvoted.is_empty() && !divergence.lacks_majority;
    if divergence.differing.is_empty() || is_decided {
        return None;
    }

    let servers = names(divergence.differing.iter().map(|peer| peer.label.as_str()));
    let so = if divergence.lacks_majority {
        "They got different results from the same changes, so all writes are refused. Reads and backups still work"
    } else if divergence.logs_differ {
        "One of them came back with older data. They refuse each other, and keep what they have"
    } else {
        "They got different results from the same changes"
    };
    let text = format!("{servers} have different data, and no majority is known to agree. {so}.");
    let remedy = String::from(
        "Start the voters that are down. If that doesn't decide it, stop all servers, save each with \
         `queue backup --data-dir DIR FILE`, and restore the best backup: see \"No majority has the same data\" in docs/recover.md.",
    );
    let headline = "The servers have different data";
    Some(Problem::new(ProblemCode::ReplicasDiffer, Severity::Critical, "", headline, text, remedy))
}

fn two_clusters(Peer { label, address, .. }: &Peer) -> Problem {
    let text = format!(
        "{label} at {address} belongs to another cluster of the same name, and one of the two takes a server of the other for its \
         own. Clients may reach either, and each has its own jobs."
    );
    let remedy = "Decide which cluster to keep, and stop all servers of the other. Save their jobs with \
                `queue backup --data-dir DIR FILE`. To use one of them again, move its data directory away and set `join`.";
    let headline = format!("{} belongs to a second cluster", short(label));
    Problem::new(
        ProblemCode::TwoClusters,
        Severity::Critical,
        "",
        &headline,
        text,
        remedy.to_owned(),
    )
}

fn stalled(observations: &Observations, label: &str, stage: Stage) -> Problem {
    let is_last = observations.leader.is_some() && observations.to_spare == Some(0);
    let margin = if is_last { " If another voter fails, all requests will wait." } else { "" };
    let (code, condition) = match stage {
        Stage::Keep => (ProblemCode::LogFailed, "has lost its log"),
        Stage::Sync | Stage::Commit | Stage::Apply => (ProblemCode::Stalled, "is stalled"),
    };
    let text = format!("{label} {condition}: {}.{margin}", stage.symptom());
    let remedy = match stage {
        Stage::Sync => format!(
            "Check the disk of {label} and the kernel's log. It goes on when the disk responds."
        ),
        Stage::Commit => format!(
            "Check that large packets get from {label} to the other voters (the MTU, VPNs, firewalls), and check their disks."
        ),
        Stage::Keep => format!(
            "Make a backup now, before any restart. Then stop {label}, and see \"A server lost its data\" in docs/recover.md."
        ),
        Stage::Apply => format!("Check the disk of {label}. If this lasts, restart {label}."),
    };
    let headline = format!("{} {condition}", short(label));
    Problem::new(code, Severity::Critical, label, &headline, text, remedy)
}
