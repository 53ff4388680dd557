//! What waits for the handler of a cancelled job (docs/jobs.md, "Cancel a job").

use state::{GroupName, JobId, JobState, LeaseRef, QueueName};

use super::{Job, Model, Rule, leased};

/// A group in one queue, or across queues.
pub(super) type Line = (GroupName, Option<QueueName>);

/// An attempt of a cancelled job that may still run.
pub(super) struct CancelledRun {
    token: u64,
    /// The job, and then its ancestors.
    jobs: Vec<JobId>,
    /// The lines that these jobs were in.
    lines: Vec<Line>,
    deadline: u64,
    lease_ms: u64,
    ends_by: Option<u64>,
}

impl Job {
    fn lines(&self) -> Vec<Line> {
        let Some(group) = &self.new.group else { return Vec::new() };
        let in_queue = (group.clone(), Some(self.new.queue.clone()));
        if self.is_local {
            vec![in_queue]
        } else if self.marks.source.is_none() {
            vec![(group.clone(), None), in_queue]
        } else {
            Vec::new()
        }
    }
}

impl Model {
    /// A job is about to become cancelled.
    pub(super) fn record_cancelled_run(&mut self, at: usize) {
        let job = &self.jobs[at];
        let Some(attempt) = job.attempts.last().filter(|_| leased(job.phase)) else { return };
        if self.version < 10 || job.deadline <= self.clock || attempt.is_through_sqs() {
            return;
        }

        let parent_of = |job: &&Job| self.set_above(job).map(|set| &self.jobs[self.wait_of(set).0]);
        let depth = if self.ignores(Rule::AncestorsAwaitCancelledRuns) { 1 } else { 101 };
        let family: Vec<&Job> = std::iter::successors(Some(job), parent_of).take(depth).collect();
        let in_lines = if self.ignores(Rule::GroupsAwaitDescendants) { 1 } else { depth };
        let run = CancelledRun {
            token: attempt.token,
            jobs: family.iter().map(|job| job.new.id.clone()).collect(),
            lines: family.iter().take(in_lines).flat_map(|job| job.lines()).collect(),
            deadline: job.deadline,
            lease_ms: job.lease_ms,
            ends_by: job.ends_by,
        };
        let is_group_of_ancestor_held = run.lines.len() > job.lines().len();
        self.encounter_if(is_group_of_ancestor_held, "cancelled run holds an ancestor's group");

        let ready: Vec<usize> = (0..self.jobs.len()).filter(|at| self.is_ready(*at)).collect();
        self.cancelled_runs.push(run);
        for at in ready {
            if !self.is_ready(at) {
                self.leave_line(at);
            }
        }
    }

    /// A job has just ended. If that cancels children, its group waits until all of them are cancelled.
    pub(super) fn record_cancelled_parent(&mut self, at: usize) {
        let job = &self.jobs[at];
        let is_parent = self.sets.iter().any(|set| set.id.parent.0 == job.number);
        if self.follows_10(Rule::GroupsAwaitSweeps)
            && matches!(job.phase, JobState::Cancelled | JobState::Expired)
            && is_parent
            && !job.lines().is_empty()
        {
            self.cancelled_parents.insert((job.new.id.clone(), job.lines()));
        }
    }

    pub(super) fn release_one_cancelled_parent(&mut self) -> bool {
        if self.cancelled_parents.is_empty() {
            return false;
        }
        let waiting = self.unready_jobs();
        let (_, lines) = self.cancelled_parents.pop_first().unwrap();
        self.rev += 1;
        self.resume_lines(waiting, &lines, "group goes on after a cancelled parent");
        true
    }

    /// Whether a cancelled job of this job's group, or a descendant of a job of that group, may still run.
    pub(super) fn is_behind_cancelled_run(&self, job: &Job) -> bool {
        let of_runs = self.cancelled_runs.iter().flat_map(|run| &run.lines);
        let of_parents = self.cancelled_parents.iter().flat_map(|(_, lines)| lines);
        !self.ignores(Rule::GroupsAwaitCancelledRuns)
            && of_runs.chain(of_parents).any(|line| job.lines().contains(line))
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

    fn cancelled_run_of(&self, lease: &LeaseRef) -> Option<usize> {
        self.known(&lease.job)?;
        self.cancelled_runs
            .iter()
            .position(|run| run.token == lease.token.0 && run.jobs[0] == lease.job)
    }

    pub(super) fn extend_cancelled_run(&mut self, lease: &LeaseRef, lease_ms: Option<u64>) {
        let Some(index) = self.cancelled_run_of(lease) else { return };
        let run = &mut self.cancelled_runs[index];
        let requested = lease_ms.map_or(run.lease_ms, |ms| ms.clamp(100, 43_200_000));
        run.deadline =
            run.deadline.max(self.clock + requested).min(run.ends_by.unwrap_or(u64::MAX));
    }

    pub(super) fn record_report(&mut self, lease: &LeaseRef) {
        if let Some(index) = self.cancelled_run_of(lease)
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
        let waiting = self.unready_jobs();
        let run = self.cancelled_runs.remove(index);
        self.rev += 1;
        self.resume_lines(waiting, &run.lines, "group goes on after a cancelled run");
    }

    fn unready_jobs(&self) -> Vec<usize> {
        (0..self.jobs.len()).filter(|at| !self.is_ready(*at)).collect()
    }

    /// Announces the waiting jobs that have become ready, in the order of the lines.
    fn resume_lines(&mut self, waiting: Vec<usize>, lines: &[Line], what: &'static str) {
        let mut freed: Vec<usize> = waiting.into_iter().filter(|at| self.is_ready(*at)).collect();
        freed.sort_by_key(|at| lines.iter().position(|line| self.jobs[*at].lines().contains(line)));
        for at in freed {
            self.encounter(what);
            self.enter_line(at);
            self.say_ready(at);
        }
    }
}
