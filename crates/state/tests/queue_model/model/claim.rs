//! Claims.

use std::collections::BTreeSet;

use state::{
    Capacity, Claim, ClaimedJob, ClockMs, CommandReply, Grant, GrantIsBlank, GrantShare,
    GrantTimeLimit, JobState, Need, Needs, QueueName, Rejection, Token, WallMs,
};

use super::{Attempt, Job, Model, Rule, leased};

impl Model {
    /// The ready job that goes first: highest priority, then oldest.
    fn best(
        &self,
        claim: &Claim,
        has_room: &dyn Fn(&Needs) -> bool,
        queue: Option<&QueueName>,
    ) -> Option<usize> {
        let fits = |at: &usize| {
            let new = &self.jobs[*at].new;
            let is_hidden = self.is_private(&new.queue) && !self.ignores(Rule::Private);
            queue.map_or(!is_hidden, |queue| *queue == new.queue)
                && has_room(&self.jobs[*at].needs())
                && (claim.work_types.is_empty() || claim.work_types.contains(&new.work_type))
                && self.is_ready(*at)
                && self.is_open(&new.queue)
                && self.has_open_share(*at)
                && !self.is_overtaken(*at)
        };
        let ready = (0..self.jobs.len()).filter(fits);
        let ready: Vec<usize> = ready.collect();
        let queues: BTreeSet<&QueueName> =
            ready.iter().map(|at| &self.jobs[*at].new.queue).collect();
        let first_of = |queue: &QueueName| {
            let of_queue = ready.iter().copied().filter(|at| self.jobs[*at].new.queue == *queue);
            self.next_of(&of_queue.collect::<Vec<_>>())
        };
        let firsts = queues.into_iter().filter_map(first_of);
        firsts.max_by_key(|at| (self.jobs[*at].new.priority, u64::MAX - self.jobs[*at].number))
    }

    fn next_for(&self, claim: &Claim, capacity: &Capacity) -> Option<usize> {
        let has_room = |needs: &Needs| self.has_room(Some(&claim.worker), capacity, needs);
        if self.is_draining(&claim.worker) {
            return None;
        }
        let Some(at) = self.kept_free_for(&claim.worker) else {
            return self.first_for(claim, &has_room);
        };
        let job = &self.jobs[at];
        let asks = (claim.queues.contains(&job.new.queue)
            || claim.queues.is_empty() && !self.is_private(&job.new.queue))
            && (claim.work_types.is_empty() || claim.work_types.contains(&job.new.work_type));
        (asks && has_room(&job.needs())).then_some(at)
    }

    pub(super) fn first_for(
        &self,
        claim: &Claim,
        has_room: &dyn Fn(&Needs) -> bool,
    ) -> Option<usize> {
        if claim.queues.is_empty() {
            self.best(claim, has_room, None)
        } else {
            claim.queues.iter().find_map(|queue| self.best(claim, has_room, Some(queue)))
        }
    }

    /// What it was granted before, as it stands.
    fn repeated(&self, claim: &Claim) -> Result<Vec<ClaimedJob>, Rejection> {
        let mut repeated = Vec::new();
        for job in &self.jobs {
            for attempt in &job.attempts {
                let requested = &attempt.claim;
                if requested.request_id == claim.request_id
                    && self.is_same_worker(&requested.worker, &claim.worker, Rule::ClaimsApart)
                {
                    if requested != claim {
                        return Err(Rejection::RequestIdConflict);
                    }
                    repeated.push((attempt.token, job));
                }
            }
        }
        repeated.sort_by_key(|(token, _)| *token);
        let replies = repeated.into_iter().map(|(token, job)| {
            if job.is_leased() && job.attempts.last().unwrap().token == token {
                ClaimedJob::Granted(self.grant(job))
            } else {
                let (job, state) = (job.new.id.clone(), job.state_seen());
                ClaimedJob::Lost { job, token: Token(token), state }
            }
        });
        Ok(replies.collect())
    }

