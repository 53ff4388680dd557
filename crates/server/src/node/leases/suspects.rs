//! Ends a worker's leases after its connection has ended (guarantees, rule 7).
//!
//! ```text
//!   a heartbeat that waits loses ─┐                      every node ends the worker's waiting calls,
//!   its connection                ├─▶ it holds jobs ───▶ and listens for it for half a second
//!   gossip: its machine is down ──┘                              │
//!                  a majority reports, none has heard from it,   ▼ and few are missed at once ─▶ the log
//! ```
//! A living worker calls again within milliseconds, at any node. After a false alarm the job runs a second time, but
//! its token keeps it from being completed twice. A distant worker gets more time (`round_trips.rs`). While any node is
//! busy (`local_health.rs`), silence proves nothing, and the check is repeated.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem, slice,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use state::{
    Command, Fail, JobOrTombstone, JobView, LeaseRef, Retry, Rev, State, WallMs, WorkerDown,
    WorkerId,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    local_health::{LocalHealth, STALLED},
    round_trips::{NEARBY, RoundTrips},
    session_votes::SessionCheck,
};
use crate::node::{
    claim::WaitingWorkers,
    local_state::WORKER_GONE,
    members::{Gossip, MemberState, visible_leases},
    peers::{NoResponse, Request, Response, WorkerLiveness, WorkerLivenessReport},
    request::{EncodedCommands, RequestExecutor},
    shared::Shared,
};

/// How long to collect suspicions before any node is asked. Meanwhile, requests that a worker sent before it died are
/// read, so that they don't count as a sign of life.
const GATHER: Duration = Duration::from_millis(50);
/// How long to listen for a worker.
const SILENCE: Duration = Duration::from_millis(450);
/// The same for a command worker, which calls again 100 ms after a response.
const SILENCE_OF_COMMAND_WORKER: Duration = Duration::from_millis(350);
/// The least time that a worker gets for its next call, if a node was late with its response.
const NEXT_CALL_WITHIN: Duration = Duration::from_millis(200);
/// The round trips that a worker needs to call again on a new connection: TCP, TLS, the request, and one to spare.
const RECONNECT_ROUND_TRIPS: u32 = 4;
/// How often to look for workers whose round trip must be measured.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How long to listen for workers that were cut off: until all workers that were cut off with them are known.
const SILENCE_OF_MANY: Duration = Duration::from_secs(4);
/// How long a node may take to say whether it has heard from the workers.
const ASK_TIMEOUT: Duration = Duration::from_millis(250);
/// How long to check a worker again and again while its claims still wait at a node.
const SUSPECTED_FOR: Duration = Duration::from_mins(1);
/// Workers that are missed within this time of each other count as missed together.
const TOGETHER: Duration = Duration::from_secs(5);
/// Fewer missed workers than this are never too many at once.
const STORM_MIN: usize = 3;
/// More than one missed worker in this many is a storm, if at least [`STORM_MIN`] are missed.
const STORM_SHARE: usize = 4;
/// The most workers in one question to the other nodes. The leases of all others run to their end.
const SUSPECTS_MAX: usize = 1_000;
/// The most leases to end at a time.
const HANDED_ON_MAX: usize = 500;
/// How long the commands of one such batch may take.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why a worker may be gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum SuspicionReason {
    /// The connection of the worker's waiting heartbeat ended.
    Connection,
    /// The connection ended because the worker's machine no longer responded. The kernel notices that at a different
    /// time for each connection, even if all were cut at once.
    CutOff,
    /// Gossip doesn't reach the worker's machine, so connections that still look open prove nothing.
    Gossip,
    /// The worker's next heartbeat hasn't arrived within two of its round trips.
    Overdue,
}

impl SuspicionReason {
    const fn text(self) -> &'static str {
        match self {
            Self::Connection => "its connection closed",
            Self::CutOff => "its connection timed out",
            Self::Gossip => "gossip doesn't reach it",
            Self::Overdue => "its next heartbeat is overdue",
        }
    }
}

/// Why a worker is suspected, and since when.
type Suspicion = (SuspicionReason, Instant);

/// What one node, or all of them, have heard from some workers.
#[derive(Debug)]
pub(in crate::node) struct LivenessAndLoad {
    pub(in crate::node) report: WorkerLivenessReport,
    /// Whether a node is too busy to have heard every call.
    pub(in crate::node) is_unsure: bool,
}

