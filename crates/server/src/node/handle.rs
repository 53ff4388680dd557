//! The interface to a node, for the HTTP server and all other code in the process.

mod lockout;
mod report;
mod stop;
mod storage;
mod voters;

use std::{future, sync::Arc, time::Duration};

use rand::Rng as _;
use state::{
    AccessControl, ClaimedJob, Command, CommandReply, JobId, Outcome, RankedClaim, RequestId, Rev,
    State,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use ulid::{ULID_LEN, Ulid};

use super::{
    CallerId, CompactionError, Limits,
    claim::claimed_by,
    common::{NotAppliedReason, Phase, Unavailable},
    components::Node,
    local_state::{JobWatchers, Machine},
    members::Gossip,
    peers::{PollingWorker, Request, Response},
    report::ProblemStartTimes,
    request::{ATTEMPT_TIMEOUT, Backoff, RetryState},
    routing::Route,
    shared::Shared,
};

pub use lockout::InsecureAccessReport;

/// How long the leader may take to list the workers that ask for jobs.
const POLLERS_WITHIN: Duration = Duration::from_secs(1);
/// How long the other voters may take for that, if a stale response is enough.
const POLLERS_WITHIN_STALE: Duration = Duration::from_millis(200);

/// A cheap handle to a running node; clones share the node. Every call works on any node, because a
/// follower forwards it to the leader. Without a leader the call waits, at most for its `hold`.
#[derive(Debug, Clone)]
pub struct Handle {
    shutdown_guard: Arc<ShutdownGuard>,
    /// The caller for whom this handle's waiting claims count.
    caller: CallerId,
}

/// Ends the node when its last handle is dropped.
#[derive(Debug)]
struct ShutdownGuard {
    node: Arc<Node>,
    /// The times of the node's problems. They aren't a part of the node, because finding problems
    /// takes the whole node.
    start_times: Arc<ProblemStartTimes>,
}

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        if self.node.shared.lifecycle.phase() != Phase::Stopped {
            let node = Arc::clone(&self.node);
            self.node.shared.lifecycle.spawn(async move { stop::stop_immediately(&node).await });
        }
    }
}

/// The freshness that a read requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// Sees every write acknowledged before it (`ReadIndex`).
    #[default]
    Linearizable,
    /// Sees the state that this replica has applied.
    Stale,
}

/// A view of the state, and the state's revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValueAtRevision<T> {
    /// The view.
    pub value: T,
    /// The revision of the state.
    pub rev: Rev,
}

impl Handle {
    pub(super) fn new(node: Arc<Node>) -> Self {
        let start_times = Arc::new(ProblemStartTimes::default());
        node.shared
            .lifecycle
            .spawn_until_stopped(Arc::clone(&start_times).watch(Arc::downgrade(&node)));
        Self {
            shutdown_guard: Arc::new(ShutdownGuard { node, start_times }),
            caller: CallerId::ANONYMOUS,
        }
    }

    pub(super) fn node(&self) -> &Arc<Node> {
        &self.shutdown_guard.node
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.node().shared
    }

    pub(super) fn require_running(&self) -> Result<(), Unavailable> {
        if self.shared().lifecycle.phase() >= Phase::Stopping {
            return Err(Unavailable::NotApplied(NotAppliedReason::ShuttingDown));
        }
        Ok(())
    }

    /// Executes commands. Each command succeeds or fails on its own, but they share one entry if
    /// they fit. Returns one outcome for each, in the same order. The node can safely repeat a
    /// command, because each command has its identity.
    pub async fn submit(
        &self,
        commands: Vec<Command>,
        hold: Duration,
    ) -> Result<Vec<Outcome>, Unavailable> {
        self.require_running()?;
        self.node().sessions.record_holders(&commands);
        self.node().suspect_workers.record_holders(&commands);

        let submitted = self.node().requests.submit(&commands, Instant::now() + hold).await;
        let Err(
            refusal @ Unavailable::NotApplied(
                NotAppliedReason::DiskFull | NotAppliedReason::MemoryFull,
            ),
        ) = submitted
        else {
            return submitted;
        };

        // A full cluster still acknowledges adds that it has already applied.
        Box::pin(self.repeated_adds(&commands, hold)).await.ok_or(refusal)
    }

