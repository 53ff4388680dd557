//! The handle of a running member.

use std::{
    net::SocketAddr,
    num::NonZeroU64,
    sync::{Arc, PoisonError, RwLockReadGuard},
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::{broadcast, oneshot};

use crate::{
    CLUSTER_BYTES_MAX, Environment, Event, Identity, InvalidIdentity, Keyring, Member, Metrics,
    Options,
    roster::Roster,
    task::{self, Shared, StopCommand},
};

/// A running member: a cheap handle to the task that owns it. When the last handle is gone, the task ends without a
/// graceful leave.
#[derive(Clone)]
pub struct Membership {
    shared: Arc<Shared>,
    commands: tokio::sync::mpsc::Sender<StopCommand>,
}

/// The reason why a member wasn't opened. Nothing is running.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The cluster's name is empty or too long.
    #[error("the cluster's name must have 1 to {CLUSTER_BYTES_MAX} bytes")]
    Cluster,
    /// The member has no name.
    #[error("a member's name must not be empty")]
    Nameless,
    /// The name or the advertised address is invalid.
    #[error(transparent)]
    Identity(#[from] InvalidIdentity),
    /// The socket can't be bound.
    #[error("cannot receive datagrams on {listen}: {source}")]
    Bind {
        /// The address to listen on.
        listen: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
}

impl Membership {
    /// Binds the socket and starts the member on the current tokio runtime. Returns at once; [`Membership::members`]
    /// shows whether other members respond.
    #[expect(clippy::unused_async, reason = "it needs a runtime, and says so")]
    pub async fn open(options: Options, environment: Environment) -> Result<Self, OpenError> {
        if options.cluster.is_empty() || options.cluster.len() > CLUSTER_BYTES_MAX {
            return Err(OpenError::Cluster);
        }
        if options.name.is_empty() {
            return Err(OpenError::Nameless);
        }
        let listen = options.listen;
        let bind = |source| OpenError::Bind { listen, source };
        let socket = environment.net.bind(listen).map_err(bind)?;
        let mut advertise = options.advertise;
        if advertise.port() == 0 {
            advertise.set_port(socket.local_address().map_err(bind)?.port());
        }
        let identity = Identity::new(&options.name, advertise, options.incarnation)?;
        let (shared, commands) = task::start(identity, options, &environment, socket);
        Ok(Self { shared, commands })
    }

    /// Returns all known members by name, including this one and those that went down within the last hour.
    pub fn members(&self) -> Vec<Member> {
        self.roster().members().cloned().collect()
    }

    /// Returns the member with this name.
    pub fn member(&self, name: &str) -> Option<Member> {
        self.roster().member(name).cloned()
    }

    /// Subscribes to all future events. The channel is bounded: a subscriber that falls behind gets an error, and must
    /// read [`Membership::members`] again.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.shared.events.subscribe()
    }

    /// Sends this member's metadata to all others, replacing its previous metadata. Panics if it is longer than
    /// [`crate::METADATA_BYTES_MAX`] bytes.
    pub fn publish(&self, metadata: Bytes) {
        assert!(metadata.len() <= crate::METADATA_BYTES_MAX, "metadata fits into a datagram");
        self.shared.update(|updates| updates.metadata = Some(metadata));
    }

    /// Adds seeds to announce this member to, as `host:port`. Seeds beyond 64 in total are ignored.
    pub fn join(&self, seeds: Vec<String>) {
        self.shared.update(|updates| updates.add_seeds(seeds));
    }

    /// Sets the name, `host:port`, that resolved to [`Options::advertise`]. It is looked up again along with the seeds.
    /// When it resolves to another address, for example because a container got a new one, this member continues there
    /// as a later incarnation.
    pub fn set_advertised_name(&self, name: String) {
        self.shared.update(|updates| updates.own_name = Some(name));
    }

    /// Uses these keys from now on. Has no effect on other members: each must have the new sealing key in its keyring
    /// before any member seals with it.
    pub fn rekey(&self, keyring: Keyring) {
        self.shared.update(|updates| updates.keyring = Some(keyring));
    }

    /// Makes this member ignore the members of all other clusters with the same name and keys, and makes them ignore it.
    /// Members that never call this are accepted by all clusters. Only the first call has an effect.
    pub fn belong_to(&self, cluster_id: NonZeroU64) {
        self.shared.update(|updates| _ = updates.cluster_id.get_or_insert(cluster_id));
    }

    /// Returns the current counters of this member.
    pub fn metrics(&self) -> Metrics {
        self.shared.metrics()
    }

    /// Leaves gracefully, so that the others see this member down at once, and ends the task. Returns when the members
    /// that it notifies have acknowledged, or after `timeout`.
    pub async fn leave(&self, timeout: Duration) {
        self.command(|done| StopCommand::Leave { timeout, done }).await;
    }

    /// Ends the task without a graceful leave. The others have to find out by probing.
    pub async fn stop(&self) {
        self.command(StopCommand::Stop).await;
    }

    /// Sends a command and waits until the task has ended. The task may have ended before.
    async fn command(&self, command: impl FnOnce(oneshot::Sender<()>) -> StopCommand) {
        let (done, is_done) = oneshot::channel();
        if self.commands.send(command(done)).await.is_ok() {
            let _ = is_done.await;
        }
    }

    fn roster(&self) -> RwLockReadGuard<'_, Roster> {
        self.shared.roster.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Membership").finish_non_exhaustive()
    }
}
