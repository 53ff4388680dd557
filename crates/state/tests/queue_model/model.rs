//! The queue again, read straight from `docs/api.md`: flat lists, searched from end to end, and no
//! cleverness. It shares the vocabulary of commands and replies with the rules, and nothing else.

mod add;
mod add_to;
mod ages;
mod audit;
mod bulk;
mod cancelled_runs;
mod changes;
mod children;
mod claim;
mod conditions;
mod dead_letters;
mod deadlock;
mod encounters;
mod erase;
mod eviction;
mod giving_up;
mod groups;
mod history;
mod kept_delays;
mod lease_calls;
mod limit_changes;
mod lost_dependencies;
mod mailbox;
mod marks;
mod operations;
mod own_queues;
mod pages;
mod path;
mod preconditions;
mod purge;
mod queues;
mod rates;
mod reservations;
mod restricted;
mod retention;
mod retry;
mod saved;
mod schedules;
mod sessions;
mod share_limits;
mod shares;
mod signals;
mod supersede;
mod suspects;
mod sweeps;
mod throttles;
mod time;
mod tokens;
mod unique;
mod views;
mod waits;
mod why;
mod windows;
mod workers;
mod workflows;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use state::{
    Add, AddedJob, ApplyResult, AttemptEnd, CallEffect, Capacity, Change, Claim, Command,
    CommandReply, Conditions, Entry, JobId, JobState, Limits, NewJob, Outcome, QueueName,
    Rejection, RequestId, Rev, WorkerId,
};

use crate::planted::Rule;
pub(crate) use queues::Queue;
pub(crate) use workers::Worker;
use workflows::KeptNames;

