//! The rules for whole queues: settings and limits, purges, placement, schedules, and the operations that change them.

pub(crate) mod notes;
pub(crate) mod operation;
pub(crate) mod placement;
pub(crate) mod precondition;
pub(crate) mod purge;
pub(crate) mod queue;
pub(crate) mod rate;
pub(crate) mod retry_policy;
pub(crate) mod schedules;
pub(crate) mod share_limits;
pub(crate) mod throttle;
