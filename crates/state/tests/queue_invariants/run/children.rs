//! Plays child sets and batches, and checks that parents, children and rows stay in step (S33).

use state::*;

use super::{Delivery, Run};
use crate::{
    calls::{self, AddCall},
    expectations::{
        Cascade, ChildSet, Fact,
        Invariant::{
            CallbacksComeLast, CancelledRunsEndFirst, CountsAreExact, NoOrphans, OutcomesReplay,
            ParentsWake, RetriesReachChildren, SetsLeave,
        },
    },
    features::Feature,
    history::{AfterChildren, BATCH_SET, End, Items, JobAction, JobOption, Member},
};

/// No further set is begun once a history has this many jobs.
const JOBS_MAX: usize = 14;

impl Run {
    /// Plays `job.gather` under one of the current leases.
    pub(super) fn gather(
        &mut self,
        position: usize,
        name: &'static str,
        items: &Items,
        timeout_ms: u64,
        after: AfterChildren,
    ) {
        let Some(delivery) = self.caller(position, true) else { return };
        let Delivery { job: parent, lease, .. } = self.deliveries[delivery].clone();
        let add = self.users.jobs[parent].add.clone();
        self.send_pages(&add, &SetOwner::Lease(lease.token), name, items);
        let Some(set) = self.users.jobs[parent].set_named(name) else { return };
        let Some(status) = self.wait_for_set(delivery, set, timeout_ms) else { return };
        let has_failed =
            status == WaitStatus::TimedOut || self.counts_of(parent, set).unsuccessful() > 0;
        if has_failed && after == AfterChildren::Raise && self.users.jobs[parent].source.is_none() {
            self.read();
            let mark =
                Command::MarkAttempt(lease, AttemptMark::Forget(vec![name.parse().unwrap()]));
            self.send_about(parent, mark).unwrap();
            self.users.jobs[parent].sets[set].is_unhandled = true;
            self.end_delivery(delivery, End::FailForGood);
        }
    }

    /// Returns how the wait has ended, if it has.
    fn wait_for_set(&mut self, delivery: usize, set: usize, timeout_ms: u64) -> Option<WaitStatus> {
        let Delivery { job: parent, lease, .. } = self.deliveries[delivery].clone();
        let name = self.users.jobs[parent].sets[set].name;
        let (keeps_lease, is_sleep) = (false, false);
        let wait = Wait { lease, name: name.parse().unwrap(), timeout_ms, keeps_lease, is_sleep };
        let wait = WorkflowWait { wait, topics: vec![], closes: false, wake_in_ms: None };
        let commands =
            self.users.jobs[parent].with_its_token(Command::WorkflowWait(Box::new(wait)));
        let Some(CommandReply::Waited { effect, status }) = self.call(commands, vec![]) else {
            let job = &self.users.jobs[parent];
            let holds = job.source.is_some() || !job.sets[set].is_whole();
            self.users.require_of(parent, ParentsWake, holds, "can't wait for its children");
            return None;
        };
        // Only the holder can repeat a call that didn't release the job.
        self.calls.pop_if(|_| status != WaitStatus::Waiting);
        let (is_over, rows) = (self.is_over(parent, set), self.rows_of(parent, set));
        let has_cancelled_run = self.users.has_cancelled_run(parent);
        let children = self.users.jobs[parent].sets[set].children.iter().flatten();
        let has_running_child = children.copied().any(|child| self.users.has_cancelled_run(child));
        let awaits_stops = self.state.version() >= 10;
        let (now, job) = (self.users.now, &mut self.users.jobs[parent]);
        if let Some((first, _)) = job.sets[set].outcome {
            self.users.require_of(parent, OutcomesReplay, status == first, "got another outcome");
            return Some(status);
        }
        let timeout_at = *job.sets[set].timeout_at.get_or_insert_with(|| {
            job.saved.sort_by_key(|saved| saved.name == name);
            now + timeout_ms
        });
        let is_due = is_over || timeout_at <= now;
        let (invariant, holds) = match status {
            WaitStatus::Waiting if is_due => {
                (ParentsWake, awaits_stops && (has_cancelled_run || !is_over))
            }
            WaitStatus::Waiting => (ParentsWake, true),
            _ if has_running_child => (CancelledRunsEndFirst, false),
            WaitStatus::Signalled => (CallbacksComeLast, is_over),
            WaitStatus::TimedOut => (CallbacksComeLast, timeout_at <= now),
        };
        if status == WaitStatus::Waiting {
            self.deliveries[delivery].is_held = false;
            (job.attempts, job.sets[set].is_awaited) = (job.attempts - 1, !is_due);
            job.sets[set].cascade = (is_due && rows.contains(&None)).then_some(Cascade::Cancel);
            let stop_poll_ms = (now.saturating_sub(timeout_at) / 4).clamp(500, 30_000);
            job.make_due(if is_due { now + stop_poll_ms } else { timeout_at }, now);
        } else if effect == CallEffect::First {
            job.sets[set].outcome = Some((status, rows));
            job.sets[set].cascade = (status == WaitStatus::TimedOut).then_some(Cascade::Cancel);
            job.saved_last(name);
            job.advance(now);
        }
        self.users.require_of(parent, invariant, holds, &format!("got {status:?} for its set"));
        (status != WaitStatus::Waiting).then_some(status)
    }

