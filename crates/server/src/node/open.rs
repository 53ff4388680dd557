//! Opens a node: creates its parts in the order in which they depend on each other.

use std::{
    io,
    sync::{Arc, Mutex, OnceLock, atomic::Ordering},
};

use raft::{BootstrapMode, Replica};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use super::{
    Environment, Handle, NodeOptions,
    claim::{ClaimRouter, WaitingClaims},
    common::{AgreedClock, Clock, DedicatedRuntime, Lifecycle, OpenError, RaftRuntimeChoice},
    components::Node,
    events::{self, EventFeed},
    health::{
        DiskMonitor, GossipMonitor, HealthMonitor, InsecureCallers, LaggingVoterDetector,
        MemoryMonitor, PayloadRepair, UpgradeTracker,
    },
    job_logs::JobLogs,
    leader::{
        DeadWorkerReaper, FinishedJobEvictor, JoinHandler, LeaderDuties, LeaderTransfer, StepDown,
        TermStart, TickProposer, VoterChanger,
    },
    leases::SuspectWorkers,
    local_state::{
        ArchiveReads, Backups, Machine, Observers, PayloadFolder, PayloadStore, QueueMonitor,
        leave_unused_cluster,
    },
    log_store::LogStore,
    members::{
        CachedNamesNet, Gossip, GossipOptions, MemberEnvironment, MemberOptions, ReplicaDelegate,
        WorkerSessions,
    },
    peers::{Inbox, PeerClient, RequestHandler},
    request::RequestExecutor,
    routing::{LeaderChangeTracker, Routing},
    schedules::Scheduler,
    shared::Shared,
};

/// The threads of Raft's own runtime: one for the replica, and one for work that the replica must not wait for. A
/// single thread is slower under load. A lower priority for Raft's threads or for HTTP's threads gains nothing.
const RAFT_THREADS: usize = 2;

