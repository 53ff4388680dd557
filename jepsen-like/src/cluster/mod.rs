//! A cluster of real processes: assigns their addresses, starts them, sends them signals and monitors them.

mod binary;
mod control;
mod jobs;
mod limits;
mod nodes;
mod process;
mod start;
mod stranger;
mod test_build;
mod voters;
mod workers;

pub(crate) use binary::Binary;
pub(crate) use control::Control;
pub(crate) use jobs::holder_of;
pub(crate) use limits::{Limits, Sizes};
pub(crate) use nodes::{Cluster, Lives, Node, Plan, free_port};
pub(crate) use process::{Process, cpu_ticks, ended_by, resident_bytes, start_time};
pub(crate) use stranger::Stranger;
pub(crate) use test_build::Order;
pub(crate) use workers::{CommandWorker, FaultTarget, WorkerConfig};
