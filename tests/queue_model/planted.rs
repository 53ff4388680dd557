//! Whether the runs would notice: the model ignores one of the later rules after the other, and the comparison has to fail.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::{ENTRIES_PER_SEED, Pair, Step, commands::Generator, commands::Profile};

/// A rule that can be ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    Needs,
    Shares,
    Private,
    DependsMin,
    RunMax,
    ReserveAfter,
    ResultsStay,
    EachTimeOnce,
    LookAgain,
    IdsStay,
    NoOverlap,
    RevokedTokensEnd,
    AuditIsBounded,
    GossipKeyChanges,
    ForeignJobsAreUnknown,
    OldTombstonesAreForeign,
    ForeignIdsConflict,
    ForeignQueuesAreInvalid,
    ThenIsFiltered,
    LocalGroups,
    OneLineInAQueue,
    MovesChangeLines,
    LocalRetries,
    LocalCycles,
    LocalScheduleTag,
    OtherId,
    SessionsApart,
    ClaimsApart,
    CapacityApart,
    DrainByName,
    DrainLasts,
    WorkersAsOne,
    HeldByName,
    FilterByName,
    TombstoneQueues,
    DependencyQueues,
    DependenciesApart,
    MergeIsRemembered,
    PurgeFreesKey,
    FollowAfterStart,
    ShareLeases,
    PeriodOutlivesJobs,
    PauseNeedsToken,
    AgeAfterAttempts,
    AgeAfterDelay,
    RaisedAgeSaves,
    OnlyPrivateTargets,
    AwaitedLettersFail,
    LettersBeginAnew,
    LettersLeaveGroups,
    KeysApart,
    DeletedQueuesStayAway,
    AddedToIsLocal,
    LeasesShorten,
    LateCancelsStayInTheirQueue,
    LateCancelsSpareAwaitedJobs,
    AgeAfterMove,
    RefusedScheduleStaysLate,
}

const RULES: [Rule; 38] = [
    Rule::RefusedScheduleStaysLate,
    Rule::Needs,
    Rule::Shares,
    Rule::Private,
    Rule::DependsMin,
    Rule::RunMax,
    Rule::ReserveAfter,
    Rule::ResultsStay,
    Rule::EachTimeOnce,
    Rule::LookAgain,
    Rule::IdsStay,
    Rule::NoOverlap,
    Rule::RevokedTokensEnd,
    Rule::AuditIsBounded,
    Rule::GossipKeyChanges,
    Rule::ForeignJobsAreUnknown,
    Rule::OldTombstonesAreForeign,
    Rule::ForeignIdsConflict,
    Rule::ForeignQueuesAreInvalid,
    Rule::ThenIsFiltered,
    Rule::LocalGroups,
    Rule::OneLineInAQueue,
    Rule::MovesChangeLines,
    Rule::LocalRetries,
    Rule::LocalCycles,
    Rule::LocalScheduleTag,
    Rule::OtherId,
    Rule::SessionsApart,
    Rule::ClaimsApart,
    Rule::CapacityApart,
    Rule::DrainByName,
    Rule::DrainLasts,
    Rule::WorkersAsOne,
    Rule::HeldByName,
    Rule::FilterByName,
    Rule::TombstoneQueues,
    Rule::DependencyQueues,
    Rule::DependenciesApart,
];

/// The rules that only runs with unique jobs and limits of shares can notice.
const RULES_WITH_KEYS: [Rule; 6] = [
    Rule::MergeIsRemembered,
    Rule::PurgeFreesKey,
    Rule::FollowAfterStart,
    Rule::ShareLeases,
    Rule::PeriodOutlivesJobs,
    Rule::PauseNeedsToken,
];

/// The rules that only runs with queues that give up can notice.
const RULES_OF_GIVING_UP: [Rule; 14] = [
    Rule::AgeAfterAttempts,
    Rule::AgeAfterDelay,
    Rule::RaisedAgeSaves,
    Rule::OnlyPrivateTargets,
    Rule::AwaitedLettersFail,
    Rule::LettersBeginAnew,
    Rule::LettersLeaveGroups,
    Rule::KeysApart,
    Rule::DeletedQueuesStayAway,
    Rule::AddedToIsLocal,
    Rule::LeasesShorten,
    Rule::LateCancelsStayInTheirQueue,
    Rule::LateCancelsSpareAwaitedJobs,
    Rule::AgeAfterMove,
];

/// Within so many seeds each has to be noticed.
const SEEDS: u64 = 100;

#[test]
fn a_rule_that_is_ignored_is_noticed() {
    for rule in RULES.into_iter().chain(RULES_WITH_KEYS).chain(RULES_OF_GIVING_UP) {
        let noticed = (5_000..5_000 + SEEDS).find(|seed| is_noticed(*seed, rule));
        assert!(noticed.is_some(), "nothing shows that {rule:?} is ignored");
    }
}

fn is_noticed(seed: u64, rule: Rule) -> bool {
    let has_keys = RULES_WITH_KEYS.contains(&rule);
    let gives_up = RULES_OF_GIVING_UP.contains(&rule);
    let profile = Profile {
        version: queue::VERSION,
        has_tokens: true,
        has_keys,
        gives_up,
        ..Profile::of(seed)
    };
    let run = || {
        let mut generator = Generator::new(seed, profile);
        let mut pair = Pair::new(profile);
        pair.model.ignored = Some(rule);
        for _ in 0..ENTRIES_PER_SEED {
            let entry = generator.entry();
            let step = Step { entry, restores: false, counts: false, look: generator.look() };
            generator.learn(&pair.take(&step)?);
        }
        Ok::<_, String>(())
    };
    !matches!(catch_unwind(AssertUnwindSafe(run)), Ok(Ok(())))
}
