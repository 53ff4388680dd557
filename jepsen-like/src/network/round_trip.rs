//! Nodes that are far apart for a whole run.

use std::{fmt, net::Ipv4Addr, str::FromStr, time::Duration};

use super::{Impairment, Rule, RuleAction};

/// The longest round trip that can be asked for, ms.
const ROUND_TRIP_MS_MAX: u32 = 400;

/// The round trips between the nodes. Each packet takes up to a fifth longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InjectedRoundTrips {
    /// Between all nodes but the last, ms.
    near_ms: u32,
    /// Between the last node and the others, ms.
    far_ms: u32,
}

impl InjectedRoundTrips {
    /// The longest round trip.
    pub(crate) fn longest(self) -> Duration {
        Duration::from_millis(self.near_ms.max(self.far_ms).into())
    }

    /// The links between nodes with these addresses, as rules that would drop their packets, and the delay of each group.
    pub(super) fn links(self, nodes: &[Ipv4Addr]) -> [(Vec<Rule>, Impairment); 2] {
        let (near, far) = nodes.split_at(nodes.len().saturating_sub(1));
        let between = |from, to| Rule::between(from, to, RuleAction::Drop);
        let delayed = |round_trip_ms: u32| {
            let one_way = Duration::from_millis(round_trip_ms.into()) / 2;
            Impairment { late: [one_way, one_way * 6 / 5], ..Impairment::default() }
        };
        [
            (between(near, near), delayed(self.near_ms)),
            ([between(near, far), between(far, near)].concat(), delayed(self.far_ms)),
        ]
    }
}

impl FromStr for InjectedRoundTrips {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (near, far) = text.split_once(',').unwrap_or((text, text));
        let ms = |text: &str| {
            let ms = text.trim().trim_end_matches("ms").parse().ok();
            ms.filter(|ms| *ms <= ROUND_TRIP_MS_MAX)
        };
        let distance = ms(near).zip(ms(far)).map(|(near_ms, far_ms)| Self { near_ms, far_ms });
        distance.ok_or_else(|| {
            format!("up to {ROUND_TRIP_MS_MAX} ms, such as `80`, or `2,80` for one far node")
        })
    }
}

impl fmt::Display for InjectedRoundTrips {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "round trips of {} ms", self.near_ms)?;
        if self.far_ms != self.near_ms {
            write!(f, ", and {} ms to the last node", self.far_ms)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_number_is_for_the_links_of_the_last_node() {
        let nodes = [1, 2, 3].map(|number| Ipv4Addr::new(10, 77, number, 1));
        let [(near, short), (far, long)] =
            "2,80ms".parse::<InjectedRoundTrips>().unwrap().links(&nodes);
        assert_eq!((near.len(), far.len()), (2, 4));
        assert!(far.iter().all(|rule| [rule.from, rule.to].contains(&nodes[2])));
        assert_eq!(short.late[0], Duration::from_millis(1));
        assert_eq!(long.late, [40, 48].map(Duration::from_millis));
        assert_eq!("80".parse(), Ok(InjectedRoundTrips { near_ms: 80, far_ms: 80 }));
        assert!(
            ["", "-1", "401", "1,2,3"]
                .iter()
                .all(|text| text.parse::<InjectedRoundTrips>().is_err())
        );
    }
}
