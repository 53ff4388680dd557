//! The features whose pairs the test covers.
//!
//! The matches and patterns here are exhaustive, so a new command, option or setting doesn't compile until it has a feature. A
//! new feature doesn't compile until `history.rs` generates it, and the test fails until it has met every other feature.

use state::{
    Action, BulkAction, COST_TAG, Command, Conditions, ConfigureQueue, Delay, NewJob, Patch,
    STORED_MIN, SaveTarget, SetQueue, SetRetryPolicy, SetShareLimits,
};

macro_rules! features {
    ($($name:ident),*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Feature { $($name),* }

        pub(crate) const ALL: &[Feature] = &[$(Feature::$name),*];
    };
}

features!(
    Delay,
    Expiry,
    MaxAge,
    Attempts,
    Snooze,
    Prefetch,
    LostLeases,
    RunMax,
    Dependencies,
    Groups,
    Unique,
    Rates,
    Pauses,
    DeadLetters,
    Retry,
    Change,
    Purge,
    Schedules,
    Tokens,
    Sqs,
    Needs,
    LongPayloads,
    Shortage,
    Saves,
    Waits,
    StepErrors,
    Messages,
    Restarts,
    Retention,
    Children,
    Path,
    Costs,
    QueuePauses,
    Erase
);

pub(crate) type Pair = (Feature, Feature);

/// Pairs that can't take effect on one job or on linked jobs, each with the reason.
pub(crate) const IMPOSSIBLE: &[(Pair, &str)] = &[];

pub(crate) fn pairs() -> Vec<Pair> {
    let all = ALL.iter().flat_map(|one| ALL.iter().map(|other| (*one, *other)));
    all.filter(|(one, other)| one < other).collect()
}

/// The features that a command uses.
pub(crate) fn of_command(command: &Command) -> Vec<Feature> {
    let and = |feature, others: Vec<Feature>| [vec![feature], others].concat();
    match command {
        Command::Add(add) => of_jobs(&add.jobs, &[]),
        Command::AddWithConditions(add) => of_jobs(&add.jobs, &add.conditions),
        Command::AddUnique(add) => {
            and(Feature::Unique, of_jobs(&add.add.jobs, &add.add.conditions))
        }
        Command::AddToExistingQueue(add) => and(Feature::Sqs, of_job(&add.job, &add.conditions)),
        Command::Complete(complete) => of_jobs(&complete.follow_ups, &[]),
        Command::CompleteWithConditions(with) => {
            of_jobs(&with.complete.follow_ups, &with.conditions)
        }
        Command::CompleteUnique(_) => vec![Feature::Unique],
        Command::Claim(_)
        | Command::ClaimWithCapacity(_)
        | Command::Heartbeat(_)
        | Command::Announce(_)
        | Command::WorkerDown(_) => vec![Feature::LostLeases],
        Command::Start(_) | Command::ReleaseWithDetails(_) => vec![Feature::Prefetch],
        Command::Fail(_) => vec![Feature::Attempts],
        Command::Release(_) => vec![Feature::Snooze],
        Command::Cancel(_) => vec![Feature::Purge],
        Command::PauseShare(_) => vec![Feature::Pauses],
        Command::PauseQueue(_) => vec![Feature::QueuePauses],
        Command::SetLease(_) | Command::CancelByToken(_) => vec![Feature::Sqs],
        Command::Save(save) => vec![match save.target {
            SaveTarget::Step(_) | SaveTarget::WorkflowStep(_) | SaveTarget::Checkpoint(_) => {
                Feature::Saves
            }
            SaveTarget::StepError(_) => Feature::StepErrors,
        }],
        Command::MarkAttempt(..) => vec![Feature::StepErrors],
        Command::WorkflowWait(_) | Command::SendMessage(_) => vec![Feature::Messages],
        Command::Proceed(_) => vec![Feature::Path],
        Command::Restart(_) => vec![Feature::Restarts],
        Command::Wait(_) | Command::Signal(_) | Command::SignalWithDigest { .. } => {
            vec![Feature::Waits]
        }
        Command::FireSchedule(_) => vec![Feature::Schedules],
        Command::EvictFinishedJobs(_) | Command::SetShortage(_) | Command::EvictRows(_) => {
            vec![Feature::Shortage]
        }
        Command::Restricted(within) => and(Feature::Tokens, of_command(&within.command)),
        Command::Operate(operation) => of_action(&operation.action),
        Command::OperateIf(operation, _) => of_action(&operation.action),
        Command::AddChildren(page) => {
            and(Feature::Children, of_jobs(&page.add.jobs, &page.add.conditions))
        }
        Command::SwitchVersion(_) | Command::BeginTerm(_) => vec![],
    }
}

