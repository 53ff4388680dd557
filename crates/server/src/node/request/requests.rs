//! Executes commands through the current leader, and retries until their deadline.

use std::{sync::Arc, time::Duration};

use raft::{Histogram, HistogramSnapshot};
use state::{Command, Outcome, Version};
use tokio::time::Instant;

use super::{
    ClusterClock, Limits,
    admission::Admission,
    batcher::{Batcher, PendingSubmission},
    forwarder,
    guard::ResourceGuard,
    proposer::Proposer,
    reads::LinearizableReads,
    responder::Responder,
    retry::{ATTEMPT_TIMEOUT, AttemptResult, Backoff, RetryState},
    standby::{StandbyClaims, StandbyMatcher},
    work::EncodedCommands,
};
use crate::node::{
    common::{DedicatedRuntime, Lifecycle, NotAppliedReason, Phase, Unavailable},
    health::{HealthMonitor, PayloadRepair, UpgradeTracker},
    peers::{AttemptError, CommandBatch},
    routing::{Route, Routing},
    shared::Shared,
};

/// The buckets for the durations of adds, ms.
const ADD_BOUNDS_MS: [u64; 10] = [1, 3, 10, 30, 100, 300, 1_000, 3_000, 10_000, 30_000];

/// Brings commands into the leader's log.
#[derive(Debug)]
pub(crate) struct RequestExecutor {
    lifecycle: Lifecycle,
    routing: Arc<Routing>,
    upgrade: Arc<UpgradeTracker>,
    health: Arc<HealthMonitor>,
    guard: Arc<ResourceGuard>,
    cluster_clock: Arc<ClusterClock>,
    admission: Arc<Admission>,
    /// Commands for this node's own log, while this node leads.
    proposal_batcher: Arc<Batcher>,
    /// Commands for the leader, while another node leads.
    forwarding_batcher: Arc<Batcher>,
    reads: Arc<LinearizableReads>,
    /// How long adds took from their arrival at this node, while it led, to their outcome.
    add_durations: Arc<Histogram>,
}

impl RequestExecutor {
    pub(crate) fn new(
        shared: &Shared,
        routing: &Arc<Routing>,
        health: &Arc<HealthMonitor>,
        upgrade: &Arc<UpgradeTracker>,
        limits: Limits,
    ) -> Self {
        Self {
            lifecycle: shared.lifecycle.clone(),
            routing: Arc::clone(routing),
            upgrade: Arc::clone(upgrade),
            health: Arc::clone(health),
            guard: Arc::new(ResourceGuard::new(shared, Arc::clone(health))),
            cluster_clock: Arc::new(ClusterClock::new(Arc::clone(&shared.clock))),
            admission: Admission::new(limits),
            proposal_batcher: Arc::new(Batcher::shedding()),
            forwarding_batcher: Arc::default(),
            reads: Arc::new(LinearizableReads::new(shared.replica.clone(), Arc::clone(routing))),
            add_durations: Arc::new(Histogram::new(ADD_BOUNDS_MS)),
        }
    }

    /// Starts the tasks that propose commands on Raft's threads, forward them to the leader, and
    /// serve reads.
    pub(crate) fn start(
        &self,
        shared: &Shared,
        payloads: &Arc<PayloadRepair>,
        claims: Arc<dyn StandbyClaims>,
        raft_threads: &DedicatedRuntime,
    ) {
        let lifecycle = &shared.lifecycle;
        let routing = || Arc::clone(&self.routing);

        let cluster_clock = Arc::clone(&self.cluster_clock);
        let replica = shared.replica.clone();
        let add_durations = Arc::clone(&self.add_durations);
        let responder = Responder {
            payloads: Arc::clone(payloads),
            proposal_batcher: Arc::clone(&self.proposal_batcher),
        };
        let standby =
            StandbyMatcher { replica: replica.clone(), guard: Arc::clone(&self.guard), claims };
        let proposer = Proposer::new(replica, routing(), cluster_clock, add_durations, responder);
        // The proposer runs on Raft's threads, because a message between two runtimes wakes a
        // thread on each side.
        let proposing = proposer.run(Arc::clone(&self.proposal_batcher), standby);
        raft_threads.spawn(lifecycle.until_stopped(proposing));

        let forwarding = forwarder::run(Arc::clone(&self.forwarding_batcher), routing());
        lifecycle.spawn_until_stopped(forwarding);
        lifecycle.spawn_until_stopped(Arc::clone(&self.reads).run());
    }

