//! The signals that end a process.

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{Exit, Failure};

/// SIGTERM, SIGINT and SIGHUP, which have the same effect.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` after the first SIGHUP, because both the kernel and the shell may send one when a terminal is
    /// closed; also `None` if the process was started with `nohup`.
    hangup: Option<Signal>,
}

impl Signals {
    pub(crate) fn new() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| Failure::new(Exit::FAILED, "signals", error.to_string()))
        };
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: (!ignores_hangup(&status)).then(|| listen(SignalKind::hangup())).transpose()?,
        })
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(()) = async { self.hangup.as_mut()?.recv().await } => self.hangup = None,
        }
    }
}

/// Whether a process with this `/proc/PID/status` ignores SIGHUP, as under `nohup`. If unknown, assumes that it
/// does, so that `nohup` always works.
fn ignores_hangup(status: &str) -> bool {
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    // The lowest bit is signal 1, which is SIGHUP.
    ignored.is_none_or(|mask| mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_under_nohup_ignores_the_hangup() {
        let status = |mask| format!("Name:\tqueue\nSigBlk:\t0000000000000001\nSigIgn:\t{mask}\n");
        assert!(ignores_hangup(&status("0000000000001001")));
        assert!(!ignores_hangup(&status("0000000000001000")));
        assert!(ignores_hangup("Name:\tqueue\n"), "it is not known");
    }
}
