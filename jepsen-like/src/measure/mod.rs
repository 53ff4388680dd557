//! Measurements: their distributions, and the machine on which they were taken.

mod distribution;
mod machine;
mod ratio;

pub(crate) use distribution::Distribution;
pub(crate) use machine::MachineInfo;
pub(crate) use ratio::{as_number, in_ms, percent};
