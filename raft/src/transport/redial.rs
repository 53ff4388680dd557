//! Decides when to dial a peer again.
//!
//! ```text
//!            ┌─ it can't be reached ──────▶ again after 1, 2, 4, … 50 ms
//!   dial ────┼─ it closes the connection ─▶ again after 1, 2, 4, … 500 ms
//!            └─ no reply to the hello ────▶ again at once, because the wait was long enough
//! ```
//! A pause counts from the start of the attempt. So after a long-lived connection closes, the peer is dialled again at
//! once.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::Instant;

use crate::{
    Peer,
    transport::{
        hello::ConnectionPurpose,
        link::{DialError, Dialer},
    },
};

/// The first pause. It is needed because a dying process may still accept a connection before its port closes.
const PAUSE: Duration = Duration::from_millis(1);
/// The longest pause while the peer can't be reached. Such an attempt costs the peer nothing, and it may be back at
/// any moment.
const ABSENCE_MAX: Duration = Duration::from_millis(50);
/// The longest pause after a peer closed the connection.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The reconnect backoff for one peer and purpose, from the results of the last attempts.
#[derive(Debug)]
pub(crate) struct ReconnectBackoff {
    channel: ConnectionPurpose,
    /// The source of jitter. It keeps voters that lost a peer at the same moment from dialling in lockstep.
    rng: StdRng,
    /// The start of the last attempt to dial.
    began: Instant,
    /// The earliest time of the next attempt to dial.
    due: Instant,
    /// The problem of the last attempt, or `None` after a success.
    failure: Option<DialFailure>,
    /// The last pause, without jitter.
    pause: Duration,
}

/// The reason why there is no connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DialFailure {
    Unreachable,
    ClosedByPeer,
}

impl ReconnectBackoff {
    /// Creates the state for a peer that wasn't dialled yet. The jitter's seed includes the dialling replica's id,
    /// which is random.
    pub(crate) fn new(dialer: &Dialer, peer: &Peer, channel: ConnectionPurpose) -> Self {
        let seed = dialer.identity.me.id ^ peer.id.rotate_left(32) ^ channel as u64;
        let (rng, now) = (StdRng::seed_from_u64(seed), Instant::now());
        Self { channel, rng, began: now, due: now, failure: None, pause: Duration::ZERO }
    }

    /// Returns the earliest time of the next attempt.
    pub(crate) fn due(&self) -> Instant {
        self.due
    }

    /// Records the start of an attempt to dial.
    pub(crate) fn on_dial(&mut self) {
        self.began = Instant::now();
    }

    /// Records that an attempt to dial failed.
    pub(crate) fn on_failure(&mut self, error: &DialError) {
        match error {
            DialError::Unreached | DialError::Io(_) => self.pause_after(DialFailure::Unreachable),
            DialError::Timeout => self.on_success(),
            DialError::Refused(_)
            | DialError::AnotherNode(_)
            | DialError::NotRaft
            | DialError::Hello(_)
            | DialError::Frame(_) => self.pause_after(DialFailure::ClosedByPeer),
        }
    }

    /// Records that the peer answered the hello, but closed the connection before it was of any use.
    pub(crate) fn on_hang_up(&mut self) {
        self.pause_after(DialFailure::ClosedByPeer);
    }

    /// Records that the connection has served its purpose.
    pub(crate) fn on_success(&mut self) {
        (self.failure, self.pause, self.due) = (None, Duration::ZERO, self.began);
    }

    fn pause_after(&mut self, failure: DialFailure) {
        // Start again with a short pause if the problem is new. A long absence says nothing about a peer that is back
        // and closes connections.
        let is_new = self.failure.replace(failure) != Some(failure);
        let longest = match failure {
            // Lifelines aren't urgent, because the election timers cover for a missing one. So they may pause longer.
            DialFailure::Unreachable if self.channel != ConnectionPurpose::Lifeline => ABSENCE_MAX,
            DialFailure::Unreachable | DialFailure::ClosedByPeer => PAUSE_MAX,
        };
        self.pause = if is_new { PAUSE } else { 2 * self.pause }.min(longest);
        let share = 0.5 + self.rng.random::<f64>() / 2.0;
        self.due = self.began + self.pause.mul_f64(share);
    }
}

#[cfg(test)]
mod tests {
    use std::{io, sync::Arc};

    use tokio::{sync::watch, time::sleep_until};

    use super::*;
    use crate::{OsNet, transport::link::LocalIdentity};

    fn redial(channel: ConnectionPurpose) -> ReconnectBackoff {
        let identity = LocalIdentity {
            cluster: String::new(),
            group: 0,
            log_version: crate::log_version::LogFormatVersions::new(1, 1),
            me: Peer { id: 7, ..Peer::default() },
            cluster_id: watch::Sender::new(0),
        };
        let deadline = Duration::from_millis(500);
        let dialer = Dialer::new(Arc::new(OsNet), Arc::new(identity), deadline);
        ReconnectBackoff::new(&dialer, &Peer::default(), channel)
    }

    fn refused() -> DialError {
        DialError::Io(io::ErrorKind::ConnectionRefused.into())
    }

    /// Returns how many times a peer is dialled within ten seconds if `take` decides the result of each attempt at
    /// once.
    async fn attempts(redial: &mut ReconnectBackoff, take: impl Fn(&mut ReconnectBackoff)) -> u32 {
        let end = Instant::now() + Duration::from_secs(10);
        let mut count = 0;
        while redial.due() < end {
            sleep_until(redial.due()).await;
            redial.on_dial();
            take(redial);
            count += 1;
        }
        count
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_to_a_bound_and_end_with_a_success() {
        let mut calls = redial(ConnectionPurpose::Calls);
        let absent = attempts(&mut calls, |redial| redial.on_failure(&refused())).await;
        assert!((200..=420).contains(&absent), "{absent}");
        let hangs_up = attempts(&mut calls, ReconnectBackoff::on_hang_up).await;
        assert!((20..=60).contains(&hangs_up), "{hangs_up}");
        calls.on_dial();
        calls.on_success();
        assert!(calls.due() <= Instant::now());
    }

    // Situation: a peer was away for a long time and is back, and its first connection breaks. Claim: the next attempt
    // comes sooner than if the peer were still away.
    #[tokio::test(start_paused = true)]
    async fn a_peer_that_is_back_is_not_held_to_its_absence() {
        let mut line = redial(ConnectionPurpose::Lifeline);
        attempts(&mut line, |redial| redial.on_failure(&refused())).await;
        sleep_until(line.due()).await;
        line.on_dial();
        line.on_hang_up();
        assert!(line.due() <= Instant::now() + PAUSE);
    }
}
