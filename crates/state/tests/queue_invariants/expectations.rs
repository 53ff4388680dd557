//! What users expect, given the calls that were acknowledged and the jobs that they can read. It predicts no outcome.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use state::{
    Delay, Grant, JobId, JobState, OnDependencyFailure, OnDuplicate, Token, Version, WaitStatus,
};

use crate::{
    calls::{AddCall, mark, serial_of},
    features::{Feature, Pair},
    history::{Items, Queue, Setting},
    throttle::Throttle,
};

/// The invariants of `docs/guarantees.md` that the state machine can show alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Invariant {
    NoSilentLoss = 1,
    DependenciesComeFirst,
    AttemptsAreExact,
    UnstartedIsFree,
    LimitsHold,
    NewestPayloadWins,
    GroupsNeverOverlap,
    RepeatsAreHarmless,
    AcknowledgedIsFinal,
    /// S32: only a completion, a restart or a retry that forgets undoes a save or a signal, only the holder saves, and a
    /// signalled job runs.
    SavedWorkStays,
    /// S9: no retry lets a job run before the end of its delay.
    DelaysHold,
    /// No job waits for a dependency that is behind it in its group.
    GroupsNeverDeadlock,
    /// A queue's first job or setting decides whether it is private. An earlier pause doesn't.
    FirstUseDecidesPrivacy,
    /// A retry that ignores dependencies unblocks the retried jobs that its filter selects.
    FiltersUnblock,
    /// S32: every acknowledged message is read once, is still unread, or is counted as dropped.
    MessagesAreReadOnce,
    /// A job that has acted on unsaved outcomes fails in place instead of running again.
    UnsavedWorkFails,
    /// S33: a parent or a batch waits no longer than its children run.
    ParentsWake,
    /// S33: no parent goes on, and no batch ends, before its last child or its timeout.
    CallbacksComeLast,
    /// S33: each item becomes one child, and the rows and counts are those of the children.
    CountsAreExact,
    /// S33: an outcome that a parent has read changes only at a retry that forgets it.
    OutcomesReplay,
    /// S33: no descendant runs on after a cancellation or a timeout, and no child after its set was dropped.
    NoOrphans,
    /// S33: a parent's retry retries the unsuccessful children that it hasn't handled.
    RetriesReachChildren,
    /// S33: sets leave like saved values, and nothing of them outlasts the jobs.
    SetsLeave,
    /// S34: a run is stopped if, and only if, it leaves its job's path. The job then stays unfinished.
    JobsKeepToOnePath,
    /// S34: a step with one attempt starts once, unless the job is retried.
    SingleAttemptsStartOnce,
    /// S35: a worker holds at most one job that was lost twice in a row.
    SuspectsRunApart,
    /// S36: while a cancelled job may still run, no parent goes on, and no dependent or job of the group of it or of an ancestor.
    CancelledRunsEndFirst,
    /// S37: a change that expects a job as it was before its last delivery changes nothing.
    OutdatedChangesFail,
    /// S38: no snapshot and no archive has the payload, result, errors or saved values of a discarded job.
    ErasedDataIsGone,
}

/// The earliest time at which the work of an add may expire.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Deadline {
    Never,
    At(u64),
    ByAge,
}

/// Something that users know about a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fact {
    /// It existed on log version 6, which may have damaged it.
    Legacy,
    Succeeded,
    Ended,
    /// A completion, delete or cancel was acknowledged.
    Final,
    Discarded,
    /// It was discarded on log version 10 or later.
    Erased,
    /// A `replace` came for its key, and went to another job.
    Replaced,
    /// An operator retried or moved it.
    Requeued,
    /// An operator retried it, or moved it back.
    Retried,
    /// An operator retried only some of its failures, which makes later calls optional.
    RetriedInPart,
    /// It has been without an age deadline, so the queue's attempt limit may apply.
    Ageless,
    /// Its worker ruled out another attempt.
    Refused,
    /// Its last attempt has saved something new.
    Advanced,
    /// Its last attempt that started was lost.
    Lost,
    /// Its worker has restarted it.
    Restarted,
    /// It has acted on outcomes that aren't saved.
    Unsaved,
    /// It was released while a set lacked children, which may lengthen its delay and its age.
    BackedOff,
    Batch,
}

