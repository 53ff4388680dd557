//! Schedules: jobs that are added again and again.
//!
//! A schedule waits for one time. When that time has come, the leader proposes [`FireSchedule`], which names the time, the number of
//! missed times and the next time, because the rules don't know the calendar. If a `FireSchedule` names another time than the schedule
//! waits for, it is a duplicate. So each time adds its job only once, whatever fails.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    CallEffect, ClockMs, CommandReply, Conditions, FireSchedule, Job, JobId, JobNumber, NewJob,
    QueueName, Rejection, ScheduleName, SetSchedule, State, TAGS_MAX, Version, WallMs,
    jobs::enqueue::AddJobs, jobs::enqueue::check_fields, read::weight::EstimateFootprint,
    state::FoundJobOrTombstone,
};

/// The maximum number of schedules.
pub const SCHEDULES_MAX: usize = 10_000;
/// The tag that names the schedule of a job.
pub(crate) const TAG: &str = "schedule";

pub(crate) const OTHER_QUEUE: &str = "differs from that of the existing schedule with this name. Choose another name, or delete that schedule first";

/// The times of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Recurrence {
    /// The times of a cron expression in a time zone.
    Cron {
        /// Five or six fields, or a nickname.
        expression: Arc<str>,
        /// The time zone's name in the IANA database.
        time_zone: Arc<str>,
    },
    /// Every this many ms, counted from the Unix epoch.
    Every(u64),
}

/// What to do about times that were missed, because the cluster was down or its clock was behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MissedRunPolicy {
    /// Add no jobs.
    None,
    /// Add a job only for the last missed time.
    Last,
    /// Add jobs for the last missed times, at most this many.
    All(u32),
}

/// What to do if the previous job hasn't ended when a time comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OverlapPolicy {
    /// Add the next job anyway.
    Add,
    /// Skip the time.
    Skip,
}

/// A schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The schedule's name.
    pub name: ScheduleName,
    /// The schedule's times.
    pub recurrence: Recurrence,
    /// The job to add each time. Its id is replaced.
    pub job: NewJob,
    /// The conditions of the jobs.
    pub conditions: Conditions,
    /// What to do about missed times.
    pub missed: MissedRunPolicy,
    /// What to do if the previous job hasn't ended.
    pub overlap: OverlapPolicy,
    /// Whether the schedule is paused, and so adds no jobs.
    pub is_paused: bool,
    /// The next time. `None` if there is none.
    pub next: Option<WallMs>,
    /// The last job that the schedule added.
    pub last: Option<JobId>,
    /// How many jobs the schedule has added.
    pub added: u64,
    /// How many times got no job, because they were missed or the previous job hadn't ended.
    pub skipped: u64,
}

/// The unfinished jobs of each schedule, by the schedule's name. Local jobs are apart, by queue: they count only for a schedule
/// of their own queue. Derived from the jobs; rebuilt at load.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UnfinishedJobsBySchedule(
    BTreeMap<(String, Option<QueueName>), BTreeSet<JobNumber>>,
);

impl UnfinishedJobsBySchedule {
    /// The number of schedules with unfinished jobs.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Adds an unfinished job that is new or has changed.
    pub(crate) fn enter(&mut self, job: &Job) {
        if let Some(key) = Self::key(job) {
            self.0.entry(key).or_default().insert(job.number);
        }
    }

    /// Removes a job that has ended or is about to change.
    pub(crate) fn leave(&mut self, job: &Job) {
        let Some(key) = Self::key(job) else { return };
        if let Some(jobs) = self.0.get_mut(&key) {
            jobs.remove(&job.number);
            if jobs.is_empty() {
                self.0.remove(&key);
            }
        }
    }

    #[inline]
    fn key(job: &Job) -> Option<(String, Option<QueueName>)> {
        let schedule =
            job.tags()?.get(TAG).filter(|_| job.marks().dead_letter_of.is_none())?.to_owned();
        Some((schedule, job.attributes.is_local.then(|| job.attributes.queue.clone())))
    }

    fn get(&self, schedule: &Schedule) -> impl Iterator<Item = &JobNumber> {
        let queues = [None, Some(schedule.job.queue.clone())].into_iter();
        queues.filter_map(|queue| self.0.get(&(schedule.name.to_string(), queue))).flatten()
    }
}

impl Schedule {
    /// About how many bytes each job of the schedule takes, with its payload.
    pub fn job_bytes(&self) -> usize {
        self.weigh().memory
    }

    /// The next time with the schedule's name. `None` if the schedule is paused or has no next time.
    pub(crate) fn waits_for(&self) -> Option<(WallMs, ScheduleName)> {
        let next = self.next.filter(|_| !self.is_paused)?;
        Some((next, self.name.clone()))
    }
}

impl State {
    /// A schedule by its name.
    pub fn schedule(&self, name: &ScheduleName) -> Option<&Schedule> {
        self.schedules.get(name)
    }

    /// All schedules, in the order of their names.
    pub fn schedules(&self) -> impl Iterator<Item = &Schedule> {
        self.schedules.values()
    }