/// A worker that this node listens for.
#[derive(Debug, Clone, Copy)]
struct AwaitedWorker {
    /// When this node was last asked to listen.
    since: Instant,
    /// When it was first asked to, if the worker has been silent since.
    missed_at: Instant,
    /// The revision at the last such request.
    rev: Rev,
    /// Whether the worker has made contact since then.
    is_heard: bool,
    /// When this node last responded to a waiting heartbeat of the worker.
    responded_at: Option<Instant>,
}

/// The workers that may be gone, and those that this node listens for.
#[derive(Debug)]
pub(in crate::node) struct SuspectWorkers {
    pub(super) shared: Shared,
    claims: Arc<WaitingWorkers>,
    gossip: Option<Gossip>,
    pub(in crate::node) local_health: LocalHealth,
    /// When another node last reported that it is busy.
    peer_health: LocalHealth,
    suspects: Mutex<BTreeMap<WorkerId, Suspicion>>,
    is_suspicious: Notify,
    /// The workers that this node listens for.
    awaited: Mutex<BTreeMap<WorkerId, AwaitedWorker>>,
    /// The number of these workers. Readable without the lock, because every request checks it.
    count: AtomicUsize,
    session_checks: Mutex<BTreeMap<(WorkerId, u64), SessionCheck>>,
    round_trips: Mutex<RoundTrips>,
}

impl SuspectWorkers {
    pub(in crate::node) fn new(
        shared: &Shared,
        claims: &Arc<WaitingWorkers>,
        gossip: Option<Gossip>,
    ) -> Arc<Self> {
        Arc::new(Self {
            shared: shared.clone(),
            claims: Arc::clone(claims),
            gossip,
            local_health: LocalHealth::default(),
            peer_health: LocalHealth::default(),
            suspects: Mutex::default(),
            is_suspicious: Notify::new(),
            awaited: Mutex::default(),
            count: AtomicUsize::new(0),
            session_checks: Mutex::default(),
            round_trips: Mutex::default(),
        })
    }

    /// Starts to find out whether this worker is gone.
    pub(in crate::node) fn suspect(&self, worker: &WorkerId, sign: SuspicionReason) {
        self.suspect_since(worker.clone(), (sign, Instant::now()));
    }

    fn suspect_since(&self, worker: WorkerId, suspicion: Suspicion) {
        let mut suspects = self.suspects();
        if suspects.len() < SUSPECTS_MAX {
            suspects.insert(worker, suspicion);
            self.is_suspicious.notify_one();
        }
    }

    /// Suspects the workers of this name, because gossip sees it down. The voters decide on command workers' sessions.
    pub(in crate::node) fn on_down(&self, name: &str) {
        let Ok(name) = WorkerId::parse(name) else { return };
        let without_session: Vec<WorkerId> = self.shared.replica.read_machine(|machine| {
            let state = machine.state();
            let has_no_session = |worker: &&WorkerId| has_session(state, worker) == Some(false);
            state.holders_named(&name).filter(has_no_session).cloned().collect()
        });
        for worker in &without_session {
            self.suspect(worker, SuspicionReason::Gossip);
        }
    }

    /// Whether this worker holds jobs, and has claimed them in a session.
    pub(super) fn holds_jobs_in_session(&self, worker: &WorkerId) -> bool {
        self.shared
            .replica
            .read_machine(|machine| has_session(machine.state(), worker) == Some(true))
    }

    /// Notes a request of this worker.
    pub(in crate::node) fn record(&self, worker: &WorkerId) {
        if self.count.load(Ordering::Relaxed) > 0
            && let Some(awaited) = self.awaited().get_mut(worker)
        {
            awaited.is_heard = true;
        }
    }

    /// Notes that a waiting heartbeat of this worker gets its response.
    pub(super) fn record_response(&self, worker: &WorkerId) {
        self.round_trips().record_response(worker);
        if self.count.load(Ordering::Relaxed) > 0
            && let Some(awaited) = self.awaited().get_mut(worker)
        {
            awaited.responded_at = Some(Instant::now());
        }
    }