impl Node {
    /// Opens the data directory and starts the replica. Requests wait until there is a leader. Everything except Raft
    /// runs on the caller's runtime.
    ///
    /// # Errors
    /// [`OpenError`]; nothing keeps running then.
    pub async fn open(
        options: NodeOptions,
        environment: Environment,
        raft_runtime: RaftRuntimeChoice,
    ) -> Result<Handle, OpenError> {
        let Environment { raft: mut stands_on, datagrams, clock, space, memory, archive } =
            environment;
        let agreed_clock = Arc::new(AgreedClock::new(clock));
        let clock: Arc<dyn Clock> = agreed_clock.clone();
        let founders = founders(&options.raft.bootstrap);
        free_unused_server(&options.raft, &stands_on.disk)?;
        let (directory, reserve_bytes) = (&options.raft.data_dir, options.disk_reserve_bytes);
        let files = (stands_on.disk, space);
        let logs = Arc::new(LogStore::new(directory.join("logs"), options.logs_max_bytes));
        let backups = Backups::new(directory);
        let disk;
        (disk, stands_on.disk) = DiskMonitor::new(
            files,
            directory,
            (Arc::clone(&archive), Arc::clone(&logs)),
            reserve_bytes,
            options.limits.open_files,
        );
        let memory = MemoryMonitor::new(memory, options.memory_max_bytes);
        let mut rng = StdRng::seed_from_u64(stands_on.seed);
        let limits = options.limits;
        let events =
            EventFeed::new(limits.events, limits.listeners, rng.next_u64(), Arc::clone(&clock));
        let waiting_claims = Arc::new(WaitingClaims::default());
        // A node of a cluster is as closed as the queue on its disk. Another one trusts no server without the key.
        let is_founding = !raft::is_in_cluster(&*stands_on.disk, &options.raft.data_dir);
        options.is_closed.store(options.has_cluster_key && is_founding, Ordering::Relaxed);
        let observers = Arc::new(Observers::new(
            Arc::clone(&archive),
            Arc::clone(&waiting_claims) as _,
            Arc::clone(&events) as _,
            Arc::clone(&clock),
            Arc::clone(&options.is_closed),
        ));
        let inbox = Arc::new(Inbox::default());
        let raft_threads = DedicatedRuntime::start(raft_runtime, "raft", RAFT_THREADS)?;
        let member = options.gossip.as_ref().map(|gossip| gossip.member(&options.raft));
        let folder = PayloadFolder::build(Arc::clone(&stands_on.disk), &options.raft);
        let machine = Machine::new(Arc::clone(&observers), PayloadStore::new(Arc::clone(&folder)));
        let replica = Replica::open(options.raft, stands_on, machine, Arc::clone(&inbox) as _);
        let replica = recover(raft_threads.run(replica), &disk, &folder).await?;
        let gossip = match options.gossip.zip(member) {
            None => None,
            Some(gossip) => {
                // Workers gossip too, and have only their machines' clocks.
                let (seed, clock) = (rng.next_u64(), agreed_clock.machine());
                let stands_on = MemberEnvironment { datagrams, clock, seed, runtime: raft_runtime };
                Some(open_gossip(gossip, stands_on, &replica).await?)
            }
        };
        let lifecycle = Lifecycle::begin();
        let peers = PeerClient::new(replica.clone(), lifecycle.clone());
        let shared = Shared { clock, agreed_clock, lifecycle, replica, peers, observers };
        let (clock, replica) = (|| Arc::clone(&shared.clock), || shared.replica.clone());
        let routing = Arc::new(Routing::new(&shared));
        let leader_changes = Arc::new(LeaderChangeTracker::new(&shared));
        let health = Arc::new(HealthMonitor::new(&shared, disk, memory));
        let upgrade = Arc::new(UpgradeTracker::new(&shared, options.hold_upgrade));
        let requests = Arc::new(RequestExecutor::new(&shared, &routing, &health, &upgrade, limits));
        let claims =
            ClaimRouter::new(&shared, &routing, &requests, &waiting_claims, rng.next_u64());
        let hand_over = LeaderTransfer::new(&shared, &health, &routing, &leader_changes);
        let gossip_watch = |gossip| Arc::new(GossipMonitor::new(Arc::clone(&health), gossip));
        let node = Arc::new(Self {
            gossip_watch: gossip.clone().map(gossip_watch),
            archive: ArchiveReads::from_archive(archive),
            logs: JobLogs::start(&shared, &health, logs),
            compactor: Arc::default(),
            backups,
            payloads: Arc::new(PayloadRepair::new(&shared)),
            queues: Arc::new(QueueMonitor::new(clock(), replica(), Arc::clone(&shared.observers))),
            sessions: Arc::new(WorkerSessions::new(clock(), replica(), gossip.clone())),
            lagging: LaggingVoterDetector::new(replica(), Arc::clone(&health), gossip.clone()),
            suspect_workers: SuspectWorkers::new(&shared, claims.workers(), gossip.clone()),
            voter_changes: VoterChanger::new(&shared, &routing, &hand_over),
            joins: JoinHandler::new(&shared, &routing, &health, &requests),
            founders,
            process: OnceLock::new(),
            open_callers: Arc::new(InsecureCallers::new(options.has_cluster_key, is_founding)),
            started_ms: shared.clock.monotonic_ms(),
            rng: Mutex::new(rng),
            shared,
            gossip,
            routing,
            leader_changes,
            health,
            upgrade,
            requests,
            events,
            claims,
            waiting_claims,
            hand_over,
            raft_threads,
        });
        let responses: Arc<dyn RequestHandler> = Arc::clone(&node) as _;
        inbox.open(Arc::downgrade(&responses));
        start(&node, folder);
        Ok(Handle::new(node))
    }
}

/// The number of servers that the settings name for a new cluster.
const fn founders(bootstrap: &BootstrapMode) -> usize {
    match bootstrap {
        BootstrapMode::Expect { voters, .. } => *voters,
        BootstrapMode::Alone | BootstrapMode::Join { .. } => 1,
    }
}

/// Waits until a replica has opened, and deletes the files of payloads that it doesn't need.
async fn recover(
    opening: impl Future<Output = Result<Replica<Machine>, raft::OpenError>>,
    disk: &Arc<DiskMonitor>,
    folder: &PayloadFolder,
) -> Result<Replica<Machine>, raft::OpenError> {
    let replica = tokio::select! { biased;
        // The replica would wait for the payloads for ever.
        failure = folder.failed() => {
            let (action, source) = ("recover".to_owned(), io::Error::other(failure));
            Err(raft::OpenError::Io { action, source })
        }
        replica = disk.watch_while(opening) => replica,
    }?;
    replica.read_machine(|machine| Arc::clone(machine.payloads())).clear_folder();
    Ok(replica)
}

