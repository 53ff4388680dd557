//! A job that is changed while nobody holds it, as version 4 of the log has it.

use std::sync::Arc;

use state::{
    CallEffect, CommandReply, Delay, Edit, EditedField, JobChange, JobId, JobState, NewJob,
    Rejection, SavedRefusal, WallMs,
};

use super::{Job, Model, Rule, Wake, invalid, leased};

impl Model {
    pub(super) fn change_job(
        &mut self,
        id: &JobId,
        change: &JobChange,
        by: Option<&Arc<str>>,
    ) -> Result<CommandReply, Rejection> {
        let Some(at) = self.position_of(id) else {
            return Err(Rejection::JobNotFound { job: id.clone() });
        };
        let job = &self.jobs[at];
        let (state, size) = (job.state_seen(), job.new.payload.bytes.len() as u64);
        let waits_for_failed = state == JobState::Blocked && job.is_patient;
        if leased(state) || change.delay.is_some() && (state.is_terminal() || waits_for_failed) {
            return Err(Rejection::WrongState { job: id.clone(), state });
        }
        if change.delay.is_some()
            && job.waiting_for().is_some()
            && self.follows(Rule::WaitingJobsRefuseDelays)
        {
            return self.refuse(at, SavedRefusal::IsWaiting);
        }
        if change.priority.is_some_and(|priority| priority > 100) {
            return Err(invalid(0, "priority", "must be 0 to 100"));
        }
        let new = changed(&job.new, change);
        if new.tags.len() > 16 {
            return Err(invalid(0, "tags", "must be at most 16"));
        }
        let new_size = new.payload.bytes.len() as u64;
        let moves = new.queue != job.new.queue;
        if moves {
            self.may_move(at, &new.queue, "queue")?;
        }
        if !state.is_terminal() && (moves || new_size > size) {
            self.fits(&new.queue, 0, new_size)?;
        }
        if !state.is_terminal() && moves {
            self.check_headroom(&new.queue, 1, new_size)?;
        } else if !state.is_terminal() && new_size > size {
            self.check_headroom(&new.queue, 0, new_size - size)?;
        }
        self.make_change(at, change, by);
        Ok(CommandReply::JobChanged(CallEffect::First))
    }

    /// Changes a job, and applies `more` if that is a change. `is_given_up` is for the move to a dead-letter queue.
    pub(super) fn make_change_and(
        &mut self,
        at: usize,
        change: &JobChange,
        by: Option<&Arc<str>>,
        is_given_up: bool,
        more: impl FnOnce(&mut Job),
    ) {
        let job = &self.jobs[at];
        let left = (is_given_up && !job.is_local).then(|| job.new.clone());
        let new = changed(&job.new, change);
        let (moves, has_other_priority) =
            (new.queue != job.new.queue, new.priority != job.new.priority);
        let mut fields = Vec::new();
        fields.extend(moves.then(|| EditedField::Queue(job.new.queue.clone())));
        fields.extend(has_other_priority.then_some(EditedField::Priority(job.new.priority)));
        fields.extend(change.delay.map(|_| EditedField::Delay));
        fields.extend((new.tags != job.new.tags).then_some(EditedField::Tags));
        fields.extend((new.payload != job.new.payload).then_some(EditedField::Payload));
        self.clear(at);
        if fields.is_empty() {
            return;
        }
        self.encounter(if moves { "job moved" } else { "job changed in its place" });
        if moves {
            self.ensure(&new.queue);
        }
        if moves && self.jobs[at].is_unfinished() && !self.ignores(Rule::AgeAfterMove) {
            self.jobs[at].expires_at =
                self.jobs[at].expires_at.max(self.too_old_anew(at, &new.queue));
        }
        let were_ready = self.ready_in_group_of(at);
        self.forget_reservation_for(at);
        self.leave_line(at);
        let edit = Edit { at: WallMs(self.wall), by: by.cloned(), fields };
        let payload_rev = change.payload.is_some().then(|| self.stored_as(&new));
        let job = &mut self.jobs[at];
        job.new = new;
        job.payload_rev = payload_rev.unwrap_or(job.payload_rev);
        job.not_before = job.not_before.filter(|_| change.delay.is_none());
        more(job);
        job.edits.push(edit);
        if job.edits.len() > 8 {
            job.edits.remove(0);
        }
        self.rev += 1;
        if self.is_ready(at) {
            self.enter_line(at);
        }
        if moves {
            self.encounter_if(self.set_above(&self.jobs[at]).is_some(), "child moved");
            self.record_queue_of_child(at);
            self.record_group_of_moved(at, &were_ready);
            self.record_key_met_by(at, "moved beside a job with its key");
            self.record_if_held_back(at, "moved into a closed share");
        } else if has_other_priority {
            self.record_if_held_back(at, "priority changed in a closed share");
        }
        let ready = self.ready_in_group(at, left.as_ref().unwrap_or(&self.jobs[at].new));
        for freed in self.follow_group(ready, &were_ready) {
            self.say_ready(freed);
        }
        self.review_reservations();
        self.drop_deleted_queues_without_jobs();
        match change.delay {
            None => self.say_ready(at),
            Some(delay) => self.delay_anew(at, delay),
        }
    }

    fn delay_anew(&mut self, at: usize, delay: Delay) {
        self.end_step_backoffs(at);
        let wake = match delay {
            Delay::For(ms) if ms > 0 => {
                Some(Wake::Clock { at: self.promised() + ms, run_at: self.wall + ms })
            }
            Delay::Until(run_at) if run_at.0 > self.wall => Some(Wake::Wall(run_at.0)),
            _ => None,
        };
        if self.jobs[at].phase == JobState::Blocked {
            self.jobs[at].wake = wake;
        } else if wake.is_none() {
            self.make_ready(at);
        } else {
            self.transition(at, |job| {
                job.phase = JobState::Scheduled;
                job.wake = wake;
            });
        }
    }
}

fn changed(job: &NewJob, change: &JobChange) -> NewJob {
    let mut new = job.clone();
    new.queue = change.queue.clone().unwrap_or(new.queue);
    new.priority = change.priority.unwrap_or(new.priority);
    new.payload = change.payload.clone().unwrap_or(new.payload);
    for (name, value) in &change.tags {
        new.tags.remove(name);
        new.tags.extend(value.clone().map(|value| (name.clone(), value)));
    }
    new
}
