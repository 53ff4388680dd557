//! A watchdog timer for work that may block anywhere.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

use crate::exit::RunError;

/// Calls a function on its own thread unless it is dropped in time.
pub(crate) struct Watchdog {
    _is_wanted: mpsc::Sender<()>,
}

impl Watchdog {
    /// Calls `give_up` after `limit`. Fails if no thread can be started.
    pub(crate) fn start(
        limit: Duration,
        give_up: impl FnOnce() + Send + 'static,
    ) -> Result<Self, RunError> {
        let (sender, receiver) = mpsc::channel();
        let wait = move || {
            if receiver.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                give_up();
            }
        };
        let thread = std::thread::Builder::new().name("deadline".to_owned()).spawn(wait);
        thread.map_err(RunError::harness("starting the thread deadline"))?;
        Ok(Self { _is_wanted: sender })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_mins(1);

    fn start(limit: Duration) -> (Watchdog, mpsc::Receiver<()>) {
        let (sender, given_up) = mpsc::channel();
        (Watchdog::start(limit, move || sender.send(()).unwrap()).unwrap(), given_up)
    }

    #[test]
    fn it_gives_up_only_while_it_is_kept() {
        let (_kept, given_up) = start(Duration::ZERO);
        assert_eq!(given_up.recv_timeout(LONG), Ok(()));
        let (dropped, given_up) = start(Duration::MAX);
        drop(dropped);
        assert_eq!(given_up.recv_timeout(LONG), Err(RecvTimeoutError::Disconnected));
    }
}
