//! Schedules, as version 4 of the log has them.

use std::collections::BTreeSet;

use state::{
    CallEffect, CommandReply, FireSchedule, JobId, OverlapPolicy, Rejection, Schedule,
    ScheduleName, SetSchedule, WallMs,
};

use super::{Model, Rule, conditions::unfit, invalid};

pub(super) const OTHER_QUEUE: &str = "differs from that of the existing schedule with this name. Choose another name, or delete that schedule first";

impl Model {
    fn index_of_schedule(&self, name: &ScheduleName) -> Result<usize, Rejection> {
        let index = self.schedules.iter().position(|schedule| schedule.name == *name);
        index.ok_or_else(|| Rejection::ScheduleNotFound { schedule: name.clone() })
    }

    fn done(&mut self, is_new: bool) -> CommandReply {
        self.rev += 1;
        CommandReply::ScheduleChanged { effect: CallEffect::First, is_new, jobs: Vec::new() }
    }

    pub(super) fn set_schedule(&mut self, set: &SetSchedule) -> Result<CommandReply, Rejection> {
        if !set.job.depends_on.is_empty() {
            let reason = "must be empty: its jobs cannot wait for others";
            return Err(invalid(0, "depends_on", reason));
        }
        if let Some((field, reason)) = unfit(&set.job, &set.conditions) {
            return Err(invalid(0, field, &reason));
        }
        if set.job.priority > 100 {
            return Err(invalid(0, "priority", "must be 0 to 100"));
        }
        self.check_cost(0, &set.job, &set.conditions)?;
        let is_moved = self
            .index_of_schedule(&set.schedule)
            .is_ok_and(|index| self.schedules[index].job.queue != set.job.queue);
        if is_moved && self.follows_10(Rule::SchedulesKeepTheirQueue) {
            return Err(invalid(0, "queue", OTHER_QUEUE));
        }
        let before =
            self.index_of_schedule(&set.schedule).ok().map(|index| self.schedules.remove(index));
        let is_new = before.is_none();
        let was_paused = before.as_ref().is_some_and(|before| before.is_paused);
        let mut next = set.next;
        if let Some(before) = &before
            && before.recurrence == set.recurrence
            && !was_paused
            && before.next.is_some()
        {
            self.encounter("schedule set again");
            next = before.next;
        }
        let schedule = Schedule {
            name: set.schedule.clone(),
            recurrence: set.recurrence.clone(),
            job: set.job.clone(),
            conditions: set.conditions.clone(),
            missed: set.missed,
            overlap: set.overlap,
            is_paused: set.is_paused.unwrap_or(was_paused),
            next,
            last: before.as_ref().and_then(|before| before.last.clone()),
            added: before.as_ref().map_or(0, |before| before.added),
            skipped: before.map_or(0, |before| before.skipped),
        };
        self.schedules.push(schedule);
        self.schedules.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(self.done(is_new))
    }

    pub(super) fn pause_schedule(
        &mut self,
        name: &ScheduleName,
        is_paused: bool,
        next: Option<WallMs>,
    ) -> Result<CommandReply, Rejection> {
        let index = self.index_of_schedule(name)?;
        let schedule = &mut self.schedules[index];
        if schedule.is_paused != is_paused {
            (schedule.is_paused, schedule.next) = (is_paused, next);
        }
        Ok(self.done(false))
    }

    pub(super) fn delete_schedule(
        &mut self,
        name: &ScheduleName,
    ) -> Result<CommandReply, Rejection> {
        let index = self.index_of_schedule(name)?;
        self.schedules.remove(index);
        Ok(self.done(false))
    }

    pub(super) fn run_schedule(
        &mut self,
        name: &ScheduleName,
        job: &JobId,
    ) -> Result<CommandReply, Rejection> {
        let index = self.index_of_schedule(name)?;
        let job = self.add_of_schedule(index, job)?;
        Ok(CommandReply::ScheduleChanged {
            effect: CallEffect::First,
            is_new: false,
            jobs: vec![job],
        })
    }

    /// Returns the id of the job that counts as the run.
    fn add_of_schedule(&mut self, index: usize, id: &JobId) -> Result<JobId, Rejection> {
        let mut id = id.clone();
        let mut added = self.add_run(index, &id);
        if let Err(Rejection::JobIdConflict { .. }) = added {
            id = JobId::parse(&format!("{id}:{}", self.clock)).unwrap();
            added = self.add_run(index, &id);
            self.encounter_if(added.is_ok(), "run under another id");
            let is_taken = matches!(added, Err(Rejection::JobIdConflict { .. }));
            self.encounter_if(is_taken, "both ids of a run taken");
        }
        added?;
        self.schedules[index].last = Some(id.clone());
        Ok(id)
    }