fn of_action(action: &Action) -> Vec<Feature> {
    vec![match action {
        Action::SetQueue(set) | Action::PlaceQueue { set, .. } => {
            return of_settings(&set.clone().into());
        }
        Action::ConfigureQueue(settings) | Action::ConfigureQueueWithPeriod(settings, _) => {
            return of_settings(settings);
        }
        Action::DiscardJob(_) | Action::DiscardJobs(_) => {
            return vec![Feature::Purge, Feature::Erase];
        }
        Action::EraseArchived(_) => Feature::Erase,
        Action::PauseQueueFor { .. } => Feature::QueuePauses,
        Action::SetSchedule(set) => return of_job(&set.job, &set.conditions),
        Action::Bulk(on) => of_job_action(&on.action),
        Action::RetryJob(_)
        | Action::RetryFrom { .. }
        | Action::RetryOnly { .. }
        | Action::RetryJobs(_)
        | Action::RetryIgnoringDependencies(_) => Feature::Retry,
        Action::MoveBack { .. } => Feature::DeadLetters,
        Action::SetRetention(_) => Feature::Retention,
        Action::ChangeJob(_) => Feature::Change,
        Action::CreateProvisionalQueue(_)
        | Action::PauseQueue { .. }
        | Action::PauseShare { .. }
        | Action::DrainWorker { .. } => Feature::Pauses,
        Action::PurgeQueue(_) | Action::DeleteQueue(_) | Action::SetDeadLetterLimits(_) => {
            Feature::Purge
        }
        Action::PauseSchedule { .. } | Action::DeleteSchedule(_) | Action::RunSchedule { .. } => {
            Feature::Schedules
        }
        Action::CreateToken(_)
        | Action::RevokeToken(_)
        | Action::CloseCluster { .. }
        | Action::Audit(_)
        | Action::RecordTokenUse { .. } => Feature::Tokens,
    }]
}

fn of_job_action(action: &BulkAction) -> Feature {
    match action {
        BulkAction::Retry | BulkAction::RetryIgnoringDependencies => Feature::Retry,
        BulkAction::MoveBack => Feature::DeadLetters,
        BulkAction::Cancel | BulkAction::Discard => Feature::Purge,
        BulkAction::Change(_) => Feature::Change,
    }
}

fn of_settings(settings: &ConfigureQueue) -> Vec<Feature> {
    let ConfigureQueue { set, shares, retries, placement: _, notes: _, only_if: _ } = settings;
    let SetQueue {
        is_paused,
        max_attempts,
        rate_per_second,
        queue: _,
        max_jobs: _,
        max_bytes: _,
        default_lease_ms: _,
        max_leased: _,
    } = set;
    let SetShareLimits { rate, period_ms: _, max_leased: _ } = shares;
    let SetRetryPolicy { max_age_ms, dead_letters_to, dead_letters_after: _ } = retries;
    used([
        (Feature::Pauses, is_paused.is_some()),
        (Feature::Attempts, *max_attempts != Patch::Keep),
        (Feature::Rates, *rate != Patch::Keep || *rate_per_second != Patch::Keep),
        (Feature::MaxAge, *max_age_ms != Patch::Keep),
        (Feature::DeadLetters, *dead_letters_to != Patch::Keep),
    ])
}

fn of_jobs(jobs: &[NewJob], conditions: &[Conditions]) -> Vec<Feature> {
    let none = Conditions::default();
    let conditions = conditions.iter().chain(std::iter::repeat(&none));
    jobs.iter().zip(conditions).flat_map(|(job, conditions)| of_job(job, conditions)).collect()
}

fn of_job(job: &NewJob, conditions: &Conditions) -> Vec<Feature> {
    let NewJob {
        payload,
        delay,
        max_attempts,
        expires_in_ms,
        depends_on,
        group,
        tags,
        id: _,
        queue: _,
        work_type: _,
        priority: _,
        lease_ms: _,
        backoff: _,
        on_dependency_failure: _,
    } = job;
    let Conditions { needs, run_max_ms, depends_min: _, share: _ } = conditions;
    used([
        (Feature::LongPayloads, payload.bytes.len() >= STORED_MIN),
        (Feature::Delay, *delay != Delay::None),
        (Feature::Attempts, max_attempts.is_some()),
        (Feature::Expiry, expires_in_ms.is_some()),
        (Feature::Dependencies, !depends_on.is_empty()),
        (Feature::Costs, tags.contains_key(COST_TAG)),
        (Feature::Groups, group.is_some()),
        (Feature::Needs, !needs.is_empty()),
        (Feature::RunMax, run_max_ms.is_some()),
    ])
}

fn used<const N: usize>(features: [(Feature, bool); N]) -> Vec<Feature> {
    features.into_iter().filter_map(|(feature, is_used)| is_used.then_some(feature)).collect()
}
