//! Claims: which jobs a worker gets next and with which tokens, and which queues are open for claims.

use crate::{
    CLAIM_BYTES_MAX, CLAIM_MAX, Capacity, Change, Claim, ClaimedJob, ClockMs, CommandReply, Grant,
    GrantIsBlank, GrantShare, GrantTimeLimit, JobNumber, QueueName, QueueRecord, Rejection, State,
    Tags, Token, Version,
    index::{indexes::Indexes, ready::ClaimSearch},
    model::{
        chain,
        job::{Attempt, AttemptFlags, Job, Phase},
        lease::{self, Lease},
    },
};

/// When a limited queue has a slot for another leased job, each type of its ready jobs wakes one waiting claim. If the
/// queue has more types than this, a single change wakes all claims of the queue instead.
pub(crate) const KINDS_REPORTED_MAX: usize = 100;

/// A claim gets no further job once the tags of its jobs have this many bytes, because every replica hashes them. A read
/// ends there, too. Only [`crate::Command::AddToExistingQueue`] brings jobs whose tags are long enough for that.
pub(crate) const TAG_BYTES_MAX: usize = 8 << 20;

/// A claim gets no further job once its searches have compared this many sets of needs, or queues, with its worker's capacity.
const COMPARISONS_MAX: usize = 100_000;

impl State {
    /// Whether jobs of a queue wait for nothing but a worker or a limit.
    pub fn has_ready_jobs(&self, queue: &QueueName) -> bool {
        self.indexes.ready.has_jobs(queue)
    }

    /// Whether a queue is neither paused nor at one of its limits.
    pub fn is_queue_open(&self, queue: &QueueName) -> bool {
        self.indexes.ready.is_open(queue)
    }

    /// Whether only claims that name a queue get its jobs.
    pub fn is_queue_private(&self, queue: &QueueName) -> bool {
        self.indexes.ready.is_private(queue)
    }

    pub(crate) fn claim(
        &mut self,
        claim: &Claim,
        capacity: &Capacity,
    ) -> Result<CommandReply, Rejection> {
        self.check_session(claim)?;
        if let Some(repeated) = self.repeat_of(claim)? {
            return Ok(CommandReply::Claimed(repeated));
        }

        self.begin_session(claim);
        if self.is_draining(&claim.worker) {
            return Ok(CommandReply::Claimed(Vec::new()));
        }

        let granted = self.grant_jobs(claim, capacity);
        self.indexes.ready.end_claim();
        if !granted.is_empty() {
            self.record_claim(claim);
        }
        Ok(CommandReply::Claimed(granted))
    }

    /// Grants jobs in their order, until the claim has enough or reaches a limit on its work or bytes.
    fn grant_jobs(&mut self, claim: &Claim, capacity: &Capacity) -> Vec<ClaimedJob> {
        let claim_hash = chain::claim_hash(claim);
        let jobs_max = claim.max.min(CLAIM_MAX) as usize;
        let mut granted = Vec::new();
        let mut search = ClaimSearch::default();
        let mut bytes = 0;
        let mut comparisons = 0;
        let mut rate_limited = 0;

        while granted.len() < jobs_max && rate_limited < self.limits.steps_max.max(1) {
            let Some(next) = self.next_for(claim, capacity, &mut search) else { break };
            let number = next.number();

            // Both checks close the job's queue or share, so the next search finds another job.
            let is_above_new_rate = !self.rate_changes.is_empty() && self.is_above_new_rate(number);
            if is_above_new_rate || self.waits_for_rate(number) {
                rate_limited += 1;
                continue;
            }
            if self.version >= Version::SEVENTH && claim.max > 1 {
                bytes += self.job_by_number(number).claim_bytes();
                let is_over_limit = bytes > CLAIM_BYTES_MAX || comparisons >= COMPARISONS_MAX;
                if is_over_limit && !granted.is_empty() {
                    break;
                }
            }
            if self.reserves(claim, capacity, next) {
                break;
            }

            let grant = self.grant(number, claim, claim_hash);
            if self.indexes.ready.has_shares() {
                let job = self.jobs.get(number).expect("the job was just leased");
                self.indexes.ready.record_served(&job, &claim.work_types, !capacity.is_empty());
            }
            if !capacity.is_empty() {
                comparisons += self.restart_search(claim, &grant.queue, &mut search);
            } else if self.indexes.loads.len() > 0 && self.job_by_number(number).is_suspect() {
                // The search may remember the suspects of other queues.
                search = ClaimSearch::default();
            }

            // Version 6 limits only the bytes of the tags, and checks them after the grant.
            let limits_tags = self.version == Version::SIXTH;
            if limits_tags {
                bytes += grant.tags.bytes();
            }
            granted.push(ClaimedJob::Granted(grant));
            if limits_tags && bytes >= TAG_BYTES_MAX {
                break;
            }
        }
        granted
    }

    /// Prepares the next search of a worker with a capacity, which a grant may have reduced. Returns the search's comparisons.
    fn restart_search(&self, claim: &Claim, queue: &QueueName, search: &mut ClaimSearch) -> usize {
        let Indexes { distinct_needs, loads, ready, .. } = &*self.indexes;
        if !claim.queues.is_empty() {
            return distinct_needs.get(queue);
        }
        if loads.get(&claim.worker).is_none() {
            return distinct_needs.len();
        }
        *search = ClaimSearch::default();
        distinct_needs.len() + ready.sharing().len()
    }

