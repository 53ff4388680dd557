//! The workloads by name.

use clap::ValueEnum;

use super::{
    WorkloadProfile, dedupe, delays, dependencies, groups, hot_job, placement, plain, priorities,
};
use crate::random::SeededRng;

/// The kind of most jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// All kinds in turn, except `placement`.
    Mixed,
    /// Few jobs for many workers.
    HotJob,
    /// Jobs with a delay or a backoff.
    Delays,
    /// Several queues, priorities and types of work.
    Priorities,
    /// Jobs of groups that run one at a time.
    Groups,
    /// Jobs that depend on others, which may fail.
    Dependencies,
    /// Repeated adds of the same jobs, also after their end.
    Dedupe,
    /// Jobs that only some workers can run. Released builds refuse them.
    Placement,
}

const ALL: [&WorkloadProfile; 7] = [
    &plain::PROFILE,
    &hot_job::PROFILE,
    &delays::PROFILE,
    &priorities::PROFILE,
    &groups::PROFILE,
    &dependencies::PROFILE,
    &dedupe::PROFILE,
];

impl Workload {
    /// Picks the profile for a client's next operation.
    pub fn profile(self, random: &mut SeededRng) -> &'static WorkloadProfile {
        let own = match self {
            Self::Mixed => None,
            Self::HotJob => Some(&hot_job::PROFILE),
            Self::Delays => Some(&delays::PROFILE),
            Self::Priorities => Some(&priorities::PROFILE),
            Self::Groups => Some(&groups::PROFILE),
            Self::Dependencies => Some(&dependencies::PROFILE),
            Self::Dedupe => Some(&dedupe::PROFILE),
            Self::Placement => Some(&placement::PROFILE),
        };
        own.filter(|_| random.below(5) > 0).unwrap_or_else(|| *random.one_of(&ALL))
    }

    /// The queues of all workloads, without a run's prefix.
    pub fn queues() -> impl Iterator<Item = &'static str> {
        let all = ALL.into_iter().chain([&placement::PROFILE]);
        all.flat_map(|profile| profile.queues).copied()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_two_workloads_share_a_queue() {
        let queues: Vec<&str> = Workload::queues().collect();
        assert_eq!(queues.iter().collect::<BTreeSet<_>>().len(), queues.len());
    }

    #[test]
    fn a_workload_by_name_has_most_of_the_work_and_every_other_some() {
        let mut random = SeededRng::of(1);
        let drawn: Vec<&str> =
            (0..10_000).map(|_| Workload::Groups.profile(&mut random).name).collect();
        let count = |name| drawn.iter().filter(|drawn| **drawn == name).count();
        assert!((7_900..8_600).contains(&count("groups")), "{}", count("groups"));
        assert!(ALL.iter().all(|profile| count(profile.name) > 100));
    }
}