    /// Notes requests of the workers that hold the tokens of these commands.
    pub(in crate::node) fn record_holders(&self, commands: &[Command]) {
        if let Some((worker, age)) = commands.first().and_then(|command| self.lease_age(command)) {
            self.round_trips().record_lease_age(&worker, age);
        }
        if self.count.load(Ordering::Relaxed) == 0 {
            return;
        }
        if self.shared.replica.read_machine(|machine| machine.loaded_state().is_none()) {
            // Nobody knows who holds the tokens, so no worker may be called missing.
            self.awaited().values_mut().for_each(|awaited| awaited.is_heard = true);
            return;
        }
        let holders: BTreeSet<WorkerId> = self.shared.replica.read_machine(|machine| {
            let held = commands.iter().flat_map(|command| visible_leases(machine.state(), command));
            let holders = held.filter_map(|lease| holder_under(machine.state(), lease));
            let named = commands.iter().filter_map(|command| match command.inner() {
                Command::Heartbeat(heartbeat) => heartbeat.worker.clone(),
                _ => None,
            });
            holders.chain(named).collect()
        });
        for worker in &holders {
            self.record(worker);
        }
    }

    /// The holder and the age of the newest lease that a start or a heartbeat names. `None` for a nearby worker.
    fn lease_age(&self, command: &Command) -> Option<(WorkerId, Duration)> {
        if !matches!(command.inner(), Command::Start(_) | Command::Heartbeat(_)) {
            return None;
        }
        self.shared.replica.read_machine(|machine| {
            let lease = visible_leases(machine.state(), command).max_by_key(|lease| lease.token)?;
            let caller = match command.inner() {
                Command::Heartbeat(heartbeat) => heartbeat.worker.clone()?,
                _ => machine.state().session_under(lease)?.0,
            };
            if self.round_trips().is_nearby(&caller) {
                return None;
            }
            let JobOrTombstone::Job(job) = machine.state().job(&lease.job)? else { return None };
            let attempt = job.attempts.last().filter(|attempt| attempt.token == lease.token)?;
            let age_ms = self.shared.clock.wall_ms().checked_sub(attempt.claimed_at.0)?;
            Some((attempt.worker.clone(), Duration::from_millis(age_ms)))
        })
    }

    /// Ends one waiting heartbeat of each lease holder that may be distant, to measure its round trip. Skips workers
    /// without gossip: if they died before their next call, their jobs would wait until the leases expire.
    pub(super) async fn probe_round_trips(self: Arc<Self>, gossip: Gossip) {
        loop {
            sleep(PROBE_INTERVAL).await;
            let unprobed = self.round_trips().unprobed();
            if unprobed.is_empty() {
                continue;
            }
            let members = gossip.workers();
            let names: Vec<_> = members
                .iter()
                .flat_map(|worker_member| WorkerId::parse(&worker_member.name))
                .collect();
            let due: Vec<WorkerId> = self.shared.replica.read_machine(|machine| {
                let holders = names.iter().flat_map(|name| machine.state().holders_named(name));
                holders.filter(|worker| unprobed.contains(*worker)).cloned().collect()
            });
            for worker in &due {
                self.round_trips().record_probe(worker);
                self.shared.observers.losses().respond(worker);
            }
        }
    }

    /// Whether a distant worker's next call may still be on its way. The node that asks doesn't know the distance and
    /// ends its check, so this node suspects the worker again if the call doesn't arrive.
    fn grants_more_time(self: &Arc<Self>, worker: &WorkerId) -> bool {
        let mut round_trips = self.round_trips();
        let Some(deadline) = round_trips.next_call_by(worker).filter(|by| *by > Instant::now())
        else {
            return false;
        };
        if round_trips.schedule_check(worker) {
            let (this, worker) = (Arc::clone(self), worker.clone());
            self.shared.lifecycle.spawn_until_stopped(async move {
                sleep_until(deadline).await;
                if this.round_trips().next_call_by(&worker).is_some_and(|by| by <= deadline) {
                    this.suspect(&worker, SuspicionReason::Overdue);
                }
            });
        }
        true
    }

    /// How long to listen for a worker that may have to reconnect.
    fn silence_of(&self, worker: &WorkerId) -> Duration {
        let excess = self.round_trips().to(worker).saturating_sub(NEARBY);
        (SILENCE + excess * RECONNECT_ROUND_TRIPS).min(SILENCE_OF_MANY)
    }

