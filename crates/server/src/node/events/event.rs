//! The events that listeners get.

use std::{fmt, sync::Arc};

use state::{AuditRecord, Rev, Transition};

use crate::node::{
    members::{MemberRole, MemberState},
    routing::LeaderChange,
};

/// Something that happened, as this node saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The event's position among all events of this run of this node. For a gap, the position of the last missed event.
    pub id: EventId,
    /// The time of the event, ms since the Unix epoch. For a job's event, by the clock of the leader that
    /// proposed it; for any other, by this node's clock.
    pub at_ms: u64,
    /// The change that the event reports.
    pub kind: EventKind,
}

/// The kinds of changes that events report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// The leader has changed. Its cause is known, or could not be found.
    LeaderElected(LeaderChange),
    /// A member of gossip has another state, or has restarted.
    Host(MemberChange),
    /// A job has changed.
    Job(Transition),
    /// A call is new in the audit, under this number.
    Audit(u64, Arc<AuditRecord>),
    /// Events were missed.
    Gap(Gap),
}

/// A member of gossip that has appeared, doesn't respond, or is gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberChange {
    /// The member's name: a node's label, a worker's `node_id`.
    pub name: String,
    /// The member's kind, as in [`Member::kind`](crate::node::Member::kind).
    pub kind: Option<MemberRole>,
    /// The member's current state.
    pub state: MemberState,
    /// The number of the member's current life.
    pub incarnation: u64,
}

/// Events that a listener doesn't get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The reason.
    pub reason: GapReason,
    /// The last event before the gap, for this listener. `None`: the gap is in the middle of this node's
    /// own events, which this node missed, too.
    pub after: Option<EventId>,
    /// The number of missed events of all kinds; `None` if it is unknown.
    pub missed: Option<u64>,
    /// The revision that this replica had applied when it reported the gap. Events of jobs up to this
    /// revision may be missing, and their effects show in every read from now on.
    pub rev: Rev,
}

/// The reason why events are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GapReason {
    /// The id to continue after belongs to another node, or to an earlier run of this node.
    OtherRun,
    /// The events after the given id are no longer kept.
    TooOld,
    /// The listener read events more slowly than they came.
    TooSlow,
    /// This replica took over another replica's snapshot, without applying the entries that led to it.
    Snapshot,
    /// Members changed faster than this node could record.
    Overrun,
}

impl GapReason {
    /// All reasons for missing events.
    pub const ALL: [Self; 5] =
        [Self::OtherRun, Self::TooOld, Self::TooSlow, Self::Snapshot, Self::Overrun];

    /// The reason's name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::OtherRun => "other_run",
            Self::TooOld => "too_old",
            Self::TooSlow => "too_slow",
            Self::Snapshot => "snapshot",
            Self::Overrun => "overrun",
        }
    }
}

/// The id of an event. Text that means nothing to clients:
///
/// ```text
/// <the run of the node, 16 digits of lower-case hexadecimal>-<the event's number in it>
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventId {
    /// A random number, drawn when the node started.
    pub run: u64,
    /// Counts from 1; 0 is before the first event.
    pub number: u64,
}

impl EventId {
    /// Parses an id; `None` if the text isn't an event's id.
    pub fn parse(text: &str) -> Option<Self> {
        let (run, number) = text.split_once('-')?;
        let id = Self { run: u64::from_str_radix(run, 16).ok()?, number: number.parse().ok()? };
        // Each event has only one valid text: no sign, no capitals, and no leading zeros except those of
        // the run.
        Some(id).filter(|id| id.to_string() == text)
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.run, self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_id_is_read_only_as_it_was_written() {
        let id = EventId { run: 0xab, number: 7 };
        assert_eq!(id.to_string(), "00000000000000ab-7");
        assert_eq!(EventId::parse("00000000000000ab-7"), Some(id));
        for text in ["", "7", "ab-7", "00000000000000AB-7", "00000000000000ab-07", "x-1", "1-+1"] {
            assert_eq!(EventId::parse(text), None, "{text}");
        }
    }
}
