//! Plays a history against the state machine, and reports each response and read to the expectations.

mod children;
mod erasures;
mod path;
mod pauses;
mod resuming;
mod scenarios;
mod workflows;

use std::collections::{BTreeMap, BTreeSet};

use state::*;

use crate::{
    calls::{self, AddCall},
    expectations::{Expectations, Fact, Invariant},
    features::{self, Feature, Pair},
    history::{End, JobAction, Queue, Setting, Step},
};

/// How long calls may be repeated, ms. Jobs and then tombstones stay twice as long, so that histories outlast them.
const REPEAT_MS: u64 = 3000;

pub(crate) struct Report {
    pub(crate) violations: BTreeMap<Invariant, String>,
    pub(crate) pairs: BTreeSet<Pair>,
}

/// Plays a history on this log version, and then lets healthy workers drain the queues.
pub(crate) fn run(version: u32, steps: &[Step]) -> Report {
    let limits = Limits {
        retention_ms: 2 * REPEAT_MS,
        tombstone_floor_ms: 0,
        operation_retention_ms: REPEAT_MS,
        steps_max: 3,
        ..Limits::default()
    };
    let mut run = Run { state: State::with_limits(limits), version, ..Run::default() };
    let first = if steps.contains(&Step::Upgrade) { 6 } else { version };
    run.send(vec![Command::SwitchVersion(Version(first))]);
    let resume = Queue::ALL.map(|queue| Step::Set(queue, Setting::Paused(false)));
    let create: &[Step] = if steps.first() == Some(&Step::PauseAll(true)) { &[] } else { &resume };
    for step in create.iter().chain(steps).chain(&resume) {
        run.step(step);
    }
    run.signal_all();
    run.drain();
    if run.sent.contains(&Feature::Children) {
        run.check_leaks();
    }
    if steps.iter().any(|step| matches!(step, Step::Erase(_))) {
        run.discard_all();
    }
    run.read_queues();
    let mut pairs = run.users.pairs();
    pairs.retain(|(one, other)| run.sent.contains(one) && run.sent.contains(other));
    Report { violations: run.users.violations, pairs }
}

/// A grant that a worker got.
#[derive(Clone)]
struct Delivery {
    job: usize,
    queue: Queue,
    lease: LeaseRef,
    deadline: u64,
    has_started: bool,
    is_held: bool,
    /// Whether the job's history has dropped the attempt, in a shortage or with its retention.
    is_forgotten: bool,
}

/// An acknowledged call.
#[derive(Clone)]
struct Call {
    at: u64,
    commands: Vec<Command>,
    reply: CommandReply,
    /// The deliveries that the call began or ended.
    deliveries: Vec<usize>,
}

#[derive(Default)]
struct Run {
    state: State,
    /// The jobs that have left the state.
    archive: Vec<JobView>,
    version: u32,
    users: Expectations,
    deliveries: Vec<Delivery>,
    /// The leases of cancelled jobs whose handlers haven't reported.
    cancelled: Vec<LeaseRef>,
    calls: Vec<Call>,
    /// The version at which an operator last read each job, and the job's deliveries until then.
    read_versions: BTreeMap<usize, (RecordVersion, usize)>,
    sent: BTreeSet<Feature>,
    adds: usize,
    requests: usize,
    is_short: bool,
    /// The latest time at which a stopped job is tried again.
    stopped_until: u64,
}

