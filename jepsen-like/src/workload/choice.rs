//! The workloads by name.

use clap::ValueEnum;

use super::{Habits, dedupe, delays, dependencies, groups, hot_job, placement, plain, priorities};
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

const ALL: [&Habits; 7] = [
    &plain::HABITS,
    &hot_job::HABITS,
    &delays::HABITS,
    &priorities::HABITS,
    &groups::HABITS,
    &dependencies::HABITS,
    &dedupe::HABITS,
];

impl Workload {
    /// Picks the profile for a client's next operation.
    pub fn habits(self, random: &mut SeededRng) -> &'static Habits {
        let own = match self {
            Self::Mixed => None,
            Self::HotJob => Some(&hot_job::HABITS),
            Self::Delays => Some(&delays::HABITS),
            Self::Priorities => Some(&priorities::HABITS),
            Self::Groups => Some(&groups::HABITS),
            Self::Dependencies => Some(&dependencies::HABITS),
            Self::Dedupe => Some(&dedupe::HABITS),
            Self::Placement => Some(&placement::HABITS),
        };
        own.filter(|_| random.below(5) > 0).unwrap_or_else(|| *random.one_of(&ALL))
    }

    /// The queues of all workloads, without a run's prefix.
    pub fn queues() -> impl Iterator<Item = &'static str> {
        let all = ALL.into_iter().chain([&placement::HABITS]);
        all.flat_map(|habits| habits.queues).copied()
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
            (0..10_000).map(|_| Workload::Groups.habits(&mut random).name).collect();
        let count = |name| drawn.iter().filter(|drawn| **drawn == name).count();
        assert!((7_900..8_600).contains(&count("groups")), "{}", count("groups"));
        assert!(ALL.iter().all(|habits| count(habits.name) > 100));
    }
}
