//! Claims: which jobs a worker gets next and with which tokens, and which queues are open for claims.

use crate::{
    CLAIM_MAX, Capacity, Change, Claim, ClaimedJob, ClockMs, CommandReply, Grant, JobNumber,
    QueueName, QueueRecord, Rejection, State, Token, Version,
    index::indexes::Indexes,
    model::{
        chain,
        job::{Attempt, Job, Phase},
        lease::{self, Lease},
    },
};

/// When a limited queue has a slot for another leased job, each type of its ready jobs wakes one waiting claim. If the
/// queue has more types than this, a single change wakes all claims of the queue instead.
pub(crate) const KINDS_REPORTED_MAX: usize = 100;

/// A claim gets no further job once the tags of its jobs have this many bytes, because every replica hashes them. A read
/// ends there, too. Only [`crate::Command::AddTo`] brings jobs whose tags are long enough for that.
pub(crate) const TAG_BYTES_MAX: usize = 8 << 20;

impl State {
    pub(crate) fn claim(
        &mut self,
        claim: &Claim,
        capacity: &Capacity,
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        self.check_session(claim)?;
        if let Some(repeated) = self.repeat_of(claim)? {
            return Ok(CommandReply::Claimed(repeated));
        }
        self.begin_session(claim);
        if self.is_draining(&claim.worker) {
            return Ok(CommandReply::Claimed(Vec::new()));
        }
        let arguments = chain::claim_hash(claim);
        let (mut granted, mut passed, mut tag_bytes) = (Vec::new(), 0, 0);
        for _ in 0..claim.max.min(CLAIM_MAX) {
            let Some(next) = self.next_for(claim, capacity, &mut passed) else { break };
            if self.reserves(claim, capacity, next) {
                break;
            }
            let grant = self.grant(next.number(), claim, arguments, changes);
            if self.version >= Version::SIXTH {
                tag_bytes += grant.tags.bytes();
            }
            granted.push(ClaimedJob::Granted(grant));
            if tag_bytes >= TAG_BYTES_MAX {
                break;
            }
        }
        if !granted.is_empty() {
            self.note_claim(claim);
        }
        Ok(CommandReply::Claimed(granted))
    }

    fn grant(
        &mut self,
        number: JobNumber,
        claim: &Claim,
        arguments: u64,
        changes: &mut Vec<Change>,
    ) -> Grant {
        self.count_grant(number);
        if self.indexes.ready.has_shares() {
            self.count_share_grant(number);
        }
        let token = Token(self.rev.0 + 1); // the revision after the transition
        let (clock, wall) = (self.clock, self.wall);
        let (mut forgotten, mut grant) = (None, None);
        self.transition(number, changes, |job| {
            job.attempts_used += 1;
            forgotten = job.push_attempt(Attempt {
                number: job.attempts_used,
                token,
                worker: claim.worker.clone(),
                request_id: claim.request_id.clone(),
                arguments,
                claimed_at: wall,
                has_started: false,
                ended: None,
            });
            let mut granted_ms = claim.lease_ms.map_or(job.attributes.lease_ms, lease::in_range);
            if let Some(conditional) = job.conditional_mut()
                && let Some(run_max_ms) = conditional.run_max_ms
            {
                granted_ms = granted_ms.min(run_max_ms);
                conditional.ends_by = Some(clock.after(run_max_ms));
            }
            job.phase = Phase::Leased(Lease {
                token,
                deadline: clock.after(granted_ms),
                granted_ms: u32::try_from(granted_ms).unwrap_or(u32::MAX),
                is_running: false,
                session: claim.session,
            });
            grant = job.lease().map(|lease| grant_of(job, lease, clock));
        });
        if let Some(forgotten) = forgotten {
            self.indexes.forget(number, &forgotten);
        }
        if self.indexes.ready.has_shares() {
            let served = self.jobs.get(number).expect("the job was just leased");
            self.indexes.ready.note_served(served);
        }
        self.indexes.remember(number, token, claim);
        grant.expect("the job was just leased")
    }

    /// Counts a granted job against the rate limit of its queue, if there is one.
    fn count_grant(&mut self, number: JobNumber) {
        if self.indexes.bounds.on_grants.is_empty() {
            return;
        }
        let job = self.jobs.get(number).expect("indexes contain only jobs of the state");
        if self.indexes.bounds.on_grants.contains(&job.attributes.queue) {
            let (queue, clock) = (job.attributes.queue.clone(), self.clock);
            self.edit_queue(&queue, |record| record.count_grant(clock));
        }
    }

    /// Reacts to a change in the number of leased jobs of a limited queue, which was `before`. Each freed slot is
    /// announced, even if others are free too, because a claim that was woken before may take only one job.
    pub(crate) fn on_leased(&mut self, queue: &QueueName, before: u64, changes: &mut Vec<Change>) {
        let leased = self.indexes.counts.of(queue).leased();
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
            Some(told)
                if kinds().is_some_and(|mut kinds| kinds.nth(KINDS_REPORTED_MAX).is_none()) =>
            {
                changes.extend(told.map(|work_type| Change::Ready {
                    queue: queue.clone(),
                    work_type: work_type.clone(),
                }));
            }
            // The types alone don't tell which claims fit the jobs, or there are too many types.
            _ if self.indexes.ready.has_jobs(queue) => {
                changes.push(Change::Opened { queue: queue.clone() });
            }
            _ => {}
        }
    }

    /// Opens or closes a queue according to its settings and leased jobs. Returns whether its ready jobs have just
    /// become available.
    pub(crate) fn open_or_close(&mut self, queue: &QueueName) -> bool {
        let Indexes { ready, counts, .. } = &mut *self.indexes;
        let leased = counts.of(queue).leased();
        let (is_open, was_open) = (
            self.queues.get(queue).is_none_or(|record| record.is_open(leased)),
            ready.is_open(queue),
        );
        ready.set_open(queue, is_open);
        is_open && !was_open && ready.has_jobs(queue)
    }

    /// Ends the first used-up second of a queue's rate limit that is over. `false` if there is none.
    pub(crate) fn end_window(&mut self, changes: &mut Vec<Change>) -> bool {
        let Some(queue) = self.indexes.bounds.window_over(self.clock).cloned() else {
            return false;
        };
        if self.edit_queue(&queue, |record| record.window = None) {
            changes.push(Change::Opened { queue });
        }
        true
    }
}

/// Returns a lease as the worker sees it at this cluster clock.
pub(crate) fn grant_of(job: &Job, lease: &Lease, clock: ClockMs) -> Grant {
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
    }
}
