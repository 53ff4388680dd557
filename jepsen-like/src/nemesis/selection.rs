//! Chooses the classes of faults for a run: those named by the user, or as many as work here and fit into the time.

use std::{collections::BTreeMap, time::Duration};

use clap::ValueEnum as _;

use super::FaultClass;
use crate::{
    doctor::Capability,
    exit::RunError,
    network::{self, NetworkMode},
    setup::print_progress,
};
use jepsen_like::random::SeededRng;

/// The average time of a fault and the pause after it.
const TAKES: Duration = Duration::from_secs(5);

/// The classes of a run, and those left out.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct EnabledFaultClasses {
    pub(crate) classes: Vec<FaultClass>,
    /// Whether the user named these classes. Then the run is unknown unless it injects them all.
    pub(crate) are_named: bool,
    /// By class: the reason why it is left out.
    pub(crate) left_out: BTreeMap<String, String>,
}

/// The classes by the capability that they require, in the order of the command line.
pub(crate) fn classes_by_capability() -> BTreeMap<Capability, Vec<String>> {
    let mut by_means = BTreeMap::<Capability, Vec<String>>::new();
    for class in FaultClass::value_variants() {
        by_means.entry(class.capability()).or_default().push(class.name());
    }
    by_means
}

/// The network that the named faults need, or the best one available.
pub(crate) fn network_mode(
    named: &[FaultClass],
    by_proxies: bool,
) -> Result<NetworkMode, RunError> {
    let capability: Vec<Capability> = named.iter().map(|class| class.capability()).collect();
    if by_proxies {
        return Ok(NetworkMode::Proxies);
    }
    if !capability.is_empty() && !capability.iter().any(|capability| capability.is_of_the_network())
    {
        return Ok(NetworkMode::Loopback);
    }
    match network::obstacle() {
        None => Ok(NetworkMode::Namespaces),
        Some(obstacle) if capability.iter().copied().any(Capability::needs_namespaces) => {
            Err(RunError::Unable(obstacle))
        }
        Some(obstacle) => {
            print_progress(&format!(
                "{obstacle}\nconnecting the nodes through proxies instead: they can cut links and lose datagrams, but not \
                 delay, duplicate or damage packets, and the nodes get no host names"
            ));
            Ok(NetworkMode::Proxies)
        }
    }
}

/// Knows which faults work on this machine.
pub(crate) struct FaultSelector {
    nodes: u8,
    network_mode: NetworkMode,
    has_test_build: bool,
    /// Whether the nodes have small disks.
    has_disks: bool,
    /// The capabilities that were tried, with the reason if one doesn't work.
    tried: BTreeMap<Capability, Option<String>>,
}

impl FaultSelector {
    /// For a cluster of this size on this network, which the process has already entered.
    pub(crate) const fn new(nodes: u8, network_mode: NetworkMode, has_test_build: bool) -> Self {
        Self { nodes, network_mode, has_test_build, has_disks: false, tried: BTreeMap::new() }
    }

    /// Notes whether the nodes have small disks.
    pub(crate) fn with_disks(self, has_disks: bool) -> Self {
        Self { has_disks, ..self }
    }

    /// The reason why a class can't be injected.
    fn obstacle(&mut self, class: FaultClass) -> Option<String> {
        let least = class.nodes_min();
        if self.nodes < least {
            return Some(format!("needs {least} nodes"));
        }
        if class.loses_data() && self.nodes.is_multiple_of(2) {
            return Some("needs an odd number of nodes".to_owned());
        }
        let (capability, network_mode) = (class.capability(), self.network_mode);
        if capability == Capability::TestBuild && !self.has_test_build {
            return Some("needs the server's test build: --test-build".to_owned());
        }
        if capability == Capability::Mounts {
            let why = "needs small disks, or the server's test build: --test-build";
            return (!self.has_disks && !self.has_test_build).then(|| why.to_owned());
        }
        self.tried
            .entry(capability)
            .or_insert_with(|| capability.try_out(network_mode).err())
            .clone()
    }

    /// Chooses these classes. Fails if one can't be injected.
    pub(crate) fn choose_named(
        &mut self,
        named: &[FaultClass],
    ) -> Result<EnabledFaultClasses, RunError> {
        let refused = named.iter().find_map(|class| Some((class, self.obstacle(*class)?)));
        refused.map_or_else(
            || {
                Ok(EnabledFaultClasses {
                    classes: named.to_vec(),
                    are_named: true,
                    ..EnabledFaultClasses::default()
                })
            },
            |(class, why)| Err(RunError::Unable(format!("{}: {why}", class.name()))),
        )
    }

    /// Chooses as many working classes as fit into the time, except the scripted ones.
    pub(crate) fn choose(&mut self, time: Duration, seed: u64) -> EnabledFaultClasses {
        let mut choice = EnabledFaultClasses::default();
        for class in FaultClass::value_variants().iter().filter(|class| !class.is_scripted()) {
            match self.obstacle(*class) {
                Some(why) => drop(choice.left_out.insert(class.name(), why)),
                None => choice.classes.push(*class),
            }
        }
        choice.print_unavailable();
        choice.keep(time, &mut SeededRng::of(seed));
        choice
    }
}

impl EnabledFaultClasses {
    /// Prints the classes that don't work here, and what they need.
    fn print_unavailable(&self) {
        let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
        for (class, why) in &self.left_out {
            by_reason.entry(why).or_default().push(class);
        }
        for (why, classes) in by_reason {
            print_progress(&format!("left out: {}: {why}", classes.join(", ")));
        }
    }

    /// Drops random classes until the rest fits into the time. Many short runs then cover all classes.
    fn keep(&mut self, time: Duration, random: &mut SeededRng) {
        let room = usize::try_from(time.as_secs() / TAKES.as_secs()).unwrap_or(usize::MAX).max(1);
        while self.classes.len() > room {
            let place = random.below(self.classes.len() as u64);
            let class = self.classes.remove(usize::try_from(place).expect("it was a length"));
            self.left_out.insert(class.name(), "the run is too short for all classes".to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_of_dns_are_impossible_behind_proxies() {
        let mut selector = FaultSelector::new(3, NetworkMode::Proxies, false);
        for class in [FaultClass::DnsSlow, FaultClass::DnsDown] {
            assert!(matches!(selector.choose_named(&[class]), Err(RunError::Unable(_))));
        }
    }

    #[test]
    fn a_short_run_makes_as_many_classes_as_it_has_time_for_and_tells_the_others() {
        let all = FaultClass::value_variants().to_vec();
        let kept = |seconds, seed| {
            let mut choice =
                EnabledFaultClasses { classes: all.clone(), ..EnabledFaultClasses::default() };
            choice.keep(Duration::from_secs(seconds), &mut SeededRng::of(seed));
            assert_eq!(choice.classes.len() + choice.left_out.len(), all.len());
            choice.classes
        };
        assert_eq!(kept(30, 7).len(), 6);
        assert_eq!(kept(1, 7).len(), 1);
        assert_eq!(kept(3600, 7), all);
        assert_eq!(kept(30, 7), kept(30, 7));
        assert_ne!(kept(30, 7), kept(30, 8));
    }
}
