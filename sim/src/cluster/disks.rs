//! The faults of full disks and damaged payloads, and the verdict on servers that stop by themselves (guarantees, S18).

use std::{path::PathBuf, sync::atomic::Ordering, time::Duration};

use raft::disk::Disk as _;
use rand::RngExt;

use super::{Cluster, Host};
use crate::{
    conditions::{DISKS_ENLARGED, PAYLOADS_DAMAGED},
    resources::RESERVE_BYTES,
    schedule::{HOSTS, HostIndex},
    texts,
};

impl Cluster<'_> {
    /// Lets other programs take the free space of a host's disk for a while, except for `left_bytes`.
    pub(super) fn take_space(&mut self, place: HostIndex, left_bytes: u64, lasts: Duration) {
        self.note(&format!("others leave {} {left_bytes} bytes for {lasts:?}", HOSTS[place]));
        let until = self.elapsed() + lasts;
        let host = &mut self.hosts[place];
        let capacity = host.disk_bytes.min(host.body.disk.used() + left_bytes);
        host.body.disk.set_capacity(Some(capacity));
        host.taken_until = Some(until);
        host.body.rounds.on_space_taken(until);
    }

    /// Doubles each disk that the queue has outgrown, as docs/recover.md tells operators to.
    pub fn enlarge_outgrown_disks(&mut self) {
        let state = self.leader().and_then(|leader| self.hosts[leader].state_bytes());
        let Some((snapshot_bytes, payload_bytes)) = state else { return };
        let now = self.elapsed();
        for host in &mut self.hosts {
            if host.is_outgrown((snapshot_bytes, payload_bytes)) {
                let text = format!(
                    "the disk of {} is enlarged: {} bytes are too few for payloads of {payload_bytes}, and snapshots of \
                     {snapshot_bytes}",
                    host.body.name, host.disk_bytes
                );
                host.disk_bytes *= 2;
                host.body.disk.set_capacity(Some(host.disk_bytes));
                self.recorder.count(DISKS_ENLARGED);
                self.recorder.note(now, &text);
            }
        }
    }

    /// Flips a bit in about half of the payloads that may be damaged on this host, whether it runs or not.
    pub(super) fn damage_payloads(&mut self, place: HostIndex) {
        let (disk, hosts) = (&self.hosts[place].body.disk, self.hosts.len());
        let directory = PathBuf::from("/").join(HOSTS[place]).join("payloads");
        let mut damaged = 0;
        for file in disk.list(&directory).unwrap_or_default() {
            let content = disk.durable(&file).unwrap_or_default();
            for text in texts::damageable(&content, place, hosts) {
                let (offset, bit) = (self.rng.random_range(text), self.rng.random_range(0..8));
                if self.rng.random() && disk.flip(&file, offset as u64, 1 << bit).is_ok() {
                    self.recorder.count(PAYLOADS_DAMAGED);
                    damaged += 1;
                }
            }
        }
        self.note(&format!("{damaged} payloads of {} are damaged", HOSTS[place]));
    }
}

impl Host {
    /// The most that the host's next snapshot takes, and the length of its long payloads, bytes. `None` while it is down.
    pub(super) fn state_bytes(&self) -> Option<(u64, u64)> {
        let handle = self.body.handle.lock().expect("nobody panics with a handle");
        Some(handle.as_ref()?.state_bytes())
    }

    /// Whether the disk can't hold the leader's state, one more snapshot and half of the reserve. That snapshot is the host's
    /// own, if that is larger: it must stay until the leader's is installed. The budget stops below that, so the queue grew
    /// while the host didn't count.
    pub(super) fn is_outgrown(&self, (snapshot_bytes, payload_bytes): (u64, u64)) -> bool {
        let other_bytes = self.state_bytes().map_or(0, |own| own.0).max(snapshot_bytes);
        self.disk_bytes < RESERVE_BYTES / 2 + snapshot_bytes + other_bytes + payload_bytes
    }

    /// Checks that no write has lacked space since the last call, unless others had taken it.
    pub(super) fn check_free_space(&mut self) -> Result<(), String> {
        let refused = self.body.disk.refused();
        if std::mem::replace(&mut self.refused_writes, refused) == refused {
            return Ok(());
        }
        if self.taken_until.is_some() {
            self.may_stop = true;
            return Ok(());
        }
        let (name, used, size) = (self.body.name, self.body.disk.used(), self.disk_bytes);
        Err(format!("a write of {name} lacked room: its own files take {used} of {size} bytes"))
    }

    /// Returns whether the host's process has ended by itself.
    ///
    /// # Errors
    /// No fault justifies that.
    pub(super) fn has_exited(&self) -> Result<bool, String> {
        let exit = self.body.exit.lock().expect("nothing panics in here");
        let Some(reason) = &*exit else { return Ok(false) };
        if self.may_stop || self.body.is_flipped.load(Ordering::Relaxed) {
            Ok(true)
        } else {
            Err(format!("no fault justifies that {reason}"))
        }
    }
}
