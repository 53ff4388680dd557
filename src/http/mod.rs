//! The HTTP server, a thin layer: it parses requests, calls the node's handle and writes answers.
//!
//! ```text
//!   TcpStream ─▶ connection (deadlines) ─▶ hyper ─▶ gate (Host, access, shares) ─▶ routes
//!                                                                                   │
//!      one file a resource: jobs · claims · settle · read · list · bulk · schedules  │
//!                 queues · workers · cluster · voters · peers · lease · events       │
//!                                             metrics · admin · dashboard  ◀─────────┘
//!         request ─▶ wire ─▶ command ─▶ node::Handle ─▶ present ─▶ answer
//!                                            └─ rejection ─▶ failure (one table)
//! ```
//! One table (`routes`) lists all routes. The router and `GET /openapi.json` are built from it.
//!
//! **Invariant:** every error is answered with the JSON of [`crate::wire::ApiError`].

mod answer;
mod api;
mod call;
mod connection;
mod convert;
mod server;
mod shared;

pub use connection::{Exposure, Hold, Limits};
pub use convert::command;
pub use server::{HttpOptions, ServeError, Server, serve, serve_on};
pub use shared::{Access, Operator, Tls};
