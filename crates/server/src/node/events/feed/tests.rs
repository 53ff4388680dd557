//! Tests the recording and reading of events, with a clock that the tests set.

use std::sync::atomic::AtomicU64;

use super::*;
use crate::node::{common::ManualClock, events::MemberChange, members::MemberState};

struct Fixture {
    clock: Arc<ManualClock>,
    events: Arc<EventFeed>,
}

impl Fixture {
    fn new(listeners: usize, events: usize) -> Self {
        let clock = Arc::new(ManualClock { monotonic: AtomicU64::new(0), wall: AtomicU64::new(0) });
        let events = EventFeed::new(events, listeners, 0xa, Arc::clone(&clock) as Arc<dyn Clock>);
        Self { clock, events }
    }

    fn record(&self, names: impl IntoIterator<Item = u64>) {
        for name in names {
            self.events.record_one(name, host(name));
        }
    }

    fn listen(&self, after: Option<EventId>) -> Cursor {
        self.events.listen(after).unwrap()
    }
}

fn host(name: u64) -> EventKind {
    let state = MemberState::Alive;
    EventKind::Host(MemberChange { name: name.to_string(), kind: None, state, incarnation: 1 })
}

fn all(_: &EventKind) -> bool {
    true
}

fn names(taken: &EventBatch) -> Vec<u64> {
    taken.events.iter().map(|event| event.at_ms).collect()
}

#[tokio::test]
async fn a_listener_hears_later_events_in_order() {
    let fixture = Fixture::new(2, 10);
    fixture.record([1]);
    assert!(!fixture.events.is_recording(), "nobody listens");
    let mut cursor = fixture.listen(None);
    let begun_at = cursor.position();
    fixture.record([2, 3]);
    let taken = cursor.next(&all).await;
    assert_eq!((names(&taken), &taken.gap), (vec![2, 3], &None));
    assert_eq!(taken.events[1].id, cursor.position());
    assert_eq!(taken.events[1].id.number, begun_at.number + 2);
}

#[tokio::test]
async fn only_an_event_that_it_wants_wakes_a_listener() {
    let fixture = Fixture::new(2, 10);
    let mut cursor = fixture.listen(None);
    let events = Arc::clone(&fixture.events);
    let task = tokio::spawn(async move {
        let wants = |kind: &EventKind| *kind == host(4);
        names(&cursor.next(&wants).await)
    });
    for name in 3..=4 {
        tokio::task::yield_now().await;
        events.record_one(name, host(name));
    }
    assert_eq!(task.await.unwrap(), [4]);
}

#[tokio::test]
async fn who_names_the_last_event_that_it_had_misses_nothing() {
    let fixture = Fixture::new(2, 10);
    let mut cursor = fixture.listen(None);
    fixture.record([1, 2]);
    let had = cursor.next(&all).await.events[0].id;
    drop(cursor);
    fixture.record([3]);
    let taken = fixture.listen(Some(had)).next(&all).await;
    assert_eq!((names(&taken), taken.gap), (vec![2, 3], None));
}

#[tokio::test]
async fn a_slow_listener_is_told_how_many_it_missed() {
    let fixture = Fixture::new(1, 3);
    let mut cursor = fixture.listen(None);
    let before = cursor.position();
    fixture.record(1..=5);
    let taken = cursor.next(&all).await;
    let until = EventId { number: before.number + 2, ..before };
    let reason = GapReason::TooSlow;
    assert_eq!(taken.gap, Some(MissedRange { reason, after: before, until, missed: Some(2) }));
    assert_eq!(names(&taken), [3, 4, 5]);
    let metrics = fixture.events.metrics();
    assert_eq!((metrics.recorded, metrics.missed, metrics.gaps["too_slow"]), (5, 2, 1));
}

