//! Teams with tokens for some queues, which choose the same names for jobs, groups and workers.

use std::sync::Arc;

use state::{
    Action, Add, AddWithConditions, Cancel, ChangeJob, Claim, Command, GroupName, JobChange, JobId,
    NewJob, Operation, QueueName, QueuePattern, QueueRestriction, RequestId, Version, WorkerId,
};

use super::Generator;

/// The patterns of each team's token, and its queues. The last team has all queues, but its jobs are local, too.
const TEAMS: [(&[&str], &[&str]); 4] = [
    (&["a"], &["a"]),
    (&["b", "c*"], &["b", "c"]),
    (&["a", "b"], &["a", "b"]),
    (&["*"], &["a", "b", "c", "d"]),
];

fn restriction_of(team: usize) -> QueueRestriction {
    let patterns = TEAMS[team].0.iter().map(|pattern| QueuePattern::parse(pattern).unwrap());
    QueueRestriction(Arc::new(patterns.collect()))
}

impl Generator {
    /// Whether the log has switched to the sixth version of the rules, or does so in this entry.
    pub(super) fn has_teams(&self) -> bool {
        self.profile.version >= 6 && self.entries >= self.profile.teams_from
    }

    /// What came with the sixth version of the rules. Half of the commands about single jobs become those of a team.
    pub(super) fn add_teams(&mut self, commands: &mut Vec<Command>) {
        let without_teams = std::mem::take(commands);
        if [self.profile.teams_from, self.profile.marks_from].contains(&self.entries)
            && self.has_marks()
        {
            commands.push(Command::SwitchVersion(Version(self.version_with_marks())));
        } else if self.entries == self.profile.teams_from {
            commands.push(Command::SwitchVersion(Version(6)));
        }
        for command in without_teams {
            self.take_id_of_run(commands, &command);
            if let Command::FireSchedule(fire) = &command
                && !fire.times.is_empty()
                && self.one_in(6)
            {
                let tags = [("schedule".to_owned(), fire.schedule.to_string())].into();
                let jobs = vec![NewJob { tags, ..self.short_job("tagged") }];
                commands.push(self.for_a_team(Command::Add(Add { jobs })));
            }
            let is_repeated =
                matches!(command, Command::CompleteWithConditions(_) | Command::CompleteUnique(_))
                    && self.one_in(2);
            let again = is_repeated.then(|| restriction_of(self.team()).limit(command.clone()));
            commands.push(if self.one_in(2) { self.for_a_team(command) } else { command });
            commands.extend(again);
        }
        if self.one_in(12) {
            self.add_two_of_a_group(commands);
        }
        if self.one_in(40) {
            self.add_two_lines(commands);
        }
        if self.one_in(2) {
            let (job, queue) = (self.id(), self.queue());
            self.move_job(commands, job, queue);
        }
    }

    /// The worker of this name with a token for all queues, or that of a team.
    pub(super) fn namesake(&mut self, name: &WorkerId) -> WorkerId {
        if self.one_in(2) {
            name.plain()
        } else {
            restriction_of(self.below(2) as usize).worker(name)
        }
    }

    fn team(&mut self) -> usize {
        self.below(4) as usize
    }

    /// New jobs mostly come from a team that has their queues. Else the team is any, and may put them into its own queue.
    fn for_a_team(&mut self, mut command: Command) -> Command {
        let jobs: &mut [NewJob] = match &mut command {
            Command::Add(Add { jobs })
            | Command::AddWithConditions(AddWithConditions { jobs, .. }) => jobs,
            Command::CompleteWithConditions(with) => &mut with.complete.follow_ups,
            Command::AddUnique(unique) => &mut unique.add.jobs,
            Command::CompleteUnique(unique) => &mut unique.with.complete.follow_ups,
            Command::AddToExistingQueue(add) => std::slice::from_mut(&mut add.job),
            Command::Complete(_)
            | Command::SetLease(_)
            | Command::CancelByToken(_)
            | Command::PauseShare(_)
            | Command::Start(_)
            | Command::Heartbeat(_)
            | Command::Fail(_)
            | Command::Release(_)
            | Command::ReleaseWithDetails(_)
            | Command::Save(_)
            | Command::Wait(_)
            | Command::Signal(_)
            | Command::Cancel(_) => &mut [],
            _ => return command,
        };
        let mut team = self.team();
        match self.below(12) {
            0 => {}
            1 => {
                let own = QueueName::parse(TEAMS[team].1[0]).unwrap();
                for job in jobs.iter_mut() {
                    job.queue = own.clone();
                }
            }
            _ => {
                while jobs.iter().any(|job| !TEAMS[team].1.contains(&job.queue.as_str())) {
                    team += 1;
                }
            }
        }
        restriction_of(team).limit(command)
    }

