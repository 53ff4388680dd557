//! Cases that random runs are too small for, or seldom reach. The rules must agree with the model, unless it ignores the rule.

mod workflows;

use std::collections::BTreeSet;

use bytes::Bytes;
use state::{
    Action, AddUnique, AddWithConditions, Claim, ClaimWithCapacity, ClockMs, Command, Conditions,
    ConfigureQueue, Delay, Entry, Fail, JobId, JobState, LeaseRef, Limits, Need, NewJob,
    OnDuplicate, Operation, Patch, Release, ReleaseWithDetails, Resource, Retry, RetryJobs,
    SetQueue, SetShareLimits, Stamp, Token, Version, WallMs,
};

use crate::{Pair, Step, commands::Profile, planted::Rule};

/// Applies each command in an entry of its own, a second after the last.
fn check(rule: Rule, commands: &[Command]) {
    let limits = Limits { retention_ms: 100, steps_max: 100_000, ..Limits::default() };
    let switch = [Command::SwitchVersion(Version(state::VERSION))];
    let mut pair = Pair::new(Profile { limits, ..Profile::from_seed(0) });
    let mut planted = crate::model::Model::new(limits);
    planted.ignored = Some(rule);
    let mut is_noticed = false;
    for (look, command) in (0..).zip(switch.iter().chain(commands)) {
        let stamp = Stamp { clock: ClockMs(look * 1_000), wall: WallMs(look * 1_000) };
        let step = Step {
            entry: Entry { stamp, commands: vec![command.clone()] },
            restores: false,
            counts: false,
            look,
        };
        let applied = pair.take(&step).unwrap_or_else(|problem| panic!("{problem:.5000}"));
        assert_eq!(applied.outcomes[0].result.as_ref().err(), None);
        is_noticed = is_noticed
            || planted.apply(&step.entry) != applied
            || planted.found(&id(0)) != pair.state.job(&id(0));
    }
    assert!(is_noticed, "nothing shows that {rule:?} is ignored");
}

fn id(number: usize) -> JobId {
    format!("job-{number}").parse().unwrap()
}

fn jobs(count: usize, edit: impl Fn(usize, &mut NewJob, &mut Conditions)) -> AddWithConditions {
    let all = (0..count).map(|number| {
        let mut entry = (NewJob::plain(id(number)), Conditions::default());
        edit(number, &mut entry.0, &mut entry.1);
        entry
    });
    let (jobs, conditions) = all.unzip();
    AddWithConditions { jobs, conditions, private_queues: BTreeSet::new() }
}

fn claim(request: &str, max: u32) -> Command {
    let claim = Claim {
        worker: "w1".parse().unwrap(),
        session: None,
        queues: Vec::new(),
        work_types: Vec::new(),
        max,
        lease_ms: None,
        request_id: request.parse().unwrap(),
        labels: [].into(),
    };
    Command::ClaimWithCapacity(Box::new(ClaimWithCapacity {
        claim,
        capacity: [("cores".into(), Resource::Amount(1))].into(),
    }))
}

// The first two jobs fit exactly, the next two are a byte too long, and the last is too long by itself.
#[test]
fn a_claim_ends_at_8_mib() {
    let half = (4 << 20) - "tag".len() - "value".len() - "s".len();
    let add = jobs(5, |number, job, conditions| {
        job.payload.bytes =
            Bytes::from(vec![b'1'; [half, half, half, half + 1, 8 << 20][number]]).into();
        job.tags.insert("tag".into(), "value".into());
        conditions.share = "s".parse().ok();
    });
    check(
        Rule::ClaimBytes,
        &[
            Command::AddWithConditions(add),
            claim("a", 9),
            claim("b", 9),
            claim("c", 9),
            claim("d", 9),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_claim_ends_after_100_000_comparisons() {
    let add = jobs(1_102, |number, job, conditions| {
        if number < 1_000 {
            job.delay = Delay::For(60_000);
            conditions.needs.insert("zone".into(), Need::Kind(number.to_string().into()));
        }
    });
    check(Rule::ClaimComparisons, &[Command::AddWithConditions(add), claim("a", 1_000)]);
}

#[test]
fn a_replace_supersedes_at_most_8_started_and_8_unstarted_jobs() {
    let keyed = |count| {
        jobs(count, |_, job, _| {
            job.tags.insert("unique".into(), "k".into());
            job.lease_ms = Some(100);
        })
    };
    let replace = AddUnique { add: keyed(21), modes: vec![Some(OnDuplicate::Replace); 21] };
    check(
        Rule::SupersedingIsBounded,
        &[
            Command::AddWithConditions(keyed(20)),
            claim("a", 10),
            Command::AddUnique(Box::new(replace)),
        ],
    );
}

// Job 0 expires and fails 11 jobs that name it 1,000 times. The last job fails by itself.
#[test]
fn a_bulk_retry_ends_after_10_000_skipped_dependencies() {
    let add = jobs(13, |number, job, _| match number {
        0 => job.expires_in_ms = Some(100),
        12 => (job.max_attempts, job.lease_ms) = (Some(1), Some(100)),
        _ => job.depends_on = vec![id(0); 1_000],
    });
    let action = Action::RetryJobs(RetryJobs {
        queue: add.jobs[0].queue.clone(),
        state: JobState::Failed,
        limit: 10,
    });
    let retry = Command::Operate(Operation { request_id: "retry".parse().unwrap(), action });
    check(Rule::SkippingIsBounded, &[Command::AddWithConditions(add), claim("a", 1), retry]);
}

// The later releases reach the first 16 attempts only after some failures have been forgotten.
#[test]
fn a_full_history_forgets_old_releases_first() {
    let mut commands =
        vec![Command::AddWithConditions(jobs(1, |_, job, _| job.max_attempts = Some(100)))];
    for attempt in 1..60 {
        let lease = LeaseRef { job: id(0), token: Token(2 * attempt) };
        commands.push(claim(&attempt.to_string(), 1));
        commands.push(if [3, 9, 22, 23, 40].contains(&attempt) {
            Command::Release(Release { lease, delay_ms: 0 })
        } else {
            Command::Fail(Fail { lease, error: None, retry: Retry::After(0) })
        });
    }
    check(Rule::ReleasesAreForgottenFirst, &commands);
}

// The second claim is refused, the third begins the next period, and the release of the first job doesn't open that.
#[test]
fn a_later_period_gets_no_refund() {
    let add = jobs(2, |_, _, conditions| conditions.share = "s".parse().ok());
    let shares = SetShareLimits {
        max_leased: Patch::Keep,
        rate: Patch::Set(1),
        period_ms: Patch::Set(1_500),
    };
    let action = Action::ConfigureQueue(Box::new(ConfigureQueue {
        shares,
        ..SetQueue::unchanged(add.jobs[0].queue.clone()).into()
    }));
    let limit = Command::Operate(Operation { request_id: "limit".parse().unwrap(), action });
    let release =
        ReleaseWithDetails::undelivered(LeaseRef { job: id(0), token: Token(4) }, 0).command();
    check(
        Rule::OnlyChargedPeriodsAreRefunded,
        &[
            limit,
            Command::AddWithConditions(add),
            claim("a", 1),
            claim("b", 1),
            claim("c", 1),
            release,
        ],
    );
}