/// A child set whose first page was acknowledged.
#[derive(Debug)]
pub(crate) struct ChildSet {
    pub(crate) name: &'static str,
    pub(crate) items: Items,
    /// The added children; `None` for an evicted row.
    pub(crate) children: Vec<Option<usize>>,
    pub(crate) timeout_at: Option<u64>,
    /// What the parent has read, with the final states of the children at that time.
    pub(crate) outcome: Option<(WaitStatus, Vec<Option<JobState>>)>,
    /// What the next read must show of the children.
    pub(crate) cascade: Option<Cascade>,
    pub(crate) is_awaited: bool,
    /// Whether the parent has listed it in `forget`.
    pub(crate) is_unhandled: bool,
    pub(crate) is_dropped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Cascade {
    Cancel,
    Retry,
    Drop,
}

impl ChildSet {
    pub(crate) fn new(name: &'static str, items: Items) -> Self {
        Self {
            name,
            items,
            children: vec![],
            timeout_at: None,
            outcome: None,
            cascade: None,
            is_awaited: false,
            is_unhandled: false,
            is_dropped: false,
        }
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.children.len() == self.items.total as usize
    }
}

/// An acknowledged step, error, checkpoint, wait or signal.
#[derive(Debug)]
pub(crate) struct Saved {
    pub(crate) name: &'static str,
    pub(crate) value: Option<Arc<str>>,
    pub(crate) timeout_at: Option<u64>,
    pub(crate) retention: Retention,
}

impl Saved {
    /// Notes a retry or the move to a dead-letter queue. A step whose error is forgotten still counts as started.
    fn begin_anew(&mut self) {
        if let Retention::UnhandledError | Retention::PendingRetry | Retention::Started(_) =
            self.retention
        {
            (self.value, self.retention) = (None, Retention::Started(None));
        }
    }
}

/// What undoes a save, apart from the job's completion.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Retention {
    /// A restart, or a retry that forgets.
    Usual,
    /// Also any other retry, and the move to a dead-letter queue.
    UnhandledError,
    /// Also a `replace`.
    PendingRetry,
    /// Like [`Retention::PendingRetry`], but other retries only forget the attempt that started the step.
    Started(Option<Start>),
    /// Nothing. Before log version 10, a retry that forgets.
    UnreadSignal,
    /// Only the next checkpoint or restart.
    RestartState,
}

/// An acknowledged message.
#[derive(Debug)]
pub(crate) struct SentMessage {
    pub(crate) topic: &'static str,
    pub(crate) value: Arc<str>,
    pub(crate) at: u64,
    pub(crate) status: MessageStatus,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum MessageStatus {
    Unread,
    ReadBy(&'static str),
    Dropped,
    /// It was read or dropped in an earlier run of the job.
    Past,
}

#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) add: AddCall,
    pub(crate) queue: Queue,
    pub(crate) state: JobState,
    /// The queue that gave up on it.
    pub(crate) source: Option<Queue>,
    pub(crate) facts: BTreeSet<Fact>,
    /// The features that took effect on it.
    pub(crate) effects: BTreeSet<Feature>,
    /// The acknowledged adds whose work hasn't started.
    pub(crate) unstarted: Vec<Deadline>,
    /// Its attempt limit; `None` if its age is the limit.
    pub(crate) limit: Option<u32>,
    pub(crate) attempts: u32,
    /// How many of its last attempts were lost, and counted.
    pub(crate) losses_in_a_row: u32,
    /// Until when its handler may run, although it was cancelled.
    pub(crate) runs_until: u64,
    /// When it last became due at a user's request.
    pub(crate) due_at: u64,
    /// The end of the delay that a user gave it before its first attempt.
    pub(crate) delayed_until: u64,
    /// The end of a `Retry-After`.
    pub(crate) not_before: u64,
    /// In the order of the job's code.
    pub(crate) saved: Vec<Saved>,
    pub(crate) messages: Vec<SentMessage>,
    pub(crate) waiting_for: Option<&'static str>,
    /// Including the dropped ones.
    pub(crate) sets: Vec<ChildSet>,
    /// Its parent, and its set there.
    pub(crate) child_of: Option<(usize, usize)>,
    /// The last call that may have extended its deadline.
    extended_at: u64,
    /// The add that brought its payload, and the cost of that add.
    pub(crate) serial: usize,
    cost: u32,
    is_replacement: bool,
    /// The dependencies that a user has overridden.
    overridden: BTreeSet<usize>,
    parents: BTreeSet<usize>,
}

impl Job {
    pub(crate) fn is(&self, fact: Fact) -> bool {
        self.facts.contains(&fact)
    }

