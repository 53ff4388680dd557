//! A connection on which both sides have identified themselves.

use std::{
    io,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    Connection, Net, Peer,
    fence::Fence,
    log_version::LogFormatVersions,
    net::TrustError,
    rtt::RoundTripTimes,
    transport::{
        address_cache::AddressCache,
        connect_attempts::ConnectRace,
        frame::{FrameError, FrameKind, FrameReader, FrameWriter},
        hello::{
            ConnectionPurpose, HELLO_BYTES_MAX, Hello, HelloError, HelloReply, RefusalReason,
            ResponderIdentity, check_label,
        },
        moved_peers::MovedPeers,
        spares::SpareConnections,
    },
};

/// The time after which a client closes an unused connection. It is much shorter than the listener's limit, so the
/// client always closes first.
pub(crate) const CLIENT_IDLE: Duration = Duration::from_secs(30);
/// The time after which a listener closes a silent connection. It is longer than any request may take, so that a long
/// request doesn't lose its response.
pub(crate) const SERVER_IDLE: Duration = Duration::from_mins(3);
/// The factor by which a dialling peer extends its deadline once the other machine has accepted the connection. A busy
/// machine answers the hello late. A new connection would be answered just as late, and cause the same work again.
const HELLO_TIMEOUT_FACTOR: u32 = 8;

/// Both halves of a connection after the hello.
pub(crate) struct PeerConnection {
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
    /// The other side's identity, as it stated it.
    pub(crate) responder: ResponderIdentity,
}

impl std::fmt::Debug for PeerConnection {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Link").field("welcome", &self.responder).finish_non_exhaustive()
    }
}

/// The reason why there is no connection. No request was sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("no connection in time")]
    Unreached,
    /// The peer's machine accepted the connection, but its process didn't respond.
    #[error("no answer in time")]
    Timeout,
    #[error("refused: {0}")]
    Refused(RefusalReason),
    #[error("{0:016x} answered instead")]
    AnotherNode(u64),
    #[error("it sent an unexpected answer")]
    NotRaft,
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl DialError {
    /// The reason why the network doesn't trust the peer, if that is the error.
    pub(crate) fn trust_error(&self) -> Option<TrustError> {
        let (Self::Io(error) | Self::Frame(FrameError::Io(error))) = self else { return None };
        error.get_ref()?.downcast_ref().cloned()
    }

    /// Whether a node responded that isn't the dialled one.
    fn is_wrong_node(&self) -> bool {
        use RefusalReason::{AnotherNode, Cluster, ClusterId};
        matches!(
            self,
            Self::AnotherNode(_)
                | Self::Refused(AnotherNode { .. } | Cluster { .. } | ClusterId { .. })
        )
    }
}

/// Opens connections on behalf of one replica.
#[derive(Debug)]
pub(crate) struct Dialer {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) names: AddressCache,
    pub(crate) identity: Arc<LocalIdentity>,
    /// The timeout for a connection attempt.
    pub(crate) deadline: Duration,
    pub(crate) round_trips: Arc<RoundTripTimes>,
    pub(crate) spares: SpareConnections,
    pub(crate) moved: MovedPeers,
    pub(crate) fence: Arc<Fence>,
    /// Counts the pieces that peers have accepted of appends that take long to send.
    pub(crate) slow_sends: AtomicU64,
}

/// The identity of this replica. The cluster's id is set by the bootstrap.
#[derive(Debug)]
pub(crate) struct LocalIdentity {
    pub(crate) cluster: String,
    pub(crate) group: u64,
    pub(crate) log_version: LogFormatVersions,
    pub(crate) me: Peer,
    pub(crate) cluster_id: watch::Sender<u64>,
}

impl LocalIdentity {
    /// Returns the cluster's generated id, or 0 if this replica isn't in a cluster.
    pub(crate) fn cluster_id(&self) -> u64 {
        *self.cluster_id.borrow()
    }
}

impl Dialer {
    /// Creates a dialer whose connection attempts time out after `deadline`.
    pub(crate) fn new(net: Arc<dyn Net>, identity: Arc<LocalIdentity>, deadline: Duration) -> Self {
        let (round_trips, spares, moved, fence, slow_sends) = Default::default();
        let names = AddressCache::new(net.clone());
        Self { net, names, identity, deadline, round_trips, spares, moved, fence, slow_sends }
    }

    /// Connects to `peer` for one purpose. If the peer's id is 0, it is identified only by its address, and by its
    /// label if that isn't empty.
    pub(crate) async fn dial(
        &self,
        peer: &Peer,
        channel: ConnectionPurpose,
    ) -> Result<PeerConnection, DialError> {
        if let Some(link) = self.spares.take(peer, channel).await {
            return Ok(link);
        }
        let timeout = match channel {
            // Replication keeps the attempt open and uses the connection as soon as it is ready.
            ConnectionPurpose::Append
            | ConnectionPurpose::Heartbeat
            | ConnectionPurpose::Snapshot => HELLO_TIMEOUT_FACTOR,
            // For these purposes, the caller needs to know quickly whether the peer is there.
            ConnectionPurpose::Bootstrap
            | ConnectionPurpose::Control
            | ConnectionPurpose::Calls
            | ConnectionPurpose::Lifeline => 1,
        };
        self.attempt(peer, channel, timeout, || {}).await
    }

    /// Starts to open the connections that a leader needs to `peer`, on the runtime that will use them.
    pub(crate) fn dial_ahead(self: &Arc<Self>, peer: &Peer, runtime: &Handle) {
        for channel in [ConnectionPurpose::Append, ConnectionPurpose::Heartbeat] {
            self.spares.open(peer, channel, || {
                let (dialer, peer) = (self.clone(), peer.clone());
                runtime.spawn(async move {
                    dialer.dial_with_long_timeout(&peer, channel, || {}).await.ok()
                })
            });
        }
    }

