//! The rules of the hub for packets between two nodes, in the format of iptables.

use std::{fmt::Write as _, net::Ipv4Addr};

/// A rule for the packets from one address to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) from: Ipv4Addr,
    pub(crate) to: Ipv4Addr,
    pub(crate) effect: RuleAction,
}

/// The protocols between nodes: Raft uses TCP, gossip uses UDP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Tcp,
    Udp,
}

/// The effect of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RuleAction {
    /// Drops all packets, TCP and UDP, without notice.
    Drop,
    /// All TCP is dropped, UDP passes.
    DropTcp,
    /// All UDP is dropped, TCP passes.
    DropUdp,
    /// Each TCP segment is answered with a reset to its sender, and dropped.
    ResetTcp,
    /// This many of 100 datagrams are dropped, at random.
    LoseUdp(u8),
    /// Datagrams are counted, and go on to the rules that follow.
    CountUdp,
}

impl Rule {
    /// Makes a rule for each pair of an address in `from` and one in `to`.
    pub(crate) fn between(from: &[Ipv4Addr], to: &[Ipv4Addr], effect: RuleAction) -> Vec<Self> {
        let pairs = from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to)));
        pairs.filter(|(from, to)| from != to).map(|(from, to)| Self { from, to, effect }).collect()
    }

    /// Whether it drops every packet of this protocol between these addresses.
    pub(super) fn takes(&self, from: Ipv4Addr, to: Ipv4Addr, protocol: Option<Protocol>) -> bool {
        let drops = match self.effect {
            RuleAction::Drop => true,
            RuleAction::DropTcp => protocol == Some(Protocol::Tcp),
            RuleAction::DropUdp => protocol == Some(Protocol::Udp),
            RuleAction::ResetTcp | RuleAction::LoseUdp(_) | RuleAction::CountUdp => false,
        };
        drops && (self.from, self.to) == (from, to)
    }

    fn arguments(&self) -> String {
        let (from, to) = (self.from, self.to);
        let effect = match self.effect {
            RuleAction::Drop => "-j DROP".to_owned(),
            RuleAction::DropTcp => "-p tcp -j DROP".to_owned(),
            RuleAction::DropUdp => "-p udp -j DROP".to_owned(),
            RuleAction::ResetTcp => "-p tcp -j REJECT --reject-with tcp-reset".to_owned(),
            RuleAction::LoseUdp(percent) => format!(
                "-p udp -m statistic --mode random --probability {}.{:02} -j DROP",
                percent / 100,
                percent % 100
            ),
            RuleAction::CountUdp => "-p udp".to_owned(),
        };
        format!("-A FORWARD -s {from}/32 -d {to}/32 {effect}")
    }
}

/// The input of `iptables-restore`, which replaces the whole filter table at once.
pub(super) fn script(rules: &[Rule]) -> String {
    let mut script =
        "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD ACCEPT [0:0]\n:OUTPUT ACCEPT [0:0]\n".to_owned();
    for rule in rules {
        writeln!(script, "{}", rule.arguments()).expect("into a string");
    }
    script.push_str("COMMIT\n");
    script
}

/// The packet counts of `iptables -L FORWARD -nvx`: after the chain's line and the columns' names, one
/// rule a line, the count first.
pub(super) fn packets(listing: &str) -> Vec<u64> {
    listing
        .lines()
        .skip(2)
        .filter_map(|line| line.split_whitespace().next()?.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Ipv4Addr = Ipv4Addr::new(10, 77, 1, 1);
    const B: Ipv4Addr = Ipv4Addr::new(10, 77, 2, 1);
    const C: Ipv4Addr = Ipv4Addr::new(10, 77, 3, 1);

    #[test]
    fn rules_are_for_ordered_pairs_of_two_nodes() {
        let rules = Rule::between(&[A, B], &[B, C], RuleAction::Drop);
        let pairs: Vec<_> = rules.iter().map(|rule| (rule.from, rule.to)).collect();
        assert_eq!(pairs, [(A, B), (A, C), (B, C)]);
    }

    #[test]
    fn the_script_replaces_the_whole_table() {
        let rule = |effect| Rule { from: A, to: B, effect };
        let rules = [
            rule(RuleAction::Drop),
            rule(RuleAction::DropTcp),
            rule(RuleAction::DropUdp),
            rule(RuleAction::ResetTcp),
            rule(RuleAction::CountUdp),
            rule(RuleAction::LoseUdp(60)),
            rule(RuleAction::LoseUdp(5)),
            rule(RuleAction::LoseUdp(100)),
        ];
        let expected = "\
*filter
:INPUT ACCEPT [0:0]
:FORWARD ACCEPT [0:0]
:OUTPUT ACCEPT [0:0]
-A FORWARD -s 10.77.1.1/32 -d 10.77.2.1/32 -j DROP
-A FORWARD -s 10.77.1.1/32 -d 10.77.2.1/32 -p tcp -j DROP
-A FORWARD -s 10.77.1.1/32 -d 10.77.2.1/32 -p udp -j DROP
-A FORWARD -s 10.77.1.1/32 -d 10.77.2.1/32 -p tcp -j REJECT --reject-with tcp-reset
-A FORWARD -s 10.77.1.1/32 -d 10.77.2.1/32 -p udp
-A FORWARD -s 10.77.1.1/32 -d 10.77.2.1/32 -p udp -m statistic --mode random --probability 0.60 -j DROP
-A FORWARD -s 10.77.1.1/32 -d 10.77.2.1/32 -p udp -m statistic --mode random --probability 0.05 -j DROP
-A FORWARD -s 10.77.1.1/32 -d 10.77.2.1/32 -p udp -m statistic --mode random --probability 1.00 -j DROP
COMMIT
";
        assert_eq!(script(&rules), expected);
    }

    #[test]
    fn counts_are_read_in_the_order_of_the_rules() {
        let listing = "\
Chain FORWARD (policy ACCEPT 0 packets, 0 bytes)
    pkts      bytes target     prot opt in     out     source               destination
      17     1020 DROP       0    --  *      *       10.77.1.1            10.77.2.1
       0        0 DROP       17   --  *      *       10.77.2.1            10.77.1.1
";
        assert_eq!(packets(listing), [17, 0]);
        assert!(packets("").is_empty());
    }
}
