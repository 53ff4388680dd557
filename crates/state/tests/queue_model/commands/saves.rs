//! Saves, waits, signals and retries that forget. They have few names and values, so that they meet.

use std::sync::Arc;

use state::{
    Action, Cancel, ChangeJob, Command, Delay, Dependencies, Fail, JobChange, LeaseRef, Retry,
    SAVED_VALUE_BYTES_MAX, Save, SaveTarget, SetLease, Signal, StepName, Wait,
};

use super::Generator;

impl Generator {
    /// Puts most calls just before the end of an attempt, where they meet the other features.
    pub(super) fn add_saves(&mut self, commands: &mut Vec<Command>) {
        let others = std::mem::take(commands);
        if let Some(lease) = self.holdings.last().cloned().filter(|_| self.one_in(2)) {
            self.use_lease(commands, &lease);
        }
        for command in others {
            let lease = match &command {
                Command::Complete(complete) => Some(&complete.lease),
                Command::Fail(fail) => Some(&fail.lease),
                Command::ReleaseWithDetails(release) => Some(&release.release.lease),
                _ => None,
            };
            if let Some(lease_ref) = lease.filter(|_| self.one_in(3)) {
                self.use_lease(commands, lease_ref);
            }
            commands.push(command);
        }
        for _ in 0..self.below(4) {
            self.follow_wait(commands);
        }
    }

    pub(super) fn step_name(&mut self) -> StepName {
        self.one_of(&["a", "a", "b", "é c"]).parse().unwrap()
    }

    pub(super) fn saved_value(&mut self) -> Arc<str> {
        if self.one_in(100) {
            return "1".repeat(SAVED_VALUE_BYTES_MAX + 1).into();
        }
        self.one_of(&["1", "1", "[2]"]).into()
    }

    pub(super) fn new_wait(&mut self, lease: LeaseRef) -> Wait {
        let timeout_ms = self.one_of(&[0, 30, 30, 150, 150, 900, 900, u64::MAX]);
        Wait {
            lease,
            name: self.step_name(),
            timeout_ms,
            is_sleep: self.one_in(3),
            keeps_lease: self.entries.is_multiple_of(7),
        }
    }

    pub(super) fn use_lease(&mut self, commands: &mut Vec<Command>, lease: &LeaseRef) {
        for _ in 0..self.below(4) {
            let target = if self.one_in(2) {
                SaveTarget::Step(self.step_name())
            } else {
                SaveTarget::Checkpoint(self.one_of(&[0, 1, 1, 1, 2, 2, 3]))
            };
            let save = Save { lease: lease.clone(), target, value: self.saved_value() };
            commands.push(Command::Save(Box::new(save)));
        }
        match self.below(6) {
            0 if self.entries.is_multiple_of(2) => commands.push(Command::Fail(Fail {
                lease: lease.clone(),
                error: None,
                retry: Retry::WorkerGone,
            })),
            0 => {
                commands.push(Command::SetLease(SetLease { lease: lease.clone(), lease_ms: 0 }));
            }
            1 | 2 => {
                let wait = self.new_wait(lease.clone());
                self.waits.push(wait.clone());
                commands.push(Command::Wait(Box::new(wait)));
            }
            _ => {}
        }
    }

    /// Does something with a job that may be waiting, or with any other.
    fn follow_wait(&mut self, commands: &mut Vec<Command>) {
        let index = self.below(4) as usize;
        let recent = self.waits.iter().nth_back(index).cloned().filter(|_| self.one_in(2));
        let wait = recent.unwrap_or_else(|| {
            let lease = LeaseRef { job: self.id(), ..self.lease_ref() };
            self.new_wait(lease)
        });
        let job = wait.lease.job.clone();
        match self.below(10) {
            0 => commands.push(Command::Wait(Box::new(wait))),
            1 => {
                let change = JobChange { delay: Some(Delay::None), ..JobChange::default() };
                self.operate(
                    commands,
                    Action::ChangeJob(Box::new(ChangeJob { job, change, by: None })),
                );
            }
            2 | 3 => {
                commands
                    .extend(self.one_in(2).then(|| Command::Cancel(Cancel { job: job.clone() })));
                let from = (!self.one_in(4)).then(|| self.step_name());
                let dependencies = self.one_of(&[Dependencies::Await, Dependencies::Ignore]);
                self.operate(commands, Action::RetryFrom { job, from, dependencies });
            }
            _ => {
                let signal = Signal { job, name: wait.name, value: self.saved_value() };
                commands.push(Command::Signal(Box::new(signal)));
            }
        }
    }
}
