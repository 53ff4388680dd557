//! The failure detector: decides from pongs, appends and heartbeats whether a voter suspects its
//! leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::sync::watch;

use crate::{LifelineTiming, PeerId, SuspicionReason, transport::leader_contact::LastContact};

/// The number of unanswered pings that suffice for a suspicion after another detector has reported
/// a peer.
const EXTERNAL_SUSPICION_TICKS: u32 = 2;

/// Detects that a leader has failed, from the signs of life that this voter receives.
///
/// Silence is measured in this voter's own ticks, one per ping, and not by a clock. So a process
/// that was paused itself wakes up with only a few ticks, and doesn't mistake its own pause for a
/// silent peer.
#[derive(Debug)]
pub(crate) struct FailureDetector {
    /// The number of ticks without a sign of life after which a peer counts as silent.
    silence_limit: u32,
    /// The length of a tick.
    ping_interval: Duration,
    /// The newest append or heartbeat.
    last_heard: watch::Receiver<LastContact>,
    /// The last append or heartbeat that was counted as a sign of life.
    last_counted: LastContact,
    /// The liveness of the other voters.
    peers: BTreeMap<PeerId, PeerLiveness>,
}

/// The liveness of one peer: how long ago its last signs of life arrived.
#[derive(Debug, Default, Clone, Copy)]
struct PeerLiveness {
    /// Whether the peer has answered a ping since this voter began to listen. A peer that hasn't is
    /// never suspected, because it may not support lifelines.
    has_answered: bool,
    /// The whole ticks of a round trip to the peer. They are added to every limit, because the
    /// response to a first ping takes that long, and so does the retransmission of a lost packet.
    round_trip_ticks: u32,
    /// Ticks since the last sign of life: a pong, an append or a heartbeat.
    silent_ticks: u32,
    /// Ticks since the last pong. Only a pong proves that the peer also receives this voter's
    /// messages.
    unanswered_ticks: u32,
    /// Ticks since another detector suspected the peer. `None` if no detector has, or if the peer
    /// showed a sign of life afterwards.
    external_suspicion_ticks: Option<u32>,
    /// Whether the peer has refused a connection since its last pong. Then its process has ended,
    /// but its machine is still running.
    is_refused: bool,
    /// Whether the peer's machine has accepted a connection since the last pong.
    takes_connections: bool,
    /// The term of the vote with which the peer's current run began. If the peer led in that term
    /// or an earlier one, that was in a previous run, and it no longer does.
    opened_in: u64,
}

impl FailureDetector {
    /// Creates the detector of a voter that hasn't heard from any peer yet.
    pub(crate) fn new(lifeline: LifelineTiming, last_heard: watch::Receiver<LastContact>) -> Self {
        let silence_limit = u32::try_from(lifeline.silence_ms.div_ceil(lifeline.ping_ms))
            .expect("both are checked when the replica opens");
        let ping_interval = Duration::from_millis(lifeline.ping_ms);
        Self {
            silence_limit,
            ping_interval,
            last_heard,
            last_counted: None,
            peers: BTreeMap::new(),
        }
    }

    /// Returns the number of ticks without a sign of life after which a peer counts as silent.
    pub(crate) fn limit(&self) -> u32 {
        self.silence_limit
    }

    /// Returns the whole ticks in this time.
    pub(crate) fn ticks_in(&self, time: Duration) -> u32 {
        u16::try_from(time.as_micros() / self.ping_interval.as_micros()).unwrap_or(u16::MAX).into()
    }

    /// Records the round trip to a peer, and returns its ticks.
    pub(crate) fn on_round_trip(&mut self, peer: PeerId, round_trip: Duration) -> u32 {
        let ticks = self.ticks_in(round_trip);
        self.update_peer(peer, |liveness| liveness.round_trip_ticks = ticks);
        ticks
    }

    /// Sets the peers to monitor.
    pub(crate) fn listen_to(&mut self, peers: &BTreeSet<PeerId>) {
        self.peers.retain(|id, _| peers.contains(id));
        for id in peers {
            self.peers.entry(*id).or_default();
        }
    }

    /// Counts one tick, the time between two pings.
    pub(crate) fn on_tick(&mut self) {
        for liveness in self.peers.values_mut() {
            liveness.silent_ticks = liveness.silent_ticks.saturating_add(1);
            liveness.unanswered_ticks = liveness.unanswered_ticks.saturating_add(1);
            liveness.external_suspicion_ticks =
                liveness.external_suspicion_ticks.map(|ticks| ticks.saturating_add(1));
        }
        self.count_latest_contact();
    }

    /// Records that a peer answered a ping.
    pub(crate) fn on_pong(&mut self, peer: PeerId, opened_in: u64) {
        self.on_sign_of_life(peer);
        self.update_peer(peer, |liveness| {
            liveness.has_answered = true;
            liveness.is_refused = false;
            liveness.opened_in = opened_in;
            liveness.unanswered_ticks = 0;
            liveness.takes_connections = false;
        });
    }

