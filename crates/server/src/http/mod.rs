//! The HTTP server, a thin layer: it parses requests, calls the node's handle and writes responses.
//!
//! ```text
//!   TcpStream ─▶ server (Host, access, rate limits) ─▶ call ─▶ api (one file per resource)
//!                                                               └─▶ convert ─▶ node::Handle
//!   TcpStream ◀─ connection (deadlines) ◀─ answer ◀─ convert ◀─────────────────────┘
//! ```
//! One table (`api/routes.rs`) lists all routes. The router and `GET /openapi.json` are built from it. `DESIGN.md` says which
//! part may use which.
//!
//! **Invariant:** every error response has the JSON of [`wire::ApiError`], except in the SQS API (`sqs`).

mod api;
mod call;
mod connection;
mod convert;
mod reply;
mod server;
mod shared;
pub(crate) mod sqs;

pub use connection::{Exposure, LeaderWaitTimeout, Limits};
pub use convert::command;
pub use server::{HttpOptions, ServeError, Server, serve, serve_on};
pub use shared::{FileTokens, ProcessControl, Tls};