    /// Listens for these workers from now on. Ends their waiting heartbeats, so that living workers call again.
    pub(in crate::node) fn listen_for(self: &Arc<Self>, workers: &[WorkerId]) {
        let (now, rev) =
            (Instant::now(), self.shared.replica.read_machine(|machine| machine.state().rev()));
        let mut awaited = self.awaited();
        for worker in workers.iter().take(SUSPECTS_MAX) {
            let responded_at = awaited.get(worker).and_then(|earlier| earlier.responded_at);
            let silent = awaited.get(worker).filter(|earlier| !earlier.is_heard);
            let missed_at = silent.map_or(now, |earlier| earlier.missed_at);
            awaited.insert(
                worker.clone(),
                AwaitedWorker { since: now, missed_at, rev, is_heard: false, responded_at },
            );
            self.shared.observers.losses().respond(worker);
        }
        self.count.store(awaited.len(), Ordering::Relaxed);
        drop(awaited);
        let this = Arc::clone(self);
        self.shared.lifecycle.spawn_until_stopped(async move {
            sleep(TOGETHER).await;
            let mut awaited = this.awaited();
            awaited.retain(|_, awaited_worker| awaited_worker.since > now);
            this.count.store(awaited.len(), Ordering::Relaxed);
        });
    }

    /// The signs of life from these workers since this node listens for them.
    pub(in crate::node) fn liveness_of(
        self: &Arc<Self>,
        workers: &[WorkerId],
    ) -> WorkerLivenessReport {
        let (awaited, calls) = (self.awaited(), self.shared.observers.losses());
        // A worker can't call again before it has its response, which a slow commit delays. And if two nodes check one
        // worker, the later check erases the sign of life that the earlier check has got.
        let had_no_time = |worker: &WorkerId, awaited_worker: &AwaitedWorker| {
            calls.has_call_of(worker)
                || self.grants_more_time(worker)
                || awaited_worker.responded_at.is_some_and(|at| at.elapsed() < NEXT_CALL_WITHIN)
        };
        let liveness = workers.iter().map(|worker| match awaited.get(worker) {
            None => WorkerLiveness::Something,
            Some(awaited_worker)
                if awaited_worker.is_heard || had_no_time(worker, awaited_worker) =>
            {
                WorkerLiveness::Something
            }
            Some(_) if self.claims.seen_at(worker, WallMs(u64::MAX)) == WallMs(u64::MAX) => {
                WorkerLiveness::Waits
            }
            Some(_) => WorkerLiveness::Nothing,
        });
        WorkerLivenessReport { liveness: liveness.collect(), present: calls.count_workers() }
    }

    /// Like [`Self::liveness_of`], with this node's load.
    pub(in crate::node) async fn liveness_and_load_of(
        self: &Arc<Self>,
        workers: &[WorkerId],
    ) -> LivenessAndLoad {
        let is_unsure = self.local_health.is_busy(self.shared.lifecycle.runtime()).await;
        LivenessAndLoad { report: self.liveness_of(workers), is_unsure }
    }

    /// Finds out which suspects are gone, and hands their jobs on.
    pub(in crate::node) async fn run(self: Arc<Self>, requests: Arc<RequestExecutor>) {
        loop {
            self.is_suspicious.notified().await;
            sleep(GATHER).await;
            let suspects = mem::take(&mut *self.suspects());
            // Distant workers must not delay the takeover from nearby workers.
            let (nearby, distant): (BTreeMap<_, _>, _) =
                suspects.into_iter().partition(|(worker, _)| self.silence_of(worker) == SILENCE);
            for suspects in [nearby, distant].into_iter().filter(|group| !group.is_empty()) {
                let (this, requests) = (Arc::clone(&self), Arc::clone(&requests));
                let looking = async move { this.investigate(suspects, &requests).await };
                self.shared.lifecycle.spawn_until_stopped(looking);
            }
        }
    }

