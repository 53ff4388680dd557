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
    pub(super) fn note_closing_of(&mut self, queue: &QueueName) {
        let is_left = |at: usize| self.jobs[at].new.queue == *queue && self.is_ready(at);
        if !self.is_open(queue) && (0..self.jobs.len()).any(is_left) {
            let by_rate = self.settings(queue).rate_per_second.is_some();
            self.encounter(if by_rate { "closed by its rate" } else { "closed by max_leased" });
        }
    }

    /// Jobs that were purged and are not cleared, met by a call.
    pub(super) fn note_purged_jobs_met_by(&mut self, command: &Command) {
        let is_purged =
            |id: &JobId| self.position_of(id).is_some_and(|at| self.jobs[at].purge.is_some());
        let (is_met, what) = match command {
            Command::Add(state::Add { jobs })
            | Command::AddWith(state::AddWithConditions { jobs, .. }) => {
                let depends = |job: &state::NewJob| job.depends_on.iter().any(is_purged);
                if jobs.iter().any(depends) {
                    (true, "purged met by a new dependant")
                } else {
                    (jobs.iter().any(|job| is_purged(&job.id)), "purged met by add")
                }
            }
            Command::ClaimWith(with) => {
                return self.note_purged_jobs_met_by(&Command::Claim(with.claim.clone()));
            }
            Command::CompleteWith(with) => {
                return self.note_purged_jobs_met_by(&Command::Complete(with.complete.clone()));
            }
            Command::AddUnique(unique) => {
                return self.note_purged_jobs_met_by(&Command::AddWith(unique.add.clone()));
            }
            Command::CompleteUnique(it) => {
                (is_purged(&it.with.complete.holding.job), "purged met by complete")
            }
            Command::PauseShare(it) | Command::PauseQueue(it) => {
                (is_purged(&it.holding.job), "purged met by a pause")
            }
            Command::AddTo(it) => (is_purged(&it.job.id), "purged met by add"),
            Command::SetLease(it) => (is_purged(&it.holding.job), "purged met by a new lease"),
            Command::CancelLate(it) => (is_purged(&it.holding.job), "purged met by cancel"),
            Command::Within(within) => return self.note_purged_jobs_met_by(&within.command),
            Command::Claim(claim) => {
                let asked = |job: &&Job| job.attempts.iter().any(|attempt| attempt.claim == *claim);
                let mut asked = self.jobs.iter().filter(asked);
                (asked.any(|job| job.purge.is_some()), "purged met by a repeated claim")
            }
            Command::Save(it) => (is_purged(&it.holding.job), "purged met by save"),
            Command::Wait(it) => (is_purged(&it.holding.job), "purged met by wait"),
            Command::WaitWith(it) => (is_purged(&it.wait.holding.job), "purged met by wait"),
            Command::Proceed(it) => (is_purged(&it.holding.job), "purged met by proceed"),
            Command::Send(it) => (is_purged(&it.job), "purged met by send"),
            Command::Restart(it) => (is_purged(&it.holding.job), "purged met by restart"),
            Command::MarkAttempt(it, _) => (is_purged(&it.job), "purged met by a mark"),
            Command::Signal(it) | Command::SignalWith { signal: it, .. } => {
                (is_purged(&it.job), "purged met by signal")
            }
            Command::AddChildren(it) => (is_purged(&it.parent), "purged met by a page"),
            Command::Start(holding) => (is_purged(&holding.job), "purged met by start"),
            Command::Heartbeat(heartbeat) => {
                let mut items = heartbeat.items.iter();
                (items.any(|beat| is_purged(&beat.holding.job)), "purged met by heartbeat")
            }
            Command::Complete(it) => (is_purged(&it.holding.job), "purged met by complete"),
            Command::Fail(fail) => (is_purged(&fail.holding.job), "purged met by fail"),
            Command::Release(it) => (is_purged(&it.holding.job), "purged met by release"),
            Command::ReleaseWith(it) => {
                (is_purged(&it.release.holding.job), "purged met by release")
            }
            Command::Cancel(cancel) => (is_purged(&cancel.job), "purged met by cancel"),
            Command::Operate(operation) => self.purged_met_by(operation),
            Command::OperateIf(operation, _) => self.purged_met_by(operation),
            // The jobs of a worker that is down are met one by one.
            Command::WorkerDown(_)
            | Command::Announce(_)
            | Command::Switch(_)
            | Command::SetShortage(_)
            | Command::TakeOver(_)
            | Command::Fire(_)
            | Command::EvictRows(_)
            | Command::MakeRoom(_) => (false, ""),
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
            Action::RetryJobs(it) => (is_purged_in(&it.queue), "purged met by retry of many"),
            Action::PurgeQueue(queue) => (is_purged_in(queue), "purged met by purge"),
            Action::DeleteQueue(queue) => (is_purged_in(queue), "purged met by delete"),
            Action::SetQueue(_)
            | Action::PauseQueue { .. }
            | Action::CreateProvisionalQueue(_)
            | Action::DrainWorker { .. }
            | Action::DiscardJob(_)
            | Action::DiscardJobs(_)
            | Action::BoundDeadLetters(_)
            | Action::SetRetention(_)
            | Action::PlaceQueue { .. }
            | Action::ConfigureQueue(_)
            | Action::ConfigureQueueWithPeriod(..)
            | Action::PauseQueueFor { .. }
            | Action::EraseArchived(_)
            | Action::PauseShare { .. }
            | Action::ChangeJob(_)
            | Action::OnJobs(_)
            | Action::MoveBack { .. }
            | Action::SetSchedule(_)
            | Action::PauseSchedule { .. }
            | Action::DeleteSchedule(_)
            | Action::RunSchedule { .. }
            | Action::CreateToken(_)
            | Action::RevokeToken(_)
            | Action::CloseCluster { .. }
            | Action::NoteTokenUse { .. }
            | Action::Audit(_) => (false, ""),
        }
    }
}
