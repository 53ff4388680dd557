//! The faults that only scenarios inject, and their access to the hosts.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::Duration,
};

use quorate::node::ProblemCode;
use raft::disk::{Disk as _, read_exact_at};
use rand::RngExt;

use super::{Cluster, LONGEST};
use crate::{
    host::HostCall,
    net::Reachability,
    schedule::{HOSTS, HostIndex},
};

/// The files of a data directory, with their content.
pub type DiskImage = BTreeMap<PathBuf, Vec<u8>>;

/// The folders of a data directory.
const FOLDERS: [&str; 4] = ["", "log", "payloads", "snapshots"];

impl Cluster<'_> {
    /// Cuts the power of a host until [`Cluster::start`].
    pub fn stop(&mut self, place: HostIndex) {
        self.crash(place, LONGEST);
    }

    /// Starts a stopped host at the next step.
    pub fn start(&mut self, place: HostIndex) {
        self.hosts[place].down_until = Some(self.elapsed());
    }

    /// Sends a call to a host's node. The call is dropped if the node doesn't run.
    pub fn call(&self, place: HostIndex, call: HostCall) {
        let calls = self.hosts[place].body.calls.lock().expect("nothing panics in here");
        _ = calls.as_ref().map(|calls| calls.send(call));
    }

    /// Copies a host's files, including unsynced changes, like a snapshot of a virtual machine.
    pub fn disk_image(&self, place: HostIndex) -> DiskImage {
        const WORKS: &str = "scenarios make no disk call fail";
        let (disk, root) = (&self.hosts[place].body.disk, Path::new("/").join(HOSTS[place]));
        let paths = FOLDERS.iter().flat_map(|folder| disk.list(&root.join(folder)).expect(WORKS));
        let read = |path: PathBuf| {
            let file = disk.open(&path).expect(WORKS);
            let len = usize::try_from(file.len().expect(WORKS)).expect("the file is in memory");
            let mut content = vec![0; len];
            read_exact_at(&*file, &mut content, 0).expect(WORKS);
            (path, content)
        };
        paths.map(read).collect()
    }

    /// Replaces all files of a stopped host.
    pub fn restore_disk(&mut self, place: HostIndex, image: &DiskImage) {
        self.note(&format!("the files of {} are replaced", HOSTS[place]));
        let disk = &self.hosts[place].body.disk;
        // The crash drops the cached directories.
        disk.crash(self.rng.random());
        disk.erase();
        for (path, content) in image {
            disk.put(path, content.clone());
        }
    }

    /// Gives a host's node this name from its next start on.
    pub fn rename(&self, place: HostIndex, label: &'static str) {
        *self.hosts[place].body.label.lock().expect("nothing panics in here") = label;
    }

    /// Makes each fsync of a host's log take this long.
    pub fn set_sync_time(&self, place: HostIndex, time: Duration) {
        self.note(&format!("the disk of {} takes {time:?}", HOSTS[place]));
        self.hosts[place].body.disk.set_delay(time);
    }

    /// The links between the hosts.
    pub fn links(&self) -> &Reachability {
        &self.reachability
    }

    /// Lets a host refuse to start because it has lost data.
    pub fn expect_refusal(&self, place: HostIndex) {
        self.hosts[place].body.has_lost_data.store(true, Ordering::Relaxed);
    }

    /// Lets all hosts raise this alarm.
    pub fn expect_alarm(&mut self, code: ProblemCode) {
        self.expected_alarm = Some(code);
    }
}
