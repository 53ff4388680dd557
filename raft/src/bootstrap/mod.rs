//! Forms exactly one cluster from fresh nodes, regardless of the order and timing of their starts.
//!
//! ```text
//!            propose (the lowest id)                all promised
//!   Free ───────────────────────────▶ Proposing ───────────────────▶ Member
//!    │ ▲                                 │                              ▲
//!    │ └───────────── abandon ───────────┘                              │
//!    │                                                                  │
//!    │ a proposer asks       ┌─────────────▶ it says "founded", or a    │
//!    ├──────────────▶ Promised               voter of the set dials ────┤
//!    │   ▲               └─── it says "abandoned" ──▶ Free              │
//!    │                                                                  │
//!    └─ met a cluster ─▶ Barred ──────── added as a learner ────────────┘
//! ```
//!
//! Every transition is on disk before any other node learns of it ([`promise::BootstrapRecord`]).
//!
//! **Claim.** No node is a founding voter of two clusters. With fewer than 2·N fresh nodes, at most one
//! cluster of N is founded.
//!
//! **Proof.** A set is founded only after each of its voters answered "promised" to that set and that
//! attempt. Suppose X is a voter of two founded sets A and B, and promised itself to A first. To promise
//! itself to B it must have left A. It leaves A only when A's proposer says that A is abandoned (or, if
//! X is itself that proposer, when it abandons A). A proposer says so only about attempts that its own
//! record has passed without founding them, and it never returns to such an attempt, because each number
//! is written down before it is used. So A was never founded. So founded sets are disjoint, and fewer
//! than 2·N nodes aren't enough for two of them. A node that is in a cluster, or has met one, makes no
//! promise at all. ∎
//!
//! This is two-phase commit whose coordinator may abort until it has decided. It has the same drawback
//! as 2PC: if a proposer never comes back, the nodes promised to it wait forever, because it may have
//! founded the set. If the proposer's directory is lost and no node of the set is in a cluster, the
//! operator has to stop the waiting nodes, empty their directories and start them again.
//!
//! **Progress.** Once the candidates know each other, only the free node with the lowest id proposes.
//! Nodes that proposed earlier abandon their sets after a round without success.
//!
//! **Not covered.** 2·N or more fresh nodes that can't see each other may found two clusters with the
//! same name. The clusters' ids differ, so they never mix.

pub(crate) mod auto_join;
mod driver;
mod from_copy;
pub(crate) mod message;
mod obstacle;
pub(crate) mod promise;
mod stuck_warning;
mod unused_cluster;

pub use auto_join::{JoinRequest, JoinResponse, JoinStatus};
pub(crate) use driver::{BootstrapOutcome, Bootstrapper};
pub use from_copy::begin_with_copy;
pub use obstacle::Obstacle;
pub use unused_cluster::leave_unused_cluster;
