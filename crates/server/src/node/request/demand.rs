//! How much disk space and memory a command needs on every voter.

use state::{
    Action, BulkAction, Command, Complete, Growth, JobChange, QueuePrecondition,
    SHORT_SIGNAL_BYTES, ScheduleName, State,
};

use super::work::EncodedCommands;
use crate::node::health::Pressure;

/// A result, a restart's state or an error of up to this many bytes is always accepted.
const SHORT_BYTES: usize = 256;
/// About what a job takes beside its own texts, bytes.
const JOB_BYTES: usize = 200;
/// About what a child's row and its tag take beside the parent's id, bytes.
const CHILD_BYTES: usize = 400;

/// The step of a shortage from which a command is refused, as far as that is known without the state.
pub(super) fn refused_from(command: &Command) -> Pressure {
    match command {
        Command::Add(_)
        | Command::AddWithConditions(_)
        | Command::AddUnique(_)
        | Command::AddToExistingQueue(_)
        | Command::Announce(_)
        | Command::FireSchedule(_) => Pressure::NoAdds,
        Command::Complete(complete) => completion_refused_from(complete),
        Command::CompleteWithConditions(with) => completion_refused_from(&with.complete),
        Command::CompleteUnique(unique) => completion_refused_from(&unique.with.complete),
        Command::Claim(_) | Command::ClaimWithCapacity(_) => Pressure::NoClaims,
        Command::Operate(operation) => action_refused_from(&operation.action),
        Command::OperateIf(operation, _) => action_refused_from(&operation.action),
        Command::Restricted(within) => refused_from(&within.command),
        Command::Start(_)
        | Command::Heartbeat(_)
        | Command::Fail(_)
        | Command::Release(_)
        | Command::ReleaseWithDetails(_)
        | Command::SetShortage(_)
        | Command::PauseShare(_)
        | Command::PauseQueue(_)
        | Command::SetLease(_)
        | Command::Cancel(_)
        | Command::CancelByToken(_)
        | Command::WorkerDown(_)
        | Command::SwitchVersion(_)
        | Command::BeginTerm(_)
        | Command::Save(_)
        | Command::Wait(_)
        | Command::Signal(_)
        | Command::SignalWithDigest { .. }
        | Command::WorkflowWait(_)
        | Command::SendMessage(_)
        | Command::Restart(_)
        | Command::MarkAttempt(..)
        | Command::Proceed(_)
        | Command::AddChildren(_)
        | Command::EvictRows(_)
        | Command::EvictFinishedJobs(_) => Pressure::Full,
    }
}

/// Whether a command may add to what a job has saved, so that only [`refused_from_with`] knows its step.
pub(super) fn may_save(command: &Command) -> bool {
    matches!(
        command.inner(),
        Command::Save(_)
            | Command::Wait(_)
            | Command::WorkflowWait(_)
            | Command::Signal(_)
            | Command::SignalWithDigest { .. }
            | Command::SendMessage(_)
            | Command::Restart(_)
            | Command::AddChildren(_)
    )
}

/// The step from which a command with this effect on its job is refused. The closer it brings the job to its end, the later.
pub(super) fn refused_from_with(command: &Command, growth: Growth) -> Pressure {
    let is_short = |value: &str| value.len() <= SHORT_SIGNAL_BYTES;
    match (command.inner(), growth) {
        (Command::Complete(complete), Growth::None) if complete.follow_ups.is_empty() => {
            Pressure::Full
        }
        (Command::Complete(_), _) | (_, Growth::None) => refused_from(command),
        (Command::Restart(restart), _) if restart.value.len() <= SHORT_BYTES => Pressure::Full,
        (Command::Signal(signal) | Command::SignalWithDigest { signal, .. }, _)
            if is_short(&signal.value) =>
        {
            Pressure::NoClaims
        }
        (Command::SendMessage(message), _) if is_short(&message.value) => Pressure::NoClaims,
        (Command::Restart(_), _) | (_, Growth::AwaitedInput { is_leased: false }) => {
            Pressure::NoWakeUps
        }
        (_, Growth::EarlyInput | Growth::Children { is_exempt: false }) => Pressure::NoAdds,
        (_, Growth::Children { is_exempt: true }) => Pressure::NoResults,
        (_, Growth::Value | Growth::ReleasingWait { .. }) => Pressure::NoSaves,
        // The slots of the workers limit what these add to the state, but near the end the log has no space for them.
        (
            _,
            Growth::Replacement
            | Growth::ParentFlush
            | Growth::LeasedWait
            | Growth::AwaitedInput { is_leased: true },
        ) => Pressure::NoClaims,
    }
}

