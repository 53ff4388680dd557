//! The complete replicated state. It changes only through [`State::apply`].

use std::{hash::Hash, mem::take, sync::Arc};

use imbl::{OrdMap, OrdSet};

use crate::{
    AccessControl, Audit, CancelledParent, CancelledRun, Capacity, ChildRow, Claim, ClockMs,
    Command, CommandReply, DeadLetterRecord, Entry, ErasedJobs, Family, JobId, JobNumber, JobState,
    LeaderlessTime, Limits, MergedAdd, MergedId, Needs, Outcome, PayloadsToStore, QueueName,
    QueueRestriction, Rejection, ReleaseWithDetails, RemovedJobs, RequestId, RetainedResult,
    RetentionRecord, Rev, Schedule, ScheduleName, ShareLimitChange, ShareName, ShareTimes, Stop,
    Token, Tombstone, Transition, Version, WallMs, WorkType, WorkerId,
    index::{
        by_number::{JobMap, JobRef},
        group::FifoHeads,
        id_index::JobOrTombstoneNumber,
        indexes::Indexes,
        interner::Interner,
        ready::ClaimSearch,
        timers::JobDeadlines,
        tombstones::Tombstones,
    },
    invariants,
    jobs::enqueue::AddJobs,
    model::{
        attributes::SharedAttributes,
        chain::ChainHasher,
        children::RowKey,
        job::{EndState, Job, JobEnd, JobHolds, Phase},
        tombstone::TombstoneNumber,
    },
    queues::{operation::OperationRecord, queue::QueueRecord, share_limits::Share},
    workers::worker::WorkerRecord,
};

/// The state of the queue.
///
/// Two states that applied the same entries are equal, including their indexes. In a snapshot, only `jobs`, `tombstones`, `rows` and
/// `queues` may be large, and cloning them is O(1).
#[derive(Debug, Default, PartialEq, Eq)]
pub struct State {
    pub(crate) limits: Limits,
    pub(crate) version: Version,
    /// Rises by one with each change of a job's state, each grant and each expiry.
    pub(crate) rev: Rev,
    /// The highest clock of all applied stamps.
    pub(crate) clock: ClockMs,
    /// The wall clock of the last applied stamp. It may go back.
    pub(crate) wall: WallMs,
    pub(crate) hash: u128,
    pub(crate) next_job: JobNumber,
    pub(crate) jobs: JobMap,
    pub(crate) tombstones: Tombstones,
    /// The results of jobs that left early, by the numbers of the jobs' tombstones.
    pub(crate) retained_results: OrdMap<TombstoneNumber, RetainedResult>,
    pub(crate) retention: RetentionRecord,
    /// Every queue that exists or still has jobs.
    pub(crate) queues: OrdMap<QueueName, QueueRecord>,
    /// The workers that recently got jobs, or that were drained.
    pub(crate) workers: OrdMap<WorkerId, WorkerRecord>,
    /// The operations that the state remembers to recognize repeats.
    pub(crate) recent_operations: OrdMap<RequestId, OperationRecord>,
    /// The adds that were merged into other jobs, and the keys of adds, to recognize repeats. They don't count towards the limit of
    /// `recent_operations`, which would lock operators out.
    pub(crate) merged_adds: OrdMap<MergedId, MergedAdd>,
    /// The shares that have a period or a pause.
    pub(crate) share_times: OrdMap<Share, ShareTimes>,
    /// The queues whose shares are being updated after a change of their rate, each with the last share that is done.
    pub(crate) rate_changes: OrdMap<QueueName, Option<ShareName>>,
    /// The queues whose shares are being updated after a change of `share_max_leased`.
    pub(crate) limit_changes: OrdMap<QueueName, ShareLimitChange>,
    /// The ids of lost dependencies. Only jobs below the number mean the lost job, because its id may be used again.
    pub(crate) lost_dependencies: OrdMap<JobId, JobNumber>,
    /// The child sets of each parent and batch. Dropped sets may outlast their job.
    pub(crate) families: OrdMap<JobNumber, Arc<Family>>,
    pub(crate) rows: OrdMap<RowKey, ChildRow>,
    /// The workflows that have left their paths.
    pub(crate) stops: OrdMap<JobNumber, Stop>,
    /// The attempts of cancelled jobs that may still run.
    pub(crate) cancelled_runs: OrdMap<Token, CancelledRun>,
    /// The parents whose groups wait until their descendants are cancelled.
    pub(crate) cancelled_parents: OrdSet<CancelledParent>,
    pub(crate) erased: ErasedJobs,
    /// Whether a voter is short of disk or memory ([`Command::SetShortage`]).
    pub(crate) has_shortage: bool,
    pub(crate) schedules: OrdMap<ScheduleName, Schedule>,
    pub(crate) access: AccessControl,
    pub(crate) audit: Audit,
    /// Boxed, because the indexes are the largest part of a state, and a state is moved when it is restored and opened.
    pub(crate) indexes: Box<Indexes>,
    pub(crate) attributes: Interner<SharedAttributes>,
    pub(crate) needs: Interner<Needs>,
    /// Snapshots store this field and `leaderless_time` only if the state follows a later version of the rules than the first.
    pub(crate) dead_letters: DeadLetterRecord,
    pub(crate) leaderless_time: LeaderlessTime,
    pub(crate) effects: EntryEffects,
    /// The queues whose jobs exist for the current command, if it is limited. `None` between commands.
    pub(crate) restriction: Option<QueueRestriction>,
}

