//! Ends a command that follows something when the reader of its output is gone, as after `| head`. A write would notice that too, but
//! the next one may never come.

use std::{io, time::Duration};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::time::sleep;

use crate::cli::base::{Exit, Failure};

/// The pause between two checks of stdout.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a command until it ends, or until the reader of stdout is gone, which is no error.
pub(crate) async fn while_stdout_is_read(
    command: impl Future<Output = Result<Exit, Failure>>,
) -> Result<Exit, Failure> {
    let closed = async {
        loop {
            sleep(CHECK_INTERVAL).await;
            if is_stdout_closed() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        ended = command => ended,
        () = closed => Ok(Exit::OK),
    }
}

/// Linux reports a pipe without a reader as an error. A socket without a peer, and a pipe on macOS, have hung up.
fn is_stdout_closed() -> bool {
    let stdout = io::stdout();
    let mut polled = [PollFd::new(&stdout, PollFlags::OUT)];
    poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}
