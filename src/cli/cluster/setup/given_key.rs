//! Reads the cluster's keys from stdin: all of them, because a cluster has two while its key is changed.

use std::{
    fs,
    io::{self, BufRead as _, IsTerminal as _, Read as _},
    iter,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use membership::{Keyring, KeyringError};
use rustix::termios::{QueueSelector, tcflush};

use crate::cli::output::report::print_stderr;

/// How long to wait for a key that is required. A person has to fetch it.
const REQUIRED_WITHIN: Duration = Duration::from_hours(24);
/// How long to wait for a key that isn't required. `ssh` leaves a pipe open and silent for the command that it runs.
const OFFERED_WITHIN: Duration = Duration::from_secs(10);
/// How long to wait for a further key, if the input doesn't end.
const FURTHER_WITHIN: Duration = Duration::from_millis(500);
const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "ksh", "zsh"];
/// The most bytes that are read.
const BYTES_MAX: u64 = 64 << 10;

/// Waits for keys from a person or a pipe. Returns `None` if the input has none.
pub(super) fn required() -> Result<Option<Keyring>, KeyringError> {
    let keys = read(REQUIRED_WITHIN);
    if io::stdin().is_terminal() {
        // The rest of a paste must not reach the shell, which would keep it in its history.
        _ = tcflush(io::stdin(), QueueSelector::IFlush);
    }
    keys
}

/// Returns the keys that are piped in, if any.
pub(super) fn offered() -> Result<Option<Keyring>, KeyringError> {
    if io::stdin().is_terminal() || is_script() { Ok(None) } else { read(OFFERED_WITHIN) }
}

/// Whether stdin is that of the shell that started this command, as in `ssh HOST sh <SCRIPT`: a shell without a script among its
/// arguments reads its commands there, so they must stay unread. Only Linux can tell.
fn is_script() -> bool {
    let parent_of = |process: &String| {
        let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        Some(status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().to_owned())
    };
    let stdin_of = |process: &str| fs::read_link(format!("/proc/{process}/fd/0")).ok();
    let reads_script = |process: String| {
        let words = fs::read_to_string(format!("/proc/{process}/cmdline")).unwrap_or_default();
        let mut words = words.split_terminator('\0');
        let program = words.next().and_then(|path| path.rsplit(['/', '-']).next());
        let flag = words.find(|word| !word.starts_with('-') || word.starts_with("-s"));
        program.is_some_and(|program| SHELLS.contains(&program))
            && flag.is_none_or(|flag| flag.starts_with('-'))
            && stdin_of(&process) == stdin_of("self")
    };
    // `sudo` puts up to two processes in between.
    iter::successors(parent_of(&"self".to_owned()), parent_of).take(3).any(reads_script)
}

fn read(timeout: Duration) -> Result<Option<Keyring>, KeyringError> {
    let (sender, lines) = mpsc::channel();
    // A read can't be given a deadline. The thread ends with the process.
    thread::spawn(move || {
        let lines = io::BufReader::new(io::stdin().take(BYTES_MAX)).split(b'\n');
        lines.map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let (mut text, mut is_answered) = (String::new(), false);
    loop {
        match lines.recv_timeout(if is_answered { FURTHER_WITHIN } else { timeout }) {
            Ok(line) => {
                let line = String::from_utf8_lossy(&line);
                let line = line.trim_start_matches('\u{feff}').trim();
                is_answered |=
                    !line.starts_with('#') && (!line.is_empty() || io::stdin().is_terminal());
                text.extend([line, "\n"]);
            }
            Err(RecvTimeoutError::Timeout) if !is_answered => {
                let seconds = timeout.as_secs();
                print_stderr(&format!(
                    "note: no key came on stdin in {seconds} s. `</dev/null` avoids this wait.\n"
                ));
                break;
            }
            Err(_) => break,
        }
    }
    match Keyring::parse(&text) {
        Err(KeyringError::Empty) => Ok(None),
        parsed => parsed.map(Some),
    }
}
