//! Injects one random fault after another, and records each.

use std::time::{Duration, Instant};

use jepsen_like::watch::{Fault, Record, is_change};

use super::{FaultClass, FaultEvidence, FaultParams, StartedFault, leader};
use crate::{
    cluster::Cluster, exit::RunError, recorder::Recorder, report::FaultReport,
    setup::print_progress,
};
use jepsen_like::random::SeededRng;

/// The possible lengths of a fault, ms.
const LASTS_MS: [u64; 5] = [300, 1_000, 2_000, 3_000, LONGEST_MS];
const LONGEST_MS: u64 = 5_000;
/// The possible pauses after a fault, ms. One of four is long.
const REST_MS: [u64; 4] = [700, 1_500, 2_500, 6_000];

/// Schedules and injects the faults of a run.
pub(crate) struct Nemesis<'a> {
    classes: &'a [FaultClass],
    recorder: &'a Recorder,
    is_verbose: bool,
    random: SeededRng,
    /// The classes that were not drawn since all were.
    left: Vec<FaultClass>,
    /// A fault that left no evidence, and comes next.
    again: Option<PlannedFault>,
    pub(crate) happened: Vec<FaultReport>,
}

/// The choices for one fault.
#[derive(Clone, Copy)]
struct PlannedFault {
    class: FaultClass,
    params: FaultParams,
    lasts: Duration,
    rest: Duration,
}

impl PlannedFault {
    /// The same fault for the longest time, if it may have been too short to leave evidence.
    fn again(self, evidence: &FaultEvidence) -> Option<Self> {
        let lasts = Duration::from_millis(LONGEST_MS);
        let was_too_short = matches!(evidence, FaultEvidence::None(_)) && self.lasts < lasts;
        was_too_short.then_some(Self { lasts, ..self })
    }
}

impl<'a> Nemesis<'a> {
    /// Faults of these classes, drawn from the seed.
    pub(crate) fn new(
        classes: &'a [FaultClass],
        seed: u64,
        recorder: &'a Recorder,
        is_verbose: bool,
    ) -> Self {
        let (random, left, happened) = (SeededRng::of(seed), vec![], vec![]);
        Self { classes, recorder, is_verbose, random, left, again: None, happened }
    }

    /// Whether there are faults to inject.
    pub(crate) const fn is_wanted(&self) -> bool {
        !self.classes.is_empty()
    }

    /// Whether the last fault was too short to leave evidence. The next one is then the same fault for a longer time.
    pub(crate) const fn repeats(&self) -> bool {
        self.again.is_some()
    }

    /// Injects the next fault, waits, and heals it. Returns the pause to make then. `changing` names a node that an
    /// operator has stopped meanwhile.
    pub(crate) fn next(
        &mut self,
        cluster: &mut Cluster,
        changing: Option<&str>,
    ) -> Result<Duration, RunError> {
        let planned = self.again.take().unwrap_or_else(|| {
            plan(&mut self.random, &mut self.left, self.classes, self.recorder.begun())
        });
        let PlannedFault { class, params, lasts, rest } = planned;
        let leads = leader(cluster).map(|index| cluster.nodes[index].label.clone());
        let t = self.recorder.now();
        let StartedFault { nodes, mut fault, took } = class.begin(cluster, &params)?;
        fault.last(cluster, lasts)?;
        let until = self.recorder.now();
        let evidence = fault.end(cluster)?;
        self.again = planned.again(&evidence);
        let count = cluster.nodes.len();
        let record = Fault {
            t,
            until,
            healed: self.recorder.now(),
            class: class.name(),
            hits_leader: leads.is_some_and(|leads| nodes.contains(&leads)),
            has_majority: class.leaves_majority(count)
                && changing.is_none_or(|changing| is_spared(&nodes, changing, count)),
            nodes,
            in_force: true,
            took: took.and_then(|took| u64::try_from(took.as_nanos()).ok()),
        };
        self.keep(record, evidence);
        Ok(rest)
    }

