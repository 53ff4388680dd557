//! Words the reason and the remedy for a voter that doesn't keep up.

use raft::{LagReason, Peer, VoterLag};

use crate::node::common::RemedyCommand;

/// The fix for servers that don't trust each other.
pub(crate) const SAME_KEY: &str = "give all servers the same keys in `cluster_key_file`, and restart the server whose file you \
    change. `queue ca` prints the same on servers with the same keys. Keep the data directories";

/// The facts beside the lag itself that decide on a remedy.
#[derive(Debug, Clone, Default)]
pub(super) struct LagContext {
    /// The address on which the voter listens, if it isn't the configured one.
    pub(super) moved_to: Option<String>,
    /// A server without data that could take the voter's place.
    pub(super) replacement: Option<Peer>,
    /// Whether there is a leader, which every change of the voters needs.
    pub(super) has_leader: bool,
    /// Whether the number of voters is even, as it is after a replacement with another name was added.
    pub(super) has_extra_voter: bool,
    /// Whether the voter is catching up from a snapshot.
    pub(super) gets_snapshot: bool,
}

/// Says why a voter doesn't keep up: a sentence without its full stop.
pub(super) fn reason(VoterLag { voter, lag }: &VoterLag, context: &LagContext) -> String {
    let Peer { label, address, .. } = voter;
    if let Some(moved_to) = &context.moved_to {
        return format!(
            "{label} listens on {moved_to}, but the other voters expect it at {address}"
        );
    }
    match lag {
        LagReason::Distrusted(reason) => format!("{label} runs at {address}, but {reason}"),
        LagReason::Replaced { label: other } if other == label => {
            format!("{label} runs at {address}, but without the data directory of the voter")
        }
        LagReason::Replaced { label: other } => {
            format!("{other} answers at {address}, where the other voters expect {label}")
        }
        LagReason::Behind { .. } => format!("{label} is behind: {lag}"),
        LagReason::Voteless => format!(
            "{label} has caught up but isn't a voter yet, because adding it was interrupted"
        ),
        LagReason::Unreached { .. } | LagReason::Moved { .. } | LagReason::OtherCluster { .. } => {
            format!("{label} doesn't answer at {address}: {lag}")
        }
    }
}

/// Says what to do about it: a sentence without its capital letter and its full stop.
pub(super) fn remedy(VoterLag { voter, lag }: &VoterLag, context: &LagContext) -> String {
    let label = &voter.label;
    let add = |peer: &Peer| RemedyCommand::on_peer("add-voter", peer);
    let replace = |peer: &Peer| RemedyCommand::on_peer("replace-voter", peer);
    let remove = RemedyCommand::on("remove-voter", label);
    let start = format!("start {label} with its old data directory");
    match (lag, &context.moved_to, &context.replacement) {
        (LagReason::Distrusted(_), ..) => SAME_KEY.to_owned(),
        (LagReason::Behind { .. }, ..) if context.gets_snapshot => {
            "wait until it has caught up".to_owned()
        }
        (LagReason::Behind { .. }, ..) => {
            "if this lasts, check its log, its disk, and the network between it and the leader"
                .to_owned()
        }
        (LagReason::Voteless, ..) if context.has_leader => format!("{}, or {remove}", add(voter)),
        (LagReason::Voteless, ..) => "wait until there is a leader".to_owned(),
        (_, Some(address), _) if context.has_leader => {
            let moved = Peer { address: address.clone(), ..voter.clone() };
            format!("run {} on another server than {label}", add(&moved))
        }
        (_, Some(_), _) => {
            "list the new addresses of all voters in `join` on every server, and restart them"
                .to_owned()
        }
        (LagReason::Replaced { label: other }, _, None)
            if other != label && voter.address.parse::<std::net::SocketAddr>().is_err() =>
        {
            format!(
                "check DNS, which may still have an old address for {}. Otherwise {start}, at an address of its own",
                voter.address
            )
        }
        _ if !context.has_leader => start,
        (.., Some(new)) if new.label == *label => {
            format!("{start} or, if that is lost, run {}", replace(new))
        }
        (.., Some(new)) => {
            format!("{start} or, if {} replaces it, run {} and then {remove}", new.label, add(new))
        }
        _ if context.has_extra_voter => format!(
            "{start}, or with an empty one if that is lost. If another voter has replaced it, run {remove}"
        ),
        (LagReason::Replaced { .. }, ..) => format!("{start}, at an address of its own"),
        _ => format!(
            "start it; if its data is lost, start it with an empty directory and run {}",
            replace(voter)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_server_under_a_name_may_be_stale_dns() {
        for (address, is_name) in [("h3:1", true), ("127.0.0.1:1", false)] {
            let voter = Peer { id: 3, label: "n3".into(), address: address.into() };
            let lag = VoterLag { voter, lag: LagReason::Replaced { label: "n2".into() } };
            assert_eq!(remedy(&lag, &LagContext::default()).contains("DNS"), is_name);
        }
    }

    #[test]
    fn without_a_leader_no_remedy_changes_the_voters() {
        let voter = Peer { id: 3, label: "n3".into(), address: "h3:1".into() };
        let contexts = [
            LagContext { has_extra_voter: true, ..LagContext::default() },
            LagContext { moved_to: Some("h4:1".into()), ..LagContext::default() },
            LagContext { replacement: Some(voter.clone()), ..LagContext::default() },
        ];
        for lag in [LagReason::Unreached { reason: "refused".into() }, LagReason::Voteless] {
            let lag = VoterLag { voter: voter.clone(), lag };
            for context in contexts.clone() {
                assert!(!remedy(&lag, &context).contains("-voter"), "{lag:?} {context:?}");
                assert!(
                    remedy(&lag, &LagContext { has_leader: true, ..context }).contains("-voter")
                );
            }
        }
    }
}
