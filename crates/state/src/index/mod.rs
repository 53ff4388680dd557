//! The containers of the state and the indexes over it, so that no command searches all jobs.

pub(crate) mod bit_set;
pub(crate) mod by_name;
pub(crate) mod by_number;
pub(crate) mod children;
pub(crate) mod counts;
pub(crate) mod dense_set;
pub(crate) mod dependent_counts;
pub(crate) mod garbage;
pub(crate) mod group;
pub(crate) mod id_index;
pub(crate) mod indexes;
pub(crate) mod interner;
pub(crate) mod keyed_job_set;
pub(crate) mod limited_queues;
pub(crate) mod ready;
pub(crate) mod sparse_array;
pub(crate) mod timers;
pub(crate) mod tombstones;
