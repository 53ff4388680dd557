//! Detects local failures: this machine or its operator, and not the job, kept a command from working.
//!
//! This is clear if the program can't be started. Shells, `env`, `timeout` and similar programs exit with 126 or 127 if
//! they can't start a program, and print its name. But a command may exit like this for other reasons, and the name may
//! come from the job. So such an exit counts against the machine only if the output names a program that isn't the
//! job's. If other commands have worked before the same job comes back, the job was the cause after all.

use std::{collections::BTreeMap, ffi::OsString, process::ExitStatus, sync::Mutex};

use state::JobId;

use super::program::StartError;

/// The exit code of shells for a program that exists but can't be executed.
const NOT_EXECUTABLE: i32 = 126;
/// The exit code of shells for a program that wasn't found.
const NOT_FOUND: i32 = 127;
/// The number of returned jobs to remember.
const REMEMBERED_MAX: usize = 1000;

/// The reason why this machine kept a command from working, or couldn't reach the endpoint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct LocalFailure {
    reason: String,
    is_not_found: bool,
}

impl LocalFailure {
    /// Whether a file is missing, as opposed to a file that can't be executed.
    pub fn is_not_found(&self) -> bool {
        self.is_not_found
    }

    pub(super) fn from_start(error: &StartError) -> Self {
        Self { reason: error.to_string(), is_not_found: error.is_not_found() }
    }

    pub(super) fn from_endpoint(reason: String) -> Self {
        Self { reason, is_not_found: false }
    }

    /// Decides from a command's exit and output whether the failure was local.
    pub(super) fn from_end(
        status: ExitStatus,
        stderr: &str,
        arguments: &[OsString],
        payload: &str,
    ) -> Option<Self> {
        let code = status.code()?;
        if code != 0 && std::env::current_dir().is_err() {
            let reason =
                format!("its working directory was deleted (the command ended with {status})");
            return Some(Self { reason, is_not_found: true });
        }
        if !matches!(code, NOT_FOUND | NOT_EXECUTABLE) {
            return None;
        }
        let (line, name) = stderr.lines().rev().find_map(|line| Some((line, named(line)?)))?;
        let is_of_command =
            || arguments.iter().any(|argument| argument.to_string_lossy().contains(name));
        if payload.contains(name) && !is_of_command() {
            return None;
        }
        let reason = format!("the command ended with {status}: {}", line.trim());
        Some(Self { reason, is_not_found: code == NOT_FOUND })
    }
}

/// The program that a line of output says is missing: `sh: 1: NAME: not found`, `env: ‘NAME’: No such file or
/// directory`.
fn named(line: &str) -> Option<&str> {
    let (before, why) = line.trim().rsplit_once(": ")?;
    let (_, name) = before.rsplit_once(": ").or_else(|| before.rsplit_once(':'))?;
    // `zsh:1: command not found: NAME`
    let name = if name.trim() == "command not found" { why } else { name };
    let name = name.split_whitespace().next_back()?;
    let name = name.trim_matches(['\'', '"', '`', '‘', '’', '“', '”']);
    (!name.is_empty()).then_some(name)
}

/// The number of commands that worked on this machine, and the jobs that it released.
#[derive(Debug, Default)]
pub(super) struct ReleasedJobHistory(Mutex<HistoryState>);

#[derive(Debug, Default)]
struct HistoryState {
    /// The number of commands that have worked.
    worked: u64,
    /// The jobs that were released, and the number of commands that had worked by then.
    released: BTreeMap<JobId, u64>,
}

impl ReleasedJobHistory {
    /// Notes that a command did its work, successfully or not.
    pub(super) fn record_work(&self) {
        self.0.lock().expect("nothing panics while it is locked").worked += 1;
    }

    /// Whether a job's failure may be local. It isn't if other commands have worked since the same
    /// job was released.
    pub(super) fn may_be_local(&self, job: &JobId) -> bool {
        let mut entries = self.0.lock().expect("nothing panics while it is locked");
        let worked = entries.worked;
        if entries.released.len() >= REMEMBERED_MAX {
            entries.released.clear();
        }
        *entries.released.entry(job.clone()).or_insert(worked) == worked
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    fn end(code: i32, stderr: &str, payload: &str) -> Option<LocalFailure> {
        let arguments = ["-c", "convert \"$1\""].map(OsString::from);
        LocalFailure::from_end(ExitStatus::from_raw(code << 8), stderr, &arguments, payload)
    }

    #[test]
    fn a_missing_program_is_a_local_failure_unless_the_job_has_named_it() {
        for stderr in [
            "sh: 1: convert: not found",
            "bash: line 1: convert: command not found",
            "zsh:1: command not found: convert",
            "env: ‘convert’: No such file or directory\nenv: use -[v]S to pass options in shebang lines",
            "timeout: failed to run command ‘convert’: No such file or directory",
        ] {
            let found = end(127, stderr, "{\"n\":1}").expect(stderr);
            assert!(found.is_not_found() && found.to_string().contains("convert"), "{found}");
            assert!(end(127, stderr, "{\"action\":\"convert\"}").is_some(), "the command says it");
            let other = stderr.replace("convert", "mogrify");
            assert!(end(127, &other, "{\"n\":1}").is_some());
            assert_eq!(end(127, &other, "{\"action\":\"mogrify -x\"}"), None, "{stderr}");
        }
        assert!(!end(126, "sh: 1: ./x: Permission denied", "1").unwrap().is_not_found());
    }

    #[test]
    fn any_other_end_is_the_jobs_own() {
        assert_eq!(end(127, "", "1"), None);
        assert_eq!(end(127, "no luck", "1"), None);
        assert_eq!(end(1, "sh: 1: convert: not found", "1"), None);
        assert_eq!(end(0, "sh: 1: convert: not found", "1"), None);
    }

    #[test]
    fn a_job_that_is_released_while_others_succeed_is_the_cause() {
        let (record, job) = (ReleasedJobHistory::default(), |name| JobId::parse(name).unwrap());
        assert!(record.may_be_local(&job("a")));
        assert!(record.may_be_local(&job("a")), "nothing has worked yet");
        record.record_work();
        assert!(!record.may_be_local(&job("a")));
        assert!(record.may_be_local(&job("b")), "it is the first time");
    }
}
