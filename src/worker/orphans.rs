//! Reaps orphaned processes. As the first process of a container, this process inherits them.
//! Unless they are reaped, they stay as zombies until the container can't start any more processes. The commands of
//! this process itself aren't touched, because the code that started them needs their status.

use std::{
    collections::BTreeSet,
    fs, io,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rustix::process::{Pid, WaitOptions, getpid, waitpid};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::sleep,
};

/// How long dead processes may stay, so that many are collected together.
const PAUSE: Duration = Duration::from_millis(200);

/// The commands of this process whose status is still needed.
static OWN: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

/// Starts a command of this process. Nothing is collected meanwhile, so the command can't be taken for an orphan.
pub(super) fn spawn_own<T>(
    start: impl FnOnce() -> io::Result<(T, Option<Pid>)>,
) -> io::Result<(T, Option<Pid>)> {
    let mut own = own();
    let started = start()?;
    own.extend(started.1.map(raw));
    Ok(started)
}

/// Notes that nothing waits for this command any more.
pub(super) fn disown(id: Pid) {
    own().remove(&raw(id));
}

fn own() -> MutexGuard<'static, BTreeSet<i32>> {
    OWN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn raw(id: Pid) -> i32 {
    id.as_raw_nonzero().get()
}

/// Collects dead orphans, if this process inherits them.
#[derive(Debug)]
pub struct OrphanReaper(Signal);

impl OrphanReaper {
    /// Starts to listen for the ends of processes. A parent may have started this process with that signal ignored, and
    /// then the system would keep no command's status. Listening ends that.
    ///
    /// # Errors
    /// If the system refuses to report this signal.
    pub fn new() -> io::Result<Self> {
        signal(SignalKind::child()).map(Self)
    }

    /// Collects orphans as they end. Never returns.
    pub async fn collect(mut self) {
        loop {
            if inherits() {
                collect();
            }
            self.0.recv().await;
            sleep(PAUSE).await;
        }
    }
}

fn inherits() -> bool {
    getpid().is_init() || is_subreaper()
}

#[cfg(target_os = "linux")]
fn is_subreaper() -> bool {
    rustix::process::child_subreaper().is_ok_and(|is_one| is_one.is_some())
}

#[cfg(not(target_os = "linux"))]
fn is_subreaper() -> bool {
    false
}

fn collect() {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let this = getpid();
    for id in ids.filter_map(Pid::from_raw) {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
        if !is_dead_child(&stat, this) {
            continue;
        }
        let own = own();
        if !own.contains(&raw(id)) {
            // Other code may have collected it already.
            let _ = waitpid(Some(id), WaitOptions::NOHANG);
        }
    }
}

/// Whether the process with this `/proc/PID/stat` is dead and a child of `parent`. Its name may contain any characters.
fn is_dead_child(stat: &str, parent: Pid) -> bool {
    let Some((_, rest)) = stat.rsplit_once(") ") else { return false };
    let mut fields = rest.split(' ');
    fields.next() == Some("Z") && fields.next() == Some(&parent.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_dead_of_this_process_are_its_to_collect() {
        let parent = Pid::from_raw(17).unwrap();
        assert!(is_dead_child("5 (a) b (c) Z 17 5 5 0", parent));
        assert!(!is_dead_child("5 (a) b (c) Z 1 17 5 0", parent));
        assert!(!is_dead_child("5 (Z 17) S 17 5 5 0", parent));
        assert!(!is_dead_child("", parent));
    }
}
