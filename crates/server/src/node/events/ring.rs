//! The last events of a run, by their numbers.

use std::collections::VecDeque;

use super::EventKind;

/// The last events, at most `capacity` of them.
#[derive(Debug)]
pub(super) struct RingBuffer {
    capacity: usize,
    /// The number of the first kept event; if none is kept, the number of the next event.
    first: u64,
    /// Lower numbers were issued before a time in which nothing was recorded.
    recorded_from: u64,
    kept: VecDeque<BufferedEvent>,
}

/// An event without its number.
#[derive(Debug, Clone)]
pub(super) struct BufferedEvent {
    pub(super) at_ms: u64,
    pub(super) kind: EventKind,
}

/// The position at which a listener can continue after a certain number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResumePoint {
    /// At this number. Nothing is missing.
    At(u64),
    /// At `first` or later. This many events are missing; `None` if the number is unknown.
    Behind { first: u64, missed: Option<u64> },
    /// This run has no event with such a number yet.
    Unknown,
}

impl RingBuffer {
    /// # Panics
    /// If `capacity` is 0.
    pub(super) fn new(capacity: usize) -> Self {
        assert!(capacity > 0, "a ring keeps something");
        Self { capacity, first: 1, recorded_from: 1, kept: VecDeque::new() }
    }

    /// The number of the next event.
    pub(super) fn next(&self) -> u64 {
        self.first + self.kept.len() as u64
    }

    pub(super) fn push(&mut self, event: BufferedEvent) {
        if self.kept.len() == self.capacity {
            self.kept.pop_front();
            self.first += 1;
        }
        self.kept.push_back(event);
    }

    /// Forgets all events, because nothing is recorded from now on. Leaves out a number, so that no
    /// listener takes a later event for the next.
    pub(super) fn interrupt(&mut self) {
        self.first = self.next() + 1;
        self.recorded_from = self.first;
        self.kept.clear();
    }

    /// The position at which to continue after this number.
    pub(super) fn after(&self, number: u64) -> ResumePoint {
        let next = number.saturating_add(1);
        if next > self.next() {
            return ResumePoint::Unknown;
        }
        if next >= self.first {
            return ResumePoint::At(next);
        }
        let missed = (next >= self.recorded_from).then(|| self.first - next);
        ResumePoint::Behind { first: self.first, missed }
    }

    /// The event with this number, if it is kept.
    pub(super) fn get(&self, number: u64) -> Option<&BufferedEvent> {
        let index = number.checked_sub(self.first)?;
        self.kept.get(usize::try_from(index).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{events::MemberChange, members::MemberState};

    fn event(number: u64) -> BufferedEvent {
        let host = MemberChange {
            name: number.to_string(),
            kind: None,
            state: MemberState::Alive,
            incarnation: number,
        };
        BufferedEvent { at_ms: number, kind: EventKind::Host(host) }
    }

    fn ring(capacity: usize, events: u64) -> RingBuffer {
        let mut ring = RingBuffer::new(capacity);
        (1..=events).for_each(|number| ring.push(event(number)));
        ring
    }

    #[test]
    fn numbers_begin_at_one_and_the_last_events_are_kept() {
        let ring = ring(3, 5);
        assert_eq!(ring.next(), 6);
        let kept: Vec<_> =
            (0..8).filter_map(|number| ring.get(number)).map(|kept| kept.at_ms).collect();
        assert_eq!(kept, [3, 4, 5]);
    }

    #[test]
    fn a_listener_that_fell_behind_is_told_by_how_much() {
        let ring = ring(3, 5);
        assert_eq!(ring.after(5), ResumePoint::At(6));
        assert_eq!(ring.after(2), ResumePoint::At(3));
        assert_eq!(ring.after(1), ResumePoint::Behind { first: 3, missed: Some(1) });
        assert_eq!(ring.after(0), ResumePoint::Behind { first: 3, missed: Some(2) });
        assert_eq!(ring.after(6), ResumePoint::Unknown);
        assert_eq!(ring.after(u64::MAX), ResumePoint::Unknown);
        assert_eq!(RingBuffer::new(3).after(0), ResumePoint::At(1));
    }

    #[test]
    fn nobody_takes_what_comes_after_an_interruption_for_the_next() {
        let mut ring = ring(3, 2);
        ring.interrupt();
        assert_eq!(ring.after(2), ResumePoint::Behind { first: 4, missed: None });
        ring.push(event(4));
        assert_eq!(ring.get(4).map(|kept| kept.at_ms), Some(4));
        assert_eq!(ring.after(2), ResumePoint::Behind { first: 4, missed: None });
        assert_eq!(ring.after(4), ResumePoint::At(5));
        (5..=8).for_each(|number| ring.push(event(number)));
        assert_eq!(ring.after(3), ResumePoint::Behind { first: 6, missed: Some(2) });
        assert_eq!(ring.after(4), ResumePoint::Behind { first: 6, missed: Some(1) });
    }
}