fn completion_refused_from(complete: &Complete) -> Pressure {
    let is_long = complete.result.as_ref().is_some_and(|result| result.len() > SHORT_BYTES);
    if is_long || !complete.follow_ups.is_empty() { Pressure::NoResults } else { Pressure::Full }
}

fn action_refused_from(action: &Action) -> Pressure {
    let of_change =
        |change| if added_bytes(change) > 0 { Pressure::NoAdds } else { Pressure::NoResults };
    match action {
        Action::SetSchedule(_) | Action::RunSchedule { .. } => Pressure::NoAdds,
        // A token for `add` may create queues through the SQS API.
        Action::ConfigureQueue(configure)
            if configure.only_if == Some(QueuePrecondition::IsNew) =>
        {
            Pressure::NoAdds
        }
        Action::ChangeJob(one) => of_change(&one.change),
        Action::Bulk(on) => match &on.action {
            BulkAction::Change(change) => of_change(change),
            BulkAction::Retry | BulkAction::RetryIgnoringDependencies | BulkAction::MoveBack => {
                Pressure::NoClaims
            }
            BulkAction::Cancel | BulkAction::Discard => Pressure::Full,
        },
        // Failed jobs keep their saved values until they have run again.
        Action::RetryJob(_)
        | Action::RetryJobs(_)
        | Action::RetryIgnoringDependencies(_)
        | Action::MoveBack { .. }
        | Action::RetryFrom { .. }
        | Action::RetryOnly { .. } => Pressure::NoClaims,
        // An operator may need these to get a backlog going, but there is no limit to the queues, pauses and workers that they create.
        Action::SetQueue(_)
        | Action::PlaceQueue { .. }
        | Action::CreateProvisionalQueue(_)
        | Action::ConfigureQueue(_)
        | Action::ConfigureQueueWithPeriod(..)
        | Action::PauseShare { ms: 1.., .. }
        | Action::DrainWorker { .. } => Pressure::NoResults,
        Action::PauseQueue { .. }
        | Action::PauseShare { ms: 0, .. }
        | Action::PurgeQueue(_)
        | Action::DeleteQueue(_)
        | Action::DiscardJob(_)
        | Action::DiscardJobs(_)
        | Action::EraseArchived(_)
        | Action::PauseQueueFor { .. }
        | Action::SetDeadLetterLimits(_)
        | Action::SetRetention(_)
        | Action::PauseSchedule { .. }
        | Action::DeleteSchedule(_)
        | Action::CreateToken(_)
        | Action::RevokeToken(_)
        | Action::CloseCluster { .. }
        | Action::Audit(_)
        | Action::RecordTokenUse { .. } => Pressure::Full,
    }
}

/// The size of the payload and the tags that a change gives to a job, bytes.
fn added_bytes(change: &JobChange) -> usize {
    let tags =
        change.tags.iter().filter_map(|(name, value)| Some(name.len() + value.as_ref()?.len()));
    change.payload.as_ref().map_or(0, |payload| payload.bytes.len()) + tags.sum::<usize>()
}

/// A cost of a command that its step and its encoded size don't show.
enum ExtraCommandCost<'a> {
    None,
    /// The command copies this many bytes into jobs.
    Copies(usize),
    /// The command adds the job of this schedule this many times.
    Schedule(&'a ScheduleName, usize),
    /// The command has texts that [`shorten`] cuts or drops.
    OptionalTexts,
}

