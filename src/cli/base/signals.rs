//! The signals that end a process.

use std::process::Command;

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
        let is_ignored = match std::fs::read_to_string("/proc/self/status") {
            Ok(status) => ignores_hangup(&status),
            Err(_) => survives_hangup(&mut Command::new("/bin/sh")),
        };
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: (!is_ignored).then(|| listen(SignalKind::hangup())).transpose()?,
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

/// Whether this shell ignores SIGHUP. A child inherits that, so this works for a process that has no `/proc`, as on macOS. If the
/// shell can't be started, assumes that it does.
fn survives_hangup(shell: &mut Command) -> bool {
    shell.args(["-c", "kill -HUP $$"]).output().map_or(true, |ended| ended.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs the `env` of GNU")]
    fn a_shell_shows_whether_the_hangup_is_ignored() {
        let survives = |flag| survives_hangup(Command::new("env").args([flag, "sh"]));
        assert!(survives("--ignore-signal=HUP"));
        assert!(!survives("--default-signal=HUP"));
        assert!(survives_hangup(&mut Command::new("/no/shell")), "it is not known");
    }

    #[test]
    fn a_process_under_nohup_ignores_the_hangup() {
        let status = |mask| format!("Name:\tqueue\nSigBlk:\t0000000000000001\nSigIgn:\t{mask}\n");
        assert!(ignores_hangup(&status("0000000000001001")));
        assert!(!ignores_hangup(&status("0000000000001000")));
        assert!(ignores_hangup("Name:\tqueue\n"), "it is not known");
    }
}