/// What the current entry has caused so far. Empty between entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct EntryEffects {
    pub(crate) changes: Vec<Change>,
    pub(crate) removed_jobs: RemovedJobs,
    /// The long payloads.
    pub(crate) to_store: PayloadsToStore,
    /// `None` unless the caller watches them.
    pub(crate) transitions: Option<Vec<Transition>>,
}

/// The results of applying one entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ApplyResult {
    /// The reply to each command, in order.
    pub outcomes: Vec<Outcome>,
    /// The changes that callers may be waiting for, in the order in which they happened.
    pub changes: Vec<Change>,
    /// The finished jobs that left the state, in the order in which they left.
    pub removed_jobs: RemovedJobs,
    /// The payloads that the caller must store.
    pub to_store: PayloadsToStore,
}

/// A change that callers may be waiting for. Derived, never stored.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Change {
    /// Workers can claim a job now: it was added, it became due, it was released, or its lease was lost.
    Ready {
        /// The job's queue.
        queue: QueueName,
        /// The job's type.
        work_type: WorkType,
    },
    /// A job has finished.
    Ended {
        /// The job's id.
        job: JobId,
        /// The job's final state.
        state: JobState,
    },
    /// Workers may be able to claim jobs of this queue again: the queue was resumed, one of its limits was raised, a new second
    /// of its rate limit has begun, the period or the pause of a share is over, or a lease has ended and jobs of very many types
    /// wait for its slot.
    Opened {
        /// The queue's name.
        queue: QueueName,
    },
    /// All unfinished jobs of this queue were cancelled. [`Change::Ended`] follows for each job when the job is cleared, now or
    /// in later entries.
    Purged {
        /// The queue's name.
        queue: QueueName,
    },
    /// A job became ready that only some claims can get: those of workers that meet the job's needs and, if the queue is
    /// private, that name the queue.
    ReadyFor {
        /// The job's queue.
        queue: QueueName,
        /// The job's type.
        work_type: WorkType,
        /// The job's needs.
        needs: Arc<Needs>,
        /// Whether the queue is private.
        is_private: bool,
    },
    /// A worker no longer holds a job that used its capacity, or is no longer reserved for a job. So its claims may find other
    /// jobs.
    Freed {
        /// The worker's name.
        worker: WorkerId,
    },
}

/// The next times when the state changes because of time alone. The leader proposes an entry then.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Deadlines {
    /// On the cluster clock: the earliest end of a lease, delay, backoff, expiry, full rate window, period or pause of a share,
    /// reservation or retention, or the time when the first operation, merged add or worker is forgotten.
    pub clock: Option<ClockMs>,
    /// The earliest `run_at_ms` or end of an access token, on the wall clock.
    pub wall: Option<WallMs>,
    /// Whether an earlier entry left work over, because the steps of an entry are limited. Then the leader should propose the
    /// next entry at once.
    pub is_behind: bool,
}

