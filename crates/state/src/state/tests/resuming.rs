//! The calls of the tests in `jobs/saves` and `jobs/waits`. Unless they take a grant, they are about the job `a`.

use super::{Fixture, held, id_of, job};
use crate::*;

type Reply = Result<CommandReply, Rejection>;

impl Fixture {
    /// A state of log version 7 whose default queue has these settings, and the job `a`.
    pub(crate) fn resuming(
        edit: impl FnOnce(&mut ConfigureQueue, &mut NewJob, &mut Conditions),
    ) -> Self {
        let (mut fixture, mut job, mut conditions) = (Self::new(), job("a"), Conditions::default());
        let mut queue = ConfigureQueue::from(SetQueue::unchanged(job.queue.clone()));
        edit(&mut queue, &mut job, &mut conditions);
        fixture.run(Command::SwitchVersion(Version::SEVENTH)).unwrap();
        fixture.act(Action::ConfigureQueue(Box::new(queue))).unwrap();
        let add = AddWithConditions {
            jobs: vec![job],
            conditions: vec![conditions],
            private_queues: [].into(),
        };
        fixture.run(Command::AddWithConditions(add)).unwrap();
        fixture
    }

    /// The same with default settings, after the job's first claim.
    pub(crate) fn claimed() -> (Self, Grant) {
        let mut fixture = Self::resuming(|_, _, _| ());
        let grant = fixture.claim();
        (fixture, grant)
    }

    pub(crate) fn saved(&self) -> SavedView {
        self.state.saved(&id_of("a")).unwrap()
    }

    /// The steps, the signals and the checkpoint, each as `name=value`.
    pub(crate) fn values(&self) -> Vec<String> {
        let saved = self.saved();
        let named = saved
            .steps()
            .iter()
            .chain(saved.signals())
            .map(|value| format!("{}={}", value.name, value.value));
        named
            .chain(
                saved
                    .checkpoint()
                    .map(|checkpoint| format!("#{}={}", checkpoint.number, checkpoint.value)),
            )
            .collect()
    }

    pub(crate) fn view(&self) -> JobView {
        let Some(JobOrTombstone::Job(view)) = self.state.job(&id_of("a")) else {
            panic!("the job is gone")
        };
        *view
    }

    /// Runs commands that must succeed.
    #[track_caller]
    pub(crate) fn run_all(&mut self, commands: impl IntoIterator<Item = Command>) {
        for command in commands {
            self.run(command).unwrap();
        }
    }

    /// Runs a command that the job's saved values must rule out.
    #[track_caller]
    pub(crate) fn refusal(&mut self, command: Command) -> SavedRefusal {
        let rev = self.rev();
        match self.run(command) {
            Err(Rejection::Saved { reason, .. }) if self.rev() == rev => reason,
            other => panic!("expected a refusal without a change, got {other:?}"),
        }
    }

    pub(crate) fn retry_from(&mut self, from: Option<&str>) -> Reply {
        let from = from.map(|name| name.parse().unwrap());
        self.act(Action::RetryFrom { job: id_of("a"), from, dependencies: Dependencies::Await })
    }

    pub(crate) fn change(&mut self, change: JobChange) -> Reply {
        self.act(Action::ChangeJob(Box::new(ChangeJob { job: id_of("a"), change, by: None })))
    }
}

pub(crate) fn step(grant: &Grant, name: &str, value: &str) -> Command {
    let target = SaveTarget::Step(name.parse().unwrap());
    Command::Save(Box::new(Save { lease: held(grant), target, value: value.into() }))
}

pub(crate) fn checkpoint(grant: &Grant, number: u64, value: &str) -> Command {
    let target = SaveTarget::Checkpoint(number);
    Command::Save(Box::new(Save { lease: held(grant), target, value: value.into() }))
}

pub(crate) fn wait(grant: &Grant, name: &str, timeout_ms: u64) -> Command {
    Command::Wait(Box::new(Wait {
        lease: held(grant),
        name: name.parse().unwrap(),
        timeout_ms,
        keeps_lease: false,
        is_sleep: false,
    }))
}

pub(crate) fn signal(name: &str, value: &str) -> Command {
    Command::Signal(Box::new(Signal {
        job: id_of("a"),
        name: name.parse().unwrap(),
        value: value.into(),
    }))
}

pub(crate) fn cancel() -> Command {
    Command::Cancel(Cancel { job: id_of("a") })
}

/// The command of a token for this queue, as a replica decodes it.
pub(crate) fn within(queue: &str, command: Command) -> Command {
    let restriction = QueueRestriction(std::sync::Arc::new([queue.parse().unwrap()].into()));
    bincode::deserialize(&bincode::serialize(&restriction.limit(command)).unwrap()).unwrap()
}