    /// The clock that stamps entries while this node leads.
    pub(crate) fn cluster_clock(&self) -> &Arc<ClusterClock> {
        &self.cluster_clock
    }

    /// Executes linearizable reads.
    pub(crate) fn reads(&self) -> &Arc<LinearizableReads> {
        &self.reads
    }

    /// How long adds took while this node led.
    pub(crate) fn adds(&self) -> HistogramSnapshot {
        self.add_durations.timings()
    }

    /// The load of this node, and its limits.
    pub(crate) fn admission(&self) -> &Arc<Admission> {
        &self.admission
    }

    /// Executes commands independently of each other, but in one log entry if they fit. Returns the
    /// outcomes in the order of the commands.
    pub(crate) async fn submit(
        &self,
        commands: &[Command],
        deadline: Instant,
    ) -> Result<Vec<Outcome>, Unavailable> {
        let mut pieces = if self.guard.has_wide_jobs() {
            EncodedCommands::cut_with(commands, &self.guard.steps_to_end(commands))
        } else {
            EncodedCommands::cut(commands)
        };
        for piece in &mut pieces {
            piece.admit(&self.admission).map_err(Unavailable::NotApplied)?;
        }
        for piece in &pieces {
            self.check_memory(piece)?;
        }

        let mut outcomes = Vec::new();
        for piece in pieces {
            match self.execute(piece, deadline).await {
                Ok(first) if outcomes.is_empty() => outcomes = first,
                Ok(more) => outcomes.extend(more),
                Err(reason) if outcomes.is_empty() => return Err(reason),
                // An earlier piece was already applied, so the request as a whole is neither
                // applied nor refused.
                Err(_) => return Err(Unavailable::OutcomeUnknown),
            }
        }
        Ok(outcomes)
    }

    /// Sends work to the current leader, and retries until it has outcomes or the deadline has
    /// passed. An attempt that begins before the deadline has at least [`ATTEMPT_TIMEOUT`].
    /// Repeating a command is safe, because each command has an identity.
    pub(crate) async fn execute(
        &self,
        work: EncodedCommands,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, Unavailable> {
        let mut retry = RetryState::default();
        let mut backoff = Backoff::default();
        while let Some(route) = self.routing.route_by(deadline).await {
            let attempt_by = deadline.max(Instant::now() + ATTEMPT_TIMEOUT);
            let attempt = match self.enqueue(&route, work.clone(), attempt_by) {
                Ok(submission) => submission.outcome().await,
                Err(attempt_error) => Err(attempt_error),
            };
            match attempt {
                Ok(outcomes) => return Ok(outcomes),
                Err(attempt_error) => retry.record(attempt_error)?,
            }

            if Instant::now() >= deadline {
                break;
            }
            backoff.pause(&self.routing, &route).await;
        }
        Err(self.timeout_error_for(&work, retry))
    }

    /// Begins one attempt, on this node or through the leader.
    pub(crate) fn enqueue(
        &self,
        route: &Route,
        work: EncodedCommands,
        deadline: Instant,
    ) -> Result<PendingSubmission<'_>, AttemptError> {
        match route {
            Route::Nowhere => Err(AttemptError::NotProposed),
            Route::Here { .. } => self.enqueue_here(work, deadline),
            Route::There { .. } => {
                self.check_writable()?;
                Ok(self.forwarding_batcher.enqueue(work, deadline))
            }
        }
    }

