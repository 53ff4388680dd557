//! The commands that let a job's script resume: `step`, `checkpoint`, `sleep`, `wait-for`, `receive`, `gather` and
//! `continue-as-new`.

mod backoff;
pub(crate) mod checkpoint;
pub(crate) mod gather;
mod idle;
mod job;
mod pipes;
pub(crate) mod restart;
pub(crate) mod step;
pub(crate) mod stop;
pub(crate) mod wait;