    /// Whether it was added before the other job. Their positions differ from that order in a batch.
    fn is_before(&self, other: &Self) -> bool {
        serial_of(&self.add.job.payload) < serial_of(&other.add.job.payload)
    }

    fn has_saved(&self) -> bool {
        !self.saved.is_empty() || !self.messages.is_empty()
    }

    fn has_progress(&self) -> bool {
        let is_progress = |saved: &Saved| {
            !matches!(saved.retention, Retention::PendingRetry | Retention::Started(_))
        };
        !self.messages.is_empty() || self.saved.iter().any(is_progress)
    }

    fn is_leased(&self) -> bool {
        matches!(self.state, JobState::Claimed | JobState::Running)
    }

    /// What its worker returns.
    pub(crate) fn result(&self) -> Bytes {
        mark("result", serial_of(&self.add.job.payload)).into()
    }

    /// What its worker reports at a failure. It is long enough to be cut in a shortage.
    pub(crate) fn error(&self) -> String {
        mark("error", serial_of(&self.add.job.payload)) + &"é".repeat(45)
    }

    pub(crate) fn set_named(&self, name: &str) -> Option<usize> {
        self.sets.iter().position(|set| set.name == name && !set.is_dropped)
    }

    /// Notes that the job begins anew, and hasn't acted on its unread and unhandled sets.
    fn reopen_sets(&mut self) {
        let is_batch = self.is(Fact::Batch);
        for set in self.sets.iter_mut().filter(|set| !set.is_dropped) {
            if std::mem::take(&mut set.is_unhandled) || set.outcome.is_none() {
                (set.outcome, set.timeout_at, set.is_awaited) = (None, None, is_batch);
                set.cascade = self.source.is_none().then_some(Cascade::Retry);
            }
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.source.is_some() || self.state.is_terminal() && self.state != JobState::Completed
    }

    fn deadline(&self) -> Deadline {
        if self.limit.is_none() { Deadline::ByAge } else { Deadline::Never }
    }

    /// Notes that an operator made the job due at this time.
    pub(crate) fn make_due(&mut self, at: u64, now: u64) {
        (self.due_at, self.extended_at) = (at, now);
        if self.limit.is_none() {
            self.unstarted.fill(Deadline::ByAge);
        }
    }

    /// Notes a lease that was lost before its `run_max`.
    pub(crate) fn lose_lease(&mut self, version: u32, now: u64) {
        self.losses_in_a_row += 1;
        self.facts.insert(Fact::Lost);
        if self.is(Fact::Advanced) && self.limit != Some(1) {
            self.attempts -= 1;
            self.losses_in_a_row = 0;
            self.interrupt(version, now);
        }
    }

    /// Notes a drain or a free attempt. Since log version 8, saved progress then restarts the job's age.
    pub(crate) fn interrupt(&mut self, version: u32, now: u64) {
        if version >= 8 && self.is(Fact::Advanced) {
            self.make_due(now, now);
        }
    }

    /// Notes a retry, or a move out of the dead-letter queue.
    pub(crate) fn restart(&mut self, now: u64) {
        self.facts.retain(|fact| {
            ![Fact::Final, Fact::Replaced, Fact::Refused, Fact::Unsaved].contains(fact)
        });
        self.facts.insert(Fact::Requeued);
        self.losses_in_a_row = 0;
        self.saved.iter_mut().for_each(Saved::begin_anew);
        self.source.take_if(|_| self.queue != Queue::Dead);
        (self.attempts, self.not_before, self.unstarted) = (0, 0, vec![self.deadline()]);
        self.make_due(now, now);
        self.reopen_sets();
    }
}

#[derive(Debug, Default)]
pub(crate) struct QueueSettings {
    max_age_ms: Option<u64>,
    dead_letters_after: Option<u32>,
    /// `None` until its first job or setting.
    pub(crate) is_private: Option<bool>,
    pub(crate) whole: Throttle,
    pub(crate) share: Throttle,
    /// The newest payload of a `replace` that was claimed.
    newest_claimed: usize,
}

/// No delay, snooze and maximum age of a history add up to more, ms.
const LIFETIME_MAX_MS: u64 = 6000;

#[derive(Debug, Default)]
pub(crate) struct Expectations {
    pub(crate) now: u64,
    pub(crate) version: Version,
    pub(crate) jobs: Vec<Job>,
    pub(crate) queues: [QueueSettings; 3],
    /// Whether a rate period began on log version 6, which counts other claims.
    pub(crate) has_legacy_periods: bool,
    /// The highest cost of an add. A queue or a share may wait for that much.
    pub(crate) highest_cost: u32,
    pub(crate) violations: BTreeMap<Invariant, String>,
}

impl Expectations {
    pub(crate) fn require(
        &mut self,
        invariant: Invariant,
        holds: bool,
        what: impl FnOnce() -> String,
    ) {
        if !holds {
            self.violations
                .entry(invariant)
                .or_insert_with(|| format!("at {} ms, {}", self.now, what()));
        }
    }