    /// Makes one attempt on this node, which leads.
    pub(crate) async fn propose(&self, work: EncodedCommands, deadline: Instant) -> AttemptResult {
        self.enqueue_here(work, deadline)?.outcome().await
    }

    fn enqueue_here(
        &self,
        work: EncodedCommands,
        deadline: Instant,
    ) -> Result<PendingSubmission<'_>, AttemptError> {
        self.check_writable()?;
        Ok(self.proposal_batcher.enqueue(self.guard.admit(work)?, deadline))
    }

    /// Queues commands that another node forwarded. Fails if this node doesn't lead.
    pub(crate) fn enqueue_forwarded(
        &self,
        batch: &CommandBatch,
        remaining: Duration,
    ) -> Result<PendingSubmission<'_>, AttemptError> {
        if !self.routing.leads() {
            return Err(AttemptError::NotProposed);
        }
        self.check_writable()?;

        let deadline = Instant::now() + remaining.min(Duration::from_millis(batch.remaining_ms));
        let mut work = EncodedCommands::received(&batch.commands).map_err(|reason| {
            tracing::warn!(%reason, "refused a peer's unreadable command");
            AttemptError::NotProposed
        })?;
        if self.guard.has_wide_jobs() {
            let commands: Vec<_> = work.decoded().collect();
            work.add_steps_to_end(self.guard.steps_to_end(&commands).iter().sum());
        }

        let mut work = self.guard.admit(work)?;
        work.admit(&self.admission)?;
        Ok(self.proposal_batcher.enqueue(work, deadline))
    }

    /// Refuses all commands while the log's version is too old, because some replicas may be unable
    /// to read them. Also refuses everything, even ticks, while the replicas have diverged and no
    /// majority agrees, because each entry could spread the divergence.
    fn check_writable(&self) -> Result<(), AttemptError> {
        if self.upgrade.has_reached(Version::OLDEST_SERVED)
            && !self.health.replicas().stops_writes()
        {
            Ok(())
        } else {
            Err(AttemptError::NotProposed)
        }
    }

    /// Refuses work that a voter has no memory for.
    pub(crate) fn check_memory(&self, work: &EncodedCommands) -> Result<(), Unavailable> {
        self.guard.check_memory(work).map_err(Unavailable::NotApplied)
    }

    /// The error for work whose deadline has passed. It may have waited for the replicas to agree,
    /// or for space on a disk.
    pub(crate) fn timeout_error_for(
        &self,
        work: &EncodedCommands,
        retry: RetryState,
    ) -> Unavailable {
        match self.timeout_error(retry) {
            Unavailable::NotApplied(NotAppliedReason::NoLeader)
                if self.health.replicas().stops_writes() =>
            {
                Unavailable::NotApplied(NotAppliedReason::ReplicasDiffer)
            }
            Unavailable::NotApplied(NotAppliedReason::NoLeader)
                if self.routing.route() != Route::Nowhere
                    && self.guard.lacks_disk_for(work.refused_from) =>
            {
                Unavailable::NotApplied(NotAppliedReason::DiskFull)
            }
            unavailable => unavailable,
        }
    }

    /// The error for a request whose deadline has passed.
    pub(crate) fn timeout_error(&self, retry: RetryState) -> Unavailable {
        if retry.may_be_proposed() {
            Unavailable::OutcomeUnknown
        } else if self.lifecycle.phase() > Phase::Running {
            Unavailable::NotApplied(NotAppliedReason::ShuttingDown)
        } else if self.routing.is_outside() {
            Unavailable::NotApplied(NotAppliedReason::NotReady)
        } else {
            Unavailable::NotApplied(NotAppliedReason::NoLeader)
        }
    }

    /// Refuses all waiting and all later commands.
    pub(crate) fn close(&self) {
        self.proposal_batcher.close();
        self.forwarding_batcher.close();
    }
}