/// The whole queue.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Model {
    pub(crate) limits: Limits,
    pub(crate) rev: u64,
    pub(crate) clock: u64,
    pub(crate) wall: u64,
    pub(crate) added: u64,
    /// In add order.
    pub(crate) jobs: Vec<Job>,
    /// In the order of their first pages.
    sets: Vec<children::Set>,
    cancelled_runs: Vec<cancelled_runs::CancelledRun>,
    /// The parents whose descendants are being cancelled, with their lines.
    cancelled_parents: BTreeSet<(JobId, Vec<cancelled_runs::Line>)>,
    read_versions: BTreeMap<state::RecordVersion, preconditions::Contents>,
    /// In the order of burial.
    pub(crate) graves: Vec<Grave>,
    /// The numbers of the erased jobs.
    pub(crate) erased: BTreeSet<u64>,
    pub(crate) retention: u64,
    /// The time of each change, and the retention until then.
    former_retentions: Vec<(u64, u64)>,
    are_ids_shortened: bool,
    /// Those that exist, and deleted ones of which jobs are left.
    pub(crate) queues: Vec<Queue>,
    pub(crate) workers: Vec<Worker>,
    pub(crate) memories: Vec<Memory>,
    /// The adds that created no job, for as long as they are remembered.
    pub(crate) merged: Vec<unique::Merged>,
    /// The keys of adds, likewise.
    keys: Vec<add_to::Key>,
    /// Whether the jobs of the current command are local, whoever calls.
    adds_local_jobs: bool,
    /// The periods of shares, and the ends of their pauses. Both outlive the share's jobs and its queue.
    periods: BTreeMap<share_limits::Share, rates::Period>,
    pauses: BTreeMap<share_limits::Share, u64>,
    /// The queues whose shares are getting a changed rate, each with the last share that has it.
    rate_changes: BTreeMap<QueueName, Option<state::ShareName>>,
    limit_changes: BTreeMap<QueueName, limit_changes::LimitChange>,
    pub(crate) is_short: bool,
    pub(crate) schedules: Vec<state::Schedule>,
    pub(crate) tokens: Vec<state::TokenRecord>,
    /// The numbers of the gossip's keys: those in use, then those of each later step.
    pub(crate) gossip_keys: Vec<Vec<u64>>,
    /// When the keys in use were chosen.
    gossip_keys_since: u64,
    /// Whether calls without an access token are refused.
    pub(crate) is_closed: bool,
    /// The calls in the audit with their numbers, oldest first.
    pub(crate) audit: Vec<(u64, state::AuditRecord)>,
    /// The numbers of the failed calls that count among the refused ones.
    failed_calls: Vec<u64>,
    /// Of the rules.
    pub(crate) version: u32,
    /// How many failed jobs stay, and how many bytes of them.
    pub(crate) letters_max: u64,
    pub(crate) letter_bytes_max: u64,
    pub(crate) letters_dropped: u64,
    /// The last leader's, then what was lost before leaders and is not made up, and what is.
    pub(crate) term: u64,
    pub(crate) owed: u64,
    pub(crate) made_up: u64,
    /// What has come to pass that no reply shows, and how often.
    pub(crate) encounters: BTreeMap<&'static str, u64>,
    /// As if there were no such rule.
    pub(crate) ignored: Option<Rule>,
    /// The patterns of the caller's queues, during a command of a token for some queues.
    restriction: Option<Vec<String>>,
    /// The same during an operation, whose effects see the jobs of all queues.
    operator_reach: Option<Vec<String>>,
    /// Whether a schedule is adding a job.
    is_adding_run: bool,
    changes: Vec<Change>,
    line: shares::Line,
    reservations: Vec<reservations::Reservation>,
    /// The workers that are kept free no more, until the entry ends.
    let_go: BTreeSet<WorkerId>,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct Job {
    pub(crate) number: u64,
    pub(crate) new: NewJob,
    /// The revision that brought the payload, if the owner of the state stores it.
    pub(crate) payload_rev: Option<u64>,
    /// As it was added: what another add under its id is compared with.
    pub(crate) as_added: NewJob,
    /// Whether a token for some queues added it.
    pub(crate) is_local: bool,
    pub(crate) is_batch: bool,
    /// The last changes of it.
    pub(crate) edits: Vec<state::Edit>,
    /// Its own, or its queue's when it was added.
    pub(crate) lease_default_ms: u64,
    pub(crate) max_attempts: u32,
    pub(crate) added_at: u64,
    pub(crate) expires_at: Option<u64>,
    /// Without regard to purges: see [`Job::state_seen`].
    pub(crate) phase: JobState,
    /// Purged and not cleared yet.
    pub(crate) purge: Option<Purge>,
    /// While scheduled, and while blocked and delayed. Once ended: the delay that a retry keeps.
    pub(crate) wake: Option<Wake>,
    /// While pending, from version 8 on.
    pending_since: Option<u64>,
    /// While leased.
    pub(crate) deadline: u64,
    pub(crate) lease_ms: u64,
    /// Once ended.
    pub(crate) finished_at: u64,
    pub(crate) buried_from: u64,
    /// A dead letter whose time to go has passed.
    pub(crate) stays: bool,
    pub(crate) used: u32,
    pub(crate) lost: u32,
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) result: Option<Bytes>,
    pub(crate) progress: Option<Bytes>,
    /// While blocked.
    pub(crate) unmet: Vec<JobId>,
    /// While blocked: a dependency that has failed does not end it.
    pub(crate) is_patient: bool,
    pub(crate) doomed: Option<String>,
    pub(crate) held_to: Conditions,
    /// Of its dependencies, how many have completed, if some of them are enough.
    pub(crate) met: u32,
    /// While leased, if it may run for so long only.
    pub(crate) ends_by: Option<u64>,
    marks: Marks,
    /// The end of a delay that `replace` doesn't shorten.
    not_before: Option<u64>,
    /// The dependencies that were lost when their ids were forgotten.
    lost_dependencies: Vec<JobId>,
    saved: Vec<saved::Item>,
    /// Whether no wait, signal or retry has changed `saved` since its last item was added.
    is_last_item_newest: bool,
    /// Whether it has acted on outcomes that aren't saved.
    is_unsaved: bool,
    /// The wait that released it, until it wakes.
    waiting: Option<state::StepName>,
    stop: Option<state::Stop>,
    /// Whether it was lost twice in a row.
    is_suspect: bool,
}

