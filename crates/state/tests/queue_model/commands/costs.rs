//! What came with version 10 of the log: costs, periods and timed pauses of queues, discards of jobs in any state, and
//! operations of tokens for some queues.

use std::{collections::BTreeSet, sync::Arc};

use state::{
    Action, AddUnique, AddWithConditions, ApplyResult, ArchivedJob, COST_TAG, Claim, ClaimedJob,
    Command, CommandReply, Complete, Conditions, ConfigureQueue, EraseArchived, Fail, JobId,
    JobNumber, LeaseRef, NewJob, OnDuplicate, Patch, PauseShare, QueueName, QueueRestriction,
    Release, ReleaseWithDetails, SetQueue, SetShareLimits, State, UNIQUE_TAG,
};

use super::Generator;

const DAY_MS: u64 = 86_400_000;

/// What a node would know of its archive, and a worker of its jobs.
#[derive(Default)]
pub(super) struct Costs {
    /// The last jobs that have left the state.
    archive: Vec<(JobNumber, JobId)>,
    /// The last children, each with its parent.
    parents: Vec<(JobId, JobId)>,
    /// The unsettled grants of the queue with costs.
    held: Vec<LeaseRef>,
}

/// The queue that no other part of the generator configures.
fn metered() -> QueueName {
    "m".parse().unwrap()
}

impl Costs {
    pub(super) fn learn(&mut self, applied: &ApplyResult) {
        let views = applied.removed_jobs.0.iter().map(|job| job.view());
        self.archive.extend(views.map(|view| (view.number, view.id)));
        self.archive.drain(..self.archive.len().saturating_sub(12));

        for outcome in &applied.outcomes {
            let Ok(CommandReply::Claimed(claimed)) = &outcome.result else { continue };
            for claimed in claimed {
                if let ClaimedJob::Granted(grant) = claimed
                    && grant.queue == metered()
                {
                    self.held.push(LeaseRef { job: grant.job.clone(), token: grant.token });
                }
            }
        }
    }

    pub(super) fn learn_children_of(&mut self, state: &State, parent: &JobId) {
        for set in state.children(parent).into_iter().flat_map(state::ChildrenView::sets) {
            for (child, _) in set.rows(0..u32::MAX, |_| true).filter_map(|row| row.job) {
                if self.parents.iter().all(|known| known.0 != child) {
                    self.parents.push((child, parent.clone()));
                }
            }
        }
    }
}

impl Generator {
    /// Whether an earlier entry has switched to version 10.
    fn has_tenth_version(&self) -> bool {
        let profile = &self.profile;
        self.entries > profile.path_from.max(profile.marks_from).max(profile.teams_from)
    }

    pub(super) fn add_costs(&mut self, commands: &mut Vec<Command>) {
        if self.has_tenth_version() {
            self.pause_some_queues(commands);
            self.give_costs_to_schedules(commands);
            self.erase_some(commands);
        }
        self.settle_metered(commands);
        if self.one_in(8) {
            self.set_rates(commands);
        }
        if self.has_tenth_version() {
            self.restrict_operations(commands);
        }
        if self.one_in(2) {
            self.add_metered(commands);
        }
        if !self.one_in(4) {
            commands.push(Command::Claim(Claim {
                worker: "w6".parse().unwrap(),
                session: None,
                queues: vec![metered()],
                work_types: Vec::new(),
                max: 1 + self.below(3),
                lease_ms: Some(1_000),
                request_id: format!("metered-{}", self.entries).parse().unwrap(),
                labels: [].into(),
            }));
        }
    }

    /// Lets some operations come from a token for some queues.
    fn restrict_operations(&mut self, commands: &mut [Command]) {
        for command in commands {
            if let Command::Operate(operation) = command
                && self.one_in(4)
            {
                // The rules rely on the node to check the queues of archived children.
                if let Action::EraseArchived(erase) = &mut operation.action {
                    erase.jobs.retain(|job| job.parent.is_none());
                }
                let queues = self.one_of(&[&["a", "f"][..], &["a", "b", "f", "k", "m"], &["c*"]]);
                let patterns = queues.iter().map(|pattern| pattern.parse().unwrap()).collect();
                *command = QueueRestriction(Arc::new(patterns)).limit(command.clone());
            }
        }
    }

    fn queue_to_limit(&mut self) -> QueueName {
        if self.one_in(4) { self.queue() } else { metered() }
    }

    fn cost(&mut self) -> (String, String) {
        let cost = if self.one_in(30) {
            self.one_of(&["0", "many", "1000000001"])
        } else {
            self.one_of(&["1", "2", "2", "3", "3", "5", "9"])
        };
        (COST_TAG.into(), cost.into())
    }

    fn pause_ms(&mut self) -> u64 {
        if self.one_in(20) {
            return self.one_of(&[0, 36_525 * DAY_MS + 1]);
        }
        self.one_of(&[1, 30, 30, 120, 1_100])
    }