    pub(super) fn start_batch(&mut self, items: &Items) {
        self.adds += 1;
        let token =
            items.options.iter().filter(|job_option| **job_option == JobOption::ByToken).copied();
        let options: Vec<_> = token.chain([JobOption::Attempts(1)]).collect();
        let add = AddCall::new(self.adds, items.queue, &options, &[]);
        self.send_pages(&add, &SetOwner::Batch(items.queue.name()), BATCH_SET, items);
    }

    /// Repeats the add of each batch that lacks items, with all of them.
    pub(super) fn continue_batches(&mut self) {
        for position in 0..self.users.jobs.len() {
            let job = &self.users.jobs[position];
            if job.is(Fact::Batch) && !job.sets[0].is_dropped && !job.sets[0].is_whole() {
                let items = Items { crashes: false, ..job.sets[0].items.clone() };
                self.send_pages(
                    &job.add.clone(),
                    &SetOwner::Batch(job.queue.name()),
                    BATCH_SET,
                    &items,
                );
                self.read();
            }
        }
    }

    /// Sends pages of two items, each twice and from the last added item on. Like a server, it gives each item a new id.
    fn send_pages(
        &mut self,
        parent: &AddCall,
        owner: &SetOwner,
        name: &'static str,
        items: &Items,
    ) {
        let known = self.users.jobs.iter().find(|job| job.add.job.id == parent.job.id);
        let known = known.and_then(|job| Some(job.sets[job.set_named(name)?].items.clone()));
        if known.is_none() && self.users.jobs.len() >= JOBS_MAX {
            return;
        }
        let (crashes, items) = (items.crashes, known.unwrap_or_else(|| items.clone()));
        let mut offset = 0;
        while let Some(added) = self.send_page(parent, owner, name, &items, offset) {
            self.send_page(parent, owner, name, &items, offset);
            if added == items.total || added <= offset + 1 || crashes {
                return;
            }
            offset = added - 1;
        }
    }

