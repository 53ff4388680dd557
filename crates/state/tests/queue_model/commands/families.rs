//! Parents, batches and their children. Most are in the queues `f` and `k`, whose jobs these commands claim and end. The rest
//! are any other jobs, or in any other queue, where they meet the other features.

use std::sync::Arc;

use state::{
    Action, Add, AddChildren, AddWithConditions, AttemptMark, Cancel, CancelByToken, Claim,
    Command, Complete, Conditions, ConfigureQueue, Delay, Dependencies, EvictFinishedJobs, Fail,
    Grant, Heartbeat, HeartbeatItem, JobId, JobState, LeaseRef, NewJob, OnDependencyFailure, Patch,
    QueueName, QueueRestriction, Release, Restart, Retry, RetryJobs, SetId, SetLease, SetOwner,
    SetQueue, Signal, State, StepName, Wait, WorkflowWait,
};

use super::Generator;

/// After this many entries, the queues are emptied and get other settings.
const ENTRIES_PER_ROUND: u32 = 20;

/// What later commands refer to, oldest first.
#[derive(Default)]
pub(super) struct Families {
    /// The grants of the last entry.
    grants: Vec<Grant>,
    /// The leases that these commands have ended.
    ended: Vec<CancelByToken>,
    /// Including batches.
    parents: Vec<JobId>,
    children: Vec<JobId>,
    /// The first page of each batch.
    batches: Vec<AddChildren>,
    sets: Vec<SetId>,
}

impl Families {
    pub(super) fn record(&mut self, grant: &Grant) {
        self.grants.drain(..self.grants.len().saturating_sub(8));
        self.grants.push(grant.clone());
    }
}

fn named(name: &str) -> QueueName {
    name.parse().unwrap()
}

impl Generator {
    pub(super) fn has_children(&self) -> bool {
        self.profile.version >= 8 && self.profile.has_children && self.has_marks()
    }

    /// No reply names a set, and most ids of children are never added, so both come from the state.
    pub(crate) fn learn_sets(&mut self, state: &State) {
        let parents = self.families.parents.iter().rev().take(8).rev();
        let sets: Vec<_> = parents
            .filter_map(|id| state.children(id))
            .flat_map(state::ChildrenView::sets)
            .collect();
        let rows = sets.iter().flat_map(|set| set.rows(0..u32::MAX, |_| true));
        self.families.children = rows.filter_map(|row| Some(row.job?.0)).collect();
        self.families.sets = sets.iter().map(|set| set.id).collect();
        if self.has_costs() {
            for parent in self.families.parents.iter().rev().take(8).rev() {
                self.costs.learn_children_of(state, parent);
            }
        }
    }

    pub(super) fn add_families(&mut self, commands: &mut Vec<Command>) {
        if commands.iter().any(|command| matches!(command, Command::SwitchVersion(_))) {
            return;
        }
        // These calls come first, before other commands end their leases.
        let others = std::mem::take(commands);
        if self.entries % ENTRIES_PER_ROUND == 1 {
            self.begin_round(commands);
        }
        for grant in std::mem::take(&mut self.families.grants) {
            if ["f", "k", "e"].contains(&grant.queue.as_str()) || self.one_in(3) {
                self.run_member(commands, grant);
            }
        }
        match self.below(10) {
            0 => self.add_parent(commands),
            1 => self.begin_batch(commands),
            2 | 3 => self.continue_batch(commands),
            _ => {}
        }
        for _ in 0..self.below(3) {
            self.manage_family(commands);
        }
        for command in commands.iter_mut() {
            let odds = match command {
                Command::Operate(_) | Command::EvictRows(_) | Command::EvictFinishedJobs(_) => {
                    continue;
                }
                Command::Cancel(_) => 3,
                _ => 16,
            };
            if self.one_in(odds) {
                let queues = self.one_of(&[&["f", "k"][..], &["f", "k"], &["f"], &["k"]]);
                let patterns = queues.iter().map(|queue| queue.parse().unwrap()).collect();
                *command = QueueRestriction(Arc::new(patterns)).limit(command.clone());
            }
        }
        commands.extend(others);
        for queue in ["f", self.one_of(&["k", "k", "k", "k", "e"])] {
            commands.push(Command::Claim(Claim {
                worker: "w5".parse().unwrap(),
                session: None,
                queues: vec![named(queue)],
                work_types: Vec::new(),
                max: 1 + self.below(2),
                lease_ms: Some(1_000),
                request_id: format!("{queue}-{}", self.entries).parse().unwrap(),
                labels: [].into(),
            }));
        }
    }

