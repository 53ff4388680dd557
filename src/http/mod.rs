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

mod access;
mod access_file;
mod admin;
mod answer;
mod audit;
mod audit_text;
mod audited;
mod body;
mod budget;
mod bulk;
mod ca;
mod call;
mod caller;
mod claims;
mod closing;
mod cluster;
pub mod command;
mod connection;
mod credentials;
mod dashboard;
mod dead_letters;
mod delivery;
mod encoding;
mod events;
mod failure;
mod gate;
mod hints;
mod history;
mod jobs;
mod lease;
mod limits;
mod list;
mod local;
mod meters;
mod metrics;
mod openapi;
mod operator;
mod options;
mod peer;
mod peers;
mod present;
mod process;
mod queues;
mod read;
mod recorder;
mod retry;
mod route;
mod routes;
mod schedules;
mod scopes;
mod sending;
mod server;
mod settle;
mod shares;
mod site;
mod socket;
mod statistics;
mod steps;
mod stream;
mod tls;
mod token_use;
mod tokens;
mod trace;
mod voters;
mod why;
mod within;
mod workers;

pub use self::tls::Tls;
pub use access_file::Access;
pub use limits::{Exposure, Hold, Limits};
pub use operator::Operator;
pub use options::*;
pub use server::*;
