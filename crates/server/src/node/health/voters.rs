//! The health of the voters: whether they respond, and what each reports about its disk and clock. Every node asks them,
//! so that every node can say which voter has a problem, and a new leader knows the disk budget at once. A leader whose disk is
//! nearly full chooses its successor by this.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use raft::{Peer, PeerId};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{
    budget::{DiskBudget, Pressure},
    disk::{self, DiskMonitor},
    dns::{self, DnsMonitor},
    memory::{self, MemoryMonitor},
    replicas::{self, ReplicaMonitor},
    slow_disk,
    wall_clock::{ClockSkew, ClockSkewMonitor},
};
use crate::node::{
    common::{AGREE_MS, AgreedClock},
    local_state::{DiskFootprint, Observers},
    peers::{
        LowMemory, NoResponse, PeerClient, Request, Response, VoterDiskAndClock,
        VoterDiskAndMemory, VoterDiskSpace,
    },
    shared::Shared,
};

/// How often to ask the other voters, and how long each may take to respond.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A voter that hasn't responded for this long is reported as a problem.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// How long a report of a slow disk counts. A voter repeats it every 10 seconds.
const SLOW_FOR: Duration = Duration::from_secs(25);

/// The facts that are known about one voter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VoterHealthRecord {
    /// The time of its last response. Before its first response, the time of the first request.
    last_contact_at: Instant,
    /// The voter's last report. Once the voter has fallen silent, the report no longer counts.
    pub(crate) report: Option<VoterDiskAndClock>,
    /// The same for its disk space and memory.
    pub(crate) resources: VoterDiskAndMemory,
    /// The time of that report.
    reported_at: Instant,
    /// How far the voter's wall clock is ahead of this node's, ms.
    pub(crate) clock_ms: Option<i64>,
}

impl VoterHealthRecord {
    fn new(now: Instant) -> Self {
        Self {
            last_contact_at: now,
            report: None,
            resources: VoterDiskAndMemory::default(),
            reported_at: now,
            clock_ms: None,
        }
    }

    /// The voter's last report, unless the voter has been silent for too long.
    pub(crate) fn recent_report(&self) -> Option<VoterDiskAndClock> {
        self.report.filter(|_| !self.is_silent())
    }

    /// Whether the voter hasn't responded for too long.
    pub(crate) fn is_silent(&self) -> bool {
        self.last_contact_at.elapsed() >= SILENCE_MAX
    }

    /// See [`VoterDiskAndClock::has_disk_headroom`]. `None` for a voter that is silent or wouldn't lead.
    pub(crate) fn has_disk_headroom(&self) -> Option<bool> {
        self.recent_report().filter(|report| !report.is_aside)?.has_disk_headroom()
    }

    /// The voter's disk space and memory, if its report is recent. A voter may respond to other requests while its reports get lost.
    fn recent_space(&self, now: Instant) -> VoterDiskAndMemory {
        let is_recent = now.saturating_duration_since(self.reported_at) < SILENCE_MAX;
        if is_recent { self.resources } else { VoterDiskAndMemory::default() }
    }

    /// Notes a response. A node that is still opening has no report.
    fn record_response(&mut self, response: Option<&Response>, now: Instant) {
        self.last_contact_at = now;
        self.reported_at = now;
        (self.report, self.resources) = match response {
            Some(Response::Resources(health, resources)) => (Some(*health), *resources),
            _ => (None, VoterDiskAndMemory::default()),
        };
    }
}

