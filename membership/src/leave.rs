//! Leaves the cluster gracefully, so that the others see this member down at once.

use foca::{Codec as _, Message};

use crate::{Identity, codec::Codec, profile::ProbeTiming};

/// The number of members that are notified directly. They notify the others.
const NOTIFIED_MAX: usize = 16;

/// The state of a graceful leave: which members still have to acknowledge it.
#[derive(Debug)]
pub(crate) struct GracefulLeave {
    /// Notified members that haven't yet replied that they consider this member down.
    unacknowledged: Vec<Identity>,
    /// When the members that haven't acknowledged are notified again, µs.
    pub(crate) due_us: u64,
    pause_us: u64,
}

impl GracefulLeave {
    /// Prepares to notify the first [`NOTIFIED_MAX`] of `members`, starting now.
    pub(crate) fn new(
        members: impl Iterator<Item = Identity>,
        timers: ProbeTiming,
        now_us: u64,
    ) -> Self {
        let pause_us = 1_000 * timers.gossip_ms / 2;
        Self { unacknowledged: members.take(NOTIFIED_MAX).collect(), due_us: now_us, pause_us }
    }

    pub(crate) fn is_acknowledged(&self) -> bool {
        self.unacknowledged.is_empty()
    }

    /// Returns the members to notify now.
    pub(crate) fn take_due(&mut self, now_us: u64) -> Vec<Identity> {
        if now_us < self.due_us {
            return Vec::new();
        }
        self.due_us = now_us + self.pause_us;
        self.unacknowledged.clone()
    }

    /// Records an acknowledgement. A member that considers this one down says so in reply to each further datagram.
    pub(crate) fn on_gossip(&mut self, mut gossip: &[u8]) {
        if let Ok(header) = Codec.decode_header(&mut gossip)
            && header.message == Message::TurnUndead
        {
            self.unacknowledged.retain(|member| *member != header.src);
        }
    }
}
