//! The report of a run: `results.json`, and `report.html`, one page that needs no other file.
//!
//! ```text
//!   history.ndjson ─▶ trace ─▶ count ─▶ Results ─┬─▶ results.json
//!          │                                     ├─▶ tables ─▶ text: the terminal
//!          └─▶ timeline, violation ──────────────┴─▶ page ─▶ report.html
//! ```
//! The page follows from the two other files, so `jepsen-like report` can make it again. Everything that a cluster said
//! goes through `html::escape`, and the page forbids scripts.

mod check;
mod command;
mod count;
mod html;
mod numbers;
mod page;
mod results;
mod tables;
mod text;
mod timeline;
mod trace;
mod violation;

pub(crate) use check::GoalCheck;
pub(crate) use command::{HISTORY, PAGE, report, write};
pub(crate) use results::{COMMAND, ConditionCount, FaultReport, Results, ScenarioStepReport};
pub(crate) use text::text;
