//! Finds problems of gossip: wrong keys, wrong clocks, and networks that drop UDP.

use membership::SKEW_MS_MAX;

use super::{
    observations::{Observations, VoterStatus},
    problem::{Problem, ProblemCode, Severity},
    text::{names, short},
};

/// Says what is lost without gossip.
const SO: &str =
    "Until that is fixed, the jobs of a dead worker may wait until their leases run out.";

pub(super) fn problems(observations: &Observations) -> Option<Problem> {
    let (me, problems) = (&observations.me.label, &observations.gossip);
    let others = names(problems.unreachable_by_udp.iter().map(String::as_str));
    let is_far_off = |voter: &VoterStatus| {
        problems.unreachable_by_udp.contains(&voter.label)
            && voter.clock_ms.is_some_and(|ms| ms.unsigned_abs() > SKEW_MS_MAX)
    };
    let (code, headline, text, remedy) = if problems.has_unopened {
        let from = if others.is_empty() {
            "A worker or a server of another cluster may send it.".to_owned()
        } else {
            format!("It gets no valid gossip from {others}.")
        };
        (
            ProblemCode::GossipUnreadable,
            format!("{} receives gossip that it can't open", short(me)),
            format!("{me} receives gossip that it can't open. {from} {SO}"),
            "Give all servers and workers the same `gossip_key_file` and the same `cluster`. Without that file, servers need the \
             same `cluster_key_file`, and workers a valid token."
                .to_owned(),
        )
    } else if problems.has_stale || observations.voters.iter().any(is_far_off) {
        let from = if others.is_empty() { "a worker or a server" } else { &others };
        let seconds = SKEW_MS_MAX / 1000;
        (
            ProblemCode::ClockOff,
            format!("{} drops gossip because a clock is wrong", short(me)),
            format!(
                "{me} drops the gossip of {from}, because their clocks differ by more than {seconds} s. {SO}"
            ),
            "Correct the wrong clock, and synchronize the machines of all servers and workers (NTP).".to_owned(),
        )
    } else if others.is_empty() {
        return None;
    } else {
        let address = &observations.me.address;
        (
            ProblemCode::GossipBlocked,
            format!("{} doesn't reach other voters over UDP", short(me)),
            format!("{me} reaches {others} over TCP, but not over UDP. {SO}"),
            format!(
                "Let UDP through between the servers, on the same ports as TCP ({address} for {me}), and turn `gossip` on \
                 everywhere."
            ),
        )
    };
    Some(Problem::new(code, Severity::Warning, me, &headline, text, remedy))
}

#[cfg(test)]
mod tests {
    use super::{super::observations::tests::seen_by, *};
    use crate::node::health::GossipProblems;

    #[test]
    fn a_clock_that_is_far_off_is_no_closed_port() {
        let mut observations = seen_by("n1", ["n1", "n2", "n3"]);
        observations.gossip.has_stale = true;
        assert!(
            problems(&observations)
                .unwrap()
                .text
                .contains("gossip of a worker or a server, because")
        );
        observations.gossip =
            GossipProblems { unreachable_by_udp: vec!["n3".into()], ..GossipProblems::default() };
        for (clock_ms, code) in [(-31_000, "clock_off"), (2_000, "gossip_blocked")] {
            observations.voters[2].clock_ms = Some(clock_ms);
            assert_eq!(problems(&observations).unwrap().code.as_str(), code);
        }
    }

    #[test]
    fn a_wrong_key_and_a_closed_port_are_told_apart() {
        let of = |unreachable_by_udp: &[&str], has_unopened| {
            let unreachable_by_udp =
                unreachable_by_udp.iter().map(|label| (*label).to_owned()).collect();
            let gossip = GossipProblems { unreachable_by_udp, has_unopened, has_stale: false };
            let problem = problems(&Observations { gossip, ..seen_by("n1", ["n1", "n2", "n3"]) });
            problem.map(|problem| (problem.code.as_str(), problem.text.replace(SO, "")))
        };
        assert_eq!(of(&[], false), None);
        let expected = "n1 reaches n2 and n3 over TCP, but not over UDP. ".to_owned();
        assert_eq!(of(&["n2", "n3"], false), Some(("gossip_blocked", expected)));
        let expected =
            "n1 receives gossip that it can't open. It gets no valid gossip from n3. ".to_owned();
        assert_eq!(of(&["n3"], true), Some(("gossip_unreadable", expected)));
        let expected = "n1 receives gossip that it can't open. A worker or a server of another cluster may send it. ";
        assert_eq!(of(&[], true), Some(("gossip_unreadable", expected.to_owned())));
    }
}