    /// The outcomes of commands that all repeat earlier adds. A caller that lost its response must
    /// not be told that its jobs were refused (S3).
    async fn repeated_adds(&self, commands: &[Command], hold: Duration) -> Option<Vec<Outcome>> {
        let repeated = |state: &State| {
            let outcome = |response| Outcome { rev: state.rev(), result: Ok(response) };
            commands.iter().map(|command| state.repeated_add(command).map(outcome)).collect()
        };
        self.read(Consistency::Linearizable, hold, repeated).await.ok()?.value
    }

    /// A handle whose waiting claims count for this caller.
    pub(crate) fn for_caller(&self, caller: CallerId) -> Self {
        Self { caller, ..self.clone() }
    }

    /// The limits of requests that wait at this node.
    pub(crate) fn limits(&self) -> Limits {
        *self.node().requests.admission().limits()
    }

    /// Claims, and waits up to `wait` for a job; `hold` is separate from that. No other caller
    /// knows the claim's request id. Dropping the future cancels the claim. A job that is granted
    /// too late is released, and its attempt doesn't count. The response never has lost jobs,
    /// because a first claim has no jobs to lose.
    pub async fn claim(
        &self,
        claim: impl Into<RankedClaim>,
        wait: Duration,
        hold: Duration,
    ) -> Result<Outcome, Unavailable> {
        let mut claim = claim.into();
        let wait_until = Instant::now() + wait;

        loop {
            let mut outcome = self.claim_as(claim.clone(), wait_until, hold, false).await?;
            if !drop_lost(&mut outcome) || Instant::now() >= claimed_by(wait_until, hold) {
                return Ok(outcome);
            }

            // The response had only lost jobs: an earlier attempt of this node was granted them and
            // released them. So this request id is used up.
            let fresh_id = RequestId::parse(&self.fresh_id()).expect("a fresh id is a name");
            claim.with.claim.request_id = fresh_id;
        }
    }

    /// Like [`Handle::claim`], for a caller that named the request id and may send the claim again,
    /// to this node or another. A job that is granted too late for this call is kept for the next
    /// call, because releasing it could end a lease that its holder relies on (S8).
    pub async fn claim_named(
        &self,
        claim: impl Into<RankedClaim>,
        wait: Duration,
        hold: Duration,
    ) -> Result<Outcome, Unavailable> {
        self.claim_as(claim.into(), Instant::now() + wait, hold, true).await
    }

    /// Ends jobs of a worker and claims its next jobs in one step, without waiting for a job.
    /// Returns one outcome for each end, the claimed jobs, and the revision after the claim. No jobs
    /// are claimed if all ends are refused, or if the claim is refused. The jobs stay leased if the
    /// future is dropped, because the caller may repeat the call. Otherwise like [`Handle::submit`].
    pub async fn end_and_claim(
        &self,
        ends: Vec<Command>,
        claim: impl Into<RankedClaim>,
        hold: Duration,
    ) -> Result<(Vec<Outcome>, Vec<ClaimedJob>, Rev), Unavailable> {
        self.require_running()?;
        let node = self.node();
        let claim = claim.into();

        node.sessions.record_holders(&ends);
        node.suspect_workers.record_holders(&ends);
        node.sessions.record_claim(&claim.with.claim);
        node.suspect_workers.record(&claim.with.claim.worker);

        node.claims.end_and_claim(ends, claim, Instant::now() + hold).await
    }

    async fn claim_as(
        &self,
        claim: RankedClaim,
        wait_until: Instant,
        hold: Duration,
        client_may_retry: bool,
    ) -> Result<Outcome, Unavailable> {
        self.require_running()?;
        self.node().sessions.record_claim(&claim.with.claim);
        self.node().suspect_workers.record(&claim.with.claim.worker);
        self.node().claims.claim(claim, self.caller, wait_until, hold, client_may_retry).await
    }

