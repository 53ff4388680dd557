//! The side effects that foca requests: datagrams to send, timers to set, and events to report.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use foca::{Header, Message, Notification, Runtime, Timer};

use crate::{Identity, TimingProfile, rtt::RoundTripTimes};

/// Collects foca's requests during one call. Timers stay until they are due.
#[derive(Debug)]
pub(crate) struct Effects {
    /// The time of the call, µs.
    pub(crate) now_us: u64,
    pub(crate) datagrams: Vec<Datagram>,
    pub(crate) notices: Vec<FocaEvent>,
    pub(crate) round_trips: RoundTripTimes,
    /// The factor for the length of the probe that is just starting.
    probe_stretch: u64,
    timers: TimerQueue,
}

/// A datagram to send, not sealed yet.
#[derive(Debug)]
pub(crate) struct Datagram {
    pub(crate) to: SocketAddr,
    pub(crate) gossip: Vec<u8>,
    /// Set if the datagram tells this member that others consider it down.
    pub(crate) is_death_notice_of: Option<Identity>,
}

/// A change that foca noticed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FocaEvent {
    /// A member is up, according to foca.
    Up(Identity),
    /// A member is down, according to foca.
    Down(Identity),
    /// A newer incarnation took over an address. This doesn't say whether it is up.
    Replaced { old: Identity, new: Identity },
    /// This member sees others again, after it saw nobody or was renewed.
    Joined,
    /// This member was declared down and continues as a new incarnation.
    Renewed,
    /// A probe by this member got no response.
    ProbeFailed(Identity),
    /// This member sent a probe.
    Probed(Identity, u8),
    /// A valid datagram for this member arrived from that member.
    Heard(Identity),
    /// The probed member answered a probe directly.
    Answered(Identity, u8),
}

impl Effects {
    /// Creates the state of a member that has requested nothing yet.
    pub(crate) fn new(profile: TimingProfile) -> Self {
        Self {
            now_us: 0,
            datagrams: Vec::new(),
            notices: Vec::new(),
            round_trips: RoundTripTimes::new(profile.timers().rtt_ms),
            probe_stretch: 1,
            timers: TimerQueue::default(),
        }
    }

    /// Removes and returns the next timer that is due at `now_us`.
    pub(crate) fn take_due(&mut self) -> Option<Timer<Identity>> {
        self.timers.take_due(self.now_us)
    }

    /// Returns when the next timer is due, µs.
    pub(crate) fn deadline_us(&self) -> Option<u64> {
        self.timers.deadline_us()
    }

    pub(crate) fn send(&mut self, to: &Identity, gossip: Vec<u8>) {
        self.datagrams.push(Datagram { to: to.address(), gossip, is_death_notice_of: None });
    }

    /// Drops all of foca's timers.
    pub(crate) fn stop(&mut self) {
        self.timers = TimerQueue::default();
    }
}

