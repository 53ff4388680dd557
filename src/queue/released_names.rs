//! The names that released versions gave to types of this crate. `wire` and the client re-export the crate, so programs may
//! use them. Code in this repository uses the current names.

pub use crate::EvictFinishedJobs as MakeRoom;
