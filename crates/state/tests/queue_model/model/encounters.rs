//! What a run has come across that no reply shows: agreement about it would say nothing otherwise.

use state::{Action, Command, JobId, Operation, QueueName};

use super::{Job, Model};

impl Model {
    pub(super) fn encounter(&mut self, what: &'static str) {
        *self.encounters.entry(what).or_default() += 1;
    }

    pub(super) fn encounter_if(&mut self, is_met: bool, what: &'static str) {
        if is_met {
            self.encounter(what);
        }
    }

    pub(super) fn encounter_all(&mut self, cases: &[(bool, &'static str)]) {
        for (is_met, what) in cases {
            self.encounter_if(*is_met, what);
        }
    }

    /// A grant has closed its queue, and a claim that wants more leaves ready jobs there.
    pub(super) fn record_closing_of(&mut self, queue: &QueueName) {
        let is_left = |at: usize| self.jobs[at].new.queue == *queue && self.is_ready(at);
        if !self.is_open(queue) && (0..self.jobs.len()).any(is_left) {
            let by_rate = self.settings(queue).rate_per_second.is_some();
            self.encounter(if by_rate { "closed by its rate" } else { "closed by max_leased" });
        }
    }

    /// Jobs that were purged and are not cleared, met by a call.
    pub(super) fn record_purged_jobs_met_by(&mut self, command: &Command) {
        let is_purged =
            |id: &JobId| self.position_of(id).is_some_and(|at| self.jobs[at].purge.is_some());
        let (is_met, what) = match command {
            Command::Add(state::Add { jobs })
            | Command::AddWithConditions(state::AddWithConditions { jobs, .. }) => {
                let depends = |job: &state::NewJob| job.depends_on.iter().any(is_purged);
                if jobs.iter().any(depends) {
                    (true, "purged met by a new dependant")
                } else {
                    (jobs.iter().any(|job| is_purged(&job.id)), "purged met by add")
                }
            }
            Command::ClaimWithCapacity(with) => {
                return self.record_purged_jobs_met_by(&Command::Claim(with.claim.clone()));
            }
            Command::CompleteWithConditions(with) => {
                return self.record_purged_jobs_met_by(&Command::Complete(with.complete.clone()));
            }
            Command::AddUnique(unique) => {
                return self
                    .record_purged_jobs_met_by(&Command::AddWithConditions(unique.add.clone()));
            }
            Command::CompleteUnique(complete) => {
                (is_purged(&complete.with.complete.lease.job), "purged met by complete")
            }
            Command::PauseShare(pause) | Command::PauseQueue(pause) => {
                (is_purged(&pause.lease.job), "purged met by a pause")
            }
            Command::AddToExistingQueue(add) => (is_purged(&add.job.id), "purged met by add"),
            Command::SetLease(set_lease) => {
                (is_purged(&set_lease.lease.job), "purged met by a new lease")
            }
            Command::CancelByToken(cancel) => {
                (is_purged(&cancel.lease.job), "purged met by cancel")
            }
            Command::Restricted(within) => return self.record_purged_jobs_met_by(&within.command),
            Command::Claim(claim) => {
                let requested =
                    |job: &&Job| job.attempts.iter().any(|attempt| attempt.claim == *claim);
                let mut requested = self.jobs.iter().filter(requested);
                (requested.any(|job| job.purge.is_some()), "purged met by a repeated claim")
            }
            Command::Save(save) => (is_purged(&save.lease.job), "purged met by save"),
            Command::Wait(wait) => (is_purged(&wait.lease.job), "purged met by wait"),
            Command::WorkflowWait(wait) => (is_purged(&wait.wait.lease.job), "purged met by wait"),
            Command::Proceed(proceed) => (is_purged(&proceed.lease.job), "purged met by proceed"),
            Command::SendMessage(message) => (is_purged(&message.job), "purged met by send"),
            Command::Restart(restart) => (is_purged(&restart.lease.job), "purged met by restart"),
            Command::MarkAttempt(lease, _) => (is_purged(&lease.job), "purged met by a mark"),
            Command::Signal(signal) | Command::SignalWithDigest { signal, .. } => {
                (is_purged(&signal.job), "purged met by signal")
            }
            Command::AddChildren(page) => (is_purged(&page.parent), "purged met by a page"),
            Command::Start(lease) => (is_purged(&lease.job), "purged met by start"),
            Command::Heartbeat(heartbeat) => {
                let mut items = heartbeat.items.iter();
                (items.any(|item| is_purged(&item.lease.job)), "purged met by heartbeat")
            }
            Command::Complete(complete) => {
                (is_purged(&complete.lease.job), "purged met by complete")
            }
            Command::Fail(fail) => (is_purged(&fail.lease.job), "purged met by fail"),
            Command::Release(release) => (is_purged(&release.lease.job), "purged met by release"),
            Command::ReleaseWithDetails(release) => {
                (is_purged(&release.release.lease.job), "purged met by release")
            }
            Command::Cancel(cancel) => (is_purged(&cancel.job), "purged met by cancel"),
            Command::Operate(operation) => self.purged_met_by(operation),
            Command::OperateIf(operation, _) => self.purged_met_by(operation),
            // The jobs of a worker that is down are met one by one.
            Command::WorkerDown(_)
            | Command::Announce(_)
            | Command::SwitchVersion(_)
            | Command::SetShortage(_)
            | Command::BeginTerm(_)
            | Command::FireSchedule(_)
            | Command::EvictRows(_)
            | Command::EvictFinishedJobs(_) => (false, ""),
        };
        self.encounter_if(is_met, what);
    }

    fn purged_met_by(&self, operation: &Operation) -> (bool, &'static str) {
        let is_purged_in = |queue: &QueueName| {
            self.jobs.iter().any(|job| job.new.queue == *queue && job.purge.is_some())
        };
        match &operation.action {
            Action::RetryJob(id)
            | Action::RetryFrom { job: id, .. }
            | Action::RetryOnly { job: id, .. }
            | Action::RetryIgnoringDependencies(id) => {
                let at = self.position_of(id);
                let is_purged = at.is_some_and(|at| self.jobs[at].purge.is_some());
                (is_purged, "purged met by retry of one")
            }
            Action::RetryJobs(retry_jobs) => {
                (is_purged_in(&retry_jobs.queue), "purged met by retry of many")
            }
            Action::PurgeQueue(queue) => (is_purged_in(queue), "purged met by purge"),
            Action::DeleteQueue(queue) => (is_purged_in(queue), "purged met by delete"),
            Action::SetQueue(_)
            | Action::PauseQueue { .. }
            | Action::CreateProvisionalQueue(_)
            | Action::DrainWorker { .. }
            | Action::DiscardJob(_)
            | Action::DiscardJobs(_)
            | Action::SetDeadLetterLimits(_)
            | Action::SetRetention(_)
            | Action::PlaceQueue { .. }
            | Action::ConfigureQueue(_)
            | Action::ConfigureQueueWithPeriod(..)
            | Action::PauseQueueFor { .. }
            | Action::EraseArchived(_)
            | Action::PauseShare { .. }
            | Action::ChangeJob(_)
            | Action::Bulk(_)
            | Action::MoveBack { .. }
            | Action::SetSchedule(_)
            | Action::PauseSchedule { .. }
            | Action::DeleteSchedule(_)
            | Action::RunSchedule { .. }
            | Action::CreateToken(_)
            | Action::RevokeToken(_)
            | Action::CloseCluster { .. }
            | Action::RecordTokenUse { .. }
            | Action::Audit(_) => (false, ""),
        }
    }
}
