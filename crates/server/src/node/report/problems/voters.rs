//! Finds problems of the voters: a missing leader, voters that don't keep up, and leaders that fail repeatedly.

use raft::{Obstacle, Role};
use state::WallMs;

use super::{
    observations::{Observations, VoterStatus},
    problem::{Problem, ProblemCode, Severity},
    text::{bytes, count, names, short},
};
use crate::node::{
    common::RemedyCommand,
    health::{LaggingVoter, SAME_KEY},
    peers::LeaderChangeCause,
    report::status::remedy_for,
};

/// More lost leaders than this, within this time, are reported.
const LOSSES_MAX: usize = 2;
const LOSSES_WITHIN_MS: u64 = 600_000;

pub(super) fn problems(observations: &Observations) -> Vec<Problem> {
    if observations.role == Role::Fresh {
        return vec![in_no_cluster(observations)];
    }
    if let Some(problem) = joining(observations) {
        return vec![problem];
    }
    let of_voters = observations.lagging.iter().map(|voter| voter_problem(observations, voter));
    no_leader(observations)
        .into_iter()
        .chain(isolated_node_problem(observations))
        .chain(of_voters)
        .chain(leaders_lost(observations))
        .collect()
}

fn in_no_cluster(observations: &Observations) -> Problem {
    let label = &observations.me.label;
    let obstacle = observations.obstacle.clone().unwrap_or(Obstacle::NotAdded);
    Problem::new(
        ProblemCode::NoCluster,
        Severity::Critical,
        label,
        &format!("{} isn't in a cluster yet", short(label)),
        format!("{label} isn't in a cluster yet, so it accepts no jobs: {obstacle}."),
        remedy_for(&observations.me, &obstacle),
    )
}

/// Reports a node with `auto_join` that has begun to replicate, but has no vote yet.
fn joining(observations: &Observations) -> Option<Problem> {
    let status = observations.join_status.clone().filter(|_| observations.role == Role::Learner)?;
    let me = &observations.me.label;
    Some(Problem::new(
        ProblemCode::NoVote,
        Severity::Critical,
        me,
        &format!("{} isn't a voter yet", short(me)),
        format!("{me} isn't a voter yet: {status}."),
        remedy_for(&observations.me, &Obstacle::AutoJoin(status)),
    ))
}

/// Reports a node that is a cluster of its own, although its options name others.
fn isolated_node_problem(observations: &Observations) -> Option<Problem> {
    let [VoterStatus { label, is_me: true, .. }] = &observations.voters[..] else { return None };
    (observations.founders > 1).then(|| {
        let add = |peer| RemedyCommand::on_peer("add-voter", peer).to_string();
        let commands: Vec<_> = observations.waiting.iter().map(add).collect();
        let remedy = if commands.is_empty() {
            "Unless the others have jobs that you need, start them with empty data directories. `queue status` then prints the commands that add them.".to_owned()
        } else {
            format!("Add the servers that wait: {}.", names(commands.iter().map(String::as_str)))
        };
        Problem::new(
            ProblemCode::AloneByMistake,
            Severity::Warning,
            label,
            &format!("{} is a cluster of its own by mistake", short(label)),
            format!(
                "{label} is a cluster of its own, but its settings name {} servers. The others don't see its jobs.",
                observations.founders
            ),
            remedy,
        )
    })
}

fn no_leader(observations: &Observations) -> Option<Problem> {
    if observations.leader.is_some() {
        return None;
    }
    let me = &observations.me.label;
    if !observations.voters.iter().any(|voter| voter.is_me) {
        return Some(Problem::new(
            ProblemCode::NoVote,
            Severity::Critical,
            me,
            &format!("{} isn't a voter and hears no leader", short(me)),
            format!(
                "{me} isn't a voter and hears no leader: it was removed, or is about to be added."
            ),
            format!(
                "`queue members` on another server shows which. To add {me}, run {} there.",
                RemedyCommand::on_peer("add-voter", &observations.me)
            ),
        ));
    }
    let away = names(observations.lagging.iter().map(|voter| voter.label.as_str()));
    let is_explained = !observations.divergence.differing.is_empty()
        || !observations.stalled.is_empty()
        || observations.other_cluster.is_some();
    let (text, remedy) = if is_explained {
        let text = format!("{me} hears no leader, so its requests wait.");
        (text, "Fix the other critical problems.".to_owned())
    } else if observations.to_spare.is_some() {
        let text = "There is no leader, so all requests wait. A majority of the voters answers and should elect a \
                    leader within seconds.";
        let remedy = "If this lasts, check the voters' logs, the network between them, and their disks: an election needs a quick fsync. \
                    If the others have a leader, this server was removed or replaced while it was down: start it with an empty data directory.";
        (text.to_owned(), remedy.to_owned())
    } else if observations.lagging.iter().any(|voter| voter.has_other_key) {
        let running = observations.lagging.iter().filter(|voter| voter.has_other_key);
        let running = names(running.map(|voter| voter.label.as_str()));
        let text = format!(
            "{me} hears no leader, so its requests wait. It doesn't have the same cluster key as {running}."
        );
        (text, format!("To fix it: {SAME_KEY}."))
    } else {
        let text = format!(
            "There is no leader, so all requests wait: {} of {} don't answer ({away}).",
            observations.lagging.len(),
            count(observations.voters.len() as u64, "voter")
        );
        let remedy = format!(
            "Start {away} again with their data directories. If their addresses have changed, list the new ones in `join` on every \
             server. If their data is lost, run {} here before any restart. Then stop all servers, move their data directories \
             away, and run `queue restore FILE --data-dir DIR` with the settings of one of them.",
            stale_backup(observations)
        );
        (text, remedy)
    };
    let headline = if is_explained {
        format!("{} hears no leader", short(me))
    } else {
        "There is no leader, so all requests wait".to_owned()
    };
    Some(Problem::new(ProblemCode::NoLeader, Severity::Critical, "", &headline, text, remedy))
}

