//! Which jobs of a group wait for each other (docs/jobs.md, "FIFO groups").

use state::NewJob;

use super::{Job, Model, Rule, leased};

impl Job {
    pub(super) fn is_of_group_of(&self, other: &Self) -> bool {
        self.new.group.is_some() && self.new.group == other.new.group
    }
}

impl Model {
    /// Whether two jobs run one after the other: in one queue always, and in two queues unless a job is local.
    pub(super) fn are_in_line(&self, one: &Job, other: &Job) -> bool {
        let is_suspended =
            |job: &Job| !job.is_local && self.suspends(job, Rule::MarksSuspendGroups);
        if !one.is_of_group_of(other) || is_suspended(one) || is_suspended(other) {
            return false;
        }
        let in_one_queue = match self.ignored {
            Some(Rule::LocalGroups) => true,
            Some(Rule::MovesChangeLines) => one.as_added.queue == other.as_added.queue,
            Some(Rule::OneLineInAQueue) if one.is_local != other.is_local => false,
            _ => one.new.queue == other.new.queue,
        };
        in_one_queue || !one.is_local && !other.is_local
    }

    /// The ready jobs of a job's group, without that job; those of other queues first.
    pub(super) fn ready_in_group_of(&self, at: usize) -> Vec<usize> {
        self.ready_in_group(at, &self.jobs[at].new)
    }

    /// The same for the group and the queue that the job has or had.
    pub(super) fn ready_in_group(&self, at: usize, of: &NewJob) -> Vec<usize> {
        let others = (0..self.jobs.len()).filter(|other| *other != at);
        let others =
            others.filter(|other| of.group.is_some() && of.group == self.jobs[*other].new.group);
        let mut ready: Vec<usize> = others.filter(|other| self.is_ready(*other)).collect();
        ready.sort_by_key(|other| self.jobs[*other].new.queue == of.queue);
        ready
    }

    /// After a change of a job, other jobs of its group may have to wait, or no longer. Returns those that are ready now.
    pub(super) fn follow_group_of(&mut self, at: usize, were_ready: &[usize]) -> Vec<usize> {
        self.follow_group(self.ready_in_group_of(at), were_ready)
    }

    pub(super) fn follow_group(
        &mut self,
        mut ready: Vec<usize>,
        were_ready: &[usize],
    ) -> Vec<usize> {
        for other in were_ready.iter().filter(|other| !ready.contains(other)) {
            self.leave_line(*other);
        }
        ready.retain(|other| !were_ready.contains(other));
        for other in &ready {
            self.enter_line(*other);
        }
        if ready.len() > 1 {
            self.encounter("two lines go on at once");
        }
        ready
    }

    /// A job is about to be granted.
    pub(super) fn record_group_of_granted(&mut self, at: usize) {
        let job = &self.jobs[at];
        let of_group = || self.jobs.iter().filter(|other| job.is_of_group_of(other));
        let runs_beside = of_group().any(|other| leased(other.phase));
        let overtakes = of_group().any(|other| other.number < job.number && other.is_unfinished());
        let follows = of_group().any(|other| {
            other.number > job.number
                && other.phase == state::JobState::Pending
                && other.is_local != job.is_local
                && other.new.queue == job.new.queue
        });
        let overtaking = if job.is_local { "local job overtakes" } else { "local job overtaken" };
        self.encounter_if(runs_beside, "two jobs of a group leased");
        self.encounter_if(overtakes, overtaking);
        self.encounter_if(follows, "local and other jobs in one line");
    }

    /// A job has moved to another queue.
    pub(super) fn record_group_of_moved(&mut self, at: usize, were_ready: &[usize]) {
        let job = &self.jobs[at];
        let is_running = |other: &Job| leased(other.phase) && self.are_in_line(job, other);
        let waits = job.is_local && job.is_unfinished() && self.jobs[at..].iter().any(is_running);
        let ready = self.ready_in_group_of(at);
        self.encounter_if(waits, "moved before a leased job of its group");
        self.encounter_if(
            were_ready.iter().any(|number| !ready.contains(number)),
            "move holds a job back",
        );
        self.encounter_if(
            ready.iter().any(|number| !were_ready.contains(number)),
            "move lets a job go",
        );
    }
}
