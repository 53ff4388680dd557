//! The commands that show queues, set their limits and act on them.

pub(crate) mod dead_letters;
pub(crate) mod operate;
#[expect(clippy::module_inception, reason = "the file of a command has its name")]
pub(crate) mod queues;
pub(crate) mod retention;
pub(crate) mod set_queue;
pub(crate) mod shares;
pub(crate) mod usage;