#[tokio::test]
async fn an_unknown_event_id_is_a_gap() {
    let fixture = Fixture::new(1, 2);
    let mut cursor = fixture.listen(None);
    fixture.record(1..=2);
    let last = cursor.next(&all).await.events[1].id;
    drop(cursor);
    let strange = EventId { run: 0xb, number: last.number };
    let ahead = EventId { number: last.number + 10, ..last };
    for after in [strange, ahead] {
        let mut cursor = fixture.listen(Some(after));
        fixture.record([7]);
        let taken = cursor.next(&all).await;
        let gap = taken.gap.as_ref().unwrap();
        assert_eq!((gap.reason, gap.after, gap.missed), (GapReason::OtherRun, after, None));
        assert_eq!(names(&taken), [7], "what comes from now on");
    }
    fixture.record(8..=9);
    let taken = fixture.listen(Some(last)).next(&all).await;
    assert_eq!(
        taken.gap.as_ref().map(|gap| (gap.reason, gap.missed)),
        Some((GapReason::TooOld, Some(2)))
    );
    assert_eq!(names(&taken), [8, 9], "what is left");
}

#[tokio::test]
async fn events_outlive_the_last_listener_for_a_while() {
    let fixture = Fixture::new(1, 10);
    let had = fixture.listen(None).position();
    fixture.clock.monotonic.fetch_add(whole_ms(KEPT_FOR), Ordering::Relaxed);
    fixture.record([1]);
    assert_eq!(names(&fixture.listen(Some(had)).next(&all).await), [1]);
    fixture.clock.monotonic.fetch_add(whole_ms(KEPT_FOR) + 1, Ordering::Relaxed);
    fixture.record([2, 3]);
    assert!(!fixture.events.is_recording());
    let mut cursor = fixture.listen(Some(had));
    fixture.record([4]);
    let taken = cursor.next(&all).await;
    assert_eq!(
        taken.gap.as_ref().map(|gap| (gap.reason, gap.missed)),
        Some((GapReason::TooOld, None))
    );
    assert_eq!(names(&taken), [4]);
}

#[tokio::test]
async fn a_late_and_slow_listener_is_told_of_one_gap() {
    let fixture = Fixture::new(1, 2);
    let had = fixture.listen(None).position();
    fixture.record(1..=3);
    let mut cursor = fixture.listen(Some(had));
    assert_eq!(cursor.position(), had, "until it is told it may as well ask again");
    fixture.record(4..=5);
    let taken = cursor.next(&all).await;
    let until = EventId { number: had.number + 3, ..had };
    let reason = GapReason::TooOld;
    assert_eq!(taken.gap, Some(MissedRange { reason, after: had, until, missed: Some(3) }));
    assert_eq!(names(&taken), [4, 5]);
}

#[tokio::test]
async fn a_gap_of_the_nodes_own_reaches_everyone() {
    let fixture = Fixture::new(1, 10);
    let mut cursor = fixture.listen(None);
    let gap = Gap { reason: GapReason::Snapshot, after: None, missed: None, rev: Rev(9) };
    fixture.events.record_one(1, EventKind::Gap(gap.clone()));
    let taken = cursor.next(&|_: &EventKind| false).await;
    assert_eq!(taken.events[0].kind, EventKind::Gap(gap));
    assert_eq!(fixture.events.metrics().gaps["snapshot"], 1);
}

#[test]
fn slots_are_bounded_and_freed() {
    let fixture = Fixture::new(1, 10);
    let cursor = fixture.listen(None);
    assert!(matches!(fixture.events.listen(None), Err(NotAppliedReason::TooManyWaiters { .. })));
    assert_eq!(fixture.events.metrics().listeners, 1);
    drop(cursor);
    fixture.listen(None);
}

#[tokio::test]
async fn one_turn_takes_so_many_and_no_more() {
    let fixture = Fixture::new(1, 4096);
    let mut cursor = fixture.listen(None);
    fixture.record(1..=1_000);
    assert_eq!(cursor.next(&all).await.events.len(), TAKEN_MAX);
    let late = |kind: &EventKind| *kind == host(1_000);
    assert_eq!(names(&cursor.next(&late).await), [1_000]);
}
