//! The scenarios, one for each command. Clients work on a cluster while faults hit it.
//!
//! ```text
//!   run        one fault after another, and every promise judged          attached: the same on a running cluster
//!              stressors: limits, long texts, damage    filling: until it refuses    conditions: what was met
//!   upgrade    the nodes change their build
//!   failover   one fault, repeated: how long writes stop, or a job has no worker
//!   steady     one condition for minutes: soak, loss, refuse-pair, garbage
//!   keys_and_shares   unique keys and the limits of shares, while leaders are killed
//!
//!   runner: a cluster, a recorder ─▶ client, nemesis, monitor ─▶ history ─▶ report: results.json, report.html
//! ```
//! A run is unknown when a class of faults was never in force, a promise wasn't tested, or too many writes have an
//! unknown outcome.

mod arguments;
mod attach;
mod attached;
mod conditions;
mod failover;
mod filling;
mod keys_and_shares;
mod run;
mod runner;
mod steady;
mod stressors;
mod upgrade;

pub(crate) use arguments::RunArgs;
pub(crate) use failover::{
    TrialSeries, VictimRole, WRITE_EVERY_MS, WriteGapGoal, failover, matrix, notes, tables,
};
pub(crate) use keys_and_shares::{KeysAndSharesArgs, keys_and_shares};
pub(crate) use run::run;
pub(crate) use steady::{
    GarbageDatagramArgs, PacketLossArgs, RefusePairArgs, SoakArgs, garbage, loss, refuse_pair, soak,
};
pub(crate) use upgrade::{UpgradeArgs, upgrade};