/// Starts the background tasks of all parts.
fn start(node: &Node, folder: Arc<PayloadFolder>) {
    let Node { shared, gossip, routing, leader_changes, health, requests, events, .. } = node;
    let life = &shared.lifecycle;
    let leaders = leader_changes.settled();
    let leaders = events::follow(leaders, events::leader_event, Arc::clone(events), shared.clone());
    life.spawn_until_stopped(leaders);
    if let Some(gossip) = gossip {
        let members = gossip.changes();
        let members =
            events::follow(members, events::member_event, Arc::clone(events), shared.clone());
        life.spawn_until_stopped(members);
        let (suspects, sessions) = (Arc::clone(&node.suspect_workers), Arc::clone(&node.sessions));
        life.spawn_until_stopped(suspects.check_suspected(gossip.clone(), sessions));
    }
    life.spawn_until_stopped(Arc::clone(&node.queues).run());
    health.start(shared);
    Arc::clone(&node.compactor).start(shared, node.archive.clone(), Arc::clone(&node.logs));
    life.spawn_until_stopped(Arc::clone(&node.payloads).repair(Arc::clone(&folder)));
    life.spawn_until_stopped(Arc::clone(&node.payloads).check());
    let replica = shared.replica.clone();
    life.spawn_until_stopped(async move { replica.fail(folder.failed().await) });
    if let Some(watch) = &node.gossip_watch {
        life.spawn_until_stopped(Arc::clone(watch).run());
    }
    life.spawn_until_stopped(node.lagging.clone().report());
    let (observers, caught_up) = (Arc::clone(&shared.observers), Arc::clone(routing));
    let is_closed = move || caught_up.has_caught_up() && observers.is_closed();
    life.spawn_until_stopped(Arc::clone(&node.open_callers).watch(is_closed));
    life.spawn_until_stopped(Arc::clone(&node.upgrade).report());
    requests.start(
        shared,
        &node.payloads,
        Arc::clone(&node.waiting_claims) as _,
        &node.raft_threads,
    );
    node.claims.start();
    life.spawn_until_stopped(Arc::clone(&node.suspect_workers).run(Arc::clone(requests)));
    let dead_workers = gossip.clone().map(|gossip| {
        let (sessions, missed) = (&node.sessions, &node.suspect_workers);
        Arc::new(DeadWorkerReaper::new(shared, gossip, sessions, requests, missed))
    });
    let leader = LeaderDuties {
        routing: Arc::clone(routing),
        term_start: Arc::new(TermStart::new(
            shared,
            Arc::new(shared.replica.clone()),
            routing,
            health,
            &node.upgrade,
            requests,
            node.open_callers.has_cluster_key(),
        )),
        ticks: Arc::new(TickProposer::new(shared, requests)),
        evictor: Arc::new(FinishedJobEvictor::new(shared, health, requests)),
        scheduler: Arc::new(Scheduler::new(shared, Arc::clone(requests))),
        step_down: Arc::new(StepDown::new(health, &node.hand_over)),
        dead_workers,
    };
    life.spawn_until_stopped(leader.run());
    life.spawn(Arc::clone(routing).follow(Arc::clone(leader_changes)));
}

/// Lets a server that is to join a cluster leave its own, if that was never used.
fn free_unused_server(
    options: &raft::Options,
    disk: &Arc<dyn raft::Disk>,
) -> Result<(), OpenError> {
    if options.bootstrap != BootstrapMode::Alone && leave_unused_cluster(options, disk)? {
        tracing::info!("this server's own cluster was never used: it is free to join others");
    }
    Ok(())
}

/// Starts gossip for a replica. If that fails, stops the replica.
async fn open_gossip(
    (options, mut member): (GossipOptions, MemberOptions),
    environment: MemberEnvironment,
    replica: &Replica<Machine>,
) -> Result<Gossip, OpenError> {
    // A node that is in a cluster finds the others through its voters. The seeds of a restored copy are its original's.
    if replica.status_now().cluster_id != 0 {
        member.seeds.clear();
    }
    let subject = Arc::new(ReplicaDelegate::new(replica.clone(), options));
    let net = CachedNamesNet { inner: environment.datagrams, cache: replica.address_cache() };
    let environment = MemberEnvironment { datagrams: Arc::new(net), ..environment };
    let opened = Gossip::open(member, subject, environment).await;
    if opened.is_err() {
        replica.stop().await;
    }
    opened
}
