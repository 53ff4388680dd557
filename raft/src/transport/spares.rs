//! Connections that are opened before they are needed. One takes two or three round trips, which a voter that may soon
//! lead can spend while it is elected.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::{task::JoinHandle, time::Instant};

use crate::{
    Peer,
    transport::{hello::ConnectionPurpose, link::PeerConnection},
};

/// How long a spare connection is kept after it was last asked for.
const FRESH_FOR: Duration = Duration::from_secs(5);

/// The connection attempts that nobody has taken yet, at most one for each peer and purpose.
#[derive(Debug, Default)]
pub(crate) struct SpareConnections(Mutex<PendingDials>);

type PendingDials =
    BTreeMap<(Peer, ConnectionPurpose), (Instant, JoinHandle<Option<PeerConnection>>)>;

impl SpareConnections {
    /// Calls `dial` for a spare connection, unless there is one. It is kept for [`FRESH_FOR`] from now.
    pub(crate) fn open(
        &self,
        peer: &Peer,
        channel: ConnectionPurpose,
        dial: impl FnOnce() -> JoinHandle<Option<PeerConnection>>,
    ) {
        let mut attempts = self.attempts();
        let spare = attempts.entry((peer.clone(), channel));
        spare.or_insert_with(|| (Instant::now(), dial())).0 = Instant::now();
    }

    /// Removes the spare connection and waits until it is open. Returns `None` if there is none, or if it failed.
    pub(crate) async fn take(
        &self,
        peer: &Peer,
        channel: ConnectionPurpose,
    ) -> Option<PeerConnection> {
        let (_, dialling) = self.attempts().remove(&(peer.clone(), channel))?;
        dialling.await.ok()?
    }

    /// Closes the connections that nobody took in time.
    pub(crate) fn close_old(&self) {
        self.attempts().retain(|_, (began, dialling)| {
            let is_fresh = began.elapsed() < FRESH_FOR;
            if !is_fresh {
                dialling.abort();
            }
            is_fresh
        });
    }

    fn attempts(&self) -> MutexGuard<'_, PendingDials> {
        self.0.lock().expect("no holder of this lock panics")
    }
}