impl Run {
    fn step(&mut self, step: &Step) {
        let now = self.users.now;
        match *step {
            Step::Set(_, Setting::RatePer(..)) if self.state.version() < 10 => {}
            Step::Set(queue, setting) => {
                assert!(self.operate(calls::configure(queue, setting)));
                self.users.on_setting(queue, setting);
            }
            Step::Add(queue, ref options) => {
                self.adds += 1;
                let earlier: Vec<_> =
                    self.users.jobs.iter().map(|job| job.add.job.id.clone()).collect();
                self.add(&AddCall::new(self.adds, queue, options, &earlier));
            }
            Step::AddCrossed => self.add_crossed(),
            Step::PauseAll(is_paused) => self.pause_all(is_paused),
            Step::Unblock => self.unblock(),
            Step::Run(queue) => self.claim(queue, true, true),
            Step::RunWithoutGpu(queue) => self.claim(queue, false, true),
            Step::Prefetch(queue) => self.claim(queue, true, false),
            Step::End(position, end) => self.end(position, end),
            Step::Save(position, name) => self.save(position, name, true),
            Step::SaveLate(position, name) => self.save(position, name, false),
            Step::WaitFor(position, name, ms) => self.wait_for(position, name, ms),
            Step::Signal(position, name) => self.signal(position, name),
            Step::SignalAll => self.signal_all(),
            Step::SaveError(position, name, after) => self.fail_step(position, name, after),
            Step::Receive(position, name, ms) => self.receive(position, name, ms),
            Step::Send(position, topic) => self.send_message(position, topic),
            Step::Restart(position) => self.restart(position),
            Step::Proceed(position, step, code) => self.proceed(position, step, code),
            Step::Delete(position) => self.delete(position),
            Step::OnJob(position, action) => self.on_job(position, action),
            Step::OnMember(member, position, action) => self.on_member(member, position, action),
            Step::Gather(position, name, ref items, ms, after) => {
                self.gather(position, name, items, ms, after);
            }
            Step::StartBatch(ref items) => self.start_batch(items),
            Step::ContinueBatches => self.continue_batches(),
            Step::EvictRows => self.evict_rows(),
            Step::Purge(queue) => {
                assert!(self.operate(Action::PurgeQueue(queue.name())));
                for job in self
                    .users
                    .jobs
                    .iter_mut()
                    .filter(|job| job.queue == queue && !job.state.is_terminal())
                {
                    job.facts.insert(Fact::Final);
                    job.effects.insert(Feature::Purge);
                }
            }
            Step::PauseShare(queue, ms) => self.pause_share(queue, ms),
            Step::PauseQueue(queue, ms) => self.pause_queue(queue, ms),
            Step::Erase(position) => self.discard_finished(position),
            Step::Shortage(is_short) => {
                self.is_short =
                    self.send(vec![Command::SetShortage(is_short)]).is_some() && is_short;
                self.send(vec![Command::EvictFinishedJobs(EvictFinishedJobs {
                    max_jobs: 1,
                    with_results: true,
                })]);
            }
            Step::Retention(times, shortens_ids) => {
                let retention_ms = times * REPEAT_MS;
                self.operate(Action::SetRetention(SetRetention { retention_ms, shortens_ids }));
            }
            Step::Wait(ms) => return self.wait_until(now + ms),
            Step::WaitForDeadline(ms) => {
                return self.wait_until(
                    calls::next_tick(&self.state, now + 1000).saturating_add_signed(ms),
                );
            }
            Step::Repeat(position) => self.repeat(position),
            Step::Probe(queue) => self.probe(queue),
            Step::Restore => {
                let restored = calls::restored(&self.state);
                assert!(restored == self.state, "a snapshot restores another state");
                self.state = restored;
            }
            Step::Upgrade => self.upgrade(),
        }
        self.read();
    }

    fn send(&mut self, commands: Vec<Command>) -> Option<CommandReply> {
        if commands.iter().any(|command| calls::first_version_of(command) > self.state.version()) {
            return None;
        }
        self.sent.extend(commands.iter().flat_map(features::of_command));
        let result =
            calls::apply_and_archive(&mut self.state, self.users.now, commands, &mut self.archive);
        self.users.version = Version(self.state.version());
        result?.ok()
    }

    /// Sends a call that may be repeated later.
    fn call(&mut self, commands: Vec<Command>, deliveries: Vec<usize>) -> Option<CommandReply> {
        let reply = self.send(commands.clone())?;
        self.calls.push(Call { at: self.users.now, commands, reply: reply.clone(), deliveries });
        Some(reply)
    }