    pub(crate) fn would_grant(&self, claim: &Claim, capacity: &Capacity) -> bool {
        if self.stale_session(claim).is_some() || self.is_later_session(claim) {
            return true;
        }
        let is_new = self.repeated(claim).is_ok_and(|repeated| repeated.is_empty());
        !is_new || self.next_for(claim, capacity).is_some()
    }

    pub(super) fn claim(
        &mut self,
        claim: &Claim,
        capacity: &Capacity,
    ) -> Result<CommandReply, Rejection> {
        if let Some(refusal) = self.stale_session(claim) {
            return Err(refusal);
        }
        let repeated = self.repeated(claim)?;
        if !repeated.is_empty() {
            return Ok(CommandReply::Claimed(repeated));
        }
        if self.is_later_session(claim) {
            self.record_session_of(claim);
        }
        if self.is_draining(&claim.worker) {
            self.encounter("claim of a draining worker");
            self.encounter_if(claim.worker != claim.worker.plain(), "team's worker drained");
            let has_record = self.workers.iter().any(|worker| worker.id == claim.worker);
            self.encounter_if(!has_record, "drained before it was known");
        }
        let mut granted = Vec::new();
        let (mut bytes, mut comparisons, mut closed) = (0, 0, 0);
        while granted.len() < claim.max.min(1000) as usize && closed < self.limits.steps_max {
            let Some(at) = self.next_for(claim, capacity) else { break };
            if self.closes_by_new_rate(at) || self.awaits_cost(at) {
                closed += 1;
                continue;
            }
            bytes += claimed_bytes(&self.jobs[at]);
            let is_full = bytes > 8 << 20 && self.follows(Rule::ClaimBytes)
                || comparisons >= 100_000 && self.follows(Rule::ClaimComparisons);
            if is_full && !granted.is_empty() {
                break;
            }
            if self.is_kept_free_now(claim, capacity, at) {
                break;
            }
            if self.kept_free_for(&claim.worker).is_some() {
                self.encounter("great job after the worker was kept free");
            }
            self.record_those_before(at, claim);
            self.record_group_of_granted(at);
            self.record_namesakes_of(claim, capacity, at);
            self.record_shares_passed_by(at);
            self.count_start(at);
            self.lease(at, claim);
            self.record_served(at);
            granted.push(ClaimedJob::Granted(self.grant(&self.jobs[at])));
            let queue = self.jobs[at].new.queue.clone();
            self.count_grant(at);
            if self.version >= 7 && !capacity.is_empty() {
                comparisons += self.comparisons(claim, &queue);
            }
            if granted.len() < claim.max as usize {
                self.record_closing_of(&queue);
            }
        }
        if !granted.is_empty() {
            self.record_grants_to(claim);
        }
        Ok(CommandReply::Claimed(granted))
    }

    /// What the next search of a claim compares with a capacity, after a grant from this queue: the different needs of the
    /// queues that it searches. If it names none and its worker has a load, each queue with shares counts, too.
    fn comparisons(&self, claim: &Claim, queue: &QueueName) -> usize {
        let with_needs = || {
            self.jobs.iter().filter(|job| !job.phase.is_terminal() && !job.held_to.needs.is_empty())
        };
        let searched =
            with_needs().filter(|job| claim.queues.is_empty() || job.new.queue == *queue);
        let needs: BTreeSet<_> = searched.map(|job| (&job.new.queue, &job.held_to.needs)).collect();
        let held = with_needs().filter(|job| {
            leased(job.phase) && job.attempts.last().unwrap().claim.worker == claim.worker
        });
        let restarts = claim.queues.is_empty()
            && held
                .flat_map(|job| job.held_to.needs.values())
                .any(|need| matches!(need, Need::Amount(1..)));
        needs.len()
            + self.queues.iter().filter(|queue| restarts && self.has_shares(&queue.name)).count()
    }

