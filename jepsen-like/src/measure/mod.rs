//! Measurements: their distributions, and the machine on which they were taken.

mod distribution;
mod machine;
mod share;

pub(crate) use distribution::Distribution;
pub(crate) use machine::Machine;
pub(crate) use share::{as_number, in_ms, percent};
