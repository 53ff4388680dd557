//! Ages and queues for dead letters that are met, adds with few keys, and workers that move their leases or come late.

use state::{
    Action, Add, AddToExistingQueue, CancelByToken, Claim, Command, Conditions, ConfigureQueue,
    Fail, JobId, NewJob, Patch, QueueName, QueuePrecondition, Release, RequestId, SetLease,
    SetPlacement, SetQueue, SetRetryPolicy, WorkType,
};

use super::Generator;

impl Generator {
    pub(super) fn add_giving_up(&mut self, commands: &mut Vec<Command>) {
        for command in std::mem::take(commands) {
            if let Command::Fail(Fail { lease, .. }) | Command::Release(Release { lease, .. }) =
                &command
                && self.one_in(3)
            {
                let lease_ms = [0, 0, 1, 150, 2_000][self.below(5) as usize];
                commands.push(Command::SetLease(SetLease { lease: lease.clone(), lease_ms }));
            }
            commands.push(command);
        }
        if self.one_in(3) {
            commands.push(Command::CancelByToken(CancelByToken {
                lease: self.lease_ref(),
                queue: self.queue(),
            }));
        }
        for nth in 0..self.below(3) {
            commands.push(Command::AddToExistingQueue(Box::new(self.add_to(nth))));
        }
        if self.one_in(3) {
            let configure = self.configure_policy();
            self.operate(commands, Action::ConfigureQueue(Box::new(configure)));
        }
        let dead = QueueName::parse("d").unwrap();
        match self.below(16) {
            0 | 1 => {
                let request_id = RequestId::parse(&format!("dead-{}", self.entries)).unwrap();
                commands.push(Command::Claim(Claim {
                    queues: vec![dead],
                    request_id,
                    ..self.claim()
                }));
            }
            2 => self.operate(commands, Action::PurgeQueue(dead)),
            3 if self.one_in(4) => {
                self.operate(commands, Action::PurgeQueue(dead.clone()));
                self.operate(commands, Action::DeleteQueue(dead));
            }
            4 => self.lose_awaited_job(commands),
            _ => {}
        }
    }

    /// Adds a job with one attempt and a job that waits for it, and lets a worker take the first for a moment.
    fn lose_awaited_job(&mut self, commands: &mut Vec<Command>) {
        let (queue, work_type) = (self.queue(), WorkType::parse("awaited").unwrap());
        let [first, second] = [0, 1].map(|nth| NewJob {
            queue: queue.clone(),
            expires_in_ms: Some(600),
            ..NewJob::plain(JobId::parse(&format!("awaited-{}-{nth}", self.entries)).unwrap())
        });
        let second = NewJob { depends_on: vec![first.id.clone()], ..second };
        let first = NewJob { work_type: work_type.clone(), max_attempts: Some(1), ..first };
        commands.push(Command::Add(Add { jobs: vec![first, second] }));
        commands.push(Command::Claim(Claim {
            queues: vec![queue],
            work_types: vec![work_type],
            lease_ms: Some(100),
            request_id: RequestId::parse(&format!("awaited-{}", self.entries)).unwrap(),
            ..self.claim()
        }));
    }

    fn add_to(&mut self, nth: u32) -> AddToExistingQueue {
        let mut job = self.job();
        if self.one_in(4) {
            let id = JobId::parse(&format!("sent-{}-{nth}", self.entries)).unwrap();
            job = NewJob {
                id,
                expires_in_ms: Some(300),
                max_attempts: Some(1),
                depends_on: Vec::new(),
                ..job
            };
        }
        let conditions =
            Conditions { share: self.one_in(3).then(|| self.share()), ..Conditions::default() };
        AddToExistingQueue { job, conditions, key: self.one_in(3).then(|| self.below(6).into()) }
    }

    fn configure_policy(&mut self) -> ConfigureQueue {
        let is_dead = self.one_in(4);
        let queue = if is_dead { QueueName::parse("d").unwrap() } else { self.queue() };
        let target = QueueName::parse(if is_dead {
            "a"
        } else {
            ["d", "d", "d", "c"][self.below(4) as usize]
        })
        .unwrap();
        let retries = SetRetryPolicy {
            max_age_ms: self.share_patch([100, 300, 800, 5_000], [99, u64::MAX]),
            dead_letters_to: match self.below(10) {
                0 => Patch::Clear,
                1..=5 if !is_dead || self.one_in(3) => Patch::Set(target),
                _ => Patch::Keep,
            },
            dead_letters_after: if is_dead {
                Patch::Keep
            } else {
                self.share_patch([1, 1, 2, 3], [0, 1001])
            },
        };
        let set = SetQueue {
            max_attempts: if self.one_in(4) { Patch::Keep } else { Patch::Clear },
            max_jobs: if is_dead { Patch::Set(2) } else { Patch::Keep },
            ..SetQueue::unchanged(queue)
        };
        let note = match self.below(12) {
            0 | 1 => Some("x".repeat(20_000)),
            2..=7 => Some(self.below(3).to_string()),
            _ => None,
        };
        ConfigureQueue {
            retries,
            placement: SetPlacement {
                is_private: is_dead.then(|| !self.one_in(6)),
                reserve_after_ms: Patch::Keep,
            },
            notes: [(format!("note {}", self.below(3)), note)].into(),
            only_if: [
                None,
                None,
                None,
                Some(QueuePrecondition::IsNew),
                Some(QueuePrecondition::Exists),
            ][self.below(5) as usize],
            ..set.into()
        }
    }
}