/// The health of this node, and of the other voters as far as it is known.
#[derive(Debug)]
pub(crate) struct HealthMonitor {
    pub(super) peers: PeerClient,
    observers: Arc<Observers>,
    disk: Arc<DiskMonitor>,
    replicas: ReplicaMonitor,
    dns: DnsMonitor,
    /// The disks that limit the queue, as of the last measurements and reports.
    budget: Mutex<DiskBudget>,
    memory: MemoryMonitor,
    /// Whether another voter reports [`VoterDiskAndMemory::is_memory_spent`].
    is_memory_spent: AtomicBool,
    wall_clock: watch::Sender<ClockSkew>,
    clock: Arc<AgreedClock>,
    former_leader_lag_ms: AtomicU64,
    clock_wanted: Notify,
    voters: Mutex<BTreeMap<PeerId, VoterHealthRecord>>,
    /// The voters with slow disks, this node included: when they said so, and how long an fsync takes, ms.
    slow_disks: Mutex<BTreeMap<PeerId, (Instant, u64)>>,
    /// The other nodes that are short of memory, and when they said so.
    memory_lacks: Mutex<BTreeMap<PeerId, (Instant, LowMemory)>>,
}

impl HealthMonitor {
    pub(crate) fn new(shared: &Shared, disk: Arc<DiskMonitor>, memory: MemoryMonitor) -> Self {
        Self {
            peers: shared.peers.clone(),
            observers: Arc::clone(&shared.observers),
            disk,
            replicas: ReplicaMonitor::new(shared),
            dns: DnsMonitor::default(),
            budget: Mutex::default(),
            memory,
            is_memory_spent: AtomicBool::default(),
            wall_clock: watch::Sender::default(),
            clock: Arc::clone(&shared.agreed_clock),
            former_leader_lag_ms: AtomicU64::new(AGREE_MS),
            clock_wanted: Notify::new(),
            voters: Mutex::default(),
            slow_disks: Mutex::default(),
            memory_lacks: Mutex::default(),
        }
    }

    /// Starts to watch the disk, the clock and the other voters.
    pub(crate) fn start(self: &Arc<Self>, shared: &Shared) {
        let lifecycle = &shared.lifecycle;
        self.update_budget();
        lifecycle.spawn_until_stopped(disk::watch(Arc::clone(self), shared.replica.clone()));
        lifecycle.spawn_until_stopped(ClockSkewMonitor::new(shared, Arc::clone(self)).watch());
        lifecycle.spawn_until_stopped(watch(Arc::clone(self)));
        lifecycle.spawn_until_stopped(replicas::watch(Arc::clone(self)));
        lifecycle.spawn_until_stopped(replicas::watch_progress(Arc::clone(self)));
        let (me, cache) = (shared.replica.status_now().me, shared.replica.address_cache());
        lifecycle.spawn_until_stopped(dns::watch(Arc::clone(self), me, cache));
        let replica = shared.replica.clone();
        lifecycle.spawn_until_stopped(slow_disk::watch(Arc::clone(self), replica));
        lifecycle.spawn_until_stopped(memory::watch(Arc::clone(self), shared.replica.clone()));
    }

    /// This node's disk.
    pub(crate) fn disk(&self) -> &Arc<DiskMonitor> {
        &self.disk
    }

    /// The DNS problems of this node and of the others.
    pub(crate) fn dns(&self) -> &DnsMonitor {
        &self.dns
    }

    /// The condition of this replica and of the others.
    pub(crate) fn replicas(&self) -> &ReplicaMonitor {
        &self.replicas
    }

    /// Whether the other voters could go on without this node: a majority of all responds, and isn't stalled or outvoted.
    pub(crate) fn has_majority_without_me(&self) -> bool {
        let (others, unfit) = (self.peers.voters(), self.replicas.unfit());
        let responds = |voter: &Peer| self.get(voter.id).is_some_and(|record| !record.is_silent());
        let fit = others.iter().filter(|peer| responds(peer) && !unfit.contains(peer));
        2 * fit.count() > others.len() + 1
    }

    /// This node's memory.
    pub(crate) fn memory(&self) -> &MemoryMonitor {
        &self.memory
    }

    /// The health that this node reports about itself.
    pub(crate) fn own(&self) -> VoterDiskAndClock {
        let wall_clock = self.wall_clock();
        VoterDiskAndClock {
            free_bytes: self.disk.free_bytes(),
            wanted_bytes: self
                .disk
                .disk_space()
                .map_or(0, |disk_space| disk_space.required_free_bytes(self.footprint())),
            ahead_ms: wall_clock.ahead_ms,
            is_aside: wall_clock.is_aside,
        }
    }

