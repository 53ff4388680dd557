//! What is seen.

use std::{collections::BTreeSet, sync::Arc};

use state::{
    AttemptEnd, AttemptView, DependencyView, Filter, HeldJobs, JobId, JobNumber, JobOrTombstone,
    JobState, JobView, LeaseView, QueueName, QueueTotals, QueueView, Token, TombstoneView, Totals,
    WallMs, WorkerId, WorkerView,
};

use super::{Attempt, Job, Model, Rule, Worker};

impl Model {
    pub(crate) fn found(&self, id: &JobId) -> Option<JobOrTombstone> {
        if let Some(job) = self.jobs.iter().find(|job| job.new.id == *id) {
            return Some(JobOrTombstone::Job(Box::new(self.view(job))));
        }
        let grave = self.graves.iter().find(|grave| grave.new.id == *id)?;
        Some(JobOrTombstone::Tombstone(TombstoneView {
            id: id.clone(),
            state: grave.state,
            queue: grave.queue.clone().filter(|_| !self.ignores(Rule::TombstoneQueues)),
            token: grave.last.as_ref().map(|attempt| Token(attempt.token)),
            result: grave.result.clone(),
            dead_letter_of: grave.dead_letter_of.clone(),
        }))
    }

    /// The dependencies that are still known, in the job's order.
    pub(crate) fn dependencies(&self, job: &Job) -> Vec<DependencyView> {
        let view = |id: &JobId| {
            let of_job = self.position_of(id).map(|at| &self.jobs[at].result);
            let state = self.state_for_dependents(id)?;
            Some(DependencyView {
                id: id.clone(),
                state,
                queue: self.queue_of(id).filter(|_| !self.ignores(Rule::DependencyQueues)).cloned(),
                result: of_job
                    .or_else(|| Some(&self.grave_of(id)?.result))?
                    .clone()
                    .filter(|_| state != JobState::Failed),
            })
        };
        self.own_dependencies(job).iter().filter_map(view).collect()
    }

    /// The job's dependencies, without the ids that a later job of another tenant has taken.
    pub(super) fn own_dependencies(&self, job: &Job) -> Vec<JobId> {
        job.new.depends_on.iter().filter(|id| !self.is_taken_from(job, id)).cloned().collect()
    }

    pub(super) fn is_taken_from(&self, job: &Job, id: &JobId) -> bool {
        !self.ignores(Rule::DependenciesApart)
            && self.jobs.iter().filter(|job| job.new.id == *id).any(|other| {
                let is_later = other.number > job.number && other.added_at != job.added_at;
                is_later && other.new.queue != job.new.queue && (other.is_local || job.is_local)
            })
    }

    pub(super) fn error_of(&self, job: &Job) -> Option<Arc<str>> {
        let is_superseded = job.marks.is_superseded && job.state_seen() == JobState::Cancelled;
        let superseded =
            is_superseded.then_some("superseded by a newer job with the same unique key");
        let unsaved = (job.is_unsaved && job.state_seen() == JobState::Failed).then_some(
            "its attempt ended while the cluster had no space for its latest steps. Check what they did, and retry it \
             with --from STEP or --fresh",
        );
        let ends = job.attempts.iter().rev().filter_map(|attempt| attempt.end.as_ref());
        let mut failures = ends.filter(|end| {
            end.how != AttemptEnd::Released || self.ignores(Rule::ReasonsAreNoErrors)
        });
        job.doomed
            .as_deref()
            .or(unsaved)
            .or(superseded)
            .map(Arc::from)
            .or_else(|| failures.find_map(|end| end.error.clone()))
    }

    fn is_retrying(&self, job: &Job) -> bool {
        let JobView { state, attempts, attempts_used, .. } = self.view(job);
        let end = attempts.last().and_then(|attempt| attempt.end).filter(|_| attempts_used > 0);
        let has_step = job.errors().any(|item| !item.failure.is_final)
            && self.follows(Rule::FilterByStepRetry);
        matches!(state, JobState::Scheduled | JobState::Pending)
            && (has_step
                || matches!(
                    end,
                    Some(AttemptEnd::Failed | AttemptEnd::Expired | AttemptEnd::WorkerDown)
                ))
    }