    /// Sometimes a job gets the id of a schedule's run just before that run, and seldom another job gets the other id, too.
    fn take_id_of_run(&mut self, commands: &mut Vec<Command>, command: &Command) {
        let id = match command {
            Command::FireSchedule(fire) => fire.times.first().map(|time| &time.1),
            Command::Operate(Operation { action: Action::RunSchedule { job, .. }, .. }) => {
                Some(job)
            }
            _ => None,
        };
        let Some(id) = id.filter(|_| self.one_in(4)) else { return };
        let other = self.one_in(2).then(|| JobId::parse(&format!("{id}:{}", self.clock)).unwrap());
        for id in other.into_iter().chain([id.clone()]) {
            let job = NewJob { queue: self.queue(), expires_in_ms: Some(100), ..NewJob::plain(id) };
            commands.push(self.for_a_team(Command::Add(Add { jobs: vec![job] })));
        }
    }

    /// The first job depends on the second: a cycle if they are in one line. Sometimes the first is put back or moved.
    fn add_two_of_a_group(&mut self, commands: &mut Vec<Command>) {
        let (number, group) = (100 + 2 * self.below(3), Some(self.group()));
        let [mut first, second] = [number, number + 1].map(|number| NewJob {
            queue: self.queue(),
            group: group.clone(),
            expires_in_ms: Some(300),
            ..NewJob::plain(Self::id_numbered(number))
        });
        first.depends_on = vec![second.id.clone()];
        let (job, queue) = (first.id.clone(), second.queue.clone());
        commands.push(self.for_a_team(Command::Add(Add { jobs: vec![first, second] })));
        if self.one_in(3) {
            self.move_job(commands, job.clone(), queue);
        }
        if self.one_in(2) {
            commands.push(Command::Cancel(Cancel { job: job.clone() }));
            self.operate(commands, Action::RetryJob(job));
        }
    }

    /// A job holds up a local job and one that spans queues, and ends. Then the local job moves to the other job's queue.
    fn add_two_lines(&mut self, commands: &mut Vec<Command>) {
        let [first, mut local, last] = ["first", "local", "last"].map(|name| NewJob {
            group: GroupName::parse("j").ok(),
            priority: 100,
            ..self.short_job(name)
        });
        local.queue = first.queue.clone();
        let add = |job: &NewJob| Command::Add(Add { jobs: vec![job.clone()] });
        commands.extend([add(&first), self.for_a_team(add(&local)), add(&last)]);
        commands.push(Command::Cancel(Cancel { job: first.id }));
        commands.push(Command::Claim(Claim {
            queues: vec![last.queue.clone()],
            work_types: Vec::new(),
            request_id: RequestId::parse(last.id.as_str()).unwrap(),
            ..self.claim()
        }));
        self.move_job(commands, local.id, last.queue);
    }

    /// A job with a new id, which soon expires.
    pub(super) fn short_job(&mut self, name: &str) -> NewJob {
        let id = JobId::parse(&format!("{name}-{}", self.entries)).unwrap();
        NewJob { queue: self.queue(), expires_in_ms: Some(100), ..NewJob::plain(id) }
    }

    pub(super) fn move_job(&mut self, commands: &mut Vec<Command>, job: JobId, queue: QueueName) {
        let change = JobChange { queue: Some(queue), ..JobChange::default() };
        self.operate(commands, Action::ChangeJob(Box::new(ChangeJob { job, change, by: None })));
    }
}