    /// Records that a peer, which has answered the last ping, wasn't pinged in this tick. The tick
    /// doesn't count as silence.
    pub(crate) fn on_ping_skipped(&mut self, peer: PeerId) {
        self.update_peer(peer, |liveness| {
            liveness.silent_ticks = 0;
            liveness.unanswered_ticks = 0;
        });
    }

    /// Records that a peer refused a connection.
    pub(crate) fn on_refused(&mut self, peer: PeerId) {
        self.update_peer(peer, |liveness| liveness.is_refused = true);
    }

    /// Records that a peer's machine accepted a connection.
    pub(crate) fn on_connected(&mut self, peer: PeerId) {
        self.update_peer(peer, |liveness| liveness.takes_connections = true);
    }

    /// Records that a peer has no lifelines, so that its silence means nothing.
    pub(crate) fn on_no_lifeline(&mut self, peer: PeerId) {
        self.update_peer(peer, |liveness| *liveness = PeerLiveness::default());
    }

    /// Records that another detector of this node suspects a peer. This shortens the silence that
    /// is required for a suspicion. A later sign of life cancels it.
    pub(crate) fn on_external_suspicion(&mut self, peer: PeerId) {
        self.update_peer(peer, |liveness| {
            liveness.external_suspicion_ticks = liveness.external_suspicion_ticks.or(Some(0));
        });
    }

    /// Returns why this voter no longer considers `leader` the live leader of `term`, or `None` if
    /// it does or can't tell. Signs of life since the last tick count too, so a silence that has
    /// just ended causes no suspicion.
    pub(crate) fn suspicion_reason(
        &mut self,
        leader: PeerId,
        term: u64,
    ) -> Option<SuspicionReason> {
        self.count_latest_contact();
        let liveness = self.peers.get(&leader)?;
        if !liveness.has_answered {
            return None;
        }

        let is_externally_suspected = liveness.external_suspicion_ticks
            >= Some(EXTERNAL_SUSPICION_TICKS + liveness.round_trip_ticks);
        if liveness.is_refused {
            Some(SuspicionReason::Refused)
        } else if term <= liveness.opened_in {
            Some(SuspicionReason::Restarted)
        } else if liveness.silent_ticks >= self.silence_limit + liveness.round_trip_ticks
            || liveness.unanswered_ticks >= self.one_way_limit(liveness)
            || is_externally_suspected
        {
            Some(SuspicionReason::Silent { takes_connections: liveness.takes_connections })
        } else {
            None
        }
    }

    /// Returns the number of ticks without a pong after which a peer is suspected even though its
    /// appends arrive. Appends may come from a peer that no longer receives anything (a cut in one
    /// direction), and also from a healthy peer whose lifelines are delayed. So appends count as
    /// signs of life, but only for a limited time.
    fn one_way_limit(&self, liveness: &PeerLiveness) -> u32 {
        self.silence_limit + self.silence_limit.div_ceil(2) + liveness.round_trip_ticks
    }

