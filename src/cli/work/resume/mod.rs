//! The commands that let a job's script resume: `step`, `checkpoint`, `sleep`, `receive`, `gather`,
//! `continue-as-new` and `changed`.

mod backoff;
pub(crate) mod changed;
pub(crate) mod checkpoint;
pub(crate) mod gather;
mod idle;
mod job;
mod pipes;
mod proceed;
pub(crate) mod restart;
pub(crate) mod step;
pub(crate) mod stop;
pub(crate) mod wait;