    fn begin_round(&mut self, commands: &mut Vec<Command>) {
        for queue in ["e", "f", "k"] {
            if self.one_in(2) {
                self.operate(commands, Action::PurgeQueue(named(queue)));
            }
            let mut configure = ConfigureQueue::from(SetQueue::unchanged(named(queue)));
            configure.placement.is_private = Some(true);
            if queue != "e" {
                configure.set.max_jobs = self.one_of(&[Patch::Clear, Patch::Clear, Patch::Set(3)]);
                configure.set.max_bytes =
                    if self.one_in(8) { Patch::Set(40) } else { Patch::Clear };
                configure.retries.max_age_ms =
                    self.one_of(&[Patch::Clear, Patch::Clear, Patch::Set(400)]);
                configure.retries.dead_letters_to =
                    if self.one_in(3) { Patch::Set(named("e")) } else { Patch::Clear };
            }
            self.operate(commands, Action::ConfigureQueue(Box::new(configure)));
        }
        self.add_parent(commands);
    }

    fn recent<T: Clone>(&mut self, few: usize, list: fn(&Families) -> &[T]) -> Option<T> {
        let len = list(&self.families).len().min(few);
        let index = self.below(u32::try_from(len).unwrap()) as usize;
        list(&self.families).iter().nth_back(index).cloned()
    }

    fn record_parent(&mut self, id: &JobId) {
        self.families.parents.retain(|job_id| job_id != id);
        self.families.parents.push(id.clone());
    }

    fn add_parent(&mut self, commands: &mut Vec<Command>) {
        let id = format!("family-{}", self.entries).parse().unwrap();
        let jobs = vec![NewJob { queue: named("f"), ..NewJob::plain(id) }];
        commands.push(Command::Add(Add { jobs }));
    }

    fn begin_batch(&mut self, commands: &mut Vec<Command>) {
        let own = format!("batch-{}", self.entries).parse().unwrap();
        let (id, queue) =
            if self.one_in(8) { (self.id(), self.queue()) } else { (own, named("f")) };
        let queue = if self.one_in(3) { named("k") } else { queue };
        let total = self.below(5);
        let first = empty_page(id.clone(), SetOwner::Batch(queue), "items", total);
        self.families.batches.push(first.clone());
        self.send_pages(commands, &first);
        if self.one_in(2) {
            let callback = NewJob {
                depends_on: vec![id],
                on_dependency_failure: self
                    .one_of(&[OnDependencyFailure::Run, OnDependencyFailure::Fail]),
                expires_in_ms: None,
                ..self.short_job("callback")
            };
            commands.push(Command::Add(Add { jobs: vec![callback] }));
        }
    }

    fn continue_batch(&mut self, commands: &mut Vec<Command>) {
        let few = self.one_of(&[2, 2, 8]);
        if let Some(first) = self.recent(few, |families| &families.batches) {
            self.send_pages(commands, &first);
        }
    }

    /// Sends all items, unless the adder crashes. Pages may overlap, leave a gap, repeat, or belong to another list.
    fn send_pages(&mut self, commands: &mut Vec<Command>, first: &AddChildren) {
        self.record_parent(&first.parent);
        let mut offset = 0;
        loop {
            let (mut page, count) = (first.clone(), self.one_of(&[0, 1, 2, 2, 3, 3]));
            page.offset = offset;
            for _ in 0..count.min(first.total - offset) {
                let (job, conditions) = self.child(commands.len(), page.add.jobs.len());
                page.add.jobs.push(job);
                page.add.conditions.push(conditions);
            }
            match self.below(100) {
                0..=2 => page.digest = None,
                3 => page.total = self.one_of(&[0, page.total + 1, 1_000_001]),
                4 => page.name = self.step_name(),
                _ => {}
            }
            let page = Command::AddChildren(Box::new(page));
            commands.extend(self.one_in(8).then(|| page.clone()));
            commands.push(page);
            offset += count;
            if offset >= first.total || self.one_in(5) {
                return;
            }
            offset = (offset + self.one_of(&[0, 0, 1, 1, 1, 1, 1, 2])).saturating_sub(1);
        }
    }