    fn is_paused(&self, job: &Job) -> bool {
        let by_share = job.share().is_some_and(|share| self.pauses.contains_key(&share));
        self.is_queue_paused(&job.new.queue) || by_share && !self.ignores(Rule::FilterByPause)
    }

    pub(crate) fn view(&self, job: &Job) -> JobView {
        JobView {
            number: JobNumber(job.number),
            id: job.new.id.clone(),
            queue: job.new.queue.clone(),
            work_type: job.new.work_type.clone(),
            priority: job.new.priority,
            state: job.state_seen(),
            payload: job.payload(),
            tags: job.new.tags.clone(),
            lease_ms: job.lease_default_ms,
            max_attempts: self.shown_attempts(job),
            attempts_used: job.used,
            attempts_lost: job.lost,
            attempts: job.attempts.iter().map(attempt_view).collect(),
            result: job.result.clone(),
            depends_on: job.new.depends_on.clone(),
            group: job.new.group.clone(),
            error: self.error_of(job),
            progress: job.progress.clone(),
            added_at: WallMs(job.added_at),
            run_at: job.run_at().map(WallMs),
            lease: job.is_leased().then(|| {
                let attempt = job.attempts.last().unwrap();
                LeaseView {
                    holder: attempt.claim.worker.clone(),
                    token: Token(attempt.token),
                    lease_expires_in_ms: job.deadline.saturating_sub(self.clock),
                }
            }),
            finished_at: match job.purge {
                Some(purge) => Some(WallMs(purge.at)),
                None => job.phase.is_terminal().then_some(WallMs(job.finished_at)),
            },
            conditions: job.held_to.clone(),
            edits: job.edits.clone(),
            dead_letter_of: job.dead_letter_of().cloned(),
            waiting_for: job.waiting_for().cloned(),
        }
    }

    /// The jobs that these workers hold, oldest grant first.
    pub(super) fn held_by(&self, is_one: impl Fn(&WorkerId) -> bool) -> Vec<&Job> {
        let holds =
            |job: &&Job| job.is_leased() && is_one(&job.attempts.last().unwrap().claim.worker);
        let mut held: Vec<&Job> = self.jobs.iter().filter(holds).collect();
        held.sort_by_key(|job| job.attempts.last().unwrap().token);
        held
    }

    pub(crate) fn for_worker(&self, worker: &WorkerId, limit: usize) -> HeldJobs {
        self.first_of(&self.held_by(|holder| holder == worker), limit)
    }

    pub(crate) fn for_name(&self, name: &WorkerId, limit: usize) -> HeldJobs {
        self.first_of(&self.held_by(|holder| self.has_name(holder, name, Rule::HeldByName)), limit)
    }

    fn first_of(&self, held: &[&Job], limit: usize) -> HeldJobs {
        HeldJobs {
            count: held.len(),
            jobs: held.iter().take(limit).map(|job| self.view(job)).collect(),
        }
    }

    pub(crate) fn totals(&self) -> Totals {
        let mut totals = Totals { total: self.jobs.len() as u64, ..Totals::default() };
        totals.tombstones = self.graves.len() as u64;
        for queue in &self.queues {
            totals.queues.insert(queue.name.clone(), self.totals_of(&queue.name));
        }
        for job in &self.jobs {
            *totals.by_status.entry(job.state_seen()).or_default() += 1;
            *totals.by_type.entry(job.new.work_type.clone()).or_default() += 1;
        }
        totals
    }

    fn totals_of(&self, name: &QueueName) -> QueueTotals {
        let mut totals =
            QueueTotals { is_paused: self.is_queue_paused(name), ..QueueTotals::default() };
        for job in self.jobs.iter().filter(|job| job.new.queue == *name) {
            *totals.by_status.entry(job.state_seen()).or_default() += 1;
            totals.unfinished += u64::from(job.is_unfinished());
            if job.state_seen() == JobState::Pending && totals.oldest_pending.is_none() {
                totals.oldest_pending = Some(WallMs(job.pending_since.unwrap_or(job.added_at)));
            }
        }
        QueueTotals { demand: self.demand(name), ..totals }
    }

