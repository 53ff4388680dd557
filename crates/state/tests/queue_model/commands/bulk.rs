//! Changes of jobs, and what is done to many at once.

use bytes::Bytes;
use state::{
    Action, Add, AddWithConditions, BulkAction, BulkCommand, ChangeJob, Command, Delay, JobChange,
    JobNumber, JobState, Operation, Payload, RequestId, WallMs,
};

use super::Generator;

impl Generator {
    /// What came with the fourth version of the rules for jobs that are there.
    pub(super) fn add_changes(&mut self, commands: &mut Vec<Command>) {
        for command in &*commands {
            if let Command::Add(Add { jobs })
            | Command::AddWithConditions(AddWithConditions { jobs, .. }) = command
            {
                self.numbers += u32::try_from(jobs.len()).unwrap();
            }
        }
        if self.one_in(2) {
            let (job, change) = (self.id(), self.change());
            let by = self.one_in(2).then(|| "ann".into());
            self.operate(commands, Action::ChangeJob(Box::new(ChangeJob { job, change, by })));
        }
        if self.one_in(3) {
            let on = self.on_jobs();
            self.operate(commands, Action::Bulk(Box::new(on)));
        }
    }

    /// Mostly under an id of its own; else it is one of the last, for which other jobs may have been found.
    pub(super) fn operate(&mut self, commands: &mut Vec<Command>, action: Action) {
        let index = self.below(8) as usize;
        if let Some(known) = self.many.iter().rev().nth(index).filter(|_| index < 2) {
            let mut again = known.clone();
            if let (Action::Bulk(on), Action::Bulk(new)) = (&mut again.action, action) {
                on.jobs = new.jobs;
            }
            commands.push(Command::Operate(again));
            return;
        }
        let request_id = RequestId::parse(&format!("many-{}", self.many.len())).unwrap();
        self.many.push(Operation { request_id, action });
        commands.extend(self.many.last().cloned().map(Command::Operate));
    }

    pub(super) fn change(&mut self) -> JobChange {
        let digits = self.below(40);
        let bytes = Bytes::from("1".repeat(self.payload_len(digits)));
        JobChange {
            queue: self.one_in(3).then(|| self.queue()),
            priority: self.one_in(3).then(|| [0, 50, 100, 101][self.below(4) as usize]),
            delay: match self.below(8) {
                0 => Some(Delay::None),
                1 => Some(Delay::For(u64::from(self.below(200)))),
                2 => Some(Delay::Until(WallMs(self.wall + u64::from(self.below(200))))),
                _ => None,
            },
            tags: match self.below(6) {
                0 => [("tag".to_owned(), None)].into(),
                1 => [("other".to_owned(), Some("value".to_owned()))].into(),
                _ => std::collections::BTreeMap::new(),
            },
            payload: self
                .one_in(4)
                .then(|| Payload { bytes: bytes.into(), content_type: "application/json".into() }),
        }
    }

    pub(super) fn on_jobs(&mut self) -> BulkCommand {
        let reach = self.numbers.min(60);
        let mut jobs: Vec<JobNumber> = (0..self.below(12))
            .map(|_| JobNumber((self.numbers - self.below(reach.max(1)).min(reach)).into()))
            .collect();
        jobs.sort_unstable();
        jobs.dedup();
        let filter_text = format!("asked {}", self.below(4)).into();
        BulkCommand {
            filter_text,
            jobs,
            states: if self.one_in(3) { vec![JobState::Failed, JobState::Pending] } else { vec![] },
            action: match self.below(5) {
                0 | 1 => BulkAction::Retry,
                2 => BulkAction::Cancel,
                3 => BulkAction::Discard,
                _ => BulkAction::Change(self.change()),
            },
            by: None,
            next: self.one_in(2).then_some(JobNumber(7)),
        }
    }
}