    /// The disk space and memory that this node reports about itself.
    pub(crate) fn own_space(&self) -> VoterDiskAndMemory {
        VoterDiskAndMemory { disk: self.disk.disk_space(), is_memory_spent: self.memory.is_spent() }
    }

    /// The space that the queue takes on a disk.
    pub(crate) fn footprint(&self) -> DiskFootprint {
        self.observers.footprint()
    }

    /// How short this node's own disk is.
    pub(crate) fn own_disk_pressure(&self) -> Pressure {
        self.disk
            .disk_space()
            .map_or(Pressure::None, |disk_space| disk_space.pressure(self.footprint(), 0))
    }

    /// How short the shortest disk that counts is, with `more_bytes` on their way into the state.
    pub(crate) fn disk_pressure(&self, more_bytes: u64) -> Pressure {
        self.budget().pressure(self.footprint(), more_bytes)
    }

    /// The voters whose disks make the cluster refuse new jobs, the shortest last.
    pub(crate) fn short_of_disk(&self) -> Vec<(Peer, VoterDiskSpace)> {
        self.budget().short(self.footprint())
    }

    /// Whether others have filled this node's disk, and it isn't known yet that no other voter can lead instead.
    pub(crate) fn may_transfer_for_disk(&self) -> bool {
        !self.disk.is_refusing()
            && self.disk.disk_space().is_some_and(|disk_space| disk_space.is_crowded())
    }

    /// Whether another voter can't follow for lack of disk.
    pub(crate) fn knows_stalled_voter(&self) -> bool {
        let is_stalled =
            |known: &VoterHealthRecord| known.resources.disk.is_some_and(|disk| disk.is_stalled);
        self.lock().values().any(|known| !known.is_silent() && is_stalled(known))
    }

    /// Whether there is no majority without such a voter.
    pub(super) fn majority_waits_for_space(&self) -> bool {
        let follows = |record: &&VoterHealthRecord| {
            !record.is_silent() && record.resources.disk.is_none_or(|disk| !disk.is_stalled)
        };
        let following = 1 + self.lock().values().filter(follows).count();
        self.knows_stalled_voter() && 2 * following <= 1 + self.peers.voters().len()
    }

    /// Chooses the disks that limit the queue anew.
    pub(crate) fn update_budget(&self) {
        let ((me, voters), leader) = (self.peers.me_and_voters(), self.peers.leader());
        let (count, mut is_memory_spent) = (voters.len(), false);
        let answering = voters.into_iter().filter_map(|voter| {
            let resources = match self.get(voter.id) {
                _ if voter.id == me => {
                    VoterDiskAndMemory { disk: self.disk.disk_space(), is_memory_spent: false }
                }
                Some(known) if known.is_silent() => return None,
                known => known.map(|known| known.recent_space(Instant::now())).unwrap_or_default(),
            };
            is_memory_spent |= resources.is_memory_spent;
            Some((voter, resources.disk))
        });
        let budget = DiskBudget::new(answering.collect(), count, leader.as_ref());
        *self.budget() = budget;
        self.is_memory_spent.store(is_memory_spent, Ordering::Relaxed);
    }

