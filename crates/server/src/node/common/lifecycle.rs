//! The phases in which a node stops, and the tasks that end with the node.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{runtime::Handle, sync::watch};

/// The phase of a node on its way to a stop. It never goes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The node runs, and isn't about to stop.
    Running,
    /// The node hands its leadership over, and serves as before.
    Leaving,
    /// The node serves requests, but no call waits here any more for a job or for a job's end.
    Draining,
    /// The node accepts nothing new, and finishes its open requests.
    Stopping,
    /// Nothing runs any more.
    Stopped,
}

/// The phase of a node and the runtime of everything but Raft; clones share both.
#[derive(Debug, Clone)]
pub(crate) struct Lifecycle {
    phase: watch::Sender<Phase>,
    runtime: Handle,
}

impl Lifecycle {
    /// Begins a node's life on the caller's runtime.
    pub(crate) fn begin() -> Self {
        Self { phase: watch::Sender::new(Phase::Running), runtime: Handle::current() }
    }

    /// The node's current phase.
    pub(crate) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Returns when the node has reached this phase or a later phase.
    pub(crate) async fn reached(&self, target: Phase) {
        let _ = self.phase.subscribe().wait_for(|phase| *phase >= target).await;
    }

    /// Advances to a later phase. Returns the phase before; `None` if the node had already reached
    /// `to`.
    pub(crate) fn advance(&self, to: Phase) -> Option<Phase> {
        let mut before = None;
        self.phase.send_if_modified(|phase| {
            if *phase < to {
                before = Some(std::mem::replace(phase, to));
            }
            before.is_some()
        });
        before
    }

    /// The runtime of everything but Raft.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Runs a task in the background.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// Runs `work` in the caller's task. If the caller drops the future, the work goes on in the background, where its output is
    /// dropped. That is cheaper than a task for every call, because callers rarely leave.
    pub(crate) fn run_to_end<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> RunToEnd<'_, T> {
        RunToEnd { work: Some(Box::pin(work)), runtime: &self.runtime }
    }

    /// Runs a task in the background until the node has stopped.
    pub(crate) fn spawn_until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(self.until_stopped(task));
    }

    /// Makes a task end when the node has stopped.
    pub(crate) fn until_stopped(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> impl Future<Output = ()> + Send + 'static {
        let life = self.clone();
        async move {
            tokio::select! {
                biased;
                () = life.reached(Phase::Stopped) => {}
                () = task => {}
            }
        }
    }
}

/// The future of [`Lifecycle::run_to_end`].
pub(crate) struct RunToEnd<'lifecycle, T: Send + 'static> {
    /// `None` once it has ended, or has panicked.
    work: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
    runtime: &'lifecycle Handle,
}

impl<T: Send + 'static> Future for RunToEnd<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut work = self.work.take().expect("a future isn't polled after its end");
        let polled = work.as_mut().poll(context);
        if polled.is_pending() {
            self.work = Some(work);
        }
        polled
    }
}

impl<T: Send + 'static> Drop for RunToEnd<'_, T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.runtime.spawn(async move { drop(work.await) });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{sync::oneshot, time::timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn work_goes_on_after_its_caller_has_left() {
        let lifecycle = Lifecycle::begin();
        assert_eq!(lifecycle.run_to_end(async { 7 }).await, 7);

        let (release, released) = oneshot::channel();
        let (finish, finished) = oneshot::channel();
        let work = lifecycle.run_to_end(async { finish.send(released.await) });
        assert!(timeout(Duration::from_secs(1), work).await.is_err());

        release.send(8).unwrap();
        assert_eq!(finished.await, Ok(Ok(8)));
    }
}
