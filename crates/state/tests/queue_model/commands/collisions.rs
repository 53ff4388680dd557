//! The commands of version 7, and jobs in which its features meet: ages, dead letters, dependencies, keys and rates.
//!
//! Jobs go to queue `a`, or seldom `b`. Their dead letters move to `d`, and sometimes on to `c`. Before the switch from
//! version 6, the same jobs get only the commands of that version.

use state::{
    Action, Add, BulkAction, BulkCommand, Cancel, CancelByToken, ChangeJob, Claim, Command,
    Complete, Conditions, ConfigureQueue, Delay, Fail, Grant, GroupName, JobChange, JobId,
    JobNumber, LeaseRef, NewJob, OnDuplicate, Patch, PauseShare, QueueName, Release,
    ReleaseWithDetails, RequestId, Retry, SetPlacement, SetQueue, SetRetryPolicy, SetShareLimits,
    ShareName, WorkType, WorkerId,
};

use super::{
    Generator,
    unique::{Keyed, add},
};

/// What later commands refer to, oldest first.
#[derive(Default)]
pub(super) struct Recent {
    jobs: Vec<Keyed>,
    /// The jobs with dependencies.
    children: Vec<JobId>,
    /// The grants that this module hasn't settled.
    grants: Vec<Grant>,
    /// With the queues of their grants.
    failures: Vec<(Fail, QueueName)>,
}

impl Recent {
    pub(super) fn record(&mut self, grant: &Grant) {
        self.grants.drain(..self.grants.len().saturating_sub(8));
        self.grants.push(grant.clone());
    }
}

impl Generator {
    /// Whether the log has switched to version 7, or does so in this entry.
    pub(super) fn has_marks(&self) -> bool {
        self.profile.version >= 7 && self.has_teams() && self.entries >= self.profile.marks_from
    }

    pub(super) fn collides(&self) -> bool {
        self.profile.version >= 7 && self.profile.collides
    }

    pub(super) fn add_collisions(&mut self, commands: &mut Vec<Command>) {
        for _ in 0..if self.collides() { self.below(16) } else { 0 } {
            match self.below(20) {
                0 | 1 => commands.push(add(vec![self.colliding_job()])),
                2..=6 => self.claim_some(commands),
                7..=13 => self.settle_recent(commands),
                14 | 15 => self.configure_collisions(commands),
                16 | 17 => self.follow_failure(commands),
                _ => self.retry_child(commands),
            }
        }
        if !self.has_marks() {
            return;
        }
        for command in commands.iter_mut() {
            if let Command::Release(release) = command
                && !self.one_in(3)
            {
                let (release, reason) =
                    (release.clone(), self.one_in(2).then(|| "error 1, a reason".into()));
                let details = ReleaseWithDetails { release, reason, is_unstarted: !self.one_in(4) };
                *command = Command::ReleaseWithDetails(Box::new(details));
            }
        }
        // A shortage would keep histories from filling up.
        if self.profile.releases < 10 && self.one_in(12) {
            commands.push(Command::SetShortage(self.one_in(4)));
        }
        let action = match self.below(24) {
            0 => Action::RetryIgnoringDependencies(self.id()),
            1 => Action::MoveBack { job: self.id(), by: None },
            2 => Action::Bulk(Box::new(BulkCommand {
                action: BulkAction::RetryIgnoringDependencies,
                ..self.on_jobs()
            })),
            3 => {
                let jobs = (1..400).map(JobNumber).collect();
                Action::Bulk(Box::new(BulkCommand {
                    action: BulkAction::MoveBack,
                    jobs,
                    ..self.on_jobs()
                }))
            }
            _ => return,
        };
        self.operate(commands, action);
    }