    /// Starts one ready job after another, in thought, while the limits allow it.
    fn demand(&self, name: &QueueName) -> u64 {
        let (settings, limits) = (self.settings(name), self.share_limits(name));
        let of_queue = || (0..self.jobs.len()).filter(|at| self.jobs[*at].new.queue == *name);
        let is_leased = |at: &usize| {
            matches!(self.jobs[*at].state_seen(), JobState::Claimed | JobState::Running)
        };
        let (mut started, mut is_any_waiting) = (Vec::new(), false);
        let most = self.starts_per_second(name);
        for at in of_queue().filter(|at| !self.is_queue_paused(name) && self.is_ready(*at)) {
            let share = self.jobs[at].share();
            let mut fits = most.is_none_or(|most| started.len() < most);
            if limits.max_leased.is_none() && limits.rate.is_none() {
                // What is left of a period doesn't count once its rate was removed.
                if !self.has_open_share(at) && !self.ignores(Rule::DemandOmitsPausedShares) {
                    continue;
                }
            } else if let Some(key) = &share {
                if self.pauses.contains_key(key) && !self.ignores(Rule::DemandOmitsPausedShares) {
                    continue;
                }
                let before = started.iter().filter(|other| **other == share).count() as u64;
                // In version 6, a period lasts until an entry applies its end.
                let stored = self.periods.get(key).cloned();
                let period = if self.version < 7 { stored } else { self.current_period(key) };
                let left = period.map(|period| period.starts_left()).or(limits.rate);
                fits &= limits.max_leased.is_none_or(|most| self.leases_of(key) + before < most)
                    && left.is_none_or(|left| before < u64::from(left));
            }
            is_any_waiting = true;
            started.extend(fits.then_some(share));
        }
        let demand = (of_queue().filter(is_leased).count() + started.len()) as u64;
        demand.max(is_any_waiting.into()).min(settings.max_leased.unwrap_or(u64::MAX))
    }

    pub(crate) fn queue(&self, name: &QueueName) -> Option<QueueView> {
        let queue = self.existing(name).ok()?;
        let can_start = |at: usize| {
            self.jobs[at].new.queue == *name && self.is_ready(at) && self.has_open_share(at)
        };
        let on_the_wall = |at: u64| WallMs(self.wall + at.saturating_sub(self.clock));
        Some(QueueView {
            is_claimable: self.is_open(name) && (0..self.jobs.len()).any(can_start),
            name: name.clone(),
            settings: queue.settings.clone(),
            rate_period_ms: queue.throttle.period_ms,
            paused_until: queue.throttle.paused_until.map(on_the_wall),
            totals: self.totals_of(name),
            bytes: self.bytes_in(name),
            placement: queue.placement,
            share_limits: queue.share_limits,
            retry_policy: queue.retry_policy.clone(),
            notes: queue.notes.clone().into(),
        })
    }

    pub(crate) fn queues(&self) -> Vec<QueueView> {
        let mut views: Vec<_> =
            self.queues.iter().filter_map(|queue| self.queue(&queue.name)).collect();
        views.sort_by_key(|view| view.name.clone());
        views
    }

    /// All workers of a name are shown as one, with the labels and the session of the worker that was seen last.
    pub(crate) fn workers(&self) -> Vec<WorkerView> {
        let view = |name: WorkerId| {
            let is_named = |id: &WorkerId| self.has_name(id, &name, Rule::WorkersAsOne);
            let named = || self.workers.iter().filter(|worker| is_named(&worker.id));
            let is_stopped = named().all(|worker| worker.is_stopped);
            let displayed = named().filter(|worker| {
                is_stopped || !worker.is_stopped || self.ignores(Rule::StopsApart)
            });
            let announced = named()
                .filter(|worker| worker.concurrency.is_some())
                .min_by_key(|worker| &worker.id);
            let last: &Worker = displayed.max_by_key(|worker| (worker.seen, &worker.id))?;
            Some(WorkerView {
                id: name.clone(),
                labels: last.labels.clone(),
                session: last.session,
                is_down: last.session.is_some() && last.over == last.session,
                is_draining: named().any(|worker| worker.draining),
                held: self.held_by(is_named).len(),
                seen_at: WallMs(last.seen_at),
                concurrency: announced.and_then(|worker| worker.concurrency),
                is_stopped: last.is_stopped,
            })
        };
        let names: BTreeSet<WorkerId> =
            self.workers.iter().map(|worker| worker.id.plain()).collect();
        names.into_iter().filter_map(view).collect()
    }