    fn grant(&mut self, number: JobNumber, claim: &Claim, claim_hash: u64) -> Grant {
        let token = Token(self.rev.0 + 1); // the revision after the transition
        self.count_grant(number, token);
        if self.indexes.ready.has_shares() {
            self.count_share_grant(number, token);
        }

        let Self { clock, wall, version, .. } = *self;
        let mut forgotten_attempt = None;
        let mut grant = None;
        let mut is_plain = true;
        self.transition(number, |job| {
            job.attempts_used += 1;
            let attempt = Attempt {
                number: job.attempts_used,
                token,
                worker: claim.worker.clone(),
                request_id: claim.request_id.clone(),
                claim_hash,
                claimed_at: wall,
                flags: AttemptFlags::default(),
                ended: None,
            };
            forgotten_attempt = job.push_attempt(attempt, version);

            is_plain =
                job.optional_fields.is_none() && job.attributes.marks.is_none() && !job.ages();
            if !is_plain && version >= Version::SEVENTH && job.dead_letter_of().is_some() {
                job.flag_last_attempt(AttemptFlags::DEAD_LETTER);
            }

            let mut granted_ms = claim.lease_ms.map_or(job.attributes.lease_ms, lease::in_range);
            if let Some(conditions) = job.conditions_mut()
                && let Some(run_max_ms) = conditions.run_max_ms
            {
                granted_ms = granted_ms.min(run_max_ms);
                conditions.ends_by = Some(clock.after(run_max_ms));
            }
            job.phase = Phase::Leased(Lease {
                token,
                deadline: clock.after(granted_ms),
                granted_ms: u32::try_from(granted_ms).unwrap_or(u32::MAX),
                is_running: false,
                session: claim.session,
            });
            grant = job.lease().map(|lease| grant_of(job, lease, clock, version));
        });

        if let Some(attempt) = forgotten_attempt {
            self.indexes.forget(number, &attempt);
        }
        self.indexes.remember(number, token, claim);

        let mut grant = grant.expect("the job was just leased");
        if !is_plain {
            self.complete_grant(&mut grant, &self.job_by_number(number));
        }
        grant
    }

    /// Since version 7, a worker learns the job's share, and the attempt limit that applies in the job's queue. Since
    /// version 8, it also learns the time limit.
    pub(crate) fn complete_grant(&self, grant: &mut Grant, job: &Job) {
        if self.version >= Version::SEVENTH {
            grant.share = GrantShare(job.share().cloned());
            grant.max_attempts = self.attempt_limit(job).max(grant.attempt);
        }
        if self.version >= Version::EIGHTH {
            grant.run_max_ms =
                GrantTimeLimit(job.conditions().and_then(|conditions| conditions.run_max_ms));
        }
    }

    /// Reacts to a change in the number of leased jobs of a limited queue, which was `before`. Each freed slot is
    /// announced, even if others are free too, because a claim that was woken before may take only one job.
    pub(crate) fn on_leased(&mut self, queue: &QueueName, before: u64) {
        let leased = self.indexes.counts.get(queue).leased();
        if leased != before {
            self.open_or_close(queue);
        }

        let has_max = |record: &QueueRecord| record.settings.max_leased.is_some();
        let is_limited = self.queues.get(queue).is_some_and(has_max);
        if leased >= before || !is_limited || !self.indexes.ready.is_open(queue) {
            return;
        }

        let kinds = || self.indexes.ready.kinds(queue);
        match kinds() {
            Some(work_types)
                if kinds().is_some_and(|mut kinds| kinds.nth(KINDS_REPORTED_MAX).is_none()) =>
            {
                self.effects.changes.extend(work_types.map(|work_type| Change::Ready {
                    queue: queue.clone(),
                    work_type: work_type.clone(),
                }));
            }
            // The types alone don't tell which claims fit the jobs, or there are too many types.
            _ if self.indexes.ready.has_jobs(queue) => {
                self.effects.changes.push(Change::Opened { queue: queue.clone() });
            }
            _ => {}
        }
    }

    /// Opens or closes a queue according to its settings and leased jobs. Returns whether its ready jobs have just
    /// become available.
    pub(crate) fn open_or_close(&mut self, queue: &QueueName) -> bool {
        let leased = self.indexes.counts.get(queue).leased();
        let is_open = self.queues.get(queue).is_none_or(|record| record.is_open(leased))
            && !self.is_lowering_share_limit(queue);
        let ready = &mut self.indexes.ready;
        let was_open = ready.is_open(queue);
        ready.set_open(queue, is_open);
        is_open && !was_open && ready.has_jobs(queue)
    }
}

impl Job {
    /// The bytes that count towards [`CLAIM_BYTES_MAX`].
    #[inline]
    fn claim_bytes(&self) -> usize {
        self.payload.len()
            + self.tags().map_or(0, Tags::bytes)
            + self.share().map_or(0, |share| share.as_str().len())
    }
}

/// Returns a lease as the worker sees it at this cluster clock.
pub(crate) fn grant_of(job: &Job, lease: &Lease, clock: ClockMs, version: Version) -> Grant {
    Grant {
        job: job.id.clone(),
        queue: job.attributes.queue.clone(),
        work_type: job.attributes.work_type.clone(),
        payload: job.payload(),
        priority: job.attributes.priority,
        attempt: job.attempts_used,
        max_attempts: job.attributes.max_attempts,
        token: lease.token,
        lease_ms: lease.granted_ms.into(),
        lease_expires_in_ms: lease.remaining_ms(clock),
        deadline: lease.deadline,
        added_at: job.added_at,
        tags: job.tags().cloned().unwrap_or_default(),
        share: GrantShare::default(),
        run_max_ms: GrantTimeLimit::default(),
        is_blank: GrantIsBlank(version >= Version::TENTH && job.saved().is_none()),
    }
}
