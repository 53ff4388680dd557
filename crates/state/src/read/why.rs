//! Explains why a job waits, by the same checks that decide about claims.

use std::sync::Arc;

use crate::{
    AttemptEnd, ChildCounts, ClockMs, Job, JobId, JobNumber, JobState, Needs, QueueName, Rate,
    ShareName, State, StepName, WallMs, WorkType, WorkerId,
    model::{
        job::{ClaimOrderKey, Phase},
        saved::WaitRecord,
    },
    read::saved::wall_time,
};

/// How many dependencies an explanation lists.
const DEPENDENCIES_SHOWN: usize = 10;
/// How many jobs of a queue to search for the cause of an outage.
const JOBS_SEARCHED: usize = 1000;

/// A job, and the reasons why no worker can claim it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitExplanation {
    /// The job's id.
    pub job: JobId,
    /// The job's queue.
    pub queue: QueueName,
    /// The job's type.
    pub work_type: WorkType,
    /// The job's state.
    pub state: JobState,
    /// The job's needs.
    pub needs: Arc<Needs>,
    /// Whether the queue is private, so that only claims that name it get the job.
    pub is_private: bool,
    /// Whether the job's age limits its attempts, instead of their number.
    pub ages: bool,
    /// The queue that gave up on the job and moved it here.
    pub dead_letter_of: Option<QueueName>,
    /// Why the job may wait longer than its state suggests.
    pub caution: Option<Caution>,
    /// The reasons. If there are none, the job goes to the next worker that asks for such jobs and has free capacity.
    pub obstacles: Vec<WaitReason>,
}

/// Why a job may wait longer than its state suggests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caution {
    /// It may crash its worker, and a worker holds only one such job.
    Suspect,
    /// A cancelled descendant may still run.
    RunningDescendant,
}

/// An attempt that a worker ended with an error, or released with a reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsuccessfulAttempt {
    /// The job's id.
    pub job: JobId,
    /// Whether it failed or was released.
    pub end: AttemptEnd,
    /// When it ended.
    pub at: WallMs,
    /// The error or the reason.
    pub text: Arc<str>,
}

/// A reason why no worker can claim a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    /// The job has finished.
    Ended,
    /// A worker holds the job.
    Leased {
        /// The worker's name.
        worker: WorkerId,
        /// When the worker claimed the job.
        since: WallMs,
    },
    /// The job's delay, backoff or `run_at` isn't over.
    Delayed {
        /// When the job becomes ready.
        run_at: WallMs,
    },
    /// The job waits for a signal, or sleeps.
    Signal {
        /// The name of the wait.
        name: StepName,
        /// The time of the timeout, if there is one.
        until: Option<WallMs>,
        /// Whether the job expects no signal.
        is_sleep: bool,
        /// The topics, if the job waits for a message instead.
        topics: Vec<StepName>,
    },
    /// The job waits for a set of children.
    Children {
        /// The name of the set.
        name: StepName,
        /// The numbers of its children.
        counts: ChildCounts,
        /// The time of the timeout, or at which a batch with missing children fails.
        until: Option<WallMs>,
    },
    /// The job waits for its dependencies.
    Dependencies {
        /// The first unmet dependencies with their states. The state is `None` if the dependency is unknown, or no longer
        /// known.
        open: Vec<(JobId, Option<JobState>)>,
        /// The number of unmet dependencies.
        count: usize,
        /// If the job needs only some of its dependencies: how many must complete, and how many have completed.
        depends_min_progress: Option<(u32, u32)>,
    },
    /// The job waits for an earlier job of its group.
    Group {
        /// The earlier job's id.
        job: JobId,
        /// The earlier job's state.
        state: JobState,
    },
    /// The queue is paused.
    Paused,
    /// The queue is paused for a time.
    PausedUntil {
        /// When the pause ends, on the cluster clock.
        until: ClockMs,
    },
    /// The queue has reached its limit of leased jobs.
    Leases {
        /// The number of leased jobs.
        leased: u64,
    },
    /// The queue has used up its rate.
    Rate {
        /// The queue's rate.
        rate: Rate,
        /// The cost that must fit before the next job starts.
        needed: u32,
        /// When it fits, on the cluster clock.
        until: ClockMs,
    },
    /// Another job of the queue is next.
    Turn {
        /// The next job's id.
        next: JobId,
    },
    /// A worker is reserved for the job, and still runs other jobs.
    Reserved {
        /// The worker's name.
        worker: WorkerId,
    },
    /// The job's share has reached its limit of leased jobs.
    ShareLeases {
        /// The share.
        share: ShareName,
        /// The limit.
        limit: u64,
    },
    /// The job's share has used up its rate.
    ShareRate {
        /// The share.
        share: ShareName,
        /// The cost that must fit before the share's next job starts.
        needed: u32,
        /// When it fits, on the cluster clock.
        until: ClockMs,
    },
    /// The job's share is paused.
    SharePaused {
        /// The share.
        share: ShareName,
        /// When the pause ends, on the cluster clock.
        until: ClockMs,
    },
}

