//! The nemesis injects faults into a cluster. Each file has one family of faults.
//!
//! ```text
//!   seed ─▶ schedule: a fault, its victim, how long, then a rest
//!             └─▶ FaultClass ─▶ begin(FaultParams) ─▶ StartedFault { its nodes, an ActiveFault } ─▶ end: evidence, and healed
//! ```
//! A new class is a variant of [`FaultClass`], an arm in its `begin`, and a file here that makes the fault, looks whether it
//! is in force, and undoes it. [`NodeOrWorkerFault`] is what can happen to one node or command worker of choice.

mod auto_join;
mod bit_flip;
mod class;
mod clock;
pub(crate) mod command_workers;
mod damage;
mod disk;
pub(crate) mod dns;
mod fault;
mod flood;
mod forgery;
mod full_disk;
mod gossip;
mod impaired;
mod load;
mod loss;
mod lost_data;
mod member;
mod nodes;
mod partitions;
mod schedule;
pub(crate) mod scripted;
mod selection;
mod stale;
mod stall;
mod voters;
mod worker;
pub(crate) mod wrong_clock;

pub(crate) use class::FaultClass;
pub(crate) use damage::damage_payloads;
pub(crate) use fault::{ActiveFault, FaultParams, StartedFault, leader};
pub(crate) use flood::{DatagramFlood, FloodConfig, FloodStats};
pub(crate) use forgery::ForgeryKind;
pub(crate) use lost_data::ROLLBACKS;
pub(crate) use member::{FaultEvidence, InjectedFault, NodeOrWorkerFault};
pub(crate) use schedule::Nemesis;
pub(crate) use selection::{
    EnabledFaultClasses, FaultSelector, classes_by_capability, network_mode,
};