    /// The schedule that is due first, and its next time.
    pub fn next_schedule(&self) -> Option<(WallMs, &Schedule)> {
        let (at, name) = self.indexes.next_times.first()?;
        Some((*at, self.schedules.get(name)?))
    }

    /// The schedules that are due, the earliest first; at most `limit`.
    pub fn due_schedules(&self, now: WallMs, limit: usize) -> Vec<Schedule> {
        let due = self.indexes.next_times.iter().take_while(|(at, _)| *at <= now).take(limit);
        due.filter_map(|(_, name)| self.schedules.get(name).cloned()).collect()
    }

    fn schedule_or_error(&self, name: &ScheduleName) -> Result<&Schedule, Rejection> {
        let schedule = self.schedules.get(name);
        schedule.ok_or_else(|| Rejection::ScheduleNotFound { schedule: name.clone() })
    }

    /// Stores a schedule and updates the index. All changes must go through this function. Returns the previous version, if
    /// any.
    pub(crate) fn store_schedule(&mut self, schedule: Schedule) -> Option<Schedule> {
        let waits_for = schedule.waits_for();
        self.indexes.size += schedule.weigh();
        let before = self.schedules.insert(schedule.name.clone(), schedule);
        self.indexes.size -= before.iter().map(Schedule::weigh).sum();
        if let Some(before) = before.as_ref().and_then(Schedule::waits_for) {
            self.indexes.next_times.remove(&before);
        }
        self.indexes.next_times.extend(waits_for);
        before
    }

    pub(crate) fn set_schedule(&mut self, set: &SetSchedule) -> Result<CommandReply, Rejection> {
        let before = self.schedules.get(&set.schedule);
        if before.is_none() && self.schedules.len() >= SCHEDULES_MAX {
            let reason = format!("there may be {SCHEDULES_MAX} schedules").into();
            return Err(Rejection::Full { reason, retry_after_ms: 1000 });
        }
        if set.job.tags.len() >= TAGS_MAX {
            let reason = format!("must be fewer than {TAGS_MAX}: one says whose job it is").into();
            return Err(Rejection::Invalid { index: 0, field: "tags".into(), reason });
        }
        if !set.job.depends_on.is_empty() {
            let reason = "must be empty: its jobs cannot wait for others".into();
            return Err(Rejection::Invalid { index: 0, field: "depends_on".into(), reason });
        }
        check_fields(0, &set.job, Some(&set.conditions))?;
        self.check_cost(0, &set.job, Some(&set.conditions))?;

        // Otherwise two applications could silently take a schedule from each other.
        let is_moved = before.is_some_and(|before| before.job.queue != set.job.queue);
        if is_moved && self.version >= Version::TENTH {
            let reason = OTHER_QUEUE.into();
            return Err(Rejection::Invalid { index: 0, field: "queue".into(), reason });
        }

        let is_new = before.is_none();
        let (last, added, skipped) = before.map_or((None, 0, 0), |schedule| {
            (schedule.last.clone(), schedule.added, schedule.skipped)
        });
        let is_paused = set.is_paused.unwrap_or(before.is_some_and(|schedule| schedule.is_paused));
        // Programs may set their schedules at each start, even when a due time has no job yet. So the next time stays unless
        // the times have changed.
        let unchanged =
            before.filter(|schedule| schedule.recurrence == set.recurrence && !schedule.is_paused);
        let next = unchanged.and_then(|schedule| schedule.next).or(set.next);
        self.store_schedule(Schedule {
            name: set.schedule.clone(),
            recurrence: set.recurrence.clone(),
            job: set.job.clone(),
            conditions: set.conditions.clone(),
            missed: set.missed,
            overlap: set.overlap,
            is_paused,
            next,
            last,
            added,
            skipped,
        });
        Ok(self.finish_schedule_change(is_new, Vec::new()))
    }

    pub(crate) fn pause_schedule(
        &mut self,
        name: &ScheduleName,
        is_paused: bool,
        next: Option<WallMs>,
    ) -> Result<CommandReply, Rejection> {
        let schedule = self.schedule_or_error(name)?.clone();
        if schedule.is_paused != is_paused {
            self.store_schedule(Schedule { is_paused, next, ..schedule });
        }
        Ok(self.finish_schedule_change(false, Vec::new()))
    }

    pub(crate) fn delete_schedule(
        &mut self,
        name: &ScheduleName,
    ) -> Result<CommandReply, Rejection> {
        let waits_for = self.schedule_or_error(name)?.waits_for();
        if let Some(waits_for) = waits_for {
            self.indexes.next_times.remove(&waits_for);
        }
        let gone = self.schedules.remove(name);
        self.indexes.size -= gone.iter().map(Schedule::weigh).sum();
        Ok(self.finish_schedule_change(false, Vec::new()))
    }

