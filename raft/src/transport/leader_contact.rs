//! Remembers the last contact with each of the last two leaders.

use std::sync::Mutex;

use tokio::{sync::watch, time::Instant};

use crate::PeerId;

/// A peer, and when its last append or heartbeat arrived.
pub(crate) type LastContact = Option<(PeerId, Instant)>;

/// The times of the last appends and heartbeats.
#[derive(Debug)]
pub(crate) struct LeaderContacts {
    latest: watch::Sender<LastContact>,
    /// The last contact with the leader before the latest one.
    before: Mutex<LastContact>,
}

impl LeaderContacts {
    pub(crate) fn new() -> Self {
        Self { latest: watch::Sender::new(None), before: Mutex::new(None) }
    }

    /// Subscribes to the latest contact.
    pub(crate) fn latest(&self) -> watch::Receiver<LastContact> {
        self.latest.subscribe()
    }

    /// Records an append or heartbeat from a peer.
    pub(crate) fn record(&self, from: PeerId, now: Instant) {
        let earlier = self.latest.send_replace(Some((from, now)));
        if earlier.is_some_and(|(peer, _)| peer != from) {
            *self.before.lock().expect("nothing panics while it is locked") = earlier;
        }
    }

    /// Returns when this peer was last heard from, if it is one of the last two leaders.
    pub(crate) fn last_of(&self, peer: PeerId) -> Option<Instant> {
        let before = *self.before.lock().expect("nothing panics while it is locked");
        let signs = [*self.latest.borrow(), before];
        signs.into_iter().flatten().find(|(from, _)| *from == peer).map(|(_, at)| at)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_leader_before_the_latest_is_remembered() {
        let (leader_contacts, now) = (LeaderContacts::new(), Instant::now());
        let later = now + Duration::from_millis(5);
        leader_contacts.record(1, now);
        assert_eq!((leader_contacts.last_of(1), leader_contacts.last_of(2)), (Some(now), None));
        leader_contacts.record(2, later);
        leader_contacts.record(2, later + Duration::from_millis(1));
        assert_eq!(leader_contacts.last_of(1), Some(now));
        assert_eq!(leader_contacts.last_of(2), Some(later + Duration::from_millis(1)));
        assert_eq!(leader_contacts.latest().borrow().map(|(from, _)| from), Some(2));
    }
}
