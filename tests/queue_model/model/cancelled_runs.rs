//! What waits for the handler of a cancelled job (docs/jobs.md, "Cancel a job").

use queue::{GroupName, JobId, LeaseRef, QueueName};

use super::{Job, Model, Rule, leased};

/// An attempt of a cancelled job that may still run.
pub(super) struct CancelledRun {
    token: u64,
    /// The job, and then its ancestors.
    jobs: Vec<JobId>,
    /// `None` if the job was in no line.
    group: Option<GroupName>,
    queue: QueueName,
    is_local: bool,
    deadline: u64,
    lease_ms: u64,
    ends_by: Option<u64>,
}

impl Model {
    /// A job is about to become cancelled.
    pub(super) fn note_cancelled_run(&mut self, at: usize) {
        let job = &self.jobs[at];
        let Some(attempt) = job.attempts.last().filter(|_| leased(job.phase)) else { return };
        if self.version < 10 || job.deadline <= self.clock || attempt.is_through_sqs() {
            return;
        }

        let parent_of = |job: &&Job| self.set_above(job).map(|set| &self.jobs[self.wait_of(set).0]);
        let depth = if self.ignores(Rule::AncestorsAwaitCancelledRuns) { 1 } else { 101 };
        let family = std::iter::successors(Some(job), parent_of).take(depth);
        let run = CancelledRun {
            token: attempt.token,
            jobs: family.map(|job| job.new.id.clone()).collect(),
            group: job.new.group.clone().filter(|_| job.is_local || job.marks.source.is_none()),
            queue: job.new.queue.clone(),
            is_local: job.is_local,
            deadline: job.deadline,
            lease_ms: job.lease_ms,
            ends_by: job.ends_by,
        };
        self.cancelled_runs.push(run);
    }

    /// Whether a cancelled job of this job's group may still run.
    pub(super) fn is_behind_cancelled_run(&self, job: &Job) -> bool {
        let is_in_line = job.new.group.is_some() && (job.is_local || job.marks.source.is_none());
        let holds = |run: &CancelledRun| {
            run.group == job.new.group
                && (run.queue == job.new.queue || !run.is_local && !job.is_local)
        };
        is_in_line
            && !self.ignores(Rule::GroupsAwaitCancelledRuns)
            && self.cancelled_runs.iter().any(holds)
    }

    /// Whether this job, or a descendant, was cancelled and may still run.
    pub(super) fn has_cancelled_run(&self, id: &JobId) -> bool {
        self.cancelled_runs.iter().any(|run| run.jobs.contains(id))
            && self.position_of(id).is_some()
    }

    /// Whether the dependents of a finished job must still wait.
    pub(super) fn may_still_run(&self, id: &JobId) -> bool {
        let is_uncleared = self.position_of(id).is_some_and(|at| leased(self.jobs[at].phase));
        self.follows_10(Rule::DependentsAwaitCancelledRuns)
            && (is_uncleared || self.has_cancelled_run(id))
    }

    fn cancelled_run_of(&self, holding: &LeaseRef) -> Option<usize> {
        self.known(&holding.job)?;
        self.cancelled_runs
            .iter()
            .position(|run| run.token == holding.token.0 && run.jobs[0] == holding.job)
    }

    pub(super) fn extend_cancelled_run(&mut self, holding: &LeaseRef, lease_ms: Option<u64>) {
        let Some(index) = self.cancelled_run_of(holding) else { return };
        let run = &mut self.cancelled_runs[index];
        let asked = lease_ms.map_or(run.lease_ms, |ms| ms.clamp(100, 43_200_000));
        run.deadline = run.deadline.max(self.clock + asked).min(run.ends_by.unwrap_or(u64::MAX));
    }

    pub(super) fn note_report(&mut self, holding: &LeaseRef) {
        if let Some(index) = self.cancelled_run_of(holding)
            && !self.ignores(Rule::ReportsEndCancelledRuns)
        {
            self.end_cancelled_run(index);
        }
    }

    /// The first end of a cancelled run's lease, its token and its position.
    pub(super) fn next_cancelled_run_over(&self) -> Option<(u64, u64, usize)> {
        self.cancelled_runs
            .iter()
            .enumerate()
            .map(|(index, run)| (run.deadline, run.token, index))
            .min()
    }

    pub(super) fn one_cancelled_run_over(&mut self) -> bool {
        let due = self.next_cancelled_run_over().filter(|due| due.0 <= self.clock);
        let Some((.., index)) = due else { return false };
        self.end_cancelled_run(index);
        true
    }

    fn end_cancelled_run(&mut self, index: usize) {
        let waiting: Vec<usize> = (0..self.jobs.len()).filter(|at| !self.is_ready(*at)).collect();
        let run = self.cancelled_runs.remove(index);
        self.rev += 1;

        let mut freed: Vec<usize> = waiting.into_iter().filter(|at| self.is_ready(*at)).collect();
        freed.sort_by_key(|at| self.jobs[*at].new.queue == run.queue);
        for at in freed {
            self.encounter("group goes on after a cancelled run");
            self.enter_line(at);
            self.say_ready(at);
        }
    }
}
