//! Unique jobs: few keys, so that they meet, and mostly new ids, because a merged add keeps its id taken.

use std::collections::BTreeSet;

use state::{
    Action, AddUnique, AddWithConditions, Cancel, ChangeJob, Command, Complete, CompleteUnique,
    CompleteWithConditions, Conditions, JobChange, JobId, NewJob, OnDuplicate,
};

use super::Generator;

/// A job with the tag `unique`, its conditions and its mode.
pub(super) type Keyed = (NewJob, Conditions, Option<OnDuplicate>);

const MODES: [OnDuplicate; 3] = [OnDuplicate::Skip, OnDuplicate::Follow, OnDuplicate::Replace];

/// The modes end with the last job that has one.
fn apart(list: Vec<Keyed>) -> (Vec<NewJob>, Vec<Conditions>, Vec<Option<OnDuplicate>>) {
    let (jobs, conditions, mut modes): (Vec<_>, Vec<_>, Vec<_>) = list.into_iter().collect();
    while modes.last() == Some(&None) {
        modes.pop();
    }
    (jobs, conditions, modes)
}

pub(super) fn add(list: Vec<Keyed>) -> Command {
    let (jobs, conditions, modes) = apart(list);
    let add = AddWithConditions { jobs, conditions, private_queues: BTreeSet::new() };
    if modes.is_empty() {
        return Command::AddWithConditions(add);
    }
    Command::AddUnique(Box::new(AddUnique { add, modes }))
}

impl Generator {
    /// Adds unique jobs among the commands, as follow-up jobs and under the ids of a schedule's runs.
    pub(super) fn add_unique(&mut self, commands: &mut Vec<Command>) {
        for command in std::mem::take(commands) {
            if self.one_in(12) {
                commands.push(add(self.keyed_list()));
            }
            if let Command::FireSchedule(fire) = &command
                && let Some((_, id)) = fire.times.first()
                && self.one_in(8)
            {
                let first = self.keyed();
                let mut second = self.with_key_of(&first.0);
                second.0.id = id.clone();
                commands.push(add(vec![first, second]));
            }
            commands.push(match command {
                Command::Complete(complete) if self.one_in(4) => self.complete_unique(complete),
                other => other,
            });
        }
        if self.one_in(6) {
            self.add_one_key_twice(commands);
        }
    }

    /// The first follow-up job often has the key of the job that completes.
    fn complete_unique(&mut self, complete: Complete) -> Command {
        let mut list = self.keyed_list();
        let own = self.keyed.iter().rfind(|entry| entry.0.id == complete.lease.job);
        if let Some(own) = own.map(|own| own.0.clone()) {
            list[0] = self.with_key_of(&own);
        }
        let (follow_ups, conditions, modes) = apart(list);
        let with =
            CompleteWithConditions { complete: Complete { follow_ups, ..complete }, conditions };
        Command::CompleteUnique(Box::new(CompleteUnique { with, modes }))
    }