    fn request_id(&mut self) -> RequestId {
        self.requests += 1;
        self.requests.to_string().parse().unwrap()
    }

    fn operate(&mut self, action: Action) -> bool {
        let version = action.record().and_then(|record| self.state.version_of(&record));
        let operation = Operation { request_id: self.request_id(), action };
        let command = match version {
            Some(version) => Command::OperateIf(Box::new(operation), Precondition::Has(version)),
            None => Command::Operate(operation),
        };
        self.call(vec![command], vec![]).is_some()
    }

    /// Tries to change a job as an operator who read it at an earlier call, if it was delivered since.
    fn change_outdated(&mut self, position: usize) {
        let job = self.users.jobs[position].add.job.id.clone();
        let Some(version) = self.state.version_of(&RecordName::Job(job.clone())) else { return };
        let deliveries = self.deliveries.iter().filter(|delivery| delivery.job == position).count();
        let earlier = self.read_versions.insert(position, (version, deliveries));
        let Some((outdated, _)) = earlier.filter(|(_, before)| *before < deliveries) else {
            return;
        };

        let change = JobChange { priority: Some(1), ..JobChange::default() };
        let action = Action::ChangeJob(Box::new(ChangeJob { job, change, by: None }));
        let operation = Box::new(Operation { request_id: self.request_id(), action });
        let reply = self.send(vec![Command::OperateIf(operation, Precondition::Has(outdated))]);
        let invariant = Invariant::OutdatedChangesFail;
        self.users.require_of(position, invariant, reply.is_none(), "took an outdated change");
    }

    fn wait_until(&mut self, end: u64) {
        while self.users.now < end {
            self.users.now = calls::next_tick(&self.state, end);
            self.send(vec![]);
            self.read();
        }
    }

    fn upgrade(&mut self) {
        if self.state.version() < self.version {
            self.send(vec![Command::SwitchVersion(Version(self.version))]);

            self.users.violations.clear();
            self.users.has_legacy_periods =
                self.sent.contains(&Feature::Rates) && !self.deliveries.is_empty();
            for job in &mut self.users.jobs {
                job.facts.insert(Fact::Legacy);
                job.facts.remove(&Fact::Final);
                job.not_before = 0;
            }
        }
    }

    /// Reads every job.
    fn read(&mut self) {
        for position in 0..self.users.jobs.len() {
            let id = &self.users.jobs[position].add.job.id;
            let Some(outline) = self.state.outline(id) else { continue };
            let why = self.state.explain_wait(id);
            self.follow_family(position, outline.state, why.is_some());
            let job = &mut self.users.jobs[position];
            job.effects.extend(why.iter().flat_map(|why| &why.obstacles).filter_map(|reason| {
                match reason {
                    WaitReason::Delayed { .. } if job.due_at > self.users.now => {
                        Some(Feature::Delay)
                    }
                    WaitReason::Dependencies { .. } => Some(Feature::Dependencies),
                    WaitReason::Group { .. } => Some(Feature::Groups),
                    WaitReason::Rate { .. } | WaitReason::ShareRate { .. } => Some(Feature::Rates),
                    WaitReason::Paused | WaitReason::SharePaused { .. } => Some(Feature::Pauses),
                    WaitReason::PausedUntil { .. } => Some(Feature::QueuePauses),
                    _ => None,
                }
            }));
            let is_default = self.state.retention().retention_ms == 2 * REPEAT_MS;
            job.effects
                .extend((outline.state.is_terminal() && !is_default).then_some(Feature::Retention));
            let is_leased = |state| matches!(state, JobState::Claimed | JobState::Running);
            let has_ended = is_leased(job.state) && !is_leased(outline.state);
            job.effects.extend((has_ended && self.is_short).then_some(Feature::Shortage));
            for (age, delivery) in self
                .deliveries
                .iter_mut()
                .rev()
                .filter(|delivery| delivery.job == position)
                .enumerate()
            {
                delivery.is_forgotten |= age > 0 && (has_ended && self.is_short || why.is_none());
                let was_held = has_ended && std::mem::take(&mut delivery.is_held);
                if was_held && job.is(Fact::Final) && self.state.version() >= 10 {
                    job.runs_until = job.runs_until.max(delivery.deadline);
                    self.cancelled.push(delivery.lease.clone());
                } else if was_held && !job.is(Fact::Final) {
                    job.effects.insert(Feature::LostLeases);
                    if job.add.conditions.run_max_ms.is_some() {
                        job.effects.insert(Feature::RunMax);
                    } else {
                        job.lose_lease(self.state.version(), self.users.now);
                    }
                }
            }
            self.users.on_read(position, Queue::named(&outline.queue.unwrap()), outline.state);
            if why.is_some() {
                self.read_saved(position);
            }
        }
        if self.sent.contains(&Feature::Children) {
            self.read_sets();
        }
    }

