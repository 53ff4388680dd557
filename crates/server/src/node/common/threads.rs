//! Separate threads for work that load on the rest of the node must not delay.

use std::{
    future::Future,
    sync::{Mutex, MutexGuard},
};

use tokio::runtime::{Builder, Runtime};

use super::OpenError;

/// The runtime that Raft runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftRuntimeChoice {
    /// Raft has its own threads, so that no other load can delay its heartbeats. Shared threads would take
    /// 10 % less CPU time with 256 callers, which isn't worth that risk.
    Own,
    /// Raft shares the caller's runtime: for the simulation, which has only one.
    Current,
}

/// An optional runtime with its own threads. It ends without blocking, even when dropped in async
/// code.
#[derive(Debug)]
pub(crate) struct DedicatedRuntime(Mutex<Option<Runtime>>);

impl DedicatedRuntime {
    /// Starts `threads` threads with this name if `choice` is [`RaftRuntimeChoice::Own`]; otherwise there
    /// is no separate runtime.
    pub(crate) fn start(
        choice: RaftRuntimeChoice,
        name: &str,
        threads: usize,
    ) -> Result<Self, OpenError> {
        let runtime = match choice {
            RaftRuntimeChoice::Current => None,
            RaftRuntimeChoice::Own => {
                let mut builder = Builder::new_multi_thread();
                builder.worker_threads(threads).thread_name(name).enable_all();
                Some(builder.build().map_err(OpenError::Threads)?)
            }
        };
        Ok(Self(Mutex::new(runtime)))
    }

    /// Runs a task on the separate threads if there are any, otherwise on the caller's runtime.
    /// Waits for its result.
    pub(crate) async fn run<F>(&self, task: F) -> F::Output
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let spawned = self.lock().as_ref().map(Runtime::handle).cloned();
        match spawned {
            None => task.await,
            Some(runtime) => match runtime.spawn(task).await {
                Ok(output) => output,
                Err(failed) => std::panic::resume_unwind(failed.into_panic()),
            },
        }
    }

    /// Starts a task on the separate threads if there are any, otherwise on the caller's runtime.
    /// Doesn't wait for it.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match &*self.lock() {
            None => drop(tokio::spawn(task)),
            Some(runtime) => drop(runtime.spawn(task)),
        }
    }

    /// Stops the separate threads without waiting for their tasks.
    pub(crate) fn end(&self) {
        if let Some(runtime) = self.lock().take() {
            runtime.shutdown_background();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Runtime>> {
        self.0.lock().expect("nothing panics while the runtime is locked")
    }
}

impl Drop for DedicatedRuntime {
    fn drop(&mut self) {
        self.end();
    }
}
