//! Accepts connections, checks each request, and passes it to its route.

mod accept;
mod audit_guard;
mod auth;
mod dispatch;
mod last_token;
mod options;
mod ping_timer;
mod signature;
mod slots;
mod socket;
mod stream;
mod when_woken;

pub use accept::{Server, serve, serve_on};
pub use options::{HttpOptions, ServeError};