    fn add(&mut self, add: &AddCall) {
        let reply =
            if add.by_schedule { self.fire(add) } else { self.call(vec![add.command()], vec![]) };
        let (id, route) = match reply {
            Some(CommandReply::Added(mut jobs)) => (jobs.remove(0).id, None),
            Some(CommandReply::AddedTo { job, .. }) => (job, Some(Feature::Sqs)),
            Some(CommandReply::ScheduleChanged { mut jobs, .. }) if !jobs.is_empty() => {
                (jobs.remove(0), Some(Feature::Schedules))
            }
            _ => return,
        };
        let job = self.users.on_add(add, &id);
        let token = (add.by_token && !add.by_schedule).then_some(Feature::Tokens);
        self.users.jobs[job].effects.extend(route.into_iter().chain(token));
    }

    /// Adds a job through a schedule that has missed a time.
    fn fire(&mut self, add: &AddCall) -> Option<CommandReply> {
        let schedule: ScheduleName = "schedule".parse().unwrap();
        let overlap =
            if self.adds.is_multiple_of(3) { OverlapPolicy::Skip } else { OverlapPolicy::Add };
        if self.state.schedule(&schedule).is_some_and(|known| known.job.queue != add.job.queue) {
            assert!(self.operate(Action::DeleteSchedule(schedule.clone())));
        }
        let is_set = self.operate(Action::SetSchedule(Box::new(SetSchedule {
            schedule: schedule.clone(),
            recurrence: Recurrence::Every(1),
            job: add.job.clone(),
            conditions: add.conditions.clone(),
            missed: MissedRunPolicy::Last,
            overlap,
            is_paused: None,
            next: Some(WallMs(0)),
        })));
        if !is_set {
            assert!(add.cost() > 1, "only a cost above a rate is a reason to refuse a schedule");
            return None;
        }

        let next = |state: &State| state.schedule(&schedule).unwrap().next.unwrap();
        let from = next(&self.state);
        let times = vec![(WallMs(from.0 + 1), add.job.id.clone())];
        let fire = FireSchedule {
            schedule: schedule.clone(),
            from,
            times,
            missed: 1,
            next: Some(WallMs(from.0 + 2)),
        };
        let reply = self.send(vec![Command::FireSchedule(Box::new(fire))]);
        let overlaps = self
            .users
            .jobs
            .iter()
            .any(|job| job.add.by_schedule && job.source.is_none() && !job.state.is_terminal());
        let holds = self.state.outline(&add.job.id).is_some()
            || next(&self.state) == from
            || overlap == OverlapPolicy::Skip && overlaps;
        self.users.require(Invariant::NoSilentLoss, holds, || {
            "a schedule moved on without its job".into()
        });
        reply
    }

