//! Reads a token's file in a separate thread, so that a hung mount stops no heartbeat.

use std::{
    panic::RefUnwindSafe,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        mpsc::{SyncSender, sync_channel},
    },
    thread,
    time::{Duration, Instant},
};

use crate::wire::AccessToken;

/// How long a read may delay its callers. It is shorter than the half second after which the servers consider a worker gone.
const WAIT_MAX: Duration = Duration::from_millis(300);
/// The most callers that wait for a read. Further callers get the last result at once.
const WAITING_MAX: usize = 64;

#[derive(Default)]
struct ReaderState {
    /// The start of the running read.
    began: Option<Instant>,
    /// The result of the last read.
    token: Option<AccessToken>,
}

/// Wraps a function that may block, such as the read of a file, for [`AccessToken::with_source`]. The source calls `read` in
/// a separate thread. If that takes longer than 0.3 s, the source returns the last result until `read` has returned.
pub fn nonblocking_source(
    read: impl Fn() -> Option<AccessToken> + Send + 'static,
) -> impl Fn() -> Option<AccessToken> + Send + Sync + RefUnwindSafe + 'static {
    let (requests, queued) = sync_channel::<SyncSender<()>>(WAITING_MAX);
    let state = Arc::<Mutex<ReaderState>>::default();
    let shared = Arc::clone(&state);
    // The thread ends when the source is dropped. Without a thread, the source has no token.
    drop(thread::Builder::new().name("token".to_owned()).spawn(move || {
        for done in queued {
            lock(&shared).began = Some(Instant::now());
            let token = read();
            *lock(&shared) = ReaderState { began: None, token };
            // The caller may have given up.
            _ = done.try_send(());
        }
    }));
    move || {
        let waited = lock(&state).began.map(|at| at.elapsed()).unwrap_or_default();
        let (done, is_done) = sync_channel(1);
        if requests.try_send(done).is_ok() {
            _ = is_done.recv_timeout(WAIT_MAX.saturating_sub(waited));
        }
        lock(&state).token.clone()
    }
}

fn lock(state: &Mutex<ReaderState>) -> MutexGuard<'_, ReaderState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_read_that_hangs_blocks_nobody_and_its_late_result_is_used() {
        let (file, contents) = channel();
        let source = nonblocking_source(move || contents.recv().ok());
        for _ in 0..2 * WAITING_MAX {
            assert_eq!(source(), None);
        }
        let token = AccessToken::generate();
        file.send(token.clone()).unwrap();
        assert_eq!(test_support::poll(Duration::from_secs(30), source), Some(token));
    }
}