    /// Reads the state. `view` runs under the state's lock, so keep it short.
    pub async fn read<T: Send>(
        &self,
        consistency: Consistency,
        hold: Duration,
        view: impl FnOnce(&State) -> T + Send,
    ) -> Result<ValueAtRevision<T>, Unavailable> {
        self.read_machine(consistency, hold, |machine| view(machine.state())).await
    }

    /// Like [`Handle::read`], for the state and the data beside it.
    async fn read_machine<T: Send>(
        &self,
        consistency: Consistency,
        hold: Duration,
        view: impl FnOnce(&Machine) -> T + Send,
    ) -> Result<ValueAtRevision<T>, Unavailable> {
        self.require_running()?;
        let (requests, routing) = (&self.node().requests, &self.node().routing);
        let mut view = Some(view);
        let mut look = || {
            self.shared().replica.read_machine(|machine| {
                let state = machine.loaded_state()?;
                Some(ValueAtRevision { value: view.take()?(machine), rev: state.rev() })
            })
        };
        if consistency == Consistency::Stale {
            return look().ok_or(Unavailable::NotApplied(NotAppliedReason::NotReady));
        }
        let _permit = requests.admission().admit_read().map_err(Unavailable::NotApplied)?;
        let deadline = Instant::now() + hold;
        let mut backoff = Backoff::default();
        loop {
            let attempt_by = deadline.max(Instant::now() + ATTEMPT_TIMEOUT);
            if requests.reads().reach_barrier(attempt_by).await
                && let Some(seen) = look()
            {
                return Ok(seen);
            }
            let route = routing.route_by(deadline).await;
            if Instant::now() >= deadline || route.is_none() {
                return Err(requests.timeout_error(RetryState::default()));
            }
            backoff.pause(routing, &route.unwrap_or(Route::Nowhere)).await;
        }
    }

    /// Waits until a job has ended or is gone, `wait` has passed, or this node ends all waits
    /// ([`Handle::allows_long_polls`]). The caller then reads the job. Takes one of the slots for
    /// waiting calls.
    pub async fn ended(&self, job: &JobId, wait: Duration) -> Result<(), Unavailable> {
        let watchers = self.shared().observers.job_ends();
        self.watch_job(watchers, job, wait, |machine| machine.has_ended(job)).await
    }

    /// Like [`Handle::ended`], until `has_changed`. That is checked whenever the job's state or
    /// progress, or the state of one of its children, may have changed.
    pub async fn changed(
        &self,
        job: &JobId,
        wait: Duration,
        has_changed: impl Fn(&State) -> bool,
    ) -> Result<(), Unavailable> {
        let watchers = self.shared().observers.job_changes();
        self.watch_job(watchers, job, wait, |machine| {
            machine.loaded_state().is_some_and(&has_changed)
        })
        .await
    }

    async fn watch_job(
        &self,
        watchers: &Arc<JobWatchers>,
        job: &JobId,
        wait: Duration,
        is_over: impl Fn(&Machine) -> bool,
    ) -> Result<(), Unavailable> {
        self.require_running()?;
        let (shared, wait_until) = (self.shared(), Instant::now() + wait);
        let slots = self.node().requests.admission().limits().ended;
        let watch = watchers.watch(job, slots).map_err(Unavailable::NotApplied)?;
        while !shared.replica.read_machine(&is_over) {
            tokio::select! {
                biased;
                () = shared.lifecycle.reached(Phase::Draining) => return Ok(()),
                () = watch.woken() => {}
                () = sleep_until(wait_until) => return Ok(()),
            }
        }
        Ok(())
    }

