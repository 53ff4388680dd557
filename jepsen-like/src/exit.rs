//! Exit codes, and the failures behind them.

use std::io;

/// Every promise was tested and held, and every goal was met.
pub(crate) const VALID: u8 = 0;
/// A promise was broken or a goal missed. This outranks unknown.
pub(crate) const VIOLATED: u8 = 1;
/// Nothing was broken, but not everything was tested.
pub(crate) const UNKNOWN: u8 = 2;
/// The arguments are wrong, or ask for something that this machine or server can't do.
pub(crate) const BAD_ARGUMENTS: u8 = 254;
/// The harness itself failed. This says nothing about the server.
pub(crate) const HARNESS_ERROR: u8 = 255;

/// The reason why a run stopped early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    /// This machine or the server under test can't do it.
    #[error("{0}")]
    Unable(String),
    /// The harness failed.
    #[error("{what}: {source}")]
    Harness {
        /// The step that failed.
        what: String,
        source: io::Error,
    },
    /// The cluster under test didn't start, or didn't recover from a fault.
    #[error("{0}")]
    Cluster(String),
}

impl RunError {
    /// For `map_err`: adds the step that failed to an IO error.
    pub(crate) fn harness(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Harness { what, source }
    }

    /// The failure without the ends of the logs.
    pub(crate) fn first_line(&self) -> String {
        self.to_string().lines().next().unwrap_or_default().to_owned()
    }

    /// Adds the last response that a failure of the cluster followed, if there was one.
    pub(crate) fn after(self, response: &str) -> Self {
        match self {
            Self::Cluster(why) if !response.is_empty() => {
                let (first, logs) = why.split_once('\n').unwrap_or((&why, ""));
                Self::Cluster(format!("{first}; the last try got {response}\n{logs}"))
            }
            other => other,
        }
    }

    pub(crate) const fn code(&self) -> u8 {
        match self {
            Self::Unable(_) => BAD_ARGUMENTS,
            Self::Harness { .. } => HARNESS_ERROR,
            Self::Cluster(_) => VIOLATED,
        }
    }
}