impl Runtime<Identity> for Effects {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        let notice = match notification {
            Notification::MemberUp(identity) => FocaEvent::Up(identity.clone()),
            Notification::MemberDown(identity) => FocaEvent::Down(identity.clone()),
            Notification::Rename(old, new) => {
                FocaEvent::Replaced { old: old.clone(), new: new.clone() }
            }
            Notification::Rejoin(_) => FocaEvent::Renewed,
            Notification::ProbeFailed(_, identity) => FocaEvent::ProbeFailed(identity.clone()),
            Notification::DataSent(Header { dst, message: Message::Ping(number), .. }) => {
                self.round_trips.on_probe(dst.address(), *number, self.now_us);
                FocaEvent::Probed(dst.clone(), *number)
            }
            Notification::DataReceived(Header { src, message: Message::Ack(number), .. }) => {
                self.round_trips.on_response(src.address(), *number, self.now_us);
                FocaEvent::Answered(src.clone(), *number)
            }
            Notification::DataReceived(Header { src, .. }) => FocaEvent::Heard(src.clone()),
            Notification::DataSent(Header { dst, message: Message::TurnUndead, .. }) => {
                if let Some(datagram) = self.datagrams.last_mut() {
                    datagram.is_death_notice_of = Some(dst.clone());
                }
                return;
            }
            Notification::Active => FocaEvent::Joined,
            Notification::DataSent(_) | Notification::Idle | Notification::Defunct => return,
        };
        self.notices.push(notice);
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        self.send(&to, data.to_vec());
    }

    fn submit_after(&mut self, event: Timer<Identity>, after: Duration) {
        let after_us = u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
        // foca sets the two timers of a probe in this order.
        let stretch = match &event {
            Timer::SendIndirectProbe { probed_id, .. } => {
                self.probe_stretch = self.round_trips.timeout_factor(probed_id.address());
                self.probe_stretch
            }
            Timer::ProbeRandomMember(_) => std::mem::replace(&mut self.probe_stretch, 1),
            Timer::ChangeSuspectToDown { member_id, .. } => {
                self.round_trips.timeout_factor(member_id.address())
            }
            _ => 1,
        };
        self.timers.set(self.now_us.saturating_add(after_us.saturating_mul(stretch)), event);
    }
}

/// foca's timers, ordered by due time; timers due at the same moment keep the order in which they were
/// set. foca treats it as an error when a probe's second stage comes after the probe's end.
#[derive(Debug, Default)]
struct TimerQueue {
    due: BTreeMap<(u64, u64), Timer<Identity>>,
    /// The number of timers set so far.
    count: u64,
    /// The key in `due` of each address's `RemoveDown` timer. Each address has only one, even when its
    /// members come and go often.
    forgetting: BTreeMap<SocketAddr, (u64, u64)>,
}

impl TimerQueue {
    fn set(&mut self, at_us: u64, timer: Timer<Identity>) {
        self.count += 1;
        let key = (at_us, self.count);
        if let Timer::RemoveDown(identity) = &timer
            && let Some(earlier) = self.forgetting.insert(identity.address(), key)
        {
            self.due.remove(&earlier);
        }
        self.due.insert(key, timer);
    }

    fn take_due(&mut self, now_us: u64) -> Option<Timer<Identity>> {
        let entry = self.due.first_entry().filter(|entry| entry.key().0 <= now_us)?;
        let timer = entry.remove();
        if let Timer::RemoveDown(identity) = &timer {
            self.forgetting.remove(&identity.address());
        }
        Some(timer)
    }

    fn deadline_us(&self) -> Option<u64> {
        self.due.first_key_value().map(|((at_us, _), _)| *at_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn life(incarnation: u64) -> Identity {
        Identity::new("n1", "10.0.0.1:8771".parse().unwrap(), incarnation).unwrap()
    }

    #[test]
    fn timers_come_when_due_and_in_the_order_they_were_set() {
        let mut timers = TimerQueue::default();
        timers.set(20, Timer::PeriodicGossip(1));
        timers.set(10, Timer::PeriodicGossip(2));
        timers.set(20, Timer::PeriodicGossip(3));
        assert_eq!(timers.deadline_us(), Some(10));
        assert_eq!(timers.take_due(9), None);
        let taken: Vec<_> = std::iter::from_fn(|| timers.take_due(20)).collect();
        assert_eq!(taken, [2, 1, 3].map(Timer::PeriodicGossip));
        assert_eq!(timers.deadline_us(), None);
    }

    #[test]
    fn an_address_is_forgotten_once_however_many_lives_it_had() {
        let mut timers = TimerQueue::default();
        for incarnation in 0..1_000 {
            timers.set(3_600 + incarnation, Timer::RemoveDown(life(incarnation)));
        }
        assert_eq!(timers.take_due(u64::MAX), Some(Timer::RemoveDown(life(999))));
        assert_eq!(timers.take_due(u64::MAX), None);
        assert!(timers.forgetting.is_empty());
    }
}
