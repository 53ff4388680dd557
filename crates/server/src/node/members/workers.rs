//! The command workers among the members of gossip, as the other modules of the node need them.

use super::{Member, MemberRole, MemberState};

/// A command worker, as this node's gossip sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerMember {
    /// The `node_id` that the command worker claims with.
    pub name: String,
    /// The session that the command worker claims with. Each start of a command worker has its own.
    pub session: u64,
    /// Whether the command worker is alive, suspected or down.
    pub state: MemberState,
    /// When this node first saw the command worker in this state, ms since the Unix epoch by this node's wall
    /// clock.
    pub since_wall_ms: u64,
}

/// A command worker's session went up or down, or is suspected. Only a hint: a slow receiver misses events, and must then read
/// [`Gossip::workers`](super::Gossip::workers).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerSessionEvent {
    /// The command worker is alive: it is new, or was reported down by mistake.
    Up {
        /// The command worker's name, as in [`WorkerMember::name`].
        name: String,
        /// The command worker's session, as in [`WorkerMember::session`].
        session: u64,
    },
    /// Some member suspects the command worker, which may soon be declared down.
    Suspected {
        /// The command worker's name, as in [`WorkerMember::name`].
        name: String,
        /// The command worker's session, as in [`WorkerMember::session`].
        session: u64,
    },
    /// The command worker is down: it did not respond in time, or it has left.
    Down {
        /// The command worker's name, as in [`WorkerMember::name`].
        name: String,
        /// The command worker's session, as in [`WorkerMember::session`].
        session: u64,
    },
}

impl WorkerMember {
    /// The member as a command worker; `None` if it isn't a command worker.
    pub(super) fn from_member(member: Member) -> Option<Self> {
        let metadata = member.metadata.filter(|metadata| metadata.kind == MemberRole::Worker)?;
        Some(Self {
            name: member.name,
            session: metadata.session,
            state: member.state,
            since_wall_ms: member.since_wall_ms,
        })
    }
}

impl WorkerSessionEvent {
    /// The event to report when a member is up or down; `None` if it isn't a command worker or is only
    /// suspected.
    pub(super) fn from_member(member: Member) -> Option<Self> {
        let WorkerMember { name, session, state, .. } = WorkerMember::from_member(member)?;
        match state {
            MemberState::Alive => Some(Self::Up { name, session }),
            MemberState::Suspect => None,
            MemberState::Down => Some(Self::Down { name, session }),
        }
    }
}