    fn child(&mut self, command: usize, item: usize) -> (NewJob, Conditions) {
        let id = format!("child-{}-{command}-{item}", self.entries).parse().unwrap();
        let mut job = NewJob { queue: named("k"), ..NewJob::plain(id) };
        let mut conditions = Conditions::default();
        match self.below(160) {
            0..=11 => {
                job = NewJob { id: job.id, group: None, depends_on: Vec::new(), ..self.new_job(0) }
            }
            12..=21 => job.queue = named("f"),
            22..=31 => (job.delay, job.expires_in_ms) = (Delay::For(50), Some(30)),
            32..=39 => job.delay = Delay::For(200),
            40..=47 => conditions.share = "s".parse().ok(),
            48 => job.id = self.id(),
            49 => job.priority = 101,
            50 => job.group = Some(self.group()),
            51 => job.depends_on.push(self.id()),
            52 => job.tags = [("unique".to_owned(), "k".to_owned())].into(),
            53 => {
                job.tags = (0..15 + self.below(2))
                    .map(|number| (number.to_string(), String::new()))
                    .collect();
            }
            _ => {}
        }
        (job, conditions)
    }

    /// Runs one attempt of a parent or a child. Every third child is a parent, too.
    fn run_member(&mut self, commands: &mut Vec<Command>, grant: Grant) {
        let lease = LeaseRef { job: grant.job, token: grant.token };
        let traits: u32 = lease.job.as_str().bytes().map(u32::from).sum();
        let is_parent = !lease.job.as_str().starts_with("child") || traits.is_multiple_of(3);
        let names = if is_parent { &["a", "items"][(traits % 2) as usize..] } else { &[] };
        for (name, position) in names.iter().zip(0..) {
            let total = [2, 3, 1, 2, 0, 4, 1][(traits + position) as usize % 7];
            let owner = SetOwner::Lease(lease.token);
            let first = empty_page(lease.job.clone(), owner, name, total);
            if self.one_in(10) {
                self.use_lease(commands, &lease);
            }
            if self.one_in(10) {
                // A replay whose page the leader has rejected.
                return commands.push(Command::Release(Release { lease, delay_ms: 10 }));
            }
            self.send_pages(commands, &first);
            if !self.one_in(5) {
                commands.push(self.wait_for_set(lease.clone(), first.name));
            }
        }
        self.families.ended.push(CancelByToken { lease: lease.clone(), queue: grant.queue });
        let command = match self.below(20) {
            0 => Command::SetLease(SetLease { lease, lease_ms: 0 }),
            1 if is_parent => Command::Restart(Box::new(Restart { lease, value: "1".into() })),
            2 => return,
            3..=6 if is_parent => Command::Release(Release { lease, delay_ms: 10 }),
            roll if roll < if is_parent { 17 } else { 10 } => {
                let mark = if self.one_in(6) {
                    AttemptMark::Unsaved(true)
                } else {
                    let listed = names.iter().filter(|_| self.one_in(2));
                    AttemptMark::Forget(listed.map(|listed| listed.parse().unwrap()).collect())
                };
                commands.push(Command::MarkAttempt(lease.clone(), mark));
                let error = Some("€".repeat(self.one_of(&[1, 90])).into());
                let retry = self.one_of(&[Retry::Never, Retry::Never, Retry::After(0)]);
                Command::Fail(Fail { lease, error, retry })
            }
            _ => {
                let mut result = (!self.one_in(4)).then(|| traits.to_string().into());
                if self.profile.version >= 9 && self.one_in(3) {
                    let progress = Some(super::text_note(self.one_of(&[1, 1, 2])));
                    let item = HeartbeatItem { lease: lease.clone(), lease_ms: None, progress };
                    commands
                        .push(Command::Heartbeat(Heartbeat { worker: None, items: vec![item] }));
                    result = self.one_in(2).then(|| "\"text\"".into()).or(result);
                }
                Command::Complete(Complete { lease, result, follow_ups: Vec::new() })
            }
        };
        commands.push(command);
    }