/// What version 7 records about a job.
#[derive(Default)]
struct Marks {
    /// The first queue that gave up on it.
    source: Option<QueueName>,
    /// Whether a user has moved this finished dead letter.
    is_moved_out: bool,
    /// The maximum age on which its deadline is based.
    age_ms: Option<u64>,
    is_superseded: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct Purge {
    pub(crate) at: u64,
    pub(crate) buried_from: u64,
}

#[derive(Clone, Copy)]
pub(crate) enum Wake {
    /// At this cluster clock, which people read as that wall clock.
    Clock {
        at: u64,
        run_at: u64,
    },
    Wall(u64),
}

#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct Attempt {
    pub(crate) number: u32,
    pub(crate) token: u64,
    pub(crate) claim: Claim,
    pub(crate) claimed_at: u64,
    pub(crate) started: bool,
    is_unstarted: bool,
    has_paused_share: bool,
    is_of_dead_letter: bool,
    /// How many new outcomes and changed checkpoints it has saved.
    new_values: u32,
    ended_by_wait: Option<state::StepName>,
    pub(crate) end: Option<End>,
}

#[derive(Clone)]
pub(crate) struct End {
    pub(crate) how: AttemptEnd,
    pub(crate) at: u64,
    pub(crate) error: Option<Arc<str>>,
    pub(crate) run_at: Option<u64>,
    /// What came of the jobs of `then`.
    pub(crate) then: Vec<AddedJob>,
}

pub(crate) struct Grave {
    /// Whether it was dropped at the limit of dead letters.
    is_dropped: bool,
    dead_letter_of: Option<QueueName>,
    pub(crate) new: NewJob,
    /// The job's last queue, if it left in version 6 or later.
    pub(crate) queue: Option<QueueName>,
    pub(crate) held_to: Conditions,
    pub(crate) state: JobState,
    pub(crate) last: Option<Attempt>,
    pub(crate) until: u64,
    /// When it goes at the latest, because ids were shortened.
    cutoff: Option<u64>,
    /// What came out, if it left early, and until when that is kept.
    pub(crate) result: Option<Bytes>,
    pub(crate) kept_until: Option<u64>,
}

/// An operation that was carried out.
pub(crate) struct Memory {
    pub(crate) request_id: RequestId,
    pub(crate) action: state::Action,
    pub(crate) added_reply: CommandReply,
    pub(crate) until: u64,
}

fn leased(state: JobState) -> bool {
    state == JobState::Claimed || state == JobState::Running
}

impl End {
    fn plain(end: AttemptEnd, at: u64) -> Self {
        Self { how: end, at, error: None, run_at: None, then: Vec::new() }
    }
}

impl Job {
    fn begin_anew(&mut self, kept: KeptNames) {
        (self.used, self.lost, self.expires_at, self.not_before) = (0, 0, None, None);
        (self.progress, self.result, self.doomed, self.waiting) = (None, None, None, None);
        let last = self.last_token();
        self.saved.retain_mut(|item| match item {
            saved::Item::Error(error_item) if error_item.reruns(last) => error_item.forget(kept),
            _ => true,
        });
    }

    /// What everybody is told that it is.
    pub(crate) fn state_seen(&self) -> JobState {
        if self.purge.is_some() { JobState::Cancelled } else { self.phase }
    }

    pub(crate) fn is_unfinished(&self) -> bool {
        !self.state_seen().is_terminal()
    }

    pub(crate) fn is_leased(&self) -> bool {
        leased(self.state_seen())
    }
}

