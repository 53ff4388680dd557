//! A background thread that runs until it is asked to stop.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

use tokio::{
    runtime::{Builder, Runtime},
    task::LocalSet,
};

use crate::exit::RunError;

/// The handle of a background thread. Dropping it stops the thread.
pub(crate) struct BackgroundThread<T = ()> {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<T>>,
}

impl<T: Send + 'static> BackgroundThread<T> {
    /// `work` ends soon after its flag is set.
    pub(crate) fn start(
        name: &str,
        work: impl FnOnce(Arc<AtomicBool>) -> T + Send + 'static,
    ) -> Result<Self, RunError> {
        let is_over = Arc::<AtomicBool>::default();
        let told = Arc::clone(&is_over);
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || work(told));
        let thread = thread.map_err(RunError::harness(format!("starting the thread {name}")))?;
        Ok(Self { is_over, thread: Some(thread) })
    }

    /// Like `start`, for a future. Its tasks share the thread.
    pub(crate) fn start_async<F: Future<Output = T>>(
        name: &str,
        work: impl FnOnce(Arc<AtomicBool>) -> F + Send + 'static,
    ) -> Result<Self, RunError> {
        let runtime = runtime()?;
        Self::start(name, move |is_over| LocalSet::new().block_on(&runtime, work(is_over)))
    }
}

impl<T> BackgroundThread<T> {
    /// Ends the thread and waits for it. Returns `None` if it panicked.
    pub(crate) fn finish(mut self) -> Option<T> {
        self.end()
    }

    fn end(&mut self) -> Option<T> {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.take()?.join().ok()
    }
}

impl<T> Drop for BackgroundThread<T> {
    fn drop(&mut self) {
        drop(self.end());
    }
}

/// A runtime for one thread.
pub(crate) fn runtime() -> Result<Runtime, RunError> {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(RunError::harness("starting a runtime"))
}
