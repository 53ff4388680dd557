//! Commands of a token for some queues, as version 6 of the log has them (docs/api.md, "Access tokens restricted to queues").

use state::{Command, CommandReply, JobId, NewJob, QueueName, Rejection, RestrictedCommand};

use super::{Model, Rule, invalid};

/// The generator's patterns have a star only at their end.
pub(super) fn is_among(patterns: &[String], queue: &QueueName) -> bool {
    patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
        Some(start) => queue.as_str().starts_with(start),
        None => queue.as_str() == pattern,
    })
}

impl Model {
    pub(super) fn within(&mut self, within: &RestrictedCommand) -> Result<CommandReply, Rejection> {
        let patterns = within.restriction.0.iter().map(ToString::to_string).collect();
        if matches!(within.command, Command::Operate(_) | Command::OperateIf(..)) {
            self.operator_reach = Some(patterns);
            let result = self.command(&within.command);
            self.operator_reach = None;
            return result;
        }

        self.restriction = Some(patterns);
        self.record_jobs_named_by(&within.command);
        let was_hidden =
            matches!(&within.command, Command::Fail(fail) if self.is_hidden(&fail.lease.job));
        let mut result = self.command(&within.command);
        self.encounter_if(was_hidden && result.is_ok(), "fail repeated after a move out of reach");
        if let Ok(CommandReply::Completed { follow_ups, .. }) = &mut result
            && !self.ignores(Rule::ThenIsFiltered)
            && follow_ups.iter().any(|job| !self.reaches(&job.queue))
        {
            follow_ups.retain(|job| self.reaches(&job.queue));
            self.encounter("foreign job left out of a repeated then");
        }
        self.restriction = None;
        result
    }

    /// Whether the caller's token is for this queue.
    pub(super) fn reaches(&self, queue: &QueueName) -> bool {
        self.restriction.as_ref().is_none_or(|patterns| is_among(patterns, queue))
    }

    /// The queue in which a job is now, or from which it left.
    pub(super) fn queue_of(&self, id: &JobId) -> Option<&QueueName> {
        let of_job = self.position_of(id).map(|at| &self.jobs[at].new.queue);
        of_job.or_else(|| self.grave_of(id)?.queue.as_ref())
    }

    /// Whether a job or a tombstone has this id, and isn't the caller's.
    fn is_foreign(&self, id: &JobId) -> bool {
        self.restriction.is_some()
            && match self.queue_of(id) {
                Some(queue) => !self.reaches(queue),
                None => self.grave_of(id).is_some() && !self.ignores(Rule::OldTombstonesAreForeign),
            }
    }

    /// Whether the caller is told that there is no such job, although there is one.
    pub(super) fn is_hidden(&self, id: &JobId) -> bool {
        self.is_foreign(id) && !self.ignores(Rule::ForeignJobsAreUnknown)
    }

    /// Refuses a new job for another queue, or with the id of another queue's job.
    pub(super) fn may_add_within(&mut self, index: usize, job: &NewJob) -> Result<(), Rejection> {
        if !self.reaches(&job.queue) && !self.ignores(Rule::ForeignQueuesAreInvalid) {
            self.encounter("new job for a foreign queue");
            return Err(invalid(index, "queue", "isn't a queue of the access token"));
        }
        if !self.is_foreign(&job.id)
            || self.moved_out_of_reach(&job.id).is_some()
            || self.ignores(Rule::ForeignIdsConflict)
        {
            return Ok(());
        }
        let what = match self.position_of(&job.id).map(|at| &self.jobs[at]) {
            Some(other) if self.is_outdated(other) => "id of a foreign dead letter",
            Some(other) if other.as_added == *job => "id of the same job, moved to a foreign queue",
            Some(_) => "id of a foreign job",
            None => "id of a foreign tombstone",
        };
        self.encounter(what);
        Err(Rejection::JobIdConflict { job: job.id.clone(), index: u32::try_from(index).unwrap() })
    }

    fn record_jobs_named_by(&mut self, command: &Command) {
        let (what, ids): (_, Vec<&JobId>) = match command {
            Command::Add(state::Add { jobs })
            | Command::AddWithConditions(state::AddWithConditions { jobs, .. }) => {
                ("foreign dependency", jobs.iter().flat_map(|job| &job.depends_on).collect())
            }
            Command::AddUnique(unique) => (
                "foreign dependency",
                unique.add.jobs.iter().flat_map(|job| &job.depends_on).collect(),
            ),
            Command::CompleteUnique(complete) => {
                ("foreign job met by complete", vec![&complete.with.complete.lease.job])
            }
            Command::PauseShare(pause) | Command::PauseQueue(pause) => {
                ("foreign job met by a pause", vec![&pause.lease.job])
            }
            Command::AddToExistingQueue(add) => {
                ("foreign dependency", add.job.depends_on.iter().collect())
            }
            Command::SetLease(set_lease) => {
                ("foreign job met by a new lease", vec![&set_lease.lease.job])
            }
            Command::CancelByToken(cancel) => {
                ("foreign job met by a late cancel", vec![&cancel.lease.job])
            }
            Command::Start(lease) => ("foreign job met by start", vec![&lease.job]),
            Command::Heartbeat(heartbeat) => {
                let ids = heartbeat.items.iter().map(|item| &item.lease.job);
                ("foreign job met by heartbeat", ids.collect())
            }
            Command::Complete(complete) => {
                ("foreign job met by complete", vec![&complete.lease.job])
            }
            Command::CompleteWithConditions(complete) => {
                ("foreign job met by complete", vec![&complete.complete.lease.job])
            }
            Command::Fail(fail) => ("foreign job met by fail", vec![&fail.lease.job]),
            Command::Release(release) => ("foreign job met by release", vec![&release.lease.job]),
            Command::ReleaseWithDetails(release) => {
                ("foreign job met by release", vec![&release.release.lease.job])
            }
            Command::Save(save) => ("foreign job met by save", vec![&save.lease.job]),
            Command::Wait(wait) => ("foreign job met by wait", vec![&wait.lease.job]),
            Command::WorkflowWait(wait) => {
                ("foreign job met by a workflow's wait", vec![&wait.wait.lease.job])
            }
            Command::Proceed(proceed) => ("foreign job met by proceed", vec![&proceed.lease.job]),
            Command::SendMessage(message) => ("foreign job met by send", vec![&message.job]),
            Command::Restart(restart) => ("foreign job met by restart", vec![&restart.lease.job]),
            Command::MarkAttempt(lease, _) => ("foreign job met by a mark", vec![&lease.job]),
            Command::Signal(signal) | Command::SignalWithDigest { signal, .. } => {
                ("foreign job met by signal", vec![&signal.job])
            }
            Command::AddChildren(page) => ("foreign job met by a page", vec![&page.parent]),
            Command::Cancel(cancel) => ("foreign job met by cancel", vec![&cancel.job]),
            other => panic!("{other:?} isn't about single jobs"),
        };
        for id in ids {
            match (self.grave_of(id).map(|grave| grave.queue.is_some()), self.is_foreign(id)) {
                (None, false) => {}
                (None, true) => self.encounter(what),
                (Some(false), _) => self.encounter("tombstone without a queue met"),
                (Some(true), true) => self.encounter("foreign tombstone met"),
                (Some(true), false) => self.encounter("own tombstone met"),
            }
        }
    }
}