fn extra_cost(command: &Command) -> ExtraCommandCost<'_> {
    match command {
        Command::FireSchedule(fire) => ExtraCommandCost::Schedule(&fire.schedule, fire.times.len()),
        Command::Fail(fail)
            if fail.error.as_ref().is_some_and(|error| error.len() > SHORT_BYTES) =>
        {
            ExtraCommandCost::OptionalTexts
        }
        Command::Heartbeat(beats) if beats.items.iter().any(|item| item.progress.is_some()) => {
            ExtraCommandCost::OptionalTexts
        }
        Command::AddChildren(page) => ExtraCommandCost::Copies(
            page.add.jobs.len() * (CHILD_BYTES + page.parent.as_str().len()),
        ),
        Command::Operate(operation) => action_extra_cost(&operation.action),
        Command::OperateIf(operation, _) => action_extra_cost(&operation.action),
        Command::Restricted(within) => extra_cost(&within.command),
        Command::Add(_)
        | Command::AddWithConditions(_)
        | Command::AddUnique(_)
        | Command::AddToExistingQueue(_)
        | Command::Claim(_)
        | Command::ClaimWithCapacity(_)
        | Command::Start(_)
        | Command::Heartbeat(_)
        | Command::Complete(_)
        | Command::CompleteWithConditions(_)
        | Command::CompleteUnique(_)
        | Command::Fail(_)
        | Command::Release(_)
        | Command::ReleaseWithDetails(_)
        | Command::SetShortage(_)
        | Command::PauseShare(_)
        | Command::PauseQueue(_)
        | Command::SetLease(_)
        | Command::Cancel(_)
        | Command::CancelByToken(_)
        | Command::WorkerDown(_)
        | Command::SwitchVersion(_)
        | Command::BeginTerm(_)
        | Command::Save(_)
        | Command::Wait(_)
        | Command::Signal(_)
        | Command::SignalWithDigest { .. }
        | Command::WorkflowWait(_)
        | Command::SendMessage(_)
        | Command::Restart(_)
        | Command::MarkAttempt(..)
        | Command::Proceed(_)
        | Command::Announce(_)
        | Command::EvictRows(_)
        | Command::EvictFinishedJobs(_) => ExtraCommandCost::None,
    }
}

fn action_extra_cost(action: &Action) -> ExtraCommandCost<'_> {
    match action {
        Action::RunSchedule { schedule, .. } => ExtraCommandCost::Schedule(schedule, 1),
        Action::Bulk(on) => match &on.action {
            BulkAction::Change(change) => {
                ExtraCommandCost::Copies(on.jobs.len() * added_bytes(change))
            }
            BulkAction::Retry
            | BulkAction::RetryIgnoringDependencies
            | BulkAction::MoveBack
            | BulkAction::Cancel
            | BulkAction::Discard => ExtraCommandCost::None,
        },
        Action::ChangeJob(_)
        | Action::RetryJob(_)
        | Action::RetryJobs(_)
        | Action::RetryIgnoringDependencies(_)
        | Action::MoveBack { .. }
        | Action::RetryFrom { .. }
        | Action::RetryOnly { .. }
        | Action::DiscardJob(_)
        | Action::DiscardJobs(_)
        | Action::EraseArchived(_)
        | Action::PauseQueueFor { .. }
        | Action::SetQueue(_)
        | Action::PlaceQueue { .. }
        | Action::CreateProvisionalQueue(_)
        | Action::ConfigureQueue(_)
        | Action::ConfigureQueueWithPeriod(..)
        | Action::PauseQueue { .. }
        | Action::PurgeQueue(_)
        | Action::DeleteQueue(_)
        | Action::PauseShare { .. }
        | Action::DrainWorker { .. }
        | Action::SetDeadLetterLimits(_)
        | Action::SetRetention(_)
        | Action::SetSchedule(_)
        | Action::PauseSchedule { .. }
        | Action::DeleteSchedule(_)
        | Action::CreateToken(_)
        | Action::RevokeToken(_)
        | Action::CloseCluster { .. }
        | Action::Audit(_)
        | Action::RecordTokenUse { .. } => ExtraCommandCost::None,
    }
}

/// The bytes that a command gives to many jobs although it has them only once.
pub(super) fn copied_bytes(command: &Command) -> usize {
    if let ExtraCommandCost::Copies(bytes) = extra_cost(command) { bytes } else { 0 }
}

/// The schedule whose job a command adds, and how often.
pub(super) fn scheduled(command: &Command) -> Option<(ScheduleName, usize)> {
    let ExtraCommandCost::Schedule(name, times) = extra_cost(command) else { return None };
    Some((name.clone(), times))
}

/// Whether a command that is always accepted has texts that it can do without.
pub(super) fn has_texts(command: &Command) -> bool {
    matches!(extra_cost(command), ExtraCommandCost::OptionalTexts)
}

/// Cuts an error, and drops progress.
pub(super) fn shorten(command: &mut Command) {
    match command {
        Command::Fail(fail) => {
            if let Some(error) = &mut fail.error {
                *error = error[..error.floor_char_boundary(SHORT_BYTES)].into();
            }
        }
        Command::Heartbeat(heartbeat) => {
            heartbeat.items.iter_mut().for_each(|item| item.progress = None);
        }
        Command::Restricted(within) => shorten(&mut within.command),
        _ => {}
    }
}

impl EncodedCommands {
    /// About how much the state and the stored payloads grow by this work at most, bytes.
    pub(super) fn max_growth_bytes(&self) -> u64 {
        (self.bytes + self.copied_bytes + JOB_BYTES * (self.steps - self.steps_to_end)) as u64
    }