    pub(crate) fn run_schedule(
        &mut self,
        name: &ScheduleName,
        job: &JobId,
    ) -> Result<CommandReply, Rejection> {
        let mut schedule = self.schedule_or_error(name)?.clone();
        let job = self.add_scheduled_job(&mut schedule, job)?;
        self.store_schedule(schedule);
        Ok(CommandReply::ScheduleChanged {
            effect: CallEffect::First,
            is_new: false,
            jobs: vec![job],
        })
    }

    fn finish_schedule_change(&mut self, is_new: bool, jobs: Vec<JobId>) -> CommandReply {
        self.rev.0 += 1;
        CommandReply::ScheduleChanged { effect: CallEffect::First, is_new, jobs }
    }

    /// Adds the jobs of the schedule's due times. If a job can't be added, for example because its queue is full, the schedule
    /// keeps waiting for that time.
    pub(crate) fn fire_schedule(&mut self, fire: &FireSchedule) -> Result<CommandReply, Rejection> {
        let mut schedule = self.schedule_or_error(&fire.schedule)?.clone();
        let mut jobs = Vec::new();
        if schedule.waits_for().is_none_or(|waits_for| waits_for.0 != fire.from) {
            return Ok(CommandReply::ScheduleChanged {
                effect: CallEffect::Duplicate,
                is_new: false,
                jobs,
            });
        }
        schedule.next = fire.next;
        schedule.skipped += fire.missed;
        for (at, id) in &fire.times {
            if schedule.overlap == OverlapPolicy::Skip && self.has_unfinished_run(&schedule) {
                schedule.skipped += 1;
                continue;
            }
            match self.add_scheduled_job(&mut schedule, id) {
                Ok(id) => jobs.push(id),
                // If the schedule moved on to a later time, it would never look late.
                Err(refusal)
                    if jobs.is_empty()
                        && (*at == fire.from || self.version >= Version::SEVENTH) =>
                {
                    return Err(refusal);
                }
                Err(_) => {
                    schedule.next = Some(*at);
                    break;
                }
            }
        }
        self.store_schedule(schedule);
        Ok(CommandReply::ScheduleChanged { effect: CallEffect::First, is_new: false, jobs })
    }

    /// Whether a job of the schedule hasn't ended. Before the fifth version of the rules, only the last job counts.
    fn has_unfinished_run(&self, schedule: &Schedule) -> bool {
        if self.version >= Version::FIFTH {
            let jobs = self.indexes.unfinished_runs.get(schedule);
            let mut jobs = jobs.map(|number| self.job_by_number(*number));
            return jobs.any(|job| self.purged_as(&job).is_none());
        }
        let last = schedule.last.as_ref().and_then(|last| self.find(last));
        last.is_some_and(
            |last| matches!(last, FoundJobOrTombstone::Job(job) if !job.state().is_terminal()),
        )
    }

    /// Adds a job of a schedule, and returns its id. If a job with this id already exists, that one counts, unless it is a
    /// different job in another queue. Then the new job gets another id.
    fn add_scheduled_job(
        &mut self,
        schedule: &mut Schedule,
        id: &JobId,
    ) -> Result<JobId, Rejection> {
        let id = match self.add_unless_taken(schedule, id.clone()) {
            Err(Rejection::JobIdConflict { .. }) => {
                self.add_unless_taken(schedule, other_id(id, self.clock))?
            }
            added => added?,
        };
        schedule.last = Some(id.clone());
        Ok(id)
    }

    fn add_unless_taken(&mut self, schedule: &mut Schedule, id: JobId) -> Result<JobId, Rejection> {
        let mut job = NewJob { id: id.clone(), ..schedule.job.clone() };
        job.tags.insert(TAG.to_owned(), schedule.name.to_string());
        let conditions = vec![schedule.conditions.clone()];
        let added =
            self.add(AddJobs { conditions, is_scheduled: true, ..AddJobs::plain(vec![job]) });
        let is_elsewhere = |found: FoundJobOrTombstone<'_>| {
            found.queue().is_some_and(|queue| *queue != schedule.job.queue)
        };
        // A merged add has taken the id without a job.
        let is_taken =
            || self.merged_add(&id).is_some() || self.find(&id).is_some_and(is_elsewhere);
        match added {
            Ok(CommandReply::Added(added)) if added.iter().any(|job| job.id != id) => {
                return Err(Rejection::JobIdConflict { job: id, index: 0 });
            }
            Ok(CommandReply::Added(added))
                if added.iter().any(|job| job.effect == CallEffect::First) =>
            {
                schedule.added += 1;
            }
            Ok(_) => {}
            Err(Rejection::JobIdConflict { .. })
                if self.version < Version::SIXTH || !is_taken() => {}
            Err(refusal) => return Err(refusal),
        }
        Ok(id)
    }
}

/// The id for a schedule's job whose own id is taken: its first 107 characters, a colon and the cluster clock. No client sees that
/// clock, and it is different at the next try.
fn other_id(id: &JobId, clock: ClockMs) -> JobId {
    JobId::parse(&format!("{:.107}:{}", id.as_str(), clock.0))
        .expect("a clock has at most 20 digits")
}