    fn claim(&mut self, queue: Queue, has_gpu: bool, starts: bool) {
        // Neither a stop nor a low concurrency may affect the worker's leases or its claim.
        let (worker, concurrency) = ("worker".parse().unwrap(), 1.try_into().ok());
        if self.requests.is_multiple_of(4) {
            self.send(vec![Command::Announce(Announcement {
                worker,
                concurrency,
                is_stopped: true,
            })]);
        }
        let claim = calls::claim(queue, if starts { 1 } else { 2 }, has_gpu, self.request_id());
        let grants = calls::grants(self.call(vec![claim], vec![]).map(Ok));
        for job in &mut self.users.jobs {
            let is_passed_over = !has_gpu
                && !job.add.conditions.needs.is_empty()
                && (job.queue, job.state) == (queue, JobState::Pending);
            job.effects.extend(is_passed_over.then_some(Feature::Needs));
        }
        if grants.is_empty() {
            self.calls.pop();
            self.users.on_empty_claim(queue, has_gpu);
        }
        for grant in grants {
            self.users.on_grant(&grant);
            let job = self.users.position(&grant.job);
            self.users.jobs[job]
                .effects
                .extend(grant.payload.bytes.stored().map(|_| Feature::LongPayloads));
            self.users.jobs[job].unstarted.retain(|_| !starts);
            self.calls.last_mut().unwrap().deliveries.push(self.deliveries.len());
            let lease = LeaseRef { job: grant.job, token: grant.token };
            self.deliveries.push(Delivery {
                job,
                queue,
                lease,
                deadline: grant.deadline.0,
                has_started: starts,
                is_held: true,
                is_forgotten: false,
            });
        }
    }

    fn end(&mut self, position: usize, end: End) {
        let fits = |delivery: &Delivery| {
            delivery.is_held && !(end == End::Unstarted && delivery.has_started)
        };
        let held: Vec<usize> =
            (0..self.deliveries.len()).filter(|number| fits(&self.deliveries[*number])).collect();
        if let Some(position) = position.checked_rem(held.len()) {
            self.end_delivery(held[position], end);
        } else {
            self.report_cancelled();
        }
    }

    /// Lets the handlers of all cancelled jobs end.
    fn report_cancelled(&mut self) {
        for lease in std::mem::take(&mut self.cancelled) {
            let position = self.users.position(&lease.job);
            self.users.jobs[position].runs_until = 0;
            self.send(vec![Command::Release(Release { lease, delay_ms: 0 })]);
        }
    }

    fn end_delivery(&mut self, delivery: usize, end: End) {
        if let End::Outage { ms, counts } = end {
            return self.report_outage(delivery, ms, counts);
        }
        self.deliveries[delivery].is_held = false;
        let Delivery { job, queue, lease, .. } = self.deliveries[delivery].clone();
        let (now, job, limits) =
            (self.users.now, &mut self.users.jobs[job], &mut self.users.queues[queue as usize]);
        let error = Some(job.error().into());
        let fail =
            |retry| Command::Fail(Fail { lease: lease.clone(), error: error.clone(), retry });
        let release = |delay_ms| Command::Release(Release { lease: lease.clone(), delay_ms });
        job.unstarted.retain(|_| end == End::Unstarted);
        job.facts.extend((end == End::Unstarted).then_some(Fact::Lost));
        let is_snooze = matches!(end, End::Snooze(1..) | End::RetryAfter { counts: false, .. });
        if is_snooze {
            job.snooze_steps(lease.token);
        }
        let lacks_children = job.sets.iter().any(|set| !set.is_dropped && !set.is_whole());
        job.facts.extend((is_snooze && lacks_children).then_some(Fact::BackedOff));
        job.attempts -= u32::from(matches!(
            end,
            End::Snooze(_) | End::Unstarted | End::RetryAfter { counts: false, .. }
        ));
        let mut commands = match end {
            End::Complete => {
                job.facts.extend(
                    [Fact::Final]
                        .into_iter()
                        .chain((queue != Queue::Dead).then_some(Fact::Succeeded)),
                );
                let result = Some(job.result());
                vec![Command::Complete(Complete { lease, result, follow_ups: vec![] })]
            }
            End::Fail | End::Outage { .. } => vec![fail(Retry::Backoff)],
            End::FailForGood => {
                job.facts.insert(Fact::Refused);
                vec![fail(Retry::Never)]
            }
            End::Snooze(ms) => {
                job.effects.insert(Feature::Snooze);
                if ms == 0 {
                    job.interrupt(self.state.version(), now);
                }
                vec![release(ms)]
            }
            End::RetryAfter { ms, counts } => {
                // A parent that has added only some of its children wakes when those have ended.
                if counts || !lacks_children {
                    job.not_before = now + ms;
                }
                if job.add.conditions.share.is_some() {
                    limits.share.paused_until = limits.share.paused_until.max(now + ms);
                }
                let pause = Command::PauseShare(PauseShare { lease: lease.clone(), ms });
                vec![pause, if counts { fail(Retry::After(ms)) } else { release(ms) }]
            }
            End::Unstarted => {
                job.effects.insert(Feature::Prefetch);
                limits.whole.refund(lease.token);
                limits.share.refund(lease.token);
                vec![calls::release_unstarted(&self.state, lease)]
            }
            End::Reveal => {
                job.lose_lease(self.state.version(), now);
                job.effects.insert(Feature::Sqs);
                return assert!(
                    self.send(vec![Command::SetLease(SetLease { lease, lease_ms: 0 })]).is_some()
                );
            }
        };
        if job.add.by_token && queue != Queue::Dead {
            job.effects.insert(Feature::Tokens);
            commands = commands.into_iter().map(calls::by_token).collect();
        }
        assert!(self.call(commands, vec![delivery]).is_some(), "a lease holder's call was refused");
    }