    pub(crate) fn require_of(&mut self, job: usize, invariant: Invariant, holds: bool, what: &str) {
        let (id, is_legacy) = (self.jobs[job].add.job.id.clone(), self.jobs[job].is(Fact::Legacy));
        self.require(invariant, holds || is_legacy, || format!("{id} {what}"));
    }

    pub(crate) fn position(&self, id: &JobId) -> usize {
        self.jobs.iter().position(|job| job.add.job.id == *id).unwrap()
    }

    pub(crate) fn dependents(&self, job: usize) -> impl Iterator<Item = &Job> {
        self.jobs.iter().filter(move |other| other.parents.contains(&job))
    }

    pub(crate) fn on_setting(&mut self, queue: Queue, setting: Setting) {
        self.queues[queue as usize].is_private.get_or_insert(queue == Queue::Dead);
        let (now, version) = (self.now, self.version);
        let queue = &mut self.queues[queue as usize];
        match setting {
            Setting::MaxAge(ms) => queue.max_age_ms = ms,
            Setting::DeadLetters(after) => queue.dead_letters_after = after,
            Setting::ShareRate(rate) => queue.share.set_rate(rate, now, version),
            Setting::Rate(rate) => {
                queue.whole.set_rate(rate.map(|rate| (rate, 1000)), now, version);
            }
            Setting::RatePer(rate, ms) => queue.whole.set_rate(Some((rate, ms)), now, version),
            Setting::Paused(is_paused) => {
                queue.whole.paused_until = if is_paused { u64::MAX } else { 0 }
            }
            Setting::MaxJobs(_) => {}
        }
    }