    fn budget(&self) -> MutexGuard<'_, DiskBudget> {
        self.budget.lock().expect("nothing panics while the budget is locked")
    }

    /// The difference between this node's wall clock and the voters' clocks.
    pub(crate) fn wall_clock(&self) -> ClockSkew {
        *self.wall_clock.borrow()
    }

    /// Like [`HealthMonitor::wall_clock`], with each new comparison.
    pub(crate) fn wall_clocks(&self) -> watch::Receiver<ClockSkew> {
        self.wall_clock.subscribe()
    }

    /// Waits until enough clocks were compared to know the present, or until the deadline.
    pub(crate) async fn wait_for_present(&self, deadline: Instant) {
        if self.clock.is_known() {
            return;
        }
        let mut comparisons = self.wall_clock.subscribe();
        self.clock_wanted.notify_one();
        _ = timeout_at(deadline, comparisons.wait_for(|_| self.clock.is_known())).await;
    }

    /// How far the present of a former leader may be behind this node's, ms.
    pub(crate) fn former_leader_lag_ms(&self) -> u64 {
        self.former_leader_lag_ms.load(Ordering::Relaxed)
    }

    /// Returns when a caller waits for the clocks to be compared.
    pub(super) async fn wait_for_clock_request(&self) {
        self.clock_wanted.notified().await;
    }

    /// Stores the result of a comparison of the clocks.
    pub(super) fn store_clock_comparison(&self, verdict: ClockSkew, former_leader_lag_ms: u64) {
        self.former_leader_lag_ms.store(former_leader_lag_ms, Ordering::Relaxed);
        self.wall_clock.send_replace(verdict);
    }

    /// The facts that are known about another voter.
    pub(crate) fn get(&self, voter: PeerId) -> Option<VoterHealthRecord> {
        self.lock().get(&voter).copied()
    }

    /// Notes how far a voter's wall clock is ahead; `None` if the voter didn't respond in time.
    pub(super) fn record_clock(&self, voter: PeerId, ahead_ms: Option<i64>) {
        let now = Instant::now();
        let mut voters = self.lock();
        let known = voters.entry(voter).or_insert_with(|| VoterHealthRecord::new(now));
        known.clock_ms = ahead_ms;
        if ahead_ms.is_some() {
            known.last_contact_at = now;
        }
    }

    /// Asks a node for its disk space.
    pub(crate) async fn query_disk_space(&self, peer: &Peer) -> Option<VoterDiskSpace> {
        match self.peers.send_request(peer, Request::Resources.encode(), RESPONSE_TIMEOUT).await {
            Ok(Response::Resources(_, space)) => space.disk,
            _ => None,
        }
    }

    /// Asks every other voter about its health.
    pub(crate) async fn request_from_voters(&self) {
        let (others, now) = (self.peers.voters(), Instant::now());
        {
            let mut known = self.lock();
            known.retain(|id, _| others.iter().any(|peer| peer.id == *id));
            for peer in &others {
                known.entry(peer.id).or_insert_with(|| VoterHealthRecord::new(now));
            }
        }

        let mut requests =
            self.peers.request_from_each(others, &Request::Resources.encode(), RESPONSE_TIMEOUT);
        while let Some(Ok((peer, response))) = requests.join_next().await {
            if !matches!(response, Err(NoResponse::Unreachable | NoResponse::Lost))
                && let Some(known) = self.lock().get_mut(&peer.id)
            {
                known.record_response(response.ok().as_ref(), Instant::now());
            }
        }
        self.update_budget();
    }

    /// Notes that a voter's disk takes this long to fsync the log.
    pub(crate) fn record_slow_disk(&self, voter: PeerId, sync_ms: u64) {
        let mut slow = self.slow_disks.lock().expect("nothing panics while the disks are locked");
        slow.retain(|_, (at, _)| at.elapsed() < SLOW_FOR);
        slow.insert(voter, (Instant::now(), sync_ms));
    }

    /// How long a voter's disk takes to fsync the log, ms, if that is slow.
    pub(crate) fn slow_sync_ms(&self, voter: PeerId) -> Option<u64> {
        let slow = self.slow_disks.lock().expect("nothing panics while the disks are locked");
        slow.get(&voter).filter(|(at, _)| at.elapsed() < SLOW_FOR).map(|(_, sync_ms)| *sync_ms)
    }

    /// Notifies all other nodes that this node is short of memory, or no longer is. Doesn't wait for their responses.
    pub(super) fn report_memory_lack(&self, lack: Option<LowMemory>) {
        let request = Request::LowMemory(lack).encode();
        self.peers.request_from_each(self.peers.all(), &request, RESPONSE_TIMEOUT).detach_all();
    }

    /// Notes that a node is short of memory, or no longer is.
    pub(crate) fn record_memory_lack(&self, node: PeerId, lack: Option<LowMemory>) {
        let mut lacks = self.memory_lacks();
        lacks.retain(|id, (at, _)| at.elapsed() < SILENCE_MAX && *id != node);
        lacks.extend(lack.map(|lack| (node, (Instant::now(), lack))));
    }

    /// How short of memory the voter with the least headroom is.
    pub(crate) fn memory_pressure(&self) -> Pressure {
        let lacks = self.memory_lacks_of(Pressure::Evicting);
        let is_spent = || self.memory.is_spent() || self.is_memory_spent.load(Ordering::Relaxed);
        match lacks.iter().map(|(_, lack)| lack.pressure()).max().unwrap_or_default() {
            Pressure::NoResults if is_spent() => Pressure::NoClaims,
            pressure => pressure,
        }
    }

    /// The voters that are short of memory, this node included.
    pub(crate) fn short_of_memory(&self) -> Vec<(Peer, LowMemory)> {
        self.memory_lacks_of(Pressure::NoAdds)
    }

    /// The voters for whose memory finished jobs are evicted.
    pub(crate) fn evicting_for_memory(&self) -> Vec<(Peer, LowMemory)> {
        self.memory_lacks_of(Pressure::Evicting)
    }

    /// The voters whose memory is at least this short.
    fn memory_lacks_of(&self, least: Pressure) -> Vec<(Peer, LowMemory)> {
        let (own, others) = (self.memory.need(), self.memory_lacks().clone());
        if own.is_none() && others.is_empty() {
            return Vec::new();
        }
        let (me, voters) = self.peers.me_and_voters();
        let lack = |voter: &Peer| {
            if voter.id == me {
                return own;
            }
            let (at, lack) = others.get(&voter.id)?;
            (at.elapsed() < SILENCE_MAX).then_some(*lack)
        };
        let lacks = voters.into_iter().filter_map(|voter| Some((voter.clone(), lack(&voter)?)));
        lacks.filter(|(_, lack)| lack.pressure() >= least).collect()
    }

    fn memory_lacks(&self) -> MutexGuard<'_, BTreeMap<PeerId, (Instant, LowMemory)>> {
        self.memory_lacks.lock().expect("nothing panics while the lacks are locked")
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PeerId, VoterHealthRecord>> {
        self.voters.lock().expect("nothing panics while the voters are locked")
    }
}

