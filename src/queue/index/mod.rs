//! The containers of the state and the indexes over it, so that no command searches all jobs.

pub(crate) mod bounds;
pub(crate) mod by_name;
pub(crate) mod by_number;
pub(crate) mod copies;
pub(crate) mod counts;
pub(crate) mod garbage;
pub(crate) mod group;
pub(crate) mod indexes;
pub(crate) mod needed;
pub(crate) mod numbers;
pub(crate) mod places;
pub(crate) mod ready;
pub(crate) mod runs;
pub(crate) mod timers;
pub(crate) mod tombstones;
