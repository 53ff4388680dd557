//! The process groups of a command: its own, and those that programs such as `timeout` and shells with job control create.
//!
//! Starting a command in its own session would need `unsafe` or a second `exec`. So the groups are found in the system's list
//! of processes, which is read only when a command must be stopped.

use std::{
    collections::BTreeSet,
    fs,
    process::{self, Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use rustix::process::{
    Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, waitpgid,
};
use tokio::{sync::Mutex, task::spawn_blocking, time::timeout};

use super::attempt_dir::AttemptDir;

/// The newest list of processes. Commands that are stopped together share it.
static NEWEST: Mutex<Option<ProcessList>> = Mutex::const_new(None);

struct ProcessList {
    started: Instant,
    processes: Arc<[Process]>,
}

#[derive(Debug, PartialEq, Eq)]
struct Process {
    id: u32,
    parent: u32,
    group: u32,
    /// Known only on Linux.
    session: Option<u32>,
    /// Its value of [`AttemptDir::VARIABLE`]. Known only on Linux, and only in the worker's session: a daemon that has left both
    /// its parent and the session may serve other jobs too.
    attempt: Option<Vec<u8>>,
}

/// The known process groups of one command.
#[derive(Debug)]
pub(super) struct ProcessGroups {
    ids: BTreeSet<u32>,
    /// The command's value of [`AttemptDir::VARIABLE`], which identifies programs whose parent has ended.
    attempt: Option<Vec<u8>>,
}

impl ProcessGroups {
    /// The group of the command with this process id and these added variables.
    pub(super) fn new(command: Option<u32>, variables: &[(&str, String)]) -> Self {
        let attempt = variables.iter().find(|(name, _)| *name == AttemptDir::VARIABLE);
        let attempt = attempt.map(|(_, value)| value.as_bytes().to_vec());
        Self { ids: command.into_iter().collect(), attempt }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Looks for further groups of the command. Returns whether it found any. The search needs a limit, because it blocks while
    /// a process is stuck in the kernel.
    pub(super) async fn discover(&mut self, limit: Duration) -> bool {
        let processes = timeout(limit, shared_list()).await;
        self.update(&processes.ok().flatten().unwrap_or_default())
    }

    /// Does the same where nothing can be awaited.
    pub(super) fn discover_blocking(&mut self) {
        self.update(&list());
    }

    fn update(&mut self, processes: &[Process]) -> bool {
        let mut found = self.find_in(processes);
        found.retain(|group| exists(*group));
        let has_new = !found.is_subset(&self.ids);
        self.ids = found;
        has_new
    }

    /// The known groups, and those of the command's descendants.
    fn find_in(&self, processes: &[Process]) -> BTreeSet<u32> {
        let mut groups = self.ids.clone();
        let mut members = BTreeSet::new();
        loop {
            let count = members.len();
            for process in processes {
                let is_marked = self.attempt.is_some() && process.attempt == self.attempt;
                if is_marked || groups.contains(&process.group) || members.contains(&process.parent)
                {
                    members.insert(process.id);
                    groups.insert(process.group);
                }
            }
            if members.len() == count {
                return groups;
            }
        }
    }

    /// Whether a known group has members. Call this only after the command's status was collected.
    pub(super) fn have_members(&self) -> bool {
        self.ids.iter().any(|group| has_members(*group))
    }

    /// Forgets the empty groups, whose numbers the system may reuse. Call this only after the command's status was collected.
    pub(super) fn forget_empty(&mut self) {
        self.ids.retain(|group| has_members(*group));
    }

    pub(super) fn signal(&self, signal: Signal) {
        for group in self.ids.iter().copied().filter_map(pid) {
            // An error means that no process is left, which is the goal.
            let _ = kill_process_group(group, signal);
        }
    }

    /// Kills all known groups, and forgets them.
    pub(super) fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.ids.clear();
    }
}

pub(super) fn pid(id: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(id).ok()?)
}

fn exists(group: u32) -> bool {
    pid(group).is_some_and(|group| test_kill_process_group(group).is_ok())
}

fn has_members(group: u32) -> bool {
    // As the first process of a container, this process must collect dead processes whose parent is gone.
    while let Some(Ok(Some(_))) = pid(group).map(|group| waitpgid(group, WaitOptions::NOHANG)) {}
    exists(group)
}

/// A list of processes that was read after this call began.
async fn shared_list() -> Option<Arc<[Process]>> {
    let requested_at = Instant::now();
    let mut newest = NEWEST.lock().await;
    if let Some(newest) = newest.as_ref().filter(|newest| newest.started > requested_at) {
        return Some(Arc::clone(&newest.processes));
    }

    // The thread keeps the lock, so that a read that hangs blocks only one thread.
    let read = move || {
        let started = Instant::now();
        let processes: Arc<[Process]> = list().into();
        *newest = Some(ProcessList { started, processes: Arc::clone(&processes) });
        processes
    };
    spawn_blocking(read).await.ok()
}

/// The processes that may belong to a command. Empty if the system doesn't list them.
fn list() -> Vec<Process> {
    let mut processes = if cfg!(target_os = "linux") { read_proc() } else { run_ps() };
    let Some(worker) = processes.iter().find(|process| process.id == process::id()) else {
        return Vec::new();
    };
    let Process { group, session, .. } = *worker;

    // A signal to group 1 would go to all processes.
    processes.retain(|process| process.group > 1 && process.group != group);
    for process in &mut processes {
        if session.is_some() && process.session == session {
            process.attempt = read_attempt(process.id);
        }
    }
    processes
}

fn read_proc() -> Vec<Process> {
    // The `/proc` of another namespace has other numbers for the same processes.
    let own_id = fs::read_link("/proc/self").ok().and_then(|link| link.to_str()?.parse().ok());
    if own_id != Some(process::id()) {
        return Vec::new();
    }

    let read = |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        parse_stat(id, &String::from_utf8_lossy(&stat))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect()
}

/// Parses `/proc/PID/stat`. The process's name may contain any characters.
fn parse_stat(id: u32, stat: &str) -> Option<Process> {
    let (_, after_name) = stat.rsplit_once(") ")?;
    let (_state, numbers) = after_name.split_once(' ')?;
    let mut numbers = numbers.split(' ').map(str::parse::<u32>);
    let mut next = || numbers.next()?.ok();
    Some(Process { id, parent: next()?, group: next()?, session: next(), attempt: None })
}

fn read_attempt(id: u32) -> Option<Vec<u8>> {
    let environment = fs::read(format!("/proc/{id}/environ")).ok()?;
    let value = environment.split(|byte| *byte == 0).find_map(|variable| {
        variable.strip_prefix(AttemptDir::VARIABLE.as_bytes())?.strip_prefix(b"=")
    });
    value.map(<[u8]>::to_vec)
}

fn run_ps() -> Vec<Process> {
    let arguments = ["-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid="];
    let output = Command::new("/bin/ps").args(arguments).stdin(Stdio::null()).output();
    let stdout = output.map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&stdout).lines().filter_map(parse_ps_line).collect()
}