    /// Kills the leader, and starts it again after this time.
    pub(crate) fn kill_leader(
        &mut self,
        cluster: &mut Cluster,
        lasts: Duration,
    ) -> Result<(), RunError> {
        self.inject(cluster, FaultClass::Kill, 0, lasts)
    }

    /// Injects this fault out of turn, at the leader if it has a choice. `number` selects its variant.
    pub(crate) fn inject(
        &mut self,
        cluster: &mut Cluster,
        class: FaultClass,
        number: u64,
        lasts: Duration,
    ) -> Result<(), RunError> {
        let params = FaultParams { hits_leader: true, number, epoch: self.recorder.begun() };
        self.again = Some(PlannedFault { class, params, lasts, rest: Duration::ZERO });
        self.next(cluster, None).map(drop)
    }

    /// Keeps what is over, in the history and for the report.
    pub(crate) fn keep(&mut self, fault: Fault, evidence: FaultEvidence) {
        let happened = FaultReport::from(&fault).with(evidence);
        let fault = Fault { in_force: happened.in_force, ..fault };
        if self.is_verbose && !is_change(&happened.class) {
            print_progress(&format!("  {happened}"));
        }
        self.happened.push(happened);
        self.recorder.watch(|_| Some(Record::Fault(fault)));
    }
}

/// The next fault: of the classes that were not drawn yet, while there are any.
fn plan(
    random: &mut SeededRng,
    left: &mut Vec<FaultClass>,
    all: &[FaultClass],
    epoch: Instant,
) -> PlannedFault {
    if left.is_empty() {
        *left = all.to_vec();
    }
    let place = usize::try_from(random.below(left.len() as u64)).expect("it was a length");
    let class = left.swap_remove(place);
    PlannedFault {
        class,
        params: FaultParams { hits_leader: random.below(2) == 0, number: random.next(), epoch },
        lasts: Duration::from_millis(*random.one_of(&LASTS_MS)),
        rest: Duration::from_millis(*random.one_of(&REST_MS)),
    }
}

/// Whether a majority remains when these nodes are hit and one is already down.
fn is_spared(hit: &[String], changing: &str, count: usize) -> bool {
    match hit {
        [one] if one == changing => true,
        [_] => (count - 2) * 2 > count,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_class_comes_before_any_comes_again() {
        let all = [FaultClass::Kill, FaultClass::Pause, FaultClass::Term];
        let (mut random, mut left, epoch) = (SeededRng::of(7), vec![], Instant::now());
        for _ in 0..5 {
            let mut params: Vec<FaultClass> =
                (0..3).map(|_| plan(&mut random, &mut left, &all, epoch).class).collect();
            params.sort();
            assert_eq!(params, all);
        }
    }

    #[test]
    fn a_short_fault_without_evidence_comes_once_more_and_longer() {
        let params = plan(&mut SeededRng::of(7), &mut vec![], &[FaultClass::Loss], Instant::now());
        let short = PlannedFault { lasts: Duration::from_millis(300), ..params };
        let none = FaultEvidence::None("2 datagrams were lost".to_owned());
        let again = short.again(&none).unwrap();
        assert_eq!((again.class, again.lasts), (FaultClass::Loss, Duration::from_secs(5)));
        assert!(again.again(&none).is_none(), "the run ends as unknown");
        assert!(short.again(&FaultEvidence::InForce).is_none());
        assert!(short.again(&FaultEvidence::Misbehaved(String::new())).is_none());
    }

    #[test]
    fn of_three_nodes_no_other_may_be_hit_while_one_is_changed() {
        let is_spared = |hit: &[&str], count| {
            let hit: Vec<String> = hit.iter().map(|node| (*node).to_owned()).collect();
            is_spared(&hit, "n1", count)
        };
        assert!(is_spared(&["n1"], 3));
        assert!(!is_spared(&["n2"], 3));
        assert!(!is_spared(&["n2"], 4));
        assert!(is_spared(&["n2"], 5));
        assert!(!is_spared(&["n1", "n2", "n3"], 5));
    }
}
