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

/// Asks the node at each of `addresses` who it is, and remembers where the `missing` peers are.
pub(crate) async fn search(dialer: &Dialer, addresses: &[String], missing: &[&Peer]) {
    let ask = async |address: &String| {
        let anybody = Peer { address: address.clone(), ..Peer::default() };
        let link = dialer.dial(&anybody, ConnectionPurpose::Bootstrap).await.ok()?;
        let is_ours = link.welcome.cluster_id == dialer.identity.cluster_id();
        let peer = missing.iter().find(|peer| is_ours && peer.id == link.welcome.me.id)?;
        Some((*peer, anybody.address))
    };
    // A peer that has moved may be back.
    let former = missing.iter().filter(|peer| dialer.moved.address_of(peer).is_some());
    let addresses: Vec<_> = addresses.iter().chain(former.map(|peer| &peer.address)).collect();
    for (peer, found) in join_all(addresses.into_iter().map(ask)).await.into_iter().flatten() {
        let key = (peer.id, peer.address.clone());
        // The two addresses may be names of the same server, which was only busy or starting.
        if ask(&peer.address).await.is_some_and(|(there, _)| there.id == peer.id) {
            dialer.moved.confirm(peer);
        } else if dialer.moved.lock().insert(key, found.clone()).as_ref() != Some(&found) {
            tracing::info!(peer = peer.label, address = found, "found a voter at another address");
        }
    }
}
