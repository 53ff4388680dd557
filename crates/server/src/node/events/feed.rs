//! Records events and reads them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use state::{AuditRecord, Rev, Transition, WallMs};
use tokio::sync::watch;

use super::{
    Event, EventId, EventKind, Gap, GapReason,
    ring::{BufferedEvent, ResumePoint, RingBuffer},
};
use crate::node::{
    common::{Clock, NotAppliedReason, whole_ms},
    local_state::EventListeners,
};

/// How long events are kept after the last listener has left, so that a returning listener misses
/// nothing.
pub const KEPT_FOR: Duration = Duration::from_mins(5);
/// How long clients should wait when all slots are taken, ms.
const RETRY_AFTER_MS: u64 = 5_000;
/// The most events to hand out, and to check, while holding the lock once.
const TAKEN_MAX: usize = 64;
const SCANNED_MAX: usize = 512;

/// This node's events.
#[derive(Debug)]
pub(in crate::node) struct EventFeed {
    run: u64,
    slots: usize,
    clock: Arc<dyn Clock>,
    is_recording: AtomicBool,
    inner: Mutex<FeedState>,
    /// The number of the next event.
    next: watch::Sender<u64>,
}

#[derive(Debug)]
struct FeedState {
    ring: RingBuffer,
    listeners: usize,
    /// The time at which the last listener left, by the monotonic clock. Only valid while there is no
    /// listener.
    deserted_ms: u64,
    recorded: u64,
    gaps: BTreeMap<GapReason, u64>,
    missed: u64,
}

/// The counters for a node's events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventMetrics {
    /// The current listeners.
    pub listeners: usize,
    /// Events recorded since the node started.
    pub recorded: u64,
    /// Gaps that were reported to listeners, by their reason.
    pub gaps: BTreeMap<&'static str, u64>,
    /// Events that listeners missed in these gaps, as far as that is known.
    pub missed: u64,
}

/// One listener's position.
#[derive(Debug)]
pub(in crate::node) struct Cursor {
    events: Arc<EventFeed>,
    seen: watch::Receiver<u64>,
    /// The number of the next event to check.
    next: u64,
    /// The gap to report before anything else.
    gap: Option<MissedRange>,
}

/// Events that a listener doesn't get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MissedRange {
    pub(super) reason: GapReason,
    /// The last event that the listener got.
    pub(super) after: EventId,
    /// The last event that the listener misses.
    pub(super) until: EventId,
    pub(super) missed: Option<u64>,
}

/// The result of a search for events.
#[derive(Debug, Default)]
pub(super) struct EventBatch {
    pub(super) gap: Option<MissedRange>,
    pub(super) events: Vec<Event>,
    /// Whether there may already be more events.
    has_more: bool,
}

impl EventFeed {
    /// Keeps the last `kept` events for up to `slots` listeners. `run` is a random number that names this run of the
    /// node.
    pub(in crate::node) fn new(
        kept: usize,
        slots: usize,
        run: u64,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let ring = RingBuffer::new(kept);
        Arc::new(Self {
            run,
            slots,
            clock,
            is_recording: AtomicBool::new(false),
            next: watch::Sender::new(ring.next()),
            inner: Mutex::new(FeedState {
                ring,
                listeners: 0,
                deserted_ms: 0,
                recorded: 0,
                gaps: GapReason::ALL.map(|reason| (reason, 0)).into(),
                missed: 0,
            }),
        })
    }

    /// Records one event.
    pub(in crate::node) fn record_one(&self, at_ms: u64, kind: EventKind) {
        if self.is_recording() {
            self.record([BufferedEvent { at_ms, kind }]);
        }
    }

    fn record(&self, events: impl IntoIterator<Item = BufferedEvent>) {
        let mut inner = self.lock();
        if inner.listeners == 0 {
            let deserted_for = self.clock.monotonic_ms().saturating_sub(inner.deserted_ms);
            if deserted_for > whole_ms(KEPT_FOR) {
                self.is_recording.store(false, Ordering::Release);
                inner.ring.interrupt();
                return;
            }
        }
        let before = inner.ring.next();
        events.into_iter().for_each(|event| inner.ring.push(event));
        let next = inner.ring.next();
        inner.recorded += next - before;
        drop(inner);
        if next > before {
            // Two threads that record at the same time may get here in either order.
            self.next.send_if_modified(|last| {
                let is_later = next > *last;
                *last = next.max(*last);
                is_later
            });
        }
    }

    /// Takes a listener's slot. It starts after the event `after`, or after the last event.
    pub(in crate::node) fn listen(
        self: &Arc<Self>,
        after: Option<EventId>,
    ) -> Result<Cursor, NotAppliedReason> {
        let mut inner = self.lock();
        if inner.listeners >= self.slots {
            return Err(NotAppliedReason::TooManyWaiters { retry_after_ms: RETRY_AFTER_MS });
        }
        inner.listeners += 1;
        if !self.is_recording() {
            inner.ring.interrupt();
            self.is_recording.store(true, Ordering::Release);
        }
        let (next, gap) = self.start(&inner.ring, after);
        Ok(Cursor { events: Arc::clone(self), seen: self.next.subscribe(), next, gap })
    }