    /// The SQS API acknowledges every delete on a standard queue.
    fn delete(&mut self, position: usize) {
        let Some(position) = position.checked_rem(self.deliveries.len()) else { return };
        let Delivery { job, queue, lease, is_held, is_forgotten, .. } =
            self.deliveries[position].clone();
        if is_held {
            return self.end_delivery(position, End::Complete);
        }
        let cancel = Command::CancelByToken(CancelByToken { lease, queue: queue.name() });
        let by_token = self.users.jobs[job].add.by_token && queue != Queue::Dead;
        let is_cancelled =
            self.send(vec![if by_token { calls::by_token(cancel) } else { cancel }]).is_some();
        let has_dependents = self.users.dependents(job).any(|job| job.state == JobState::Blocked);
        let job = &mut self.users.jobs[job];
        job.effects.extend(is_cancelled.then_some(Feature::Sqs));
        if is_cancelled
            || !(has_dependents
                || job.child_of.is_some()
                || is_forgotten
                || job.is(Fact::Requeued)
                || job.state.is_terminal())
        {
            job.facts.insert(Fact::Final);
        }
    }

    fn on_job(&mut self, position: usize, action: JobAction) {
        let Some(position) = position.checked_rem(self.users.jobs.len()) else { return };
        self.change_outdated(position);
        let (id, source) =
            (self.users.jobs[position].add.job.id.clone(), self.users.jobs[position].source);
        let change =
            |change| Action::ChangeJob(Box::new(ChangeJob { job: id.clone(), change, by: None }));
        let none = JobChange::default();
        let is_stopped = self.state.saved(&id).is_some_and(|saved| saved.stop.is_some());
        let is_done = match action {
            JobAction::Cancel => self.send(vec![Command::Cancel(Cancel { job: id })]).is_some(),
            JobAction::Discard => self.discard(position),
            JobAction::Retry => self.operate(Action::RetryJob(id)),
            JobAction::RetryIgnoringDependencies => {
                self.operate(Action::RetryIgnoringDependencies(id))
            }
            JobAction::RetryFrom(name) => self.operate(Action::RetryFrom {
                job: id,
                from: name.map(|name| name.parse().unwrap()),
                dependencies: Dependencies::Await,
            }),
            JobAction::RetryOnly(name) => {
                let (names, dependencies) = (vec![name.parse().unwrap()], Dependencies::Await);
                self.state.version() >= 9
                    && self.operate(Action::RetryOnly { job: id, names, dependencies })
            }
            JobAction::MoveBack => self.operate(Action::MoveBack { job: id, by: None }),
            JobAction::Move(queue) => {
                self.operate(change(JobChange { queue: Some(queue.name()), ..none }))
            }
            JobAction::Delay(ms) => {
                self.operate(change(JobChange { delay: Some(Delay::For(ms)), ..none }))
            }
            JobAction::Priority(priority) => {
                self.operate(change(JobChange { priority: Some(priority), ..none }))
            }
        };
        let (now, job) = (self.users.now, &mut self.users.jobs[position]);
        match action {
            _ if !is_done => {}
            JobAction::Cancel => _ = job.facts.insert(Fact::Final),
            JobAction::Discard => _ = job.facts.insert(Fact::Discarded),
            JobAction::Retry | JobAction::RetryIgnoringDependencies if is_stopped => {
                self.record_retry_of_stopped(position);
            }
            JobAction::Retry | JobAction::RetryIgnoringDependencies => {
                job.effects.insert(Feature::Retry);
                self.users.on_retry(position, action != JobAction::Retry);
            }
            JobAction::RetryFrom(name) => {
                // A waiting dead letter moves back.
                job.queue = source.filter(|_| !job.state.is_terminal()).unwrap_or(job.queue);
                job.forget_from(name, self.state.version());
                self.users.on_retry(position, false);
            }
            JobAction::RetryOnly(name) => {
                job.queue = source.filter(|_| !job.state.is_terminal()).unwrap_or(job.queue);
                job.forget_only(name);
                self.users.on_retry(position, false);
            }
            JobAction::MoveBack => {
                job.queue = source.expect("only a dead letter can move back");
                self.users.on_retry(position, false);
            }
            JobAction::Move(queue) if queue != job.queue => {
                job.effects.insert(Feature::Change);
                job.facts.insert(Fact::Requeued);
                job.queue = queue;
                job.make_due(job.due_at.max(now), now);
                if source.is_some() && !job.state.is_terminal() {
                    job.restart(now);
                }
            }
            JobAction::Delay(ms) => {
                job.effects.insert(Feature::Change);
                let is_untried = job.attempts == 0 && source.is_none();
                (job.not_before, job.delayed_until) = (0, if is_untried { now + ms } else { 0 });
                job.make_due(now + ms, now);
            }
            JobAction::Move(_) | JobAction::Priority(_) => {}
        }
    }