    /// The workers that ask for jobs, or did so recently, by name. Includes the workers that the
    /// leader knows.
    pub async fn pollers(&self) -> Vec<PollingWorker> {
        match self.node().routing.route() {
            Route::There { leader, .. } => self.pollers_with(vec![leader], POLLERS_WITHIN).await,
            Route::Here { .. } | Route::Nowhere => self.pollers_here(),
        }
    }

    /// Like [`Handle::pollers`], with the workers of all voters that respond. The leader doesn't
    /// see the claims that find a job at once through a follower.
    pub async fn pollers_everywhere(&self, consistency: Consistency) -> Vec<PollingWorker> {
        let mut voters = self.shared().peers.voters();
        voters.retain(|voter| {
            self.node().health.get(voter.id).is_none_or(|record| !record.is_silent())
        });
        let timeout = match consistency {
            Consistency::Linearizable => POLLERS_WITHIN,
            Consistency::Stale => POLLERS_WITHIN_STALE,
        };
        self.pollers_with(voters, timeout).await
    }

    async fn pollers_with(&self, peers: Vec<raft::Peer>, timeout: Duration) -> Vec<PollingWorker> {
        let mut pollers = self.pollers_here();
        let mut requests =
            self.shared().peers.request_from_each(peers, &Request::Pollers.encode(), timeout);
        while let Some(answered) = requests.join_next().await {
            if let Ok((_, Ok(Response::Pollers(theirs)))) = answered {
                pollers.extend(theirs);
            }
        }
        // For each worker, the latest request counts.
        let age = |poller: &PollingWorker| (!poller.is_waiting, poller.asked_ms_ago);
        pollers.sort_by(|one, other| (&one.worker, age(one)).cmp(&(&other.worker, age(other))));
        pollers.dedup_by(|later, first| later.worker == first.worker);
        pollers
    }

    /// The workers that ask for jobs through this node.
    pub fn pollers_here(&self) -> Vec<PollingWorker> {
        self.node().claims.workers().pollers()
    }

    /// The access tokens that this node knows, and whether calls need one.
    pub fn access(&self) -> AccessControl {
        self.shared().observers.access()
    }

    /// Whether this node knows the cluster to be closed. Cheaper than [`Handle::access`].
    pub fn is_closed(&self) -> bool {
        self.shared().observers.is_closed()
    }

    /// Follows [`Handle::access`].
    pub fn access_changes(&self) -> watch::Receiver<AccessControl> {
        self.shared().observers.access_changes()
    }

    /// A new unique id (ULID), for jobs and requests that came without an id.
    pub fn fresh_id(&self) -> String {
        self.with_fresh_id(str::to_owned)
    }

