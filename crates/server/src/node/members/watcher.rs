//! Reacts to changes of the members and of this node.

use std::{
    collections::BTreeSet,
    num::NonZeroU64,
    sync::{Weak, atomic::Ordering},
    time::Duration,
};

use membership::{Event, Membership};
use tokio::{
    sync::broadcast::{Receiver, error::RecvError},
    time::{MissedTickBehavior, interval},
};

use super::{
    Member, MemberMetadata, MemberRole, MemberState,
    gossip::GossipState,
    workers::{WorkerMember, WorkerSessionEvent},
};

/// How often to check for news of this node.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Follows the membership until it or the last handle ends.
pub(super) async fn follow(
    inner: Weak<GossipState>,
    membership: Membership,
    mut events: Receiver<Event>,
) {
    let mut follower =
        MembershipWatcher { membership, published: None, joined: vec![], reported: None };
    let mut looks = interval(CHECK_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let event = tokio::select! {
            biased;
            event = events.recv() => Some(event),
            _ = looks.tick() => None,
        };
        let Some(inner) = inner.upgrade() else { return };
        match event {
            Some(Ok(event)) => inner.on_event(event),
            // Missed events show in the list of members.
            Some(Err(RecvError::Lagged(_))) => {}
            Some(Err(RecvError::Closed)) => return,
            None => follower.exchange_updates(&inner),
        }
    }
}

/// The facts that were last published and reported.
struct MembershipWatcher {
    membership: Membership,
    /// The metadata that was last published.
    published: Option<MemberMetadata>,
    /// The addresses that were last passed to the membership.
    joined: Vec<String>,
    /// The addresses of nodes that were last reported to the subject.
    reported: Option<BTreeSet<String>>,
}

impl MembershipWatcher {
    /// Publishes news of the subject, and reports news of the members to it.
    fn exchange_updates(&mut self, inner: &GossipState) {
        let metadata = inner.delegate.metadata();
        if self.published.as_ref() != Some(&metadata) {
            if let Some(cluster_id) = NonZeroU64::new(metadata.cluster_id) {
                self.membership.belong_to(cluster_id);
            }
            let fitted = metadata.clone().fitted();
            if fitted.labels.len() < metadata.labels.len() && self.published.is_none() {
                let left_out = metadata.labels.len() - fitted.labels.len();
                tracing::warn!(left_out, "some labels of this node don't fit into gossip");
            }
            self.membership.publish(fitted.encode());
        }
        let addresses = inner.delegate.addresses();
        if self.joined != addresses {
            self.membership.join(addresses.clone());
            self.joined = addresses;
        }
        // Only a fresh node has to find other nodes, so only then are the members searched.
        if metadata.kind == MemberRole::Fresh {
            let nodes = inner.members().into_iter().filter_map(address_of_node).collect();
            if self.reported.as_ref() != Some(&nodes) {
                inner.delegate.on_nodes(nodes.iter().cloned().collect());
                self.reported = Some(nodes);
            }
        }
        self.published = Some(metadata);
    }
}

impl GossipState {
    fn on_event(&self, event: Event) {
        match event {
            Event::Suspect(member) => {
                tracing::info!(name = member.identity.name(), "a member doesn't answer");
                self.delegate.on_suspect(member.identity.name());
                self.report(self.seen(member));
            }
            Event::Doubted(member) => {
                if let Some(WorkerMember { name, session, .. }) =
                    WorkerMember::from_member(self.seen(member))
                {
                    // Ignores errors, because there may be no listener.
                    let _ =
                        self.worker_events.send(WorkerSessionEvent::Suspected { name, session });
                }
            }
            Event::Metadata(member) => {
                if let Some(Err(error)) =
                    member.metadata.as_ref().map(|bytes| MemberMetadata::decode(bytes))
                {
                    self.unreadable_metadata.fetch_add(1, Ordering::Relaxed);
                    let name = member.identity.name();
                    tracing::debug!(name, %error, "a member's metadata is unreadable");
                }
                self.publish_worker_event(self.seen(member));
            }
            Event::Up(member)
            | Event::Refuted(member)
            | Event::Rejoined(member)
            | Event::Down(member) => {
                let member = self.seen(member);
                let (name, state) = (&member.name, member.state.as_str());
                tracing::info!(name, state, address = %member.address, "a member joined or changed its state");
                self.publish_worker_event(member.clone());
                self.report(member);
            }
        }
    }

    fn report(&self, changed: Member) {
        // Ignores errors, because there may be no listener.
        let _ = self.changes.send(changed);
    }

    fn publish_worker_event(&self, member: Member) {
        if let Some(event) = WorkerSessionEvent::from_member(member) {
            // Ignores errors, because there may be no listener.
            let _ = self.worker_events.send(event);
        }
    }
}

/// The address on which another node listens for its peers, unless the node is down.
fn address_of_node(member: Member) -> Option<String> {
    let is_wanted = !member.is_self && member.state != MemberState::Down;
    let metadata = member.metadata.filter(|metadata| is_wanted && metadata.kind.is_node())?;
    Some(metadata.raft_address).filter(|address| !address.is_empty())
}