    fn pause_some_queues(&mut self, commands: &mut Vec<Command>) {
        for command in std::mem::take(commands) {
            if let Command::Fail(Fail { lease, .. }) | Command::Release(Release { lease, .. }) =
                command.inner()
                && self.one_in(12)
            {
                let pause = PauseShare { lease: lease.clone(), ms: self.pause_ms() };
                commands.push(match &command {
                    Command::Restricted(within) => {
                        within.restriction.limit(Command::PauseQueue(pause))
                    }
                    _ => Command::PauseQueue(pause),
                });
            }
            commands.push(command);
        }

        let queue = self.queue_to_limit();
        let action = match self.below(20) {
            0 => Action::PauseQueueFor { queue, ms: self.pause_ms() },
            1 | 2 => Action::PauseQueue { queue, is_paused: false },
            _ => return,
        };
        self.operate(commands, action);
    }

    fn give_costs_to_schedules(&mut self, commands: &mut [Command]) {
        for command in commands {
            if let Command::Operate(operation) = command
                && let Action::SetSchedule(set) = &mut operation.action
                && self.one_in(3)
            {
                set.job.tags.extend([self.cost()]);
            }
        }
    }

    fn set_rates(&mut self, commands: &mut Vec<Command>) {
        let set = SetQueue {
            rate_per_second: self.share_patch([3, 6, 8, 12], [0, 1_000_000_001]),
            ..SetQueue::unchanged(self.queue_to_limit())
        };
        let shares = SetShareLimits {
            max_leased: Patch::Keep,
            rate: self.share_patch([2, 4, 6, 1_000_000_000], [0, 1_000_000_001]),
            period_ms: self.share_patch([100, 300, 1_000, 2_000], [99, DAY_MS + 1]),
        };
        let configure = Box::new(ConfigureQueue { shares, ..set.into() });
        let action = if self.has_tenth_version() && !self.one_in(4) {
            let period_ms = self.one_of(&[99, 100, 333, 333, 1_000, 2_500, 2_500]);
            Action::ConfigureQueueWithPeriod(configure, period_ms)
        } else {
            Action::ConfigureQueue(configure)
        };
        self.operate(commands, action);
    }

    /// Adds jobs that soon expire. Some replace a waiting job.
    fn add_metered(&mut self, commands: &mut Vec<Command>) {
        let mut add =
            AddWithConditions { jobs: vec![], conditions: vec![], private_queues: BTreeSet::new() };
        let mut modes = Vec::new();
        for nth in 0..=self.below(3) {
            let id = format!("metered-{}-{nth}", self.entries).parse().unwrap();
            let mut job =
                NewJob { queue: metered(), expires_in_ms: Some(600), ..NewJob::plain(id) };
            if !self.one_in(3) {
                job.tags.extend([self.cost()]);
            }
            let replaces = self.one_in(5);
            if replaces {
                job.tags.insert(UNIQUE_TAG.into(), "key".into());
            }

            let share = self.one_in(2).then(|| self.share());
            add.jobs.push(job);
            add.conditions.push(Conditions { share, ..Conditions::default() });
            modes.push(replaces.then_some(OnDuplicate::Replace));
        }
        commands.push(Command::AddUnique(Box::new(AddUnique { add, modes })));
    }

    fn settle_metered(&mut self, commands: &mut Vec<Command>) {
        for lease in std::mem::take(&mut self.costs.held) {
            match self.below(12) {
                0 | 1 => self.costs.held.push(lease),
                2..=4 => commands.push(ReleaseWithDetails::undelivered(lease, 0).command()),
                5 if self.has_tenth_version() => {
                    let pause = PauseShare { lease: lease.clone(), ms: self.pause_ms() };
                    commands.push(Command::PauseQueue(pause));
                    commands.push(Command::Release(Release { lease, delay_ms: 0 }));
                }
                _ => {
                    let result = Some("[2]".into());
                    commands.push(Command::Complete(Complete {
                        lease,
                        result,
                        follow_ups: vec![],
                    }));
                }
            }
        }
    }

    fn erase_some(&mut self, commands: &mut Vec<Command>) {
        let age = self.below(8) as usize;
        let child = self.costs.parents.iter().rev().nth(age).map(|known| known.0.clone());
        let archived = self.costs.archive.iter().rev().nth(age).map(|job| job.1.clone());
        let job = match self.below(8) {
            0 | 1 => child,
            2 => archived,
            3 => Some(self.id()),
            _ => None,
        };
        if let Some(job) = job {
            self.operate(commands, Action::DiscardJob(job));
        }

        if self.one_in(4) {
            let mut jobs = self.costs.archive.clone();
            jobs.retain(|_| self.one_in(2));
            jobs.extend(self.one_in(4).then(|| (JobNumber(1 << 40), self.id())));
            let jobs = jobs.into_iter().map(|(number, id)| {
                let parent = self.costs.parents.iter().find(|known| known.0 == id);
                ArchivedJob { number, id, parent: parent.map(|known| known.1.clone()) }
            });
            let erase = EraseArchived { filter_text: "erase".into(), jobs: jobs.collect() };
            self.operate(commands, Action::EraseArchived(Box::new(erase)));
        }
    }
}
