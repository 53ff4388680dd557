//! The clients of a run, all on one thread.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::task::{JoinHandle, spawn_local};

use super::caller::{ClientContext, RecordingClient};
use crate::{background::BackgroundThread, exit::RunError};

/// One of this many clients adds jobs. The others claim them, and mostly wait for work or oversleep.
const CLIENTS_A_PRODUCER: usize = 4;
/// How often the operator reads the counts.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);

/// The running clients. Dropping this stops them, and waits until each has finished its current call.
pub(crate) struct ClientPool {
    context: Arc<ClientContext>,
    _thread: BackgroundThread,
}

impl ClientPool {
    /// The default number of clients.
    pub(crate) const SIZE: u16 = 64;
    /// The greatest number of clients. Greater process numbers belong to other parts of the harness.
    pub(crate) const SIZE_MAX: u16 = 1_000;

    /// Starts this many clients and an operator, which together try `rate` operations per second.
    pub(crate) fn start(
        context: &Arc<ClientContext>,
        clients: u16,
        rate: u32,
    ) -> Result<Self, RunError> {
        let period = Duration::from_secs(1) * u32::from(clients) / rate;
        let clients = usize::from(clients);
        Self::of(context, move |context| {
            let producers = (clients / CLIENTS_A_PRODUCER).max(1);
            let caller = |number| RecordingClient::new(context, number, period);
            let mut all = vec![spawn_local(
                RecordingClient::new(context, clients, STATUS_INTERVAL).operate(),
            )];
            all.extend((0..producers).map(|number| spawn_local(caller(number).produce())));
            all.extend((producers..clients).map(|number| spawn_local(caller(number).work())));
            all
        })
    }

    /// The clients that `begin` starts.
    pub(super) fn of(
        context: &Arc<ClientContext>,
        begin: impl FnOnce(&Arc<ClientContext>) -> Vec<JoinHandle<()>> + Send + 'static,
    ) -> Result<Self, RunError> {
        let shared = Arc::clone(context);
        let thread = BackgroundThread::start_async("clients", move |_| async move {
            for client in begin(&shared) {
                drop(client.await);
            }
        })?;
        Ok(Self { context: Arc::clone(context), _thread: thread })
    }
}

impl Drop for ClientPool {
    fn drop(&mut self) {
        self.context.is_over.store(true, Ordering::Relaxed);
    }
}