    /// Returns the peers that currently answer pings. If one of them is the leader, this voter has
    /// contact with it.
    pub(crate) fn responsive_peers(&self) -> BTreeSet<PeerId> {
        let is_responsive = |liveness: &PeerLiveness| {
            liveness.has_answered
                && !liveness.is_refused
                && liveness.unanswered_ticks < self.one_way_limit(liveness)
        };
        self.peers
            .iter()
            .filter(|(_, liveness)| is_responsive(liveness))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Counts the newest append or heartbeat as a sign of life, once.
    fn count_latest_contact(&mut self) {
        let latest = *self.last_heard.borrow();
        if latest != self.last_counted
            && let Some((from, _)) = latest
        {
            self.last_counted = latest;
            self.on_sign_of_life(from);
        }
    }

    fn on_sign_of_life(&mut self, peer: PeerId) {
        // Don't reset `is_refused`, because messages that a dead process sent earlier may still
        // arrive.
        self.update_peer(peer, |liveness| {
            liveness.silent_ticks = 0;
            liveness.external_suspicion_ticks = None;
        });
    }

    fn update_peer(&mut self, peer: PeerId, change: impl FnOnce(&mut PeerLiveness)) {
        if let Some(liveness) = self.peers.get_mut(&peer) {
            change(liveness);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const LEADER: PeerId = 1;
    const TERM: u64 = 5;
    const SILENT: Option<SuspicionReason> =
        Some(SuspicionReason::Silent { takes_connections: false });

    /// Returns a detector that has heard from the leader of term 5, whose current run began in term
    /// 3.
    fn detector() -> FailureDetector {
        with_appends().1
    }

    /// Returns a detector that has heard from the leader of term 5, and the sender that simulates
    /// its appends.
    fn with_appends() -> (watch::Sender<LastContact>, FailureDetector) {
        let (appends, last_heard) = watch::channel(None);
        let mut detector =
            FailureDetector::new(LifelineTiming { ping_ms: 15, silence_ms: 120 }, last_heard);
        detector.listen_to(&BTreeSet::from([LEADER, 2]));
        detector.on_pong(LEADER, 3);
        (appends, detector)
    }

    fn append_from(leader: PeerId, appends: &watch::Sender<LastContact>) {
        appends.send_replace(Some((leader, Instant::now())));
    }

    fn tick(detector: &mut FailureDetector, count: u32) {
        for _ in 0..count {
            detector.on_tick();
        }
    }

    #[test]
    fn a_peer_is_silent_after_as_many_pings_as_fit_into_the_silence() {
        let mut detector = detector();
        tick(&mut detector, 7);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), None);
        tick(&mut detector, 1);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), SILENT);
        detector.on_pong(LEADER, 3);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), None);
    }

    // Situation: a voter that was pinged only now and then becomes the leader, and fails at once.
    #[test]
    fn ticks_without_a_ping_are_no_silence() {
        let mut detector = detector();
        for _ in 0..20 {
            tick(&mut detector, 1);
            detector.on_ping_skipped(LEADER);
        }
        assert_eq!(
            (detector.suspicion_reason(LEADER, TERM), detector.responsive_peers().len()),
            (None, 1)
        );
        tick(&mut detector, 8);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), SILENT);
    }

    #[test]
    fn appends_are_signs_of_life_each_counted_once() {
        let (appends, mut detector) = with_appends();
        tick(&mut detector, 3);
        append_from(LEADER, &appends);
        tick(&mut detector, 8);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), None);
        tick(&mut detector, 1);
        assert_eq!(
            detector.suspicion_reason(LEADER, TERM),
            SILENT,
            "it was the same append all the time"
        );
    }

    // Situation: a leader was silent for long enough, and is checked between two ticks. Claim:
    // signs of life from it since then count, even after another detector has suspected it. Signs
    // of life from other peers don't.
    #[test]
    fn a_silence_that_is_over_counts_against_nobody() {
        let (appends, mut detector) = with_appends();
        tick(&mut detector, 8);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), SILENT);
        append_from(2, &appends);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), SILENT, "another was heard");
        append_from(LEADER, &appends);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), None);
        detector.on_external_suspicion(LEADER);
        tick(&mut detector, 2);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), SILENT, "externally suspected");
        append_from(LEADER, &appends);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), None);
    }

    #[test]
    fn appends_alone_count_for_half_as_long_again_as_the_silence() {
        let (appends, mut detector) = with_appends();
        for _ in 0..11 {
            append_from(LEADER, &appends);
            tick(&mut detector, 1);
        }
        assert_eq!(detector.suspicion_reason(LEADER, TERM), None);
        append_from(LEADER, &appends);
        tick(&mut detector, 1);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), SILENT, "it does not hear this voter");
    }

    #[test]
    fn a_refusal_stands_until_the_peer_answers_whatever_it_had_sent_before() {
        let (appends, mut detector) = with_appends();
        detector.on_refused(LEADER);
        append_from(LEADER, &appends);
        tick(&mut detector, 1);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), Some(SuspicionReason::Refused));
        detector.on_pong(LEADER, 4);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), None);
    }

    #[test]
    fn a_later_run_does_not_lead_what_an_earlier_one_led() {
        let mut detector = detector();
        detector.on_pong(LEADER, TERM);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), Some(SuspicionReason::Restarted));
        assert_eq!(detector.suspicion_reason(LEADER, TERM + 1), None);
    }

    #[test]
    fn a_peer_that_never_responded_is_not_suspected() {
        let mut detector = detector();
        detector.on_refused(2);
        detector.on_external_suspicion(2);
        tick(&mut detector, 100);
        assert_eq!(detector.suspicion_reason(2, TERM), None, "it may keep no lifeline");
        assert_eq!(detector.suspicion_reason(3, TERM), None, "it is no voter");
        detector.on_no_lifeline(LEADER);
        tick(&mut detector, 100);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), None, "it says that it keeps none");
    }

    #[test]
    fn a_witness_shortens_the_silence_and_is_outweighed_by_a_sign_of_life() {
        let mut detector = detector();
        detector.on_external_suspicion(LEADER);
        tick(&mut detector, 1);
        detector.on_external_suspicion(LEADER);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), None);
        tick(&mut detector, 1);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), SILENT);
        detector.on_pong(LEADER, 3);
        tick(&mut detector, 2);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), None);
    }

    #[test]
    fn a_connection_that_is_taken_in_silence_tells_a_hang_from_a_cut() {
        let mut detector = detector();
        detector.on_connected(LEADER);
        detector.on_pong(LEADER, 3);
        tick(&mut detector, 8);
        assert_eq!(detector.suspicion_reason(LEADER, TERM), SILENT, "that was before the silence");
        detector.on_connected(LEADER);
        let hangs = Some(SuspicionReason::Silent { takes_connections: true });
        assert_eq!(detector.suspicion_reason(LEADER, TERM), hangs);
    }
}
