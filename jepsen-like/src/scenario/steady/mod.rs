//! One condition for minutes, during which the cluster must meet its goals.
//!
//! ```text
//! settled ─▶ traffic, sampler ─▶ condition in force … evidence ─▶ healed ─▶ checks ─▶ report
//!            writers, load       └ soak | loss | refuse-pair | garbage
//! ```
//! Without evidence that the condition was in force, the result is unknown.

mod arguments;
mod burners;
mod garbage;
mod leases;
mod loss;
mod memory;
mod refuse_pair;
mod runner;
mod soak;
mod traffic;

pub(crate) use arguments::{GarbageDatagramArgs, PacketLossArgs, RefusePairArgs, SoakArgs};
pub(crate) use garbage::garbage;
pub(crate) use loss::loss;
pub(crate) use refuse_pair::refuse_pair;
pub(crate) use soak::soak;
