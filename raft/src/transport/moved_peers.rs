//! Finds voters at new addresses. The configuration can't be changed without a leader, and after all voters have moved, none can be
//! elected at the configured addresses.
//!
//! Only the addresses in this replica's own options are searched. An address that a peer announces could be that of a copy of its
//! disk, which could then vote a second time.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use futures_util::future::join_all;

use crate::{
    Peer, PeerId,
    transport::{hello::ConnectionPurpose, link::Dialer},
};

/// The addresses at which peers were found, by their ids and configured addresses.
#[derive(Debug, Default)]
pub(crate) struct MovedPeers(Mutex<BTreeMap<(PeerId, String), String>>);

impl MovedPeers {
    /// Returns the address at which this peer was found instead of its configured one.
    pub(crate) fn address_of(&self, peer: &Peer) -> Option<String> {
        let moved = self.lock();
        let found =
            moved.iter().find(|((id, address), _)| *id == peer.id && *address == peer.address);
        found.map(|(_, address)| address.clone())
    }

    /// Records that this peer responds at the address that it has here.
    pub(crate) fn confirm(&self, peer: &Peer) {
        self.lock().remove(&(peer.id, peer.address.clone()));
    }

    /// Whether no peer was ever found at another address.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(PeerId, String), String>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

/// Forgets the other addresses of the peers that respond at their configured ones again. A connection may outlast the stale DNS
/// record by which it found its peer.
pub(crate) async fn recheck(dialer: &Dialer, peers: &[Peer]) {
    let recheck = async |peer: &Peer| {
        if dialer.moved.address_of(peer).is_some()
            && id_at(dialer, &peer.address).await == Some(peer.id)
        {
            dialer.moved.confirm(peer);
        }
    };
    join_all(peers.iter().map(recheck)).await;
}

/// Returns the id of the node of this cluster that responds at an address.
async fn id_at(dialer: &Dialer, address: &str) -> Option<PeerId> {
    let anybody = Peer { address: address.to_owned(), ..Peer::default() };
    let welcome = dialer.dial(&anybody, ConnectionPurpose::Bootstrap).await.ok()?.responder;
    (welcome.cluster_id == dialer.identity.cluster_id()).then_some(welcome.me.id)
}

/// Asks the node at each of `addresses` who it is, and remembers where the `missing` peers are.
pub(crate) async fn search(dialer: &Dialer, addresses: &[String], missing: &[&Peer]) {
    let ask = async |address: &String| {
        let id = id_at(dialer, address).await?;
        Some((*missing.iter().find(|peer| peer.id == id)?, address.clone()))
    };
    for (peer, found) in join_all(addresses.iter().map(ask)).await.into_iter().flatten() {
        let key = (peer.id, peer.address.clone());
        // The two addresses may be names of the same server, which was only busy or starting.
        if id_at(dialer, &peer.address).await == Some(peer.id) {
            dialer.moved.confirm(peer);
        } else if dialer.moved.lock().insert(key, found.clone()).as_ref() != Some(&found) {
            tracing::info!(peer = peer.label, address = found, "found a voter at another address");
        }
    }
}