    /// Notes an acknowledged add, and the job that its response names.
    pub(crate) fn on_add(&mut self, add: &AddCall, id: &JobId) -> usize {
        let (now, queue, serial) =
            (self.now, Queue::named(&add.job.queue), serial_of(&add.job.payload));
        self.highest_cost = self.highest_cost.max(add.cost());
        self.queues[queue as usize].is_private.get_or_insert(!add.private.is_empty());
        let max_age_ms =
            self.queues[queue as usize].max_age_ms.filter(|_| add.job.max_attempts.is_none());
        let due_at = if let Delay::For(ms) = add.job.delay { now + ms } else { now };
        let mut deadline = match (add.job.expires_in_ms, max_age_ms) {
            (Some(ms), _) => Deadline::At(now + ms),
            (None, Some(_)) => Deadline::ByAge,
            (None, None) => Deadline::Never,
        };
        if *id == add.job.id {
            self.jobs.push(Job {
                add: add.clone(),
                queue,
                state: JobState::Pending,
                source: None,
                facts: [].into(),
                effects: [].into(),
                unstarted: vec![],
                limit: (deadline != Deadline::ByAge)
                    .then(|| add.job.max_attempts.unwrap_or(self.version.default_attempts())),
                attempts: 0,
                losses_in_a_row: 0,
                runs_until: 0,
                due_at,
                delayed_until: due_at,
                not_before: 0,
                saved: vec![],
                messages: vec![],
                waiting_for: None,
                sets: vec![],
                child_of: None,
                extended_at: now,
                serial,
                cost: add.cost(),
                is_replacement: false,
                overridden: [].into(),
                parents: add.job.depends_on.iter().map(|id| self.position(id)).collect(),
            });
        }
        let position = self.position(id);
        if add.mode == Some(OnDuplicate::Replace) {
            let mut not_before = 0;
            for job in &mut self.jobs {
                if job.add.has_key()
                    && job.queue == queue
                    && !job.state.is_terminal()
                    && !job.is(Fact::Replaced)
                {
                    not_before = not_before.max(job.not_before);
                    job.facts.extend(
                        (job.add.job.id != *id && !job.has_progress()).then_some(Fact::Replaced),
                    );
                }
            }
            let job = &mut self.jobs[position];
            (job.serial, job.is_replacement, job.due_at, job.not_before) =
                (serial, true, due_at, not_before);
            job.delayed_until = due_at;
            if self.version >= Version::TENTH {
                job.cost = add.cost();
            }
            let holds = !job.has_saved();
            self.require_of(
                position,
                Invariant::SavedWorkStays,
                holds,
                "was replaced after a save",
            );
        }
        let job = &mut self.jobs[position];
        job.extended_at = now;
        job.effects.extend((*id != add.job.id).then_some(Feature::Unique));
        // A merge drops the add's attempt limit, so the job's age still limits its work.
        if deadline == Deadline::Never
            && job.limit.is_none()
            && self.queues[queue as usize].max_age_ms.is_some()
        {
            deadline = Deadline::ByAge;
        }
        job.facts.extend((deadline == Deadline::Never).then_some(Fact::Ageless));
        // `skip` is content with a job that has started, or has lost an attempt.
        let is_prefetched = job.attempts == 1 && job.is_leased() && !job.unstarted.is_empty();
        if add.mode != Some(OnDuplicate::Skip) || job.attempts == 0 || is_prefetched {
            if deadline == Deadline::ByAge {
                job.due_at = job.due_at.max(now);
                deadline = job.limit.and(max_age_ms).map_or(deadline, |ms| Deadline::At(now + ms));
            }
            job.unstarted.push(deadline);
        }
        position
    }

    pub(crate) fn on_retry(&mut self, position: usize, ignores_dependencies: bool) {
        for index in self.jobs[position].parents.clone() {
            let parent = &self.jobs[index];
            let is_removed = parent.is(Fact::Discarded)
                || parent.state == JobState::Cancelled && parent.source.is_none();
            if ignores_dependencies || is_removed {
                self.jobs[position].overridden.insert(index);
            }
        }
        if let Some((parent, set)) = self.jobs[position].child_of {
            // Only a set that the parent hasn't acted on may become unread. The next read shows any other.
            let set = &mut self.jobs[parent].sets[set];
            set.outcome.take_if(|_| std::mem::take(&mut set.is_unhandled));
        }
        self.jobs[position].facts.insert(Fact::Retried);
        self.jobs[position].restart(self.now);
    }

    pub(crate) fn on_grant(&mut self, grant: &Grant) {
        let (position, now) = (self.position(&grant.job), self.now);
        let job = &mut self.jobs[position];
        let queue = &mut self.queues[job.queue as usize];
        (job.state, job.attempts) = (JobState::Claimed, job.attempts + 1);
        job.facts.remove(&Fact::Advanced);
        if !job.facts.remove(&Fact::Lost) {
            job.losses_in_a_row = 0;
        }
        let cost = if self.version >= Version::TENTH { job.cost } else { 1 };
        let mut is_allowed = now >= job.not_before;
        for throttle in
            [Some(&mut queue.whole), job.add.conditions.share.as_ref().map(|_| &mut queue.share)]
                .into_iter()
                .flatten()
        {
            job.effects.extend((cost > 1 && throttle.has_rate()).then_some(Feature::Costs));
            is_allowed &=
                throttle.start(grant.token, cost, now, self.version) || self.has_legacy_periods;
        }
        let (is_final, is_dead_letter) = (job.is(Fact::Final), job.queue == Queue::Dead);
        self.require(Invariant::AcknowledgedIsFinal, !is_final, || {
            format!("{} was delivered again", grant.job)
        });
        let is_due = now >= self.jobs[position].delayed_until;
        self.require_of(position, Invariant::DelaysHold, is_due, "was claimed during its delay");
        if !is_dead_letter {
            self.require_of(
                position,
                Invariant::LimitsHold,
                is_allowed,
                "was claimed in a pause or above a rate",
            );
            self.check_dependencies(position);
            self.check_attempt(position, grant);
            self.check_payload(position, serial_of(&grant.payload));
            self.check_group(position);
            self.check_suspects(position);
            self.check_cancelled_runs(position);
        }
    }