fn parse_ps_line(line: &str) -> Option<Process> {
    let mut numbers = line.split_whitespace().map(str::parse::<u32>);
    let mut next = || numbers.next()?.ok();
    Some(Process { id: next()?, parent: next()?, group: next()?, session: None, attempt: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(id: u32, parent: u32, group: u32) -> Process {
        Process { id, parent, group, session: None, attempt: None }
    }

    #[test]
    fn both_lists_of_processes_are_parsed() {
        let expected = Process { session: Some(3), ..listed(5, 17, 4) };
        assert_eq!(parse_stat(5, "5 (a) b (c) S 17 4 3 0"), Some(expected));
        assert_eq!(parse_stat(5, "5 (dying) X 0 -1 -1 0"), None);
        assert_eq!(parse_ps_line("    5    17     4"), Some(listed(5, 17, 4)));
    }

    #[test]
    fn a_command_has_the_groups_of_its_descendants_and_no_others() {
        let orphan =
            |id, attempt: &str| Process { attempt: Some(attempt.into()), ..listed(id, 1, id) };
        let processes = [
            listed(7, 21, 7),
            listed(10, 2, 10),
            listed(11, 2, 11),
            listed(20, 10, 20),
            listed(21, 1, 20),
            orphan(30, "this"),
            orphan(31, "other"),
            listed(32, 1, 32),
        ];
        let marked = ProcessGroups::new(Some(10), &[(AttemptDir::VARIABLE, "this".to_owned())]);
        assert_eq!(marked.find_in(&processes), BTreeSet::from([7, 10, 20, 30]));
        let unmarked = ProcessGroups::new(Some(10), &[]);
        assert_eq!(unmarked.find_in(&processes), BTreeSet::from([7, 10, 20]));
    }
}
