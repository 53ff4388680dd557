//! A cluster of real processes: assigns their addresses, starts them, sends them signals and monitors them.

mod binary;
mod control;
mod jobs;
mod limits;
mod nodes;
mod ports;
mod process;
mod start;
mod test_build;
mod voters;
mod workers;
mod wrong_key_node;

pub(crate) use binary::ServerBinary;
pub(crate) use control::ControlClient;
pub(crate) use jobs::holder_of;
pub(crate) use limits::{DiskAndMemorySizes, ResourceLimitMounts};
pub(crate) use nodes::{Cluster, ClusterConfig, Incarnation, Node};
pub(crate) use ports::free_port;
pub(crate) use process::{Process, cpu_ticks, ended_by, resident_bytes, start_time};
pub(crate) use test_build::FaultSetting;
pub(crate) use workers::{CommandWorker, FaultTarget, WorkerConfig};
pub(crate) use wrong_key_node::WrongKeyNode;
