//! The nemesis injects faults into a cluster. Each file has one family of faults.
//!
//! ```text
//!   seed ─▶ schedule: a fault, its victim, how long, then a rest
//!             └─▶ Class ─▶ begin(Drawn) ─▶ Begun { the nodes it hits, a Fault in force } ─▶ end: evidence, and healed
//! ```
//! A new class is a variant of [`Class`], an arm in its `begin`, and a file here that makes the fault, looks whether it
//! is in force, and undoes it. [`MemberFault`] is what can happen to one node or command worker of choice.

mod at_rest;
mod choice;
mod class;
mod clock;
pub(crate) mod command_workers;
mod cuts;
mod damage;
mod disk;
mod drawn;
mod flood;
mod forgery;
mod full_disk;
mod gossip;
mod impaired;
mod loss;
mod member;
mod nodes;
mod schedule;
mod stale;
mod voters;
mod worker;

pub(crate) use choice::{Choice, Site, classes_by_capability, way};
pub(crate) use class::Class;
pub(crate) use damage::damage_payloads;
pub(crate) use drawn::{Begun, Drawn, Fault, leader};
pub(crate) use flood::{Flood, Orders as FloodOrders, Sent};
pub(crate) use forgery::Forgery;
pub(crate) use member::{Evidence, Injected, MemberFault};
pub(crate) use schedule::Nemesis;