    async fn investigate(
        self: &Arc<Self>,
        mut suspects: BTreeMap<WorkerId, Suspicion>,
        requests: &RequestExecutor,
    ) {
        let until = Instant::now() + SUSPECTED_FOR;
        if !suspects.keys().all(|worker| self.holds_jobs(worker)) {
            // This replica may not have applied a claim that was granted just before the worker died.
            requests.reads().reach_barrier(Instant::now() + SILENCE).await;
        }
        while Instant::now() < until {
            suspects.retain(|worker, _| self.holds_jobs(worker));
            if suspects.is_empty() {
                return;
            }
            let workers: Vec<WorkerId> = suspects.keys().cloned().collect();
            let is_cut_off = suspects.values().any(|(sign, since)| {
                *sign == SuspicionReason::CutOff && since.elapsed() < SILENCE_OF_MANY
            });
            let least = if is_cut_off { SILENCE_OF_MANY } else { SILENCE };
            let silence =
                workers.iter().map(|worker| self.silence_of(worker)).fold(least, Duration::max);
            let Some((hearing, rev)) = self.collect_liveness_reports(&workers, silence).await
            else {
                return;
            };
            let is_new = |(_, since): &Suspicion| since.elapsed() < silence * 2;
            let mut received = suspects.values().zip(&hearing.report.liveness);
            if hearing.is_unsure
                && received.any(|entry| is_new(entry.0) && *entry.1 != WorkerLiveness::Something)
            {
                tracing::info!(
                    "a worker is silent, but its jobs stay leased while a server is busy"
                );
            }
            let mut gone = Vec::new();
            for ((worker, suspicion), liveness) in
                mem::take(&mut suspects).into_iter().zip(hearing.report.liveness)
            {
                match (liveness, suspicion.0) {
                    (WorkerLiveness::Something, _) => self.record(&worker),
                    // Not in this task, so that the checks of a long burst merge.
                    _ if hearing.is_unsure => self.suspect_since(worker, suspicion),
                    (
                        WorkerLiveness::Waits,
                        SuspicionReason::Connection | SuspicionReason::CutOff,
                    ) => {
                        suspects.insert(worker, suspicion);
                    }
                    _ => gone.push((worker, suspicion)),
                }
            }
            let missed = gone.len();
            gone.retain(|(worker, _)| {
                !is_mass_failure(self.missed_with(worker), hearing.report.present)
            });
            if gone.len() < missed {
                tracing::warn!(
                    missed,
                    "many workers disappeared at once, so their jobs stay leased until their leases end"
                );
                suspects.clear();
            }
            for (worker, (reason, since)) in gone {
                let (reason, silent_ms) = (reason.text(), since.elapsed().as_millis());
                tracing::info!(%worker, reason, silent_ms, "a worker is gone: its jobs go to other workers");
                self.end_leases(&worker, rev, requests).await;
            }
        }
    }

    fn holds_jobs(&self, worker: &WorkerId) -> bool {
        self.shared.replica.read_machine(|machine| machine.state().for_worker(worker, 0).count > 0)
    }

    /// The number of workers that disappeared together with this one. Those that were missing before it got its jobs had
    /// another cause, as when a job crashes one worker after the other.
    fn missed_with(&self, worker: &WorkerId) -> usize {
        let first =
            self.shared.replica.read_machine(|machine| machine.state().for_worker(worker, 1).jobs);
        let granted = first.first().and_then(lease_of).map_or(u64::MAX, |lease| lease.token.0);
        let awaited = self.awaited();
        // A claim that was under way may have been granted after the worker disappeared.
        let since = awaited.get(worker).map_or(0, |own| granted.min(own.rev.0));
        // The checks of a long burst keep workers here that disappeared far apart.
        let own_at = awaited.get(worker).map(|own| own.missed_at);
        let is_near = |at: Instant| own_at.is_none_or(|own| own.max(at) - own.min(at) <= TOGETHER);
        awaited
            .values()
            .filter(|awaited_worker| {
                !awaited_worker.is_heard
                    && awaited_worker.rev.0 >= since
                    && is_near(awaited_worker.missed_at)
            })
            .count()
    }

