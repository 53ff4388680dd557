//! Limits of shares that are small enough to be met, pauses, and jobs that run into both.

use std::collections::BTreeSet;

use state::{
    Action, AddWithConditions, Cancel, ChangeJob, Claim, ClaimWithCapacity, Command, Conditions,
    ConfigureQueue, Fail, JobChange, JobId, Need, NewJob, OnDependencyFailure, Patch, PauseShare,
    QueueName, Release, RequestId, Resource, SetPlacement, SetQueue, SetShareLimits, ShareName,
    WorkType, WorkerId,
};

use super::Generator;

const DAY_MS: u64 = 86_400_000;
const KEEP: SetPlacement = SetPlacement { is_private: None, reserve_after_ms: Patch::Keep };

fn add(list: Vec<(NewJob, Conditions)>) -> Command {
    let (jobs, conditions) = list.into_iter().unzip();
    Command::AddWithConditions(AddWithConditions {
        jobs,
        conditions,
        private_queues: BTreeSet::new(),
    })
}

impl Generator {
    /// Sets limits, pauses shares, and adds jobs for them.
    pub(super) fn add_share_limits(&mut self, commands: &mut Vec<Command>) {
        for command in std::mem::take(commands) {
            if let Command::Fail(Fail { lease, .. }) | Command::Release(Release { lease, .. }) =
                &command
                && self.one_in(4)
            {
                let ms = match self.below(30) {
                    0 => [0, DAY_MS + 1][self.below(2) as usize],
                    _ => 1 + u64::from(self.below(400)),
                };
                commands.push(Command::PauseShare(PauseShare { lease: lease.clone(), ms }));
            }
            commands.push(command);
        }
        if self.one_in(5) {
            let configure = self.configure_queue();
            self.operate(commands, Action::ConfigureQueue(Box::new(configure)));
        }
        let (queue, share) = (self.queue(), self.share());
        match self.below(60) {
            0..=8 => {
                let ms =
                    [0, 0, 0, 0, 0, 50, 400, 1_500, 36_525 * DAY_MS + 1][self.below(9) as usize];
                self.operate(commands, Action::PauseShare { queue, share, ms });
            }
            9..=20 => {
                let jobs = (0..2 + self.below(3)).map(|nth| self.job_of(&queue, &share, nth));
                commands.push(add(jobs.collect()));
            }
            21 | 22 => self.add_to_paused_share(commands, &queue, &share),
            23 | 24 => self.reserve_and_pause(commands, queue, share),
            25 => {
                self.pause_briefly(commands, queue.clone(), share);
                self.operate(commands, Action::PurgeQueue(queue.clone()));
                self.operate(commands, Action::DeleteQueue(queue));
            }
            _ => {}
        }
    }

    pub(super) fn share(&mut self) -> ShareName {
        ShareName::parse(["s", "t"][self.below(2) as usize]).unwrap()
    }

    fn pause_briefly(&mut self, commands: &mut Vec<Command>, queue: QueueName, share: ShareName) {
        self.operate(commands, Action::PauseShare { queue, share, ms: 100 });
    }

    fn configure_queue(&mut self) -> ConfigureQueue {
        let set = if self.one_in(6) { self.set_queue() } else { SetQueue::unchanged(self.queue()) };
        let shares = SetShareLimits {
            max_leased: self.share_patch([1, 1, 2, 3], [0, 1 << 53]),
            rate: self.share_patch([1, 2, 3, 5], [0, 1_000_001]),
            period_ms: self.share_patch([100, 300, 800, 2_000], [99, DAY_MS + 1]),
        };
        ConfigureQueue { shares, ..set.into() }
    }

    pub(super) fn share_patch<T: Copy>(&mut self, valid: [T; 4], invalid: [T; 2]) -> Patch<T> {
        match self.below(30) {
            0 => Patch::Set(invalid[self.below(2) as usize]),
            1..=13 => Patch::Set(valid[self.below(4) as usize]),
            14..=20 => Patch::Clear,
            _ => Patch::Keep,
        }
    }

    /// A job with a new id, which soon expires.
    fn job_of(&mut self, queue: &QueueName, share: &ShareName, nth: u32) -> (NewJob, Conditions) {
        let id = JobId::parse(&format!("shared-{}-{nth}", self.entries)).unwrap();
        let job = NewJob {
            queue: queue.clone(),
            work_type: self.work_type(),
            priority: [50, 50, 100][self.below(3) as usize],
            lease_ms: Some(300),
            expires_in_ms: Some(500),
            ..NewJob::plain(id)
        };
        (job, Conditions { share: Some(share.clone()), ..Conditions::default() })
    }

    /// While their share is paused, a dependency is met, and jobs are put back, get another priority and move in.
    fn add_to_paused_share(
        &mut self,
        commands: &mut Vec<Command>,
        queue: &QueueName,
        share: &ShareName,
    ) {
        let [first, mut second, mut third] = [0, 1, 2].map(|nth| self.job_of(queue, share, nth));
        let (job, moved) = (first.0.id.clone(), third.0.id.clone());
        second.0.depends_on = vec![job.clone()];
        second.0.on_dependency_failure = OnDependencyFailure::Run;
        third.0.queue = self.queue();
        commands.push(add(vec![first, second, third]));
        self.pause_briefly(commands, queue.clone(), share.clone());
        commands.push(Command::Cancel(Cancel { job: job.clone() }));
        self.operate(commands, Action::RetryJob(job.clone()));
        let change = JobChange { priority: Some(51), ..JobChange::default() };
        self.operate(commands, Action::ChangeJob(Box::new(ChangeJob { job, change, by: None })));
        self.move_job(commands, moved, queue.clone());
    }

    /// A worker gets a small job of share `t` and is reserved for a large job of share `s`. Then one of the shares is paused.
    fn reserve_and_pause(
        &mut self,
        commands: &mut Vec<Command>,
        queue: QueueName,
        paused: ShareName,
    ) {
        let work_type = WorkType::parse("z").unwrap();
        let jobs = [(0, "t", 1), (1, "s", 3), (2, "t", 1)].map(|(nth, share, cores)| {
            let (job, conditions) = self.job_of(&queue, &ShareName::parse(share).unwrap(), nth);
            let needs = [("cores".into(), Need::Amount(cores))].into();
            let job = NewJob { work_type: work_type.clone(), priority: 99, ..job };
            (job, Conditions { needs, ..conditions })
        });
        let configure = ConfigureQueue {
            placement: SetPlacement { reserve_after_ms: Patch::Set(0), ..KEEP },
            shares: SetShareLimits {
                max_leased: Patch::Clear,
                rate: Patch::Clear,
                period_ms: Patch::Keep,
            },
            ..SetQueue::unchanged(queue.clone()).into()
        };
        self.operate(commands, Action::ConfigureQueue(Box::new(configure)));
        commands.push(add(jobs.into()));
        let claim = Claim {
            worker: WorkerId::parse("w4").unwrap(),
            session: None,
            queues: vec![queue.clone()],
            work_types: vec![work_type],
            max: 2,
            request_id: RequestId::parse(&format!("reserving-{}", self.entries)).unwrap(),
            ..self.claim()
        };
        let capacity = [("cores".into(), Resource::Amount(3))].into();
        commands.push(Command::ClaimWithCapacity(Box::new(ClaimWithCapacity { claim, capacity })));
        self.pause_briefly(commands, queue, paused);
    }
}
