//! The JSON of the public contract, shared by the server and the typed client.
//!
//! ```text
//!   bytes ──▶ body (UTF-8, depth) ──▶ Fields (no duplicates) ──▶ request struct ──▶ http
//!   bytes ◀──────────────── serde_json ◀── response struct, ApiError ◀──────────────┘
//! ```
//! Requests are read field by field, so that every error names its field and says how to fix it. This also supports
//! aliases and the short form of `add`. Responses are plain serde structs, and clients ignore unknown fields of newer
//! servers.

mod access;
mod admin;
mod audit;
mod bulk;
mod children;
mod claims;
mod cluster;
mod dead_letters;
mod duration;
mod error;
mod events;
mod fields;
mod filter;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod hint;
mod history;
#[doc(hidden)]
pub mod job_fields;
mod jobs;
mod json;
mod list;
mod logs;
mod needs;
mod next;
mod one_pass;
mod peers;
mod proceed;
mod query;
pub mod queue;
mod queues;
mod read;
mod retention;
mod retry;
mod saved;
mod schedules;
mod schema;
mod settle;
mod statistics;
mod text;
mod tokens;
mod unique;
mod voters;
mod why;
mod workers;
mod workflows;

pub use access::*;
pub use admin::*;
pub use audit::*;
pub use bulk::*;
pub use children::*;
pub use claims::*;
pub use cluster::*;
pub use dead_letters::*;
pub use duration::{for_people, parse_duration_ms};
pub use error::*;
pub use events::*;
pub use filter::*;
pub use hint::{for_cron as hint_of_cron, for_time_zone as hint_of_time_zone};
pub use history::*;
pub use jobs::*;
pub use json::to_json;
pub use list::*;
pub use logs::*;
pub use needs::{Capacity, Need, Needs, Resource};
pub use next::*;
pub use peers::*;
pub use proceed::*;
pub use query::{percent_decoded, percent_encoded};
pub use queues::*;
pub use read::*;
pub use retention::*;
pub use retry::*;
pub use saved::*;
pub use schedules::*;
pub use settle::*;
pub use statistics::*;
pub use text::readable;
pub use tokens::*;
pub use voters::*;
pub use why::*;
pub use workers::*;
pub use workflows::*;

/// The deepest nesting of arrays and objects in a body.
pub const JSON_DEPTH_MAX: usize = 128;
/// The most items in one batch.
pub const BATCH_ITEMS_MAX: usize = 1000;
/// The maximum number of queues, and of types, in one claim.
pub const CLAIM_NAMES_MAX: usize = 100;
/// The largest payload, bytes.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// The largest result or progress, bytes.
pub const RESULT_BYTES_MAX: usize = 256 << 10;
/// The longest `error` of a failed attempt, bytes.
pub const ERROR_BYTES_MAX: usize = 16 << 10;
/// The maximum number of queues, workers or jobs on one page of a list.
pub const PAGE_MAX: u32 = 1000;
/// The longest wait of a long poll, ms.
pub const WAIT_MS_MAX: u64 = 60_000;
/// The shortest and the longest lease, ms.
pub const LEASE_MS: std::ops::RangeInclusive<u64> = 100..=43_200_000;
