//! The calls of workflows. Most go to one job in queue `w`, so that its history gets long. The rest go to any job, where they
//! meet the other features.

use std::sync::Arc;

use state::{
    Action, Add, AttemptMark, Backoff, Cancel, ChangeJob, Claim, Command, Complete, ConfigureQueue,
    Delay, Dependencies, Fail, JobChange, JobId, JobState, LeaseRef, NewJob, Patch, QueueName,
    QueueRestriction, Release, Restart, Retry, RetryJobs, Save, SaveTarget, SendMessage, SetLease,
    SetQueue, Signal, StepFailure, StepName, Wait, WorkflowWait,
};

use super::Generator;

/// After this many entries, the next job takes over.
const ENTRIES_PER_JOB: u32 = 24;

fn queue() -> QueueName {
    "w".parse().unwrap()
}

fn dead_letter_queue() -> QueueName {
    "v".parse().unwrap()
}

impl Generator {
    pub(super) fn add_workflows(&mut self, commands: &mut Vec<Command>) {
        if commands.iter().any(|command| matches!(command, Command::SwitchVersion(_))) {
            return;
        }
        // These calls come first, before other commands end their leases.
        let others = std::mem::take(commands);
        let id: JobId = format!("workflow-{}", self.entries / ENTRIES_PER_JOB).parse().unwrap();
        if self.entries % ENTRIES_PER_JOB == 1 {
            self.begin_workflow(commands, id.clone());
        }
        let own = self.holdings.iter().rfind(|lease| lease.job == id).cloned();
        let other =
            self.holdings.iter().rfind(|lease| lease.job != id).cloned().filter(|_| self.one_in(4));
        for lease in own.into_iter().chain(other) {
            for _ in 0..self.below(7) {
                self.call_in_attempt(commands, &lease);
            }
            self.end_workflow_attempt(commands, lease.clone());
            for _ in 0..self.below(3) {
                commands.push(self.input_for(lease.job.clone()));
            }
            self.manage_workflow(commands, lease.job);
        }
        for command in commands.iter_mut().filter(|command| !matches!(command, Command::Operate(_)))
        {
            if self.one_in(10) {
                let pattern = self.one_of(&["w", "w", "a"]).parse().unwrap();
                *command = QueueRestriction(Arc::new([pattern].into())).limit(command.clone());
            }
        }
        commands.extend(others);
        commands.push(Command::Claim(Claim {
            worker: "w5".parse().unwrap(),
            session: None,
            queues: vec![if self.one_in(8) { dead_letter_queue() } else { queue() }],
            work_types: Vec::new(),
            max: 1,
            lease_ms: Some(1_000),
            request_id: format!("workflow-{}", self.entries).parse().unwrap(),
            labels: [].into(),
        }));
    }

    fn begin_workflow(&mut self, commands: &mut Vec<Command>, id: JobId) {
        self.operate(commands, Action::PurgeQueue(queue()));
        self.operate(commands, Action::PurgeQueue(dead_letter_queue()));
        let mut configure = ConfigureQueue::from(SetQueue::unchanged(queue()));
        configure.placement.is_private = Some(true);
        configure.retries.max_age_ms =
            self.one_of(&[Patch::Clear, Patch::Set(200), Patch::Set(900)]);
        configure.retries.dead_letters_to = Patch::Clear;
        if self.one_in(4) {
            configure.retries.dead_letters_to = Patch::Set(dead_letter_queue());
            configure.retries.dead_letters_after = Patch::Set(2);
        }
        self.operate(commands, Action::ConfigureQueue(Box::new(configure)));
        let backoff = Backoff { initial_ms: 10, max_ms: 100, ..Backoff::default() };
        commands.push(Command::Add(Add {
            jobs: vec![NewJob { queue: queue(), backoff, ..NewJob::plain(id) }],
        }));
    }

    /// Waits have more names than steps, because each ends only once.
    fn wait_name(&mut self) -> StepName {
        self.one_of(&["a", "b", "x", "y", "z"]).parse().unwrap()
    }

    fn workflow_wait(&mut self, lease: LeaseRef, keeps_lease: bool) -> WorkflowWait {
        let timeout_ms = self.one_of(&[0, 10, 10, 10, 150]);
        let wait = Wait { name: self.wait_name(), timeout_ms, keeps_lease, ..self.new_wait(lease) };
        let is_receive = wait.name.as_str() >= "x" || self.one_in(4);
        let count = if is_receive { self.one_of(&[1, 1, 2]) } else { 0 };
        WorkflowWait {
            wait,
            topics: (0..count).map(|_| self.step_name()).collect(),
            closes: is_receive && self.one_in(3),
            wake_in_ms: self.one_of(&[None, None, Some(0), Some(40)]),
        }
    }