/// The job or the tombstone with some id.
pub(crate) enum FoundJobOrTombstone<'state> {
    /// The job in its current state, even if a purge covers it.
    Job(JobRef<'state>),
    Tombstone(TombstoneNumber, Tombstone),
}

impl FoundJobOrTombstone<'_> {
    /// `None` for a tombstone from before version 6.
    pub(crate) fn queue(&self) -> Option<&QueueName> {
        match self {
            Self::Job(job) => Some(&job.attributes.queue),
            Self::Tombstone(_, tombstone) => tombstone.queue.as_ref(),
        }
    }
}

impl State {
    /// Creates an empty state with other limits than the default ones. All replicas must start with the same limits.
    pub fn with_limits(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Applies one entry: first the passage of time, then the commands in order. The state keeps the data of new jobs without
    /// copying it.
    pub fn apply(&mut self, entry: Entry) -> ApplyResult {
        let mut hasher = ChainHasher::begin(self.hash, &entry);
        let mut steps_left = self.advance_time(entry.stamp);

        let mut outcomes = Vec::with_capacity(entry.commands.len());
        for command in entry.commands {
            let result = self.apply_command(command);
            outcomes.push(Outcome { rev: self.rev, result });
            self.take_steps(&mut steps_left, Self::continue_pending_work);
        }

        if let Some(workers) = self.indexes.ready.reservations.take_released() {
            let freed = workers.into_iter().map(|worker| Change::Freed { worker });
            self.effects.changes.extend(freed);
        }
        self.jobs.pack_edited();
        self.indexes.deferred_drops.sweep();

        let result = ApplyResult {
            outcomes,
            changes: take(&mut self.effects.changes),
            removed_jobs: take(&mut self.effects.removed_jobs),
            to_store: take(&mut self.effects.to_store),
        };
        self.hash = hasher.end(self.rev, &result);
        if cfg!(debug_assertions) {
            invariants::assert_after(self, &result.changes);
        }
        result
    }

    /// The revision.
    pub fn rev(&self) -> Rev {
        self.rev
    }

    /// The cluster clock: the highest clock of all applied entries.
    pub fn clock(&self) -> ClockMs {
        self.clock
    }

    /// The wall clock of the last entry applied. It may go back from one entry to the next.
    pub fn wall(&self) -> WallMs {
        self.wall
    }

    /// The limits of the state.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// The hash chain over entries, replies and changes (S16).
    pub fn hash(&self) -> u128 {
        self.hash
    }

    /// The next times when the state changes because of time alone.
    pub fn deadlines(&self) -> Deadlines {
        let Indexes { timers, limited_queues, ready, .. } = &*self.indexes;
        let next_clock = timers.next_clock(self.leaderless_time.made_up_ms);
        let on_clock = [
            next_clock,
            limited_queues.next_window(),
            self.next_tombstone_at(),
            self.next_forget_time(),
        ];
        let on_clock = on_clock.into_iter().chain([
            ready.reservations.ends_at(),
            self.next_result_end(),
            self.next_cancelled_run_end(),
            self.next_share_time(),
            self.access.gossip_keys.next_at(),
        ]);
        Deadlines {
            clock: on_clock.flatten().min(),
            wall: timers.next_wall().into_iter().chain(self.next_token_end()).min(),
            is_behind: self.is_behind(),
        }
    }

    /// Whether a claim needs an entry: it would get a job now, would repeat an earlier claim, would end an earlier session of
    /// its worker or would be refused. Costs no more than the claim itself.
    pub fn would_grant(&self, claim: &Claim) -> bool {
        self.would_grant_to(claim, &Capacity::new())
    }

    /// Like [`State::would_grant`], for a worker with this capacity.
    pub fn would_grant_to(&self, claim: &Claim, capacity: &Capacity) -> bool {
        let is_granted = !self.is_draining(&claim.worker)
            && self.next_for(claim, capacity, &mut ClaimSearch::default()).is_some();
        is_granted
            || self.begins_session(claim)
            || self.check_session(claim).is_err()
            || !matches!(self.repeat_of(claim), Ok(None))
    }

    pub(crate) fn apply_command(&mut self, command: Command) -> Result<CommandReply, Rejection> {
        match command {
            Command::Add(add) => self.add(AddJobs::plain(add.jobs)),
            Command::AddWithConditions(add) => self.add(add.into()),
            Command::AddUnique(add) => self.add((*add).into()),
            Command::AddToExistingQueue(add) => self.add_to_existing_queue(*add),
            Command::FireSchedule(fire) => self.fire_schedule(&fire),

            Command::Claim(claim) => self.claim(&claim, &Capacity::new()),
            Command::ClaimWithCapacity(claim) => self.claim(&claim.claim, &claim.capacity),
            Command::Start(lease) => self.start(&lease),
            Command::Heartbeat(heartbeat) => Ok(self.heartbeat(&heartbeat)),
            Command::SetLease(set_lease) => self.set_lease(&set_lease),
            Command::MarkAttempt(lease, mark) => self.mark_attempt(&lease, &mark),
            Command::PauseShare(pause) => self.pause_share_of_job(&pause),
            Command::PauseQueue(pause) => self.pause_queue_of_job(&pause),

            Command::Complete(complete) => self.complete(complete.into()),
            Command::CompleteWithConditions(complete) => self.complete((*complete).into()),
            Command::CompleteUnique(complete) => self.complete((*complete).into()),
            Command::Fail(fail) => self.fail(&fail),
            Command::Release(release) => {
                self.release(ReleaseWithDetails { release, reason: None, is_unstarted: false })
            }
            Command::ReleaseWithDetails(release) => self.release(*release),
            Command::Cancel(cancel) => self.cancel(&cancel),
            Command::CancelByToken(cancel) => self.cancel_late(&cancel),

            Command::Save(save) => self.save(*save),
            Command::Wait(wait) => self.wait(&wait, None),
            Command::WorkflowWait(wait) => self.wait(&wait.wait, Some(&wait)),
            Command::Signal(signal) => self.signal(*signal, None),
            Command::SignalWithDigest { signal, digest } => self.signal(*signal, Some(digest)),
            Command::SendMessage(message) => self.send(*message),
            Command::Restart(restart) => self.restart(*restart),
            Command::AddChildren(page) => self.add_children(*page),
            Command::Proceed(proceed) => self.proceed(&proceed),

            Command::Operate(operation) => self.operate(&operation, None),
            Command::OperateIf(operation, precondition) => {
                self.operate(&operation, Some(precondition))
            }
            Command::Restricted(restricted) => self.apply_restricted(*restricted),
            Command::Announce(announcement) => Ok(self.announce(&announcement)),
            Command::WorkerDown(down) => self.worker_down(&down),

            Command::SwitchVersion(version) => Ok(self.switch_to(version)),
            Command::BeginTerm(term) => Ok(self.begin_term(&term)),
            Command::EvictFinishedJobs(eviction) => Ok(self.evict_finished(eviction)),
            Command::EvictRows(set) => Ok(self.evict_rows(set)),
            Command::SetShortage(has_shortage) => {
                self.has_shortage = has_shortage;
                Ok(CommandReply::ShortageSet)
            }
        }
    }

    /// Changes a job's state, updates the indexes, raises the revision and reports the change. All state changes of jobs must
    /// go through this function, except for clearing.
    pub(crate) fn transition(&mut self, number: JobNumber, edit: impl FnOnce(&mut Job)) {
        self.rev.0 += 1;
        self.edit_phase(number, edit);
    }

    /// Like [`State::transition`], but keeps the revision. For clearing a job, because the purge has already cancelled it.
    pub(crate) fn edit_phase(&mut self, number: JobNumber, edit: impl FnOnce(&mut Job)) {
        let job = job_for_edit(&mut self.jobs, number);
        let Indexes { limited_queues, counts, .. } = &*self.indexes;
        let limited_queue = limited_queues.on_grants.get(&job.attributes.queue);
        let leased_before = limited_queue.map(|queue| (queue.clone(), counts.get(queue).leased()));
        let heads_before = job.group().is_some().then(|| self.indexes.groups.heads(job));
        let before = self.indexes.before(job);
        // Only a job with needs uses its worker's capacity.
        let capacity_user = if job.needs().is_some() { job.holder().cloned() } else { None };

        edit(job);
        if self.version >= Version::EIGHTH {
            job.record_times(&before.phase, self.wall);
        }
        if self.version >= Version::TENTH {
            job.record_start_of_wait(&before.phase, self.wall);
        }
        let may_end_stop = !self.stops.is_empty() && job.state().is_terminal();
        if may_end_stop && let Some(stop) = self.stops.get(&number) {
            job.drop_backoff_of(stop);
        }

        self.indexes.follow(&before, job);
        if let Some(transitions) = &mut self.effects.transitions {
            transitions.push(Transition::from_change(&before.phase, job, self.rev));
        }
        self.effects.changes.extend(self.indexes.change_of(job));

        // The steps below need the whole state, so they can't borrow the job.
        let is_leased = job.lease().is_some();
        let is_completed = job.state() == JobState::Completed;
        let concerns_family = !self.families.is_empty()
            && before.phase.state().is_terminal() != job.state().is_terminal();
        let share = job.share_in_queue();

        if let Some(heads_before) = heads_before {
            let heads = self.indexes.groups.heads(job);
            if concerns_family {
                self.record_cancelled_parent(number);
            }
            self.update_group_heads(heads_before, heads);
        }
        if before.was_leased() != is_leased
            && let Some(share) = share
        {
            self.on_share_leased(&share, !is_leased);
        }
        if let Some((queue, leased_before)) = leased_before {
            self.on_leased(&queue, leased_before);
        }
        if !is_leased && let Some(worker) = capacity_user {
            if self.indexes.loads.get(&worker).is_none() {
                self.indexes.ready.reservations.record_free(&worker, self.clock);
            }
            self.effects.changes.push(Change::Freed { worker });
        }

        if may_end_stop {
            self.clear_stop(number);
        }
        if concerns_family {
            self.update_family(number);
        }
        if is_completed {
            self.jobs.record_completed(number);
        }
    }

    /// Makes the former heads of a group's lines unready, and the present ones ready if they waited only for their group.
    pub(crate) fn update_group_heads(&mut self, before: FifoHeads, heads: FifoHeads) {
        let job_of =
            |number| self.jobs.get(number).expect("indexes contain only jobs of the state");
        let former = before.into_iter().zip(heads).filter(|(before, head)| before != head);
        for job in former.filter_map(|(before, _)| before).map(job_of) {
            self.indexes.ready.remove(&job);
        }
        for job in heads.into_iter().flatten().map(job_of) {
            if self.indexes.is_ready(&job) && self.indexes.ready.insert(&job) {
                self.effects.changes.extend(self.indexes.change_of(&job));
            }
        }
    }

    /// Edits data of a job that affects neither its state nor its size. The job's deadline may change.
    pub(crate) fn edit_deadline(&mut self, number: JobNumber, edit: impl FnOnce(&mut Job)) {
        let job = job_for_edit(&mut self.jobs, number);
        let times = JobDeadlines::from_job(job);
        edit(job);
        self.indexes.timers.follow(times, job);
    }

    /// Edits the attributes of a job that no worker holds. The job keeps its state, and its position among jobs of the same age.
    pub(crate) fn edit_attributes(&mut self, number: JobNumber, edit: impl FnOnce(&mut Job)) {
        let Self { jobs, indexes, .. } = self;
        let job = job_for_edit(jobs, number);
        indexes.remove_for_edit(job);
        let old_queue = job.attributes.queue.clone();
        let old_line_heads = indexes.groups.heads(job);
        let was_marked = job.marks().dead_letter_of.is_some();

        edit(job);
        let new_line_heads = indexes.groups.heads(job);
        indexes.reinsert(job);

        // A job changes lines when it moves to another queue, or gets the mark of a dead letter.
        if job.attributes.queue != old_queue || job.marks().dead_letter_of.is_some() != was_marked {
            let heads = indexes.groups.heads(job);
            self.update_group_heads(new_line_heads, heads);
            self.update_group_heads(old_line_heads, old_line_heads);
        }
    }

    /// Edits data of a job that no index depends on, and that may change its size.
    pub(crate) fn edit_size(&mut self, number: JobNumber, edit: impl FnOnce(&mut Job)) {
        let job = job_for_edit(&mut self.jobs, number);
        self.indexes.remove_size(job);
        edit(job);
        self.indexes.add_size(job);
    }

    /// Edits the holds of a job. Its saved values decide whether it has started, and count in its size as a dead letter.
    pub(crate) fn edit_holds(&mut self, number: JobNumber, edit: impl FnOnce(&mut JobHolds)) {
        let job = job_for_edit(&mut self.jobs, number);
        let times = JobDeadlines::from_job(job);
        let stage = job.stage();

        self.indexes.remove_size(job);
        job.edit_holds(edit);
        self.indexes.add_size(job);
        self.indexes.timers.follow(times, job);
        self.indexes.uniques.follow(job, stage, job.stage());
    }

    /// Edits data of a job that affects neither an index nor the job's size.
    pub(crate) fn job_mut(&mut self, number: JobNumber) -> &mut Job {
        job_for_edit(&mut self.jobs, number)
    }

    #[inline]
    pub(crate) fn job_by_number(&self, number: JobNumber) -> JobRef<'_> {
        self.jobs.get(number).expect("indexes contain only jobs of the state")
    }

