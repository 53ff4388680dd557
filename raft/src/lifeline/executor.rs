//! The thread that runs the lifelines. It is separate, so that load on Raft never delays a sign of
//! life.

use std::{future::Future, io, sync::Mutex, thread};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
    task::JoinHandle,
};

use crate::consensus::{self, blocking::BlockingExecutor, in_scope};

/// Where the lifelines' tasks run.
#[derive(Debug)]
pub(super) enum Executor {
    /// A separate thread with its own runtime.
    Thread { runtime: Handle, stop: Mutex<Option<ShutdownHandle>> },
    /// The caller's runtime (simulation).
    Inline,
}

/// Ends the thread of an [`Executor`] when dropped.
#[derive(Debug)]
pub(super) struct ShutdownHandle {
    /// Dropping it ends the thread.
    _running: oneshot::Sender<()>,
    /// Closes when the thread has ended everything that ran on it.
    ended: oneshot::Receiver<()>,
}

impl Executor {
    /// Starts a thread if this disk uses threads.
    ///
    /// # Errors
    /// If the operating system can't start one.
    pub(super) fn from_blocking(blocking: BlockingExecutor) -> io::Result<Self> {
        if blocking == BlockingExecutor::Inline {
            return Ok(Self::Inline);
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (running, stops) = oneshot::channel::<()>();
        let (closed, ended) = oneshot::channel::<()>();
        thread::Builder::new().name("raft-lifeline".to_owned()).spawn(move || {
            let _ = runtime.block_on(stops);
            drop(runtime);
            drop(closed);
        })?;
        let stop = Mutex::new(Some(ShutdownHandle { _running: running, ended }));
        Ok(Self::Thread { runtime: handle, stop })
    }

    /// Spawns a task on this executor.
    pub(super) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        match self {
            Self::Thread { runtime, .. } => runtime.spawn(in_scope(task)),
            Self::Inline => consensus::spawn(task),
        }
    }

    /// Ends the thread, if there is one, and everything that runs on it.
    pub(super) async fn stop(&self) {
        let Self::Thread { stop, .. } = self else { return };
        let Some(stop) = stop.lock().expect("held for this only").take() else { return };
        let ShutdownHandle { _running: running, ended } = stop;
        drop(running);
        // The channel only closes; no value is ever sent.
        let _ = ended.await;
    }
}