    /// Calls `read` with a [`Handle::fresh_id`].
    pub(crate) fn with_fresh_id<T>(&self, read: impl FnOnce(&str) -> T) -> T {
        let random = {
            let mut rng = self.node().rng.lock().expect("nothing panics while the rng is locked");
            u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64())
        };
        read(Ulid::from_parts(self.wall_ms(), random).array_to_str(&mut [0; ULID_LEN]))
    }

    /// The leader's label, as far as this node knows. Cheaper than [`Handle::status`].
    pub fn leader(&self) -> Option<String> {
        self.with_leader(str::to_owned)
    }

    /// Calls `read` with [`Handle::leader`].
    pub(crate) fn with_leader<T>(&self, read: impl FnOnce(&str) -> T) -> Option<T> {
        self.node().routing.with_leader(read)
    }

    /// The generated id of this node's cluster; 0 while it is in none.
    pub fn cluster_id(&self) -> u64 {
        self.node().shared.replica.status().borrow().cluster_id
    }

    /// The term of [`Handle::leader`]. Unlike the term in [`Handle::status`], it may not be on this
    /// node's disk yet.
    pub fn leader_term(&self) -> u64 {
        self.node().routing.view().borrow().term
    }

    /// The revision that this replica has applied. Cheaper than [`Handle::status`].
    pub fn rev(&self) -> Rev {
        self.shared().replica.read_machine(Machine::rev)
    }

    /// This node's member in gossip; `None` if the node doesn't gossip.
    pub fn gossip(&self) -> Option<Gossip> {
        self.node().gossip.clone()
    }

    /// The present by the voters' clocks, ms since the Unix epoch.
    pub fn wall_ms(&self) -> u64 {
        self.shared().clock.wall_ms()
    }

    /// How far a client's time is from the present, ms. Until the voters agree, this machine's
    /// clock may be the right one.
    pub(crate) fn distance_from_present_ms(&self, client_ms: u64) -> u64 {
        let clock = &self.shared().agreed_clock;
        let distance_ms = client_ms.abs_diff(self.wall_ms());
        if clock.is_agreed() {
            return distance_ms;
        }
        distance_ms.min(client_ms.abs_diff(clock.machine().wall_ms()))
    }

    /// Waits until this node has compared its wall clock with the voters', for a second at most.
    pub(crate) async fn compare_wall_clock(&self) {
        self.node().health.wait_for_present(Instant::now() + Duration::from_secs(1)).await;
    }

    /// Reads Raft's status, and the last applied index with the queue's hash chain there. That
    /// index may be ahead of the status. Cheap enough for a thousand calls each second
    /// (simulation).
    pub fn inspect<T>(&self, view: impl FnOnce(&raft::Status, (raft::LogIndex, u128)) -> T) -> T {
        let hash = self.shared().replica.read_machine_with_index(Machine::hash);
        view(&self.shared().replica.status_now(), hash)
    }

    /// The last index that is on this node's disk. The simulation uses it to count what a majority
    /// has.
    pub fn synced_index(&self) -> raft::LogIndex {
        self.shared().replica.synced_index()
    }

    /// Waits until this node can't continue (its disk failed, or it met an entry that it doesn't
    /// know) and returns the reason. The process must then exit. Never returns while the node runs,
    /// nor after [`Handle::stop`].
    pub async fn failed(&self) -> String {
        let mut status = self.shared().replica.status();
        let failure = match status.wait_for(|status| status.failure.is_some()).await {
            Ok(status) => status.failure.clone(),
            Err(_) => None,
        };
        match failure {
            Some(failure) => failure,
            None if self.shared().lifecycle.phase() < Phase::Stopping => {
                "the replica has ended".to_owned()
            }
            None => future::pending().await,
        }
    }

    /// Writes a snapshot of this replica now. Returns the last log index in it.
    pub async fn snapshot(&self) -> Result<u64, Unavailable> {
        let written = self.shared().replica.snapshot().await;
        written.map_err(|error| match error {
            raft::ReadError::NoSpace => Unavailable::NotApplied(NotAppliedReason::DiskFull),
            _ => Unavailable::NotApplied(NotAppliedReason::NotReady),
        })
    }

    /// Rewrites this node's files without the data of the jobs that were discarded before the call.
    /// It may take minutes, and the caller sets the timeout. The compaction continues if the future
    /// is dropped.
    ///
    /// # Errors
    /// Like [`Handle::read`]. The inner error is the reason why such data may remain.
    pub async fn compact(
        &self,
        hold: Duration,
    ) -> Result<Result<(), CompactionError>, Unavailable> {
        self.read(Consistency::Linearizable, hold, |_| ()).await?;

        let stopping = Unavailable::NotApplied(NotAppliedReason::ShuttingDown);
        tokio::select! {
            biased;
            result = self.node().compactor.request() => result.map_err(|_| stopping),
            () = self.shared().lifecycle.reached(Phase::Stopping) => Err(stopping),
        }
    }
}

/// Drops the granted jobs that are no longer held. Returns `true` if there were jobs and none is
/// left.
fn drop_lost(outcome: &mut Outcome) -> bool {
    let Ok(CommandReply::Claimed(jobs)) = &mut outcome.result else { return false };
    let had_some = !jobs.is_empty();
    jobs.retain(|job| matches!(job, ClaimedJob::Granted(_)));
    had_some && jobs.is_empty()
}

#[cfg(test)]
mod tests;
