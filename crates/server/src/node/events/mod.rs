//! The events that this node sees, for its listeners: changes of leader, members that come and go, and
//! changes of jobs as this replica applies them.
//!
//! ```text
//!   apply ── transitions ─┐
//!   leaders ── changes ───┼─▶ RingBuffer: the last N, numbered ◀── cursors of the listeners
//!   gossip ── members ────┘        │ bounded                        │ woken once per entry
//!                                  └─ overrun ──▶ a Gap instead of the missed events
//! ```
//!
//! All listeners share one ring and have no queues of their own. A listener is only a position in the
//! ring, so the memory is the same for any number of listeners, and a slow listener delays nobody. A
//! listener that falls behind by more than the ring's length gets a [`Gap`] and continues with the
//! events that are left.
//!
//! Nothing is recorded while there is no listener and there was none for [`KEPT_FOR`]. Then an applied
//! entry only costs the check of a flag.
//!
//! **Order**: events are numbered in the order in which this node learned of them. Events of jobs are in
//! the order of their revisions. Every node reports every job, with its own numbers. So an id is only
//! valid for the run of the node that issued it, and is a gap to any other.

mod event;
mod feed;
mod follow;
mod listener;
mod ring;

pub use event::{Event, EventId, EventKind, Gap, GapReason, MemberChange};
pub(super) use feed::EventFeed;
pub use feed::{EventMetrics, KEPT_FOR};
pub(super) use follow::{follow, leader_event, member_event};
pub use listener::Listener;
