//! Changes of `share_max_leased` in a queue with more busy shares than an entry may visit. The other runs have too few shares.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use state::{
    Action, AddWithConditions, Claim, ClockMs, Command, Conditions, ConfigureQueue, Entry, Limits,
    NewJob, Operation, Patch, QueueName, SetQueue, SetShareLimits, Stamp, Version, WallMs,
};

use super::{Pair, Step, commands::Profile, planted::Rule};

const SHARES: u64 = 8;
const SEEDS: u64 = 8;

fn command(number: u64, random: &mut StdRng) -> Command {
    let queue: QueueName = "q".parse().unwrap();
    let request_id = format!("request-{number}").parse().unwrap();
    match if number % 10 == 1 { 0 } else { random.random_range(1..10) } {
        0 => {
            let job = |nth: u64| NewJob {
                queue: queue.clone(),
                ..NewJob::plain(format!("job-{number}-{nth}").parse().unwrap())
            };
            let conditions = |nth: u64| Conditions {
                share: format!("share-{nth}").parse().ok(),
                ..Conditions::default()
            };
            Command::AddWithConditions(AddWithConditions {
                jobs: (0..SHARES).map(job).collect(),
                conditions: (0..SHARES).map(conditions).collect(),
                private_queues: BTreeSet::new(),
            })
        }
        1 | 2 => {
            let max_leased = match random.random_range(0..4) {
                0 => Patch::Clear,
                limit => Patch::Set(limit),
            };
            let shares = SetShareLimits { max_leased, ..SetShareLimits::default() };
            let configure = ConfigureQueue { shares, ..SetQueue::unchanged(queue).into() };
            let action = Action::ConfigureQueue(Box::new(configure));
            Command::Operate(Operation { request_id, action })
        }
        _ => Command::Claim(Claim {
            worker: "worker".parse().unwrap(),
            session: None,
            queues: Vec::new(),
            work_types: Vec::new(),
            max: 4,
            lease_ms: Some(random.random_range(200..1_000)),
            request_id,
            labels: BTreeMap::new(),
        }),
    }
}

/// Returns the cases that the run has met.
fn run(version: u32, seed: u64, ignored: Option<Rule>) -> Result<Vec<&'static str>, String> {
    let limits = Limits { steps_max: 2, ..Limits::default() };
    let mut pair = Pair::new(Profile { limits, has_twin: true, ..Profile::from_seed(seed) });
    pair.model.ignored = ignored;
    let mut random = StdRng::seed_from_u64(seed);

    for number in 0..70 {
        let command = match number {
            0 => Command::SwitchVersion(Version(version)),
            _ => command(number, &mut random),
        };
        let stamp = Stamp { clock: ClockMs(1_000 + 20 * number), wall: WallMs(1_000_000) };
        let entry = Entry { stamp, commands: vec![command] };
        pair.take(&Step { entry, restores: true, counts: false, look: random.random() })?;
    }
    Ok(pair.model.encounters.into_keys().collect())
}

#[test]
fn rules_agree_with_the_model_while_a_limit_reaches_many_shares() {
    for version in [9, state::VERSION] {
        let run = |seed| run(version, seed, None).unwrap_or_else(|error| panic!("{seed}: {error}"));
        let met: BTreeSet<_> = (0..SEEDS).flat_map(run).collect();
        for case in ["limit changed again meanwhile", "change of a limit announced"] {
            assert_eq!(met.contains(case), version >= 10, "{case} in version {version}");
        }
    }
}

#[test]
fn an_ignored_rule_of_limit_changes_is_noticed() {
    for rule in [Rule::LimitsChangeInSteps, Rule::ClaimsAwaitLowerLimits] {
        assert!((0..SEEDS).any(|seed| run(state::VERSION, seed, Some(rule)).is_err()), "{rule:?}");
    }
}