    fn repeat(&mut self, position: usize) {
        let Some(call) = self.calls.iter().rev().nth(position).cloned() else { return };
        let is_claim = matches!(call.reply, CommandReply::Claimed(_));
        let is_outside_window = |delivery: &usize| {
            let Delivery { job, lease, is_held, is_forgotten, .. } = &self.deliveries[*delivery];
            // Neither a tombstone nor the short record of a shortage has a claim's request id.
            let lacks_claim = self.state.explain_wait(&lease.job).is_none()
                || self.users.jobs[*job].effects.contains(&Feature::Shortage);
            *is_forgotten || is_claim && !is_held && lacks_claim
        };
        if call.at + REPEAT_MS <= self.users.now
            || call.deliveries.iter().any(is_outside_window)
            || self.may_have_forgotten(&call.commands[0])
        {
            return;
        }
        let reads = |state: &State| {
            (state.rev(), state.deadlines(), state.list(&Filter::default(), None, 100))
        };
        let before = reads(&self.state);
        let mut commands = call.commands.clone();
        if let ([Command::AddWithConditions(add)], 7..) = (&mut commands[..], self.state.version())
        {
            add.jobs[0].tags.insert("traceparent".into(), "of the repeat".into());
        }
        let reply = self.send(commands);
        // Version 6 stored no source queue in a tombstone.
        let is_legacy = self
            .users
            .jobs
            .iter()
            .any(|job| job.is(Fact::Legacy) && job.source.is_some() && job.state.is_terminal());
        let is_same =
            reply.as_ref().map_or(is_legacy, |reply| essence(reply) == essence(&call.reply));
        let holds = is_same && before == reads(&self.state);
        self.users.require(Invariant::RepeatsAreHarmless, holds, || {
            format!("{} was repeated, and got {reply:?}", essence(&call.reply))
        });
    }