    pub(super) fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(u32::try_from(all.len()).unwrap()) as usize]
    }

    fn queue_among(&mut self, names: &[&str]) -> QueueName {
        QueueName::parse(self.one_of(names)).unwrap()
    }

    /// One of the last few items of a list.
    fn one_of_last<T: Clone>(&mut self, few: u32, list: fn(&Recent) -> &[T]) -> Option<T> {
        let index = self.below(few) as usize;
        list(&self.recent).iter().nth_back(index).cloned()
    }

    fn colliding_job(&mut self) -> Keyed {
        let text = if self.has_marks() { "Zoë & Co/7" } else { "t" };
        let mut job = NewJob {
            id: JobId::parse(&format!("colliding-{}", self.recent.jobs.len())).unwrap(),
            queue: self.queue_among(&["a", "a", "a", "a", "b"]),
            work_type: WorkType::parse("x").unwrap(),
            max_attempts: self.one_of(&[None, None, None, None, Some(1), Some(2)]),
            expires_in_ms: self.one_of(&[None, None, None, None, Some(20), Some(200)]),
            group: self.one_in(5).then(|| GroupName::parse(text).unwrap()),
            depends_on: Vec::new(),
            ..self.new_job(0)
        };
        let share = ShareName::parse(self.one_of(&["s", "s", text, ""])).ok();
        let (mut conditions, mut mode) = (Conditions { share, ..Conditions::default() }, None);
        conditions.run_max_ms = (self.profile.resumes && self.one_in(3)).then_some(100);
        if self.one_in(2) {
            let parents =
                (0..=self.below(2)).filter_map(|_| self.one_of_last(4, |recent| &recent.jobs));
            job.depends_on = parents.map(|entry| entry.0.id).collect();
            if self.one_in(3) {
                job.depends_on.extend(
                    self.one_of_last(2, |recent| &recent.failures).map(|entry| entry.0.lease.job),
                );
            }
            conditions.depends_min = self.one_in(5).then_some(1);
            self.recent.children.push(job.id.clone());
        } else if !self.one_in(3) {
            let length = if self.has_marks() && self.one_in(5) {
                self.one_of(&[4096, 4096, 4097])
            } else {
                1
            };
            job.tags.insert("unique".to_owned(), "k".repeat(length));
            mode =
                Some(self.one_of(&[OnDuplicate::Skip, OnDuplicate::Follow, OnDuplicate::Replace]));
        }
        self.trace(&mut job);
        self.recent.jobs.push((job.clone(), conditions.clone(), mode));
        (job, conditions, mode)
    }

    fn trace(&self, job: &mut NewJob) {
        if self.entries.is_multiple_of(2) {
            job.tags.insert("traceparent".to_owned(), self.entries.to_string());
        }
    }

    fn claim_some(&mut self, commands: &mut Vec<Command>) {
        commands.push(Command::Claim(Claim {
            worker: WorkerId::parse("w5").unwrap(),
            session: None,
            queues: (!self.one_in(3))
                .then(|| self.queue_among(&["a", "a", "d"]))
                .into_iter()
                .collect(),
            work_types: Vec::new(),
            max: 1 + self.below(3),
            lease_ms: Some(500),
            request_id: RequestId::parse(&format!("some-{}-{}", self.entries, commands.len()))
                .unwrap(),
            labels: [].into(),
        }));
    }

    /// Ends a lease. A unique job often gets another add just before or after that.
    fn settle_recent(&mut self, commands: &mut Vec<Command>) {
        let Some(grant) = self.recent.grants.pop() else { return };
        let lease = LeaseRef { job: grant.job.clone(), token: grant.token };
        let has_key = self.add_with_key_of(commands, &grant.job);
        if self.one_in(8) {
            commands.push(Command::Start(lease.clone()));
        }
        if has_key && self.one_in(2) {
            commands.push(Command::PauseShare(PauseShare { lease: lease.clone(), ms: 20 }));
        }
        if let Some(share) = grant.share.0.filter(|_| self.one_in(6)) {
            // The share begins another period before the lease ends.
            self.operate(commands, Action::PauseShare { queue: grant.queue.clone(), share, ms: 0 });
            self.claim_some(commands);
        }
        let delay_ms = self.one_of(&[0, 30, 150]);
        commands.push(match self.below(10) {
            0 | 1 => Command::Complete(Complete {
                lease,
                result: Some("1".into()),
                follow_ups: Vec::new(),
            }),
            2..=5 => Command::Release(Release { lease, delay_ms }),
            _ => {
                let retry = match self.below(10) {
                    0 if self.has_marks() => Retry::NeverInPlace,
                    0..=2 => Retry::Never,
                    _ => Retry::After(delay_ms),
                };
                let fail =
                    Fail { lease, error: Some("€".repeat(self.one_of(&[1, 22])).into()), retry };
                self.recent.failures.push((fail.clone(), grant.queue));
                Command::Fail(fail)
            }
        });
        self.add_with_key_of(commands, &grant.job);
    }

    /// Returns whether the job is unique.
    fn add_with_key_of(&mut self, commands: &mut Vec<Command>, id: &JobId) -> bool {
        let Some(known) =
            self.recent.jobs.iter().rfind(|entry| entry.0.id == *id && entry.2.is_some())
        else {
            return false;
        };
        let (mut job, conditions, _) = known.clone();
        if self.one_in(3) {
            job.id = JobId::parse(&format!("colliding-{}", self.recent.jobs.len())).unwrap();
            let mode =
                self.one_of(&[OnDuplicate::Skip, OnDuplicate::Replace, OnDuplicate::Replace]);
            self.recent.jobs.push((job.clone(), conditions.clone(), Some(mode)));
            let cancel = Cancel { job: job.id.clone() };
            commands.push(add(vec![(job, conditions, Some(mode))]));
            if self.one_in(4) {
                commands.push(Command::Cancel(cancel));
                self.add_with_key_of(commands, id);
            }
        }
        true
    }

    /// Does something with a job that may be a dead letter by now.
    fn follow_failure(&mut self, commands: &mut Vec<Command>) {
        let Some((fail, queue)) = self.one_of_last(5, |recent| &recent.failures) else { return };
        let (job, by) = (fail.lease.job.clone(), self.one_in(2).then(|| "dead_letters_to".into()));
        let added = self.recent.jobs.iter().rfind(|entry| entry.0.id == job).cloned();
        match self.below(15) {
            0 | 12 => commands.push(Command::Fail(fail)),
            1 => commands.extend(added.map(|mut entry| {
                self.trace(&mut entry.0);
                add(vec![entry])
            })),
            2 => {
                let queue = if self.one_in(2) { queue } else { self.queue_among(&["a"]) };
                commands.push(Command::CancelByToken(CancelByToken { lease: fail.lease, queue }));
            }
            3 | 13 | 14 => {
                if let Some((mut twin, conditions, mode @ Some(_))) = added {
                    // The same key, in a dead-letter queue.
                    twin.id = JobId::parse(&format!("twin-{}", self.entries)).unwrap();
                    twin.queue = self.queue_among(&["d", "d", "c"]);
                    commands.push(add(vec![(twin, conditions, mode)]));
                }
            }
            4 | 5 => self.operate(commands, Action::RetryJob(job)),
            6..=9 if self.has_marks() => {
                if self.one_in(4) {
                    self.operate(commands, Action::PurgeQueue(queue.clone()));
                    self.operate(commands, Action::DeleteQueue(queue));
                }
                self.operate(commands, Action::MoveBack { job, by });
            }
            _ => {
                let change =
                    JobChange { delay: self.one_in(2).then_some(Delay::For(100)), ..self.change() };
                self.operate(commands, Action::ChangeJob(Box::new(ChangeJob { job, change, by })));
            }
        }
    }

    /// Sometimes first adds a child whose parent expires.
    fn retry_child(&mut self, commands: &mut Vec<Command>) {
        if self.one_in(12) {
            let [mut parent, mut child] = ["parent", "child"].map(|name| self.short_job(name));
            (parent.delay, parent.expires_in_ms) = (Delay::For(50), Some(1));
            child.depends_on.push(parent.id.clone());
            self.recent.children.push(child.id.clone());
            commands.push(Command::Add(Add { jobs: vec![parent, child] }));
        }
        let few = self.one_of(&[3, 20]);
        let Some(job) = self.one_of_last(few, |recent| &recent.children) else { return };
        let ignores = self.has_marks() && self.one_in(3);
        self.operate(
            commands,
            if ignores { Action::RetryIgnoringDependencies(job) } else { Action::RetryJob(job) },
        );
    }

    /// Also lifts the limits that other commands have set.
    fn configure_collisions(&mut self, commands: &mut Vec<Command>) {
        let queue = self.queue_among(&["a", "a", "a", "a", "b", "c", "d", "d"]);
        let dead_letters_to = match queue.as_str() {
            _ if self.one_in(4) => Patch::Clear,
            "c" => Patch::Clear,
            "d" => Patch::Set(self.queue_among(&["c"])),
            _ => Patch::Set(self.queue_among(&["d", "d", "c"])),
        };
        let max_age_ms = self.one_of(&[
            Patch::Clear,
            Patch::Keep,
            Patch::Set(100),
            Patch::Set(300),
            Patch::Set(800),
        ]);
        let is_private = Some(["c", "d"].contains(&queue.as_str()));
        let set = SetQueue {
            is_paused: Some(false),
            max_jobs: Patch::Clear,
            max_bytes: Patch::Clear,
            max_attempts: Patch::Clear,
            max_leased: Patch::Clear,
            rate_per_second: self.one_of(&[
                Patch::Clear,
                Patch::Clear,
                Patch::Set(3),
                Patch::Set(20),
            ]),
            ..SetQueue::unchanged(queue)
        };
        let configure = ConfigureQueue {
            placement: SetPlacement { is_private, reserve_after_ms: Patch::Keep },
            retries: SetRetryPolicy { max_age_ms, dead_letters_to, ..SetRetryPolicy::default() },
            shares: SetShareLimits {
                max_leased: Patch::Clear,
                rate: self.one_of(&[
                    Patch::Clear,
                    Patch::Keep,
                    Patch::Set(1),
                    Patch::Set(3),
                    Patch::Set(9),
                ]),
                period_ms: self.one_of(&[
                    Patch::Clear,
                    Patch::Keep,
                    Patch::Set(100),
                    Patch::Set(400),
                ]),
            },
            ..set.into()
        };
        self.operate(commands, Action::ConfigureQueue(Box::new(configure)));
        if self.one_in(2) {
            self.claim_some(commands);
        }
    }
}