    /// The number to start with, and the events that are missing before it.
    fn start(&self, ring: &RingBuffer, after: Option<EventId>) -> (u64, Option<MissedRange>) {
        let Some(after) = after else { return (ring.next(), None) };
        let start =
            if after.run == self.run { ring.after(after.number) } else { ResumePoint::Unknown };
        let (next, reason, missed) = match start {
            ResumePoint::At(number) => return (number, None),
            ResumePoint::Behind { first, missed } => (first, GapReason::TooOld, missed),
            ResumePoint::Unknown => (ring.next(), GapReason::OtherRun, None),
        };
        (next, Some(MissedRange { reason, after, until: self.id(next - 1), missed }))
    }

    fn id(&self, number: u64) -> EventId {
        EventId { run: self.run, number }
    }

    /// The counters.
    pub(in crate::node) fn metrics(&self) -> EventMetrics {
        let inner = self.lock();
        EventMetrics {
            listeners: inner.listeners,
            recorded: inner.recorded,
            gaps: inner.gaps.iter().map(|(reason, count)| (reason.as_str(), *count)).collect(),
            missed: inner.missed,
        }
    }

    fn lock(&self) -> MutexGuard<'_, FeedState> {
        self.inner.lock().expect("nothing panics while the events are locked")
    }
}

impl EventListeners for EventFeed {
    fn is_recording(&self) -> bool {
        // The flag is set before a listener can cause the events that it wants to get.
        self.is_recording.load(Ordering::Acquire)
    }

    fn on_jobs(&self, at: WallMs, transitions: Vec<Transition>) {
        let WallMs(at_ms) = at;
        let events = transitions.into_iter().map(EventKind::Job);
        self.record(events.map(|kind| BufferedEvent { at_ms, kind }));
    }

    fn on_audit(&self, calls: Vec<(u64, Arc<AuditRecord>)>) {
        let oldest_first = calls.into_iter().rev();
        self.record(oldest_first.map(|(number, call)| {
            let WallMs(at_ms) = call.at;
            BufferedEvent { at_ms, kind: EventKind::Audit(number, call) }
        }));
    }

    fn on_snapshot(&self, at: WallMs, rev: Rev) {
        let gap = Gap { reason: GapReason::Snapshot, after: None, missed: None, rev };
        self.record_one(at.0, EventKind::Gap(gap));
    }
}

impl Cursor {
    /// The event to continue after, once the listener has handled all events that it took.
    pub(super) fn position(&self) -> EventId {
        let looked_at = || self.events.id(self.next - 1);
        self.gap.as_ref().map_or_else(looked_at, |untold| untold.after)
    }

    /// Waits for the next wanted events and takes them. If the future is dropped before, it has only
    /// moved past unwanted events; see [`Cursor::position`].
    pub(super) async fn next(
        &mut self,
        matches: &(impl Fn(&EventKind) -> bool + Sync),
    ) -> EventBatch {
        let mut looks = 0;
        loop {
            self.seen.borrow_and_update();
            let taken = self.take(matches);
            looks += 1;
            if taken.gap.is_some() || !taken.events.is_empty() {
                return taken;
            }
            if !taken.has_more {
                // This can't fail: the sender is in `events`, which is held here.
                let _ = self.seen.changed().await;
            } else if looks % 8 == 0 {
                tokio::task::yield_now().await;
            }
        }
    }

    fn take(&mut self, is_match: &impl Fn(&EventKind) -> bool) -> EventBatch {
        let mut inner = self.events.lock();
        let mut taken = EventBatch { gap: self.gap.take(), ..EventBatch::default() };
        if let ResumePoint::Behind { first, missed } = inner.ring.after(self.next - 1) {
            let (after, until) = (self.events.id(self.next - 1), self.events.id(first - 1));
            let slow = MissedRange { reason: GapReason::TooSlow, after, until, missed };
            // The listener may have started behind a gap, and missed further events since.
            taken.gap = Some(taken.gap.map_or(slow, |untold| untold.and(slow)));
            self.next = first;
        }
        for _ in 0..SCANNED_MAX {
            let Some(kept) = inner.ring.get(self.next).filter(|_| taken.events.len() < TAKEN_MAX)
            else {
                break;
            };
            if matches!(kept.kind, EventKind::Gap(_)) || is_match(&kept.kind) {
                let BufferedEvent { at_ms, kind } = kept.clone();
                taken.events.push(Event { id: self.events.id(self.next), at_ms, kind });
            }
            self.next += 1;
        }
        taken.has_more = self.next < inner.ring.next();
        if let Some(gap) = &taken.gap {
            inner.count(gap.reason, gap.missed);
        }
        for event in &taken.events {
            if let EventKind::Gap(Gap { reason, missed, .. }) = &event.kind {
                inner.count(*reason, *missed);
            }
        }
        taken
    }
}

impl MissedRange {
    /// Joins this gap and the gap right after it.
    fn and(self, further: Self) -> Self {
        let missed = self.missed.zip(further.missed).map(|(before, after)| before + after);
        Self { until: further.until, missed, ..self }
    }
}

impl FeedState {
    fn count(&mut self, reason: GapReason, missed: Option<u64>) {
        *self.gaps.entry(reason).or_default() += 1;
        self.missed += missed.unwrap_or(0);
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        let now_ms = self.events.clock.monotonic_ms();
        let mut inner = self.events.lock();
        inner.listeners -= 1;
        inner.deserted_ms = now_ms;
    }
}

#[cfg(test)]
mod tests;
