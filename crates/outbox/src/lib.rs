//! Transactional enqueue: applications insert jobs into a PostgreSQL table, and a relay moves them to the cluster.
//!
//! ```text
//!   relay ──▶ batch ──▶ the cluster       when to work, and what each response means for a row
//!     └─────────┴─────▶ table             the relay's SQL
//!   status ─────────────▶ └─▶ database ──▶ parameters, tls
//! ```
//!
//! `docs/adr/0013-an-outbox-relay-polls-under-one-lock.md` has the reasons for this design.

mod batch;
mod database;
mod error;
mod parameters;
mod relay;
mod status;
mod table;
mod tls;

pub use database::Database;
pub use error::Error;
pub use relay::{REQUEST_TIMEOUT, relay};
pub use status::{HeldQueue, RejectedRow, Status};

/// The SQL that creates the table. Running it again changes nothing.
pub const SCHEMA: &str = include_str!("schema.sql");