    fn lease(&mut self, at: usize, claim: &Claim) {
        let job = &self.jobs[at];
        let is_of_dead_letter =
            self.follows(Rule::LettersHaveOwnAttempts) && job.dead_letter_of().is_some();
        self.encounter_all(&[
            (
                self.version >= 7 && self.attempts_of(job) != job.max_attempts,
                "granted with another attempt limit",
            ),
            (
                job.held_to.share.as_ref().is_some_and(|share| !share.as_str().is_ascii()),
                "granted with text as its share",
            ),
            (
                job.new.group.as_ref().is_some_and(|group_name| !group_name.as_str().is_ascii()),
                "granted with text as its group",
            ),
        ]);
        let (token, clock, claimed_at) = (self.rev + 1, self.clock, self.wall);
        self.transition(at, |job| {
            job.phase = JobState::Claimed;
            job.used += 1;
            job.lease_ms = claim.lease_ms.unwrap_or(job.lease_default_ms).clamp(100, 43_200_000);
            job.lease_ms = job.lease_ms.min(job.held_to.run_max_ms.unwrap_or(u64::MAX));
            job.deadline = clock + job.lease_ms;
            job.ends_by = job.held_to.run_max_ms.map(|ms| clock + ms);
            let (number, claim) = (job.used, claim.clone());
            let attempt = Attempt {
                number,
                token,
                claim,
                claimed_at,
                started: false,
                is_unstarted: false,
                has_paused_share: false,
                new_values: 0,
                ended_by_wait: None,
                is_of_dead_letter,
                end: None,
            };
            job.attempts.push(attempt);
        });
        self.trim_history(at);
    }

    /// Which jobs went first if this claim could have them.
    fn record_those_before(&mut self, granted: usize, claim: &Claim) {
        let position_of = |at: usize| (self.jobs[at].new.priority, u64::MAX - self.jobs[at].number);
        let goes_first = |at: &usize| self.is_ready(*at) && position_of(*at) > position_of(granted);
        let first: Vec<usize> = (0..self.jobs.len()).filter(goes_first).collect();
        if first.iter().any(|at| !self.jobs[*at].held_to.needs.is_empty()) {
            self.encounter("granted before one that needs more");
        }
        let is_hidden = |at: &usize| self.is_private(&self.jobs[*at].new.queue);
        if claim.queues.is_empty() && first.iter().any(is_hidden) {
            self.encounter("private queue passed over");
        }
        if !self.jobs[granted].held_to.needs.is_empty() {
            self.encounter("granted to a worker with room");
        }
        let is_older = |at: &usize| {
            let (job, other) = (&self.jobs[granted].new, &self.jobs[*at].new);
            let is_alike = job.queue == other.queue && job.work_type == other.work_type;
            let needs = |at: usize| &self.jobs[at].held_to.needs;
            is_alike && job.priority == other.priority && needs(granted) == needs(*at)
        };
        if first.iter().any(is_older) {
            self.encounter("its share's turn came first");
        }
    }

    fn grant(&self, job: &Job) -> Grant {
        let attempt = job.attempts.last().unwrap();
        Grant {
            job: job.new.id.clone(),
            queue: job.new.queue.clone(),
            work_type: job.new.work_type.clone(),
            payload: job.payload(),
            priority: job.new.priority,
            attempt: attempt.number,
            max_attempts: if self.follows(Rule::GrantsHavePresentLimit) {
                self.attempts_of(job).max(attempt.number)
            } else {
                job.max_attempts
            },
            share: GrantShare(
                job.held_to.share.clone().filter(|_| self.follows(Rule::GrantsHaveShare)),
            ),
            run_max_ms: GrantTimeLimit(
                job.held_to.run_max_ms.filter(|_| self.follows_8(Rule::GrantsHaveTimeLimit)),
            ),
            is_blank: GrantIsBlank(!job.has_saved() && self.follows_10(Rule::GrantsSayBlank)),
            token: Token(attempt.token),
            lease_ms: job.lease_ms,
            lease_expires_in_ms: job.deadline.saturating_sub(self.clock),
            deadline: ClockMs(job.deadline),
            added_at: WallMs(job.added_at),
            tags: state::Tags::packed(&job.new.tags),
        }
    }
}

fn claimed_bytes(job: &Job) -> usize {
    let tags: usize = job.new.tags.iter().map(|(key, value)| key.len() + value.len()).sum();
    job.new.payload.bytes.len()
        + tags
        + job.held_to.share.as_ref().map_or(0, |share| share.as_str().len())
}