    fn probe(&mut self, queue: Queue) {
        // An unstarted job has still been the probe after a pause. It has also used its share's turn, so other costs come next.
        if self.users.queues[queue as usize].whole.awaits_probe() || self.users.highest_cost > 1 {
            return;
        }
        let (now, request_id) = (self.users.now, self.request_id());
        let mut probed = calls::restored(&self.state);
        for grant in calls::grants(calls::apply(
            &mut probed,
            now,
            vec![calls::claim(queue, 1, true, request_id)],
        )) {
            // A replaced job that was only kept for its dependents ends at any release.
            if self.users.jobs[self.users.position(&grant.job)].is(Fact::Replaced) {
                return;
            }
            let release =
                calls::release_unstarted(&probed, LeaseRef { job: grant.job, token: grant.token });
            calls::apply(&mut probed, now, vec![release]);
        }
        let claim = calls::claim(queue, 100, true, self.request_id());
        let future = |mut state: State| {
            let claimable =
                calls::grants(calls::apply(&mut calls::restored(&state), now, vec![claim.clone()]))
                    .len();
            while state.clock().0 < now + 5000 {
                let at = calls::next_tick(&state, now + 5000);
                calls::apply(&mut state, at, vec![]);
            }
            let jobs = state.list(&Filter::default(), None, 100).items.into_iter();
            (
                claimable,
                jobs.map(|job| (job.state, job.attempts_used, job.finished_at)).collect::<Vec<_>>(),
            )
        };
        let (with, without) = (future(probed), future(calls::restored(&self.state)));
        self.users.require(Invariant::UnstartedIsFree, with == without, || {
            format!("an unstarted claim turned {without:?} into {with:?}")
        });
    }

    fn drain(&mut self) {
        let mut active_at = self.users.now.max(self.stopped_until);
        // A batch whose adder has crashed fails after the default retention. A parent backs off for half the time since its page.
        let for_sets = self.sent.contains(&Feature::Children).then_some(active_at / 2);
        let idle_ms = 5000 + for_sets.map_or(0, |ms| ms.max(2 * REPEAT_MS));
        while self.users.now < active_at + idle_ms
            && self.users.jobs.iter().any(|job| !job.state.is_terminal())
        {
            let before = self.deliveries.len();
            self.report_cancelled();
            self.read();
            for queue in Queue::ALL {
                if self
                    .users
                    .jobs
                    .iter()
                    .any(|job| (job.queue, job.state) == (queue, JobState::Pending))
                {
                    self.step(&Step::Run(queue));
                }
            }
            while self.deliveries.iter().any(|delivery| delivery.is_held) {
                self.step(&Step::End(0, End::Complete));
            }
            if self.deliveries.len() > before {
                active_at = active_at.max(self.users.now);
            } else {
                self.wait_until(self.users.now + 700);
            }
        }
        self.users.on_drained();
    }
}

/// The part of a reply that a repeat must have, too. The job's current state may differ.
fn essence(reply: &CommandReply) -> String {
    match reply {
        CommandReply::Added(jobs) => format!("the add of {}", jobs[0].id),
        CommandReply::AddedTo { job, .. } => format!("the add of {job}"),
        CommandReply::Claimed(jobs) => {
            let tokens = jobs.iter().map(
                |(ClaimedJob::Granted(Grant { token, .. }) | ClaimedJob::Lost { token, .. })| token,
            );
            format!("the claim of {:?}", tokens.collect::<Vec<_>>())
        }
        reply => format!("{reply:?}").replace("Duplicate", "First"),
    }
}
