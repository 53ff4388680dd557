//! Accepts connections, checks each request, and passes it to its route.

mod accept;
mod check;
mod gate;
mod options;
mod signature;
mod socket;
mod stream;
mod trace;

pub use accept::{Server, serve, serve_on};
pub use options::{HttpOptions, ServeError};
