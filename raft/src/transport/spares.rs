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
    transport::{hello::Channel, link::Link},
};

/// How long a spare connection is used. Later the peer is more likely to have lost it.
const FRESH_FOR: Duration = Duration::from_secs(5);

/// The connection attempts that nobody has taken yet, at most one for each peer and purpose.
#[derive(Debug, Default)]
pub(crate) struct Spares(Mutex<Attempts>);

type Attempts = BTreeMap<(Peer, Channel), (Instant, JoinHandle<Option<Link>>)>;

impl Spares {
    /// Calls `dial` for a spare connection, unless there is one that will outlast an election.
    pub(crate) fn open(
        &self,
        peer: &Peer,
        channel: Channel,
        dial: impl FnOnce() -> JoinHandle<Option<Link>>,
    ) {
        let (mut attempts, key) = (self.attempts(), (peer.clone(), channel));
        if attempts.get(&key).is_none_or(|(began, _)| began.elapsed() > FRESH_FOR / 2)
            && let Some((_, older)) = attempts.insert(key, (Instant::now(), dial()))
        {
            older.abort();
        }
    }

    /// Removes the spare connection and waits until it is open. Returns `None` if there is none, or if it failed.
    pub(crate) async fn take(&self, peer: &Peer, channel: Channel) -> Option<Link> {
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

    fn attempts(&self) -> MutexGuard<'_, Attempts> {
        self.0.lock().expect("no holder of this lock panics")
    }
}