    /// Lets every node listen for these workers for a while. Returns the reports of all nodes, and the revision up to which
    /// that is valid. `None` if no majority responded.
    async fn collect_liveness_reports(
        self: &Arc<Self>,
        workers: &[WorkerId],
        silence: Duration,
    ) -> Option<(LivenessAndLoad, Rev)> {
        wait_out(self.listen_everywhere(workers), silence).await;
        let rev = self.shared.replica.read_machine(|machine| machine.state().rev());
        let mut liveness = self.liveness_of_all(workers).await;
        if liveness.is_none() {
            // A node may only have stalled.
            liveness = self.liveness_of_all(workers).await;
        }
        Some((liveness?, rev))
    }

    /// Lets every node listen for a command worker, and waits until it must have called. Returns since when they listen.
    ///
    /// If some node has recently asked them to listen, that request counts. So the checks of all voters end together,
    /// and none erases a sign of life before the others have read it.
    pub(super) async fn listen_for_command_worker(self: &Arc<Self>, worker: &WorkerId) -> Instant {
        let earlier = self.awaited().get(worker).map(|awaited_worker| awaited_worker.since);
        let since = earlier
            .filter(|since| since.elapsed() < SILENCE_OF_COMMAND_WORKER * 2)
            .unwrap_or_else(|| self.listen_everywhere(slice::from_ref(worker)));
        wait_out(Instant::now(), SILENCE_OF_COMMAND_WORKER.saturating_sub(since.elapsed())).await;
        since
    }

    /// Whether any node has heard from a worker that they listen for; `None` if they can't tell.
    pub(super) async fn has_any_contact(self: &Arc<Self>, worker: &WorkerId) -> Option<bool> {
        let LivenessAndLoad { report, is_unsure } =
            self.liveness_of_all(slice::from_ref(worker)).await?;
        let is_heard = report.liveness.contains(&WorkerLiveness::Something);
        if is_heard {
            // Otherwise the worker would count towards a storm here.
            self.record(worker);
        }
        (is_heard || !is_unsure).then_some(is_heard)
    }

    /// Asks every node to listen for these workers. Returns the current time.
    fn listen_everywhere(self: &Arc<Self>, workers: &[WorkerId]) -> Instant {
        let (began, peers) = (Instant::now(), &self.shared.peers);
        self.listen_for(workers);
        let request = Request::ListenFor { workers: workers.to_vec() }.encode();
        peers.request_from_each(peers.all(), &request, ASK_TIMEOUT).detach_all();
        began
    }

    /// The reports of all nodes about these workers; `None` if no majority responded, although none is busy.
    async fn liveness_of_all(self: &Arc<Self>, workers: &[WorkerId]) -> Option<LivenessAndLoad> {
        let (peers, status) = (&self.shared.peers, self.shared.replica.status().borrow().clone());
        let votes = |id| status.voters.iter().any(|voter| voter.id == id);
        let request = Request::LivenessAndLoad { workers: workers.to_vec() }.encode();
        let mut requests = peers.request_from_each(peers.all(), &request, ASK_TIMEOUT);
        let (mut answered, mut all) =
            (usize::from(votes(status.me.id)), self.liveness_and_load_of(workers).await);
        while let Some(Ok((peer, response))) = requests.join_next().await {
            all.is_unsure |= match response {
                Ok(Response::BusyLiveness(_)) => {
                    self.peer_health.record_busy();
                    true
                }
                Ok(_) => false,
                // The timeout allows only for the distance of voters.
                Err(NoResponse::Lost) if votes(peer.id) && self.may_be_alive(&peer.label) => true,
                Err(_) => self.peer_health.was_busy(),
            };
            if let Ok(Response::Liveness(report) | Response::BusyLiveness(report)) = response {
                answered += usize::from(votes(peer.id));
                all.report.add(&report);
            }
        }
        (all.is_unsure || answered > status.voters.len() / 2).then_some(all)
    }

    /// Whether gossip doesn't report this node as down. If it doesn't respond in time, it may then only be busy.
    fn may_be_alive(&self, label: &str) -> bool {
        let mut members = self.gossip.iter().flat_map(Gossip::members);
        members.any(|member| member.name == label && member.state != MemberState::Down)
    }

