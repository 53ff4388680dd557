//! The task that owns a member: its socket, its timers and the requests of its handles.

use std::{
    future::poll_fn,
    net::SocketAddr,
    num::NonZeroU64,
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{Notify, broadcast, mpsc, oneshot},
    time::{Instant, sleep_until},
};

use crate::{
    Clock, DatagramSocket, Environment, Event, Identity, Keyring, Metrics, Options,
    drop_warnings::DropWarningThrottle,
    engine::{ClockReading, Engine, EngineConfig},
    lookup::{SEEDS_MAX, SeedResolver},
    roster::Roster,
};

/// The number of events that a slow subscriber may fall behind.
const EVENTS_MAX: usize = 1024;

/// The most datagrams that are read before the timers are checked again. It is about the number that
/// the operating system keeps for a socket, so a member that was paused reads all that arrived
/// meanwhile before it decides which probes failed.
const BATCH_MAX: usize = 256;

/// The most bytes that are read of a datagram. No member sends longer ones.
const BUFFER_BYTES: usize = 2048;

/// The state that the handles and the task share.
pub(crate) struct Shared {
    pub(crate) roster: Arc<RwLock<Roster>>,
    pub(crate) events: broadcast::Sender<Event>,
    metrics: Mutex<Metrics>,
    updates: Mutex<PendingSettings>,
    updated: Notify,
}

/// The pending updates from the handles. A later value replaces an earlier one.
#[derive(Default)]
pub(crate) struct PendingSettings {
    pub(crate) metadata: Option<Bytes>,
    pub(crate) own_name: Option<String>,
    pub(crate) keyring: Option<Keyring>,
    pub(crate) cluster_id: Option<NonZeroU64>,
    seeds: Vec<String>,
}

impl PendingSettings {
    pub(crate) fn add_seeds(&mut self, seeds: Vec<String>) {
        self.seeds.extend(seeds);
        self.seeds.truncate(SEEDS_MAX);
    }
}

impl Shared {
    pub(crate) fn update(&self, change: impl FnOnce(&mut PendingSettings)) {
        change(&mut lock(&self.updates));
        self.updated.notify_one();
    }

    pub(crate) fn metrics(&self) -> Metrics {
        *lock(&self.metrics)
    }
}

/// A command that ends the task. The task replies when it has ended.
pub(crate) enum StopCommand {
    Leave { timeout: Duration, done: oneshot::Sender<()> },
    Stop(oneshot::Sender<()>),
}

pub(crate) fn start(
    identity: Identity,
    options: Options,
    environment: &Environment,
    socket: Arc<dyn DatagramSocket>,
) -> (Arc<Shared>, mpsc::Sender<StopCommand>) {
    let roster = Arc::new(RwLock::new(Roster::default()));
    let shared = Arc::new(Shared {
        roster: roster.clone(),
        events: broadcast::channel(EVENTS_MAX).0,
        metrics: Mutex::default(),
        updates: Mutex::default(),
        updated: Notify::new(),
    });
    let Options { cluster, cluster_id, profile, keyring, seeds, .. } = options;
    let now = ClockReading { us: 0, wall_ms: environment.clock.wall_ms() };
    let (name, address) = (identity.shared_name(), identity.address());
    let setup = EngineConfig {
        identity,
        cluster: cluster.clone(),
        keyring,
        profile,
        seed: environment.seed,
    };
    let mut engine = Engine::new(setup, roster, now);
    if let Some(cluster_id) = cluster_id {
        engine.belong_to(cluster_id, now);
    }
    tracing::info!(%name, %address, profile = profile.as_str(), key_id = engine.key_id(), "gossip begins");
    let task = GossipTask {
        cluster,
        engine,
        socket,
        clock: environment.clock.clone(),
        zero: Instant::now(),
        shared: shared.clone(),
        lookup: SeedResolver::new(environment.net.clone(), seeds),
        own_name: None,
        drop_warnings: DropWarningThrottle::default(),
    };
    let (commands, inbox) = mpsc::channel(1);
    tokio::spawn(task.run(inbox));
    (shared, commands)
}

struct GossipTask {
    cluster: String,
    engine: Engine,
    socket: Arc<dyn DatagramSocket>,
    clock: Arc<dyn Clock>,
    /// The instant at which `ClockReading::us` was 0.
    zero: Instant,
    shared: Arc<Shared>,
    lookup: SeedResolver,
    /// The name that resolves to this member, if it has one.
    own_name: Option<String>,
    drop_warnings: DropWarningThrottle,
}

/// The reason why the task wakes up.
enum WakeReason {
    Datagrams,
    Time,
    Updates,
    Seeds(Vec<SocketAddr>),
    End(Option<StopCommand>),
}

impl GossipTask {
    async fn run(mut self, mut inbox: mpsc::Receiver<StopCommand>) {
        loop {
            match self.wait_for_work(&mut inbox).await {
                WakeReason::Datagrams | WakeReason::Time => {}
                WakeReason::Updates => self.apply_updates(),
                WakeReason::Seeds(addresses) => self.take_seeds(addresses),
                WakeReason::End(Some(StopCommand::Leave { timeout, done })) => {
                    self.leave(timeout).await;
                    // The caller may have stopped waiting.
                    let _ = done.send(());
                    return;
                }
                WakeReason::End(Some(StopCommand::Stop(done))) => {
                    let _ = done.send(());
                    return;
                }
                WakeReason::End(None) => return,
            }
            self.run_due_work();
        }
    }

