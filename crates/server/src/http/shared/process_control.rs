//! The calls of operators that only the process around the server can carry out.

use std::{collections::BTreeMap, fmt};

use wire::{ApiError, ReloadResponse, Setting};

use crate::node::Problem;

/// The process around the server. Each program that contains a server implements this for itself.
pub trait ProcessControl: fmt::Debug + Send + Sync {
    /// Begins to stop the process, as SIGTERM does, and returns at once.
    fn shut_down(&self);

    /// All settings with their current values.
    fn settings(&self) -> Vec<Setting>;

    /// Changes settings while the process runs: either all of them, or none with the error `invalid_argument`.
    fn change(&self, values: &BTreeMap<String, String>) -> Result<(), ApiError>;

    /// Reads the configuration, the access tokens and the gossip keys again. If any of them is invalid, changes nothing
    /// and fails with the error `invalid_argument`.
    fn reload(&self) -> Result<ReloadResponse, ApiError>;

    /// The problems of the process's settings and files. Reads nothing. None by default.
    fn problems(&self) -> Vec<Problem> {
        Vec::new()
    }
}