    /// Connects to `peer` like [`Dialer::dial`], but waits longer for its response. This is for callers that would
    /// otherwise dial again until the peer responds. Calls `on_connected` when the peer's machine has accepted a
    /// connection.
    pub(crate) async fn dial_with_long_timeout(
        &self,
        peer: &Peer,
        channel: ConnectionPurpose,
        on_connected: impl Fn() + Send,
    ) -> Result<PeerConnection, DialError> {
        self.attempt(peer, channel, HELLO_TIMEOUT_FACTOR, on_connected).await
    }

    async fn attempt(
        &self,
        peer: &Peer,
        channel: ConnectionPurpose,
        time_limit: u32,
        on_connected: impl Fn() + Send,
    ) -> Result<PeerConnection, DialError> {
        let began = Instant::now();
        let address = self.address_of(peer);
        let reach = async {
            let mut ways = ConnectRace::to(&*self.net, self.names.resolve(&address).await?);
            let connection = ways.next().await?;
            Ok::<_, io::Error>((ways, connection))
        };
        // A machine that accepts no connection by then may be cut off. TCP would retry at ever longer intervals, and so
        // notice its return late.
        let reached = timeout_at(began + self.deadline, reach).await;
        let (mut ways, mut connection) = reached.map_err(|_| DialError::Unreached)??;
        // The connection took one round trip, and TLS and the hello take one each.
        let greeted_by = began + self.deadline * time_limit + 3 * began.elapsed();
        loop {
            on_connected();
            // Another node may have this address by now, so reserve some of the time for the remaining addresses.
            let left = greeted_by.saturating_duration_since(Instant::now());
            let share = if ways.has_more() { left / 2 } else { left };
            let greeting = self.introduce(connection, peer, channel);
            let greeted = timeout(share, greeting).await.unwrap_or(Err(DialError::Timeout));
            let Err(failure) = greeted else { return greeted };
            if self.has_missed_a_version(&failure) {
                let again = self.connect(peer);
                connection =
                    timeout_at(greeted_by, again).await.map_err(|_| DialError::Timeout)??;
                continue;
            }
            if peer.id != 0 && failure.is_wrong_node() {
                self.names.record_wrong_node(&address);
            }
            match timeout_at(greeted_by, ways.next()).await {
                Ok(Ok(next)) => connection = next,
                Ok(Err(_)) | Err(_) => return Err(failure),
            }
        }
    }

    /// Returns whether the peer refused because its log has a newer version than this replica announced. If so, this
    /// replica announces that version from now on.
    fn has_missed_a_version(&self, failure: &DialError) -> bool {
        match failure {
            DialError::Refused(RefusalReason::Machine { ours, .. }) => {
                self.identity.log_version.learn(*ours)
            }
            _ => false,
        }
    }

    /// Connects to the machine of `peer` without sending anything. The caller sets the deadline.
    pub(crate) async fn connect(&self, peer: &Peer) -> io::Result<Box<dyn Connection>> {
        let addresses = self.names.resolve(&self.address_of(peer)).await?;
        ConnectRace::to(&*self.net, addresses).next().await
    }

    /// Returns the address at which `peer` is dialled.
    pub(crate) fn address_of(&self, peer: &Peer) -> String {
        self.moved.address_of(peer).unwrap_or_else(|| peer.address.clone())
    }

    /// Sends a hello on a connection to `peer` and checks the response. The caller sets the deadline.
    async fn introduce(
        &self,
        connection: Box<dyn Connection>,
        peer: &Peer,
        channel: ConnectionPurpose,
    ) -> Result<PeerConnection, DialError> {
        let hello = Hello {
            cluster: self.identity.cluster.clone(),
            group: self.identity.group,
            cluster_id: self.identity.cluster_id(),
            from: self.identity.me.clone(),
            to: peer.id,
            to_label: peer.label.clone(),
            channel,
        };
        let hello = hello.to_body(self.identity.log_version.announced());
        let proved = self.net.proved_label(&*connection);
        let link = greet(connection, self.net.hello_id(), hello).await?;
        check_label(&link.responder.me, proved.get())?;
        let found = link.responder.me.id;
        // If several nodes share a name, its first address may be this node's own. A search for other nodes must then
        // continue with the next address.
        let is_anybody = peer.id == 0 && peer.label.is_empty();
        let is_wanted = if is_anybody {
            found != self.identity.me.id
        } else {
            peer.id == 0 || found == peer.id
        };
        if !is_wanted {
            return Err(DialError::AnotherNode(found));
        }
        Ok(link)
    }
}

async fn greet(
    connection: Box<dyn Connection>,
    id: u64,
    hello: Bytes,
) -> Result<PeerConnection, DialError> {
    let (source, sink) = tokio::io::split(connection);
    let mut reader = FrameReader::new(source, HELLO_BYTES_MAX, CLIENT_IDLE);
    let mut writer = FrameWriter::new(sink);
    writer.queue_raw(FrameKind::Hello, id, &hello)?;
    writer.flush().await?;
    let frame = reader.next().await?;
    if frame.kind != FrameKind::HelloReply {
        return Err(DialError::NotRaft);
    }
    match crate::codec::decode(&frame.body).map_err(|_| DialError::NotRaft)? {
        HelloReply::Refused(refusal) => Err(DialError::Refused(refusal)),
        HelloReply::Welcome(responder) => {
            reader.trust(SERVER_IDLE);
            Ok(PeerConnection { reader, writer, responder })
        }
    }
}