    /// Fails with a conflict only if a different job of another queue has the id, or a merged add.
    fn add_run(&mut self, index: usize, id: &JobId) -> Result<(), Rejection> {
        if self.merged_add(id).is_some() {
            self.encounter("id of a run taken by a merged add");
            return Err(Rejection::JobIdConflict { job: id.clone(), index: 0 });
        }
        let is_elsewhere = self.version >= 6
            && !self.ignores(Rule::OtherId)
            && self.queue_of(id).is_some_and(|queue| *queue != self.schedules[index].job.queue);
        let schedule = &self.schedules[index];
        let (mut job, held_to) = (schedule.job.clone(), schedule.conditions.clone());
        job.id = id.clone();
        job.tags.insert("schedule".into(), schedule.name.to_string());

        self.is_adding_run = true;
        let added = self.add(&[job], &[held_to], &[], &BTreeSet::new());
        self.is_adding_run = false;

        match added {
            Ok(CommandReply::Added(added)) => {
                self.schedules[index].added += u64::from(added[0].effect == CallEffect::First);
            }
            Err(Rejection::JobIdConflict { .. }) if !is_elsewhere => {
                self.encounter("time with a job already");
            }
            other => return other.map(drop),
        }
        Ok(())
    }

    pub(super) fn fire(&mut self, fire: &FireSchedule) -> Result<CommandReply, Rejection> {
        let index = self.index_of_schedule(&fire.schedule)?;
        let is_late = self.schedules[index].next != Some(fire.from);
        let schedule = &mut self.schedules[index];
        if schedule.is_paused || is_late && self.ignored != Some(Rule::EachTimeOnce) {
            self.encounter("time that somebody else had kept");
            let jobs = Vec::new();
            return Ok(CommandReply::ScheduleChanged {
                effect: CallEffect::Duplicate,
                is_new: false,
                jobs,
            });
        }
        let before = schedule.clone();
        schedule.next = fire.next;
        schedule.skipped += fire.missed;
        let mut jobs = Vec::new();
        for (at, id) in &fire.times {
            let schedule = &self.schedules[index];
            let last = schedule.last.as_ref().and_then(|last| self.position_of(last));
            let last_is = last.is_some_and(|last| self.jobs[last].is_unfinished());
            let is_its = |job: &&super::Job| {
                job.new.tags.get("schedule").is_some_and(|tag| *tag == *schedule.name.as_str())
                    && !self.suspends(job, Rule::MarksSuspendSchedules)
            };
            let tagged = || self.jobs.iter().filter(is_its).filter(|job| job.is_unfinished());
            let is_own = |job: &super::Job| job.new.queue == schedule.job.queue;
            let any_is = tagged()
                .any(|job| !job.is_local || is_own(job) || self.ignores(Rule::LocalScheduleTag));
            let skips = schedule.overlap == OverlapPolicy::Skip;
            let only_local = skips && tagged().count() > 0 && tagged().all(|job| job.is_local);
            let looks_at_all = self.version >= 5 && !self.ignores(Rule::NoOverlap);
            let is_under_way = if looks_at_all { any_is } else { last_is };
            self.encounter_if(only_local && any_is, "run skipped for a local job");
            self.encounter_if(only_local && !any_is, "tag of a local job in another queue");
            if any_is != last_is {
                self.encounter("earlier job of a schedule under way");
            }
            let schedule = &self.schedules[index];
            if schedule.overlap == OverlapPolicy::Skip && is_under_way {
                self.schedules[index].skipped += 1;
                self.encounter("time at which the last job had not ended");
                continue;
            }
            let stays_late = self.version >= 7 && !self.ignores(Rule::RefusedScheduleStaysLate);
            match self.add_of_schedule(index, id) {
                Ok(id) => jobs.push(id),
                Err(refusal) if jobs.is_empty() && (*at == fire.from || stays_late) => {
                    self.schedules[index] = before;
                    self.encounter("time that waits for room");
                    return Err(refusal);
                }
                Err(_) => {
                    self.schedules[index].next = Some(*at);
                    break;
                }
            }
        }
        if !jobs.is_empty() {
            self.encounter("time kept");
        }
        Ok(CommandReply::ScheduleChanged { effect: CallEffect::First, is_new: false, jobs })
    }
}