    fn check_dependencies(&mut self, position: usize) {
        let job = &self.jobs[position];
        let runs_anyway = job.add.job.on_dependency_failure == OnDependencyFailure::Run;
        let is_met = |parent: &&usize| {
            job.overridden.contains(parent)
                || self.jobs[**parent].is(if runs_anyway { Fact::Ended } else { Fact::Succeeded })
        };
        let required = job
            .add
            .conditions
            .depends_min
            .map_or(job.parents.len(), |depends_min| depends_min as usize);
        let holds = job.parents.iter().filter(is_met).count() >= required;
        self.require_of(
            position,
            Invariant::DependenciesComeFirst,
            holds,
            "ran before its dependencies succeeded",
        );
    }

    fn check_attempt(&mut self, position: usize, grant: &Grant) {
        let job = &self.jobs[position];
        let has_attempt = match job.limit {
            Some(limit) => job.attempts <= limit,
            None => {
                job.is(Fact::Ageless)
                    || job.is(Fact::BackedOff)
                    || self.now <= job.extended_at + LIFETIME_MAX_MS
            }
        };
        let holds = has_attempt && grant.attempt == job.attempts;
        self.require_of(
            position,
            Invariant::AttemptsAreExact,
            holds,
            "got an extra or miscounted attempt",
        );
    }

    fn check_payload(&mut self, position: usize, serial: usize) {
        let has_dependents = self.dependents(position).next().is_some();
        let job = &self.jobs[position];
        let newest = &mut self.queues[job.queue as usize].newest_claimed;
        let is_exempt = !job.add.has_key() || job.is(Fact::Requeued);
        let holds = serial == job.serial
            && (serial >= *newest || is_exempt || has_dependents || job.has_progress());
        if job.is_replacement && !is_exempt {
            *newest = serial.max(*newest);
        }
        self.require_of(
            position,
            Invariant::NewestPayloadWins,
            holds,
            "ran with an outdated payload",
        );
    }

    fn check_group(&mut self, position: usize) {
        let job = &self.jobs[position];
        let leased = self.jobs.iter().filter(|other| {
            other.is_leased() && !other.is(Fact::Legacy) && share_a_group(job, other)
        });
        self.require_of(
            position,
            Invariant::GroupsNeverOverlap,
            leased.count() <= 1,
            "ran beside its group",
        );
    }

    /// One worker makes all claims. A shortage makes no suspects.
    fn check_suspects(&mut self, position: usize) {
        let is_suspect = |job: &Job| {
            job.is_leased()
                && job.losses_in_a_row >= 2
                && job.source.is_none()
                && !job.is(Fact::Legacy)
                && !job.effects.contains(&Feature::Shortage)
        };
        let holds = self.version < Version::TENTH
            || self.jobs.iter().filter(|job| is_suspect(job)).count() <= 1;
        self.require_of(position, Invariant::SuspectsRunApart, holds, "ran beside another suspect");
    }

    fn check_cancelled_runs(&mut self, position: usize) {
        let job = &self.jobs[position];
        let mut running =
            self.jobs.iter().enumerate().filter(|(index, _)| self.has_cancelled_run(*index));
        let is_awaited = |(index, other): (usize, &Job)| {
            let is_required = job.parents.contains(&index)
                && job.add.conditions.depends_min.is_none()
                && !job.overridden.contains(&index);
            let has_not_moved = !job.is(Fact::Requeued) && !other.is(Fact::Requeued);
            has_not_moved && (is_required || share_a_group(job, other))
        };
        let holds = !running.any(is_awaited);
        self.require_of(
            position,
            Invariant::CancelledRunsEndFirst,
            holds,
            "ran beside a cancelled job",
        );
    }