    /// Ends the leases that a worker was granted up to this revision. Each counts as a failed attempt, unless it saved
    /// something new.
    async fn end_leases(&self, worker: &WorkerId, until: Rev, requests: &RequestExecutor) {
        'batches: loop {
            let is_current = requests.reads().reach_barrier(Instant::now() + COMMIT_TIMEOUT).await;
            if !is_current {
                break;
            }
            let commands = self.shared.replica.read_machine(|machine| {
                let held = machine.state().for_worker(worker, HANDED_ON_MAX).jobs;
                ends_of(machine.state(), &held, until)
            });
            if commands.is_empty() {
                return;
            }
            for work in EncodedCommands::cut(&commands) {
                let done = requests.execute(work, Instant::now() + COMMIT_TIMEOUT);
                if !matches!(timeout(COMMIT_TIMEOUT, done).await, Ok(Ok(_))) {
                    break 'batches;
                }
            }
        }
        tracing::warn!(%worker, "cannot end the leases of a worker that is gone; its jobs wait until they end");
    }

    fn suspects(&self) -> MutexGuard<'_, BTreeMap<WorkerId, Suspicion>> {
        self.suspects.lock().expect("nothing panics while the suspects are locked")
    }

    fn awaited(&self) -> MutexGuard<'_, BTreeMap<WorkerId, AwaitedWorker>> {
        self.awaited.lock().expect("nothing panics while the awaited are locked")
    }

    pub(super) fn round_trips(&self) -> MutexGuard<'_, RoundTrips> {
        self.round_trips.lock().expect("nothing panics while the round trips are locked")
    }

    pub(super) fn session_checks(&self) -> MutexGuard<'_, BTreeMap<(WorkerId, u64), SessionCheck>> {
        self.session_checks.lock().expect("nothing panics while the checks are locked")
    }
}

impl WorkerLivenessReport {
    /// Adds another node's report.
    fn add(&mut self, other: &Self) {
        for (liveness, also) in self.liveness.iter_mut().zip(&other.liveness) {
            *liveness = (*liveness).max(*also);
        }
        self.present += other.present;
    }
}

/// Waits until `silence` has passed since `began`. A node that was stalled meanwhile couldn't hear, so it listens on.
async fn wait_out(began: Instant, silence: Duration) {
    sleep_until(began + silence).await;
    if began.elapsed() > silence + STALLED {
        sleep(SILENCE).await;
    }
}

/// Whether too many workers are gone at once for each to have failed by itself: more than a quarter, and at least three.
pub(in crate::node) fn is_mass_failure(missed: usize, present: usize) -> bool {
    missed >= STORM_MIN && missed * STORM_SHARE > missed + present
}

/// The commands that end these leases: one command for each lease, or for all leases of a command worker's session.
fn ends_of(state: &State, held: &[JobView], until: Rev) -> Vec<Command> {
    let mut sessions = BTreeSet::new();
    let mut commands = Vec::new();
    for lease in held.iter().filter_map(lease_of).filter(|lease| lease.token.0 <= until.0) {
        if let Some(session) = state.session_under(&lease) {
            sessions.insert(session);
        } else {
            let error = Some(WORKER_GONE.into());
            commands.push(Command::Fail(Fail { lease, error, retry: Retry::WorkerGone }));
        }
    }
    let down = |(worker, session)| Command::WorkerDown(WorkerDown { worker, session });
    commands.extend(sessions.into_iter().map(down));
    commands
}

/// Whether a worker has claimed its first job in a session; `None` if it holds no job.
fn has_session(state: &State, worker: &WorkerId) -> Option<bool> {
    let lease = state.for_worker(worker, 1).jobs.first().and_then(lease_of)?;
    Some(state.session_under(&lease).is_some())
}

fn lease_of(job: &JobView) -> Option<LeaseRef> {
    Some(LeaseRef { job: job.id.clone(), token: job.lease.as_ref()?.token })
}

fn holder_under(state: &State, lease_ref: &LeaseRef) -> Option<WorkerId> {
    let JobOrTombstone::Job(job) = state.job(&lease_ref.job)? else { return None };
    job.lease.filter(|lease| lease.token == lease_ref.token).map(|lease| lease.holder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_of_this_node_is_no_silence_of_a_worker() {
        for (stall, waited) in [(Duration::ZERO, SILENCE), (SILENCE * 2, SILENCE * 3)] {
            let began = Instant::now();
            tokio::time::advance(stall).await;
            wait_out(began, SILENCE).await;
            assert_eq!(began.elapsed(), waited);
        }
    }
}
