//! Recurring jobs. `Calendar` computes the times of a schedule, and the leader's `Keeper` adds the jobs.
//!
//! ```text
//!   state: the next time of each schedule ─▶ Scheduler (on the leader): is it due? ─▶ Command::Fire, one entry
//!             ScheduleClock: the current time ┘      └── Calendar: all times that have passed, and the next
//! ```

mod calendar;
mod keeper;
mod present;

pub use calendar::{Calendar, InvalidTimes};
pub(super) use keeper::Keeper;
pub(super) use present::Present;