    /// Whether a cancelled attempt of this job, or of a descendant, may still run.
    pub(crate) fn has_cancelled_run(&self, position: usize) -> bool {
        let job = &self.jobs[position];
        let mut children = job.sets.iter().flat_map(|set| set.children.iter().flatten());
        job.runs_until > self.now || children.any(|child| self.has_cancelled_run(*child))
    }

    /// Notes that a claim got nothing.
    pub(crate) fn on_empty_claim(&mut self, queue: Queue, has_gpu: bool) {
        let may_be_suspect = |job: &Job| self.version >= Version::TENTH && job.losses_in_a_row > 0;
        let holds_suspect = self.jobs.iter().any(|job| job.is_leased() && may_be_suspect(job));
        let (now, version) = (self.now, self.version);
        let cost = if version >= Version::TENTH { self.highest_cost } else { 1 };
        for position in 0..self.jobs.len() {
            let (job, settings) = (&self.jobs[position], &mut self.queues[queue as usize]);
            let could_run = (job.queue, job.state) == (queue, JobState::Pending)
                && job.add.job.group.is_none()
                && !(holds_suspect && job.losses_in_a_row > 0)
                && (has_gpu || job.add.conditions.needs.is_empty())
                && settings.whole.must_allow(cost, now, version)
                && (job.add.conditions.share.is_none()
                    || settings.share.must_allow(cost, now, version));
            let holds = !could_run || self.has_legacy_periods;
            self.require_of(
                position,
                Invariant::LimitsHold,
                holds,
                "was held back below all limits",
            );
        }
    }

    /// Notes the queue and the state that a read shows.
    pub(crate) fn on_read(&mut self, position: usize, queue: Queue, state: JobState) {
        // A move may have brought the queue its first job.
        self.queues[queue as usize].is_private.get_or_insert(queue == Queue::Dead);
        let (now, job) = (self.now, &mut self.jobs[position]);
        let settings = &self.queues[job.queue as usize];
        job.facts.extend(settings.max_age_ms.is_none().then_some(Fact::Ageless));
        if job.state == JobState::Blocked {
            (job.due_at, job.extended_at) = (job.due_at.max(now), now);
        }
        let (was_leased, has_moved) = (job.is_leased(), queue != job.queue);
        let has_ended = has_moved || state.is_terminal() && state != job.state;
        let is_retried =
            was_leased && matches!(state, JobState::Pending | JobState::Scheduled) && !has_moved;
        if job.is(Fact::Batch) && matches!(state, JobState::Completed | JobState::Failed) {
            // `check_parent` decides whether its children justify that.
            job.facts.extend((state == JobState::Completed).then_some(Fact::Succeeded));
        } else if has_ended && job.source.is_none() {
            self.check_end(position, if has_moved { JobState::Failed } else { state }, was_leased);
        } else if is_retried
            && job.source.is_none()
            && job.limit.is_none()
            && job.attempts > 2 * self.version.default_attempts()
        {
            let holds = now <= job.extended_at + LIFETIME_MAX_MS;
            self.require_of(
                position,
                Invariant::AttemptsAreExact,
                holds,
                "is retried without any limit",
            );
        }
        let job = &mut self.jobs[position];
        job.facts.extend(has_ended.then_some(Fact::Ended));
        if has_moved {
            job.source = Some(job.queue);
            job.saved.iter_mut().for_each(Saved::begin_anew);
            job.effects.insert(Feature::DeadLetters);
            job.reopen_sets();
        }
        (job.queue, job.state) = (queue, state);
        let holds = !has_moved || job.child_of.is_none();
        self.require_of(
            position,
            Invariant::ParentsWake,
            holds,
            "left its parent as a dead letter",
        );
    }

