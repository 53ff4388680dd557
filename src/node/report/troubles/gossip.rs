//! Finds problems of gossip: wrong keys, and networks that drop UDP.

use super::{
    seen::Seen,
    trouble::{Severity, Trouble, TroubleCode},
    words::{names, short},
};

/// Says what is lost without gossip.
const SO: &str =
    "Until that is fixed, the jobs of a dead worker may wait until their leases run out.";

pub(super) fn troubles(seen: &Seen) -> Option<Trouble> {
    let (me, faults) = (&seen.me.label, &seen.gossip);
    let others = names(faults.unheard.iter().map(String::as_str));
    let (code, headline, text, mend) = if faults.has_unopened {
        let from = if others.is_empty() {
            "A worker or a server of another cluster may send it.".to_owned()
        } else {
            format!("It gets no valid gossip from {others}.")
        };
        (
            TroubleCode::GossipUnreadable,
            format!("{} receives gossip that it can't open", short(me)),
            format!("{me} receives gossip that it can't open. {from} {SO}"),
            "Give all servers and workers the same `gossip_key_file` and the same `cluster`."
                .to_owned(),
        )
    } else if others.is_empty() {
        return None;
    } else {
        let address = &seen.me.address;
        (
            TroubleCode::GossipBlocked,
            format!("{} doesn't reach other voters over UDP", short(me)),
            format!("{me} reaches {others} over TCP, but not over UDP. {SO}"),
            format!(
                "Let UDP through between the servers, on the same ports as TCP ({address} for {me}), and turn `gossip` on \
                 everywhere."
            ),
        )
    };
    Some(Trouble::new(code, Severity::Warning, me, &headline, text, mend))
}

#[cfg(test)]
mod tests {
    use super::{super::seen::tests::seen_by, *};
    use crate::node::health::GossipFaults;

    #[test]
    fn a_wrong_key_and_a_closed_port_are_told_apart() {
        let of = |unheard: &[&str], has_unopened| {
            let unheard = unheard.iter().map(|label| (*label).to_owned()).collect();
            let gossip = GossipFaults { unheard, has_unopened };
            let trouble = troubles(&Seen { gossip, ..seen_by("n1", ["n1", "n2", "n3"]) });
            trouble.map(|trouble| (trouble.code.as_str(), trouble.text.replace(SO, "")))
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
