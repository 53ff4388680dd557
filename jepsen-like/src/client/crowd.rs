//! The clients of a run, all on one thread.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::task::{JoinHandle, spawn_local};

use super::caller::{Caller, Scene};
use crate::{background::BackgroundThread, exit::RunError};

/// One of this many clients adds jobs. The others claim them, and mostly wait for work or oversleep.
const CLIENTS_A_PRODUCER: usize = 4;
/// How often the operator reads the counts.
const LOOK: Duration = Duration::from_millis(250);

/// The running clients. Dropping this stops them, and waits until each has finished its current call.
pub(crate) struct Crowd {
    scene: Arc<Scene>,
    _thread: BackgroundThread,
}

impl Crowd {
    /// The default number of clients.
    pub(crate) const SIZE: u16 = 64;
    /// The greatest number of clients. Greater process numbers belong to other parts of the harness.
    pub(crate) const SIZE_MAX: u16 = 1_000;

    /// Starts this many clients and an operator, which together try `rate` operations per second.
    pub(crate) fn start(scene: &Arc<Scene>, clients: u16, rate: u32) -> Result<Self, RunError> {
        let period = Duration::from_secs(1) * u32::from(clients) / rate;
        let clients = usize::from(clients);
        Self::of(scene, move |scene| {
            let producers = (clients / CLIENTS_A_PRODUCER).max(1);
            let caller = |number| Caller::new(scene, number, period);
            let mut all = vec![spawn_local(Caller::new(scene, clients, LOOK).operate())];
            all.extend((0..producers).map(|number| spawn_local(caller(number).produce())));
            all.extend((producers..clients).map(|number| spawn_local(caller(number).work())));
            all
        })
    }

    /// The clients that `begin` starts.
    pub(super) fn of(
        scene: &Arc<Scene>,
        begin: impl FnOnce(&Arc<Scene>) -> Vec<JoinHandle<()>> + Send + 'static,
    ) -> Result<Self, RunError> {
        let shared = Arc::clone(scene);
        let thread = BackgroundThread::start_async("clients", move |_| async move {
            for client in begin(&shared) {
                drop(client.await);
            }
        })?;
        Ok(Self { scene: Arc::clone(scene), _thread: thread })
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        self.scene.is_over.store(true, Ordering::Relaxed);
    }
}
