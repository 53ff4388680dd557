//! This process as a member of gossip.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use membership::{Keyring, Membership, TimingProfile};
use tokio::sync::{broadcast, watch};

use super::{
    GossipMetrics, Member, MemberEnvironment, MemberMetadata, MemberOptions,
    delegate::{GossipDelegate, WorkerDelegate},
    start,
    workers::{WorkerMember, WorkerSessionEvent},
};
use crate::node::common::{DedicatedRuntime, OpenError};

/// One thread is enough, because all of gossip's steps are short.
const GOSSIP_THREADS: usize = 1;
/// The most events that wait for a listener.
const EVENTS_MAX: usize = 1024;
/// How long a farewell may take.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(300);

/// This process as a member of gossip. It has its own thread, so that load on other threads doesn't make
/// it look dead. It ends with its last clone.
#[derive(Debug, Clone)]
pub struct Gossip {
    inner: Arc<GossipState>,
}

/// The data that the clones share with the task that follows the membership.
pub(super) struct GossipState {
    name: String,
    cluster: String,
    profile: TimingProfile,
    /// Empty until the advertised name could be resolved.
    pub(super) membership: OnceLock<Membership>,
    pub(super) delegate: Arc<dyn GossipDelegate>,
    pub(super) unreadable_metadata: AtomicU64,
    pub(super) changes: broadcast::Sender<Member>,
    pub(super) worker_events: broadcast::Sender<WorkerSessionEvent>,
    threads: DedicatedRuntime,
    /// The current keys; `None`: the datagrams are in clear.
    keyring: Mutex<Option<Keyring>>,
}

impl Gossip {
    /// Starts to gossip for `delegate`. If the advertised name can't be resolved yet, keeps trying in the
    /// background after this has returned.
    ///
    /// # Errors
    /// [`OpenError`]; then nothing runs.
    pub(in crate::node) async fn open(
        options: MemberOptions,
        delegate: Arc<dyn GossipDelegate>,
        environment: MemberEnvironment,
    ) -> Result<Self, OpenError> {
        let inner = Arc::new(GossipState {
            name: options.name.clone(),
            cluster: options.cluster.clone(),
            profile: options.profile,
            membership: OnceLock::new(),
            delegate,
            unreadable_metadata: AtomicU64::new(0),
            changes: broadcast::Sender::new(EVENTS_MAX),
            worker_events: broadcast::Sender::new(EVENTS_MAX),
            threads: DedicatedRuntime::start(environment.runtime, "gossip", GOSSIP_THREADS)?,
            keyring: Mutex::new(options.keyring.clone()),
        });
        let beginning = start::begin(Arc::clone(&inner), options, environment);
        inner.threads.run(beginning).await?;
        Ok(Self { inner })
    }

    /// Starts to gossip as a command worker that claims under the current value of `session`.
    ///
    /// # Errors
    /// [`OpenError`]; then nothing runs.
    pub async fn for_worker(
        options: MemberOptions,
        session: watch::Receiver<u64>,
        labels: BTreeMap<String, String>,
        environment: MemberEnvironment,
    ) -> Result<Self, OpenError> {
        let first = *session.borrow();
        let delegate = Arc::new(WorkerDelegate {
            metadata: MemberMetadata::for_worker(first, labels),
            session,
        });
        Self::open(options, delegate, environment).await
    }

    /// The name of the cluster in which it gossips.
    pub fn cluster(&self) -> &str {
        &self.inner.cluster
    }

    /// The timers, which all members share.
    pub fn profile(&self) -> TimingProfile {
        self.inner.profile
    }

    /// Every member, this one included, by name.
    pub fn members(&self) -> Vec<Member> {
        self.inner.members()
    }

    /// Sends each member whose state changes, or that has restarted, as it is then. A receiver that
    /// falls behind is notified, and must read [`Gossip::members`] again.
    pub fn changes(&self) -> broadcast::Receiver<Member> {
        self.inner.changes.subscribe()
    }

    /// The known command workers, including those that are down.
    pub fn workers(&self) -> Vec<WorkerMember> {
        self.inner.members().into_iter().filter_map(WorkerMember::from_member).collect()
    }

    /// Sends the events of command workers from now on.
    pub fn worker_events(&self) -> broadcast::Receiver<WorkerSessionEvent> {
        self.inner.worker_events.subscribe()
    }

    /// Uses these keys from now on, without a restart. Every member must know the first key before any uses it. Returns
    /// `false` if gossip hasn't started yet; it then keeps the keys that it was opened with.
    pub fn rekey(&self, keyring: Keyring) -> bool {
        let Some(membership) = self.inner.membership.get() else { return false };
        *self.keys() = Some(keyring.clone());
        membership.rekey(keyring);
        true
    }

    /// The current keys; `None` if the datagrams are in clear.
    pub fn keyring(&self) -> Option<Keyring> {
        self.keys().clone()
    }

    fn keys(&self) -> MutexGuard<'_, Option<Keyring>> {
        self.inner.keyring.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The counters.
    pub fn metrics(&self) -> GossipMetrics {
        let mut metrics = GossipMetrics {
            unreadable_metadata: self.inner.unreadable_metadata.load(Ordering::Relaxed),
            layer: self.inner.membership.get().map(Membership::metrics).unwrap_or_default(),
            ..GossipMetrics::default()
        };
        for member in self.inner.members() {
            *metrics.members.entry((member.state, member.kind)).or_default() += 1;
        }
        metrics
    }

    /// Announces that this member leaves, so that the other members needn't detect the end. Returns soon, even if no
    /// member received the announcement.
    pub async fn leave(&self) {
        if let Some(membership) = self.inner.membership.get() {
            membership.leave(LEAVE_TIMEOUT).await;
        }
    }

    /// Ends gossip without notifying the other members.
    pub async fn stop(&self) {
        if let Some(membership) = self.inner.membership.get() {
            membership.stop().await;
        }
        self.inner.threads.end();
    }
}

impl GossipState {
    pub(super) fn members(&self) -> Vec<Member> {
        let members = self.membership.get().map(Membership::members).unwrap_or_default();
        members.into_iter().map(|member| self.seen(member)).collect()
    }

    /// Converts a member of the membership layer.
    pub(super) fn seen(&self, member: membership::Member) -> Member {
        let name = member.identity.name();
        let metadata = member.metadata.and_then(|bytes| MemberMetadata::decode(&bytes).ok());
        let known = self.delegate.kind_of(name, metadata.as_ref());
        Member {
            is_self: name == self.name,
            name: name.to_owned(),
            address: member.identity.address(),
            incarnation: member.identity.incarnation(),
            state: member.state,
            since_wall_ms: member.since_ms,
            rtt_us: member.rtt_us,
            kind: known.or_else(|| metadata.as_ref().map(|metadata| metadata.kind)),
            metadata,
        }
    }
}

impl fmt::Debug for GossipState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner").field("name", &self.name).finish_non_exhaustive()
    }
}
