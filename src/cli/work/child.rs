//! Starts the command of `queue run` and translates its status, like a shell does.

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::process::ExitStatusExt as _,
    process::ExitStatus,
};

use crate::{
    cli::base::{Exit, Failure},
    worker::{Child, StartError, StdioMode},
};

/// The exit code of shells for a file that can't be executed …
const NOT_EXECUTABLE: Exit = Exit(126);
/// … and for a missing command.
const NOT_FOUND: Exit = Exit(127);

/// Starts a command, with `variables` added to its environment. It reads this process's stdin, unless that is a
/// terminal: its own process group may not read from one.
pub(super) fn start(command: &[OsString], variables: &[(&str, String)]) -> Result<Child, Failure> {
    let [program, arguments @ ..] = command else {
        return Err(Failure::usage("name a command to run after `--`"));
    };
    let input = if io::stdin().is_terminal() { StdioMode::Nothing } else { StdioMode::Inherited };
    Child::start(program, arguments, variables, input).map_err(|error| cannot_start(&error))
}

/// Returns the failure for a command that can't be started.
pub(super) fn cannot_start(error: &StartError) -> Failure {
    Failure::new(exit_of_missing(error.is_not_found()), "command", error.to_string())
}

/// Returns the exit code of shells for a missing command or one that can't be executed.
pub(super) const fn exit_of_missing(is_not_found: bool) -> Exit {
    if is_not_found { NOT_FOUND } else { NOT_EXECUTABLE }
}

/// Returns a command's status as shells do: its code, or 128 plus the signal that ended it.
pub(super) fn exit_of(status: ExitStatus) -> Exit {
    let by_signal = || status.signal().map(|signal| 128 + signal);
    let code = status.code().or_else(by_signal).and_then(|code| u8::try_from(code).ok());
    code.map_or(Exit::FAILED, Exit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(words: &[&str]) -> Vec<OsString> {
        words.iter().map(OsString::from).collect()
    }

    #[tokio::test]
    async fn a_commands_status_is_its_code_or_its_signal() {
        for (script, exit) in [("exit 0", 0), ("exit 3", 3), ("kill -9 $$", 137)] {
            let mut child = start(&command(&["sh", "-c", script]), &[]).unwrap();
            assert_eq!(exit_of(child.ended().await.unwrap()), Exit(exit), "{script}");
        }
    }

    #[tokio::test]
    async fn a_command_that_cannot_be_started_ends_as_in_a_shell() {
        let missing = start(&command(&["/nonexistent/x"]), &[]).unwrap_err();
        assert_eq!(missing.exit, Exit(127));
        assert!(missing.render(false).contains("cannot run /nonexistent/x"));
        let folder = start(&command(&["/"]), &[]).unwrap_err();
        assert_eq!(folder.exit, Exit(126));
    }
}
