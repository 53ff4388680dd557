//! The cases of version 8: operators who pause a queue early, undo a purge, or move jobs that wait for each other.

use std::sync::Arc;

use state::{
    Action, Add, AddWithConditions, BulkAction, BulkCommand, Cancel, Command, ConfigureQueue,
    Delay, GroupName, JobNumber, JobState, NewJob, Patch, QueueName, QueuePattern,
    QueuePrecondition, QueueRestriction, SetQueue, SetRetention,
};

use super::Generator;

fn named(name: &str) -> QueueName {
    QueueName::parse(name).unwrap()
}

impl Generator {
    pub(super) fn add_second_thoughts(&mut self, commands: &mut Vec<Command>) {
        match self.below(32) {
            0 => self.pause_early(commands),
            1 => self.retry_delayed(commands),
            2 => self.move_into_line(commands),
            3 => self.change_retention(commands),
            _ => {}
        }
    }

    fn change_retention(&mut self, commands: &mut Vec<Command>) {
        let tenths = [0, 1, 5, 10, 10, 20, 60][self.below(7) as usize];
        let retention_ms = self.profile.limits.retention_ms * tenths / 10;
        let set = SetRetention { retention_ms, shortens_ids: self.one_in(3) };
        self.operate(commands, Action::SetRetention(set));
    }

    /// Makes queue `p` provisional, and then does what would have created it.
    fn pause_early(&mut self, commands: &mut Vec<Command>) {
        let queue = named("p");
        self.operate(commands, Action::PurgeQueue(queue.clone()));
        self.operate(commands, Action::DeleteQueue(queue.clone()));
        self.operate(commands, Action::CreateProvisionalQueue(queue.clone()));
        let mut configure = ConfigureQueue::from(SetQueue::unchanged(queue.clone()));
        match self.below(6) {
            0 => {
                configure.only_if = self.one_in(2).then_some(QueuePrecondition::IsNew);
                configure.placement.is_private = self.one_in(2).then_some(true);
                self.operate(commands, Action::ConfigureQueue(Box::new(configure)));
            }
            1 => {
                configure.set.queue = named("o");
                configure.retries.dead_letters_to = Patch::Set(queue.clone());
                self.operate(commands, Action::ConfigureQueue(Box::new(configure)));
            }
            2 => return,
            _ => {}
        }
        for name in ["early", "earlier"] {
            let jobs = vec![NewJob { queue: queue.clone(), ..self.short_job(name) }];
            let private_queues = self.one_in(2).then(|| queue.clone()).into_iter().collect();
            commands.push(Command::AddWithConditions(AddWithConditions {
                jobs,
                conditions: Vec::new(),
                private_queues,
            }));
        }
    }

    /// Ends a job during its delay, and retries it.
    fn retry_delayed(&mut self, commands: &mut Vec<Command>) {
        let [parent, mut child] =
            ["awaited", "delayed"].map(|name| NewJob { queue: named("r"), ..self.short_job(name) });
        (child.delay, child.expires_in_ms) = (Delay::For(300), None);
        child.depends_on.extend((!self.one_in(3)).then(|| parent.id.clone()));
        let (parent_id, child_id) = (parent.id.clone(), child.id.clone());
        commands.push(Command::Add(Add { jobs: vec![parent, child] }));
        match self.below(3) {
            0 => self.operate(commands, Action::PurgeQueue(named("r"))),
            1 => commands.push(Command::Cancel(Cancel { job: parent_id.clone() })),
            _ => commands.push(Command::Cancel(Cancel { job: child_id.clone() })),
        }
        self.operate(commands, Action::RetryJob(parent_id.clone()));
        self.operate(commands, Action::RetryJob(child_id));
        let unblocks = self.one_in(2);
        if unblocks {
            let unblock = BulkCommand {
                action: BulkAction::RetryIgnoringDependencies,
                jobs: (1..400).map(JobNumber).collect(),
                states: vec![JobState::Blocked],
                ..self.on_jobs()
            };
            self.operate(commands, Action::Bulk(Box::new(unblock)));
        } else if self.one_in(2) {
            commands.push(Command::Cancel(Cancel { job: parent_id }));
        }
    }

    /// A local job waits for a later job of its group in another queue, perhaps through a second group. One of the two moves,
    /// perhaps after the first was cancelled.
    fn move_into_line(&mut self, commands: &mut Vec<Command>) {
        let locations =
            [("waiter", "a", "k"), ("head", "a", "m"), ("tail", "a", "m"), ("latest", "b", "k")];
        let [mut first, mut head, tail, last] = locations.map(|(name, queue, group)| NewJob {
            queue: named(queue),
            group: GroupName::parse(group).ok(),
            ..self.short_job(name)
        });
        head.depends_on.push(last.id.clone());
        first.depends_on.push(self.one_of(&[&last, &head, &tail]).id.clone());
        let (moved, to) = self.one_of(&[(&first, "b"), (&last, "a"), (&first, "c")]);
        let (moved, waiter) = (moved.id.clone(), first.id.clone());
        let restriction = QueueRestriction(Arc::new([QueuePattern::parse("*").unwrap()].into()));
        commands.push(restriction.limit(Command::Add(Add { jobs: vec![first, head, tail, last] })));
        if self.one_in(3) {
            commands.push(Command::Cancel(Cancel { job: waiter }));
        }
        self.move_job(commands, moved, named(to));
    }
}
