//! Decides where blocking work runs.

use std::{future, io};

use futures_util::{FutureExt as _, future::Either};

use crate::Disk;

/// Runs blocking work on the runtime's blocking threads, or inline for a disk without threads
/// (simulation).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlockingExecutor {
    Threads,
    Inline,
}

impl BlockingExecutor {
    /// Returns where to run work on this disk.
    pub(crate) fn on(disk: &dyn Disk) -> Self {
        if disk.is_threaded() { Self::Threads } else { Self::Inline }
    }

    /// Starts `work` at once, not only when the returned future is polled.
    pub(crate) fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> + Send {
        match self {
            Self::Inline => Either::Left(future::ready(work())),
            Self::Threads => {
                Either::Right(tokio::task::spawn_blocking(work).map(|done| {
                    done.unwrap_or_else(|error| Err(io::Error::other(error.to_string())))
                }))
            }
        }
    }
}