    /// A message or a signal.
    fn input_for(&mut self, job: JobId) -> Command {
        let (value, digest) = self.one_of(&[("[1]", 1), ("[ 1]", 1), ("2", 2)]);
        if self.one_in(3) {
            let signal = Box::new(Signal { job, name: self.wait_name(), value: value.into() });
            return if self.one_in(8) {
                Command::Signal(signal)
            } else {
                Command::SignalWithDigest { signal, digest }
            };
        }
        let (topic, key) = (self.step_name(), (self.entries + self.below(6)).to_string().into());
        Command::SendMessage(Box::new(SendMessage { job, topic, value: value.into(), key }))
    }

    fn call_in_attempt(&mut self, commands: &mut Vec<Command>, lease: &LeaseRef) {
        let (name, value) = (self.step_name(), self.saved_value());
        let save = |target| Command::Save(Box::new(Save { lease: lease.clone(), target, value }));
        let command = match self.below(24) {
            0 if self.one_in(2) => return self.use_lease(commands, lease),
            0 | 1 => save(SaveTarget::WorkflowStep(name)),
            2..=8 => save(SaveTarget::StepError(StepFailure {
                name,
                kind: "Declined".into(),
                attempt: 1 + self.below(3),
                is_final: self.one_in(3),
                retry_in_ms: self.one_of(&[None, None, Some(0), Some(200)]),
            })),
            9 | 10 => Command::MarkAttempt(lease.clone(), AttemptMark::Unsaved(self.one_in(2))),
            11..=13 => self.input_for(lease.job.clone()),
            _ => Command::WorkflowWait(Box::new(self.workflow_wait(lease.clone(), true))),
        };
        commands.push(command);
    }

    fn end_workflow_attempt(&mut self, commands: &mut Vec<Command>, lease: LeaseRef) {
        let command = match self.below(24) {
            0 => Command::Complete(Complete { lease, result: None, follow_ups: Vec::new() }),
            1..=3 => Command::Restart(Box::new(Restart { lease, value: self.saved_value() })),
            4 | 5 => Command::SetLease(SetLease { lease, lease_ms: 0 }),
            6..=10 => Command::Release(Release { lease, delay_ms: self.one_of(&[0, 20]) }),
            11..=16 => {
                let names = (0..self.below(3)).map(|_| self.step_name()).collect();
                commands.push(Command::MarkAttempt(lease.clone(), AttemptMark::Forget(names)));
                let retry = self.one_of(&[
                    Retry::Never,
                    Retry::After(0),
                    Retry::Interrupted,
                    Retry::Interrupted,
                ]);
                Command::Fail(Fail { lease, error: None, retry })
            }
            17 => return,
            _ => Command::WorkflowWait(Box::new(self.workflow_wait(lease, false))),
        };
        commands.push(command);
    }

    fn manage_workflow(&mut self, commands: &mut Vec<Command>, job: JobId) {
        if self.one_in(4) {
            let delay = Some(self.one_of(&[Delay::None, Delay::For(20)]));
            let change =
                JobChange { delay, queue: self.one_in(2).then(queue), ..JobChange::default() };
            self.operate(
                commands,
                Action::ChangeJob(Box::new(ChangeJob { job: job.clone(), change, by: None })),
            );
        }
        match self.below(16) {
            0 => self.operate(commands, Action::PurgeQueue(queue())),
            1 | 2 => commands.push(Command::Cancel(Cancel { job: job.clone() })),
            _ => {}
        }
        let action = match self.below(8) {
            0 => Action::MoveBack { job, by: None },
            1 => Action::RetryJobs(RetryJobs { queue: queue(), state: JobState::Failed, limit: 3 }),
            4 | 5 if self.profile.version >= 9 => {
                let names = (0..=self.below(5) / 4).map(|_| self.step_name()).collect();
                Action::RetryOnly { job, names, dependencies: Dependencies::Await }
            }
            2..=4 => Action::RetryJob(job),
            _ => {
                let from = (!self.one_in(3)).then(|| self.wait_name());
                Action::RetryFrom { job, from, dependencies: Dependencies::Await }
            }
        };
        self.operate(commands, action);
    }
}