    fn check_end(&mut self, position: usize, state: JobState, was_leased: bool) {
        let (now, job) = (self.now, &self.jobs[position]);
        let settings = &self.queues[job.queue as usize];
        let has_passed = |deadline: &Deadline| match *deadline {
            Deadline::Never => false,
            Deadline::At(at) => at <= now,
            Deadline::ByAge => settings.max_age_ms.is_some_and(|ms| job.due_at + ms <= now),
        };
        let expiry = if job.limit.is_none() { Feature::MaxAge } else { Feature::Expiry };
        let (invariant, holds, effect) = match state {
            JobState::Expired if job.unstarted.is_empty() => {
                (Invariant::AttemptsAreExact, has_passed(&job.deadline()), Some(expiry))
            }
            JobState::Expired => {
                (Invariant::NoSilentLoss, job.unstarted.iter().all(has_passed), Some(expiry))
            }
            JobState::Failed if was_leased => {
                let of_queue = job.is(Fact::Ageless).then_some(self.version.default_attempts());
                let limits = [job.limit.or(of_queue), settings.dead_letters_after];
                let is_spent = limits.into_iter().flatten().any(|limit| job.attempts >= limit);
                (
                    Invariant::AttemptsAreExact,
                    is_spent || job.is(Fact::Refused),
                    is_spent.then_some(Feature::Attempts),
                )
            }
            JobState::Failed => {
                let holds = job.parents.iter().any(|parent| {
                    self.jobs[*parent].has_failed() || self.jobs[*parent].is(Fact::Requeued)
                });
                (Invariant::NoSilentLoss, holds, Some(Feature::Dependencies))
            }
            _ if job.is(Fact::Final) => return,
            _ => {
                let is_awaited = self.dependents(position).any(|dependent| {
                    dependent.state == JobState::Blocked
                        && !dependent.is(Fact::Requeued)
                        && !job.is(Fact::Requeued)
                });
                (
                    Invariant::NoSilentLoss,
                    state == JobState::Cancelled && job.is(Fact::Replaced) && !is_awaited,
                    Some(Feature::Unique),
                )
            }
        };
        self.jobs[position].effects.extend(effect);
        self.require_of(
            position,
            invariant,
            holds,
            &format!("became {} too early", state.as_str()),
        );
    }

    /// Checks that only jobs are left that wait for a failed dependency, directly or through other jobs.
    pub(crate) fn on_drained(&mut self) {
        for position in 0..self.jobs.len() {
            let job = &self.jobs[position];
            let is_unmet = |parent: &usize| {
                self.jobs[*parent].has_failed() || !self.jobs[*parent].state.is_terminal()
            };
            let is_behind = |other: &Job| {
                other.is_before(job)
                    && !other.state.is_terminal()
                    && other.add.job.group.is_some()
                    && job.add.job.group.is_some()
            };
            let holds = job.state.is_terminal()
                || job.parents.iter().any(is_unmet)
                || self.jobs.iter().any(is_behind);
            let is_deadlocked = job.state == JobState::Blocked
                && job.parents.iter().any(|parent| {
                    job.is_before(&self.jobs[*parent]) && share_a_group(job, &self.jobs[*parent])
                });
            self.require_of(position, Invariant::NoSilentLoss, holds, "never runs");
            self.require_of(
                position,
                Invariant::GroupsNeverDeadlock,
                !is_deadlocked,
                "is deadlocked",
            );
        }
    }

    /// The pairs of features that took effect on one job, or on two that a dependency, set, key, group or share links.
    pub(crate) fn pairs(&self) -> BTreeSet<Pair> {
        let mut pairs = BTreeSet::new();
        for (position, job) in self.jobs.iter().enumerate() {
            for (earlier, other) in self.jobs[..=position].iter().enumerate() {
                let both = |has: fn(&AddCall) -> bool| {
                    job.add.job.queue == other.add.job.queue && has(&job.add) && has(&other.add)
                };
                let is_linked = earlier == position
                    || job.parents.contains(&earlier)
                    || other.sets.iter().any(|set| set.children.contains(&Some(position)))
                    || both(AddCall::has_key)
                    || both(|add| add.job.group.is_some())
                    || both(|add| add.conditions.share.is_some());
                for one in job.effects.iter().filter(|_| is_linked) {
                    pairs.extend(
                        other
                            .effects
                            .iter()
                            .filter(|feature| *feature != one)
                            .map(|feature| (*one.min(feature), *one.max(feature))),
                    );
                }
            }
        }
        pairs
    }
}

fn share_a_group(job: &Job, other: &Job) -> bool {
    let counts = |job: &Job| job.add.job.group.is_some() && job.queue != Queue::Dead;
    counts(job)
        && counts(other)
        && (job.queue == other.queue || !job.add.is_local() && !other.add.is_local())
}

/// The start of a step in an attempt of its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) token: Token,
    pub(crate) is_only_attempt: bool,
}