    /// The whole list, from one job on.
    pub(crate) fn list(&self, filter: &Filter, after: Option<JobNumber>) -> Vec<JobView> {
        let Filter { queue, states, work_type, tags, worker, error, text, .. } = filter;
        let has = |within: &str, part: &Option<String>| {
            part.as_ref().is_none_or(|part| within.to_lowercase().contains(&part.to_lowercase()))
        };
        let fits = |job: &&Job| {
            after.is_none_or(|after| job.number > after.0)
                && queue.as_ref().is_none_or(|queue| job.new.queue == *queue)
                && (states.is_empty() || states.contains(&job.state_seen()))
                && work_type.as_ref().is_none_or(|work_type| job.new.work_type == *work_type)
                && tags.iter().all(|(key, value)| job.new.tags.get(key) == Some(value))
                && (text.is_none()
                    || has(
                        str::from_utf8(job.new.payload.bytes.inline_bytes().unwrap()).unwrap(),
                        text,
                    ))
                && (error.is_none()
                    || self.view(job).error.is_some_and(|of_job| has(&of_job, error)))
                && worker.as_ref().is_none_or(|worker| {
                    let last = job.attempts.last().map(|attempt| &attempt.claim.worker);
                    last.is_some_and(|last| self.has_name(last, worker, Rule::FilterByName))
                })
                && (filter.share.is_none()
                    || filter.share == job.held_to.share
                    || self.ignores(Rule::FilterByShare))
                && filter.is_paused.is_none_or(|is_paused| self.is_paused(job) == is_paused)
                && filter.is_retrying.is_none_or(|is_retrying| self.is_retrying(job) == is_retrying)
                && (!filter.only_dead_letters
                    || job.dead_letter_of().is_some()
                    || self.ignores(Rule::FilterByMark))
                && filter.added_before.is_none_or(|before| job.added_at < before.0)
                && filter.added_since.is_none_or(|since| job.added_at >= since.0)
                && filter.ended_since.is_none_or(|since| {
                    // What a purge called off has ended once it is cleared.
                    job.phase.is_terminal() && job.finished_at >= since.0
                })
                && filter
                    .ended_before
                    .is_none_or(|before| job.phase.is_terminal() && job.finished_at < before.0)
        };
        self.jobs.iter().filter(fits).map(|job| self.view(job)).collect()
    }

    /// What has ended, and is cleared if it was purged, the last one first.
    pub(crate) fn history(&self, state: Option<JobState>, limit: usize) -> Vec<JobView> {
        let fits =
            |job: &&Job| job.phase.is_terminal() && state.is_none_or(|state| job.phase == state);
        let mut ended: Vec<_> = self.jobs.iter().filter(fits).collect();
        ended.sort_by_key(|job| std::cmp::Reverse((job.buried_from, job.number)));
        ended.into_iter().take(limit).map(|job| self.view(job)).collect()
    }
}

fn attempt_view(attempt: &Attempt) -> AttemptView {
    let end = attempt.end.as_ref();
    AttemptView {
        attempt: attempt.number,
        token: Token(attempt.token),
        worker: attempt.claim.worker.clone(),
        claimed_at: WallMs(attempt.claimed_at),
        ended_at: end.map(|end| WallMs(end.at)),
        end: end.map(|end| end.how),
        error: end.and_then(|end| end.error.clone()),
    }
}
