//! Claims that a follower sends to the leader for its clients. Only this module knows the protocol between the two
//! nodes. Released versions use it, so its messages must not change.
//!
//! ```text
//!  the follower ([`SentClaims`])                the leader ([`ReceivedClaims`])
//!      │  Claim { ticket }                          │
//!      │───────────────────────────────────────────▶│ adds the claim to the wait list
//!      │◀────────────────────────────────── Waiting │
//!      │  Ping, four times per second               │
//!      │───────────────────────────────────────────▶│
//!      │◀───────────────────────────────────── Pong │ … a job becomes ready …
//!      │◀───────────────────── ClaimResult { ticket, outcome }
//!      │ Settled { is_wanted: false } ─────────────▶│ releases the job
//! ```
//!
//! **The follower** gives each claim a ticket: a number that names the claim between the two nodes, and that this
//! process never uses again. The leader responds at once, with a job or with `Waiting`. The follower then keeps the
//! ticket and waits for a `ClaimResult` with it. No request stays open meanwhile, so long polls never stand in the way of
//! anything else between two nodes. When the client goes away the follower sends `CancelClaim`. When another node leads, or
//! the leader does not respond to a `Ping`, the follower drops its tickets and sends the claims again, with new ones.
//!
//! **The leader** adds the claim to its wait list, like the claims of its own clients. When the claim has an outcome, the
//! leader sends it in a `ClaimResult`, and tries that for up to two seconds. The job is released if the follower can't be
//! reached or doesn't want it.
//!
//! Three rules keep a job from being granted to nobody:
//! - A claim that is sent again replaces its earlier copy, because two waiting copies would take two jobs. The earlier copy
//!   is settled at once, because a client may still wait for it.
//! - The leader grants nothing to a follower that has been silent for 1.5 s. It responds to the follower's next `Ping` with
//!   `Declined`, and the follower sends its claims again.
//! - An outcome that was sent and not acknowledged counts as taken. The follower's next `Ping` is declined, so that it asks again.

mod received;
mod sent;

pub(super) use received::{ReceivedClaims, SendingNode};
pub(super) use sent::SentClaims;