/// Asks the other voters repeatedly until the future is dropped.
async fn watch(health: Arc<HealthMonitor>) {
    loop {
        health.request_from_voters().await;
        sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_with_clearly_more_than_it_needs_has_headroom() {
        let has_room = |free_bytes, wanted_bytes| {
            VoterDiskAndClock { free_bytes, wanted_bytes, ..VoterDiskAndClock::default() }
                .has_disk_headroom()
        };
        assert_eq!(has_room(Some(99), 100), Some(false));
        assert_eq!(has_room(Some(100), 100), None, "it would be short itself in no time");
        assert_eq!(has_room(Some(125), 100), Some(true));
        assert_eq!(has_room(None, 100), None, "it does not look");
    }

    // Situation: a voter reports a full disk, and then only its responses about the clock arrive. Claim: the old report
    // refuses nothing.
    #[test]
    fn an_old_report_of_free_space_does_not_count() {
        let now = Instant::now();
        let mut known = VoterHealthRecord::new(now);
        let full =
            VoterDiskAndMemory { disk: Some(VoterDiskSpace::default()), is_memory_spent: true };
        known.record_response(Some(&Response::Resources(VoterDiskAndClock::default(), full)), now);
        known.last_contact_at = now + SILENCE_MAX;
        assert_eq!(known.recent_space(now + CHECK_INTERVAL), full);
        assert_eq!(known.recent_space(now + SILENCE_MAX), VoterDiskAndMemory::default());
    }
}