    fn wait_for_set(&mut self, lease: LeaseRef, name: StepName) -> Command {
        let timeout_ms = self.one_of(&[0, 30, 150, 900, u64::MAX, u64::MAX]);
        let wait = Wait { lease, name, timeout_ms, is_sleep: false, keeps_lease: self.one_in(10) };
        if self.one_in(10) {
            return Command::Wait(Box::new(wait));
        }
        Command::WorkflowWait(Box::new(WorkflowWait {
            topics: self.one_in(30).then(|| wait.name.clone()).into_iter().collect(),
            wait,
            closes: false,
            wake_in_ms: self.one_in(10).then_some(40),
        }))
    }

    /// What an operator does to a parent, a batch or a child.
    fn manage_family(&mut self, commands: &mut Vec<Command>) {
        let member = if self.one_in(3) {
            self.recent(12, |families| &families.children)
        } else {
            self.recent(5, |families| &families.parents)
        };
        let Some(job) = member else { return };
        let (queue, name) = (named(self.one_of(&["f", "k", "k"])), self.one_of(&["a", "items"]));
        let (cancel, name) = (Command::Cancel(Cancel { job: job.clone() }), name.parse().unwrap());
        let action = match self.below(40) {
            0..=3 => return commands.push(cancel),
            4 | 5 => {
                commands.push(cancel.clone());
                self.operate(commands, Action::RetryJob(job));
                return commands.extend(self.one_in(2).then_some(cancel));
            }
            6 => {
                self.operate(commands, Action::PurgeQueue(named("k")));
                if self.one_in(2) {
                    self.operate(commands, Action::PurgeQueue(named("f")));
                } else {
                    commands.push(cancel);
                }
                Action::RetryJob(job)
            }
            7 => Action::PurgeQueue(queue),
            8 | 9 => {
                return commands
                    .extend(self.recent(8, |families| &families.sets).map(Command::EvictRows));
            }
            10 => {
                return commands.extend(
                    self.recent(4, |families| &families.ended).map(Command::CancelByToken),
                );
            }
            11 => {
                let signal = Signal { job, name, value: "1".into() };
                return commands.push(Command::Signal(Box::new(signal)));
            }
            12 | 13 => {
                let queue = if self.one_in(2) { queue } else { self.queue() };
                return self.move_job(commands, job, queue);
            }
            14..=16 => Action::DiscardJob(job),
            17..=19 => Action::MoveBack { job, by: None },
            20 | 21 => {
                let state =
                    self.one_of(&[JobState::Failed, JobState::Cancelled, JobState::Completed]);
                Action::RetryJobs(RetryJobs { queue, state, limit: 2 })
            }
            22..=26 => {
                commands.extend(self.one_in(3).then_some(cancel));
                let from = (!self.one_in(4)).then_some(name);
                Action::RetryFrom { job, from, dependencies: Dependencies::Await }
            }
            27 => {
                let eviction = EvictFinishedJobs { max_jobs: 600, with_results: false };
                return commands.extend([cancel, Command::EvictFinishedJobs(eviction)]);
            }
            28..=32 if self.profile.version >= 9 => {
                Action::RetryOnly { job, names: vec![name], dependencies: Dependencies::Await }
            }
            _ => Action::RetryJob(job),
        };
        self.operate(commands, action);
    }
}

/// The first page of a set, without items.
fn empty_page(parent: JobId, owner: SetOwner, name: &str, total: u32) -> AddChildren {
    let add =
        AddWithConditions { jobs: Vec::new(), conditions: Vec::new(), private_queues: [].into() };
    let (name, digest) = (name.parse().unwrap(), Some("digest".into()));
    AddChildren { parent, owner, name, total, digest, offset: 0, add }
}
