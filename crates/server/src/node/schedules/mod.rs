//! Recurring jobs. `Calendar` computes the times of a schedule, and the leader's `Scheduler` adds the jobs.
//!
//! ```text
//!   state: the next time of each schedule ─▶ Scheduler (on the leader): is it due? ─▶ Command::FireSchedule, one entry
//!               AgreedClock: the current time ┘      └── Calendar: all times that have passed, and the next
//! ```

mod calendar;
mod scheduler;

pub use calendar::{Calendar, InvalidRecurrence};
pub(super) use scheduler::Scheduler;
