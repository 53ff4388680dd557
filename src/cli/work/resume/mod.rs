//! The commands that let a job's script resume: `step`, `checkpoint`, `sleep` and `wait-for`.

pub(crate) mod checkpoint;
mod job;
mod local;
pub(crate) mod step;
pub(crate) mod wait;
