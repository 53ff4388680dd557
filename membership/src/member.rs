//! A member as seen by this one, and the events that happen to members.

use bytes::Bytes;

use crate::Identity;

/// The longest metadata of a member, bytes. Even with the longest names and addresses it fits into one
/// datagram.
pub const METADATA_BYTES_MAX: usize = 768;

/// A member as seen by this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's name, address and incarnation.
    pub identity: Identity,
    /// The member's state.
    pub state: MemberState,
    /// When `state` last changed, or when this incarnation was first seen; ms since the Unix epoch by this member's
    /// clock.
    pub since_ms: u64,
    /// The time between a probe and its response, µs, smoothed over about the last eight. `None` until the first
    /// response. It includes the time that the datagrams wait in both tasks.
    pub rtt_us: Option<u64>,
    /// The metadata that this incarnation of the member last published. `None` until it arrives.
    pub metadata: Option<Bytes>,
}

/// The state of a member as seen by this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberState {
    /// The member is alive, as far as this member knows. Suspicions of other members aren't shown.
    Alive,
    /// The member didn't answer this member's probe, neither directly nor through others, and has not
    /// shown a sign of life since.
    Suspect,
    /// The member left, or it was suspected and didn't refute in time. The suspicion may come from this
    /// member's own probe or from other members.
    Down,
}

impl MemberState {
    /// All states that a member can have.
    pub const ALL: [Self; 3] = [Self::Alive, Self::Suspect, Self::Down];

    /// The state's name: `alive`, `suspect` or `down`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
        }
    }
}

/// A change to a member. Each event carries the member's state after the change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A new member is up.
    Up(Member),
    /// A member didn't answer this member's own probe.
    Suspect(Member),
    /// A member didn't answer the probe of some member, possibly this one. Its state doesn't change. It will soon be
    /// declared down, unless it refutes the suspicion.
    Doubted(Member),
    /// A member that this one suspected has proved that it is alive.
    Refuted(Member),
    /// A member is down: another member declared it down, or it left.
    Down(Member),
    /// A known name is back as a later incarnation, even if the end of the earlier incarnation wasn't noticed. For
    /// this member itself: it was declared down and continues as a later incarnation.
    Rejoined(Member),
    /// A member published new metadata.
    Metadata(Member),
}

impl Event {
    /// The member that the event is about.
    pub fn member(&self) -> &Member {
        match self {
            Self::Up(member)
            | Self::Suspect(member)
            | Self::Doubted(member)
            | Self::Refuted(member)
            | Self::Down(member)
            | Self::Rejoined(member)
            | Self::Metadata(member) => member,
        }
    }
}