/// The command that saves this server's jobs without a leader.
pub(super) const fn stale_backup(observations: &Observations) -> &'static str {
    match observations.unrepaired {
        (0, _) => "`queue backup --stale FILE`",
        _ => "`queue backup --stale --skip-damaged FILE`",
    }
}

/// Reports a voter that doesn't keep up, and whether the loss of another voter would stop the writes.
fn voter_problem(observations: &Observations, voter: &LaggingVoter) -> Problem {
    let LaggingVoter { label, reason, remedy, has_other_key, transfer, .. } = voter;
    // Without a leader, the writes have already stopped, and another problem reports that.
    let is_last = observations.leader.is_some() && observations.to_spare == Some(0);
    let margin = if is_last { " If another voter fails, all requests will wait." } else { "" };
    let progress = transfer.map(|snapshot_transfer| {
        let [received, total, rate] = [
            snapshot_transfer.received_bytes,
            snapshot_transfer.total_bytes,
            snapshot_transfer.bytes_per_second,
        ]
        .map(bytes);
        format!(" It has received {received} of a snapshot of {total}, at {rate}/s.")
    });
    let text = format!("{reason}.{}{margin}", progress.unwrap_or_default());
    let is_silent =
        observations.voters.iter().any(|voter| voter.label == *label && voter.is_silent);
    let fault = match (has_other_key, is_silent) {
        (true, _) => "doesn't have the same cluster key",
        (false, false) if transfer.is_some() => "is catching up",
        (false, true) => "doesn't answer",
        (false, false) => "doesn't keep up with the cluster",
    };
    Problem::new(
        ProblemCode::VoterLagging,
        Severity::Warning,
        label,
        &format!("{} {fault}", short(label)),
        text,
        format!("To fix it: {remedy}."),
    )
}

fn leaders_lost(observations: &Observations) -> Option<Problem> {
    let is_loss = |cause: LeaderChangeCause| {
        !matches!(cause, LeaderChangeCause::Start | LeaderChangeCause::Transfer)
    };
    let is_recent = |at_ms: u64| observations.now.0.saturating_sub(at_ms) < LOSSES_WITHIN_MS;
    // The lost leader is the leader of the change before. `changes` begins with the latest change.
    let lost: Vec<_> = observations
        .changes
        .windows(2)
        .filter_map(|pair| {
            let [after, before] = pair else { return None };
            (is_loss(after.cause) && is_recent(after.at_ms))
                .then_some((before.leader.as_str(), after))
        })
        .collect();
    if lost.len() <= LOSSES_MAX {
        return None;
    }
    let what = lost.iter().map(|(leader, change)| {
        let how = match change.cause {
            LeaderChangeCause::Crash => "crashed",
            LeaderChangeCause::Hang => "hung",
            LeaderChangeCause::Partition => "was cut off",
            LeaderChangeCause::Start | LeaderChangeCause::Transfer | LeaderChangeCause::Unknown => {
                "fell silent"
            }
        };
        format!("{leader} {how}")
    });
    let what: Vec<_> = what.collect();
    let text = format!("{} leaders were lost in ten minutes: {}.", lost.len(), what.join(", "));
    let remedy =
        "Check the logs of those nodes, the load of their machines and disks, and the network \
                between them."
            .to_owned();
    let headline = format!("{} leaders were lost in ten minutes", lost.len());
    let times = || lost.iter().map(|(_, change)| WallMs(change.at_ms));
    let problem =
        Problem::new(ProblemCode::LeadersLost, Severity::Warning, "", &headline, text, remedy);
    Some(problem.dated(times().min(), times().max()))
}