    /// Waits until there is something to do. Datagrams are handled right away.
    async fn wait_for_work(&mut self, inbox: &mut mpsc::Receiver<StopCommand>) -> WakeReason {
        let is_alone = self.engine.is_alone();
        let deadline = self.instant(self.engine.deadline_us());
        let Self { engine, socket, clock, zero, shared, lookup, .. } = self;
        tokio::select! {
            command = inbox.recv() => WakeReason::End(command),
            () = shared.updated.notified() => WakeReason::Updates,
            addresses = lookup.next(is_alone) => WakeReason::Seeds(addresses),
            () = poll_fn(|context| take_batch(context, engine, &**socket, &**clock, *zero)) => {
                WakeReason::Datagrams
            }
            () = sleep_until(deadline) => WakeReason::Time,
        }
    }

    /// Runs everything that is due, then sends the resulting datagrams and events.
    fn run_due_work(&mut self) {
        // Read the waiting datagrams first, so that their responses count before a probe is declared failed.
        let mut context = Context::from_waker(std::task::Waker::noop());
        let Self { engine, socket, clock, zero, .. } = self;
        let _ = take_batch(&mut context, engine, &**socket, &**clock, *zero);
        let now = self.now();
        if self.engine.deadline_us() <= now.us {
            self.engine.on_time(now);
        }
        self.send_outputs();
    }

    fn send_outputs(&mut self) {
        for (to, datagram) in self.engine.take_datagrams() {
            let sent = self.socket.try_send(&datagram, to);
            self.engine.on_sent(sent.is_ok());
        }
        for event in self.engine.take_events() {
            // There may be no subscribers.
            let _ = self.shared.events.send(event);
        }
        let metrics = self.engine.metrics();
        *lock(&self.shared.metrics) = metrics;
        self.drop_warnings.warn_if_due(metrics, self.now().us);
    }

    fn take_seeds(&mut self, addresses: Vec<SocketAddr>) {
        let now = self.now();
        self.engine.set_seeds(addresses, now);
        if let Some(name) = &self.own_name {
            let found = self.lookup.found(name);
            // If the name has several addresses and the socket listens on one of them, that one is
            // certainly this member's own.
            let listen = self.socket.local_address().ok().filter(|listen| found.contains(listen));
            self.engine.check_own_address(listen.as_ref().map_or(found, std::slice::from_ref), now);
        }
    }

    fn apply_updates(&mut self) {
        let PendingSettings { metadata, own_name, keyring, cluster_id, seeds } =
            std::mem::take(&mut *lock(&self.shared.updates));
        if let Some(cluster_id) = cluster_id {
            self.engine.belong_to(cluster_id, self.now());
        }
        if let Some(keyring) = keyring {
            self.engine.rekey(&self.cluster, &keyring);
            tracing::info!(key_id = self.engine.key_id(), "gossip has new keys");
        }
        if let Some(metadata) = metadata {
            self.engine.publish(metadata, self.now());
        }
        if let Some(name) = own_name {
            self.lookup.add(vec![name.clone()]);
            self.own_name = Some(name);
        }
        self.lookup.add(seeds);
    }

    /// Announces that this member leaves, until that is acknowledged or `timeout` has passed.
    async fn leave(&mut self, timeout: Duration) {
        let end = Instant::now() + timeout;
        self.engine.leave(self.now());
        self.send_outputs();
        while !self.engine.has_left() && Instant::now() < end {
            let deadline = self.instant(self.engine.deadline_us()).min(end);
            let Self { engine, socket, clock, zero, .. } = self;
            tokio::select! {
                () = poll_fn(|context| take_batch(context, engine, &**socket, &**clock, *zero)) => {}
                () = sleep_until(deadline) => {}
            }
            self.engine.on_time(self.now());
            self.send_outputs();
        }
    }

    fn now(&self) -> ClockReading {
        now(&*self.clock, self.zero)
    }

    /// Converts `us` to an instant, at most an hour from now. Waking up too early does no harm.
    fn instant(&self, us: u64) -> Instant {
        self.zero + Duration::from_micros(us.min(self.now().us + 3_600_000_000))
    }
}

/// Handles the waiting datagrams, up to [`BATCH_MAX`]. Stays pending if there are none.
fn take_batch(
    context: &mut Context<'_>,
    engine: &mut Engine,
    socket: &dyn DatagramSocket,
    clock: &dyn Clock,
    zero: Instant,
) -> Poll<()> {
    let mut buffer = [0; BUFFER_BYTES];
    for taken in 0..BATCH_MAX {
        match socket.poll_receive(context, &mut buffer) {
            Poll::Ready(Ok((length, _))) => {
                engine.on_datagram(&mut buffer[..length], now(clock, zero));
            }
            // An ICMP error about an earlier datagram. Probes will notice a dead member soon anyway.
            Poll::Ready(Err(_)) => {}
            Poll::Pending if taken == 0 => return Poll::Pending,
            Poll::Pending => break,
        }
    }
    Poll::Ready(())
}

fn now(clock: &dyn Clock, zero: Instant) -> ClockReading {
    let us = u64::try_from(zero.elapsed().as_micros()).unwrap_or(u64::MAX);
    ClockReading { us, wall_ms: clock.wall_ms() }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