    /// The job or the tombstone with this id, if it exists for the current command.
    #[inline]
    pub(crate) fn find(&self, id: &JobId) -> Option<FoundJobOrTombstone<'_>> {
        match &self.restriction {
            None => self.find_anywhere(id),
            Some(restriction) => self.find_anywhere(id).filter(|found| restriction.has_job(found)),
        }
    }

    pub(crate) fn find_anywhere(&self, id: &JobId) -> Option<FoundJobOrTombstone<'_>> {
        self.indexes.ids.find(id, |location| match location {
            JobOrTombstoneNumber::Job(number) => {
                let job = self.jobs.get(number).filter(|job| job.id == *id)?;
                Some(FoundJobOrTombstone::Job(self.current(job)))
            }
            JobOrTombstoneNumber::Tombstone(number) => {
                let tombstone =
                    self.tombstones.get(number).filter(|tombstone| tombstone.id == *id)?;
                Some(FoundJobOrTombstone::Tombstone(number, tombstone))
            }
        })
    }

    /// Creates the phase of a job that ends now.
    pub(crate) fn ended_phase(&self, end_state: EndState) -> Phase {
        Phase::Ended(self.job_end(end_state))
    }

    pub(crate) fn job_end(&self, end_state: EndState) -> JobEnd {
        let reap_at = self.clock.after(self.limits.retention_ms);
        JobEnd { end_state, at: self.wall, reap_at, run_at: WallMs::default() }
    }
}

impl Indexes {
    /// The change to report after a job has entered its current state, if any.
    pub(crate) fn change_of(&self, job: &Job) -> Option<Change> {
        match job.phase {
            Phase::Pending | Phase::PendingSince(_) if self.is_ready(job) => {
                let queue = job.attributes.queue.clone();
                let work_type = job.attributes.work_type.clone();
                let is_private = self.ready.is_private(&queue);
                Some(match job.needs() {
                    None if !is_private => Change::Ready { queue, work_type },
                    needs => {
                        let needs = needs.cloned().unwrap_or_default();
                        Change::ReadyFor { queue, work_type, needs, is_private }
                    }
                })
            }
            Phase::Ended(ending) => {
                Some(Change::Ended { job: job.id.clone(), state: ending.end_state.state() })
            }
            _ => None,
        }
    }
}

/// Returns a job for editing. If a snapshot still shares the job, copies it first.
fn job_for_edit(jobs: &mut JobMap, number: JobNumber) -> &mut Job {
    Arc::make_mut(jobs.get_mut(number).expect("indexes contain only jobs of the state"))
}

#[cfg(test)]
pub(crate) mod tests;