    /// Counts the jobs that schedules add as copied bytes. Only the state knows their size.
    pub(super) fn count_schedules(&mut self, state: &State) {
        for (name, times) in self.schedules.drain(..) {
            let Some(schedule) = state.schedule(&name) else { continue };
            let tags = schedule.job.tags.iter().map(|(name, value)| name.len() + value.len());
            self.copied_bytes += times * (schedule.job.payload.bytes.len() + tags.sum::<usize>());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fmt::Debug};

    use bytes::Bytes;
    use serde::de::DeserializeOwned;
    use state::{BulkCommand, Fail, JobNumber, Operation, RequestId, Retry};

    use super::*;
    use crate::node::samples;

    /// The step from which the sample of a command must be refused. Don't add a wildcard: every new command needs a decision.
    fn expected_step(sample: &Command) -> Pressure {
        match sample {
            Command::Add(_)
            | Command::AddWithConditions(_)
            | Command::AddUnique(_)
            | Command::AddToExistingQueue(_)
            | Command::Announce(_)
            | Command::FireSchedule(_) => Pressure::NoAdds,
            // These samples have follow-up jobs.
            Command::Complete(_)
            | Command::CompleteWithConditions(_)
            | Command::CompleteUnique(_) => Pressure::NoResults,
            Command::Claim(_) | Command::ClaimWithCapacity(_) => Pressure::NoClaims,
            Command::Start(_)
            | Command::Heartbeat(_)
            | Command::SetLease(_)
            | Command::PauseShare(_)
            | Command::PauseQueue(_)
            | Command::Fail(_)
            | Command::Release(_)
            | Command::ReleaseWithDetails(_)
            | Command::SetShortage(_)
            | Command::Cancel(_)
            | Command::CancelByToken(_)
            | Command::WorkerDown(_)
            | Command::SwitchVersion(_)
            | Command::BeginTerm(_)
            | Command::Save(_)
            | Command::Wait(_)
            | Command::Signal(_)
            | Command::SignalWithDigest { .. }
            | Command::WorkflowWait(_)
            | Command::SendMessage(_)
            | Command::Restart(_)
            | Command::MarkAttempt(..)
            | Command::Proceed(_)
            | Command::AddChildren(_)
            | Command::EvictRows(_)
            | Command::EvictFinishedJobs(_) => Pressure::Full,
            Command::Restricted(within) => expected_step(&within.command),
            Command::Operate(operation) => expected_step_of_action(&operation.action),
            Command::OperateIf(operation, _) => expected_step_of_action(&operation.action),
        }
    }

    /// Like [`expected_step`]. The samples of changes have a payload, and the other samples pause a share and configure an
    /// existing queue.
    fn expected_step_of_action(sample: &Action) -> Pressure {
        match sample {
            Action::SetSchedule(_) | Action::RunSchedule { .. } | Action::ChangeJob(_) => {
                Pressure::NoAdds
            }
            Action::RetryJob(_)
            | Action::RetryJobs(_)
            | Action::RetryIgnoringDependencies(_)
            | Action::MoveBack { .. }
            | Action::RetryFrom { .. }
            | Action::RetryOnly { .. } => Pressure::NoClaims,
            Action::SetQueue(_)
            | Action::PlaceQueue { .. }
            | Action::CreateProvisionalQueue(_)
            | Action::ConfigureQueue(_)
            | Action::ConfigureQueueWithPeriod(..)
            | Action::PauseShare { .. }
            | Action::DrainWorker { .. } => Pressure::NoResults,
            Action::PauseQueue { .. }
            | Action::PurgeQueue(_)
            | Action::DeleteQueue(_)
            | Action::DiscardJob(_)
            | Action::DiscardJobs(_)
            | Action::EraseArchived(_)
            | Action::PauseQueueFor { .. }
            | Action::SetDeadLetterLimits(_)
            | Action::SetRetention(_)
            | Action::PauseSchedule { .. }
            | Action::DeleteSchedule(_)
            | Action::CreateToken(_)
            | Action::RevokeToken(_)
            | Action::CloseCluster { .. }
            | Action::Audit(_)
            | Action::RecordTokenUse { .. } => Pressure::Full,
            Action::Bulk(on) => match on.action {
                BulkAction::Change(_) => Pressure::NoAdds,
                BulkAction::Retry
                | BulkAction::RetryIgnoringDependencies
                | BulkAction::MoveBack => Pressure::NoClaims,
                BulkAction::Cancel | BulkAction::Discard => Pressure::Full,
            },
        }
    }

    /// Asserts that every variant of an enum has a sample. Serde lists the variants when it rejects an unknown one.
    fn assert_all_variants<'a, T: Debug + DeserializeOwned + 'a>(
        samples: impl Iterator<Item = &'a T>,
    ) {
        let error = serde_json::from_str::<T>("\"?\"").unwrap_err().to_string();
        let variants: BTreeSet<_> =
            error.split('`').skip(3).step_by(2).map(str::to_owned).collect();
        let variant = |sample| format!("{sample:?}").split(['(', ' ']).next().unwrap().to_owned();
        assert_eq!(samples.map(variant).collect::<BTreeSet<_>>(), variants);
    }

    fn sample(name: &str) -> Command {
        samples::one_of_each().into_iter().find(|entry| entry.0 == name).unwrap().1
    }

    #[test]
    fn only_what_ends_or_removes_jobs_is_always_accepted() {
        let samples = samples::one_of_each();
        let (mut actions, mut bulk_actions) = (Vec::new(), Vec::new());
        for (name, command) in &samples {
            let work = EncodedCommands::one(command);
            assert_eq!(work.refused_from, expected_step(command), "{name}");
            assert!(!work.with_short_texts().has_texts, "{name}");
            if let Command::Operate(Operation { action, .. }) = command {
                actions.push(action);
                if let Action::Bulk(on) = action {
                    bulk_actions.push(&on.action);
                }
            }
        }
        assert_all_variants(samples.iter().map(|(_, command)| command));
        assert_all_variants(actions.into_iter());
        assert_all_variants(bulk_actions.into_iter());
    }

    #[test]
    fn a_completion_is_always_accepted_without_a_long_result_or_follow_up_jobs() {
        let Command::Complete(complete) = samples::complete("j", 1) else { panic!("it is one") };
        let of = |(bytes, follow_ups)| {
            let result = Some(Bytes::from(vec![b'1'; bytes]));
            refused_from(&Command::Complete(Complete { result, follow_ups, ..complete.clone() }))
        };
        let completions = [(256, vec![]), (257, vec![]), (0, vec![samples::new_job("k")])];
        assert_eq!(completions.map(of), [Pressure::Full, Pressure::NoResults, Pressure::NoResults]);
    }

    #[test]
    fn the_step_of_some_commands_depends_on_their_fields() {
        let [
            Action::ChangeJob(mut change),
            Action::ConfigureQueue(mut create),
            Action::PauseShare { queue, share, .. },
        ] = ["change_job", "configure_queue", "pause_named_share"].map(|name| {
            let Command::Operate(operation) = sample(name) else { panic!("{name}") };
            operation.action
        })
        else {
            panic!("the samples have other actions")
        };
        change.change = JobChange { priority: Some(1), ..JobChange::default() };
        create.only_if = Some(QueuePrecondition::IsNew);
        assert_eq!(action_refused_from(&Action::ChangeJob(change)), Pressure::NoResults);
        assert_eq!(action_refused_from(&Action::ConfigureQueue(create)), Pressure::NoAdds);
        assert_eq!(
            action_refused_from(&Action::PauseShare { queue, share, ms: 0 }),
            Pressure::Full
        );
        assert_eq!(refused_from(&samples::reach().limit(sample("add"))), Pressure::NoAdds);
    }

    #[test]
    fn a_bulk_change_counts_once_for_each_job() {
        let tags = [("k".to_owned(), Some("v".repeat(99))), ("gone".to_owned(), None)].into();
        let on = BulkCommand {
            filter_text: "".into(),
            jobs: (1..=50).map(JobNumber).collect(),
            states: Vec::new(),
            action: BulkAction::Change(JobChange { tags, ..JobChange::default() }),
            by: None,
            next: None,
        };
        let (request_id, action) = (RequestId::parse("r").unwrap(), Action::Bulk(Box::new(on)));
        let work = EncodedCommands::one(&Command::Operate(Operation { request_id, action }));
        assert_eq!((work.refused_from, work.copied_bytes), (Pressure::NoAdds, 5000));
    }

    #[test]
    fn an_error_is_cut_between_two_characters() {
        let Command::Complete(complete) = samples::complete("j", 1) else { panic!("it is one") };
        let fail = |error: String| {
            let lease = complete.lease.clone();
            Command::Fail(Fail { lease, error: Some(error.into()), retry: Retry::Never })
        };
        let work = EncodedCommands::one(&fail("€".repeat(1000)));
        assert!(work.has_texts);
        let short = work.with_short_texts();
        assert_eq!(short.decoded().next().unwrap(), fail("€".repeat(85)));
    }
}