    /// Returns the number of added children.
    fn send_page(
        &mut self,
        parent: &AddCall,
        owner: &SetOwner,
        name: &'static str,
        items: &Items,
        offset: u32,
    ) -> Option<u32> {
        let serials = (self.adds + 1..).take(2.min(items.total - offset) as usize);
        let adds: Vec<_> = serials
            .map(|serials| AddCall::new(serials, items.queue, &items.options, &[]))
            .collect();
        let (jobs, conditions) =
            adds.iter().map(|add_call| (add_call.job.clone(), add_call.conditions.clone())).unzip();
        let page = Command::AddChildren(Box::new(AddChildren {
            parent: parent.job.id.clone(),
            owner: owner.clone(),
            name: name.parse().unwrap(),
            total: items.total,
            digest: None,
            offset,
            add: AddWithConditions { jobs, conditions, private_queues: [].into() },
        }));
        let reply = self.send(vec![if parent.by_token { calls::by_token(page) } else { page }]);
        let Some(CommandReply::ChildrenAdded { effect, added, .. }) = reply else { return None };
        if effect == CallEffect::Duplicate {
            return Some(added);
        }
        if self.users.jobs.iter().all(|job| job.add.job.id != parent.job.id) {
            let batch = self.users.on_add(parent, &parent.job.id);
            self.users.jobs[batch].facts.insert(Fact::Batch);
        }
        let (now, position) = (self.users.now, self.users.position(&parent.job.id));
        let job = &mut self.users.jobs[position];
        let set = job.set_named(name).unwrap_or_else(|| {
            job.saved_under(name);
            job.sets.push(ChildSet::new(name, items.clone()));
            job.sets.len() - 1
        });
        job.facts.insert(Fact::Advanced);
        job.effects.insert(Feature::Children);
        job.make_due(now, now);
        self.adds += adds.len();
        let known = job.sets[set].children.len();
        for (index, add) in (offset as usize..).zip(&adds) {
            let is_new = (known..added as usize).contains(&index);
            let holds = is_new == self.state.outline(&add.job.id).is_some();
            self.users.require_of(
                position,
                CountsAreExact,
                holds,
                "got a child twice, or not at all",
            );
            if is_new {
                let child = self.users.on_add(add, &add.job.id);
                self.users.jobs[child].child_of = Some((position, set));
                self.users.jobs[position].sets[set].children.push(Some(child));
            }
        }
        Some(added)
    }

    pub(super) fn on_member(&mut self, member: Member, position: usize, action: JobAction) {
        let fitting = (0..self.users.jobs.len()).filter(|number| match member {
            Member::Parent => !self.users.jobs[*number].sets.is_empty(),
            Member::Child => self.users.jobs[*number].child_of.is_some(),
        });
        if let Some(position) = fitting.cycle().nth(position) {
            self.on_job(position, action);
        }
    }

    /// Evicts the completed rows of the newest set, so that their children become ordinary jobs.
    pub(super) fn evict_rows(&mut self) {
        let newest = self.users.jobs.iter().enumerate().rev().find_map(|(position, job)| {
            Some((position, job.sets.iter().rposition(|set| !set.is_dropped)?))
        });
        let Some((parent, set)) = newest else { return };
        let Some(id) = self.view_of(parent, set).map(|view| view.id) else { return };
        self.send(vec![Command::EvictRows(id)]);
        for index in 0..self.users.jobs[parent].sets[set].children.len() {
            let child = self.users.jobs[parent].sets[set].children[index];
            if let Some(child) =
                child.filter(|child| self.users.jobs[*child].state == JobState::Completed)
            {
                self.users.jobs[child].child_of = None;
                self.users.jobs[parent].sets[set].children[index] = None;
                self.users.jobs[parent].effects.insert(Feature::Shortage);
            }
        }
    }