impl State {
    /// Explains why a job waits. `None` if the job is unknown, or no longer known.
    pub fn explain_wait(&self, id: &JobId) -> Option<WaitExplanation> {
        let crate::state::FoundJobOrTombstone::Job(job) = self.find(id)? else { return None };
        let queue = job.attributes.queue.clone();
        let caution = if self.indexes.dependents.is_held(id) {
            Some(Caution::RunningDescendant)
        } else {
            job.is_suspect().then_some(Caution::Suspect)
        };
        Some(WaitExplanation {
            caution,
            job: job.id.clone(),
            work_type: job.attributes.work_type.clone(),
            state: job.state(),
            needs: Arc::new(
                job.conditions()
                    .map(|conditions| conditions.conditions().needs)
                    .unwrap_or_default(),
            ),
            is_private: self.indexes.ready.is_private(&queue),
            ages: job.ages(),
            dead_letter_of: job.dead_letter_of().cloned(),
            obstacles: self.obstacles(&job),
            queue,
        })
    }

    /// The attempt that best explains why a job waits: its own last one. Otherwise the latest among the oldest jobs of its share, if
    /// that is closed, or of its queue, if nothing runs there. A worker whose receiver is down tries only those.
    pub fn last_unsuccessful_attempt(&self, id: &JobId) -> Option<UnsuccessfulAttempt> {
        let crate::state::FoundJobOrTombstone::Job(job) = self.find(id)? else { return None };
        let last_of = |job: &Job| {
            let ended = job.attempts.last()?.ended.as_ref()?;
            Some(UnsuccessfulAttempt {
                job: job.id.clone(),
                end: ended.end,
                at: ended.at,
                text: ended.error.clone()?,
            })
        };
        let (counts, queue) = (&self.indexes.counts, &job.attributes.queue);
        let is_open = self.indexes.ready.has_open_share(&job);
        if job.state().is_terminal() || job.dead_letter_of().is_some() {
            return None;
        }
        last_of(&job).or_else(|| {
            (job.phase.is_pending() && (!is_open || counts.get(queue).leased() == 0))
                .then_some(())?;
            let others = counts
                .queues
                .get(queue)?
                .unfinished
                .oldest(JOBS_SEARCHED)
                .map(|number| self.job_by_number(number));
            let others = others.filter(|other| is_open || other.share() == job.share());
            others.filter_map(|other| last_of(&other)).max_by_key(|attempt| attempt.at)
        })
    }

    /// The next job of a queue that a worker can claim. Otherwise a ready job of a closed share, or else the oldest unfinished
    /// job.
    pub fn next_of(&self, queue: &QueueName) -> Option<JobId> {
        let ready = &self.indexes.ready;
        let next = ready
            .head_of(queue)
            .or_else(|| ready.head_of_any_share(queue))
            .map(ClaimOrderKey::number);
        let oldest = || {
            let counts = self.indexes.counts.queues.get(queue)?;
            counts.unfinished.first()
        };
        next.or_else(oldest).map(|number: JobNumber| self.job_by_number(number).id.clone())
    }

    fn obstacles(&self, job: &Job) -> Vec<WaitReason> {
        if let Some((lease, attempt)) = job.lease().zip(job.attempts.last()) {
            debug_assert_eq!(lease.token, attempt.token);
            let (worker, since) = (attempt.worker.clone(), attempt.claimed_at);
            return vec![WaitReason::Leased { worker, since }];
        }
        let mut obstacles = Vec::new();
        match &job.phase {
            Phase::Ended(_) => return vec![WaitReason::Ended],
            Phase::Scheduled(wake) => obstacles.push(match job.current_wait() {
                None => WaitReason::Delayed { run_at: wake.run_at() },
                Some(wait) => self.reason_of_wait(job, wait),
            }),
            Phase::Blocked(_) | Phase::PutBack | Phase::PutBackUntil(_) => {
                obstacles.push(self.dependencies_of(job));
                obstacles.extend(job.phase.run_at().map(|run_at| WaitReason::Delayed { run_at }));
            }
            _ => {}
        }
        if self.is_batch(job.number) {
            return obstacles; // No worker claims it, so no limit applies.
        }
        obstacles.extend(self.group_of(job));
        obstacles.extend(self.limits_of(&job.attributes.queue));
        obstacles.extend(self.limits_of_share(job));
        if obstacles.is_empty() {
            obstacles.extend(self.cost_of_start(job).or_else(|| self.ready_wait_reason(job)));
        }
        obstacles
    }

    fn reason_of_wait(&self, job: &Job, wait: &WaitRecord) -> WaitReason {
        let deadline = if self.is_batch(job.number) { self.due_at(job) } else { wait.deadline };
        let (name, until) =
            (wait.name.clone(), wall_time(deadline, (self.promised_clock(), self.wall)));
        if let Some((_, set)) = self.set_named(job.number, &name) {
            return WaitReason::Children { name, counts: set.counts, until };
        }
        let topics = job.workflow().topics_of(&name).to_vec();
        WaitReason::Signal { name, until, is_sleep: wait.is_sleep, topics }
    }

