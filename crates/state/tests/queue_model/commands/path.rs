//! Runs that ask to proceed, and jobs that meet the switch from version 9 to 10.

use std::sync::Arc;

use state::{
    Action, Add, Cancel, Claim, Command, ConfigureQueue, Fail, JobId, LeaseRef, NewJob, NextCall,
    OutcomeKind, Patch, Proceed, QueueName, QueueRestriction, Release, Retry, RunReport,
    SendMessage, SetQueue, StepName, Version, Wait,
};

use super::{Generator, Profile};

/// Only the first three names ever get an outcome.
const STEPS: [&str; 6] = ["a", "b", "é c", "new", "new-1", "new-2"];
const WAITS: [&str; 7] = ["a", "b", "é c", "x", "y", "z", "items"];

/// After this many entries, the next job takes over.
const ENTRIES_PER_JOB: u32 = 12;

fn queue() -> QueueName {
    "u".parse().unwrap()
}

fn add(id: JobId) -> Command {
    Command::Add(Add { jobs: vec![NewJob { queue: queue(), ..NewJob::plain(id) }] })
}

fn name(text: &str) -> StepName {
    text.parse().unwrap()
}

impl Generator {
    /// The version to which the log switches from version 6.
    pub(super) fn version_with_marks(&self) -> u32 {
        if self.profile.path_from > 0 { self.profile.version.min(9) } else { self.profile.version }
    }

    pub(super) fn add_path(&mut self, commands: &mut Vec<Command>) {
        if self.entries < self.profile.path_from {
            return self.prepare_switch(commands);
        }
        let has_switch =
            commands.iter().any(|command| matches!(command, Command::SwitchVersion(_)));
        if self.entries == self.profile.path_from {
            commands.insert(0, Command::SwitchVersion(Version(self.profile.version)));
        }
        let Profile { has_workflows, has_children, resumes, .. } = self.profile;
        if has_switch || !(has_workflows || has_children || resumes) {
            return;
        }
        for command in std::mem::take(commands) {
            let odds = if has_workflows { 5 } else { 12 };
            if let Some(lease) = holder_of(&command).filter(|_| self.one_in(odds)) {
                self.ask_to_proceed(commands, lease);
            }
            commands.push(command);
        }
        if has_workflows {
            self.add_deploys(commands);
        }
    }

    /// Runs a job whose attempts end without outcomes, so that its steps are interrupted and its stops last.
    fn add_deploys(&mut self, commands: &mut Vec<Command>) {
        let others = std::mem::take(commands);
        let job: JobId = format!("deployed-{}", self.entries / ENTRIES_PER_JOB).parse().unwrap();
        if self.entries % ENTRIES_PER_JOB == 1 {
            let mut configure = ConfigureQueue::from(SetQueue::unchanged(queue()));
            configure.placement.is_private = Some(true);
            configure.retries.dead_letters_to =
                if self.one_in(3) { Patch::Set("v".parse().unwrap()) } else { Patch::Clear };
            self.operate(commands, Action::PurgeQueue(queue()));
            self.operate(commands, Action::ConfigureQueue(Box::new(configure)));
            commands.push(add(job.clone()));
        }

        if let Some(lease) = self.holdings.iter().rfind(|lease| lease.job == job).cloned() {
            for _ in 0..=self.below(3) {
                self.ask_to_proceed(commands, &lease);
            }
            commands.push(match self.below(8) {
                0 => Command::Fail(Fail { lease, error: None, retry: Retry::Never }),
                1 => Command::Wait(Box::new(Wait { timeout_ms: 10, ..self.new_wait(lease) })),
                _ => Command::Release(Release { lease, delay_ms: 0 }),
            });
            commands.extend(self.one_in(8).then(|| Command::Cancel(Cancel { job: job.clone() })));
            self.operate(commands, Action::RetryJob(job));
        }
        commands.extend(others);
        commands.push(self.claim_deployed());
    }

    fn claim_deployed(&self) -> Command {
        Command::Claim(Claim {
            worker: "w5".parse().unwrap(),
            session: None,
            queues: vec![queue()],
            work_types: Vec::new(),
            max: 1,
            lease_ms: Some(30_000),
            request_id: format!("deployed-{}", self.entries).parse().unwrap(),
            labels: [].into(),
        })
    }

    /// Has a job wait without topics, and sends it a message that only version 10 gives to such a wait.
    fn prepare_switch(&mut self, commands: &mut Vec<Command>) {
        let job: JobId = "early".parse().unwrap();
        let lease = self.holdings.iter().rfind(|lease| lease.job == job).cloned();
        match (self.profile.path_from - self.entries, lease) {
            (2, _) => commands.extend([add(job), self.claim_deployed()]),
            (1, Some(lease)) => {
                let wait = Wait { keeps_lease: false, ..self.new_wait(lease) };
                let topic = if self.one_in(5) { self.step_name() } else { wait.name.clone() };
                let message = SendMessage { job, topic, value: "1".into(), key: "early".into() };
                let calls =
                    [Command::Wait(Box::new(wait)), Command::SendMessage(Box::new(message))];
                commands.splice(..0, calls);
            }
            _ => {}
        }
    }

    fn ask_to_proceed(&mut self, commands: &mut Vec<Command>, lease: &LeaseRef) {
        let next = match self.below(8) {
            0 => NextCall::End,
            1 | 2 => NextCall::Wait(name(self.one_of(&WAITS))),
            _ => NextCall::Step {
                name: name(self.one_of(&STEPS)),
                max_attempts: self.one_of(&[None, Some(1), Some(1), Some(2)]),
            },
        };
        let report = (!self.one_in(6)).then(|| self.report());
        let proceed = Proceed { lease: lease.clone(), next, report, keeps_lease: self.one_in(2) };
        let mut command = Command::Proceed(Box::new(proceed));
        if self.one_in(10) {
            let pattern = self.one_of(&["w", "f", "a"]).parse().unwrap();
            command = QueueRestriction(Arc::new([pattern].into())).limit(command);
        }

        commands.extend(self.one_in(8).then(|| command.clone()));
        commands.push(command);
        // Otherwise a stopped job would wait for most of its turn.
        if self.one_in(3) {
            self.operate(commands, Action::RetryJob(lease.job.clone()));
        }
    }

    /// The calls of a run that has made none, some or all.
    fn report(&mut self) -> RunReport {
        let steps = STEPS.map(|text| (OutcomeKind::Step, name(text)));
        let waits = WAITS.map(|text| (OutcomeKind::Wait, name(text)));
        let odds = self.one_of(&[1, 2, 2, 5, 100]);
        let called = steps.into_iter().chain(waits).filter(|_| !self.one_in(odds)).collect();
        let changed: &[&str] =
            self.one_of(&[&[][..], &[], &[], &[], &["a"], &["new", "x"], &["new*"], &["*"]]);
        RunReport { called, changed: changed.iter().map(|text| name(text)).collect() }
    }
}

/// The lease under which a run saves, waits or ends.
fn holder_of(command: &Command) -> Option<&LeaseRef> {
    match command.inner() {
        Command::Save(save) => Some(&save.lease),
        Command::Wait(wait) => Some(&wait.lease),
        Command::WorkflowWait(wait) => Some(&wait.wait.lease),
        Command::Restart(restart) => Some(&restart.lease),
        Command::Release(release) => Some(&release.lease),
        Command::SetLease(set_lease) => Some(&set_lease.lease),
        Command::Complete(complete) => Some(&complete.lease),
        Command::MarkAttempt(lease, _) => Some(lease),
        _ => None,
    }
}