impl Model {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            rev: 0,
            clock: 0,
            wall: 0,
            added: 0,
            jobs: Vec::new(),
            sets: Vec::new(),
            cancelled_runs: Vec::new(),
            cancelled_parents: BTreeSet::new(),
            read_versions: BTreeMap::new(),
            graves: Vec::new(),
            erased: BTreeSet::new(),
            retention: limits.retention_ms,
            former_retentions: Vec::new(),
            are_ids_shortened: false,
            queues: Vec::new(),
            workers: Vec::new(),
            memories: Vec::new(),
            merged: Vec::new(),
            keys: Vec::new(),
            adds_local_jobs: false,
            periods: BTreeMap::new(),
            pauses: BTreeMap::new(),
            rate_changes: BTreeMap::new(),
            limit_changes: BTreeMap::new(),
            is_short: false,
            schedules: Vec::new(),
            tokens: Vec::new(),
            gossip_keys: vec![vec![0]],
            gossip_keys_since: 0,
            is_closed: false,
            audit: Vec::new(),
            failed_calls: Vec::new(),
            version: 1,
            letters_max: 1_000_000,
            letter_bytes_max: 268_435_456,
            letters_dropped: 0,
            term: 0,
            owed: 0,
            made_up: 0,
            encounters: BTreeMap::new(),
            ignored: None,
            restriction: None,
            operator_reach: None,
            is_adding_run: false,
            changes: Vec::new(),
            line: shares::Line::default(),
            reservations: Vec::new(),
            let_go: BTreeSet::new(),
        }
    }

    pub(crate) fn apply(&mut self, entry: &Entry) -> ApplyResult {
        self.changes.clear();
        self.clock = self.clock.max(entry.stamp.clock.0);
        self.wall = entry.stamp.wall.0;
        let mut steps = self.limits.steps_max;
        self.take_steps(&mut steps, Self::one_thing_due);
        let mut outcomes = Vec::new();
        for command in &entry.commands {
            self.record_purged_jobs_met_by(command);
            let result = self.command(command);
            outcomes.push(Outcome { rev: Rev(self.rev), result });
            self.take_steps(&mut steps, Self::one_thing_begun);
        }
        self.record_sessions_left_over();
        let let_go = std::mem::take(&mut self.let_go).into_iter();
        self.changes.extend(let_go.map(|worker| Change::Freed { worker }));
        ApplyResult { outcomes, changes: self.changes.clone(), ..ApplyResult::default() }
    }

    /// Whether a rule of version 7 applies.
    fn follows(&self, rule: Rule) -> bool {
        self.version >= 7 && !self.ignores(rule)
    }

    /// Whether a rule of version 8 applies.
    fn follows_8(&self, rule: Rule) -> bool {
        self.version >= 8 && !self.ignores(rule)
    }

    /// Whether a rule of version 9 applies.
    fn follows_9(&self, rule: Rule) -> bool {
        self.version >= 9 && !self.ignores(rule)
    }

    /// Whether a rule of version 10 applies.
    fn follows_10(&self, rule: Rule) -> bool {
        self.version >= 10 && !self.ignores(rule)
    }

    fn default_attempts(&self) -> u32 {
        if self.follows_10(Rule::AttemptsOutlastOutages) { 25 } else { 3 }
    }

    fn lift_limits_of_letters(&mut self) {
        let none = (1 << 53) - 1;
        if self.letters_max == 1_000_000 {
            self.letters_max = none;
        }
        if self.letter_bytes_max == 268_435_456 {
            self.letter_bytes_max = none;
        }
    }

    /// Whether a blocked job waits for this one.
    fn is_awaited(&self, id: &JobId) -> bool {
        self.jobs.iter().any(|job| job.phase == JobState::Blocked && job.unmet.contains(id))
    }

    fn ignores(&self, rule: Rule) -> bool {
        self.ignored == Some(rule)
    }

    fn command(&mut self, command: &Command) -> Result<CommandReply, Rejection> {
        match command {
            Command::Add(Add { jobs }) => self.add(jobs, &[], &[], &BTreeSet::new()),
            Command::AddWithConditions(add) => {
                self.add(&add.jobs, &add.conditions, &[], &add.private_queues)
            }
            Command::AddUnique(add) => {
                self.add(&add.add.jobs, &add.add.conditions, &add.modes, &add.add.private_queues)
            }
            Command::Claim(claim) => self.claim(claim, &Capacity::new()),
            Command::ClaimWithCapacity(with) => self.claim(&with.claim, &with.capacity),
            Command::Start(lease) => self.start(lease),
            Command::Heartbeat(heartbeat) => Ok(self.heartbeat(heartbeat)),
            Command::Complete(complete) => self.complete(complete, &[], &[]),
            Command::CompleteWithConditions(with) => {
                self.complete(&with.complete, &with.conditions, &[])
            }
            Command::CompleteUnique(complete) => {
                self.complete(&complete.with.complete, &complete.with.conditions, &complete.modes)
            }
            Command::PauseShare(pause) => self.pause_share_of_job(pause),
            Command::PauseQueue(pause) => self.pause_queue_of_job(pause),
            Command::AddToExistingQueue(add) => self.add_to(add),
            Command::SetLease(set) => self.set_lease(set),
            Command::CancelByToken(cancel) => self.cancel_late(cancel),
            Command::Fail(fail) => self.fail(fail),
            Command::Release(release) => self.release(release, None, false),
            Command::ReleaseWithDetails(release) => {
                self.release(&release.release, release.reason.clone(), release.is_unstarted)
            }
            Command::SetShortage(is_short) => {
                self.is_short = *is_short;
                Ok(CommandReply::ShortageSet)
            }
            Command::Cancel(cancel) => self.cancel(&cancel.job),
            Command::Operate(operation) => self.operate(operation, None),
            Command::OperateIf(operation, expected) => self.operate(operation, Some(*expected)),
            Command::WorkerDown(down) => self.worker_down(down),
            Command::SwitchVersion(state::Version(version)) => {
                let effect =
                    if *version > self.version { CallEffect::First } else { CallEffect::Duplicate };
                if self.version < 7 && *version >= 7 {
                    self.convert_periods();
                }
                let reaches_10 = self.version < 10 && *version >= 10;
                self.version = self.version.max(*version);
                if reaches_10 {
                    self.lift_limits_of_letters();
                    self.convert_seconds();
                    self.wake_jobs_with_messages();
                }
                Ok(CommandReply::Switched(effect))
            }
            Command::BeginTerm(taken) => Ok(self.take_over(taken.term, taken.lost_ms)),
            Command::FireSchedule(fire) => self.fire(fire),
            Command::EvictFinishedJobs(eviction) => Ok(self.evict_finished(*eviction)),
            Command::Save(save) => self.save(save),
            Command::Wait(wait) => self.wait(wait, None),
            Command::WorkflowWait(wait) => self.wait(&wait.wait, Some(wait)),
            Command::Signal(signal) => self.signal(signal, None),
            Command::SignalWithDigest { signal, digest } => self.signal(signal, Some(*digest)),
            Command::SendMessage(message) => self.send(message),
            Command::Restart(restart) => self.restart(restart),
            Command::MarkAttempt(lease, mark) => self.mark_attempt(lease, mark),
            Command::Announce(announcement) => Ok(self.announce(announcement)),
            Command::Restricted(within) => self.within(within),
            Command::AddChildren(page) => self.add_page(page),
            Command::EvictRows(set) => Ok(self.evict_rows(*set)),
            Command::Proceed(proceed) => self.proceed(proceed),
        }
    }

    /// What was added under this id, and what has become of it, as far as the caller may know.
    fn known(&self, id: &JobId) -> Option<(&NewJob, JobState)> {
        let job = self.jobs.iter().find(|job| job.new.id == *id);
        job.map(|job| (&job.as_added, job.state_seen()))
            .or_else(|| self.grave_of(id).map(|grave| (&grave.new, grave.state)))
            .filter(|_| !self.is_hidden(id))
    }

    fn grave_of(&self, id: &JobId) -> Option<&Grave> {
        self.graves.iter().find(|grave| grave.new.id == *id)
    }

    fn position_of(&self, id: &JobId) -> Option<usize> {
        self.jobs.iter().position(|job| job.new.id == *id)
    }

    /// Whether it could be claimed, if its queue and its share were open.
    fn is_ready(&self, at: usize) -> bool {
        let job = &self.jobs[at];
        if job.phase != JobState::Pending
            || job.purge.is_some()
            || self.is_behind_cancelled_run(job)
        {
            return false;
        }
        // A purged job holds its group until it is cleared: phases count here, not what is seen.
        let mut others = self.jobs.iter().filter(|other| {
            self.are_in_line(job, other) && other.number != job.number && !other.phase.is_terminal()
        });
        others.all(|other| other.number > job.number && !leased(other.phase))
    }

    /// Whatever happens to a job happens in here, and who waits for it is told.
    fn edit(&mut self, at: usize, edit: impl FnOnce(&mut Job)) {
        let queue = self.jobs[at].new.queue.clone();
        let were_ready = self.ready_in_group_of(at);
        let was_leased = self.jobs[at].is_leased();
        let had_capacity = leased(self.jobs[at].phase) && !self.jobs[at].needs().is_empty();
        let (before, was_purged) = (self.jobs[at].phase, self.jobs[at].purge.is_some());
        edit(&mut self.jobs[at]);
        self.jobs[at].pending_since = self.follows_8(Rule::PendingSince).then_some(self.wall);
        if self.jobs[at].phase.is_terminal() && !before.is_terminal() {
            self.keep_delay(at, before, was_purged);
            self.end_stop(at, "stop ends with its job");
            self.record_cancelled_parent(at);
        }
        let job = &self.jobs[at];
        if job.phase.is_terminal() {
            self.changes.push(Change::Ended { job: job.new.id.clone(), state: job.phase });
        }
        self.leave_line(at);
        if self.is_ready(at) {
            self.enter_line(at);
        }
        let freed = self.follow_group_of(at, &were_ready);
        self.say_ready(at);
        for other in freed {
            self.say_ready(other);
        }
        if before == JobState::Blocked {
            self.record_if_held_back(at, "dependency met in a closed share");
        }
        if leased(before) && !leased(self.jobs[at].phase) {
            self.free_place_of(at, was_purged);
        }
        let has_freed_a_place = was_leased && !self.jobs[at].is_leased();
        let is_limited = self.settings(&queue).max_leased.is_some();
        if has_freed_a_place && is_limited && self.is_open(&queue) {
            self.say_lanes_ready(&queue);
        }
        if had_capacity && !leased(self.jobs[at].phase) {
            let worker = self.jobs[at].attempts.last().unwrap().claim.worker.clone();
            self.record_free(&worker);
            self.changes.push(Change::Freed { worker });
        }
        self.review_reservations();
        if self.jobs[at].phase.is_terminal() != before.is_terminal() {
            self.follow_family(at);
        }
    }

    /// The same, as a change of its own.
    fn transition(&mut self, at: usize, edit: impl FnOnce(&mut Job)) {
        self.rev += 1;
        self.edit(at, edit);
    }

    fn say_ready(&mut self, at: usize) {
        if self.is_ready(at) {
            let new = &self.jobs[at].new;
            let (queue, work_type) = (new.queue.clone(), new.work_type.clone());
            let needs = Arc::new(self.jobs[at].needs());
            let is_private = self.is_private(&queue);
            self.changes.push(if needs.is_empty() && !is_private {
                Change::Ready { queue, work_type }
            } else {
                Change::ReadyFor { queue, work_type, needs, is_private }
            });
        }
    }

    fn make_ready(&mut self, at: usize) {
        self.transition(at, |job| {
            job.phase = JobState::Pending;
            (job.wake, job.waiting) = (None, None);
        });
    }

    fn finish(&mut self, at: usize, state: JobState) {
        let (finished_at, buried_from) = (self.wall, self.clock + self.limits.retention_ms);
        self.transition(at, |job| {
            job.phase = state;
            job.finished_at = finished_at;
            job.buried_from = buried_from;
            job.stays = false;
        });
    }

    fn schedule(&mut self, at: usize, wait: u64) {
        if wait == 0 {
            return self.make_ready(at);
        }
        let wake = self.wake_after(wait);
        self.transition(at, |job| {
            job.phase = JobState::Scheduled;
            job.wake = Some(wake);
        });
    }
}

fn invalid(index: usize, field: &str, reason: &str) -> Rejection {
    Rejection::Invalid {
        index: u32::try_from(index).unwrap(),
        field: field.into(),
        reason: reason.into(),
    }
}