    fn dependencies_of(&self, job: &Job) -> WaitReason {
        let state_of = |id: &JobId| (id.clone(), self.state_of_dependency(id));
        WaitReason::Dependencies {
            open: job.unmet().take(DEPENDENCIES_SHOWN).map(state_of).collect(),
            count: job.unmet().count(),
            depends_min_progress: job.depends_min_progress(),
        }
    }

    fn group_of(&self, job: &Job) -> Option<WaitReason> {
        if let Some(cancelled) = self.indexes.groups.cancelled_ahead_of(job) {
            return Some(WaitReason::Group { job: cancelled.clone(), state: JobState::Cancelled });
        }
        let first = self.job_by_number(self.indexes.groups.ahead_of(job)?);
        Some(WaitReason::Group { job: first.id.clone(), state: self.state_now(&first) })
    }

    fn limits_of(&self, queue: &QueueName) -> Vec<WaitReason> {
        let Some(record) = self.queues.get(queue) else { return Vec::new() };
        let leased = self.indexes.counts.get(queue).leased();
        let settings = &record.settings;
        let paused = settings.is_paused.then_some(WaitReason::Paused);
        let is_full = settings.max_leased.is_some_and(|most| leased >= most);
        let timed = record.throttle.paused_until.map(|until| WaitReason::PausedUntil { until });
        let rate = record.full_until().zip(record.rate()).map(|(until, rate)| WaitReason::Rate {
            rate,
            needed: record.throttle.usage.needed(rate),
            until,
        });
        let full = is_full.then_some(WaitReason::Leases { leased });
        [paused, timed, full, rate].into_iter().flatten().collect()
    }

    /// The rate that lacks a ready job's cost, although no claim has found that yet.
    fn cost_of_start(&self, job: &Job) -> Option<WaitReason> {
        let cost = Some(self.rate_cost_of(job)).filter(|cost| *cost > 1)?;
        self.cost_in_share(job, cost).or_else(|| {
            let record = self.queues.get(&job.attributes.queue)?;
            let rate = record.rate()?;
            let (needed, until) = record.throttle.usage.wait_for(rate, self.clock, cost)?;
            Some(WaitReason::Rate { rate, needed, until })
        })
    }

    /// The reason why a ready job waits, if any.
    fn ready_wait_reason(&self, job: &Job) -> Option<WaitReason> {
        let (ready, queue) = (&self.indexes.ready, &job.attributes.queue);
        if let Some(worker) = ready.reservations.worker_for(queue, job.number) {
            return Some(WaitReason::Reserved { worker: worker.clone() });
        }
        let next = self.job_by_number(ready.head_of(queue)?.number());
        (next.number != job.number).then(|| WaitReason::Turn { next: next.id.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Action, GroupName, NewJob, Patch, SetQueue,
        state::tests::{Fixture, job_in},
    };

    fn id(id: &str) -> JobId {
        JobId::parse(id).unwrap()
    }

    fn obstacles(fixture: &Fixture, job: &str) -> Vec<WaitReason> {
        fixture.state.explain_wait(&id(job)).unwrap().obstacles
    }

    #[test]
    fn each_reason_why_a_job_waits_is_reported() {
        let mut fixture = Fixture::new();
        let group = GroupName::parse("g").ok();
        let job = |id: &str| NewJob { group: group.clone(), ..job_in(id, "q", "t", 50) };
        fixture.add(job("first")).unwrap();
        fixture.add(NewJob { depends_on: vec![id("first")], ..job("second") }).unwrap();
        assert_eq!(obstacles(&fixture, "first"), []);
        let behind = WaitReason::Group { job: id("first"), state: JobState::Pending };
        let open = vec![(id("first"), Some(JobState::Pending))];
        let depends = WaitReason::Dependencies { open, count: 1, depends_min_progress: None };
        assert_eq!(obstacles(&fixture, "second"), [depends, behind]);
        let queue = QueueName::parse("q").unwrap();
        fixture.add(job_in("other", "q", "t", 50)).unwrap();
        assert_eq!(obstacles(&fixture, "other"), [WaitReason::Turn { next: id("first") }]);
        let most = SetQueue { max_leased: Patch::Set(1), ..SetQueue::unchanged(queue.clone()) };
        fixture.act(Action::SetQueue(most)).unwrap();
        fixture.act(Action::PauseQueue { queue: queue.clone(), is_paused: true }).unwrap();
        assert_eq!(obstacles(&fixture, "other"), [WaitReason::Paused]);
        fixture.act(Action::PauseQueue { queue: queue.clone(), is_paused: false }).unwrap();
        fixture.claim_ids(|_| ());
        let WaitReason::Leased { worker, .. } = obstacles(&fixture, "first").remove(0) else {
            panic!("it is leased");
        };
        assert_eq!(worker.as_str(), "w1");
        assert_eq!(obstacles(&fixture, "other"), [WaitReason::Leases { leased: 1 }]);
        assert_eq!(fixture.state.next_of(&queue), Some(id("other")));
        assert_eq!(fixture.state.explain_wait(&id("unknown")), None);
    }
}
