//! Cleans up after a run in a separate process, however the run ends. The sweeper reads from a pipe what to clean up.
//! When the pipe closes (after a return, a panic, Ctrl-C or `kill -9`), it kills and removes whatever is left.
//!
//! ```text
//! watch PID START   a process group; START is its start time, so that a reused id is left alone; 0 without /proc
//! forget PID        it was waited for
//! remove DIR        a directory of the run
//! keep DIR          … that is to stay after all
//! unmount DIR       disks below such a directory
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{BufRead, Write},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, Stdio},
    sync::Mutex,
};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::{cluster::start_time, exit::RunError, network::run_tool};

/// The hidden subcommand that runs the binary as its own sweeper.
pub(crate) const SUBCOMMAND: &str = "sweep";

/// The handle of this run's sweeper process. Dropping it starts the cleanup, and waits for it.
pub(crate) struct CleanupProcess {
    pipe: Mutex<Option<ChildStdin>>,
    process: Child,
}

impl CleanupProcess {
    /// Starts one. It has its own process group, so that Ctrl-C does not reach it.
    pub(crate) fn start() -> Result<Self, RunError> {
        let program = std::env::current_exe().map_err(RunError::harness("own path"))?;
        Self::by(Command::new(program).arg(SUBCOMMAND))
    }

    /// Starts another program as the sweeper, for tests.
    pub(crate) fn by(command: &mut Command) -> Result<Self, RunError> {
        let mut process = command
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .map_err(RunError::harness("starting the sweeper"))?;
        Ok(Self { pipe: Mutex::new(process.stdin.take()), process })
    }

    pub(crate) fn watch(&self, pid: u32) {
        self.tell(&format!("watch {pid} {}", start_time(pid).unwrap_or(0)));
    }

    pub(crate) fn forget(&self, pid: u32) {
        self.tell(&format!("forget {pid}"));
    }

    pub(crate) fn remove(&self, directory: &Path) {
        self.tell(&format!("remove {}", directory.display()));
    }

    pub(crate) fn keep(&self, directory: &Path) {
        self.tell(&format!("keep {}", directory.display()));
    }

    pub(crate) fn unmount(&self, directory: &Path) {
        self.tell(&format!("unmount {}", directory.display()));
    }

    fn tell(&self, line: &str) {
        let mut pipe = self.pipe.lock().expect("nothing panics under this lock");
        // A sweeper that is gone cannot be told; the owners of what it would sweep still clean up.
        drop(pipe.as_mut().map(|pipe| writeln!(pipe, "{line}")));
    }
}

impl Drop for CleanupProcess {
    fn drop(&mut self) {
        drop(self.pipe.lock().map(|mut pipe| pipe.take()));
        drop(self.process.wait());
    }
}

/// The sweeper's main function: reads until the pipe closes, then cleans up.
pub(crate) fn sweep(lines: impl BufRead) {
    let mut left = PendingCleanup::default();
    for line in lines.lines().map_while(Result::ok) {
        left.on_line(&line);
    }
    for (pid, start) in left.groups {
        let is_same = start_time(pid).unwrap_or(0) == start;
        let group = i32::try_from(pid).ok().and_then(Pid::from_raw).filter(|_| is_same);
        let _ = group.map(|group| kill_process_group(group, Signal::KILL));
    }
    left.mounts.iter().for_each(|directory| unmount(directory));
    for directory in left.directories {
        drop(fs::remove_dir_all(directory));
    }
}

/// Removes a mount and all mounts below it, if it is still there.
pub(crate) fn unmount(directory: &Path) {
    drop(run_tool("umount", &["--lazy", &directory.to_string_lossy()]));
}

/// Everything that the sweeper must clean up.
#[derive(Debug, Default, PartialEq, Eq)]
struct PendingCleanup {
    /// Process groups by the id of their first process, which started then.
    groups: BTreeMap<u32, u64>,
    directories: BTreeSet<PathBuf>,
    mounts: BTreeSet<PathBuf>,
}

impl PendingCleanup {
    fn on_line(&mut self, line: &str) {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        match verb {
            "watch" => {
                let (pid, start) = rest.split_once(' ').unwrap_or((rest, ""));
                if let (Ok(pid), Ok(start)) = (pid.parse(), start.parse()) {
                    self.groups.insert(pid, start);
                }
            }
            "forget" => drop(rest.parse().map(|pid: u32| self.groups.remove(&pid))),
            "remove" => drop(self.directories.insert(rest.into())),
            "unmount" => drop(self.mounts.insert(rest.into())),
            "keep" => drop(self.directories.remove(Path::new(rest))),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_forgotten_or_kept_is_not_swept() {
        let mut left = PendingCleanup::default();
        for line in [
            "watch 7 100",
            "watch 8 101",
            "remove /a b",
            "remove /c",
            "forget 7",
            "keep /c",
            "",
            "x",
        ] {
            left.on_line(line);
        }
        let expected = PendingCleanup {
            groups: BTreeMap::from([(8, 101)]),
            directories: BTreeSet::from([PathBuf::from("/a b")]),
            mounts: BTreeSet::new(),
        };
        assert_eq!(left, expected);
    }

    // Situation: the run's directory and a process are there when the pipe ends. Claim: both are gone
    // afterwards, and a process with the same id but another start time is left alone.
    #[test]
    fn at_the_end_of_the_pipe_everything_left_goes() {
        let directory = tempfile::tempdir().unwrap();
        let run = directory.path().join("run");
        fs::create_dir(&run).unwrap();
        let spawn = || Command::new("sleep").arg("600").process_group(0).spawn().unwrap();
        let (mut swept, mut spared) = (spawn(), spawn());
        let lines = format!(
            "watch {} {}\nwatch {} 1\nremove {}\n",
            swept.id(),
            start_time(swept.id()).unwrap_or(0),
            spared.id(),
            run.display()
        );
        sweep(lines.as_bytes());
        assert!(!swept.wait().unwrap().success());
        assert!(spared.try_wait().unwrap().is_none());
        spared.kill().unwrap();
        spared.wait().unwrap();
        assert!(!run.exists());
    }
}