    fn view_of(&self, parent: usize, set: usize) -> Option<SetView<'_>> {
        let job = &self.users.jobs[parent];
        self.state.children(&job.add.job.id)?.set(job.sets[set].name.parse().ok().as_ref())
    }

    fn counts_of(&self, parent: usize, set: usize) -> ChildCounts {
        self.view_of(parent, set).map(|view| view.counts).unwrap_or_default()
    }

    /// The final states of a set's children, according to the reads of these jobs.
    fn rows_of(&self, parent: usize, set: usize) -> Vec<Option<JobState>> {
        let state = |child: &Option<usize>| {
            Some(child.map_or(JobState::Completed, |child| self.users.jobs[child].state))
                .filter(|state| state.is_terminal())
        };
        self.users.jobs[parent].sets[set].children.iter().map(state).collect()
    }

    fn is_over(&self, parent: usize, set: usize) -> bool {
        self.users.jobs[parent].sets[set].is_whole() && !self.rows_of(parent, set).contains(&None)
    }

    /// Checks what has happened to a job because of its parent, and notes what its own children can expect. Runs before the
    /// other checks of a read, and for parents before their children.
    pub(super) fn follow_family(&mut self, position: usize, state: JobState, is_retained: bool) {
        let above = self.users.jobs[position].child_of;
        let cascade = above.and_then(|(parent, set)| self.users.jobs[parent].sets[set].cascade);
        let job = &mut self.users.jobs[position];
        // Since log version 9, only an operator or a shortage removes an unsuccessful child.
        let may_rerun = is_retained
            || self.state.version() >= 9
                && !job.is(Fact::Discarded)
                && !self.sent.contains(&Feature::Shortage);
        match cascade {
            Some(Cascade::Cancel | Cascade::Drop) => {
                job.facts.extend((state == JobState::Cancelled).then_some(Fact::Final));
                job.child_of.take_if(|_| cascade == Some(Cascade::Drop));
                let holds = state.is_terminal();
                self.users.require_of(position, NoOrphans, holds, "outlives its parent's wait");
            }
            Some(Cascade::Retry) if job.has_failed() && may_rerun && !job.is(Fact::Unsaved) => {
                self.users.on_retry(position, false);
                let holds = !state.is_terminal();
                self.users.require_of(position, RetriesReachChildren, holds, "wasn't retried");
            }
            _ => {}
        }
        let (now, job) = (self.users.now, &mut self.users.jobs[position]);
        let is_called_off = state != job.state
            && matches!(state, JobState::Cancelled | JobState::Expired)
            || state == JobState::Failed && cascade == Some(Cascade::Cancel);
        let keeps_sets = is_retained && (state != JobState::Completed || job.is(Fact::Batch));
        let mut has_woken = false;
        for set in job.sets.iter_mut().filter(|set| !set.is_dropped) {
            has_woken |= set.is_awaited && state != JobState::Scheduled;
            let is_late = set.is_awaited
                && state == JobState::Pending
                && set.timeout_at.is_some_and(|at| at <= now)
                && set.cascade.is_none();
            let is_saved = job.saved.iter().any(|saved| saved.name == set.name);
            if !keeps_sets || !is_saved && state != JobState::Completed {
                (set.is_dropped, set.cascade) = (true, Some(Cascade::Drop));
            } else if is_called_off || is_late && self.state.version() >= 9 {
                set.cascade = Some(Cascade::Cancel);
            }
        }
        if has_woken {
            job.make_due(now, now);
        }
    }

    /// Reads every set, after all jobs have been read.
    pub(super) fn read_sets(&mut self) {
        for parent in 0..self.users.jobs.len() {
            for set in 0..self.users.jobs[parent].sets.len() {
                self.users.jobs[parent].sets[set].cascade = None;
                if !self.users.jobs[parent].sets[set].is_dropped {
                    self.check_rows(parent, set);
                    self.check_parent(parent, set);
                }
            }
            let job = &self.users.jobs[parent];
            let displayed =
                self.state.children(&job.add.job.id).map_or(0, |children| children.sets().count());
            let holds = displayed == job.sets.iter().filter(|set| !set.is_dropped).count();
            self.users.require_of(parent, SetsLeave, holds, "has a set too many or too few");
        }
    }

    fn check_rows(&mut self, parent: usize, set: usize) {
        let Some(view) = self.view_of(parent, set) else { return };
        let (states, known) = (self.rows_of(parent, set), &self.users.jobs[parent].sets[set]);
        let expected = known.children.iter().zip(&states).map(|(child, state)| {
            let job = child.map(|child| &self.users.jobs[child]);
            let result = job
                .filter(|job| job.state == JobState::Completed && !job.is(Fact::Erased))
                .map(crate::expectations::Job::result);
            let is_omitted = *state == Some(JobState::Completed) && result.is_none();
            (job.map(|job| (job.add.job.id.clone(), job.queue.name())), *state, result, is_omitted)
        });
        let rows = view
            .rows(0..u32::MAX, |_| true)
            .map(|row| (row.job, row.state, row.result, row.is_omitted));
        let ends = [JobState::Completed, JobState::Failed, JobState::Cancelled, JobState::Expired];
        let is_counted = |end| {
            view.counts.count_for(end) as usize
                == states.iter().filter(|state| **state == end).count()
        };
        let is_exact = rows.eq(expected)
            && (view.counts.total, view.counts.added as usize) == (known.items.total, states.len())
            && ends.map(Some).into_iter().chain([None]).all(is_counted);
        // The timeout itself cancels the unfinished children.
        let is_unchanged = view.is_read == known.outcome.is_some()
            && known.outcome.as_ref().is_none_or(|(_, first)| {
                first.iter().zip(&states).all(|(first, now)| first.is_none() || first == now)
            });
        self.users.require_of(parent, CountsAreExact, is_exact, "has rows unlike its children");
        self.users.require_of(parent, OutcomesReplay, is_unchanged, "has other rows than it read");
    }

    /// Checks that a parent or a batch waits for as long as its set is unfinished, and no longer.
    fn check_parent(&mut self, parent: usize, set: usize) {
        let (is_over, rows) = (self.is_over(parent, set), self.rows_of(parent, set));
        let (now, job) = (self.users.now, &mut self.users.jobs[parent]);
        let is_batch = job.is(Fact::Batch);
        let waiting_for = self.state.saved(&job.add.job.id).and_then(|saved| saved.waiting_for);
        let set = &mut job.sets[set];
        let is_waiting = waiting_for.is_some_and(|name| name.as_str() == set.name);
        let was_waiting = std::mem::replace(&mut set.is_awaited, is_waiting);
        let has_succeeded = is_over && rows.iter().all(|state| *state == Some(JobState::Completed));
        let may_go_on = match job.state {
            JobState::Cancelled | JobState::Expired => true,
            JobState::Completed => has_succeeded,
            JobState::Failed if is_batch => !has_succeeded && !rows.contains(&None),
            _ => !is_batch && (is_over || set.timeout_at.is_some_and(|at| at <= now)),
        };
        if is_waiting {
            self.users.require_of(
                parent,
                ParentsWake,
                !is_over,
                "still waits for finished children",
            );
        } else if was_waiting {
            self.users.require_of(
                parent,
                CallbacksComeLast,
                may_go_on,
                "went on before its children",
            );
        }
    }

    /// Cancels and discards all jobs of a copy of the state, and checks that no set or row outlasts them.
    pub(super) fn check_leaks(&mut self) {
        let (mut state, now) = (calls::restored(&self.state), self.users.now);
        let holds = invariants::check(&state).is_ok();
        self.users.require(CountsAreExact, holds, || "the state is inconsistent".into());
        for position in 0..self.users.jobs.len() {
            let job = self.users.jobs[position].add.job.id.clone();
            let discard = Operation {
                request_id: self.request_id(),
                action: Action::DiscardJob(job.clone()),
            };
            calls::apply(
                &mut state,
                now,
                vec![Command::Cancel(Cancel { job }), Command::Operate(discard)],
            );
        }
        // An unsuccessful child leaves within one retention after its parent.
        for hours in [1, 2] {
            calls::apply(&mut state, now + hours * 3_600_000, vec![]);
        }
        let is_of_set =
            |record: &Record| matches!(record, Record::Family(..) | Record::ChildRow(..));
        let (jobs, left) =
            (state.totals().total, state.freeze().records().filter(is_of_set).count());
        self.users.require(SetsLeave, jobs == 0 && left == 0, || {
            format!("{jobs} jobs and {left} sets or rows are left")
        });
    }
}