#[cfg(test)]
mod tests {
    use super::{super::observations::tests::seen_by, *};
    use crate::node::routing::LeaderChange;

    fn texts(observations: &Observations) -> Vec<String> {
        problems(observations).into_iter().map(|problem| problem.text).collect()
    }

    fn of_three(change: impl Fn(&mut Observations)) -> Observations {
        let mut observations = seen_by("n1", ["n1", "n2", "n3"]);
        change(&mut observations);
        observations
    }

    fn lags(label: &str) -> LaggingVoter {
        LaggingVoter {
            label: label.to_owned(),
            address: "h:1".to_owned(),
            reason: format!("{label} does not answer"),
            remedy: format!("`queue replace-voter {label}`"),
            has_other_key: false,
            transfer: None,
        }
    }

    // Situation: a voter is down, or doesn't keep up. Claim: the problem names the voter and the fix, and says
    // whether another loss would stop the writes.
    #[test]
    fn a_lagging_voter_is_named() {
        let of = |to_spare| {
            of_three(|observations| {
                (observations.lagging, observations.to_spare) = (vec![lags("n3")], to_spare);
            })
        };
        let [problem] = &problems(&of(Some(0)))[..] else { panic!("one") };
        assert_eq!(
            problem.text,
            "n3 does not answer. If another voter fails, all requests will wait."
        );
        assert_eq!(problem.remedy, "To fix it: `queue replace-voter n3`.");
        assert_eq!(texts(&of(Some(1))), ["n3 does not answer."], "of five");
    }

    #[test]
    fn without_a_leader_it_is_said_who_is_missing() {
        let alone = of_three(|observations| {
            (observations.leader, observations.to_spare) = (None, None);
            observations.lagging = vec![lags("n2"), lags("n3")];
        });
        let texts = texts(&alone);
        assert!(texts[0].ends_with("2 of 3 voters don't answer (n2 and n3)."), "{texts:?}");
        assert_eq!(texts[1..], ["n2 does not answer.", "n3 does not answer."], "they have stopped");
        let between = problems(&of_three(|observations| observations.leader = None));
        assert!(between[0].text.contains("should elect a leader"), "{between:?}");
    }

    #[test]
    fn a_server_that_is_alone_by_mistake_is_told() {
        let codes = |founders| {
            let observations = Observations { founders, ..seen_by("n1", ["n1"]) };
            problems(&observations).into_iter().map(|problem| problem.code).collect::<Vec<_>>()
        };
        assert_eq!([codes(1), codes(3)], [vec![], vec![ProblemCode::AloneByMistake]]);
        assert_eq!(
            texts(&of_three(|observations| observations.founders = 5)),
            [""; 0],
            "it has others"
        );
    }

    #[test]
    fn a_node_in_no_cluster_says_how_to_join() {
        let fresh = Observations { role: Role::Fresh, leader: None, ..seen_by("n1", []) };
        let [problem] = &problems(&fresh)[..] else { panic!("one") };
        assert!(problem.remedy.contains("`queue add-voter n1 --peer-addr h:1`"), "{problem:?}");
        let removed = Observations { role: Role::Follower, leader: None, ..seen_by("n1", ["n2"]) };
        assert_eq!(problems(&removed)[0].code, ProblemCode::NoVote);
    }

    #[test]
    fn leaders_that_are_lost_again_and_again_are_named() {
        let change = |term: u64, cause| LeaderChange {
            term,
            leader: format!("n{}", term % 3 + 1),
            at_ms: 1_000_000_000 - 60_000 * (10 - term),
            gap_ms: 0,
            cause,
        };
        let of = |causes: [LeaderChangeCause; 4]| {
            let changes = causes.into_iter().zip([4, 3, 2, 1]);
            let changes = changes.map(|(cause, term)| change(term, cause)).collect();
            texts(&of_three(|observations| observations.changes = Vec::clone(&changes)))
        };
        let lost = of([
            LeaderChangeCause::Crash,
            LeaderChangeCause::Hang,
            LeaderChangeCause::Partition,
            LeaderChangeCause::Start,
        ]);
        let expected = "3 leaders were lost in ten minutes: n1 crashed, n3 hung, n2 was cut off.";
        assert_eq!(lost, [expected]);
        assert_eq!(
            of([
                LeaderChangeCause::Crash,
                LeaderChangeCause::Transfer,
                LeaderChangeCause::Hang,
                LeaderChangeCause::Start
            ]),
            [""; 0]
        );
    }
}