    /// Something happens to a job between its add and another add with its key.
    fn add_one_key_twice(&mut self, commands: &mut Vec<Command>) {
        let mut first = self.keyed();
        let (job, mut second) = (first.0.id.clone(), self.with_key_of(&first.0));
        let mut between = Vec::new();
        let case = self.below(8);
        match case {
            0 => self.operate(&mut between, Action::PurgeQueue(first.0.queue.clone())),
            1 => {
                first.0.queue = self.queue();
                if self.one_in(2) {
                    between.push(add(vec![self.with_key_of(&second.0)]));
                }
                self.move_job(&mut between, job, second.0.queue.clone());
            }
            2 | 3 => {
                between.push(Command::Cancel(Cancel { job: job.clone() }));
                between.push(add(vec![self.with_key_of(&first.0)]));
                self.operate(&mut between, Action::RetryJob(job));
            }
            4 | 5 => {
                // The job gets its tag later, or loses it.
                let key = if case == 4 { first.0.tags.remove("unique") } else { None };
                let tags = [("unique".to_owned(), key)].into();
                first.2 = None;
                let change =
                    ChangeJob { job, change: JobChange { tags, ..JobChange::default() }, by: None };
                self.operate(&mut between, Action::ChangeJob(Box::new(change)));
            }
            6 => {
                // Two replacements, of which the first is repeated.
                second.2 = Some(OnDuplicate::Replace);
                let newer = self.with_key_of(&first.0);
                between.push(add(vec![second.clone()]));
                between.push(add(vec![(newer.0, newer.1, second.2)]));
            }
            _ => {
                let mut awaited = self.keyed();
                awaited.2 = None;
                (first.0.depends_on, first.2) = (vec![awaited.0.id.clone()], None);
                commands.push(add(vec![awaited]));
            }
        }
        commands.push(add(vec![first]));
        commands.extend(between);
        commands.push(add(vec![second]));
    }

    /// Mostly new jobs; else earlier ones again, or other jobs under their ids. Some lists are invalid.
    fn keyed_list(&mut self) -> Vec<Keyed> {
        let mut list: Vec<Keyed> = Vec::new();
        for _ in 0..[1, 1, 2, 3][self.below(4) as usize] {
            let mut keyed = match list.last() {
                Some(earlier) if self.one_in(10) => earlier.clone(),
                Some(earlier) if self.one_in(2) => self.with_key_of(&earlier.0),
                _ => self.keyed(),
            };
            match self.below(40) {
                0..=5 => keyed = self.earlier_keyed(10),
                6 | 7 => keyed.0.id = self.earlier_keyed(10).0.id,
                8..=11 => keyed.0.id = self.earlier_keyed(200).0.id,
                12..=14 => keyed.2 = None,
                15..=17 => {
                    let other = list.last().cloned().unwrap_or_else(|| self.earlier_keyed(10));
                    keyed.0.depends_on = vec![other.0.id];
                    keyed.2 = keyed.2.filter(|_| self.one_in(3));
                }
                18 => {
                    let length = [None, Some(0), Some(256), Some(257)][self.below(4) as usize];
                    let tag = length.map(|length| ("unique".to_owned(), "k".repeat(length)));
                    keyed.0.tags = tag.into_iter().collect();
                }
                _ => {}
            }
            list.push(keyed);
        }
        list
    }

    /// One of the last jobs with a key.
    fn earlier_keyed(&mut self, reach: usize) -> Keyed {
        let recent = u32::try_from(self.keyed.len().min(reach)).unwrap();
        let index = self.keyed.len() - 1 - self.below(recent) as usize;
        self.keyed[index].clone()
    }

    fn keyed(&mut self) -> Keyed {
        let key = if self.one_in(4) { "l" } else { "k" };
        let like = NewJob {
            queue: self.queue(),
            work_type: self.work_type(),
            tags: [("unique".to_owned(), key.to_owned())].into(),
            ..NewJob::plain(Self::id_numbered(0))
        };
        self.with_key_of(&like)
    }

    /// A job with a new id, and with the queue, the type and the key of another.
    fn with_key_of(&mut self, other: &NewJob) -> Keyed {
        let job = NewJob {
            id: JobId::parse(&format!("keyed-{}", self.keyed.len())).unwrap(),
            queue: other.queue.clone(),
            work_type: other.work_type.clone(),
            tags: other.tags.clone(),
            lease_ms: Some(300),
            max_attempts: Some(2),
            expires_in_ms: Some(100 + u64::from(self.below(600))),
            depends_on: Vec::new(),
            ..self.new_job(0)
        };
        let conditions =
            Conditions { share: self.one_in(2).then(|| self.share()), ..Conditions::default() };
        let keyed = (job, conditions, Some(MODES[self.below(3) as usize]));
        self.keyed.push(keyed.clone());
        keyed
    }
}
